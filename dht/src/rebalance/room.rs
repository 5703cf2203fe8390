//! Whether a node has room for another replica.

use ring::Load;

/// A node takes no new replica that would bring it above this share of its memory for data. The rest is for the
/// requests that it serves, so that replacing a failed node never costs a second one.
pub(crate) const REPLICA_ROOM_PER_MILLE: u64 = 850;

/// Whether a node with this load has room for a replica. One that has not reported its load is assumed to.
pub(crate) fn has_room(load: Load, replica_bytes: usize) -> bool {
    load == Load::default() || load.per_mille_with(ring::to_u64(replica_bytes)) <= REPLICA_ROOM_PER_MILLE
}
