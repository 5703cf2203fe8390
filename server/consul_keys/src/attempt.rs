//! One attempt of an optimistic transaction of Consul's API: checks the lock delays, applies the operations
//! to a draft, and commits it, with comparisons that the records are still as they were read.
//!
//! A *lock delay* is the time after a session's end in which its keys cannot be locked (`lock_delay`). A
//! draft has one *slot* for each key, and a refusal names the position of its operation.

use crate::backend::Backend;
use crate::commit;
use crate::draft::{Draft, Operation, Outcome, Refusal, Verb};
use crate::lock_delay::is_delayed;
use store::CollectionEdit;

/// The most keys that a transaction which writes may read. Each adds comparisons to its log entry.
pub const COMPARED_KEYS_MAX: usize = 10_000;

/// How an attempt has ended.
#[derive(Debug)]
pub enum Attempted {
    /// The operations were applied, or refused.
    Done(Outcome),
    /// The records have changed since they were read. Nothing was applied.
    Conflict,
    /// It has read this many keys, more than [`COMPARED_KEYS_MAX`]. Nothing was applied.
    TooManyKeys(usize),
}

/// Runs the operations on a draft that holds all that they name, as of `revision`.
pub async fn run<B: Backend>(
    backend: &B,
    mut draft: Draft,
    revision: u64,
    operations: &[Operation],
) -> Result<Attempted, B::Error> {
    let delayed = delayed_locks(backend, &draft, operations).await?;
    let mut outputs = match if delayed.is_empty() { draft.apply_all(operations) } else { Err(delayed) } {
        Ok(outputs) => outputs,
        refused => return Ok(Attempted::Done(refused)),
    };
    // A draft that changes nothing needs no commit.
    let Some(txn) = commit::transaction(&draft, revision) else { return Ok(Attempted::Done(Ok(outputs))) };
    if draft.slots.len() > COMPARED_KEYS_MAX {
        return Ok(Attempted::TooManyKeys(draft.slots.len()));
    }
    let Some(edited) = backend.edit(CollectionEdit::Txn(txn)).await? else {
        // The edit names a lease that is gone. The comparisons show that the sessions exist, so it is the
        // lease of a lock delay, and its session cannot be renewed any more.
        let locks = operations.iter().enumerate().filter_map(|(position, operation)| {
            let Verb::Lock(_, id) = &operation.verb else { return None };
            Some((position, Refusal::InvalidSession(id.clone())))
        });
        return Ok(Attempted::Done(Err(locks.collect())));
    };
    if !edited.txn.is_some_and(|txn| txn.succeeded) {
        return Ok(Attempted::Conflict);
    }
    // The indexes that the draft has left open are the revision of this commit.
    for output in &mut outputs {
        output.entry.create_index.get_or_insert(edited.revision);
        output.entry.modify_index.get_or_insert(edited.revision);
    }
    Ok(Attempted::Done(Ok(outputs)))
}

/// The operations that lock a key during its lock delay. As in Consul, no others are evaluated then.
async fn delayed_locks<B: Backend>(
    backend: &B,
    draft: &Draft,
    operations: &[Operation],
) -> Result<Vec<(usize, Refusal)>, B::Error> {
    let mut delayed = Vec::new();
    for (position, Operation { key, verb }) in operations.iter().enumerate() {
        if let (Verb::Lock(..), Some(slot)) = (verb, draft.slots.get(key))
            && let Some((delay, lease)) = slot.stored.ended_holder_delay()
            && is_delayed(backend, key, delay, lease).await?
        {
            let name = String::from_utf8_lossy(key.as_bytes());
            delayed.push((
                position,
                Refusal::Condition(format!("failed to lock key {name:?} due to lock delay")),
            ));
        }
    }
    Ok(delayed)
}
