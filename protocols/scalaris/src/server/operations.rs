//! Operations on keys: auto-commit operations, transaction steps, and the delete that reports replica counts.

use super::{Server, as_outcome};
use crate::api::executor::{CONCURRENT_OPERATIONS_MAX, DeleteOutcome};
use crate::api::latencies::unix_seconds;
use crate::api::log::Log;
use crate::api::operation::{Operation, Outcome, Request};
use crate::api::process::node_status;
use crate::envelope::Error;
use crate::error::unrepresentable_error;
use crate::json::Json;
use crate::outcome::outcome_json;
use crate::token::token_of_log;
use crate::value::json_bytes;
use auth::Caller;
use core::sync::atomic::Ordering;
use core::time::Duration;
use runtime::budget::Class;
use service::limits::VALUES_BYTES_MAX;
use tokio::time::Instant;

impl Server {
    /// Executes one auto-commit operation.
    pub(super) async fn single(&self, key: &str, operation: &Operation) -> Result<Json, Error> {
        let began = Instant::now();
        let outcome = self.executor().operation(key, operation).await?;
        self.record_latency(began);
        let text = self.api.account().reserve(Class::Responses, outcome.value().map_or(0, json_bytes));
        // Without memory for the value's JSON, `is_refused` gives the response the HTTP status 507.
        let _text = text.inspect_err(|_| self.is_refused.store(true, Ordering::Relaxed))?;
        outcome_json(&outcome).map_err(unrepresentable_error)
    }

    /// Executes auto-commit operations, several concurrently. Operations on the same key run in any order.
    pub(super) async fn commit_each(&self, operations: Vec<(String, Operation)>) -> Result<Json, Error> {
        self.executor().check_length(operations.len())?;
        let mut results = Vec::with_capacity(operations.len());
        let mut bytes = 0;
        for some in operations.chunks(CONCURRENT_OPERATIONS_MAX) {
            let began = Instant::now();
            for (outcome, (key, _)) in self.executor().run_concurrently(some).await.into_iter().zip(some) {
                let outcome = as_outcome(outcome, key);
                bytes += outcome.value_bytes();
                // The operations have run already, so a value that is too large or has no JSON form fails
                // only its own result, and not the whole call.
                results.push(if bytes > VALUES_BYTES_MAX {
                    omitted_result()
                } else {
                    self.hold_results(outcome.value().map_or(0, json_bytes))?;
                    outcome_json(&outcome).unwrap_or_else(|_| omitted_result())
                });
            }
            self.record_latency(began);
        }
        Ok(Json::Array(results))
    }

    /// A step of a transaction.
    pub(super) async fn req_list(&self, mut log: Log, requests: &[Request]) -> Result<Json, Error> {
        let began = Instant::now();
        let render = |outcome: &Outcome| {
            self.hold_results(outcome.value().map_or(0, json_bytes))?;
            outcome_json(outcome).map_err(unrepresentable_error)
        };
        let results = self.executor().req_list(&mut log, requests, render).await?;
        self.record_latency(began);
        Ok(Json::object([("tlog", Json::String(token_of_log(&log))), ("results", Json::Array(results))]))
    }

    /// Deletes a key. The delete is one consensus decision for all replicas, so the response counts either
    /// all of them or none.
    pub(super) async fn delete(&self, key: &str, timeout: Duration) -> Result<Json, Error> {
        // A user who may write the key need not be permitted to monitor the ring.
        let status = node_status(&self.api.on_behalf_of(Caller::default())).await?;
        let replicas = usize::from(status.replication_factor);
        let counted = |n: usize, word: &str| {
            let words = (0..replicas).map(|_| Json::string(word)).collect();
            Json::object([("ok", Json::integer(n)), ("results", Json::Array(words))])
        };
        Ok(match self.executor().delete(key, timeout).await? {
            DeleteOutcome::Deleted => counted(replicas, "ok"),
            DeleteOutcome::NotFound => counted(0, "undef"),
            DeleteOutcome::Locked => counted(0, "locks_set"),
            DeleteOutcome::Timeout => delete_timeout(),
        })
    }

    /// Records the latency of an operation.
    pub(super) fn record_latency(&self, began: Instant) {
        self.latencies.record(unix_seconds(), began.elapsed());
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
