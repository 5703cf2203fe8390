//! A partition's metadata, which is its state other than keys and values, and the two ways in which a
//! snapshot carries it.
//!
//! Small metadata travels *whole* in the snapshot's last chunk (`crate::snapshot`), which every release can
//! read. Otherwise the metadata becomes a *table* of named items, and travels in *parts*, one in each chunk.
//! The state keeps changing meanwhile, so the sender works in *rounds*. In each round, it compares the
//! current table with the one that it has sent, and sends the difference. The snapshot ends when a difference
//! is small enough for the last chunk.
//!
//! For example, a first round sends 100,000 items in many parts. Meanwhile 20 of them change. The second
//! round finds those 20, which fit into one chunk, so they are the last part.
//!
//! Leases are a special case. The sender lists them in its table, unless there are so many that
//! `crate::snapshot` streams them like keys. The receiver installs each lease in its collection on arrival,
//! so its table never has a lease, and invariant 1 is about the other items.
//!
//! Invariants:
//! 1. After the last part, the receiver's table equals the sender's at the moment when that part was built.
//! 2. Parts are used only if the metadata or a collection is large, or for state that the whole form cannot
//!    encode (`Whole::needs_parts`).

use crate::collection::{CollectionMetadata, CollectionQuota, LeaseId};
use crate::command::CommandResult;
use crate::history::PlacedEntries;
use crate::history::snapshot::{EventRun, Outline};
use crate::key::Key;
use crate::record::Index;
use crate::restore::Versioning;
use crate::sessions::ClientSession;
use crate::sessions::named::SpentNames;
use crate::transaction::commit_id::CommitHorizon;
use crate::transaction::places::Participants;
use crate::transaction::state::TxState;
use crate::transaction::{CommitId, Decision, KeyLock, Lock, TxId};
use crate::ttl::KeyAge;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The most bytes that the fixed fields of an item and of its name encode to.
const ITEM_BYTES: usize = 64;
/// The most bytes that a node's ID encodes to.
const NODE_ID_BYTES: usize = 10;
/// The most bytes that a partition's ID encodes to.
const PARTITION_ID_BYTES: usize = 5;

/// The metadata in one chunk of a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotMetadata(pub(crate) Form);

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Form {
    Whole(Box<Whole>),
    Part(Part),
}

impl SnapshotMetadata {
    /// Whether it completes the metadata: it is whole, or the last part.
    pub(crate) fn is_last(&self) -> bool {
        !matches!(self.0, Form::Part(Part { is_last: false, .. }))
    }

    /// An upper bound of its encoded size.
    pub(crate) fn wire_bytes(&self) -> usize {
        match &self.0 {
            Form::Whole(whole) => whole.wire_bytes(),
            Form::Part(part) => part.changes.iter().map(change_bytes).sum(),
        }
    }
}

/// All metadata of a partition. Older releases read its encoding, which therefore cannot change. The fields
/// with `serde(skip)` were added later, and travel in other ways: `versioning` and `placement_override` in
/// the variants of the module `encoding` below, and the others only in parts.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Whole {
    /// The open client sessions, by ID.
    pub(crate) sessions: Vec<(Index, ClientSession)>,
    pub(crate) locks: Vec<KeyLock>,
    /// The decisions of transactions, by the coordinator's session and sequence number.
    pub(crate) decisions: Vec<((Index, u64), Decision)>,
    /// Each commit ID, with the version of the entry that recorded it and whether the commit was applied.
    pub(crate) commits: Vec<(CommitId, (Index, bool))>,
    /// The version of the last removal of a plain key.
    pub(crate) removed: Index,
    /// Each key with a TTL, with the version that started the TTL and the TTL in milliseconds.
    pub(crate) expiring: Vec<(Key, (Index, u64))>,
    pub(crate) collections: Vec<CollectionMetadata>,
    /// The revision at which new collections start, from `Collections::encoded_start`. It rises when a
    /// collection is dropped.
    pub(crate) collections_dropped: Index,
    /// What restores have changed, such as the offset between log indexes and versions.
    #[serde(skip)]
    pub(crate) versioning: Versioning,
    /// The members that replace the partition's computed placement, if any.
    #[serde(skip)]
    pub(crate) placement_override: Vec<NodeId>,
    /// How much of the keys' TTLs has passed, as last logged.
    #[serde(skip)]
    pub(crate) key_ages: Vec<KeyAge>,
    /// Further state of transactions, such as shared locks and how far commit IDs are forgotten.
    #[serde(skip)]
    pub(crate) tx_state: Option<Box<TxState>>,
    /// The names of client sessions that must not be opened again.
    #[serde(skip)]
    pub(crate) spent_names: Option<Box<SpentNames>>,
    /// The history of changes that watches read (`crate::history`), without its events.
    #[serde(skip)]
    pub(crate) history: Option<Box<Outline>>,
}

/// Changes to the receiver's table.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Part {
    pub(crate) changes: Vec<ItemChange>,
    pub(crate) is_last: bool,
}

/// An item's name, and its new content unless it was removed.
pub(crate) type ItemChange = (ItemName, Option<Item>);
pub(crate) type Table = BTreeMap<ItemName, Item>;

/// The name of an item. A session sorts before its results, and a collection before its leases and its quota.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ItemName {
    Partition,
    Session(Index),
    /// A cached result, by its session and the sequence number of its write.
    Result(Index, u64),
    Lock(Key),
    /// A transaction's decision, by the coordinator's session and sequence number.
    Decision(Index, u64),
    Commit(CommitId),
    Ttl(Key),
    /// How much has passed of the TTLs that were started up to this version.
    KeyAge(Index),
    /// The `Key` is the collection's name, here and in the next two.
    Collection(Key),
    Lease(Key, LeaseId),
    Quota(Key),
    /// The fields of `TxState` that exist once. Each entry of its maps and sets is an item of its own.
    Transactions,
    /// A transaction that holds locks on keys of this partition.
    Holder(TxId),
    SharedLock(Key, TxId),
    /// A key whose TTL has run out while a transaction had locked it.
    ExpiredKey(Key),
    /// The names of client sessions that must not be opened again (`sessions::named`).
    SpentNames,
    /// The ID of a commit that `records::once` applies at most once. It belongs to `TxState`, and has an
    /// `Item::Commit`.
    OnceCommit(CommitId),
    History,
    /// Events of the history's list with this number (`Queue::lists`). They travel in parts like items, but
    /// neither side keeps them in its table.
    Events(u64),
}

/// The content of an item. Older releases read this encoding, so a variant can gain no field, and new
/// variants go last. That is why `LeaseForKeys` (a lease that ends with its last key) and `KeyQuota` (a quota
/// that limits the number of keys) are separate.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Item {
    Partition { removed: Index, dropped: Index, versioning: Versioning, placement_override: Vec<NodeId> },
    Session { gateway: NodeId, nonce: u64, acked_up_to: u64 },
    Result(CommandResult),
    Lock(Lock),
    Decision(Decision),
    Commit { index: Index, was_committed: bool },
    Ttl { version: Index, ttl_ms: u64 },
    KeyAge { age_ms: u64 },
    Collection { revision: Index, compacted: Index },
    Lease { granted: Index, ttl_s: u64, remaining_ms: Option<u64> },
    Quota { quota_bytes: u64 },
    Transactions { clock_us: u64, horizon: CommitHorizon },
    Holder { started_us: u64 },
    SharedLock,
    ExpiredKey,
    SpentNames(Box<SpentNames>),
    LeaseForKeys { granted: Index, ttl_s: u64, remaining_ms: Option<u64> },
    History(Box<Outline>),
    Events(Box<EventRun>),
    KeyQuota(CollectionQuota),
    PlacedEvents(Box<EventRun>, PlacedEntries),
}

impl Item {
    /// The item of a quota, in the oldest variant that can hold it, or `None` if the quota sets no limit.
    fn of_quota(quota: CollectionQuota) -> Option<Item> {
        if quota.keys.is_some() {
            return Some(Item::KeyQuota(quota));
        }
        quota.bytes.map(|quota_bytes| Item::Quota { quota_bytes })
    }

    pub(crate) fn of_lease(
        granted: Index,
        ttl_s: u64,
        remaining_ms: Option<u64>,
        ends_with_keys: bool,
    ) -> Item {
        if ends_with_keys {
            Item::LeaseForKeys { granted, ttl_s, remaining_ms }
        } else {
            Item::Lease { granted, ttl_s, remaining_ms }
        }
    }
}

/// The encoded size of a decision's list of partitions, which only a commit has.
fn decision_bytes(decision: &Decision) -> usize {
    match decision {
        Decision::Committed(Participants::Unplaced(ids)) => PARTITION_ID_BYTES * ids.len(),
        Decision::Committed(Participants::Placed(places)) => places.wire_bytes(),
        Decision::Aborted => 0,
    }
}

/// An upper bound of the encoded size of a change.
pub(crate) fn change_bytes((name, item): &ItemChange) -> usize {
    // `ITEM_BYTES` covers all fields of a fixed size, so only the others are counted here.
    let of_name = match name {
        ItemName::Lock(key)
        | ItemName::Ttl(key)
        | ItemName::Collection(key)
        | ItemName::Lease(key, _)
        | ItemName::SharedLock(key, _)
        | ItemName::ExpiredKey(key)
        | ItemName::Quota(key) => key.as_bytes().len(),
        ItemName::Partition
        | ItemName::Session(_)
        | ItemName::Result(..)
        | ItemName::Decision(..)
        | ItemName::Commit(_)
        | ItemName::OnceCommit(_)
        | ItemName::Transactions
        | ItemName::SpentNames
        | ItemName::History
        | ItemName::Events(_)
        | ItemName::Holder(_)
        | ItemName::KeyAge(_) => 0,
    };
    let of_item = item.as_ref().map_or(0, |item| match item {
        Item::Partition { placement_override, .. } => NODE_ID_BYTES * placement_override.len(),
        Item::Result(result) => result.wire_bytes(),
        Item::Lock(lock) => lock.intent.value_bytes(),
        Item::Decision(decision) => decision_bytes(decision),
        Item::SpentNames(spent) => spent.wire_bytes(),
        Item::History(outline) => outline.wire_bytes(),
        Item::Events(run) => run.wire_bytes(),
        Item::PlacedEvents(run, placed) => run.wire_bytes() + placed.wire_bytes(),
        Item::Session { .. }
        | Item::Commit { .. }
        | Item::Ttl { .. }
        | Item::KeyAge { .. }
        | Item::Collection { .. }
        | Item::Lease { .. }
        | Item::LeaseForKeys { .. }
        | Item::Quota { .. }
        | Item::KeyQuota(_)
        | Item::Transactions { .. }
        | Item::Holder { .. }
        | Item::SharedLock
        | Item::ExpiredKey => 0,
    });
    ITEM_BYTES + of_name + of_item
}

impl Whole {
    /// An upper bound of its encoded size.
    pub(crate) fn wire_bytes(&self) -> usize {
        // The most bytes that the numbers, tags and lengths of each kind of entry encode to.
        const PARTITION_BYTES: usize = 96;
        const SESSION_BYTES: usize = 48;
        const LOCK_BYTES: usize = 48;
        const DECISION_BYTES: usize = 32;
        const COMMIT_BYTES: usize = 32;
        const TTL_BYTES: usize = 24;
        const COLLECTION_BYTES: usize = 32;
        const LEASE_BYTES: usize = 30;

        let mut bytes = PARTITION_BYTES
            + NODE_ID_BYTES * self.placement_override.len()
            + COMMIT_BYTES * self.commits.len();
        for (_, session) in &self.sessions {
            bytes += SESSION_BYTES + ITEM_BYTES * session.results.len() + session.wire_bytes();
        }
        for (key, lock) in &self.locks {
            bytes += LOCK_BYTES + key.as_bytes().len() + lock.intent.value_bytes();
        }
        for (_, decision) in &self.decisions {
            bytes += DECISION_BYTES + decision_bytes(decision);
        }
        for (key, _) in &self.expiring {
            bytes += TTL_BYTES + key.as_bytes().len();
        }
        for collection in &self.collections {
            bytes +=
                COLLECTION_BYTES + collection.name.as_bytes().len() + LEASE_BYTES * collection.leases.len();
        }
        bytes
    }

    /// Whether it has state that only parts can carry.
    pub(crate) fn needs_parts(&self) -> bool {
        // These are the fields that the encoding of `CollectionMetadata` skips.
        let has_newer_options = |collection: &CollectionMetadata| {
            !collection.remaining_ms.is_empty()
                || !collection.ending_with_keys.is_empty()
                || collection.quota.is_set()
        };
        !self.key_ages.is_empty()
            || self.tx_state.is_some()
            || self.spent_names.is_some()
            || self.history.is_some()
            || self.collections.iter().any(has_newer_options)
    }

    /// Truncates the cached results that are larger than `bytes_max`.
    pub(crate) fn truncate_results(&mut self, bytes_max: usize) {
        let results = self.sessions.iter_mut().flat_map(|(_, session)| &mut session.results);
        for (_, result) in results.filter(|(_, result)| result.wire_bytes() > bytes_max) {
            *result = result.truncated();
        }
    }

    /// The sender's table. It has the leases that `self` lists, which are none if the snapshot streams them
    /// separately.
    fn into_table(self) -> Table {
        let Whole { removed, collections_dropped: dropped, versioning, placement_override, .. } = self;
        let mut all =
            vec![(ItemName::Partition, Item::Partition { removed, dropped, versioning, placement_override })];
        for (index, ClientSession { gateway, nonce, acked_up_to, results }) in self.sessions {
            all.push((ItemName::Session(index), Item::Session { gateway, nonce, acked_up_to }));
            all.extend(results.into_iter().map(|(seq, r)| (ItemName::Result(index, seq), Item::Result(r))));
        }
        all.extend(self.spent_names.map(|spent| (ItemName::SpentNames, Item::SpentNames(spent))));
        all.extend(self.history.map(|outline| (ItemName::History, Item::History(outline))));
        all.extend(self.locks.into_iter().map(|(key, lock)| (ItemName::Lock(key), Item::Lock(lock))));
        for ((session, seq), decision) in self.decisions {
            all.push((ItemName::Decision(session, seq), Item::Decision(decision)));
        }
        for (id, (index, was_committed)) in self.commits {
            all.push((ItemName::Commit(id), Item::Commit { index, was_committed }));
        }
        for (key, (version, ttl_ms)) in self.expiring {
            all.push((ItemName::Ttl(key), Item::Ttl { version, ttl_ms }));
        }
        let age_item = |age: &KeyAge| (ItemName::KeyAge(age.up_to), Item::KeyAge { age_ms: age.age_ms });
        all.extend(self.key_ages.iter().map(age_item));
        for collection in self.collections {
            push_collection_items(&mut all, collection);
        }
        if let Some(tx_state) = self.tx_state {
            push_tx_items(&mut all, *tx_state);
        }
        all.into_iter().collect()
    }

    /// Rebuilds the metadata from the receiver's table, or returns `None` if its items do not fit together.
    /// The collections in the result list no leases, because `IncomingSnapshot` has installed those already
    /// and has kept them out of the table.
    pub(crate) fn from_table(table: Table) -> Option<Whole> {
        if !table.contains_key(&ItemName::Partition) {
            return None;
        }
        let mut whole = Whole::default();
        let mut once_ids = Vec::new();
        for named in table {
            match named {
                // These are gathered, and converted together after the loop.
                (ItemName::OnceCommit(id), Item::Commit { index, was_committed }) => {
                    once_ids.push((id, (index, was_committed)));
                }
                other => whole.add_item(other)?,
            }
        }
        if !once_ids.is_empty() {
            whole.tx_state.as_mut()?.once_ids = once_ids.into_iter().collect();
        }
        Some(whole)
    }

    /// Adds an item of the receiver's table, or returns `None` if it does not fit. Items must come in the
    /// order of their names, so that a session or a collection is rebuilt before the items that belong to it.
    fn add_item(&mut self, named: (ItemName, Item)) -> Option<()> {
        match named {
            (ItemName::Partition, Item::Partition { removed, dropped, versioning, placement_override }) => {
                self.removed = removed;
                self.collections_dropped = dropped;
                self.versioning = versioning;
                self.placement_override = placement_override;
            }
            (ItemName::Session(index), Item::Session { gateway, nonce, acked_up_to }) => {
                let session = ClientSession { gateway, nonce, acked_up_to, results: Vec::new() };
                self.sessions.push((index, session));
            }
            (ItemName::Result(index, seq), Item::Result(result)) => {
                self.session(index)?.results.push((seq, result));
            }
            (ItemName::SpentNames, Item::SpentNames(spent)) => self.spent_names = Some(spent),
            (ItemName::History, Item::History(outline)) => self.history = Some(outline),
            (ItemName::Lock(key), Item::Lock(lock)) => self.locks.push((key, lock)),
            (ItemName::Decision(session, seq), Item::Decision(d)) => self.decisions.push(((session, seq), d)),
            (ItemName::Commit(id), Item::Commit { index, was_committed }) => {
                self.commits.push((id, (index, was_committed)));
            }
            (ItemName::Ttl(key), Item::Ttl { version, ttl_ms }) => {
                self.expiring.push((key, (version, ttl_ms)))
            }
            (ItemName::KeyAge(up_to), Item::KeyAge { age_ms }) => {
                self.key_ages.push(KeyAge { up_to, age_ms })
            }
            (ItemName::Collection(name), Item::Collection { revision, compacted }) => {
                self.collections.push(bare_collection(name, revision, compacted));
            }
            (ItemName::Quota(name), Item::Quota { quota_bytes }) => {
                self.collection(&name)?.quota.bytes = Some(quota_bytes);
            }
            (ItemName::Quota(name), Item::KeyQuota(quota)) => self.collection(&name)?.quota = quota,
            other => self.add_tx_item(other)?,
        }
        Some(())
    }

    /// Adds an item of `TxState`. Returns `None` for any other item, or if the name and the content are of
    /// different kinds.
    fn add_tx_item(&mut self, named: (ItemName, Item)) -> Option<()> {
        let tx_state = self.tx_state.get_or_insert_default();
        match named {
            (ItemName::Transactions, Item::Transactions { clock_us, horizon }) => {
                tx_state.clock_us = clock_us;
                tx_state.horizon = horizon;
            }
            (ItemName::Holder(tx), Item::Holder { started_us }) => {
                tx_state.holders.entry(tx).or_default().started_us = started_us
            }
            (ItemName::SharedLock(key, tx), Item::SharedLock) => _ = tx_state.share(&key, tx),
            (ItemName::ExpiredKey(key), Item::ExpiredKey) => _ = tx_state.expired.insert(key),
            _ => return None,
        }
        Some(())
    }

    fn session(&mut self, id: Index) -> Option<&mut ClientSession> {
        let position = self.sessions.binary_search_by_key(&id, |(id, _)| *id).ok()?;
        self.sessions.get_mut(position).map(|(_, session)| session)
    }

    fn collection(&mut self, name: &Key) -> Option<&mut CollectionMetadata> {
        let i = self.collections.binary_search_by(|c| c.name.cmp(name)).ok()?;
        self.collections.get_mut(i)
    }
}

/// The metadata of a collection without leases and without a quota.
fn bare_collection(name: Key, revision: Index, compacted: Index) -> CollectionMetadata {
    CollectionMetadata {
        name,
        revision,
        compacted,
        leases: Vec::new(),
        remaining_ms: BTreeMap::new(),
        ending_with_keys: BTreeSet::new(),
        quota: CollectionQuota::NONE,
    }
}

fn push_collection_items(items: &mut Vec<(ItemName, Item)>, collection: CollectionMetadata) {
    let CollectionMetadata { name, revision, compacted, quota, .. } = collection;
    if let Some(item) = Item::of_quota(quota) {
        items.push((ItemName::Quota(name.clone()), item));
    }
    for (id, granted, ttl_s) in collection.leases {
        let remaining_ms = collection.remaining_ms.get(&id).copied();
        let ends_with_keys = collection.ending_with_keys.contains(&id);
        let item = Item::of_lease(granted, ttl_s, remaining_ms, ends_with_keys);
        items.push((ItemName::Lease(name.clone(), id), item));
    }
    items.push((ItemName::Collection(name), Item::Collection { revision, compacted }));
}

fn push_tx_items(items: &mut Vec<(ItemName, Item)>, tx_state: TxState) {
    let TxState { holders, shared, expired, clock_us, horizon, once_ids } = tx_state;
    items.push((ItemName::Transactions, Item::Transactions { clock_us, horizon }));
    items.extend(
        holders
            .into_iter()
            .map(|(tx, holder)| (ItemName::Holder(tx), Item::Holder { started_us: holder.started_us })),
    );
    for (key, sharers) in shared {
        items.extend(sharers.into_iter().map(|tx| (ItemName::SharedLock(key.clone(), tx), Item::SharedLock)));
    }
    items.extend(expired.into_iter().map(|key| (ItemName::ExpiredKey(key), Item::ExpiredKey)));
    // The default ID is the lowest, so this visits all of them.
    for (id, (index, was_committed)) in once_ids.iter_from(CommitId::default()) {
        items.push((ItemName::OnceCommit(id), Item::Commit { index, was_committed }));
    }
}

/// The changes that turn the table `sent` into `current`: first the removals, then the new and the changed
/// items.
fn difference(sent: &Table, current: &Table) -> Vec<ItemChange> {
    let removed = sent.keys().filter(|name| !current.contains_key(name)).map(|name| (name.clone(), None));
    let changed = current.iter().filter(|(name, item)| sent.get(name) != Some(item));
    removed.chain(changed.map(|(name, item)| (name.clone(), Some(item.clone())))).collect()
}

/// Sends metadata in parts.
#[derive(Debug, Default)]
pub(crate) struct PartSender {
    /// The receiver's table once it has all of `unsent`.
    table: Table,
    /// The changes of the current round that have yet to be sent.
    unsent: VecDeque<ItemChange>,
    /// The number of rounds that have begun.
    pub(crate) rounds: u32,
}

impl PartSender {
    /// Whether the current round has parts left.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// A part with only a collection's revision and compaction revision, or `None` if none is to be sent now.
    ///
    /// Metadata normally follows all keys. But the receiver rebuilds the events for watchers from the
    /// versions of a collection's keys, and needs the compaction revision to know which versions have events.
    /// So for a large collection, this part is sent early, among its keys.
    pub(crate) fn announce(&mut self, metadata: CollectionMetadata) -> Option<Part> {
        let name = ItemName::Collection(metadata.name);
        // During a round, `table` is ahead of the receiver, and the round's parts must arrive first. A
        // collection that is in the table needs no announcement, because it was announced or was part of a
        // round.
        if self.has_unsent() || self.table.contains_key(&name) {
            return None;
        }
        let item = Item::Collection { revision: metadata.revision, compacted: metadata.compacted };
        self.table.insert(name.clone(), item.clone());
        Some(Part { changes: vec![(name, Some(item))], is_last: false })
    }

    /// Compares `current` with what was sent. Returns the difference as the last part if it is no larger than
    /// `last_bytes_max`. Otherwise it returns `None` and starts a round, whose parts come from `next_part`.
    pub(crate) fn begin_round(&mut self, current: Whole, last_bytes_max: usize) -> Option<Part> {
        let sent = core::mem::replace(&mut self.table, current.into_table());
        let changes = difference(&sent, &self.table);
        // The state can change between two chunks. So invariant 1 holds only if the whole difference goes
        // into this one.
        if changes.iter().map(change_bytes).sum::<usize>() <= last_bytes_max {
            return Some(Part { changes, is_last: true });
        }
        self.unsent = changes.into();
        self.rounds += 1;
        None
    }

    /// The next changes of the round, until they reach `bytes_max`.
    pub(crate) fn next_part(&mut self, bytes_max: usize) -> Part {
        let mut changes = Vec::new();
        let mut bytes = 0;
        while bytes < bytes_max
            && let Some(change) = self.unsent.pop_front()
        {
            bytes += change_bytes(&change);
            changes.push(change);
        }
        Part { changes, is_last: false }
    }
}

/// The encoding of a chunk's metadata, for `serde(with)`. It was once an `Option<Whole>`, which older
/// releases still expect. So the first two variants of `Encoded` encode like that `Option`, and the others
/// are used only where those cannot hold the state.
pub(crate) mod encoding {
    use super::{Form, NodeId, Part, SnapshotMetadata, Versioning, Whole};
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    #[derive(Serialize, Deserialize)]
    enum Encoded<W, P> {
        None,
        Some(W),
        /// For a partition that was restored, or whose versions were raised by an offset (`crate::restore`).
        WithVersioning(W, Versioning),
        /// For a partition with a placement override.
        WithOverride(W, Versioning, Vec<NodeId>),
        Part(P),
    }

    pub(crate) fn serialize<S: Serializer>(
        metadata: &Option<Box<SnapshotMetadata>>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        match metadata.as_ref().map(|metadata| &metadata.0) {
            None => Encoded::None,
            Some(Form::Whole(whole)) if !whole.placement_override.is_empty() => {
                Encoded::WithOverride(whole, whole.versioning, whole.placement_override.clone())
            }
            Some(Form::Whole(whole)) if whole.versioning == Versioning::default() => Encoded::Some(whole),
            Some(Form::Whole(whole)) => Encoded::WithVersioning(whole, whole.versioning),
            Some(Form::Part(part)) => Encoded::Part(part),
        }
        .serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Box<SnapshotMetadata>>, D::Error> {
        let as_form = |whole| Form::Whole(Box::new(whole));
        let form = match Encoded::<Whole, Part>::deserialize(from)? {
            Encoded::None => return Ok(None),
            Encoded::Some(whole) => as_form(whole),
            Encoded::WithVersioning(whole, versioning) => as_form(Whole { versioning, ..whole }),
            Encoded::WithOverride(whole, versioning, placement_override) => {
                as_form(Whole { versioning, placement_override, ..whole })
            }
            Encoded::Part(part) => Form::Part(part),
        };
        Ok(Some(Box::new(SnapshotMetadata(form))))
    }
}
