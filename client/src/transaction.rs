//! Optimistic transactions, written as closures and retried on conflict.
//!
//! Invariants:
//! 1. The closure runs again only if its last commit was certainly not applied.
//! 2. Its result or error reaches the caller only if its reads have held at one instant.

mod attempt;
mod log;
mod one_call;
mod retries;

use crate::batch::{Answer, Operation};
use crate::error::{Detail, Error};
use crate::{Client, Condition, Entry, Patch, Value};
use attempt::{Attempt, Prefetch};
use log::{Answers, Log, OPERATIONS_PER_CALL_MAX};
use retries::Retries;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::Code;

/// A transaction in progress, passed to the closure of [`Client::transaction`].
///
/// Its operations see its own writes. Its reads may be mutually inconsistent. The closure's result or error is then dropped, and
/// the closure runs again. A panic is not caught, so return an error for a state that should be impossible.
///
/// Clones are handles to the same transaction. Its operations execute sequentially, and fail once the closure has returned.
/// It keeps the values that it has read and written until then.
#[derive(Clone, Debug)]
pub struct Transaction(Arc<Mutex<Option<Attempt>>>);

impl Transaction {
    /// Returns the value and version of `key`, or `None`. The transaction's own writes have version 0.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        entry_of(self.one(Operation::get(key)).await)
    }

    /// Like [`Transaction::get`] for each key, in their order. Up to 1000 keys take one call.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let (gets, mut answers) = (gets_of(keys), Vec::new());
        for part in gets.chunks(OPERATIONS_PER_CALL_MAX) {
            answers.extend(self.run(part).await?);
        }
        answers.into_iter().map(entry_of).collect()
    }

    /// Writes `value` to `key` when the transaction commits.
    pub async fn put(&self, key: &str, value: &Value) -> Result<(), Error> {
        let put = Operation::put(key, value, Condition::Always);
        self.one(put).await.map(drop)
    }

    /// Like [`Transaction::put`], for a key that expires `ttl` after the commit. It needs feature level 4.
    pub async fn put_for(&self, key: &str, value: &Value, ttl: Duration) -> Result<(), Error> {
        let put = Operation::put_for(key, value, Condition::Always, ttl);
        self.one(put).await.map(drop)
    }

    /// Like [`Transaction::put`], but the key keeps its time of expiry. It needs feature level 5.
    pub async fn put_keeping_ttl(&self, key: &str, value: &Value) -> Result<(), Error> {
        self.one(Operation::put(key, value, Condition::Always).keeping_ttl()).await.map(drop)
    }

    /// Makes `key` expire `ttl` after the commit, or with `None` never. If the key does not exist, the transaction can no longer
    /// commit. It needs feature level 5.
    pub async fn set_ttl(&self, key: &str, ttl: Option<Duration>) -> Result<(), Error> {
        self.one(Operation::set_ttl(key, ttl, Condition::Always)).await.map(drop)
    }

    /// Changes a part of the document at `key`. If that fails, the transaction can no longer commit. It needs feature level 4.
    pub async fn patch(&self, key: &str, patch: &Patch) -> Result<(), Error> {
        self.one(Operation::patch(key, patch, Condition::Always)).await.map(drop)
    }

    /// Removes `key` when the transaction commits. Returns whether it exists.
    pub async fn delete(&self, key: &str) -> Result<bool, Error> {
        Ok(self.one(Operation::delete(key, Condition::Always)).await?.existed)
    }

    /// Writes `new` to `key` if its value is `old`. Otherwise the transaction can no longer commit.
    pub async fn test_and_set(&self, key: &str, old: &Value, new: &Value) -> Result<(), Error> {
        self.one(Operation::test_and_set(key, old, new)).await.map(drop)
    }

    /// Adds `by` to the number at `key` and returns the sum. A missing key counts as zero.
    pub async fn add_on_number(&self, key: &str, by: &Value) -> Result<Option<Value>, Error> {
        Ok(self.one(Operation::add_on_number(key, by)).await?.value)
    }

    /// Prepends `add` to the list at `key`, then removes the first occurrence of each of `remove`.
    pub async fn add_del_on_list(&self, key: &str, add: &[Value], remove: &[Value]) -> Result<(), Error> {
        self.one(Operation::add_del_on_list(key, add, remove)).await.map(drop)
    }

    /// Runs several operations in order, in one call.
    pub async fn run(&self, operations: &[Operation]) -> Result<Vec<Result<Answer, Error>>, Error> {
        self.0.lock().await.as_mut().ok_or_else(has_ended)?.run(operations).await
    }

    async fn one(&self, operation: Operation) -> Result<Answer, Error> {
        let mut all = self.run(&[operation]).await?;
        all.pop().unwrap_or_else(|| Err(Error::malformed_response("the server", "no result of an operation")))
    }
}

fn gets_of(keys: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<Operation> {
    keys.into_iter().map(|key| Operation::get(key.as_ref())).collect()
}

fn entry_of(answer: Result<Answer, Error>) -> Result<Option<Entry>, Error> {
    match answer {
        Ok(a) => Ok(a.value.map(|value| Entry { value, version: a.version })),
        Err(Error::NotFound(_)) => Ok(None),
        Err(e) => Err(e),
    }
}

fn has_ended() -> Error {
    Error::Rejected(Box::new(Detail {
        code: errors::REQUEST_MALFORMED.code.into(),
        message: "the transaction has ended".into(),
        cause: "its handle was used after the closure had returned".into(),
        fix: "finish all operations inside the closure".into(),
        metadata: BTreeMap::new(),
        status: Code::InvalidArgument,
        endpoint: "the client".into(),
    }))
}

/// An outage does not follow from what was read, and an unknown outcome must never lead to a retry.
fn needs_validation(error: &Error) -> bool {
    !matches!(error, Error::Unavailable(_) | Error::CannotConnect { .. } | Error::Unknown(_))
        && !error.has_code(errors::TRANSACTION_CONFLICT)
}

impl Client {
    /// Runs `body` as a transaction and commits it: strictly serializable over all keys that it touches.
    ///
    /// After a conflict, the closure is retried until it commits or the deadline passes, so it should have no side
    /// effects outside the transaction. If it returns an error, nothing is committed. If the commit's response is
    /// lost, the client queries the outcome, and returns [`Error::Unknown`] only if no node can report it within 50 s.
    ///
    /// An `Ok` commits the writes so far, so make the application's own checks before the first write.
    ///
    /// ```no_run
    /// # use client::{Client, Error, Value};
    /// # async fn example(kv: &Client) -> Result<(), Error> {
    /// kv.transaction(|tx| async move {
    ///     tx.add_on_number("alice", &Value::int(-10)).await?;
    ///     tx.add_on_number("bob", &Value::int(10)).await
    /// })
    /// .await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn transaction<T, F, A>(&self, body: F) -> Result<T, Error>
    where
        F: Fn(Transaction) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        self.run_attempts(Prefetch::default(), body).await
    }

    /// Returns the entries that `keys` had at one instant, in their order, with `None` for a missing key.
    ///
    /// Up to 1000 keys with 64 MiB of values take one call. More can end in [`Error::Conflict`] if they keep changing.
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let gets = gets_of(keys);
        self.read_together(&gets).await?.into_iter().map(entry_of).collect()
    }

    async fn read_together(&self, gets: &[Operation]) -> Result<Answers, Error> {
        let prefetch = Prefetch { together: true, ..Prefetch::default() };
        self.run_attempts(prefetch, |tx| async move { tx.run(gets).await }).await
    }

    async fn run_attempts<T, F, A>(&self, mut prefetch: Prefetch, body: F) -> Result<T, Error>
    where
        F: Fn(Transaction) -> A,
        A: Future<Output = Result<T, Error>>,
    {
        let mut retries = Retries::new(self);
        loop {
            let attempt = Attempt::new(Log::new(self, retries.conflicts), prefetch);
            let tx = Transaction(Arc::new(Mutex::new(Some(attempt))));
            let result = body(tx.clone()).await;
            let mut attempt = tx.0.lock().await.take().ok_or_else(has_ended)?;
            let error = match result {
                Ok(out) => match attempt.commit(retries.deadline).await {
                    Ok(()) => return Ok(out),
                    Err(e) => e,
                },
                Err(e) => e,
            };
            attempt.release().await;
            let has_failed = needs_validation(&error);
            let error = if has_failed { attempt.validate().await.err().unwrap_or(error) } else { error };
            prefetch = attempt.into_prefetch(has_failed);
            retries.back_off(error).await?;
        }
    }
}
