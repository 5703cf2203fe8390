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

use crate::api::{Failure, Reply};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use store::{Change, ChangeOutcome, ChangeRefusal, Intent, Key, ObservedState, Record, Value};

/// Bounds the list bytes that one call may edit, counted once per edit, because edits block the event loop.
const EDITED_BYTES_MAX: usize = 64 << 20;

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

    /// Executes steps whose keys have all been read, and returns one reply for each.
    ///
    /// # Errors
    ///
    /// [`Failure::TooMuchEdited`]. The log must be discarded after that.
    pub fn execute(&mut self, steps: &[Step], value_bytes_max: usize) -> Result<Vec<Reply>, Failure> {
        let mut edited_bytes = 0;
        let run_step = |s: &Step| {
            edited_bytes += s.change.as_ref().map_or(0, |c| c.edited_bytes(self.value_of(&s.key)));
            if edited_bytes > EDITED_BYTES_MAX {
                return Err(Failure::TooMuchEdited { edited_bytes_max: EDITED_BYTES_MAX });
            }
            Ok(self.step(s, value_bytes_max))
        };
        steps.iter().map(run_step).collect()
    }

    /// The value of a key as the next step sees it.
    fn value_of(&self, key: &Key) -> Option<&Value> {
        let entry = self.entries.get(key)?;
        entry.write.as_ref().or(entry.value.as_ref())?.as_ref()
    }

    fn step(&mut self, step: &Step, value_bytes_max: usize) -> Reply {
        let Some(entry) = self.entries.get_mut(&step.key) else {
            return Reply::Failed(Failure::Busy);
        };
        let value = entry.write.clone().or_else(|| entry.value.clone()).flatten();
        // An uncommitted write has no version yet.
        let version = if entry.write.is_some() { 0 } else { entry.seen.number() };
        let Some(change) = &step.change else { return Reply::Value { value, version } };
        let record = Record { version, value };
        match change.apply(&record, value_bytes_max) {
            ChangeOutcome::Write(new) => {
                let answered = new.clone().filter(|_| change.returns_value());
                entry.write = Some(new);
                Reply::Changed { version: 0, value: answered }
            }
            ChangeOutcome::Unchanged => {
                let value = record.value.filter(|_| change.returns_value());
                Reply::Changed { version, value }
            }
            ChangeOutcome::Refused(refusal) => {
                // An unconditional delete of a missing key does not fail the transaction.
                let is_harmless = refusal == ChangeRefusal::NotFound
                    && matches!(change, Change::Delete { condition } if *condition == store::Condition::Always);
                if !is_harmless && self.failed.is_none() {
                    self.failed = Some(step.key.clone());
                }
                Reply::Refused { refusal, version, value: record.value }
            }
        }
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

#[cfg(test)]
mod tests {
    use super::*;
    use store::{Condition, Data};

    fn key(name: &str) -> Key {
        Key::new(name.as_bytes())
    }
    fn put(name: &str, v: i64) -> Step {
        let change = Change::Put { value: Value::int(v), condition: Condition::Always };
        Step { key: key(name), change: Some(change) }
    }
    fn get(name: &str) -> Step {
        Step { key: key(name), change: None }
    }

    #[test]
    fn a_transaction_sees_its_own_writes() {
        let mut log = TxLog::default();
        let steps = [get("a"), put("a", 2), get("a")];
        assert_eq!(log.keys_to_read(&steps), [key("a")]);
        assert!(log.record_read(&key("a"), 7, Some(Value::int(1))));
        let replies = log.execute(&steps, 100).expect("no list is edited");
        assert_eq!(replies[0], Reply::Value { value: Some(Value::int(1)), version: 7 });
        assert_eq!(replies[2], Reply::Value { value: Some(Value::int(2)), version: 0 });
        let writes: Vec<_> = log.writes().collect();
        assert_eq!(writes, [(&key("a"), ObservedState::Version(7), Intent::Put(Value::int(2)))]);
        assert_eq!(log.reads().count(), 0);
    }

    #[test]
    fn a_failed_operation_aborts_the_transaction_but_a_missing_key_does_not() {
        let mut log = TxLog::default();
        log.record_read(&key("a"), 3, None);
        let delete = Step { key: key("a"), change: Some(Change::Delete { condition: Condition::Always }) };
        log.execute(&[get("a"), delete], 100).expect("no list is edited");
        assert_eq!(log.failed, None);
        let swap = Change::TestAndSet { old: Value::int(1), new: Value::int(2) };
        log.execute(&[Step { key: key("a"), change: Some(swap) }], 100).expect("no list is edited");
        assert_eq!(log.failed, Some(key("a")));
    }

    #[test]
    fn list_edits_per_call_are_bounded() {
        let list = |items: Vec<Data>| Value::encode(&Data::List(items));
        let mut log = TxLog::default();
        log.record_read(&key("a"), 3, Some(list(vec![Data::Bytes(vec![0; 8 << 20])])));
        let change = Change::AddDelOnList { add: list(vec![Data::Null]), remove: list(Vec::new()) };
        let edits = |n| vec![Step { key: key("a"), change: Some(change.clone()) }; n];
        assert!(log.clone().execute(&edits(7), usize::MAX).is_ok());
        let refused = Failure::TooMuchEdited { edited_bytes_max: EDITED_BYTES_MAX };
        assert_eq!(log.execute(&edits(8), usize::MAX), Err(refused));
    }

    #[test]
    fn an_omitted_value_is_read_again_and_must_be_unchanged() {
        let mut log = TxLog::default();
        log.record_read(&key("a"), 7, Some(Value::int(1)));
        if let Some(e) = log.entries.get_mut(&key("a")) {
            e.value = None;
        }
        assert_eq!(log.keys_to_read(&[get("a")]), [key("a")]);
        assert!(log.keys_to_read(&[put("a", 1)]).is_empty());
        assert!(!log.record_read(&key("a"), 8, Some(Value::int(1))));
        assert!(log.record_read(&key("a"), 7, Some(Value::int(1))));
    }
}
