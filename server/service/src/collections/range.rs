//! Ranges and read-only transactions, assembled from pages that the leader can produce cheaply.
//!
//! Invariants:
//! 1. All pages of one response are read at the same revision.
//! 2. A range with a limit is never refused for its size. It returns a prefix of the full result, at least
//!    one key long, with `has_more` set and the full count.
//! 3. A range without a limit is complete or refused, because its client does not look at `has_more`.
//!
//! In a query, a limit of 0 means none, and a revision of 0 means the current one. A node has a limited
//! number of *slots* for each kind of expensive work. A range needs one to read further pages, and another
//! once it is large.

use super::{ATTEMPTS_MAX, CollectionError, Collections, RANGE_BYTES_MAX, first_page, page_of};
use runtime::budget::{Class, Work};
use runtime::handle::HandleError;
use store::collection::{
    CollectionItem, KeyRange, Op, Projection, RangeOrder, RangePage, RangeQuery, RangeResult, Txn,
    TxnOpResult, TxnResult,
};
use store::{CollectionEdit, EditResult, Key, StoreError};

/// A response larger than this waits for one of the node's slots before it grows further.
pub(super) const LARGE_BYTES: usize = 2 << 20;
/// The largest response to a range without a limit. gRPC clients accept messages below 2 GiB.
pub(super) const UNLIMITED_BYTES_MAX: usize = 1792 << 20;
/// One response may use this fraction of the free memory: it exists twice while it is encoded, and a tenant
/// assembles two at once.
const MEMORY_DIVISOR: usize = 4;

/// How large the response to a range may be.
#[derive(Clone, Copy, Debug)]
pub(super) struct SizeLimits {
    /// A range with a limit is cut off here.
    pub(super) page_bytes: usize,
    /// A range without a limit is refused above this.
    pub(super) unlimited_bytes: usize,
}

pub(super) fn wire_bytes(items: &[CollectionItem]) -> usize {
    items.iter().map(CollectionItem::wire_bytes).sum()
}

/// How many of the first items fit into `bytes_max`. The first one always does, so that a paging client makes
/// progress.
pub(super) fn count_fitting(items: &[CollectionItem], bytes_max: usize) -> usize {
    let mut bytes = 0;
    let fits = |item: &&CollectionItem| {
        bytes += item.wire_bytes();
        bytes <= bytes_max
    };
    items.iter().take_while(fits).count().max(1)
}

impl Collections {
    pub(super) fn size_limits(&self) -> SizeLimits {
        let share = self.account().budget().available() / MEMORY_DIVISOR;
        SizeLimits {
            page_bytes: share.min(self.page_bytes_max),
            unlimited_bytes: share.min(self.unlimited_bytes_max).max(RANGE_BYTES_MAX),
        }
    }

    /// Reads a range, page by page.
    pub async fn range(&self, collection: &Key, range: &RangeQuery) -> Result<RangeResult, CollectionError> {
        self.range_after(collection, range, None).await
    }

    /// Reads a range whose first page may have been read already.
    pub async fn range_after(
        &self,
        collection: &Key,
        range: &RangeQuery,
        mut first: Option<RangePage>,
    ) -> Result<RangeResult, CollectionError> {
        let mut tries = 0;
        loop {
            let found = self.pages(collection, range, first.take(), self.size_limits()).await;
            tries += 1;
            // A compaction can overtake the revision between two pages. A read of the current state then
            // starts again at a newer one.
            let may_retry = range.revision == 0 && tries < ATTEMPTS_MAX;
            if !matches!(found, Err(CollectionError::Store(StoreError::Compacted(_)))) || !may_retry {
                return found;
            }
        }
    }

    /// Reads one page.
    pub(crate) async fn page(
        &self,
        collection: &Key,
        range: &RangeQuery,
    ) -> Result<RangePage, CollectionError> {
        page_of(self.query(collection, first_page(range.clone())).await?)
    }

    /// Reads all pages of a range at one revision, and assembles them within `limits`.
    async fn pages(
        &self,
        collection: &Key,
        range: &RangeQuery,
        first: Option<RangePage>,
        limits: SizeLimits,
    ) -> Result<RangeResult, CollectionError> {
        let mut all = match first {
            Some(page) => page,
            None => self.page(collection, range).await?,
        };
        let _scan = if all.next.is_none() {
            None
        } else if let Some(slot) = self.try_enter(Work::Scan) {
            Some(slot)
        } else {
            // Any number of ranges may wait for a slot, so this one drops its first page, and reads it again.
            drop(all);
            let slot = self.enter(Work::Scan, collection).await?;
            all = self.page(collection, range).await?;
            Some(slot)
        };
        let revision = if range.revision == 0 { all.revision } else { range.revision };
        let mut next = RangeQuery { revision, ..range.clone() };
        let mut limit = usize::try_from(range.limit).unwrap_or(usize::MAX);
        let (mut bytes, mut slot) = (wire_bytes(&all.items), None);
        let mut grant = self.account().grant(Class::Responses);
        loop {
            if limit == 0 && bytes > limits.unlimited_bytes {
                return Err(CollectionError::ResponseTooLarge);
            }
            // Only the items that come first in the requested order are kept (invariant 2).
            if limit > 0 && (all.items.len() > limit || bytes > limits.page_bytes) {
                range.sort(&mut all.items);
                // The limit only shrinks. Otherwise a later key could take a place behind one that was
                // dropped here.
                limit = limit.min(count_fitting(&all.items, limits.page_bytes));
                all.items.truncate(limit);
                bytes = wire_bytes(&all.items);
            }
            let Some(from) = all.next.take() else { return Ok(range.sort_and_limit(all)) };
            grant.resize(bytes).map_err(HandleError::over_budget)?;
            if slot.is_none() && bytes > LARGE_BYTES {
                slot = Some(self.enter(Work::LargeRange, collection).await?);
            }
            next.span.from = from;
            if limit > 0 && range.order == RangeOrder::default() {
                // In the default order, the pages arrive sorted, so keys beyond the limit are only counted.
                match limit.saturating_sub(all.items.len()) {
                    0 => next.projection = Projection::Count,
                    missing => next.limit = u64::try_from(missing).unwrap_or(u64::MAX),
                }
            }
            let page = self.page(collection, &next).await?;
            bytes += wire_bytes(&page.items);
            all.append(page);
        }
    }

    /// Runs a read-only transaction that is too large for one step. The leader evaluates only its compares,
    /// and the ranges of the chosen branches are then read at that revision.
    pub async fn read_large_txn(&self, collection: &Key, txn: &Txn) -> Result<EditResult, CollectionError> {
        let mut tries = 0;
        loop {
            let mut edited = self.propose(collection, CollectionEdit::Txn(without_ranges(txn))).await?;
            let done = edited.txn.as_mut().ok_or(CollectionError::UnexpectedReply)?;
            let read = self.fill_ranges(collection, edited.revision, txn, done).await;
            tries += 1;
            if !matches!(read, Err(CollectionError::Store(StoreError::Compacted(_)))) || tries == ATTEMPTS_MAX
            {
                return read.map(|()| edited);
            }
        }
    }

    /// Reads the ranges of the chosen branches at `revision`, and puts their results into `done`. They share
    /// one set of limits.
    async fn fill_ranges(
        &self,
        collection: &Key,
        revision: u64,
        txn: &Txn,
        done: &mut TxnResult,
    ) -> Result<(), CollectionError> {
        let mut limits = self.size_limits();
        let (mut read_bytes, mut grant) = (0, self.account().grant(Class::Responses));
        for (range, result) in chosen_ranges(txn, done) {
            // The earlier ranges are kept while this one is read.
            grant.resize(read_bytes).map_err(HandleError::over_budget)?;
            if range.revision > revision {
                return Err(StoreError::FutureRevision(revision).into());
            }
            let at = if range.revision == 0 { revision } else { range.revision };
            let ranged =
                self.pages(collection, &RangeQuery { revision: at, ..range.clone() }, None, limits).await?;
            let bytes = wire_bytes(&ranged.items);
            read_bytes += bytes;
            limits.page_bytes = limits.page_bytes.saturating_sub(bytes);
            limits.unlimited_bytes = limits.unlimited_bytes.saturating_sub(bytes);
            *result = RangeResult { revision, ..ranged };
        }
        Ok(())
    }
}

/// The same transaction with each range replaced by one that costs nothing.
fn without_ranges(txn: &Txn) -> Txn {
    let strip = |op: &Op| match op {
        // A key of the range, because the caller may have no permission for others.
        Op::Range(range) => Op::Range(RangeQuery {
            projection: Projection::Count,
            ..RangeQuery::of(KeyRange::one(range.span.from.clone()))
        }),
        Op::Txn(nested) => Op::Txn(Box::new(without_ranges(nested))),
        Op::Put(_) | Op::Delete { .. } | Op::Update(_) => op.clone(),
    };
    Txn {
        compares: txn.compares.clone(),
        success: txn.success.iter().map(strip).collect(),
        failure: txn.failure.iter().map(strip).collect(),
    }
}

/// The ranges in the branches that were taken, each with the place for its result.
fn chosen_ranges<'a>(txn: &'a Txn, done: &'a mut TxnResult) -> Vec<(&'a RangeQuery, &'a mut RangeResult)> {
    let ops = if done.succeeded { &txn.success } else { &txn.failure };
    let mut ranges = Vec::new();
    for pair in ops.iter().zip(&mut done.results) {
        match pair {
            (Op::Range(range), TxnOpResult::Range(result)) => ranges.push((range, result)),
            (Op::Txn(nested), TxnOpResult::Txn(done)) => ranges.extend(chosen_ranges(nested, done)),
            _ => {}
        }
    }
    ranges
}
