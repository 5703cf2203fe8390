//! The writes of a run that no node has seen yet. They wait for the commit, or for a call that depends on
//! them.

use crate::batch::{Answers, Operation};
use crate::{Data, Value};
use proto::client_api::value_from_wire;
use proto::operations::OperationKind;
use proto::v1::ItemRange;
use std::collections::{BTreeMap, VecDeque};

/// For each key, an unconditional put, *additions* (`add_on_number`), or both in that order.
#[derive(Debug, Default)]
pub(super) struct Unsent(BTreeMap<String, VecDeque<Operation>>);

impl Unsent {
    /// Replaces the earlier writes of its key.
    pub(super) fn put(&mut self, put: &Operation) {
        self.0.insert(put.key().to_owned(), [put.clone()].into());
    }

    /// Appends an addition. Two additions of integers are merged, because a partition computes only one
    /// change of a key.
    pub(super) fn add(&mut self, addition: &Operation) {
        let writes = self.0.entry(addition.key().to_owned()).or_default();
        if let Some(last) = writes.back_mut()
            && let (Some(Data::Int(a)), Some(Data::Int(b))) = (amount(last), amount(addition))
        {
            last.kind = Operation::add_on_number(addition.key(), &Value::encode(&Data::Int(a + b))).kind;
        } else {
            writes.push_back(addition.clone());
        }
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn has_addition(&self, key: &str) -> bool {
        self.0.get(key).and_then(VecDeque::back).is_some_and(|last| !last.is_unconditional_put())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Operation> {
        self.0.values().flatten()
    }

    pub(super) fn of_key(&self, key: &str) -> impl Iterator<Item = &Operation> + use<'_> {
        self.0.get(key).into_iter().flatten()
    }

    /// Copies the writes of some keys.
    pub(super) fn select(&self, is_wanted: impl Fn(&str) -> bool) -> Vec<Operation> {
        self.iter().filter(|write| is_wanted(write.key())).cloned().collect()
    }

    /// Forgets the first write of a key, which was sent and is now in the transaction log.
    pub(super) fn remove_first(&mut self, key: &str) {
        let Some(writes) = self.0.get_mut(key) else { return };
        writes.pop_front();
        if writes.is_empty() {
            self.0.remove(key);
        }
    }

    /// Forgets the additions that `operations` have overwritten. Such an addition would have created its key,
    /// so the answer to a delete is corrected to say that the key existed.
    pub(super) fn remove_overwritten(&mut self, operations: &[Operation], answers: &mut Answers) {
        for (operation, answer) in operations.iter().zip(answers) {
            if let Ok(answer) = answer
                && operation.overwrites()
                && self.0.remove(operation.key()).is_some()
            {
                answer.existed = true;
            }
        }
    }

    pub(super) fn take(&mut self) -> Vec<Operation> {
        core::mem::take(&mut self.0).into_values().flatten().collect()
    }
}

/// Whether an unsent write has to be sent before `operations`. A put always has to. An addition does not if
/// their first operation on its key overwrites it. It is then never sent, so that it cannot fail.
pub(super) fn must_precede(write: &Operation, operations: &[Operation]) -> bool {
    let next = || operations.iter().find(|operation| operation.key() == write.key());
    write.is_unconditional_put() || !next().is_some_and(Operation::overwrites)
}

fn amount(operation: &Operation) -> Option<Data> {
    let OperationKind::AddOnNumber(addition) = &operation.kind else { return None };
    Some(value_from_wire(addition.by.clone()).ok()?.decode())
}

/// Whether a key has the prefix of a range, and lies between its bounds. Those are in the order of the
/// listing, and an empty one is no bound.
pub(super) fn covers(range: &ItemRange, key: &str) -> bool {
    let (low, high) =
        if range.reverse { (&range.before, &range.after) } else { (&range.after, &range.before) };
    key.starts_with(&range.prefix)
        && (low.is_empty() || low.as_str() < key)
        && (high.is_empty() || key < high.as_str())
}
