//! The single-key workload: sequential clients on a few hot keys and many cold ones.
//!
//! Invariants:
//! 1. Every written value is unique, so a value identifies its writer.
//! 2. Counters are only added to, lists only prepended to; registers see every other change.

use crate::client_history::{ClientAction, ClientOutcome};
use crate::rng::SimRng;
use dht::Config;
use ring::{PartitionId, Partitions, Space};
use std::collections::BTreeMap;
use store::{Change, Condition, Data, Key, Value};

/// All keys are replaced after this many operations, which keeps each key's history small enough for the
/// linearizability checker. Retired keys are still read at the end.
const OPS_PER_GENERATION: u64 = 600;
const REGISTERS: u64 = 3;
const COUNTERS: u64 = 2;
const LISTS: u64 = 2;

/// The keys that begin with `prefix` and belong to a partition.
pub fn keys_in(config: &Config, partition: PartitionId, prefix: String) -> impl Iterator<Item = Key> + use<> {
    let partitions =
        Space::new(config.replication_factor).and_then(|s| Partitions::new(s, config.partitions));
    let partitions = partitions.expect("the settings are valid");
    let all = (0..).map(move |n: u64| Key::new(format!("{prefix}.{n}").as_bytes()));
    all.filter(move |key| partitions.locate(key.as_bytes()).0 == partition)
}

/// One key that begins with `prefix` in each partition.
pub fn key_per_partition(config: &Config, prefix: &str) -> Vec<(PartitionId, Key)> {
    let first = |id| Some((id, keys_in(config, id, prefix.to_owned()).next()?));
    (0..config.partitions).map(PartitionId).filter_map(first).collect()
}

/// The clients of a run.
#[derive(Debug)]
pub struct Workload {
    draw: SimRng,
    cold_keys: u64,
    /// Whether cold keys also get conditional writes and deletes, and deletes are more frequent.
    is_hot: bool,
    /// Whether keys are never replaced.
    keeps_keys: bool,
    written: u64,
    issued: u64,
    /// The value and version that each client last observed for each key.
    seen: BTreeMap<(usize, Key), (Option<Value>, u64)>,
}

impl Workload {
    /// Creates a workload with `cold_keys` cold keys.
    pub fn new(draw: SimRng, cold_keys: u64, is_hot: bool) -> Workload {
        Workload { draw, cold_keys, is_hot, keeps_keys: false, written: 0, issued: 0, seen: BTreeMap::new() }
    }

    /// Disables key replacement, so that a growing ring keeps moving the same data.
    pub fn keeping_keys(self, keeps_keys: bool) -> Workload {
        Workload { keeps_keys, ..self }
    }

    /// The workload's random number generator.
    pub fn draw(&mut self) -> &mut SimRng {
        &mut self.draw
    }

    /// The next operation of a client.
    pub fn next(&mut self, client: usize) -> (Key, ClientAction) {
        let (kind, count) = match self.draw.below(10) {
            0..=2 => ('r', REGISTERS),
            3..=4 => ('c', COUNTERS),
            5 => ('l', LISTS),
            _ => ('k', self.cold_keys),
        };
        let generation = if self.keeps_keys { 0 } else { self.issued / OPS_PER_GENERATION };
        self.issued += 1;
        let name = format!("{kind}{}", generation * count + self.draw.below(count));
        let key = Key::new(name.as_bytes());
        let reads = if name.starts_with('k') { 400 } else { 350 };
        if self.draw.chance(reads) {
            return (key, ClientAction::Get);
        }
        let change = if name.starts_with('r') || name.starts_with('k') && self.is_hot {
            self.register(client, &key)
        } else {
            self.plain(&key)
        };
        (key, ClientAction::Change(change))
    }

    /// A change that every state of the key allows.
    pub fn plain(&mut self, key: &Key) -> Change {
        match key.as_bytes().first() {
            Some(b'c') => Change::AddOnNumber { by: Value::int(1) },
            Some(b'l') => Change::AddDelOnList {
                add: Value::encode(&Data::List(vec![self.unique().decode()])),
                remove: Value::encode(&Data::List(Vec::new())),
            },
            Some(_) | None => Change::Put { value: self.unique(), condition: Condition::Always },
        }
    }

    /// Records what a client observed, for use in its later conditional writes.
    pub fn saw(&mut self, client: usize, key: &Key, action: &ClientAction, outcome: &ClientOutcome) {
        let observed = match (outcome, action) {
            (ClientOutcome::Value { value, version } | ClientOutcome::Refused { value, version, .. }, _) => {
                (value.clone(), *version)
            }
            (ClientOutcome::Changed { version, .. }, ClientAction::Change(Change::Put { value, .. })) => {
                (Some(value.clone()), *version)
            }
            (
                ClientOutcome::Changed { version, .. },
                ClientAction::Change(Change::TestAndSet { new, .. }),
            ) => (Some(new.clone()), *version),
            (ClientOutcome::Changed { .. } | ClientOutcome::Failed(_) | ClientOutcome::Unknown, _) => return,
        };
        self.seen.insert((client, key.clone()), observed);
    }

    fn register(&mut self, client: usize, key: &Key) -> Change {
        let (value, version) = self.seen.get(&(client, key.clone())).cloned().unwrap_or((None, 0));
        let condition = match self.draw.below(4) {
            0 => Condition::Absent,
            1 if version > 0 => Condition::Version(version),
            _ => Condition::Always,
        };
        let deletes = if self.is_hot { 4..=6 } else { 4..=4 };
        match (self.draw.below(10), value) {
            (0..=3, Some(old)) => Change::TestAndSet { old, new: self.unique() },
            (n, _) if deletes.contains(&n) => Change::Delete {
                condition: if condition == Condition::Absent { Condition::Always } else { condition },
            },
            (_, _) => Change::Put { value: self.unique(), condition },
        }
    }

    fn unique(&mut self) -> Value {
        self.written += 1;
        let pad = if self.draw.chance(200) { self.draw.index(200) } else { 0 };
        Value::string(&format!("v{}{}", self.written, "-".repeat(pad)))
    }
}
