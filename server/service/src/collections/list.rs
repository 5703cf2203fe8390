//! Paged key listing for callers that do not need the total count.
//!
//! A query's revision of 0 means the current one, and such a listing starts over if its revision is compacted
//! meanwhile. A limit of 0 means none.
//!
//! A listing is put together from *pages*, each of which is one query to the collection's partition. One that
//! has several pages, or is large, needs one of the *slots* by which the node limits expensive reads
//! (`slots`).

use super::range::{LARGE_BYTES, count_fitting, wire_bytes};
use super::{ATTEMPTS_MAX, CollectionError, Collections, PAGE_BUDGET, RANGE_BYTES_MAX, page_of};
use messages::collections::Query;
use runtime::budget::{Class, Work};
use runtime::handle::HandleError;
use store::collection::{CollectionItem, PageBudget, Projection, RangeQuery, RangeResult};
use store::{Key, StoreError};

/// A range that was read only up to its limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyListing {
    /// The items, in the requested order.
    pub items: Vec<CollectionItem>,
    /// The number of keys read. This is the size of the whole range unless more keys follow.
    pub count: u64,
    /// Whether more keys follow. A listing that would be too large ends before its limit.
    pub has_more: bool,
    /// The revision at which the keys were read.
    pub revision: u64,
}

impl Collections {
    /// Reads a range in ascending or descending key order, up to its limit if it has one. Keys beyond the
    /// limit are not scanned.
    pub async fn list(&self, collection: &Key, range: &RangeQuery) -> Result<KeyListing, CollectionError> {
        if range.order.is_descending {
            return self.list_in_reverse(collection, range).await;
        }
        let mut tries = 0;
        loop {
            let listed = self.list_once(collection, range.clone()).await;
            tries += 1;
            let may_try = range.revision == 0 && tries < ATTEMPTS_MAX;
            if !matches!(listed, Err(CollectionError::Store(StoreError::Compacted(_)))) || !may_try {
                return listed;
            }
        }
    }

    /// Pages only ascend, so this reads the range with its total count, and converts the result.
    async fn list_in_reverse(
        &self,
        collection: &Key,
        range: &RangeQuery,
    ) -> Result<KeyListing, CollectionError> {
        let limited = Collections { unlimited_bytes_max: RANGE_BYTES_MAX, ..self.clone() };
        let RangeResult { items, count, has_more, revision } = limited.range(collection, range).await?;
        let count = if has_more { ring::to_u64(items.len()) } else { count };
        let revision = if range.revision == 0 { revision } else { range.revision };
        Ok(KeyListing { items, count, has_more, revision })
    }

    /// Reads pages at one revision until the range ends, or until the limit is exceeded. A listing with a
    /// limit is cut short at `page_bytes_max`, since its caller expects to continue. One without fails if it
    /// is too large.
    async fn list_once(&self, collection: &Key, mut next: RangeQuery) -> Result<KeyListing, CollectionError> {
        let limit =
            if next.limit == 0 || next.projection == Projection::Count { u64::MAX } else { next.limit };
        let page_bytes_max = (next.limit > 0).then(|| self.size_limits().page_bytes);
        // The limit is applied here, to the pages together.
        next.limit = 0;
        let (mut listed, mut bytes, mut slot) = (KeyListing::default(), 0, None);
        let mut grant = self.account().grant(Class::Responses);
        let (mut scan, first_revision) = (None, next.revision);
        loop {
            // One extra key shows whether more follow. Tombstones also count towards the page's budget.
            let remaining = limit.saturating_add(1).saturating_sub(listed.count);
            let budget = PageBudget { keys_max: remaining.clamp(100, PAGE_BUDGET.keys_max), ..PAGE_BUDGET };
            let page = page_of(self.query(collection, Query::Page(next.clone(), budget)).await?)?;
            if next.revision == 0 {
                next.revision = page.revision;
            }
            listed.revision = next.revision;
            listed.count += page.count;
            bytes += wire_bytes(&page.items);
            listed.items.extend(page.items);
            let limit = match page_bytes_max.filter(|max| bytes > *max) {
                Some(max) => limit.min(u64::try_from(count_fitting(&listed.items, max)).unwrap_or(u64::MAX)),
                None => limit,
            };
            if listed.count > limit {
                listed.items.truncate(usize::try_from(limit).unwrap_or(usize::MAX));
                (listed.count, listed.has_more) = (limit, true);
                return Ok(listed);
            }
            if page_bytes_max.is_none() && bytes > RANGE_BYTES_MAX {
                return Err(CollectionError::ResponseTooLarge);
            }
            let Some(from) = page.next else { return Ok(listed) };
            scan = scan.or_else(|| self.try_enter(Work::Scan));
            if scan.is_none() {
                // No slot is free. Any number of listings may wait for one, so this listing holds no memory
                // while it waits: it drops its first page, and reads that again afterwards.
                (listed, bytes, next.revision) = (KeyListing::default(), 0, first_revision);
                scan = Some(self.enter(Work::Scan, collection).await?);
                continue;
            }
            grant.resize(bytes).map_err(HandleError::over_budget)?;
            if slot.is_none() && bytes > LARGE_BYTES {
                slot = Some(self.enter(Work::LargeRange, collection).await?);
            }
            next.span.from = from;
        }
    }
}
