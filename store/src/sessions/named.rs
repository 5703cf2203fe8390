//! Keeps a closed client session from being opened again by a late copy of the message that had opened it.
//!
//! A session is *named* if the gateway has chosen its ID, which lets it send writes without waiting for the
//! opening. The name has that ID, a *nonce* that rises with each session of the gateway, and a *generation*,
//! which starts at 1 at every gateway. A name is *spent* once it can no longer open a session.
//!
//! If a late copy of the opening and of those first writes arrived after the session was closed, they would
//! be applied a second time. A partition therefore remembers the last closed nonce of each gateway. When that
//! list is full, it forgets the list, and refuses every generation that it has seen instead. A gateway that
//! is refused for this reason continues with a later generation.
//!
//! For example, a gateway's session with nonce 7 and generation 1 is closed, so its nonces up to 7 are
//! refused. When the list overflows, all of generation 1 is refused instead, and the gateway opens its next
//! session with generation 2.
//!
//! Invariant: once a session was opened with a name and closed, that name is never admitted again.

use crate::command::SessionName;
use ring::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most gateways whose closed sessions a partition remembers.
pub const CLOSED_GATEWAYS_MAX: usize = 64;
/// The most bytes that a gateway and a nonce encode to.
const PAIR_BYTES: usize = 20;

/// The names that a partition no longer admits.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpentNames {
    /// The highest nonce of a closed session of each gateway.
    closed: BTreeMap<NodeId, u64>,
    /// No name of this or an earlier generation is admitted.
    pub(super) generation_floor: u64,
    /// The highest generation of any name that was admitted.
    generation_max: u64,
}

impl SpentNames {
    /// Whether a session may be opened with this name. If so, its generation counts as seen.
    pub(super) fn admit(&mut self, gateway: NodeId, name: SessionName) -> bool {
        let is_new = name.generation > self.generation_floor
            && self.closed.get(&gateway).is_none_or(|closed| name.nonce > *closed);
        if is_new {
            self.generation_max = self.generation_max.max(name.generation);
        }
        is_new
    }

    /// Spends the name of a closed session, and those of its gateway with lower nonces.
    pub(super) fn record_closed(&mut self, gateway: NodeId, nonce: u64) {
        let closed = self.closed.entry(gateway).or_default();
        *closed = nonce.max(*closed);
        // The floor refuses every name that was admitted so far, so it can take the place of the list.
        if self.closed.len() > CLOSED_GATEWAYS_MAX {
            self.closed.clear();
            self.generation_floor = self.generation_max;
        }
    }

    /// All its numbers, for the hash by which replicas are compared.
    pub(crate) fn fields(&self) -> impl Iterator<Item = u64> {
        let closed = self.closed.iter().flat_map(|(gateway, nonce)| [gateway.0, *nonce]);
        [self.generation_floor, self.generation_max].into_iter().chain(closed)
    }

    /// An upper bound of its encoded size.
    pub(crate) fn wire_bytes(&self) -> usize {
        // The other fields take no more than two such pairs.
        PAIR_BYTES * (self.closed.len() + 2)
    }
}
