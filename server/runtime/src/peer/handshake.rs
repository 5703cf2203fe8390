//! The peer handshake: magic bytes, a length, then [`Hello`] or [`Welcome`].
//!
//! The connecting side sends the `Hello`, and the accepting side answers. Each message ends with its sender's
//! `Identity`. If both sides have a login, a third message has the connecting side's proofs that it knows a
//! token (see the module `token`). A *duplicate* is a node at another address that claims this node's id.

use super::token::{self, Exchange, Side};
use super::{PeerError, Peers};
use bytes::Bytes;
use proto::peer::{HandshakeRejection, Hello, Identity, PeerWireError, Welcome};
use std::io;
use std::net::SocketAddr;
use tls::MaybeTlsStream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A handshake message is a few dozen bytes, so anything longer than this is invalid.
const HANDSHAKE_BYTES_MAX: usize = 4096;
/// How many bytes of a foreign protocol are shown in errors.
const SHOWN_BYTES_MAX: usize = 64;

/// Sent to a plaintext peer if TLS is required. Peers match on these exact bytes.
pub(super) const ONLY_TLS: &[u8] = b"only nodes with a certificate are let in here";

/// Sent to a peer with a public address by a node without a login. Peers match on these exact bytes.
pub(super) const ONLY_PRIVATE: &[u8] = b"without a login, only private addresses are let in here";

/// What the accepting side has answered.
pub(super) struct Answer {
    pub(super) welcome: Welcome,
    pub(super) identity: Identity,
    /// Whether it has proved a token.
    pub(super) is_proved: bool,
    /// Whether it meets this node's requirements for a peer's token or address. Only then is it believed if
    /// it claims this node's id, which can make this node stop.
    pub(super) is_credible: bool,
}

/// Why a handshake message could not be read.
#[derive(Debug)]
pub(super) enum HandshakeError {
    /// The connection broke.
    Io(io::Error),
    /// The other side speaks another protocol. Holds the first bytes that it sent.
    Foreign(Vec<u8>),
    /// The magic bytes were right, but the rest is invalid.
    Malformed(PeerWireError),
}

impl From<io::Error> for HandshakeError {
    fn from(e: io::Error) -> HandshakeError {
        HandshakeError::Io(e)
    }
}

/// Formats foreign bytes as one escaped line.
pub(super) fn preview(bytes: &[u8]) -> String {
    if bytes.is_empty() {
        return "nothing".to_owned();
    }
    format!("\"{}\"", bytes[..bytes.len().min(SHOWN_BYTES_MAX)].escape_ascii())
}

/// Sends a handshake message.
pub(super) async fn write_handshake(stream: &mut (impl AsyncWrite + Unpin), body: &[u8]) -> io::Result<()> {
    let size = u32::try_from(body.len()).map_err(io::Error::other)?;
    let mut out = Vec::with_capacity(body.len() + 12);
    out.extend_from_slice(&Hello::MAGIC);
    out.extend_from_slice(&size.to_le_bytes());
    out.extend_from_slice(body);
    stream.write_all(&out).await
}

/// Reads a handshake message and returns its body, without the magic bytes and the length.
pub(super) async fn read_handshake(stream: &mut (impl AsyncRead + Unpin)) -> Result<Bytes, HandshakeError> {
    let mut head = Vec::with_capacity(SHOWN_BYTES_MAX);
    // Fail at the first wrong byte: another protocol may never send eight.
    while head.len() < Hello::MAGIC.len() {
        let mut byte = [0u8; 8];
        let missing_bytes = Hello::MAGIC.len() - head.len();
        let n = stream.read(&mut byte[..missing_bytes]).await?;
        head.extend_from_slice(&byte[..n]);
        if n == 0 || !Hello::MAGIC.starts_with(&head) {
            return Err(foreign(stream, head).await);
        }
    }
    let mut size = [0u8; 4];
    stream.read_exact(&mut size).await?;
    let size = usize::try_from(u32::from_le_bytes(size)).unwrap_or(usize::MAX);
    if size > HANDSHAKE_BYTES_MAX {
        return Err(HandshakeError::Malformed(PeerWireError::OutOfRange("handshake")));
    }
    let mut body = vec![0u8; size];
    stream.read_exact(&mut body).await?;
    Ok(body.into())
}

/// Reads a little more of a foreign protocol for the error message. A TLS client sends no more until
/// answered.
async fn foreign(stream: &mut (impl AsyncRead + Unpin), mut head: Vec<u8>) -> HandshakeError {
    if head.first() == Some(&tls::FIRST_BYTE) {
        return HandshakeError::Foreign(head);
    }
    let mut more = [0u8; SHOWN_BYTES_MAX];
    let wait = core::time::Duration::from_millis(50);
    if let Ok(Ok(n)) = tokio::time::timeout(wait, stream.read(&mut more)).await {
        head.extend_from_slice(&more[..n]);
    }
    HandshakeError::Foreign(head)
}

/// Performs the connecting side of the handshake, and returns the answer.
pub(super) async fn perform_handshake(
    stream: &mut MaybeTlsStream,
    hello: &Hello,
    addr: SocketAddr,
    peers: &Peers,
) -> Result<Answer, PeerError> {
    // A rejected client certificate is reported only after the TLS handshake.
    let broken = |e: io::Error| match peers.secure().and_then(|s| s.explain(&e)) {
        Some(cause) => PeerError::Security { addr, cause },
        None => PeerError::Closed { addr, cause: e.to_string() },
    };
    let exchange = Exchange::begin(peers, Side::Connecting, stream);
    write_handshake(stream, &exchange.identity.append_to(hello.encode())).await.map_err(broken)?;
    let body = read_handshake(stream).await.map_err(|e| match e {
        HandshakeError::Io(e) => broken(e),
        HandshakeError::Foreign(received) if received.is_empty() => {
            PeerError::Closed { addr, cause: "it closed the connection".to_owned() }
        }
        HandshakeError::Foreign(received) if ONLY_TLS.starts_with(&received) => {
            PeerError::Security { addr, cause: tls::Error::OnlyTls }
        }
        HandshakeError::Foreign(received) if ONLY_PRIVATE.starts_with(&received) => {
            PeerError::RefusedAsPublic { addr }
        }
        HandshakeError::Foreign(received) => PeerError::NotKvnode { addr, answered: preview(&received) },
        HandshakeError::Malformed(cause) => PeerError::Malformed { addr, cause },
    })?;
    let malformed = |cause| PeerError::Malformed { addr, cause };
    let welcome = Welcome::decode(body.clone()).map_err(malformed)?;
    let identity = Identity::decode(body).map_err(malformed)?;
    let is_proved = exchange.verify(hello, welcome.sender.id, &identity);
    let is_duplicate = peers.is_duplicate(welcome.sender, &identity);
    // A duplicate gets the third message even if it has rejected the connection, so that it can believe this
    // node too. A peer that has proved no token gets the message without proofs.
    if (welcome.result.is_ok() || is_duplicate) && exchange.has_proofs(&identity) {
        let proofs = if is_proved { exchange.prove(hello, welcome.sender.id, &identity) } else { Vec::new() };
        let third = Identity { proofs, ..Identity::default() };
        let sent = write_handshake(stream, &third.append_to(Vec::new())).await;
        // A duplicate that runs the previous release closes the connection without waiting for this message.
        if !is_duplicate {
            sent.map_err(broken)?;
        }
    }
    // If neither side requires a token, a node's certificate or a private or trusted address is enough
    // (`admits`).
    let is_credible = is_proved || !token::needs_proof(peers, &identity) && peers.admits(stream, addr.ip());
    Ok(Answer { welcome, identity, is_proved, is_credible })
}

/// Returns the protocol version, if the answer to `hello` allows a connection. `hello.protocol` is the range
/// of versions that this node speaks.
pub(super) fn check_welcome(
    hello: &Hello,
    Answer { welcome, identity, is_proved, is_credible }: &Answer,
    addr: SocketAddr,
    peers: &Peers,
) -> Result<u32, PeerError> {
    if let Some((ours, theirs)) = peers.identity.name_conflict(identity) {
        return Err(PeerError::RingName { addr, theirs: theirs.to_owned(), ours: ours.to_owned() });
    } else if *is_credible && peers.note_duplicate(welcome.sender, welcome.ring, identity).is_some() {
        return Err(PeerError::Duplicate { addr });
    } else if welcome.sender == peers.me && addr != peers.me.addr {
        return Err(PeerError::Itself { addr });
    }
    // These problems are also recorded, so that the node can notice that its ring has locked it out.
    let mismatch = |problem: PeerError| {
        peers.record_mismatch(welcome.ring, &problem);
        Err(problem)
    };
    match welcome.result {
        Ok(_) if !is_proved && token::needs_proof(peers, identity) => {
            mismatch(token::missing_proof(peers, addr))
        }
        Ok(protocol) if protocol >= hello.protocol.0 => Ok(protocol),
        Ok(_) | Err(HandshakeRejection::Version) => {
            mismatch(PeerError::Version { addr, theirs: welcome.protocol, ours: hello.protocol })
        }
        Err(HandshakeRejection::WrongNode) => {
            Err(PeerError::WrongNode { addr, expected: hello.expected, real: welcome.sender.id })
        }
        Err(HandshakeRejection::Malformed) => {
            Err(PeerError::Refused { addr, why: "it could not parse the handshake" })
        }
        Err(HandshakeRejection::Busy) => {
            Err(PeerError::Refused { addr, why: "it is starting, or has too many connections" })
        }
    }
}
