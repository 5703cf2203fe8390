//! The data of each partition after each log entry at which a replica was seen. It is read from the records,
//! and not from their history, so it is independent of the events that it checks.

use dht::partition::Partition;
use paxos::Index;
use ring::{PartitionId, RingId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use store::collection::{KeyRange, PageBudget, RangeQuery};
use store::history::Scope;
use store::{Key, Value};

/// The version and the checksum of a value.
pub(super) type Written = (Index, u32);
/// The keys of one collection, or one plain key as the key `None`.
pub(super) type Items = BTreeMap<Option<Key>, Written>;
/// The plain keys or the collections of a partition, by name. None of them is empty.
pub(super) type Data = BTreeMap<Key, Items>;

pub(super) fn written(version: Index, value: &Value) -> Written {
    (version, crc32fast::hash(value.as_bytes()))
}

fn data_of(p: &Partition, scope: Scope) -> Data {
    if scope == Scope::Keys {
        let records = p.records.iter().filter_map(|(key, record)| {
            Some((key.clone(), Items::from([(None, written(record.version, &record.to_value()?))])))
        });
        return records.collect();
    }
    let all = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
    let collections = p.records.collections().of_clients().map(|(name, collection)| {
        let items = collection.page(&RangeQuery::of(KeyRange::all()), all).unwrap_or_default().items;
        let items = items.into_iter().filter_map(|i| Some((Some(i.key), written(i.mod_revision, &i.value?))));
        (name.clone(), items.collect::<Items>())
    });
    collections.filter(|(_, items)| !items.is_empty()).collect()
}

/// The states that the partitions of all rings have had.
#[derive(Debug, Default)]
pub(crate) struct AppliedStates {
    /// Equal states of consecutive entries share their data.
    states: BTreeMap<(RingId, Scope, PartitionId), BTreeMap<Index, Arc<Data>>>,
    /// The plain keys whose expiry was waiting for their lock after an entry.
    expired_under_locks: BTreeSet<(RingId, Key, Index)>,
}

impl AppliedStates {
    /// Records the replicas of a node after an input.
    pub(crate) fn observe<'a>(&mut self, ring: RingId, partitions: impl Iterator<Item = &'a Partition>) {
        for p in partitions {
            for key in p.records.expiring().keys().filter(|key| p.records.has_expired(key)) {
                self.expired_under_locks.insert((ring, key.clone(), p.log.chosen()));
            }
            for scope in [Scope::Keys, Scope::Collections] {
                let (states, index) = (self.states.entry((ring, scope, p.id)).or_default(), p.log.chosen());
                if states.contains_key(&index) {
                    continue;
                }
                let data = data_of(p, scope);
                let former = states
                    .range(..index)
                    .next_back()
                    .map(|(_, former)| former)
                    .filter(|former| ***former == data);
                let shared = former.cloned().unwrap_or_else(|| Arc::new(data));
                states.insert(index, shared);
            }
        }
    }

    /// Whether a key's expiry was waiting for its lock in the last known state before the entry at `index`.
    pub(super) fn was_expired_under_lock(
        &self,
        (ring, partition): (RingId, PartitionId),
        key: &Key,
        index: Index,
    ) -> bool {
        let Some(states) = self.states.get(&(ring, Scope::Keys, partition)) else { return false };
        let Some((before, _)) = states.range(..index).next_back() else { return false };
        self.expired_under_locks.contains(&(ring, key.clone(), *before))
    }

    /// The known states of a partition after some entries.
    pub(super) fn between(
        &self,
        (ring, scope, partition): (RingId, Scope, PartitionId),
        indexes: Range<Index>,
    ) -> impl Iterator<Item = (Index, &Data)> {
        let states = self.states.get(&(ring, scope, partition));
        let indexes = indexes.start..indexes.end.max(indexes.start);
        states
            .into_iter()
            .flat_map(move |states| states.range(indexes.clone()))
            .map(|(index, data)| (*index, &**data))
    }
}
