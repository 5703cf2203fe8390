//! The HTTP layer of a *page*, which is a JSON-RPC endpoint: accepted methods, body limits and response
//! headers.

use super::Server;
use crate::body::ContentKind;
use crate::call::{Call, Page};
use crate::envelope::{self, Calls, Error, Item};
use crate::json::Json;
use bytes::Bytes;
use core::sync::atomic::Ordering;
use http::request::Parts;
use http::{HeaderValue, Method, Response, StatusCode, Version, header};
use http_server::body::{BodyError, ClientBody};
use runtime::budget::Class;

const JSON: HeaderValue = HeaderValue::from_static("application/json");
const HTML: HeaderValue = HeaderValue::from_static("text/html; charset=utf-8");
const CLOSE: HeaderValue = HeaderValue::from_static("close");

impl Server {
    /// Handles an HTTP request for `page`. It may leave part of the body unread.
    pub(crate) async fn answer(&self, page: Page, head: &Parts, body: &mut ClientBody) -> Response<String> {
        let mut response = match head.method {
            Method::POST => self.post(page, head, body).await,
            Method::GET | Method::HEAD => respond(StatusCode::NOT_IMPLEMENTED, "\n"),
            Method::OPTIONS => {
                let mut response = respond(StatusCode::OK, "");
                let methods = HeaderValue::from_static("GET, POST, HEAD, OPTIONS");
                response.headers_mut().insert(header::ALLOW, methods);
                response
            }
            _ => {
                let mut response = respond(
                    StatusCode::METHOD_NOT_ALLOWED,
                    "<!doctype html>\n<title>405 Method Not Allowed</title>\n<p>This page takes POST with a JSON-RPC call.\n",
                );
                response.headers_mut().insert(header::CONTENT_TYPE, HTML);
                response.headers_mut().insert(header::CONNECTION, CLOSE);
                response
            }
        };
        // HTTP/2 forbids this header.
        if head.version > Version::HTTP_11 {
            response.headers_mut().remove(header::CONNECTION);
        }
        response
    }

    /// Returns the JSON response to a body that was posted to `page`. The caller enforces the size limit.
    pub(crate) async fn answer_body(&self, page: Page, kind: ContentKind, body: Bytes) -> String {
        let account = self.api.account();
        // The parser needs two copies of the body, and cannot wait for their memory. So this waits for room,
        // and ignores a failure, which the parser then reports itself.
        _ = account.with_room(|| account.reserve(Class::Requests, 2 * body.len())).await;
        let calls =
            envelope::calls_within(page, kind, body, &|bytes| Ok(account.hold(Class::Requests, bytes)?));
        // If memory is short, the parser's freed copies are returned to the system before the calls run.
        account.trim_before_copying();
        self.answer_calls(calls).await
    }

    /// Returns the JSON response to a body that is already parsed.
    pub(crate) async fn answer_calls(&self, calls: Calls) -> String {
        envelope::body_of(self.execute_calls(calls).await)
    }

    async fn post(&self, page: Page, head: &Parts, body: &mut ClientBody) -> Response<String> {
        let limit = self.info().settings.jsonrpc_bytes_max;
        // As in Scalaris, a chunked body is rejected. An oversized body is rejected without reading it.
        let is_chunked = head.headers.contains_key(header::TRANSFER_ENCODING);
        let kind = ContentKind::of_header(head.headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes));
        if is_chunked {
            return closing(StatusCode::PAYLOAD_TOO_LARGE);
        }
        match body.read_to_end(limit).await {
            Ok(body) => {
                let text = self.answer_body(page, kind, body).await;
                // The call has set this flag if there was no memory for its value.
                let is_refused = self.is_refused.load(Ordering::Relaxed);
                respond(if is_refused { StatusCode::INSUFFICIENT_STORAGE } else { StatusCode::OK }, text)
            }
            Err(BodyError::TooLong(_)) => closing(StatusCode::PAYLOAD_TOO_LARGE),
            Err(BodyError::Broken(_)) => closing(StatusCode::BAD_REQUEST),
            Err(BodyError::Late(_)) => closing(StatusCode::REQUEST_TIMEOUT),
            Err(BodyError::OverBudget(report)) => denial(&report),
        }
    }
}

/// Whether the calls may take the fast path.
pub(crate) fn are_quick(calls: &Calls) -> bool {
    match calls {
        Calls::One(item) => is_quick(item),
        Calls::Batch(items) => items.iter().all(is_quick),
    }
}

/// Whether a call only reads or changes keys that it names.
fn is_quick(item: &Item) -> bool {
    match item {
        Item::Call { call, .. } => match call {
            Call::Nop
            | Call::Single(..)
            | Call::ReqList(..)
            | Call::ReqListCommitEach(_)
            | Call::Delete { .. }
            | Call::GetReplicationFactor
            | Call::Unknown => true,
            Call::RangeRead { .. }
            | Call::Vm(_)
            | Call::Monitor(_)
            | Call::Autoscale(_)
            | Call::GetRingSize { .. }
            | Call::WaitForRingSize { .. }
            | Call::Benchmark(_) => false,
        },
        Item::Error { .. } | Item::Notification => true,
    }
}

/// A response with this HTTP status, whose body is a JSON-RPC error without an ID.
fn refusal(code: StatusCode, error: Error) -> Response<String> {
    let answer = envelope::answer(Json::Null, Err(error));
    respond(code, envelope::body_of(Some(answer)))
}

/// A response that closes the connection, because the request's body was not read to its end.
fn closing(code: StatusCode) -> Response<String> {
    let mut response = respond(code, "\n");
    response.headers_mut().insert(header::CONNECTION, CLOSE);
    response
}

fn respond(code: StatusCode, body: impl Into<String>) -> Response<String> {
    let mut response = Response::new(body.into());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, JSON);
    response
}

/// The response to a caller that is not authorized, or for whose call there is no memory.
pub(crate) fn denial(report: &errors::Diagnostic) -> Response<String> {
    refusal(StatusCode::from_u16(report.code.http).unwrap_or(StatusCode::FORBIDDEN), report.clone().into())
}
