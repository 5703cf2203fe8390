//! What a gateway is asked, by whom, and how that can end.

use super::LaneId;
use crate::collections::Query;
use crate::message::{Denial, Outcome};
use core::time::Duration;
use ring::PartitionId;
use store::{Action, Key, Ticket, TxId};

/// Who gets the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Asker {
    /// A client's request for one key.
    Client(crate::api::RequestId),
    /// A part of a job of this node's transactions.
    Job(u64, usize),
    /// This gateway, for a table.
    Lane(LaneId),
    /// A partition here in which a transaction's lock was met.
    Watch(PartitionId, TxId),
    /// A committed transaction without a coordinator, which is ended in this partition.
    Orphan(TxId, PartitionId),
    /// This node, which is short of memory, for a compaction in this partition.
    Compaction(PartitionId),
    /// This gateway, to acknowledge large responses.
    Ack,
}

/// What is asked of a partition.
#[derive(Clone, Debug)]
pub(crate) enum Ask {
    Read(Key),
    /// Read what a transaction leaves that holds the key.
    Await(Key),
    Stand(TxId),
    /// Show something of a collection.
    Look(Key, Query),
    /// The same, out of this node's own replica.
    Near(Key, Query),
    End(TxId, bool),
    Open(u64),
    /// Once.
    Do(Action),
    /// Once, and not behind the lock of a transaction.
    Try(Action),
    /// Once, under a name that was drawn before.
    DoAs(Ticket, Action),
}

impl Ask {
    /// Bytes of keys and values that it carries.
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
    /// It was answered.
    Outcome(Outcome),
    /// It was not done: no leader took it for so long.
    Unavailable(Duration),
    /// It was not done, for this reason.
    Denied(Denial),
    /// Nobody knows.
    Unknown(Duration),
}
