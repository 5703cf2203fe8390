//! Stale reads of collections, which any reachable replica answers without a quorum.
//!
//! Invariant: the pages of one read may come from different replicas, but have one revision. Its age is that
//! of the oldest.

use super::{CollectionError, Collections, KeyListing};
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use messages::Request;
use messages::collections::Query;
use messages::stale::{StaleTarget, Staleness};
use std::sync::Arc;
use store::collection::{RangeQuery, RangeResult};
use store::{Key, LeaseId};

/// The result of a stale read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stale<T> {
    /// The data.
    pub value: T,
    /// The data reflects every write that was acknowledged more than this long before the call. `None` if
    /// unknown.
    pub age: Option<Duration>,
}

/// The highest age so far, in nanoseconds. The maximum stands for an unknown age.
#[derive(Debug, Default)]
pub(super) struct OldestAge(AtomicU64);

impl OldestAge {
    pub(super) fn record(&self, age: Option<Duration>) {
        let nanos = age.and_then(|age| u64::try_from(age.as_nanos()).ok());
        self.0.fetch_max(nanos.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn get(&self) -> Option<Duration> {
        Some(self.0.load(Ordering::Relaxed)).filter(|nanos| *nanos < u64::MAX).map(Duration::from_nanos)
    }
}

/// The core's request for a query. Only pages and the list of leases can be stale, since the others need the
/// leader.
pub fn query_request(collection: Key, query: Query, staleness: Option<Staleness>) -> Request {
    let (target, staleness) = match (query, staleness) {
        (Query::Page(range, budget), Some(staleness)) => {
            (StaleTarget::Page(collection, range, budget), staleness)
        }
        (Query::Leases, Some(staleness)) => (StaleTarget::Leases(collection), staleness),
        (Query::LeasesAfter(after), Some(staleness)) => {
            (StaleTarget::LeasesAfter(collection, after), staleness)
        }
        (query, _) => return Request::Query { collection, query },
    };
    Request::ReadStale { target: Box::new(target), staleness }
}

impl Collections {
    /// Like [`Collections::range`], as a stale read of at most `age_max`.
    pub async fn range_stale(
        &self,
        collection: &Key,
        range: &RangeQuery,
        age_max: Option<Duration>,
    ) -> Result<Stale<RangeResult>, CollectionError> {
        let (stale, oldest) = self.for_stale_read(age_max);
        let value = stale.range(collection, range).await?;
        Ok(Stale { value, age: oldest.get() })
    }

    /// Like [`Collections::list`], as a stale read of at most `age_max`.
    pub async fn list_stale(
        &self,
        collection: &Key,
        range: &RangeQuery,
        age_max: Option<Duration>,
    ) -> Result<Stale<KeyListing>, CollectionError> {
        let (stale, oldest) = self.for_stale_read(age_max);
        let value = stale.list(collection, range).await?;
        Ok(Stale { value, age: oldest.get() })
    }

    /// Like [`Collections::leases`], as a stale read of any age.
    pub async fn leases_stale(&self, collection: &Key) -> Result<Stale<Vec<LeaseId>>, CollectionError> {
        let (stale, oldest) = self.for_stale_read(None);
        let (_, value) = stale.leases(collection).await?;
        Ok(Stale { value, age: oldest.get() })
    }

    fn for_stale_read(&self, age_max: Option<Duration>) -> (Collections, Arc<OldestAge>) {
        let (staleness, oldest) = (Some(Staleness { age_max, prefers_current: false }), Arc::default());
        (Collections { staleness, oldest: Some(Arc::clone(&oldest)), ..self.clone() }, oldest)
    }
}
