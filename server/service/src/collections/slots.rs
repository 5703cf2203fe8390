//! How the reads of collections wait for the budget's slots, which limit how many expensive reads run at
//! once.
//!
//! Invariants:
//! 1. Any page that a read keeps while it waits for a slot is charged to the budget.
//! 2. A slot is held only while the ring is read, and never while a client is waited for.

use super::{CollectionError, Collections};
use auth::Caller;
use messages::collections::Query;
use runtime::budget::{Slot, Work};
use runtime::handle::HandleError;
use store::Key;
use store::collection::{Projection, RangeEnd};

/// A page of at most this many keys costs about as much as a single key.
pub(crate) const NARROW_KEYS_MAX: u64 = 16;

/// Whether the reply to a query may be a page of many keys, which needs a slot of [`Work::Page`].
pub fn needs_slot(query: &Query) -> bool {
    let Query::Page(range, budget) = query else {
        return matches!(query, Query::Versions(..) | Query::Revisions(..));
    };
    range.span.until != RangeEnd::SingleKey
        && range.projection != Projection::Count
        && budget.keys_max > NARROW_KEYS_MAX
}

impl Collections {
    /// Waits for a slot for reading a collection.
    pub async fn enter(&self, work: Work, collection: &Key) -> Result<Slot, CollectionError> {
        self.enter_for(work, collection, self.staleness.is_some()).await
    }

    /// Like [`Collections::enter`], for a read that may be stale.
    pub(crate) async fn enter_for(
        &self,
        work: Work,
        collection: &Key,
        is_stale: bool,
    ) -> Result<Slot, CollectionError> {
        self.account().charge_to_collection(collection);
        loop {
            let busy = match self.account().enter(work, is_stale).await {
                Ok(slot) => return Ok(slot),
                Err(busy) => busy,
            };
            // The reads ahead may be waiting for a quorum. A small read in the rest of the deadline shows
            // whether that is the cause.
            Box::pin(self.on_behalf_of(Caller::default()).revision(collection)).await?;
            if !self.account().may_wait_again() {
                return Err(HandleError::over_budget(busy).into());
            }
        }
    }

    /// A slot for the collection that was read last, if one is free.
    pub(super) fn try_enter(&self, work: Work) -> Option<Slot> {
        self.account().try_enter(work, self.staleness.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::task::{Context, Waker};
    use core::time::Duration;
    use messages::collections::{QueryData, QueryResult};
    use messages::{Failure, Reply};
    use runtime::budget::Connection;
    use runtime::handle::{NodeHandle, QueuedRequest};
    use std::assert_matches;
    use store::collection::{KeyRange, RangePage, RangeQuery};

    const PAGES_MAX: usize = 32;
    const SCANS_MAX: usize = 8;

    fn call(handle: &NodeHandle) -> Collections {
        let account = Connection::new(handle.account().budget()).begin_call();
        Collections::new(handle.for_call(account, Caller::UNAUTHENTICATED))
    }

    fn answer(queued: QueuedRequest, has_next: bool) {
        let next = has_next.then(|| Key::new(b"next"));
        let data = QueryData::Page(RangePage { revision: 2, next, ..RangePage::default() });
        let result = QueryResult { revision: 2, data };
        queued.reply.send(Reply::Queried(Box::new(Ok(result))));
    }

    #[tokio::test(start_paused = true)]
    async fn a_tenant_reads_only_a_few_long_ranges_at_once_and_delays_no_other() {
        let (handle, mut core) = NodeHandle::channel(100);
        let all = &RangeQuery::of(KeyRange::all());
        let (noisy, quiet) = (Key::new(b"noisy"), Key::new(b"quiet"));
        let read = |(number, name)| {
            let collections = call(&handle);
            Box::pin(tokio::task::coop::unconstrained(async move {
                match number % 2 {
                    0 => collections.range(name, all).await.map(drop),
                    _ => collections.list(name, all).await.map(drop),
                }
            }))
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
    async fn a_read_that_finds_no_slot_reports_no_quorum_only_if_there_is_none() {
        let (handle, mut core) = NodeHandle::channel(100);
        let (mut reads, name) = (tokio::task::JoinSet::new(), Key::new(b"noisy"));
        for (collections, name) in (0..PAGES_MAX + 2).map(|_| (call(&handle), name.clone())) {
            reads.spawn(async move { collections.range(&name, &RangeQuery::of(KeyRange::all())).await });
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        let mut asked: Vec<_> = core::iter::from_fn(|| core.try_recv().ok()).collect();
        let mut next_error =
            async || reads.join_next().await.expect("a read").expect("no panic").expect_err("no slot");
        answer(asked.remove(PAGES_MAX), false);
        assert_matches!(next_error().await, CollectionError::Closed(HandleError::OverBudget(r)) if r.code == errors::NODE_BUSY);
        let no_quorum = Failure::Unavailable { waited: Duration::ZERO };
        asked.remove(PAGES_MAX).reply.send(Reply::Failed(no_quorum.clone()));
        assert_eq!(next_error().await, CollectionError::Failure(no_quorum));
    }
}
