//! The HTTP proxy that the usual variables select.
//!
//! Invariant: no error repeats a variable, because it can contain a password.
//!
//! Source: RFC 9110, section 9.3.6, for `CONNECT`.

use super::account::Env;
use base64::prelude::{BASE64_STANDARD, Engine};
use config::env_value;
use core::fmt;
use http::Uri;
use percent_encoding::percent_decode_str;
use std::io;
use std::net::IpAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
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
    pub(super) authorization: Option<String>,
}

fn variable<'a>(env: &'a Env, name: &str) -> Option<&'a str> {
    env_value(env, &name.to_lowercase()).or_else(|| env_value(env, name))
}

pub(super) fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn is_in_network(host: &str, network: &str, length: &str) -> Option<bool> {
    let differing = match (host.parse().ok()?, network.parse().ok()?) {
        (IpAddr::V4(a), IpAddr::V4(b)) => u128::from(a.to_bits() ^ b.to_bits()) << 96,
        (IpAddr::V6(a), IpAddr::V6(b)) => a.to_bits() ^ b.to_bits(),
        _ => return None,
    };
    Some(differing.leading_zeros() >= length.parse::<u32>().ok()?)
}

/// Whether an entry of `NO_PROXY` covers a server.
fn is_exempt(entry: &str, host: &str, port: u16) -> bool {
    if let Some((network, length)) = entry.split_once('/') {
        return is_in_network(host, network, length).unwrap_or(false);
    }
    let name = net::bare_host(entry.strip_suffix(&format!(":{port}")).unwrap_or(entry));
    let (domain, host) = (name.trim_start_matches(['*', '.']).to_lowercase(), host.to_lowercase());
    entry == "*" || !domain.is_empty() && (host == domain || host.ends_with(&format!(".{domain}")))
}

impl Proxy {
    /// The proxy for a server, if it has one. A proxy would take a loopback address for its own.
    pub(super) fn select(host: &str, port: u16, is_https: bool, env: &Env) -> Result<Option<Proxy>, String> {
        let name = if is_https { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let mut exemptions = variable(env, "NO_PROXY").unwrap_or_default().split([',', ' ']);
        if is_loopback(host) || exemptions.any(|entry| is_exempt(entry, host, port)) {
            return Ok(None);
        }
        let invalid =
            || format!("{name} is not a URL such as http://HOST:PORT, and NO_PROXY does not list {host}");
        variable(env, name).map(|url| Proxy::parse(url, name, host).ok_or_else(invalid)).transpose()
    }

    fn parse(text: &str, variable: &'static str, target: &str) -> Option<Proxy> {
        let rest = text.strip_prefix("http://").or(Some(text).filter(|text| !text.contains("://")))?;
        let (login, address) =
            rest.rsplit_once('@').map_or((None, rest), |(login, address)| (Some(login), address));
        let url: Uri = format!("http://{address}").parse().ok()?;
        let basic = |login| {
            format!("Basic {}", BASE64_STANDARD.encode(percent_decode_str(login).collect::<Vec<_>>()))
        };
        Some(Proxy {
            variable,
            target: target.to_owned(),
            host: net::bare_host(url.host()?).to_owned(),
            port: url.port_u16().unwrap_or(80),
            authorization: login.map(basic),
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
    pub(super) async fn tunnel(&self, target: &str) -> io::Result<TcpStream> {
        let (mut socket, mut head) = (self.connect().await?, Vec::new());
        let login = self.authorization.as_ref().map(|login| format!("Proxy-Authorization: {login}\r\n"));
        let request =
            format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{}\r\n", login.unwrap_or_default());
        socket.write_all(request.as_bytes()).await.map_err(|e| self.failed(e))?;
        // Whatever follows the head belongs to TLS.
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() == HEAD_BYTES_MAX {
                return Err(self.failed("its response is too long"));
            }
            head.push(socket.read_u8().await.map_err(|e| self.failed(e))?);
        }
        match String::from_utf8_lossy(&head)
            .split_whitespace()
            .nth(1)
            .and_then(|status| status.parse::<u16>().ok())
        {
            Some(200..300) => Ok(socket),
            Some(status) => Err(self.refused(status)),
            None => Err(self.failed("its response is not HTTP")),
        }
    }
}
