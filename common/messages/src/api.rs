//! The interface between the core and the process that drives it: requests, replies, effects and events.

mod address;
mod availability;
pub mod backup;
mod closure;
pub mod layout;
mod links;
mod readiness;
pub mod standby;
mod status;
mod stop;
mod transaction;
mod tx_steps;

pub use address::AddressReport;
pub use availability::AvailabilityStatus;
pub use closure::Closure;
pub use links::{LinkStatus, TransferStatus};
pub use ring::members::{Degradation, Impairment};
pub use status::{
    ChordNeighbours, DissolveReport, DurabilityStatus, InspectedReplica, KeyLocation, MemberView, NodeStats,
    NodeStatus, PartitionView, RecoveryReport, RemoveOutcome, ReplicaCounts, ScannedKey, UpgradeReport,
    ZoneStatus,
};
pub use stop::{StopReason, StopReport};
pub use transaction::{Denial, TxOutcome, TxRequest, TxResponse};

use crate::collections::{CollectionListing, LocalCollections, Query, QueryResult};
use crate::commit::{CommitPoint, PointRequest};
use crate::compat::Level;
use crate::cut::{ClientSnapshotReply, ClientSnapshotRequest};
use crate::find::IndexDefinition;
use crate::history::{HistoryAnswer, HistoryRead};
use crate::key_watch::{KeyChanges, KeyWatch, PositionLoss};
use crate::keys::{KeyPage, KeyQuery};
use crate::message::{JoinRefusal, Message};
use crate::scan::{Scan, ScanPage};
use crate::stale::{StaleData, StaleTarget, Staleness};
use crate::sweep::Swept;
use crate::trace::Trace;
use crate::verify::{KeptReport, VerifyReport};
use backup::{BackupError, BackupReply, BackupRequest};
use core::time::Duration;
use layout::{LayoutChange, LayoutReport};
use ring::layout::Layout;
use ring::members::Handicap;
use ring::{NodeId, NodeRef, PartitionId, Position, RingId};
use std::net::SocketAddr;
use store::history::Rules;
use store::{Change, ChangeRefusal, CollectionEdit, EditResult, Key, StoreError, Value};

/// Chosen by the caller, echoed in the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// A request to the core, from a client or from the server process. Every request gets exactly one reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// Bootstraps a ring or joins one. The reply is immediate; [`Event`]s report the result.
    Start {
        /// The resolved join addresses. The node may bootstrap if the list is empty or has its own address.
        seeds: Vec<SocketAddr>,
        /// Bootstraps without probation. For tests and benchmarks: after a restart this causes split brain.
        skip_probation: bool,
        /// The required replication factor. `None` accepts that of the ring.
        replication_factor: Option<u8>,
    },
    /// Replaces the join addresses after they were resolved again.
    Seeds(Vec<SocketAddr>),
    /// Says whether some join name does not resolve. An empty durable node then creates no ring, because the
    /// node with that name may have data.
    SeedsUnresolved(bool),
    /// Closes this node to clients, or with `None` opens it again, in any phase. It does not affect a node's
    /// own [`Closure::Yielded`]. Operations that have begun go on, as [`AvailabilityStatus::is_closing`]
    /// shows.
    ///
    /// [`Closure::Stopping`] is never undone, and shows only while there is no other reason.
    SetClosure(Option<Closure>),
    /// A linearizable read.
    Get {
        /// The key.
        key: Key,
    },
    /// A write to one plain key.
    Change {
        /// The key.
        key: Key,
        /// The write to apply.
        change: Change,
    },
    /// A write to a collection.
    Edit {
        /// The collection's name.
        collection: Key,
        /// The write to apply.
        edit: CollectionEdit,
    },
    /// A linearizable query of a collection.
    Query {
        /// The collection's name.
        collection: Key,
        /// What to read.
        query: Query,
    },
    /// A linearizable query of the plain keys of one partition, with their TTLs.
    Keys(Box<KeyQuery>),
    /// Reads one page of a scan, which is how clients list, find and count keys.
    ScanKeys(Box<Scan>),
    /// Opens or releases a snapshot of the plain keys.
    ClientSnapshot(ClientSnapshotRequest),
    /// Replaces the definitions of this node's indexes.
    SetIndexes(Vec<IndexDefinition>),
    /// Replaces this node's copy of the history's rules. It logs them in the partitions that it leads.
    SetHistoryRules(Rules),
    /// A linearizable read of one partition's history.
    History(Box<HistoryRead>),
    /// Waits for changes of plain keys.
    WatchKeys(Box<KeyWatch>),
    /// A read from any reachable replica, without a quorum.
    ReadStale {
        /// What to read.
        target: Box<StaleTarget>,
        /// Which answers are acceptable.
        staleness: Staleness,
    },
    /// Executes operations of a transaction, and optionally commits it.
    Transact(Box<TxRequest>),
    /// Reads the point for a commit.
    Point(Box<PointRequest>),
    /// A summary of the state of the node and its ring.
    Status,
    /// The node's gauges and counters.
    Stats,
    /// Asks every replica of a key for its local state of that key.
    Inspect {
        /// The key.
        key: Key,
    },
    /// Makes all leaders compare their replicas now (`kvnode verify`). The reply has the progress so far.
    Verify {
        /// The run of the previous reply, or 0 to start one.
        run: u64,
    },
    /// The reports on differing replicas that this node has kept. They contain keys and values.
    Differences,
    /// Ends a dispute: one member's replica replaces those that differ from it. The reply does not wait for
    /// that.
    KeepReplica {
        /// The disputed partition.
        partition: PartitionId,
        /// The member.
        node: NodeId,
    },
    /// Lists the collections of the ring.
    ListCollections,
    /// This node's part of that list. It asks no other node.
    LocalCollections,
    /// The member table.
    Members,
    /// The members and leader of each partition, as this node sees them.
    Ring,
    /// Where a key's replicas are.
    Locate {
        /// The key.
        key: Key,
    },
    /// Looks up the position of a partition through Chord, to show the path.
    LookUp(PartitionId),
    /// Lists the plain keys in this node's own replicas, by their positions on the hash ring and without
    /// consulting a quorum. It is for inspecting one node, and is no scan in the sense of `ScanKeys`.
    Scan {
        /// The first position.
        from: Position,
        /// The last position.
        to: Position,
        /// The last key of the previous page.
        after: Option<(Position, Key)>,
    },
    /// Restarts every partition that has lost its quorum from its best surviving replica (`kvnode salvage`).
    ForceRecovery {
        /// Only report what would be done.
        is_dry_run: bool,
    },
    /// Resolves a split brain by discarding this node's ring in favour of another ring with data
    /// (`kvnode dissolve`). The process must restart the node on [`Event::RingDissolved`].
    Dissolve {
        /// The ring to discard. The request has no effect unless it is this node's ring. `None` is a dry run.
        ring: Option<RingId>,
    },
    /// Hands over all replicas and leaves the ring. The reply comes when the node has left or timed out.
    Leave,
    /// Prepares the node to exit: a durable one stays a member, and any other leaves. The reply comes when it
    /// may exit. A second request ends the handover at once.
    Stop,
    /// Retires a node that is down for good (`kvnode remove`).
    Remove {
        /// The node.
        node: NodeId,
    },
    /// Raises the ring's feature level (`kvnode upgrade finish`).
    FinishUpgrade {
        /// The level to reach. A node goes no higher than it supports.
        level: Level,
        /// Only report what stands in the way.
        is_dry_run: bool,
    },
    /// Changes the number of copies or the placement rule, and reports how far the ring is from that layout.
    ChangeLayout {
        /// What to change.
        change: LayoutChange,
        /// Only report what the change requires.
        is_dry_run: bool,
    },
    /// A step of a backup or a restore, or another operation on a whole collection.
    Backup(Box<BackupRequest>),
}

/// The reply to a [`Request`].
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// To `Start`, `Seeds`, `SeedsUnresolved`, `SetClosure`, `SetIndexes`, `SetHistoryRules` and the release
    /// of a snapshot.
    Ok,
    /// To `Get`. Version 0 means that the key does not exist.
    Value {
        /// The value, if the key exists.
        value: Option<Value>,
        /// Its version.
        version: u64,
    },
    /// To `Change`: applied exactly once.
    Changed {
        /// The key's version after the write.
        version: u64,
        /// The new value, if the write computes one (`AddOnNumber`).
        value: Option<Value>,
    },
    /// To `Change`: not applied, because of the key's state.
    Refused {
        /// The reason.
        refusal: ChangeRefusal,
        /// The key's current version.
        version: u64,
        /// The key's current value.
        value: Option<Value>,
    },
    /// To `Edit`.
    Edited(Box<Result<EditResult, StoreError>>),
    /// To `Query`.
    Queried(Box<Result<QueryResult, StoreError>>),
    /// To `Keys`.
    Keys(KeyPage),
    /// To a `ScanKeys` of one key, one partition or one collection.
    Found(Box<Result<ScanPage, StoreError>>),
    /// To `History`.
    History(Box<HistoryAnswer>),
    /// To a `ScanKeys` that sweeps many partitions.
    Swept(Box<Swept>),
    /// To the opening of a snapshot, and to a scan of one that is lost.
    ClientSnapshot(ClientSnapshotReply),
    /// To `WatchKeys`.
    KeyChanges(Box<KeyChanges>),
    /// To `WatchKeys`: the changes after its position are no longer known, so the watcher has to list the
    /// keys again.
    PositionLost(PositionLoss),
    /// To `ReadStale`.
    Stale {
        /// The age of the data, if it is known: see [`crate::stale`].
        age: Option<Duration>,
        /// `Value`, `Queried`, `Keys` or `Found`.
        read: Box<Reply>,
    },
    /// To a read, a write, `Transact` or `FinishUpgrade`: the request failed without a result.
    Failed(Failure),
    /// To `Transact`.
    Transacted(Box<TxResponse>),
    /// To `Point`.
    Point {
        /// The point.
        point: Box<CommitPoint>,
        /// For how long it should be used for new commits.
        lifetime: Duration,
    },
    /// To `Status`.
    Status(Box<NodeStatus>),
    /// To `Stats`.
    Stats(Box<NodeStats>),
    /// To `Inspect`, by slot.
    Inspected(Vec<InspectedReplica>),
    /// To `Verify`.
    Verified(Box<VerifyReport>),
    /// To `Differences`, the oldest first.
    Differences(Vec<KeptReport>),
    /// To `ListCollections`.
    Collections(Box<CollectionListing>),
    /// To `LocalCollections`.
    LocalCollections(Box<LocalCollections>),
    /// To `Members`.
    Members(Vec<MemberView>),
    /// To `Ring`: every partition.
    Ring(Vec<PartitionView>),
    /// To `Locate`.
    Located(Box<KeyLocation>),
    /// To `LookUp`: the nodes that have answered, and last the position's successor. Empty if the lookup has
    /// failed.
    LookedUp(Vec<NodeRef>),
    /// To `Scan`: one page, ordered by position and key.
    Scanned {
        /// The keys that have a value.
        keys: Vec<ScannedKey>,
        /// Whether more keys may follow the last one.
        has_more: bool,
    },
    /// To `ForceRecovery`.
    Recovered(Box<RecoveryReport>),
    /// To `Dissolve`.
    Dissolved(Box<DissolveReport>),
    /// To `Leave`.
    Left {
        /// Whether every replica was handed over, or no node remains that could take one.
        is_clean: bool,
    },
    /// To `Stop`.
    Stopped(StopReport),
    /// To `Remove`.
    Removed(RemoveOutcome),
    /// To `FinishUpgrade`.
    Upgrade(Box<UpgradeReport>),
    /// To `ChangeLayout`.
    Layout(Box<LayoutReport>),
    /// To `Backup`.
    Backup(Box<Result<BackupReply, BackupError>>),
}

impl Reply {
    /// The reply to a stale read.
    pub fn stale(data: StaleData, age: Option<Duration>) -> Reply {
        let read = match data {
            StaleData::Key(Some((version, value))) => Reply::Value { value: Some(value), version },
            StaleData::Key(None) => Reply::Value { value: None, version: 0 },
            StaleData::Queried(result) => Reply::Queried(result),
            StaleData::Keys(page) => Reply::Keys(page),
            StaleData::Scanned(page) => Reply::Found(page),
        };
        Reply::Stale { age, read: Box::new(read) }
    }

    /// The reply itself, or the read inside the reply to a stale read.
    #[inline]
    pub fn without_age(&self) -> &Reply {
        if let Reply::Stale { read, .. } = self { read } else { self }
    }
}

/// Why a request has no result. "Not applied" and "outcome unknown" are never confused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Not applied: this node is not in a ring, or is leaving it.
    NotReady {
        /// The node's current phase.
        phase: Phase,
    },
    /// Not applied: the ring is closed until a backup has been restored into it.
    AwaitingRestore,
    /// Not applied: the ring is a standby, and is closed until it is promoted.
    AwaitingPromotion,
    /// Not applied: this node is closed to clients.
    Closed(Closure),
    /// Not applied: the commit may have waited for this node during a long stall.
    Stalled,
    /// Not applied: no quorum of the key's partition responded in time.
    Unavailable {
        /// How long the gateway retried.
        waited: Duration,
    },
    /// Every replica that a stale read reached is too old, and no quorum responded.
    TooStale {
        /// The age of the youngest, if it is known.
        age: Option<Duration>,
        /// The caller's limit.
        age_max: Duration,
    },
    /// Not applied: a queue is full.
    Busy,
    /// Not applied: a member of the partition has reached its memory limit, or has a nearly full disk.
    Full,
    /// Not applied: the collection has reached its quota.
    QuotaExceeded,
    /// Not applied: the operation needs a feature level or a peer protocol that the ring does not have yet.
    UpgradeNotFinished,
    /// Not applied: the key is reserved for internal use.
    KeyReserved,
    /// Not applied: a commit has no point, or one of another partition than its collection's.
    PointUnfit,
    /// Not applied: a transaction that has listed plain keys cannot also read or write keys of a collection.
    ListingWithItems,
    /// Not applied: a transaction has listed too many ranges of plain keys.
    TooManyRanges,
    /// Not applied: a retried transaction is still waiting for its turn at a key.
    Queued {
        /// With this as its age, the next attempt keeps its place.
        place: u64,
    },
    /// Not applied: the transaction has too many keys.
    TooManyKeys {
        /// The number of keys in the transaction.
        keys: usize,
        /// The limit.
        keys_max: usize,
    },
    /// Not applied: the call makes too many edits to large lists or documents.
    TooMuchEdited {
        /// The limit on the edited bytes. A list's size counts once per edit.
        edited_bytes_max: usize,
    },
    /// Not applied: the values that the call reads do not fit into the memory that this node's data leaves
    /// free.
    TooMuchRead {
        /// The memory that the call needs.
        size_bytes: usize,
        /// The free memory.
        limit_bytes: usize,
    },
    /// Not applied: the values that the call reads exceed the limit that its request has set for the
    /// response.
    ResponseTooLarge {
        /// The size of the values.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// Not applied: the write removes too many list items at once.
    TooManyRemoved {
        /// The number of items to remove.
        items: usize,
        /// The limit.
        items_max: usize,
    },
    /// Not applied: the request would write the same key twice in one revision.
    KeyTwice,
    /// Not applied: the key is too long.
    KeyTooLong {
        /// The size of the key.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// Not applied: the value is too large.
    ValueTooLong {
        /// The size of the value.
        size_bytes: usize,
        /// The limit.
        limit_bytes: usize,
    },
    /// Outcome unknown, for good: a repeated commit may have been applied before the ids that the ring
    /// remembers.
    CommitUnknown,
    /// Outcome unknown: the write may have been applied, or may still be.
    Unknown {
        /// How long the gateway waited for a response.
        waited: Duration,
    },
}

/// The stage of a node's lifecycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Not started.
    Idle,
    /// Asking to join a ring.
    Joining,
    /// Has bootstrapped a ring, but first waits for a rejoin probe from a ring that it may have been in.
    Probation,
    /// A member of a ring below the oldest feature level. It takes no part in its partitions until that level
    /// is raised.
    LevelWait,
    /// A member of a ring that serves clients.
    Member,
    /// Handing its replicas over to other nodes.
    Leaving,
    /// Has left the ring.
    Left,
}

/// An output of the core, to be carried out by the process that drives it.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a message. A `to.id` of [`ring::NodeId::ANY`] addresses whichever process listens there.
    Send {
        /// The receiver.
        to: NodeRef,
        /// The message.
        message: Message,
        /// The trace context to send with the message.
        trace: Option<Trace>,
    },
    /// Reply to a request.
    Reply {
        /// The request.
        id: RequestId,
        /// The reply.
        reply: Reply,
    },
    /// Report an event to the operator.
    Emit(Event),
}

/// Something an operator may want to know.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The node has become a member.
    Joined {
        /// The ring.
        ring: RingId,
        /// Whether this node bootstrapped the ring.
        is_founder: bool,
        /// Whether it serves clients only once the ring is raised to the oldest feature level.
        awaits_level: bool,
    },
    /// This node replaced its ring, which had no acknowledged write, by bootstrapping a new one.
    Rebootstrapped {
        /// The new ring.
        ring: RingId,
        /// The other founders.
        nodes: Vec<NodeRef>,
    },
    /// The node is returning to a ring that it co-founded and left while that ring had no data. It must not
    /// vote there under its old id, so it has stopped, and the process must restart it with a new id.
    RestartRequired {
        /// A member of the ring.
        at: SocketAddr,
    },
    /// The node abandoned its own ring, which had no data, to join another.
    EmptyRingAbandoned {
        /// The abandoned ring.
        ring: RingId,
    },
    /// A node refused this node's request to join.
    JoinDenied {
        /// The node that refused.
        by: NodeRef,
        /// The reason.
        refusal: JoinRefusal,
    },
    /// Split brain: another ring responds at an address that this ring knows.
    ForeignRing {
        /// The node that responded.
        by: NodeRef,
        /// Its ring.
        ring: RingId,
    },
    /// This node's ring was created by accident, and has yielded to an older one. The node is closed to
    /// clients.
    Yielded {
        /// The older ring.
        to: RingId,
        /// A member of it.
        member: NodeRef,
    },
    /// The ring to which this node had yielded was dissolved, so this node serves again.
    ClaimWithdrawn {
        /// That ring.
        by: RingId,
    },
    /// An operator discarded this node's ring in favour of another. The node has stopped, and the process
    /// must restart it with a new id, no data, and `at` as its join address.
    RingDissolved {
        /// The discarded ring.
        ring: RingId,
        /// The ring to join.
        other: RingId,
        /// The address of a member of `other`.
        at: SocketAddr,
    },
    /// A member joined, or refuted a report of its failure.
    MemberUp(NodeRef),
    /// A member is suspected of having failed.
    MemberSuspected(NodeRef),
    /// A member is degraded for the given reason, and should not lead partitions.
    MemberDegraded(NodeRef, Degradation),
    /// A member leaves leadership to others, which are better in this respect. `None` means that it no longer
    /// does.
    MemberOutranked(NodeRef, Option<Handicap>),
    /// The failure detector declared a member dead.
    MemberDead(NodeRef),
    /// A member left gracefully.
    MemberLeft(NodeRef),
    /// A new process responds at a member's address, which proves that the member is dead.
    ProvedDead(NodeRef),
    /// Another process responds at this node's address and has replaced it in the ring. This node has
    /// stopped.
    Replaced {
        /// The other process.
        by: NodeRef,
    },
    /// A partition that had lost its quorum was restarted from this node's replica by a forced recovery.
    PartitionRecovered {
        /// The partition.
        partition: PartitionId,
        /// Its new recovery epoch.
        recovery_epoch: u64,
        /// The number of keys that survived.
        keys: usize,
    },
    /// An operator has removed this node from its ring. It has stopped.
    Retired,
    /// Another node was removed, or is durable and has left.
    MemberRetired(NodeId),
    /// A member whose removal was pending is in contact again, and stays.
    RemovalCancelled(NodeRef),
    /// This node's data directory lacks what the node once reported as synced, so it is an old copy. The node
    /// has stopped.
    Outdated {
        /// The member that remembers the later state.
        by: NodeRef,
    },
    /// The ring is at a feature level that this release does not support. The node has stopped.
    FeatureLevelUnsupported {
        /// The ring's level.
        level: Level,
    },
    /// This node is in its level wait, because its ring is below the oldest feature level.
    LevelWait {
        /// The ring's level.
        level: Level,
        /// The members that have not answered yet.
        silent: Vec<NodeRef>,
    },
    /// This node's level wait has ended, and it serves.
    HoldEnded,
    /// A member runs a release that is too old for this one. This node, which was in its level wait, has
    /// stopped.
    MemberTooOld(NodeRef),
    /// The ring's feature level was raised, so its nodes can no longer be rolled back.
    FeatureLevelRaised {
        /// The new level.
        level: Level,
    },
    /// This node follows a new layout.
    LayoutChanged(Layout),
    /// A node of an older release was not admitted, because it does not support the ring's feature level.
    OldNodeRefused(NodeRef),
    /// The stored snapshot of this partition is damaged. The replica is silent until it has a new one.
    ReplicaDamaged(PartitionId),
    /// The replica of this member differs from a majority, from which it is being repaired.
    ReplicaDiverged(PartitionId, NodeRef),
    /// The replicas of a partition differ, and no majority of independent ones agrees.
    PartitionDisputed(PartitionId),
    /// This empty node creates no ring before these join addresses or former members are known to have no
    /// data.
    AwaitingSeeds(Vec<SocketAddr>),
    /// With `true`, the disk has stalled, so this node gives up leadership. With `false`, it has been fast
    /// again for a while.
    DiskStalled(bool),
    /// This node, as a partition's leader, has proposed a change of its placement override.
    PlacementOverridden(PartitionId, OverrideReason),
    /// The direct link to a member is broken, and messages travel through another. `None` when it works
    /// again.
    LinkRelayed {
        /// The member.
        to: NodeRef,
        /// The relay.
        via: Option<NodeRef>,
    },
    /// This node's replica of a partition has stopped, because a peer, a disk or a logged command violated
    /// this invariant.
    InvariantViolated(PartitionId, &'static str),
}

/// Why a partition's placement override changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OverrideReason {
    /// A replica moves away from a node that is short of memory, or holds more than its share of the data.
    Memory {
        /// That node.
        from: NodeId,
        /// The node that has room.
        to: NodeId,
    },
    /// The leadership of a busy collection moves.
    Leadership {
        /// The member that has less load as a leader.
        to: NodeId,
    },
    /// A move is called off, because its target has no room.
    NoRoom,
    /// A move is called off, because it could drop the only good replica of a disputed partition.
    Disputed,
    /// The partition returns to its computed placement.
    Removed,
}

impl core::fmt::Display for OverrideReason {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            OverrideReason::NoRoom => f.write_str("stays with its members, because its target has no room"),
            OverrideReason::Disputed => {
                f.write_str("stays with its members, because their replicas are disputed")
            }
            OverrideReason::Memory { from, to } => {
                write!(f, "moves from {from} to {to}, which uses less of its memory")
            }
            OverrideReason::Leadership { to } => write!(f, "is busy, and its leadership moves to {to}"),
            OverrideReason::Removed => write!(f, "returns to its computed placement"),
        }
    }
}
