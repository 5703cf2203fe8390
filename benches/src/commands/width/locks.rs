//! A lock with a constant number of waiters: each holder joins the queue again after it has unlocked.

use super::etcd;
use super::leases::{LEASE_SECONDS, LEASE_TTL};
use super::rows::{COLLECTION, Call, Interface, Operation};
use client::Client;
use harness::Res;
use harness::poll::ensure;
use proto::etcd::etcdserverpb::LeaseGrantRequest;
use proto::etcd::etcdserverpb::lease_client::LeaseClient;
use proto::etcd::v3lockpb::lock_client::LockClient;
use proto::etcd::v3lockpb::{LockRequest, UnlockRequest};
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::transport::Channel;

const NAME: &str = "lock";
/// So many clients join the queue at once.
const JOINING_MAX: usize = 50;
const TIMEOUT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);
/// The time between two clients that leave the queue.
const LEAVING_PAUSE: Duration = Duration::from_millis(3);

/// A client that has acquired the lock. Dropping it makes the client unlock.
type Holder = oneshot::Sender<()>;
type Reports = UnboundedSender<Res<Holder>>;

/// Reports that the caller has the lock, and waits until it is to unlock.
async fn hold(reports: &Reports) {
    let (holder, dropped) = oneshot::channel();
    let _ = reports.send(Ok(holder));
    let _ = dropped.await;
}

async fn compete(channel: Channel, reports: &Reports) -> Result<(), Status> {
    let grant = LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 };
    let lease = LeaseClient::new(channel.clone()).lease_grant(grant).await?.into_inner().id;
    let mut locks = LockClient::new(channel);
    loop {
        let key = locks.lock(LockRequest { name: NAME.into(), lease }).await?.into_inner().key;
        hold(reports).await;
        locks.unlock(UnlockRequest { key }).await?;
    }
}

async fn compete_natively(kv: Client, reports: &Reports) -> Result<(), client::Error> {
    let collection = kv.collection(COLLECTION);
    loop {
        let lock = collection.lock(NAME, LEASE_TTL).await?;
        hold(reports).await;
        lock.unlock().await?;
    }
}

async fn wait_for_length(channel: &Channel, length: usize) -> Res<()> {
    let (began, count, prefix) = (Instant::now(), Call::new(Operation::Count, 1), format!("{NAME}/"));
    while etcd::call(channel, &count, &prefix).await.map_err(|e| e.to_string())? < length {
        ensure(began.elapsed() < TIMEOUT, || format!("the lock's queue does not reach {length} keys"))?;
        sleep(PAUSE).await;
    }
    Ok(())
}

/// The clients of the lock.
pub(super) struct LockQueue {
    clients: JoinSet<()>,
    /// In the order in which the clients have joined.
    handles: Vec<AbortHandle>,
    reports: UnboundedReceiver<Res<Holder>>,
    holder: Option<Holder>,
}

impl LockQueue {
    /// Returns when one client holds the lock, and the others wait.
    pub(super) async fn start(
        kv: &Client,
        channels: &[Channel],
        via: Interface,
        waiters: usize,
    ) -> Res<LockQueue> {
        let ((sender, reports), mut clients) = (unbounded_channel(), JoinSet::new());
        let mut handles = Vec::new();
        for (length, channel) in (1..=waiters + 1).zip(channels.iter().cycle()) {
            let (kv, channel, sender) = (kv.clone(), channel.clone(), sender.clone());
            handles.push(clients.spawn(async move {
                let ended = if via == Interface::Collection {
                    compete_natively(kv, &sender).await.map_err(|e| e.to_string())
                } else {
                    compete(channel, &sender).await.map_err(|e| e.to_string())
                };
                if let Err(reason) = ended {
                    let _ = sender.send(Err(reason));
                }
            }));
            if length.is_multiple_of(JOINING_MAX) || length > waiters {
                wait_for_length(&channels[0], length).await?;
            }
        }
        let mut queue = LockQueue { clients, handles, reports, holder: None };
        queue.hand_over().await?;
        Ok(queue)
    }

    /// Makes the holder unlock, and waits for the next one.
    pub(super) async fn hand_over(&mut self) -> Res<()> {
        drop(self.holder.take());
        let next = timeout(TIMEOUT, self.reports.recv()).await.ok().flatten();
        self.holder = Some(next.ok_or("no waiter has got the lock")??);
        Ok(())
    }

    /// Ends the clients. Their leases may stay.
    pub(super) async fn stop(mut self) {
        // After a thousand waiters have left at once, etcd 3.5.1 may never wake a waiter again.
        for client in self.handles.iter().rev() {
            client.abort();
            sleep(LEAVING_PAUSE).await;
        }
        self.clients.shutdown().await;
    }
}
