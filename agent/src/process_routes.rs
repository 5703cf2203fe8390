//! Consul's routes about the agent's process, which no node can answer.
//!
//! The agent knows no users. So it first sends a node a request without effect that needs the same
//! permission, with the caller's headers. While the ring is unreachable, the agent decides by the permissions
//! that it has seen for that caller before. Only `leave` always needs a node's answer.

use crate::host::Host;
use crate::host_routes::HostCall;
use crate::log::{self, Level};
use bytes::Bytes;
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use futures_util::StreamExt;
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use runtime::budget::{Account, Budget};
use serde_json::json;
use std::sync::Arc;
use tokio::time::sleep;

pub(crate) type Body = UnsyncBoxBody<Bytes, !>;

/// How often the permission of a caller who follows the log is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
const TEXT: &str = "text/plain; charset=utf-8";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProcessRoute {
    Leave,
    Reload,
    Metrics,
    Monitor,
}

impl ProcessRoute {
    pub(crate) fn of(request: &Request<Bytes>) -> Option<ProcessRoute> {
        match (request.method(), request.uri().path().strip_prefix("/v1/agent/")?) {
            (&Method::PUT, "leave") => Some(ProcessRoute::Leave),
            (&Method::PUT, "reload") => Some(ProcessRoute::Reload),
            (&Method::GET, "metrics") => Some(ProcessRoute::Metrics),
            (&Method::GET, "monitor") => Some(ProcessRoute::Monitor),
            _ => None,
        }
    }

    /// The request that must succeed first. For `leave` it is `force-leave`, which does nothing to a host
    /// that is alive. The other routes need the permission to read all services.
    fn permission_check(self, mut request: Request<Bytes>, host: &Host) -> Request<Bytes> {
        let (method, route) = match self {
            ProcessRoute::Leave => (
                Method::PUT,
                format!("agent/force-leave/{}?", percent_encode(host.name.as_bytes(), NON_ALPHANUMERIC)),
            ),
            ProcessRoute::Reload | ProcessRoute::Metrics | ProcessRoute::Monitor => {
                (Method::GET, "catalog/services?stale&".to_owned())
            }
        };
        let token =
            parameter(request.uri(), "token").map(|token| format!("token={token}")).unwrap_or_default();
        *request.uri_mut() = format!("/v1/{route}{token}").parse().expect("its parts are encoded");
        *request.method_mut() = method;
        request
    }

    /// Checks the caller's permission, and then serves the route. If a node refuses the check, its response
    /// is passed on to the caller.
    pub(crate) async fn answer(
        self,
        request: Request<Bytes>,
        host: &Arc<Host>,
        account: &Account,
    ) -> Result<Response<Body>, Diagnostic> {
        let (uri, check) = (request.uri(), self.permission_check(request.clone(), host));
        let call = HostCall::new(host, check.clone(), account);
        let refusal = match self {
            ProcessRoute::Leave => Some(host.forwarder.forward(check.clone(), account).await?)
                .filter(|response| !response.status().is_success()),
            ProcessRoute::Reload | ProcessRoute::Metrics | ProcessRoute::Monitor => {
                call.refuse_unless_reader().await?
            }
        };
        if let Some(refusal) = refusal {
            return Ok(refusal.map(whole));
        }
        match self {
            // It must finish even if the caller disconnects.
            ProcessRoute::Leave => {
                tokio::spawn(Arc::clone(host).leave()).await.expect("nothing aborts it")?
            }
            // Only the checks need a reload. The token file and the certificates are read whenever they are
            // used.
            ProcessRoute::Reload => host.checks.refresh(),
            ProcessRoute::Metrics => return Ok(metrics(uri, &host.budget)),
            ProcessRoute::Monitor => return monitor(uri, revoked(Arc::clone(host), check)),
        }
        Ok(Response::default())
    }
}

pub(crate) fn whole(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).boxed_unsync()
}

fn with_type(content_type: &str, body: Body) -> Response<Body> {
    Response::builder().header(CONTENT_TYPE, content_type).body(body).expect("the header is valid")
}

fn parameter<'a>(uri: &'a Uri, name: &str) -> Option<&'a str> {
    let mut pairs = uri.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    pairs.find_map(|(own, value)| (own == name).then_some(value))
}

fn metrics(uri: &Uri, budget: &Budget) -> Response<Body> {
    let gauges = [
        ("kvnode_agent_resident_bytes", platform::resident_bytes()),
        ("kvnode_agent_buffered_bytes", budget.held().try_into().ok()),
    ];
    let gauges = gauges.into_iter().filter_map(|(name, value)| Some((name, value?)));
    if parameter(uri, "format") == Some("prometheus") {
        let lines = gauges.map(|(name, value)| format!("# TYPE {name} gauge\n{name} {value}\n"));
        return with_type("text/plain; version=0.0.4", whole(String::from_iter(lines)));
    }
    let gauges =
        Vec::from_iter(gauges.map(|(name, value)| json!({ "Name": name, "Value": value, "Labels": {} })));
    let now = jiff::Timestamp::now().strftime("%F %T +0000 UTC").to_string();
    let all = json!({ "Timestamp": now, "Gauges": gauges, "Points": [], "Counters": [], "Samples": [] });
    with_type("application/json", whole(all.to_string()))
}

/// Returns when a node forbids the permission check that it has allowed before. Any other failure, such as an
/// outage, does not end the wait.
async fn revoked(host: Arc<Host>, check: Request<Bytes>) {
    let check = check.map(|_| Bytes::new());
    loop {
        sleep(RECHECK_INTERVAL).await;
        let checked = host.forwarder.forward(check.clone(), &Account::of_node(&host.budget)).await;
        if checked.is_ok_and(|response| response.status() == StatusCode::FORBIDDEN) {
            return;
        }
    }
}

/// Streams the agent's log from the requested level up, until `end` completes.
fn monitor(uri: &Uri, end: impl Future<Output = ()> + Send + 'static) -> Result<Response<Body>, Diagnostic> {
    let name = parameter(uri, "loglevel").unwrap_or_default();
    let least = Level::parse(name).ok_or_else(|| {
        let cause = format!("it is \"{}\"", abbreviate(name));
        Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "the log level is unknown",
            cause,
            "use info, warn or error",
        )
    })?;
    let is_json = parameter(uri, "logjson").is_some();
    let frames = log::follow(least).take_until(end).map(move |(level, line)| {
        let level = format!("{level:?}");
        let text = match is_json {
            true => format!("{}\n", json!({ "@level": level.to_lowercase(), "@message": line })),
            false => format!("[{}] {line}\n", level.to_uppercase()),
        };
        Ok(Frame::data(text.into()))
    });
    Ok(with_type(TEXT, StreamBody::new(frames).boxed_unsync()))
}
