//! A replica's indexes. They are derived from its records, and are in no log, snapshot or quota.
//!
//! Invariant: a complete index lists the current value of each of its keys under all terms of that value.

use core::ops::Bound;
use filter::terms::TermRange;
use messages::find::IndexDefinition;
use paxos::Index;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::admin::AdminStep;
use store::collection::{KeyRange, VersionRef};
use store::{Action, Command, CommandResult, Key, Records, ValueRef};

/// The memory of an entry in a tree whose nodes are two thirds full.
const ENTRY_BYTES: usize = 80;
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
    /// Terms with their keys.
    entries: BTreeSet<(Key, Key)>,
    bytes: usize,
    /// The keys that have yet to be read, until it is complete.
    unread: Option<KeyRange>,
}

fn entry_bytes((term, key): &(Key, Key)) -> usize {
    // A long key shares its bytes with the record, unless that was written again.
    ENTRY_BYTES + term.heap_bytes() + key.heap_bytes()
}

impl FieldIndex {
    fn new(definition: Arc<IndexDefinition>) -> FieldIndex {
        let unread = Some(KeyRange::prefix(definition.prefix.as_bytes()));
        FieldIndex { definition, entries: BTreeSet::new(), bytes: 0, unread }
    }

    fn covers(&self, collection: Option<&Key>, key: &Key) -> bool {
        self.definition.collection.as_ref() == collection
            && key.as_bytes().starts_with(self.definition.prefix.as_bytes())
    }

    fn replace(&mut self, key: &Key, previous: Option<ValueRef<'_>>, current: Option<ValueRef<'_>>) {
        let [removed, added] =
            [previous, current].map(|v| v.map_or_else(Vec::new, |v| self.definition.field.terms(v)));
        for entry in
            removed.iter().filter(|term| !added.contains(term)).map(|term| (term.clone(), key.clone()))
        {
            if self.entries.remove(&entry) {
                self.bytes -= entry_bytes(&entry);
            }
        }
        // While it is being built, it may lack the terms of the previous value.
        let is_listed = |term: &Key| self.unread.is_none() && removed.contains(term);
        for entry in added.into_iter().filter(|term| !is_listed(term)).map(|term| (term, key.clone())) {
            let bytes = entry_bytes(&entry);
            if self.entries.insert(entry) {
                self.bytes += bytes;
            }
        }
    }

    /// Reads further keys, until the work that is left is used up.
    fn build(&mut self, records: &Records, work_left: &mut usize) {
        let (Some(unread), definition) = (self.unread.clone(), Arc::clone(&self.definition)) else { return };
        let mut stops_at = |(key, value): &(&Key, Option<ValueRef<'_>>)| {
            let is_done = *work_left == 0;
            if !is_done {
                *work_left =
                    work_left.saturating_sub(INSERT_WORK_BYTES + value.map_or(0, |v| v.as_bytes().len()));
                self.replace(key, None, *value);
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
pub(crate) struct Indexes(Vec<FieldIndex>);

impl Indexes {
    /// Their memory.
    #[inline]
    pub(crate) fn bytes(&self) -> usize {
        self.0.iter().map(|index| index.bytes).sum()
    }

    /// The memory of one of them.
    pub(crate) fn bytes_of(&self, definition: &IndexDefinition) -> usize {
        self.0.iter().find(|index| *index.definition == *definition).map_or(0, |index| index.bytes)
    }

    /// Drops the indexes that are not among these, and adds the missing ones as empty.
    pub(crate) fn define<'a>(&mut self, definitions: impl Iterator<Item = &'a Arc<IndexDefinition>>) {
        let mut former = core::mem::take(&mut self.0);
        self.0.extend(definitions.map(|definition| {
            let kept = former.iter().position(|index| index.definition == *definition);
            kept.map_or_else(|| FieldIndex::new(Arc::clone(definition)), |at| former.swap_remove(at))
        }));
    }

    pub(crate) fn are_complete(&self) -> bool {
        self.0.iter().all(|index| index.unread.is_none())
    }

    /// Continues to build them, until the work that is left is used up.
    pub(crate) fn build(&mut self, records: &Records, work_left: &mut usize) {
        self.0.iter_mut().for_each(|index| index.build(records, work_left));
    }

    /// The complete indexes that have all keys of a range.
    pub(super) fn covering(
        &self,
        collection: Option<&Key>,
        span: &KeyRange,
    ) -> impl Iterator<Item = &FieldIndex> {
        self.0.iter().filter(move |index| {
            index.unread.is_none()
                && index.definition.collection.as_ref() == collection
                && span.has_prefix(index.definition.prefix.as_bytes())
        })
    }

    /// Applies a command to the records, and follows its changes.
    #[inline]
    pub(super) fn apply(&mut self, records: &mut Records, entry: Index, command: &Command) -> CommandResult {
        if self.0.is_empty() {
            records.apply(entry, command)
        } else {
            self.apply_and_follow(records, entry, command)
        }
    }

    fn apply_and_follow(&mut self, records: &mut Records, entry: Index, command: &Command) -> CommandResult {
        let (result, replaced) = records.apply_and_report(entry, command);
        for change in &replaced {
            let collection = change.collection.as_ref().map(|name| records.collections().get(name));
            for index in
                self.0.iter_mut().filter(|index| index.covers(change.collection.as_ref(), &change.key))
            {
                let current = match &collection {
                    Some(collection) => collection.value(&change.key),
                    None => records.lookup(&change.key).record.and_then(|record| record.value),
                };
                index.replace(&change.key, change.previous.as_ref().map(ValueRef::from), current);
            }
        }
        // These replace whole collections without reporting their keys.
        if let Command::Execute { action, .. } = command {
            if let Action::Administer {
                collection,
                step: AdminStep::Delete | AdminStep::FinishRestore { .. },
            } = action
            {
                self.0.retain(|index| index.definition.collection.as_ref() != Some(collection));
            } else if let Action::Restore { .. } = action {
                self.0.clear();
            }
        }
        result
    }
}
