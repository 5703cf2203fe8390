//! The peer handshake: magic bytes, a length, then [`Hello`] or [`Welcome`].

use super::Peers;
use bytes::Bytes;
use proto::peer::{HandshakeRejection, Hello, Identity, PeerWireError, Welcome};
use ring::NodeId;
use std::io;
use std::net::SocketAddr;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A handshake message is a few dozen bytes, so anything longer than this is invalid.
const HANDSHAKE_BYTES_MAX: usize = 4096;
/// How many bytes of a foreign protocol are shown in errors.
const SHOWN_BYTES_MAX: usize = 64;

/// Sent to a plaintext peer if TLS is required. Peers match on these exact bytes.
pub(super) const ONLY_TLS: &[u8] = b"only nodes with a certificate are let in here";

/// The suggested fix for an MTU black hole.
pub const PACKETS_FIX: &str = "set the MTU of the overlay network, or of that host's interface, to a size that passes; with Docker: \
     docker network create --opt com.docker.network.driver.mtu=SIZE";

/// Why there is no connection to a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The TCP connection could not be established.
    #[error("cannot connect to {addr}: {cause}")]
    Connect {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The operating system's error.
        cause: String,
    },
    /// The connection closed during the handshake.
    #[error("{addr} accepted the connection but did not complete the kvnode handshake: {cause}")]
    Closed {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// What happened instead.
        cause: String,
    },
    /// The handshake timed out.
    #[error("{addr} accepted the connection but did not complete the kvnode handshake: {cause}")]
    Silent {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// What happened instead.
        cause: String,
    },
    /// The port speaks another protocol.
    #[error("{addr} is not the overlay port of a kvnode; it answered {answered}")]
    NotKvnode {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The first bytes of its response.
        answered: String,
    },
    /// A kvnode sent a handshake that cannot be decoded.
    #[error("{addr} sent a malformed handshake: {cause}")]
    Malformed {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The decoding error.
        cause: PeerWireError,
    },
    /// No common protocol version.
    #[error(
        "{addr} supports peer protocol versions {} to {}, but this node supports {} to {}",
        theirs.0, theirs.1, ours.0, ours.1
    )]
    Version {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The lowest and highest version that the peer supports.
        theirs: (u32, u32),
        /// Those that this node offers.
        ours: (u32, u32),
    },
    /// A different node now listens at the address.
    #[error("{addr} is now {real}, not {expected}")]
    WrongNode {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The expected node.
        expected: NodeId,
        /// The node that listens there.
        real: NodeId,
    },
    /// The node there has another ring name.
    #[error("{addr} has the ring name {theirs:?}, but this node has {ours:?}")]
    RingName {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// Its ring name.
        theirs: String,
        /// This node's ring name.
        ours: String,
    },
    /// Another process with this node's id listens at the address.
    #[error("another process with this node's id runs at {addr}")]
    Duplicate {
        /// The peer's overlay address.
        addr: SocketAddr,
    },
    /// The address leads back to this process.
    #[error("{addr} is this node itself")]
    Itself {
        /// The address.
        addr: SocketAddr,
    },
    /// The path drops full-size packets.
    #[error("{}", packets_text(.addr, *.passing))]
    Packets {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The largest packet size that passes, if one was found.
        passing: Option<u16>,
    },
    /// Certificate verification failed, or only one side uses TLS.
    #[error("no secure connection to {addr}: {cause}")]
    Security {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The TLS error.
        cause: tls::Error,
    },
    /// The peer is a kvnode and refused the connection.
    #[error("{addr} refused the connection: {why}")]
    Refused {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// The reason.
        why: &'static str,
    },
}

fn packets_text(addr: &SocketAddr, passing: Option<u16>) -> String {
    match passing {
        Some(size) => format!(
            "only packets up to {size} bytes pass between here and {addr}: the network drops larger ones"
        ),
        None => format!("{addr} responds, but the network drops full-size packets"),
    }
}

impl PeerError {
    /// A short label by which log lines are rate-limited.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            PeerError::Connect { .. } => "connect",
            PeerError::Closed { .. } | PeerError::Silent { .. } => "silent",
            PeerError::RingName { .. } => "ring name",
            PeerError::Duplicate { .. } => "duplicate",
            PeerError::Itself { .. } => "itself",
            PeerError::NotKvnode { .. } => "not kvnode",
            PeerError::Malformed { .. } => "malformed",
            PeerError::Version { .. } => "version",
            PeerError::WrongNode { .. } => "wrong node",
            PeerError::Packets { .. } => "packets",
            PeerError::Security { .. } => "security",
            PeerError::Refused { .. } => "refused",
        }
    }

    /// Whether a node of this ring may be running at the address all the same.
    pub(super) fn may_hide_member(&self) -> bool {
        match self {
            PeerError::Connect { .. }
            | PeerError::Closed { .. }
            | PeerError::NotKvnode { .. }
            | PeerError::RingName { .. }
            | PeerError::Itself { .. } => false,
            PeerError::Silent { .. }
            | PeerError::Malformed { .. }
            | PeerError::Version { .. }
            | PeerError::WrongNode { .. }
            | PeerError::Duplicate { .. }
            | PeerError::Packets { .. }
            | PeerError::Security { .. }
            | PeerError::Refused { .. } => true,
        }
    }

    /// The suggested fix.
    pub fn fix(&self) -> &'static str {
        match self {
            PeerError::Connect { .. } => {
                "check that a node runs there and that the address and port are right"
            }
            PeerError::RingName { .. } => "give all nodes of one ring the same --ring-name, and check --join",
            PeerError::Duplicate { .. } => {
                "one data directory is a copy of the other: start one node with an empty directory"
            }
            PeerError::Itself { .. } => "name this node in --join by the address that it advertises",
            PeerError::Closed { .. } | PeerError::Silent { .. } => {
                "check that a node runs there and that this is its overlay address (port 14195 by default); a published \
                 container port accepts connections even while the node behind it is down"
            }
            PeerError::NotKvnode { .. } => {
                "use a node's overlay address (port 14195 by default), not its client port"
            }
            PeerError::Version { theirs, ours, .. } if theirs.1 < ours.0 => {
                "upgrade every node to this release without --data-dir, and run 'kvnode upgrade finish' before using --data-dir"
            }
            PeerError::Malformed { .. } | PeerError::Version { .. } => "run the same version on every node",
            PeerError::Packets { .. } => PACKETS_FIX,
            PeerError::Security { cause: tls::Error::NoTls, .. } => {
                "give that node a certificate (--cert-file), or start this one with --tls optional"
            }
            PeerError::Security { cause: tls::Error::OnlyTls, .. } => {
                "give this node a certificate from the ring's CA (--cert-file)"
            }
            PeerError::Security { cause, .. } => cause.fix(),
            PeerError::WrongNode { .. } => "no action needed: another process has taken over the address",
            PeerError::Refused { .. } => "wait, or check that node's log",
        }
    }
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

/// Reads a little more of a foreign protocol for the error message. A TLS client sends no more until answered.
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
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    hello: &Hello,
    addr: SocketAddr,
    peers: &Peers,
) -> Result<(Welcome, Identity), PeerError> {
    // A rejected client certificate is reported only after the TLS handshake.
    let broken = |e: io::Error| match peers.secure().and_then(|s| s.explain(&e)) {
        Some(cause) => PeerError::Security { addr, cause },
        None => PeerError::Closed { addr, cause: e.to_string() },
    };
    write_handshake(stream, &peers.identity.append_to(hello.encode())).await.map_err(broken)?;
    let body = read_handshake(stream).await.map_err(|e| match e {
        HandshakeError::Io(e) => broken(e),
        HandshakeError::Foreign(received) if received.is_empty() => {
            PeerError::Closed { addr, cause: "it closed the connection".to_owned() }
        }
        HandshakeError::Foreign(received) if ONLY_TLS.starts_with(&received) => {
            PeerError::Security { addr, cause: tls::Error::OnlyTls }
        }
        HandshakeError::Foreign(received) => PeerError::NotKvnode { addr, answered: preview(&received) },
        HandshakeError::Malformed(cause) => PeerError::Malformed { addr, cause },
    })?;
    let malformed = |cause| PeerError::Malformed { addr, cause };
    Ok((Welcome::decode(body.clone()).map_err(malformed)?, Identity::decode(body).map_err(malformed)?))
}

/// Returns the protocol version, if the answer to `hello` allows a connection.
pub(super) fn check_welcome(
    hello: &Hello,
    (welcome, identity): &(Welcome, Identity),
    addr: SocketAddr,
    peers: &Peers,
) -> Result<u32, PeerError> {
    if let Some((ours, theirs)) = peers.identity.name_conflict(identity) {
        return Err(PeerError::RingName { addr, theirs: theirs.to_owned(), ours: ours.to_owned() });
    } else if peers.note_duplicate(welcome.sender, welcome.ring, identity).is_some() {
        return Err(PeerError::Duplicate { addr });
    } else if welcome.sender == peers.me && addr != peers.me.addr {
        return Err(PeerError::Itself { addr });
    }
    match welcome.result {
        Ok(protocol) if protocol >= hello.protocol.0 => Ok(protocol),
        Ok(_) | Err(HandshakeRejection::Version) => {
            Err(PeerError::Version { addr, theirs: welcome.protocol, ours: hello.protocol })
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
