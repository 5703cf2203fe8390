//! The resident memory of one server as keys are written, overwritten and deleted, compared with etcd and
//! Redis.

use benches::closed_loop::Servers;
use benches::etcd_calls::first_read;
use benches::keys::Keys;
use benches::usage::resident_bytes;
use benches::{KEY_BYTES, VALUE_BYTES, etcd_load, key_text, runtime};
use clap::value_parser;
use harness::address::loopback;
use harness::binary::{kvnode, scratch};
use harness::daemon::{Daemon, output};
use harness::etcd::EtcdPlan;
use harness::place::Place;
use harness::poll::until;
use harness::{Res, Ring};
use proto::etcd::etcdserverpb::kv_client::KvClient as EtcdClient;
use proto::etcd::etcdserverpb::request_op::Request;
use proto::etcd::etcdserverpb::{CompactionRequest, DeleteRangeRequest, RequestOp, TxnRequest};
use proto::v1::kv_client::KvClient;
use proto::v1::{self, operation, operation_result};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufStream};
use tokio::net::TcpStream;
use tokio::task::block_in_place;
use tokio::time::sleep;
use tonic::transport::Channel;

const KEYS_PER_CALL: usize = 100;
const REDIS_PORT: u16 = 6379;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Number of keys
    #[arg(long, default_value_t = 500_000, value_parser = value_parser!(u32).range(1000..))]
    keys: u32,
    /// Seconds that a server gets to return free memory before each measurement
    #[arg(long, default_value_t = 12)]
    rest: u64,
    /// Another build of kvnode to measure
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
    /// Leave etcd out
    #[arg(long)]
    no_etcd: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    Put,
    Delete,
}

enum Connection {
    PlainKeys(KvClient<Channel>),
    Etcd(EtcdClient<Channel>),
    Redis(BufStream<TcpStream>),
}

impl Connection {
    async fn write(&mut self, write: Write, numbers: &[u32]) -> Res<()> {
        let keys = numbers.iter().copied().map(key_text);
        match self {
            Connection::PlainKeys(kv) => {
                let value = proto::client_api::value_to_wire(&benches::value());
                let kinds = keys.map(|key| match write {
                    Write::Put => operation::Kind::Put(v1::PutRequest {
                        key,
                        value: Some(value.clone()),
                        ..Default::default()
                    }),
                    Write::Delete => operation::Kind::Delete(v1::DeleteRequest { key, ..Default::default() }),
                });
                let operations = kinds.map(v1::Operation::from).collect();
                let results = kv
                    .batch(v1::BatchRequest { operations })
                    .await
                    .map_err(|e| e.to_string())?
                    .into_inner()
                    .results;
                let failed = results
                    .iter()
                    .find(|result| matches!(result.kind, Some(operation_result::Kind::Error(_))));
                failed.map_or(Ok(()), |result| Err(format!("{result:?}")))
            }
            Connection::Etcd(kv) => {
                let requests = keys.map(|key| match write {
                    Write::Put => Request::RequestPut(etcd_load::put(key)),
                    Write::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                        key: key.into(),
                        ..Default::default()
                    }),
                });
                let success = requests.map(|request| RequestOp { request: Some(request) }).collect();
                kv.txn(TxnRequest { success, ..Default::default() })
                    .await
                    .map(drop)
                    .map_err(|e| e.to_string())
            }
            Connection::Redis(stream) => {
                let (command, value) = if write == Write::Put {
                    ("MSET", "v".repeat(VALUE_BYTES))
                } else {
                    ("DEL", String::new())
                };
                let arguments: Vec<String> = keys.map(|key| format!("{key} {value}")).collect();
                let mut reply = String::new();
                let call = async {
                    stream.write_all(format!("{command} {}\r\n", arguments.join(" ")).as_bytes()).await?;
                    stream.flush().await?;
                    stream.read_line(&mut reply).await
                };
                call.await.map_err(|e| e.to_string())?;
                if reply.starts_with(['+', ':']) { Ok(()) } else { Err(reply) }
            }
        }
    }

    async fn compact(&mut self) -> Res<()> {
        let Connection::Etcd(kv) = self else { return Ok(()) };
        let header =
            kv.put(etcd_load::put("last".to_owned())).await.map_err(|e| e.to_string())?.into_inner().header;
        let revision = header.ok_or("a put has no header")?.revision;
        kv.compact(CompactionRequest { revision, physical: true }).await.map(drop).map_err(|e| e.to_string())
    }
}

async fn connect(addrs: Vec<SocketAddr>) -> Res<Channel> {
    first_read(&addrs, "probe").await?;
    Ok(Servers::connect(addrs, 1, None).await?.channels()[0].clone())
}

fn shuffled(count: u32, seed: u64) -> Vec<u32> {
    let (mut random, mut numbers) = (Keys::new(seed, count), Vec::from_iter(0..count));
    numbers.sort_by_cached_key(|_| random.below(u32::MAX));
    numbers
}

/// One row of the table.
async fn measure(
    name: String,
    mut connection: Connection,
    pids: Vec<u32>,
    keys: u32,
    rest: Duration,
) -> Res<String> {
    let (ascending, overwritten, deleted) = (Vec::from_iter(0..keys), shuffled(keys, 1), shuffled(keys, 2));
    let (half, most) = (deleted.len() / 2, deleted.len() / 10 * 9);
    let steps = [
        (Write::Put, &ascending[..]),
        (Write::Put, &overwritten),
        (Write::Delete, &deleted[..half]),
        (Write::Delete, &deleted[half..most]),
        (Write::Delete, &deleted[most..]),
    ];
    sleep(rest).await;
    let (empty_bytes, mut sizes) = (resident_bytes(&pids)?, Vec::new());
    for (write, numbers) in steps {
        for numbers in numbers.chunks(KEYS_PER_CALL) {
            connection.write(write, numbers).await.map_err(|e| format!("{name}: {e}"))?;
        }
        // The first figure includes the events that have created the keys.
        if !sizes.is_empty() {
            connection.compact().await?;
        }
        sleep(rest).await;
        sizes.push(resident_bytes(&pids)?.saturating_sub(empty_bytes));
    }
    let overhead =
        usize::try_from(sizes[0] / u64::from(keys)).unwrap_or(0).saturating_sub(KEY_BYTES + VALUE_BYTES);
    let cells: Vec<String> = sizes.iter().map(|bytes| (bytes >> 20).to_string()).collect();
    Ok(format!("| {name} | {overhead} | {} |", cells.join(" | ")))
}

async fn compare(settings: &Settings) -> Res<()> {
    let (mut servers, mut rings, mut last_octet) = (Vec::new(), Vec::new(), 1);
    for (name, program) in [("kvnode", Some(kvnode()?)), ("baseline", settings.baseline.as_deref())] {
        let Some(program) = program else { continue };
        for (space, is_plain) in [("plain keys", true), ("a collection", false)] {
            last_octet += 1;
            let ring = block_in_place(|| Ring::processes_from(last_octet, 1).program(program).start())?;
            let channel = connect(ring.client_addrs()).await?;
            let connection = if is_plain {
                Connection::PlainKeys(KvClient::new(channel))
            } else {
                Connection::Etcd(EtcdClient::new(channel))
            };
            servers.push((format!("{name}, {space}"), connection, ring.pids()));
            rings.push(ring);
        }
    }
    let (ip, folder) = (loopback(202), scratch("memory")?);
    let plan = EtcdPlan::new(&[Place::Local(ip)], &["--quota-backend-bytes", "8589934592"]);
    let etcd = (!settings.no_etcd)
        .then(|| benches::installed_etcd::find().and_then(|_| plan.spawn(&folder)))
        .transpose()?;
    if let Some(etcd) = &etcd {
        servers.push((
            "etcd".to_owned(),
            Connection::Etcd(EtcdClient::new(connect(etcd.client_addrs()).await?)),
            etcd.pids(),
        ));
    }
    let host = ip.to_string();
    let redis = Daemon::start(
        "redis",
        Command::new("redis-server").args(["--bind", &host, "--save", "", "--dir"]).arg(&folder),
    )?;
    until("Redis answers", Duration::from_secs(10), || {
        output(Command::new("redis-cli").args(["-h", &host, "ping"]))
    })?;
    let stream = TcpStream::connect((ip, REDIS_PORT)).await.map_err(|e| e.to_string())?;
    servers.push(("Redis".to_owned(), Connection::Redis(BufStream::new(stream)), vec![redis.pid()]));

    let rest = Duration::from_secs(settings.rest);
    let rows = servers
        .into_iter()
        .map(|(name, connection, pids)| tokio::spawn(measure(name, connection, pids, settings.keys, rest)));
    println!(
        "| server | bytes beyond a key and its value | MiB: written | overwritten | 50 % deleted | 90 % | all |"
    );
    println!("|---|--:|--:|--:|--:|--:|--:|");
    for row in rows.collect::<Vec<_>>() {
        println!("{}", row.await.map_err(|e| e.to_string())??);
    }
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    runtime()?.block_on(compare(settings))
}
