//! What a node knows about the scheduled backups, and the findings and metrics that follow from it.
//!
//! A node measures the age of a write that it has seen arrive. Only after its start does it rely on the writer's clock.

use super::record::{RECORD_KEY, ScheduleRecord};
use super::request::Requests;
use crate::Api;
use crate::availability::named;
use crate::finding_kind::{Finding, FindingKind};
use crate::member_reports::BackupFindings;
use crate::ring_collection::RingRecords;
use core::time::Duration;
use formats::health::age_text;
use messages::api::{NodeStatus, Phase};
use messages::compat::Capability;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use telemetry::metrics::Exposition;
use telemetry::moment::Moment;

/// A backup is overdue when it is late by a whole interval, and by at least this.
const LATE_MIN: Duration = Duration::from_secs(60);

/// The record, and when it changed.
#[derive(Clone, Debug)]
pub(super) struct Observed {
    pub(super) record: ScheduleRecord,
    revision: u64,
    written_at: Moment,
    /// Without any success, it is when this node began to expect one.
    succeeded_at: Moment,
}

fn age(moment: Moment) -> Duration {
    Duration::from_millis(moment.until(Moment::now()))
}

impl Observed {
    pub(super) fn record_age(&self) -> Duration {
        age(self.written_at)
    }

    fn findings(&self, interval: Duration) -> Vec<String> {
        let (record, waited) = (&self.record, age(self.succeeded_at));
        let failed = record.failure.as_ref().filter(|_| record.failures > 0);
        let failed = failed.map(|last| format!("the last backup failed at {}: {}", last.node, last.error));
        let usual = Duration::from_millis(record.success.as_ref().map_or(0, |last| last.duration_ms));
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

/// The state of a node with `--backup-to`.
#[derive(Debug, Default)]
pub(crate) struct ScheduleView {
    observed: Mutex<Option<Observed>>,
    /// Why this node cannot use the destination.
    problem: Mutex<Option<String>>,
    pub(super) requests: Requests,
}

impl ScheduleView {
    pub(super) fn observe(&self, records: &RingRecords) -> Observed {
        let (record, now) = (ScheduleRecord::read(records), Moment::now());
        let revision = records.get(RECORD_KEY).map_or(0, |stored| stored.revision);
        let at = |time_s: u64| now.before(auth::now_s().saturating_sub(time_s).saturating_mul(1000));
        let mut observed = self.observed.lock();
        let (written_at, succeeded_at) = match &*observed {
            Some(before) => (
                if before.revision == revision { before.written_at } else { now },
                if before.record.success == record.success { before.succeeded_at } else { now },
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
    /// Only a node with `--backup-to` has these findings, so they end when the setting is removed from all nodes.
    pub(crate) fn own_backup_findings(&self) -> BackupFindings {
        let Some(settings) = &self.info.settings.backup else { return BackupFindings::default() };
        let view = &self.administration.backups;
        let observed = match self.ring_collection.copy().filter(|records| records.get(RECORD_KEY).is_some()) {
            Some(records) => Some(view.observe(&records)),
            None => view.observed.lock().clone(),
        };
        BackupFindings {
            of_ring: observed.map(|observed| observed.findings(settings.interval)).unwrap_or_default(),
            own: view.problem.lock().clone().unwrap_or_default(),
        }
    }

    /// The findings of this node and of the other members.
    pub(crate) fn backup_findings(&self, status: &NodeStatus) -> Vec<Finding> {
        let (own, others) = (self.own_backup_findings(), self.administration.member_reports.backups());
        let has_destination = self.info.settings.backup.is_some();
        let relayed = others
            .iter()
            .map(|(_, other)| &other.of_ring)
            .find(|texts| !has_destination && !texts.is_empty());
        let mut texts = relayed.cloned().unwrap_or(own.of_ring);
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
        if has_destination
            && status.phase == Phase::Member
            && !status.durability.feature_level.has(Capability::RingCollection)
        {
            texts.push(
                "--backup-to takes no backups at the ring's feature level: see 'kvnode upgrade status'"
                    .to_owned(),
            );
        }
        texts.into_iter().map(|text| FindingKind::Backup.with(text)).collect()
    }

    pub(crate) fn scrape_backups(&self, page: &mut Exposition) {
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
                .findings(Duration::from_secs(900))
        };
        assert!(findings(29).is_empty());
        assert!(
            findings(31)[0].contains("overdue, as none has succeeded for 31 minutes: a is still working")
        );
    }
}
