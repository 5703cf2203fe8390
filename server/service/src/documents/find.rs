//! Assembles one page of a find from the pages of its partitions.
//!
//! Invariants:
//! 1. A page has every match from its start up to its `next` key. A partition that does not answer is an error.
//! 2. The ring is asked only for keys that the caller may read, so neither `next` nor the plan reveals any other.

use super::DocumentFilter;
use crate::Api;
use crate::collections::CollectionError;
use crate::error::{closed, collection_error, unexpected};
use crate::plain_keys::{
    LOCKED_READS_MAX, PAGE_BYTES_MAX, PARTITION_BYTES_MAX, READS_MAX, listing_failure, page_keys,
};
use core::time::Duration;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use messages::cut::ClientSnapshotId;
use messages::find::{FindPage, FindQuery, FindScope, Found};
use messages::page_merge::PageMerge;
use messages::sweep::{SweepPlan, SweepQuery, SweepTarget};
use messages::{Reply, Request};
use proto::error::ApiError;
use ring::to_u64;
use runtime::budget::{Class, Grant, Work};
use store::Key;
use store::collection::{KeyRange, PageBudget, RangeEnd, RangeQuery};
use tokio::time::Instant;

/// A page ends after this time, even if it is empty, so that a long scan stays within its client's deadline.
pub(super) const PAGE_TIME_MAX: Duration = Duration::from_secs(1);

/// What a client looks for.
#[derive(Clone, Debug, Default)]
pub struct Find {
    /// The collection, unless it is among the plain keys.
    pub collection: Option<Key>,
    /// The snapshot in which to read the plain keys, if any.
    pub snapshot: Option<ClientSnapshotId>,
    /// The prefix.
    pub prefix: String,
    /// Without a filter, every key matches.
    pub filter: Option<DocumentFilter>,
    /// The most keys in the page; 0 is the default.
    pub limit: usize,
    /// Whether to return the values.
    pub include_values: bool,
    /// The revision of the collection; 0 is the latest.
    pub revision: u64,
    /// The `next` key of the previous page.
    pub from: Option<Key>,
}

/// One page of matches.
#[derive(Debug)]
pub struct FindResult {
    /// The matches, in order. None is unresolved.
    pub found: Vec<Found>,
    /// Where the next page starts, if there is one.
    pub next: Option<Key>,
    /// The revision at which the collection was read.
    pub revision: u64,
    /// How they were found.
    pub plan: SweepPlan,
    /// The memory of the matches.
    pub(super) memory: Grant,
}

impl Find {
    /// What a match counts towards the size of a page.
    pub(super) fn size_bytes(&self, found: &Found) -> usize {
        let value_bytes =
            if self.include_values { usize::try_from(found.value_bytes).unwrap_or(0) } else { 0 };
        size_of::<Found>() + found.item.key.as_bytes().len() + value_bytes
    }

    fn sweep_query(&self, span: KeyRange, budget: PageBudget) -> SweepQuery {
        let filter = self.filter.as_ref().map(DocumentFilter::source);
        let target = SweepTarget::Range { span, filter, include_values: self.include_values };
        SweepQuery { snapshot: self.snapshot, target, budget }
    }

    fn query(&self, scope: FindScope, span: KeyRange, budget: PageBudget) -> FindQuery {
        let filter = self.filter.as_ref().map(DocumentFilter::source);
        FindQuery { scope, span, filter, include_values: self.include_values, budget }
    }
}

impl Api {
    /// Returns one page of the keys that match.
    pub async fn find(&self, find: &Find) -> Result<FindResult, ApiError> {
        let (prefixes, _slot) = if let Some(name) = &find.collection {
            let span = KeyRange::prefix(find.prefix.as_bytes());
            self.collections().check_range_permission(name, &span).map_err(closed)?;
            let slot =
                self.collections().enter(Work::Scan, name).await.map_err(|e| collection_error(name, e))?;
            (vec![find.prefix.clone()], slot)
        } else {
            let prefixes = self.readable_prefixes(&find.prefix)?;
            (prefixes, self.begin_listing(&find.prefix, false).await?)
        };
        let (limit, began) = (page_keys(find.limit), Instant::now());
        let (plan, memory) = (SweepPlan::default(), self.account().grant(Class::Responses));
        let mut result = FindResult { found: Vec::new(), next: None, revision: find.revision, plan, memory };
        let mut is_first = true;
        for prefix in prefixes {
            let mut span = KeyRange::prefix(prefix.as_bytes());
            span.from = span.from.max(find.from.clone().unwrap_or_else(|| Key::new(b"")));
            while !span.is_empty() {
                // Another round over all partitions would cost as much as the next page.
                let is_enough =
                    result.found.len() >= limit || find.collection.is_none() && !result.found.is_empty();
                let is_late = !core::mem::take(&mut is_first) && began.elapsed() >= PAGE_TIME_MAX;
                if is_enough || is_late || result.memory.bytes() >= PAGE_BYTES_MAX {
                    return Ok(FindResult { next: Some(span.from), ..result });
                }
                let merge =
                    PageMerge::new(limit - result.found.len(), PAGE_BYTES_MAX - result.memory.bytes());
                let (found, next) = self.read_partitions(find, &span, merge, &mut result).await?;
                let Some(next) = self.resolve_all(find, found, &mut result).await?.or(next) else { break };
                span.from = next;
            }
        }
        Ok(result)
    }

    /// The first keys of a range that may match, and the key from which it has not been searched.
    async fn read_partitions(
        &self,
        find: &Find,
        span: &KeyRange,
        mut merge: PageMerge<Found>,
        result: &mut FindResult,
    ) -> Result<(Vec<Found>, Option<Key>), ApiError> {
        let sized = |found: Found| (found.item.key.clone(), find.size_bytes(&found), found);
        let (scopes, partitions) = if let Some(name) = &find.collection {
            (vec![FindScope::Collection { name: name.clone(), revision: result.revision }], 1)
        } else {
            let swept = self.sweep(find.sweep_query(span.clone(), merge.budget()), &find.prefix).await?;
            result.plan.add(swept.page.plan);
            merge.add(swept.page.found.into_iter().map(sized), swept.page.next);
            (swept.missing.iter().map(FindScope::Plain).collect(), swept.partitions)
        };
        let bytes_max = PARTITION_BYTES_MAX.max(to_u64(PAGE_BYTES_MAX / partitions.max(1)));
        let budget = PageBudget { keys_max: merge.keys_per_partition(partitions), bytes_max };
        let (mut scopes, mut reads) = (scopes.into_iter(), FuturesUnordered::new());
        loop {
            for scope in scopes.by_ref().take(READS_MAX - reads.len()) {
                // The later partitions need not search beyond the end of the page.
                let until = merge.end().cloned().map_or_else(|| span.until.clone(), RangeEnd::Before);
                reads.push(self.read_partition(
                    find,
                    find.query(scope, KeyRange { from: span.from.clone(), until }, budget),
                ));
            }
            let Some(page) = reads.next().await.transpose()? else { return Ok(merge.finish()) };
            result.revision = page.revision;
            result.plan.add(SweepPlan::of(&page));
            merge.add(page.found.into_iter().map(sized), page.next);
        }
    }

    async fn read_partition(&self, find: &Find, query: FindQuery) -> Result<FindPage, ApiError> {
        let reply = self.handle.request(Request::Find(Box::new(query))).await.map_err(closed)?;
        let name = || find.collection.clone().unwrap_or_else(|| Key::new(b""));
        if let Reply::Found(page) = reply {
            page.map_err(|error| collection_error(&name(), error.into()))
        } else if let Reply::Failed(failure) = reply {
            Err(match find.collection {
                Some(_) => collection_error(&name(), CollectionError::Failure(failure)),
                None => listing_failure(&failure, &find.prefix),
            })
        } else {
            Err(unexpected(&reply))
        }
    }

    /// Adds the keys that do match to the result. If they outgrow the page, returns the first key that was left out.
    pub(super) async fn resolve_all(
        &self,
        find: &Find,
        mut found: Vec<Found>,
        result: &mut FindResult,
    ) -> Result<Option<Key>, ApiError> {
        match &find.collection {
            Some(name) if self.is_consul_collection(name) => {
                found.retain(|f| !f.item.key.as_bytes().contains(&0))
            }
            Some(_) => {}
            // No client can name such a key.
            None => found.retain(|f| str::from_utf8(f.item.key.as_bytes()).is_ok()),
        }
        let revision = result.revision;
        let unresolved: Vec<Found> = found.iter().filter(|f| f.is_unresolved).cloned().collect();
        let mut resolved =
            stream::iter(unresolved).map(|f| self.resolve(find, revision, f)).buffered(LOCKED_READS_MAX);
        result.found.reserve(found.len());
        for found in found {
            let found =
                if found.is_unresolved { resolved.next().await.transpose()?.flatten() } else { Some(found) };
            let Some(found) = found else { continue };
            let bytes = result.memory.bytes() + find.size_bytes(&found);
            if bytes > PAGE_BYTES_MAX && !result.found.is_empty() {
                result.memory.force(PAGE_BYTES_MAX.max(result.memory.bytes()));
                return Ok(Some(found.item.key));
            }
            result.memory.resize(bytes)?;
            result.found.push(found);
        }
        Ok(None)
    }

    /// Reads and filters a key that its replica has left to the gateway.
    async fn resolve(&self, find: &Find, revision: u64, found: Found) -> Result<Option<Found>, ApiError> {
        let (key, mut ttl) = (found.item.key, found.ttl);
        let item = if let Some(name) = &find.collection {
            let range = RangeQuery { revision, ..RangeQuery::of(KeyRange::one(key)) };
            self.collections().page(name, &range).await.map_err(|e| collection_error(name, e))?.items.pop()
        } else if let Some(snapshot) = find.snapshot {
            self.snapshot_get(snapshot, vec![key]).await?.found.pop().map(|found| found.item)
        } else {
            let entry = self.read_key(&String::from_utf8_lossy(key.as_bytes()), None).await?.value;
            ttl = entry.as_ref().and_then(|entry| entry.ttl.remaining());
            entry.map(|entry| Found::plain_item(key, entry.version, Some(entry.value)))
        };
        let Some((value, mut item)) = item.and_then(|mut item| Some((item.value.take()?, item))) else {
            return Ok(None);
        };
        if let Some(filter) = &find.filter
            && !filter.matches(self.account(), &item.key, &value).await?
        {
            return Ok(None);
        }
        let value_bytes = to_u64(value.as_bytes().len());
        item.value = find.include_values.then_some(value);
        Ok(Some(Found { item, value_bytes, ttl, is_unresolved: false }))
    }
}
