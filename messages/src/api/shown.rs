//! What a node shows of itself and its ring.

use super::Phase;
use crate::collections::Summary;
use crate::counters::{Rounds, Totals};
use core::time::Duration;
use ring::members::{MemberInfo, Weakness};
use ring::{Extent, NodeRef, PartitionId, Position, RingId, Slot};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use store::{Key, Value};

/// What a salvage did, or would do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SalvageReport {
    /// Nothing was done: the node is not in a ring, or is at it already.
    pub is_refused: bool,
    /// Nodes in the member table that did not answer, dead ones too; what only they have is not counted as there.
    pub silent: usize,
    /// Partitions without a quorum.
    pub partitions: usize,
    /// How much of all positions they are, in millionths.
    pub share_ppm: u32,
    /// Partitions of them of which nothing is left.
    pub lost_whole: usize,
    /// Replicas that were there and could not be read to their end.
    pub sources_lost: usize,
    /// Partitions that could not be brought back, to be commanded again.
    pub failed: usize,
    /// Keys found in what was brought back.
    pub keys: usize,
    /// How often this ring was salvaged: the highest lineage of any partition.
    pub lineage: u64,
}

/// What is given up by dissolving a ring. It was done, if that was asked for and both rings are there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DissolveReport {
    /// The ring; none if the node is not a member of one.
    pub ring: Option<RingId>,
    /// Its members that this node knows, itself included.
    pub members: usize,
    /// About how many keys it has, as its members told last.
    pub keys: u64,
    /// The other ring with data, and the address of a member of it; none if none was heard lately.
    pub other: Option<(RingId, SocketAddr)>,
}

/// The node and its ring in short.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// This node.
    pub node: NodeRef,
    /// Its phase.
    pub phase: Phase,
    /// Its ring, once it is in one.
    pub ring: Option<RingId>,
    /// The replication factor.
    pub replication_factor: u8,
    /// Members alive.
    pub members_alive: usize,
    /// Members suspected or dead and not yet forgotten.
    pub members_lost: usize,
    /// Those of them that are suspected only.
    pub members_suspected: usize,
    /// Members that lead nothing, and why.
    pub weak: Vec<(NodeRef, Weakness)>,
    /// How many more nodes may fail at once without any key losing its quorum, as far as this node sees.
    pub tolerated_failures: usize,
    /// Whether every position has a live complete owner, as far as this node sees.
    pub is_fully_replicated: bool,
    /// Partitions of the ring.
    pub partitions: usize,
    /// Those whose keys can be neither read nor changed, since no quorum of their members is alive.
    pub partitions_without_quorum: usize,
    /// Partitions that the ring wants this node to have, and that it has not taken over yet.
    pub partitions_awaited: usize,
    /// Keys in this node's memory, those of collections included, replicas of all partitions together.
    pub keys: u64,
    /// Leases in this node's memory. A lease without keys is data too.
    pub leases: u64,
    /// Bytes in this node's memory.
    pub bytes: u64,
    /// The limit on them.
    pub bytes_max: u64,
    /// Writes refused for lack of memory in the last minute, by this node as leader or to this node's clients.
    pub writes_refused: u64,
    /// Replicas in this node's memory.
    pub replicas: usize,
    /// Operations open at this gateway.
    pub operations_open: usize,
    /// Another ring with data that answered at an address of ours, if any.
    pub foreign_ring: Option<RingId>,
    /// How often the ring was salvaged, as far as this node's memory tells: acknowledged writes may have been lost then.
    pub lineage: u64,
}

/// Replicas in this node's memory by state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// They vote.
    pub members: usize,
    /// They are being filled.
    pub filling: usize,
    /// They are out, and kept until the next members have decided something.
    pub former: usize,
}

/// What the node holds and does, in numbers. [`Rounds`] count from its start, all else is the present.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Insight {
    /// Replicas by state.
    pub replicas: ReplicaCounts,
    /// Partitions of the ring.
    pub partitions: usize,
    /// Partitions that this node leads and that have fewer live members than they should.
    pub partitions_under_replicated: usize,
    /// Partitions that this node leads.
    pub led: usize,
    /// Rounds of votes begun here.
    pub rounds: Rounds,
    /// What has happened since the start.
    pub totals: Totals,
    /// Operations open at this gateway.
    pub operations_open: usize,
    /// Operations that wait at partitions led here.
    pub operations_waiting: usize,
    /// Entries kept in the logs here.
    pub entries: usize,
    /// Effects not yet carried out.
    pub effects_waiting: usize,
    /// Fillings given.
    pub fillings_given: usize,
    /// Fillings received.
    pub fillings_received: usize,
    /// Partitions led here whose members are not the wanted ones.
    pub partitions_misplaced: usize,
}

/// What a replica has of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaSight {
    /// It was not asked or did not answer in time.
    Silent,
    /// It does not vote at present, or is not the owner.
    Refused,
    /// No record.
    Nothing,
    /// A record.
    Record {
        /// The version.
        version: u64,
        /// The last entry of the partition that this replica has applied.
        applied: u64,
    },
}

/// Collections, as their leaders say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listed {
    /// They, by name.
    pub collections: Vec<Summary>,
    /// Whether these are all: everybody was asked and told of all that it leads.
    pub is_whole: bool,
}

/// A replica of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InspectedReplica {
    /// Its slot.
    pub slot: Slot,
    /// Its owner, as far as known.
    pub owner: Option<NodeRef>,
    /// What it has.
    pub sight: ReplicaSight,
}

/// A member as this node sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct MemberView {
    /// What it says of itself.
    pub info: MemberInfo,
    /// Whether this node suspects it.
    pub is_suspected: bool,
    /// When it was last heard, ago.
    pub heard_ago: Duration,
    /// Round-trip time of pings, smoothed.
    pub round_trip: Option<Duration>,
}

/// A partition, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// Which.
    pub partition: PartitionId,
    /// Its offsets.
    pub extent: Extent,
    /// Its members in the order of slots, and whether each is alive. Where this node has no replica, those that it should
    /// have.
    pub members: Vec<(NodeRef, bool)>,
    /// Who leads it, if this node knows.
    pub leader: Option<NodeRef>,
}

/// A key in one node's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// The position of this replica.
    pub position: Position,
    /// The key.
    pub key: Key,
    /// Its value there.
    pub value: Value,
    /// Its version there.
    pub version: u64,
    /// Its remaining TTL, if it has one. Only the leader counts it down; other replicas report the full TTL.
    pub ttl: Option<Duration>,
}

/// Where a key lives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// The key's partition.
    pub partition: PartitionId,
    /// The slot whose member should lead it.
    pub home: Slot,
    /// Its positions by slot, with the owner as this node sees it.
    pub replicas: Vec<(Position, Option<NodeRef>)>,
}
