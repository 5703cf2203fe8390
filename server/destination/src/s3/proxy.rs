//! The HTTP proxy through which S3 is reached, as `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` select it.
//!
//! Invariant: no error repeats a variable, because it can contain a password.
//!
//! Source: RFC 9110, section 9.3.6, for `CONNECT`.

use super::account::Env;
use bytes::Bytes;
use config::env_value;
use core::fmt;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::uri::Scheme;
use http::{HeaderValue, Request, Uri};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;
use std::io;
use std::net::IpAddr;
use tokio::net::TcpStream;

const HEAD_BYTES_MAX: usize = 16 << 10;

/// A failure of the proxy, and not of the server behind it.
#[derive(Clone, Debug)]
pub(super) struct ProxyError {
    cause: String,
    pub(super) fix: String,
    pub(super) is_transient: bool,
}

impl ProxyError {
    pub(super) fn within(error: &io::Error) -> Option<&ProxyError> {
        error.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for ProxyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}

impl core::error::Error for ProxyError {}

pub(super) struct Proxy {
    /// The variable that names it.
    variable: &'static str,
    /// The host that is reached through it.
    target: String,
    host: String,
    port: u16,
    /// The value of `Proxy-Authorization`.
    pub(super) authorization: Option<HeaderValue>,
}

fn variable<'a>(env: &'a Env, name: &str) -> Option<&'a str> {
    env_value(env, &name.to_lowercase()).or_else(|| env_value(env, name))
}

pub(super) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// The proxy at `url`, unless it is no URL or `exemptions` covers `server`.
fn intercept(url: &str, exemptions: &str, server: &Uri) -> Option<Intercept> {
    Matcher::builder().all(url).no(exemptions).build_strict().ok()?.intercept(server)
}

/// `NO_PROXY` in the notation of [`Matcher`], which has no ports, partial wildcards or brackets. For a server
/// on port 443, `*.example.com:443` becomes `.example.com`. An entry with another port keeps it, and so
/// matches nothing.
fn exemptions(env: &Env, port: u16) -> String {
    let port = format!(":{port}");
    let entries = variable(env, "NO_PROXY").unwrap_or_default().split([',', ' ']).map(|entry| match entry {
        "*" => entry,
        _ => net::bare_host(entry.strip_suffix(&port).unwrap_or(entry)).trim_start_matches('*'),
    });
    Vec::from_iter(entries).join(",")
}

impl Proxy {
    /// The proxy for a server, if it has one. A loopback address has none, because the proxy would connect to
    /// its own machine.
    pub(super) fn select(host: &str, port: u16, is_https: bool, env: &Env) -> Result<Option<Proxy>, String> {
        let name = if is_https { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let Some(url) = variable(env, name) else { return Ok(None) };
        let server = if host.contains(':') { format!("http://[{host}]") } else { format!("http://{host}") };
        let server: Uri = server.parse().map_err(|_| format!("{host} is not a host name"))?;
        // An invalid URL is an error only if the proxy would be used. So the exemptions are first tested with
        // a valid one, `localhost`, in its place.
        if is_loopback(host) || intercept("localhost", &exemptions(env, port), &server).is_none() {
            return Ok(None);
        }
        Proxy::parse(url, name, &server).map(Some).ok_or_else(|| {
            format!(
                "{name} is not a URL such as http://HOST:PORT with a percent-encoded login, and NO_PROXY does not list {host}"
            )
        })
    }

    fn parse(url: &str, variable: &'static str, server: &Uri) -> Option<Proxy> {
        let proxy = intercept(url, "", server)?;
        let (address, authorization) = (proxy.uri(), proxy.basic_auth().cloned());
        // A password with a raw `/` or `@` is split, and a part of it would be taken for the address.
        let is_login_split = url.matches('@').count() != usize::from(authorization.is_some());
        if is_login_split || address.scheme() != Some(&Scheme::HTTP) {
            return None;
        }
        Some(Proxy {
            variable,
            target: net::bare_host(server.host()?).to_owned(),
            host: net::bare_host(address.host()?).to_owned(),
            port: address.port_u16().unwrap_or(80),
            authorization,
        })
    }

    fn error(&self, cause: impl fmt::Display, remedy: &str, is_transient: bool) -> io::Error {
        io::Error::other(ProxyError {
            cause: format!("the proxy {}:{} {cause}", self.host, self.port),
            fix: format!("{remedy}, or add {} to NO_PROXY", self.target),
            is_transient,
        })
    }

    fn failed(&self, cause: impl fmt::Display) -> io::Error {
        self.error(format!("failed: {cause}"), &format!("check the proxy and {}", self.variable), true)
    }

    /// The error for a response that the proxy has given itself.
    pub(super) fn refused(&self, status: u16) -> io::Error {
        let remedy = match status {
            407 => format!("put a valid USER:PASSWORD@ into {}", self.variable),
            500.. => format!("check that the proxy of {} can reach the server", self.variable),
            _ => format!("allow the server in the proxy of {}", self.variable),
        };
        self.error(format!("answered {status}"), &remedy, matches!(status, 408 | 429 | 500 | 502..=504))
    }

    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        net::connect(&self.host, self.port).await.map_err(|e| self.failed(e))
    }

    /// A connection that the proxy relays to `HOST:PORT`.
    ///
    /// hyper-util's `Tunnel` hides the status of a refusal, which decides the fix and whether to try again.
    pub(super) async fn tunnel(&self, target: &str) -> io::Result<TcpStream> {
        let mut request = Request::connect(target).header(HOST, target);
        if let Some(login) = &self.authorization {
            request = request.header(PROXY_AUTHORIZATION, login);
        }
        let request = request.body(Empty::<Bytes>::new()).map_err(|e| self.failed(e))?;
        let socket = TokioIo::new(self.connect().await?);
        let mut builder = http1::Builder::new();
        builder.title_case_headers(true).max_buf_size(HEAD_BYTES_MAX);
        let (mut sender, connection) = builder.handshake(socket).await.map_err(|e| self.failed(e))?;
        tokio::spawn(connection.with_upgrades());
        let response = sender.send_request(request).await.map_err(|e| self.failed(e))?;
        if !response.status().is_success() {
            return Err(self.refused(response.status().as_u16()));
        }
        let relayed = hyper::upgrade::on(response).await.map_err(|e| self.failed(e))?;
        // In TLS the client speaks first, so hyper has buffered nothing from the server.
        let parts = relayed.downcast::<TokioIo<TcpStream>>().expect("the handshake was given this type");
        Ok(parts.io.into_inner())
    }
}
