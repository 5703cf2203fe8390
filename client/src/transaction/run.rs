//! One run of a transaction: its plain keys, its collection and its guards.
//!
//! A run is *mixed* if it uses both plain keys and a collection. A transaction that is a list of operations,
//! not a closure, *stages* them: it leaves them to the commit. *Items* are the keys of the collection.
//!
//! A closure may fail only because its reads were inconsistent. So its error is *validated*: it is returned
//! if the reads held at one instant, and is otherwise replaced by a conflict. `Failure::Run` may lead to
//! another run, while `Failure::Transaction` is final.
//!
//! Invariants:
//! 1. An operation that would add a second collection sends nothing, and the run can no longer commit.
//! 2. A run with plain keys and a collection ends with a commit even if it writes nothing, because only that
//!    proves that its reads held at one instant.

use super::commit::commit;
use super::draft::{CollectionDraft, Draft, Turn};
use super::failure::Failure;
use super::guard::{Guard, second_collection};
use super::items::{CollectionPart, ExpectedItems};
use super::log::{Log, OPERATIONS_PER_CALL_MAX};
use super::plain::{PlainPart, Prefetch};
use super::retries::{Retries, Retry};
use crate::Client;
use crate::batch::{Answers, Operation};
use crate::error::Error;
use errors::key_text;
use proto::v1::{ItemRange, ItemRangeResult};
use tokio::time::Instant;

/// The keys that a run is expected to read.
#[derive(Clone, Debug, Default)]
pub(super) struct Expected {
    pub(super) plain: Prefetch,
    pub(super) items: Option<ExpectedItems>,
}

#[derive(Debug)]
pub(super) struct Run {
    client: Client,
    retry: Retry,
    deadline: Instant,
    guards: Vec<Guard>,
    plain: PlainPart,
    uses_plain_keys: bool,
    /// It exists once the transaction, a guard or an operation has named a collection.
    items: Option<CollectionPart>,
    expected_items: Option<ExpectedItems>,
    turn: Turn,
    /// The operations that the commit runs, in a transaction that is a list of operations.
    staged: Vec<Operation>,
    /// Set if the operations on plain keys have run before the commit. It has the result of `order_of` for
    /// all operations, and the results of those on plain keys.
    prepared: Option<(Vec<bool>, Answers)>,
    /// The error of an operation that does not fit into this transaction.
    misuse: Option<Error>,
    /// Whether it has ended with an error that had to be validated.
    has_failed: bool,
}

impl Run {
    /// Fails if the transaction's own `collection` and its guards name several collections.
    pub(super) fn new(
        client: &Client,
        collection: Option<&str>,
        guards: &[Guard],
        retries: &Retries,
        expected: Expected,
    ) -> Result<Run, Error> {
        let mut run = Run {
            client: client.clone(),
            retry: retries.next,
            deadline: retries.deadline,
            guards: guards.to_vec(),
            plain: PlainPart::new(Log::new(client, retries.next), expected.plain),
            uses_plain_keys: false,
            items: None,
            expected_items: expected.items,
            turn: Turn::default(),
            staged: Vec::new(),
            prepared: None,
            misuse: None,
            has_failed: false,
        };
        if let Some(name) = collection.or_else(|| guards.iter().find_map(|guard| guard.collection.as_deref()))
        {
            run.choose_collection(name)?;
        }
        Ok(run)
    }

    fn choose_collection(&mut self, name: &str) -> Result<(), Error> {
        self.guards.iter().try_for_each(|guard| guard.check_collection(name))?;
        let part = self.items.get_or_insert_with(|| {
            CollectionPart::new(self.client.collection(name), self.retry, self.expected_items.take())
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

    /// Notes which kind of keys an operation uses. Fails if it does not fit into this transaction.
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

    pub(super) async fn execute(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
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

    /// Leaves an addition to the commit.
    pub(super) fn add(&mut self, addition: &Operation) -> Result<(), Error> {
        self.admit_all(core::slice::from_ref(addition))?;
        match &mut self.items {
            Some(part) if addition.collection.is_some() => part.add(addition),
            _ => self.plain.add(addition),
        }
        Ok(())
    }

    /// Lists one page of keys, or counts them.
    pub(super) async fn read_range(
        &mut self,
        collection: Option<&str>,
        range: ItemRange,
    ) -> Result<ItemRangeResult, Error> {
        match collection {
            Some(name) => {
                self.choose_collection(name).inspect_err(|error| self.misuse = Some(error.clone()))?
            }
            None => self.uses_plain_keys = true,
        }
        match &mut self.items {
            Some(part) if collection.is_some() => part.read_range(range, &mut self.turn).await,
            _ => self.plain.read_range(range).await,
        }
    }

    /// Takes all operations of a transaction, and leaves as many as possible to the commit. With `prepares`,
    /// those on plain keys run before it, unless the transaction has had a conflict.
    pub(super) async fn stage(&mut self, operations: &[Operation], prepares: bool) -> Result<(), Error> {
        self.admit_all(operations)?;
        let order = order_of(operations);
        let plain_len = order.iter().filter(|is_item| !**is_item).count();
        if plain_len > OPERATIONS_PER_CALL_MAX || (prepares && self.retry.conflicts == 0) {
            let (in_collection, plain) = split(operations);
            self.prepared = Some((order, self.plain.prepare(&plain).await?));
            self.staged = in_collection;
        } else {
            self.staged = operations.to_vec();
        }
        Ok(())
    }

    fn has_writes(&self) -> bool {
        self.plain.has_writes()
            || self.items.as_ref().is_some_and(CollectionPart::has_writes)
            || self.staged.iter().any(|o| !o.is_get())
    }

    fn is_mixed(&self) -> bool {
        self.uses_plain_keys && self.items.is_some()
    }

    /// Whether it is mixed and writes nothing. Its commit may then wait behind the writes that its own turn
    /// delays, so its duration says nothing about the client's speed.
    pub(super) fn is_mixed_reader(&self) -> bool {
        self.is_mixed() && !self.has_writes()
    }

    /// Ends the run after its closure has returned `result`. Also returns the results of the staged
    /// operations, unless they were lost.
    pub(super) async fn finish<T>(
        &mut self,
        result: Result<T, Error>,
    ) -> Result<(T, Option<Answers>), Failure> {
        let ended = match (result, self.misuse.take()) {
            (result, Some(misuse)) => Err(Failure::Transaction(result.err().unwrap_or(misuse))),
            (Err(error), None) => Err(self.validated(error).await),
            (Ok(out), None) => match self.commit().await {
                Ok(committed) => Ok((out, self.staged_answers(committed))),
                Err(Failure::Run(error)) if may_follow_from_reads(&error) => Err(self.validated(error).await),
                Err(failure) => Err(failure),
            },
        };
        self.release().await;
        ended
    }

    async fn commit(&mut self) -> Result<Option<Answers>, Failure> {
        if self.items.is_none() && !self.guards.is_empty() {
            return Err(Failure::Transaction(Error::misuse(
                "the collection of the lease is unknown; nothing was applied",
                "the transaction holds a bare ID, and uses no collection",
                "hold kv.collection(name).lease_by_id(id)",
            )));
        }
        // The closure's writes of plain keys that no call has carried yet.
        let unsent = self.plain.take_for_commit().await.map_err(Failure::Run)?;
        let has_writes = self.has_writes();
        let only_reads_one_kind = !has_writes && self.staged.is_empty() && !self.is_mixed();
        if only_reads_one_kind && self.guards.is_empty() {
            // The reads of a collection have one revision, so they need no check.
            if !self.plain.is_known_consistent() {
                self.plain.leave_release_to_commit();
                self.plain.log().validate().await.map_err(Failure::Run)?;
            }
            return Ok(Some(Vec::new()));
        }
        self.plain.leave_release_to_commit();
        let collection = self.items.as_ref().map(|part| CollectionDraft {
            collection: &part.collection,
            guards: &self.guards,
            // For a run that has only read the collection, the commit checks just the guards. A lock or lease
            // that was held before the reads and still is, was also held at their revision. Otherwise it gets
            // the reads and, with `false`, the writes too.
            items: if only_reads_one_kind { Vec::new() } else { part.to_commit(false) },
        });
        let draft = Draft {
            client: &self.client,
            conflicts: self.retry.conflicts,
            deadline: self.deadline,
            log: self.uses_plain_keys.then_some(self.plain.log()),
            // A transaction is either a closure or a list of operations.
            operations: if unsent.is_empty() { &self.staged } else { &unsent },
            collection,
            has_writes,
        };
        commit(draft, &mut self.turn).await
    }

    /// The results of all operations of a list, given the results that the commit has returned.
    fn staged_answers(&mut self, committed: Option<Answers>) -> Option<Answers> {
        let Some((order, plain)) = self.prepared.take() else { return committed };
        Some(merge(&order, plain, if self.staged.is_empty() { Vec::new() } else { committed? }))
    }

    /// Returns `error` if one state explains every result that the closure has seen, and otherwise a
    /// conflict.
    async fn validated(&mut self, error: Error) -> Failure {
        self.has_failed = needs_validation(&error);
        if self.has_failed
            && let Err(failure) = self.validate().await
        {
            return failure;
        }
        Failure::Run(error)
    }

    /// Fails with a conflict unless the run's reads have held at one instant. Reads of both kinds need a
    /// commit without writes to show that.
    async fn validate(&mut self) -> Result<(), Failure> {
        let Some(part) = self.items.as_ref().filter(|part| part.has_reads() && self.plain.has_reads()) else {
            // The reads of a collection have one revision.
            return self.plain.validate().await.map_err(Failure::Run);
        };
        let log = self.plain.log_of_reads().await.map_err(Failure::Run)?;
        let collection =
            CollectionDraft { collection: &part.collection, guards: &[], items: part.to_commit(true) };
        let draft = Draft {
            client: &self.client,
            conflicts: self.retry.conflicts,
            deadline: self.deadline,
            log: Some(&log),
            operations: &[],
            collection: Some(collection),
            has_writes: false,
        };
        commit(draft, &mut self.turn).await.map(drop)
    }

    /// Releases the keys that a retry has reserved, unless a commit has.
    async fn release(&mut self) {
        self.plain.release().await;
        if let (Some(part), Some(reservation)) = (&self.items, self.turn.reservation.take()) {
            part.decider().release(reservation).await;
        }
    }

    /// What the next run should fetch.
    pub(super) fn into_expected(self) -> Expected {
        let commit_bytes = self.has_writes().then_some(self.turn.commit_bytes);
        // With `together`, the next run reads all plain keys from one state, and so may end without a commit.
        // A mixed run always needs one, so it reserves the keys instead.
        let together = !self.is_mixed() && (self.has_failed || !self.plain.has_writes());
        let items = self.items.map_or(self.expected_items, |part| part.into_expected(commit_bytes));
        Expected { plain: self.plain.into_prefetch(together), items }
    }
}

/// Whether inconsistent reads may have led to a denial: the closure has ignored an error, or has made an
/// addition that fails.
fn may_follow_from_reads(denial: &Error) -> bool {
    [errors::TRANSACTION_OPERATION_FAILED, errors::VALUE_WRONG_TYPE, errors::SUM_NOT_FINITE]
        .into_iter()
        .any(|code| denial.has_code(code))
}

/// An outage does not follow from what was read, and an unknown outcome must never lead to a retry.
fn needs_validation(error: &Error) -> bool {
    !matches!(error, Error::Unavailable(_) | Error::CannotConnect { .. } | Error::Unknown(_))
        && !error.has_code(errors::TRANSACTION_CONFLICT)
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
