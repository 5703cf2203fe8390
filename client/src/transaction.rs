//! Optimistic transactions, written as closures and retried on conflict.

use crate::attempts::Effect;
use crate::batch::{Answer, Operation, decode_results};
use crate::channel::Channel;
use crate::error::{Detail, Error};
use crate::{Client, Condition, Entry, Value, jittered};
use proto::v1;
use proto::v1::operation::Kind as Op;
use proto::v1::transactions_client::TransactionsClient;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::Code;

/// The backoff after the first conflict. It grows linearly with the number of conflicts.
const CONFLICT_PAUSE: Duration = Duration::from_millis(3);
/// The ring remembers a commit for a minute. After that, a node of 0.5 reports a conflict even if it was applied.
const COMMIT_REMEMBERED: Duration = Duration::from_secs(50);

/// A transaction in progress, passed to the closure of [`Client::transaction`].
///
/// Its operations see its own writes. Reads are validated at commit, so until then they may be mutually
/// inconsistent; a transaction that read an inconsistent state does not commit.
///
/// Clones are handles to the same transaction. Its operations execute sequentially.
#[derive(Clone, Debug)]
pub struct Transaction(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    client: Client,
    log: Mutex<bytes::Bytes>,
    conflicts: u32,
    /// Whether the previous attempt was read-only.
    only_reads: bool,
    has_written: AtomicBool,
}

fn service(channel: Channel) -> TransactionsClient<Channel> {
    TransactionsClient::new(channel).max_decoding_message_size(usize::MAX)
}

fn is_conflict(e: &Error) -> bool {
    e.detail().is_some_and(|d| d.code == errors::TRANSACTION_CONFLICT.code)
}

impl Transaction {
    /// Returns the value and version of `key`, or `None`. The transaction's own writes have version 0.
    pub async fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        match self.one(Operation::get(key)).await {
            Ok(a) => Ok(a.value.map(|value| Entry { value, version: a.version })),
            Err(Error::NotFound(_)) => Ok(None),
            Err(e) => Err(e),
        }
    }

    /// Writes `value` to `key` when the transaction commits.
    pub async fn put(&self, key: &str, value: &Value) -> Result<(), Error> {
        self.one(Operation::put(key, value, Condition::Always)).await.map(drop)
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
        if operations.iter().any(|o| !matches!(o.0.kind, Some(Op::Get(_)))) {
            self.0.has_written.store(true, Ordering::Relaxed);
        }
        let mut log = self.0.log.lock().await;
        let request = v1::ExecuteRequest {
            log: log.clone(),
            operations: operations.iter().map(|o| o.0.clone()).collect(),
            conflicts: self.0.conflicts,
            only_reads: self.0.only_reads,
            ..v1::ExecuteRequest::default()
        };
        let call = |c| {
            let request = request.clone();
            async move { service(c).execute(request).await }
        };
        let (answer, node) =
            self.0.client.run_within(self.0.client.attempt_timeout(), None, Effect::Read, call).await?;
        let answer = answer.into_inner();
        *log = answer.log;
        decode_results(answer.results, operations.len(), &node.address)
    }

    async fn one(&self, operation: Operation) -> Result<Answer, Error> {
        let mut all = self.run(&[operation]).await?;
        all.pop().unwrap_or_else(|| Err(Error::malformed_response("the server", "no result of an operation")))
    }

    /// Commits. If the outcome is unknown, repeats the commit until it is known or the deadline passes.
    async fn commit(&self, deadline: Instant) -> Result<(), Error> {
        let random = RandomState::new();
        let halves = [random.hash_one(1u8).to_be_bytes(), random.hash_one(2u8).to_be_bytes()];
        let request = v1::ExecuteRequest {
            log: self.0.log.lock().await.clone(),
            commit: true,
            commit_id: halves.concat().into(),
            conflicts: self.0.conflicts,
            ..v1::ExecuteRequest::default()
        };
        let forgotten_at = Instant::now() + COMMIT_REMEMBERED;
        let mut unknown_outcome = None;
        loop {
            let request =
                v1::ExecuteRequest { repeated_commit: unknown_outcome.is_some(), ..request.clone() };
            let call = |c| {
                let request = request.clone();
                async move { service(c).execute(request).await }
            };
            let failed = match self
                .0
                .client
                .run_within(self.0.client.attempt_timeout(), None, Effect::Write, call)
                .await
            {
                Ok((answer, node)) => return committed(&answer.into_inner(), &node.address),
                Err(e) => e,
            };
            match (&failed, &unknown_outcome) {
                (Error::Unknown(_), None) => unknown_outcome = Some(failed),
                // A failed retry says nothing about the outcome of the first attempt.
                (
                    Error::Unknown(_)
                    | Error::Unavailable(_)
                    | Error::CannotConnect { .. }
                    | Error::Rejected(_),
                    Some(_),
                ) => {}
                (_, Some(_)) if Instant::now() >= forgotten_at => {}
                (_, _) => return Err(failed),
            }
            let pause = jittered(Duration::from_millis(50));
            if Instant::now() + pause >= deadline.min(forgotten_at) {
                return Err(
                    unknown_outcome.unwrap_or_else(|| Error::malformed_response("the server", "no answer"))
                );
            }
            tokio::time::sleep(pause).await;
        }
    }
}

fn committed(answer: &v1::ExecuteResponse, endpoint: &str) -> Result<(), Error> {
    if answer.committed {
        return Ok(());
    }
    let key = answer.failed_key.clone().unwrap_or_default();
    Err(Error::Rejected(Box::new(Detail {
        code: errors::TRANSACTION_OPERATION_FAILED.code.into(),
        message: format!("the transaction was not committed: its operation on key \"{key}\" failed"),
        cause: "the operation returned an error with the reason".into(),
        fix: "return the operation's error from the closure".into(),
        metadata: BTreeMap::from([("key".to_owned(), key)]),
        status: Code::FailedPrecondition,
        endpoint: endpoint.to_owned(),
    })))
}

impl Client {
    /// Runs `body` as a transaction and commits it: strictly serializable over all keys that it touches.
    ///
    /// After a conflict, the closure is retried until it commits or the deadline passes, so it should have no side
    /// effects outside the transaction. If it returns an error, nothing is committed. If the commit's response is
    /// lost, the client queries the outcome, and returns [`Error::Unknown`] only if no node can report it.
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
        let deadline = Instant::now() + self.transaction_deadline();
        let (mut conflicts, mut only_reads) = (0, false);
        loop {
            let log = Mutex::new(bytes::Bytes::new());
            let (client, has_written) = (self.clone(), AtomicBool::new(false));
            let tx = Transaction(Arc::new(Inner { client, log, conflicts, only_reads, has_written }));
            let failed = match body(tx.clone()).await {
                Ok(out) => match tx.commit(deadline).await {
                    Ok(()) => return Ok(out),
                    Err(e) => e,
                },
                Err(e) => e,
            };
            conflicts += 1;
            only_reads = !tx.0.has_written.load(Ordering::Relaxed);
            let pause = jittered(CONFLICT_PAUSE * conflicts.min(16));
            if !is_conflict(&failed) || Instant::now() + pause >= deadline {
                return Err(failed);
            }
            tokio::time::sleep(pause).await;
        }
    }
}
