//! A replica's secondary indexes. They are derived from its records, and are in no log, snapshot or quota.
//!
//! An index serves finds. It covers the keys with one prefix, either in one collection or among the plain
//! keys. Its *entries* are the sorted pairs of a term and a key whose value has that term. For example, an
//! index on `city` lists the key `u1` with the value `{"city": "Oslo"}` under the term for "Oslo". An index
//! can have several fields, and then joins their terms into one: on `city,age`, it has the keys of each city
//! together, in the order of `age`.
//!
//! [`Indexes::define`] creates empty indexes, and [`Indexes::build`] fills them. An index is *complete* once
//! it has read all keys that existed when it was defined. [`Indexes::apply`] keeps it current, also while it
//! is being built. A find asks it for [`FieldIndex::candidates`], or for `ranked` if it is sorted by a field.
//!
//! Indexing must not stall the node, so each call has a budget. `build` counts it in bytes of work
//! (`work_left`), and the other calls in *steps* of `INSERT_WORK_BYTES` each. A written key that exceeds the
//! budget *waits*, until [`Indexes::settle`] indexes it.
//!
//! Invariant: a complete index lists the current value of each of its keys under all terms of that value,
//! unless the key waits.

use core::ops::Bound;
use filter::terms::{OrderedTerms, TermRange, split_rank};
use messages::find::IndexDefinition;
use messages::scan::Scan;
use paxos::Index;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use store::collection::{KeyRange, VersionRef};
use store::garbage::Garbage;
use store::key::{compare_in_order, in_order};
use store::{Action, Command, CommandResult, Key, Records, Value, ValueRef};

/// The memory of an entry in a tree whose nodes are half full, as ascending keys leave them.
const ENTRY_BYTES: usize = 96;
/// The work of adding an entry, as the number of bytes that take as long to process (`store::records::work`).
const INSERT_WORK_BYTES: usize = 1 << 10;

/// The keys that may match a filter, according to an index. The caller still has to test each.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// In any order. They may repeat.
    pub(super) keys: Vec<Key>,
    /// If set, the list was cut off at this bound, and there may be matches beyond it.
    pub(super) end: Option<Key>,
}

impl Candidates {
    /// The candidates in a range. The caller must have sorted `keys`.
    pub(super) fn within<'a>(&'a self, span: &KeyRange) -> &'a [Key] {
        let from_start = &self.keys[self.keys.partition_point(|key| *key < span.from)..];
        &from_start[..from_start.partition_point(|key| span.reaches(key))]
    }
}

/// A key that was written, and waits to be indexed.
#[derive(Debug)]
struct WaitingKey {
    key: Key,
    /// The value before the write, whose terms have to be removed. `None` if the key had no value.
    previous: Option<Value>,
}

impl WaitingKey {
    fn memory_bytes(&self) -> usize {
        ENTRY_BYTES + self.key.heap_bytes() + self.previous.as_ref().map_or(0, |value| value.as_bytes().len())
    }
}

/// One index in one replica.
#[derive(Debug)]
pub(super) struct FieldIndex {
    pub(super) definition: Arc<IndexDefinition>,
    /// Pairs of a term and a key whose value has that term.
    entries: BTreeSet<(Key, Key)>,
    /// Oldest first.
    waiting: VecDeque<WaitingKey>,
    /// The memory of `entries` and `waiting`.
    bytes: usize,
    /// The keys that `build` has yet to index. `None` once the index is complete.
    unread: Option<KeyRange>,
}

fn entry_bytes((term, key): &(Key, Key)) -> usize {
    // A long key shares its bytes with the record, unless that was written again.
    ENTRY_BYTES + term.heap_bytes() + key.heap_bytes()
}

impl FieldIndex {
    fn new(definition: Arc<IndexDefinition>) -> FieldIndex {
        let unread = Some(KeyRange::prefix(definition.prefix.as_bytes()));
        FieldIndex { definition, entries: BTreeSet::new(), waiting: VecDeque::new(), bytes: 0, unread }
    }

    fn covers(&self, collection: Option<&Key>, key: &Key) -> bool {
        self.definition.collection.as_ref() == collection
            && key.as_bytes().starts_with(self.definition.prefix.as_bytes())
    }

    /// Whether the command that was just applied, with this `action` if it has one, has replaced the covered
    /// keys wholesale.
    fn is_invalidated(&self, records: &Records, action: Option<&Action>) -> bool {
        if matches!(action, Some(Action::Restore { step, .. }) if step.discards_keys()) {
            return true;
        }
        let Some(name) = &self.definition.collection else { return false };
        // An empty index is correct for a collection that does not exist.
        let is_collection_dropped =
            self.bytes > 0 && records.collections().revision_if_missing(name).is_some();
        is_collection_dropped || action.is_some_and(|action| replaces(action, name))
    }

    /// The keys that wait to be indexed, and so may be missing under the terms of their current values.
    pub(super) fn waiting_keys(&self) -> impl Iterator<Item = &Key> {
        self.waiting.iter().map(|waiting| &waiting.key)
    }

    /// Indexes a key that was written, and subtracts the work from `steps`. `was_listed` says that the index
    /// is known to have all terms of `previous`, so that the unchanged ones need not be inserted again.
    fn update(
        &mut self,
        records: &Records,
        key: &Key,
        previous: Option<&Value>,
        was_listed: bool,
        steps: &mut usize,
    ) {
        let collection = self.definition.collection.as_ref().map(|name| records.collections().get(name));
        let current = match &collection {
            Some(collection) => collection.value(key),
            None => records.lookup(key).record.and_then(|record| record.value),
        };
        let work_bytes = self.replace_terms(key, previous.map(ValueRef::from), current, was_listed);
        *steps = steps.saturating_sub(work_bytes / INSERT_WORK_BYTES);
    }

    fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.entries.into_iter());
        garbage.add(self.waiting.into_iter());
    }

    /// Replaces the entries for a key's previous value with those for its current one. Returns the work that
    /// this took. `was_listed` is as in `update`.
    fn replace_terms(
        &mut self,
        key: &Key,
        previous: Option<ValueRef<'_>>,
        current: Option<ValueRef<'_>>,
        was_listed: bool,
    ) -> usize {
        let old_terms = previous.map_or_else(Vec::new, |value| self.definition.fields.terms(value));
        let new_terms = current.map_or_else(Vec::new, |value| self.definition.fields.terms(value));
        let value_bytes: usize = previous.iter().chain(&current).map(|value| value.as_bytes().len()).sum();
        let work_bytes = value_bytes * self.definition.fields.selectors().len()
            + INSERT_WORK_BYTES * (old_terms.len() + new_terms.len()).max(1);
        for term in old_terms.iter().filter(|term| !new_terms.contains(term)) {
            let entry = (term.clone(), key.clone());
            if self.entries.remove(&entry) {
                self.bytes -= entry_bytes(&entry);
            }
        }
        for term in new_terms {
            if was_listed && old_terms.contains(&term) {
                continue;
            }
            let entry = (term, key.clone());
            let bytes = entry_bytes(&entry);
            if self.entries.insert(entry) {
                self.bytes += bytes;
            }
        }
        work_bytes
    }

    /// Indexes the next keys of `unread`, until `work_left` is used up.
    fn build(&mut self, records: &Records, work_left: &mut usize) {
        let Some(unread) = self.unread.clone() else { return };
        let definition = Arc::clone(&self.definition);
        let next = if let Some(name) = &definition.collection {
            let collection = records.collections().get(name);
            let versions = collection.versions_at(&unread, Index::MAX);
            let values = versions.map(|(key, version)| (key, version.and_then(VersionRef::value)));
            self.add_keys(values, work_left)
        } else {
            let keys =
                records.keys_from(Bound::Included(&unread.from)).take_while(|(key, _)| unread.contains(key));
            let values = keys.map(|(key, state)| (key, state.record.and_then(|record| record.value)));
            self.add_keys(values, work_left)
        };
        self.unread = next.map(|from| KeyRange { from, ..unread });
    }

    /// Indexes keys until `work_left` is used up. Returns the first key that was not indexed, if any is left.
    fn add_keys<'k, 'v>(
        &mut self,
        values: impl Iterator<Item = (&'k Key, Option<ValueRef<'v>>)>,
        work_left: &mut usize,
    ) -> Option<Key> {
        for (key, value) in values {
            if *work_left == 0 {
                return Some(key.clone());
            }
            *work_left = work_left.saturating_sub(self.replace_terms(key, None, value, false));
        }
        None
    }

    /// The keys in the scan's span that have a term in one of the `ranges`. `visits_max` limits the entries
    /// that are read:
    ///
    /// - The keys of a single term, as for `city == "Oslo"`, are in order, so the first of them are enough
    ///   for a page of results. The rest are cut off at `Candidates::end`.
    /// - The keys of several terms, as for `age > 30`, are not in order, so all are needed. If such ranges
    ///   together exceed the limit, the result is `None`.
    pub(super) fn candidates(
        &self,
        ranges: &[TermRange],
        scan: &Scan,
        visits_max: usize,
    ) -> Option<Candidates> {
        let mut found = Candidates::default();
        let mut visits = 0;
        for range in ranges {
            if range.start() == range.end() {
                let keys_max = (visits_max / ranges.len()).max(1);
                self.collect_term(range.start(), scan, keys_max, &mut found);
                continue;
            }
            let first = (range.start().clone(), Key::new(b""));
            for (_, key) in self.entries.range(first..).take_while(|(term, _)| term <= range.end()) {
                if scan.span.contains(key) {
                    found.keys.push(key.clone());
                }
                visits += 1;
                if visits > visits_max {
                    return None;
                }
            }
        }
        Some(found)
    }

    /// Lists keys in the order of the index's last field, each with that field's term.
    ///
    /// For example, take an index on `city,age`, and the filter `city == "Oslo" and age > 30` sorted by
    /// `age`. `terms.fixed` is the term of "Oslo", and `terms.last` has the terms of the ages that can match.
    /// `ranks` is the part of the order that the scan has yet to return, such as all after age 41 and key
    /// `u7`.
    pub(super) fn ranked<'a>(
        &'a self,
        terms: &OrderedTerms,
        ranks: &KeyRange,
    ) -> impl DoubleEndedIterator<Item = (&'a [u8], &'a Key)> + use<'a> {
        // `first` and `end` are pairs of the last field's term and a key, and bound the intersection of
        // `terms.last` and `ranks`. `entry` puts the fixed terms in front of such a pair.
        let entry =
            |(term, key): (&[u8], &[u8])| (Key::new(&[&terms.fixed[..], term].concat()), Key::new(key));
        let (after_last, ranks_end) = (terms.last.end().successor(), ranks.end());
        let first = split_rank(ranks.from.as_bytes()).max((terms.last.start().as_bytes(), &[][..]));
        let end = ranks_end
            .iter()
            .map(|end| split_rank(end.as_bytes()))
            .fold((after_last.as_bytes(), &[][..]), Ord::min);
        let fixed_bytes = terms.fixed.len();
        // The intersection may be empty, and `range` panics if its end is before its start.
        let entries = self.entries.range(entry(first)..entry(end.max(first)));
        entries.map(move |(term, key)| (term.as_bytes().get(fixed_bytes..).unwrap_or_default(), key))
    }

    /// Adds the first `keys_max` keys in the scan's span that have this term. If there are more, `found.end`
    /// becomes the bound before the next one, unless another term was cut off earlier.
    fn collect_term(&self, term: &Key, scan: &Scan, keys_max: usize, found: &mut Candidates) {
        let Scan { span, is_reversed, .. } = scan;
        let first = (term.clone(), span.from.clone());
        let end = match span.end() {
            Some(end) => (term.clone(), end.max(span.from.clone())),
            None => (term.successor(), Key::new(b"")),
        };
        let mut keys = in_order(self.entries.range(first..end), *is_reversed).map(|(_, key)| key);
        found.keys.extend(keys.by_ref().take(keys_max).cloned());
        let ends = found.end.take().into_iter().chain(keys.next().map(|key| scan.bound_before(key)));
        found.end = ends.min_by(|a, b| compare_in_order(a, b, *is_reversed));
    }
}

/// All indexes of one replica.
#[derive(Debug, Default)]
pub(crate) struct Indexes {
    all: Vec<FieldIndex>,
    /// The entries of dropped indexes.
    garbage: Garbage,
}

impl Indexes {
    /// The memory of all indexes.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.all.iter().map(|index| index.bytes).sum()
    }

    /// The memory of one index.
    pub(crate) fn bytes_of(&self, definition: &IndexDefinition) -> usize {
        self.all.iter().find(|index| *index.definition == *definition).map_or(0, |index| index.bytes)
    }

    /// Drops the indexes that are not among these, and adds the missing ones as empty. The caller has to make
    /// the records report their written keys, as `Replicas::change_indexes` does.
    pub(crate) fn define<'a>(&mut self, definitions: impl Iterator<Item = &'a Arc<IndexDefinition>>) {
        let mut former = core::mem::take(&mut self.all);
        self.all.extend(definitions.map(|definition| {
            let kept = former.iter().position(|index| index.definition == *definition);
            kept.map_or_else(|| FieldIndex::new(Arc::clone(definition)), |at| former.swap_remove(at))
        }));
        former.into_iter().for_each(|dropped| dropped.discard(&mut self.garbage));
    }

    pub(crate) fn are_complete(&self) -> bool {
        self.all.iter().all(|index| index.unread.is_none())
    }

    /// Continues to build the incomplete indexes, until `work_left` is used up.
    pub(crate) fn build(&mut self, records: &Records, work_left: &mut usize) {
        self.all.iter_mut().for_each(|index| index.build(records, work_left));
    }

    /// The complete indexes that have all keys of a range.
    pub(super) fn covering(
        &self,
        collection: Option<&Key>,
        span: &KeyRange,
    ) -> impl Iterator<Item = &FieldIndex> {
        self.all.iter().filter(move |index| {
            index.unread.is_none()
                && index.definition.collection.as_ref() == collection
                && span.has_prefix(index.definition.prefix.as_bytes())
        })
    }

    /// Applies a command to the records, and indexes the keys that it has written until the steps are used
    /// up.
    #[inline]
    pub(super) fn apply(
        &mut self,
        records: &mut Records,
        log_index: Index,
        command: &Command,
        steps: &mut usize,
    ) -> CommandResult {
        let result = records.apply(log_index, command);
        if !self.all.is_empty() {
            self.follow(records, steps);
            self.drop_invalidated(records, command);
            // Once the last index is dropped, the records need not collect the written keys any more.
            records.report_replaced(!self.all.is_empty());
        }
        result
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Indexes the keys that the records report as written. A key waits instead if no steps are left, or if
    /// earlier keys are waiting.
    pub(super) fn follow(&mut self, records: &mut Records, steps: &mut usize) {
        for change in records.take_replaced() {
            let covering =
                self.all.iter_mut().filter(|index| index.covers(change.collection.as_ref(), &change.key));
            for index in covering {
                if *steps > 0 && index.waiting.is_empty() {
                    // No key waits, so by the invariant a complete index has all terms of the previous value.
                    let was_listed = index.unread.is_none();
                    index.update(records, &change.key, change.previous.as_ref(), was_listed, steps);
                } else {
                    let waiting = WaitingKey { key: change.key.clone(), previous: change.previous.clone() };
                    index.bytes += waiting.memory_bytes();
                    index.waiting.push_back(waiting);
                }
            }
        }
    }

    /// Drops the indexes whose keys a command has replaced wholesale, as a restore or the deletion of a
    /// collection does. The records do not report such keys one by one. `Finds::maintain` defines them again.
    fn drop_invalidated(&mut self, records: &Records, command: &Command) {
        let action = if let Command::Execute { action, .. } = command { Some(action) } else { None };
        let invalidated = self.all.extract_if(.., |index| index.is_invalidated(records, action));
        invalidated.for_each(|dropped| dropped.discard(&mut self.garbage));
    }

    /// Whether [`Indexes::settle`] has nothing to do.
    #[inline]
    pub(super) fn is_settled(&self) -> bool {
        self.garbage.is_empty() && self.all.iter().all(|index| index.waiting.is_empty())
    }

    /// Frees dropped indexes, and indexes the keys that wait, until the steps are used up.
    pub(super) fn settle(&mut self, records: &Records, steps: &mut usize) {
        self.garbage.free(steps);
        for index in &mut self.all {
            while *steps > 0
                && let Some(waiting) = index.waiting.pop_front()
            {
                index.bytes -= waiting.memory_bytes();
                // The previous value may have been overwritten while it waited, before it was ever indexed.
                let was_listed = false;
                index.update(records, &waiting.key, waiting.previous.as_ref(), was_listed, steps);
            }
            if index.waiting.is_empty() {
                // Frees the queue's capacity.
                index.waiting = VecDeque::new();
            }
        }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.append(self.garbage);
        self.all.into_iter().for_each(|index| index.discard(garbage));
    }
}

/// Whether an action is an administrative step that replaces the keys of this collection.
fn replaces(action: &Action, name: &Key) -> bool {
    action.admin_step().is_some_and(|(collection, step)| collection == name && step.replaces_keys())
}
