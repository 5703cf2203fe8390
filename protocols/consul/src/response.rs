//! Responses and errors, with the statuses and headers that Consul's clients expect.

use crate::params::{Consistency, Params};
use bytes::Bytes;
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use formats::discovery::COLLECTION;
use http::header::{AGE, ALLOW, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Response, StatusCode};
use http_body_util::Full;
use proto::error::ApiError;
use runtime::request_budget;
use serde::Serialize;
use service::collections::CollectionError;
use service::discovery::{CATALOG_BYTES_MAX, STALE_AFTER};
use service::error::collection_error;
use std::io;
use store::Key;
use tonic::body::Body;

/// The longest duration of Go, which stands for an unknown age. A larger number would wrap around in the client.
const AGE_MAX: Duration = Duration::from_nanos(u64::MAX / 2);

/// A failed request.
#[derive(Debug)]
pub(crate) struct Error {
    status: StatusCode,
    /// Consul's text for this error, which some clients look for. It is the first line of the body.
    consul_text: Option<&'static str>,
    report: Box<Diagnostic>,
}

impl From<Diagnostic> for Error {
    fn from(report: Diagnostic) -> Error {
        let (status, consul_text) = match report.code {
            code if code == errors::UNAUTHENTICATED => (StatusCode::FORBIDDEN, Some("ACL not found")),
            code if code == errors::PERMISSION_DENIED => (StatusCode::FORBIDDEN, Some("Permission denied")),
            code if code == errors::NO_QUORUM => {
                (StatusCode::INTERNAL_SERVER_ERROR, Some("No cluster leader"))
            }
            code => (StatusCode::from_u16(code.http).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), None),
        };
        Error { status, consul_text, report: Box::new(report) }
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Error {
        error.diagnostic().clone().into()
    }
}

impl From<CollectionError> for Error {
    fn from(error: CollectionError) -> Error {
        collection_error(&Key::new(COLLECTION.as_bytes()), error).into()
    }
}

impl Error {
    pub(crate) fn method_not_allowed(method: &Method) -> Error {
        let message = format!("the method {} is not allowed", abbreviate(method.as_str()));
        let report = Diagnostic::new(errors::PATH_UNKNOWN, message, "this route is read-only", "use GET");
        Error { status: StatusCode::METHOD_NOT_ALLOWED, ..report.into() }
    }

    pub(crate) fn unknown_datacenter(asked: &str, own: &str) -> Error {
        let report = Diagnostic::new(
            errors::REQUEST_MALFORMED,
            format!("there is no datacenter \"{}\"", abbreviate(asked)),
            format!("a ring is one datacenter, and this node calls it \"{own}\""),
            "leave out the parameter dc, or start the nodes with that name as --datacenter (KVNODE_DATACENTER)",
        );
        Error {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            consul_text: Some("No path to datacenter"),
            ..report.into()
        }
    }

    pub(crate) fn catalog_too_large() -> Error {
        let cause = format!("they take more than the {} MiB of a node's catalog", CATALOG_BYTES_MAX >> 20);
        let fix = "remove instances or tags from the collection 'services'";
        Diagnostic::new(errors::MEMORY_FULL, "the services cannot be listed completely", cause, fix).into()
    }

    pub(crate) fn into_response(self) -> Response<Body> {
        let first_line = self.consul_text.map(|text| format!("{text}\n")).unwrap_or_default();
        let mut response =
            with_body("text/plain; charset=utf-8", format!("{first_line}{}\n", self.report).into());
        *response.status_mut() = self.status;
        if self.status == StatusCode::METHOD_NOT_ALLOWED {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
        }
        response
    }
}

/// Renders a response, after it has reserved the memory for it: many blocking queries can end at once.
pub(crate) fn json(value: &impl Serialize, params: &Params) -> Result<Response<Body>, Error> {
    let mut size = ByteCount(0);
    encode(&mut size, value, params)?;
    request_budget::reserve_response(size.0)?;
    let mut bytes = Vec::with_capacity(size.0);
    encode(&mut bytes, value, params)?;
    Ok(with_body("application/json", bytes))
}

fn encode(mut to: impl io::Write, value: &impl Serialize, params: &Params) -> Result<(), Diagnostic> {
    let encoded = match params.is_pretty {
        true => {
            serde_json::to_writer_pretty(&mut to, value).map_err(io::Error::from).and_then(|()| writeln!(to))
        }
        false => serde_json::to_writer(to, value).map_err(io::Error::from),
    };
    encoded.map_err(|e| {
        Diagnostic::new(errors::INTERNAL, "cannot encode the response", e.to_string(), "please report this")
    })
}

/// Measures what is written to it.
struct ByteCount(usize);

impl io::Write for ByteCount {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Adds the headers of a route that can block. Consul's Go client fails without them.
pub(crate) fn add_query_headers(
    response: &mut Response<Body>,
    index: u64,
    age: Duration,
    consistency: Consistency,
) {
    let (consistency, age_ms) = match consistency {
        Consistency::Default => ("leader", 0),
        Consistency::Consistent => ("consistent", 0),
        Consistency::Stale(_) => ("stale", u64::try_from(age.min(AGE_MAX).as_millis()).unwrap_or(u64::MAX)),
    };
    let headers = response.headers_mut();
    headers.insert("x-consul-index", index.into());
    headers.insert("x-consul-lastcontact", age_ms.into());
    headers.insert(
        "x-consul-knownleader",
        HeaderValue::from_static(if age > STALE_AFTER { "false" } else { "true" }),
    );
    headers.insert("x-consul-effective-consistency", HeaderValue::from_static(consistency));
}

/// Adds the headers of an answer from an agent's cache.
pub(crate) fn add_cache_headers(response: &mut Response<Body>, age: Duration) {
    let age_s = if age > STALE_AFTER { age.min(AGE_MAX).as_secs() } else { 0 };
    response.headers_mut().insert("x-cache", HeaderValue::from_static("HIT"));
    response.headers_mut().insert(AGE, age_s.into());
}

fn with_body(content_type: &'static str, bytes: Vec<u8>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(bytes))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
