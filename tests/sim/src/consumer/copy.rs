//! A consumer's copy of one partition, which is compared with every known state that its position passes.

use super::applied::{AppliedStates, Data, Items, written};
use messages::key_watch::{CURSOR_UNLISTED, EventKind, WatchEvent, WatchPosition, has_prefix};
use paxos::Index;
use ring::{PartitionId, RingId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use store::Key;
use store::history::{Cause, Scope};

/// The entry after which a position says that a copy has this name. It has none while the name is unlisted or
/// in between two states.
fn claimed_index(position: &WatchPosition, partition: PartitionId, name: &Key) -> Option<Index> {
    let index = Some(position.indexes[partition.index()]).filter(|index| *index != CURSOR_UNLISTED)?;
    let Some(progress) = position.progress.get(&partition) else { return Some(index) };
    let is_open = progress.passed > 0
        || progress.unlisted_from.as_ref().is_some_and(|from| name >= from)
        || progress.unfinished.as_ref().is_some_and(|unfinished| unfinished.collection == *name);
    (!is_open).then(|| progress.relisted.get(name).map_or(index, |up_to| index.max(*up_to)))
}

/// Applies the events that one reply has for one partition.
pub(super) struct Step<'a> {
    pub(super) states: &'a AppliedStates,
    pub(super) of: (RingId, Scope, PartitionId),
    pub(super) prefixes: &'a [Key],
    pub(super) before: &'a WatchPosition,
    pub(super) after: &'a WatchPosition,
    pub(super) copy: &'a mut Data,
}

impl Step<'_> {
    /// Returns the number of comparisons.
    pub(super) fn take(mut self, events: &[&WatchEvent]) -> Result<u64, String> {
        let (partition, mut compared) = (self.of.2, 0);
        // Since which entry the copy should have been right about each name that has had an event.
        let mut since = BTreeMap::<Key, Option<Index>>::new();
        for event in events {
            let claimed = claimed_index(self.before, partition, &event.name);
            if !has_prefix(&event.name, self.prefixes) {
                return Err(format!("{event:?} has another prefix"));
            } else if matches!(event.kind, EventKind::Listed | EventKind::Gap | EventKind::Restored) {
                since.insert(event.name.clone(), None);
            } else {
                let from = since.insert(event.name.clone(), Some(event.index)).unwrap_or(claimed);
                if claimed.is_some_and(|claimed| event.index <= claimed)
                    || from.is_some_and(|from| event.index < from)
                {
                    return Err(format!("{event:?} is repeated or out of order, after entry {from:?}"));
                }
                compared += self.compare(&event.name, from.unwrap_or(event.index)..event.index)?;
            }
            self.apply(event)?;
        }
        let (first, last) = (self.before.indexes[partition.index()], self.after.indexes[partition.index()]);
        let passed = self.states.between(self.of, first.min(last)..last.saturating_add(1));
        let names: BTreeSet<&Key> =
            passed.flat_map(|(_, data)| data.keys()).chain(self.copy.keys()).collect();
        for name in names.into_iter().filter(|name| has_prefix(name, self.prefixes)) {
            let Some(up_to) = claimed_index(self.after, partition, name) else { continue };
            let from =
                since.get(name).copied().unwrap_or_else(|| claimed_index(self.before, partition, name));
            compared += self.compare(name, from.unwrap_or(up_to)..up_to + 1)?;
        }
        Ok(compared)
    }

    fn compare(&self, name: &Key, indexes: Range<Index>) -> Result<u64, String> {
        let (copy, mut compared) = (self.copy.get(name), 0);
        for (index, data) in self.states.between(self.of, indexes) {
            if data.get(name) != copy {
                return Err(format!(
                    "after entry {index}, {name:?} is {:?}, but the events say {copy:?}",
                    data.get(name)
                ));
            }
            compared += 1;
        }
        Ok(compared)
    }

    fn apply(&mut self, event: &WatchEvent) -> Result<(), String> {
        let mut items: Items = self.copy.remove(&event.name).unwrap_or_default();
        if matches!(event.kind, EventKind::Gap | EventKind::Restored | EventKind::Deleted) {
            return Ok(());
        }
        let new = event.value.as_ref().map(|value| written(event.version, value));
        let former = match new {
            Some(new) => items.insert(event.item.clone(), new),
            None => items.remove(&event.item),
        };
        let is_known = former == new && event.kind != EventKind::Applied(Cause::TtlChange);
        if is_known || event.kind == EventKind::Listed && former.is_some() {
            return Err(format!("{event:?} comes twice: the copy had {former:?}"));
        } else if !items.is_empty() {
            self.copy.insert(event.name.clone(), items);
        }
        Ok(())
    }
}
