//! The times at which a replica's TTLs began, from which it continues them when it becomes the leader. They
//! are stored with its records, but are not replicated. `crate::expiry::starts` maintains and reads them.

use crate::key_ages::KeyStarts;
use crate::record::Index;

/// The times, in milliseconds of this node's clock. They are negative for events before its start.
#[derive(Debug)]
pub(crate) struct TtlStarts {
    /// By the version that has started a key's TTL, or has granted a lease.
    pub(crate) versions: KeyStarts,
    /// When a leader last logged how much of the keys' TTLs had passed.
    pub(crate) keys_logged_ms: i64,
    /// When the remaining time of a TTL lease was last logged.
    pub(crate) leases_logged_ms: i64,
    /// The last renewal or restore of any TTL lease. Those are rare, so they share one time.
    pub(crate) renewed_ms: i64,
}

impl TtlStarts {
    /// The times of a replica which knows only that the entries up to `version` were written by `time_ms`.
    pub(crate) fn at(time_ms: i64, version: Index) -> TtlStarts {
        let mut versions = KeyStarts::default();
        versions.record_at(time_ms, version);
        TtlStarts { versions, keys_logged_ms: time_ms, leases_logged_ms: time_ms, renewed_ms: time_ms }
    }
}
