//! The queue behind locks and elections: of the keys under a name, the one with the lowest create revision
//! is the owner. Client-side locks and elections use the same recipe, so they share the queue.
//!
//! Source: etcd's `client/v3/concurrency`.

use super::Etcd;
use super::errors::to_status;
use super::responses::to_i64;
use bytes::Bytes;
use core::pin::pin;
use service::collections::CollectionError;
use store::collection::{
    CollectionItem, Compare, CompareOperand, KeyRange, Op, OrderBy, Put, RangeOrder, RangeQuery, Relation,
    Txn, TxnOpResult,
};
use store::{CollectionEdit, Key, LeaseId, Value};
use tokio::runtime::Handle;
use tonic::Status;

/// The TTL in seconds of the lease that is granted when a request has none. It is never renewed.
const TTL: u64 = 60;
const EXPIRED: &str = "mutex: session is expired";

/// A waiter's key in a queue.
#[derive(Clone, Debug)]
pub(super) struct WaitQueueEntry {
    pub(super) key: Key,
    pub(super) lease: LeaseId,
    /// The key's create revision.
    pub(super) create_revision: u64,
}

impl WaitQueueEntry {
    /// A transaction that runs `op` only if this entry still exists.
    pub(super) fn guarded(&self, op: Op) -> Txn {
        let target = CompareOperand::CreateRevision(to_i64(self.create_revision));
        let compare = Compare { span: KeyRange::one(self.key.clone()), relation: Relation::Equal, target };
        Txn { compares: vec![compare], success: vec![op], failure: Vec::new() }
    }

    pub(super) fn put(&self, value: Value) -> Txn {
        let (key, value, lease) = (self.key.clone(), Some(value), Some(self.lease));
        self.guarded(Op::Put(Put { key, value, lease, include_previous: false }))
    }

    pub(super) fn delete(&self) -> Txn {
        self.guarded(Op::Delete { span: KeyRange::one(self.key.clone()), include_previous: false })
    }
}

/// The key range of the queue with this name.
pub(super) fn queue(name: &[u8]) -> KeyRange {
    KeyRange::prefix(&[name, b"/"].concat())
}

/// Deletes the queue entry if the wait is canceled or fails.
struct WaitGuard<'a> {
    etcd: &'a Etcd,
    entry: &'a WaitQueueEntry,
    is_finished: bool,
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.is_finished, Handle::try_current()) {
            let (etcd, txn) = (self.etcd.clone(), self.entry.delete());
            // If this fails, the key expires with its lease.
            runtime.spawn(async move { etcd.edit(CollectionEdit::Txn(txn)).await });
        }
    }
}

impl Etcd {
    /// Adds a lease to a queue. A lease has one entry per queue, so an existing entry is reused.
    pub(super) async fn enqueue(
        &self,
        name: &[u8],
        lease: i64,
        value: &Value,
    ) -> Result<WaitQueueEntry, Status> {
        let lease = match lease {
            0 => self.collections().grant(&self.collection, None, TTL).await.map_err(to_status)?.0,
            id => LeaseId(id),
        };
        let sign = if lease.0 < 0 { "-" } else { "" };
        let key = [name, format!("/{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat();
        let mut entry = WaitQueueEntry { key: Key::new(&key), lease, create_revision: 0 };
        let mut txn = entry.put(value.clone());
        txn.failure = vec![Op::Range(RangeQuery::of(KeyRange::one(entry.key.clone())))];
        let (revision, done) = self.transact(txn).await?;
        entry.create_revision = revision;
        if let Some(TxnOpResult::Range(found)) = done.results.first()
            && let Some(item) = found.items.first()
        {
            entry.create_revision = item.create_revision;
            if item.value.as_ref() != Some(value) {
                self.transact(entry.put(value.clone())).await?;
            }
        }
        Ok(entry)
    }

    /// Waits until all earlier entries are gone. Returns the revision at which that was observed.
    pub(super) async fn await_ownership(&self, name: &[u8], entry: &WaitQueueEntry) -> Result<u64, Status> {
        let mut waiting = WaitGuard { etcd: self, entry, is_finished: false };
        let before = RangeQuery {
            limit: 1,
            order: RangeOrder { by: OrderBy::CreateRevision, is_descending: true },
            create_revision: (0, entry.create_revision - 1),
            ..RangeQuery::of(queue(name))
        };
        loop {
            let found = self.collections().range(&self.collection, &before).await.map_err(to_status)?;
            let Some(item) = found.items.first() else { break };
            self.await_deletion(item.key.clone(), found.revision).await?;
        }
        let own = RangeQuery::of(KeyRange::one(entry.key.clone()));
        let found = self.collections().range(&self.collection, &own).await.map_err(to_status)?;
        waiting.is_finished = true;
        match found.items.first() {
            Some(item) if item.create_revision == entry.create_revision => Ok(found.revision),
            _ => Err(Status::unknown(EXPIRED)),
        }
    }

    /// Waits for the deletion of a key that existed at `revision`.
    async fn await_deletion(&self, key: Key, revision: u64) -> Result<(), Status> {
        let span = KeyRange::one(key);
        let watch = self.collections().watch(&self.collection, span, Some(revision + 1), false).await;
        let mut watch = watch.map_err(to_status)?;
        let mut interrupted = pin!(self.interrupted());
        loop {
            let batch = tokio::select! {
                batch = watch.next() => batch,
                status = &mut interrupted => return Err(status),
            };
            match batch {
                Ok(batch) => {
                    let mut events = batch.revisions.iter().flat_map(|r| &r.events);
                    if events.any(|e| e.current.value.is_none()) {
                        return Ok(());
                    }
                }
                // The caller reads the queue again.
                Err(CollectionError::Store(_)) => return Ok(()),
                Err(e) => return Err(to_status(e)),
            }
        }
    }

    /// The owner of a queue at `revision`, and the current revision.
    pub(super) async fn owner(
        &self,
        name: &[u8],
        revision: u64,
    ) -> Result<(Option<CollectionItem>, u64), Status> {
        let order = RangeOrder { by: OrderBy::CreateRevision, is_descending: false };
        let range = RangeQuery { limit: 1, order, revision, ..RangeQuery::of(queue(name)) };
        let found = self.collections().range(&self.collection, &range).await.map_err(to_status)?;
        Ok((found.items.into_iter().next(), found.revision))
    }
}

/// The bytes of a key.
pub(super) fn bytes(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

/// etcd reports lock and election errors with the code UNKNOWN.
pub(super) fn with_unknown_code(status: Status) -> Status {
    Status::unknown(status.message())
}
