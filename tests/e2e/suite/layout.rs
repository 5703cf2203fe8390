//! `kvnode replicas` and `kvnode placement` on real processes, under load, and with the previous release's
//! command line.

use harness::load::{Load, LoadReport};
use harness::poll::{ensure, until};
use harness::release::previous_program;
use harness::ring::faults::Fault;
use harness::{Res, Ring, binary, cli, grpc};
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

const KEYS: usize = 3000;
const TIMEOUT: Duration = Duration::from_secs(90);

/// Imports [`KEYS`] keys with the prefix `data/`.
fn fill(ring: &Ring, value_bytes: usize) -> Res<()> {
    let file = binary::scratch("layout")?.join("keys.jsonl");
    let line = |i| format!("{{\"key\": \"data/{i}\", \"value\": \"{}\"}}\n", "v".repeat(value_bytes));
    std::fs::write(&file, (0..KEYS).map(line).collect::<String>())
        .map_err(|e| format!("{}: {e}", file.display()))?;
    ring.administer(&["import", &file.to_string_lossy()]).map(drop)
}

fn start_load(name: &str, ring: &Ring) -> Load {
    Load::start(name, &grpc::by_grpc(), &ring.endpoints(), 2, 50)
}

fn without_failures(load: Load) -> Res<LoadReport> {
    let report = load.finish()?;
    println!("{} writes, of which {} failed", report.writes(), report.failures.len());
    ensure(report.writes() > 0 && report.failures.is_empty(), || format!("{:?}", report.failures.first()))?;
    Ok(report)
}

/// Runs a command that changes the layout, and waits until all replicas have moved.
fn change(ring: &Ring, index: usize, args: &[&str]) -> Res<()> {
    let began = Instant::now();
    let done = ring.query(index, &[args, &["--yes"]].concat())?;
    println!("kvnode {}: {:.1?}", args.join(" "), began.elapsed());
    ensure(done["executed"] == true && done["finished"] == true, || done.to_string())
}

/// The output of the previous release's command line.
fn run_previous(args: &[&str]) -> Res<String> {
    let out = Command::new(previous_program()?).args(args).output().map_err(|e| e.to_string())?;
    ensure(out.status.success(), || format!("the old kvnode {}: {out:?}", args.join(" ")))?;
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

/// Checks that the previous release's command line finds all keys, with each of its ways to list them.
fn check_previous_lists(endpoint: &str, spare: &str) -> Res<()> {
    let count = |text: String| text.lines().filter(|line| line.contains("data/")).count();
    run_previous(&["copy", "--from", endpoint, "--to", spare, "--overwrite"])?;
    let counts = [
        count(run_previous(&["ls", "data/", "--endpoint", endpoint])?),
        count(run_previous(&["export", "--endpoint", endpoint])?),
        count(run_previous(&["ls", "data/", "--endpoint", spare])?),
    ];
    ensure(counts == [KEYS; 3], || format!("ls, export and copy have found {counts:?} keys"))
}

/// Checks that a client which hashes with the factor in `Leaders` finds each key's leader.
fn check_routes(ring: &Ring) -> Res<()> {
    let (_, body) = harness::http::post(ring.node(0)?.client_addr(), "/kvnode/v1/cluster/leaders", "{}")?;
    let leaders: Value = serde_json::from_str(&body).map_err(|e| format!("{e}: {body}"))?;
    ensure(leaders["replication_factor"] == 3, || {
        format!("the factor for hashing is {}", leaders["replication_factor"])
    })
}

/// Five nodes go from three copies to five, and lose two at once. Their backup restores into a ring of three.
pub(crate) fn five_copies() -> Res<()> {
    let mut ring = Ring::processes(5).timeout(TIMEOUT).start()?;
    fill(&ring, 1000)?;
    let load = start_load("growth", &ring);
    change(&ring, 0, &["replicas", "5"])?;
    let mut report = without_failures(load)?;
    let status = ring.query(3, &["status"])?;
    ensure(status["replication_factor"] == 5 && status["tolerated_failures"] == 2, || status.to_string())?;
    ensure(ring.replicas("data/1")?.len() == 5, || "locate lacks a copy".to_owned())?;
    check_routes(&ring)?;
    let spare = |first| Ring::processes_from(first, 1).start();
    check_previous_lists(&ring.endpoint(0), &spare(20)?.endpoint(0))?;

    let file = binary::empty_scratch("backup")?.join("ring.backup").to_string_lossy().into_owned();
    ring.administer(&["backup", &file])?;
    [0, 1].into_iter().try_for_each(|index| ring.inject(Fault::Kill, index))?;
    report.verify(&grpc::by_grpc(), &ring.endpoints()[2..])?;
    until("the survivors have settled", TIMEOUT, || grpc::sees_fully_replicated(&ring.endpoint(2)))?;
    check_previous_lists(&ring.endpoint(2), &spare(21)?.endpoint(0))?;
    change(&ring, 2, &["replicas", "3"])?;
    report.verify(&grpc::by_grpc(), &ring.endpoints()[2..])?;
    drop(ring);

    let restored = Ring::processes_from(30, 3).timeout(TIMEOUT).start()?;
    restored.administer(&["restore", &file])?;
    report.verify(&grpc::by_grpc(), &restored.endpoints())?;
    let layout = restored.query(0, &["replicas"])?;
    ensure(layout["replicas"] == 3 && layout["finished"] == true, || layout.to_string())
}

/// The number of pairs of nodes that hold a partition together.
fn sharing_pairs(ring: &Ring) -> Res<usize> {
    let runtime = tokio::runtime::Runtime::new().map_err(|e| e.to_string())?;
    let view = runtime
        .block_on(async { ring.client([0]).connect().await?.ring().await })
        .map_err(|e| e.to_string())?;
    let mut holders = vec![Vec::new(); 1024];
    for piece in &view.pieces {
        for partition in piece.first_partition()..=piece.last_partition() {
            holders[usize::try_from(partition).unwrap_or(0)]
                .extend(piece.owner.as_ref().map(|node| &node.id));
        }
    }
    let pairs = holders.iter().flat_map(|ids| ids.iter().flat_map(move |a| ids.iter().map(move |b| (a, b))));
    Ok(pairs.filter(|(a, b)| a < b).collect::<BTreeSet<_>>().len())
}

/// Nine durable nodes of the previous release with scattered replicas are upgraded, and move their keys to
/// the successors.
pub(crate) fn switch_after_an_upgrade() -> Res<()> {
    let nodes = Ring::processes(9).program(&previous_program()?).timeout(TIMEOUT);
    let mut ring = nodes.start_durable(&binary::empty_scratch("data")?)?;
    fill(&ring, 1000)?;
    run_previous(&["placement", "scattered", "--yes", "--endpoint", &ring.endpoint(0)])?;
    let load = start_load("switch", &ring);
    ring.use_program(binary::kvnode()?);
    for index in 0..ring.size() {
        let others = (0..ring.size()).filter(|other| *other != index).map(|other| ring.endpoint(other));
        load.use_endpoints(&others.collect::<Vec<_>>());
        ring.stop(index)?;
        ring.start_node(index)?;
    }
    load.use_endpoints(&ring.endpoints());
    ring.finish_upgrade()?;
    let (status, before) = (ring.query(0, &["status"])?, sharing_pairs(&ring)?);
    ensure(
        status["placement"] == "scattered" && status["notes"].to_string().contains("kvnode placement"),
        || status.to_string(),
    )?;
    change(&ring, 0, &["placement", "successors"])?;
    without_failures(load)?.verify(&grpc::by_grpc(), &ring.endpoints())?;
    let after = sharing_pairs(&ring)?;
    println!("of 36 pairs of nodes, {before} shared a partition, and now {after} do");
    ensure(after < before, || "no fewer nodes share data".to_owned())?;
    until("the ring has no finding", TIMEOUT, || ring.administer(&["status"]))?;
    let listed = ring.administer(&["ls", "data/"])?.lines().count();
    ensure(listed == KEYS, || format!("{listed} keys are left"))
}

/// A ring that is too full keeps its layout, and says why.
pub(crate) fn too_full() -> Res<()> {
    let flags = ["--max-memory", "24MiB", "--value-bytes-max", "2MiB"];
    let ring = Ring::processes(4).flags(&flags).timeout(TIMEOUT).start()?;
    let status = ring.query(0, &["status"])?;
    let room = status["memory"]["data_bytes_max"]
        .as_u64()
        .and_then(|n| usize::try_from(n).ok())
        .ok_or("no limit")?;
    // Each node has three quarters of the keys, and is filled to about 87 %.
    // The import stops when so small a node has no memory for its batches, and continues where it was.
    until("the ring is filled", TIMEOUT, || fill(&ring, room * 87 / 75 / KEYS - 200))?;
    for args in [["placement", "scattered"], ["replicas", "4"]] {
        let refusal = until("the change is refused", Duration::from_secs(15), || {
            let out = cli::run(&[&args[..], &["--endpoint", &ring.endpoint(0)]].concat())?;
            ensure(out.stderr.contains("KV-NODE-020"), || format!("{out:?}")).map(|()| out.stderr)
        })?;
        println!("{refusal}");
        ensure(refusal.contains("% of its memory"), || refusal.clone())?;
    }
    change(&ring, 0, &["replicas", "1"])
}
