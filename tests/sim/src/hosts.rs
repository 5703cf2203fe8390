//! A harness for scripted tests, which start, query, partition and kill hosts by number.
//!
//! Invariants:
//! 1. An invariant violation fails the test, and so does a wait that times out.

mod consumer;
mod durable;
mod links;
mod replicas;

pub use durable::{durable_config, replay};

use crate::cluster::{Cluster, SimTimer};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::mutant::MutantNode;
use crate::mutation::Mutation;
use crate::network::address;
use crate::run_kind::{Profile, Scenario};
use crate::settings::Settings;
use crate::topology::Topology;
use crate::volume::DiskSettings;
use core::time::Duration;
use dht::partition::Partition;
use dht::{Config, DhtNode};
use messages::{Failure, Reply, Request, RequestId};
use ring::{NodeId, RingId};
use std::collections::{BTreeMap, BTreeSet};
use store::{Change, Condition, Key, Value};

/// The timeout of every wait in a script.
const LIMIT: Duration = Duration::from_mins(1);
/// The time in which the partitions of a stable ring join their shared logs.
const JOIN_TIME_MAX: Duration = Duration::from_secs(4);
/// Fewer partitions than in production, because each is checked after every event.
pub const PARTITIONS: u32 = 16;

/// A cluster whose hosts are addressed by number.
#[derive(Debug)]
pub struct Hosts<M = DhtNode> {
    /// The cluster.
    pub cluster: Cluster<M>,
    done: BTreeMap<RequestId, Option<Reply>>,
}

impl Hosts {
    /// Creates an empty cluster with production timeouts and a reliable network. Events are printed if the
    /// environment variable `TRACE` is set.
    pub fn new(seed: u64) -> Hosts {
        Hosts::with(seed, Config { partitions: PARTITIONS, ..Config::default() })
    }

    /// Like `new`, with a custom node configuration.
    pub fn with(seed: u64, config: Config) -> Hosts {
        Hosts::of(seed, config, DiskSettings::default(), None)
    }

    /// Like `with`, on disks whose syncs take this long on average.
    pub fn with_sync_latency(seed: u64, config: Config, sync_latency: Duration) -> Hosts {
        Hosts::of(seed, config, DiskSettings { sync_latency, ..DiskSettings::default() }, None)
    }

    /// Like `with`, with WAL segments of this size.
    pub fn with_segment_bytes(seed: u64, config: Config, segment_bytes: u64) -> Hosts {
        Hosts::of(seed, config, DiskSettings { segment_bytes, ..DiskSettings::default() }, None)
    }

    /// Creates a fully replicated ring of hosts 1 to `count`, all joined through host 1.
    pub fn ring(seed: u64, count: u16) -> Hosts {
        Hosts::new(seed).formed(count)
    }
}

impl Hosts<MutantNode> {
    /// Creates an empty cluster whose nodes run with this mutation.
    pub fn with_mutation(seed: u64, config: Config, rule: &'static Mutation) -> Hosts<MutantNode> {
        Hosts::of(seed, config, DiskSettings::default(), Some(rule))
    }
}

impl<M: Machine> Hosts<M> {
    fn of(seed: u64, config: Config, disk: DiskSettings, broken: Option<&'static Mutation>) -> Hosts<M> {
        let drawn = Settings::draw(seed, Profile::Steady, Scenario::Load, 5, 0);
        let settings = Settings {
            config,
            topology: Topology::default(),
            disk,
            mutation: broken,
            release_interval: None,
            toggles_sharing: false,
            batch_window: None,
            ..drawn
        };
        let mut cluster = Cluster::new(&settings, std::env::var_os("TRACE").is_some());
        cluster.record_events();
        Hosts { cluster, done: BTreeMap::new() }
    }

    /// Keeps each partition in its own log, for a script that needs a leader at every host or looks into
    /// those logs.
    pub fn with_own_logs(mut self) -> Hosts<M> {
        self.cluster.config_mut().shares_logs = false;
        self
    }

    /// Starts hosts 1 to `count`, joining through host 1, and waits until the ring is fully replicated.
    pub fn formed(mut self, count: u16) -> Hosts<M> {
        self.start(1, &[1], true);
        for host in 2..=count {
            self.start(host, &[1], false);
        }
        self.until("the ring formed", |h| h.is_fully_replicated(usize::from(count)));
        self.settle_logs();
        self
    }

    /// Waits until all partitions have joined their shared logs, so that no join disturbs a script. Some
    /// rings never share logs, so the wait is limited.
    pub fn settle_logs(&mut self) {
        let config = self.cluster.config_mut();
        if !config.shares_logs {
            return;
        }
        let end = config.sharing_delay + JOIN_TIME_MAX;
        let end = self.cluster.now() + end;
        let is_joined = |p: &Partition| p.log.shared_log().is_some() && p.log.is_current();
        let is_settled = |h: &Hosts<M>| h.cluster.processes().all(|p| p.machine.partitions().all(is_joined));
        self.until("the partitions have joined", |h| is_settled(h) || h.cluster.now() >= end);
        // The leadership of a new shared log may still move.
        self.advance_ms(500);
    }

    /// Starts a process, replacing any that runs on the host.
    pub fn start(&mut self, host: u16, seeds: &[u16], skip_probation: bool) -> NodeId {
        self.cluster.start(host, seeds, skip_probation).expect("no invariant is violated")
    }

    /// The process of a host.
    pub fn at(&self, host: u16) -> NodeId {
        let found = self.cluster.processes().find(|p| p.me.addr == address(host));
        found.unwrap_or_else(|| panic!("no process runs at host {host}")).me.id
    }

    /// Kills the process of a host.
    pub fn crash(&mut self, host: u16) {
        self.cluster.crash(self.at(host));
    }

    /// Runs the next event, and panics on a violation.
    pub fn step(&mut self) {
        self.try_step().expect("no invariant is violated");
    }

    /// Runs the next event, and returns any violation.
    pub fn try_step(&mut self) -> Result<(), Violation> {
        self.cluster.step()?;
        self.collect();
        Ok(())
    }

    /// Advances simulated time.
    pub fn advance_ms(&mut self, millis: u64) {
        let time = Duration::from_millis(millis);
        let end = self.cluster.now() + time;
        self.cluster.schedule(time, SimTimer::Poll);
        while self.cluster.now() < end {
            self.step();
        }
    }

    /// Runs until the condition holds, and returns the elapsed time.
    pub fn until(&mut self, what: &str, condition: impl Fn(&Hosts<M>) -> bool) -> Duration {
        let began = self.cluster.now();
        while !condition(self) {
            self.advance_ms(5);
            assert!(
                self.cluster.now().since(began) < LIMIT,
                "{what}: not within {LIMIT:?}, {:?}\n{}",
                self.cluster.replication_health(&BTreeSet::new()),
                self.cluster.processes().map(|p| p.machine.describe()).collect::<String>()
            );
        }
        self.cluster.now().since(began)
    }

    /// Whether `nodes` nodes form one ring in which every partition has all its members and a leader.
    pub fn is_fully_replicated(&self, nodes: usize) -> bool {
        self.cluster.serving().len() == nodes
            && self.rings().len() == 1
            && self.cluster.replication_health(&BTreeSet::new()).is_settled()
    }

    /// The set of rings that processes are in; `None` stands for a process in no ring.
    pub fn rings(&self) -> BTreeSet<Option<RingId>> {
        self.cluster.processes().map(|p| p.ring).collect()
    }

    /// Submits a request to a host.
    pub fn submit(&mut self, host: u16, request: Request) -> RequestId {
        let id = self.cluster.request(self.at(host), request).expect("no invariant is violated");
        self.collect();
        id
    }

    fn collect(&mut self) {
        while let Some(c) = self.cluster.poll_completion() {
            self.done.insert(c.id, c.reply);
        }
    }

    /// Takes the reply to a request, if it has completed. `Some(None)` means that the process died.
    pub fn take(&mut self, id: RequestId) -> Option<Option<Reply>> {
        self.collect();
        self.done.remove(&id)
    }

    /// Waits for the reply to a request. `None` means that the process died.
    pub fn reply(&mut self, id: RequestId) -> Option<Reply> {
        self.until("an answer", |h| h.done.contains_key(&id));
        self.done.remove(&id).flatten()
    }

    /// Submits one write, without waiting or retrying.
    pub fn put(&mut self, host: u16, key: &str) -> RequestId {
        self.submit(host, put(key))
    }

    /// Writes a key, retrying until the write is acknowledged.
    pub fn write(&mut self, host: u16, key: &str) {
        for _ in 0..100 {
            let id = self.put(host, key);
            match self.reply(id) {
                Some(Reply::Changed { .. }) => return,
                Some(Reply::Failed(_)) => self.advance_ms(50),
                other => panic!("a write of {key} was answered {other:?}"),
            }
        }
        panic!("{key} was never written");
    }

    /// Whether a key exists, retrying until a read succeeds.
    pub fn has(&mut self, host: u16, key: &str) -> bool {
        for _ in 0..100 {
            let id = self.submit(host, get(key));
            match self.reply(id) {
                Some(Reply::Value { value, .. }) => return value.is_some(),
                Some(Reply::Failed(
                    Failure::Unavailable { .. } | Failure::NotReady { .. } | Failure::Busy,
                )) => {
                    self.advance_ms(50);
                }
                other => panic!("a read of {key} was answered {other:?}"),
            }
        }
        panic!("{key} was never read");
    }

    /// How long it takes until each of these keys was read at this host.
    pub fn time_to_read(&mut self, host: u16, keys: &[String]) -> Duration {
        let began = self.cluster.now();
        let mut open: BTreeMap<RequestId, &String> = BTreeMap::new();
        for key in keys {
            open.insert(self.submit(host, get(key)), key);
        }
        while !open.is_empty() {
            self.advance_ms(5);
            for (id, key) in core::mem::take(&mut open) {
                match self.take(id) {
                    None => {
                        open.insert(id, key);
                    }
                    Some(Some(Reply::Value { value, .. })) => assert!(value.is_some(), "{key} is lost"),
                    Some(_) => {
                        open.insert(self.submit(host, get(key)), key);
                    }
                }
            }
            assert!(
                self.cluster.now().since(began) < LIMIT,
                "{open:?} cannot be read\n{}",
                self.cluster.processes().map(|p| p.machine.describe()).collect::<String>()
            );
        }
        self.cluster.now().since(began)
    }
}

/// A write of a key.
pub fn put(key: &str) -> Request {
    let change = Change::Put { value: Value::string("write"), condition: Condition::Always };
    Request::Change { key: Key::new(key.as_bytes()), change }
}

/// A read of a key.
pub fn get(key: &str) -> Request {
    Request::Get { key: Key::new(key.as_bytes()) }
}
