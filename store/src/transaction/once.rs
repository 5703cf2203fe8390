//! The logged form and the results of a commit with a point, which is applied at most once, however late a
//! copy of it arrives. Besides plain keys, which can be in any partition, it may include one collection.
//!
//! A client sends such a commit again and again until it has an answer. The decision partition records the
//! outcome under the commit's ID, but keeps IDs only for a while. If no ID after the commit's point was
//! dropped, an unknown ID is certainly new. Otherwise the commit is refused as forgotten.
//!
//! For example, a commit has the point 100. If the partition has dropped only IDs from entries before 100, it
//! can still apply the commit. Once it has dropped an ID from entry 120, that may have been this commit's, so
//! it refuses.
//!
//! The conclusion either applies the commit or denies it, and a denial is final too.
//!
//! Source: `docs/design/commits.md`.

use super::access::{Accesses, Evaluated};
use super::commit_id::ReadPoint;
use super::places::Participants;
use super::{CommitId, TxId};
use crate::collection::{CollectionEdit, EditResult, LeaseId, RangeGuard, StoreError};
use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// The most IDs of such commits that a partition keeps. They take about 24 MiB. Each further ID displaces the
/// oldest, which is safe, but shortens the time in which a client can learn an outcome.
pub const ONCE_IDS_MAX: usize = if cfg!(test) { 64 } else { 1 << 18 };
/// The most changed keys that a denial names.
pub const CHANGED_KEYS_MAX: usize = 16;
/// The most bytes that a guard or a read encodes to, without its key.
const ITEM_OVERHEAD_BYTES: usize = 24;

/// What all copies of one commit's request have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnceTicket {
    /// The commit ID.
    pub id: CommitId,
    /// A position that the decision partition's log had reached before the first sending.
    pub point: ReadPoint,
}

/// The entry that applies a transaction or *denies* it, in its decision partition. A denied commit is never
/// applied later.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnceConclusion {
    /// The commit's ID and point.
    pub ticket: OnceTicket,
    /// The ID under which the transaction holds locks, or `None` if it has taken none.
    pub tx: Option<TxId>,
    /// The partitions of its plain keys, and this one.
    pub participants: Participants,
    /// Its plain keys in this partition. There may be none.
    pub accesses: Accesses,
    /// Its part in a collection of this partition.
    pub collection: Option<CollectionPart>,
}

/// What a transaction requires of a collection, and what it changes there.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectionPart {
    /// The collection's name.
    pub name: Key,
    /// The locks, leases and unchanged ranges on which the commit depends.
    pub guards: Vec<Guard>,
    /// The keys that were read, each with the revision that had last modified it. That of a missing key is 0.
    pub reads: Vec<(Key, Index)>,
    /// The change to the collection: an etcd-style `Txn` of comparisons and two branches. Its failure branch
    /// only reads.
    pub edit: Option<CollectionEdit>,
}

impl CollectionPart {
    /// An upper bound of its encoded size.
    pub fn wire_bytes(&self) -> usize {
        let guards = self.guards.iter().map(Guard::wire_bytes);
        let reads = self.reads.iter().map(|(key, _)| ITEM_OVERHEAD_BYTES + key.as_bytes().len());
        ITEM_OVERHEAD_BYTES
            + self.name.as_bytes().len()
            + guards.chain(reads).sum::<usize>()
            + self.edit.as_ref().map_or(0, CollectionEdit::wire_bytes)
    }

    /// The ranges that the transaction has read.
    pub fn ranges(&self) -> impl Iterator<Item = &RangeGuard> {
        self.guards
            .iter()
            .filter_map(|guard| if let Guard::Range(read) = guard { Some(&**read) } else { None })
    }

    /// Whether it may change a key.
    pub fn may_write(&self) -> bool {
        let Some(edit) = &self.edit else { return false };
        // Any edit other than a transaction changes something.
        edit.txn().is_none_or(|txn| !txn.is_read_only())
    }
}

/// A condition in the collection that must still hold when a transaction commits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guard {
    /// A client's distributed lock, which is held for as long as its holder's key exists.
    Lock {
        /// The holder's key.
        key: Key,
        /// The revision that created the key.
        token: Index,
    },
    /// A lease, which must not have ended.
    Lease(LeaseId),
    /// A range that the transaction has read. If it has changed, the denial is [`CollectionDenial::Changed`]
    /// with its first bound.
    Range(Box<RangeGuard>),
}

impl Guard {
    fn wire_bytes(&self) -> usize {
        match self {
            Guard::Lock { key, .. } => ITEM_OVERHEAD_BYTES + key.as_bytes().len(),
            Guard::Lease(_) => ITEM_OVERHEAD_BYTES,
            Guard::Range(read) => 2 * ITEM_OVERHEAD_BYTES + read.span.wire_bytes(),
        }
    }
}

/// Why a collection has kept a transaction from committing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CollectionDenial {
    /// This guard no longer holds.
    GuardLost(Guard),
    /// Keys have changed since they were read. These are the first of them.
    Changed(Vec<Key>),
    /// A comparison of the edit does not hold. The result has the reads of its failure branch.
    ConditionFailed(EditResult),
    /// The edit cannot be applied.
    Refused(StoreError),
}

/// The result of a conclusion with a collection, if its plain keys were in the expected states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Concluded {
    /// What the partition has computed for the plain keys.
    pub evaluated: Evaluated,
    /// The result of the edit, with which the transaction has committed, or the denial.
    pub collection: Result<EditResult, CollectionDenial>,
}

impl Concluded {
    /// The result of the edit, whichever branch has run.
    pub fn edited(&self) -> Option<&EditResult> {
        match &self.collection {
            Ok(edited) | Err(CollectionDenial::ConditionFailed(edited)) => Some(edited),
            Err(
                CollectionDenial::GuardLost(_) | CollectionDenial::Changed(_) | CollectionDenial::Refused(_),
            ) => None,
        }
    }

    /// An upper bound of the encoded keys and values in it.
    pub fn wire_bytes(&self) -> usize {
        // The keys that a denial names. Each changed key also takes up to 4 bytes for its length.
        let named_bytes = match &self.collection {
            Err(CollectionDenial::GuardLost(guard)) => guard.wire_bytes(),
            Err(CollectionDenial::Changed(keys)) => keys.iter().map(|key| 4 + key.as_bytes().len()).sum(),
            Ok(_) | Err(CollectionDenial::ConditionFailed(_) | CollectionDenial::Refused(_)) => 0,
        };
        self.evaluated.wire_bytes() + named_bytes + self.edited().map_or(0, EditResult::wire_bytes)
    }

    /// The same outcome, without the results of the edit and the changed keys. It replaces a result that is
    /// too large to cache.
    pub(crate) fn truncated(&self) -> Concluded {
        let without_results = |edited: &EditResult| EditResult { revision: edited.revision, txn: None };
        let collection = match &self.collection {
            Ok(edited) => Ok(without_results(edited)),
            Err(CollectionDenial::ConditionFailed(edited)) => {
                Err(CollectionDenial::ConditionFailed(without_results(edited)))
            }
            Err(CollectionDenial::Changed(_)) => Err(CollectionDenial::Changed(Vec::new())),
            Err(small @ (CollectionDenial::GuardLost(_) | CollectionDenial::Refused(_))) => {
                Err(small.clone())
            }
        };
        Concluded { evaluated: self.evaluated.clone(), collection }
    }
}
