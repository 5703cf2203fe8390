//! The collections of one partition by name: creates and drops them, and keeps the totals of their keys and
//! memory.
//!
//! A collection is created by its first write, and is *dropped* when it has no keys, leases, history or
//! quota. New collections start at the highest revision of any dropped one. For example, if `a` is dropped at
//! revision 40, a collection that is created later continues from 40, whatever its name. Before the first
//! drop, they start at the first version, which was chosen when the ring was created. All the ring's writes
//! get higher revisions.
//!
//! Invariants:
//! 1. An empty collection may be dropped. If it is created again, its revision never goes back.
//! 2. The staged copy of a restore counts towards memory, but its keys and leases are neither listed nor
//!    counted.
//! 3. The ring's own collection is not counted either, and is not part of a backup's entries. A restore of
//!    the ring spares it.

use crate::collection::{
    Collection, CollectionMetadata, KeyRange, Lease, LeaseId, Observer, PageBudget, RangeQuery,
};
use crate::key::{Key, LAYOUT_KEY, RESERVED, RING_COLLECTION};
use crate::record::Index;
use crate::ttl::LeaseCheckpoint;
use crate::value::Value;
use core::ops::Bound;
use std::borrow::Cow;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The bit in which a snapshot stores `is_at_first_version`, together with `dropped`. No version is that
/// high.
const FIRST_VERSION_MARK: Index = 1 << 63;

/// The name of the staged copy that a restore of this collection loads. It sorts after the names of clients.
pub(crate) fn staged_name(name: &Key) -> Key {
    Key::new(&[&[RESERVED], name.as_bytes()].concat())
}

/// Whether a collection holds the keys of clients.
pub(crate) fn is_of_clients(name: &Key) -> bool {
    !name.is_reserved() && !name.is_ring_collection()
}

/// A new collection at `revision`. Normally its oldest readable revision is `revision + 1`, because the
/// events of `revision` were lost with a dropped collection. The ring's first version had no events, so
/// `restart_at` makes that one itself readable.
fn empty_collection(revision: Index, is_first_version: bool) -> Collection {
    let mut collection = Collection::new(revision);
    if is_first_version {
        collection.restart_at(revision);
    }
    collection
}

/// Sums over the collections of a partition. They are read after every log entry, so they are maintained
/// incrementally.
#[derive(Clone, Debug, Default, PartialEq)]
struct Totals {
    keys: usize,
    leases: usize,
    bytes: usize,
    history_bytes: usize,
    overhead_bytes: usize,
    unsettled: BTreeSet<Key>,
}

impl Totals {
    /// Counts a collection. Whatever changes one subtracts it before, and adds it again afterwards.
    fn add(&mut self, name: &Key, collection: &Collection) {
        if is_of_clients(name) {
            self.keys += collection.len();
            self.leases += collection.lease_count();
        }
        self.bytes += collection.memory_bytes();
        self.history_bytes += collection.history_bytes();
        self.overhead_bytes += collection.overhead_bytes() + name.heap_bytes();
        if !collection.is_settled() {
            self.unsettled.insert(name.clone());
        }
    }

    fn subtract(&mut self, name: &Key, collection: &Collection) {
        if is_of_clients(name) {
            self.keys -= collection.len();
            self.leases -= collection.lease_count();
        }
        self.bytes -= collection.memory_bytes();
        self.history_bytes -= collection.history_bytes();
        self.overhead_bytes -= collection.overhead_bytes() + name.heap_bytes();
        if !collection.is_settled() {
            self.unsettled.remove(name);
        }
    }
}

/// The collections of a partition.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Collections {
    pub(crate) all: BTreeMap<Key, Collection>,
    /// The revision at which new collections start: the highest one of any dropped collection, or else the
    /// ring's first version.
    pub(crate) dropped: Index,
    /// Whether `dropped` is still the ring's first version, which new collections can be read at (see
    /// `empty_collection`).
    is_at_first_version: bool,
    totals: Totals,
    /// The first invariant that any collection has violated.
    pub(crate) violation: Option<&'static str>,
}

impl Collections {
    /// The collection with this name, or an empty one if it does not exist.
    pub fn get(&self, name: &Key) -> Cow<'_, Collection> {
        // As in etcd, a collection that was never written has revision 1. So `dropped` becomes 1 if an edit
        // creates a collection and writes nothing. No event was lost then, so revision 1 has to stay
        // readable, as it is in a collection made with 0.
        let revision = if self.dropped == 1 { 0 } else { self.dropped };
        let empty = || Cow::Owned(empty_collection(revision, self.is_at_first_version));
        self.all.get(name).map_or_else(empty, Cow::Borrowed)
    }

    /// The collections of a ring that starts after this version.
    pub(crate) fn founding(first_version: Index) -> Collections {
        Collections {
            dropped: first_version,
            is_at_first_version: first_version > 0,
            ..Collections::default()
        }
    }

    /// Records that a collection has ended at this revision.
    pub(crate) fn record_drop(&mut self, revision: Index) {
        if revision > self.dropped {
            self.dropped = revision;
            self.is_at_first_version = false;
        }
    }

    /// Encodes `dropped` and `is_at_first_version` as one number, for a snapshot.
    pub(crate) fn encoded_start(&self) -> Index {
        if self.is_at_first_version { self.dropped | FIRST_VERSION_MARK } else { self.dropped }
    }

    /// The reverse of [`Collections::encoded_start`].
    pub(crate) fn install_start(&mut self, encoded: Index) {
        self.dropped = encoded & !FIRST_VERSION_MARK;
        self.is_at_first_version = encoded & FIRST_VERSION_MARK != 0;
    }

    /// The highest revision of any dropped collection, if there is no collection with this name.
    pub fn revision_if_missing(&self, name: &Key) -> Option<Index> {
        if self.all.contains_key(name) { None } else { Some(self.dropped) }
    }

    /// Applies `Command::KeepFirstRevision`: forgets a drop at revision 1, which `get` ignores too, so that
    /// new collections can be read at revision 1. It is a separate command because old logs rely on `change`
    /// recording such a drop.
    pub(crate) fn keep_first_revision(&mut self) {
        if self.dropped == 1 {
            self.dropped = 0;
        }
    }

    /// Whether a collection has a staged copy that belongs to `restore`. The copy's revision identifies its
    /// restore.
    pub fn is_staged(&self, name: &Key, restore: Index) -> bool {
        self.all.get(&staged_name(name)).is_some_and(|staged| staged.revision() == restore)
    }

    /// The name of each collection that is being restored, with the staged copy, whose revision identifies
    /// the restore.
    pub fn staged(&self) -> impl Iterator<Item = (Key, &Collection)> {
        let staged = self.all.range(Key::new(&[RESERVED])..);
        staged.map(|(name, copy)| {
            let without_prefix = name.as_bytes().get(1..).unwrap_or_default();
            (Key::new(without_prefix), copy)
        })
    }

    /// Inserts or removes a whole collection, and returns the former one.
    pub(crate) fn replace(&mut self, name: &Key, new: Option<Collection>) -> Option<Collection> {
        let former = self.all.remove(name);
        if let Some(former) = &former {
            self.totals.subtract(name, former);
        }
        if let Some(new) = new {
            self.violation = self.violation.or(new.violation);
            self.totals.add(name, &new);
            self.all.insert(name.clone(), new);
        }
        former
    }

    /// All collections except the staged copies, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&Key, &Collection)> {
        self.all.iter().take_while(|(name, _)| !name.is_reserved())
    }

    /// Like [`Collections::iter`], without the ring's own collection.
    pub fn of_clients(&self) -> impl Iterator<Item = (&Key, &Collection)> {
        self.iter().filter(|(name, _)| is_of_clients(name))
    }

    /// Like [`Collections::of_clients`], from a name on.
    pub fn of_clients_from(&self, first: &Key) -> impl Iterator<Item = (&Key, &Collection)> + use<'_> {
        self.all.range(first.clone()..).filter(|(name, _)| is_of_clients(name))
    }

    /// The ring's layout, the settings for placing replicas, as it is stored under [`LAYOUT_KEY`] in the
    /// ring's own collection.
    pub fn layout_record(&self) -> Option<Value> {
        let own = self.all.get(&Key::new(RING_COLLECTION))?;
        let range = RangeQuery::of(KeyRange::one(Key::new(LAYOUT_KEY)));
        let mut page = own.page(&range, PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX }).ok()?;
        page.items.pop()?.value
    }

    /// Whether there is any collection, apart from the ring's own if its only key is the layout.
    pub(crate) fn has_data(&self) -> bool {
        let has_only_layout =
            |collection: &Collection| collection.len() == 1 && self.layout_record().is_some();
        self.all.iter().any(|(name, collection)| !name.is_ring_collection() || !has_only_layout(collection))
    }

    /// Whether there is no collection.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Approximate memory use of all collections.
    pub fn bytes(&self) -> usize {
        self.totals.bytes
    }

    /// The part of their bytes that is history and can be freed.
    pub fn history_bytes(&self) -> usize {
        self.totals.history_bytes
    }

    /// The memory that they take beyond [`Collections::bytes`].
    pub(crate) fn overhead_bytes(&self) -> usize {
        self.totals.overhead_bytes
    }

    #[inline]
    pub(crate) fn is_settled(&self) -> bool {
        self.totals.unsettled.is_empty()
    }

    /// The names of the collections that are not settled.
    pub fn unsettled(&self) -> impl Iterator<Item = &Key> {
        self.totals.unsettled.iter()
    }

    /// Whether any collection has tombstones left to store.
    pub(crate) fn is_deleting(&self) -> bool {
        self.unsettled().any(|name| self.get(name).is_deleting())
    }

    /// The leases that follow `after`, or all, ordered by collection and ID. Those of staged copies come
    /// last.
    pub(crate) fn leases_after(
        &self,
        after: Option<(Key, LeaseId)>,
    ) -> impl Iterator<Item = (&Key, LeaseId, &Lease)> {
        let start = after.as_ref().map_or(Bound::Unbounded, |(name, _)| Bound::Included(name.clone()));
        self.all.range((start, Bound::Unbounded)).flat_map(move |(name, collection)| {
            // Only the first collection continues after a lease.
            let after_id = match &after {
                Some((first_name, id)) if first_name == name => Some(*id),
                Some(_) | None => None,
            };
            collection.leases_after(after_id).map(move |(id, lease)| (name, id, lease))
        })
    }

    /// Does background work, which needs no log entry, on a collection if it exists. Keeps the totals
    /// current.
    pub(crate) fn maintain(&mut self, name: &Key, work: impl FnOnce(&mut Collection)) {
        if let Some(collection) = self.all.get_mut(name) {
            self.totals.subtract(name, collection);
            work(collection);
            self.violation = self.violation.or(collection.violation);
            self.totals.add(name, collection);
        }
    }

    /// The number of live keys in the clients' collections.
    pub fn key_count(&self) -> usize {
        self.totals.keys
    }

    /// The number of leases in the clients' collections.
    pub fn lease_count(&self) -> usize {
        self.totals.leases
    }

    /// Stores the remaining times of leases that the leader has logged, from which a later leader resumes
    /// them.
    pub(crate) fn checkpoint_leases(&mut self, name: &Key, leases: &[LeaseCheckpoint]) {
        if let Some(collection) = self.all.get_mut(name) {
            leases.iter().for_each(|c| collection.checkpoint_lease(c.lease, c.granted, c.remaining_ms));
        }
    }

    /// Removes and returns all collections except the ring's own. New ones start at `revision`.
    pub(crate) fn clear(&mut self, revision: Index) -> BTreeMap<Key, Collection> {
        let empty = Collections { dropped: revision, violation: self.violation, ..Collections::default() };
        let mut removed = core::mem::replace(self, empty).all;
        let own = Key::new(RING_COLLECTION);
        self.replace(&own, removed.remove(&own));
        removed
    }

    /// Applies a log entry to a collection, which is created if necessary. Returns the result of `change`,
    /// and the collection if the entry has dropped it. `observer` learns of each change, for the backups and
    /// snapshots in progress.
    pub(crate) fn change<T>(
        &mut self,
        name: &Key,
        observer: &mut dyn Observer,
        change: impl FnOnce(&mut Collection, &mut dyn Observer) -> T,
    ) -> (T, Option<Collection>) {
        // The collection is out of the totals while it changes, and is added again at the end unless it is
        // dropped.
        let entry =
            self.all.entry(name.clone()).and_modify(|collection| self.totals.subtract(name, collection));
        let has_existed = matches!(entry, Entry::Occupied(_));
        let collection = entry.or_insert_with(|| empty_collection(self.dropped, self.is_at_first_version));
        let result = change(collection, observer);
        // Each entry also frees one batch of compacted history.
        collection.purge(observer);
        self.violation = self.violation.or(collection.violation);
        // A staged copy stays although it is empty, because its revision identifies the restore.
        let is_staged_copy = name.is_reserved();
        if collection.is_droppable() && !is_staged_copy {
            let revision = collection.revision();
            // If the collection is created again, it continues from this revision (invariant 1).
            self.record_drop(revision);
            let removed = self.all.remove(name);
            // A collection that this entry has created and left empty was never visible.
            return (result, if has_existed { removed } else { None });
        }
        self.totals.add(name, collection);
        (result, None)
    }

    /// What a snapshot has of each collection besides its keys. Without `with_leases`, the caller sends the
    /// leases separately.
    pub(crate) fn metadata(&self, with_leases: bool) -> Vec<CollectionMetadata> {
        self.all.iter().map(|(name, c)| c.metadata(name, with_leases)).collect()
    }
}
