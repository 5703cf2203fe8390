//! The operations that a gateway executes, their waiters and their results.
//!
//! The gateway sends each operation ([`GatewayOp`]) to its partition's leader, and hands the
//! [`OperationResult`] to the [`Waiter`]: a client, or a component of this node.
//!
//! Several operations serve transactions (`docs/design/transactions.md`, `docs/design/commits.md`).

use super::SessionKey;
use super::sessions::Opening;
use core::time::Duration;
use messages::backup::BackupOp;
use messages::collections::Query;
use messages::commit::PointRead;
use messages::history::HistoryOp;
use messages::keys::KeyQuery;
use messages::message::{AttemptResult, Rejection};
use messages::scan::Scan;
use messages::tx::Turn;
use ring::{NodeRef, PartitionId, Time};
use store::transaction::joint::JointTicket;
use store::transaction::places::Places;
use store::{Action, CommitId, Key, SessionSeq, TxId};

/// The recipient of an operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Waiter {
    /// A client's request.
    Client(messages::api::RequestId),
    /// A client's edit of a collection that only reads, and runs as a query.
    ReadOnlyEdit(messages::api::RequestId),
    /// A client's request for the point of this partition, with its transaction's start time if it also
    /// reserves keys.
    Point(messages::api::RequestId, PartitionId, Option<u64>),
    /// A transaction coordinator on this node: the id of its *job* (its work on one request), and the
    /// operation's index in that job.
    Coordinator(u64, usize),
    /// The job with this id, which asks whether another copy of its commit's request was applied.
    Inquiry(u64),
    /// This gateway, to open a client session.
    Session(SessionKey),
    /// Transaction recovery, which resolves a key lock that has stayed too long in a partition that this node
    /// leads. The fields are that partition, the lock's transaction, and the time at which it asked.
    TxRecovery(PartitionId, TxId, Time),
    /// Transaction recovery, which releases the key locks of a committed transaction in this partition,
    /// because the coordinator is gone.
    Orphan(TxId, PartitionId),
    /// This node, which has asked this partition to discard old revisions or events, because they take too
    /// much memory.
    Compaction(PartitionId),
    /// This gateway, for an empty write that only acknowledges large cached results.
    Ack,
    /// This gateway, for an empty write that lets a partition drop the decisions before this id.
    DecisionAck(TxId),
    /// A phase of a backup or restore that this node coordinates, and the operation's partition.
    Backup(u64, PartitionId),
    /// The read with this id, which would accept a stale answer from one replica, but has also asked the
    /// leader.
    StaleRead(u64),
    /// A request that reads or changes the ring's layout.
    Layout(messages::api::RequestId),
}

/// An operation on one partition.
#[derive(Clone, Debug)]
pub(crate) enum GatewayOp {
    /// Read a plain key.
    Read(Key),
    /// Like `Read`, but it also returns the read point, and may wait for the decision about a write intent.
    TxRead {
        key: Key,
        /// Whether to wait for the decision about a write intent, instead of returning the old value while it
        /// is pending.
        waits_for_locks: bool,
        /// The leader omits a larger value.
        value_bytes_max: usize,
        /// If set, the read reserves the key.
        turn: Option<Turn>,
    },
    /// Ask whether a transaction is pending, committed or aborted.
    TxStatus(TxId),
    /// Ask whether the commit with this client-chosen id was applied.
    CommitStatus(CommitId),
    /// Read the point for a commit.
    Point(Box<PointRead>),
    /// Query a collection at its leader.
    Query(Key, Query),
    /// Query plain keys at their leader.
    Keys(Box<KeyQuery>),
    /// Scan one partition or collection, with or without a filter.
    Find(Box<Scan>),
    /// Read the partition's history of changes, or discard its oldest events.
    History(Box<HistoryOp>),
    /// Query a range. If the result is large, get its checksum from the leader, and take it from the local
    /// replica.
    FollowerRead(Key, Query),
    /// The same for a plain key with a large value.
    FollowerKeyRead(Key),
    /// Release a transaction's locks, and apply its write intents if it `commits`.
    FinishTx {
        tx: TxId,
        commits: bool,
        /// Whether the leader may delay it, to replicate it together with its next entry.
        is_deferrable: bool,
        /// For a committed transaction, its place in each participant, if those are recorded for watches.
        places: Option<Places>,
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
            | GatewayOp::FollowerKeyRead(_)
            | GatewayOp::FinishTx { .. }
            | GatewayOp::Backup(..)
            | GatewayOp::OpenSession(_) => None,
        }
    }

    /// Whether it is a read that waits for its transaction's turn.
    pub(crate) fn reserves(&self) -> bool {
        matches!(self, GatewayOp::TxRead { turn: Some(_), .. })
            || matches!(self, GatewayOp::Point(read) if read.reservation.is_some())
    }

    /// Whether it decides a commit that only its id protects from being applied twice. The client may send it
    /// again to another node, and partitions forget ids, so it must not arrive late. `ConcludeOnce` and
    /// `FenceOnce` are protected by their point.
    pub(super) fn is_commit_with_id(&self) -> bool {
        self.action().is_some_and(|action| match action {
            Action::Conclude(conclusion) => conclusion.ticket.is_some(),
            Action::ConcludeJointly(commit) => matches!(commit.ticket, Some(JointTicket::WithoutPoint(_))),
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
    pub(crate) fn wire_bytes(&self) -> usize {
        if let GatewayOp::Query(_, query) = self {
            query.wire_bytes()
        } else if let GatewayOp::Point(read) = self {
            read.wire_bytes()
        } else {
            self.action().map_or(0, Action::wire_bytes)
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
