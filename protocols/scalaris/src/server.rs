//! Executes JSON-RPC calls against a node's core.
//!
//! Keys, values and versions are shared with the gRPC API: each interface reads what the other writes.
//!
//! Invariants:
//! 1. Every call is answered in bounded time: operations by the core's deadline, a batch by `BATCH_TIME_MAX`.
//! 2. "Not applied" and "outcome unknown" never share a response. The first is `abort` or an error whose
//!    `data.outcome` is `not_done`; the second is `timeout` or `unknown`.
//!
//! Differences from Scalaris: see `docs/reference/scalaris.md`.

mod benchmark;
mod cluster;
pub(crate) mod endpoint;
mod operations;
mod page;
mod range;
mod vm;

pub(crate) use page::{are_quick, denial};

use crate::api::executor::Executor;
use crate::api::latencies::Latencies;
use crate::api::lists::Equality;
use crate::api::operation::Outcome;
use crate::api::process::node_status;
use crate::call::{AutoscaleCall, Call};
use crate::envelope::{Calls, Error, Item, answer, batch_answer};
use crate::error::refused;
use crate::json::Json;
use auth::{Caller, Permission};
use core::time::Duration;
use proto::error::ApiError;
use runtime::budget::{Account, Class};
use service::Api;
use service::info::ServerInfo;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::time::Instant;

/// Calls of a batch that have not started after this time are not executed.
const BATCH_TIME_MAX: Duration = Duration::from_mins(1);

/// The remaining calls of a batch are not executed once its responses exceed this size.
const BATCH_BYTES_MAX: usize = 64 << 20;

/// The JSON-RPC server of a node, for one caller.
#[derive(Debug)]
pub(crate) struct Server {
    api: Api,
    /// Shared by all callers.
    latencies: Arc<Latencies>,
    /// Set if the value of a single operation does not fit into memory. The response then has the status 507.
    is_refused: AtomicBool,
}

impl Server {
    pub(crate) fn new(api: &Api) -> Server {
        Server { api: api.clone(), latencies: Arc::default(), is_refused: false.into() }
    }

    pub(crate) fn info(&self) -> &ServerInfo {
        self.api.info()
    }

    /// The same server with the account and the permissions of one call.
    pub(crate) fn for_call(&self, account: Account, caller: Caller) -> Server {
        let api = self.api.for_call(account, caller);
        Server { api, latencies: Arc::clone(&self.latencies), is_refused: false.into() }
    }

    fn executor(&self) -> Executor<'_> {
        Executor::new(&self.api, Equality::Typed)
    }

    /// Holds the memory for results that take `bytes` as JSON. That is twice their size, because their text
    /// is copied into the body.
    fn hold_results(&self, bytes: usize) -> Result<(), Error> {
        Ok(self.api.account().hold(Class::Responses, 2 * bytes)?)
    }

    /// Authorizes a call as a whole, before any of it is executed.
    fn authorize(&self, call: &Call) -> Result<(), Error> {
        let may = |permission| self.api.handle().caller().authorize(permission).map_err(Error::from);
        match call {
            Call::Nop
            | Call::Unknown
            | Call::Autoscale(_)
            // These are authorized key by key, when they are submitted to the core.
            | Call::Single(..)
            | Call::ReqList(..)
            | Call::Delete { .. } => Ok(()),
            Call::ReqListCommitEach(operations) => Ok(self.executor().authorize_all(operations)?),
            Call::RangeRead { .. } => Ok(self.api.handle().caller().authorize_listing(&[])?),
            Call::Vm(call) => may(call.permission()),
            Call::GetReplicationFactor
            | Call::Monitor(_)
            | Call::GetRingSize { .. }
            | Call::WaitForRingSize { .. } => may(Permission::Monitor),
            Call::Benchmark(_) => may(Permission::Administer("benchmark")),
        }
    }

    /// Executes the calls of a body sequentially.
    async fn execute_calls(&self, calls: Calls) -> Option<Json> {
        match calls {
            Calls::One(item) => self.item(item, None).await,
            Calls::Batch(items) => {
                let deadline = Instant::now() + BATCH_TIME_MAX;
                let mut answers = Vec::with_capacity(items.len());
                let (mut bytes, mut is_full) = (0, false);
                for item in items {
                    let is_over = is_full || Instant::now() >= deadline;
                    let answer = self.item(item, is_over.then(batch_too_long)).await;
                    let size = answer.as_ref().map_or(0, Json::size);
                    bytes += size;
                    is_full = is_full || bytes > BATCH_BYTES_MAX || self.hold_results(size).is_err();
                    answers.extend(answer);
                }
                batch_answer(answers)
            }
        }
    }

    async fn item(&self, item: Item, refusal: Option<Error>) -> Option<Json> {
        match item {
            Item::Call { id, call } => {
                let result = if let Some(e) = refusal { Err(e) } else { self.call(call).await };
                Some(answer(id, result))
            }
            Item::Error { id, error } => Some(answer(id, Err(error))),
            Item::Notification => None,
        }
    }

    /// Large futures are boxed: otherwise every call would have, and move, a future as large as the largest.
    async fn call(&self, call: Call) -> Result<Json, Error> {
        self.authorize(&call)?;
        match call {
            Call::Nop => Ok(Json::string("ok")),
            Call::Single(key, operation) => self.single(&key, &operation).await,
            Call::ReqList(log, requests) => Box::pin(self.req_list(log, &requests)).await,
            Call::ReqListCommitEach(operations) => Box::pin(self.commit_each(operations)).await,
            Call::Delete { key, timeout_ms } => {
                Box::pin(self.delete(&key, Duration::from_millis(timeout_ms))).await
            }
            Call::RangeRead { from, to, is_local } => Box::pin(self.range_read(from, to, is_local)).await,
            Call::GetReplicationFactor => {
                Ok(ok(Json::integer(node_status(&self.api).await?.replication_factor)))
            }
            Call::Vm(call) => Box::pin(self.vm(call)).await,
            Call::Monitor(call) => Box::pin(self.monitor(call)).await,
            Call::Autoscale(call) => Ok(autoscale(call)),
            Call::GetRingSize { timeout_ms } => Ok(self.ring_size(Duration::from_millis(timeout_ms)).await),
            Call::WaitForRingSize { size, timeout_ms } => {
                Ok(self.wait_for_ring_size(size, Duration::from_millis(timeout_ms)).await)
            }
            Call::Benchmark(call) => Box::pin(self.benchmark(call)).await,
            Call::Unknown => Ok(Json::object([("failure", Json::string("unknownreq"))])),
        }
    }
}

/// Converts an error to an outcome, for responses that cannot hold an error object.
fn as_outcome(outcome: Result<Outcome, ApiError>, key: &str) -> Outcome {
    outcome.unwrap_or_else(|e| {
        let is_unknown = e.diagnostic().code.outcome == errors::Outcome::Unknown;
        if is_unknown { Outcome::Timeout } else { Outcome::Abort(vec![key.to_owned()]) }
    })
}

fn ok(value: Json) -> Json {
    Json::object([("status", Json::string("ok")), ("value", value)])
}

fn batch_too_long() -> Error {
    let (seconds, mebibytes) = (BATCH_TIME_MAX.as_secs(), BATCH_BYTES_MAX >> 20);
    refused(
        errors::NODE_BUSY,
        "the batch is too large; this call was not executed",
        &format!(
            "the calls before it took more than {seconds} s, or their responses exceed {mebibytes} MiB or the free memory"
        ),
        "send smaller batches",
    )
}

/// kvnode does not start or stop machines, so autoscaling is always reported as disabled.
fn autoscale(call: AutoscaleCall) -> Json {
    let error = ("status", Json::string("error"));
    match call {
        AutoscaleCall::CheckConfig => Json::object([error]),
        AutoscaleCall::Scale => Json::object([error, ("reason", Json::string("autoscale_false"))]),
    }
}
