//! Binds TCP listeners, and accepts their connections.

use config::sources::{Sources, TRUST_FIX};
use core::time::Duration;
use rustix::io::Errno;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use tokio::net::{TcpListener, TcpStream};

const ERROR_BACKOFF: Duration = Duration::from_millis(20);

/// Listens at `addr`; `[::]` is every address of this machine, of both families where it has both.
pub async fn bind(addr: SocketAddr) -> io::Result<TcpListener> {
    let mut listener = TcpListener::bind(addr).await;
    if addr.ip() == Ipv6Addr::UNSPECIFIED && listener.as_ref().is_err_and(is_family_unknown) {
        listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, addr.port())).await;
    }
    // Use the largest backlog that the system allows. When the default 128 overflows, clients stall for
    // seconds.
    listener.and_then(|l| socket2::SockRef::from(&l).listen(i32::MAX).map(|()| l))
}

/// Accepts the next connection. Neither an aborted connection nor a lack of file descriptors stops a
/// listener.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::warn!(%error, at = ?listener.local_addr(), "cannot accept a connection"),
        }
        tokio::time::sleep(ERROR_BACKOFF).await;
    }
}

/// Accepts the next connection that `sources` admits, and closes the others. It is for protocols in which the
/// node cannot tell a client why it is refused.
pub async fn accept_from(listener: &TcpListener, sources: &Sources) -> (TcpStream, SocketAddr) {
    loop {
        let (stream, from) = accept(listener).await;
        if stream.local_addr().is_ok_and(|local| sources.admits(from.ip(), local.ip())) {
            return (stream, from);
        }
        tracing::warn!(%from, fix = TRUST_FIX, "closed a connection from a public address");
    }
}

/// Whether the kernel was started without IPv6.
fn is_family_unknown(e: &io::Error) -> bool {
    e.raw_os_error() == Some(Errno::AFNOSUPPORT.raw_os_error())
}
