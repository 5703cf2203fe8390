//! etcd's `/health` endpoint.
//!
//! Source: etcd's `api/etcdhttp/health.go`, for the query parameters, the reasons and their order.

use super::Etcd;
use service::readiness::Readiness;

impl Etcd {
    /// Why the node is unhealthy, if it is. `serializable=true` in the query makes this a liveness check that needs no quorum,
    /// and `exclude=NOSPACE` ignores that alarm.
    pub(super) async fn unhealthy(&self, readiness: &Readiness, query: &str) -> Option<String> {
        let has = |parameter: &str| query.split('&').any(|p| p == parameter);
        let checks = readiness.checks().await;
        let mut failed = checks.into_iter().filter(|check| !check.is_ok);
        if let Some(check) = failed.clone().find(|check| matches!(check.name, "loop" | "joined")) {
            return Some(check.reason);
        }
        if !has("exclude=NOSPACE") && self.alarms().await.is_ok_and(|alarms| !alarms.is_empty()) {
            return Some("ALARM NOSPACE".to_owned());
        }
        if has("serializable=true") {
            return None;
        }
        if self.leadership.is_missing() {
            return Some("RAFT NO LEADER".to_owned());
        }
        failed.next().map(|check| check.reason)
    }
}
