//! A part of a partition's replicated state for transactions: shared (read) locks, the priority of lock
//! holders, and what is needed to apply a repeated commit only once. `records::locks`, `records::commit` and
//! `records::once` change it.
//!
//! It is separate from the exclusive locks because only the commands of feature level 4 and later create it.

use super::TxId;
use super::commit_id::CommitHorizon;
use super::commit_ids::CommitIds;
use crate::key::Key;
use std::collections::{BTreeMap, BTreeSet};

/// A transaction that has taken locks with `Action::Prepare`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holder {
    /// When the transaction first started, by the logical clock of the nodes that coordinate transactions.
    /// Older transactions have priority.
    pub(crate) started_us: u64,
    /// The keys on which it has shared locks.
    pub(crate) shared: BTreeSet<Key>,
}

/// The state that the commands of feature level 4 add to locks and commit IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TxState {
    /// The transactions that hold locks in this partition.
    pub(crate) holders: BTreeMap<TxId, Holder>,
    /// The holders of each shared lock.
    pub(crate) shared: BTreeMap<Key, BTreeSet<TxId>>,
    /// The keys whose TTL has expired while they were locked. Their deletion waits until the locks are
    /// released.
    pub(crate) expired: BTreeSet<Key>,
    /// The latest time of the coordinators' clock that this partition has seen.
    pub(crate) clock_us: u64,
    /// How far this partition has forgotten old commit IDs, which clients choose so that a repeated commit is
    /// recognised.
    pub(crate) horizon: CommitHorizon,
    /// The IDs and outcomes of the commits that carry a *point*: a log position from before the commit was
    /// first sent. The point tells whether a missing ID is new, or may have been forgotten.
    pub(crate) once_ids: CommitIds,
}

impl TxState {
    /// Adds a shared lock, and returns whether it is new.
    pub(crate) fn share(&mut self, key: &Key, tx: TxId) -> bool {
        self.holders.entry(tx).or_default().shared.insert(key.clone());
        self.shared.entry(key.clone()).or_default().insert(tx)
    }
}
