//! etcd's HTTP health checks: `/health`, and the single checks below `/livez` and `/readyz`.
//!
//! Source: etcd's `api/etcdhttp/health.go`, for the paths, the query parameters, the reasons and their order.

use super::Etcd;
use super::errors::{NO_LEADER, to_status};
use super::request::SERIALIZABLE;
use core::time::Duration;
use messages::api::{Impairment, NodeStatus, Phase};
use service::collections::Collections;
use service::readiness::Readiness;
use tokio::time::timeout;

/// How long a liveness check waits to learn whether the key space is at its quota. Probes commonly time out
/// after a second.
const LIVENESS_SUMMARY_TIMEOUT: Duration = Duration::from_millis(300);

/// A check with a path of its own.
#[derive(Clone, Copy, Debug)]
pub(super) enum Check {
    /// Passes if the event loop responds. It reads no key, because a node may hold no replica of the
    /// collection, and a restart would not help it to reach one.
    Live,
    SerializableRead,
    LinearizableRead,
    DataCorruption,
    NonLearner,
}

impl Check {
    pub(super) fn at(path: &str) -> Option<Check> {
        match path {
            "/livez/serializable_read" => Some(Check::Live),
            "/readyz/serializable_read" => Some(Check::SerializableRead),
            "/readyz/linearizable_read" => Some(Check::LinearizableRead),
            "/readyz/data_corruption" => Some(Check::DataCorruption),
            "/readyz/non_learner" => Some(Check::NonLearner),
            _ => None,
        }
    }
}

/// Whether a query has a parameter, such as `serializable=true`.
fn has(query: &str, parameter: &str) -> bool {
    query.split('&').any(|p| p == parameter)
}

/// The check needs no login, so its text names no file.
fn check_disk(is_damaged: bool, impairment: Option<Impairment>) -> Result<(), String> {
    match impairment {
        Some(Impairment::DiskGone) => Err("the data directory is gone".to_owned()),
        _ if is_damaged => Err("the write-ahead log is damaged".to_owned()),
        Some(Impairment::DiskFull | Impairment::DiskStalled) | None => Ok(()),
    }
}

fn check_intact(status: &NodeStatus) -> Result<(), String> {
    if !status.availability.disputed.is_empty() {
        return Err(format!("partitions whose replicas differ: {}", status.availability.disputed.len()));
    }
    let stopped = status.availability.stopped.iter().filter(|(_, node)| node.id == status.node.id).count();
    match (status.durability.partitions_damaged, stopped) {
        (0, 0) => Ok(()),
        (damaged, _) => Err(format!(
            "replicas with a damaged snapshot or diverged data: {damaged}; stopped replicas: {stopped}"
        )),
    }
}

impl Etcd {
    /// Why the node is unhealthy, if it is. `serializable=true` in the query makes this a liveness check that
    /// needs no quorum, and `exclude=NOSPACE` ignores that alarm. Without `shows_reasons`, a failed check
    /// gives only its name.
    pub(super) async fn unhealthy(
        &self,
        readiness: &Readiness,
        query: &str,
        shows_reasons: bool,
    ) -> Option<String> {
        let checks = readiness.checks().await;
        let mut failed = checks.into_iter().filter(|check| !check.is_ok);
        // A node whose event loop hangs, or that is in no ring, cannot answer the other questions. After
        // that, the order is etcd's: alarms, the leader, and then the other checks of readiness.
        if let Some(check) = failed.clone().find(|check| matches!(check.name, "loop" | "joined")) {
            return Some(if shows_reasons { check.reason } else { check.name.to_owned() });
        }
        let is_liveness = has(query, "serializable=true");
        if !has(query, "exclude=NOSPACE") {
            // The summary shows whether the key space is at its quota. It needs a leader, for which a
            // liveness check does not wait long.
            let summary = match is_liveness {
                true => timeout(LIVENESS_SUMMARY_TIMEOUT, self.summary()).await.ok().flatten(),
                false => self.summary().await,
            };
            if self.alarms(summary.as_ref()).await.is_ok_and(|alarms| !alarms.is_empty()) {
                return Some("ALARM NOSPACE".to_owned());
            }
        }
        if is_liveness {
            return None;
        }
        if self.leadership.proves_missing().await {
            return Some("RAFT NO LEADER".to_owned());
        }
        failed.next().map(|check| if shows_reasons { check.reason } else { check.name.to_owned() })
    }

    /// The text of a check's page, which is the error if the check fails.
    pub(super) async fn check_page(
        &self,
        readiness: &Readiness,
        check: Check,
        name: &str,
        query: &str,
    ) -> Result<String, String> {
        if has(query, &format!("exclude={name}")) {
            return Ok("ok\n".to_owned());
        }
        self.run_check(readiness, check).await.map_err(|reason| format!("[-]{name} failed: {reason}\n"))?;
        let is_verbose = query.split('&').any(|p| p == "verbose" || p.starts_with("verbose="));
        Ok(if is_verbose { format!("[+]{name} ok\nok\n") } else { "ok\n".to_owned() })
    }

    async fn run_check(&self, readiness: &Readiness, check: Check) -> Result<(), String> {
        let status = readiness.status().await.ok_or("the event loop does not respond")?;
        // The checks need no login, so the node reads on its own behalf.
        let read = async |staleness| {
            let collections = Collections::new(self.node.clone()).with_staleness(staleness);
            let revision = collections.revision(&self.collection).await;
            revision.map(drop).map_err(|e| to_status(e).message().to_owned())
        };
        match check {
            Check::Live => Ok(()),
            Check::SerializableRead => read(Some(SERIALIZABLE)).await,
            Check::LinearizableRead => tokio::select! {
                read = read(None) => read,
                () = self.leadership.missing() => Err(NO_LEADER.to_owned()),
            },
            Check::DataCorruption => check_disk(readiness.is_disk_damaged(), status.impairment())
                .and_then(|()| check_intact(&status)),
            Check::NonLearner if status.phase == Phase::Member => Ok(()),
            Check::NonLearner => Err("the node is not a member of a ring".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_or_lost_log_is_corruption_and_a_full_or_stalled_disk_is_not() {
        for impairment in [None, Some(Impairment::DiskFull), Some(Impairment::DiskStalled)] {
            assert!(check_disk(false, impairment).is_ok() && check_disk(true, impairment).is_err());
        }
        assert!(check_disk(false, Some(Impairment::DiskGone)).is_err());
    }
}
