//! The entries of a ring, as a chain of backups has them or as a replica does.

use messages::api::backup::CutPosition;
use messages::chain::ChainPosition;
use ring::{PartitionId, Partitions};
use std::collections::{BTreeMap, BTreeSet};
use store::backup::{BackupEntry, BackupPosition};
use store::collection::{KeyRange, PageBudget, RangeQuery};
use store::delta::{BackupChange, ListedScope};
use store::{Key, Records};

/// Keys, leases and quotas by their names.
pub(super) type Entries = BTreeMap<BackupPosition, BackupEntry>;

fn name_of(entry: &BackupEntry) -> BackupPosition {
    match entry.clone() {
        BackupEntry::Lease { collection, lease, .. } => BackupPosition::Lease(collection, lease),
        BackupEntry::Key { key, .. } => BackupPosition::Key(key),
        BackupEntry::Item { collection, item } => BackupPosition::Item(collection, item.key),
        BackupEntry::Quota { collection, .. } | BackupEntry::KeyQuota { collection, .. } => {
            BackupPosition::Quota(collection)
        }
    }
}

pub(super) fn by_name(entries: Vec<BackupEntry>) -> Entries {
    entries.into_iter().map(|entry| (name_of(&entry), entry)).collect()
}

/// What a replica has now, read without a pin.
pub(super) fn current_entries(records: &Records) -> Entries {
    let mut entries = Vec::new();
    for (key, record) in records.iter() {
        let (version, ttl_ms) = (record.version, records.expiring().get(key).map(|(_, ttl_ms)| *ttl_ms));
        entries.extend(record.to_value().map(|value| BackupEntry::Key {
            key: key.clone(),
            value,
            version,
            ttl_ms,
        }));
    }
    for (name, collection) in records.collections().of_clients() {
        let budget = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        let page =
            collection.page(&RangeQuery::of(KeyRange::all()), budget).expect("it reads the latest revision");
        entries
            .extend(page.items.into_iter().map(|item| BackupEntry::Item { collection: name.clone(), item }));
        for (lease, state) in collection.leases() {
            entries.push(BackupEntry::Lease { collection: name.clone(), lease, ttl_s: state.ttl_s });
        }
        entries.extend(BackupEntry::of_quota(name, collection.quota()));
    }
    by_name(entries)
}

/// The result of applying a base and its deltas in turn.
#[derive(Clone, Debug)]
pub struct ChainState {
    partitions: Partitions,
    /// The position of the last link.
    pub position: CutPosition,
    /// All entries.
    pub entries: BTreeMap<BackupPosition, BackupEntry>,
}

impl ChainState {
    /// The state of a base.
    pub fn new(partitions: Partitions, position: CutPosition, entries: Vec<BackupEntry>) -> ChainState {
        ChainState { partitions, position, entries: by_name(entries) }
    }

    pub(super) fn decoded_position(&self) -> ChainPosition {
        ChainPosition::decode(&self.position.0).expect("the ring has written it")
    }

    fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    /// Applies a whole delta, unless it breaks a rule of [`store::delta`].
    pub fn apply(&mut self, position: CutPosition, changes: Vec<BackupChange>) -> Result<(), String> {
        let (mut named, mut listed, mut collections) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        for change in changes {
            let is_new = match change.clone() {
                BackupChange::Put(entry) => named.insert(name_of(&entry), Some(entry)).is_none(),
                BackupChange::Delete(name) => named.insert(name, None).is_none(),
                BackupChange::Keep(name) => {
                    let entry =
                        self.entries.get(&name).ok_or_else(|| format!("{name:?} is kept, but is new"))?;
                    named.insert(name, Some(entry.clone())).is_none()
                }
                BackupChange::KeepCollection(name) => collections.insert(name),
                BackupChange::List(scope) => listed.insert(scope),
            };
            if !is_new {
                return Err(format!("{change:?} repeats a name"));
            }
        }
        let is_gone = |name: &Key| {
            listed.contains(&ListedScope::Collections(self.partition(name).0)) && !collections.contains(name)
        };
        let is_replaced = |name: &BackupPosition| match name {
            BackupPosition::Key(key) => listed.contains(&ListedScope::Keys(self.partition(key).0)),
            BackupPosition::Item(name, _) => {
                is_gone(name) || listed.contains(&ListedScope::Items(name.clone()))
            }
            BackupPosition::Lease(name, _) => {
                is_gone(name) || listed.contains(&ListedScope::Leases(name.clone()))
            }
            BackupPosition::Quota(name) => is_gone(name),
        };
        let is_orphan =
            |entry: &&BackupEntry| !matches!(entry, BackupEntry::Key { .. }) && is_gone(entry.routing_key());
        if let Some(orphan) = named.values().flatten().find(is_orphan) {
            return Err(format!("{orphan:?} is in a collection that the list lacks"));
        }
        let earlier = self.entries.iter().filter(|(name, _)| !named.contains_key(name) && !is_replaced(name));
        let mut entries: Entries = earlier.map(|(name, entry)| (name.clone(), entry.clone())).collect();
        entries.extend(named.into_iter().filter_map(|(name, entry)| Some((name, entry?))));
        (self.position, self.entries) = (position, entries);
        Ok(())
    }

    /// Compares one partition with what it should have.
    pub(super) fn compare(&self, partition: PartitionId, expected: &Entries) -> Result<(), String> {
        let own = self.entries.iter().filter(|(_, entry)| self.partition(entry.routing_key()) == partition);
        match own
            .chain(expected)
            .map(|(name, _)| name)
            .find(|name| self.entries.get(name) != expected.get(name))
        {
            None => Ok(()),
            Some(name) => Err(format!(
                "the chain has {:?} for {name:?}, but {partition:?} has {:?}",
                self.entries.get(name),
                expected.get(name)
            )),
        }
    }
}
