//! The probe endpoints `/livez` and `/readyz`, and the responses for paths that no protocol serves.

use bytes::Bytes;
use core::fmt::Write;
use errors::Diagnostic;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use proto::error::ApiError;
use service::readiness::{Check, Readiness};
use tonic::Status;
use tonic::body::Body;

pub(super) fn is_probe(path: &str) -> bool {
    matches!(path, "/livez" | "/readyz")
}

/// Answers a request other than gRPC for a path that no protocol serves. The reasons of `/readyz` name the
/// ring and its members, so only a client for which it `shows_reasons` gets them.
pub(super) async fn answer<B>(
    readiness: &Readiness,
    request: &Request<B>,
    shows_reasons: bool,
) -> Response<Body> {
    let path = request.uri().path();
    if !is_probe(path) {
        return error_response(&unknown_path(path));
    }
    // Some load balancers probe with OPTIONS by default, and look only at the status code.
    if !matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS) {
        let report = Diagnostic::new(
            errors::PATH_UNKNOWN,
            format!("{path} does not support the method {}", request.method()),
            "this endpoint is read-only",
            format!("use GET {path}"),
        );
        return respond(StatusCode::METHOD_NOT_ALLOWED, format!("{report}\n"));
    }
    if path == "/livez" {
        return match readiness.status().await {
            Some(_) => respond(StatusCode::OK, "ok\n"),
            None => respond(StatusCode::SERVICE_UNAVAILABLE, "the event loop does not respond\n"),
        };
    }
    let query = request.uri().query().unwrap_or_default();
    let is_verbose = query.split('&').any(|p| p == "verbose" || p.starts_with("verbose="));
    let checks = readiness.checks().await;
    let is_ready = checks.iter().all(|c| c.is_ok);
    let code = if is_ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let mut text = String::new();
    for Check { name, is_ok, reason } in checks.iter().filter(|c| shows_reasons && (is_verbose || !c.is_ok)) {
        let word = if *is_ok { "ok" } else { "not ok" };
        let _ = writeln!(text, "{name}: {word}: {reason}");
    }
    text.push_str(if is_ready { "ready\n" } else { "not ready\n" });
    respond(code, text)
}

/// The response to OPTIONS for pages other than the probes.
pub fn options() -> Response<Body> {
    let mut response = respond(StatusCode::OK, "");
    response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static("GET, HEAD, OPTIONS"));
    response
}

/// A response with a complete body, and no header other than its content type.
pub fn with_body(code: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(body.into())));
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(kind));
    response
}

pub(super) fn respond(code: StatusCode, text: impl Into<String>) -> Response<Body> {
    let mut response = with_body(code, "text/plain; charset=utf-8", text.into());
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, header::HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, header::HeaderValue::from_static("nosniff"));
    headers.insert(header::CONTENT_SECURITY_POLICY, header::HeaderValue::from_static("default-src 'none'"));
    response
}

/// An error as a plain-text response.
pub fn error_response(report: &Diagnostic) -> Response<Body> {
    let code = StatusCode::from_u16(report.code.http).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    respond(code, format!("{report}\n"))
}

/// The error for an unknown path.
fn unknown_path(path: &str) -> Diagnostic {
    let excerpt: String = path.chars().take(200).collect();
    Diagnostic::new(
        errors::PATH_UNKNOWN,
        format!("nothing is served at {excerpt}"),
        "this port serves gRPC (kvnode.v1.Kv, kvnode.v1.Transactions, kvnode.v1.Collections, kvnode.v1.Documents, kvnode.v1.Snapshots, kvnode.v1.Cluster, kvnode.v1.Backups, kvnode.v1.Users, \
         grpc.health.v1.Health, reflection), the same as JSON (/kvnode/v1/), Scalaris' JSON-RPC (/jsonrpc.yaws, /api/tx.yaws and others), Consul's API (/v1/) and the \
         pages /, /openapi.json, /metrics, /livez and /readyz",
        "open / in a browser, or list the services with 'grpcurl -plaintext ADDRESS list'",
    )
}

/// The response to a gRPC call of an unknown method.
pub fn unknown_method(path: &str) -> Response<Body> {
    Status::from(ApiError::from(unknown_path(path))).into_http()
}
