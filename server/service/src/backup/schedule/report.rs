//! What a node knows about the scheduled backups, and the findings and metrics that follow from it.
//!
//! Two records in the ring's own collection are the source. *The record* (`ScheduleRecord`) has the latest
//! attempt at a full backup, the last success and the last failure. The *chain's record* has the same for the
//! deltas of a continuous backup, and names the node that has the turn to save them.
//!
//! Clocks may differ, so a node measures ages from when it has seen a record change. Only for the record that
//! it finds at its start does it rely on the writer's clock.

use super::UNSAVED_MAX;
use super::chain_record::{BASE_INTERVAL_MAX, FAILURES_PER_TURN};
use super::chain_view::{ChainView, age};
use super::claim::Claim;
use super::inventory::InventoryCache;
use super::proof::Proof;
use super::record::ScheduleRecord;
use super::request::Requests;
use super::sign_of_life::Signs;
use crate::Api;
use crate::availability::named;
use crate::finding_kind::{Finding, FindingKind};
use crate::member_reports::BackupFindings;
use crate::ring_collection::RingRecords;
use core::time::Duration;
use formats::health::age_text;
use messages::api::{NodeStatus, Phase};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use telemetry::metrics::Exposition;
use telemetry::moment::Moment;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A backup is overdue when it is late by a whole interval, and by at least this.
const LATE_MIN: Duration = Duration::from_mins(1);

/// The record, and when it changed.
#[derive(Clone, Debug)]
pub(super) struct Observed {
    pub(super) record: ScheduleRecord,
    revision: u64,
    written_at: Moment,
    /// When the last full backup succeeded. Without any success, it is when this node began to expect one.
    succeeded_at: Moment,
}

impl Observed {
    pub(super) fn record_age(&self) -> Duration {
        age(self.written_at)
    }

    /// The findings about full backups, which are due every `interval`. A demoted ring is paused, and has
    /// none.
    fn findings(&self, interval: Duration) -> Vec<String> {
        let (record, waited) = (&self.record, age(self.succeeded_at));
        if record.is_paused {
            return Vec::new();
        }
        let failed = record.failure.as_ref().filter(|_| record.failures > 0);
        let failed = failed.map(|last| format!("the last backup failed at {}: {}", last.node, last.error));
        let usual = Duration::from_millis(record.success.as_ref().map_or(0, |last| last.duration_ms));
        // For example, an hourly backup that last took 5 minutes is overdue after 2 hours and 10 minutes.
        let overdue = (waited > interval + interval.max(LATE_MIN) + usual * 2).then(|| {
            let fix = match (&failed, record.is_running) {
                (Some(_), _) => "see why the last one failed".to_owned(),
                (None, true) => {
                    format!("{} is still working on it, so check the speed of the destination", record.node)
                }
                (None, false) => "check that the ring has a quorum and is not being restored".to_owned(),
            };
            format!("the backup is overdue, as none has succeeded for {}: {fix}", age_text(waited.as_secs()))
        });
        failed.into_iter().chain(overdue).chain(record.warnings()).collect()
    }
}

/// A node's state of the scheduled backups.
#[derive(Debug, Default)]
pub(crate) struct ScheduleView {
    observed: Mutex<Option<Observed>>,
    /// Why this node cannot use the destination.
    problem: Mutex<Option<String>>,
    pub(super) requests: Requests,
    pub(super) chain: ChainView,
    pub(super) proof: Proof,
    pub(super) signs: Signs,
    /// Whether it is this node's turn to save deltas.
    pub(super) is_holding: watch::Sender<bool>,
    /// Cancelled when the node is about to stop, and must give up that turn.
    pub(super) stopping: CancellationToken,
    pub(super) inventory: InventoryCache,
}

impl ScheduleView {
    /// Reads the record, and dates its last write and its last success. Each keeps its time until it changes.
    pub(super) fn observe(&self, records: &RingRecords) -> Observed {
        let (record, now) = (ScheduleRecord::read(records), Moment::now());
        let revision = records.get(ScheduleRecord::KEY).map_or(0, |stored| stored.revision);
        let at = |time_s: u64| now.before(auth::now_s().saturating_sub(time_s).saturating_mul(1000));
        let mut observed = self.observed.lock();
        // After a pause, the wait for a success starts again. At the first look, an attempt that is running
        // counts as just written, and so does a record that does not exist (revision 0).
        let (written_at, succeeded_at) = match &*observed {
            Some(before) => (
                if before.revision == revision { before.written_at } else { now },
                if before.record.success == record.success && !before.record.is_paused {
                    before.succeeded_at
                } else {
                    now
                },
            ),
            None => (
                if record.is_running || revision == 0 { now } else { at(record.time_s) },
                record.success.as_ref().map_or(now, |last| at(last.time_s)),
            ),
        };
        observed.insert(Observed { record, revision, written_at, succeeded_at }).clone()
    }

    /// The measured age of the last scheduled backup, if it is the one with this Unix time.
    pub(crate) fn age_s(&self, time_s: u64) -> Option<u64> {
        let observed = self.observed.lock().clone()?;
        (observed.record.success?.time_s == time_s).then(|| age(observed.succeeded_at).as_secs())
    }

    /// The age of the latest instant up to which a full backup or a chain has all writes.
    pub(crate) fn unsaved(&self) -> Option<Duration> {
        // A full backup does not count if it is the base of a damaged chain. `lag` is how old its data was
        // when it succeeded, and is `None` if an unchanged base was only read again.
        let damaged = self.chain.record().damage.map(|damage| damage.sequence);
        let of_full = self.observed.lock().as_ref().and_then(|observed| {
            let last = observed
                .record
                .success
                .as_ref()
                .filter(|last| damaged.is_none() || last.sequence() != damaged)?;
            Some(age(observed.succeeded_at) + last.lag()?)
        });
        of_full.into_iter().chain(self.chain.unsaved()).min()
    }

    /// Like `unsaved`. If nothing is saved although an attempt has begun (`sequence` above 0), it is the time
    /// for which this node has waited for a success.
    fn unsaved_or_waited(&self) -> Option<Duration> {
        self.unsaved().or_else(|| {
            let observed = self.observed.lock();
            observed
                .as_ref()
                .filter(|o| o.record.sequence > 0 && !o.record.is_paused)
                .map(|o| age(o.succeeded_at))
        })
    }

    /// What the checks of the chain (`proof`) have found: damage, or a *doubt*, which is a reason why they
    /// cannot confirm that a restore would find the chain.
    fn proof_findings(&self) -> impl Iterator<Item = String> {
        let chain = self.chain.record();
        let damage = chain.damage.map(|damage| match self.unsaved() {
            None => format!(
                "the newest backups cannot be restored, so the ring takes a new full backup: {}; check the destination's storage",
                damage.cause
            ),
            Some(_) => format!(
                "a new chain of backups has replaced one whose last points cannot be restored: {}; check the destination's storage",
                damage.cause
            ),
        });
        let doubt = Some(chain.doubt).filter(|doubt| !doubt.is_empty());
        damage
            .into_iter()
            .chain(doubt.map(|doubt| format!("a restore may not find the newest backups: {doubt}")))
    }

    /// Says why a continuous backup is behind, if it is.
    fn behind_finding(&self) -> Option<String> {
        let (chain, unsaved) = (self.chain.record(), self.unsaved_or_waited()?);
        let is_lost = chain.damage.is_some() && self.unsaved().is_none();
        // `proof_findings` reports a lost chain. Otherwise the backup is behind if too much is unsaved, or if
        // the deltas keep failing.
        if is_lost || unsaved <= UNSAVED_MAX && chain.failures < FAILURES_PER_TURN {
            return None;
        }
        let is_saving_full = self.observed.lock().as_ref().is_some_and(|observed| observed.record.is_running);
        // `is_held` says that a node has the turn to save deltas.
        let why = if chain.failures > 0 {
            format!("the last delta failed: {}", chain.error)
        } else if chain.is_held && self.chain.record_age() < UNSAVED_MAX / 2 {
            format!("{} is still working on a delta, so check the speed of the destination", chain.node)
        } else if !chain.is_held && is_saving_full {
            "the deltas wait for a full backup, which is being written".to_owned()
        } else {
            "check that the ring has a quorum, and that its nodes can write to the destination".to_owned()
        };
        let time = age_text(unsaved.as_secs());
        // Before the first backup, the data that is older than this wait would be lost too.
        let loss = if self.unsaved().is_some() {
            format!("so a disaster would lose {time} of writes")
        } else {
            format!("and has saved nothing since it began {time} ago")
        };
        Some(format!("the continuous backup is behind, {loss}: {why}"))
    }

    pub(super) fn has_problem(&self) -> bool {
        self.problem.lock().is_some()
    }

    pub(super) fn set_problem(&self, problem: Option<String>) {
        let before = core::mem::replace(&mut *self.problem.lock(), problem.clone());
        if let (None, Some(problem)) = (before, problem) {
            tracing::warn!("this node cannot use the destination of backups: {problem}");
        }
    }
}

impl Api {
    /// Only a node with `--backup-to` has these findings, so they end when the setting is removed from all
    /// nodes.
    pub(crate) fn own_backup_findings(&self) -> BackupFindings {
        let Some(settings) = &self.info.settings.backup else { return BackupFindings::default() };
        let view = &self.administration.backups;
        let observed =
            match self.ring_collection.copy().filter(|records| records.get(ScheduleRecord::KEY).is_some()) {
                Some(records) => Some(view.observe(&records)),
                None => view.observed.lock().clone(),
            };
        // `term` is 0 until a node has claimed the turn to save deltas.
        let chain = Some(view.chain.record()).filter(|chain| settings.is_continuous && chain.term > 0);
        // With deltas, a full backup may be due only once a day.
        let interval =
            if chain.is_some() { settings.interval.max(BASE_INTERVAL_MAX) } else { settings.interval };
        let mut of_ring = observed.map(|observed| observed.findings(interval)).unwrap_or_default();
        // A failed full backup may already report the same fork.
        let fork = chain.map(|chain| chain.fork).unwrap_or_default();
        if !fork.is_empty() && !of_ring.iter().any(|text| text.ends_with(&fork)) {
            of_ring.push(fork);
        }
        BackupFindings {
            of_ring,
            own: view.problem.lock().clone().unwrap_or_default(),
            is_continuous: self.own_continuity(),
        }
    }

    /// Whether this node's backups are continuous. `None` without a destination.
    fn own_continuity(&self) -> Option<bool> {
        self.info.settings.backup.as_ref().map(|settings| settings.is_continuous)
    }

    /// Whether this node, or a member that it has heard from, has `--backup-continuous`.
    pub(crate) fn is_backup_continuous(&self) -> bool {
        let others = self.administration.member_reports.backups();
        self.own_continuity() == Some(true)
            || others.iter().any(|(_, other)| other.is_continuous == Some(true))
    }

    /// The findings of this node and of the other members.
    pub(crate) fn backup_findings(&self, status: &NodeStatus) -> Vec<Finding> {
        let (own, others) = (self.own_backup_findings(), self.administration.member_reports.backups());
        let has_destination = self.info.settings.backup.is_some();
        // A node without a destination has no findings about the ring, so it shows those of another member.
        let relayed = others
            .iter()
            .map(|(_, other)| &other.of_ring)
            .find(|texts| !has_destination && !texts.is_empty());
        let mut texts = relayed.cloned().unwrap_or(own.of_ring);
        // The nodes that cannot use the destination are grouped by their problem, unless a finding has it
        // already.
        let mut problems = BTreeMap::<&str, Vec<&str>>::new();
        let of_others = others.iter().map(|(address, other)| (address.as_str(), other.own.as_str()));
        for (node, problem) in [("this node", own.own.as_str())].into_iter().chain(of_others) {
            if !problem.is_empty() && !texts.iter().any(|text| text.ends_with(problem)) {
                problems.entry(problem).or_default().push(node);
            }
        }
        texts.extend(problems.iter().filter_map(|(problem, nodes)| {
            Some(format!(
                "{} cannot use the destination of backups: {problem}",
                named(nodes, |node| (*node).to_owned())?
            ))
        }));
        if self.is_backup_continuous() && status.phase == Phase::Member {
            texts.extend(self.continuous_findings(&others));
        }
        texts.into_iter().map(|text| FindingKind::Backup.with(text)).collect()
    }

    fn continuous_findings(&self, others: &[(String, BackupFindings)]) -> Vec<String> {
        let own = Some(("this node", self.own_continuity()));
        let all =
            own.into_iter().chain(others.iter().map(|(node, other)| (node.as_str(), other.is_continuous)));
        let without: Vec<&str> =
            all.filter(|(_, has_it)| *has_it == Some(false)).map(|(node, _)| node).collect();
        let partly = named(&without, |node| (*node).to_owned()).map(|nodes| {
            format!(
                "--backup-continuous is off at {nodes}, so only the other nodes save deltas, and full backups are still taken \
                 every --backup-every: give all nodes the same settings"
            )
        });
        let view = &self.administration.backups;
        view.proof_findings().chain(view.behind_finding()).chain(partly).collect()
    }

    pub(crate) fn scrape_backups(&self, page: &mut Exposition) {
        let is_continuous = self.is_backup_continuous();
        if is_continuous {
            // This call starts the node's copy of the records, which a node without --backup-to may not keep
            // yet.
            self.ring_collection.last_known();
        }
        let unsaved = self.administration.backups.unsaved_or_waited().unwrap_or_default();
        page.sample("kvnode_backup_unsaved_seconds", &[], unsaved.as_secs_f64());
        page.count("kvnode_backup_continuous", &[], u64::from(is_continuous));
        let record =
            self.ring_collection.copy().map(|records| ScheduleRecord::read(&records)).unwrap_or_default();
        let (success, failure) = (record.success.unwrap_or_default(), record.failure.unwrap_or_default());
        page.count("kvnode_backup_last_success_timestamp_seconds", &[], self.last_backup_s());
        page.count("kvnode_backup_last_failure_timestamp_seconds", &[], failure.time_s);
        page.count("kvnode_backup_last_size_bytes", &[], success.bytes);
        page.sample(
            "kvnode_backup_last_duration_seconds",
            &[],
            Duration::from_millis(success.duration_ms).as_secs_f64(),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_that_is_late_by_a_whole_interval_is_overdue() {
        let findings = |minutes: u64| {
            let record = ScheduleRecord::default().claimed("a".into(), 0);
            let at = Moment::now().before(minutes * 60_000);
            Observed { record, revision: 1, written_at: at, succeeded_at: at }
                .findings(Duration::from_mins(15))
        };
        assert!(findings(29).is_empty());
        assert!(
            findings(31)[0].contains("overdue, as none has succeeded for 31 minutes: a is still working")
        );
    }

    #[test]
    fn the_wait_for_a_first_backup_is_not_reported_as_the_size_of_a_loss() {
        let (view, at) = (ScheduleView::default(), Moment::now().before(90_000));
        let record = ScheduleRecord::default().claimed("a".into(), 0);
        *view.observed.lock() = Some(Observed { record, revision: 1, written_at: at, succeeded_at: at });
        let finding = view.behind_finding().unwrap();
        assert!(finding.contains("has saved nothing") && !finding.contains("would lose"), "{finding}");
    }
}
