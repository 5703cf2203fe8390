//! What one leader for many partitions could make worse, compared with another build: the busiest thread,
//! larger rings, large writes, memory and the loss of a node.
//!
//! All rings are durable, and this build's Rust client drives them. The two builds take turns in short
//! rounds.

use super::transactions::bank::{BankApi, Teller};
use super::transactions::library;
use benches::closed_loop::{self, BenchWorkload, LoadResult, LoadShape, Servers, gather, repeat};
use benches::keys::Keys;
use benches::metrics::{self, Metrics, SETTLE_TIMEOUT};
use benches::report::{Figures, measure, median, rounded};
use benches::usage::{megabytes, resident_bytes};
use benches::{key_text, random_bytes, routed, runtime, value};
use clap::{ValueEnum, value_parser};
use client::{Client, Value};
use harness::binary::{kvnode, scratch};
use harness::ring::faults::Fault;
use harness::{Res, Ring};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, block_in_place};

const SHAPE: LoadShape = LoadShape { clients: 256, connections: 3, keys: 10_000 };
/// The small writes beside a large one must not queue behind each other.
const FEW: LoadShape = LoadShape { clients: 8, ..SHAPE };
const ACCOUNTS: u32 = 1000;
const LARGE_BYTES: usize = 8 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The build of kvnode to compare with
    #[arg(long, value_name = "PROGRAM")]
    baseline: PathBuf,
    /// Parts to run, separated by commas
    #[arg(long, value_delimiter = ',', default_value = "threads,large,sizes,failure")]
    only: Vec<Part>,
    /// Length of a round
    #[arg(long, default_value_t = 1200, value_parser = value_parser!(u64).range(100..))]
    milliseconds: u64,
    /// Rounds of each workload; the table has their medians
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The sizes of the larger rings
    #[arg(long, value_delimiter = ',', default_value = "5,12", value_parser = value_parser!(u8).range(3..=40))]
    nodes: Vec<u8>,
    /// How long a node is down, under load, before the writes are measured
    #[arg(long, default_value_t = 60)]
    down_seconds: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The busiest thread's CPU time for a write, a read and a transfer, and then the memory
    Threads,
    /// The latency of small writes beside writes of 8 MiB
    Large,
    /// Transfers in larger rings
    Sizes,
    /// The time to fail over from the busiest leader, and the writes without it
    Failure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Load {
    Routed(BenchWorkload),
    Transfer { in_one_call: bool },
    BesideLargeWrites,
}

const WRITES: Load = Load::Routed(BenchWorkload::Write);
const TRANSFERS: [(&str, Load); 2] = [
    ("transfers: read, then commit", Load::Transfer { in_one_call: false }),
    ("transfers in one call", Load::Transfer { in_one_call: true }),
];

/// The ring of one build.
struct Side {
    ring: Ring,
    client: Client,
    teller: Teller,
}

impl Side {
    async fn start(program: &Path, first_host: u8, size: u8) -> Res<Side> {
        let plan = Ring::processes_from(first_host, size.into()).program(program).timeout(SETTLE_TIMEOUT);
        let ring = metrics::settled(block_in_place(|| plan.start_durable(&scratch("regressions")?))?)?;
        let servers = Servers::connect(ring.client_addrs(), SHAPE.connections, None).await?;
        closed_loop::preload(SHAPE.keys, SHAPE, &servers).await?;
        let teller = Teller::new(BankApi::Commit, servers.channels()[0].clone(), "bank");
        teller.write_all(ACCOUNTS, 100, 0).await.map_err(|status| status.to_string())?;
        let client = ring.client(0..ring.size()).connect().await.map_err(|e| e.to_string())?;
        Ok(Side { ring, client, teller })
    }

    async fn transfer(&self, in_one_call: bool, time: Duration) -> LoadResult {
        let (began, mut clients) = (Instant::now(), JoinSet::new());
        for _ in 0..SHAPE.clients {
            let (client, teller) = (self.client.clone(), self.teller.clone());
            let mut random = Keys::new(rand::random::<u64>() | 1, ACCOUNTS);
            clients.spawn(async move {
                let (client, teller) = (&client, &teller);
                let next = move || {
                    let from = random.below(ACCOUNTS);
                    let postings = [(from, -1), ((from + 1 + random.below(ACCOUNTS - 1)) % ACCOUNTS, 1)];
                    async move {
                        if in_one_call {
                            library::add(client, teller, postings).await
                        } else {
                            library::read_then_commit(client, teller, postings).await.map(drop)
                        }
                    }
                };
                repeat(began + time, next).await
            });
        }
        gather(clients, began).await
    }

    /// Returns the result of the small writes, unless a large one has failed.
    async fn write_beside_large(&self, time: Duration) -> LoadResult {
        // A client of its own keeps the large values off the connections of the small ones.
        let other = match self.ring.client(0..self.ring.size()).connect().await {
            Ok(other) => other,
            Err(error) => return LoadResult::failed_to_start(error.to_string()),
        };
        let (other, value) = (&other, &Value::bytes(&random_bytes(LARGE_BYTES)));
        let large = repeat(Instant::now() + time, || async move {
            let key = format!("large-{}", rand::random_range(0..8));
            other.put(&key, value.clone()).await.map(drop).map_err(|e| e.to_string())
        });
        let (large, small) = tokio::join!(large, routed::run(BenchWorkload::Write, FEW, &self.client, time));
        large.reason.map_or(small, LoadResult::failed_to_start)
    }

    async fn run(&self, load: Load, time: Duration) -> LoadResult {
        match load {
            Load::Routed(work) => routed::run(work, SHAPE, &self.client, time).await,
            Load::Transfer { in_one_call } => self.transfer(in_one_call, time).await,
            Load::BesideLargeWrites => self.write_beside_large(time).await,
        }
    }

    /// Kills the node that leads the most partitions. Returns the milliseconds until a key of each hundred is
    /// written.
    async fn fail_over(&mut self) -> Res<f64> {
        let led = |addr| block_in_place(|| Metrics::scrape(addr))?.sum("kvnode_partitions_led");
        let counts: Vec<f64> = self.ring.client_addrs().into_iter().map(led).collect::<Res<_>>()?;
        let busiest = (0..counts.len()).max_by(|a, b| counts[*a].total_cmp(&counts[*b])).unwrap_or(0);
        // A write that was sent to the killed node would have an unknown outcome.
        let survivor = self.ring.client([(busiest + 1) % counts.len()]).route_to_leader(false);
        let client = survivor.connect().await.map_err(|e| e.to_string())?;
        let write_all = async || {
            let mut writes = JoinSet::new();
            for key in (0..SHAPE.keys).step_by(100).map(key_text) {
                let client = client.clone();
                writes.spawn(async move { client.put(&key, value()).await.map(drop) });
            }
            writes.join_all().await.into_iter().collect::<Result<(), _>>().map_err(|e| e.to_string())
        };
        write_all().await?;
        let began = Instant::now();
        block_in_place(|| self.ring.inject(Fault::Kill, busiest))?;
        write_all().await?;
        Ok(began.elapsed().as_secs_f64() * 1e3)
    }
}

fn print_row(name: &str, [own, other]: [Vec<f64>; 2]) {
    let ratio = median(own.iter().zip(&other).map(|(own, other)| own / other).collect());
    println!("| {name} | {} | {} | {ratio:.2} |", rounded(median(own)), rounded(median(other)));
}

/// A figure's name, and how to take it from a round.
type Column = (&'static str, fn(&Figures) -> f64);
const RATE: Column = ("a second", |f| f.per_second);

impl Settings {
    async fn start(&self, size: u8) -> Res<[Side; 2]> {
        Ok([Side::start(kvnode()?, 12, size).await?, Side::start(&self.baseline, 62, size).await?])
    }

    async fn compare(&self, sides: &[Side; 2], (name, load): (&str, Load), columns: &[Column]) -> Res<()> {
        let (time, mut rounds) = (Duration::from_millis(self.milliseconds), [Vec::new(), Vec::new()]);
        for round in 0..self.rounds {
            for index in if round.is_multiple_of(2) { [0, 1] } else { [1, 0] } {
                let side = &sides[index];
                let figures =
                    measure(&side.ring.pids(), 1, time, async |time| side.run(load, time).await).await;
                rounds[index].push(figures.map_err(|e| format!("{name}: {e}"))?);
            }
        }
        for (figure, of) in columns {
            print_row(
                &format!("{name}; {figure}"),
                rounds.each_ref().map(|all| all.iter().map(of).collect()),
            );
        }
        Ok(())
    }

    async fn threads(&self) -> Res<()> {
        let sides = self.start(3).await?;
        let columns: [Column; 3] =
            [RATE, ("CPU, µs", |f| f.cpu_us), ("busiest thread, µs", |f| f.busiest_thread_us)];
        for row in
            [("writes", WRITES), ("reads", Load::Routed(BenchWorkload::Read))].into_iter().chain(TRANSFERS)
        {
            self.compare(&sides, row, &columns).await?;
        }
        let [own, other] = sides.each_ref().map(|side| resident_bytes(&side.ring.pids()).map(megabytes));
        print_row("memory of the three nodes afterwards, MB", [vec![own?], vec![other?]]);
        Ok(())
    }

    async fn failure(&self) -> Res<()> {
        let (mut sides, mut times_ms) = (self.start(3).await?, [Vec::new(), Vec::new()]);
        for round in 0..self.rounds {
            for (side, times_ms) in sides.iter_mut().zip(&mut times_ms) {
                if round > 0 {
                    block_in_place(|| side.ring.start_missing())?;
                    metrics::wait_settled(&side.ring.client_addrs(), SETTLE_TIMEOUT)?;
                }
                times_ms.push(side.fail_over().await?);
            }
        }
        print_row("time to fail over, ms", times_ms);
        let time = Duration::from_secs(self.down_seconds);
        tokio::join!(sides[0].run(WRITES, time), sides[1].run(WRITES, time));
        self.compare(&sides, ("writes while a node is down", WRITES), &[RATE]).await
    }

    async fn run(&self, part: Part) -> Res<()> {
        match part {
            Part::Threads => self.threads().await,
            Part::Large => {
                let row = ("small writes beside writes of 8 MiB", Load::BesideLargeWrites);
                self.compare(&self.start(3).await?, row, &[("p99, ms", |f| f.p99_ms)]).await
            }
            Part::Sizes => {
                for &size in &self.nodes {
                    let sides = self.start(size).await?;
                    for (name, load) in TRANSFERS {
                        self.compare(&sides, (&format!("{size} nodes, {name}"), load), &[RATE]).await?;
                    }
                }
                Ok(())
            }
            Part::Failure => self.failure().await,
        }
    }
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let runtime = runtime()?;
    println!("| figure | kvnode | baseline | ratio |\n|---|--:|--:|--:|");
    settings.only.iter().try_for_each(|part| runtime.block_on(settings.run(*part)))
}
