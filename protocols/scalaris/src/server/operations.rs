//! Operations on keys: auto-commit operations, transaction steps, and the delete that reports replica counts.

use super::{Server, WriteResult, as_outcome};
use crate::call::{Edit, Operation, Request};
use crate::envelope::Error;
use crate::error::{TOO_MANY_OPERATIONS, refused, unrepresentable_error};
use crate::json::Json;
use crate::log::Log;
use crate::node::Node;
use crate::outcome::Outcome;
use crate::transaction::{self, EditLimitExceeded, Read};
use core::time::Duration;
use messages::api::TxRequest;
use messages::tx::Step;
use messages::{Reply, Request as CoreRequest};
use std::collections::BTreeMap;
use store::{Change, ChangeRefusal, Condition, Data, Key, Value};
use tokio::time::Instant;

/// The maximum number of concurrent operations in `req_list_commit_each`.
const CONCURRENT_OPERATIONS_MAX: usize = 50;
/// The maximum number of attempts to edit a string as a list, if it changes concurrently.
const EDIT_ATTEMPTS_MAX: usize = 8;
/// The minimum timeout of a delete. Scalaris counts whole seconds, and treats 0 as the next tick.
const DELETE_WAIT_MIN: Duration = Duration::from_secs(1);

impl<N: Node> Server<N> {
    /// Executes one auto-commit operation.
    pub(super) async fn single(&self, key: &str, operation: &Operation) -> Result<Json, Error> {
        let began = Instant::now();
        let outcome = self.operation(key, operation).await?;
        self.record_latency(began);
        outcome.json().map_err(unrepresentable_error)
    }

    pub(super) async fn operation(&self, key: &str, operation: &Operation) -> Result<Outcome, Error> {
        match operation {
            Operation::Read => {
                self.read(key, self.request_core(CoreRequest::Get { key: Key::new(key.as_bytes()) }).await?)
            }
            Operation::Edit(edit) => match transaction::change(edit) {
                Ok(change) => self.edit(key, edit, change).await,
                Err(outcome) => Ok(outcome),
            },
        }
    }

    /// Converts the reply to a read into an outcome.
    pub(super) fn read(&self, key: &str, reply: Reply) -> Result<Outcome, Error> {
        Ok(match self.read_result(key, reply)? {
            Ok((value, _)) => value.map_or(Outcome::NotFound, Outcome::Value),
            Err(outcome) => outcome,
        })
    }

    /// Reads the value and version of a key, or returns the outcome to report instead.
    pub(super) async fn get(&self, key: &str) -> Result<Result<(Option<Value>, u64), Outcome>, Error> {
        let reply = self.request_core(CoreRequest::Get { key: Key::new(key.as_bytes()) }).await?;
        self.read_result(key, reply)
    }

    async fn edit(&self, key: &str, edit: &Edit, first: Change) -> Result<Outcome, Error> {
        let mut change = first.clone();
        for _ in 0..EDIT_ATTEMPTS_MAX {
            let (mut refused, version, value) = match self.change(key, change).await? {
                WriteResult::Done => return Ok(Outcome::Ok),
                WriteResult::Failed(f) => return self.change_failed(f, key),
                WriteResult::Refused { refusal, version, value } => (refusal, version, value),
            };
            let is_text = |v: &&Value| transaction::is_text_edited(edit, v);
            if let Some(text) = value.as_ref().filter(is_text)
                && !matches!(refused, ChangeRefusal::TooLarge { .. })
            {
                self.node.convert(transaction::text_bytes(text)).await;
                match transaction::edit_text(&first, text, version, self.settings().value_bytes_max) {
                    // A string is a list of characters. Replace it with the edited list, unless it has changed.
                    store::ChangeOutcome::Write(Some(list)) => {
                        change = Change::Put { value: list, condition: Condition::Version(version) };
                        continue;
                    }
                    store::ChangeOutcome::Write(None) | store::ChangeOutcome::Unchanged => {
                        return Ok(Outcome::Ok);
                    }
                    store::ChangeOutcome::Refused(r) => refused = r,
                }
            }
            if matches!(refused, ChangeRefusal::TooLarge { .. }) {
                let reply = Reply::Refused { refusal: refused, version, value };
                return Err(self.node.explain(key, &reply));
            }
            if !is_concurrent_change(edit, &refused) {
                return Ok(transaction::refused(edit, &refused, value, key));
            }
            change = first.clone();
        }
        Ok(Outcome::Abort(vec![key.to_owned()]))
    }

    /// The write of the page `rbr`.
    pub(super) async fn rbr_write(&self, key: &str, value: Value) -> Result<Json, Error> {
        self.single(key, &Operation::Edit(Edit::Write(value))).await
    }

    fn check_length(&self, n: usize) -> Result<(), Error> {
        let limit = self.settings().operations_max;
        if n <= limit {
            return Ok(());
        }
        Err(refused(
            TOO_MANY_OPERATIONS,
            "the request list is too long; nothing was applied",
            &format!("it has {n} operations, the limit is {limit}"),
            "send it in several steps",
        ))
    }

    /// Executes auto-commit operations, several concurrently. Operations on the same key run in any order.
    pub(super) async fn commit_each(&self, operations: Vec<(String, Operation)>) -> Result<Json, Error> {
        self.check_length(operations.len())?;
        let mut results = Vec::with_capacity(operations.len());
        let mut bytes = 0;
        for some in operations.chunks(CONCURRENT_OPERATIONS_MAX) {
            let began = Instant::now();
            for (outcome, (key, _)) in self.run_concurrently(some).await.into_iter().zip(some) {
                let outcome = as_outcome(outcome, key);
                bytes += value_bytes(&outcome);
                // The other operations were applied, so only this result reports that it cannot be returned.
                let shown = if bytes > self.settings().values_bytes_max { None } else { outcome.json().ok() };
                results.push(shown.unwrap_or_else(omitted_result));
            }
            self.record_latency(began);
        }
        Ok(Json::Array(results))
    }

    /// Executes all operations concurrently.
    pub(super) async fn run_concurrently(&self, some: &[(String, Operation)]) -> Vec<Result<Outcome, Error>> {
        let mut waiting: Vec<_> = some.iter().map(|(k, o)| Box::pin(self.operation(k, o))).collect();
        let mut outcomes: Vec<Option<Result<Outcome, Error>>> = some.iter().map(|_| None).collect();
        core::future::poll_fn(|context| {
            for (future, slot) in waiting.iter_mut().zip(&mut outcomes).filter(|(_, slot)| slot.is_none()) {
                if let core::task::Poll::Ready(outcome) = future.as_mut().poll(context) {
                    *slot = Some(outcome);
                }
            }
            let is_done = outcomes.iter().all(Option::is_some);
            if is_done { core::task::Poll::Ready(()) } else { core::task::Poll::Pending }
        })
        .await;
        outcomes.into_iter().flatten().collect()
    }

    /// A step of a transaction.
    pub(super) async fn req_list(&self, mut log: Log, requests: &[Request]) -> Result<Json, Error> {
        self.check_length(requests.len())?;
        let began = Instant::now();
        let results = if transaction::is_commit_misplaced(requests) {
            self.serialize_outcomes(&transaction::refuse(&mut log, requests))?
        } else if let Some((key, operation)) = transaction::single(&log, requests) {
            let outcome = self.operation(key, operation).await?;
            self.serialize_outcomes(&single_committed(key, operation, outcome))?
        } else {
            let reads = self.reads(&log, requests).await?;
            self.node.convert(transaction::edited_text_bytes(requests, &reads)).await;
            // Each operation may decode any value that was sent or read.
            self.node.convert_again(requests.len()).await;
            let outcomes = transaction::execute(&mut log, requests, reads, self.settings().value_bytes_max)
                .map_err(edit_limit_error)?;
            // Serialize before the commit, because an error response means that nothing was applied.
            let mut results = self.serialize_outcomes(&outcomes)?;
            if transaction::commits(requests) {
                results.extend(self.serialize_outcomes(&[self.commit(core::mem::take(&mut log)).await?])?);
            }
            results
        };
        self.record_latency(began);
        Ok(Json::object([("tlog", Json::String(log.token())), ("results", Json::Array(results))]))
    }

    /// Reads the keys that a step needs, concurrently.
    async fn reads(&self, log: &Log, requests: &[Request]) -> Result<BTreeMap<String, Read>, Error> {
        let value_keys = transaction::keys_needing_values(requests);
        let (mut waiting, mut bytes) = (Vec::new(), 0);
        for key in transaction::keys_to_read(log, requests) {
            let core_request = CoreRequest::Get { key: Key::new(key.as_bytes()) };
            waiting.push((key, self.node.submit(core_request).await?));
        }
        let (mut reads, mut absent) = (BTreeMap::new(), Vec::new());
        for (key, pending) in waiting {
            let reply = pending.await?;
            let read = match self.read_result(&key, reply)? {
                Ok((None, _)) => {
                    absent.push(key);
                    continue;
                }
                // For a key that is only overwritten, existence matters but the value does not.
                Ok((Some(_), version)) if !value_keys.contains(key.as_str()) => {
                    Read::State { value: Some(Value::encode(&Data::Null)), version }
                }
                Ok((value, version)) => {
                    bytes += value.as_ref().map_or(0, |v| v.as_bytes().len());
                    if bytes > self.settings().values_bytes_max {
                        return Err(self.response_too_large());
                    }
                    Read::State { value, version }
                }
                Err(_) => Read::Timeout,
            };
            reads.insert(key, read);
        }
        if !absent.is_empty() {
            reads.extend(self.absent(absent).await?);
        }
        Ok(reads)
    }

    /// Reads missing keys transactionally, to get the index up to which they are known to be absent. The commit
    /// validates against that index.
    async fn absent(&self, keys: Vec<String>) -> Result<BTreeMap<String, Read>, Error> {
        let steps = keys.iter().map(|k| Step { key: Key::new(k.as_bytes()), change: None }).collect();
        let reply = self
            .request_core(CoreRequest::Transact(Box::new(TxRequest { steps, ..TxRequest::default() })))
            .await?;
        let mut entries = if let Reply::Transacted(done) = reply {
            done.log.entries
        } else if let Reply::Failed(f) = reply {
            self.read_failed(f, keys.first().map_or("", String::as_str))?;
            BTreeMap::new()
        } else {
            return Err(self.unexpected(&reply));
        };
        let mut read = |key: &String| match entries.remove(&Key::new(key.as_bytes())) {
            Some(e) => Read::State { value: e.value.flatten(), version: e.seen.number() },
            // Another transaction has held the key's lock for too long.
            None => Read::Timeout,
        };
        let all: Vec<Read> = keys.iter().map(&mut read).collect();
        Ok(keys.into_iter().zip(all).collect())
    }

    /// Deletes a key. The delete is one consensus decision for all replicas, so the response counts either all of
    /// them or none.
    pub(super) async fn delete(&self, key: &str, timeout: Duration) -> Result<Json, Error> {
        let replicas = usize::from(self.status().await?.replication_factor);
        let counted = |n: usize, word: &str| {
            let words = (0..replicas).map(|_| Json::string(word)).collect();
            Json::object([("ok", Json::integer(n)), ("results", Json::Array(words))])
        };
        let change = Change::Delete { condition: Condition::Always };
        let submitted = self.change(key, change);
        let changed = match tokio::time::timeout(timeout.max(DELETE_WAIT_MIN), submitted).await {
            Ok(changed) => changed?,
            Err(_) => return Ok(delete_timeout()),
        };
        match changed {
            WriteResult::Done => Ok(counted(replicas, "ok")),
            WriteResult::Refused { refusal: ChangeRefusal::NotFound, .. } => Ok(counted(0, "undef")),
            // The only other reason to refuse a delete is a transaction's lock.
            WriteResult::Refused { .. } => Ok(counted(0, "locks_set")),
            WriteResult::Failed(f) => self.change_failed(f, key).map(|_| delete_timeout()),
        }
    }

    /// Records the latency of an operation.
    pub(super) fn record_latency(&self, began: Instant) {
        self.shared.latencies.record(self.node.seconds(), began.elapsed());
    }

    fn read_result(&self, key: &str, reply: Reply) -> Result<Result<(Option<Value>, u64), Outcome>, Error> {
        if let Reply::Value { value, version } = reply {
            return Ok(Ok((value, version)));
        }
        // Transactions have held the key's lock for too long.
        if matches!(reply, Reply::Refused { refusal: ChangeRefusal::Locked, .. }) {
            return Ok(Err(Outcome::Timeout));
        }
        if let Reply::Failed(f) = reply {
            self.read_failed(f, key).map(Err)
        } else {
            Err(self.unexpected(&reply))
        }
    }

    fn serialize_outcomes(&self, outcomes: &[Outcome]) -> Result<Vec<Json>, Error> {
        // The same large value may have been read a thousand times.
        if outcomes.iter().map(value_bytes).sum::<usize>() > self.settings().values_bytes_max {
            return Err(self.response_too_large());
        }
        outcomes.iter().map(Outcome::json).collect::<Result<_, _>>().map_err(unrepresentable_error)
    }

    fn response_too_large(&self) -> Error {
        refused(
            TOO_MANY_OPERATIONS,
            "the values of the request list are too long; nothing was applied",
            &format!(
                "the values that it reads total more than {} MiB",
                self.settings().values_bytes_max >> 20
            ),
            "ask for fewer keys at once",
        )
    }
}

fn edit_limit_error(e: EditLimitExceeded) -> Error {
    refused(
        TOO_MANY_OPERATIONS,
        "the request list edits long lists too often; nothing was applied",
        &e.to_string(),
        "add and remove all items of a list in one operation",
    )
}

/// The size of the value in an outcome.
fn value_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Value(value) | Outcome::KeyChanged(value) => value.as_bytes().len(),
        Outcome::Ok
        | Outcome::NotFound
        | Outcome::NotAList
        | Outcome::NotANumber
        | Outcome::Timeout
        | Outcome::Abort(_) => 0,
    }
}

/// The result of an operation whose value cannot be serialized as JSON, or does not fit in the response.
fn omitted_result() -> Json {
    Json::object([("status", Json::string("fail")), ("reason", Json::string("not_shown"))])
}

fn delete_timeout() -> Json {
    Json::object([
        ("failure", Json::string("timeout")),
        ("ok", Json::integer(0)),
        ("results", Json::Array(Vec::new())),
    ])
}

/// Whether the string that an edit was to replace changed concurrently. A missing key counts as the empty list.
fn is_concurrent_change(edit: &Edit, refused: &ChangeRefusal) -> bool {
    match refused {
        ChangeRefusal::VersionDiffers => true,
        ChangeRefusal::NotFound => matches!(edit, Edit::AddDelOnList(_)),
        ChangeRefusal::Exists
        | ChangeRefusal::ValueDiffers
        | ChangeRefusal::WrongType { .. }
        | ChangeRefusal::TooLarge { .. }
        | ChangeRefusal::Locked => false,
    }
}

/// The outcomes of a transaction that was one operation and its commit.
fn single_committed(key: &str, operation: &Operation, outcome: Outcome) -> Vec<Outcome> {
    let is_read = *operation == Operation::Read;
    match outcome {
        Outcome::Ok | Outcome::Value(_) => vec![outcome, Outcome::Ok],
        Outcome::NotFound if is_read => vec![outcome, Outcome::Ok],
        // Buffering the write always succeeds; it is the commit that failed.
        Outcome::Timeout | Outcome::Abort(_) if !is_read => vec![Outcome::Ok, outcome],
        Outcome::NotFound
        | Outcome::NotAList
        | Outcome::NotANumber
        | Outcome::KeyChanged(_)
        | Outcome::Timeout
        | Outcome::Abort(_) => vec![outcome, Outcome::Abort(vec![key.to_owned()])],
    }
}
