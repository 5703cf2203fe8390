//! Runs operations on keys as one optimistic transaction: read, apply, commit, and again after a conflict.
//!
//! Invariant: only a commit that was certainly not applied is repeated. An unknown outcome is reported to the client.

use super::draft::{Draft, Operation, Outcome, Refusal, Verb};
use super::layout::Kind;
use super::reader::Reader;
use super::{Keyspace, commit};
use crate::response::Error;
use auth::Scope;
use core::time::Duration;
use errors::{Diagnostic, duration_text};
use service::collections::CollectionError;
use store::StoreError;
use store::collection::KeyRange;
use tokio::time::{Instant, sleep};

/// A transaction that still conflicts after this time fails.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pause before the second attempt. It doubles with each further one, up to the maximum.
const BACKOFF_MIN: Duration = Duration::from_millis(1);
const BACKOFF_MAX: Duration = Duration::from_millis(100);
/// The most keys that a transaction which writes may read. Each adds comparisons to its log entry.
const COMPARED_KEYS_MAX: usize = 10_000;

impl Keyspace<'_> {
    /// Authorizes and runs the operations. If one of them writes, `reader` must be linearizable.
    pub(crate) async fn transact(
        &self,
        reader: &mut Reader<'_>,
        operations: &[Operation],
    ) -> Result<Outcome, Error> {
        operations.iter().try_for_each(|operation| self.authorize(operation))?;
        let (deadline, mut backoff) = (Instant::now() + CONFLICT_TIMEOUT, BACKOFF_MIN);
        loop {
            match self.attempt(reader, operations).await {
                Ok(Some(outcome)) => return Ok(outcome),
                Err(error) if !error.is(errors::REVISION_COMPACTED) => return Err(error),
                Ok(None) | Err(_) => {}
            }
            if Instant::now() > deadline {
                return Err(too_many_conflicts().into());
            }
            sleep(backoff * (getrandom::u32().unwrap_or(0) % 1024) / 1024).await;
            backoff = BACKOFF_MAX.min(2 * backoff);
            reader.restart();
        }
    }

    fn authorize(&self, Operation { key, verb }: &Operation) -> Result<(), Diagnostic> {
        let span =
            if verb.is_on_tree() { KeyRange::prefix(key.as_bytes()) } else { KeyRange::one(key.clone()) };
        if verb.is_write() {
            self.authorize_write(Scope::Range(&span))
        } else {
            self.authorize_read(Scope::Range(&span))
        }
    }

    /// `None` after a conflict.
    async fn attempt(
        &self,
        reader: &mut Reader<'_>,
        operations: &[Operation],
    ) -> Result<Option<Outcome>, Error> {
        let mut draft = load(reader, operations).await?;
        for session in draft.sessions.values() {
            self.authorize_session(session).await?;
        }
        let delayed = self.delayed_locks(&draft, operations).await?;
        let mut outputs = match if delayed.is_empty() { draft.apply_all(operations) } else { Err(delayed) } {
            Ok(outputs) => outputs,
            refused => return Ok(Some(refused)),
        };
        let Some(txn) = commit::transaction(&draft, reader.revision()) else { return Ok(Some(Ok(outputs))) };
        if draft.slots.len() > COMPARED_KEYS_MAX {
            return Err(too_many_keys(draft.slots.len()).into());
        }
        let revision = match self.txn(txn).await {
            Ok(edited) if edited.txn.as_ref().is_some_and(|txn| txn.succeeded) => edited.revision,
            Ok(_) => return Ok(None),
            // The sessions exist, so the lease of a lock delay has ended, and its session cannot be renewed any more.
            Err(CollectionError::Store(StoreError::LeaseNotFound)) => {
                let locks = operations.iter().enumerate().filter_map(|(position, operation)| {
                    let Verb::Lock(_, id) = &operation.verb else { return None };
                    Some((position, Refusal::InvalidSession(id.clone())))
                });
                return Ok(Some(Err(locks.collect())));
            }
            Err(error) => return Err(self.error(error)),
        };
        for output in &mut outputs {
            output.entry.create_index.get_or_insert(revision);
            output.entry.modify_index.get_or_insert(revision);
        }
        Ok(Some(Ok(outputs)))
    }

    /// The operations that lock a key during its lock delay. As in Consul, no others are evaluated then.
    async fn delayed_locks(
        &self,
        draft: &Draft,
        operations: &[Operation],
    ) -> Result<Vec<(usize, Refusal)>, Error> {
        let mut delayed = Vec::new();
        for (position, Operation { key, verb }) in operations.iter().enumerate() {
            if let (Verb::Lock(..), Some(slot)) = (verb, draft.slots.get(key))
                && let Some((delay, lease)) = slot.stored.ended_holder_delay()
                && self.is_delayed(key, delay, lease).await.map_err(|e| self.error(e))?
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
}

/// Reads what the operations name. Each counts towards the limit, also if it repeats another, because each can return its entries.
async fn load(reader: &mut Reader<'_>, operations: &[Operation]) -> Result<Draft, Error> {
    let mut draft = Draft::default();
    for Operation { key, verb } in operations {
        if *verb == Verb::GetTree {
            reader.tree(key).await?.into_iter().for_each(|(key, records)| draft.load(key, records));
        } else if *verb == Verb::DeleteTree {
            draft.delayed_keys.extend(reader.delayed_keys(key).await?);
        } else {
            let records = reader.key(key).await?;
            reader.keep(records.get(Kind::Value).map_or(0, |item| item.size_bytes())).await?;
            draft.load(key.clone(), records);
        }
        if let Verb::Lock(_, id) = verb
            && !draft.sessions.contains_key(id)
        {
            draft.sessions.extend(reader.session(id).await?.map(|session| (id.clone(), session)));
        }
    }
    Ok(draft)
}

fn too_many_conflicts() -> Diagnostic {
    Diagnostic::new(
        errors::NODE_BUSY,
        "the keys are changed too often; nothing was applied",
        format!(
            "for {}, other clients changed them before each attempt could commit",
            duration_text(CONFLICT_TIMEOUT)
        ),
        "retry with backoff, or read fewer keys in the transaction",
    )
}

fn too_many_keys(keys: usize) -> Diagnostic {
    Diagnostic::new(
        errors::TOO_MANY_KEYS,
        "the transaction has too many keys; nothing was applied",
        format!("it writes, and it reads {keys} keys; the limit is {COMPARED_KEYS_MAX}"),
        "read the tree in a request of its own",
    )
}
