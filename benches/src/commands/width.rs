//! The servers' CPU time for each kind of operation, through each interface and with a small and a large input, beside etcd's or Consul's.
//!
//! One call is in flight, and each row makes a fixed number of them. The servers' idle use is subtracted. So the figures do not depend on
//! the speed of this program. The interfaces of a row take turns in each round, and the table has the medians.

mod clusters;
mod etcd;
mod http;
mod programs;
mod rows;
mod rust;
mod watchers;

use benches::report::{median, rounded};
use benches::runtime;
use clap::value_parser;
use clusters::Clusters;
use harness::Res;
use harness::poll::ensure;
use rows::{Call, Interface, KEYS, ROWS, Row};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The time for the work that servers do after they have answered.
const SETTLING: Duration = Duration::from_millis(120);
/// Starting a program takes far longer than a call, so the command lines make fewer.
const PROGRAM_RUNS_MAX: u32 = 15;
/// The largest input of `--small`.
const SMALL_MAX: usize = 1000;
/// A higher ratio is printed in bold.
const RATIO_MAX: f64 = 2.0;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Only the operations whose names contain one of these texts, separated by commas
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Only these interfaces, separated by commas
    #[arg(long, value_delimiter = ',')]
    through: Vec<Interface>,
    /// Leave out the inputs above 1,000, and load only that many keys instead of 100,000
    #[arg(long)]
    small: bool,
    /// Rounds of each row
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
}

impl Settings {
    fn keys(&self) -> usize {
        if self.small { SMALL_MAX } else { KEYS }
    }

    /// The selected interfaces of a row, each with its peer.
    fn pairs(&self, row: &Row) -> Vec<[Interface; 2]> {
        let is_named = self.only.is_empty() || self.only.iter().any(|part| row.name.contains(part.as_str()));
        let is_chosen = |via: &Interface| is_named && (self.through.is_empty() || self.through.contains(via));
        row.interfaces.iter().copied().filter(is_chosen).map(|via| [via, via.peer(row.operation)]).collect()
    }
}

/// The servers' CPU time for one call, in ms.
async fn measure(clusters: &mut Clusters, via: Interface, call: &Call, mut runs: u32) -> Res<f64> {
    if matches!(via, Interface::CommandLine | Interface::Etcdctl) {
        runs = runs.min(PROGRAM_RUNS_MAX);
    }
    let mut watchers = clusters.prepare(via, call, runs).await?;
    sleep(SETTLING).await;
    let (before, began) = (clusters.servers(via).times()?, Instant::now());
    for run in 0..runs {
        let handled = clusters.call(via, call, run).await?;
        ensure(handled == call.items, || {
            format!("it has handled {handled} items instead of {}", call.items)
        })?;
        watchers.receive(call.events).await?;
    }
    sleep(SETTLING).await;
    Ok(clusters.servers(via).busy_ms_since(&before, began)? / f64::from(runs))
}

/// Prints the lines of one input of a row. Returns how many of them have failed.
async fn print_lines(
    settings: &Settings,
    clusters: &mut Clusters,
    row: &Row,
    (size, runs): (usize, u32),
) -> usize {
    let (pairs, call) = (settings.pairs(row), Call::new(row.operation, size));
    let mut all: BTreeMap<Interface, Res<Vec<f64>>> =
        pairs.iter().flatten().map(|via| (*via, Ok(Vec::new()))).collect();
    for _ in 0..settings.rounds {
        for (via, result) in &mut all {
            let Ok(rounds) = result else { continue };
            match measure(clusters, *via, &call, runs).await {
                Ok(ms) => rounds.push(ms),
                Err(reason) => *result = Err(reason),
            }
        }
    }
    let mut failed = 0;
    for [via, peer] in pairs {
        let figures = match (&all[&via], &all[&peer]) {
            (Ok(own), Ok(other)) => {
                let [own, other] = [own, other].map(|rounds| median(rounds.clone()));
                let mark = if own > RATIO_MAX * other { "**" } else { "" };
                format!(
                    "{} | {} | {} | {mark}{}{mark}",
                    rounded(own),
                    peer.name(),
                    rounded(other),
                    rounded(own / other)
                )
            }
            (Err(reason), _) | (_, Err(reason)) => {
                eprintln!(
                    "{}, {size}, {}: {}",
                    row.name,
                    via.name(),
                    reason.chars().take(500).collect::<String>()
                );
                failed += 1;
                format!("failed | {} | |", peer.name())
            }
        };
        println!("| {} | {size} | {} | {figures} |", row.name, via.name());
    }
    failed
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let used: Vec<Interface> = ROWS.iter().flat_map(|row| settings.pairs(row)).flatten().collect();
    ensure(!used.is_empty(), || "no row matches --only and --through".to_owned())?;
    let processes = clusters::Processes::start(&used)?;
    runtime()?.block_on(async {
        let (mut clusters, mut failed) = (Clusters::load(&processes, &used, settings.keys()).await?, 0);
        println!("CPU time of three durable servers for one call, less their idle use. Values have 110 bytes, and records 50.\n");
        println!("| operation | N | through | kvnode, ms | compared with | ms | ratio |\n|---|--:|---|--:|---|--:|--:|");
        for row in ROWS.iter().filter(|row| !settings.pairs(row).is_empty()) {
            for input in row.inputs.iter().filter(|(size, _)| *size <= settings.keys()) {
                failed += print_lines(settings, &mut clusters, row, *input).await;
            }
        }
        ensure(failed == 0, || format!("{failed} rows have failed"))
    })
}
