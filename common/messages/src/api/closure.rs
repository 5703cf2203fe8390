//! Why a node is closed to clients.

use ring::RingId;

/// Why a node serves no client, although its ring could. Reports and administration still work, and so do
/// backups, of which a node that has yielded takes only partial ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closure {
    /// The node has created its ring by accident, and has yielded to an older ring. The core decides this by
    /// itself.
    Yielded {
        /// The older ring.
        to: RingId,
    },
    /// Another ring has continued from this ring's backups.
    Replaced {
        /// That ring.
        by: RingId,
    },
    /// An operator has demoted the ring.
    Demoted,
    /// The whole ring stops, and its data ends with it. A later write would be missing from its last backup.
    Stopping,
    /// The node has yet to make sure that its ring was not replaced while it was down.
    Unconfirmed,
}

impl Closure {
    /// Whether the node reports that it is not ready. The nodes of a replaced or demoted ring stay ready, as
    /// those of a standby do, because an orchestrator has to route commands to them and restart them in turn.
    pub fn makes_unready(self) -> bool {
        !matches!(self, Closure::Replaced { .. } | Closure::Demoted)
    }
}
