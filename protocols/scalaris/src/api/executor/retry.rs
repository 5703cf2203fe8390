//! Retries a request list that is a whole transaction, after it has met a conflict. A *request list* is
//! Scalaris' list of operations, which may end with a commit.
//!
//! The first run is optimistic. For a retry, the core runs the list under key locks, so that it commits
//! however contended its keys are. Where Scalaris' semantics differ from the store's, the list is evaluated
//! here and committed optimistically again.

use super::Executor;
use crate::api::log::Log;
use crate::api::operation::{Operation, Outcome, Request};
use crate::api::transaction;
use core::time::Duration;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::Step;
use messages::{Failure, Reply, Request as CoreRequest};
use proto::error::ApiError;
use service::info::ServerInfo;
use store::Key;
use tokio::time::Instant;

/// The longest pause grows by this with each retry, up to the limit.
const PAUSE_STEP_US: u64 = 4000;
const PAUSE_US_MAX: u64 = 100_000;

/// The time that a request list has left for retries.
pub(super) struct Retries {
    /// `None` allows no retry, because the client has seen earlier reads of the transaction.
    deadline: Option<Instant>,
    pause_us_max: u64,
}

impl Retries {
    pub(super) fn new(info: &ServerInfo, log: &Log) -> Retries {
        let deadline =
            log.entries.is_empty().then(|| Instant::now() + info.settings.core.transaction_retry_timeout);
        Retries { deadline, pause_us_max: 0 }
    }

    pub(super) fn has_time(&self) -> bool {
        self.deadline.is_some_and(|deadline| Instant::now() < deadline)
    }

    /// Waits for the next retry, unless it is the first. Returns false if there is none.
    pub(super) async fn pause(&mut self) -> bool {
        if !self.has_time() {
            return false;
        } else if self.pause_us_max > 0 {
            tokio::time::sleep(Duration::from_micros(rand::random_range(0..self.pause_us_max))).await;
        }
        self.pause_us_max = (self.pause_us_max + PAUSE_STEP_US).min(PAUSE_US_MAX);
        true
    }
}

/// The outcome of a request whose own result is lost. A commit that is applied implies that its edits have
/// succeeded.
pub(super) fn without_result(request: &Request) -> Outcome {
    if request.edit().is_some() { Outcome::Ok } else { Outcome::Timeout }
}

impl Executor<'_> {
    /// Lets the core run the list, and returns an outcome for each request. `None` means that nothing was
    /// applied: the list has an operation that the core cannot run, or the transaction has not committed.
    pub(super) async fn commit_under_locks(
        &self,
        requests: &[Request],
    ) -> Result<Option<Vec<Outcome>>, ApiError> {
        let operations = requests.iter().filter(|request| **request != Request::Commit);
        let Some(steps) = operations.map(|request| self.step(request)).collect() else { return Ok(None) };
        // `conflicts` marks this as a retry.
        let request = TxRequest { steps, commit: true, conflicts: 1, ..TxRequest::default() };
        let reply = self.request_core(CoreRequest::Transact(Box::new(request))).await?;
        if matches!(reply, Reply::Failed(Failure::Unknown { .. })) {
            return Ok(Some(requests.iter().map(without_result).collect()));
        }
        let Reply::Transacted(done) = reply else { return Ok(None) };
        let outcome = |result| {
            if let Reply::Value { value, .. } = result {
                value.map_or(Outcome::NotFound, Outcome::Value)
            } else {
                Outcome::Ok
            }
        };
        // The last outcome is that of the commit.
        let outcomes = done.results.into_iter().map(outcome).chain([Outcome::Ok]);
        Ok(matches!(done.outcome, TxOutcome::Committed(_)).then(|| outcomes.collect()))
    }

    /// The core's step for an operation. `None` if the store could accept it with another result than
    /// Scalaris.
    fn step(&self, request: &Request) -> Option<Step> {
        let Request::Operation(key, operation) = request else { return None };
        let change = match operation {
            Operation::Read => None,
            Operation::ReadPart(_) => return None,
            Operation::Edit(edit) => {
                // An element to remove from a list may be stored in another form that Erlang takes for equal.
                // The store would miss it (`needs_stored_list`).
                Some(transaction::change(edit).ok().filter(|c| !self.equality.needs_stored_list(c))?)
            }
        };
        Some(Step { key: Key::new(key.as_bytes()), change })
    }
}
