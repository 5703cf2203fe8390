//! Executes an Erlang client's operations on keys and its transactions, and writes the results as Erlang
//! terms. A `Log` is a transaction log, and a *step* is one list of requests on it. `nil` writes the empty
//! list, which is also the empty log, and the end of any other list.

use super::Execution;
use super::results::{ResultFormat, reserve_outcome};
use crate::api::executor::{CONCURRENT_OPERATIONS_MAX, DeleteOutcome, Executor};
use crate::api::lists::Equality;
use crate::api::log::Log;
use crate::api::operation::{Operation, Outcome, Request};
use crate::api::process::node_status;
use crate::erlang::call::{Encoding, KeyCall, Shape};
use crate::erlang::term::Writer;
use core::time::Duration;
use errors::{Diagnostic, TOO_MANY_OPERATIONS};
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use runtime::offload;
use service::limits::VALUES_BYTES_MAX;
use tokio::time::Instant;

impl Execution<'_> {
    pub(super) async fn keys(&self, call: KeyCall, out: &mut Writer) -> Result<(), ApiError> {
        let began = Instant::now();
        let format = |encoding| ResultFormat { encoding, non_finite: self.non_finite };
        match call {
            KeyCall::NewLog => {
                out.nil();
                return Ok(());
            }
            KeyCall::Delete { key, timeout } => return Box::pin(self.delete(&key, timeout, out)).await,
            KeyCall::Single { key, operation, encoding, shape } => {
                let outcome = self.executor().operation(&key, &operation).await;
                offload::charge(outcome.as_ref().map_or(0, Outcome::value_bytes)).await;
                format(encoding).single(self.api.account(), outcome, shape)?(out);
            }
            KeyCall::CommitEach { operations, encoding } => {
                Box::pin(self.commit_each(&operations, format(encoding), out)).await?;
            }
            KeyCall::Step { mut log, requests, encoding, shape } => {
                let outcomes = Box::pin(self.step(&mut log, &requests)).await?;
                write_log(self.api.account(), out.tuple(2), &log)?;
                let write = |out: &mut Writer, outcome| format(encoding).write(out, outcome);
                match shape {
                    Shape::One => outcomes.iter().for_each(|outcome| write(out, outcome)),
                    Shape::List => _ = out.list(outcomes.len(), &outcomes, write),
                }
            }
            KeyCall::Commit(mut log) => {
                let outcomes = Box::pin(self.step(&mut log, &[Request::Commit])).await?;
                outcomes.iter().for_each(|outcome| format(Encoding::Plain).write(out, outcome));
            }
        }
        self.server.record_latency(began.elapsed());
        Ok(())
    }

    fn executor(&self) -> Executor<'_> {
        Executor::new(&self.api, Equality::Erlang)
    }

    async fn step(&self, log: &mut Log, requests: &[Request]) -> Result<Vec<Outcome>, ApiError> {
        let reserve = |outcome: &Outcome| reserve_outcome(self.api.account(), outcome.clone());
        self.executor().req_list(log, requests, reserve).await
    }

    /// Runs each operation as a transaction of its own, and writes the list of their results.
    async fn commit_each(
        &self,
        operations: &[(String, Operation)],
        format: ResultFormat,
        out: &mut Writer,
    ) -> Result<(), ApiError> {
        self.executor().authorize_all(operations)?;
        let mut total_bytes = 0;
        out.begin_list(operations.len());
        for some in operations.chunks(CONCURRENT_OPERATIONS_MAX) {
            for outcome in self.executor().run_concurrently(some).await {
                let bytes = outcome.as_ref().map_or(0, Outcome::value_bytes);
                total_bytes += bytes;
                offload::charge(bytes).await;
                // The other operations were applied, so only this result reports that it cannot be returned.
                let outcome = outcome.and_then(|outcome| match outcome.value() {
                    Some(_) if total_bytes > VALUES_BYTES_MAX => Err(value_omitted()),
                    Some(_) | None => reserve_outcome(self.api.account(), outcome),
                });
                format.write_or_error(out, &outcome);
            }
        }
        out.nil();
        Ok(())
    }

    /// Writes `{ok, Deleted, Results}`, which in Scalaris has one atom for each replica. Here a delete is one
    /// decision, so they are all the same.
    async fn delete(&self, key: &str, timeout: Duration, out: &mut Writer) -> Result<(), ApiError> {
        // This asks as the server, because a user who may write the key need not be permitted to monitor the
        // ring.
        let replicas = usize::from(node_status(&self.server.api).await?.replication_factor);
        let (deleted, word) = match self.executor().delete(key, timeout).await? {
            DeleteOutcome::Deleted => (replicas, "ok"),
            DeleteOutcome::NotFound => (0, "undef"),
            DeleteOutcome::Locked => (0, "locks_set"),
            DeleteOutcome::Timeout => {
                out.tuple(4).atom("fail").atom("timeout").integer(0).nil();
                return Ok(());
            }
        };
        out.tuple(3).atom("ok").integer(deleted).list(replicas, 0..replicas, |out, _| _ = out.atom(word));
        Ok(())
    }
}

/// Appends a log as a list of `{0, Key, Entry}`. Java merges logs itself: it keeps the newest entry of each
/// key, and finds the key in the second field.
fn write_log(account: &Account, out: &mut Writer, log: &Log) -> Result<(), ApiError> {
    let written_bytes =
        log.entries.values().flat_map(|entry| &entry.write).map(|value| value.as_bytes().len());
    account.hold(Class::Responses, written_bytes.sum())?;
    out.list(log.entries.len(), &log.entries, |out, (key, entry)| {
        _ = out.tuple(3).integer(0).string(key).binary(&entry.to_bytes())
    });
    Ok(())
}

fn value_omitted() -> ApiError {
    let cause = format!("the values of the request list total more than {} MiB", VALUES_BYTES_MAX >> 20);
    Diagnostic::new(
        TOO_MANY_OPERATIONS,
        "the value does not fit into the response",
        cause,
        "ask for fewer keys at once",
    )
    .into()
}
