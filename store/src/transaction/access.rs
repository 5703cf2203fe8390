//! What a transaction asks of one partition, and what the partition answers.
//!
//! The coordinator sends each partition the `Accesses` of the keys there, in a log entry that checks and
//! locks them, and gets `Evaluated` back. The decision partition gets its accesses in the `Conclusion`.
//!
//! Each operation of a transaction depends on one key only. A partition can therefore *evaluate* small
//! operations in the entry that locks their keys, which saves the coordinator a round of reads and a round of
//! writes. For example, an increment is sent as `Access::Update`, and the partition computes the new value
//! itself.

use super::commit_id::{CommitTicket, ReadPoint};
use super::places::Participants;
use super::{Intent, ObservedState, TxId};
use crate::change::Change;
use crate::key::Key;
use crate::record::Record;
use crate::value::Value;
use serde::{Deserialize, Serialize};

/// The most bytes of stored values that one entry evaluates and returns. It is small because every replica
/// caches the result, in case the entry is repeated.
pub const EVALUATED_BYTES_MAX: usize = 1 << 10;
/// The most bytes that a key's access, or its state in a result, encodes to without keys and values.
const KEY_OVERHEAD_BYTES: usize = 48;

/// Whether other transactions may hold a lock on the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockMode {
    /// The key is only read.
    Shared,
    /// The key may be written.
    Exclusive,
}

impl LockMode {
    /// Whether two transactions cannot hold these locks at once.
    pub fn excludes(self, other: LockMode) -> bool {
        self == LockMode::Exclusive || other == LockMode::Exclusive
    }
}

/// What a transaction does with a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// It only reads the key.
    Read,
    /// It may write the key, and says what in a later entry.
    Reserve,
    /// It writes or deletes the key as the `Intent` says, once it commits.
    Write(Intent),
    /// It writes this value, and restarts the key's TTL if it has one.
    Rewrite(Value),
    /// The partition computes the write from the key's value. `KeyAccess::wants_value` must be set too.
    Update(Change),
}

impl Access {
    /// The lock that it needs.
    pub fn mode(&self) -> LockMode {
        if matches!(self, Access::Read) { LockMode::Shared } else { LockMode::Exclusive }
    }

    /// The bytes of the values that it carries.
    #[inline]
    pub(crate) fn value_bytes(&self) -> usize {
        match self {
            Access::Read | Access::Reserve => 0,
            Access::Write(intent) => intent.value_bytes(),
            Access::Rewrite(value) => value.as_bytes().len(),
            Access::Update(change) => change.value_bytes(),
        }
    }
}

/// One key of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAccess {
    /// The key.
    pub key: Key,
    /// The state in which the transaction has read it, if it has. Any other state is a conflict.
    pub seen: ObservedState,
    /// What happens to it.
    pub access: Access,
    /// Whether the result has the key's state before the transaction.
    pub wants_value: bool,
}

impl KeyAccess {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        KEY_OVERHEAD_BYTES + self.key.as_bytes().len() + self.access.value_bytes()
    }
}

/// A transaction's keys in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Accesses {
    /// The keys, each of them once.
    pub keys: Vec<KeyAccess>,
    /// When the transaction first started, by the coordinators' logical clock. Older transactions have
    /// priority.
    pub started_us: u64,
    /// The latest time of that clock that the coordinator or the leader has seen.
    pub clock_us: u64,
    /// An update is refused if the new value would be larger than this.
    pub value_bytes_max: u64,
}

impl Accesses {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        KEY_OVERHEAD_BYTES + self.keys.iter().map(KeyAccess::wire_bytes).sum::<usize>()
    }

    /// Whether it only reads, reserves or deletes, or otherwise carries no value.
    pub(crate) fn adds_no_data(&self) -> bool {
        self.keys.iter().all(|key| key.access.value_bytes() == 0)
    }
}

/// The entry that commits a transaction, in its decision partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conclusion {
    /// The transaction's ID, or `None` if it holds no locks.
    pub tx: Option<TxId>,
    /// The partitions of its keys.
    pub participants: Participants,
    /// The commit ID, if the client may repeat the commit.
    pub ticket: Option<CommitTicket>,
    /// Its keys in this partition.
    pub accesses: Accesses,
}

/// How far a partition has evaluated a transaction's updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Evaluation {
    /// All of them apply.
    Complete,
    /// One of them does not apply, so the transaction cannot commit.
    Refused,
    /// None was evaluated and no value is returned, because the values exceed [`EVALUATED_BYTES_MAX`].
    TooLarge,
}

/// The answer to [`Accesses`] whose keys were free, and in the expected states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evaluated {
    /// The position of the entry in the partition's log. The transaction's writes get the version of this
    /// entry.
    pub point: ReadPoint,
    /// The latest time of the coordinators' clock that the partition has seen.
    pub clock_us: u64,
    /// Whether the updates apply. A `Conclusion` has committed only if this is `Complete`.
    pub evaluation: Evaluation,
    /// The states of the keys with `wants_value`, in order. A missing key has the version of the partition's
    /// last deletion.
    pub reads: Vec<Record>,
}

impl Evaluated {
    /// An upper bound of the encoded states.
    pub fn wire_bytes(&self) -> usize {
        let value_bytes = |read: &Record| read.value.as_ref().map_or(0, |value| value.as_bytes().len());
        self.reads.iter().map(|read| KEY_OVERHEAD_BYTES + value_bytes(read)).sum()
    }
}
