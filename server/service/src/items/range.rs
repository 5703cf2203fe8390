//! Lists and counts the keys of a collection as a transaction sees them: the stored keys, with its own writes
//! in their places.
//!
//! Invariant: the guard that a read leaves in the log, with the reads of the written keys, determines the
//! read's result.

use super::read_keys;
use crate::collections::{CollectionError, Collections};
use crate::plain_keys::{PAGE_BYTES_MAX, page_keys};
use messages::item_log::{ItemLog, ItemWrite};
use ring::to_u64;
use std::collections::BTreeMap;
use store::collection::{KeyRange, Projection, RangeGuard, RangeQuery};
use store::{Key, Record};

/// A read of a range in a transaction.
#[derive(Clone, Debug)]
pub struct ItemRange {
    /// The keys.
    pub span: KeyRange,
    /// The most keys to list; 0 is the default.
    pub limit: usize,
    /// What to return.
    pub projection: Projection,
}

/// The result of an [`ItemRange`].
#[derive(Debug, Default)]
pub struct RangeView {
    /// The keys, in order. Those that the transaction has written have the version 0.
    pub items: Vec<(Key, Record)>,
    /// Their number, or that of all keys after a count.
    pub count: u64,
    /// Whether the listing has ended at a limit.
    pub has_more: bool,
    /// The size of the keys and values.
    pub size_bytes: usize,
}

/// The transaction's writes in a range.
fn writes_in<'a>(log: &'a ItemLog, span: &'a KeyRange) -> impl Iterator<Item = (&'a Key, &'a ItemWrite)> {
    let entries = log.keys.range(span.from.clone()..).take_while(|(key, _)| span.contains(key));
    entries.filter_map(|(key, entry)| Some((key, entry.write.as_ref()?)))
}

/// Reads ranges at the revision of a transaction.
pub(super) struct RangeReader<'a> {
    pub(super) collections: &'a Collections,
    pub(super) name: &'a Key,
    /// It is 0 until the transaction's first read.
    pub(super) revision: u64,
    /// The written keys that a count had to read, whose entries have therefore changed.
    pub(super) counted_keys: Vec<Key>,
}

impl RangeReader<'_> {
    /// Reads a range, and enters that into the log.
    pub(super) async fn read(
        &mut self,
        range: &ItemRange,
        log: &mut ItemLog,
    ) -> Result<RangeView, CollectionError> {
        let (view, guard) = match range.projection {
            Projection::Count => self.count(&range.span, log).await?,
            Projection::All | Projection::Keys => self.list(range, log).await?,
        };
        log.ranges.push(guard);
        Ok(view)
    }

    async fn count(
        &mut self,
        span: &KeyRange,
        log: &mut ItemLog,
    ) -> Result<(RangeView, RangeGuard), CollectionError> {
        let query = RangeQuery {
            revision: self.revision,
            projection: Projection::Count,
            ..RangeQuery::of(span.clone())
        };
        let stored = self.collections.list(self.name, &query).await?;
        self.revision = stored.revision;

        // Whether a put adds to the count depends on whether its key exists.
        let is_unread = |key: &&Key| log.keys.get(*key).is_some_and(|entry| entry.read.is_none());
        let unread: Vec<&Key> = writes_in(log, span).map(|(key, _)| key).filter(is_unread).collect();
        let (_, records) = read_keys(self.collections, self.name, self.revision, unread).await?;
        for (key, record) in records {
            log.keys.entry(key.clone()).or_default().read = Some(record.version);
            self.counted_keys.push(key);
        }
        let mut count = stored.count;
        for (key, write) in writes_in(log, span) {
            let existed = log.keys.get(key).is_some_and(|entry| entry.read != Some(0));
            count = (count + u64::from(*write != ItemWrite::Delete)).saturating_sub(u64::from(existed));
        }
        let guard = RangeGuard { span: span.clone(), keys: stored.count, revision: None };
        Ok((RangeView { count, ..RangeView::default() }, guard))
    }

    async fn list(
        &mut self,
        range: &ItemRange,
        log: &ItemLog,
    ) -> Result<(RangeView, RangeGuard), CollectionError> {
        let (limit, has_values) = (page_keys(range.limit), range.projection == Projection::All);
        let deletions = writes_in(log, &range.span).filter(|(_, write)| **write == ItemWrite::Delete).count();
        let collections = self.collections.clone().with_page_bytes_max(PAGE_BYTES_MAX);
        let mut query = RangeQuery {
            limit: to_u64(limit + deletions),
            projection: range.projection,
            ..RangeQuery::of(range.span.clone())
        };
        let mut view = RangeView::default();
        let mut guard = RangeGuard { span: range.span.clone(), keys: 0, revision: None };
        loop {
            query.revision = self.revision;
            let stored = collections.list(self.name, &query).await?;
            (self.revision, guard.revision) = (stored.revision, Some(stored.revision));
            let next =
                if stored.has_more { stored.items.last().map(|last| last.key.successor()) } else { None };
            let mut batch = query.span.clone();
            next.iter().for_each(|next| batch.end_before(next));

            // For each key, whether it is stored, and what the transaction sees of it.
            let mut keys = BTreeMap::new();
            for item in stored.items {
                keys.insert(item.key, (true, Some(Record { version: item.mod_revision, value: item.value })));
            }
            for (key, write) in writes_in(log, &batch) {
                keys.entry(key.clone()).or_insert((false, None)).1 = match write {
                    ItemWrite::Put(value, _) => {
                        Some(Record { version: 0, value: has_values.then(|| value.clone()) })
                    }
                    ItemWrite::Delete => None,
                };
            }
            for (key, (is_stored, record)) in keys {
                guard.keys += u64::from(is_stored);
                let Some(record) = record else { continue };
                let end = key.successor();
                view.add(key, record);
                if view.items.len() >= limit || view.size_bytes >= PAGE_BYTES_MAX {
                    // The result does not depend on the later keys.
                    guard.span.end_before(&end);
                    return Ok((RangeView { has_more: true, ..view }, guard));
                }
            }
            let Some(next) = next else { return Ok((view, guard)) };
            query.span.from = next;
        }
    }
}

impl RangeView {
    fn add(&mut self, key: Key, record: Record) {
        self.count += 1;
        self.size_bytes +=
            key.as_bytes().len() + record.value.as_ref().map_or(0, |value| value.as_bytes().len());
        self.items.push((key, record));
    }
}
