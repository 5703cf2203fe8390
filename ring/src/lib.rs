//! The ring: key partitioning, replica placement, Chord routing, and SWIM membership with failure detection.
//!
//! Nothing here does IO, reads a clock or uses unseeded randomness. The ring provides only routing and
//! placement hints. A partition's log is the authority on which nodes hold it (`docs/design/placement.md`).

pub mod backoff;
pub mod chord;
pub mod hold_down;
pub mod ident;
pub mod layout;
pub mod lookup_cache;
pub mod members;
pub mod partition;
mod partition_map;
pub mod placement;
pub mod profile;
pub mod space;
pub mod time;

pub use chord::{Chord, ChordConfig, ChordMessage, ChordOutput, Peer};
pub use ident::{NodeId, NodeKind, NodeRef, RingId};
pub use partition::{PartitionId, Partitions};
pub use partition_map::PartitionMap;
pub use placement::{
    HashRing, Placement, choose_balanced_position, compute_placement, pick_preferred_leader,
};
pub use profile::{Load, Profile, Zone};
pub use space::{Extent, Offset, Position, Slot, Space};
pub use time::Time;

/// A count or a size in the width that messages use.
pub fn to_u64(n: usize) -> u64 {
    u64::try_from(n).expect("no supported platform has more than 64 bits")
}
