//! Balance and shedding with real processes.

use crate::deployment::SETTLES_WITHIN;
use harness::address::loopback;
use harness::poll::{ensure, until};
use harness::process::Node;
use harness::{Res, Ring, binary, cli, grpc};
use std::thread::sleep;
use std::time::Duration;

const REPLICAS: u64 = 3 * 1024;

/// Waits until the ring has exactly its replicas, evenly spread, and no longer changes. Returns each node's
/// count.
fn settled(nodes: &[Node]) -> Res<Vec<u64>> {
    let mut before = Vec::new();
    until("the ring is balanced", SETTLES_WITHIN, || {
        sleep(Duration::from_millis(500));
        let mut counts = Vec::new();
        for node in nodes {
            grpc::sees_members(&node.endpoint(), nodes.len())?;
            ensure(metric(node, "kvnode_partitions_misplaced")? == 0, || "replicas are moving".to_owned())?;
            counts.push(u64::from(grpc::status(&node.endpoint())?.pieces));
        }
        let is_stable = std::mem::replace(&mut before, counts.clone()) == counts;
        let is_balanced = counts.iter().all(|n| *n > 0 && n * count_of(nodes) * 10 <= REPLICAS * 11);
        ensure(is_stable && is_balanced && counts.iter().sum::<u64>() == REPLICAS, || format!("{counts:?}"))?;
        Ok(counts)
    })
}

fn count_of(nodes: &[Node]) -> u64 {
    nodes.len().try_into().unwrap_or(u64::MAX)
}

fn metric(node: &Node, name: &str) -> Res<u64> {
    let (_, page) = harness::http::get(node.client_addr(), "/metrics")?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
    value.ok_or_else(|| format!("{} has no metric {name}", node.ip()))
}

fn snapshots_received(nodes: &[Node]) -> Res<u64> {
    nodes.iter().map(|node| metric(node, "kvnode_snapshots_received_total")).sum()
}

/// Starts with eight nodes; one joins, three leave, and one joins.
pub(crate) fn joins_and_leaves() -> Res<()> {
    let mut nodes = Ring::processes(8).start_nodes()?;
    cli::put(&nodes[0].endpoint(), "greeting", "hello")?;
    let mut counts = settled(&nodes)?;
    let (mut moved, mut least) = (0, 0);
    for (last, leaver) in (20..).zip([None, Some(4), Some(1), Some(6), None]) {
        let leaving = leaver.map(|at| (nodes.remove(at), counts[at]));
        let before = snapshots_received(&nodes)?;
        match leaving {
            Some((node, held)) => {
                cli::json(&["leave", "--timeout", "1m", "--endpoint", &node.endpoint()])?;
                counts = settled(&nodes)?;
                least += held;
            }
            None => {
                nodes.push(Ring::single(loopback(last)).join(&[nodes[0].ip()])?);
                counts = settled(&nodes)?;
                least += counts[counts.len() - 1];
            }
        }
        moved += snapshots_received(&nodes)? - before;
        println!("replicas: {counts:?}; {moved} moved so far, and at least {least} had to");
    }
    ensure(moved <= 3 * least, || format!("{moved} replicas were moved, and only {least} had to"))?;
    let read = cli::get(&nodes[1].endpoint(), "greeting")?;
    ensure(read == "hello", || format!("the key is {read:?}"))
}

/// Grows twenty collections evenly on three nodes of 12 MiB and three of 24 MiB, until a write is refused.
pub(crate) fn large_collections() -> Res<()> {
    // A small maximum value keeps the memory that is reserved for requests small.
    let ring = |limit| Ring::processes(6).flags(&["--max-memory", limit, "--value-bytes-max", "100KiB"]);
    let start = |(index, limit)| ring(limit).spawn_node(index);
    let mut nodes =
        (0..6).zip(["12MiB", "24MiB"].into_iter().cycle()).map(start).collect::<Res<Vec<Node>>>()?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    nodes.iter().try_for_each(|node| node.wait_members(6, SETTLES_WITHIN))?;
    let file = binary::scratch("values")?.join("80k");
    std::fs::write(&file, vec![b'v'; 80_000]).map_err(|e| format!("{}: {e}", file.display()))?;
    let (file, endpoint) = (file.to_string_lossy(), nodes[0].endpoint());
    let mut writes = 0_u64;
    loop {
        let (key, collection) = (format!("key-{writes}"), format!("collection-{}", writes % 20));
        let out =
            cli::run(&["put", &key, "--collection", &collection, "--file", &file, "--endpoint", &endpoint])?;
        if out.code != Some(0) {
            ensure(out.stderr.contains("memory"), || format!("write {writes} failed: {out:?}"))?;
            break;
        }
        writes += 1;
        ensure(writes < 1000, || "80 MB fit into 36 MiB".to_owned())?;
        sleep(Duration::from_millis(40));
    }
    let percent = writes * 80_000 * 3 * 100 / (3 * (12 + 24) * (1 << 20));
    let moves: usize = nodes.iter().map(|node| node.log().matches("short of memory").count()).sum();
    println!("{writes} values fill {percent} % of all memory limits, after {moves} moves");
    ensure(percent >= 70, || format!("a write was refused at {percent} %"))
}
