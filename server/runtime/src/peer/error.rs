//! Why there is no connection to a peer, and how to fix that.

use auth::peer_tokens::NO_TOKEN_FIX;
use config::sources::PUBLIC_FIX;
use proto::peer::{PROTOCOL_MIN, PeerWireError};
use ring::NodeId;
use std::net::{IpAddr, SocketAddr};

/// The suggested fix for an MTU black hole.
pub const PACKETS_FIX: &str = "set the MTU of the overlay network, or of that host's interface, to a size that passes; with Docker: \
     docker network create --opt com.docker.network.driver.mtu=SIZE";

/// The suggested fix for a node that speaks none of this release's protocols.
pub const TOO_OLD_FIX: &str = "that node runs a release before 0.9: upgrade its ring to 0.9 first, or stop all its nodes and start \
     this release on their data directories; memory-only nodes lose their data if all stop";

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
        /// Whether the host has answered that nothing listens there.
        is_refused: bool,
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
    /// One side requires a login, and the two have no token in common.
    #[error("{addr} and this node have no token in common, and one of them requires a login")]
    Token {
        /// The peer's overlay address.
        addr: SocketAddr,
        /// Whether this node requires a login, and has no token for its peers.
        has_none: bool,
    },
    /// The peer has a public address, and has shown neither a certificate nor a token.
    #[error("{ip} is a public address, which needs a token of the ring or a certificate")]
    Public {
        /// That address.
        ip: IpAddr,
    },
    /// This node has a public address, and the peer has asked it for no token or certificate.
    #[error("{addr} refuses this node's public address, because one of the two has no login")]
    RefusedAsPublic {
        /// The peer's overlay address.
        addr: SocketAddr,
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
            PeerError::Token { .. } => "token",
            PeerError::Public { .. } | PeerError::RefusedAsPublic { .. } => "public",
            PeerError::Refused { .. } => "refused",
        }
    }

    /// Whether a node of this ring may be running at the address despite the error.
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
            | PeerError::Token { .. }
            | PeerError::Public { .. }
            | PeerError::RefusedAsPublic { .. }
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
            PeerError::Token { has_none: true, .. } => NO_TOKEN_FIX,
            PeerError::Token { has_none: false, .. } => {
                "give every node the same --secret-file, --root-token-file or --users; docs/guide/security.md shows how to add or \
                 change them in a running ring"
            }
            PeerError::Public { .. } | PeerError::RefusedAsPublic { .. } => PUBLIC_FIX,
            PeerError::Version { theirs, .. } if theirs.1 < PROTOCOL_MIN => TOO_OLD_FIX,
            PeerError::Malformed { .. } | PeerError::Version { .. } => "run the same version on every node",
            PeerError::Packets { .. } => PACKETS_FIX,
            PeerError::Security { cause: tls::Error::NoTls, .. } => {
                "give that node the secret or a certificate (--cert-file), or start this one with --tls optional"
            }
            PeerError::Security { cause: tls::Error::OnlyTls, .. } => {
                "give this node the ring's secret (--secret-file), or a certificate from the ring's CA (--cert-file)"
            }
            PeerError::Security { cause, .. } => cause.fix(),
            PeerError::WrongNode { .. } => "no action needed: another process has taken over the address",
            PeerError::Refused { .. } => "wait, or check that node's log",
        }
    }
}
