//! The servers' CPU time for each kind of operation, through each interface and with a small and a large
//! input, beside etcd's or Consul's.
//!
//! One call is in flight, except in the rows that grant or renew many leases. Each row makes a fixed number
//! of calls, and the servers' idle use is subtracted. So the figures do not depend on the speed of this
//! program. The interfaces of a row take turns in each round, and the table has the medians.

mod clusters;
mod etcd;
mod http;
mod leases;
mod locks;
pub(super) mod meter;
mod programs;
mod recovery;
mod rings;
mod rows;
mod rust;
mod watchers;

use benches::report::{median, rounded};
use benches::{installed_etcd, runtime};
use clap::value_parser;
use clusters::Clusters;
use harness::Res;
use harness::poll::ensure;
use meter::Round;
use recovery::Recovery;
use rings::Rings;
use rows::{Call, Interface, KEYS, Operation, ROWS, Row, Stage};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::runtime::Runtime;

/// Starting a program takes far longer than a call, so the command lines make fewer.
const PROGRAM_RUNS_MAX: u32 = 15;
/// A profile has calls for so much CPU time, but at most so many times the calls of a round.
const PROFILE_MS: f64 = 1500.0;
const PROFILE_ROUNDS_MAX: u32 = 100;
/// The largest input of `--small`.
const SMALL_MAX: usize = 1000;
/// A higher ratio is printed in bold.
const RATIO_MAX: f64 = 2.0;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Only the operations whose names contain one of these texts, separated by commas
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Only the features that this release has added
    #[arg(long)]
    new: bool,
    /// Only these interfaces, separated by commas
    #[arg(long, value_delimiter = ',')]
    through: Vec<Interface>,
    /// Leave out the inputs above 1,000, and load only that many keys instead of 100,000
    #[arg(long)]
    small: bool,
    /// Rounds of each row
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Repeat each line under `perf record`, and save a profile of the nodes in this directory. Restarts and
    /// restores get none
    #[arg(long, value_name = "DIR")]
    profile: Option<PathBuf>,
}

impl Settings {
    fn keys(&self) -> usize {
        if self.small { SMALL_MAX } else { KEYS }
    }

    /// The selected interfaces of a row, each with its peer.
    fn pairs(&self, row: &Row) -> Vec<[Interface; 2]> {
        let is_named = self.only.is_empty() || self.only.iter().any(|part| row.name.contains(part.as_str()));
        let is_wanted = is_named && (!self.new || row.stage == Stage::New);
        let is_chosen =
            |via: &Interface| is_wanted && (self.through.is_empty() || self.through.contains(via));
        row.interfaces.iter().copied().filter(is_chosen).map(|via| [via, via.peer(row.operation)]).collect()
    }
}

/// Runs one round, and returns the CPU time for one call in ms.
type Measure<'a> = dyn FnMut(&Row, Interface, &Call, &Round) -> Res<f64> + 'a;

/// The round that records the profile of a line, if a call takes `ms`.
fn profile_round(folder: &Path, line: &str, runs: u32, ms: f64) -> Round {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let file = folder.join(format!("{}.data", Vec::from_iter(words).join("-").to_lowercase()));
    let rounds = (1..PROFILE_ROUNDS_MAX).find(|rounds| f64::from(rounds * runs) * ms >= PROFILE_MS);
    Round { runs: runs * rounds.unwrap_or(PROFILE_ROUNDS_MAX), profile: Some(file) }
}

/// Prints the lines of one input of a row. Returns how many of them have failed.
fn print_lines(
    settings: &Settings,
    measure: &mut Measure<'_>,
    row: &Row,
    (size, runs): (usize, u32),
) -> usize {
    let (pairs, call) = (settings.pairs(row), Call::new(row.operation, size));
    let runs_of = |via: Interface| {
        let is_program = matches!(via, Interface::CommandLine | Interface::Etcdctl);
        // A command's own time is counted in the kernel's ticks, so it needs all runs.
        if is_program && !row.is_of_client { runs.min(PROGRAM_RUNS_MAX) } else { runs }
    };
    let mut all: BTreeMap<Interface, Res<Vec<f64>>> =
        pairs.iter().flatten().map(|via| (*via, Ok(Vec::new()))).collect();
    for _ in 0..settings.rounds {
        for (via, result) in &mut all {
            let Ok(rounds) = result else { continue };
            match measure(row, *via, &call, &Round { runs: runs_of(*via), profile: None }) {
                Ok(ms) => rounds.push(ms),
                Err(reason) => *result = Err(format!("through {}: {reason}", via.name())),
            }
        }
    }
    let has_profile = !row.is_of_client && !matches!(row.operation, Operation::Restart | Operation::Restore);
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
        if has_profile && let (Some(folder), Ok(rounds)) = (&settings.profile, &all[&via]) {
            let line = format!("{} {size} {via:?}", row.name);
            let round = profile_round(folder, &line, runs_of(via), median(rounds.clone()));
            if let Err(reason) = measure(row, via, &call, &round) {
                eprintln!("the profile of {line}: {reason}");
                failed += 1;
            }
        }
    }
    failed
}

/// Prints the selected rows of a stage. Returns how many lines have failed.
fn print_stage(settings: &Settings, stage: Stage, measure: &mut Measure<'_>) -> usize {
    let mut failed = 0;
    for row in ROWS.iter().filter(|row| row.stage == stage && !settings.pairs(row).is_empty()) {
        for input in row.inputs.iter().filter(|(size, _)| *size <= settings.keys()) {
            failed += print_lines(settings, measure, row, *input);
        }
    }
    failed
}

fn print_header() {
    println!(
        "CPU time of three durable servers for one call, less their idle use. Values have 110 bytes, and records 50."
    );
    println!("A backup, a restart and a restore include the idle use and the commands.\n");
    println!(
        "| operation | N | through | kvnode, ms | compared with | ms | ratio |\n|---|--:|---|--:|---|--:|--:|"
    );
}

fn print_shared(settings: &Settings, stage: Stage, runtime: &Runtime) -> Res<usize> {
    let rows = ROWS.iter().filter(|row| row.stage == stage);
    let used: Vec<Interface> = rows.flat_map(|row| settings.pairs(row)).flatten().collect();
    if used.is_empty() {
        return Ok(0);
    }
    let processes = clusters::Processes::start(&used)?;
    let mut clusters = runtime.block_on(Clusters::load(&processes, &used, settings.keys()))?;
    Ok(print_stage(settings, stage, &mut |row, via, call, round| {
        runtime.block_on(clusters.measure(via, call, round, row.is_of_client))
    }))
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let has_rows = ROWS.iter().any(|row| !settings.pairs(row).is_empty());
    ensure(has_rows, || "no row matches --only, --new and --through".to_owned())?;
    if let Some(folder) = &settings.profile {
        std::fs::create_dir_all(folder).map_err(|e| format!("{}: {e}", folder.display()))?;
    }
    // It prints its version, which must not be inside the table.
    installed_etcd::find()?;
    print_header();
    let runtime = runtime()?;
    let mut failed = print_shared(settings, Stage::Shared, &runtime)?;
    failed += print_shared(settings, Stage::New, &runtime)?;

    let mut recovery = Recovery::default();
    failed += print_stage(settings, Stage::Recovery, &mut |_, via, call, round| {
        recovery.measure(via, call.operation, call.items, round)
    });
    drop(recovery);

    let mut rings = Rings::default();
    failed += print_stage(settings, Stage::Rings, &mut |_, via, call, round| {
        runtime.block_on(rings.measure(via, call, round))
    });
    ensure(failed == 0, || format!("{failed} rows have failed"))
}
