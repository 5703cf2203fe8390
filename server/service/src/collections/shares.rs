//! A tenant's shares of the reads that take much memory or time, however many calls and streams it has.
//!
//! Invariants:
//! 1. A read that waits for a permit holds no page.
//! 2. A permit is held only while the ring is read, and never while a client is waited for.
//! 3. No permit is shared between tenants, so a collection without a quorum delays no other.

use super::{CollectionError, Collections};
use auth::Caller;
use core::time::Duration;
use messages::Failure;
use messages::collections::Query;
use runtime::memory_budget::{ConnectionQuota, Reservation};
use runtime::tenant::{PerTenant, Tenant};
use std::sync::Arc;
use store::Key;
use store::collection::{Projection, RangeEnd};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// How many pages one tenant asks for at once. The core builds all the pages that one leadership check confirms in one step.
const PAGES_MAX: usize = 32;
/// How long a read waits for that. Without a quorum, the reads ahead of it take their whole deadline.
const PAGE_WAIT_MAX: Duration = Duration::from_secs(5);
/// How many reads of several pages one tenant runs at once: ranges, hashes and snapshots.
const SCANS_MAX: usize = 8;
/// How many batches of history one tenant reads at once. They do not wait behind scans, or their watchers would fall further behind.
const HISTORY_READS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(super) struct ReadPermits {
    pages: PerTenant<Semaphore>,
    scans: PerTenant<Semaphore>,
    history_reads: PerTenant<Semaphore>,
}

/// Allows one query. It is to be held until the reply has been taken.
#[derive(Debug, Default)]
pub struct QueryPermit {
    _page: Option<OwnedSemaphorePermit>,
}

/// Whether the reply to a query may be a page of many keys.
fn is_wide(query: &Query) -> bool {
    matches!(query, Query::Page(range, _) if range.span.until != RangeEnd::SingleKey && range.projection != Projection::Count)
}

impl ReadPermits {
    fn pages_of(&self, tenant: Tenant) -> Arc<Semaphore> {
        self.pages.get_or_create(tenant, || Semaphore::new(PAGES_MAX))
    }

    fn scans_of(&self, tenant: Tenant) -> Arc<Semaphore> {
        self.scans.get_or_create(tenant, || Semaphore::new(SCANS_MAX))
    }
}

async fn acquire(permits: Arc<Semaphore>) -> OwnedSemaphorePermit {
    permits.acquire_owned().await.expect("the semaphore is never closed")
}

impl Collections {
    /// A permit for a linearizable query of `caller`, unless that would have to wait.
    pub fn try_query_permit(&self, caller: &Caller, collection: &Key, query: &Query) -> Option<QueryPermit> {
        if !is_wide(query) {
            return Some(QueryPermit::default());
        }
        let permit = self.permits.pages_of(Tenant::new(caller, Some(collection))).try_acquire_owned().ok()?;
        Some(QueryPermit { _page: Some(permit) })
    }

    /// Waits until the caller may run a query. A stale read never waits, because those ahead of it may lack a quorum.
    pub(super) async fn query_permit(
        &self,
        collection: &Key,
        query: &Query,
    ) -> Result<QueryPermit, CollectionError> {
        if self.staleness.is_some() {
            return Ok(QueryPermit::default());
        } else if let Some(permit) = self.try_query_permit(self.handle.caller(), collection, query) {
            return Ok(permit);
        }
        let permit = timeout(PAGE_WAIT_MAX, acquire(self.permits.pages_of(self.tenant(collection)))).await;
        let permit =
            permit.map_err(|_| CollectionError::Failure(Failure::Unavailable { waited: PAGE_WAIT_MAX }))?;
        Ok(QueryPermit { _page: Some(permit) })
    }

    /// Waits until the caller may read the pages of a range that has several.
    pub async fn scan_permit(&self, collection: &Key) -> OwnedSemaphorePermit {
        acquire(self.permits.scans_of(self.tenant(collection))).await
    }

    /// Like [`Collections::scan_permit`], if that would not wait.
    pub(super) fn try_scan_permit(&self, collection: &Key) -> Option<OwnedSemaphorePermit> {
        self.permits.scans_of(self.tenant(collection)).try_acquire_owned().ok()
    }

    /// Waits until a watcher of the caller may read one batch of history.
    pub async fn history_permit(&self, collection: &Key) -> OwnedSemaphorePermit {
        let create = || Semaphore::new(HISTORY_READS_MAX);
        acquire(self.permits.history_reads.get_or_create(self.tenant(collection), create)).await
    }

    /// Counts what a stream keeps for its client towards the caller's share of the memory. `None` if it is too small to count.
    pub fn reserve_unsent(
        &self,
        collection: &Key,
        bytes: usize,
    ) -> Result<Option<Reservation>, CollectionError> {
        let quota = ConnectionQuota::new(&self.memory);
        quota.charge_to(Some(self.tenant(collection)));
        quota.reserve(bytes).map_err(|_| CollectionError::Failure(Failure::Busy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::task::{Context, Waker};
    use messages::Reply;
    use messages::collections::{QueryData, QueryResult};
    use runtime::handle::{NodeHandle, QueuedRequest};
    use store::collection::{KeyRange, RangePage, RangeQuery};

    fn answer(queued: QueuedRequest, has_next: bool) {
        let next = has_next.then(|| Key::new(b"next"));
        let data = QueryData::Page(RangePage { revision: 2, next, ..RangePage::default() });
        let result = QueryResult { revision: 2, data };
        queued.reply.send(Reply::Queried(Box::new(Ok(result)))).expect("the range waits");
    }

    #[test]
    fn a_tenant_reads_only_a_few_long_ranges_at_once_and_delays_no_other() {
        let (handle, mut core) = NodeHandle::channel(100);
        let (collections, all) = (&Collections::new(handle), &RangeQuery::of(KeyRange::all()));
        let (noisy, quiet) = (Key::new(b"noisy"), Key::new(b"quiet"));
        let read = |(number, name)| {
            Box::pin(async move {
                match number % 2 {
                    0 => collections.range(name, all).await.map(drop),
                    _ => collections.list(name, all).await.map(drop),
                }
            })
        };
        let mut ranges: Vec<_> =
            [&noisy; PAGES_MAX].into_iter().chain([&quiet]).enumerate().map(read).collect();
        // Answers the pages that are asked for, and returns their number.
        let mut round = |has_next| {
            let context = &mut Context::from_waker(Waker::noop());
            ranges.retain_mut(|range| {
                range.as_mut().poll(context).map(|read| assert_eq!(read, Ok(()))).is_pending()
            });
            core::iter::from_fn(|| core.try_recv().ok()).map(|queued| answer(queued, has_next)).count()
        };
        assert_eq!((round(true), round(true), round(false)), (PAGES_MAX + 1, SCANS_MAX + 1, SCANS_MAX + 1));
        let read_again: usize = (0..50).map(|_| round(false)).sum();
        assert_eq!((read_again, ranges.len()), (PAGES_MAX - SCANS_MAX, 0));
    }

    #[tokio::test(start_paused = true)]
    async fn ranges_that_are_stuck_hold_up_only_their_tenants_other_ranges_and_for_a_bounded_time() {
        let (handle, mut core) = NodeHandle::channel(100);
        let (collections, name) = (Collections::new(handle), Key::new(b"noisy"));
        let (mut reads, one) = (tokio::task::JoinSet::new(), KeyRange::one(name.clone()));
        let all = vec![(name.clone(), KeyRange::all()); PAGES_MAX + 1];
        for (name, span) in all.into_iter().chain([(name, one), (Key::new(b"quiet"), KeyRange::all())]) {
            let collections = collections.clone();
            reads.spawn(async move { collections.range(&name, &RangeQuery::of(span)).await.map(drop) });
        }
        let first = reads.join_next().await.expect("a read").expect("no panic");
        assert_eq!(first, Err(CollectionError::Failure(Failure::Unavailable { waited: PAGE_WAIT_MAX })));
        assert_eq!(core::iter::from_fn(|| core.try_recv().ok()).count(), PAGES_MAX + 2);
    }
}
