//! How far a standby lags, and why: its status, findings and metrics.
//!
//! One node, the *follower*, has the turn to apply the source's backups. It publishes its `Progress` in the
//! record `Turn`, in the ring's own collection, from which every node reports. The *lag* is the age of the
//! newest state that the standby has. The *silence* is the age of the source's last sign of life in the
//! destination.

use super::errand::Errand;
use super::now_ms;
use super::record::{Progress, Turn};
use crate::Api;
use crate::backup::role::{DemotionStep, Promotion, StandbyRecord};
use crate::backup::schedule::claim::Claim;
pub(super) use crate::backup::schedule::record::sentence;
use crate::backup::schedule::saved_location;
use crate::finding_kind::{Finding, FindingKind};
use crate::ring_collection::RingRecords;
use errors::Diagnostic;
use formats::health::age_text;
use messages::api::NodeStatus;
use parking_lot::Mutex;
use proto::v1;
use ring::RingId;
use telemetry::metrics::Exposition;
use tracing::{info, warn};

/// An idle source shows that it is alive once a minute, so a lag of up to that is normal.
const LAG_MAX_MS: u64 = 120_000;
pub(super) const NOT_A_STANDBY: &str = "--standby-of has no effect: this ring was not created as a standby, follows nothing, and \
    serves clients; a standby's nodes need a --join that names only each other; if this node has joined \
    the wrong ring, run 'kvnode leave --endpoint HOST:PORT' with its address before you delete it";

/// What this node has found out itself.
#[derive(Debug, Default)]
pub(crate) struct StandbyView {
    progress: Mutex<Progress>,
    /// The links that the standby did not need, and that are yet to be verified.
    skipped: Mutex<Vec<String>>,
    /// Why this node cannot make sure that its ring was not replaced, while that keeps it closed.
    doubt: Mutex<Option<String>>,
    /// The promotion and the demotion that this node is working on, if any.
    pub(super) promotion: Errand<String, v1::PromoteResponse>,
    pub(super) demotion: Errand<v1::DemoteRequest, v1::DemoteResponse>,
}

impl StandbyView {
    pub(super) fn progress(&self) -> Progress {
        self.progress.lock().clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock());
    }

    /// Notes why the standby cannot move on, or with `None` that it can. Only a change is logged.
    pub(super) fn set_problem(&self, error: Option<&Diagnostic>) {
        let problem = error.map(sentence).unwrap_or_default();
        if core::mem::replace(&mut self.progress.lock().problem, problem.clone()) == problem {
            return;
        }
        match error {
            Some(error) => warn!(code = error.code.code, "the standby cannot move on: {problem}"),
            None => info!("the standby follows its source again"),
        }
    }

    pub(super) fn set_doubt(&self, doubt: Option<String>) {
        if let (None, Some(doubt)) = (core::mem::replace(&mut *self.doubt.lock(), doubt.clone()), doubt) {
            warn!("--standby-of is new to this node, which stays closed: {doubt}");
        }
    }

    pub(super) fn set_skipped(&self, names: Vec<String>) {
        *self.skipped.lock() = names;
    }

    pub(super) fn take_skipped(&self) -> Vec<String> {
        core::mem::take(&mut *self.skipped.lock())
    }
}

/// Why a standby that has no error lags. If the silence is nearly as long as the lag, the standby has all
/// that there is, and the source is the cause.
fn lag_cause(standby: &v1::Standby, lag_ms: u64) -> String {
    if !standby.reading.is_empty() {
        format!("it is reading the full backup {}", standby.reading)
    } else if standby.silence_ms.is_some_and(|silence_ms| silence_ms + LAG_MAX_MS / 2 >= lag_ms) {
        format!(
            "nothing newer has reached {}; check the source, and that its backup is continuous",
            standby.destination
        )
    } else {
        "it has not caught up with the destination yet; check the link to it, and the load of this ring"
            .to_owned()
    }
}

/// The findings of a standby.
pub(crate) fn findings(standby: &v1::Standby) -> Vec<Finding> {
    let state = match standby.lag_ms {
        Some(lag_ms) => format!("the standby is {} behind its source", age_text(lag_ms / 1000)),
        None => "the standby holds no whole point yet, and cannot be promoted".to_owned(),
    };
    let cause = match standby.lag_ms {
        _ if !standby.problem.is_empty() => Some(standby.problem.clone()),
        None if standby.reading.is_empty() => {
            Some(format!("it is looking for backups in {}", standby.destination))
        }
        None => Some(format!("it is loading {}", standby.reading)),
        Some(lag_ms) => (lag_ms > LAG_MAX_MS).then(|| lag_cause(standby, lag_ms)),
    };
    let behind = cause.map(|cause| format!("{state}: {cause}"));
    let damage = (!standby.damage.is_empty()).then(|| {
        format!(
            "the standby is not affected, but its source's backups cannot be restored: {}",
            standby.damage
        )
    });
    behind.into_iter().chain(damage).map(|text| FindingKind::Standby.with(text)).collect()
}

impl Api {
    /// The state of the standby, if the ring is one.
    pub(crate) fn standby_status(&self, status: &NodeStatus) -> Option<v1::Standby> {
        let (own, is_closed) = (self.info.settings.standby.as_ref(), status.availability.awaits_restore);
        // `last_known` also starts loading this node's copy of the records, which `copy` does not.
        let records = match is_closed {
            true => self.ring_collection.last_known().map(|(records, _)| records),
            false => self.ring_collection.copy(),
        };
        // A promoted ring is no standby any more. A closed ring with `--standby-of` is one even before its
        // first record.
        let record = match records.as_deref().and_then(StandbyRecord::stored) {
            Some(record) if record.promotion != Promotion::Done => record,
            None if is_closed && own.is_some() => StandbyRecord::default(),
            Some(_) | None => return None,
        };
        let mut turn = records.as_deref().map(Turn::read).unwrap_or_default();
        if turn.term == 0 {
            // Before the first turn, each node looks into the destination itself.
            turn.destination = own.map(|settings| settings.location.to_string()).unwrap_or_default();
            turn.progress = self.administration.standby.progress();
        }
        let (now_ms, Progress { current_ms, alive_ms, reading, problem, damage, .. }) =
            (now_ms(), turn.progress);
        let point_time_ms = record.point.as_ref().map(|point| point.time_ms);
        let alive_ms = alive_ms.max(point_time_ms.unwrap_or(0));
        Some(v1::Standby {
            destination: turn.destination,
            source_ring: record.source.map(|id| RingId(id).to_string()).unwrap_or_default(),
            point: record.point.map(|point| point.file).unwrap_or_default(),
            point_time_ms,
            // While the source writes nothing, `current_ms` advances although the point does not.
            lag_ms: point_time_ms.map(|time_ms| now_ms.saturating_sub(time_ms.max(current_ms))),
            silence_ms: (alive_ms > 0).then(|| now_ms.saturating_sub(alive_ms)),
            follower: if turn.is_held { turn.node } else { String::new() },
            reading,
            problem,
            damage,
            is_promoting: record.promotion != Promotion::NotAsked,
        })
    }

    /// Whether this node was meant for a standby, but has joined an ordinary ring: it has `--standby-of`,
    /// while its ring is open and has no record of a standby.
    ///
    /// That can be intended, so that the ring learns when another site has replaced it. The node then also
    /// has a `--backup-to`. Its `--standby-of` names that same destination, or one to which the ring does not
    /// save.
    pub(super) fn has_joined_by_mistake(&self, status: &NodeStatus, records: &RingRecords) -> bool {
        let settings = &self.info.settings;
        let Some(standby) = &settings.standby else { return false };
        let is_source = saved_location(records) == Some(standby.location.to_string());
        let has_other_site =
            settings.backup.as_ref().is_some_and(|own| !is_source || own.location == standby.location);
        !status.availability.awaits_restore && StandbyRecord::stored(records).is_none() && !has_other_site
    }

    /// The finding of a ring that is no standby, but may have to become one: it may have been replaced, this
    /// node has joined it by mistake, or its demotion is unfinished.
    pub(crate) fn not_a_standby_finding(&self, status: &NodeStatus) -> Option<Finding> {
        let view = &self.administration.standby;
        if let Some(doubt) = &*view.doubt.lock() {
            return Some(FindingKind::Standby.with(format!("--standby-of is new to this node: {doubt}")));
        }
        let records = self.ring_collection.copy()?;
        let text = match StandbyRecord::stored(&records).and_then(|record| record.demotion) {
            None if self.has_joined_by_mistake(status, &records) => NOT_A_STANDBY.to_owned(),
            None => return None,
            Some(demotion) => match (demotion.step, view.progress().problem) {
                (DemotionStep::Closing | DemotionStep::Saving | DemotionStep::Marking, _) => {
                    "the demotion has not ended, so a promotion could lose writes: 'kvnode demote' waits for it".to_owned()
                }
                (DemotionStep::Undoing, _) => "the ring is being opened: 'kvnode demote --undo' waits for that".to_owned(),
                (DemotionStep::Done, problem) if !problem.is_empty() => {
                    format!("the demoted ring is no standby yet: {problem}")
                }
                (DemotionStep::Done | DemotionStep::Replaced, _) => return None,
            },
        };
        Some(FindingKind::Standby.with(text))
    }

    pub(crate) fn scrape_standby(&self, status: &NodeStatus, page: &mut Exposition) {
        let standby = self.standby_status(status);
        let uptime = self.info.started.elapsed();
        // A standby without a point counts as behind since this node started.
        let lag =
            standby.as_ref().map(|standby| standby.lag_ms.map_or(uptime, core::time::Duration::from_millis));
        page.count("kvnode_standby", &[], u64::from(standby.is_some()));
        page.sample("kvnode_standby_lag_seconds", &[], lag.unwrap_or_default().as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_finding_names_why_the_standby_lags() {
        let texts = |lag_s: u64, silence_s: u64, problem: &str| {
            let standby = v1::Standby {
                lag_ms: Some(1000 * lag_s),
                silence_ms: Some(1000 * silence_s),
                problem: problem.to_owned(),
                ..v1::Standby::default()
            };
            findings(&standby).into_iter().map(|finding| finding.text).collect::<String>()
        };
        assert_eq!(texts(70, 70, ""), "");
        assert!(texts(300, 300, "").contains("5 minutes behind its source: nothing newer"));
        assert!(texts(300, 5, "").contains("has not caught up"));
        assert!(texts(3, 1, "f is damaged").ends_with("3 seconds behind its source: f is damaged"));
    }
}
