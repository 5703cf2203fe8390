//! Sends requests to one HTTP server, which is S3 or an issuer of temporary credentials, and keeps the
//! connections for the next requests. A route's `trust` is what verifies the server's certificate, and is
//! `None` for plain HTTP.

use super::account::{self, Env};
use super::connector::{Connector, Route};
use super::proxy::{Proxy, ProxyError};
use bytes::Bytes;
use core::error::Error;
use core::time::Duration;
use http::header::{HOST, PROXY_AUTHORIZATION, USER_AGENT};
use http::{HeaderMap, HeaderValue, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::io;
use std::sync::Arc;

/// How long an idle connection is kept. That outlasts the pause between two deltas, and ends long before a
/// firewall forgets the connection.
const IDLE_MAX: Duration = Duration::from_secs(15);
/// The largest head of a response, and the most of its body that is buffered.
const BUFFER_BYTES_MAX: usize = 64 << 10;
const AGENT: &str = concat!("kvnode/", env!("CARGO_PKG_VERSION"));

pub(super) struct Server {
    pub(super) url: Uri,
    route: Arc<Route>,
    pool: Client<Connector, Full<Bytes>>,
}

/// A response whose head has arrived. Its connection is used again if the body is read to its end.
pub(super) struct Response {
    pub(super) status: StatusCode,
    pub(super) headers: HeaderMap,
    body: Incoming,
}

impl Server {
    /// The server of a URL, behind the proxy that the variables select for it.
    pub(super) fn new(url: &str, env: &Env) -> Result<Server, String> {
        let (url, route) = direct_route(url, env)?;
        let proxy = Proxy::select(net::bare_host(&route.host), route.port, route.trust.is_some(), env)?;
        Ok(Server::at(url, Route { proxy, ..route }))
    }

    /// The server of a URL, without any proxy. It is for a container's local endpoint for credentials.
    pub(super) fn direct(url: &str, env: &Env) -> Result<Server, String> {
        direct_route(url, env).map(|(url, route)| Server::at(url, route))
    }

    fn at(url: Uri, route: Route) -> Server {
        let route = Arc::new(route);
        // The options for headers tolerate servers that match header names by case, or send a malformed
        // header.
        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .http1_title_case_headers(true)
            .http1_ignore_invalid_headers_in_responses(true)
            .http1_max_buf_size(BUFFER_BYTES_MAX)
            .build(Connector(Arc::clone(&route)));
        Server { url, route, pool }
    }

    pub(super) fn host(&self) -> &str {
        net::bare_host(&self.route.host)
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.route.trust.is_some()
    }

    /// The error to report for a refusal that does not look like the server's own. `None` unless a proxy sees
    /// the requests, which one that only tunnels TLS does not.
    pub(super) fn refusal_of_proxy(&self, status: StatusCode) -> Option<io::Error> {
        Some(self.route.forwarding_proxy()?.refused(status.as_u16()))
    }

    /// Sends a request whose target is a path and a query. It has no timeout of its own, and follows no
    /// redirect.
    pub(super) async fn send(&self, mut request: Request<Bytes>) -> io::Result<Response> {
        let authority = self.url.authority().map_or("", |authority| authority.as_str());
        let url = format!("{}://{authority}{}", self.url.scheme_str().unwrap_or_default(), request.uri());
        *request.uri_mut() = url.parse().map_err(io::Error::other)?;
        for (name, value) in [(HOST, authority), (USER_AGENT, AGENT)] {
            request.headers_mut().insert(name, HeaderValue::from_str(value).map_err(io::Error::other)?);
        }
        if let Some(login) = self.route.forwarding_proxy().and_then(|proxy| proxy.authorization.clone()) {
            request.headers_mut().insert(PROXY_AUTHORIZATION, login);
        }
        let response = self.pool.request(request.map(Full::new)).await;
        let (head, body) = response.map_err(|e| transport_error(&e))?.into_parts();
        Ok(Response { status: head.status, headers: head.headers, body })
    }
}

fn direct_route(url: &str, env: &Env) -> Result<(Uri, Route), String> {
    let url = url.parse::<Uri>().ok().filter(|url| matches!(url.scheme_str(), Some("http" | "https")));
    let url = url.ok_or("an endpoint is not a URL such as https://HOST:PORT")?;
    let trust = (url.scheme_str() == Some("https")).then(|| account::trust(env)).transpose()?;
    let port = url.port_u16().unwrap_or(if trust.is_some() { 443 } else { 80 });
    let host = url.host().unwrap_or_default().to_owned();
    Ok((url, Route { host, port, trust, proxy: None }))
}

impl Response {
    /// Reads the body to its end, and returns the first `bytes_max` bytes.
    pub(super) async fn body(mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut kept = Vec::new();
        while self.read_into(&mut kept).await? {
            kept.truncate(bytes_max);
        }
        Ok(kept)
    }

    /// Appends the next part of the body, and returns whether there was one. Cancel safe.
    pub(super) async fn read_into(&mut self, buffer: &mut Vec<u8>) -> io::Result<bool> {
        let Some(frame) = self.body.frame().await else { return Ok(false) };
        if let Some(data) = frame.map_err(|e| transport_error(&e))?.data_ref() {
            buffer.extend_from_slice(data);
        }
        Ok(true)
    }
}

/// Unwraps the cause, which hyper's messages omit. An error of TLS or of the proxy stays recognisable.
fn transport_error(error: &(dyn Error + 'static)) -> io::Error {
    if let Some(cause) = error.downcast_ref::<io::Error>() {
        return match (ProxyError::within(cause), tls::explain(cause, || None, "its certificate")) {
            (Some(of_proxy), _) => io::Error::other(of_proxy.clone()),
            (None, Some(of_tls)) => io::Error::other(of_tls),
            (None, None) => io::Error::new(cause.kind(), cause.to_string()),
        };
    }
    if error.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
        return io::Error::other(format!("the response is not HTTP: {error}"));
    }
    error.source().map_or_else(|| io::Error::other(error.to_string()), transport_error)
}
