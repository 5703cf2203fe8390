//! Tells from the first message of a handshake at the peer port that its sender is no member of any ring.
//!
//! A member of every release offers no server name, no application protocol, and only the cipher suites of
//! rustls.
//!
//! Invariant: when in doubt, the sender may be a member. Nothing here is authenticated, so it must never
//! grant access.

use crate::identity::provider;
use rustls::CipherSuite;
use rustls::server::Acceptor;
use std::io;
use tokio::net::TcpStream;

/// A node that is in no ring offers this through ALPN. It is never negotiated.
pub const JOINING_PROTOCOL: &str = "kvnode-joining";
/// Enough for a hello with post-quantum keys.
const HELLO_BYTES_MAX: usize = 4096;

/// Whether the TLS handshake that begins on this connection may come from a ring's member. Only peeks at the
/// socket.
pub async fn may_be_member(socket: &TcpStream) -> io::Result<bool> {
    let (mut received, mut acceptor) = (vec![0; HELLO_BYTES_MAX], Acceptor::default());
    let count = socket.peek(&mut received).await?;
    acceptor.read_tls(&mut &received[..count])?;
    let accepted = match acceptor.accept() {
        Ok(Some(accepted)) => accepted,
        // The hello has not arrived completely, which leaves the doubt.
        Ok(None) => return Ok(true),
        Err(_) => return Ok(false),
    };
    let (hello, provider) = (accepted.client_hello(), provider());
    let is_own = |offered: &CipherSuite| {
        *offered == CipherSuite::TLS_EMPTY_RENEGOTIATION_INFO_SCSV
            || provider.cipher_suites.iter().any(|own| own.suite() == *offered)
    };
    Ok(hello.server_name().is_none() && hello.alpn().is_none() && hello.cipher_suites().iter().all(is_own))
}
