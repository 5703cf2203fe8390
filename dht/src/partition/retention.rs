//! Limits the memory of a replica's log. The replica keeps applied entries, so that a member that is absent
//! or lags can catch up from them. Once they are dropped, that member needs a snapshot.
//!
//! Invariant: while memory allows it, a log is retained for as long as it is smaller than its replica. A
//! member therefore gets a snapshot only if it has missed about as much as that snapshot holds.
//!
//! Source: `docs/design/durability.md`, "Catching up".

use super::{Partition, ReplicaUsage};
use crate::config::{Config, SURPLUS_LOG_BYTES_MAX};

/// A log this short is not truncated for size, since a snapshot would cost more than a few entries.
const RETAINED_ENTRIES_MIN: u64 = 16;
/// The same threshold in bytes. A log that exceeds either one may be truncated.
const RETAINED_BYTES_MIN: usize = 1 << 20;

impl Partition {
    /// The memory of the log. It leaves out the entries that this leader has proposed and not applied, which
    /// are counted with the data.
    #[inline]
    pub(crate) fn log_bytes(&self) -> usize {
        self.log.retained_bytes().saturating_sub(self.proposed_bytes)
    }

    /// Whether every member can catch up from the log, and that takes no more bytes than a snapshot. For a
    /// shared log, that means the snapshots of all its partitions (`joined_bytes`).
    #[inline]
    pub(crate) fn is_log_cheaper(&self) -> bool {
        self.log.catch_up_bytes().is_some_and(|bytes| bytes <= self.records.bytes() + self.joined_bytes)
    }

    /// Drops the older half of this log if all logs of the node together, as counted in `node`, are too
    /// large. It runs after each input to the replica, so the logs that grow are the ones that are cut.
    #[inline]
    pub(crate) fn limit_log(&mut self, config: &Config, node: &ReplicaUsage) {
        let is_cheaper = self.is_log_cheaper();
        // While the log is cheaper than a snapshot, its usual limit on the number of entries is lifted.
        // A shared log never has that limit, because a member that lacks one entry needs the snapshots of
        // many partitions.
        self.log.set_retains_all(is_cheaper || self.id.is_shared_log());
        // Surplus logs, which are no cheaper to send than a snapshot, have a limit of their own.
        let is_over = node.log_bytes > config.log_bytes_max
            || !is_cheaper && node.surplus_log_bytes > SURPLUS_LOG_BYTES_MAX;
        let entries = self.log.retained_entries();
        if is_over && (entries > RETAINED_ENTRIES_MIN || self.log_bytes() > RETAINED_BYTES_MIN) {
            self.log.truncate_log(entries / 2);
        }
    }
}
