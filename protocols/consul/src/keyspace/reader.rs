//! Reads the ranges of one request of Consul's API, page by page.
//!
//! A Consul key is stored as up to four adjacent *records* of a collection: its value, lock delay, lock and
//! metadata (`consul_keys::layout`). An *index* is here the revision that a response reports, and after which
//! a blocking query waits for a change.
//!
//! A *slot* is here the node's permission to read a page of many keys (`runtime::budget`). A node has only a
//! few, which bounds the memory of the pages in flight.
//!
//! Invariants:
//! 1. All ranges are read at the revision of the first, until the reader restarts.
//! 2. What is kept of them is bounded by [`RANGE_BYTES_MAX`], and counts towards the node's memory.
//! 3. A reader has at most one slot, and releases it before it waits for the next.

use super::Keyspace;
use super::key_changes::{Change, is_visible};
use super::range_indexes::ReadAt;
use crate::params::Consistency;
use crate::response::Error;
use consul_keys::layout::{self, Kind, Records, Session};
use core::time::Duration;
use errors::{Diagnostic, size_text};
use messages::Reply;
use messages::collections::Query;
use messages::stale::Staleness;
use runtime::budget::{Class, Slot, Work};
use runtime::offload;
use service::collections::{CollectionError, RANGE_BYTES_MAX, Stale, needs_slot, page_result, query_request};
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{
    CollectionItem, KEYS_MAX, KeyRange, Op, PageBudget, Projection, RangeEnd, RangePage, RangeQuery,
    RangeResult, Txn, TxnOpResult,
};
use store::{Key, StoreError};
use tokio::time::timeout;

/// One step of a scan. It counts towards memory only when it has arrived.
const PAGE: PageBudget = PageBudget { keys_max: 1000, bytes_max: 1 << 20 };
/// The records of one key, which need no slot.
const KEY_PAGE: PageBudget = PageBudget { keys_max: 16, ..PAGE };
/// The memory of a record in a request, beyond its size on the wire.
const RECORD_OVERHEAD_BYTES: usize = 256;
/// A result of up to this size, with its JSON text, takes less memory than its query did while it waited.
const SMALL_RESULT_BYTES_MAX: usize = 4 << 10;
/// A longer wait for an index means that the floor is unavailable, which must not keep the slots from other
/// requests.
const SLOT_KEPT_MAX: Duration = Duration::from_millis(250);

pub(crate) struct Reader<'a> {
    keyspace: &'a Keyspace<'a>,
    consistency: Consistency,
    /// 0 before the first read.
    revision: u64,
    age: Duration,
    /// The size of the results that were read at `revision`.
    kept_bytes: usize,
    /// The memory that the call's account holds for results. Unlike `kept_bytes`, it survives a restart.
    reserved_bytes: usize,
    /// The records that `Reader::delayed_keys` has visited.
    scanned_records: u64,
    keeps_slot: bool,
    /// The slot of the last page, if `keeps_slot` is set.
    slot: Option<Slot>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(keyspace: &'a Keyspace<'a>, consistency: Consistency) -> Reader<'a> {
        let age = Duration::ZERO;
        Reader {
            keyspace,
            consistency,
            revision: 0,
            age,
            kept_bytes: 0,
            reserved_bytes: 0,
            scanned_records: 0,
            keeps_slot: false,
            slot: None,
        }
    }

    /// Starts again at the latest revision. The memory that it has reserved is used again.
    pub(crate) fn restart(&mut self) {
        *self =
            Reader { reserved_bytes: self.reserved_bytes, ..Reader::new(self.keyspace, self.consistency) };
    }

    /// A reader at this revision instead of the latest.
    pub(super) fn at(self, revision: u64) -> Reader<'a> {
        Reader { revision, ..self }
    }

    /// A reader that keeps the slot of a large result while it waits for the result's index.
    ///
    /// One change ends many blocking queries, and their index may then need a write of the floor. Without the
    /// slots, all of them would read their values meanwhile, and the later ones would be refused for lack of
    /// memory.
    pub(super) fn keeping_slot(self) -> Reader<'a> {
        Reader { keeps_slot: true, ..self }
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The index of a range that it has read.
    pub(crate) async fn index_of(&mut self, span: &KeyRange) -> u64 {
        if self.kept_bytes <= SMALL_RESULT_BYTES_MAX {
            drop(self.slot.take());
        }
        let mut index = Box::pin(self.keyspace.indexes.index_of(span, self.read_at()));
        if let Some(_slot) = self.slot.take()
            && let Ok(index) = timeout(SLOT_KEPT_MAX, &mut index).await
        {
            return index;
        }
        index.await
    }

    fn read_at(&self) -> ReadAt {
        ReadAt { revision: self.revision, consistency: self.consistency, age: self.age }
    }

    /// The age of the oldest replica that has answered. [`Duration::MAX`] if it is unknown.
    pub(crate) fn age(&self) -> Duration {
        self.age
    }

    /// The records of one key. They do not count towards [`RANGE_BYTES_MAX`].
    pub(crate) async fn key(&mut self, key: &Key) -> Result<Records, Error> {
        let (mut items, mut rest) = (Vec::new(), Some(layout::key_span(key)));
        while let Some(span) = rest {
            let chunk;
            (chunk, rest) = self.chunk(span, Projection::All, KEY_PAGE).await?;
            items.extend(chunk.into_iter().filter(|item| Kind::split(&item.key).is_some()));
        }
        Ok(Records::group(items).remove(key).unwrap_or_default())
    }

    /// The records of several keys, in their order. Each value counts towards [`RANGE_BYTES_MAX`].
    pub(super) async fn keys(&mut self, keys: &[&Key]) -> Result<Vec<Records>, Error> {
        // Only the leader runs a transaction, and a stale read must work without one.
        let is_one_read = keys.len() > 1 && !self.consistency.is_stale();
        let mut read_together =
            if is_one_read { self.keys_together(keys).await? } else { Vec::new() }.into_iter();
        let mut all = Vec::with_capacity(keys.len());
        for key in keys {
            let records = match read_together.next() {
                Some(records) => records,
                None => self.key(key).await?,
            };
            self.keep(records.get(Kind::Value).map_or(0, CollectionItem::wire_bytes)).await?;
            all.push(records);
        }
        Ok(all)
    }

    async fn keys_together(&mut self, keys: &[&Key]) -> Result<Vec<Records>, Error> {
        let keyspace = self.keyspace;
        let read = |key: &&Key| {
            Op::Range(RangeQuery { revision: self.revision, ..RangeQuery::of(layout::key_span(key)) })
        };
        let txn = Txn { success: keys.iter().map(read).collect(), ..Txn::default() };
        let (revision, done) =
            keyspace.collections().transact(&keyspace.name, txn).await.map_err(|e| keyspace.error(e))?;
        if self.revision == 0 {
            self.revision = revision;
        }
        let mut all = Vec::with_capacity(keys.len());
        for (key, result) in keys.iter().zip(done.results) {
            let TxnOpResult::Range(range) = result else {
                return Err(keyspace.error(CollectionError::UnexpectedReply));
            };
            all.push(Records::group(range.items).remove(*key).unwrap_or_default());
        }
        Ok(all)
    }

    /// The records of all keys with a prefix.
    pub(crate) async fn tree(&mut self, prefix: &Key) -> Result<BTreeMap<Key, Records>, Error> {
        Ok(Records::group(self.all(layout::tree_span(prefix)).await?))
    }

    pub(crate) async fn sessions(&mut self, span: KeyRange) -> Result<Vec<Session>, Error> {
        Ok(self.all(span).await?.iter().filter_map(Session::from_item).collect())
    }

    pub(crate) async fn session(&mut self, id: &str) -> Result<Option<Session>, Error> {
        Ok(self.sessions(KeyRange::one(layout::session_key(id))).await?.pop())
    }

    /// The keys with a prefix. A key with `separator` after the prefix is replaced by its folder, and the
    /// later pages of that folder are skipped, not read.
    pub(crate) async fn names(&mut self, prefix: &Key, separator: &[u8]) -> Result<Vec<Key>, Error> {
        let (mut names, mut rest) = (Vec::<Key>::new(), Some(layout::tree_span(prefix)));
        while let Some(span) = rest {
            let (chunk, after) = self.chunk(span, Projection::Keys, PAGE).await?;
            let known = names.len();
            rest = after;
            for (key, _) in chunk.iter().filter_map(|i| Kind::split(&i.key)).filter(|r| r.1 == Kind::Value) {
                let folder = folder_of(key.as_bytes(), prefix.as_bytes().len(), separator);
                if let (Some(folder), Some(span)) = (folder, &mut rest)
                    && let RangeEnd::Before(end) = KeyRange::prefix(folder).until
                    && end > span.from
                {
                    span.from = end;
                }
                let name = folder.map_or_else(|| key.clone(), Key::new);
                if names.last() != Some(&name) {
                    names.push(name);
                }
            }
            self.keep(names[known..].iter().map(|name| 2 * size_of::<Key>() + name.as_bytes().len()).sum())
                .await?;
        }
        Ok(names)
    }

    /// The keys with a prefix whose holder's session has ended, and whose lock delay may still run.
    pub(super) async fn delayed_keys(&mut self, prefix: &Key) -> Result<BTreeSet<Key>, Error> {
        let (mut delayed, mut rest) = (BTreeSet::new(), Some(layout::tree_span(prefix)));
        while let Some(span) = rest {
            let chunk;
            (chunk, rest) = self.chunk(span, Projection::Keys, PAGE).await?;
            // The caller deletes the whole prefix, and no transaction could delete more records.
            self.scanned_records += u64::try_from(chunk.len()).unwrap_or(KEYS_MAX);
            if self.scanned_records >= KEYS_MAX {
                return Err(self.keyspace.error(StoreError::TooLarge.into()));
            }
            let mut bytes = 0;
            for (key, kind) in chunk.iter().filter_map(|item| Kind::split(&item.key)) {
                match kind {
                    Kind::Delay => {
                        bytes += RECORD_OVERHEAD_BYTES + key.as_bytes().len();
                        delayed.insert(key);
                    }
                    // A key's lock sorts after its delay record, and shows that a session still holds the
                    // key.
                    Kind::Lock => _ = delayed.remove(&key),
                    Kind::Value | Kind::Meta => {}
                }
            }
            self.keep(bytes).await?;
        }
        Ok(delayed)
    }

    /// Whether a record of `span` may have been written or deleted after revision `index`.
    ///
    /// If that has happened after the reader's revision, the reader restarts, so that its next read includes
    /// the change.
    pub(crate) async fn has_changed(&mut self, span: &KeyRange, index: u64) -> Result<bool, Error> {
        // A count also sets the reader's revision, if this is its first read.
        let counted = self.page(span.clone(), Projection::Count, PAGE).await?;
        if index >= self.revision {
            return Ok(false);
        }
        // This tells whether the span has changed, and if so, before or after the reader's revision.
        match self.keyspace.indexes.change_since(span, index, self.read_at()).await {
            Change::None => return Ok(false),
            Change::BeforeRead => return Ok(true),
            Change::AfterRead => {
                self.restart();
                return Ok(true);
            }
            Change::Unknown => {}
        }
        // The node does not remember the changes since the index, so the history or the records have to tell.
        let is_large = counted.count > PAGE.keys_max || counted.next.is_some();
        // The index is usually recent, so the history since then is shorter than a large range. Only the
        // leader serves it. It is read without previous values, and counts only if it reaches the reader's
        // revision. `is_visible` leaves out lock delays, which no response shows.
        if is_large
            && !self.consistency.is_stale()
            && let Ok(batch) = self.keyspace.collections().history(&self.keyspace.name, index, false).await
            && batch.up_to >= self.revision
        {
            let revisions = batch.revisions.iter().filter(|events| events.revision <= self.revision);
            let mut keys = revisions.flat_map(|r| &r.events).map(|event| &event.current.key);
            return Ok(keys.any(|key| span.contains(key) && is_visible(key)));
        }
        // This finds one record that was written after `index`, if there is any, and counts all. An upper
        // bound of 0 means none.
        let all = RangeQuery { projection: Projection::Keys, limit: 1, ..RangeQuery::of(span.clone()) };
        let written =
            RangeQuery { revision: self.revision, mod_revision: (index.saturating_add(1), 0), ..all.clone() };
        let now = self.count(&written).await.map_err(|e| self.keyspace.error(e))?;
        if !now.items.is_empty() {
            return Ok(true);
        }
        // Nothing was written, so any change is a deletion.
        match self.count(&RangeQuery { revision: index, projection: Projection::Count, ..all }).await {
            Ok(before) => Ok(before.count != now.count),
            Err(CollectionError::Store(StoreError::Compacted(_))) => Ok(true),
            Err(error) => Err(self.keyspace.error(error)),
        }
    }

    /// Counts memory that the request keeps until it is answered.
    pub(super) async fn keep(&mut self, bytes: usize) -> Result<(), Error> {
        self.kept_bytes += bytes;
        if self.kept_bytes > RANGE_BYTES_MAX {
            let limit = size_text(u64::try_from(RANGE_BYTES_MAX).unwrap_or(u64::MAX));
            let cause = format!("one request may read {limit} of keys and values");
            let fix = "use a longer prefix, or list the keys with the parameters keys and separator";
            return Err(
                Diagnostic::new(errors::CHANGE_TOO_LARGE, "the response is too large", cause, fix).into()
            );
        }
        if self.kept_bytes > self.reserved_bytes {
            self.keyspace.api.account().hold(Class::Responses, self.kept_bytes - self.reserved_bytes)?;
            self.reserved_bytes = self.kept_bytes;
        }
        offload::charge(bytes).await;
        Ok(())
    }

    async fn all(&mut self, span: KeyRange) -> Result<Vec<CollectionItem>, Error> {
        let (mut items, mut rest) = (Vec::new(), Some(span));
        while let Some(span) = rest {
            let chunk;
            (chunk, rest) = self.chunk(span, Projection::All, PAGE).await?;
            self.keep(chunk.iter().map(|item| RECORD_OVERHEAD_BYTES + item.wire_bytes()).sum()).await?;
            items.extend(chunk);
        }
        Ok(items)
    }

    /// The first records of `span`, and the rest of the span if it has more.
    async fn chunk(
        &mut self,
        span: KeyRange,
        projection: Projection,
        budget: PageBudget,
    ) -> Result<(Vec<CollectionItem>, Option<KeyRange>), Error> {
        let until = span.until.clone();
        let page = self.page(span, projection, budget).await?;
        Ok((page.items, page.next.map(|from| KeyRange { from, until })))
    }

    async fn page(
        &mut self,
        span: KeyRange,
        projection: Projection,
        budget: PageBudget,
    ) -> Result<RangePage, Error> {
        let keyspace = self.keyspace;
        let query =
            Query::Page(RangeQuery { revision: self.revision, projection, ..RangeQuery::of(span) }, budget);
        let staleness = match self.consistency {
            Consistency::Stale(age_max) => {
                Some(Staleness { age_max: limit(age_max), prefers_current: false })
            }
            Consistency::Default | Consistency::Consistent => None,
        };
        drop(self.slot.take());
        let mut slot = None;
        if needs_slot(&query) {
            let collections = keyspace.collections().clone().with_staleness(staleness);
            slot = Some(collections.enter(Work::Page, &keyspace.name).await.map_err(|e| keyspace.error(e))?);
        }
        let request = query_request(keyspace.name.clone(), query, staleness);
        let reply = keyspace.api.handle().request(request).await.map_err(|e| keyspace.error(e.into()))?;
        if let Reply::Stale { age, .. } = &reply {
            self.note_age(Stale { value: (), age: *age });
        }
        let page = page_result(reply).map_err(|e| keyspace.error(e))?;
        if self.revision == 0 {
            self.revision = page.revision;
        }
        if self.keeps_slot {
            self.slot = slot;
        }
        Ok(page)
    }

    /// Reads a range with a small limit, and counts all its records.
    async fn count(&mut self, range: &RangeQuery) -> Result<RangeResult, CollectionError> {
        let (collections, name) = (self.keyspace.collections(), &self.keyspace.name);
        match self.consistency {
            Consistency::Stale(age_max) => {
                collections.range_stale(name, range, limit(age_max)).await.map(|read| self.note_age(read))
            }
            Consistency::Default | Consistency::Consistent => collections.range(name, range).await,
        }
    }

    fn note_age<T>(&mut self, read: Stale<T>) -> T {
        self.age = self.age.max(read.age.unwrap_or(Duration::MAX));
        read.value
    }
}

/// The limit of a stale read. [`Duration::MAX`] stands for none.
fn limit(age_max: Duration) -> Option<Duration> {
    (age_max < Duration::MAX).then_some(age_max)
}

/// The key up to and including the first `separator` after its first `prefix_bytes`.
fn folder_of<'k>(key: &'k [u8], prefix_bytes: usize, separator: &[u8]) -> Option<&'k [u8]> {
    let rest = key.get(prefix_bytes..).filter(|_| !separator.is_empty())?;
    let position = rest.windows(separator.len()).position(|window| window == separator)?;
    key.get(..prefix_bytes + position + separator.len())
}
