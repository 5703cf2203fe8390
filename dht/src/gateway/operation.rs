//! The operations that a gateway executes, their waiters and their results.

use super::LaneId;
use crate::collections::Query;
use crate::message::{Denial, Outcome};
use core::time::Duration;
use ring::PartitionId;
use store::{Action, Key, Ticket, TxId};

/// The recipient of an operation's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Asker {
    /// A client's request.
    Client(crate::api::RequestId),
    /// A transaction coordinator on this node: the id of its job, and the index of the operation in it.
    Job(u64, usize),
    /// This gateway, to open a client session.
    Lane(LaneId),
    /// Transaction recovery, for a lock in a partition that this node leads.
    Watch(PartitionId, TxId),
    /// Transaction recovery, to finish a committed transaction without a coordinator in this partition.
    Orphan(TxId, PartitionId),
    /// This node, which is short of memory, for a compaction in this partition.
    Compaction(PartitionId),
    /// This gateway, to acknowledge large responses.
    Ack,
}

/// An operation on one partition.
#[derive(Clone, Debug)]
pub(crate) enum Ask {
    Read(Key),
    /// Like `Read`, but waits for the decision of a transaction that has locked the key.
    Await(Key),
    Stand(TxId),
    /// Query a collection at its leader.
    Look(Key, Query),
    /// Get a read index from the leader, then serve the query from the local replica.
    Near(Key, Query),
    End(TxId, bool),
    Open(u64),
    /// Apply an action at most once.
    Do(Action),
    /// Like `Execute`, but fails instead of waiting for a transaction's lock.
    Try(Action),
    /// Like `Execute`, with a sequence number that was reserved earlier.
    DoAs(Ticket, Action),
}

impl Ask {
    /// Bytes of keys and values that the operation writes.
    pub(super) fn size_bytes(&self) -> usize {
        match self {
            Ask::Do(action) | Ask::Try(action) | Ask::DoAs(_, action) => action.size_bytes(),
            Ask::Read(_)
            | Ask::Await(_)
            | Ask::Stand(_)
            | Ask::Look(..)
            | Ask::Near(..)
            | Ask::End(..)
            | Ask::Open(_) => 0,
        }
    }
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum End {
    /// The partition returned a result.
    Outcome(Outcome),
    /// Not applied: no leader accepted the operation within this time.
    Unavailable(Duration),
    /// Not applied, for this reason.
    Denied(Denial),
    /// The outcome is still unknown after this time.
    Unknown(Duration),
}
