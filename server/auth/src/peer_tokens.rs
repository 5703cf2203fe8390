//! The proof that a peer knows one of this node's tokens: an HMAC of a handshake, which does not reveal the
//! token.
//!
//! A node has a token for its users file, one for its root token and one for each secret. One token in common
//! is enough, so a ring can move from one to another with rolling restarts.

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The most tokens that are used, because their proofs have to fit into a handshake message.
const TOKENS_MAX: usize = 64;
/// What the previous release proves if its users file has no token for the nodes. Anyone can know it.
const BUILT_IN_TOKEN: &str = "a users file without a token for the nodes";

/// The fix for a node that requires a login, and has no token for its peers.
pub const NO_TOKEN_FIX: &str = "make nodes = \"TEXT\", with a long random TEXT, the first line of the users file, and copy \
    that file to all nodes at once";

/// The tokens of a node that requires a login.
#[derive(Clone)]
pub struct PeerTokens {
    tokens: Vec<String>,
    is_required: bool,
}

impl PeerTokens {
    pub(crate) fn new(mut tokens: Vec<String>, is_required: bool) -> PeerTokens {
        tokens.truncate(TOKENS_MAX);
        PeerTokens { tokens, is_required }
    }

    /// Whether the node has none, because it has only a users file without one.
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    /// The token of a node that has none, for use with node certificates or until its ring's upgrade is
    /// finished.
    pub fn built_in() -> PeerTokens {
        PeerTokens::new(vec![BUILT_IN_TOKEN.to_owned()], true)
    }

    /// Whether peers have to prove a token. They need not while any client may do everything.
    pub fn is_required(&self) -> bool {
        self.is_required
    }

    /// One proof for each token.
    pub fn prove(&self, transcript: &[u8]) -> Vec<Vec<u8>> {
        self.macs(transcript).map(|mac| mac.finalize().into_bytes().to_vec()).collect()
    }

    /// Whether one of the proofs was made with one of the tokens. The comparison takes constant time.
    pub fn verify(&self, transcript: &[u8], proofs: &[impl AsRef<[u8]>]) -> bool {
        let is_proved =
            |mac: Hmac<Sha256>| proofs.iter().any(|proof| mac.clone().verify_slice(proof.as_ref()).is_ok());
        self.macs(transcript).any(is_proved)
    }

    fn macs(&self, transcript: &[u8]) -> impl Iterator<Item = Hmac<Sha256>> {
        let keyed = self.tokens.iter().map(|token| Hmac::<Sha256>::new_from_slice(token.as_bytes()));
        keyed.map(move |mac| mac.expect("HMAC takes a key of any length").chain_update(transcript))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proof_needs_a_common_token_and_holds_for_one_handshake() {
        let of = |tokens: &[&str]| PeerTokens::new(tokens.iter().map(|&t| t.to_owned()).collect(), true);
        let proofs = of(&["a", "b"]).prove(b"first");
        assert!(of(&["c", "b"]).verify(b"first", &proofs));
        assert!(!of(&["c", "b"]).verify(b"second", &proofs));
        assert!(!of(&["c"]).verify(b"first", &proofs));
        assert!(!of(&["a"]).verify(b"first", &[&proofs[0][..1], &[]]));
        assert!(!of(&[]).verify(b"first", &of(&[]).prove(b"first")));
        assert!(!of(&[]).verify(b"first", &PeerTokens::built_in().prove(b"first")));
    }
}
