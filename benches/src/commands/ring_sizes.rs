//! How the placement and the cost of a node change with the size of a memory-only ring.
//!
//! Idle bytes are those of the loopback interface, so nothing else may use it.

use benches::closed_loop::{BenchWorkload, LoadShape};
use benches::metrics::{self, QUIET};
use benches::report::{measure, rounded};
use benches::{VALUE_BYTES, key_text, routed};
use client::{Client, Value};
use harness::address::loopback;
use harness::{Res, Ring};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::thread::sleep;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const PARTITIONS: usize = 1024;
/// The last octet of the first node's address.
const FIRST_HOST: u8 = 2;
const SETTLE_TIMEOUT: Duration = Duration::from_mins(5);
const WRITES_PER_SECOND: u32 = 20;
const LISTINGS: u32 = 50;
const LISTED_KEYS: usize = 10;
const PUT_KEYS: u32 = 2000;
const MESSAGES: &str = "kvnode_peer_messages_sent_total";
const GOSSIP_MESSAGES: &str = r#"kvnode_peer_messages_sent_total{kind="gossip"}"#;
const GOSSIP_BYTES: &str = r#"kvnode_peer_sent_bytes_total{kind="gossip"}"#;

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The sizes of the rings
    #[arg(long, value_delimiter = ',', default_value = "3,9,27", value_parser = clap::value_parser!(u8).range(3..=100))]
    nodes: Vec<u8>,
    /// How long each rate is measured
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Flags for the nodes, such as longer failure timeouts on a busy machine
    #[arg(last = true)]
    flags: Vec<String>,
}

/// The ids of the members of each partition.
type Placement = Vec<BTreeSet<String>>;
/// The name of a figure, and its value in one ring.
type Row = (&'static str, f64);

fn text(e: impl Display) -> String {
    e.to_string()
}

fn real(count: usize) -> f64 {
    u32::try_from(count).map_or(f64::NAN, f64::from)
}

/// The bytes that the loopback interface has carried, with headers.
fn loopback_bytes() -> Res<f64> {
    let all = std::fs::read_to_string("/proc/net/dev").map_err(|e| format!("/proc/net/dev: {e}"))?;
    let fields = all.lines().find_map(|line| line.trim_start().strip_prefix("lo:"));
    let bytes = fields.and_then(|fields| fields.split_whitespace().next()?.parse().ok());
    bytes.ok_or_else(|| "/proc/net/dev has no counter for the interface lo".to_owned())
}

fn replicas_by_node(placement: &Placement) -> BTreeMap<&String, usize> {
    let mut counts = BTreeMap::new();
    placement.iter().flatten().for_each(|node| *counts.entry(node).or_default() += 1);
    counts
}

fn spread(placement: &Placement) -> [Row; 2] {
    let counts = replicas_by_node(placement);
    let ordered_pairs: BTreeSet<_> = placement
        .iter()
        .flat_map(|members| members.iter().flat_map(move |a| members.iter().map(move |b| (a, b))))
        .filter(|(a, b)| a != b)
        .collect();
    let (nodes, fullest) = (real(counts.len()), real(counts.values().copied().max().unwrap_or(0)));
    [
        ("pairs that share a partition, %", 100.0 * real(ordered_pairs.len()) / (nodes * (nodes - 1.0))),
        ("fullest node, % of the mean", 100.0 * fullest * nodes / real(counts.values().sum())),
    ]
}

/// The replicas that differ between two placements, in % of those of the node that only the larger one has.
fn moved_percent(smaller: &Placement, larger: &Placement) -> f64 {
    let (moved, stayed) =
        (larger.iter().zip(smaller).map(|(a, b)| a.difference(b).count()), replicas_by_node(smaller));
    let least = larger.iter().flatten().filter(|node| !stayed.contains_key(node)).count();
    100.0 * real(moved.sum()) / real(least)
}

struct Subject<'a> {
    ring: Ring,
    runtime: &'a Runtime,
    seconds: u32,
}

impl Subject<'_> {
    /// A client of the first node, which sends each call on its own.
    fn client(&self, routes: bool) -> Res<Client> {
        self.runtime
            .block_on(self.ring.client([0]).route_to_leader(routes).plain_calls(true).connect())
            .map_err(text)
    }

    fn time(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    fn size(&self) -> f64 {
        real(self.ring.nodes().count())
    }

    fn sums<const N: usize>(&self, names: [&str; N]) -> Res<[f64; N]> {
        metrics::sums(&self.ring.client_addrs(), names)
    }

    fn settle(&self) -> Res<()> {
        self.ring.wait_healthy()?;
        metrics::wait_settled(&self.ring.client_addrs(), SETTLE_TIMEOUT)
    }

    /// One key of each partition.
    fn keys(&self) -> Res<Vec<String>> {
        let (client, mut keys) = (self.client(false)?, BTreeMap::new());
        for key in (0..100_000).map(key_text) {
            keys.insert(self.runtime.block_on(client.locate(&key)).map_err(text)?.partition, key);
            if keys.len() == PARTITIONS {
                return Ok(keys.into_values().collect());
            }
        }
        Err(format!("the ring has {} partitions instead of {PARTITIONS}", keys.len()))
    }

    fn placement(&self, keys: &[String]) -> Res<Placement> {
        let client = self.client(false)?;
        let members = |key: &String| {
            let located = self.runtime.block_on(client.locate(key)).map_err(text)?;
            Ok(located.replicas.into_iter().filter_map(|replica| Some(replica.owner?.id)).collect())
        };
        keys.iter().map(members).collect()
    }

    fn idle_kilobytes_per_second(&self) -> Res<f64> {
        // The news of the start is still being passed on, and Chord has yet to slow down.
        sleep(self.time() * 2);
        let (before, began) = (loopback_bytes()?, Instant::now());
        sleep(self.time());
        Ok((loopback_bytes()? - before) / began.elapsed().as_secs_f64() / self.size() / 1e3)
    }

    fn gossip_kilobytes_per_second(&self) -> Res<f64> {
        let client = self.client(false)?;
        let (began, [before]) = (Instant::now(), self.sums([GOSSIP_BYTES])?);
        let (first_write, value) = (Instant::now(), Value::bytes(&[b'v'; VALUE_BYTES]));
        for number in 1..=self.seconds * WRITES_PER_SECOND {
            self.runtime.block_on(client.put(&key_text(number), value.clone())).map_err(text)?;
            sleep(
                (Duration::from_secs(1) * number / WRITES_PER_SECOND).saturating_sub(first_write.elapsed()),
            );
        }
        let (took, [after]) = (began.elapsed(), self.sums([GOSSIP_BYTES])?);
        Ok((after - before) / took.as_secs_f64() / self.size() / 1e3)
    }

    /// The messages other than gossip that all nodes send during `work`, and its duration in seconds.
    fn messages_during(&self, work: impl FnOnce() -> Res<()>) -> Res<(f64, f64)> {
        let sent = || self.sums([MESSAGES, GOSSIP_MESSAGES]).map(|[all, gossip]| all - gossip);
        let (began, before) = (Instant::now(), sent()?);
        work()?;
        let took = began.elapsed().as_secs_f64();
        Ok((sent()? - before, took))
    }

    fn messages_per_listing(&self) -> Res<f64> {
        let client = self.client(false)?;
        for number in 0..LISTED_KEYS {
            self.runtime.block_on(client.put(&format!("few/{number}"), Value::int(1))).map_err(text)?;
        }
        let list =
            |_| match self.runtime.block_on(client.list_keys("few/", None, 100)).map_err(text)?.keys.len() {
                LISTED_KEYS => Ok(()),
                count => Err(format!("a listing has {count} keys instead of {LISTED_KEYS}")),
            };
        // The first listings renew the votes that elections have outdated.
        (0..5).try_for_each(list)?;
        sleep(QUIET);
        let (idle, idle_seconds) = self.messages_during(|| {
            sleep(QUIET * 2);
            Ok(())
        })?;
        let (busy, seconds) = self.messages_during(|| (0..LISTINGS).try_for_each(list))?;
        Ok((busy - idle * seconds / idle_seconds) / f64::from(LISTINGS))
    }

    /// With two clients for each node. It includes what the nodes would use without them.
    fn routed_put_cpu_us(&self) -> Res<f64> {
        let (client, pids) = (self.client(true)?, self.ring.pids());
        let shape = LoadShape { clients: 2 * pids.len(), connections: 1, keys: PUT_KEYS };
        let load = async |time| routed::run(BenchWorkload::Write, shape, &client, time).await;
        Ok(self.runtime.block_on(measure(&pids, 1, self.time() / 2, load))?.cpu_us)
    }

    /// Adds a node, and then stops one of the first.
    fn moves(&mut self, keys: &[String], before: &Placement, size: u8) -> Res<[Row; 2]> {
        self.ring.add(loopback(FIRST_HOST + size))?;
        self.settle()?;
        let joined = self.placement(keys)?;
        let leaving = usize::from(size / 2);
        self.ring.leave(leaving)?;
        self.ring.stop(leaving)?;
        self.settle()?;
        Ok([
            ("replicas moved by a join, % of the minimum", moved_percent(before, &joined)),
            ("replicas moved by a leave, % of the minimum", moved_percent(&self.placement(keys)?, &joined)),
        ])
    }
}

pub(crate) fn run(settings: &Settings) -> Res<()> {
    let (runtime, flags) = (benches::runtime()?, Vec::from_iter(settings.flags.iter().map(String::as_str)));
    let (mut keys, mut columns) = (Vec::new(), Vec::new());
    for &size in &settings.nodes {
        eprintln!("measuring {size} nodes");
        let ring =
            Ring::processes_from(FIRST_HOST, size.into()).flags(&flags).timeout(SETTLE_TIMEOUT).start()?;
        let mut subject = Subject { ring, runtime: &runtime, seconds: settings.seconds };
        subject.settle()?;
        if keys.is_empty() {
            keys = subject.keys()?;
        }
        let placement = subject.placement(&keys)?;
        let costs = [
            ("an idle node sends, kB/s", subject.idle_kilobytes_per_second()?),
            ("a node's gossip at 20 writes a second, kB/s", subject.gossip_kilobytes_per_second()?),
            ("messages for a listing", subject.messages_per_listing()?),
            ("CPU time of a routed put, µs", subject.routed_put_cpu_us()?),
        ];
        columns.push([&spread(&placement)[..], &subject.moves(&keys, &placement, size)?, &costs].concat());
    }
    let sizes: String = settings.nodes.iter().map(|size| format!(" {size} |")).collect();
    println!("| nodes |{sizes}\n|---|{}", "--:|".repeat(columns.len()));
    for (row, (name, _)) in columns.first().into_iter().flatten().enumerate() {
        let cells: String = columns.iter().map(|column| format!(" {} |", rounded(column[row].1))).collect();
        println!("| {name} |{cells}");
    }
    Ok(())
}
