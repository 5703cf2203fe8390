//! Checks that an overloaded node still answers its peers in time.
//!
//! All clients use one node of three. 64 clients saturate the CPUs; then ten and a hundred times as many follow.
//! The run fails if any node suspects another.

use benches::closed_loop::{self, BenchWorkload, LoadShape, Servers, preload};
use harness::poll::ensure;
use harness::process::Node;
use harness::{Res, Ring, http};
use std::time::Duration;

const FULL: LoadShape = LoadShape { clients: 64, connections: 64, keys: 10_000 };
const ROUND: Duration = Duration::from_secs(4);

/// The total number of times that any node has suspected another.
fn suspicions(nodes: &[Node]) -> Res<u64> {
    let suspicions_at = |node: &Node| {
        let (_, page) = http::get(node.client_addr(), "/metrics")?;
        let count = |event: &str| {
            let name = format!("kvnode_member_events_total{{event=\"{event}\"}} ");
            page.lines().find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok())
        };
        count("up").ok_or("the member event metrics are missing")?;
        Ok(count("suspected").unwrap_or(0))
    };
    nodes.iter().map(suspicions_at).sum()
}

async fn overload(nodes: &[Node]) -> Res<()> {
    let servers = Servers::connect(vec![nodes[0].client_addr()], FULL.connections, None).await?;
    preload(FULL.keys, FULL, &servers).await?;
    let initial = suspicions(nodes)?;
    let mut previous = initial;
    println!(
        "| | clients | operations per second | p99 | failed calls | suspicions |\n|---|---|---|---|---|---|"
    );
    for work in [
        BenchWorkload::Write,
        BenchWorkload::Read,
        BenchWorkload::JsonWrite,
        BenchWorkload::JsonRead,
        BenchWorkload::Batch,
    ] {
        for clients in [1, 10, 100].map(|times| times * FULL.clients) {
            let outcome = closed_loop::run(work, LoadShape { clients, ..FULL }, &servers, ROUND).await;
            let before = std::mem::replace(&mut previous, suspicions(nodes)?);
            let (rate, p99) = (outcome.per_second() * f64::from(work.operations()), outcome.latency(990));
            println!(
                "| {work:?} | {clients} | {rate:.0} | {p99:.1?} | {} | {} |",
                outcome.failed,
                previous - before
            );
            if let Some(reason) = outcome.reason {
                eprintln!("one of the failures: {reason}");
            }
        }
    }
    ensure(previous == initial, || "a node was suspected for being busy".to_owned())
}

pub(crate) fn run() -> Res<()> {
    let nodes = Ring::processes(3).start_nodes()?;
    nodes.iter().try_for_each(Node::wait_fully_replicated)?;
    benches::runtime()?.block_on(overload(&nodes))
}
