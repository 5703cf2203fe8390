//! A quiet tenant's latency while another tenant saturates the servers: on a durable ring with a key space for each, and on an etcd
//! cluster that both share.

use benches::closed_loop::{LoadResult, LoadShape, Servers};
use benches::etcd_calls::preload;
use benches::etcd_load::{self, EtcdWorkload};
use benches::report::{median, rounded};
use benches::{durable_ring, etcd_cluster, runtime};
use clap::value_parser;
use harness::binary::scratch;
use harness::{Etcd, Res, Ring};
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const NOISY_PORT: u16 = 2381;
const QUIET_PORT: u16 = 2382;
/// The quiet tenant's pause between two calls.
const PAUSE: Duration = Duration::from_millis(2);
/// The noise begins this long before the quiet tenant's latency is measured, and ends this long after.
const MARGIN: Duration = Duration::from_millis(500);

const NOISES: [(&str, EtcdWorkload); 4] = [
    ("puts", EtcdWorkload::Put),
    ("transactions of 2 KiB", EtcdWorkload::ObjectUpdate),
    ("ranges of a hundred keys", EtcdWorkload::RangeHundred),
    ("transactions of a hundred puts", EtcdWorkload::BatchPut),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of a round
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds of each kind of noise; the table has their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The noisy tenant's calls in flight
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// The connections that they share
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
}

/// Writes and reads a key in turn, at one server after the other. It has its own thread, so that the noisy clients do not delay it.
fn quiet_tenant(addrs: Vec<SocketAddr>, time: Duration) -> Res<LoadResult> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|e| e.to_string())?;
    runtime.block_on(async {
        let servers = Servers::connect(addrs, 3, None).await?;
        let (mut result, mut measured_from) = (LoadResult::default(), None);
        let began = Instant::now();
        for (turn, channel) in servers.channels().iter().cycle().enumerate() {
            if measured_from.is_none() && began.elapsed() >= MARGIN {
                (result, measured_from) = (LoadResult::default(), Some(Instant::now()));
            } else if measured_from.is_some_and(|from| from.elapsed() >= time) {
                break;
            }
            let (channel, key) = (channel.clone(), "quiet".to_owned());
            let call = async {
                if turn % 2 == 0 {
                    etcd_load::write(channel, key).await
                } else {
                    etcd_load::read(channel, key).await
                }
            };
            result.record(call).await;
            sleep(PAUSE).await;
        }
        Ok(result)
    })
}

/// The noisy tenant's calls per second, the quiet tenant's median and p99 latency in ms, and its failed calls.
async fn round(
    work: EtcdWorkload,
    shape: LoadShape,
    noisy: &Servers,
    quiet: &[SocketAddr],
    time: Duration,
) -> Res<[f64; 4]> {
    let addrs = quiet.to_vec();
    let quiet = tokio::task::spawn_blocking(move || quiet_tenant(addrs, time));
    let noise = etcd_load::run(work, shape, noisy, time + 2 * MARGIN).await;
    if let Some(reason) = &noise.reason {
        eprintln!("{} calls of the noisy tenant failed, for example: {reason}", noise.failed);
    }
    let quiet = quiet.await.map_err(|e| e.to_string())??;
    let [p50_ms, p99_ms] = [500, 990].map(|per_mille| quiet.latency(per_mille).as_secs_f64() * 1e3);
    Ok([noise.per_second(), p50_ms, p99_ms, f64::from(quiet.failed)])
}

async fn compare(settings: &Settings, ring: &Ring, members: &Etcd) -> Res<()> {
    let shape = LoadShape {
        clients: settings.clients.into(),
        connections: settings.connections.into(),
        keys: 10_000,
    };
    let at = |port| ring.nodes().map(|node| SocketAddr::from((node.ip(), port))).collect::<Vec<_>>();
    let sides = [
        ("kvnode", etcd_load::fill(at(NOISY_PORT), shape).await?, at(QUIET_PORT)),
        ("etcd", etcd_load::fill(members.client_addrs(), shape).await?, members.client_addrs()),
    ];
    println!(
        "| noise | system | noisy calls/s | quiet p50, ms | quiet p99, ms | failed quiet calls |\n|---|---|--:|--:|--:|--:|"
    );
    for (label, work) in NOISES {
        let mut rounds = [Vec::new(), Vec::new()];
        for _ in 0..settings.rounds {
            for ((_, noisy, quiet), rounds) in sides.iter().zip(&mut rounds) {
                // Each noise finds small values, whatever the one before has written.
                preload(noisy, 0..shape.keys, etcd_load::put).await?;
                rounds.push(round(work, shape, noisy, quiet, Duration::from_secs(settings.seconds)).await?);
            }
        }
        for ((system, ..), rounds) in sides.iter().zip(&rounds) {
            let medians =
                [0, 1, 2].map(|column| rounded(median(rounds.iter().map(|round| round[column]).collect())));
            println!(
                "| {label} | {system} | {} | {} |",
                medians.join(" | "),
                rounds.iter().map(|round| round[3]).sum::<f64>()
            );
        }
    }
    Ok(())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let (data, listeners) =
        (scratch("noisy-neighbour")?, format!("{{ip}}:{NOISY_PORT}=noisy,{{ip}}:{QUIET_PORT}=quiet"));
    let ring = durable_ring(&data, &[("KVNODE_ETCD_LISTEN", &listeners)])?;
    runtime()?.block_on(compare(settings, &ring, &etcd_cluster(&data)?))
}
