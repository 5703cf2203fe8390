//! The optional part of both handshake messages, which tells rings and processes apart.
//!
//! It is a protobuf message of its own, which is appended to the other one. The two use different field
//! numbers, so each is decoded from the same bytes, and skips the other's fields.

use super::{PeerWireError, wire};
use bytes::Bytes;
use messages::compat::Level;
use prost::Message as _;

/// What a process says about itself beyond its node id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The name of the ring that it is meant for, if it was given one.
    pub ring_name: Option<String>,
    /// When it started, by its own clock.
    pub started_unix_ms: u64,
    /// How much of its data directory the sender has read, if it is starting and connects only to say so.
    /// Otherwise 0.
    pub loaded_bytes: u64,
    /// Random bytes, new in each handshake, if it requires a login.
    pub challenge: Bytes,
    /// Its answers to the other side's challenge, one for each of its tokens.
    pub proofs: Vec<Bytes>,
    /// Whether its settings require the other side to prove a token.
    pub requires_token: bool,
    /// The feature level of its ring, if it is a member of one.
    pub feature_level: Option<Level>,
}

impl Identity {
    /// Appends this to an encoded [`Hello`](super::Hello) or [`Welcome`](super::Welcome).
    pub fn append_to(&self, mut handshake: Vec<u8>) -> Vec<u8> {
        let identity = wire::Identity {
            ring_name: self.ring_name.clone().unwrap_or_default(),
            started_unix_ms: self.started_unix_ms,
            loaded_bytes: self.loaded_bytes,
            challenge: self.challenge.clone(),
            proofs: self.proofs.clone(),
            requires_token: self.requires_token,
            feature_level: self.feature_level.map(Level::number),
        };
        handshake.extend(identity.encode_to_vec());
        handshake
    }

    /// Reads this from a whole handshake message.
    pub fn decode(handshake: Bytes) -> Result<Identity, PeerWireError> {
        let w = wire::Identity::decode(handshake)?;
        Ok(Identity {
            ring_name: Some(w.ring_name).filter(|name| !name.is_empty()),
            started_unix_ms: w.started_unix_ms,
            loaded_bytes: w.loaded_bytes,
            challenge: w.challenge,
            proofs: w.proofs,
            requires_token: w.requires_token,
            feature_level: w.feature_level.map(Level::from_number),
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
        let identity =
            Identity { ring_name: Some("blue".to_owned()), started_unix_ms: 300, ..Identity::default() };
        assert_eq!(identity.append_to(Vec::new()), b"\x82\x01\x04blue\x88\x01\xac\x02");
        let loading = Identity { loaded_bytes: 5, ..Identity::default() };
        assert_eq!(loading.append_to(Vec::new()), b"\x90\x01\x05");
        let (challenge, proofs) = (Bytes::from("c"), vec![Bytes::from("p")]);
        let feature_level = Some(Level::from_number(0));
        let secured =
            Identity { challenge, proofs, requires_token: true, feature_level, ..Identity::default() };
        assert_eq!(secured.append_to(Vec::new()), b"\x9a\x01\x01c\xa2\x01\x01p\xa8\x01\x01\xb0\x01\x00");
        assert_eq!(Identity::decode(secured.append_to(Vec::new()).into()), Ok(secured));
        let both = Bytes::from(identity.append_to(hello.encode()));
        assert_eq!((Hello::decode(both.clone()), Identity::decode(both)), (Ok(hello), Ok(identity)));
        assert_eq!(Identity::decode(hello.encode().into()), Ok(Identity::default()));
    }
}
