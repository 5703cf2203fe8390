//! The loop that runs a transaction until it commits. Each run calls the user's closure, and then commits
//! what that has read and written.
//!
//! Invariants:
//! 1. The closure runs again only if its last commit was certainly not applied.
//! 2. Its result or error reaches the caller only if its reads have held at one instant.

use super::failure::Failure;
use super::guard::Guard;
use super::handle::{Transaction, entry_of};
use super::plain::Prefetch;
use super::retries::{Retries, place_after};
use super::run::{Expected, Run};
use crate::batch::{Answers, Operation};
use crate::error::Error;
use crate::{Client, Entry};
use tokio::time::Instant;

/// Runs transactions that commit only while locks and leases are held; see [`Client::holding`].
///
/// The guards and the transaction's other keys must be in one collection, or else be plain keys. A lost lock
/// is [`Error::Conflict`] with the code `KV-CON-002`, and a lost lease [`Error::NotFound`] with `KV-COL-003`.
/// Neither is retried.
#[derive(Clone, Debug)]
pub struct Holding {
    client: Client,
    /// The collection of the operations that name none.
    collection: Option<String>,
    guards: Vec<Guard>,
}

impl Holding {
    pub(super) fn new(client: &Client, collection: Option<&str>) -> Holding {
        Holding { client: client.clone(), collection: collection.map(str::to_owned), guards: Vec::new() }
    }

    /// Requires one more lock or lease.
    pub fn holding(mut self, guard: impl Into<Guard>) -> Holding {
        self.guards.push(guard.into());
        self
    }

    /// As [`Client::transaction`].
    pub async fn transaction<T, F, A>(&self, body: F) -> Result<T, Error>
    where
        F: Fn(Transaction) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        Ok(self.run_until_committed(Expected::default(), body).await?.0)
    }

    /// As [`Client::commit`].
    pub async fn commit(&self, operations: &[Operation]) -> Result<Option<Answers>, Error> {
        self.commit_operations(operations, false).await
    }

    /// *Stages* the operations, which leaves as many as possible to the commit's call. With `prepares`, those
    /// on plain keys run in a call before it, so that their results survive a lost response to the commit.
    pub(super) async fn commit_operations(
        &self,
        operations: &[Operation],
        prepares: bool,
    ) -> Result<Option<Answers>, Error> {
        if operations.iter().all(Operation::is_get) {
            return self.read_together(operations).await.map(Some);
        }
        let stage = |tx: Transaction| async move { tx.stage(operations, prepares).await };
        Ok(self.run_until_committed(Expected::default(), stage).await?.1)
    }

    pub(super) async fn get_many(&self, gets: &[Operation]) -> Result<Vec<Option<Entry>>, Error> {
        self.read_together(gets).await?.into_iter().map(entry_of).collect()
    }

    /// Runs gets as a transaction. Plain keys without guards are read from one state, which needs no commit.
    async fn read_together(&self, gets: &[Operation]) -> Result<Answers, Error> {
        let together = self.guards.is_empty() && gets.iter().all(|get| get.collection.is_none());
        let expected = Expected { plain: Prefetch { together, ..Prefetch::default() }, items: None };
        Ok(self.run_until_committed(expected, |tx| async move { tx.run(gets).await }).await?.0)
    }

    /// Returns the closure's result, and those of the operations that it has staged. `expected` has the keys
    /// that a run is expected to read, which each run passes on to the next.
    async fn run_until_committed<T, F, A>(
        &self,
        mut expected: Expected,
        body: F,
    ) -> Result<(T, Option<Answers>), Error>
    where
        F: Fn(Transaction) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        let mut retries = Retries::new(&self.client);
        loop {
            let run =
                Run::new(&self.client, self.collection.as_deref(), &self.guards, &retries, expected.clone())?;
            let tx = Transaction::begin(run, self.collection.clone());
            let began = Instant::now();
            let result = body(tx.clone()).await;
            // A run that was still waiting for its turn has not shown what the transaction does.
            let was_queued = result.as_ref().is_err_and(|error| place_after(error).is_some());
            let mut run = tx.end().await?;
            match run.finish(result).await {
                Ok(done) => return Ok(done),
                Err(Failure::Transaction(error)) => return Err(error),
                // Only this run has failed. `back_off` waits, or returns the error if no run may follow.
                Err(Failure::Run(error)) => retries.back_off(error).await?,
            }
            if !was_queued {
                // The next run's turn is sized by the time of this one. But a run that only reads, both plain
                // keys and a collection, may have waited behind the writes that its own turn delays.
                if !run.is_mixed_reader() {
                    retries.record_run(began);
                }
                expected = run.into_expected();
            }
        }
    }
}
