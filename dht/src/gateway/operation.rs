//! The operations that a gateway executes, their waiters and their results.
//!
//! A gateway is the node that received a request, and sends each operation to its partition's leader. Several operations serve
//! transactions (`docs/design/transactions.md`, `docs/design/commits.md`). A *write intent* is the write that a locked key gets
//! if its transaction commits. A *point* is a position in a log from before a commit was first sent, by which the commit is
//! applied at most once. After a conflict, a transaction *reserves* its keys, and waits for its *turn* at them.

use super::SessionKey;
use super::sessions::Opening;
use core::time::Duration;
use messages::backup::BackupOp;
use messages::collections::Query;
use messages::commit::PointRead;
use messages::find::FindQuery;
use messages::history::HistoryOp;
use messages::keys::KeyQuery;
use messages::message::{AttemptResult, Rejection};
use messages::tx::Turn;
use ring::{NodeRef, PartitionId, Time};
use store::{Action, CommitId, Key, SessionSeq, TxId};

/// The recipient of an operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Waiter {
    /// A client's request.
    Client(messages::api::RequestId),
    /// A client's edit of a collection that only reads, and runs as a query.
    ReadOnlyEdit(messages::api::RequestId),
    /// A client's request for the point of this partition, with the age of the reservation that it makes.
    Point(messages::api::RequestId, PartitionId, Option<u64>),
    /// A transaction coordinator on this node: the id of its job, and the index of the operation in it.
    Coordinator(u64, usize),
    /// The job with this id, which asks whether another copy of its commit's request was applied.
    Inquiry(u64),
    /// This gateway, to open a client session.
    Session(SessionKey),
    /// Transaction recovery, for a lock in a partition that this node leads, and the time at which it asked.
    TxRecovery(PartitionId, TxId, Time),
    /// Transaction recovery, to finish a committed transaction without a coordinator in this partition.
    Orphan(TxId, PartitionId),
    /// This node, which holds too much history, for a compaction or a trim in this partition.
    Compaction(PartitionId),
    /// This gateway, to acknowledge large responses.
    Ack,
    /// This gateway, to acknowledge the decisions before this id.
    DecisionAck(TxId),
    /// A phase of a backup or restore that this node coordinates, and the operation's partition.
    Backup(u64, PartitionId),
    /// The stale read with this id, which also accepts a current answer.
    StaleRead(u64),
    /// A request that reads or changes the layout.
    Layout(messages::api::RequestId),
}

/// An operation on one partition.
#[derive(Clone, Debug)]
pub(crate) enum GatewayOp {
    Read(Key),
    /// Like `Read`, with a read point: the place in the partition's log at which the key was read. It may wait for the decision
    /// about a write intent.
    TxRead {
        key: Key,
        waits_for_locks: bool,
        /// The leader omits a larger value.
        value_bytes_max: usize,
        /// If set, the read reserves the key.
        turn: Option<Turn>,
    },
    TxStatus(TxId),
    CommitStatus(CommitId),
    /// Read the point for a commit.
    Point(Box<PointRead>),
    /// Query a collection at its leader.
    Query(Key, Query),
    /// Query plain keys at their leader.
    Keys(Box<KeyQuery>),
    Find(Box<FindQuery>),
    History(Box<HistoryOp>),
    /// Get a read index from the leader, then serve the query from the local replica.
    FollowerRead(Key, Query),
    /// Release a transaction's locks, and apply its write intents if it `commits`.
    FinishTx {
        tx: TxId,
        commits: bool,
        /// Whether the leader may keep it back for its next entry.
        is_deferrable: bool,
    },
    OpenSession(Opening),
    /// Apply an action at most once.
    Execute(Action),
    /// Like `Execute`, with a sequence number that was reserved earlier.
    ExecuteWithSeq(SessionSeq, Action),
    /// A step of a backup, at the given node or else at the leader.
    Backup(Option<NodeRef>, Box<BackupOp>),
}

impl GatewayOp {
    /// The action that it applies, if any.
    pub(super) fn action(&self) -> Option<&Action> {
        match self {
            GatewayOp::Execute(action) | GatewayOp::ExecuteWithSeq(_, action) => Some(action),
            GatewayOp::Read(_)
            | GatewayOp::TxRead { .. }
            | GatewayOp::TxStatus(_)
            | GatewayOp::CommitStatus(_)
            | GatewayOp::Point(_)
            | GatewayOp::Query(..)
            | GatewayOp::Keys(_)
            | GatewayOp::Find(_)
            | GatewayOp::History(_)
            | GatewayOp::FollowerRead(..)
            | GatewayOp::FinishTx { .. }
            | GatewayOp::Backup(..)
            | GatewayOp::OpenSession(_) => None,
        }
    }

    /// Whether it is a read that waits for its transaction's turn.
    pub(super) fn reserves(&self) -> bool {
        matches!(self, GatewayOp::TxRead { turn: Some(_), .. })
            || matches!(self, GatewayOp::Point(read) if read.reservation.is_some())
    }

    /// Whether it decides a commit that its client may send again to another node, and that is applied at most once only if it
    /// does not arrive too late. The `Once` actions rely on their point instead.
    pub(super) fn is_commit_with_id(&self) -> bool {
        self.action().is_some_and(|action| match action {
            Action::Conclude(conclusion) => conclusion.ticket.is_some(),
            Action::Commit { op, .. } | Action::Decide { op, .. } => op.is_some(),
            Action::Change { .. }
            | Action::ConcludeOnce(_)
            | Action::FenceOnce(_)
            | Action::Edit { .. }
            | Action::Lock { .. }
            | Action::Prepare { .. }
            | Action::Fence { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Restore { .. }
            | Action::Administer { .. }
            | Action::RaiseRevision { .. } => false,
        })
    }

    /// Bytes of keys and values that the operation carries.
    pub(crate) fn size_bytes(&self) -> usize {
        if let GatewayOp::Query(_, query) = self {
            query.size_bytes()
        } else if let GatewayOp::Point(read) = self {
            read.size_bytes()
        } else {
            self.action().map_or(0, Action::size_bytes)
        }
    }
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum OperationResult {
    /// The partition returned a result.
    Answered(AttemptResult),
    /// Not applied: no leader accepted the operation within this time.
    Unavailable(Duration),
    /// Not applied, for this reason.
    Rejected(Rejection),
    /// The outcome is still unknown after this time.
    Unknown(Duration),
}

impl OperationResult {
    /// How long the gateway has waited in vain.
    pub(crate) fn waited(&self) -> Duration {
        match self {
            OperationResult::Unavailable(waited) | OperationResult::Unknown(waited) => *waited,
            OperationResult::Answered(_) | OperationResult::Rejected(_) => Duration::ZERO,
        }
    }
}
