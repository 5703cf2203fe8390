//! Ages a durable ring of three nodes with churn through all protocols, and fails unless its use of resources
//! levels off.
//!
//! The last node is restarted again and again. The others run throughout, so that their leaks add up. The
//! clients keep a fixed rate and no wall time is judged, so the machine may be busy with other work.

pub(super) mod clients;
mod etcd;
pub(super) mod gateway;
mod native;
mod others;
mod samples;

use benches::dns_query;
use benches::erlang_rpc::COOKIE;
use clients::Clients;
use harness::binary::scratch;
use harness::ring::NODES;
use harness::ring::builder::Builder;
use harness::ring::faults::Fault;
use harness::{Res, Ring};
use samples::Samples;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// A period has one restart, and then its samples. Each quarter of the run has the same restarts.
const PERIODS: u32 = 16;
const SAMPLES_PER_PERIOD: u32 = 12;
const RESTARTED: usize = NODES - 1;
const RECOVERS_WITHIN: Duration = Duration::from_mins(3);
/// History is limited so that it stops growing within the first minutes.
const FLAGS: [&str; 6] = ["--max-memory", "1GiB", "--history-retention", "2m", "--history-bytes-max", "4MiB"];
/// A partition keeps some memory from its first session, TTL or collection on. With all 1024, that would grow
/// throughout the run. Only a build with the feature `test-hooks` reads this variable.
const FEWER_PARTITIONS: (&str, &str) = ("WIRE_TEST_PARTITIONS", "64");

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// Length of the run. The write-ahead log needs about 20 minutes for its cycles, so a shorter run can
    /// fail
    #[arg(long, default_value_t = 45, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    minutes: u64,
}

/// A ring that serves all workloads of [`Clients`].
pub(super) fn ring_of_all_protocols() -> Builder {
    Ring::processes(NODES)
        .flags(&FLAGS)
        .flags(&["--operation-deadline", &format!("{}s", gateway::DEADLINE.as_secs())])
        .env(&[("KVNODE_DNS_LISTEN", &format!("{{ip}}:{}", dns_query::PORT)), ("KVNODE_DNS_ZONE", "consul")])
        .env(&[
            ("KVNODE_ERLANG_LISTEN", "{ip}"),
            ("KVNODE_ERLANG_COOKIE", COOKIE),
            ("KVNODE_ERLANG_EPMD", "0"),
        ])
        .timeout(RECOVERS_WITHIN)
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let mut ring = ring_of_all_protocols().env(&[FEWER_PARTITIONS]).start_durable(&scratch("churn")?)?;
    let runtime = benches::runtime()?;
    let clients = runtime.block_on(Clients::start(&ring.client_addrs()))?;
    let (began, length) = (Instant::now(), Duration::from_mins(settings.minutes) / PERIODS);
    let mut samples = Samples::new()?;
    for period in 1..=PERIODS {
        clients.use_nodes(RESTARTED);
        if period.is_multiple_of(2) { ring.stop(RESTARTED) } else { ring.inject(Fault::Kill, RESTARTED) }?;
        sleep(length / 20);
        ring.start_node(RESTARTED)?;
        clients.use_nodes(NODES);

        let rest = (began + length * period).saturating_duration_since(Instant::now()).max(length / 2);
        for _ in 0..SAMPLES_PER_PERIOD {
            samples.measure(&ring, &clients, rest / SAMPLES_PER_PERIOD)?;
        }
        println!("after {:.0?} and {} calls: {}", began.elapsed(), clients.calls(), samples.latest());
        if period == PERIODS / 2 {
            clients.reset_rounds();
        }
    }
    let faults = [samples.judge(), clients.judge()].concat();
    if faults.is_empty() { Ok(()) } else { Err(faults.join("; ")) }
}
