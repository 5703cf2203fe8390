//! Accessors that tell which keys an `Action` locks, and for which transaction.
//!
//! Transactions lock plain keys in a two-phase commit (`crate::transaction`). `Prepare` locks a partition's
//! keys, and a conclusion, `Conclude` or `ConcludeOnce`, commits. Both kinds list their keys as `Accesses`,
//! with a shared lock for a key that is only read. `Lock` and `Commit` are older actions, whose locks are all
//! exclusive. `Change` writes one key outside any transaction.

use super::Action;
use crate::key::Key;
use crate::transaction::access::{Access, Accesses, KeyAccess, LockMode};
use crate::transaction::{Intent, ObservedState, TxId};

impl Action {
    /// The keys of an [`Action::Prepare`] or of a conclusion.
    pub fn accesses(&self) -> Option<&Accesses> {
        if let Action::Conclude(conclusion) = self {
            Some(&conclusion.accesses)
        } else if let Action::ConcludeOnce(conclusion) = self {
            Some(&conclusion.accesses)
        } else if let Action::Prepare { accesses, .. } = self {
            Some(accesses)
        } else {
            None
        }
    }

    /// Whether it asks for the value of a plain key that it does not update.
    pub(super) fn reads_values(&self) -> bool {
        let is_read = |key: &KeyAccess| key.wants_value && !matches!(key.access, Access::Update(_));
        self.accesses().is_some_and(|accesses| accesses.keys.iter().any(is_read))
    }

    /// Raises its [`Accesses::clock_us`], if it has one. That is a time of the logical clock which orders
    /// transactions by age.
    pub fn raise_clock(&mut self, clock_us: u64) {
        if let Action::Conclude(conclusion) = self {
            conclusion.accesses.clock_us = conclusion.accesses.clock_us.max(clock_us);
        } else if let Action::ConcludeOnce(conclusion) = self {
            conclusion.accesses.clock_us = conclusion.accesses.clock_us.max(clock_us);
        } else if let Action::Prepare { accesses, .. } = self {
            accesses.clock_us = accesses.clock_us.max(clock_us);
        }
    }

    /// The keys that it touches, each with the mode of lock that it needs. Most actions need these locks only
    /// in the moment in which they are applied (see `keeps_locks`).
    pub fn locks(&self) -> impl Iterator<Item = (&Key, LockMode)> {
        // An action has at most one of these three. Chaining them gives one type of iterator without an
        // allocation.
        let mut single = None;
        let mut legacy: &[(Key, ObservedState, Intent)] = &[];
        let mut accessed: &[KeyAccess] = &[];
        match self {
            Action::Change { key, .. } => single = Some(key),
            Action::Commit { keys, .. } | Action::Lock { keys, .. } => legacy = keys,
            Action::Prepare { accesses, .. } => accessed = &accesses.keys,
            Action::Conclude(conclusion) => accessed = &conclusion.accesses.keys,
            Action::ConcludeOnce(conclusion) => accessed = &conclusion.accesses.keys,
            Action::Edit { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Fence { .. }
            | Action::FenceOnce(_)
            | Action::ConcludeJointly(_)
            | Action::Restore { .. }
            | Action::Administer { .. }
            | Action::RaiseRevision { .. } => {}
        }
        let exclusive = single.into_iter().chain(legacy.iter().map(|(key, _, _)| key));
        exclusive
            .map(|key| (key, LockMode::Exclusive))
            .chain(accessed.iter().map(|accessed| (&accessed.key, accessed.access.mode())))
    }

    /// Whether those locks stay until its transaction finishes.
    pub fn keeps_locks(&self) -> bool {
        matches!(self, Action::Lock { .. } | Action::Prepare { .. })
    }

    /// The transaction that it belongs to, whose own earlier locks therefore do not block it.
    pub fn lock_holder(&self) -> Option<TxId> {
        if let Action::Conclude(conclusion) = self {
            conclusion.tx
        } else if let Action::ConcludeOnce(conclusion) = self {
            conclusion.tx
        } else if let Action::Lock { tx, .. } | Action::Prepare { tx, .. } = self {
            Some(*tx)
        } else {
            None
        }
    }
}
