//! The optional part of both handshake messages, which tells rings and processes apart.

use super::{PeerWireError, wire};
use bytes::Bytes;
use prost::Message as _;

/// What a process says about itself beyond its node id. An older release says nothing, which is the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The name of the ring that it is meant for, if it was given one.
    pub ring_name: Option<String>,
    /// When it started, by its own clock.
    pub started_unix_ms: u64,
    /// How much of its data directory the sender has read, if it is starting and connects only to say so. Otherwise 0.
    pub loaded_bytes: u64,
}

impl Identity {
    /// Appends this to an encoded [`Hello`](super::Hello) or [`Welcome`](super::Welcome).
    pub fn append_to(&self, mut handshake: Vec<u8>) -> Vec<u8> {
        let ring_name = self.ring_name.clone().unwrap_or_default();
        let Identity { started_unix_ms, loaded_bytes, .. } = *self;
        handshake.extend(wire::Identity { ring_name, started_unix_ms, loaded_bytes }.encode_to_vec());
        handshake
    }

    /// Reads this from a whole handshake message.
    pub fn decode(handshake: Bytes) -> Result<Identity, PeerWireError> {
        let wire::Identity { ring_name, started_unix_ms, loaded_bytes } = wire::Identity::decode(handshake)?;
        Ok(Identity {
            ring_name: Some(ring_name).filter(|name| !name.is_empty()),
            started_unix_ms,
            loaded_bytes,
        })
    }

    /// This ring name and the other's, if both have one and they differ.
    pub fn name_conflict<'a>(&'a self, other: &'a Identity) -> Option<(&'a str, &'a str)> {
        self.ring_name.as_deref().zip(other.ring_name.as_deref()).filter(|(ours, theirs)| ours != theirs)
    }
}

#[cfg(test)]
mod tests {
    use super::super::Hello;
    use super::*;
    use ring::{NodeId, NodeRef};

    #[test]
    fn an_identity_is_optional_and_has_a_fixed_encoding() {
        let sender = NodeRef { id: NodeId(1), addr: "10.2.1.3:14195".parse().expect("an address") };
        let hello = Hello { protocol: (2, 4), ring: None, sender, expected: NodeId::ANY, packet_bytes: 0 };
        let identity = Identity { ring_name: Some("blue".to_owned()), started_unix_ms: 300, loaded_bytes: 0 };
        assert_eq!(identity.append_to(Vec::new()), b"\x82\x01\x04blue\x88\x01\xac\x02");
        let loading = Identity { loaded_bytes: 5, ..Identity::default() };
        assert_eq!(loading.append_to(Vec::new()), b"\x90\x01\x05");
        let both = Bytes::from(identity.append_to(hello.encode()));
        assert_eq!((Hello::decode(both.clone()), Identity::decode(both)), (Ok(hello), Ok(identity)));
        assert_eq!(Identity::decode(hello.encode().into()), Ok(Identity::default()));
    }
}
