//! The messages with which replicas compare their states, and the report of `kvnode verify`.
//!
//! A leader compares a partition slice by slice. Here a *slice* is a part of the state, and a *round* is one
//! request for the hashes of slices. If hashes differ, the leader has the members list their items for a
//! report. If a majority of independent replicas agrees, its *verdict* replaces the others. Otherwise the
//! partition is disputed.
//!
//! Source: `docs/design/comparison.md`.

use crate::partition_set::PartitionSet;
use core::time::Duration;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId};
use serde::{Deserialize, Serialize};
use store::digest::Listing;
use store::{DigestCursor, ItemState};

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
    pub fn wire_bytes(&self) -> usize {
        8 + self.from.as_ref().map_or(0, |from| from.wire_bytes())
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

/// Whether a replica's agreement with another one is evidence that both are right.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Provenance {
    /// It began empty with its ring, or a comparison has confirmed it since it was copied.
    Independent,
    /// It is a snapshot from this node, and may have inherited damage.
    CopyOf(NodeId),
    /// It may be a copy of any other.
    Unknown,
}

/// The order to replace replicas, from a leader that knows their provenance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// The members that are kept as `majority`, and those that are replaced as `minority`.
    pub divergence: Divergence,
    /// The replaced members at which the damage may have begun. The others have only copied it.
    pub blamed: Vec<NodeRef>,
    /// Whether an operator has chosen the members that are kept. They need not be a quorum then.
    pub is_chosen: bool,
}

/// One replica in a [`DifferenceReport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComparedReplica {
    /// Its member.
    pub node: NodeRef,
    /// Where its records came from.
    pub provenance: Provenance,
    /// Whether it was told to discard them.
    pub is_discarded: bool,
}

/// An item in which replicas differ.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferingItem {
    /// Its name.
    pub name: DigestCursor,
    /// Its contents in each group of the report, unless the group lacks it.
    pub states: Vec<Option<ItemState>>,
}

impl DifferingItem {
    /// An upper bound of its encoded size, and roughly its memory.
    pub fn wire_bytes(&self) -> usize {
        let states = self.states.iter().map(|state| 32 + state.as_ref().map_or(0, ItemState::wire_bytes));
        64 + self.name.wire_bytes() + states.sum::<usize>()
    }
}

/// How the replicas of a partition differed in one comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DifferenceReport {
    /// The partition.
    pub partition: PartitionId,
    /// The replicas that agreed with each other, the largest group first.
    pub groups: Vec<Vec<ComparedReplica>>,
    /// The items that differed.
    pub items: Vec<DifferingItem>,
    /// Whether those are all.
    pub is_complete: bool,
}

impl DifferenceReport {
    /// An upper bound of its encoded size, and roughly its memory.
    pub fn wire_bytes(&self) -> usize {
        let items: usize = self.items.iter().map(DifferingItem::wire_bytes).sum();
        128 + 64 * self.groups.iter().flatten().count() + items
    }

    /// Whether the comparison ended with a repair.
    pub fn has_discarded(&self) -> bool {
        self.groups.iter().flatten().any(|replica| replica.is_discarded)
    }
}

/// A report that a node has kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptReport {
    /// The report.
    pub report: DifferenceReport,
    /// How long ago it arrived.
    pub age: Duration,
    /// Whether it describes a dispute that has not ended.
    pub is_disputed: bool,
}

/// How far the check of a durable node's files has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskCheck {
    /// It has not ended.
    Pending,
    /// All files are as they were written.
    Intact,
    /// Some file is damaged. The node writes its data again from memory.
    Damaged,
    /// The node has not answered, or its disk is stalled or gone.
    Unchecked,
    /// The node is of a release that checks its files only in the background.
    Unsupported,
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
    /// Some member is not known to agree, because it is down, behind or being repaired.
    Incomplete,
    /// Members differ, and no majority of independent replicas agrees.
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
    /// Replies to `Hash`. No supported release sends it: `WitnessedHashes` replaces it.
    Hashes {
        /// The request's round.
        round: u64,
        /// The hash of each slice, if the replica was at its index in time.
        hashes: Vec<Option<u32>>,
    },
    /// A leader tells all nodes that replicas have diverged. No supported release sends it: `Verdict`
    /// replaces it.
    Diverged(Divergence),
    /// A leader tells all nodes which of its partitions are disputed.
    Disputed(PartitionSet),
    /// Asks a node to compare the partitions that it leads, unless it has done so since it first heard of
    /// this run.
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
    /// Replies to `Hash`.
    WitnessedHashes {
        /// The request's round.
        round: u64,
        /// The hash of each slice, if the replica was at its index in time.
        hashes: Vec<Option<u32>>,
        /// The replicas that are not independent.
        dependent: Vec<(PartitionId, Provenance)>,
    },
    /// A leader tells a member that these replicas are now independent. Each has the round of its last slice.
    Confirmed(Vec<(PartitionId, u64)>),
    /// A leader asks a member for the items of a slice.
    List {
        /// As in `Hash`.
        round: u64,
        /// The size of the slice.
        bytes_max: usize,
        /// The slice.
        slice: StateSlice,
    },
    /// Replies to `List`.
    Listed {
        /// The request's round.
        round: u64,
        /// The items, if the replica was at the slice's index in time.
        listing: Option<Listing>,
    },
    /// A leader tells all nodes how replicas differ.
    Report(DifferenceReport),
    /// A leader tells all nodes that replicas are to be replaced.
    Verdict(Verdict),
    /// Tells the leader of a disputed partition which replica an operator has chosen.
    Keep {
        /// The partition.
        partition: PartitionId,
        /// The member whose replica replaces those that differ from it.
        node: NodeId,
    },
    /// A durable node sends this ahead of `Progress`.
    DiskProgress {
        /// The request.
        survey: u64,
        /// The check of its files.
        state: DiskCheck,
    },
}

impl VerifyMessage {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        match self {
            Self::Hash { slices, .. } => slices.iter().map(StateSlice::wire_bytes).sum(),
            Self::Hashes { hashes, .. } => 6 * hashes.len(),
            Self::Diverged(divergence) => 32 * (divergence.majority.len() + divergence.minority.len()),
            Self::Disputed(partitions) => partitions.wire_bytes(),
            Self::Survey { .. } | Self::Keep { .. } | Self::DiskProgress { .. } => 0,
            Self::Progress { states, .. } => 3 * states.len(),
            Self::WitnessedHashes { hashes, dependent, .. } => 6 * hashes.len() + 14 * dependent.len(),
            Self::Confirmed(rounds) => 13 * rounds.len(),
            Self::List { slice, .. } => slice.wire_bytes(),
            Self::Listed { listing, .. } => listing.as_ref().map_or(0, Listing::wire_bytes),
            Self::Report(report) => report.wire_bytes(),
            Self::Verdict(Verdict { divergence, blamed, .. }) => {
                32 * (divergence.majority.len() + divergence.minority.len() + blamed.len())
            }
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
    /// The check of each durable member's files.
    pub disks: Vec<(NodeRef, DiskCheck)>,
}
