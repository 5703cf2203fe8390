//! kvnode and etcd on slow links: a join, the latency beside a far server, and the traffic of an idle
//! cluster.

mod cluster;
mod probes;
mod values;

use benches::closed_loop::LoadResult;
use benches::report::rounded;
use clap::{ValueEnum, value_parser};
use cluster::{Cluster, JOINER, System};
use harness::Res;
use harness::binary::{BINARY_VARIABLE, kvnode};
use harness::links::{Link, Links};
use harness::machines::{self, Machine};
use harness::poll::until;
use probes::Call;
use std::os::unix::process::CommandExt;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use values::Values;

/// A join is given up after this many times the time that its data needs on the link, and [`JOIN_MARGIN`].
const JOIN_TIMES_MAX: u32 = 3;
const JOIN_MARGIN: Duration = Duration::from_secs(20);
/// For TCP and the servers to notice that the links have changed.
const ADAPTS_WITHIN: Duration = Duration::from_secs(2);
/// Idle traffic is periodic, so it is measured for this many times as long as latency.
const IDLE_TIMES: u32 = 3;
/// Traffic stays higher for a while after a join, so an idle cluster gets this much more time to settle.
const IDLE_AFTER: Duration = Duration::from_secs(35);
const MONTH: Duration = Duration::from_hours(30 * 24);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    /// A third server joins, while all are behind the link
    Join,
    /// Latency at two servers, while only the third is behind the last link
    Far,
    /// Traffic without clients, while all are behind the last link
    Idle,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The parts to run
    #[arg(long, value_delimiter = ',', default_value = "join,far,idle")]
    only: Vec<Part>,
    /// The systems to measure
    #[arg(long, value_delimiter = ',', default_value = "kvnode,etcd")]
    systems: Vec<System>,
    /// Links, as MBIT[:ROUND_TRIP_MS[:LOSS_PER_MILLE]]
    #[arg(long, value_delimiter = ',', default_value = "100,20:80", value_parser = parse_link)]
    links: Vec<Link>,
    /// The values of the joins
    #[arg(long, value_delimiter = ',', default_value = "small,large,json")]
    values: Vec<Values>,
    /// The data of a join, as the seconds that it needs on the link
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u32).range(1..=600))]
    data_seconds: u32,
    /// Length of a measurement of latency. TCP with BBR nearly stops once in ten seconds, which a shorter one
    /// would blame on the join
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// The time for leaders to move, before the parts far and idle measure
    #[arg(long, default_value_t = 10)]
    settle_seconds: u64,
    /// Give the joining server only idle CPU time, so that it does not take the others', as on a host of its
    /// own
    #[arg(long)]
    idle_joiner: bool,
}

fn parse_link(text: &str) -> Res<Link> {
    let numbers: Vec<u16> = text.split(':').map(str::parse).collect::<Result<_, _>>().unwrap_or_default();
    let [rate_mbit, round_trip_ms, loss_per_mille] =
        [0, 1, 2].map(|at| numbers.get(at).copied().unwrap_or(0));
    if rate_mbit == 0 || loss_per_mille >= 1000 || numbers.len() > 3 {
        return Err("expected a link such as 100, 20:80 or 20:80:10".to_owned());
    }
    Ok(Link { loss_per_mille, ..Link::new(rate_mbit.into(), round_trip_ms.into()) })
}

fn mib(bytes: impl TryInto<u64>) -> f64 {
    let kib = bytes.try_into().ok().and_then(|bytes| u32::try_from(bytes >> 10).ok());
    kib.map_or(f64::INFINITY, |kib| f64::from(kib) / 1024.0)
}

fn latency_ms(calls: &LoadResult, per_mille: usize) -> String {
    rounded(calls.latency(per_mille).as_secs_f64() * 1e3)
}

/// Prints the head of a table, with columns of text and then of numbers.
fn print_head(texts: &[&str], numbers: &[&str]) {
    println!("\n| {} |", [texts, numbers].concat().join(" | "));
    println!("|{}{}", "---|".repeat(texts.len()), "--:|".repeat(numbers.len()));
}

struct Bench<'a> {
    settings: &'a Settings,
    machines: Vec<Machine>,
    runtime: Runtime,
}

impl Bench<'_> {
    fn time(&self) -> Duration {
        Duration::from_secs(self.settings.seconds)
    }

    fn start(&self, system: System) -> Res<Cluster<'_>> {
        let cluster = Cluster::start(system, &self.machines, &self.runtime)?;
        probes::warm_up(&cluster).map(|()| cluster)
    }

    fn joins(&self) -> Res<()> {
        print_head(
            &["link", "values", "system"],
            &[
                "data, MiB",
                "join, s",
                "link used",
                "sent / data",
                "p99 before, ms",
                "p99 during, ms",
                "failed before",
                "failed during",
            ],
        );
        for link in &self.settings.links {
            for values in &self.settings.values {
                self.settings.systems.iter().try_for_each(|system| self.join(*link, *values, *system))?;
            }
        }
        Ok(())
    }

    fn join(&self, link: Link, values: Values, system: System) -> Res<()> {
        let rate_bytes = u64::from(link.bytes_per_ms()) * 1000;
        let count = (rate_bytes * u64::from(self.settings.data_seconds)).div_ceil(values.bytes().into());
        let mut cluster = self.start(system)?;
        let data_mib = mib(cluster.fill(values, u32::try_from(count).map_err(|e| e.to_string())?)?);
        let limit = JOIN_TIMES_MAX * Duration::from_secs_f64(data_mib / mib(rate_bytes)) + JOIN_MARGIN;

        let links = Links::emulate(link, &self.machines, &self.machines)?;
        probes::measure(&mut cluster, Call::Put, ADAPTS_WITHIN)?;
        let before = probes::measure(&mut cluster, Call::Put, self.time())?;
        let (during, outcome) = probes::during(&mut cluster, Call::Put, |cluster| -> Res<_> {
            cluster.join()?;
            if self.settings.idle_joiner {
                cluster.make_joiner_idle()?;
            }
            let began = Instant::now();
            let joined = until("the join", limit, || cluster.has_joined()).inspect_err(|e| eprintln!("{e}"));
            Ok((
                joined.is_ok(),
                began.elapsed().as_secs_f64(),
                mib(links.received_bytes(&self.machines[JOINER])?),
            ))
        })?;
        let (has_joined, seconds, sent_mib) = outcome?;
        println!(
            "| {link} | {} | {} | {data_mib:.0} | {}{seconds:.1} | {:.0} % | {:.2} | {} | {} | {} | {} |",
            values.label(),
            system.label(),
            if has_joined { "" } else { "not done after " },
            100.0 * sent_mib / seconds / mib(rate_bytes),
            sent_mib / data_mib,
            latency_ms(&before, 990),
            latency_ms(&during, 990),
            before.failed,
            during.failed,
        );
        Ok(())
    }

    /// Three servers with few keys, of which these are behind the link.
    fn settled(&self, system: System, link: Link, slow: &[Machine]) -> Res<(Cluster<'_>, Links)> {
        let mut cluster = self.start(system)?;
        let links = Links::emulate(link, &self.machines, slow)?;
        cluster.join()?;
        until("the join", JOIN_TIMES_MAX * JOIN_MARGIN, || cluster.has_joined())?;
        sleep(Duration::from_secs(self.settings.settle_seconds));
        Ok((cluster, links))
    }

    fn far(&self, link: Link) -> Res<()> {
        print_head(
            &["far server", "system", "call"],
            &["p50, ms", "p99, ms", "max, ms", "took a round trip", "failed"],
        );
        for system in &self.settings.systems {
            let (mut cluster, _links) = self.settled(*system, link, &self.machines[JOINER..])?;
            for (name, call) in [("put", Call::Put), ("get", Call::Get)] {
                let calls = probes::measure(&mut cluster, call, self.time())?;
                println!(
                    "| {link} | {} | {name} | {} | {} of {} | {} |",
                    system.label(),
                    [500, 990, 1000].map(|per_mille| latency_ms(&calls, per_mille)).join(" | "),
                    calls.count_from(link.round_trip),
                    calls.done,
                    calls.failed,
                );
            }
        }
        Ok(())
    }

    fn idle(&self, link: Link) -> Res<()> {
        print_head(&["link", "system"], &["three idle servers, KiB/s", "GiB in 30 days"]);
        for system in &self.settings.systems {
            let (_cluster, links) = self.settled(*system, link, &self.machines)?;
            let total =
                || self.machines.iter().map(|machine| links.received_bytes(machine)).sum::<Res<u64>>();
            sleep(IDLE_AFTER);
            let (before, began) = (total()?, Instant::now());
            sleep(IDLE_TIMES * self.time());
            let rate_mib = mib(total()? - before) / began.elapsed().as_secs_f64();
            let figures = [rate_mib * 1024.0, rate_mib * MONTH.as_secs_f64() / 1024.0].map(rounded);
            println!("| {link} | {} | {} |", system.label(), figures.join(" | "));
        }
        Ok(())
    }
}

/// Replaces this process with the same command in a private network.
fn enter_private_network() -> Res<()> {
    machines::network_missing().map_or(Ok(()), Err)?;
    let mut command = machines::in_private_network(&std::env::current_exe().map_err(|e| e.to_string())?);
    let error = command.args(std::env::args_os().skip(1)).env(BINARY_VARIABLE, kvnode()?).exec();
    Err(format!("cannot enter a private network: {error}"))
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    if !machines::is_in_private_network() {
        return enter_private_network();
    }
    if settings.systems.contains(&System::Etcd) {
        benches::installed_etcd::find().map_err(|e| format!("{e}; --systems kvnode leaves etcd out"))?;
    }
    let machines = (11..14).map(Machine::plain).collect::<Res<_>>()?;
    let bench = Bench { settings, machines, runtime: benches::runtime()? };
    let last_link = *settings.links.last().ok_or("--links is empty")?;
    settings.only.iter().try_for_each(|part| match part {
        Part::Join => bench.joins(),
        Part::Far => bench.far(last_link),
        Part::Idle => bench.idle(last_link),
    })
}
