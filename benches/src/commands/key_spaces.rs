//! Many etcd key spaces on one durable ring: how they spread when it grows, and what they cost beside an etcd cluster for each.

use benches::closed_loop::{LoadResult, Servers, gather};
use benches::etcd_calls::{first_read, preload};
use benches::keys::Keys;
use benches::report::rounded;
use benches::usage::{ThreadTimes, resident_bytes};
use benches::{etcd_cluster, etcd_load, key_text, runtime};
use clap::value_parser;
use client::Client;
use harness::address::loopback;
use harness::binary::scratch;
use harness::process::Node;
use harness::{Res, Ring, http};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// The port of the first key space's listener.
const FIRST_PORT: u16 = 20_000;
/// About 1 MiB with the store's overhead.
const KEYS: u32 = 4000;
/// Each tenant makes 50 calls a second, of which every fifth is a put.
const CALL_INTERVAL: Duration = Duration::from_millis(20);
/// Long enough for the monitors of unused key spaces to end.
const IDLE_AFTER: Duration = Duration::from_secs(22);
const IDLE_TIME: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Number of key spaces
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u16).range(1..=1000))]
    key_spaces: u16,
    /// How long the ring may balance itself under load, at each size
    #[arg(long, default_value_t = 90)]
    settle_seconds: u64,
}

/// Connects to a key space or an etcd cluster, and writes its keys.
async fn fill(addrs: Vec<SocketAddr>) -> Res<Servers> {
    first_read(&addrs, "probe").await?;
    preload(&Servers::connect(addrs.clone(), 8, None).await?, 0..KEYS, etcd_load::put).await?;
    Servers::connect(addrs, 3, None).await
}

fn to_f64(count: u64) -> f64 {
    count.to_string().parse().unwrap_or(f64::NAN)
}

/// The resident MiB of idle servers, and the percentage of one core that they use.
async fn idle_cost(pids: &[u32]) -> Res<[f64; 2]> {
    let before = ThreadTimes::read(pids)?;
    sleep(IDLE_TIME).await;
    let used: Duration = ThreadTimes::read(pids)?.since(&before).sum();
    Ok([to_f64(resident_bytes(pids)? >> 20), 100.0 * used.div_duration_f64(IDLE_TIME)])
}

/// Prints the ring's idle cost, and that of as many etcd clusters as it has key spaces, from a measurement of one.
async fn compare_idle(ring: &Ring, tenants: &[Servers]) -> Res<()> {
    let members = etcd_cluster(&scratch("key-spaces")?)?;
    let etcd = fill(members.client_addrs()).await?;
    let (count, mut watches) = (to_f64(tenants.len().try_into().unwrap_or(u64::MAX)), Vec::new());
    sleep(IDLE_AFTER).await;
    println!("| idle | resident memory, MiB | CPU, % of a core |\n|---|--:|--:|");
    for state in ["", ", a watch at each server"] {
        let (ring_pids, etcd_pids) = (ring.pids(), members.pids());
        let (own, theirs) = tokio::try_join!(idle_cost(&ring_pids), idle_cost(&etcd_pids))?;
        println!("| kvnode, 3 nodes{state} | {} |", own.map(rounded).join(" | "));
        println!("| etcd, 3 members{state} | {} |", theirs.map(rounded).join(" | "));
        println!("| the same times {count} | {} |", theirs.map(|one| rounded(one * count)).join(" | "));
        for servers in tenants.iter().chain([&etcd]).filter(|_| state.is_empty()) {
            watches.push(etcd_load::watch_resources(servers, (0..3).map(key_text)).await?);
        }
    }
    Ok(())
}

/// One tenant's load, until `is_done` is set.
async fn paced_load(number: u64, servers: Servers, is_done: Arc<AtomicBool>) -> LoadResult {
    let (mut result, mut keys, mut ticks) =
        (LoadResult::default(), Keys::new(number, KEYS), interval(CALL_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for (turn, channel) in servers.channels().iter().cycle().enumerate() {
        ticks.tick().await;
        if is_done.load(Ordering::Relaxed) {
            break;
        } else if turn % 5 == 0 {
            result.record(etcd_load::write(channel.clone(), keys.draw())).await;
        } else {
            result.record(etcd_load::read(channel.clone(), keys.draw())).await;
        }
    }
    result
}

fn data_bytes(node: &Node) -> Res<f64> {
    let (_, metrics) = http::get(node.client_addr(), "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix("kvnode_memory_bytes ")?.parse().ok());
    value.ok_or_else(|| format!("{} reports no kvnode_memory_bytes", node.ip()))
}

/// The fullest node's data as a share of all key spaces' data, and the busiest leader's share of all operations. Both are shares,
/// because history grows during the run.
async fn busiest_node(ring: &Ring) -> Res<[f64; 2]> {
    let sizes = block_in_place(|| ring.nodes().map(data_bytes).collect::<Res<Vec<f64>>>())?;
    let client =
        Client::builder(ring.nodes().map(Node::endpoint)).connect().await.map_err(|e| e.to_string())?;
    let mut led = BTreeMap::<String, f64>::new();
    for collection in client.list_collections().await.map_err(|e| e.to_string())?.collections {
        *led.entry(collection.leader_id).or_default() += to_f64(collection.operations_per_second);
    }
    let largest_share = |all: Vec<f64>| all.iter().copied().fold(0.0, f64::max) / all.iter().sum::<f64>();
    let shares = [3.0 * largest_share(sizes), largest_share(led.into_values().collect())];
    println!("| {} | {} |", ring.size(), shares.map(|share| rounded(100.0 * share)).join(" | "));
    Ok(shares)
}

async fn measure(settings: &Settings, ring: &mut Ring) -> Res<()> {
    let mut tenants = Vec::new();
    for port in FIRST_PORT..FIRST_PORT + settings.key_spaces {
        tenants.push(fill(ring.nodes().map(|node| SocketAddr::from((node.ip(), port))).collect()).await?);
    }
    compare_idle(ring, &tenants).await?;

    let (is_done, began, mut clients) = (Arc::new(AtomicBool::new(false)), Instant::now(), JoinSet::new());
    for (number, servers) in (1..).zip(tenants) {
        clients.spawn(paced_load(number, servers, Arc::clone(&is_done)));
    }
    println!(
        "\n| nodes | data on the fullest node, % of all | operations led by the busiest, % |\n|---|--:|--:|"
    );
    sleep(Duration::from_secs(settings.settle_seconds)).await;
    let before = busiest_node(ring).await?;
    (53..59).try_for_each(|last| ring.add(loopback(last)))?;
    sleep(Duration::from_secs(settings.settle_seconds)).await;
    block_in_place(|| ring.wait_healthy())?;
    let after = busiest_node(ring).await?;
    is_done.store(true, Ordering::Relaxed);
    println!("| divided by | {:.2} | {:.2} |", before[0] / after[0], before[1] / after[1]);
    let load = gather(clients, began).await;
    let [p99, slowest] = [990, 1000].map(|per_mille| load.latency(per_mille));
    println!(
        "\n{} calls succeeded and {} failed. The p99 was {p99:.0?}, and the slowest took {slowest:.0?}.",
        load.done, load.failed
    );
    load.reason.map_or(Ok(()), |reason| Err(format!("a call failed: {reason}")))
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let listener = |number| format!("{{ip}}:{}=tenant-{number}", FIRST_PORT + number);
    let listeners = (0..settings.key_spaces).map(listener).collect::<Vec<_>>().join(",");
    let mut ring = Ring::processes_from(50, 3)
        .env(&[("KVNODE_ETCD_LISTEN", &listeners)])
        .start_durable(&scratch("key-spaces")?)?;
    runtime()?.block_on(measure(settings, &mut ring))
}
