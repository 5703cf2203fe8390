//! A collection's size in the measure that nodes use for their data.
//!
//! A summary has only the size that a quota counts, which charges a fixed amount for each key so that all
//! releases agree on it. The constants here follow the store's layout, and a test of the dashboard compares
//! the estimate with a node's own figure.

use messages::collections::CollectionSummary;

/// What a quota counts for a key besides its name and value, and for a lease.
const QUOTA_KEY_BYTES: u64 = store::usage::KEY_OVERHEAD_BYTES;
const QUOTA_LEASE_BYTES: u64 = 100;
/// The memory of a key besides its name and value.
const KEY_BYTES: u64 = 70;
/// The memory of a lease with one key.
const LEASE_BYTES: u64 = 450;
/// Unused capacity adds this fraction to small values, up to a limit for each.
const SLACK_DIVISOR: u64 = 6;
const SLACK_BYTES_MAX: u64 = 60;

/// An estimate of the memory that one copy of a collection's current keys, values and leases takes.
pub fn data_memory_bytes(c: &CollectionSummary) -> u64 {
    let fixed_bytes =
        c.keys.saturating_mul(QUOTA_KEY_BYTES).saturating_add(c.leases.saturating_mul(QUOTA_LEASE_BYTES));
    let content_bytes = c.data_bytes.saturating_sub(fixed_bytes);
    let slack_bytes = (content_bytes / SLACK_DIVISOR).min(c.keys.saturating_mul(SLACK_BYTES_MAX));
    let parts =
        [content_bytes, slack_bytes, c.keys.saturating_mul(KEY_BYTES), c.leases.saturating_mul(LEASE_BYTES)];
    parts.into_iter().fold(0, u64::saturating_add)
}
