//! The queue behind locks and elections: of the keys under a name, the one with the lowest create revision
//! is the owner. Client-side locks and elections use the same recipe, so they share the queue.
//!
//! Source: etcd's `client/v3/concurrency`.

use super::Etcd;
use super::responses::number;
use super::errors::trouble;
use crate::collections::Trouble;
use bytes::Bytes;
use core::pin::pin;
use store::collection::{By, Compare, Done, Item, Op, Order, Put, Range, Relation, Span, Target, Txn};
use store::{Edit, Key, LeaseId, Value};
use tokio::runtime::Handle;
use tonic::Status;

/// The TTL in seconds of the lease that is granted when a request has none. It is never renewed.
const TTL: u64 = 60;
const EXPIRED: &str = "mutex: session is expired";

/// A waiter's key in a queue.
#[derive(Clone, Debug)]
pub(super) struct Place {
    pub(super) key: Key,
    pub(super) lease: LeaseId,
    /// The key's create revision.
    pub(super) created: u64,
}

impl Place {
    /// A transaction that runs `op` only if this entry still exists.
    pub(super) fn guarded(&self, op: Op) -> Txn {
        let target = Target::Created(number(self.created));
        let compare = Compare { span: Span::one(self.key.clone()), relation: Relation::Equal, target };
        Txn { compares: vec![compare], success: vec![op], failure: Vec::new() }
    }

    pub(super) fn put(&self, value: Value) -> Txn {
        let (key, value, lease) = (self.key.clone(), Some(value), Some(self.lease));
        self.guarded(Op::Put(Put { key, value, lease, shows_before: false }))
    }

    pub(super) fn delete(&self) -> Txn {
        self.guarded(Op::Delete { span: Span::one(self.key.clone()), shows_before: false })
    }
}

/// The key range of the queue with this name.
pub(super) fn queue(name: &[u8]) -> Span {
    Span::prefix(&[name, b"/"].concat())
}

/// Deletes the queue entry if the wait is canceled or fails.
struct Waiting<'a> {
    etcd: &'a Etcd,
    place: &'a Place,
    is_over: bool,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if let (false, Ok(runtime)) = (self.is_over, Handle::try_current()) {
            let (etcd, txn) = (self.etcd.clone(), self.place.delete());
            // If this fails, the key expires with its lease.
            runtime.spawn(async move { etcd.edit(Edit::Txn(txn)).await });
        }
    }
}

impl Etcd {
    /// Adds a lease to a queue. A lease has one entry per queue, so an existing entry is reused.
    pub(super) async fn queue_up(&self, name: &[u8], lease: i64, value: &Value) -> Result<Place, Status> {
        let lease = match lease {
            0 => self.collections().grant(&self.collection, None, TTL).await.map_err(trouble)?.0,
            id => LeaseId(id),
        };
        let sign = if lease.0 < 0 { "-" } else { "" };
        let key = [name, format!("/{sign}{:x}", lease.0.unsigned_abs()).as_bytes()].concat();
        let mut place = Place { key: Key::new(&key), lease, created: 0 };
        let mut txn = place.put(value.clone());
        txn.failure = vec![Op::Range(Range::of(Span::one(place.key.clone())))];
        let (revision, done) = self.transact(txn).await?;
        place.created = revision;
        if let Some(Done::Range(found)) = done.results.first()
            && let Some(item) = found.items.first()
        {
            place.created = item.created;
            if item.value.as_ref() != Some(value) {
                self.transact(place.put(value.clone())).await?;
            }
        }
        Ok(place)
    }

    /// Waits until all earlier entries are gone. Returns the revision at which that was observed.
    pub(super) async fn await_turn(&self, name: &[u8], place: &Place) -> Result<u64, Status> {
        let mut waiting = Waiting { etcd: self, place, is_over: false };
        let before = Range {
            limit: 1,
            order: Order { by: By::Created, is_descending: true },
            created: (0, place.created - 1),
            ..Range::of(queue(name))
        };
        loop {
            let found = self.collections().range(&self.collection, &before).await.map_err(trouble)?;
            let Some(item) = found.items.first() else { break };
            self.await_end(item.key.clone(), found.revision).await?;
        }
        let own = Range::of(Span::one(place.key.clone()));
        let found = self.collections().range(&self.collection, &own).await.map_err(trouble)?;
        waiting.is_over = true;
        match found.items.first() {
            Some(item) if item.created == place.created => Ok(found.revision),
            _ => Err(Status::unknown(EXPIRED)),
        }
    }

    /// Waits for the deletion of a key that existed at `revision`.
    async fn await_end(&self, key: Key, revision: u64) -> Result<(), Status> {
        let span = Span::one(key);
        let watch = self.collections().watch(&self.collection, span, Some(revision + 1), false).await;
        let mut watch = watch.map_err(trouble)?;
        let mut interrupted = pin!(self.interrupted());
        loop {
            let news = tokio::select! {
                news = watch.next() => news,
                status = &mut interrupted => return Err(status),
            };
            match news {
                Ok(news) => {
                    let mut events = news.revisions.iter().flat_map(|r| &r.events);
                    if events.any(|e| e.now.value.is_none()) {
                        return Ok(());
                    }
                }
                // The caller reads the queue again.
                Err(Trouble::Fault(_)) => return Ok(()),
                Err(e) => return Err(trouble(e)),
            }
        }
    }

    /// The owner of a queue at `revision`, and the current revision.
    pub(super) async fn owner(&self, name: &[u8], revision: u64) -> Result<(Option<Item>, u64), Status> {
        let order = Order { by: By::Created, is_descending: false };
        let range = Range { limit: 1, order, revision, ..Range::of(queue(name)) };
        let found = self.collections().range(&self.collection, &range).await.map_err(trouble)?;
        Ok((found.items.into_iter().next(), found.revision))
    }
}

/// The bytes of a key.
pub(super) fn bytes(key: &Key) -> Bytes {
    Bytes::copy_from_slice(key.as_bytes())
}

/// etcd reports lock and election errors with the code UNKNOWN.
pub(super) fn uncoded(status: Status) -> Status {
    Status::unknown(status.message())
}
