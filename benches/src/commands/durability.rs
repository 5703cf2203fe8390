//! Compares a durable ring of three nodes with three etcd members that sync to the same disk.
//!
//! It measures throughput and latency, the restart of all servers with a tenth of `--keys` and with all of them, and
//! latency and disk use while a ring with `--mib` of data writes checkpoints. A value of 0 skips that part.

use benches::closed_loop::{self, BenchWorkload, LoadResult, LoadShape, Servers, gather, repeat};
use benches::etcd_calls::{first_read, preload};
use benches::etcd_load::{self, put};
use benches::keys::Keys;
use benches::{durable_ring, etcd_cluster, key_text, runtime};
use harness::binary::scratch;
use harness::{Etcd, Res, Ring};
use proto::v1::kv_client::KvClient;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinSet;
use tonic::transport::Channel;

const CLIENTS: usize = 64;
/// The keys of the throughput runs.
const HOT_KEYS: u32 = 10_000;
/// The values of the checkpoint run.
const LARGE_VALUE_BYTES: u32 = 4096;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 2)]
    seconds: u32,
    /// Rounds of each throughput run
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Keys of the restarts
    #[arg(long, default_value_t = 1_000_000)]
    keys: u32,
    /// Data of the checkpoint run, in MiB
    #[arg(long, default_value_t = 1024)]
    mib: u32,
}

/// The size of the first node's files.
fn disk_bytes(ring: &Ring) -> u64 {
    let files = ring.data_dir(0).into_iter().flat_map(std::fs::read_dir).flatten();
    files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum()
}

async fn connect(addrs: Vec<SocketAddr>) -> Res<Servers> {
    for addr in &addrs {
        first_read(&[*addr], "probe").await?;
    }
    Servers::connect(addrs, CLIENTS, None).await
}

/// Runs closed-loop clients that call `call` with a connection and a random key.
async fn load<F>(
    channels: &[Channel],
    keys: u32,
    time: Duration,
    call: fn(Channel, String) -> F,
) -> LoadResult
where
    F: Future<Output = Res<()>> + Send + 'static,
{
    let (began, mut clients) = (Instant::now(), JoinSet::new());
    for (number, channel) in (1u64..).zip(channels) {
        let (channel, mut keys) = (channel.clone(), Keys::new(number, keys));
        clients.spawn(repeat(began + time, move || call(channel.clone(), keys.draw())));
    }
    gather(clients, began).await
}

async fn large_put(channel: Channel, key: String) -> Res<()> {
    let bytes = vec![b'v'; usize::try_from(LARGE_VALUE_BYTES).unwrap_or(0)];
    let value = Some(proto::v1::Value { kind: Some(proto::v1::value::Kind::BytesValue(bytes.into())) });
    let request = proto::v1::PutRequest { key, value, ..Default::default() };
    KvClient::new(channel).put(request).await.map(|_| ()).map_err(|e| e.to_string())
}

/// One row of the throughput table. A lone client uses each server in turn, since it does not know the leader.
async fn measure(
    servers: &Servers,
    work: BenchWorkload,
    is_native: bool,
    clients: usize,
    time: Duration,
) -> LoadResult {
    if is_native {
        let shape = LoadShape { clients, connections: clients, keys: HOT_KEYS };
        return closed_loop::run(work, shape, servers, time).await;
    }
    let mut sum = LoadResult::default();
    let passes = if clients == 1 { 3 } else { 1 };
    for channels in servers.channels().chunks(clients).take(usize::try_from(passes).unwrap_or(1)) {
        let one = if work == BenchWorkload::Write {
            load(channels, HOT_KEYS, time / passes, etcd_load::write).await
        } else {
            load(channels, HOT_KEYS, time / passes, etcd_load::read).await
        };
        sum.elapsed += one.elapsed;
        sum.merge(one);
    }
    sum
}

async fn throughput(settings: Settings, [etcd, durable, memory]: [Vec<SocketAddr>; 3]) -> Res<()> {
    let sides = [connect(etcd).await?, connect(durable).await?, connect(memory).await?];
    for (i, side) in sides.iter().enumerate() {
        preload(side, 0..HOT_KEYS, put).await?;
        if i > 0 {
            closed_loop::preload(
                HOT_KEYS,
                LoadShape { clients: CLIENTS, connections: CLIENTS, keys: HOT_KEYS },
                side,
            )
            .await?;
        }
    }
    println!("| calls per second; p50; p99 | etcd | durable | memory-only |\n|---|---|---|---|");
    let time = Duration::from_secs(settings.seconds.into());
    for (api, is_native) in [("etcd API", false), ("plain keys", true)] {
        for (work, clients) in [
            (BenchWorkload::Write, CLIENTS),
            (BenchWorkload::Write, 1),
            (BenchWorkload::Read, CLIENTS),
            (BenchWorkload::Read, 1),
        ] {
            let mut rounds: [Vec<LoadResult>; 3] = Default::default();
            for _ in 0..settings.rounds {
                for (side, results) in sides.iter().zip(&mut rounds).skip(usize::from(is_native)) {
                    results.push(measure(side, work, is_native, clients, time).await);
                }
            }
            println!("| {api}, {work:?}, {clients} clients | {} |", rounds.map(median_round).join(" | "));
        }
    }
    Ok(())
}

fn median_round(mut rounds: Vec<LoadResult>) -> String {
    rounds.sort_by(|a, b| a.per_second().total_cmp(&b.per_second()));
    let failures = rounds.iter().find_map(|r| r.reason.as_ref()).map(|why| format!("; failed: {why}"));
    let Some(r) = rounds.get(rounds.len() / 2) else { return String::new() };
    format!(
        "{:.0}; {:.2?}; {:.2?}{}",
        r.per_second(),
        r.latency(500),
        r.latency(990),
        failures.unwrap_or_default()
    )
}

/// Kills each cluster in turn, and times its restart up to the first linearizable read of the last key.
async fn restarts(keys: u32, etcd: &mut Etcd, ring: &mut Ring) -> Res<()> {
    println!("\n| restart to the first read | etcd | kvnode |\n|---|---|---|");
    let addrs = [etcd.client_addrs(), ring.client_addrs()];
    for range in [0..keys / 10, keys / 10..keys] {
        let mut times = Vec::new();
        for (i, addrs) in addrs.iter().enumerate() {
            preload(&connect(addrs.clone()).await?, range.clone(), put).await?;
            if i == 0 {
                etcd.kill_all()
            } else {
                ring.kill_all()?
            }
            let began = Instant::now();
            if i == 0 {
                etcd.spawn_missing()?
            } else {
                ring.spawn_missing()?
            }
            if !first_read(addrs, &key_text(range.end - 1)).await? {
                return Err("the last key is lost".to_owned());
            }
            times.push(format!("{:.2?}", began.elapsed()));
            connect(addrs.clone()).await?;
        }
        println!("| {} keys | {} |", range.end, times.join(" | "));
    }
    Ok(())
}

/// Writes `mib` of data and overwrites it twice.
fn checkpoints(runtime: &Runtime, mib: u32, ring: &Ring) -> Res<()> {
    let keys = mib * ((1 << 20) / LARGE_VALUE_BYTES);
    let servers = runtime.block_on(connect(ring.client_addrs()))?;
    let mut clients = JoinSet::new();
    for (first, channel) in (0..).zip(servers.channels().to_vec()) {
        let write_all = async move {
            for i in (first..keys).step_by(CLIENTS) {
                large_put(channel.clone(), key_text(i)).await?;
            }
            Ok(())
        };
        clients.spawn_on(write_all, runtime.handle());
    }
    runtime.block_on(clients.join_all()).into_iter().collect::<Res<()>>()?;
    let live = u64::from(mib) << 20;
    let (mut baseline, mut during) = (LoadResult::default(), LoadResult::default());
    let (mut peak, mut overwritten, mut has_shrunk) = (0, 0, false);
    while overwritten < 2 * keys {
        let before = disk_bytes(ring);
        let second = runtime.block_on(load(servers.channels(), keys, Duration::from_secs(1), large_put));
        if let Some(reason) = &second.reason {
            return Err(format!("overwriting: {reason}"));
        }
        let after = disk_bytes(ring);
        (peak, overwritten) = (peak.max(after), overwritten + second.done);
        has_shrunk |= after < before;
        // Checkpoints start at 1.5 times the data, and run at full speed until the first segment is deleted.
        match before {
            _ if has_shrunk => {}
            _ if after < live * 3 / 2 => baseline.merge(second),
            bytes if bytes > live * 7 / 4 => during.merge(second),
            _ => {}
        }
    }
    println!("\n{mib} MiB of data, overwritten twice by {CLIENTS} clients:");
    println!("p99 without checkpoints {:.2?} ({} writes)", baseline.latency(990), baseline.done);
    println!("p99 during checkpoints {:.2?} ({} writes)", during.latency(990), during.done);
    println!("largest data directory {} MiB", peak >> 20);
    Ok(())
}

pub(crate) fn run(settings: Settings) -> Res<()> {
    let (runtime, disk) = (runtime()?, scratch("durability")?);
    if settings.rounds > 0 && settings.seconds > 0 {
        let (etcd, ring, memory) =
            (etcd_cluster(&disk)?, durable_ring(&disk, &[])?, Ring::processes(3).start()?);
        let addrs = [etcd.client_addrs(), ring.client_addrs(), memory.client_addrs()];
        runtime.block_on(throughput(settings, addrs))?;
    }
    if settings.keys >= 10 {
        runtime.block_on(restarts(
            settings.keys,
            &mut etcd_cluster(&disk)?,
            &mut durable_ring(&disk, &[])?,
        ))?;
    }
    if settings.mib > 0 {
        checkpoints(&runtime, settings.mib, &durable_ring(&disk, &[])?)?;
    }
    Ok(())
}
