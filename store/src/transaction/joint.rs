//! The request for a joint entry, the parts of that entry, and its result.
//!
//! A coordinator sends a [`JointCommit`] to the leader of a shared log. The leader computes its effects
//! (`records::joint`), and logs them as one [`JointPart`] for each partition that changes.
//!
//! Invariant: a part can be applied from its own partition's state alone, because each partition is replayed
//! from its own checkpoint.
//!
//! Source: `docs/design/transactions.md`, "Joint entries".

use super::access::{Accesses, Evaluated, Evaluation};
use super::commit_id::CommitTicket;
use super::once::OnceTicket;
use super::places::Places;
use super::{CommitId, Intent, TxId};
use crate::key::Key;
use crate::record::Index;
use ring::PartitionId;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The most bytes of stored values that a joint commit evaluates and returns. Every replica caches them with
/// the result.
pub const JOINT_READ_BYTES_MAX: usize = 4 << 10;
/// A larger commit takes two phases, so that it does not delay the other partitions of a shared log.
pub const JOINT_BYTES_MAX: usize = 32 << 10;
/// An upper bound of an encoded partition ID, version or length.
const NUMBER_BYTES: usize = 10;
/// An upper bound of the fixed fields of an encoded ticket or verdict.
const FIELDS_BYTES: usize = 80;

/// How the decision partition recognises the sendings of one commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JointTicket {
    /// As in `Action::ConcludeOnce`.
    WithPoint(OnceTicket),
    /// As in `Action::Conclude`.
    WithoutPoint(CommitTicket),
}

impl JointTicket {
    /// The commit ID.
    pub fn id(&self) -> CommitId {
        match self {
            JointTicket::WithPoint(ticket) => ticket.id,
            JointTicket::WithoutPoint(ticket) => ticket.id,
        }
    }
}

/// A whole transaction. Without participants, it only records that the leader has declined the commit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JointCommit {
    /// `None` if the commit has no ID.
    pub ticket: Option<JointTicket>,
    /// Each partition with its keys, both in ascending order. The decision partition is among them even if it
    /// has no key.
    pub participants: Vec<(PartitionId, Accesses)>,
}

impl JointCommit {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        let participants = self.participants.iter().map(|(_, accesses)| NUMBER_BYTES + accesses.wire_bytes());
        FIELDS_BYTES + participants.sum::<usize>()
    }

    /// The partitions of its participants.
    pub fn partitions(&self) -> impl Iterator<Item = PartitionId> + Clone {
        self.participants.iter().map(|(id, _)| *id)
    }

    pub(crate) fn adds_no_data(&self) -> bool {
        self.participants.iter().all(|(_, accesses)| accesses.adds_no_data())
    }
}

/// The result of a joint commit whose keys were in the expected states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JointResult {
    /// As for a conclusion in the decision partition, but with the reads of all participants, in their order.
    pub evaluated: Evaluated,
    /// The version that the written keys get in each participant.
    pub versions: Vec<Index>,
}

impl JointResult {
    /// An upper bound of the encoded reads and versions.
    pub fn wire_bytes(&self) -> usize {
        self.evaluated.wire_bytes() + NUMBER_BYTES * self.versions.len()
    }
}

/// What the leader has found out about a joint commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum JointOutcome {
    /// Its keys were in the expected states. It has committed if its evaluation is complete, which means that
    /// all its updates, such as additions, could be computed.
    Evaluated(Arc<JointResult>),
    /// These keys have changed since they were read.
    Conflict(Vec<Key>),
}

impl JointOutcome {
    /// Whether the entry applies the transaction.
    pub fn is_committed(&self) -> bool {
        matches!(self, JointOutcome::Evaluated(result) if result.evaluated.evaluation == Evaluation::Complete)
    }
}

/// A commit ID, and the table in which it belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordedId {
    /// That of a commit with a point, whose denial is recorded too.
    WithPoint(CommitId),
    /// That of any other commit, which is recorded only if it is applied.
    WithoutPoint(CommitId),
}

/// What the decision partition records of a joint commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JointVerdict {
    /// As in `SessionSeq`. The transaction's ID has the session and the sequence number.
    pub acked_up_to: u64,
    /// The ID to record, if any.
    pub id: Option<RecordedId>,
    /// The result, which the session caches.
    pub outcome: JointOutcome,
}

/// The effects of a joint commit in one partition. Applying them checks nothing, and cannot be refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JointPart {
    /// The transaction's name in histories, which is the same in all its parts.
    pub tx: TxId,
    /// The keys that change, in ascending order.
    pub writes: Vec<(Key, Intent)>,
    /// Only the decision partition's part has one.
    pub verdict: Option<JointVerdict>,
    /// The transaction's places, if one of the written keys has a history.
    pub places: Option<Places>,
}

impl JointPart {
    /// The keys that it gives a new TTL.
    pub fn keys_with_ttls(&self) -> impl Iterator<Item = &Key> {
        self.writes.iter().filter(|(_, intent)| intent.ttl_ms().is_some()).map(|(key, _)| key)
    }

    /// Whether it writes a value.
    pub fn adds_data(&self) -> bool {
        self.writes.iter().any(|(_, intent)| intent.value().is_some())
    }

    /// An upper bound of its encoded writes, verdict and places.
    pub fn wire_bytes(&self) -> usize {
        let of_key = |key: &Key| NUMBER_BYTES + key.as_bytes().len();
        let writes =
            self.writes.iter().map(|(key, intent)| of_key(key) + 2 * NUMBER_BYTES + intent.value_bytes());
        let of_verdict = self.verdict.as_ref().map_or(0, |verdict| match &verdict.outcome {
            JointOutcome::Evaluated(result) => FIELDS_BYTES + result.wire_bytes(),
            JointOutcome::Conflict(keys) => FIELDS_BYTES + keys.iter().map(of_key).sum::<usize>(),
        });
        writes.sum::<usize>() + of_verdict + self.places.as_ref().map_or(0, Places::wire_bytes)
    }
}
