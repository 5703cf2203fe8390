//! Runs operations on keys as one optimistic transaction: it reads their records into a draft, applies the
//! operations to that, commits, and starts again after a conflict. A *tree* is all keys with a prefix.
//!
//! Invariant: only a commit that was certainly not applied is repeated. An unknown outcome is reported to the
//! client.

use super::Keyspace;
use super::reader::Reader;
use crate::response::Error;
use auth::Scope;
use consul_keys::attempt::{self, Attempted, COMPARED_KEYS_MAX};
use consul_keys::draft::{Draft, Operation, Outcome, Verb};
use core::time::Duration;
use errors::{Diagnostic, duration_text};
use ring::backoff::Backoff;
use std::hash::{DefaultHasher, Hash, Hasher};
use store::Key;
use store::collection::KeyRange;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

/// A transaction that still conflicts after this time fails.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest pauses after conflicts.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(100));
/// After a conflict, a node's writers of one key take turns. Otherwise each commit would cost a failed
/// attempt of all the others. Keys are hashed to these locks, so unrelated keys may share one.
static TURNS: [Mutex<()>; 256] = [const { Mutex::const_new(()) }; 256];

impl Keyspace<'_> {
    /// Authorizes and runs the operations. If one of them writes, `reader` must be linearizable.
    pub(crate) async fn transact(
        &self,
        reader: &mut Reader<'_>,
        operations: &[Operation],
    ) -> Result<Outcome, Error> {
        operations.iter().try_for_each(|operation| self.authorize(operation))?;
        let (deadline, mut backoff) = (Instant::now() + CONFLICT_TIMEOUT, BACKOFF);
        let mut turn = None;
        loop {
            match self.attempt(reader, operations).await {
                Ok(Some(outcome)) => return Ok(outcome),
                // A revision that was compacted during the read is repeated like a conflict.
                Err(error) if !error.is(errors::REVISION_COMPACTED) => return Err(error),
                Ok(None) | Err(_) => {}
            }
            // A turn lasts for one attempt, and is not held during the pause.
            drop(turn);
            reader.restart();
            if Instant::now() > deadline {
                return Err(too_many_conflicts().into());
            }
            sleep(backoff.next_delay().mul_f64(rand::random())).await;
            turn = Some(
                timeout_at(deadline, turn_of(operations).lock()).await.map_err(|_| too_many_conflicts())?,
            );
        }
    }

    pub(crate) fn authorize(&self, Operation { key, verb }: &Operation) -> Result<(), Diagnostic> {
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
        let draft = load(reader, operations).await?;
        for session in draft.sessions.values() {
            self.authorize_session(session).await?;
        }
        match attempt::run(self, draft, reader.revision(), operations).await? {
            Attempted::Done(outcome) => Ok(Some(outcome)),
            Attempted::Conflict => Ok(None),
            Attempted::TooManyKeys(keys) => Err(too_many_keys(keys).into()),
        }
    }
}

/// The lock of `TURNS` for the first key that the operations write.
fn turn_of(operations: &[Operation]) -> &'static Mutex<()> {
    let mut hasher = DefaultHasher::new();
    operations
        .iter()
        .find(|operation| operation.verb.is_write())
        .map(|operation| &operation.key)
        .hash(&mut hasher);
    &TURNS[usize::from(hasher.finish().to_le_bytes()[0])]
}

/// Reads the records that the operations name. Each operation counts towards the reader's limit, even if it
/// repeats another, because each can return its records.
async fn load(reader: &mut Reader<'_>, operations: &[Operation]) -> Result<Draft, Error> {
    let mut draft = Draft::default();
    let keys: Vec<&Key> = operations.iter().filter(|op| !op.verb.is_on_tree()).map(|op| &op.key).collect();
    for (key, records) in keys.iter().zip(reader.keys(&keys).await?) {
        draft.load((*key).clone(), records);
    }
    for Operation { key, verb } in operations {
        if *verb == Verb::GetTree {
            reader.tree(key).await?.into_iter().for_each(|(key, records)| draft.load(key, records));
        } else if *verb == Verb::DeleteTree {
            draft.delayed_keys.extend(reader.delayed_keys(key).await?);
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
