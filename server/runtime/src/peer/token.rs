//! Nodes that require a login prove to each other that they know a token, by challenge and response.
//!
//! The `Hello` and the `Welcome` each have a challenge. The `Welcome` also has the accepting side's proofs, and the connecting side
//! sends its own in a third message, which needs no answer. Both sides then decide in the same way whether the connection stays.
//!
//! Invariants:
//! 1. A proof holds for one direction of one handshake, so it can be neither replayed nor reflected.
//! 2. A member of a ring with [`Capability::PeerTokens`] keeps no connection without a proof, even one that it accepted earlier.
//! 3. A node that is in no ring does without a proof only for an older release, or for a member of a ring below that level.
//!
//! Source: `docs/design/bootstrap.md`, "Peers that require a login".

use super::Peers;
use auth::peer_tokens::PeerTokens;
use bytes::Bytes;
use core::time::Duration;
use messages::compat::{Capability, Level, Protocol};
use proto::peer::{Hello, Identity};
use ring::NodeId;

/// How often a connection without a proof is checked against the ring's level and the users file.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// An end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Connecting,
    Accepting,
}

/// This node's part in one handshake.
pub(super) struct Exchange {
    tokens: Option<PeerTokens>,
    side: Side,
    /// What it says about itself.
    pub(super) identity: Identity,
}

impl Exchange {
    pub(super) fn begin(peers: &Peers, side: Side) -> Exchange {
        let tokens = peers.options.access.peer_tokens();
        let identity = Identity {
            challenge: tokens
                .as_ref()
                .map(|_| rand::random::<[u8; 32]>().to_vec().into())
                .unwrap_or_default(),
            requires_token: tokens.as_ref().is_some_and(PeerTokens::is_required),
            feature_level: peers.ring_level(),
            ..peers.identity.clone()
        };
        Exchange { tokens, side, identity }
    }

    /// The tokens, if both sides have a challenge.
    fn tokens_for(&self, theirs: &Identity) -> Option<&PeerTokens> {
        self.tokens.as_ref().filter(|_| !theirs.challenge.is_empty())
    }

    /// Whether the handshake has a third message.
    pub(super) fn has_proofs(&self, theirs: &Identity) -> bool {
        self.tokens_for(theirs).is_some()
    }

    /// This node's proofs for the handshake between `hello` and the node `accepting`.
    pub(super) fn prove(&self, hello: &Hello, accepting: NodeId, theirs: &Identity) -> Vec<Bytes> {
        let transcript = self.transcript(self.side, hello, accepting, theirs);
        self.tokens_for(theirs).iter().flat_map(|tokens| tokens.prove(&transcript)).map(Bytes::from).collect()
    }

    /// Whether the other side has proved a token in that handshake.
    pub(super) fn verify(&self, hello: &Hello, accepting: NodeId, theirs: &Identity) -> bool {
        let prover = match self.side {
            Side::Connecting => Side::Accepting,
            Side::Accepting => Side::Connecting,
        };
        let transcript = self.transcript(prover, hello, accepting, theirs);
        self.tokens_for(theirs).is_some_and(|tokens| tokens.verify(&transcript, &theirs.proofs))
    }

    fn transcript(&self, prover: Side, hello: &Hello, accepting: NodeId, theirs: &Identity) -> Vec<u8> {
        let mut transcript = match prover {
            Side::Connecting => b"kvnode peer connects\0".to_vec(),
            Side::Accepting => b"kvnode peer accepts\0".to_vec(),
        };
        transcript.extend([hello.sender.id, accepting].iter().flat_map(|id| id.0.to_le_bytes()));
        let identities = match self.side {
            Side::Connecting => [&self.identity, theirs],
            Side::Accepting => [theirs, &self.identity],
        };
        for Identity { challenge, .. } in identities {
            transcript.extend(ring::to_u64(challenge.len()).to_le_bytes());
            transcript.extend_from_slice(challenge);
        }
        transcript
    }
}

/// What decides whether a node does without a proof, and whether others do without its proof.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) requires_token: bool,
    level: Option<Level>,
    /// Whether its release can prove a token.
    pub(super) can_prove: bool,
}

impl Terms {
    /// Those of a node that has said `identity`, and speaks protocols up to `protocol_max`.
    pub(super) fn of(identity: &Identity, protocol_max: u32) -> Terms {
        let can_prove = Protocol::from_number(protocol_max).has(Capability::PeerTokens);
        Terms { requires_token: identity.requires_token, level: identity.feature_level, can_prove }
    }

    /// This node's present ones.
    pub(super) fn own(peers: &Peers) -> Terms {
        let requires_token = peers.options.access.peer_tokens().is_some_and(|tokens| tokens.is_required());
        Terms { requires_token, level: peers.ring_level(), can_prove: true }
    }

    /// Whether either of two nodes refuses a connection without a proof.
    pub(super) fn need_proof(self, other: Terms) -> bool {
        self.refuses(other) || other.refuses(self)
    }

    fn refuses(self, other: Terms) -> bool {
        let is_enforced = |level: Level| level.has(Capability::PeerTokens);
        let is_exempt = match self.level {
            Some(level) => !is_enforced(level),
            None => !other.can_prove || other.level.is_some_and(|level| !is_enforced(level)),
        };
        self.requires_token && !is_exempt
    }
}

/// Completes when this node has to close a connection, whose peer has these terms if it has proved no token (invariant 2).
pub(super) async fn until_refused(peers: &Peers, unproved: Option<Terms>) {
    let Some(theirs) = unproved.filter(|_| peers.options.access.has_users()) else {
        return core::future::pending().await;
    };
    while !Terms::own(peers).refuses(theirs) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_is_needed_except_in_a_ring_whose_upgrade_is_not_finished() {
        let secured = |level| Terms { requires_token: true, level, can_prove: true };
        let open = |level| Terms { requires_token: false, level, can_prove: true };
        let older = Terms { requires_token: false, level: None, can_prove: false };
        let (before, after) = (Some(Level::L6), Some(Level::L7));
        for (a, b, is_needed) in [
            (secured(after), open(None), true),
            (secured(after), open(before), true),
            (secured(after), older, true),
            (secured(None), open(None), true),
            (secured(None), open(after), true),
            (secured(None), open(before), false),
            (secured(None), older, false),
            (secured(before), open(None), false),
            (secured(before), secured(None), false),
            (secured(before), older, false),
            (open(after), open(None), false),
        ] {
            assert_eq!((a.need_proof(b), b.need_proof(a)), (is_needed, is_needed), "{a:?}, {b:?}");
        }
    }
}
