//! The state that two-phase commit keeps in a partition: locks and decisions.
//!
//! A lock carries the write intent and names the partition that records the decision, so any node that meets
//! it can finish the transaction without its coordinator. On commit, the key's version becomes the index of
//! the log entry that took the lock, which is safe because the key has no other writer until the lock is
//! released.
//!
//! For example, a transaction writes `a` in partition 1 and `b` in partition 2, and partition 1 records its
//! decision:
//!
//! 1. `Action::Prepare` locks `b`, and stores its new value as the intent.
//! 2. One log entry of partition 1, the conclusion, writes `a` and records the decision. The transaction has
//!    now committed.
//! 3. `Command::FinishTx` writes `b` and releases its lock.
//!
//! Invariants:
//! 1. A transaction is decided once, and before that none of its writes is applied and none of its locks is
//!    released.
//! 2. A commit decision is kept until every participant has applied it. An abort decision is kept as long as
//!    a commit could still arrive.
//!
//! Source: Gray and Lamport 2006, Consensus on transaction commit; `docs/design/transactions.md`.

pub mod access;
pub mod commit_id;
pub(crate) mod commit_ids;
pub mod joint;
pub mod once;
pub mod places;
pub(crate) mod state;

use crate::key::Key;
use crate::record::{Index, RecordRef};
use crate::value::Value;
use core::fmt;
use places::Participants;
use ring::PartitionId;
use serde::{Deserialize, Serialize};

/// A transaction's ID, which also locates its decision. A *session* is a node's numbered sequence of writes
/// to one partition, by which that partition recognises retries. The ID is the number of the write that will
/// carry the decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TxId {
    /// The partition that records the decision.
    pub partition: PartitionId,
    /// The coordinator's client session in that partition.
    pub session: Index,
    /// The sequence number of the deciding operation in that session.
    pub seq: u64,
}

impl fmt::Display for TxId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.partition, self.session, self.seq)
    }
}

/// Identifies a sequence of commits whose outcomes are remembered for retries; see [`CommitId`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CommitSessionId(pub u64);

/// The ID that a client gives its commit, so that it can retry it at any node. A [`TxId`], in contrast,
/// belongs to one coordinator's attempt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CommitId {
    /// The session that the commit belongs to.
    pub session: CommitSessionId,
    /// The commit's number in the session.
    pub seq: u64,
}

/// The state in which a transaction has read a key. Its commit checks that the key is still in that state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObservedState {
    /// The key did not exist. A deleted key leaves no version behind, so this holds the index of the last
    /// deletion of any key in its partition.
    Absent(u64),
    /// The key existed with this version.
    Version(u64),
    /// Any state matches. A transaction uses this for a key that it has not read before it locks.
    Any,
}

impl ObservedState {
    /// The state that a read returned. For an absent key, `version` is the partition's last deletion.
    pub fn of(version: u64, is_present: bool) -> ObservedState {
        if is_present { ObservedState::Version(version) } else { ObservedState::Absent(version) }
    }

    /// Every later version of the key is greater than this number.
    pub fn number(self) -> u64 {
        match self {
            ObservedState::Absent(n) | ObservedState::Version(n) => n,
            ObservedState::Any => 0,
        }
    }

    /// Whether a later read that returns `now` proves that the key did not change in between.
    ///
    /// A key that is absent in both reads may have been created and deleted in between. That raises the
    /// partition's deletion index, so `Absent(5)` then `Absent(9)` proves nothing, while `Absent(5)` twice
    /// does.
    pub fn still_holds(self, now: ObservedState) -> bool {
        match (self, now) {
            (ObservedState::Version(earlier), ObservedState::Version(later)) => earlier == later,
            (ObservedState::Absent(earlier), ObservedState::Absent(later)) => later <= earlier,
            _ => false,
        }
    }

    /// Whether the key's `record` is in this state now. Unlike [`ObservedState::still_holds`], this ignores
    /// whether an absent key has existed in between, which does not matter to a transaction that locks the
    /// key from now on.
    pub fn matches(self, record: Option<RecordRef<'_>>) -> bool {
        match (self, record) {
            (ObservedState::Version(seen), Some(record)) => seen == record.version,
            (ObservedState::Absent(_), None) | (ObservedState::Any, _) => true,
            (ObservedState::Absent(_), Some(_)) | (ObservedState::Version(_), None) => false,
        }
    }
}

/// What happens to a key when its transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Intent {
    /// Nothing. The key must not change until the decision.
    Keep,
    /// The key is deleted.
    Delete,
    /// The key gets this value.
    Put(Value),
    /// The key gets this value, and this TTL in milliseconds.
    PutFor(Value, u64),
    /// The key gets this value. If it has a TTL, that keeps running.
    PutKeepingTtl(Value),
}

impl Intent {
    /// A write of this value, with a TTL or without.
    pub fn put(value: Value, ttl_ms: Option<u64>) -> Intent {
        match ttl_ms {
            Some(ttl_ms) => Intent::PutFor(value, ttl_ms),
            None => Intent::Put(value),
        }
    }

    /// The value that it writes.
    pub fn value(&self) -> Option<&Value> {
        match self {
            Intent::Keep | Intent::Delete => None,
            Intent::Put(value) | Intent::PutFor(value, _) | Intent::PutKeepingTtl(value) => Some(value),
        }
    }

    /// The TTL that it sets.
    pub fn ttl_ms(&self) -> Option<u64> {
        match self {
            Intent::PutFor(_, ttl_ms) => Some(*ttl_ms),
            Intent::Keep | Intent::Delete | Intent::Put(_) | Intent::PutKeepingTtl(_) => None,
        }
    }

    /// Bytes of its value.
    pub fn value_bytes(&self) -> usize {
        self.value().map_or(0, |value| value.as_bytes().len())
    }
}

/// How a transaction was decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    /// It is committed. These are its participants.
    Committed(Participants),
    /// It is aborted.
    Aborted,
}

/// A transaction's exclusive lock on a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The transaction that holds the lock.
    pub tx: TxId,
    /// The version that it will install: the index of the entry that took the lock.
    pub version: Index,
    /// What happens to the key on commit.
    pub intent: Intent,
}

/// A key with its lock, as sent in a snapshot.
pub type KeyLock = (Key, Lock);
