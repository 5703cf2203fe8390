//! How etcd's locks and elections wait in a [`WaitQueue`]: a call that is canceled or fails leaves the queue.
//! An *entry* of the queue is a key with the caller's lease, and the oldest entry owns the lock or leads.

use super::Etcd;
use super::errors::{over_budget, to_status};
use bytes::Bytes;
use service::collections::{QueueEntry, QueuePosition, WaitQueue};
use store::{CollectionEdit, Key, LeaseId, Value};
use tokio::runtime::Handle;
use tonic::Status;

/// The TTL in seconds of the lease that is granted when a request has none. It is never renewed.
const TTL: u64 = 60;
const EXPIRED: &str = "mutex: session is expired";

/// Deletes the queue entry if the wait is canceled or fails.
struct WaitGuard<'a> {
    etcd: &'a Etcd,
    entry: &'a QueueEntry,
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
    pub(super) fn queue<'a>(&'a self, name: &'a [u8]) -> WaitQueue<'a> {
        self.collections().lock_queue(&self.collection, name)
    }

    /// Adds a lease to a queue, or a new lease if `lease` is 0.
    pub(super) async fn enqueue(&self, name: &[u8], lease: i64, value: &Value) -> Result<QueueEntry, Status> {
        // The call may wait without a deadline, so it takes memory for that, and keeps it until it is
        // answered.
        self.api.account().reserve_waiter(name.len()).map_err(over_budget)?.hand_over();
        let lease = match lease {
            0 => self.collections().grant(&self.collection, None, TTL).await.map_err(to_status)?.0,
            id => LeaseId(id),
        };
        self.queue(name).enqueue(lease, value).await.map_err(to_status)
    }

    /// Waits until all earlier entries are gone. Returns the revision at which that was observed.
    pub(super) async fn await_ownership(&self, name: &[u8], entry: &QueueEntry) -> Result<u64, Status> {
        let mut waiting = WaitGuard { etcd: self, entry, is_finished: false };
        let queue = self.queue(name);
        let result = loop {
            match queue.position(entry).await.map_err(to_status)? {
                QueuePosition::Owner(revision) => break Ok(revision),
                QueuePosition::Lost => break Err(Status::unknown(EXPIRED)),
                QueuePosition::Behind(predecessor) => tokio::select! {
                    changed = queue.await_change(entry, predecessor) => changed.map_err(to_status)?,
                    status = self.interrupted() => return Err(status),
                },
            }
        };
        // The guard must not delete an owner's entry, and a lost entry is gone already.
        waiting.is_finished = true;
        result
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
