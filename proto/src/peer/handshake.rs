//! The peer handshake, in which two nodes identify themselves and negotiate a protocol version.
//!
//! The connecting side sends a [`Hello`], and the accepting side replies with a [`Welcome`]. Both start with
//! [`Hello::MAGIC`], so either side notices immediately if the other is not a node.

use super::{PeerWireError, address, wire};
use bytes::Bytes;
use messages::compat::Protocol;
use prost::Message as _;
use ring::{NodeId, NodeRef, RingId};

/// The oldest protocol version that this program supports.
pub const PROTOCOL_MIN: u32 = Protocol::OLDEST.number();
/// The newest protocol version that this program supports.
pub const PROTOCOL_MAX: u32 = Protocol::NEWEST.number();

/// The handshake request of the connecting side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The oldest and newest supported protocol version.
    pub protocol: (u32, u32),
    /// The sender's ring, if it is in one.
    pub ring: Option<RingId>,
    /// The connecting node.
    pub sender: NodeRef,
    /// The node that it expects to reach. [`NodeId::ANY`] accepts whichever node listens at the address.
    pub expected: NodeId,
    /// The size of an MTU probe that follows the handshake and is answered with as many bytes; 0 for none.
    pub packet_bytes: u32,
}

/// Why a peer connection is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandshakeRejection {
    /// The nodes have no protocol version in common.
    Version,
    /// A different node than the expected one listens at this address.
    WrongNode,
    /// The handshake request could not be decoded.
    Malformed,
    /// There are too many connections.
    Busy,
}

/// The handshake response of the accepting side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The oldest and newest supported protocol version.
    pub protocol: (u32, u32),
    /// The accepting node's ring, if it is in one.
    pub ring: Option<RingId>,
    /// The accepting node.
    pub sender: NodeRef,
    /// The negotiated protocol version, or why the connection is refused.
    pub result: Result<u32, HandshakeRejection>,
}

/// The newest version in both ranges.
pub(super) fn common_version(a: (u32, u32), b: (u32, u32)) -> Option<u32> {
    let (low, high) = (a.0.max(b.0), a.1.min(b.1));
    (low <= high).then_some(high)
}

fn ring_of(ring: u64) -> Option<RingId> {
    (ring != 0).then_some(RingId(ring))
}

impl Hello {
    /// The first bytes that both sides send. The CRLF makes a server of a text protocol respond immediately,
    /// and exposes a transport that rewrites line endings.
    pub const MAGIC: [u8; 8] = *b"kvnode\r\n";

    /// Encodes the request, without the magic and length prefix.
    pub fn encode(&self) -> Vec<u8> {
        wire::Hello {
            protocol_min: self.protocol.0,
            protocol_max: self.protocol.1,
            ring: self.ring.map_or(0, |r| r.0),
            sender: Some(address::to_wire(&self.sender)),
            expected: self.expected.0,
            packet_bytes: self.packet_bytes,
        }
        .encode_to_vec()
    }

    /// Decodes a request, without the magic and length prefix.
    pub fn decode(bytes: Bytes) -> Result<Hello, PeerWireError> {
        let w = wire::Hello::decode(bytes)?;
        Ok(Hello {
            protocol: (w.protocol_min, w.protocol_max),
            ring: ring_of(w.ring),
            sender: address::from_wire(w.sender)?,
            expected: NodeId(w.expected),
            packet_bytes: w.packet_bytes,
        })
    }

    /// The response of the node `me`, which is a member of `ring`.
    pub fn respond(&self, me: NodeRef, ring: Option<RingId>) -> Welcome {
        let ours = (PROTOCOL_MIN, PROTOCOL_MAX);
        let answer = match common_version(ours, self.protocol) {
            None => Err(HandshakeRejection::Version),
            Some(_) if self.expected != NodeId::ANY && self.expected != me.id => {
                Err(HandshakeRejection::WrongNode)
            }
            Some(version) => Ok(version),
        };
        Welcome { protocol: ours, ring, sender: me, result: answer }
    }
}

impl Welcome {
    /// Encodes the response, without the magic and length prefix.
    pub fn encode(&self) -> Vec<u8> {
        use wire::HandshakeRefusal as Kind;
        let refusal = match self.result {
            Ok(_) => Kind::None,
            Err(HandshakeRejection::Version) => Kind::Version,
            Err(HandshakeRejection::WrongNode) => Kind::WrongNode,
            Err(HandshakeRejection::Malformed) => Kind::Malformed,
            Err(HandshakeRejection::Busy) => Kind::Busy,
        };
        wire::Welcome {
            protocol_min: self.protocol.0,
            protocol_max: self.protocol.1,
            ring: self.ring.map_or(0, |r| r.0),
            sender: Some(address::to_wire(&self.sender)),
            refusal: i32::from(refusal),
            protocol: self.result.unwrap_or(0),
        }
        .encode_to_vec()
    }

    /// Decodes a response, without the magic and length prefix.
    pub fn decode(bytes: Bytes) -> Result<Welcome, PeerWireError> {
        use wire::HandshakeRefusal as Kind;
        let w = wire::Welcome::decode(bytes)?;
        let answer = match Kind::try_from(w.refusal) {
            Ok(Kind::None) if (PROTOCOL_MIN..=PROTOCOL_MAX).contains(&w.protocol) => Ok(w.protocol),
            Ok(Kind::None | Kind::Version) => Err(HandshakeRejection::Version),
            Ok(Kind::WrongNode) => Err(HandshakeRejection::WrongNode),
            Ok(Kind::Malformed) => Err(HandshakeRejection::Malformed),
            // A refusal that this release does not know counts as temporary.
            Ok(Kind::Busy) | Err(_) => Err(HandshakeRejection::Busy),
        };
        Ok(Welcome {
            protocol: (w.protocol_min, w.protocol_max),
            ring: ring_of(w.ring),
            sender: address::from_wire(w.sender)?,
            result: answer,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(id: u64) -> NodeRef {
        NodeRef { id: NodeId(id), addr: "10.2.1.3:14195".parse().expect("an address") }
    }
    fn hello(expected: u64, protocol: (u32, u32)) -> Hello {
        Hello { protocol, ring: None, sender: node(1), expected: NodeId(expected), packet_bytes: 1448 }
    }

    #[test]
    fn handshake_messages_round_trip() {
        let h = hello(2, (1, 3));
        assert_eq!(Hello::decode(h.encode().into()), Ok(h));
        for answer in [
            Ok(PROTOCOL_MIN),
            Err(HandshakeRejection::Version),
            Err(HandshakeRejection::WrongNode),
            Err(HandshakeRejection::Busy),
        ] {
            let w = Welcome { protocol: (1, 1), ring: Some(RingId(5)), sender: node(2), result: answer };
            assert_eq!(Welcome::decode(w.encode().into()), Ok(w));
        }
    }

    #[test]
    fn another_version_or_another_node_is_refused() {
        assert_eq!(hello(2, (1, 11)).respond(node(2), None).result, Ok(PROTOCOL_MAX));
        assert_eq!(hello(0, (8, 9)).respond(node(2), None).result, Ok(9));
        assert_eq!(hello(2, (2, 8)).respond(node(2), None).result, Err(HandshakeRejection::Version));
        assert_eq!(hello(3, (8, 9)).respond(node(2), None).result, Err(HandshakeRejection::WrongNode));
    }
}
