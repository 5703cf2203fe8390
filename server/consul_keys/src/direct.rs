//! Sets or deletes an unlocked key in one transaction, without reading it first. Such writes never conflict.
//!
//! Beside its value, a key may have a *lock record* while a session holds it, and a *meta record* with its
//! flags and the count of its locks (`layout`). Nested comparisons make the decisions that a draft would. For
//! example, a set requires that the key has no lock record. It then writes the key if the value differs, and
//! otherwise only compares the meta record. If the key is locked, or only its meta record differs, nothing is
//! applied, and the caller uses a draft.
//!
//! Invariant: the transaction has the effect that a draft of the operation would have, or it has none and
//! says so.

#[cfg(test)]
mod tests;

use crate::backend::Backend;
use crate::commit::{branch, delete, equal, put};
use crate::draft::{Content, Operation, Verb};
use crate::layout::{self, Kind, MetaRecord};
use store::collection::{Compare, CompareOperand, KeyRange, Op, Txn, TxnOpResult, TxnResult};
use store::{CollectionEdit, Key, LeaseId};

/// The largest value that is written directly. A write that changes nothing must keep the `ModifyIndex`, so
/// the log entry has the value twice: to compare, and to write.
const VALUE_BYTES_MAX: usize = 4 << 10;

/// Returns whether the operation has succeeded, or `None` if nothing was applied and it needs a draft.
pub async fn write<B: Backend>(backend: &B, operation: &Operation) -> Result<Option<bool>, B::Error> {
    let Some(txn) = transaction(operation) else { return Ok(None) };
    let edited = backend.edit(CollectionEdit::Txn(txn)).await?;
    Ok(edited.and_then(|edited| outcome(&operation.verb, &edited.txn?)))
}

/// The transaction for a set, a compare-and-set or a delete. `None` if the operation needs a draft.
fn transaction(Operation { key, verb }: &Operation) -> Option<Txn> {
    let mut compares = vec![absent(Kind::Lock.of(key))];
    let success = if let Verb::Set(content) = verb {
        vec![set(key, content)?]
    } else if let Verb::Cas(content, index) = verb {
        // With another meta record, the `ModifyIndex` may not be the value's revision.
        compares.push(meta(key, content.flags).0);
        let has_index = equal(key.clone(), CompareOperand::ModRevision(i64::try_from(*index).ok()?));
        vec![branch(has_index, vec![set(key, content)?], Vec::new())]
    } else if *verb == Verb::Delete {
        [Kind::Value, Kind::Meta].map(|kind| delete(KeyRange::one(kind.of(key)))).into()
    } else {
        return None;
    };
    Some(Txn { compares, success, failure: Vec::new() })
}

/// Reads the answer of `write` from the branches that the transaction has taken.
fn outcome(verb: &Verb, result: &TxnResult) -> Option<bool> {
    if !result.succeeded {
        None
    } else if let Verb::Cas(..) = verb {
        Some(first_branch(result)?.succeeded)
    } else if let Some(same_value) = first_branch(result).filter(|branch| branch.succeeded) {
        // The value was the same. If the meta record differs, only a draft can tell whether that changes what
        // clients see.
        first_branch(same_value)?.succeeded.then_some(true)
    } else {
        Some(true)
    }
}

/// Writes the key if it has another value or a lease, and otherwise only compares its meta record. `None` if
/// the value needs a draft.
fn set(key: &Key, Content { value, flags }: &Content) -> Option<Op> {
    let bytes = layout::bytes_of(value);
    // A stored number or list is compared in its encoding, which starts with a control character. A value
    // that starts with one could be mistaken for such an encoding.
    if bytes.len() > VALUE_BYTES_MAX || bytes.first().is_some_and(u8::is_ascii_control) {
        return None;
    }
    let (has_meta, write_meta) = meta(key, *flags);
    let compare = vec![branch(has_meta.clone(), Vec::new(), Vec::new())];
    let write = vec![
        put(key.clone(), Some(value.clone()), LeaseId::NONE),
        branch(has_meta, Vec::new(), vec![write_meta]),
    ];
    let is_same = [CompareOperand::Value(value.clone()), CompareOperand::Lease(LeaseId::NONE.0)];
    let compares = is_same.map(|target| equal(key.clone(), target)).into();
    Some(Op::Txn(Box::new(Txn { compares, success: compare, failure: write })))
}

/// The test for the meta record that a plain write leaves, and the operation that produces it.
fn meta(key: &Key, flags: u64) -> (Compare, Op) {
    let key = Kind::Meta.of(key);
    if flags == 0 {
        return (absent(key.clone()), delete(KeyRange::one(key)));
    }
    let record = layout::encode(&MetaRecord { flags, ..MetaRecord::default() });
    (equal(key.clone(), CompareOperand::Value(record.clone())), put(key, Some(record), LeaseId::NONE))
}

fn absent(key: Key) -> Compare {
    equal(key, CompareOperand::Version(0))
}

/// The result of the first operation, if that is a nested transaction.
fn first_branch(result: &TxnResult) -> Option<&TxnResult> {
    if let TxnOpResult::Txn(nested) = result.results.first()? { Some(nested) } else { None }
}
