//! What a scheduled backup costs a ring of three nodes with a secret: its clients' latency, and its nodes'
//! memory.
//!
//! The destination is created only after the latency without a backup was measured, so the first backup that
//! succeeds has all keys. Values do not compress.

use benches::closed_loop::{LoadResult, repeat};
use benches::key_text;
use benches::keys::Keys;
use benches::metrics::{SETTLE_TIMEOUT, wait_settled};
use client::{Client, Condition, Operation, Value};
use harness::address::loopback;
use harness::binary::empty_scratch;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::s3::S3;
use harness::{Res, Ring, cli};
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const VALUE_BYTES: u32 = 1000;
const BATCH_KEYS: usize = 500;
/// Half of them read, and half write.
const CLIENTS: u64 = 8;
/// The load checks this often whether to stop.
const SLICE: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_mins(2);
const BACKUP_TIMEOUT: Duration = Duration::from_mins(30);

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Size of all values, in MB
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..100_000))]
    megabytes: u32,
    /// The nodes' --max-memory, in MiB
    #[arg(long, default_value_t = 2048)]
    max_memory_mib: u64,
    /// How long to measure without a backup
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Save to SeaweedFS on this machine instead of a directory; needs `weed`
    #[arg(long)]
    s3: bool,
}

fn text(error: impl ToString) -> String {
    error.to_string()
}

fn random_value() -> Value {
    let state = RandomState::new();
    Value::bytes(&(0..VALUE_BYTES / 8).flat_map(|n| state.hash_one(n).to_le_bytes()).collect::<Vec<_>>())
}

async fn preload(kv: &Client, keys: u32) -> Res<()> {
    for first in (0..keys).step_by(BATCH_KEYS) {
        let put = |n| Operation::put(&key_text(n), &random_value(), Condition::Always);
        let batch: Vec<Operation> = (first..keys).take(BATCH_KEYS).map(put).collect();
        kv.batch(&batch).await.map_err(text)?.into_iter().try_for_each(|r| r.map(drop)).map_err(text)?;
    }
    Ok(())
}

async fn call(kv: &Client, key: String, is_write: bool) -> Res<()> {
    if is_write { kv.put(&key, random_value()).await.map(drop) } else { kv.get(&key).await.map(drop) }
        .map_err(text)
}

/// Reads and writes until `is_done`, which is given the time since the start.
fn load(runtime: &Runtime, kv: &Client, keys: u32, is_done: impl Fn(Duration) -> bool) -> Res<LoadResult> {
    let (began, mut sum, mut seeds) = (Instant::now(), LoadResult::default(), 1..);
    while !is_done(began.elapsed()) {
        ensure(began.elapsed() < BACKUP_TIMEOUT, || {
            "no backup has succeeded; see the nodes' logs".to_owned()
        })?;
        let start = |(client, seed): (u64, u64)| {
            let (kv, mut keys) = (kv.clone(), Keys::new(seed, keys));
            runtime.spawn(async move {
                repeat(Instant::now() + SLICE, || call(&kv, keys.draw(), client % 2 == 0)).await
            })
        };
        for client in (0..CLIENTS).zip(&mut seeds).map(start).collect::<Vec<_>>() {
            sum.merge(runtime.block_on(client).map_err(text)?);
        }
    }
    sum.elapsed = began.elapsed();
    sum.reason.take().map_or(Ok(sum), |reason| Err(format!("a call failed: {reason}")))
}

/// Prints a row, and returns the highest peak of a node's resident memory so far.
fn print_row(name: &str, calls: &LoadResult, nodes: &[Node]) -> Res<u64> {
    let peak_mib =
        nodes.iter().try_fold(0, |peak, node| node.peak_resident_mib().map(|mib| mib.max(peak)))?;
    let [median, p99, slowest] = [500, 990, 1000].map(|per_mille| calls.latency(per_mille));
    println!(
        "| {name} | {:.1?} | {:.0} | {median:.2?} | {p99:.2?} | {slowest:.1?} | {peak_mib} MiB |",
        calls.elapsed,
        calls.per_second()
    );
    Ok(peak_mib)
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let (runtime, keys) = (benches::runtime()?, settings.megabytes * (1_000_000 / VALUE_BYTES));
    let (folder, s3) =
        (empty_scratch("scheduled-backup")?, settings.s3.then(|| S3::start(loopback(9))).transpose()?);
    let (directory, secret) =
        (folder.join("saved").to_string_lossy().into_owned(), cli::run(&["secret", "new"])?.stdout);
    let destination = if settings.s3 { "s3://measured" } else { &directory };
    let env: Vec<_> = s3.iter().flat_map(S3::env).chain([("KVNODE_SECRET", secret.as_str())]).collect();
    let kvnode = |args: &[&str]| cli::run_with(args, &env).map(|out| out.stdout);
    let credential = kvnode(&["secret", "credential", "--token", &kvnode(&["secret", "root-token"])?])?;

    let limit = format!("{}MiB", settings.max_memory_mib);
    let flags = [
        "--backup-to",
        destination,
        "--backup-continuous=false",
        "--backup-every",
        "5s",
        "--max-memory",
        &limit,
    ];
    let nodes = Ring::processes_from(12, 3).env(&env).flags(&flags).spawn_nodes()?;
    let client = Client::builder(nodes.iter().map(Node::endpoint)).token(&credential).deadline(TIMEOUT);
    let kv = until("the ring has all its replicas", TIMEOUT, || {
        let kv = runtime.block_on(client.clone().connect()).map_err(text)?;
        let status = runtime.block_on(kv.status()).map_err(text)?;
        ensure(status.tolerated_failures == 1, || status.findings.join("; ")).map(|()| kv)
    })?;
    // The destination is created later, so the ring cannot see that it has nothing to restore.
    kvnode(&["open", "--endpoint", &nodes[0].endpoint()])?;
    wait_settled(&Vec::from_iter(nodes.iter().map(Node::client_addr)), SETTLE_TIMEOUT)?;
    runtime.block_on(preload(&kv, keys))?;

    println!(
        "| {} MB | time | calls/s | median | p99 | slowest | peak of a node |\n|---|---|---|---|---|---|---|",
        settings.megabytes
    );
    let before = load(&runtime, &kv, keys, |elapsed| elapsed.as_secs() >= settings.seconds)?;
    print_row("without a backup", &before, &nodes)?;
    match &s3 {
        Some(s3) => _ = s3.curl("measured", &["-X", "PUT"])?,
        None => std::fs::create_dir(&directory).map_err(text)?,
    }
    until("the backup begins", TIMEOUT, || {
        kvnode(&["backup", "list", destination, "-o", "json"])
            .and_then(|list| ensure(list.contains(".backup"), || list))
    })?;
    let during =
        load(&runtime, &kv, keys, |_| nodes.iter().any(|node| node.log().contains("saved a backup")))?;
    let peak_mib = print_row("during the backup", &during, &nodes)?;
    let ratio = during.latency(990).div_duration_f64(before.latency(990));
    println!(
        "\nThe backup multiplies p99 by {ratio:.2}. The peak is {peak_mib} MiB, with a limit of {limit}."
    );
    drop(nodes);
    std::fs::remove_dir_all(folder).map_err(text)
}
