//! What a durable node writes to its write-ahead log (WAL).
//!
//! The WAL is one sequence of batches. It holds the changes to the Paxos logs of all partitions, and also
//! their checkpoints. After a checkpoint, the partition's older records are obsolete.
//!
//! Invariants:
//! 1. A batch is atomic: after a crash, all of its records exist or none.
//! 2. Batches are numbered from 1 without gaps, and the next one is issued only when the last is synced.
//!
//! Source: `docs/design/durability.md`.

use crate::compat::Level;
use crate::greeting::BootMark;
use crate::message::RingInfo;
use crate::partition_set::PartitionSet;
use paxos::shared::SharedTable;
use paxos::{Index, LogSnapshot, LogUpdate};
use ring::layout::Layout;
use ring::members::MemberInfo;
use ring::{NodeId, NodeRef, PartitionId, Position, Profile, RingId};
use store::expiry::starts::TtlAges;
use store::{Command, SnapshotChunk};

/// The records of one group commit.
#[derive(Clone, Debug, PartialEq)]
pub struct WriteBatch {
    /// The number of the batch.
    pub number: u64,
    /// Once this batch is synced, the batches with lower numbers than this are obsolete. It never decreases.
    pub retain_from: u64,
    /// The records, in the order in which they apply.
    pub records: Vec<WalRecord>,
}

/// One record of the WAL.
#[derive(Clone, Debug, PartialEq)]
pub enum WalRecord {
    /// The state of the node apart from its replicas. It replaces the previous such record.
    Node(Box<NodeRecord>),
    /// A change to a replica's log.
    Log {
        /// The partition.
        partition: PartitionId,
        /// The change.
        update: LogUpdate<Command>,
    },
    /// A part of a snapshot, which takes effect with the `Checkpoint` that names its stream. A reader skips a
    /// damaged chunk, which costs only that partition's data.
    Chunk {
        /// The partition.
        partition: PartitionId,
        /// The id of the snapshot, unique in this WAL.
        stream: u64,
        /// The chunk.
        chunk: SnapshotChunk,
    },
    /// The whole state of a replica. It directly follows the last chunk of its stream.
    Checkpoint {
        /// The partition.
        partition: PartitionId,
        /// The snapshot that has the data. No chunk has stream 0: it marks a replica whose data is damaged.
        stream: u64,
        /// The index and membership of the snapshot.
        snapshot: LogSnapshot,
        /// The promise, and the entries after the snapshot.
        update: LogUpdate<Command>,
    },
    /// The whole state of a shared log. Its changes are `Log` records with its id, and `Remove` drops it.
    SharedCheckpoint {
        /// The shared log.
        log: PartitionId,
        /// Its index and members.
        snapshot: LogSnapshot,
        /// Its partitions at that index.
        table: SharedTable,
        /// The promise, and the entries after the snapshot.
        update: LogUpdate<Command>,
    },
    /// Drops a replica.
    Remove {
        /// The partition.
        partition: PartitionId,
    },
    /// Drops all replicas, because the node has abandoned a ring without data.
    Clear,
    /// Precedes a record with an update that concerns TTLs, and says when that was written.
    Times(Box<RecordTimes>),
}

/// The times from which a restarted node learns how much of each TTL has passed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordTimes {
    /// The wall clock when the record was written, or 0 if that is unknown.
    pub unix_ms: u64,
    /// For a checkpoint, the ages of its TTLs then.
    pub ages: TtlAges,
}

impl WriteBatch {
    /// Says at which time of the wall clock it is written.
    pub fn set_time(&mut self, unix_ms: u64) {
        for record in &mut self.records {
            if let WalRecord::Times(times) = record {
                times.unix_ms = unix_ms;
            }
        }
    }
}

/// The state of a durable node apart from its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeRecord {
    /// The node.
    pub id: NodeId,
    /// The latest boots, oldest first. The last one wrote this record.
    pub boots: Vec<BootMark>,
    /// Whether a peer has shown that this directory is an old copy. The node must not vote again.
    pub is_outdated: bool,
    /// Whether the node has handed over all replicas and left its ring.
    pub has_left: bool,
    /// The feature level of its ring.
    pub feature_level: Level,
    /// Its ring, once it is a member.
    pub ring: Option<RingRecord>,
    /// The rings for which it has created initial replicas.
    pub bootstrapped: Vec<RingId>,
    /// Memory-only nodes that it has proved dead.
    pub dead: Vec<NodeId>,
    /// Nodes that have left or were removed.
    pub retired: Vec<NodeId>,
    /// The zone of its machine, by which it recognises a reboot.
    pub machine_zone: Option<ring::Zone>,
}

/// What a durable node stores about its ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingRecord {
    /// The ring's identity and parameters.
    pub info: RingInfo,
    /// This node's position on the hash ring.
    pub position: Position,
    /// The nodes that created the ring's initial replicas, with their positions at bootstrap.
    pub founders: Vec<(Position, NodeRef)>,
    /// The profiles that the founders had then.
    pub founder_profiles: Vec<(NodeId, Profile)>,
    /// The other members, with their last known addresses.
    pub members: Vec<MemberInfo>,
    /// The latest boot mark that each durable peer has reported.
    pub peer_marks: Vec<(NodeId, BootMark)>,
    /// The index at which each former replica was removed.
    pub removed_at: Vec<(PartitionId, Index)>,
    /// The replicas that are independent witnesses in a comparison. A release that does not know this list
    /// drops it.
    pub independent: PartitionSet,
    /// The founding layout and the present one, from feature level 5.
    pub layouts: Option<(Layout, Layout)>,
    /// The version at which the ring has started, or 0 if it was created below feature level 7.
    pub first_version: Index,
}

/// The space that is left for a WAL. The default sets no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalSpace {
    /// Whether only its preallocated space is left.
    pub is_exhausted: bool,
    /// The offset in bytes up to which the WAL can grow before it is exhausted. `None` sets no limit.
    pub position_max: Option<u64>,
}
