//! Runs a *find* in one partition: a query for the keys in a range whose values match a filter. The result is one *page* of
//! matches.
//!
//! A find reads either *plain keys*, which are spread over all partitions, or a *collection*, a named set of keys in one
//! partition that can be read at an earlier revision. Plain keys can be read at a *cut*, the frozen (*pinned*) state of a
//! client's snapshot. The *gateway* is the node that serves the client.
//!
//! Filtering can take long, so it is done in *slices*: bounded amounts of *work*, counted in bytes, between the node's other
//! inputs. Once a quorum has confirmed the leader, `begin_find` queues the find, and each `continue_find` runs one slice. The
//! first also chooses a secondary index if one helps. The find then reads only that index's *candidates*, and otherwise
//! *scans* the whole range. A *sweep*, which runs one find on all partitions of a node, uses `choose_index` and `read_slice`
//! directly.
//!
//! Invariants:
//! 1. A page has every match from the start of its range up to its `next` key, and `next` is after that start.
//! 2. An index only supplies candidates, which are then filtered like any key. They include the keys that it may not list under
//!    their value: the locked ones, those that wait to be indexed, and those that have changed since the revision or the cut being read.

use super::index::{Candidates, FieldIndex};
use super::{AttemptCaller, Partition};
use crate::context::Context;
use core::ops::Bound;
use core::time::Duration;
use filter::terms::TermRange;
use filter::{Filter, FilterSource};
use messages::find::{FindPage, FindQuery, FindScope, Found, IndexDefinition};
use messages::message::{AttemptResult, Rejection};
use ring::{Time, to_u64};
use std::collections::VecDeque;
use std::sync::Arc;
use store::collection::{CollectionItem, KeyRange, VersionRef};
use store::{Collection, CutView, Intent, Key, KeyView, RecordRef, StoreError, ValueRef};

/// A find replies after this time, however few matches it has, so that its gateway does not take it for lost.
pub(crate) const TIME_MAX: Duration = Duration::from_millis(200);
/// The most finds that a node works on at once.
const FINDS_MAX: usize = 1024;
/// The memory that all of them together may keep between their slices.
pub(crate) const HELD_BYTES_MAX: usize = 8 << 20;
/// The upper limits of a page.
const PAGE_KEYS_MAX: u64 = 10_000;
const PAGE_BYTES_MAX: u64 = 1 << 20;
/// A find scans if its candidates would take this many slices to collect, or more.
const CANDIDATE_SLICES_MAX: usize = 8;
/// A value that would take more than this many slices to filter is only named in the page. The gateway reads it and filters it
/// on another thread.
const VALUE_SLICES_MAX: usize = 64;
/// The work of stepping to the next key, and of looking one up, as the number of bytes that take as long to process.
pub(crate) const STEP_WORK_BYTES: usize = 64;
const LOOKUP_WORK_BYTES: usize = 512;
/// A scan of plain keys runs at all nodes at once, so it delays another operation at each of its hops. Its work therefore
/// counts this many times, which makes its slices shorter.
pub(crate) const PLAIN_SCAN_WEIGHT: usize = 4;

/// A find between its slices.
#[derive(Debug)]
pub(crate) struct RunningFind {
    /// The cut at which it reads plain keys, if it is part of a snapshot.
    cut: Option<u64>,
    /// Its range starts at the first key that has not been read.
    query: FindQuery,
    /// The compiled form of the query's filter. It is `None` until that is compiled, and for a query without one.
    filter: Option<Arc<Filter>>,
    page: FindPage,
    page_bytes: u64,
    /// Set if an index has supplied the keys to read.
    candidates: Option<UnreadCandidates>,
    /// The index that has supplied them.
    index: Option<Arc<IndexDefinition>>,
    began: Time,
}

/// The keys from an index that a find has yet to read.
#[derive(Debug)]
struct UnreadCandidates {
    /// In order.
    keys: VecDeque<Key>,
    /// The key at which the list was cut short, if it was.
    end: Option<Key>,
}

/// A cache of the *terms* (encoded values of the indexed field) that one filter's matches can have in each index. `None` means
/// that the index cannot serve the filter. A sweep needs the same terms in every partition.
#[derive(Debug, Default)]
pub(crate) struct FilterTerms(Vec<(Arc<IndexDefinition>, Option<Vec<TermRange>>)>);

impl FilterTerms {
    /// The terms of `filter` in this index, which are computed on the first call.
    fn in_index(&mut self, filter: &Filter, index: &Arc<IndexDefinition>) -> Option<&[TermRange]> {
        let position = self.0.iter().position(|(known, _)| known == index).unwrap_or(self.0.len());
        if position == self.0.len() {
            self.0.push((Arc::clone(index), filter.term_ranges(&index.fields)));
        }
        self.0[position].1.as_deref()
    }
}

/// A key as a find sees it.
enum Visited<'a> {
    Plain(KeyView<'a>),
    Collection(Option<VersionRef<'a>>),
}

impl Visited<'_> {
    /// A plain key at a cut, where no lock matters.
    fn pinned(record: Option<RecordRef<'_>>) -> Visited<'_> {
        Visited::Plain(KeyView { record, lock: None, removed: 0 })
    }

    fn value(&self) -> Option<ValueRef<'_>> {
        match self {
            Visited::Plain(state) => state.record?.value,
            Visited::Collection(version) => (*version)?.value(),
        }
    }

    /// The key's entry for a page. An absent key has the version 0 and no value.
    fn item(&self, key: &Key) -> CollectionItem {
        match self {
            Visited::Collection(Some(version)) => version.item(key),
            Visited::Plain(KeyView { record: Some(record), .. }) => {
                Found::plain_item(key.clone(), record.version, record.to_value())
            }
            Visited::Plain(_) | Visited::Collection(None) => Found::plain_item(key.clone(), 0, None),
        }
    }
}

impl RunningFind {
    pub(crate) fn new(
        ctx: &Context,
        query: FindQuery,
        filter: Option<Arc<Filter>>,
        cut: Option<u64>,
    ) -> RunningFind {
        RunningFind {
            cut,
            query,
            filter,
            page: FindPage::default(),
            page_bytes: 0,
            candidates: None,
            index: None,
            began: ctx.now,
        }
    }

    /// Makes the next slice start at the key that the last one has returned.
    pub(crate) fn resume_at(&mut self, next: Key) {
        self.query.span.from = next;
    }

    /// The index that has supplied its candidates.
    pub(crate) fn index(&self) -> Option<&Arc<IndexDefinition>> {
        self.index.as_ref()
    }

    /// Whether an index has shown that nothing in the range matches.
    pub(crate) fn has_no_candidates(&self) -> bool {
        self.candidates.as_ref().is_some_and(|unread| unread.keys.is_empty() && unread.end.is_none())
    }

    /// Whether the page has reached its limit of keys or of bytes.
    pub(crate) fn is_full(&self) -> bool {
        to_u64(self.page.found.len()) >= self.query.budget.keys_max
            || self.page_bytes >= self.query.budget.bytes_max
    }

    /// The memory that it keeps between its slices.
    pub(crate) fn held_bytes(&self) -> usize {
        self.page.found.len() * size_of::<Found>()
            + usize::try_from(self.page_bytes).unwrap_or(0)
            + self.candidates.as_ref().map_or(0, |unread| unread.keys.capacity() * size_of::<Key>())
            + self.filter.as_ref().map_or(0, |filter| filter.pattern_bytes())
    }

    /// Reads keys until they end, the page is full or the work is used up. Returns the first key that was not read. Each key
    /// costs `step_work_bytes`, plus the work of filtering its value.
    fn read<'a>(
        &mut self,
        ctx: &Context,
        mut keys: impl Iterator<Item = (&'a Key, Visited<'a>)>,
        step_work_bytes: usize,
        work_left: &mut usize,
    ) -> Option<Key> {
        let value_work_max = ctx.config.find_slice_bytes() * VALUE_SLICES_MAX;
        loop {
            let (key, visited) = keys.next()?;
            // A page reads at least one key, so that the next one starts later (invariant 1).
            if self.is_full() || (*work_left == 0 && self.page.keys_read > 0) {
                return Some(key.clone());
            }
            self.page.keys_read += 1;
            let (value, filter) = (visited.value(), self.filter.as_deref());
            let work_bytes = value.zip(filter).map_or(0, |(value, filter)| filter.work_bytes(value));
            // Two kinds of keys are *deferred*: they go into the page unfiltered, for the gateway to read and filter. One has a
            // value that would block the event loop. The other is locked by a transaction which may have committed a new value.
            let is_too_slow = work_bytes > value_work_max;
            let is_write_locked = matches!(&visited, Visited::Plain(state) if state.is_write_locked());
            let is_deferred = is_too_slow || is_write_locked;
            *work_left = work_left.saturating_sub(step_work_bytes + if is_deferred { 0 } else { work_bytes });
            if is_deferred || value.is_some_and(|value| filter.is_none_or(|filter| filter.matches(value))) {
                self.add(visited.item(key), is_deferred);
            }
        }
    }

    /// Adds a key to the page. It is *unresolved* if it is deferred, or if its value is wanted but larger than a whole page. It
    /// then comes without its value, and the gateway reads it separately.
    fn add(&mut self, mut item: CollectionItem, is_deferred: bool) {
        let value_bytes = item.value.as_ref().map_or(0, |value| to_u64(value.as_bytes().len()));
        let is_too_large = self.query.include_values && value_bytes > self.query.budget.bytes_max;
        let is_unresolved = is_deferred || is_too_large;
        if is_unresolved || !self.query.include_values {
            item.value = None;
        }
        self.page_bytes += to_u64(item.size_bytes());
        self.page.found.push(Found { item, value_bytes, ttl: None, is_unresolved });
    }
}

impl Partition {
    /// Queues a find in this partition. `ctx.find_turns` gets one entry for it, by which all finds of the node take turns.
    pub(super) fn begin_find(&mut self, ctx: &mut Context, caller: AttemptCaller, mut query: FindQuery) {
        // A retry takes over the work of its earlier attempt.
        if let Some((earlier, _)) =
            self.pending.finds.iter_mut().find(|(earlier, _)| earlier.is_same_operation(caller))
        {
            *earlier = caller;
            return;
        } else if ctx.find_turns.len() >= FINDS_MAX {
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::Overloaded));
        }
        let revision = match &query.scope {
            FindScope::Plain(_) => 0,
            // Revision 0 means the latest. It is fixed now, so that all slices read the same state.
            FindScope::Collection { name, revision: 0 } => self.records.collections().get(name).revision(),
            FindScope::Collection { revision, .. } => *revision,
        };
        query.budget.keys_max = query.budget.keys_max.clamp(1, PAGE_KEYS_MAX);
        query.budget.bytes_max =
            query.budget.bytes_max.min(PAGE_BYTES_MAX).min(to_u64(ctx.config.payload_bytes_max() / 4)).max(1);
        let mut find = RunningFind::new(ctx, query, None, None);
        find.page.revision = revision;
        self.pending.finds.push_back((caller, find));
        ctx.find_turns.push_back(self.id);
    }

    /// Runs the find at the front of the queue until `work_left` is used up, and then replies or queues it again. `compile`
    /// returns the compiled filter and the work that compiling took, or `None` for a malformed filter.
    pub(crate) fn continue_find(
        &mut self,
        ctx: &mut Context,
        work_left: &mut usize,
        compile: impl FnOnce(&Arc<FilterSource>) -> Option<(Arc<Filter>, usize)>,
    ) {
        let Some((caller, mut find)) = self.pending.finds.pop_front() else { return };
        // Clients may not see a partition while a backup is restored into it.
        let mut is_servable = !self.records.is_restoring();
        // Compiling is work too, so it waits for the first slice.
        if let (Some(source), None) = (&find.query.filter, &find.filter) {
            let (filter, work_bytes) = compile(source).unzip();
            is_servable &= filter.is_some();
            *work_left = work_left.saturating_sub(work_bytes.unwrap_or(0));
            find.filter = filter;
            self.choose_index(ctx, &mut find, &mut FilterTerms::default(), work_left);
        }
        if !is_servable {
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
        }
        let read = self.read_slice(ctx, &mut find, work_left);
        // `find_turns` has the node's other finds, but not this one.
        let running_finds = ctx.find_turns.len() + 1;
        // A find that exceeds its time or its equal share of the memory replies with a partial page, whose `next` key
        // continues it.
        let may_continue = !find.is_full()
            && ctx.now.since(find.began) < TIME_MAX
            && find.held_bytes() * running_finds <= HELD_BYTES_MAX;
        match read {
            Ok(Some(next)) if may_continue => {
                find.resume_at(next);
                self.pending.finds.push_back((caller, find));
                ctx.find_turns.push_back(self.id);
            }
            Ok(next) => {
                let page = self.finish_find(ctx, find, next);
                caller.respond(ctx, AttemptResult::Found(Box::new(Ok(page))));
            }
            Err(error) => caller.respond(ctx, AttemptResult::Found(Box::new(Err(error)))),
        }
    }

    /// Whether this replica has the state at a cut or, without one, leads and is open to clients.
    pub(crate) fn can_search(&self, cut: Option<u64>) -> bool {
        !self.records.is_restoring() && cut.map_or(self.log.is_leader(), |cut| self.at_cut(cut).is_some())
    }

    /// The page of a find whose last slice has returned `next`.
    pub(crate) fn finish_find(&self, ctx: &Context, mut find: RunningFind, next: Option<Key>) -> FindPage {
        // If the candidates were cut short, the next page continues where they end.
        find.page.next = next.or(find.candidates.and_then(|unread| unread.end));
        find.page.index = find.index.map(|index| index.fields.to_string());
        if find.query.collection().is_none() {
            let view = find.cut.and_then(|cut| self.at_cut(cut));
            find.page.found.iter_mut().for_each(|found| found.ttl = self.found_ttl(ctx, view, &found.item));
        }
        find.page
    }

    /// The remaining TTL of a plain key. A version that has been replaced since the cut has no timer, so it reports its whole
    /// TTL.
    pub(crate) fn found_ttl(
        &self,
        ctx: &Context,
        view: Option<CutView<'_>>,
        item: &CollectionItem,
    ) -> Option<Duration> {
        if let Some(view) = view
            && !self.records.is_expiring(&item.key, item.mod_revision)
        {
            return view.saved_ttl_ms(&item.key).map(Duration::from_millis);
        }
        self.ttl(ctx, &item.key)
    }

    /// Gives the find the candidates of the index that has the fewest. If no index fits the filter, or there are too many
    /// candidates, it leaves the find unchanged, so that it scans.
    pub(crate) fn choose_index(
        &self,
        ctx: &Context,
        find: &mut RunningFind,
        terms: &mut FilterTerms,
        work_left: &mut usize,
    ) {
        let Some(filter) = &find.filter else { return };
        let span = &find.query.span;
        let collection = find.query.collection().map(|name| self.records.collections().get(name));
        // A large deletion takes effect at once, but marks the single keys as deleted only later. Until then, the keys that have
        // changed since the revision are not all known, so invariant 2 could not be kept.
        if collection.as_ref().is_some_and(|c| c.is_deleting() && find.page.revision < c.revision()) {
            return;
        }
        // Half of the allowed work is for the keys that the index lists, and half for those that it may not list.
        let visits_max = (ctx.config.find_slice_bytes() * CANDIDATE_SLICES_MAX / STEP_WORK_BYTES / 2).max(1);
        let best = self.best_index(&find.query, filter, terms, visits_max, work_left);
        let Some((index, Candidates { mut keys, end })) = best else { return };
        let unlisted = self.unlisted_keys(find, collection.as_deref(), index, visits_max);
        *work_left = work_left.saturating_sub(STEP_WORK_BYTES * unlisted.len());
        if unlisted.len() <= visits_max {
            keys.extend(unlisted);
            keys.retain(|key| span.contains(key) && end.as_ref().is_none_or(|end| key < end));
            keys.sort_unstable();
            keys.dedup();
            find.index = Some(Arc::clone(&index.definition));
            find.candidates = Some(UnreadCandidates { keys: keys.into(), end });
        }
    }

    /// Looks the filter up in each index that covers the range, visiting about `visits_max` entries at most in each. Returns the
    /// index with the fewest candidates, and those candidates.
    fn best_index(
        &self,
        query: &FindQuery,
        filter: &Filter,
        terms: &mut FilterTerms,
        visits_max: usize,
        work_left: &mut usize,
    ) -> Option<(&FieldIndex, Candidates)> {
        let span = &query.span;
        let usable = self.indexes.covering(query.collection(), span).filter_map(|index| {
            let ranges = terms.in_index(filter, &index.definition)?;
            let found = index.candidates(ranges, span, visits_max);
            // A lookup that gave up has used all its visits.
            let visits = found.as_ref().map_or(visits_max, |found| found.keys.len());
            *work_left = work_left.saturating_sub(STEP_WORK_BYTES * visits);
            Some((index, found?))
        });
        // A complete list is better than one that was cut short.
        usable.min_by_key(|(_, found)| (found.end.is_some(), found.keys.len()))
    }

    /// The keys that `index` may not list under the value that the find reads (invariant 2). If there are more than `visits_max`,
    /// the result is incomplete, but also longer than `visits_max`.
    fn unlisted_keys(
        &self,
        find: &RunningFind,
        collection: Option<&Collection>,
        index: &FieldIndex,
        visits_max: usize,
    ) -> Vec<Key> {
        let span = &find.query.span;
        let mut unlisted: Vec<Key> = if let Some(view) = find.cut.and_then(|cut| self.at_cut(cut)) {
            let changed = view.changed_from(&span.from).take_while(|(key, _)| span.reaches(key));
            changed.map(|(key, _)| key.clone()).take(visits_max + 1).collect()
        } else if let Some(collection) = collection {
            collection.keys_changed_after(find.page.revision).take(visits_max + 1).cloned().collect()
        } else {
            let write_locked = self.records.locks().filter(|(_, lock)| lock.intent != Intent::Keep);
            write_locked.map(|(key, _)| key.clone()).take(visits_max + 1).collect()
        };
        unlisted.extend(index.waiting_keys().take(visits_max + 1).cloned());
        unlisted
    }

    /// Reads keys for a find that [`Partition::can_search`] allows: its candidates if it has any, and otherwise its whole
    /// range. Returns the first key that was not read.
    pub(crate) fn read_slice(
        &self,
        ctx: &Context,
        find: &mut RunningFind,
        work_left: &mut usize,
    ) -> Result<Option<Key>, StoreError> {
        let (span, revision) = (find.query.span.clone(), find.page.revision);
        let collection = find.query.collection().map(|name| self.records.collections().get(name));
        if let Some(collection) = &collection {
            collection.check_revision(revision)?;
        }
        let view = find.cut.and_then(|cut| self.at_cut(cut));
        if let Some(UnreadCandidates { mut keys, end }) = find.candidates.take() {
            let visit = |key| match (&collection, view) {
                (Some(collection), _) => (key, Visited::Collection(collection.version_at(key, revision))),
                (None, Some(view)) => (key, Visited::pinned(view.get(key))),
                (None, None) => (key, Visited::Plain(self.records.lookup(key))),
            };
            let next = find.read(ctx, keys.iter().map(visit), LOOKUP_WORK_BYTES, work_left);
            let read_count = keys.partition_point(|key| next.as_ref().is_none_or(|next| key < next));
            keys.drain(..read_count);
            find.candidates = Some(UnreadCandidates { keys, end });
            Ok(next)
        } else if let Some(collection) = &collection {
            let keys = collection
                .versions_at(&span, revision)
                .map(|(key, version)| (key, Visited::Collection(version)));
            Ok(find.read(ctx, keys, STEP_WORK_BYTES, work_left))
        } else {
            Ok(self.scan_plain_keys(ctx, find, &span, view, work_left))
        }
    }

    /// Scans the plain keys of `span`, at a cut if `view` is set. Returns the first key that was not read.
    fn scan_plain_keys(
        &self,
        ctx: &Context,
        find: &mut RunningFind,
        span: &KeyRange,
        view: Option<CutView<'_>>,
        work_left: &mut usize,
    ) -> Option<Key> {
        let mut share_left = work_left.div_ceil(PLAIN_SCAN_WEIGHT);
        let next = if let Some(view) = view {
            let keys = view.keys_from(&span.from).take_while(|(key, _)| span.reaches(key));
            let keys = keys.map(|(key, record)| (key, Visited::pinned(record)));
            find.read(ctx, keys, STEP_WORK_BYTES, &mut share_left)
        } else {
            let keys =
                self.records.keys_from(Bound::Included(&span.from)).take_while(|(key, _)| span.reaches(key));
            let keys = keys.map(|(key, state)| (key, Visited::Plain(state)));
            find.read(ctx, keys, STEP_WORK_BYTES, &mut share_left)
        };
        *work_left = share_left * PLAIN_SCAN_WEIGHT;
        next
    }
}
