//! Counts the instructions and allocations that three memory-only nodes need for an operation, and compares
//! them with `costs.csv`.
//!
//! The counts do not depend on the machine's load, because the nodes' clocks stand still (`counted_ring`),
//! and the calls arrive in fixed groups (`workload`), each in one write (`relay`).

mod counted_ring;
mod relay;
mod workload;

use benches::closed_loop::Servers;
use benches::costs::{Cost, GROWTH_PERCENT_MAX, baseline};
use counted_ring::{CountedRing, TIMEOUT};
use harness::Res;
use harness::binary::{empty_scratch, workspace};
use harness::poll::{ensure, until};
use std::fs;
use std::path::Path;
use workload::CountedOperation;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Write the counts to benches/costs.csv instead of comparing them with it
    #[arg(long)]
    update: bool,
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let (file, profiles) = (workspace().join("benches/costs.csv"), empty_scratch("costs")?);
    let costs = measure(&profiles)?;
    if settings.update {
        fs::write(&file, baseline(&costs)).map_err(|e| format!("cannot write {}: {e}", file.display()))?;
    }
    let text = fs::read_to_string(&file).map_err(|e| format!("cannot read {}: {e}", file.display()))?;
    let mut grown = Vec::new();
    println!("| | instructions | change | allocations | change |\n|---|--:|--:|--:|--:|");
    for (name, cost) in costs {
        let before = Cost::from_baseline(&text, name)?;
        let [instructions, allocations] = cost.growth_percent(before);
        println!(
            "| {name} | {:.0} | {instructions:+.1} % | {:.2} | {allocations:+.1} % |",
            cost.instructions, cost.allocations
        );
        if !cost.is_within(before) {
            grown.push(name);
        }
    }
    println!("\ncallgrind_annotate reads the profiles in {}.", profiles.display());
    ensure(grown.is_empty(), || {
        format!(
            "costs have grown by {GROWTH_PERCENT_MAX} % or more: {}; if that is intended, run 'UPDATE_EXPECT=1 .ci/full costs'",
            grown.join(", ")
        )
    })
}

fn measure(profiles: &Path) -> Res<Vec<(&'static str, Cost)>> {
    let mut ring = CountedRing::start(profiles)?;
    // On one thread, all calls of a group are queued before their connection is written.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| format!("cannot make a runtime: {e}"))?;
    let relays = ring.client_addrs().into_iter().map(|node| runtime.block_on(relay::start(node)));
    let addrs = relays.collect::<Result<Vec<_>, _>>().map_err(|e| format!("cannot start a relay: {e}"))?;
    let servers = runtime.block_on(Servers::connect(addrs.clone(), addrs.len(), None))?;
    until("the bank is open", TIMEOUT, || runtime.block_on(workload::open_bank(servers.channels())))?;
    ring.freeze()?;
    runtime.block_on(workload::prepare(servers.channels()))?;
    ring.start_counting()?;
    let count = |operation: CountedOperation| {
        let cost = ring.count(operation.name(), || runtime.block_on(operation.run(servers.channels())))?;
        Ok((operation.name(), cost))
    };
    CountedOperation::ALL.into_iter().map(count).collect()
}
