//! The simulator's command line: runs seeds, and prints totals and a replay command for each failure.

use sim::report::Totals;
use sim::settings::{autoscaler, deltas, swarm};
use sim::{Profile, Scenario, Settings, SimOutcome, Storage, liveness, mutation, run_nodes};
use std::cell::RefCell;
use std::io::Write;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const USAGE: &str = "kvnode-sim: deterministic cluster simulation with fault injection and consistency checks

  --seeds N          number of seeds to run (100)
  --from S           the first seed (1)
  --seed S           run a single seed
  --trace            print every event; requires --seed
  --digests          print a hash of each run's transcript, to check that a change preserves behaviour
  --profile NAME     steady, messages, churn, crash, swarm or all (all)
  --nodes N          initial nodes, 1 to 30 (5; grow-shrink grows to 9; random in a swarm or with disks); the autoscaler's maximum
  --ops N            client operations per run (400)
  --scenario NAME    load, hot, grow-shrink, transactions, commits, collections, consul-locks, key-spaces, autoscaler, deltas, listings or salvage (load)
  --storage NAME     memory, durable or upgrade (memory; random with commits, autoscaler, deltas and listings); not with grow-shrink and salvage
  --liveness         after the safety phase, hold lasting faults beside a healthy core that must keep serving
  --rounds N         rounds of lasting faults; implies --liveness (4)
  --resources        model frames, memory and CPU time, and overload the ring with large and expensive requests
  --watchers         add watchers of the plain keys, whose copies must converge
  --consumers        add consumers of every change, whose events must be the applied writes; the profiles all and swarm
                     have them in every fifth seed
  --break NAME       mutation testing: violate a rule, by default in runs that detect it; see --break list
  --harsh            more frequent faults and shorter failure detection timeouts
  --replicas N       replication factor (random)
  --threads N        seeds to run in parallel (2)
  --failures N       stop after N failed runs (5)";

struct Options {
    seeds: u64,
    from: u64,
    is_traced: bool,
    prints_digests: bool,
    profile: Option<Profile>,
    nodes: Option<u8>,
    ops: usize,
    scenario: Scenario,
    storage: Option<Storage>,
    is_harsh: bool,
    liveness_rounds: u32,
    has_resources: bool,
    has_watchers: bool,
    adds_consumers: bool,
    broken: Option<&'static mutation::Mutation>,
    replicas: Option<u8>,
    threads: usize,
    failures_max: u64,
}

fn parse(args: impl Iterator<Item = String>) -> Result<Options, String> {
    let mut o = Options {
        seeds: 100,
        from: 1,
        is_traced: false,
        prints_digests: false,
        profile: None,
        nodes: None,
        ops: 400,
        scenario: Scenario::Load,
        storage: None,
        is_harsh: false,
        liveness_rounds: 0,
        has_resources: false,
        has_watchers: false,
        adds_consumers: false,
        broken: None,
        replicas: None,
        threads: 2,
        failures_max: 5,
    };
    let mut args = args;
    while let Some(flag) = args.next() {
        if flag == "--help" || flag == "-h" {
            return Err(USAGE.to_owned());
        }
        if set_switch(&mut o, &flag) {
            continue;
        }
        let value = args.next().ok_or_else(|| format!("{flag} needs a value, or is unknown\n\n{USAGE}"))?;
        let number = || value.parse::<u64>().map_err(|_| format!("{flag} {value}: not a number"));
        let size = || usize::try_from(number()?).map_err(|_| format!("{flag} {value}: too large"));
        match flag.as_str() {
            "--seeds" => o.seeds = number()?,
            "--from" => o.from = number()?,
            "--seed" => (o.from, o.seeds) = (number()?, 1),
            "--replicas" => {
                let r = u8::try_from(number()?).ok().filter(|r| [1, 3, 4, 5, 7].contains(r));
                o.replicas = Some(r.ok_or("--replicas: 1, 3, 4, 5 or 7")?);
            }
            "--break" => {
                let rule = mutation::find(&value)
                    .ok_or_else(|| format!("no rule {value}; the rules are:\n{}", rules()))?;
                o.broken = Some(rule);
            }
            "--rounds" => {
                let rounds = u32::try_from(number()?).ok().filter(|r| (1..=20).contains(r));
                o.liveness_rounds = rounds.ok_or("--rounds: 1 to 20")?;
            }
            "--ops" => o.ops = size()?,
            "--threads" => o.threads = size()?.clamp(1, 64),
            "--failures" => o.failures_max = number()?.max(1),
            "--nodes" => {
                let n = u8::try_from(number()?).ok().filter(|n| (1..=autoscaler::NODES_MAX).contains(n));
                o.nodes = Some(n.ok_or("--nodes: 1 to 30")?);
            }
            "--profile" => {
                let p = Profile::NAMES.iter().find(|n| n.0 == value);
                o.profile = Some(p.ok_or_else(|| format!("no profile {value}"))?.1);
            }
            "--storage" => {
                let s = Storage::NAMES.iter().find(|n| n.0 == value);
                o.storage = Some(s.ok_or("--storage: memory, durable or upgrade")?.1);
            }
            "--scenario" => {
                o.scenario = match value.as_str() {
                    "load" => Scenario::Load,
                    "hot" => Scenario::Hot,
                    "grow-shrink" => Scenario::GrowShrink,
                    "salvage" => Scenario::Salvage,
                    "transactions" => Scenario::Transactions,
                    "commits" => Scenario::Commits,
                    "collections" => Scenario::Collections,
                    "consul-locks" => Scenario::ConsulLocks,
                    "key-spaces" => Scenario::KeySpaces,
                    "autoscaler" => Scenario::Autoscaler,
                    "deltas" => Scenario::Deltas,
                    "listings" => Scenario::Listings,
                    other => return Err(format!("no scenario {other}")),
                }
            }
            other => return Err(format!("unknown flag {other}\n\n{USAGE}")),
        }
    }
    complete(o)
}

/// Applies a flag that takes no value. Returns false if it is another.
fn set_switch(o: &mut Options, flag: &str) -> bool {
    match flag {
        "--trace" => o.is_traced = true,
        "--digests" => o.prints_digests = true,
        "--harsh" => o.is_harsh = true,
        "--resources" => o.has_resources = true,
        "--consumers" => o.adds_consumers = true,
        "--watchers" => o.has_watchers = true,
        "--liveness" if o.liveness_rounds == 0 => o.liveness_rounds = liveness::ROUNDS_DEFAULT,
        "--liveness" => {}
        _ => return false,
    }
    true
}

/// Fills in what a mutation implies, and rejects options that exclude each other.
fn complete(mut o: Options) -> Result<Options, String> {
    if let Some(rule) = o.broken {
        o.profile = o.profile.or(Some(rule.profile));
        o.replicas = o.replicas.or(rule.replicas);
        o.is_harsh |= rule.is_harsh;
        o.has_resources |= rule.mode == mutation::Mode::Resources;
        if rule.mode == mutation::Mode::Liveness {
            set_switch(&mut o, "--liveness");
        }
        if o.scenario == Scenario::Load {
            o.scenario = rule.scenario;
        }
        o.storage = o.storage.or(Some(rule.storage));
    }
    if o.storage.is_some_and(|s| s != Storage::Memory)
        && matches!(o.scenario, Scenario::GrowShrink | Scenario::Salvage)
    {
        return Err("the scenarios grow-shrink and salvage need --storage memory".to_owned());
    }
    if o.scenario == Scenario::Commits && (o.has_watchers || o.has_resources || o.is_harsh) {
        return Err("the scenario commits excludes --watchers, --resources and --harsh".to_owned());
    }
    let has_other_clients = o.has_watchers || o.has_resources || o.liveness_rounds > 0;
    if o.scenario == Scenario::Listings && has_other_clients {
        return Err("the scenario listings excludes --watchers, --resources and --liveness".to_owned());
    }
    if o.scenario == Scenario::Deltas && (has_other_clients || o.storage == Some(Storage::Upgrade)) {
        return Err(
            "the scenario deltas excludes --watchers, --resources, --liveness and upgrades".to_owned()
        );
    }
    let has_extras = o.is_harsh || o.has_resources || o.liveness_rounds > 0 || o.replicas.is_some();
    if o.scenario == Scenario::Autoscaler && (has_extras || o.storage == Some(Storage::Upgrade)) {
        return Err(
            "the scenario autoscaler excludes --harsh, --resources, --liveness, --replicas and upgrades"
                .to_owned(),
        );
    }
    if o.is_harsh && (o.liveness_rounds > 0 || o.has_resources) {
        return Err(
            "--harsh makes nodes suspect healthy ones, so it excludes --liveness and --resources".to_owned()
        );
    }
    Ok(o)
}

/// Lists the mutations, one per line.
fn rules() -> String {
    mutation::RULES.iter().map(|r| format!("  {:20} {}\n", r.name, r.description)).collect()
}

thread_local! {
    /// The replay command of this thread's current run.
    static CURRENT_RUN: RefCell<String> = const { RefCell::new(String::new()) };
}

/// A run that takes this long may be livelocked: a node loops without simulated time advancing.
const SLOW_RUN_THRESHOLD: Duration = Duration::from_mins(2);

/// The runs in progress, with their start times.
#[derive(Default)]
struct Running(Mutex<Vec<(String, Instant)>>);

impl Running {
    // Wall-clock time is used only for reporting and never reaches a run.
    #[allow(clippy::disallowed_methods, reason = "wall-clock time is only reported")]
    fn insert(&self, command: &str) {
        if let Ok(mut all) = self.0.lock() {
            all.push((command.to_owned(), Instant::now()));
        }
    }

    fn remove(&self, command: &str) {
        if let Ok(mut all) = self.0.lock() {
            all.retain(|r| r.0 != command);
        }
    }

    /// The watchdog: reports each slow run once. Runs until the process exits.
    fn watch(&self) {
        let mut reported: Vec<String> = Vec::new();
        loop {
            std::thread::sleep(Duration::from_secs(5));
            let Ok(all) = self.0.lock() else { return };
            reported.retain(|t| all.iter().any(|r| r.0 == *t));
            for (command, began) in all.iter().filter(|r| r.1.elapsed() >= SLOW_RUN_THRESHOLD) {
                if !reported.contains(command) {
                    eprintln!("still running after {} s\n  {command}", began.elapsed().as_secs());
                    reported.push(command.clone());
                }
            }
        }
    }
}

/// The settings of one run. What the options leave open follows from the scenario and the seed.
fn settings(options: &Options, seed: u64) -> Settings {
    let scenario = options.scenario;
    let is_scaling = scenario == Scenario::Autoscaler;
    let profile = options.profile.unwrap_or(if is_scaling {
        autoscaler::profile(seed)
    } else if matches!(scenario, Scenario::GrowShrink | Scenario::Salvage) {
        Profile::Steady
    } else if scenario == Scenario::Deltas {
        deltas::profile(seed)
    } else {
        Profile::All
    });
    let storage = options.storage.unwrap_or(if is_scaling {
        autoscaler::storage(seed)
    } else if matches!(scenario, Scenario::Commits | Scenario::Listings) {
        sim::settings::commits::storage(seed)
    } else if scenario == Scenario::Deltas {
        deltas::storage(seed)
    } else {
        Storage::Memory
    });
    let nodes = options.nodes.unwrap_or_else(|| match profile {
        _ if is_scaling => autoscaler::nodes(seed),
        _ if scenario == Scenario::GrowShrink => 9,
        _ if matches!(scenario, Scenario::Commits | Scenario::Deltas | Scenario::Listings) => {
            sim::settings::commits::nodes(seed)
        }
        Profile::Swarm => swarm::nodes(seed),
        _ if storage != Storage::Memory => sim::settings::plan::nodes(seed),
        Profile::Steady | Profile::Messages | Profile::Churn | Profile::Crash | Profile::All => 5,
    });
    let s = Settings::draw(seed, profile, scenario, nodes, options.ops);
    let s = s.with_replicas(options.replicas).with_harshness(options.is_harsh).with_storage(storage);
    let s = s.with_resources(options.has_resources).with_liveness(options.liveness_rounds);
    Settings {
        mutation: options.broken,
        has_watchers: options.has_watchers || s.has_watchers,
        adds_consumers: options.adds_consumers,
        ..s
    }
}

fn main() -> ExitCode {
    let options = match parse(std::env::args().skip(1)) {
        Ok(o) => o,
        Err(text) => {
            eprintln!("{text}");
            return ExitCode::from(2);
        }
    };
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        eprintln!("a run panicked\n  {}", CURRENT_RUN.with_borrow(Clone::clone));
        default_hook(info);
    }));
    // Wall-clock time is used only for reporting and never reaches a run.
    #[allow(clippy::disallowed_methods, reason = "wall-clock time is only reported")]
    let began = Instant::now();
    let running = Arc::new(Running::default());
    let watched = Arc::clone(&running);
    #[allow(clippy::disallowed_methods, reason = "the watchdog thread is outside the simulation")]
    std::thread::spawn(move || watched.watch());
    let totals = Mutex::new(Totals::default());
    let next = AtomicU64::new(options.from);
    let end = options.from.saturating_add(options.seeds);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= end {
                return;
            }
            let settings = settings(&options, seed);
            let command = settings.replay_command();
            CURRENT_RUN.set(command.clone());
            running.insert(&command);
            let outcome = run_nodes(&settings, options.is_traced && options.seeds == 1);
            running.remove(&command);
            let Ok(mut totals) = totals.lock() else { return };
            totals.add(&outcome);
            if options.prints_digests {
                let SimOutcome { digest, events, ops, transactions, .. } = &outcome;
                print_line(format_args!("digest {seed} {digest:016x} {events} {ops:?} {transactions:?}"));
            }
            print_failure(&outcome);
            if totals.failed() >= options.failures_max {
                next.store(end, Ordering::Relaxed);
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..options.threads {
            scope.spawn(work);
        }
    });
    let Ok(totals) = totals.into_inner() else { return ExitCode::FAILURE };
    print_line(format_args!("{totals}\nwall time: {} s", began.elapsed().as_secs()));
    if totals.failed() > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Prints a line, ignoring a closed pipe.
fn print_line(text: std::fmt::Arguments<'_>) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

fn print_failure(outcome: &SimOutcome) {
    if let Some(v) = &outcome.violation {
        print_line(format_args!(
            "seed {} failed: {v}\n  {}",
            outcome.settings.seed,
            outcome.settings.replay_command()
        ));
    }
}
