//! Measures how many operations per second this node's clients run on each collection (a named key space).
//! The list of collections that operators see adds up these rates from all nodes (`admin::listing`).
//!
//! Invariant: its memory is bounded, whichever names clients use.

use core::time::Duration;
use messages::collections::Query;
use ring::Time;
use std::collections::BTreeMap;
use store::Key;
use store::collection::{Projection, RangeEnd, RangeQuery};

/// A rate is the average of the last complete window.
const WINDOW: Duration = Duration::from_secs(5);
/// Further collections in one window, and those with longer names, have no rate.
const COLLECTIONS_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 512;

#[derive(Debug, Default)]
pub(crate) struct CollectionRates {
    /// The operations in the current window, by the collection's name.
    counts: BTreeMap<Key, u64>,
    window_start: Time,
    /// The operations per second in the previous window.
    rates: Vec<(Key, u64)>,
}

impl CollectionRates {
    pub(crate) fn count(&mut self, name: &Key) {
        if let Some(count) = self.counts.get_mut(name) {
            *count += 1;
        } else if self.counts.len() < COLLECTIONS_MAX && name.as_bytes().len() <= NAME_BYTES_MAX {
            self.counts.insert(name.clone(), 1);
        }
    }

    /// Counts a query, unless it is one that nodes make for themselves.
    pub(crate) fn count_query(&mut self, name: &Key, query: &Query) {
        match query {
            Query::Page(range, _) => self.count_range(name, range),
            Query::Leases
            | Query::Lease(_)
            | Query::LeaseOutside(..)
            | Query::LeasesAfter(_)
            | Query::LeaseKeysAfter(..)
            | Query::LeaseSummaries(_)
            | Query::Txn(_)
            | Query::Renew(_)
            | Query::Revisions(..)
            | Query::Versions(..) => self.count(name),
            Query::Changes { .. } | Query::Summary | Query::JointRevisions(_) => {}
        }
    }

    /// Counts a range read. A count of a single key is left out, because that is how the server reads a
    /// collection's revision for itself.
    pub(crate) fn count_range(&mut self, name: &Key, range: &RangeQuery) {
        let reads_only_revision =
            range.projection == Projection::Count && range.span.until == RangeEnd::SingleKey;
        if !reads_only_revision {
            self.count(name);
        }
    }

    /// Ends the window if it is over.
    pub(crate) fn maintain(&mut self, now: Time) {
        let elapsed = now.since(self.window_start);
        if elapsed >= WINDOW {
            let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
            let counts = core::mem::take(&mut self.counts).into_iter();
            self.rates = counts.map(|(name, count)| (name, (count * 1000).div_ceil(elapsed_ms))).collect();
            self.window_start = now;
        }
    }

    /// The operations per second, ordered by name.
    pub(crate) fn rates(&self) -> Vec<(Key, u64)> {
        self.rates.clone()
    }
}
