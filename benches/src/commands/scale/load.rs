//! Clients that call a cluster until they are stopped.
//!
//! A transfer reads two accounts and then commits both, and is repeated after a conflict. An account without
//! a key is empty.

use super::cluster::{Cluster, System};
use benches::closed_loop::{BATCH, LoadResult, Servers, batch, write_of};
use benches::keys::Keys;
use benches::{VALUE_BYTES, etcd_load, key_text};
use client::{Client, Transaction, Value};
use harness::Res;
use proto::etcd::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::response_op::Response;
use proto::etcd::etcdserverpb::{Compare, PutRequest, RangeRequest, RequestOp, TxnRequest};
use proto::v1::{self, BatchRequest, operation};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;

const KEYS: u32 = 10_000;
/// So many that conflicts are rare even among the clients of a large ring.
const ACCOUNTS: u32 = 200_000;
const AMOUNTS: [i64; 2] = [-1, 1];
const RUN_TIME_MAX: Duration = Duration::from_hours(24);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScaleWorkload {
    Writes,
    Transfers,
}

impl ScaleWorkload {
    pub(super) const ALL: [ScaleWorkload; 2] = [ScaleWorkload::Writes, ScaleWorkload::Transfers];

    pub(super) fn name(self) -> &'static str {
        match self {
            ScaleWorkload::Writes => "Writes",
            ScaleWorkload::Transfers => "Transfers",
        }
    }
}

#[derive(Clone)]
enum Caller {
    Kvnode(Client),
    Etcd(Channel),
}

impl Caller {
    async fn call(self, work: ScaleWorkload, key: String, accounts: [String; 2]) -> Res<()> {
        match (self, work) {
            (Caller::Kvnode(kv), ScaleWorkload::Writes) => {
                kv.put(&key, Value::bytes(&[b'v'; VALUE_BYTES])).await.map(drop).map_err(|e| e.to_string())
            }
            (Caller::Kvnode(kv), ScaleWorkload::Transfers) => {
                kv.transaction(|tx| transfer(tx, accounts.clone())).await.map_err(|e| e.to_string())
            }
            (Caller::Etcd(channel), ScaleWorkload::Writes) => etcd_load::write(channel, key).await,
            (Caller::Etcd(channel), ScaleWorkload::Transfers) => {
                while !try_etcd_transfer(channel.clone(), &accounts).await.map_err(|e| e.to_string())? {}
                Ok(())
            }
        }
    }
}

/// An account's value after an amount was added to it.
fn add(balance: Option<&[u8]>, amount: i64) -> [u8; 8] {
    (balance.and_then(|bytes| bytes.try_into().ok()).map_or(0, i64::from_be_bytes) + amount).to_be_bytes()
}

async fn transfer(tx: Transaction, accounts: [String; 2]) -> Result<(), client::Error> {
    let entries = tx.get_many(accounts.clone()).await?;
    for ((key, entry), amount) in accounts.into_iter().zip(entries).zip(AMOUNTS) {
        let balance = add(entry.as_ref().and_then(|entry| entry.value.as_binary()), amount);
        tx.put(&key, &Value::bytes(&balance)).await?;
    }
    Ok(())
}

/// Commits if the accounts' revisions are unchanged, as etcd's STM does. Returns whether they were.
async fn try_etcd_transfer(channel: Channel, accounts: &[String; 2]) -> Result<bool, Status> {
    let (mut kv, mut commit) = (KvClient::new(channel), TxnRequest::default());
    let reads = accounts.clone().map(|key| RequestOp {
        request: Some(Request::RequestRange(RangeRequest { key: key.into(), ..Default::default() })),
    });
    let read = kv.txn(TxnRequest { success: reads.into(), ..Default::default() }).await?.into_inner();
    for ((key, op), amount) in accounts.iter().zip(read.responses).zip(AMOUNTS) {
        let Some(Response::ResponseRange(range)) = op.response else {
            return Err(Status::internal("a read has no result"));
        };
        let found = range.kvs.first();
        commit.compare.push(Compare {
            key: key.clone().into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(found.map_or(0, |found| found.mod_revision))),
            ..Default::default()
        });
        let value = add(found.map(|found| &found.value[..]), amount).to_vec().into();
        let put = PutRequest { key: key.clone().into(), value, ..Default::default() };
        commit.success.push(RequestOp { request: Some(Request::RequestPut(put)) });
    }
    Ok(kv.txn(commit).await?.into_inner().succeeded)
}

fn draw_accounts(random: &mut Keys) -> [String; 2] {
    let from = random.below(ACCOUNTS);
    [from, (from + 1 + random.below(ACCOUNTS - 1)) % ACCOUNTS].map(|number| format!("account-{number:06}"))
}

/// Writes all keys through each node of a ring. A node's first write to a partition opens a session, which it
/// then keeps.
pub(super) async fn open_sessions(cluster: &Cluster) -> Res<()> {
    let (servers, mut writers) =
        (Servers::connect(cluster.addrs(), cluster.size.into(), None).await?, JoinSet::new());
    for channel in servers.channels() {
        let kv = v1::kv_client::KvClient::new(channel.clone());
        writers.spawn(async move {
            for first in (0..KEYS / BATCH).map(|number| number * BATCH) {
                let put = |number| v1::Operation::from(operation::Kind::Put(write_of(key_text(number))));
                batch(kv.clone(), BatchRequest { operations: (first..first + BATCH).map(put).collect() })
                    .await?;
            }
            Ok(())
        });
    }
    writers.join_all().await.into_iter().collect()
}

#[derive(Default)]
struct Shared {
    result: Mutex<LoadResult>,
    is_stopped: AtomicBool,
}

impl Shared {
    fn result(&self) -> MutexGuard<'_, LoadResult> {
        self.result.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Load {
    clients: JoinSet<()>,
    shared: Arc<Shared>,
}

impl Load {
    /// Starts the clients, with one connection to each server. etcd's followers thereby relieve its leader of
    /// most connections.
    pub(super) async fn start(
        cluster: &Cluster,
        work: ScaleWorkload,
        in_flight: u32,
        combines: bool,
    ) -> Res<Load> {
        let addrs = cluster.addrs();
        let callers = match cluster.system {
            System::Kvnode => {
                let builder = Client::builder(addrs.iter().map(SocketAddr::to_string)).plain_calls(!combines);
                vec![Caller::Kvnode(builder.connect().await.map_err(|e| e.to_string())?)]
            }
            System::Etcd(_) => {
                let servers = Servers::connect(addrs, cluster.size.into(), None).await?;
                servers.channels().iter().cloned().map(Caller::Etcd).collect()
            }
        };
        let (mut clients, shared) = (JoinSet::new(), Arc::<Shared>::default());
        for (seed, caller) in (0..in_flight).zip(callers.into_iter().cycle()) {
            let (shared, mut keys) = (Arc::clone(&shared), Keys::new(seed.into(), KEYS));
            clients.spawn(async move {
                let next = || {
                    let is_running = !shared.is_stopped.load(Ordering::Relaxed);
                    is_running.then(|| caller.clone().call(work, keys.draw(), draw_accounts(&mut keys)))
                };
                let record = |took, result| shared.result().add(took, result);
                loadgen::closed_loop(Instant::now() + RUN_TIME_MAX, next, record).await;
            });
        }
        Ok(Load { clients, shared })
    }

    /// The calls that have ended since the last time that this was asked.
    pub(super) fn take_result(&self) -> LoadResult {
        std::mem::take(&mut *self.shared.result())
    }

    /// Waits for the calls in flight.
    pub(super) async fn stop(self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
    }
}
