//! Positions and partitions of the ring, the nodes that should hold them, and the members with their failure detector.
//!
//! Nothing here does IO, reads a clock or draws randomness of its own. What the ring says is a hint whom to
//! ask; who has a partition is written in the partition's log (`docs/protocol.md`).

pub mod chord;
pub mod finds;
pub mod ident;
pub mod members;
pub mod partition;
mod partition_map;
pub mod space;
pub mod time;
pub mod wanted;

pub use chord::{Chord, ChordConfig, ChordMessage, ChordOutput, Peer};
pub use ident::{NodeId, NodeRef, RingId};
pub use partition::{PartitionId, Partitions};
pub use partition_map::PartitionMap;
pub use space::{Extent, Offset, Position, Slot, Space};
pub use time::Time;
pub use wanted::{Circle, choose_position, wanted, wanted_at, wanted_leader};
