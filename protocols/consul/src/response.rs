//! Responses and errors, with the statuses and headers that Consul's clients expect.

use crate::diagnostics::malformed;
use crate::params::{Consistency, Params};
use core::cell::Cell;
use core::time::Duration;
use errors::{Code, Diagnostic, abbreviate};
use formats::discovery::records::Id;
use http::header::{AGE, ALLOW, CONTENT_SECURITY_POLICY, LOCATION, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderValue, Method, Response, StatusCode, Uri};
use http_server::pages;
use http_server::text::Text;
use proto::error::ApiError;
use runtime::budget::Class;
use serde::Serialize;
use service::discovery::{CATALOG_BYTES_MAX, STALE_AFTER};
use std::borrow::Cow;
use std::io::Write;
use tonic::body::Body;

/// The longest duration of Go, which stands for an unknown age. A larger number would wrap around in the
/// client.
const AGE_MAX: Duration = Duration::from_nanos(u64::MAX / 2);

/// A response can be many times larger than the records behind it, so its size also bounds the time for
/// rendering it.
const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// A failed request.
#[derive(Debug)]
pub(crate) struct Error {
    status: StatusCode,
    /// Consul's text for this error, which some clients look for. It is the first line of the body.
    consul_text: Option<Cow<'static, str>>,
    /// The methods of the route, for the header `Allow`, if the request's method is not among them.
    allowed: Option<&'static str>,
    report: Box<Diagnostic>,
}

impl From<Diagnostic> for Error {
    fn from(report: Diagnostic) -> Error {
        let (status, consul_text) = match report.code {
            code if code == errors::UNAUTHENTICATED => (StatusCode::FORBIDDEN, Some("ACL not found")),
            code if code == errors::PERMISSION_DENIED => (StatusCode::FORBIDDEN, Some("Permission denied")),
            code if code == errors::NO_QUORUM || code == errors::TOO_STALE => {
                (StatusCode::INTERNAL_SERVER_ERROR, Some("No cluster leader"))
            }
            // Clients take 404 for a missing key or session, and 409 for a transaction's list of errors.
            code if matches!(code.http, 404 | 409) => (StatusCode::INTERNAL_SERVER_ERROR, None),
            code => (StatusCode::from_u16(code.http).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), None),
        };
        Error { status, consul_text: consul_text.map(Cow::from), allowed: None, report: Box::new(report) }
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Error {
        error.diagnostic().clone().into()
    }
}

impl Error {
    fn with_text(status: StatusCode, consul_text: String, report: Diagnostic) -> Error {
        Error { status, consul_text: Some(consul_text.into()), ..report.into() }
    }

    pub(crate) fn with_status(self, status: StatusCode) -> Error {
        Error { status, ..self }
    }

    pub(crate) fn is(&self, code: &Code) -> bool {
        self.report.code == code
    }

    /// Terraform splits its state, and Vault reports the limit, only if they find Consul's words.
    pub(crate) fn body_too_large(bytes_max: usize) -> Error {
        let report = Diagnostic::new(
            errors::VALUE_TOO_LONG,
            "the request is too large; nothing was applied",
            format!("the limit on this route is {bytes_max} bytes"),
            "split the value over several keys, or the transaction into several",
        );
        let text = format!("Request body is too large, max size: {bytes_max} bytes");
        Error::with_text(StatusCode::PAYLOAD_TOO_LARGE, text, report)
    }

    pub(crate) fn invalid_session(consul_text: String) -> Error {
        Error::with_text(StatusCode::INTERNAL_SERVER_ERROR, consul_text, no_session())
    }

    pub(crate) fn session_not_found(id: &str) -> Error {
        Error::with_text(
            StatusCode::NOT_FOUND,
            format!("Session id '{}' not found", abbreviate(id)),
            no_session(),
        )
    }

    /// Consul reports the invalid settings of a session with the status 500.
    pub(crate) fn invalid_setting(consul_text: String, cause: String) -> Error {
        Error::with_text(StatusCode::INTERNAL_SERVER_ERROR, consul_text, malformed(cause))
    }

    /// An ID that the node `id.node` does not have.
    pub(crate) fn not_registered(status: StatusCode, consul_text: String, id: &Id) -> Error {
        let report = Diagnostic::new(
            errors::SERVICE_NOT_FOUND,
            format!("\"{}\" is not registered in this form; nothing was applied", abbreviate(&id.local)),
            format!("an ID is valid only on its own agent, and this request is for \"{}\"", id.node),
            "register it again; behind a load balancer, set --trusted-proxies or send the header X-Kvnode-Agent",
        );
        Error::with_text(status, consul_text, report)
    }

    /// An ID to deregister that only the node `owner` has.
    pub(crate) fn registered_elsewhere(kind: &str, id: &Id, owner: &str) -> Error {
        let report = Diagnostic::new(
            errors::SERVICE_NOT_FOUND,
            format!("\"{}\" is registered on \"{owner}\"; nothing was applied", abbreviate(&id.local)),
            format!("an ID is valid only on its own agent, and this request is for \"{}\"", id.node),
            format!("send the header 'X-Kvnode-Agent: {owner}', or use catalog/deregister"),
        );
        Error::with_text(
            StatusCode::NOT_FOUND,
            format!("Unknown {kind} ID {:?}", abbreviate(&id.local)),
            report,
        )
    }

    pub(crate) fn method_not_allowed(method: &Method, allowed: &'static str) -> Error {
        let message = format!("the method {} is not allowed", abbreviate(method.as_str()));
        let report = Diagnostic::new(
            errors::PATH_UNKNOWN,
            message,
            format!("this route has {allowed}"),
            "use one of those",
        );
        Error { status: StatusCode::METHOD_NOT_ALLOWED, allowed: Some(allowed), ..report.into() }
    }

    pub(crate) fn unknown_datacenter(asked: &str, own: &str) -> Error {
        let report = Diagnostic::new(
            errors::REQUEST_MALFORMED,
            format!("there is no datacenter \"{}\"", abbreviate(asked)),
            format!("a ring is one datacenter, and this node calls it \"{own}\""),
            "leave out the parameter dc, or start the nodes with that name as --datacenter (KVNODE_DATACENTER)",
        );
        Error::with_text(StatusCode::INTERNAL_SERVER_ERROR, "No path to datacenter".to_owned(), report)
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
        if let Some(allowed) = self.allowed {
            response.headers_mut().insert(ALLOW, HeaderValue::from_static(allowed));
        }
        response
    }
}

fn no_session() -> Diagnostic {
    Diagnostic::new(
        errors::LEASE_NOT_FOUND,
        "the session does not exist; nothing was applied",
        "it was never created, was destroyed, or was not renewed in time",
        "create a new session, and acquire its locks again",
    )
}

/// The answer for a key or prefix without a match.
pub(crate) fn not_found() -> Response<Body> {
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

/// A value as it is. A browser must not run it as a page, because the dashboard has the same origin.
pub(crate) fn raw(value: &[u8], params: &Params) -> Result<Response<Body>, Error> {
    params.account.hold(Class::Responses, value.len())?;
    let mut response = with_body("text/plain; charset=utf-8", value.to_vec());
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox"));
    Ok(response)
}

/// Like Consul, redirects a path with an empty segment to the one without, and `/v1/kv` to the root of the
/// keys.
pub(crate) fn redirect_to_clean_path(uri: &Uri) -> Option<Response<Body>> {
    let path = match uri.path() {
        "/v1/kv" => "/v1/kv/",
        path if path.contains("//") => path,
        _ => return None,
    };
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let (end, query) =
        (if path.ends_with('/') { "/" } else { "" }, uri.query().map(|query| format!("?{query}")));
    let location = format!("/{}{end}{}", segments.join("/"), query.unwrap_or_default());
    let response = Response::builder().status(StatusCode::MOVED_PERMANENTLY).header(LOCATION, location);
    response.body(Body::empty()).ok()
}

/// Renders a response, and reserves its memory as it grows: many blocking queries can end at once.
pub(crate) fn json(value: &impl Serialize, params: &Params) -> Result<Response<Body>, Error> {
    let reserved = Cell::new(0);
    let reserve = |bytes: usize| {
        if reserved.replace(reserved.get() + bytes) < RESPONSE_BYTES_MAX {
            return params.account.hold(Class::Responses, bytes);
        }
        let cause = format!("it has more than {} MiB", RESPONSE_BYTES_MAX >> 20);
        let fix = "ask for one service, a tag or a longer prefix";
        Err(Diagnostic::new(errors::VALUE_TOO_LONG, "the response is too large", cause, fix))
    };
    let text = Text::build(&reserve, |text| {
        if !params.is_pretty {
            return Ok(serde_json::to_writer(text, value)?);
        }
        serde_json::to_writer_pretty(&mut *text, value)?;
        text.write_all(b"\n")
    })?;
    Ok(with_body("application/json", Vec::new()).map(|_| Body::new(text)))
}

/// Adds the headers of a route that can block. Consul's Go client fails without them.
pub(crate) fn add_query_headers(
    response: &mut Response<Body>,
    index: u64,
    age: Duration,
    consistency: Consistency,
) {
    response.headers_mut().insert("x-consul-index", index.into());
    add_leader_headers(response, age, consistency);
}

/// Adds the headers that say how current a response is. `age` is the time since its data was last known to be
/// current. Above `STALE_AFTER`, which is longer than a failover, the ring is reported as having no leader.
pub(crate) fn add_leader_headers(response: &mut Response<Body>, age: Duration, consistency: Consistency) {
    let age_ms = match consistency {
        Consistency::Default | Consistency::Consistent => 0,
        Consistency::Stale(_) => u64::try_from(age.min(AGE_MAX).as_millis()).unwrap_or(u64::MAX),
    };
    let has_leader = HeaderValue::from_static(if age > STALE_AFTER { "false" } else { "true" });
    response.headers_mut().insert("x-consul-lastcontact", age_ms.into());
    response.headers_mut().insert("x-consul-knownleader", has_leader);
}

/// Adds the headers that only catalog and health have.
pub(crate) fn add_catalog_headers(response: &mut Response<Body>, age: Duration, params: &Params) {
    let consistency = match params.catalog_consistency() {
        Consistency::Default => "leader",
        Consistency::Consistent => "consistent",
        Consistency::Stale(_) => "stale",
    };
    let headers = response.headers_mut();
    headers.insert("x-consul-effective-consistency", HeaderValue::from_static(consistency));
    // The client accepts an answer from an agent's cache. The catalog is that cache, so it is always a hit.
    if params.is_cached {
        headers.insert("x-cache", HeaderValue::from_static("HIT"));
        headers.insert(AGE, if age > STALE_AFTER { age.min(AGE_MAX).as_secs() } else { 0 }.into());
    }
}

fn with_body(content_type: &'static str, bytes: Vec<u8>) -> Response<Body> {
    let mut response = pages::with_body(StatusCode::OK, content_type, bytes);
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
