//! The queue behind locks and elections: of the keys under a name, the one with the lowest create revision is
//! the owner. The clients of etcd and of kvnode use the same recipe, so they share a queue with the calls
//! that are served from here.
//!
//! Source: etcd's `client/v3/concurrency`.

use super::{CollectionError, Collections};
use store::collection::{
    CollectionItem, Compare, CompareOperand, KeyRange, Op, OrderBy, Projection, Put, RangeOrder, RangeQuery,
    Relation, Txn, TxnOpResult,
};
use store::{CollectionEdit, Key, LeaseId, Value};

/// A lease's key in a queue.
#[derive(Clone, Debug)]
pub struct QueueEntry {
    /// The name of the queue, a slash and the lease in hexadecimal.
    pub key: Key,
    /// The lease that the key is attached to.
    pub lease: LeaseId,
    /// The key's create revision, which is its place in the queue and its fencing token.
    pub create_revision: u64,
}

impl QueueEntry {
    /// A transaction that runs `op` only if this entry still exists.
    fn guarded(&self, op: Op) -> Txn {
        let target = CompareOperand::CreateRevision(i64::try_from(self.create_revision).unwrap_or(i64::MAX));
        let compare = Compare { span: KeyRange::one(self.key.clone()), relation: Relation::Equal, target };
        Txn { compares: vec![compare], success: vec![op], failure: Vec::new() }
    }

    /// The transaction that changes the entry's value.
    pub fn put(&self, value: Value) -> Txn {
        let (key, value, lease) = (self.key.clone(), Some(value), Some(self.lease));
        self.guarded(Op::Put(Put { key, value, lease, include_previous: false }))
    }

    /// The transaction that removes the entry.
    pub fn delete(&self) -> Txn {
        self.guarded(Op::Delete { span: KeyRange::one(self.key.clone()), include_previous: false })
    }
}

/// Where an entry is in its queue.
#[derive(Clone, Debug)]
pub enum QueuePosition {
    /// It was first at this revision.
    Owner(u64),
    /// It follows another entry.
    Behind(Predecessor),
    /// Its key was deleted, or its lease has ended.
    Lost,
}

/// The entry before another one.
#[derive(Clone, Debug)]
pub struct Predecessor {
    key: Key,
    /// A revision at which it existed.
    revision: u64,
}

/// The queue of one lock or election.
#[derive(Clone, Copy, Debug)]
pub struct WaitQueue<'a> {
    collections: &'a Collections,
    collection: &'a Key,
    name: &'a [u8],
}

impl Collections {
    /// The queue with this name in a collection.
    pub fn lock_queue<'a>(&'a self, collection: &'a Key, name: &'a [u8]) -> WaitQueue<'a> {
        WaitQueue { collections: self, collection, name }
    }
}

impl WaitQueue<'_> {
    /// The range of the queue's keys.
    pub fn span(&self) -> KeyRange {
        KeyRange::prefix(&[self.name, b"/"].concat())
    }

    /// The key of a lease.
    pub fn key(&self, lease: LeaseId) -> Key {
        let sign = if lease.0 < 0 { "-" } else { "" };
        Key::new(&[self.name, format!("/{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat())
    }

    /// Adds a lease. A lease has one entry per queue, so an existing entry keeps its place, and gets the new
    /// value.
    pub async fn enqueue(&self, lease: LeaseId, value: &Value) -> Result<QueueEntry, CollectionError> {
        // A create revision of 0 makes the put conditional on the key being absent.
        let mut entry = QueueEntry { key: self.key(lease), lease, create_revision: 0 };
        let mut txn = entry.put(value.clone());
        txn.failure = vec![Op::Range(RangeQuery::of(KeyRange::one(entry.key.clone())))];
        let (revision, done) = self.collections.transact(self.collection, txn).await?;
        entry.create_revision = revision;
        if let Some(TxnOpResult::Range(found)) = done.results.first()
            && let Some(item) = found.items.first()
        {
            entry.create_revision = item.create_revision;
            if item.value.as_ref() != Some(value) {
                self.collections.edit(self.collection, CollectionEdit::Txn(entry.put(value.clone()))).await?;
            }
        }
        Ok(entry)
    }

    /// The current revision, if the entry is still queued. It reads one key.
    pub async fn confirm(&self, entry: &QueueEntry) -> Result<Option<u64>, CollectionError> {
        let own =
            RangeQuery { projection: Projection::Keys, ..RangeQuery::of(KeyRange::one(entry.key.clone())) };
        let own = self.collections.range(self.collection, &own).await?;
        Ok(own.items.iter().any(|item| item.create_revision == entry.create_revision).then_some(own.revision))
    }

    /// Finds an entry's position. It reads the whole queue.
    pub async fn position(&self, entry: &QueueEntry) -> Result<QueuePosition, CollectionError> {
        let earlier = RangeQuery {
            limit: 1,
            order: RangeOrder { by: OrderBy::CreateRevision, is_descending: true },
            projection: Projection::Keys,
            create_revision: (0, entry.create_revision - 1),
            ..RangeQuery::of(self.span())
        };
        let earlier = self.collections.range(self.collection, &earlier).await?;
        // No earlier entry can appear between the two reads, because a new key gets a higher create revision.
        let Some(revision) = self.confirm(entry).await? else { return Ok(QueuePosition::Lost) };
        Ok(match earlier.items.into_iter().next() {
            Some(item) => QueuePosition::Behind(Predecessor { key: item.key, revision: earlier.revision }),
            None => QueuePosition::Owner(revision),
        })
    }

    /// Waits until an entry's position may have changed.
    pub async fn await_change(
        &self,
        entry: &QueueEntry,
        predecessor: Predecessor,
    ) -> Result<(), CollectionError> {
        tokio::select! {
            deleted = self.await_deletion(predecessor.key, predecessor.revision) => deleted,
            deleted = self.await_deletion(entry.key.clone(), predecessor.revision) => deleted,
        }
    }

    /// Waits until a key is deleted after `revision`, or until the history can no longer tell, as after a
    /// compaction (a `Store` error). The watch needs no previous values.
    async fn await_deletion(&self, key: Key, revision: u64) -> Result<(), CollectionError> {
        let mut watch =
            self.collections.watch(self.collection, KeyRange::one(key), Some(revision + 1), false).await?;
        loop {
            let batch = match watch.next().await {
                Err(CollectionError::Store(_)) => return Ok(()),
                batch => batch?,
            };
            if batch.revisions.iter().flat_map(|r| &r.events).any(|e| e.current.value.is_none()) {
                return Ok(());
            }
        }
    }

    /// The owner at `revision`, or now if that is 0, and the current revision.
    pub async fn owner(&self, revision: u64) -> Result<(Option<CollectionItem>, u64), CollectionError> {
        let order = RangeOrder { by: OrderBy::CreateRevision, is_descending: false };
        let range = RangeQuery { limit: 1, order, revision, ..RangeQuery::of(self.span()) };
        let found = self.collections.range(self.collection, &range).await?;
        Ok((found.items.into_iter().next(), found.revision))
    }
}
