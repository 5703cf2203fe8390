//! What an entry tells the records to do, and what came of it.
//!
//! A command carries all that could differ between replicas, and what it means never changes: a new meaning is a new
//! command.

use crate::change::{Change, Refusal};
use crate::collection::{Edit, Edited, Fault, LeaseId};
use crate::key::Key;
use crate::record::Index;
use crate::transaction::{Intent, OpId, Seen, TxId};
use crate::value::Value;
use ring::{NodeId, PartitionId};
use serde::{Deserialize, Serialize};

/// The name of an operation: a number in its gateway's table. The same number is done once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ticket {
    /// The index of the entry that opened the table.
    pub table: Index,
    /// The operation's number there, from 1.
    pub number: u64,
    /// The gateway has all answers up to here: nothing at or below it is done any more.
    pub low: u64,
}

/// A command to the records.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Opens a table for a gateway, named by the index of this entry.
    Open {
        /// The gateway's node.
        gateway: NodeId,
        /// Chosen by the gateway: one opening asked for twice opens one table.
        nonce: u64,
    },
    /// Closes a table for good: its gateway is gone, or does not need it.
    Close {
        /// The table.
        table: Index,
    },
    /// One operation, once.
    Do {
        /// Its name.
        ticket: Ticket,
        /// What to do.
        action: Action,
    },
    /// Ends a transaction here: its locks go, and what it writes is installed if it was committed.
    End {
        /// The transaction.
        tx: TxId,
        /// Whether it was committed.
        commits: bool,
    },
    /// A decision has reached every partition that had a part in it.
    Settled {
        /// The transaction.
        tx: TxId,
    },
    /// The ids of commits up to this entry are old enough to be forgotten.
    ForgetCommits {
        /// The last of them.
        up_to: Index,
    },
    /// The time of keys is over: they go, unless they are others by now.
    Expire {
        /// Each with the version that was to last so long.
        keys: Vec<(Key, Index)>,
    },
    /// The time of a lease is over.
    EndLease {
        /// The collection.
        collection: Key,
        /// The lease.
        lease: LeaseId,
        /// The entry that made it: another one of the same name stays.
        granted: Index,
    },
    /// Forgets what a collection was before a revision.
    Tidy {
        /// The collection.
        collection: Key,
        /// The first revision that stays.
        first: Index,
    },
}

/// What an operation does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Changes one key.
    Change {
        /// The key.
        key: Key,
        /// How.
        change: Change,
        /// A longer result is refused.
        value_bytes_max: u64,
    },
    /// Changes a collection.
    Edit {
        /// Its name.
        collection: Key,
        /// How.
        edit: Edit,
    },
    /// A whole transaction of this partition's keys.
    Commit {
        /// Its keys: the state seen, and what becomes of each.
        keys: Vec<(Key, Seen, Intent)>,
        /// The commit's id, if it may be asked for again.
        op: Option<OpId>,
    },
    /// Takes all of a transaction's keys in this partition, or none. It may do so again, once it knows what it will write.
    Lock {
        /// The transaction; it says where the decision will stand.
        tx: TxId,
        /// Its keys: the state seen, and what will become of each.
        keys: Vec<(Key, Seen, Intent)>,
    },
    /// Decides that a transaction is committed. The operation's ticket is the transaction's name.
    Decide {
        /// The partitions that have locks of it.
        parts: Vec<PartitionId>,
        /// The commit's id, if it may be asked for again.
        op: Option<OpId>,
    },
    /// Decides that a transaction is aborted, if nothing is decided yet. Whoever waited too long for it may do that.
    Abort {
        /// The transaction.
        tx: TxId,
    },
    /// A commit with this id was asked for again and cannot go on: it was committed before, or never will be.
    Resolve {
        /// The id.
        op: OpId,
    },
}

/// What came of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// It was done; the index of the entry that did it, or what the key's version was if there was nothing to do.
    Done {
        /// The version.
        version: Index,
        /// The new value, where the change computes one.
        value: Option<Value>,
    },
    /// It does not apply to the key's state.
    Refused {
        /// Why.
        refusal: Refusal,
        /// The key's version.
        version: Index,
        /// The key's value.
        value: Option<Value>,
    },
    /// To [`Action::Edit`].
    Edited(Box<Result<Edited, Fault>>),
    /// These keys are not as the transaction saw them.
    Conflict(Vec<Key>),
    /// A transaction holds a key. Nothing was done, and the same number may be tried again.
    Locked(TxId),
    /// The transaction was aborted; or the commit with this id never was, and never will be, done.
    Aborted,
    /// The transaction, or the commit with this id, was committed.
    Committed,
    /// The table is closed, or the gateway has the answer to this number already: nothing is done.
    Closed,
}

impl Answer {
    /// Approximate bytes of the keys and values in it.
    pub fn size_bytes(&self) -> usize {
        match self {
            Answer::Done { value, .. } | Answer::Refused { value, .. } => {
                value.as_ref().map_or(0, |v| v.as_bytes().len())
            }
            Answer::Edited(edited) => edited.as_ref().as_ref().map_or(0, Edited::size_bytes),
            Answer::Conflict(keys) => keys.iter().map(|k| k.as_bytes().len()).sum(),
            Answer::Locked(_) | Answer::Aborted | Answer::Committed | Answer::Closed => 0,
        }
    }
}

impl Command {
    /// Bytes that it takes in a log and on its way, about.
    pub fn size_bytes(&self) -> usize {
        match self {
            Command::Do { action, .. } => 48 + action.size_bytes(),
            Command::Expire { keys } => 48 + 48 * keys.len(),
            Command::Open { .. }
            | Command::Close { .. }
            | Command::End { .. }
            | Command::Settled { .. }
            | Command::ForgetCommits { .. }
            | Command::EndLease { .. }
            | Command::Tidy { .. } => 48,
        }
    }
}

impl Action {
    /// Bytes of keys and values that it carries.
    pub fn size_bytes(&self) -> usize {
        let of_keys = |keys: &[(Key, Seen, Intent)]| {
            keys.iter().map(|(k, _, i)| 32 + k.as_bytes().len() + i.size_bytes()).sum()
        };
        match self {
            Action::Change { key, change, .. } => key.as_bytes().len() + change.size_bytes(),
            Action::Edit { collection, edit } => collection.as_bytes().len() + edit.size_bytes(),
            Action::Commit { keys, .. } | Action::Lock { keys, .. } => of_keys(keys),
            Action::Decide { parts, .. } => 8 * parts.len(),
            Action::Abort { .. } | Action::Resolve { .. } => 0,
        }
    }

    /// Whether it makes no more of memory than there was, so that it is served when memory is full.
    pub fn shrinks(&self) -> bool {
        match self {
            Action::Change { change, .. } => matches!(change, Change::Delete { .. }),
            Action::Edit { edit, .. } => edit.shrinks(),
            Action::Commit { keys, .. } | Action::Lock { keys, .. } => {
                keys.iter().all(|(_, _, i)| matches!(i, Intent::Keep | Intent::Delete))
            }
            Action::Decide { .. } | Action::Abort { .. } | Action::Resolve { .. } => true,
        }
    }
}
