//! A replica's indexes. They are derived from its records, and are in no log, snapshot or quota.
//!
//! An index serves finds, which are queries by a filter on JSON values. It maps each *term*, an encoded value of one field, to
//! the keys that have it. An index is *complete* once it has read all keys that existed when it was defined. Indexing is done
//! in *slices* between the node's inputs, each with a budget of work or of steps.
//!
//! Invariant: a complete index lists the current value of each of its keys under all terms of that value, unless the key waits to be
//! indexed. Keys wait when an input writes more of them than one slice can index.

use core::ops::Bound;
use filter::terms::TermRange;
use messages::find::IndexDefinition;
use paxos::Index;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use store::collection::{KeyRange, VersionRef};
use store::garbage::Garbage;
use store::{Action, Command, CommandResult, Key, Records, Value, ValueRef};

/// The memory of an entry in a tree whose nodes are half full, as ascending keys leave them.
const ENTRY_BYTES: usize = 96;
/// The work of adding one, in the unit of `store::records::work`.
const INSERT_WORK_BYTES: usize = 1 << 10;

/// The keys among which an index has found all matches.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// In any order. They may repeat.
    pub(super) keys: Vec<Key>,
    /// If set, the keys from here on are not covered.
    pub(super) end: Option<Key>,
}

/// One index in one replica.
#[derive(Debug)]
pub(super) struct FieldIndex {
    pub(super) definition: Arc<IndexDefinition>,
    /// Pairs of a term and a key whose value has that term.
    entries: BTreeSet<(Key, Key)>,
    /// The written keys that wait to be indexed, oldest first, each with its previous value, whose terms have to be removed.
    waiting: VecDeque<(Key, Option<Value>)>,
    bytes: usize,
    /// The keys that have yet to be read, until it is complete.
    unread: Option<KeyRange>,
}

fn entry_bytes((term, key): &(Key, Key)) -> usize {
    // A long key shares its bytes with the record, unless that was written again.
    ENTRY_BYTES + term.heap_bytes() + key.heap_bytes()
}

fn waiting_bytes((key, previous): &(Key, Option<Value>)) -> usize {
    ENTRY_BYTES + key.heap_bytes() + previous.as_ref().map_or(0, |value| value.as_bytes().len())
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

    /// The keys that it may not list under their current values.
    pub(super) fn waiting_keys(&self) -> impl Iterator<Item = &Key> {
        self.waiting.iter().map(|(key, _)| key)
    }

    /// Indexes a key that was written. Unless it `was_listed`, the index may lack the terms of its previous value.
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
        let work_bytes = self.replace(key, previous.map(ValueRef::from), current, was_listed);
        *steps = steps.saturating_sub(work_bytes / INSERT_WORK_BYTES);
    }

    fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.entries.into_iter());
        garbage.add(self.waiting.into_iter());
    }

    /// Replaces the entries for a key's previous value with those for its current one. Returns the work that this took.
    fn replace(
        &mut self,
        key: &Key,
        previous: Option<ValueRef<'_>>,
        current: Option<ValueRef<'_>>,
        was_listed: bool,
    ) -> usize {
        let [removed, added] =
            [previous, current].map(|v| v.map_or_else(Vec::new, |v| self.definition.field.terms(v)));
        let value_bytes: usize = previous.iter().chain(&current).map(|value| value.as_bytes().len()).sum();
        let work_bytes = value_bytes + INSERT_WORK_BYTES * (removed.len() + added.len()).max(1);
        for entry in
            removed.iter().filter(|term| !added.contains(term)).map(|term| (term.clone(), key.clone()))
        {
            if self.entries.remove(&entry) {
                self.bytes -= entry_bytes(&entry);
            }
        }
        let is_listed = |term: &Key| was_listed && removed.contains(term);
        for entry in added.into_iter().filter(|term| !is_listed(term)).map(|term| (term, key.clone())) {
            let bytes = entry_bytes(&entry);
            if self.entries.insert(entry) {
                self.bytes += bytes;
            }
        }
        work_bytes
    }

    /// Reads further keys, until the work that is left is used up.
    fn build(&mut self, records: &Records, work_left: &mut usize) {
        let (Some(unread), definition) = (self.unread.clone(), Arc::clone(&self.definition)) else { return };
        let mut stops_at = |(key, value): &(&Key, Option<ValueRef<'_>>)| {
            let is_done = *work_left == 0;
            if !is_done {
                *work_left = work_left.saturating_sub(self.replace(key, None, *value, false));
            }
            is_done
        };
        let next = if let Some(name) = &definition.collection {
            let collection = records.collections().get(name);
            let mut values = collection
                .versions_at(&unread, Index::MAX)
                .map(|(key, v)| (key, v.and_then(VersionRef::value)));
            values.find(&mut stops_at).map(|(key, _)| key.clone())
        } else {
            let keys =
                records.keys_from(Bound::Included(&unread.from)).take_while(|(key, _)| unread.contains(key));
            let mut values = keys.map(|(key, state)| (key, state.record.and_then(|record| record.value)));
            values.find(&mut stops_at).map(|(key, _)| key.clone())
        };
        self.unread = next.map(|from| KeyRange { from, ..unread });
    }

    /// The keys of `span` that have a term in one of the ranges, or `None` if that takes more than `visits_max` steps.
    pub(super) fn candidates(
        &self,
        ranges: &[TermRange],
        span: &KeyRange,
        visits_max: usize,
    ) -> Option<Candidates> {
        let (mut found, mut visits) = (Candidates::default(), 0);
        for range in ranges {
            let is_single_term = range.start() == range.end();
            let first =
                (range.start().clone(), if is_single_term { span.from.clone() } else { Key::new(b"") });
            let mut entries = self.entries.range(first..).take_while(|(term, _)| term <= range.end());
            if is_single_term {
                // The keys of one term are in order, so the first of them are enough for a page.
                let mut keys = entries.map(|(_, key)| key).take_while(|key| span.contains(key));
                found.keys.extend(keys.by_ref().take((visits_max / ranges.len()).max(1)).cloned());
                found.end = found.end.into_iter().chain(keys.next().cloned()).min();
            } else {
                entries.try_for_each(|(_, key)| {
                    found.keys.extend(span.contains(key).then(|| key.clone()));
                    visits += 1;
                    (visits <= visits_max).then_some(())
                })?;
            }
        }
        Some(found)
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

    /// Drops the indexes that are not among these, and adds the missing ones as empty.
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

    /// Continues to build the incomplete indexes, until the work that is left is used up.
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

    /// Applies a command to the records, and indexes the keys that it has written until the steps are used up.
    #[inline]
    pub(super) fn apply(
        &mut self,
        records: &mut Records,
        entry: Index,
        command: &Command,
        steps: &mut usize,
    ) -> CommandResult {
        let result = records.apply(entry, command);
        if !self.all.is_empty() {
            self.follow(records, steps);
            self.drop_replaced(records, command);
            records.report_replaced(!self.all.is_empty());
        }
        result
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Takes the keys that the records report as written. Those for which no steps are left wait.
    pub(super) fn follow(&mut self, records: &mut Records, steps: &mut usize) {
        for change in records.take_replaced() {
            for index in
                self.all.iter_mut().filter(|index| index.covers(change.collection.as_ref(), &change.key))
            {
                if *steps > 0 && index.waiting.is_empty() {
                    index.update(
                        records,
                        &change.key,
                        change.previous.as_ref(),
                        index.unread.is_none(),
                        steps,
                    );
                } else {
                    let waiting = (change.key.clone(), change.previous.clone());
                    index.bytes += waiting_bytes(&waiting);
                    index.waiting.push_back(waiting);
                }
            }
        }
    }

    /// Drops the indexes of what a command has replaced or dropped without reporting its keys.
    fn drop_replaced(&mut self, records: &Records, command: &Command) {
        let action = if let Command::Execute { action, .. } = command { Some(action) } else { None };
        // An index is outdated if a restore discards the partition's keys, if its collection was dropped while the index has
        // entries, or if an administrative step replaces that collection's keys.
        let is_replaced = |index: &mut FieldIndex| {
            matches!(action, Some(Action::Restore { step, .. }) if step.discards_keys())
                || index.definition.collection.as_ref().is_some_and(|name| {
                    index.bytes > 0 && records.collections().revision_if_missing(name).is_some()
                        || action.is_some_and(|action| replaces(action, name))
                })
        };
        self.all.extract_if(.., is_replaced).for_each(|dropped| dropped.discard(&mut self.garbage));
    }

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
                index.bytes -= waiting_bytes(&waiting);
                index.update(records, &waiting.0, waiting.1.as_ref(), false, steps);
            }
            if index.waiting.is_empty() {
                index.waiting = VecDeque::new();
            }
        }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        garbage.append(self.garbage);
        self.all.into_iter().for_each(|index| index.discard(garbage));
    }
}

fn replaces(action: &Action, name: &Key) -> bool {
    action.admin_step().is_some_and(|(collection, step)| collection == name && step.replaces_keys())
}
