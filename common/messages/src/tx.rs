//! The log of a transaction: the version that it read of each key, and its buffered writes.
//!
//! The client receives the log with each response and sends it with the next call, to any node. No server
//! keeps it between calls. Operations execute against the log alone, and each sees the earlier ones.
//!
//! Invariants:
//! 1. Every key in a client's log has been read. A commit is conditional on the versions read, so committing
//!    the same log twice takes effect once.
//! 2. The version read of a key never changes. If a key is read again and differs, that is a conflict.
//!
//! Source: Scalaris' transaction log; `docs/design/transactions.md`.

pub mod listed;

use listed::ListedRange;
use ring::{PartitionId, RingId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use store::transaction::access::Access;
use store::transaction::commit_id::ReadPoint;
use store::{Change, Intent, Key, ObservedState, Value};

/// The log travels with each call, so it keeps no more than this of the values that earlier calls have read.
const EARLIER_VALUES_BYTES_MAX: usize = 4 << 10;

/// The read and the buffered write of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxLogEntry {
    /// The state in which the key was read.
    pub seen: ObservedState,
    /// The value read. `None` if the log omits it, `Some(None)` if the key did not exist.
    pub value: Option<Option<Value>>,
    /// The buffered write, if any. `Some(None)` is a deletion.
    pub write: Option<Option<Value>>,
}

/// What a read has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyState {
    /// The version, or the absence of the key.
    pub seen: ObservedState,
    /// As in [`TxLogEntry::value`].
    pub value: Option<Option<Value>>,
}

impl KeyState {
    /// The result of a read that has returned the value, if there is one.
    pub fn of(version: u64, value: Option<Value>) -> KeyState {
        KeyState { seen: ObservedState::of(version, value.is_some()), value: Some(value) }
    }

    /// The result of a read that has left out the value of an existing key.
    pub fn without_value(version: u64) -> KeyState {
        KeyState { seen: ObservedState::Version(version), value: None }
    }
}

/// The log of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxLog {
    /// The entry of each key.
    pub entries: BTreeMap<Key, TxLogEntry>,
    /// The key of the first operation that failed. Once it is set, the transaction cannot commit.
    pub failed: Option<Key>,
    /// Whether all reads were valid at one instant during the transaction. A read-only transaction is
    /// serialized at that instant.
    pub has_consistent_reads: bool,
    /// The fields that were added after the encoding of the others was released. They are encoded separately,
    /// after those.
    #[serde(skip)]
    pub trailer: TxLogTrailer,
}

/// The part of a log that follows its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TxLogTrailer {
    /// The ring in which the keys were read.
    pub ring: Option<RingId>,
    /// Where they were read in each partition's log.
    pub read_points: BTreeMap<PartitionId, ReadPoint>,
    /// The buffered writes that do not clear their key's TTL.
    pub ttls: BTreeMap<Key, WriteTtl>,
    /// The [`Turn::started_us`] of its reservations. It is encoded last, and only if it is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_us: Option<u64>,
    /// The guards of the ranges that it has listed or counted. A log with any has a format of its own.
    #[serde(skip)]
    pub ranges: Vec<ListedRange>,
}

/// The place of a retried transaction among those that want the same keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// When it started, by the coordinators' logical clock. This also identifies its reservations.
    pub started_us: u64,
    /// The present time of that clock.
    pub clock_us: u64,
    /// How long a key stays reserved after it was read.
    pub duration_ms: u64,
}

/// What a retried transaction says about its pace, so that a slow client neither loses its turn nor polls for
/// it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    /// How long its last complete run took.
    pub last_run_ms: u32,
    /// How long this call may wait for its turn.
    pub wait_ms: u32,
}

/// A transaction's read that also reserves its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservingRead {
    /// The key.
    pub key: Key,
    /// A larger value is omitted.
    pub value_bytes_max: u64,
    /// The transaction's turn.
    pub turn: Turn,
}

/// What a transaction has turned out to be in a partition where it has reserved keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TurnEnd {
    /// It has only read there.
    Reader,
    /// It has written there, or has tried to.
    Writer,
}

/// The TTL that a buffered write gives its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteTtl {
    /// The key's present TTL starts again, if it has one.
    Restart,
    /// This many milliseconds.
    Set(u64),
    /// The key's present TTL keeps running.
    Keep,
}

/// One operation of a transaction: a read or a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// The key.
    pub key: Key,
    /// The write, or `None` for a read.
    pub change: Option<Change>,
}

impl Step {
    /// Whether it is enough to know the key's version, or that it is absent. Unlike `!needs_value()`, this
    /// also holds for an unconditional delete, whose result depends only on the key's existence.
    pub fn needs_only_version(&self) -> bool {
        !self.needs_value()
            || matches!(self.change, Some(Change::Delete { condition: store::Condition::Always }))
    }

    /// Whether the result depends on the key's current value, or on its existence.
    pub fn needs_value(&self) -> bool {
        match &self.change {
            Some(Change::Put { condition, .. } | Change::PutFor { condition, .. }) => {
                *condition != store::Condition::Always
            }
            None
            | Some(
                Change::Delete { .. }
                | Change::TestAndSet { .. }
                | Change::AddOnNumber { .. }
                | Change::AddOnNumberFor { .. }
                | Change::Increment { .. }
                | Change::Patch { .. }
                | Change::SetTtl { .. }
                | Change::KeepingTtl(_)
                | Change::AddDelOnList { .. },
            ) => true,
        }
    }
}

impl TxLog {
    /// The keys that have to be read before `steps` can be executed.
    pub fn keys_to_read(&self, steps: &[Step]) -> Vec<Key> {
        let is_missing = |s: &&Step| match self.entries.get(&s.key) {
            None => true,
            Some(e) => e.write.is_none() && e.value.is_none() && s.needs_value(),
        };
        let mut keys: Vec<Key> = steps.iter().filter(is_missing).map(|s| s.key.clone()).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Records a read. Returns false if the key was read in a different state before.
    pub fn record_read(&mut self, key: &Key, KeyState { seen, value }: KeyState) -> bool {
        match self.entries.get_mut(key) {
            Some(e) => {
                if !e.seen.still_holds(seen) {
                    return false;
                }
                e.value = value.or(e.value.take());
            }
            None => {
                self.entries.insert(key.clone(), TxLogEntry { seen, value, write: None });
                self.has_consistent_reads = false;
            }
        }
        true
    }

    /// Replaces the recorded read of a key, and drops its buffered write. This is the exception to invariant
    /// 2, for a coordinator that validates or locks the key. Returns whether the previous read was still
    /// valid.
    pub fn replace_read(&mut self, key: &Key, KeyState { seen, value }: KeyState) -> bool {
        let valid = self.entries.get(key).filter(|entry| entry.seen.still_holds(seen));
        let (is_valid, value) = (valid.is_some(), value.or_else(|| valid?.value.clone()));
        self.entries.insert(key.clone(), TxLogEntry { seen, value, write: None });
        is_valid
    }

    /// Adds a key that the coordinator locks before it reads, or overwrites without reading.
    pub fn add_unread(&mut self, key: &Key) {
        self.entries.entry(key.clone()).or_insert(TxLogEntry {
            seen: ObservedState::Any,
            value: None,
            write: None,
        });
    }

    /// Drops the buffered writes and the failure, so that a commit of this log only checks what was read.
    pub fn forget_writes(&mut self) {
        self.entries.values_mut().for_each(|entry| entry.write = None);
        self.trailer.ttls.clear();
        self.failed = None;
    }

    /// The keys with a buffered write, in order.
    pub fn written_keys(&self) -> impl Iterator<Item = &Key> {
        self.entries.iter().filter(|(_, entry)| entry.write.is_some()).map(|(key, _)| key)
    }

    /// What a commit of this log does with a key.
    pub fn access(&self, key: &Key) -> Access {
        match (self.entries.get(key).and_then(|entry| entry.write.clone()), self.trailer.ttls.get(key)) {
            (None, _) => Access::Read,
            (Some(None), _) => Access::Write(Intent::Delete),
            (Some(Some(value)), None) => Access::Write(Intent::Put(value)),
            (Some(Some(value)), Some(WriteTtl::Set(ttl_ms))) => Access::Write(Intent::PutFor(value, *ttl_ms)),
            (Some(Some(value)), Some(WriteTtl::Restart)) => Access::Rewrite(value),
            (Some(Some(value)), Some(WriteTtl::Keep)) => Access::Write(Intent::PutKeepingTtl(value)),
        }
    }

    /// Drops read values beyond `EARLIER_VALUES_BYTES_MAX`, except those of the keys of `steps`, which are
    /// the present call's. A log with consistent reads keeps all values, since a later read would not be from
    /// the same instant.
    pub fn omit_earlier_values(&mut self, steps: &[Step]) {
        let values = self.entries.values().filter_map(|entry| entry.value.as_ref()?.as_ref());
        if self.has_consistent_reads
            || values.map(|v| v.as_bytes().len()).sum::<usize>() <= EARLIER_VALUES_BYTES_MAX
        {
            return;
        }
        let (latest, mut bytes) = (steps.iter().map(|step| &step.key).collect::<BTreeSet<_>>(), 0);
        for (_, entry) in self.entries.iter_mut().filter(|(key, _)| !latest.contains(key)) {
            let Some(Some(value)) = &entry.value else { continue };
            bytes += value.as_bytes().len();
            entry.value.take_if(|_| bytes > EARLIER_VALUES_BYTES_MAX);
        }
    }
}
