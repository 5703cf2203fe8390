//! The ring's own collection, which holds users, roles, index definitions, the rules of the history, the
//! state of the backups and the layout.
//!
//! Each node keeps a *copy* of it, which a `Follower` brings up to date. The node reads and writes the
//! collection with its own permissions, so callers of this module must have authorized their client.
//!
//! Invariants:
//! 1. Its records, except the layout, count as data, and a ring with data never gives way to another that it
//!    meets. So in an empty ring, nothing may write to it unless a user asks.
//! 2. It is bounded, so that it fits into the header of a backup and can be written when memory is full.

use crate::collections::Collections;
use crate::error::collection_error;
use crate::follower::{Contents, Follower};
use core::time::Duration;
use errors::Diagnostic;
use proto::error::ApiError;
use rpds::RedBlackTreeMapSync;
use runtime::peer::Peers;
use runtime::task;
use std::sync::{Arc, Once};
use store::collection::{CollectionItem, Compare, CompareOperand, KeyRange, Op, Put, Relation, Txn};
use store::key::{LAYOUT_KEY, RING_COLLECTION};
use store::{Key, LeaseId, Value};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The prefix of the keys of index definitions, which a restore always brings back.
pub const INDEX_PREFIX: &[u8] = backup::ring_records::INDEX_PREFIX;
/// The same for the rules of the history.
pub const HISTORY_PREFIX: &[u8] = backup::ring_records::HISTORY_PREFIX;
/// The most bytes of keys and values. Concurrent writes may each exceed it by their own size.
pub const BYTES_MAX: usize = 16 << 20;

/// A value of the ring's own collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingRecord {
    value: Value,
    /// The revision that wrote it.
    pub revision: u64,
    /// The revision that created it.
    pub created: u64,
}

impl RingRecord {
    /// The bytes that were written.
    pub fn bytes(&self) -> &[u8] {
        self.value.as_binary().unwrap_or_default()
    }
}

/// The ring's own collection at one revision. Clones share their memory.
#[derive(Clone, Debug, Default)]
pub struct RingRecords {
    revision: u64,
    records: RedBlackTreeMapSync<Key, RingRecord>,
    bytes: usize,
}

impl RingRecords {
    /// Its revision.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The size of its keys and values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it has any record that counts as data.
    pub fn has_data(&self) -> bool {
        self.records.keys().any(|key| key.as_bytes() != LAYOUT_KEY)
    }

    /// Looks up a record.
    pub fn get(&self, key: &[u8]) -> Option<&RingRecord> {
        self.records.get(&Key::new(key))
    }

    /// The records whose keys have a prefix, in order.
    pub fn with_prefix<'a>(&'a self, prefix: &'a [u8]) -> impl Iterator<Item = (&'a Key, &'a RingRecord)> {
        self.records.range(Key::new(prefix)..).take_while(move |(key, _)| key.as_bytes().starts_with(prefix))
    }

    fn data_bytes(&self, key: &Key) -> usize {
        self.records.get(key).map_or(0, |record| key.as_bytes().len() + record.bytes().len())
    }

    /// The keys with a prefix whose records differ from those in `before`.
    pub(crate) fn changed_since(&self, before: &RingRecords, prefix: &[u8]) -> Vec<Key> {
        let (mut old, mut changed) = (before.with_prefix(prefix).peekable(), Vec::new());
        for (key, record) in self.with_prefix(prefix) {
            while let Some((removed, _)) = old.next_if(|(other, _)| *other < key) {
                changed.push(removed.clone());
            }
            if old.next_if(|(other, _)| *other == key).is_none_or(|(_, former)| former != record) {
                changed.push(key.clone());
            }
        }
        changed.extend(old.map(|(removed, _)| removed.clone()));
        changed
    }
}

impl Contents for RingRecords {
    const COLLECTION: &[u8] = RING_COLLECTION;
    const CONFIRM_INTERVAL: Duration = Duration::from_millis(1500);

    fn new(revision: u64) -> RingRecords {
        RingRecords { revision, ..RingRecords::default() }
    }

    fn revision(&self) -> u64 {
        self.revision
    }

    /// The copy always has all keys, because the collection is bounded (invariant 2).
    fn is_complete(&self) -> bool {
        true
    }

    fn update<'a>(&mut self, revision: u64, items: impl IntoIterator<Item = &'a CollectionItem>) {
        self.revision = revision;
        for CollectionItem { key, value, create_revision, mod_revision, .. } in items {
            self.bytes -= self.data_bytes(key);
            match value.clone() {
                Some(value) => self.records.insert_mut(
                    key.clone(),
                    RingRecord { value, revision: *mod_revision, created: *create_revision },
                ),
                None => _ = self.records.remove_mut(key),
            }
            self.bytes += self.data_bytes(key);
        }
    }
}

/// A write of one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordWrite {
    /// The record's key.
    pub key: Key,
    /// Its new bytes. `None` deletes it.
    pub bytes: Option<Vec<u8>>,
}

/// A node's access to the ring's own collection. It keeps a copy from its first use on.
#[derive(Debug)]
pub struct RingCollection {
    follower: Follower<RingRecords>,
    started: Once,
    /// The runtime in which the follower's task is to run. It is chosen in advance, because the first request
    /// may run on the event loop's thread.
    runtime: Option<Handle>,
}

impl RingCollection {
    pub(crate) fn new(collections: Collections, peers: Option<Arc<Peers>>) -> RingCollection {
        let follower = Follower::new(collections, peers);
        RingCollection { follower, started: Once::new(), runtime: Handle::try_current().ok() }
    }

    fn start(self: &Arc<RingCollection>) {
        self.started.call_once(|| {
            let (own, runtime) = (Arc::clone(self), self.runtime.clone().unwrap_or_else(Handle::current));
            task::spawn_on(&runtime, async move { own.follower.run().await });
        });
    }

    /// The copy and its age, without any communication. It has every write that was acknowledged longer ago
    /// than that.
    pub fn last_known(self: &Arc<RingCollection>) -> Option<(Arc<RingRecords>, Duration)> {
        self.start();
        self.follower.last_known()
    }

    /// The copy, however old it is. `None` until the first one is loaded.
    pub(crate) fn copy(&self) -> Option<Arc<RingRecords>> {
        self.follower.subscribe().borrow().clone()
    }

    /// Notifies of each new copy. Unlike [`RingCollection::subscribe`], it does not start the follower.
    pub(crate) fn copies(&self) -> watch::Receiver<Option<Arc<RingRecords>>> {
        self.follower.subscribe()
    }

    /// A linearizable read. It costs one small read at the leader.
    pub async fn sync(self: &Arc<RingCollection>) -> Result<Arc<RingRecords>, ApiError> {
        self.start();
        self.follower.sync().await
    }

    /// Follows the records whose keys have a prefix.
    pub fn subscribe(self: &Arc<RingCollection>, prefix: &[u8]) -> Subscription {
        self.start();
        let copies = self.follower.subscribe();
        Subscription { _source: Arc::clone(self), copies, prefix: prefix.to_vec(), seen: None }
    }

    /// Applies writes to distinct keys atomically, on the account of `call`, and returns the revision after
    /// them.
    pub async fn write(
        self: &Arc<RingCollection>,
        call: &Collections,
        writes: Vec<RecordWrite>,
    ) -> Result<u64, ApiError> {
        let read = self.sync().await?;
        // No key has to be unchanged, so the result is never `None`.
        Ok(RingCollection::write_if_unchanged(call, &read, &[], writes).await?.unwrap_or_default())
    }

    /// Like [`RingCollection::write`], if the records with these keys are still as in `read`, present or
    /// absent. Otherwise it changes nothing and returns `None`.
    pub async fn write_if_unchanged(
        call: &Collections,
        read: &RingRecords,
        unchanged: &[Key],
        writes: Vec<RecordWrite>,
    ) -> Result<Option<u64>, ApiError> {
        let size = |w: &RecordWrite| w.bytes.as_ref().map_or(0, |bytes| w.key.as_bytes().len() + bytes.len());
        let added: usize = writes.iter().map(size).sum();
        let freed: usize = writes.iter().map(|w| read.data_bytes(&w.key)).sum();
        if added > freed && read.bytes + added - freed > BYTES_MAX {
            return Err(Diagnostic::new(
                errors::QUOTA_EXCEEDED,
                "the ring has no room for more users, roles and indexes; nothing was applied",
                format!("together they are limited to {} MiB", BYTES_MAX >> 20),
                "remove those that are no longer needed",
            )
            .into());
        }
        let compare = |key: &Key| {
            let revision = read.records.get(key).map_or(0, |record| record.revision);
            let target = CompareOperand::ModRevision(i64::try_from(revision).unwrap_or(i64::MAX));
            Compare { span: KeyRange::one(key.clone()), relation: Relation::Equal, target }
        };
        let op = |RecordWrite { key, bytes }| match bytes.as_deref().map(Value::bytes) {
            None => Op::Delete { span: KeyRange::one(key), include_previous: false },
            value => Op::Put(Put { key, value, lease: Some(LeaseId::NONE), include_previous: false }),
        };
        let (compares, success) =
            (unchanged.iter().map(compare).collect(), writes.into_iter().map(op).collect());
        let txn = Txn { compares, success, failure: Vec::new() };
        let done = call.on_behalf_of(auth::Caller::default()).transact(&Key::new(RING_COLLECTION), txn).await;
        // The collection is hidden, so errors do not name it.
        let (revision, result) = done.map_err(|error| collection_error(&Key::new(b""), error))?;
        Ok(result.succeeded.then_some(revision))
    }
}

/// What a [`Subscription`] reports.
#[derive(Clone, Debug)]
pub struct RingChanges {
    /// The whole collection.
    pub records: Arc<RingRecords>,
    /// The keys with the prefix that were written or deleted since the last report, in order.
    pub changed: Vec<Key>,
}

/// Follows the records with one prefix. It may skip revisions, and goes back after a forced recovery has lost
/// writes.
#[derive(Debug)]
pub struct Subscription {
    /// Keeps the sender of `copies` alive.
    _source: Arc<RingCollection>,
    copies: watch::Receiver<Option<Arc<RingRecords>>>,
    prefix: Vec<u8>,
    seen: Option<Arc<RingRecords>>,
}

impl Subscription {
    /// Waits until records with the prefix change. The first call returns as soon as the node has a copy,
    /// with all their keys. It can be cancelled without losing a change.
    pub async fn next(&mut self) -> RingChanges {
        loop {
            let current = self.copies.borrow_and_update().clone();
            if let Some(records) =
                current.filter(|new| !self.seen.as_ref().is_some_and(|old| Arc::ptr_eq(old, new)))
            {
                let before = self.seen.replace(Arc::clone(&records));
                let changed =
                    records.changed_since(before.as_deref().unwrap_or(&RingRecords::default()), &self.prefix);
                if before.is_none() || !changed.is_empty() {
                    return RingChanges { records, changed };
                }
            }
            // It cannot fail: `self` holds the sender.
            let _ = self.copies.changed().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(records: &RingRecords, revision: u64, writes: &[(&str, Option<&str>)]) -> RingRecords {
        let item = |(key, text): &(&str, Option<&str>)| CollectionItem {
            key: Key::new(key.as_bytes()),
            value: text.map(|text| Value::bytes(text.as_bytes())),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            lease: LeaseId::NONE,
        };
        let mut next = records.clone();
        next.update(revision, &writes.iter().map(item).collect::<Vec<_>>());
        next
    }

    #[test]
    fn changes_are_the_written_and_deleted_keys_with_the_prefix() {
        let all = ["a", "p/1", "p/2", "p/3", "p/5", "q"].map(|key| (key, Some("x")));
        let first = apply(&RingRecords::default(), 2, &all);
        let second = apply(
            &first,
            3,
            &[("a", None), ("p/1", None), ("p/3", Some("yy")), ("p/4", Some("")), ("p/5", None)],
        );
        assert_eq!(
            second.changed_since(&first, b"p/"),
            [b"p/1", b"p/3", b"p/4", b"p/5"].map(|key| Key::new(key))
        );
        assert_eq!((first.bytes, second.bytes), (20, 14));
    }
}
