//! The metrics of collections, whose number and names are chosen by clients.
//!
//! Invariants:
//! 1. A metric has at most [`SERIES_MAX`] series on a node, and a label at most [`NAME_BYTES_MAX`] bytes.
//! 2. A label is a collection's exact name, so no two collections share a series.
//! 3. The metrics without a label cover all collections, also those that have no series.

use super::exposition::Exposition;
use core::cmp::Reverse;
use messages::collections::{CollectionSummary, LocalCollections};
use ring::to_u64;
use store::Key;

const SERIES_MAX: usize = 200;
const NAME_BYTES_MAX: usize = 256;

/// Adds the collections that this node leads, and its own clients' rates. Without `shows_names`, no
/// collection gets a series of its own, because its label would reveal the name.
pub fn scrape_collections(e: &mut Exposition, local: &LocalCollections, shows_names: bool) {
    let series_max = if shows_names { SERIES_MAX } else { 0 };
    let mut led: Vec<&CollectionSummary> =
        local.listing.collections.iter().filter(|c| c.leader.is_some()).collect();
    // The collections that are closest to their quota in bytes get series first, then those with only a quota
    // in keys, and then the others by size.
    led.sort_by(|a, b| {
        let used = |c| quota_used(c).unwrap_or(-1.0);
        used(b).total_cmp(&used(a)).then(b.quota.is_set().cmp(&a.quota.is_set())).then(b.bytes.cmp(&a.bytes))
    });
    e.count("kvnode_collections_led", &[], to_u64(led.len()));
    e.sample(
        "kvnode_collections_quota_used_ratio",
        &[],
        led.first().and_then(|c| quota_used(c)).unwrap_or(0.0),
    );
    let mut omitted = led.len();
    for (name, c) in led.iter().filter_map(|c| Some((label(&c.name)?, c))).take(series_max) {
        omitted -= 1;
        e.count("kvnode_collection_memory_bytes", &[name], c.bytes);
        e.count("kvnode_collection_data_bytes", &[name], c.data_bytes);
        e.count("kvnode_collection_keys", &[name], c.keys);
        e.count("kvnode_collection_leases", &[name], c.leases);
        if let Some(quota_bytes) = c.quota.bytes {
            e.count("kvnode_collection_quota_bytes", &[name], quota_bytes);
        }
        if let Some(quota_keys) = c.quota.keys {
            e.count("kvnode_collection_quota_keys", &[name], quota_keys);
        }
    }
    e.count("kvnode_collections_omitted", &["size"], to_u64(omitted));

    let mut rates: Vec<&(Key, u64)> = local.rates.iter().collect();
    rates.sort_by_key(|(_, rate)| Reverse(*rate));
    let mut omitted = rates.len();
    for (name, rate) in rates.iter().filter_map(|(name, rate)| Some((label(name)?, *rate))).take(series_max) {
        omitted -= 1;
        e.count("kvnode_collection_operations_per_second", &[name], rate);
    }
    e.count("kvnode_collections_omitted", &["rate"], to_u64(omitted));
}

/// The used share of a collection's quota in bytes, if it has one. A quota of 0 counts as used up.
#[allow(clippy::as_conversions, clippy::cast_precision_loss, reason = "sizes in memory are far below 2^53")]
fn quota_used(c: &CollectionSummary) -> Option<f64> {
    c.quota.bytes.map(|quota| if quota == 0 { 1.0 } else { c.data_bytes as f64 / quota as f64 })
}

/// The name as a label, or `None` if it cannot be one. Prometheus treats an empty label as a missing one, and
/// its text format cannot escape most control characters.
fn label(name: &Key) -> Option<&str> {
    let name = str::from_utf8(name.as_bytes()).ok()?;
    ((1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)).then_some(name)
}
