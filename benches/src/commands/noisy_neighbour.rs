//! A quiet tenant's latency while another tenant saturates the servers: on a durable ring with a key space for each, and on an etcd
//! cluster that both share.

use benches::closed_loop::{LoadResult, LoadShape, Servers};
use benches::etcd_calls::preload;
use benches::etcd_load::{self, EtcdWorkload};
use benches::report::{median, rounded};
use benches::usage::CpuClock;
use benches::{etcd_cluster, runtime};
use clap::value_parser;
use harness::binary::{kvnode, scratch};
use harness::{Res, Ring};
use std::net::SocketAddr;
use std::path::PathBuf;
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
    /// Length of each noise in a round
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Rounds, each with new servers; the table has their medians
    #[arg(long, default_value_t = 4, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The noisy tenant's calls in flight
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u16).range(1..))]
    clients: u16,
    /// The connections that they share
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u16).range(1..))]
    connections: u16,
    /// Compare with this build of kvnode instead of etcd. Both rings are loaded at once, so that they share the machine's noise
    #[arg(long, value_name = "PROGRAM")]
    baseline: Option<PathBuf>,
}

/// One of the two systems.
struct Side {
    noisy: Servers,
    quiet: Vec<SocketAddr>,
    pids: Vec<u32>,
}

impl Side {
    async fn of_ring(ring: &Ring, shape: LoadShape) -> Res<Side> {
        let at = |port| ring.nodes().map(|node| SocketAddr::from((node.ip(), port))).collect::<Vec<_>>();
        Ok(Side {
            noisy: etcd_load::fill(at(NOISY_PORT), shape).await?,
            quiet: at(QUIET_PORT),
            pids: ring.pids(),
        })
    }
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

/// The noisy tenant's calls per second and their CPU time in µs, the quiet tenant's median and p99 latency in ms, and its failed calls.
type Measurement = [f64; 5];

async fn measure(work: EtcdWorkload, shape: LoadShape, side: &Side, time: Duration) -> Res<Measurement> {
    let (addrs, clock) = (side.quiet.clone(), CpuClock::new()?);
    let before = clock.cpu_time(&side.pids)?;
    let quiet = tokio::task::spawn_blocking(move || quiet_tenant(addrs, time));
    let noise = etcd_load::run(work, shape, &side.noisy, time + 2 * MARGIN).await;
    let cpu_us =
        clock.cpu_time(&side.pids)?.saturating_sub(before).as_secs_f64() * 1e6 / f64::from(noise.done);
    if let Some(reason) = &noise.reason {
        eprintln!("{} calls of the noisy tenant failed, for example: {reason}", noise.failed);
    }
    let quiet = quiet.await.map_err(|e| e.to_string())??;
    let [p50_ms, p99_ms] = [500, 990].map(|per_mille| quiet.latency(per_mille).as_secs_f64() * 1e3);
    Ok([noise.per_second(), cpu_us, p50_ms, p99_ms, f64::from(quiet.failed)])
}

/// Measures each noise at both systems.
async fn measure_all(settings: &Settings, shape: LoadShape, sides: [Side; 2]) -> Res<Vec<[Measurement; 2]>> {
    let mut pairs = Vec::new();
    for (_, work) in NOISES {
        // Each noise finds small values, whatever the one before has written.
        for side in &sides {
            preload(&side.noisy, 0..shape.keys, etcd_load::put).await?;
        }
        let [first, second] =
            sides.each_ref().map(|side| measure(work, shape, side, Duration::from_secs(settings.seconds)));
        pairs.push(if settings.baseline.is_some() {
            tokio::try_join!(first, second)?.into()
        } else {
            [first.await?, second.await?]
        });
    }
    Ok(pairs)
}

/// Each round starts new servers, because a ring's results depend on where the tenants' leaders happen to be.
fn round(settings: &Settings, number: u32) -> Res<Vec<[Measurement; 2]>> {
    let (data, listeners) =
        (scratch("noisy-neighbour")?, format!("{{ip}}:{NOISY_PORT}=noisy,{{ip}}:{QUIET_PORT}=quiet"));
    let shape = LoadShape {
        clients: settings.clients.into(),
        connections: settings.connections.into(),
        keys: 10_000,
    };
    let (env, runtime) = ([("KVNODE_ETCD_LISTEN", listeners.as_str())], runtime()?);
    let mut rings = Vec::new();
    let mut start = |first_octet, program| {
        let ring = Ring::processes_from(first_octet, 3).program(program).env(&env).start_durable(&data)?;
        runtime.block_on(Side::of_ring(rings.push_mut(ring), shape))
    };
    let Some(baseline) = settings.baseline.as_deref() else {
        let (own, etcd) = (start(12, kvnode()?)?, etcd_cluster(&data)?);
        let noisy = runtime.block_on(etcd_load::fill(etcd.client_addrs(), shape))?;
        let other = Side { noisy, quiet: etcd.client_addrs(), pids: etcd.pids() };
        return runtime.block_on(measure_all(settings, shape, [own, other]));
    };
    // The builds take turns at going first, so that the order favours neither.
    let (programs, own) = ([kvnode()?, baseline], usize::from(!number.is_multiple_of(2)));
    let sides = [start(12, programs[own])?, start(15, programs[1 - own])?];
    let pairs = runtime.block_on(measure_all(settings, shape, sides))?;
    Ok(pairs.iter().map(|pair| [pair[own], pair[1 - own]]).collect())
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let mut rounds = Vec::new();
    for number in 0..settings.rounds {
        eprintln!("round {number}: {:.2?}", rounds.push_mut(round(settings, number)?));
    }
    println!(
        "| noise | system | noisy calls/s | CPU per call, µs | quiet p50, ms | quiet p99, ms | failed quiet calls |"
    );
    println!("|---|---|--:|--:|--:|--:|--:|");
    let systems = ["kvnode", if settings.baseline.is_some() { "baseline" } else { "etcd" }];
    for (noise, (label, _)) in NOISES.iter().enumerate() {
        let pairs = || rounds.iter().map(|round| round[noise]);
        for (side, system) in systems.iter().enumerate() {
            let column = |column: usize| pairs().map(move |pair| pair[side][column]);
            let medians = [0, 1, 2, 3].map(|number| rounded(median(column(number).collect())));
            println!("| {label} | {system} | {} | {} |", medians.join(" | "), column(4).sum::<f64>());
        }
        let ratio = |column: usize| median(pairs().map(|[own, other]| own[column] / other[column]).collect());
        let ratios = [0, 1, 2, 3].map(|column| format!("{:.2}", ratio(column)));
        println!("| {label} | median ratio | {} | |", ratios.join(" | "));
    }
    Ok(())
}
