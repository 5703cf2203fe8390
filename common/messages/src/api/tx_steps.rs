//! Tells what a call of a transaction reads and writes, and executes its steps against the transaction log.
//! Each step gets the reply that it would get outside a transaction.

use super::{Failure, Reply, TxRequest};
use crate::tx::{Step, TxLog, WriteTtl};
use store::change::TtlEffect;
use store::transaction::once::CollectionPart;
use store::{Change, ChangeOutcome, Key, ObservedState, Record, Value};

/// Bounds the bytes of lists and documents that one call may edit, counted once per edit, because edits block
/// the event loop.
const EDITED_BYTES_MAX: usize = 64 << 20;

impl TxRequest {
    /// Marks the call's keys and listed prefixes as ones to reserve, if the transaction has conflicted and is
    /// to write in a later call. Only those count for which `may_write` says that the client has the
    /// permission.
    pub fn reserve(&mut self, may_write: impl Fn(&Key) -> bool) {
        if self.conflicts > 0 && !self.commit && !self.is_read_only {
            let keys = self.steps.iter().map(|step| &step.key);
            self.reserved_keys.extend(keys.filter(|key| may_write(key)).cloned());
            self.reserved_prefixes =
                self.listed_prefixes.iter().filter(|key| may_write(key)).cloned().collect();
        }
    }

    /// The keys that its log writes or that its steps may write, with repetitions.
    pub fn possible_writes(&self) -> impl Iterator<Item = &Key> {
        let changes = self.steps.iter().filter(|step| step.change.is_some());
        changes.map(|step| &step.key).chain(self.log.written_keys())
    }

    /// Whether it may write a plain key.
    pub fn may_write(&self) -> bool {
        self.possible_writes().next().is_some()
    }

    /// Its part in a collection, if it is a commit with one.
    pub fn collection(&self) -> Option<&CollectionPart> {
        self.once.as_ref()?.collection.as_ref()
    }

    /// Whether it may write a plain key or a key of its collection.
    pub fn may_write_any_key(&self) -> bool {
        self.may_write() || self.collection().is_some_and(CollectionPart::may_write)
    }

    /// Whether it is a commit with a point and nothing else, which only ends the reservations of that point.
    /// With `records_id`, even such a commit has an effect, because it uses up its ticket.
    pub fn only_releases(&self) -> bool {
        self.once.is_some()
            && !self.records_id
            && self.keys_len() == 0
            && self.log.failed.is_none()
            && !self.log.has_ranges()
            && self.collection().is_none()
    }

    /// The keys of its log and its steps, with repetitions.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.log.entries.keys().chain(self.steps.iter().map(|step| &step.key))
    }

    /// An upper bound of the number of its keys.
    pub fn keys_len(&self) -> usize {
        self.log.entries.len() + self.steps.len()
    }

    /// Whether a step names a key that is not in the log. Otherwise the request alone determines all results.
    pub fn has_new_keys(&self) -> bool {
        self.steps.iter().any(|step| !self.log.entries.contains_key(&step.key))
    }
}

impl TxLog {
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

    /// The value of a key as the next step sees it: its buffered write, or else the value that was read.
    /// `None` if the key is absent or deleted, or the log omits its value.
    fn value_of(&self, key: &Key) -> Option<&Value> {
        let entry = self.entries.get(key)?;
        entry.write.as_ref().or(entry.value.as_ref())?.as_ref()
    }

    /// Executes one step. A write is only buffered in the log. A refusal keeps the transaction from
    /// committing, unless the change is optional.
    fn step(&mut self, step: &Step, value_bytes_max: usize) -> Reply {
        let Some(entry) = self.entries.get_mut(&step.key) else {
            // This cannot happen if the caller has read all keys first, as `execute` requires.
            return Reply::Failed(Failure::Busy);
        };
        // The log may omit the value of a key that exists. Only a step that ignores the value runs without
        // it, so any value can stand in. No reply carries the stand-in, because such a step is not refused:
        // it has no condition, and the node has rejected a call with an oversized value before this.
        let stand_in = || matches!(entry.seen, ObservedState::Version(_)).then(|| Value::int(0));
        let known = entry.write.clone().or_else(|| entry.value.clone());
        let value = known.unwrap_or_else(|| step.needs_only_version().then(stand_in).flatten());
        // An uncommitted write has no version yet.
        let version = if entry.write.is_some() { 0 } else { entry.seen.number() };
        let Some(change) = &step.change else { return Reply::Value { value, version } };
        let record = Record { version, value };
        match change.apply(&record, value_bytes_max) {
            ChangeOutcome::Write(new) => {
                let answered = new.clone().filter(|_| change.returns_value());
                let (is_first_write, ttls) = (entry.write.replace(new).is_none(), &mut self.trailer.ttls);
                // `ttls` has no entry for a write that removes the TTL. So a missing entry means "keep" only
                // before the key's first write.
                let before = ttls.remove(&step.key).or(is_first_write.then_some(WriteTtl::Keep));
                ttls.extend(ttl_after(change, before).map(|ttl| (step.key.clone(), ttl)));
                Reply::Changed { version: 0, value: answered }
            }
            ChangeOutcome::Unchanged => {
                let value = record.value.filter(|_| change.returns_value());
                Reply::Changed { version, value }
            }
            ChangeOutcome::Refused(refusal) => {
                if !change.is_optional() && self.failed.is_none() {
                    self.failed = Some(step.key.clone());
                }
                Reply::Refused { refusal, version, value: record.value }
            }
        }
    }
}

/// What a commit does to a key's TTL after this write, given what it would have done before. `None` removes
/// the TTL.
fn ttl_after(change: &Change, before: Option<WriteTtl>) -> Option<WriteTtl> {
    match change.ttl_effect() {
        // No client can make `Change::AddOnNumberFor` a step of a transaction.
        TtlEffect::Remove | TtlEffect::KeepOrStart(_) => None,
        TtlEffect::Start(ttl_ms) => Some(WriteTtl::Set(ttl_ms)),
        TtlEffect::Restart if before == Some(WriteTtl::Keep) => Some(WriteTtl::Restart),
        TtlEffect::Restart | TtlEffect::Keep => before,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tx::KeyState;
    use store::transaction::access::Access;
    use store::{Condition, Data, Intent};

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
        assert!(log.record_read(&key("a"), KeyState::of(7, Some(Value::int(1)))));
        let replies = log.execute(&steps, 100).expect("no list is edited");
        assert_eq!(replies[0], Reply::Value { value: Some(Value::int(1)), version: 7 });
        assert_eq!(replies[2], Reply::Value { value: Some(Value::int(2)), version: 0 });
        assert_eq!(log.entries[&key("a")].seen, ObservedState::Version(7));
        assert_eq!(log.access(&key("a")), Access::Write(Intent::Put(Value::int(2))));
    }

    #[test]
    fn a_write_keeps_the_ttl_that_the_earlier_steps_have_left() {
        let (condition, value) = (Condition::Always, Value::int(2));
        let put = Change::Put { value: value.clone(), condition };
        let set = |ttl_ms| Change::SetTtl { ttl_ms, condition };
        let kept = put.clone().keeping_ttl();
        let patch = Change::Patch { patch: store::patch::Patch::Merge(Value::int(3)), condition };
        for (changes, expected) in [
            (vec![kept.clone()], Access::Write(Intent::PutKeepingTtl(value.clone()))),
            (vec![put, kept.clone()], Access::Write(Intent::Put(value.clone()))),
            (vec![set(Some(9)), kept.clone()], Access::Write(Intent::PutFor(value.clone(), 9))),
            (vec![kept.clone(), set(None)], Access::Write(Intent::Put(value))),
            (vec![kept, patch], Access::Rewrite(Value::int(3))),
        ] {
            let mut log = TxLog::default();
            log.record_read(&key("a"), KeyState::of(7, Some(Value::int(1))));
            let steps: Vec<_> =
                changes.into_iter().map(|c| Step { key: key("a"), change: Some(c) }).collect();
            log.execute(&steps, 100).expect("no list is edited");
            assert_eq!(log.access(&key("a")), expected, "{steps:?}");
        }
    }

    #[test]
    fn the_values_of_earlier_calls_are_limited() {
        let mut log = TxLog::default();
        for n in 0..100 {
            log.record_read(&key(&n.to_string()), KeyState::of(1, Some(Value::bytes(&[0; 500]))));
        }
        log.omit_earlier_values(&[get("99")]);
        assert_eq!(log.entries.values().filter(|entry| entry.value.is_some()).count(), 9);
        assert_eq!(log.keys_to_read(&[get("98"), get("99")]), [key("98")]);
    }

    #[test]
    fn a_failed_operation_aborts_the_transaction_but_a_missing_key_does_not() {
        let mut log = TxLog::default();
        log.record_read(&key("a"), KeyState::of(3, None));
        let delete = Step { key: key("a"), change: Some(Change::Delete { condition: Condition::Always }) };
        log.execute(&[get("a"), delete], 100).expect("no list is edited");
        assert_eq!(log.failed, None);
        let swap = Change::TestAndSet { old: Value::int(1), new: Value::int(2) };
        log.execute(&[Step { key: key("a"), change: Some(swap) }], 100).expect("no list is edited");
        assert_eq!(log.failed, Some(key("a")));
    }

    #[test]
    fn a_key_is_deleted_or_overwritten_without_its_value() {
        let mut log = TxLog::default();
        log.record_read(&key("a"), KeyState::without_value(3));
        log.record_read(&key("b"), KeyState::without_value(4));
        let delete = Step { key: key("a"), change: Some(Change::Delete { condition: Condition::Always }) };
        let replies = log.execute(&[delete, put("b", 1)], 100).expect("no list is edited");
        assert_eq!(replies, vec![Reply::Changed { version: 0, value: None }; 2]);
        assert_eq!(log.access(&key("a")), Access::Write(Intent::Delete));
        assert!(log.entries.values().all(|entry| entry.value.is_none()));
    }

    #[test]
    fn list_edits_per_call_are_bounded() {
        let list = |items: Vec<Data>| Value::encode(&Data::List(items));
        let mut log = TxLog::default();
        log.record_read(&key("a"), KeyState::of(3, Some(list(vec![Data::Bytes(vec![0; 8 << 20])]))));
        let change = Change::AddDelOnList { add: list(vec![Data::Null]), remove: list(Vec::new()) };
        let edits = |n| vec![Step { key: key("a"), change: Some(change.clone()) }; n];
        assert!(log.clone().execute(&edits(7), usize::MAX).is_ok());
        let refused = Failure::TooMuchEdited { edited_bytes_max: EDITED_BYTES_MAX };
        assert_eq!(log.execute(&edits(8), usize::MAX), Err(refused));
    }

    #[test]
    fn an_omitted_value_is_read_again_and_must_be_unchanged() {
        let mut log = TxLog::default();
        log.record_read(&key("a"), KeyState::of(7, Some(Value::int(1))));
        if let Some(e) = log.entries.get_mut(&key("a")) {
            e.value = None;
        }
        assert_eq!(log.keys_to_read(&[get("a")]), [key("a")]);
        assert!(log.keys_to_read(&[put("a", 1)]).is_empty());
        assert!(!log.record_read(&key("a"), KeyState::of(8, Some(Value::int(1)))));
        assert!(log.record_read(&key("a"), KeyState::of(7, Some(Value::int(1)))));
    }
}
