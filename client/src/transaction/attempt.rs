//! One run of a transaction: its plain keys, its collection and its guards.
//!
//! Invariants:
//! 1. An operation that would add a second collection sends nothing, and the attempt can no longer commit.
//! 2. An attempt with plain keys and a collection ends with a commit even if it writes nothing, because only that proves that
//!    its reads held at one instant.

use super::commit::commit;
use super::draft::{CollectionDraft, Committed, Draft, Turn};
use super::failure::Failure;
use super::guard::{Guard, check_locks, lock_reads, second_collection};
use super::items::{CollectionPart, ExpectedItems};
use super::log::{Answers, Log, OPERATIONS_PER_CALL_MAX, check_answers};
use super::plain::{PlainPart, Prefetch};
use super::retries::Retries;
use crate::Client;
use crate::attempts::Effect;
use crate::batch::Operation;
use crate::error::Error;
use errors::key_text;
use std::collections::BTreeSet;
use tokio::time::Instant;

/// The keys that an attempt is expected to read.
#[derive(Debug, Default)]
pub(super) struct Expected {
    pub(super) plain: Prefetch,
    pub(super) items: Option<ExpectedItems>,
}

/// The operations of one kind of keys, in a transaction that is a list of operations.
#[derive(Debug, Default)]
struct Staged {
    /// Those that the commit runs.
    operations: Vec<Operation>,
    /// The results, if they have run before the commit.
    answers: Option<Answers>,
}

#[derive(Debug)]
pub(super) struct Attempt {
    client: Client,
    conflicts: u32,
    deadline: Instant,
    guards: Vec<Guard>,
    plain: PlainPart,
    uses_plain_keys: bool,
    /// It exists once the transaction, a guard or an operation has named a collection.
    items: Option<CollectionPart>,
    expected_items: Option<ExpectedItems>,
    turn: Turn,
    staged_plain: Staged,
    staged_items: Staged,
    /// For each staged operation, whether it is in the collection.
    staged_order: Vec<bool>,
    /// The error of an operation that does not fit into this transaction.
    misuse: Option<Error>,
    /// Whether it has ended with an error that had to be validated.
    has_failed: bool,
}

impl Attempt {
    /// Fails if the transaction's own `collection` and its guards name several collections.
    pub(super) fn new(
        client: &Client,
        collection: Option<&str>,
        guards: &[Guard],
        retries: &Retries,
        expected: Expected,
    ) -> Result<Attempt, Error> {
        let mut attempt = Attempt {
            client: client.clone(),
            conflicts: retries.conflicts,
            deadline: retries.deadline,
            guards: guards.to_vec(),
            plain: PlainPart::new(Log::new(client, retries.conflicts), expected.plain),
            uses_plain_keys: false,
            items: None,
            expected_items: expected.items,
            turn: Turn::default(),
            staged_plain: Staged::default(),
            staged_items: Staged::default(),
            staged_order: Vec::new(),
            misuse: None,
            has_failed: false,
        };
        if let Some(name) = collection.or_else(|| guards.iter().find_map(|guard| guard.collection.as_deref()))
        {
            attempt.choose_collection(name)?;
        }
        Ok(attempt)
    }

    fn choose_collection(&mut self, name: &str) -> Result<(), Error> {
        self.guards.iter().try_for_each(|guard| guard.check_collection(name))?;
        let part = self.items.get_or_insert_with(|| {
            CollectionPart::new(self.client.collection(name), self.conflicts, self.expected_items.take())
        });
        if part.collection.name() == name {
            return Ok(());
        }
        let (first, second) = (key_text(part.collection.name()), key_text(name));
        Err(second_collection(
            format!("it already uses the collection \"{first}\", and now asks for \"{second}\""),
            format!(
                "keep those keys in tx.collection(\"{first}\") under a prefix, or in the plain keys of kv.transaction"
            ),
        ))
    }

    fn admit(&mut self, operation: &Operation) -> Result<(), Error> {
        match (&operation.collection, &operation.lease) {
            (None, None) => self.uses_plain_keys = true,
            (None, Some(_)) => {
                return Err(Error::misuse(
                    "a plain key cannot be attached to a lease; nothing was applied",
                    format!("the key \"{}\" is in no collection", key_text(operation.key())),
                    "write it in the lease's collection with tx.collection(name).put_with, or give it a TTL with put_for",
                ));
            }
            (Some(name), lease) => {
                self.choose_collection(name)?;
                lease.iter().try_for_each(|lease| Guard::from(lease.clone()).check_collection(name))?;
            }
        }
        Ok(())
    }

    fn admit_all(&mut self, operations: &[Operation]) -> Result<(), Error> {
        let admitted = operations.iter().try_for_each(|operation| self.admit(operation));
        admitted.inspect_err(|error| self.misuse = Some(error.clone()))
    }

    pub(super) async fn run(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
        self.admit_all(operations)?;
        let order = order_of(operations);
        let Some(part) = self.items.as_mut().filter(|_| order.contains(&true)) else {
            return self.plain.run(operations).await;
        };
        let (in_collection, plain) = split(operations);
        let items = part.run(&in_collection, &mut self.turn).await?;
        let plain = if plain.is_empty() { Vec::new() } else { self.plain.run(&plain).await? };
        Ok(merge(&order, plain, items))
    }

    /// Takes all operations of a transaction, and leaves as many as possible to the commit. With `prepares`, those on plain keys
    /// run before it, unless the transaction has had a conflict.
    pub(super) async fn stage(&mut self, operations: &[Operation], prepares: bool) -> Result<(), Error> {
        self.admit_all(operations)?;
        self.staged_order = order_of(operations);
        let (in_collection, plain) = split(operations);
        if let Some(part) = &mut self.items
            && writes_a_key_twice(&in_collection)
        {
            let answers = part.run(&in_collection, &mut self.turn).await?;
            check_answers(&in_collection, &answers)?;
            self.staged_items.answers = Some(answers);
        } else {
            self.staged_items.operations = in_collection;
        }
        if plain.len() > OPERATIONS_PER_CALL_MAX || (prepares && self.conflicts == 0) {
            self.staged_plain.answers = Some(self.plain.prepare(&plain).await?);
        } else {
            self.staged_plain.operations = plain;
        }
        Ok(())
    }

    fn has_writes(&self) -> bool {
        let mut staged = self.staged_plain.operations.iter().chain(&self.staged_items.operations);
        self.plain.has_writes()
            || self.items.as_ref().is_some_and(CollectionPart::has_writes)
            || staged.any(|o| !o.is_get())
    }

    fn is_mixed(&self) -> bool {
        self.uses_plain_keys && self.items.is_some()
    }

    /// Ends the attempt after its closure has returned `result`. Also returns the results of the staged operations, unless they
    /// were lost.
    pub(super) async fn finish<T>(
        &mut self,
        result: Result<T, Error>,
    ) -> Result<(T, Option<Answers>), Failure> {
        let ended = match (result, self.misuse.take()) {
            (result, Some(misuse)) => Err(Failure::Transaction(result.err().unwrap_or(misuse))),
            (Err(error), None) => Err(self.validated(error).await),
            (Ok(out), None) => match self.commit().await {
                Ok(committed) => Ok((out, self.staged_answers(committed))),
                // The closure has ignored an error, which may follow from inconsistent reads.
                Err(Failure::Attempt(error)) if error.has_code(errors::TRANSACTION_OPERATION_FAILED) => {
                    Err(self.validated(error).await)
                }
                Err(failure) => Err(failure),
            },
        };
        self.release().await;
        ended
    }

    async fn commit(&mut self) -> Result<Committed, Failure> {
        if self.items.is_none() && !self.guards.is_empty() {
            return Err(Failure::Transaction(Error::misuse(
                "the collection of the lease is unknown; nothing was applied",
                "the transaction holds a bare ID, and uses no collection",
                "hold kv.collection(name).lease_by_id(id)",
            )));
        }
        let writes = self.items.as_ref().map(CollectionPart::writes).transpose().map_err(Failure::Attempt)?;
        self.plain.complete_log().await.map_err(Failure::Attempt)?;
        let has_writes = self.has_writes();
        let is_staged = !self.staged_plain.operations.is_empty() || !self.staged_items.operations.is_empty();
        if !has_writes && !is_staged && !self.is_mixed() && self.guards.iter().all(|g| g.as_lock().is_some())
        {
            return self.end_read_only().await.map(|()| Committed::empty()).map_err(Failure::Attempt);
        }
        self.plain.leave_release_to_commit();
        let writes = writes.unwrap_or_default();
        let operations = if writes.is_empty() { &self.staged_items.operations } else { &writes };
        let collection = self.items.as_ref().map(|part| CollectionDraft {
            collection: &part.collection,
            guards: &self.guards,
            reads: part.reads(),
            operations,
        });
        let draft = Draft {
            client: &self.client,
            conflicts: self.conflicts,
            deadline: self.deadline,
            log: self.uses_plain_keys.then_some(self.plain.log()),
            operations: &self.staged_plain.operations,
            collection,
            has_writes,
        };
        commit(&draft, &mut self.turn).await
    }

    /// Ends an attempt that has only read one kind of keys, which logs nothing.
    async fn end_read_only(&mut self) -> Result<(), Error> {
        match &self.items {
            // A lock that was held before the reads and still is, was also held at their revision.
            Some(part) if !self.guards.is_empty() => check_locks(
                &self.guards,
                &part.collection.edit_as(lock_reads(&self.guards), Effect::Read).await?,
            ),
            None if !self.plain.is_known_consistent() => {
                self.plain.leave_release_to_commit();
                self.plain.log().validate().await
            }
            Some(_) | None => Ok(()),
        }
    }

    fn staged_answers(&mut self, committed: Committed) -> Option<Answers> {
        let complete = |staged: &mut Staged, answers: Option<Answers>| {
            staged.answers.take().or(answers.filter(|all| check_answers(&staged.operations, all).is_ok()))
        };
        let plain = complete(&mut self.staged_plain, committed.plain)?;
        Some(merge(&self.staged_order, plain, complete(&mut self.staged_items, committed.items)?))
    }

    /// Returns `error` if one state explains every result that the closure has seen, and otherwise a conflict.
    async fn validated(&mut self, error: Error) -> Failure {
        self.has_failed = needs_validation(&error);
        if self.has_failed
            && let Err(failure) = self.validate().await
        {
            return failure;
        }
        Failure::Attempt(error)
    }

    async fn validate(&mut self) -> Result<(), Failure> {
        let Some(part) = self.items.as_ref().filter(|part| part.has_reads() && self.plain.has_reads()) else {
            // The reads of a collection have one revision. Those of plain keys must not wait for their own reservations.
            self.plain.release().await;
            return self.plain.validate().await.map_err(Failure::Attempt);
        };
        let log = self.plain.log_of_reads().await.map_err(Failure::Attempt)?;
        let collection = CollectionDraft {
            collection: &part.collection,
            guards: &[],
            reads: part.reads(),
            operations: &[],
        };
        let draft = Draft {
            client: &self.client,
            conflicts: self.conflicts,
            deadline: self.deadline,
            log: Some(&log),
            operations: &[],
            collection: Some(collection),
            has_writes: false,
        };
        commit(&draft, &mut self.turn).await.map(drop)
    }

    /// Releases the keys that a retry has reserved, unless a commit has.
    async fn release(&mut self) {
        self.plain.release().await;
        if let (Some(part), Some(reservation)) = (&self.items, self.turn.reservation.take()) {
            part.decider().release(reservation).await;
        }
    }

    /// What the next attempt should fetch.
    pub(super) fn into_expected(self) -> Expected {
        let commit_bytes = self.has_writes().then_some(self.turn.commit_bytes);
        // One state of the plain keys would not spare a mixed attempt its commit, so that reserves them instead.
        let together = !self.is_mixed() && (self.has_failed || !self.plain.has_writes());
        let items = self.items.map_or(self.expected_items, |part| part.into_expected(commit_bytes));
        Expected { plain: self.plain.into_prefetch(together), items }
    }
}

/// An outage does not follow from what was read, and an unknown outcome must never lead to a retry.
fn needs_validation(error: &Error) -> bool {
    !matches!(error, Error::Unavailable(_) | Error::CannotConnect { .. } | Error::Unknown(_))
        && !error.has_code(errors::TRANSACTION_CONFLICT)
}

fn writes_a_key_twice(operations: &[Operation]) -> bool {
    let mut written = BTreeSet::new();
    operations.iter().any(|operation| !operation.is_get() && !written.insert(operation.key()))
}

/// For each operation, whether it is in a collection.
fn order_of(operations: &[Operation]) -> Vec<bool> {
    operations.iter().map(|operation| operation.collection.is_some()).collect()
}

/// The operations in a collection, and those on plain keys.
fn split(operations: &[Operation]) -> (Vec<Operation>, Vec<Operation>) {
    operations.iter().cloned().partition(|operation| operation.collection.is_some())
}

/// Puts the results of both kinds back into the order of their operations.
fn merge(order: &[bool], plain: Answers, items: Answers) -> Answers {
    let (mut plain, mut items) = (plain.into_iter(), items.into_iter());
    order.iter().filter_map(|is_item| if *is_item { items.next() } else { plain.next() }).collect()
}
