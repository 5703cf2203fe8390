//! The protobuf messages of the WAL's records, in storage format 1. Each mirrors a core type of a similar
//! name, which documents the fields: see `messages::storage`, `paxos::LogUpdate`, and the store's `TtlAges`.
//!
//! A tag is never reused. Readers skip unknown fields, so a field that must not be ignored needs a new record
//! kind or a new format version.

use bytes::Bytes;
use prost::{Message, Oneof};

/// The tags of the nested fields that lead from a record to an entry's payload. The codec writes these fields
/// by hand, each as the last of its message, so that it need not copy a large payload.
pub(super) const LOG_TAG: u32 = 3;
pub(super) const CHECKPOINT_TAG: u32 = 5;
pub(super) const SHARED_CHECKPOINT_TAG: u32 = 9;
pub(super) const UPDATE_TAG: u32 = 6;
pub(super) const ENTRY_TAG: u32 = 6;
pub(super) const PAYLOAD_TAG: u32 = 3;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Record {
    /// 0 for the kinds that concern no single partition.
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(oneof = "Kind", tags = "2, 3, 4, 5, 6, 7, 9")]
    pub kind: Option<Kind>,
    /// A field instead of a kind, so that release 0.9 skips it.
    #[prost(message, optional, tag = "8")]
    pub times: Option<Times>,
}

/// The wall-clock time at which a record was written, and the `TtlAges` at that time.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Times {
    #[prost(uint64, tag = "1")]
    pub unix_ms: u64,
    /// Ascending. At the same place, `ages_ms` has the time since the TTLs of that version began.
    #[prost(uint64, repeated, tag = "2")]
    pub versions: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub ages_ms: Vec<u64>,
    /// The times since the keys' ages were last logged, since a TTL lease's remaining time was, and since a
    /// TTL lease was last renewed.
    #[prost(uint64, tag = "4")]
    pub keys_logged_ms: u64,
    #[prost(uint64, tag = "5")]
    pub leases_logged_ms: u64,
    #[prost(uint64, tag = "6")]
    pub renewed_ms: u64,
}

/// A view of a [`Record`] that only tells whether it is a log update or a chunk, without decoding either.
/// Those two kinds make up most of a WAL.
#[derive(Clone, PartialEq, Message)]
pub(super) struct BulkRecord {
    #[prost(bytes = "bytes", optional, tag = "3")]
    pub log: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "4")]
    pub chunk: Option<Bytes>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Kind {
    #[prost(message, tag = "2")]
    Node(Box<Node>),
    #[prost(message, tag = "3")]
    Log(LogUpdate),
    #[prost(message, tag = "4")]
    Chunk(Chunk),
    #[prost(message, tag = "5")]
    Checkpoint(Box<Checkpoint>),
    #[prost(message, tag = "6")]
    Remove(()),
    #[prost(message, tag = "7")]
    Clear(()),
    #[prost(message, tag = "9")]
    SharedCheckpoint(Box<Checkpoint>),
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Ballot {
    #[prost(uint64, tag = "1")]
    pub round: u64,
    #[prost(fixed64, tag = "2")]
    pub node: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LogUpdate {
    #[prost(message, required, tag = "1")]
    pub promised: Ballot,
    #[prost(uint64, tag = "2")]
    pub chosen: u64,
    #[prost(uint64, tag = "3")]
    pub chosen_by_all: u64,
    #[prost(uint64, tag = "4")]
    pub accepted_up_to: u64,
    /// The index before `entries`. The log is unchanged up to it.
    #[prost(uint64, tag = "5")]
    pub after: u64,
    #[prost(message, repeated, tag = "6")]
    pub entries: Vec<Entry>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Entry {
    /// Absent if it equals the update's `promised`.
    #[prost(message, optional, tag = "1")]
    pub accepted_by: Option<Ballot>,
    /// Absent if it equals `accepted_by`.
    #[prost(message, optional, tag = "2")]
    pub created_by: Option<Ballot>,
    /// An `EntryPayload` as in peer protocol 2.
    #[prost(bytes = "bytes", tag = "3")]
    pub payload: Bytes,
}

/// Describes the next bytes of the batch's chunk section: a `SnapshotChunk` as in peer protocol 2.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Chunk {
    #[prost(uint64, tag = "1")]
    pub stream: u64,
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    #[prost(fixed32, tag = "3")]
    pub checksum: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Checkpoint {
    #[prost(uint64, tag = "1")]
    pub stream: u64,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(uint64, tag = "3")]
    pub membership_index: u64,
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<NodeRef>,
    #[prost(message, required, tag = "5")]
    pub led_by: Ballot,
    #[prost(message, optional, tag = "6")]
    pub update: Option<LogUpdate>,
    /// Only a shared log has a table, and it has no stream.
    #[prost(message, repeated, tag = "7")]
    pub table: Vec<TableRow>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct TableRow {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    pub index: u64,
    #[prost(bool, tag = "3")]
    pub is_joined: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct NodeRef {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// `IP:PORT`, with an IPv6 address in brackets.
    #[prost(string, tag = "2")]
    pub addr: String,
}

/// The two halves of a 128-bit position on the hash ring.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Position {
    #[prost(fixed64, tag = "1")]
    pub high: u64,
    #[prost(fixed64, tag = "2")]
    pub low: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct BootMark {
    #[prost(uint64, tag = "1")]
    pub boot: u64,
    #[prost(fixed64, tag = "2")]
    pub token: u64,
    #[prost(uint64, tag = "3")]
    pub batch: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Node {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    #[prost(message, repeated, tag = "2")]
    pub boots: Vec<BootMark>,
    /// Whether a peer has shown that the directory is an old copy.
    #[prost(bool, tag = "3")]
    pub is_outdated: bool,
    #[prost(bool, tag = "4")]
    pub has_left: bool,
    #[prost(uint32, tag = "5")]
    pub feature_level: u32,
    #[prost(message, optional, tag = "6")]
    pub ring: Option<Ring>,
    /// The rings for which the node has created initial replicas.
    #[prost(fixed64, repeated, tag = "7")]
    pub bootstrapped: Vec<u64>,
    /// The memory-only nodes that it has proved dead.
    #[prost(fixed64, repeated, tag = "8")]
    pub dead: Vec<u64>,
    #[prost(fixed64, repeated, tag = "9")]
    pub retired: Vec<u64>,
    #[prost(string, optional, tag = "10")]
    pub machine_zone: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Ring {
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The empty rings that this one replaced when it was bootstrapped.
    #[prost(fixed64, repeated, tag = "2")]
    pub replaced: Vec<u64>,
    #[prost(uint32, tag = "3")]
    pub replication_factor: u32,
    #[prost(uint32, tag = "4")]
    pub partitions: u32,
    #[prost(bool, tag = "5")]
    pub has_data: bool,
    #[prost(message, required, tag = "6")]
    pub position: Position,
    #[prost(message, repeated, tag = "7")]
    pub founders: Vec<Founder>,
    #[prost(message, repeated, tag = "8")]
    pub members: Vec<Member>,
    #[prost(message, repeated, tag = "9")]
    pub peer_marks: Vec<PeerMark>,
    #[prost(message, repeated, tag = "10")]
    pub removed_at: Vec<Removal>,
    /// The replicas that are independent witnesses: a bit for each partition, starting with the lowest bit of
    /// the first byte.
    #[prost(bytes = "vec", tag = "11")]
    pub independent: Vec<u8>,
    #[prost(message, optional, tag = "12")]
    pub founding_layout: Option<StoredLayout>,
    #[prost(message, optional, tag = "13")]
    pub layout: Option<StoredLayout>,
    #[prost(uint64, tag = "14")]
    pub first_version: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct StoredLayout {
    #[prost(uint64, tag = "1")]
    pub version: u64,
    #[prost(uint32, tag = "2")]
    pub copies: u32,
    /// 0 scattered, 1 successors.
    #[prost(uint32, tag = "3")]
    pub rule: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Founder {
    #[prost(message, required, tag = "1")]
    pub position: Position,
    #[prost(message, required, tag = "2")]
    pub node: NodeRef,
    #[prost(message, optional, tag = "3")]
    pub profile: Option<Profile>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Profile {
    #[prost(string, optional, tag = "1")]
    pub zone: Option<String>,
    #[prost(uint64, tag = "2")]
    pub process: u64,
    #[prost(uint64, tag = "3")]
    pub memory_bytes_max: u64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Member {
    #[prost(message, required, tag = "1")]
    pub node: NodeRef,
    #[prost(string, optional, tag = "2")]
    pub client_addr: Option<String>,
    #[prost(uint64, tag = "3")]
    pub incarnation: u64,
    /// 0 alive, 1 leaving, 2 left, 3 dead.
    #[prost(uint32, tag = "4")]
    pub state: u32,
    #[prost(message, required, tag = "5")]
    pub position: Position,
    #[prost(uint32, tag = "6")]
    pub replicas: u32,
    #[prost(uint64, tag = "7")]
    pub keys: u64,
    #[prost(uint64, tag = "8")]
    pub bytes: u64,
    #[prost(bool, tag = "9")]
    pub is_full: bool,
    #[prost(uint32, tag = "10")]
    pub scheduling_delay_ms: u32,
    #[prost(uint32, tag = "11")]
    pub packet_bytes_max: u32,
    #[prost(message, optional, boxed, tag = "12")]
    pub profile: Option<Box<Profile>>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct PeerMark {
    #[prost(fixed64, tag = "1")]
    pub node: u64,
    #[prost(message, required, tag = "2")]
    pub mark: BootMark,
}

/// The index at which a former replica of this node was removed.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Removal {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    pub index: u64,
}
