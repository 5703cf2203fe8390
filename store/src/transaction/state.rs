//! The replicated state of transactions that exists only from feature level 4 on.
//!
//! A *feature level* is the version of the command set that a whole ring may use. `records::locks` and `records::commit` change
//! this state.

use super::TxId;
use super::commit_id::CommitHorizon;
use super::commit_ids::CommitIds;
use crate::key::Key;
use std::collections::{BTreeMap, BTreeSet};

/// A transaction that has taken locks with `Action::Prepare`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Holder {
    /// When the transaction first started, by the coordinators' logical clock. Older transactions have priority.
    pub(crate) started_us: u64,
    /// The keys on which it has shared locks.
    pub(crate) shared: BTreeSet<Key>,
}

/// The state that the commands of feature level 4 add to locks and commit IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TxState {
    pub(crate) holders: BTreeMap<TxId, Holder>,
    /// The holders of each shared lock.
    pub(crate) shared: BTreeMap<Key, BTreeSet<TxId>>,
    /// The locked keys whose TTL has expired.
    pub(crate) expired: BTreeSet<Key>,
    /// The latest time of the coordinators' clock that this partition has seen.
    pub(crate) clock_us: u64,
    pub(crate) horizon: CommitHorizon,
    /// The IDs of commits with a point.
    pub(crate) once_ids: CommitIds,
}

impl TxState {
    /// Adds a shared lock, and returns whether it is new.
    pub(crate) fn share(&mut self, key: &Key, tx: TxId) -> bool {
        self.holders.entry(tx).or_default().shared.insert(key.clone());
        self.shared.entry(key.clone()).or_default().insert(tx)
    }
}
