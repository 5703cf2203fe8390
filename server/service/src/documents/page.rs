//! Fills one page of a listing or a find for a client that shows it, and counts keys.
//!
//! The ring returns batches that may be short, and that know no folders. A page is made of as many as it needs. When a batch ends
//! in a folder, the next one starts after that folder, so the work does not grow with the folder's size.
//!
//! Invariants:
//! 1. Consecutive pages have each key or its folder exactly once.
//! 2. A page has a `next` key only if another entry follows, or if it has run out of time.

use super::find::{Find, FindResult, PAGE_TIME_MAX};
use crate::Api;
use crate::error::collection_error;
use crate::plain_keys::{PAGE_BYTES_MAX, PlainKey, PlainListing, page_keys};
use messages::find::Found;
use messages::sweep::SweepPlan;
use proto::error::ApiError;
use ring::to_u64;
use runtime::budget::{Class, Grant};
use store::Key;
use store::collection::{CollectionItem, KeyRange, Projection, RangeEnd, RangeOrder, RangeQuery};
use tokio::time::Instant;

/// The fewest keys of a batch in which folders are looked for. Small folders then need no batch of their own.
const FOLDER_BATCH_KEYS_MIN: usize = 128;

/// Asks for one page.
#[derive(Clone, Debug, Default)]
pub struct PageQuery {
    /// What to look for. Its `from` is the `next` key of the previous page.
    pub find: Find,
    /// The key or folder after which the first page starts, unless it is empty.
    pub after: String,
    /// What ends the name of a folder, unless it is empty.
    pub delimiter: String,
    /// Whether the order is descending. The find then has neither a filter nor a snapshot.
    pub is_reversed: bool,
}

/// One page of keys and folders, or a part of the number of keys.
#[derive(Debug)]
pub struct Page {
    /// The keys that are in no folder.
    pub found: Vec<Found>,
    /// The folders.
    pub folders: Vec<Key>,
    /// The keys that a count has passed.
    pub count: u64,
    /// Where the next page starts, if there is one. In reverse, it has the keys before this one.
    pub next: Option<Key>,
    /// The revision at which the collection was read.
    pub revision: u64,
    /// How the keys were found.
    pub plan: SweepPlan,
    memory: Grant,
}

impl Page {
    fn entries(&self) -> usize {
        self.found.len() + self.folders.len()
    }
}

impl PageQuery {
    /// The folder in which a key lies, if any.
    fn folder_of(&self, key: &Key) -> Option<Key> {
        let delimiter = self.delimiter.as_bytes();
        if delimiter.is_empty() {
            return None;
        }
        let name = key.as_bytes().strip_prefix(self.find.prefix.as_bytes())?;
        let place = memchr::memmem::find(name, delimiter)?;
        key.as_bytes().get(..self.find.prefix.len() + place + delimiter.len()).map(Key::new)
    }

    /// Takes the keys up to a bound out of `unread`. The bound is that of [`Page::next`].
    fn advance_to(&self, unread: &mut KeyRange, bound: Key) {
        if self.is_reversed {
            unread.end_before(&bound);
        } else if bound > unread.from {
            unread.from = bound;
        }
    }

    /// Takes the keys up to a key out of `unread`, with that key and the rest of its folder.
    fn pass(&self, unread: &mut KeyRange, key: &Key) {
        let bound = match (self.folder_of(key), self.is_reversed) {
            (None, false) => key.successor(),
            (None, true) => key.clone(),
            (Some(folder), true) => folder,
            (Some(folder), false) => match KeyRange::prefix(folder.as_bytes()).until {
                RangeEnd::Before(end) => end,
                // A delimiter is UTF-8, so it has a byte below 0xff.
                RangeEnd::SingleKey | RangeEnd::Unbounded => key.successor(),
            },
        };
        self.advance_to(unread, bound);
    }

    /// The keys that the page may have.
    fn span(&self) -> KeyRange {
        let mut span = KeyRange::prefix(self.find.prefix.as_bytes());
        if !self.after.is_empty() {
            self.pass(&mut span, &Key::new(self.after.as_bytes()));
        }
        if let Some(from) = &self.find.from {
            self.advance_to(&mut span, from.clone());
        }
        span
    }

    /// The bound from which a later page reads these keys.
    fn next_of(&self, unread: KeyRange) -> Option<Key> {
        match unread.until {
            _ if !self.is_reversed => Some(unread.from),
            RangeEnd::Before(end) => Some(end),
            RangeEnd::SingleKey | RangeEnd::Unbounded => None,
        }
    }
}

fn found_item(item: CollectionItem, include_values: bool) -> Found {
    let value_bytes = item.value.as_ref().map_or(0, |value| to_u64(value.as_bytes().len()));
    let item = if include_values { item } else { CollectionItem { value: None, ..item } };
    Found { item, value_bytes, ttl: None, is_unresolved: false }
}

impl Api {
    /// Returns one page of the keys that match, and of their folders.
    pub async fn page(&self, query: &PageQuery) -> Result<Page, ApiError> {
        let (limit, began) = (page_keys(query.find.limit), Instant::now());
        let (mut page, mut unread) = (self.empty_page(&query.find), query.span());
        // One further entry shows whether another page follows.
        let mut find = Find { limit: limit + 1, ..query.find.clone() };
        loop {
            let FindResult { found, next, revision, plan, memory } =
                self.read_batch(&find, &unread, query.is_reversed).await?;
            drop(memory);
            (page.revision, find.revision) = (revision, revision);
            page.plan.add(plan);
            let entries_before = page.entries();
            for found in found {
                if !unread.contains(&found.item.key) {
                    continue;
                }
                let folder = query.folder_of(&found.item.key);
                let size_bytes =
                    folder.as_ref().map_or_else(|| find.size_bytes(&found), |name| name.as_bytes().len());
                let bytes = page.memory.bytes() + size_bytes;
                if page.entries() >= limit || bytes > PAGE_BYTES_MAX && page.entries() > 0 {
                    return Ok(Page { next: query.next_of(unread), ..page });
                }
                page.memory.resize(bytes)?;
                query.pass(&mut unread, &found.item.key);
                match folder {
                    Some(folder) => page.folders.push(folder),
                    None => page.found.push(found),
                }
            }
            let Some(next) = next else { return Ok(page) };
            query.advance_to(&mut unread, next);
            if unread.is_empty() {
                return Ok(page);
            } else if began.elapsed() >= PAGE_TIME_MAX {
                return Ok(Page { next: query.next_of(unread), ..page });
            }
            find.limit = limit + 1 - page.entries();
            if !query.delimiter.is_empty() {
                // If most keys of a batch were in one folder, those of the next are probably too.
                let gained = page.entries() - entries_before;
                find.limit = find.limit.min(2 * gained).max(FOLDER_BATCH_KEYS_MIN);
            }
        }
    }

    /// Counts the keys that match, for as long as a page may take. The query has no delimiter.
    pub async fn count_keys(&self, query: &PageQuery) -> Result<Page, ApiError> {
        let (mut page, mut unread, began) = (self.empty_page(&query.find), query.span(), Instant::now());
        if let Some(name) = &query.find.collection
            && query.find.filter.is_none()
            && !self.is_consul_collection(name)
        {
            // The leader counts whole subtrees in one step.
            let range = RangeQuery {
                revision: page.revision,
                projection: Projection::Count,
                ..RangeQuery::of(unread)
            };
            let counted =
                self.collections().list(name, &range).await.map_err(|e| collection_error(name, e))?;
            return Ok(Page { count: counted.count, revision: counted.revision, ..page });
        }
        let mut find = Find { limit: usize::MAX, include_values: false, ..query.find.clone() };
        if find.collection.is_none()
            && find.filter.is_none()
            && find.snapshot.is_none()
            && let Some(count) = self.count_plain_keys(&find, &unread).await?
        {
            return Ok(Page { count, ..page });
        }
        loop {
            let batch = self.read_batch(&find, &unread, query.is_reversed).await?;
            (page.revision, find.revision) = (batch.revision, batch.revision);
            page.count += to_u64(batch.found.len());
            page.plan.add(batch.plan);
            let Some(next) = batch.next else { return Ok(page) };
            query.advance_to(&mut unread, next);
            if began.elapsed() >= PAGE_TIME_MAX {
                return Ok(Page { next: query.next_of(unread), ..page });
            }
        }
    }

    fn empty_page(&self, find: &Find) -> Page {
        Page {
            found: Vec::new(),
            folders: Vec::new(),
            count: 0,
            next: None,
            revision: find.revision,
            plan: SweepPlan::default(),
            memory: self.account().grant(Class::Responses),
        }
    }

    /// Reads the first keys of `unread` in the requested order. The result's `next` is a bound like that of [`Page::next`].
    async fn read_batch(
        &self,
        find: &Find,
        unread: &KeyRange,
        is_reversed: bool,
    ) -> Result<FindResult, ApiError> {
        if !is_reversed {
            return self.find(&Find { from: Some(unread.from.clone()), ..find.clone() }).await;
        }
        let (plan, memory) = (SweepPlan::default(), self.account().grant(Class::Responses));
        let mut batch = FindResult { found: Vec::new(), next: None, revision: find.revision, plan, memory };
        let (listed, has_more) = match &find.collection {
            Some(name) => self.last_items(name, find, unread, &mut batch.revision).await?,
            None => self.last_plain_keys(find, unread).await?,
        };
        let last_listed = listed.last().map(|found| found.item.key.clone());
        if self.resolve_all(find, listed, &mut batch).await?.is_some() {
            batch.next = batch.found.last().map(|found| found.item.key.clone());
        } else if has_more {
            batch.next = last_listed;
        }
        Ok(batch)
    }

    /// The last keys of a range of a collection, and whether more precede them. Sets the revision that was read.
    async fn last_items(
        &self,
        name: &Key,
        find: &Find,
        span: &KeyRange,
        revision: &mut u64,
    ) -> Result<(Vec<Found>, bool), ApiError> {
        let range = RangeQuery {
            revision: *revision,
            limit: to_u64(page_keys(find.limit)),
            order: RangeOrder { is_descending: true, ..RangeOrder::default() },
            ..RangeQuery::of(span.clone())
        };
        let collections = self.collections().clone().with_page_bytes_max(PAGE_BYTES_MAX);
        let listed = collections.list(name, &range).await.map_err(|e| collection_error(name, e))?;
        *revision = listed.revision;
        let found = listed.items.into_iter().map(|item| found_item(item, find.include_values));
        Ok((found.collect(), listed.has_more))
    }

    /// The last plain keys of a range, and whether more may precede them. Their values have yet to be read.
    async fn last_plain_keys(&self, find: &Find, span: &KeyRange) -> Result<(Vec<Found>, bool), ApiError> {
        let end = match &span.until {
            // The end of the prefix itself need not be UTF-8.
            RangeEnd::Before(end) if span.until != KeyRange::prefix(find.prefix.as_bytes()).until => {
                Some(String::from_utf8_lossy(end.as_bytes()))
            }
            RangeEnd::Before(_) | RangeEnd::SingleKey | RangeEnd::Unbounded => None,
        };
        let listing = PlainListing {
            prefix: &find.prefix,
            after: end.as_deref(),
            limit: find.limit,
            is_reversed: true,
            ..PlainListing::default()
        };
        let listed = self.list_plain_keys(&listing).await?.value;
        let found = listed.keys.into_iter().map(|PlainKey { key, version, value_bytes, ttl }| Found {
            item: Found::plain_item(Key::new(key.as_bytes()), version, None),
            value_bytes,
            ttl,
            is_unresolved: find.include_values,
        });
        Ok((found.collect(), listed.has_more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A search that compares the delimiter at each place would pass 10^12 bytes.
    #[test]
    fn a_long_delimiter_that_nearly_matches_everywhere_is_found_in_linear_time() {
        let query = PageQuery { delimiter: "a".repeat(1 << 20) + "/", ..PageQuery::default() };
        let (folder, began) = ("a".repeat(2 << 20) + "/", std::time::Instant::now());
        assert!(
            query.folder_of(&Key::new(format!("{folder}k").as_bytes())) == Some(Key::new(folder.as_bytes()))
        );
        assert!(began.elapsed().as_secs() < 5, "{:?}", began.elapsed());
    }
}
