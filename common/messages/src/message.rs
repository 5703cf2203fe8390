//! The messages that nodes exchange.
//!
//! | purpose | messages |
//! |---|---|
//! | joining a ring | `Join`, `JoinAcceptedWithLayout`, `JoinAcceptedWithVersion`, `JoinDenied`, `RejoinProbe`, `RejoinDenied`, `OlderRing`, `Dissolve` |
//! | membership | `Gossip`, `Greeting`, `Chord`, `IdentityProbe`, `IdentityReply` |
//! | consensus | `Log` (wraps a [`PaxosBody`]), `LeadershipCheck`, `LeadershipCheckReply` |
//! | forwarding to a leader | `Attempt`, `AttemptReply` |
//! | stale reads | `StaleRead`, `StaleReadReply`, `FreshnessCheck`, `FreshnessCheckReply`, `FreshnessDigest`, `FreshnessMatch` |
//! | watches over many partitions | `ChangePoll`, `ChangePollReply`, `HistoryPoll`, `HistoryPollReply`, `TransactionPoll`, `TransactionPollReply` |
//! | listings, finds and snapshots for clients | `Scan`, `ScanReply`, `Sweep`, `SweepReply`, `Cut` |
//! | rebalancing | `LeaderHint`, `SnapshotRequest`, `SnapshotChunk`, `SnapshotAck`, `SnapshotAbort`, `Balance`, `NoRoom`, `LastCopy` |
//! | routing around a broken link | `Relay` |
//! | operator queries | `Inspect`, `InspectReply`, `ListCollections`, `LocalCollections` |
//! | comparison of replicas | `Verify` |
//! | forced recovery | `RecoverySurvey`, `RecoverySurveyReply`, `ForceRecovery` |
//!
//! Variants are encoded by their positions, so they stand in the order in which they were added. For the same
//! reason a released variant can gain no field, so the newer ones have `Options<()>`: an empty set of options
//! that a later release can extend.
//!
//! Assumes: the transport identifies sender and receiver, and drops messages addressed to another process.

mod protocol;

use crate::backup::{BackupOp, BackupOpResult};
use crate::balance::BalanceMessage;
use crate::collections::{LocalCollections, Query, QueryResult};
use crate::commit::PointRead;
use crate::compat::Level;
use crate::cut::CutMessage;
use crate::greeting::Greeting;
use crate::history::{HistoryAnswer, HistoryOp};
use crate::key_watch::{
    ChangePoll, ChangePollReply, HistoryPoll, TransactionPoll, TransactionReply, WatchReply,
};
use crate::keys::{KeyPage, KeyQuery};
use crate::options::Options;
use crate::previous_scans::{FindPage, FindQuery, SweepReply, SweepRequest};
use crate::scan::{Scan, ScanPage};
use crate::shared_log::SharedLogMessage;
use crate::stale::{StaleAnswer, StaleTarget, VotesDigest};
use crate::sweep::{ScanReply, ScanRequest};
use crate::tx::{ReservingRead, TurnEnd};
use crate::verify::VerifyMessage;
use core::time::Duration;
use paxos::{Ballot, Index, Membership, PaxosBody, PaxosMessage};
use ring::layout::Layout;
use ring::members::{Gossip, MemberInfo};
use ring::{ChordMessage, NodeId, NodeRef, PartitionId, Position, Profile, RingId};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use store::transaction::commit_id::ReadPoint;
use store::transaction::places::Places;
use store::{
    Action, Command, CommandResult, CommitId, Key, SessionName, SessionSeq, SnapshotChunk, StoreError, TxId,
    TxStatus, Value,
};

/// The content of a variant that neither this release nor the previous one sends. It has no value, so the
/// variant keeps its position but can be neither built nor decoded. A variant that a log or a snapshot can
/// hold is never retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retired {}

/// Describes a ring to a node that may join it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingInfo {
    /// Its id.
    pub ring: RingId,
    /// Empty rings that this one replaced when it was bootstrapped.
    pub replaced: Vec<RingId>,
    /// The replication factor with which it was created, which determines the partition of a key.
    pub replication_factor: u8,
    /// The number of partitions.
    pub partitions: u32,
    /// Whether the ring may have acknowledged a write.
    pub has_data: bool,
}

/// The state that a node needs when it is admitted to a ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinGrant {
    /// The ring.
    pub info: RingInfo,
    /// The position assigned to the new node.
    pub position: Position,
    /// The other members.
    pub members: Vec<MemberInfo>,
    /// The nodes that create the ring's initial replicas, with their positions at bootstrap.
    pub founders: Vec<(Position, NodeRef)>,
}

/// Why a join request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JoinRefusal {
    /// The contacted node is not in a ring, or is leaving it.
    NotReady,
    /// The contacted node is leaving a ring that may still have data.
    FormerRing,
    /// The ring's replication factor differs from the one that the new node requires.
    ReplicationFactor {
        /// The ring's replication factor.
        ring: u8,
    },
    /// Another member of the ring has this node id.
    IdTaken,
    /// Retired.
    UpgradeNotFinished(Retired),
}

/// An operation that a gateway sends to a partition's leader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum PartitionOp {
    /// Read a key.
    Read(Key),
    /// Read the status of a transaction.
    TxStatus(TxId),
    /// Query a collection.
    Query(Key, Query),
    /// Get the index that a replica must have applied to serve a follower read. Only release 0.9 sends it.
    ReadIndex,
    /// Open a client session for the sender. The nonce identifies retries of this request.
    OpenSession(u64),
    /// Apply an action at most once, deduplicated by its sequence number in the client session.
    Execute(SessionSeq, Action),
    /// Release a transaction's locks in this partition, applying its writes if the flag says committed.
    FinishTx(TxId, bool),
    /// A step of a backup, or the check before a restore.
    Backup(Box<BackupOp>),
    /// Query plain keys.
    Keys(Box<KeyQuery>),
    /// Sent instead of repeating a large `Execute`, which the leader may have already.
    Probe(WriteProbe),
    /// Sent instead of `Scan` until the ring has `Capability::Scan`.
    Find(Box<FindQuery>),
    /// Retired.
    TxRead(Retired),
    /// Read a key for a transaction. A value of more than this many bytes is omitted.
    TxReadUpTo(Key, u64),
    /// Read whether a commit with this id is recorded. If not, the status is pending.
    CommitStatus(CommitId),
    /// Open a client session with this name for the sender.
    OpenNamedSession(SessionName),
    /// Like `TxReadUpTo`, after the older transactions that have reserved the key.
    Reserve(ReservingRead),
    /// Read the point for a commit.
    Point(Box<PointRead>),
    /// Read or trim the history.
    History(Box<HistoryOp>),
    /// Like `Read`, from a member that needs only the checksum of a large value. Needs protocol 10.
    ReadOrChecksum(Key),
    /// The same for `Query` and a large page.
    QueryOrChecksum(Key, Query),
    /// Read a scan of this partition, or of a collection in it. Needs protocol 10.
    Scan(Options<()>, Box<Scan>),
    /// `FinishTx` for a committed transaction with places. Needs feature level 8.
    FinishPlaced(Options<()>, TxId, Places),
}

/// Asks a leader about a write that it may have already.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteProbe {
    /// The sequence number of the write.
    pub seq: SessionSeq,
    /// Its size.
    pub size_bytes: u64,
}

/// Why an attempt was rejected. A rejected attempt has no effect, now or later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// The receiver does not lead the partition. The hint is the leader, or a node that should know it.
    NotLeader(Option<NodeRef>),
    /// A member of the partition has reached its memory limit.
    Full,
    /// The leader has too many pending operations, or has to free memory first.
    Busy,
    /// A transaction has locked the key, and the attempt could not wait or waited too long.
    Locked,
    /// The partition has as much undecided data or work as it may.
    Overloaded,
    /// The collection has reached its quota.
    QuotaExceeded,
    /// To [`PartitionOp::Probe`]: the leader needs the write itself.
    NotReceived,
}

/// The result of one attempt of a [`PartitionOp`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum AttemptResult {
    /// To [`PartitionOp::Read`]. A missing key has the version of the partition's last deletion.
    Read {
        /// The version.
        version: Index,
        /// The value.
        value: Option<Value>,
    },
    /// To [`PartitionOp::TxStatus`] and [`PartitionOp::CommitStatus`].
    TxStatus(TxStatus),
    /// To [`PartitionOp::Query`].
    Queried(Box<Result<QueryResult, StoreError>>),
    /// To [`PartitionOp::ReadIndex`].
    ReadIndex(Index),
    /// To `Execute`, `FinishTx` and the opening of a session: the result of applying the log entry.
    Applied(CommandResult),
    /// This attempt was rejected.
    Rejected(Rejection),
    /// The receiver lost its leadership after proposing. The outcome is unknown: retry at the next leader.
    LeadershipLost,
    /// To [`PartitionOp::Backup`].
    Backup(Box<BackupOpResult>),
    /// To [`PartitionOp::Keys`].
    Keys(KeyPage),
    /// To [`PartitionOp::Find`].
    Found(Box<Result<FindPage, StoreError>>),
    /// To [`PartitionOp::TxReadUpTo`].
    TxRead {
        /// The version, as for a `Read`.
        version: Index,
        /// The value.
        value: Option<Value>,
        /// Where in the partition's log the key was read.
        point: ReadPoint,
    },
    /// To [`PartitionOp::TxReadUpTo`]: the key exists, and its value is larger than the limit.
    ValueOmitted {
        /// The version.
        version: Index,
        /// The size of the value.
        size_bytes: u64,
        /// Where in the partition's log the key was read.
        point: ReadPoint,
    },
    /// To [`PartitionOp::Point`].
    Point(ReadPoint),
    /// To a read of [`PartitionOp::History`].
    History(Box<HistoryAnswer>),
    /// To [`PartitionOp::ReadOrChecksum`] and [`PartitionOp::QueryOrChecksum`], in place of a large result.
    Checksum(ResultChecksum),
    /// To [`PartitionOp::Scan`].
    Scanned(Options<()>, Box<Result<ScanPage, StoreError>>),
    /// To [`PartitionOp::TxStatus`]: the transaction has committed, with these places.
    CommittedAt(Options<()>, Places),
}

/// Identifies the result of a read, so that a member can take it from its own replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultChecksum {
    /// The key's version, or the collection's revision.
    pub version: Index,
    /// Where in the partition's log it was read.
    pub point: ReadPoint,
    /// From `store::checksum`.
    pub checksum: u32,
}

/// A node's replica of one partition, as reported for a forced recovery.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaSummary {
    /// The partition.
    pub partition: PartitionId,
    /// The latest membership that the replica knows.
    pub members: Membership,
    /// The ballot and index of the end of its log, which rank the replicas of one membership.
    pub recency: (Ballot, Index),
    /// The number of keys in the replica.
    pub keys: u64,
}

/// The state of a key in one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaKeyState {
    /// The replica was not asked, or did not respond in time.
    NoResponse,
    /// The node has no voting replica of the key's partition.
    NotMember,
    /// The replica has no record for the key.
    Absent,
    /// The replica has a record for the key.
    Record {
        /// The version.
        version: u64,
        /// The last entry of the partition that this replica has applied.
        applied: u64,
    },
}

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Message {
    /// Asks to join the receiver's ring.
    Join {
        /// The new node's entry for the member table.
        info: MemberInfo,
        /// The replication factor that the new node requires, if any.
        replication_factor: Option<u8>,
        /// Whether the sender has a ring of its own, which it would abandon.
        has_ring: bool,
    },
    /// Retired.
    JoinAccepted(Retired),
    /// Refuses a `Join`.
    JoinDenied(JoinRefusal),
    /// Invites the process at a lost member's address, or at a join address, to join the sender's ring.
    RejoinProbe {
        /// The sender's ring.
        info: RingInfo,
        /// Its number of live members; at least 2 if the ring cannot be abandoned.
        members: u32,
    },
    /// Declines a `RejoinProbe`: the sender stays in its own ring, which this describes.
    RejoinDenied(RingInfo),
    /// Tells a member that an operator has discarded its ring in favour of another.
    Dissolve {
        /// The discarded ring.
        ring: RingId,
        /// The ring to join.
        other: RingId,
        /// The address of a member of `other`.
        at: SocketAddr,
    },
    /// Membership updates, pings and their acks.
    Gossip(Gossip),
    /// Chord maintenance and lookups.
    Chord(ChordMessage),
    /// Asks whichever process listens at an address to identify itself, for a proof of death.
    IdentityProbe {
        /// Echoed in the reply.
        nonce: u64,
    },
    /// Replies to an `IdentityProbe`. The transport carries the sender's id.
    IdentityReply {
        /// The nonce of the probe.
        nonce: u64,
    },
    /// A Multi-Paxos message between replicas of a partition.
    Log {
        /// The partition.
        partition: PartitionId,
        /// The Paxos message.
        message: PaxosMessage<Command>,
    },
    /// Asks a peer whether it still follows the sender, for all partitions at once.
    LeadershipCheck {
        /// The sender's id for this check.
        check_id: u64,
    },
    /// Replies to a `LeadershipCheck`.
    LeadershipCheckReply {
        /// The id of the check.
        check_id: u64,
        /// How often one of the sender's replicas has stopped following the receiver.
        promise_count: u64,
    },
    /// One attempt of an operation, sent by a gateway to a partition's leader.
    Attempt {
        /// The partition.
        partition: PartitionId,
        /// The gateway's id for the operation.
        operation: u64,
        /// The number of the attempt, from 1.
        attempt: u32,
        /// Whether to wait for transaction locks. If not, a write to a locked key is rejected.
        waits_for_locks: bool,
        /// The sender's promise count for this leader. With it, a member's read is also a leadership check.
        promise_count: u64,
        /// The operation to execute.
        op: PartitionOp,
    },
    /// Replies to an `Attempt`.
    AttemptReply {
        /// The gateway's id for the operation.
        operation: u64,
        /// The number of the attempt.
        attempt: u32,
        /// The result of the attempt.
        result: AttemptResult,
    },
    /// Asks for a snapshot, because the sender needs entries that the receiver has truncated.
    SnapshotRequest {
        /// The partition.
        partition: PartitionId,
    },
    /// One chunk of a partition's snapshot.
    SnapshotChunk {
        /// The partition.
        partition: PartitionId,
        /// The sender's id for this transfer.
        transfer: u64,
        /// The chunk.
        chunk: SnapshotChunk,
        /// In the last chunk only: the log state to which the complete snapshot corresponds.
        snapshot: Option<paxos::LogSnapshot>,
    },
    /// Acknowledges snapshot chunks.
    SnapshotAck {
        /// The partition.
        partition: PartitionId,
        /// The id of the transfer.
        transfer: u64,
        /// The number of chunks received so far.
        chunks: u32,
        /// The index of the snapshot, once it is complete and installed.
        installed_at: Option<Index>,
    },
    /// Tells a target member that has no replica yet who leads these partitions, so it can redirect gateways.
    LeaderHint {
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// Asks for the state of a key in the receiver's replica.
    Inspect {
        /// Echoed in the reply.
        inspection: u64,
        /// The key.
        key: Key,
    },
    /// Replies to an `Inspect`.
    InspectReply {
        /// The id of the request.
        inspection: u64,
        /// The state of the key.
        state: ReplicaKeyState,
    },
    /// Asks for the collections that the receiver leads.
    ListCollections {
        /// Echoed in the reply.
        listing: u64,
    },
    /// Retired.
    ListCollectionsReply(Retired),
    /// Asks for a summary of each of the receiver's replicas, to plan a forced recovery.
    RecoverySurvey {
        /// Echoed in the reply.
        survey: u64,
    },
    /// Replies to a `RecoverySurvey`.
    RecoverySurveyReply {
        /// The id of the survey.
        survey: u64,
        /// One summary per replica.
        summaries: Vec<ReplicaSummary>,
        /// Always set. The previous release waits for a further reply otherwise.
        is_last: bool,
    },
    /// Tells the node with the best replica of a partition without a quorum to continue as its only member.
    ForceRecovery {
        /// The partition.
        partition: PartitionId,
        /// The index of the membership that has lost its quorum.
        lost_membership: Index,
        /// The index at which the new recovery epoch starts.
        start_index: Index,
    },
    /// Retired.
    JoinAcceptedAtLevel(Retired),
    /// The sender's version, boot and feature level.
    Greeting(Box<Greeting>),
    /// Asks where the receiver's votes end, in all partitions that it shares with the sender.
    FreshnessCheck {
        /// Echoed in the reply.
        check_id: u64,
    },
    /// Replies to a `FreshnessCheck`.
    FreshnessCheckReply {
        /// The id of the check.
        check_id: u64,
        /// For each partition, the highest index that may have been decided with the sender's vote.
        votes_ends: Vec<(PartitionId, Index)>,
    },
    /// Asks for data from the receiver's replica, without a quorum.
    StaleRead {
        /// Echoed in the reply.
        read: u64,
        /// The partition.
        partition: PartitionId,
        /// The limit on the age of the data.
        age_max: Option<Duration>,
        /// What to read.
        target: Box<StaleTarget>,
    },
    /// Replies to a `StaleRead`.
    StaleReadReply {
        /// The id of the read.
        read: u64,
        /// The data, or why there is none.
        answer: StaleAnswer,
    },
    /// Moves a replica or a leader away from its computed place, or announces such moves.
    Balance(Box<BalanceMessage>),
    /// Carries messages around a broken link, through one other member.
    Relay {
        /// The node that sent the messages.
        origin: NodeRef,
        /// The node for which they are meant.
        to: NodeRef,
        /// The messages.
        messages: Vec<Message>,
    },
    /// Tells a target member that it gets no snapshots of these partitions, because they would not fit.
    NoRoom {
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// Precedes the chunks of a snapshot that must not be refused, because no other copy stays.
    LastCopy {
        /// The partition.
        partition: PartitionId,
    },
    /// Replies to a `ListCollections`.
    LocalCollections {
        /// The id of the request.
        listing: u64,
        /// The sender's part of the listing.
        local: Box<LocalCollections>,
    },
    /// Ends an incomplete snapshot transfer, from either side.
    SnapshotAbort {
        /// The partition.
        partition: PartitionId,
        /// The id of the transfer.
        transfer: u64,
    },
    /// Asks for the plain keys that have changed.
    ChangePoll(Box<ChangePoll>),
    /// Replies to a `ChangePoll`.
    ChangePollReply(Box<ChangePollReply>),
    /// Sent instead of `Scan` until the ring has `Capability::Scan`.
    Sweep(Box<SweepRequest>),
    /// Replies to a `Sweep`.
    SweepReply(Box<SweepReply>),
    /// Opens or ends a snapshot for a client.
    Cut(Box<CutMessage>),
    /// Tells a participant's leader that a slow transaction is making progress.
    TxProgress(TxId),
    /// Compares replicas.
    Verify(Box<VerifyMessage>),
    /// A `FreshnessCheck` that says which reply the sender expects.
    FreshnessDigest {
        /// Echoed in the reply.
        check_id: u64,
        /// Where the sender's own votes end in the shared partitions.
        digest: VotesDigest,
    },
    /// Replaces a `FreshnessCheckReply` that would have the expected digest.
    FreshnessMatch {
        /// The id of the check.
        check_id: u64,
    },
    /// `JoinAcceptedWithVersion` without the version. Only the previous release sends it, at feature level 6.
    JoinAcceptedWithLayout(Box<JoinGrant>, Level, Vec<(NodeId, Profile)>, Layout),
    /// Ends a transaction's reservations at a leader.
    EndTurn {
        /// The age of the transaction.
        started_us: u64,
        /// The partitions of its keys that the receiver leads.
        partitions: Vec<(PartitionId, TurnEnd)>,
    },
    /// Admits the sender of a `Join`, with the ring's feature level, the founders' profiles at bootstrap, the
    /// founding layout, and the version at which the ring has started.
    JoinAcceptedWithVersion(Box<JoinGrant>, Level, Vec<(NodeId, Profile)>, Layout, Index),
    /// Asks for the events of a history in some partitions.
    HistoryPoll(Box<HistoryPoll>),
    /// Replies to a `HistoryPoll`.
    HistoryPollReply(Box<WatchReply>),
    /// Tells a ring that was created by accident about the older ring to which it has to yield. The older
    /// ring has data, and has lost a member at the address of the newer ring's founder. It sends this to that
    /// founder, which yields, and passes the message on to its own members and to the nodes that ask to join.
    /// A message that names the receiver and its own ring says that the older ring was dissolved.
    OlderRing {
        /// No option is defined yet.
        options: Options<()>,
        /// The older ring.
        ring: RingId,
        /// A member of it.
        member: NodeRef,
        /// Its first version, which shows when it was created.
        first_version: Index,
    },
    /// Asks for the first keys of many partitions.
    Scan(Options<()>, Box<ScanRequest>),
    /// Replies to a `Scan`.
    ScanReply(Options<()>, Box<ScanReply>),
    /// Moves partitions into a shared log or out of it. The log's Paxos messages are `Log` messages with its
    /// id.
    SharedLog {
        /// No option is defined yet.
        options: Options<()>,
        /// The shared log.
        log: PartitionId,
        /// The content.
        body: Box<SharedLogMessage>,
    },
    /// A `HistoryPoll` for watches of whole transactions.
    TransactionPoll(Options<()>, Box<TransactionPoll>),
    /// Replies to a `TransactionPoll`.
    TransactionPollReply(Options<()>, Box<TransactionReply>),
}

impl From<VerifyMessage> for Message {
    fn from(message: VerifyMessage) -> Message {
        Message::Verify(Box::new(message))
    }
}

impl Message {
    /// The partition that the message is about, if it is about exactly one.
    #[inline]
    pub fn partition(&self) -> Option<PartitionId> {
        if let Message::Log { partition, .. }
        | Message::Attempt { partition, .. }
        | Message::StaleRead { partition, .. }
        | Message::SnapshotRequest { partition }
        | Message::SnapshotChunk { partition, .. }
        | Message::SnapshotAck { partition, .. }
        | Message::SnapshotAbort { partition, .. }
        | Message::LastCopy { partition }
        | Message::ForceRecovery { partition, .. } = self
        {
            return Some(*partition);
        }
        None
    }

    /// Whether the message is a request on behalf of an operation, and so carries its trace context. Replies
    /// need none, because the requester has it already.
    pub fn is_traced(&self) -> bool {
        if let Message::Log { message, .. } = self {
            return matches!(&message.body, PaxosBody::Accept { entries, .. } if !entries.is_empty());
        }
        matches!(self, Message::Attempt { .. })
    }

    /// Whether the message responds to one from its receiver, and so proves that its sender can receive.
    #[inline]
    pub fn is_answer(&self) -> bool {
        if let Message::Log { message, .. } = self {
            return matches!(
                message.body,
                PaxosBody::Accepted { .. }
                    | PaxosBody::Promise { .. }
                    | PaxosBody::PartialPromise { .. }
                    | PaxosBody::Nack { .. }
            );
        }
        matches!(
            self,
            Message::AttemptReply { .. }
                | Message::LeadershipCheckReply { .. }
                | Message::FreshnessCheckReply { .. }
                | Message::FreshnessMatch { .. }
                | Message::StaleReadReply { .. }
                | Message::SweepReply(_)
                | Message::ScanReply(..)
                | Message::SnapshotAck { .. }
        )
    }

    /// Whether the message is valid between nodes that are not in the same ring.
    #[inline]
    pub fn is_cross_ring(&self) -> bool {
        matches!(
            self,
            Message::Join { .. }
                | Message::JoinAcceptedWithLayout(..)
                | Message::JoinAcceptedWithVersion(..)
                | Message::JoinDenied(_)
                | Message::RejoinProbe { .. }
                | Message::RejoinDenied(_)
                | Message::OlderRing { .. }
                | Message::IdentityProbe { .. }
                | Message::IdentityReply { .. }
        )
    }
}
