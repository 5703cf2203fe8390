//! Chooses how and where the JSON-RPC server handles a body that arrives on a connection's thread.
//!
//! A small body with one simple call becomes a request to the core. A small body whose calls are all *quick*
//! enough for this thread runs their general handlers here. Any other body moves to another runtime. A *page*
//! is a URL path with its own set of methods.

use crate::api::executor::direct_outcome;
use crate::api::latencies::unix_seconds;
use crate::body::ContentKind;
use crate::call::Page;
use crate::envelope::{self, Error};
use crate::error::unrepresentable_error;
use crate::fast_path::{FastPathCall, ParsedRpcBody, parse_body};
use crate::outcome::outcome_json;
use crate::server::{Server, are_quick};
use crate::value::json_bytes;
use auth::Caller;
use core::time::Duration;
use errors::Diagnostic;
use futures_util::future::LocalBoxFuture;
use messages::{Reply, Request};
use runtime::budget::{Account, Class};
use runtime::offload::{self, INLINE_PARSE_BYTES_MAX, LARGE_BYTES};
use std::sync::Arc;
use tokio::runtime::Handle;

/// How a request body is handled.
#[allow(clippy::large_enum_variant, reason = "boxing would add an allocation to every fast-path call")]
pub(crate) enum JsonRpcDispatch {
    /// The fast path: a single core request that the caller is authorized to make.
    FastPath(FastPathCall, Request),
    /// A future that produces the response.
    General(LocalBoxFuture<'static, String>),
}

/// A fast-path call with the core's reply.
pub(crate) struct CompletedCall {
    pub(crate) call: FastPathCall,
    pub(crate) reply: Reply,
    pub(crate) took: Duration,
}

impl Server {
    /// Parses a body posted to `page`, on the connection's thread. Expensive work moves to `runtime`.
    pub(crate) fn dispatch(
        &self,
        runtime: &Handle,
        (account, caller): (&Account, &Caller),
        page: Page,
        kind: ContentKind,
        body: &[u8],
    ) -> JsonRpcDispatch {
        let bytes = body.len();
        let quick_calls = match (bytes <= INLINE_PARSE_BYTES_MAX).then(|| parse_body(page, kind, body)) {
            Some(ParsedRpcBody::FastPath(call, request)) if caller.may_submit(&request) => {
                return JsonRpcDispatch::FastPath(call, request);
            }
            Some(ParsedRpcBody::Other(calls)) if are_quick(&calls) => Some(calls),
            Some(_) | None => None,
        };
        let (this, account) = (self.for_call(account.clone(), caller.clone()), account.clone());
        // `charge` counts the body as work, and `run_call` moves the call to a blocking thread once its work
        // exceeds the given limit.
        JsonRpcDispatch::General(if let Some(calls) = quick_calls {
            let answer = Box::pin(async move {
                offload::charge(bytes).await;
                this.answer_calls(calls).await
            });
            Box::pin(offload::run_call(account, runtime.clone(), INLINE_PARSE_BYTES_MAX, answer))
        } else {
            let body = body.to_vec();
            let answer = Box::pin(async move {
                offload::charge(bytes).await;
                this.answer_body(page, kind, body.into()).await
            });
            let answer = offload::run_call(account, runtime.clone(), LARGE_BYTES, answer);
            Box::pin(offload::join(runtime.spawn(answer)))
        })
    }

    /// Returns the JSON response for the core's `reply`, and records `took` as the latency. It is
    /// byte-for-byte identical to that of [`Server::answer_calls`].
    pub(crate) fn render(&self, CompletedCall { call, reply, took }: CompletedCall) -> String {
        let result = direct_outcome(&call.key, call.is_read, reply)
            .map_err(Error::from)
            .inspect(|_| self.latencies.record(unix_seconds(), took))
            .and_then(|o| outcome_json(&o).map_err(unrepresentable_error));
        envelope::body_of(Some(envelope::answer(call.id, result)))
    }

    /// Returns the JSON response for any reply. A large value is converted on `runtime`.
    pub(crate) async fn build_response(
        self: Arc<Self>,
        runtime: &Handle,
        account: &Account,
        replied: CompletedCall,
    ) -> Result<String, Diagnostic> {
        let bytes = offload::value_bytes(&replied.reply);
        if bytes <= INLINE_PARSE_BYTES_MAX {
            return Ok(self.render(replied));
        }
        // `waiting` covers the stored value until its conversion begins. The JSON's size is then held
        // instead.
        let (waiting, payer) = (account.reserve(Class::Responses, bytes)?, account.clone());
        let render = move || {
            drop(waiting);
            if let Reply::Value { value: Some(value), .. } = &replied.reply {
                payer.hold(Class::Responses, json_bytes(value))?;
            }
            Ok(self.render(replied))
        };
        offload::convert(account, runtime, render).await
    }
}

/// A refusal as the text of an HTTP/1.1 response that closes its connection.
pub(crate) fn closing_refusal(report: &Diagnostic) -> String {
    let (head, body) = super::denial(report).into_parts();
    let (status, length) = (head.status, body.len());
    format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"
    )
}
