//! Reads the keys with a prefix in order, page by page.
//!
//! Invariant: only one page is held, so memory does not depend on the number of keys.

use crate::client_error::{diagnose, diagnose_new_call};
use crate::stale::StaleFlags;
use client::v1::FindPlan;
use client::{Client, Filter, Find, Item, ListedKey, Range, Snapshot, Span, Stale, Value};
use errors::Diagnostic;
use futures_util::future::try_join_all;
use std::collections::VecDeque;
use std::time::Duration;

/// The page sizes. A page of plain keys costs a read of every partition, so it is larger.
const COLLECTION_PAGE_KEYS: u64 = 1000;
const PLAIN_PAGE_KEYS: u32 = 10_000;
/// Limits on the values of plain keys that are read at once. The last value may exceed the limit on bytes.
const VALUES_MAX: usize = 128;
const VALUES_BYTES_MAX: u64 = 4 << 20;

/// The keys to read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection<'a> {
    /// `None` stands for the plain keys.
    pub(crate) collection: Option<&'a str>,
    pub(crate) prefix: &'a str,
    pub(crate) filter: Option<&'a Filter>,
    pub(crate) has_values: bool,
    /// Whether to report how the matches of the filter were found.
    pub(crate) explains: bool,
    /// The revision of the collection; 0 is the latest.
    pub(crate) revision: u64,
    /// Whether the plain keys are read at one instant, as a collection always is.
    pub(crate) wants_snapshot: bool,
    pub(crate) limit: Option<u64>,
    pub(crate) stale: StaleFlags,
}

impl<'a> Selection<'a> {
    /// All keys with a prefix, without their values, by linearizable reads.
    pub(crate) fn of(collection: Option<&'a str>, prefix: &'a str) -> Selection<'a> {
        Selection {
            collection,
            prefix,
            filter: None,
            has_values: false,
            explains: false,
            revision: 0,
            wants_snapshot: false,
            limit: None,
            stale: StaleFlags::default(),
        }
    }
}

/// A key of either kind.
#[derive(Debug)]
pub(crate) enum Listed {
    Plain(ListedKey, Option<Value>),
    Item(Item),
}

impl Listed {
    pub(crate) fn key(&self) -> &str {
        match self {
            Listed::Plain(listed, _) => &listed.key,
            Listed::Item(item) => &item.key,
        }
    }
}

/// A listing in progress.
#[derive(Debug)]
pub(crate) struct KeyPages<'a> {
    kv: &'a Client,
    selection: Selection<'a>,
    after: Option<String>,
    snapshot: Option<&'a Snapshot>,
    /// The next page of a selection with a filter, or of a snapshot.
    find: Option<Find>,
    /// The sum of the plans of its pages.
    pub(crate) plan: FindPlan,
    keys_left: u64,
    /// Plain keys whose values have yet to be read.
    without_values: VecDeque<ListedKey>,
    /// The revision of the collection, which its first page fixes.
    pub(crate) revision: u64,
    pub(crate) is_more: bool,
    /// The age of the oldest stale read.
    pub(crate) age: Option<Duration>,
    pub(crate) partitions_missing: u32,
}

impl<'a> KeyPages<'a> {
    pub(crate) fn new(kv: &'a Client, selection: Selection<'a>) -> KeyPages<'a> {
        KeyPages::within(kv, None, selection)
    }

    /// Like [`KeyPages::new`], but plain keys are read in the snapshot if there is one.
    pub(crate) fn within(
        kv: &'a Client,
        snapshot: Option<&'a Snapshot>,
        selection: Selection<'a>,
    ) -> KeyPages<'a> {
        KeyPages {
            kv,
            selection,
            after: None,
            snapshot,
            find: (selection.filter.is_some() || snapshot.is_some()).then(|| {
                let find = Find::prefix(selection.prefix).at(selection.revision);
                let find =
                    if let Some(filter) = selection.filter { find.filter(filter.clone()) } else { find };
                if selection.has_values { find } else { find.keys_only() }
            }),
            plan: FindPlan::default(),
            keys_left: selection.limit.unwrap_or(u64::MAX).max(1),
            without_values: VecDeque::new(),
            revision: selection.revision,
            is_more: true,
            age: Some(Duration::ZERO),
            partitions_missing: 0,
        }
    }

    /// The next keys, which may be none, or `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Listed>>, Diagnostic> {
        if !self.without_values.is_empty() {
            return self.read_values().await.map(Some);
        }
        if !self.is_more || self.keys_left == 0 {
            return Ok(None);
        }
        if let Some(find) = self.find.take() {
            return self.read_matches(find).await.map(Some);
        }
        let page = match self.selection.collection {
            Some(name) => self.read_items(name).await?.into_iter().map(Listed::Item).collect(),
            None if self.selection.has_values => {
                self.without_values = self.read_plain_keys().await?.into();
                self.read_values().await?
            }
            None => self.read_plain_keys().await?.into_iter().map(|key| Listed::Plain(key, None)).collect(),
        };
        Ok(Some(page))
    }

    fn record_age(&mut self, age: Option<Duration>) {
        self.age = self.age.zip(age).map(|(a, b)| a.max(b));
    }

    fn advance(&mut self, keys: usize, last: Option<&String>, is_more: bool) {
        self.keys_left = self.keys_left.saturating_sub(ring::to_u64(keys));
        (self.after, self.is_more) = (last.cloned(), is_more);
    }

    async fn read_matches(&mut self, find: Find) -> Result<Vec<Listed>, Diagnostic> {
        let find = find.limit(u32::try_from(self.keys_left).unwrap_or(u32::MAX));
        let page = match (self.selection.collection, self.snapshot) {
            (Some(name), _) => self.kv.collection(name).find(&find).await,
            (None, Some(snapshot)) => snapshot.find(&find).await,
            (None, None) => self.kv.find(&find).await,
        };
        let page = page.map_err(diagnose_new_call)?;
        self.advance(page.documents.len(), None, page.next.is_some());
        (self.find, self.revision) = (page.next, page.revision);
        let (all, plan) = (&mut self.plan, page.plan);
        (all.keys_read, all.indexed_reads, all.scans) =
            (all.keys_read + plan.keys_read, all.indexed_reads + plan.indexed_reads, all.scans + plan.scans);
        all.indexes.extend(plan.indexes);
        all.indexes.sort();
        all.indexes.dedup();
        let listed = |document: client::Document| match self.selection.collection {
            Some(_) => Listed::Item(document.into()),
            None => Listed::Plain(document.clone().into(), document.value),
        };
        Ok(page.documents.into_iter().map(listed).collect())
    }

    async fn read_items(&mut self, collection: &str) -> Result<Vec<Item>, Diagnostic> {
        let Selection { prefix, has_values, stale, .. } = self.selection;
        let range =
            Range::of(Span::prefix(prefix)).at(self.revision).limit(self.keys_left.min(COLLECTION_PAGE_KEYS));
        let range = if has_values { range } else { range.keys_only() };
        let range = range.after(self.after.as_deref().unwrap_or_default());
        let Stale { value: mut page, age } =
            stale.read_page(&self.kv.collection(collection), range).await.map_err(diagnose)?;
        if page.is_more && ring::to_u64(page.items.len()) < self.keys_left {
            // A key that is not UTF-8 arrives altered, and the next page would start after other keys.
            let exact = page.items.iter().rposition(|item| !item.key.contains(char::REPLACEMENT_CHARACTER));
            page.items.truncate(exact.map_or(0, |last| last + 1));
        }
        let last = page.items.last().map(|item| &item.key);
        if page.is_more && last.is_none() {
            let cause =
                "etcd's clients have written keys that are not UTF-8, and a page cannot start after one";
            let fix = "list them with 'etcdctl get --prefix', or with 'kvnode export'";
            return Err(Diagnostic::new(errors::VALUE_MALFORMED, "the listing cannot continue", cause, fix));
        }
        // The first page fixes the revision, and thereby the age.
        if self.after.is_none() {
            self.record_age(age);
        }
        self.revision = page.revision;
        self.advance(page.items.len(), last, page.is_more);
        Ok(page.items)
    }

    async fn read_plain_keys(&mut self) -> Result<Vec<ListedKey>, Diagnostic> {
        let (Selection { prefix, stale, .. }, after) = (self.selection, self.after.as_deref());
        let limit = u32::try_from(self.keys_left).unwrap_or(u32::MAX).min(PLAIN_PAGE_KEYS);
        let read = match stale.is_set() {
            true => self.kv.list_keys_stale(prefix, after, limit, stale.max_age).await,
            false => self.kv.list_keys(prefix, after, limit).await.map(|value| Stale { value, age: None }),
        };
        let Stale { value: page, age } = read.map_err(diagnose_new_call)?;
        self.record_age(age);
        self.partitions_missing = self.partitions_missing.max(page.partitions_missing);
        self.advance(page.keys.len(), page.keys.last().map(|last| &last.key), page.is_more);
        Ok(page.keys)
    }

    /// Reads the next values. A key that has been deleted since it was listed is left out.
    async fn read_values(&mut self) -> Result<Vec<Listed>, Diagnostic> {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        while keys.len() < VALUES_MAX
            && bytes < VALUES_BYTES_MAX
            && let Some(listed) = self.without_values.pop_front()
        {
            bytes += listed.value_bytes;
            keys.push(listed);
        }
        let reads = keys.iter().map(|listed| self.selection.stale.describe(self.kv, &listed.key));
        let reads = try_join_all(reads).await.map_err(diagnose)?;
        let mut page = Vec::new();
        for (mut listed, read) in keys.into_iter().zip(reads) {
            self.record_age(read.age);
            let Some(current) = read.value else { continue };
            (listed.version, listed.ttl) = (current.version, current.ttl);
            listed.value_bytes = ring::to_u64(current.value.as_bytes().len());
            page.push(Listed::Plain(listed, Some(current.value)));
        }
        Ok(page)
    }
}
