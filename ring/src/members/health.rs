//! What keeps a member from doing its part, as that member reports it in gossip.

use crate::ident::NodeId;
use crate::partition::PartitionId;
use serde::{Deserialize, Serialize};

/// Why a running member cannot store what it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Impairment {
    /// A sync is overdue, or recently was.
    DiskStalled,
    /// Its disk is nearly full. It votes while its reserve lasts.
    DiskFull,
    /// Its files were deleted or replaced. It does not vote again.
    DiskGone,
}

/// A member's report of its own problems. The default reports none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// What is wrong with its disk.
    pub impairment: Option<Impairment>,
    /// Whether it has been impaired for so long that other nodes should take over its replicas.
    pub wants_replacement: bool,
    /// The number of replicas that it should hold and has no room for.
    pub replicas_refused: u32,
    /// The number of partitions that it leads, and that lack a member: its replacement has no room or no
    /// snapshot yet.
    pub partitions_short: u32,
    /// How many more members each of those partitions can lose, at least.
    pub short_tolerates: u8,
    /// Partitions that it leads, and that have pending entries but decide nothing.
    pub stuck: Vec<PartitionId>,
    /// Its replicas that have stopped because an invariant was violated.
    pub stopped: Vec<PartitionId>,
    /// The members that it reaches only through another one.
    pub relayed: Vec<NodeId>,
}

impl Health {
    /// The most items in each list.
    pub const LISTED_MAX: usize = 8;
}
