//! The agent's HTTP port. A request about the agent's process goes to `process_routes`, one about the
//! instances and checks of its host goes to `host_routes`, and any other is forwarded to a node.
//!
//! Invariants:
//! 1. Only Consul's routes are forwarded, and always in the name of this host.
//! 2. `Host` and the headers of browsers reach the node as they are, so its checks against other sites' pages
//!    cover the agent.
//! 3. A node sees only the agent's address. So the agent itself refuses a public caller, unless a node has
//!    accepted its token.

use crate::host::Host;
use crate::host_routes::HostCall;
use crate::process_routes::{Body, ProcessRoute, whole};
use bytes::Bytes;
use config::sources::Sources;
use consul::at_agent::request::{HostRequest, authorization};
use core::time::Duration;
use errors::{Diagnostic, abbreviate};
use http::header::{CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use http::request::Parts;
use http::{Method, Request, Response, Version};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use percent_encoding::percent_decode_str;
use runtime::budget::{Account, Class, Connection};
use runtime::{json_scan, listener, task};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// A node accepts no larger head.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Further connections wait. A node allows 4096 requests on the agent's one connection, and health checks
/// need some.
const CONNECTIONS_MAX: usize = 4000;
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// How long a caller may take to send a body, or leave a response unread.
const TRANSFER_TIMEOUT: Duration = Duration::from_mins(1);
/// The headers that describe the caller's connection, or that would change how the node or the client treat
/// the agent's.
const DROPPED_HEADERS: [&str; 11] = [
    "connection",
    "content-length",
    "expect",
    "grpc-timeout",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
    "x-forwarded-for",
    "x-kvnode-ring",
];

struct Api {
    host: Arc<Host>,
    /// The caller's address, if it is neither private nor trusted.
    public_address: Option<IpAddr>,
}

pub(crate) async fn serve(listener: &TcpListener, sources: &Sources, host: &Arc<Host>) -> ! {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let permit = Arc::clone(&permits).acquire_owned().await;
        let (stream, from) = listener::accept(listener).await;
        let is_admitted = stream.local_addr().is_ok_and(|local| sources.admits(from.ip(), local.ip()));
        let public_address = (!is_admitted).then(|| from.ip().to_canonical());
        let (api, accounts) = (Api { host: Arc::clone(host), public_address }, Connection::new(&host.budget));
        task::spawn(async move {
            api.serve_connection(stream, &accounts).await;
            drop(permit);
        });
    }
}

impl Api {
    /// Errors are ignored, because they concern only this caller, who sees the connection fail.
    async fn serve_connection(&self, stream: TcpStream, accounts: &Connection) {
        let _ = net::configure(&stream).and_then(|()| platform::set_send_timeout(&stream, TRANSFER_TIMEOUT));
        let service = service_fn(|request| async move {
            let response = self.answer(request, &accounts.begin_call()).await;
            Ok::<_, !>(response.unwrap_or_else(|report| error_response(&report).map(whole)))
        });
        let mut builder = http1::Builder::new();
        builder.title_case_headers(true).max_buf_size(HEAD_BYTES_MAX);
        builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
        let _ = builder.serve_connection(TokioIo::new(stream), service).await;
    }

    /// Refuses a caller with a public address, unless it has the token of a user (invariant 3). The health
    /// probe `/` is open to all.
    async fn check_address(&self, head: &Parts) -> Result<(), Diagnostic> {
        let Some(address) = self.public_address else { return Ok(()) };
        let authorization = authorization(&Request::from_parts(head.clone(), Bytes::new()));
        if head.uri.path() == "/" || self.host.permissions.is_of_user(&authorization).await? {
            return Ok(());
        }
        Err(Diagnostic::new(
            errors::PUBLIC_CLIENT,
            "this agent serves a public address only with a token; nothing was applied",
            format!("the request comes from {address}, and has no token of one of the ring's users"),
            "send a token to a ring that requires a login, or add that address to the agent's --trusted-networks",
        ))
    }

    async fn answer(
        &self,
        request: Request<Incoming>,
        account: &Account,
    ) -> Result<Response<Body>, Diagnostic> {
        let (mut head, body) = request.into_parts();
        self.check_address(&head).await?;
        let body = timeout(TRANSFER_TIMEOUT, read_body(body, account)).await.map_err(unreadable)??;
        let path = percent_decode_str(head.uri.path()).decode_utf8_lossy();
        if path == "/" {
            return Ok(Response::new(whole("kvnode agent\n")));
        }
        // Invariant 1. The paths under `/v1/kvnode/` are not Consul's.
        if !head.uri.path().starts_with("/v1/")
            || path.starts_with("/v1/kvnode/")
            || head.method == Method::CONNECT
        {
            return Err(Diagnostic::new(
                errors::PATH_UNKNOWN,
                format!("nothing is served at {}", abbreviate(&path)),
                "this is an agent, which serves only Consul's API under /v1/",
                "use the client port of a node for everything else",
            ));
        }
        let is_about_host = path.starts_with("/v1/agent/") || path.starts_with("/v1/session/create");
        let changes_checks = head.method == Method::PUT && path.starts_with("/v1/catalog/");
        for name in DROPPED_HEADERS {
            head.headers.remove(name);
        }
        // These headers name this host to the node (invariant 1).
        self.host.mark(&mut head.headers);
        head.extensions.clear();
        head.version = Version::HTTP_2;
        let request = Request::from_parts(head, body);
        if let Some(route) = ProcessRoute::of(&request) {
            return Box::pin(route.answer(request, &self.host, account)).await;
        }
        if is_about_host && self.host.is_name_taken.load(Ordering::Relaxed) {
            return Err(Diagnostic::new(
                errors::NODE_NOT_READY,
                "the agent cannot act for its host; nothing was applied",
                "another host that is alive has the same name",
                "start the agent with another --name",
            ));
        }
        if is_about_host {
            // Reserves the memory that parsing the body will take.
            account.hold(Class::Requests, json_scan::measure(request.body(), |_| false).0)?;
            // `None` means that the request is malformed, or not one that the agent handles. It is then
            // forwarded.
            if let Some(decoded) = HostRequest::decode(&request, account) {
                let call = HostCall::new(&self.host, request, account);
                return Ok(Box::pin(call.answer(decoded)).await?.map(whole));
            }
        }
        let changes_host = is_about_host && request.method() == Method::PUT;
        // This guard keeps the host from leaving the ring while the change is forwarded.
        let _change = if changes_host { Some(self.host.begin_change().await?) } else { None };
        let response = self.host.forwarder.forward(request, account).await;
        // A write to the catalog may have changed this host's checks, even if its response was lost.
        if changes_checks {
            self.host.checks.refresh();
        }
        Ok(response?.map(whole))
    }
}

/// Reads a body into memory that `account` pays for. One that is too large is still read to its end, because
/// many clients look at no response before they have sent all.
async fn read_body(mut body: Incoming, account: &Account) -> Result<Bytes, Diagnostic> {
    let bytes_max = account.budget().limits().message_bytes_max;
    let (mut bytes, mut grant) = (Vec::new(), account.grant(Class::Requests));
    while let Some(frame) = body.frame().await {
        let data = frame.map_err(unreadable)?.into_data().unwrap_or_default();
        if bytes.len() <= bytes_max {
            bytes.extend_from_slice(&data);
            grant.resize(bytes.capacity())?;
        }
    }
    if bytes.len() > bytes_max {
        return Err(Diagnostic::new(
            errors::VALUE_TOO_LONG,
            "the request is too large; nothing was applied",
            format!("the limit is {bytes_max} bytes"),
            "split the value or the transaction, or raise --consul-request-bytes-max at the agent and the nodes",
        )
        .with("bytes_max", bytes_max));
    }
    Ok(grant.attach_to(bytes.into()))
}

fn unreadable(cause: impl ToString) -> Diagnostic {
    Diagnostic::new(
        errors::REQUEST_MALFORMED,
        "cannot read the request's body; nothing was applied",
        cause.to_string(),
        "send it again",
    )
}

/// The response for an error. As at a node, Consul's own words come first, because clients look for them.
fn error_response(report: &Diagnostic) -> Response<Bytes> {
    let (status, consul_text) = match report.code {
        code if code == errors::CANNOT_CONNECT => (500, "No known Consul servers\n".to_owned()),
        code if let Some(bytes_max) = report.details.get("bytes_max") => {
            (code.http, format!("Request body is too large, max size: {bytes_max} bytes\n"))
        }
        code => (code.http, String::new()),
    };
    let response = Response::builder().status(status).header(CONTENT_TYPE, "text/plain; charset=utf-8");
    let response =
        response.header(X_CONTENT_TYPE_OPTIONS, "nosniff").body(format!("{consul_text}{report}\n").into());
    response.expect("its status and headers are valid")
}
