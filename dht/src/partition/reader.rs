//! Reads one page of a scan from a *group* of this node's replicas, in slices.
//!
//! `read_slice` has four ways to read. A scan that is sorted by a field goes to `ordered`, and one that
//! measures folders to `usage`. A plain count comes from the sizes of the records' subtrees
//! (`count_subtrees`). Any other scan visits its keys (`merge`).
//!
//! That is a k-way merge: a heap has the next key of each replica, its *head*, and the page always takes the
//! first. So it reads hardly any key that is not in the page, and opens a cursor only in the replicas that
//! have such a key. For example, with the heads `a`, `c` and `x`, a page of two keys never opens the third
//! replica. If the group has only one replica, an index may supply the keys instead.
//!
//! Invariants:
//! 1. The page covers every match of the group up to its `next` bound, as `messages::scan` defines it.
//! 2. Each slice moves that bound, except in a sorted scan without an index, which has to see all keys first.
//! 3. A key that a committed transaction has written is unresolved until its lock is released, except in a
//!    stale read.

mod ordered;
mod usage;

use super::Partition;
use super::candidates::{CompiledFilter, STEP_WORK_BYTES};
use super::index::Candidates;
use crate::context::Context;
use core::cmp::Ordering;
use core::iter::Peekable;
use core::time::Duration;
use messages::find::Found;
use messages::scan::{At, Scan, ScanPage, ScanSpace, Shows};
use ordered::{Search, State};
use ring::to_u64;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::sync::Arc;
use store::collection::{CollectionItem, KeyRange, PageBudget, Projection, RangeQuery, VersionRef};
use store::key::{RESERVED, compare_in_order, in_order};
use store::usage::Usage;
use store::{Collection, CutView, Intent, Key, KeyView, RecordRef, StoreError, ValueRef};

/// A value that would take more than this many slices to filter is left unresolved. The gateway filters it on
/// another thread.
const VALUE_SLICES_MAX: usize = 64;
/// The work of looking up a key that an index has supplied.
const LOOKUP_WORK_BYTES: usize = 512;
/// A sweep runs at all nodes at once, so it delays another operation at each of its hops. The work of reading
/// a range of plain keys therefore counts this many times, which makes its slices shorter.
pub(crate) const PLAIN_WEIGHT: usize = 4;

/// A key as a scan sees it.
enum Visited<'a> {
    Plain(KeyView<'a>),
    /// `None` if the key was not present at the revision being read.
    Collection(Option<VersionRef<'a>>),
}

impl Visited<'_> {
    /// A plain key at a cut, where the locks are resolved.
    fn pinned(record: Option<RecordRef<'_>>) -> Visited<'_> {
        Visited::Plain(KeyView { record, lock: None, removed: 0 })
    }

    fn value(&self) -> Option<ValueRef<'_>> {
        match self {
            Visited::Plain(state) => state.record?.value,
            Visited::Collection(version) => (*version)?.value(),
        }
    }

    /// The key's item. An absent key has the version 0.
    fn item(&self, key: &Key, with_value: bool) -> CollectionItem {
        match self {
            Visited::Collection(Some(version)) if with_value => version.item(key),
            Visited::Collection(Some(version)) => version.without_value().item(key),
            Visited::Plain(KeyView { record: Some(record), .. }) => Found::plain_item(
                key.clone(),
                record.version,
                if with_value { record.to_value() } else { None },
            ),
            Visited::Plain(_) | Visited::Collection(None) => Found::plain_item(key.clone(), 0, None),
        }
    }
}

/// The next key of one replica. The first in the order of the scan is the greatest, as the heap needs it.
struct Head<'a> {
    key: &'a Key,
    is_reversed: bool,
    replica: &'a Partition,
    /// The place of the replica's cursor in the list of `merge`, once it has one.
    cursor: Option<usize>,
}

impl Ord for Head<'_> {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        compare_in_order(other.key, self.key, self.is_reversed)
    }
}

impl PartialOrd for Head<'_> {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Head<'_> {}

/// Where the keys come from.
#[derive(Debug)]
enum Source {
    /// The next slice looks for an index.
    Unchosen,
    /// All keys of the span.
    Range,
    /// The candidates from an index, which are sorted.
    Index(Candidates),
    /// In a sorted scan: an index that has the order. Each slice chooses that index again.
    Ranks,
    /// In a sorted scan: an index has supplied ranks, but can no longer be used, so the page ends.
    Exhausted,
    /// In a sorted scan without an index: all keys of the span, of which those with the first ranks are kept.
    Search(Box<Search>),
}

/// What one slice reads with.
struct Slice<'a> {
    ctx: &'a Context,
    filter: &'a CompiledFilter,
    /// The work of one key, without that of filtering it.
    step_work_bytes: usize,
    work_left: usize,
}

impl Slice<'_> {
    /// The work of [`Slice::matches`].
    #[inline]
    fn work_of(&self, scan: &Scan, value: ValueRef<'_>) -> usize {
        let unfiltered_bytes = if scan.order.is_some() { value.as_bytes().len() } else { 0 };
        self.filter.get().map_or(unfiltered_bytes, |filter| filter.work_bytes(value))
    }

    #[inline]
    fn is_too_slow(&self, work_bytes: usize) -> bool {
        work_bytes > self.ctx.config.find_slice_bytes() * VALUE_SLICES_MAX
    }

    /// Without a filter, every value matches, except that only JSON documents can be sorted by a field.
    #[inline]
    fn matches(&self, scan: &Scan, value: ValueRef<'_>) -> bool {
        match self.filter.get() {
            Some(filter) => filter.matches(value),
            None => scan.order.is_none() || filter::is_document(value),
        }
    }
}

/// A page under construction, between its slices.
#[derive(Debug)]
pub(crate) struct Reader {
    /// Its span has the keys that are still unread.
    scan: Scan,
    page: ScanPage,
    page_bytes: u64,
    source: Source,
    has_read_all: bool,
    /// The work of its slices so far.
    pub(crate) work_bytes: usize,
}

impl Reader {
    pub(crate) fn new(scan: Scan) -> Reader {
        let (page, source) = (ScanPage::default(), Source::Unchosen);
        Reader { scan, page, page_bytes: 0, source, has_read_all: false, work_bytes: 0 }
    }

    pub(crate) fn scan(&self) -> &Scan {
        &self.scan
    }

    /// Adds the position of a replica to the page of a transaction's listing. This must precede the first
    /// slice.
    #[inline]
    pub(crate) fn note_read_point(&mut self, replica: &Partition) {
        // Only a scan for a transaction or a watch has a role.
        if self.scan.role.is_some() {
            self.page.read_points.push((replica.id, replica.records.read_point(replica.log.chosen())));
        }
    }

    /// Whether the page has reached its budget. It always takes one key, however large that is.
    fn is_full(&self) -> bool {
        let PageBudget { keys_max, bytes_max } = self.scan.budget;
        let entries = to_u64(self.page.found.len());
        (entries > 0 && (entries >= keys_max || self.page_bytes >= bytes_max)) || self.has_excess_folder()
    }

    /// Whether another slice would add nothing.
    pub(crate) fn is_done(&self) -> bool {
        self.has_read_all || self.is_full() || matches!(self.source, Source::Exhausted)
    }

    /// Whether its page can be merged with those of other groups before it is done.
    pub(crate) fn can_end_early(&self) -> bool {
        // A sum cannot be cut back to the bound at which another group has stopped, and a search knows its
        // first matches only at its end.
        !self.scan.shows.has_sums() && !matches!(self.source, Source::Search(_))
    }

    /// The memory that it keeps between its slices.
    pub(crate) fn held_bytes(&self) -> usize {
        let source_bytes = match &self.source {
            Source::Index(candidates) => candidates.keys.capacity() * size_of::<Key>(),
            Source::Search(search) => search.first_matches.memory_bytes(),
            Source::Unchosen | Source::Range | Source::Ranks | Source::Exhausted => 0,
        };
        self.page.found.len() * size_of::<Found>()
            + usize::try_from(self.page_bytes).unwrap_or(0)
            + source_bytes
    }

    /// The page, after at least one slice.
    pub(crate) fn finish(mut self) -> ScanPage {
        // A page that measures folders is full only once it has begun one folder too many. That folder is
        // left to the next page, together with the unresolved keys in it.
        if self.has_excess_folder()
            && let Some((folder, _)) = self.page.folders.pop()
        {
            self.page.found.retain(|found| found.item.key < folder);
            return ScanPage { next: Some(folder), ..self.page };
        } else if let Source::Search(search) = self.source {
            let ScanPage { revision, plan, .. } = self.page;
            return ScanPage { revision, plan, ..search.finish(self.has_read_all) };
        }
        ScanPage { next: if self.has_read_all { None } else { self.scan.start() }, ..self.page }
    }

    /// Reads until the keys end, the page is full or the work is used up. [`Partition::can_scan`] must hold
    /// for each replica of the group, which is the same in every slice.
    pub(crate) fn read_slice(
        &mut self,
        ctx: &Context,
        group: &[&Partition],
        filter: &mut CompiledFilter,
        work_left: &mut usize,
    ) -> Result<(), StoreError> {
        let work_before = *work_left;
        let collection =
            self.scan.collection().zip(group.first()).map(|(name, p)| p.records.collections().get(name));
        if let (ScanSpace::Collection { revision, .. }, Some(collection)) =
            (&mut self.scan.space, &collection)
        {
            collection.check_revision(*revision)?;
            // The first slice fixes the latest revision, so that all slices read the same state.
            if *revision == 0 {
                *revision = collection.revision();
            }
            self.page.revision = *revision;
        }
        if let (Some(order), [replica]) = (&self.scan.order, group) {
            let (field, state) = (Arc::clone(&order.field), self.state_of(replica, collection.as_deref()));
            self.read_in_order(ctx, state, &field, filter, work_left);
        } else if let (Shows::Usage, true, [replica]) = (self.scan.shows, self.scan.sums_subtrees(), group) {
            self.measure(replica, collection.as_deref(), work_left);
        } else if self.scan.counts_subtrees()
            && self.count_subtrees(ctx, group, collection.as_deref(), work_left)
        {
            self.has_read_all = true;
        } else {
            self.choose_source(ctx, group, filter, work_left);
            self.read_source(ctx, group, collection.as_deref(), filter, work_left);
        }
        self.work_bytes += work_before.saturating_sub(*work_left);
        Ok(())
    }

    fn state_of<'a>(&self, replica: &'a Partition, collection: Option<&'a Collection>) -> State<'a> {
        let cut = self.scan.snapshot().and_then(|id| replica.at_cut(id.cut));
        State { replica, collection, revision: self.page.revision, cut }
    }

    /// Counts the whole span in one step. Returns false if it has to be visited instead, because too many of
    /// its keys are locked, or have changed since the revision.
    fn count_subtrees(
        &mut self,
        ctx: &Context,
        group: &[&Partition],
        collection: Option<&Collection>,
        work_left: &mut usize,
    ) -> bool {
        let mut span = self.scan.span.clone();
        if let Some(collection) = collection {
            let visits_max = to_u64(ctx.config.find_slice_bytes() / STEP_WORK_BYTES).max(1);
            let range = RangeQuery {
                revision: self.page.revision,
                projection: Projection::Count,
                ..RangeQuery::of(span)
            };
            let counted = collection.page(&range, PageBudget { keys_max: visits_max, bytes_max: u64::MAX });
            let Some(counted) = counted.ok().filter(|counted| counted.next.is_none()) else { return false };
            *work_left = work_left.saturating_sub(LOOKUP_WORK_BYTES);
            self.page.count += counted.count;
            return true;
        }
        // Internal keys, which begin with this byte, are not counted.
        span.end_before(&Key::new(&[RESERVED]));
        let (end, mut count, mut uncertain) = (span.end(), 0, Vec::new());
        for p in group {
            count += p.records.count_records(&span.from, end.as_ref());
            if self.scan.at != At::Current {
                continue;
            }
            // A write intent may be committed. Its key is left unresolved, and the gateway adds it to the
            // count.
            for (key, lock) in p.records.locks_in(&span) {
                *work_left = work_left.saturating_sub(STEP_WORK_BYTES);
                let exists = p.records.lookup(key).record.is_some();
                // Only a put of a missing key and the deletion of an existing one can change the count.
                if lock.intent != Intent::Keep && lock.intent.value().is_some() != exists {
                    count -= usize::from(exists);
                    uncertain.push(Found::unresolved(key.clone()));
                }
            }
        }
        *work_left = work_left.saturating_sub(STEP_WORK_BYTES * group.len());
        if uncertain.iter().map(|found| self.scan.entry_bytes(found)).sum::<u64>()
            > self.scan.budget.bytes_max
        {
            return false;
        }
        uncertain.sort_unstable_by(|a, b| compare_in_order(&a.item.key, &b.item.key, self.scan.is_reversed));
        self.page.found.extend(uncertain);
        self.page.count += to_u64(count);
        true
    }

    /// Chooses between an index and the whole span, unless that is done.
    fn choose_source(
        &mut self,
        ctx: &Context,
        group: &[&Partition],
        filter: &mut CompiledFilter,
        work_left: &mut usize,
    ) {
        let Source::Unchosen = self.source else { return };
        let plan = &mut self.page.plan;
        if let [p] = group
            && let Some(candidates) = filter.candidates(ctx, p, &self.scan, plan, work_left)
        {
            self.source = Source::Index(candidates);
            plan.indexed_reads += 1;
        } else {
            self.source = Source::Range;
            plan.scans += u32::try_from(group.len()).unwrap_or(u32::MAX);
        }
    }

    /// Reads one slice from the chosen source.
    fn read_source(
        &mut self,
        ctx: &Context,
        group: &[&Partition],
        collection: Option<&Collection>,
        filter: &CompiledFilter,
        work_left: &mut usize,
    ) {
        let (is_reversed, revision) = (self.scan.is_reversed, self.page.revision);
        let cut = self.scan.snapshot().map(|id| id.cut);
        let source = core::mem::replace(&mut self.source, Source::Range);
        let is_indexed = matches!(source, Source::Index(_));
        let weight = if is_indexed || collection.is_some() { 1 } else { PLAIN_WEIGHT };
        let step_work_bytes = if is_indexed { LOOKUP_WORK_BYTES } else { STEP_WORK_BYTES };
        let slice = &mut Slice { ctx, filter, step_work_bytes, work_left: work_left.div_ceil(weight) };
        if let Source::Index(candidates) = source {
            let has_read_candidates = self.merge_cursors(slice, group, |p, span| {
                let state =
                    State { replica: p, collection, revision, cut: cut.and_then(|cut| p.at_cut(cut)) };
                in_order(candidates.within(span).iter(), is_reversed).map(move |key| (key, state.lookup(key)))
            });
            match &candidates.end {
                _ if !has_read_candidates => self.source = Source::Index(candidates),
                None => self.has_read_all = true,
                // The list was cut short, so the next slice asks the index for the keys after it.
                Some(end) => {
                    self.scan.advance_to(end);
                    self.source = Source::Unchosen;
                }
            }
        } else if let Some(collection) = collection {
            self.has_read_all = self.merge_cursors(slice, group, |_, span| {
                let versions = collection.versions_in_order(span, revision, is_reversed);
                versions.map(|(key, version)| (key, Visited::Collection(version)))
            });
        } else if let Some(cut) = cut {
            self.has_read_all = self.merge_cursors(slice, group, |p, span| {
                let pinned = p.at_cut(cut).map(|view| view.keys_in(span, is_reversed));
                pinned.into_iter().flatten().map(|(key, record)| (key, Visited::pinned(record)))
            });
        } else {
            // Lets the CPU's cache misses of all replicas overlap.
            group.iter().for_each(|p| p.records.prefetch_for_read());
            let heads = self.heads(group, |p, span| p.records.first_key(span, is_reversed));
            self.has_read_all = self.merge(slice, heads, |p, span| {
                p.records.keys_in(span, is_reversed).map(|(key, state)| (key, Visited::Plain(state)))
            });
        }
        self.has_read_all |= self.scan.span.is_empty();
        // The search for the heads counts only now, so that it cannot use up the slice before any key is
        // read.
        *work_left = (slice.work_left * weight).min(*work_left).saturating_sub(STEP_WORK_BYTES * group.len());
    }

    fn heads<'a>(
        &self,
        group: &[&'a Partition],
        first_key: impl Fn(&'a Partition, &KeyRange) -> Option<&'a Key>,
    ) -> BinaryHeap<Head<'a>> {
        let Scan { span, is_reversed, .. } = &self.scan;
        let head = |&replica: &&'a Partition| {
            Some(Head { key: first_key(replica, span)?, is_reversed: *is_reversed, replica, cursor: None })
        };
        group.iter().filter_map(head).collect()
    }

    /// Like `merge`, for keys whose heads are found by opening a cursor.
    fn merge_cursors<'a, I: Iterator<Item = (&'a Key, Visited<'a>)>>(
        &mut self,
        slice: &mut Slice<'_>,
        group: &[&'a Partition],
        open: impl Fn(&'a Partition, &KeyRange) -> I,
    ) -> bool {
        let heads = self.heads(group, |p, span| open(p, span).next().map(|(key, _)| key));
        self.merge(slice, heads, open)
    }

    /// Visits the keys that `open` yields for each replica in one order. Returns whether it has visited all.
    fn merge<'a, I: Iterator<Item = (&'a Key, Visited<'a>)>>(
        &mut self,
        slice: &mut Slice<'_>,
        mut heads: BinaryHeap<Head<'a>>,
        open: impl Fn(&'a Partition, &KeyRange) -> I,
    ) -> bool {
        let mut cursors: Vec<Peekable<I>> = Vec::new();
        while let Some(mut head) = heads.peek_mut() {
            let (key, replica) = (head.key, head.replica);
            // A listing shows a folder by its first key, and then moves the span's start beyond the folder.
            // The heads that are still in that folder are *passed*, and are skipped.
            let is_passed = self.scan.folders.is_some() && !self.scan.span.contains(key);
            // Each slice visits at least one key (invariant 2).
            let has_moved = !cursors.is_empty();
            if (slice.work_left == 0 && has_moved) || (self.is_full() && !is_passed) {
                let bound = self.scan.bound_before(key);
                self.scan.advance_to(&bound);
                return false;
            }
            slice.work_left = slice.work_left.saturating_sub(slice.step_work_bytes);
            let position = *head.cursor.get_or_insert_with(|| {
                cursors.push(open(replica, &self.scan.span).peekable());
                cursors.len() - 1
            });
            let cursor = &mut cursors[position];
            if let Some((_, visited)) = cursor.next_if(|(next, _)| *next == key)
                && !is_passed
            {
                self.visit(slice, replica, key, &visited);
            }
            // Keys are hashed, so a replica often has only one key of a folder, and needs no search to leave
            // it.
            if self.scan.folders.is_some()
                && cursor.peek().is_some_and(|(next, _)| !self.scan.span.contains(next))
            {
                *cursor = open(replica, &self.scan.span).peekable();
            }
            match cursor.peek() {
                Some((next, _)) => head.key = *next,
                None => _ = PeekMut::pop(head),
            }
        }
        true
    }

    /// Adds a key to the page or to its count, if it matches or may match.
    #[inline]
    fn visit(&mut self, slice: &mut Slice<'_>, replica: &Partition, key: &Key, visited: &Visited<'_>) {
        self.page.plan.keys_read += 1;
        let value = visited.value();
        let work_bytes = value.map_or(0, |value| slice.work_of(&self.scan, value));
        let is_locked = self.scan.at == At::Current
            && matches!(visited, Visited::Plain(state) if state.is_write_locked());
        // A deferred key is not filtered here, but goes into the page as unresolved.
        let is_deferred = is_locked || slice.is_too_slow(work_bytes);
        if !is_deferred {
            slice.work_left = slice.work_left.saturating_sub(work_bytes);
            if !value.is_some_and(|value| slice.matches(&self.scan, value)) {
                return;
            }
        }
        // Clients must not see the node's internal keys.
        if self.scan.hides(key) {
            return;
        }
        if self.scan.shows == Shows::Count && !is_deferred {
            self.page.count += 1;
            return;
        }
        let folder = self.scan.folder_of(key);
        let value_bytes = value.map_or(0, |value| to_u64(value.as_bytes().len()));
        if self.scan.shows == Shows::Usage && !is_deferred {
            return self.add_usage(folder, Usage::of_key(key, value_bytes));
        }
        let is_in_folder = folder.is_some();
        let wants_value = self.scan.shows == Shows::Values && !is_in_folder;
        // A value that exceeds a whole page is left to the gateway too.
        let is_unresolved = is_deferred || (wants_value && value_bytes > self.scan.budget.bytes_max);
        let item = visited.item(key, wants_value && !is_unresolved);
        let ttl = if is_in_folder || self.scan.collection().is_some() {
            None
        } else {
            replica.found_ttl(slice.ctx, self.scan.snapshot().and_then(|id| replica.at_cut(id.cut)), &item)
        };
        let found = Found { item, value_bytes, ttl, is_unresolved };
        self.page_bytes += self.scan.entry_bytes(&found);
        self.page.found.push(found);
        // This key proves that its folder exists, so the folder's other keys are skipped.
        if is_in_folder && !is_unresolved {
            self.scan.pass(key);
        }
    }
}

impl Partition {
    /// Whether this replica has the state that a scan reads, and is open to clients.
    pub(crate) fn can_scan(&self, at: At) -> bool {
        !self.records.is_restoring()
            && match at {
                At::Current => self.log.is_leader(),
                At::Stale(_) => !self.is_stopped,
                At::Snapshot(id) => self.at_cut(id.cut).is_some(),
            }
    }

    /// The remaining TTL of a plain key. A version that has been replaced since the cut has no timer, so it
    /// reports its whole TTL.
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
}
