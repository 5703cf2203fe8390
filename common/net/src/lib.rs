//! Resolves host names and opens TCP connections, for the program and the client.
//!
//! Invariants:
//! 1. The static program never calls `getaddrinfo`. In glibc, that loads the modules of the host's
//!    `nsswitch.conf`, and with them a second C library, which crashes the process unless it has the same
//!    version.
//! 2. No other crate resolves a name. `clippy.toml` forbids the functions that would.

#[cfg(feature = "dns")]
pub mod dns;
#[cfg(feature = "stub-resolver")]
mod stub;

use core::time::Duration;
use futures_util::stream::{FuturesUnordered, StreamExt};
use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use tokio::net::TcpStream;

/// The silence after which a connection is probed, and the time between probes. Go's servers, such as Consul,
/// use the same.
const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// How long an address may take to connect before the next one is tried too (RFC 8305, section 5).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);

/// Splits `HOST:PORT`. An IPv6 address keeps its brackets, which the functions of this crate accept.
pub fn split_port(address: &str) -> io::Result<(&str, u16)> {
    let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("{address} is not HOST:PORT")))
}

/// A host without the brackets that an IPv6 address has in a URL.
pub fn bare_host(host: &str) -> &str {
    host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host)
}

/// The addresses of `host`, which is a name or an IP address.
pub async fn resolve(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = bare_host(host).parse() {
        return Ok(vec![SocketAddr::new(ip, port)]);
    }
    let host = host.to_owned();
    tokio::task::spawn_blocking(move || resolve_blocking(&host, port)).await?
}

/// Like [`resolve`], on the calling thread.
#[allow(clippy::disallowed_methods, reason = "the static program does not reach the call")]
pub fn resolve_blocking(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    #[cfg(feature = "stub-resolver")]
    if cfg!(target_feature = "crt-static") {
        return stub::resolve(bare_host(host), port);
    }
    Ok((bare_host(host), port).to_socket_addrs()?.collect())
}

/// Connects to any address of `host`.
pub async fn connect(host: &str, port: u16) -> io::Result<TcpStream> {
    connect_any(&resolve(host, port).await?).await
}

/// Connects to the first of `addresses` that answers, and [configures](configure) the connection.
#[allow(clippy::disallowed_methods, reason = "an address needs no lookup")]
pub async fn connect_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let attempts = addresses.iter().copied().map(TcpStream::connect).collect();
    let stream = first_success(NEXT_ADDRESS_DELAY, attempts).await.map_err(|errors| {
        errors.into_iter().next().unwrap_or_else(|| io::Error::other("the host has no address"))
    })?;
    configure(&stream)?;
    Ok(stream)
}

/// Makes a connection send small writes at once, and probes while it is idle, so that no NAT or load balancer
/// forgets it.
pub fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    SockRef::from(stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEP_ALIVE).with_interval(KEEP_ALIVE))
}

/// Ends a connection whose data stays unacknowledged for `timeout`, even after it is closed. Only Linux can
/// do that.
///
/// This is not in the crate `platform`, because the Rust client also runs where that does not compile.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "there is no such option"))]
pub fn limit_retransmissions(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(Some(timeout))?;
    Ok(())
}

/// Starts `attempts` in order: the next one after a failure, or after `delay`. Returns the first success, or
/// else all errors. Unlike a short timeout, this succeeds when every attempt is slow.
pub async fn first_success<T, E>(
    delay: Duration,
    attempts: Vec<impl Future<Output = Result<T, E>>>,
) -> Result<T, Vec<E>> {
    let (mut waiting, mut running, mut errors) = (attempts.into_iter(), FuturesUnordered::new(), Vec::new());
    loop {
        running.extend(waiting.next());
        match tokio::time::timeout(delay, running.next()).await {
            Ok(Some(Ok(value))) => return Ok(value),
            Ok(Some(Err(error))) => errors.push(error),
            Ok(None) => return Err(errors),
            Err(_) => {}
        }
    }
}
