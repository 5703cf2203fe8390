//! Writes a range of keys in batches, while another client reads.

use super::cluster::System;
use benches::closed_loop::Servers;
use benches::{etcd_calls, key_text, random_bytes};
use client::{Client, Condition, Operation, Value};
use harness::Res;
use proto::etcd::etcdserverpb::kv_client::KvClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{CompactionRequest, PutRequest, RequestOp, TxnRequest};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::transport::Channel;

const CLIENTS: usize = 4;
const BATCH_KEYS: usize = 100;
/// History is compacted after so many keys, because etcd would keep all of it.
const KEYS_PER_COMPACTION: u32 = 10_000;
/// A batch is repeated for this long, because it can fail while leaders change.
const SUCCEEDS_WITHIN: Duration = Duration::from_mins(2);
const PAUSE: Duration = Duration::from_millis(100);

fn text(error: impl ToString) -> String {
    error.to_string()
}

#[derive(Clone)]
enum Connection {
    Etcd(Channel),
    Plain(Client),
}

impl Connection {
    async fn open(system: System, addr: SocketAddr) -> Res<Connection> {
        Ok(match system {
            System::Etcd | System::Collection => {
                Connection::Etcd(Servers::connect(vec![addr], 1, None).await?.channels()[0].clone())
            }
            System::Plain => Connection::Plain(Client::connect([addr.to_string()]).await.map_err(text)?),
        })
    }

    async fn put(&self, keys: &[u32], value_bytes: usize) -> Res<()> {
        match self {
            Connection::Etcd(channel) => {
                let put = |i: &u32| {
                    let (key, value) = (key_text(*i).into(), random_bytes(value_bytes).into());
                    RequestOp {
                        request: Some(Request::RequestPut(PutRequest { key, value, ..Default::default() })),
                    }
                };
                let (mut kv, success) = (KvClient::new(channel.clone()), keys.iter().map(put).collect());
                let response = kv.txn(TxnRequest { success, ..Default::default() }).await.map_err(text)?;
                if keys.iter().any(|i| i.is_multiple_of(KEYS_PER_COMPACTION)) {
                    let revision = response.into_inner().header.ok_or("a response has no header")?.revision;
                    kv.compact(CompactionRequest { revision, physical: false }).await.map_err(text)?;
                }
                Ok(())
            }
            Connection::Plain(kv) => {
                let put = |i: &u32| {
                    Operation::put(
                        &key_text(*i),
                        &Value::bytes(&random_bytes(value_bytes)),
                        Condition::Always,
                    )
                };
                let batch: Vec<_> = keys.iter().map(put).collect();
                kv.batch(&batch).await.map_err(text)?.into_iter().try_for_each(|r| r.map(drop)).map_err(text)
            }
        }
    }

    /// The time until a linearizable read succeeds.
    async fn time_read(&self) -> Res<Duration> {
        let began = Instant::now();
        repeat(|| async {
            match self {
                Connection::Etcd(channel) => {
                    etcd_calls::get(channel.clone(), "other".to_owned()).await.map(drop)
                }
                Connection::Plain(kv) => kv.get("other").await.map(drop).map_err(text),
            }
        })
        .await?;
        Ok(began.elapsed())
    }
}

async fn repeat<F: Future<Output = Res<()>>>(call: impl Fn() -> F) -> Res<()> {
    let began = Instant::now();
    loop {
        match call().await {
            Err(_) if began.elapsed() < SUCCEEDS_WITHIN => sleep(PAUSE).await,
            result => return result,
        }
    }
}

pub(crate) struct Writer {
    reader: Connection,
    writers: Vec<Connection>,
    runtime: Runtime,
}

impl Writer {
    pub(crate) fn connect(system: System, addrs: &[SocketAddr]) -> Res<Writer> {
        let runtime = benches::runtime()?;
        let open = |addr: &SocketAddr| runtime.block_on(Connection::open(system, *addr));
        let writers = addrs.iter().cycle().take(CLIENTS).map(open).collect::<Res<_>>()?;
        Ok(Writer { reader: open(&addrs[0])?, writers, runtime })
    }

    /// Writes these keys, and returns the time of the slowest read meanwhile.
    pub(crate) fn write(&self, keys: Range<u32>, value_bytes: usize) -> Res<Duration> {
        self.runtime.block_on(async {
            let (mut clients, mut slowest) = (JoinSet::<Res<()>>::new(), Duration::ZERO);
            for (number, connection) in self.writers.iter().cloned().enumerate() {
                let keys = keys.clone();
                clients.spawn(async move {
                    for first in keys.clone().step_by(BATCH_KEYS).skip(number).step_by(CLIENTS) {
                        let batch: Vec<u32> = (first..keys.end).take(BATCH_KEYS).collect();
                        repeat(|| connection.put(&batch, value_bytes)).await?;
                    }
                    Ok(())
                });
            }
            while !clients.is_empty() {
                slowest = slowest.max(self.reader.time_read().await?);
                sleep(PAUSE).await;
                while let Some(ended) = clients.try_join_next() {
                    ended.map_err(text)??;
                }
            }
            Ok(slowest)
        })
    }
}
