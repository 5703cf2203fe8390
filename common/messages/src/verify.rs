//! The messages with which replicas compare their states, and the report of `kvnode verify`.
//!
//! Source: `docs/design/protocol.md`, "Comparison of replicas".

use crate::partition_set::PartitionSet;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId};
use serde::{Deserialize, Serialize};
use store::DigestCursor;

/// A part of a partition's state at one log index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateSlice {
    /// The partition.
    pub partition: PartitionId,
    /// The leader's last entry, so no replica has applied a later one.
    pub index: Index,
    /// Where the slice begins, unless it is the first.
    pub from: Option<Box<DigestCursor>>,
}

impl StateSlice {
    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        8 + self.from.as_ref().map_or(0, |from| from.size_bytes())
    }
}

/// The result of a comparison in which some members differ from an agreeing majority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Divergence {
    /// The partition.
    pub partition: PartitionId,
    /// The round of its last slice.
    pub round: u64,
    /// The members that agree.
    pub majority: Vec<NodeId>,
    /// The members that differ from them.
    pub minority: Vec<NodeRef>,
}

/// How far the comparison of a partition has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ComparisonState {
    /// It has not ended.
    Pending,
    /// All members agree.
    Equal,
    /// The partition has only one member.
    Unreplicated,
    /// Some member is not known to agree, because it is down, behind, being repaired or of an older release.
    Incomplete,
    /// Members differ, and no majority agrees.
    Disputed,
}

/// A message about the comparison of replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VerifyMessage {
    /// A leader asks a member for the hashes of slices.
    Hash {
        /// It increases with each request of this leader.
        round: u64,
        /// The size of each slice.
        bytes_max: usize,
        /// The slices, each of another partition.
        slices: Vec<StateSlice>,
    },
    /// Replies to `Hash`.
    Hashes {
        /// The request's round.
        round: u64,
        /// The hash of each slice, if the replica was at its index in time.
        hashes: Vec<Option<u32>>,
    },
    /// A leader tells all nodes that replicas have diverged.
    Diverged(Divergence),
    /// A leader tells all nodes which of its partitions are disputed.
    Disputed(PartitionSet),
    /// Asks a node to compare the partitions that it leads, unless it has done so since it first heard of this run.
    Survey {
        /// Identifies the request.
        survey: u64,
        /// Identifies one execution of `kvnode verify`.
        run: u64,
    },
    /// Replies to `Survey` at once.
    Progress {
        /// The request.
        survey: u64,
        /// The partitions that the node leads.
        states: Vec<(PartitionId, ComparisonState)>,
    },
}

impl VerifyMessage {
    /// The approximate encoded size.
    pub fn size_bytes(&self) -> usize {
        match self {
            Self::Hash { slices, .. } => slices.iter().map(StateSlice::size_bytes).sum(),
            Self::Hashes { hashes, .. } => 6 * hashes.len(),
            Self::Diverged(divergence) => 32 * (divergence.majority.len() + divergence.minority.len()),
            Self::Disputed(partitions) => partitions.size_bytes(),
            Self::Survey { .. } => 0,
            Self::Progress { states, .. } => 3 * states.len(),
        }
    }
}

/// The progress of a verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyReport {
    /// Identifies the verification.
    pub run: u64,
    /// The state of each partition, or `None` if no leader has reported one.
    pub states: Vec<Option<ComparisonState>>,
    /// The replicas that have differed from a majority since the verification began.
    pub diverged: Vec<(PartitionId, NodeRef)>,
}
