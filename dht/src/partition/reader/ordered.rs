//! Reads one replica's matches in the order of a field.
//!
//! An index has them in that order, apart from the *unlisted* keys, which it may not list under the value
//! that the scan reads (`candidates`). Each slice ranks those, and merges them in. If no index can be used,
//! the reader *searches*: it visits the whole span, and keeps the matches with the first ranks.
//!
//! Invariants:
//! 1. Each entry of the page has its rank in place of its key. A locked key has an entry for each of its two
//!    values, the stored one and the write intent, that may match.
//! 2. A page's bound is a rank, and so contains a key. That is never a key outside the span, although the
//!    index may have such keys.

use super::{LOOKUP_WORK_BYTES, PLAIN_WEIGHT, Reader, Slice, Source, Visited};
use crate::context::Context;
use crate::partition::Partition;
use crate::partition::candidates::{CompiledFilter, STEP_WORK_BYTES, unlisted_keys};
use crate::partition::index::FieldIndex;
use filter::selector::Selector;
use filter::terms::OrderedTerms;
use messages::page_merge::PageMerge;
use messages::scan::{At, ScanPage};
use store::collection::KeyRange;
use store::key::{compare_in_order, in_order};
use store::{Collection, CutView, Key, KeyView, ValueRef};

/// An index is not used if it takes this many slices to rank the keys that it does not list, or to pass the
/// keys outside the span.
const OVERHEAD_SLICES_MAX: usize = 8;

/// A search of the whole span, between its slices.
#[derive(Debug)]
pub(super) struct Search {
    /// The keys that it has not searched.
    unsearched: KeyRange,
    pub(super) first_matches: PageMerge,
}

impl Search {
    /// The page, which says where the search has to go on unless it `has_read_all`.
    pub(super) fn finish(self, has_read_all: bool) -> ScanPage {
        let unsearched = if has_read_all { None } else { Some(self.unsearched.from) };
        ScanPage { unsearched, ..self.first_matches.finish() }
    }
}

/// The state of one replica that a scan reads.
#[derive(Clone, Copy)]
pub(super) struct State<'a> {
    pub(super) replica: &'a Partition,
    pub(super) collection: Option<&'a Collection>,
    pub(super) revision: u64,
    pub(super) cut: Option<CutView<'a>>,
}

impl<'a> State<'a> {
    #[inline]
    pub(super) fn lookup(self, key: &Key) -> Visited<'a> {
        match (self.collection, self.cut) {
            (Some(collection), _) => Visited::Collection(collection.version_at(key, self.revision)),
            (None, Some(view)) => Visited::pinned(view.get(key)),
            (None, None) => Visited::Plain(self.replica.records.lookup(key)),
        }
    }

    fn keys_in(self, span: &'a KeyRange) -> Box<dyn Iterator<Item = (&'a Key, Visited<'a>)> + 'a> {
        let is_reversed = false;
        match (self.collection, self.cut) {
            (Some(collection), _) => {
                let versions = collection.versions_at(span, self.revision);
                Box::new(versions.map(|(key, version)| (key, Visited::Collection(version))))
            }
            (None, Some(view)) => {
                Box::new(view.keys_in(span, is_reversed).map(|(key, record)| (key, Visited::pinned(record))))
            }
            (None, None) => {
                let keys = self.replica.records.keys_in(span, is_reversed);
                Box::new(keys.map(|(key, state)| (key, Visited::Plain(state))))
            }
        }
    }
}

impl Reader {
    /// Reads one slice of a scan that is ordered by `field`.
    pub(super) fn read_in_order(
        &mut self,
        ctx: &Context,
        state: State<'_>,
        field: &Selector,
        filter: &mut CompiledFilter,
        work_left: &mut usize,
    ) {
        if !matches!(self.source, Source::Search(_)) {
            let is_first = matches!(self.source, Source::Unchosen);
            let chosen = filter.ordering_index(state.replica, &self.scan);
            let slice = &mut Slice { ctx, filter, step_work_bytes: LOOKUP_WORK_BYTES, work_left: *work_left };
            let has_moved = chosen
                .as_ref()
                .is_some_and(|(index, terms)| self.walk_index(slice, state, field, index, terms));
            *work_left = slice.work_left.min(*work_left).saturating_sub(STEP_WORK_BYTES);
            // If an index has served this slice, the plan reports it. Otherwise the span is searched, but
            // only from the start of a page.
            if let (true, Some((index, _))) = (has_moved, chosen) {
                filter.name(index, &self.scan, &mut self.page.plan);
                self.page.plan.indexed_reads += u32::from(is_first);
                self.source = Source::Ranks;
                return;
            } else if !is_first {
                // The page ends here, and the next one begins with a search.
                self.source = Source::Exhausted;
                return;
            }
            self.page.plan.scans += 1;
            let (unsearched, first_matches) = (self.scan.span.clone(), PageMerge::new(self.scan.clone()));
            self.source = Source::Search(Box::new(Search { unsearched, first_matches }));
        }
        // Work on plain keys counts several times, which shortens their slices (see `PLAIN_WEIGHT`).
        let weight = if state.collection.is_some() { 1 } else { PLAIN_WEIGHT };
        let share = work_left.div_ceil(weight);
        let slice = &mut Slice { ctx, filter, step_work_bytes: STEP_WORK_BYTES, work_left: share };
        if let Source::Search(mut search) = core::mem::replace(&mut self.source, Source::Unchosen) {
            self.has_read_all = self.search(slice, state, field, &mut search);
            self.source = Source::Search(search);
        }
        *work_left = (slice.work_left * weight).min(*work_left);
    }

    /// The ranks of a key's stored value and of its write intent (invariant 1). `work_bytes` gets the work of
    /// finding them.
    fn ranks_of(
        &self,
        slice: &Slice<'_>,
        field: &Selector,
        (key, visited): (&Key, &Visited<'_>),
        work_bytes: &mut usize,
    ) -> [Option<Key>; 2] {
        let lock = match visited {
            Visited::Plain(state @ KeyView { lock, .. }) if state.is_write_locked() => *lock,
            Visited::Plain(_) | Visited::Collection(_) => None,
        };
        // Stale reads and snapshots ignore write intents.
        let lock = if self.scan.at == At::Current { lock } else { None };
        let written = lock.and_then(|lock| lock.intent.value()).map(ValueRef::from);
        let [stored, written] = [visited.value(), written].map(|value| {
            let value = value?;
            *work_bytes += value.as_bytes().len();
            // A locked key's values are filtered here already, unless that takes too long. Otherwise the
            // gateway would have to read every key that any transaction has locked.
            if lock.is_some() && !slice.is_too_slow(slice.work_of(&self.scan, value)) {
                *work_bytes += slice.work_of(&self.scan, value);
                if !slice.matches(&self.scan, value) {
                    return None;
                }
            }
            field.rank(key, value)
        });
        if stored == written { [stored, None] } else { [stored, written] }
    }

    /// Visits a key. If that adds it to the page, the new entry gets `rank` in place of the key (invariant
    /// 1).
    fn visit_as(
        &mut self,
        slice: &mut Slice<'_>,
        state: State<'_>,
        rank: &Key,
        (key, visited): (&Key, &Visited<'_>),
    ) {
        let entries = self.page.found.len();
        self.visit(slice, state.replica, key, visited);
        if let Some(found) = self.page.found.get_mut(entries) {
            found.item.key = rank.clone();
        }
    }

    /// The ranks of these keys that the scan has yet to return, in its order, or `None` if ranking them takes
    /// too long. Adds the work to `work_bytes`.
    fn rank_all<'k>(
        &self,
        slice: &Slice<'_>,
        state: State<'_>,
        field: &Selector,
        keys: &'k [Key],
        work_bytes: &mut usize,
    ) -> Option<Vec<(Key, &'k Key)>> {
        let mut ranked = Vec::new();
        for key in keys {
            *work_bytes += LOOKUP_WORK_BYTES;
            let ranks =
                self.ranks_of(slice, field, (key, &state.lookup(key)), work_bytes).into_iter().flatten();
            ranked.extend(ranks.filter(|rank| self.scan.unread().contains(rank)).map(|rank| (rank, key)));
            if *work_bytes > overhead_bytes_max(slice.ctx) {
                return None;
            }
        }
        ranked.sort_unstable_by(|(a, _), (b, _)| compare_in_order(a, b, self.scan.is_reversed));
        Some(ranked)
    }

    /// Reads one slice from an index. Returns false if the index was of no use: it has too many unlisted
    /// keys, or too many keys outside the span.
    fn walk_index(
        &mut self,
        slice: &mut Slice<'_>,
        state: State<'_>,
        field: &Selector,
        index: &FieldIndex,
        terms: &OrderedTerms,
    ) -> bool {
        let visits_max = overhead_bytes_max(slice.ctx) / STEP_WORK_BYTES;
        let unlisted = unlisted_keys(state.replica, &self.scan, index, visits_max);
        let Some(mut unlisted) = unlisted.filter(|keys| keys.len() <= visits_max) else { return false };
        let mut overhead_bytes = STEP_WORK_BYTES * unlisted.len();
        unlisted.retain(|key| self.scan.span.contains(key) && !self.scan.hides(key));
        unlisted.sort_unstable();
        unlisted.dedup();
        let Some(ranked) = self.rank_all(slice, state, field, &unlisted, &mut overhead_bytes) else {
            return false;
        };
        // Each slice ranks the unlisted keys again. To make up for that, it may do at least as much other
        // work, and is charged for the ranking only afterwards.
        let work_before = slice.work_left;
        slice.work_left = work_before.max(overhead_bytes);
        let listed = in_order(index.ranked(terms, self.scan.unread()), self.scan.is_reversed);
        let has_moved = self.merge_ranks(slice, state, listed, (&unlisted, ranked));
        slice.work_left = slice.work_left.min(work_before).saturating_sub(overhead_bytes);
        has_moved
    }

    /// Visits the terms and keys that an index has `listed`, and the `unlisted` keys with their ranks, in one
    /// order. Returns whether the scan has advanced.
    fn merge_ranks<'k>(
        &mut self,
        slice: &mut Slice<'_>,
        state: State<'_>,
        mut listed: impl Iterator<Item = (&'k [u8], &'k Key)>,
        (unlisted, ranked): (&[Key], Vec<(Key, &'k Key)>),
    ) -> bool {
        let visits_max = overhead_bytes_max(slice.ctx) / STEP_WORK_BYTES;
        let is_reversed = self.scan.is_reversed;
        let mut ranked = ranked.into_iter().peekable();
        // `head` is the index's next usable entry, `last` the rank that was visited last, and `passed` the
        // number of the index's entries that were skipped.
        let (mut head, mut last, mut passed) = (None::<(Key, &Key)>, None::<Key>, 0);
        loop {
            while head.is_none()
                && let Some((term, key)) = listed.next()
            {
                if self.scan.span.contains(key)
                    && !self.scan.hides(key)
                    && unlisted.binary_search(key).is_err()
                {
                    head = Some((Key::new(&[term, key.as_bytes()].concat()), key));
                } else if passed < visits_max {
                    passed += 1;
                    slice.work_left = slice.work_left.saturating_sub(STEP_WORK_BYTES);
                } else {
                    // Too many entries were skipped. The slice ends after the last visited rank, because the
                    // entry that it has reached may be outside the span (invariant 2).
                    last.iter().for_each(|rank| self.scan.pass(rank));
                    return last.is_some();
                }
            }
            let is_before_head = |(rank, _): &(Key, &Key)| {
                head.as_ref().is_none_or(|(other, _)| compare_in_order(rank, other, is_reversed).is_lt())
            };
            let Some((rank, key)) = ranked.next_if(is_before_head).or_else(|| head.take()) else {
                self.has_read_all = true;
                return true;
            };
            // A slice visits at least one key, so that the scan advances.
            if last.is_some() && (slice.work_left == 0 || self.is_full()) {
                let bound = self.scan.bound_before(&rank);
                self.scan.advance_to(&bound);
                return true;
            }
            slice.work_left = slice.work_left.saturating_sub(slice.step_work_bytes);
            self.visit_as(slice, state, &rank, (key, &state.lookup(key)));
            last = Some(rank);
        }
    }

    /// Searches further keys of the span. Returns whether it has searched all.
    fn search(
        &mut self,
        slice: &mut Slice<'_>,
        state: State<'_>,
        field: &Selector,
        search: &mut Search,
    ) -> bool {
        let (span, mut next) = (search.unsearched.clone(), None);
        for (searched, (key, visited)) in state.keys_in(&span).enumerate() {
            if slice.work_left == 0 && searched > 0 {
                next = Some(key.clone());
                break;
            }
            let (mut work_bytes, keys_read) = (slice.step_work_bytes, self.page.plan.keys_read);
            for rank in self.ranks_of(slice, field, (key, &visited), &mut work_bytes).iter().flatten() {
                // This range shrinks once the page is full, so a later rank is not worth a visit.
                if search.first_matches.scan().unread().contains(rank) {
                    self.visit_as(slice, state, rank, (key, &visited));
                }
            }
            // A key counts once, whether it was visited for none, one or both of its ranks.
            self.page.plan.keys_read = keys_read + 1;
            slice.work_left = slice.work_left.saturating_sub(work_bytes);
        }
        // The matches move into `first_matches`, which keeps only those that fit into the page.
        self.page_bytes = 0;
        search
            .first_matches
            .add(ScanPage { found: core::mem::take(&mut self.page.found), ..ScanPage::default() });
        next.iter().for_each(|next| search.unsearched.start_at(next));
        next.is_none()
    }
}

fn overhead_bytes_max(ctx: &Context) -> usize {
    ctx.config.find_slice_bytes() * OVERHEAD_SLICES_MAX
}
