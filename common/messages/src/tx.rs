//! The log of a transaction: the version that it read of each key, and its buffered writes.
//!
//! The client receives the log with each response and sends it with the next call, to any node. No server
//! keeps it between calls. Operations execute against the log alone, and each sees the earlier ones.
//!
//! Invariants:
//! 1. Every key in the log has been read. A commit is conditional on the versions read, so committing the
//!    same log twice takes effect once.
//! 2. The version read of a key never changes. If a key is read again and differs, that is a conflict.
//!
//! Source: Scalaris' transaction log; `docs/design/transactions.md`.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use store::{Change, Intent, Key, ObservedState, Value};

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

/// The log of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxLog {
    /// The entry of each key.
    pub entries: BTreeMap<Key, TxLogEntry>,
    /// The key of the first operation that failed. Once it is set, the transaction cannot commit.
    pub failed: Option<Key>,
    /// Whether all reads were valid at one instant during the transaction. A read-only transaction is
    /// serialized at that instant.
    pub is_consistent_snapshot: bool,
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
    /// Whether the result depends on the key's current value.
    fn needs_value(&self) -> bool {
        match &self.change {
            Some(Change::Put { condition, .. } | Change::PutFor { condition, .. }) => {
                *condition != store::Condition::Always
            }
            None
            | Some(
                Change::Delete { .. }
                | Change::TestAndSet { .. }
                | Change::AddOnNumber { .. }
                | Change::Patch { .. }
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
    pub fn record_read(&mut self, key: &Key, version: u64, value: Option<Value>) -> bool {
        let seen = ObservedState::of(version, value.is_some());
        match self.entries.get_mut(key) {
            Some(e) => {
                if !e.seen.still_holds(seen) {
                    return false;
                }
                e.value = Some(value);
            }
            None => {
                self.entries.insert(key.clone(), TxLogEntry { seen, value: Some(value), write: None });
                self.is_consistent_snapshot = false;
            }
        }
        true
    }

    /// Replaces the recorded read of a key. Returns whether the previous read was still valid.
    pub fn replace_read(&mut self, key: &Key, version: u64, value: Option<Value>) -> bool {
        let seen = ObservedState::of(version, value.is_some());
        let before = self.entries.insert(key.clone(), TxLogEntry { seen, value: Some(value), write: None });
        before.is_some_and(|e| e.seen.still_holds(seen))
    }

    /// The write set: each key with the state in which it was read and its write intent.
    pub fn writes(&self) -> impl Iterator<Item = (&Key, ObservedState, Intent)> {
        self.entries.iter().filter_map(|(k, e)| {
            let intent = match e.write.as_ref()? {
                Some(v) => Intent::Put(v.clone()),
                None => Intent::Delete,
            };
            Some((k, e.seen, intent))
        })
    }

    /// The keys that were read but not written.
    pub fn reads(&self) -> impl Iterator<Item = (&Key, ObservedState)> {
        self.entries.iter().filter(|(_, e)| e.write.is_none()).map(|(k, e)| (k, e.seen))
    }
}
