//! Classifies actions: which collection one changes, whether it may start a TTL, and so on.
//!
//! A conclusion is `Conclude` or `ConcludeOnce`. `ConcludeOnce` can carry both plain keys and an edit.
//!
//! The code that enforces quotas, history limits and work bounds, or starts TTL timers, calls these accessors
//! instead of matching on actions itself. Their matches name every variant, so that a new action does not
//! compile until it is classified.

use super::Action;
use crate::admin::AdminStep;
use crate::collection::CollectionEdit;
use crate::key::Key;

impl Action {
    /// The collection that it may change in any way.
    #[inline]
    pub fn collection(&self) -> Option<&Key> {
        match self {
            Action::Edit { collection, .. }
            | Action::RaiseRevision { collection, .. }
            | Action::Administer { collection, .. } => Some(collection),
            Action::ConcludeOnce(_) => self.edit().map(|(collection, _)| collection),
            Action::Change { .. }
            | Action::Commit { .. }
            | Action::Lock { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Restore { .. }
            | Action::Prepare { .. }
            | Action::Conclude(_)
            | Action::Fence { .. }
            | Action::ConcludeJointly(_)
            | Action::FenceOnce(_) => None,
        }
    }

    /// The collection and the edit, if it is a client's write to a collection. Only such a write is subject
    /// to the collection's quota.
    #[inline]
    pub fn edit(&self) -> Option<(&Key, &CollectionEdit)> {
        match self {
            Action::Edit { collection, edit } => Some((collection, edit)),
            Action::ConcludeOnce(conclusion) => {
                conclusion.collection.as_ref().and_then(|part| Some((&part.name, part.edit.as_ref()?)))
            }
            Action::Change { .. }
            | Action::Commit { .. }
            | Action::Lock { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Restore { .. }
            | Action::RaiseRevision { .. }
            | Action::Administer { .. }
            | Action::Prepare { .. }
            | Action::Conclude(_)
            | Action::Fence { .. }
            | Action::ConcludeJointly(_)
            | Action::FenceOnce(_) => None,
        }
    }

    /// Like [`Action::edit`], but mutable. A leader runs an edit's long comparisons ahead, and notes their
    /// results in the edit.
    #[inline]
    pub fn edit_mut(&mut self) -> Option<(&Key, &mut CollectionEdit)> {
        match self {
            Action::Edit { collection, edit } => Some((collection, edit)),
            Action::ConcludeOnce(conclusion) => {
                conclusion.collection.as_mut().and_then(|part| Some((&part.name, part.edit.as_mut()?)))
            }
            Action::Change { .. }
            | Action::Commit { .. }
            | Action::Lock { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Restore { .. }
            | Action::RaiseRevision { .. }
            | Action::Administer { .. }
            | Action::Prepare { .. }
            | Action::Conclude(_)
            | Action::Fence { .. }
            | Action::ConcludeJointly(_)
            | Action::FenceOnce(_) => None,
        }
    }

    /// The collection and the step, if it is an operator's step, which may replace a whole collection or its
    /// quota.
    #[inline]
    pub fn admin_step(&self) -> Option<(&Key, &AdminStep)> {
        match self {
            Action::Administer { collection, step } => Some((collection, step)),
            Action::Change { .. }
            | Action::Edit { .. }
            | Action::Commit { .. }
            | Action::Lock { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Restore { .. }
            | Action::RaiseRevision { .. }
            | Action::Prepare { .. }
            | Action::Conclude(_)
            | Action::ConcludeOnce(_)
            | Action::Fence { .. }
            | Action::ConcludeJointly(_)
            | Action::FenceOnce(_) => None,
        }
    }

    /// Whether it is a step of a restore of the whole partition, which replaces the plain keys and the
    /// collections.
    #[inline]
    pub fn restores_partition(&self) -> bool {
        match self {
            Action::Restore { .. } => true,
            Action::Change { .. }
            | Action::Edit { .. }
            | Action::Commit { .. }
            | Action::Lock { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::RaiseRevision { .. }
            | Action::Administer { .. }
            | Action::Prepare { .. }
            | Action::Conclude(_)
            | Action::ConcludeOnce(_)
            | Action::Fence { .. }
            | Action::ConcludeJointly(_)
            | Action::FenceOnce(_) => false,
        }
    }

    /// Whether applying it may start the TTL of a key in [`Action::locks`], for which the leader then needs a
    /// timer.
    #[inline]
    pub fn may_start_ttl(&self) -> bool {
        match self {
            Action::Change { change, .. } => change.ttl_effect().may_start(),
            Action::Conclude(_) | Action::ConcludeOnce(_) => true,
            // It only takes locks. Its writes are installed later, by `Command::FinishTx`.
            Action::Prepare { .. } => false,
            // `Prepare` and `Conclude` have replaced these, so they have keys only in old logs. They could
            // not set a TTL.
            Action::Commit { .. } | Action::Lock { .. } | Action::Decide { .. } => false,
            // The leader starts all timers at the end of the restore, when the partition opens to clients.
            Action::Restore { .. } => false,
            Action::Edit { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::RaiseRevision { .. }
            | Action::Administer { .. }
            | Action::Fence { .. }
            | Action::ConcludeJointly(_)
            | Action::FenceOnce(_) => false,
        }
    }

    /// Whether it is a conclusion that may add data to plain keys, besides any edit. A full node still
    /// accepts some edits, such as deletions, and uses this to keep plain keys from getting in with them.
    pub fn adds_plain_data_to_edit(&self) -> bool {
        matches!(self, Action::ConcludeOnce(conclusion) if !conclusion.accesses.adds_no_data())
    }

    /// Whether it is an edit of the internal collection that holds the cluster's users and definitions.
    pub fn edits_ring_collection(&self) -> bool {
        self.edit().is_some_and(|(collection, _)| collection.is_ring_collection())
    }
}
