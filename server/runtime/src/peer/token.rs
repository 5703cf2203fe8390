//! Nodes that require a login prove to each other that they know a token, by challenge and response.
//!
//! The `Hello` and the `Welcome` each have a challenge. The `Welcome` also has the accepting side's proofs,
//! and the connecting side sends its own in a third message, which needs no answer. Both sides then decide in
//! the same way whether the connection stays.
//!
//! Invariants:
//! 1. A proof holds for one direction of one handshake, so it can be neither replayed nor reflected.
//! 2. A node that requires a token keeps no connection without a proof, even one that it accepted earlier.
//! 3. The built-in token, which is part of the program and so no secret, counts only between nodes that have
//!    no other token. They must also have shown node certificates, or be in a ring without
//!    [`Capability::NoBuiltInToken`].
//!
//! Source: `docs/design/bootstrap.md`, "Peers that require a login".

use super::{PeerError, Peers};
use auth::peer_tokens::PeerTokens;
use bytes::Bytes;
use core::time::Duration;
use messages::compat::Capability;
use proto::peer::{Hello, Identity};
use ring::NodeId;
use std::net::SocketAddr;
use tls::MaybeTlsStream;

/// How often a connection without a proof is checked against the users file.
const RECHECK_INTERVAL: Duration = Duration::from_millis(100);

/// An end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) enum Side {
    Connecting,
    Accepting,
}

/// This node's part in one handshake.
pub(super) struct Exchange {
    /// `None` at a node without a login.
    tokens: Option<PeerTokens>,
    side: Side,
    /// Whether TLS has verified the node certificates of both sides.
    is_certified: bool,
    /// What this node says about itself, including its challenge.
    pub(super) identity: Identity,
}

impl Exchange {
    pub(super) fn begin(peers: &Peers, side: Side, stream: &MaybeTlsStream) -> Exchange {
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
        Exchange { tokens, side, is_certified: !matches!(stream, MaybeTlsStream::Plain(_)), identity }
    }

    /// The tokens to prove and verify in this handshake. `None` unless both sides have a login.
    fn tokens_for(&self, theirs: &Identity) -> Option<PeerTokens> {
        let tokens = self.tokens.as_ref()?;
        if theirs.challenge.is_empty() {
            return None;
        }
        // A node that is in no ring has no level. Two such nodes could create a ring at the newest level, so
        // they do not count as upgrading.
        let levels = || self.identity.feature_level.iter().chain(&theirs.feature_level);
        let is_upgrading =
            levels().next().is_some() && levels().all(|level| !level.has(Capability::NoBuiltInToken));
        let uses_built_in = tokens.is_empty() && (self.is_certified || is_upgrading);
        Some(if uses_built_in { PeerTokens::built_in() } else { tokens.clone() })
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

    /// The bytes that a proof covers: the prover's side, both node ids and both challenges (invariant 1).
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

/// Whether this node requires a proof. That can change when its users file is reloaded.
fn requires_token(peers: &Peers) -> bool {
    peers.options.access.peer_tokens().is_some_and(|tokens| tokens.is_required())
}

/// Whether this node or its peer refuses a connection without a proof.
pub(super) fn needs_proof(peers: &Peers, theirs: &Identity) -> bool {
    theirs.requires_token || requires_token(peers)
}

/// The error for a peer at `addr` that has not proved a token.
pub(super) fn missing_proof(peers: &Peers, addr: SocketAddr) -> PeerError {
    let has_none = peers.options.access.peer_tokens().is_some_and(|tokens| tokens.is_empty());
    PeerError::Token { addr, has_none }
}

/// Completes when this node has to close a connection, because its peer has proved no token (invariant 2).
pub(super) async fn until_refused(peers: &Peers, is_proved: bool) {
    if is_proved || !peers.options.access.has_users() {
        return core::future::pending().await;
    }
    while !requires_token(peers) {
        tokio::time::sleep(RECHECK_INTERVAL).await;
    }
}
