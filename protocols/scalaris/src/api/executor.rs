//! Executes Scalaris' operations against the core, with one caller's permissions.
//!
//! An *auto-commit* operation is a transaction of its own. An *edit* is an operation that changes a plain
//! key. `steps` runs a list of operations as part of a longer transaction.
//!
//! Invariant: "not applied" and "outcome unknown" never share a result. The first is [`Outcome::Abort`] or an
//! error whose code says so; the second is [`Outcome::Timeout`] or an error whose code says that.

mod commit;
mod retry;
mod steps;
mod ticket;

use crate::api::lists::{self, Equality};
use crate::api::operation::{Edit, Operation, Outcome};
use crate::api::transaction;
use auth::Permission;
use core::time::Duration;
use errors::{Diagnostic, TOO_MANY_OPERATIONS};
use futures_util::future::join_all;
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use runtime::budget::{Class, Grant};
use runtime::handle::NodeHandle;
use runtime::offload;
use service::Api;
use service::error::{closed, explain, unexpected};
use service::info::ServerInfo;
use store::{Change, ChangeOutcome, ChangeRefusal, Condition, Key, Value};

/// The maximum number of concurrent operations in `req_list_commit_each`.
pub const CONCURRENT_OPERATIONS_MAX: usize = 50;
/// The maximum number of attempts of an edit that is evaluated here, if its key changes concurrently.
const EDIT_ATTEMPTS_MAX: usize = 8;
/// The default timeout of a delete.
pub const DELETE_TIMEOUT_MS: u64 = 2000;
/// The minimum timeout of a delete. Scalaris counts whole seconds, and treats 0 as the next tick.
const DELETE_WAIT_MIN: Duration = Duration::from_secs(1);

/// Executes operations for one caller.
#[derive(Clone, Copy, Debug)]
pub struct Executor<'a> {
    handle: &'a NodeHandle,
    info: &'a ServerInfo,
    equality: Equality,
}

/// The result of a delete. It is one consensus decision, so it holds for all replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeleteOutcome {
    /// The key was deleted.
    Deleted,
    /// The key does not exist.
    NotFound,
    /// A transaction has locked the key.
    Locked,
    /// The key may or may not be deleted.
    Timeout,
}

/// The result of a write.
enum WriteResult {
    Done,
    Refused { refusal: ChangeRefusal, version: u64, value: Option<Value> },
    Failed(Failure),
}

impl<'a> Executor<'a> {
    /// An executor with the permissions of `api`, which compares values by `equality`.
    pub fn new(api: &'a Api, equality: Equality) -> Executor<'a> {
        Executor { handle: api.handle(), info: api.info(), equality }
    }

    /// Executes one auto-commit operation.
    pub async fn operation(&self, key: &str, operation: &Operation) -> Result<Outcome, ApiError> {
        let part = match operation {
            Operation::Read => None,
            Operation::ReadPart(part) => Some(*part),
            Operation::Edit(edit) => {
                return match transaction::change(edit) {
                    Ok(change) => self.edit(key, edit, change).await,
                    Err(outcome) => Ok(outcome),
                };
            }
        };
        let reply = self.request_core(Request::Get { key: Key::new(key.as_bytes()) }).await?;
        let outcome = direct_outcome(key, true, reply)?;
        let (Some(part), Outcome::Value(list)) = (part, &outcome) else { return Ok(outcome) };
        offload::charge(list.as_bytes().len()).await;
        Ok(lists::read_part(list, part))
    }

    /// Authorizes auto-commit operations. They commit one by one, so all must be authorized before the first.
    pub fn authorize_all(&self, operations: &[(String, Operation)]) -> Result<(), Diagnostic> {
        operations.iter().try_for_each(|(key, operation)| {
            self.handle.caller().authorize(match operation {
                Operation::Read | Operation::ReadPart(_) => Permission::Read(key.as_bytes()),
                Operation::Edit(_) => Permission::Write(key.as_bytes()),
            })
        })
    }

    /// Executes auto-commit operations concurrently.
    pub async fn run_concurrently(&self, some: &[(String, Operation)]) -> Vec<Result<Outcome, ApiError>> {
        let running: Vec<_> =
            some.iter().map(|(key, operation)| self.charged_operation(key, operation)).collect();
        join_all(running).await.into_iter().map(|done| done.map(|(outcome, _)| outcome)).collect()
    }

    /// Executes an operation, and holds the memory for its value while the other operations run.
    async fn charged_operation(
        &self,
        key: &str,
        operation: &Operation,
    ) -> Result<(Outcome, Grant), ApiError> {
        let outcome = self.operation(key, operation).await?;
        let grant = self.handle.account().reserve(Class::Responses, outcome.value_bytes())?;
        Ok((outcome, grant))
    }

    /// Deletes a key.
    pub async fn delete(&self, key: &str, timeout: Duration) -> Result<DeleteOutcome, ApiError> {
        let submitted = self.change(key, Change::Delete { condition: Condition::Always });
        let Ok(changed) = tokio::time::timeout(timeout.max(DELETE_WAIT_MIN), submitted).await else {
            return Ok(DeleteOutcome::Timeout);
        };
        match changed? {
            WriteResult::Done => Ok(DeleteOutcome::Deleted),
            WriteResult::Refused { refusal: ChangeRefusal::NotFound, .. } => Ok(DeleteOutcome::NotFound),
            // The only other reason to refuse a delete is a transaction's lock.
            WriteResult::Refused { .. } => Ok(DeleteOutcome::Locked),
            WriteResult::Failed(f) => change_failed(f, key).map(|_| DeleteOutcome::Timeout),
        }
    }

    /// Refuses a request list with more than the maximum number of operations.
    pub fn check_length(&self, n: usize) -> Result<(), ApiError> {
        check_length(n, self.info.batch_operations_max).map_err(ApiError::from)
    }

    /// Lets the key's leader evaluate the edit, whose store change is `first`. Where the store's semantics
    /// differ from Scalaris', the edit is evaluated here instead, and its result is written unless the key
    /// has changed. That is known in advance for some removals from lists, and otherwise only after the
    /// leader's refusal (`may_apply`). If the key keeps changing, the edit is aborted.
    async fn edit(&self, key: &str, edit: &Edit, first: Change) -> Result<Outcome, ApiError> {
        let is_evaluated_here = self.equality.needs_stored_list(&first);
        for _ in 0..EDIT_ATTEMPTS_MAX {
            let (present, version) = if is_evaluated_here {
                match self.get(key).await? {
                    Ok(state) => state,
                    // The read has timed out. Nothing has been written, so this is an abort.
                    Err(_) => break,
                }
            } else {
                match self.change(key, first.clone()).await? {
                    WriteResult::Done => return Ok(Outcome::Ok),
                    WriteResult::Failed(f) => return change_failed(f, key),
                    WriteResult::Refused { refusal, version, value } => {
                        if !value.as_ref().is_some_and(|stored| self.may_apply(edit, &refusal, stored)) {
                            return refused_outcome(key, edit, refusal, version, value);
                        }
                        (value, version)
                    }
                }
            };
            offload::charge(present.as_ref().map_or(0, transaction::text_bytes)).await;
            let limit = self.info.settings.core.value_bytes_max;
            let value =
                match transaction::evaluate(edit, first.clone(), present.as_ref(), limit, self.equality) {
                    ChangeOutcome::Write(Some(value)) => value,
                    ChangeOutcome::Write(None) | ChangeOutcome::Unchanged => return Ok(Outcome::Ok),
                    ChangeOutcome::Refused(refusal) => {
                        return refused_outcome(key, edit, refusal, version, present);
                    }
                };
            let condition = if present.is_some() { Condition::Version(version) } else { Condition::Absent };
            match self.put_keeping_ttl(key, value, condition).await? {
                WriteResult::Done => return Ok(Outcome::Ok),
                WriteResult::Failed(f) => return change_failed(f, key),
                WriteResult::Refused {
                    refusal: ChangeRefusal::VersionDiffers | ChangeRefusal::NotFound | ChangeRefusal::Exists,
                    ..
                } => {}
                WriteResult::Refused { refusal, version, value } => {
                    return refused_outcome(key, edit, refusal, version, value);
                }
            }
        }
        Ok(Outcome::Abort(vec![key.to_owned()]))
    }

    /// Whether an edit that the store refused may apply to the `stored` value with Scalaris' semantics.
    /// There, a string is a list of characters, so it can be edited as a list, and for Erlang clients it
    /// equals that list.
    fn may_apply(&self, edit: &Edit, refusal: &ChangeRefusal, stored: &Value) -> bool {
        let is_text =
            transaction::is_text_edited(edit, stored) && !matches!(refusal, ChangeRefusal::TooLarge { .. });
        is_text || *refusal == ChangeRefusal::ValueDiffers && self.equality == Equality::Erlang
    }

    /// Reads the value and version of a key, or returns the outcome to report instead.
    async fn get(&self, key: &str) -> Result<Result<(Option<Value>, u64), Outcome>, ApiError> {
        let reply = self.request_core(Request::Get { key: Key::new(key.as_bytes()) }).await?;
        read_result(key, reply)
    }

    /// Writes the result of an edit.
    async fn put_keeping_ttl(
        &self,
        key: &str,
        value: Value,
        condition: Condition,
    ) -> Result<WriteResult, ApiError> {
        self.change(key, Change::Put { value, condition }.keeping_ttl()).await
    }

    /// Submits one write, without retries.
    async fn change(&self, key: &str, change: Change) -> Result<WriteResult, ApiError> {
        let reply = self.request_core(Request::Change { key: Key::new(key.as_bytes()), change }).await?;
        if let Reply::Changed { .. } = reply {
            return Ok(WriteResult::Done);
        }
        if let Reply::Refused { refusal, version, value } = reply {
            return Ok(WriteResult::Refused { refusal, version, value });
        }
        if let Reply::Failed(f) = reply { Ok(WriteResult::Failed(f)) } else { Err(unexpected(&reply)) }
    }

    async fn request_core(&self, request: Request) -> Result<Reply, ApiError> {
        self.handle.request(request).await.map_err(closed)
    }
}

/// Refuses a request list of `n` operations if that is more than `limit`.
pub fn check_length(n: usize, limit: usize) -> Result<(), Diagnostic> {
    if n <= limit {
        return Ok(());
    }
    Err(Diagnostic::new(
        TOO_MANY_OPERATIONS,
        "the request list is too long; nothing was applied",
        format!("it has {n} operations, the limit is {limit}"),
        "send it in several steps",
    ))
}

/// The core's request for a read or an unconditional write, which needs no executor.
pub fn direct_request(key: &str, operation: &Operation) -> Option<Request> {
    let key = Key::new(key.as_bytes());
    match operation {
        Operation::Read => Some(Request::Get { key }),
        Operation::Edit(Edit::Write(value)) => Some(Request::Change {
            key,
            change: Change::Put { value: value.clone(), condition: Condition::Always },
        }),
        Operation::ReadPart(_) | Operation::Edit(_) => None,
    }
}

/// Converts the reply to such a request into an outcome.
pub fn direct_outcome(key: &str, is_read: bool, reply: Reply) -> Result<Outcome, ApiError> {
    if is_read {
        Ok(match read_result(key, reply)? {
            Ok((value, _)) => value.map_or(Outcome::NotFound, Outcome::Value),
            Err(outcome) => outcome,
        })
    } else if let Reply::Changed { .. } = reply {
        Ok(Outcome::Ok)
    } else if let Reply::Refused { refusal: ChangeRefusal::Locked, .. } = reply {
        Ok(Outcome::Abort(vec![key.to_owned()]))
    } else if let Reply::Failed(failure) = reply {
        change_failed(failure, key)
    } else {
        Err(explain(key, &reply))
    }
}

fn refused_outcome(
    key: &str,
    edit: &Edit,
    refusal: ChangeRefusal,
    version: u64,
    value: Option<Value>,
) -> Result<Outcome, ApiError> {
    if matches!(refusal, ChangeRefusal::TooLarge { .. } | ChangeRefusal::NotFinite) {
        return Err(explain(key, &Reply::Refused { refusal, version, value }));
    }
    Ok(transaction::refused(edit, &refusal, value, key))
}

/// The value and version in a reply. The inner error is an outcome that Scalaris has, and the outer one any
/// other failure.
fn read_result(key: &str, reply: Reply) -> Result<Result<(Option<Value>, u64), Outcome>, ApiError> {
    if let Reply::Value { value, version } = reply {
        return Ok(Ok((value, version)));
    }
    // Transactions have held the key's lock for too long.
    if matches!(reply, Reply::Refused { refusal: ChangeRefusal::Locked, .. }) {
        return Ok(Err(Outcome::Timeout));
    }
    if let Reply::Failed(f) = reply { read_failed(f, key).map(Err) } else { Err(unexpected(&reply)) }
}

/// Maps a failed write to `timeout` if it may have been applied, or to `abort` if a retry may succeed.
fn change_failed(f: Failure, key: &str) -> Result<Outcome, ApiError> {
    if matches!(f, Failure::Unknown { .. }) {
        return Ok(Outcome::Timeout);
    }
    if matches!(f, Failure::Unavailable { .. } | Failure::Busy) {
        return Ok(Outcome::Abort(vec![key.to_owned()]));
    }
    Err(explain(key, &Reply::Failed(f)))
}

/// Maps a failed read, which is always safe to retry.
fn read_failed(f: Failure, key: &str) -> Result<Outcome, ApiError> {
    if matches!(f, Failure::Unknown { .. } | Failure::Unavailable { .. } | Failure::Busy) {
        return Ok(Outcome::Timeout);
    }
    Err(explain(key, &Reply::Failed(f)))
}
