//! The times at which a replica's TTLs began, as its records hold them. `crate::expiry::starts` maintains and
//! reads them.

use crate::key_ages::KeyStarts;
use crate::record::Index;

/// The times, in milliseconds of this node's clock. They are negative for events before its start.
#[derive(Debug)]
pub(crate) struct TtlStarts {
    /// By the version that has started a key's TTL, or has granted a lease.
    pub(crate) versions: KeyStarts,
    /// When the keys' ages were last logged.
    pub(crate) keys_logged_ms: i64,
    /// When the remaining time of a TTL lease was last logged.
    pub(crate) leases_logged_ms: i64,
    /// The last renewal or restore of any TTL lease. Those are rare, so they share one time.
    pub(crate) renewed_ms: i64,
}

impl TtlStarts {
    /// All that is known is that the entries up to `version` precede this time.
    pub(crate) fn at(time_ms: i64, version: Index) -> TtlStarts {
        let mut versions = KeyStarts::default();
        versions.record_at(time_ms, version);
        TtlStarts { versions, keys_logged_ms: time_ms, leases_logged_ms: time_ms, renewed_ms: time_ms }
    }
}
