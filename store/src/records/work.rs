//! Estimates the CPU cost of applying a log command, which may be far above its size: a patch of a few bytes
//! can rewrite a large document. A node uses the estimate to delay or refuse expensive commands, so that they
//! do not stall its other partitions.
//!
//! Work is counted in bytes, each of which takes at most about 4 ns. A key that is visited counts as a fixed
//! number of bytes. An estimate takes far less time than the command, and is 0 for one that costs no more
//! than its own size.
//!
//! `collection::work` estimates the parts of an edit of a collection.

use super::Records;
use crate::admin::AdminStep;
use crate::change::{Change, Condition};
use crate::collection::CollectionEdit;
use crate::collections::staged_name;
use crate::command::{Action, Command};
use crate::key::Key;
use crate::patch::{Patch, WORK_BYTES_MAX};
use crate::restore::RestoreStep;
use crate::transaction::once::CollectionPart;
use crate::value::ValueRef;

/// Less work than this is part of what any entry costs.
const NEGLIGIBLE_BYTES: usize = 256;
/// The work of stepping over an entry of a map.
const VISIT_BYTES: usize = 8;
/// The work of finding and removing a plain key or a commit ID.
const REMOVAL_BYTES: usize = 128;
/// Passes over a document to validate and compare it after a patch.
const VALIDATION_PASSES: usize = 2;

impl Records {
    /// About how many bytes applying `command` to this state processes, beyond the command itself.
    pub fn work_bytes(&self, command: &Command) -> usize {
        let bytes = match command {
            Command::Execute { action: Action::Change { change, .. }, .. } if ignores_value(change) => 0,
            Command::Execute { action, .. } => {
                // This estimate is for the state as it is, with no earlier entry left to apply.
                let pending_bytes = 0;
                self.action_work_bytes(action, pending_bytes)
            }
            Command::Expire { keys } => REMOVAL_BYTES * keys.len(),
            Command::ExpireLease { collection, lease, .. } => {
                self.collections.get(collection).revoke_work_bytes(*lease)
            }
            Command::Compact { collection, first } => {
                self.collections.get(collection).purge_work_bytes(*first)
            }
            // A restore loads into a hidden collection with the `staged_name`. This discards that collection.
            Command::ExpireRestore { collection, .. } => self.removal_work_bytes(&staged_name(collection)),
            Command::FinishTx { .. } | Command::FinishPlaced { .. } => VISIT_BYTES * self.locks.len(),
            Command::ForgetCommits { up_to } => REMOVAL_BYTES * self.count_commits_up_to(*up_to),
            Command::CloseSession { .. } => VISIT_BYTES * self.decisions.len(),
            Command::OpenSession { .. }
            | Command::OpenNamedSession { .. }
            | Command::Abort { .. }
            | Command::ForgetDecision { .. }
            | Command::OverridePlacement { .. }
            | Command::KeepFirstRevision
            | Command::RaiseVersions { .. }
            | Command::History(_)
            | Command::Joint(_)
            | Command::CheckpointKeyAges { .. }
            | Command::CheckpointLeases { .. } => 0,
        };
        significant(bytes)
    }

    /// Like [`Records::work_bytes`] for an action, which is a client's command. `pending_bytes` is the most
    /// that earlier entries, which are not applied yet, may write. The values that the action processes may
    /// have grown by that much.
    pub fn action_work_bytes(&self, action: &Action, pending_bytes: usize) -> usize {
        significant(match action {
            Action::Change { change, .. } if ignores_value(change) => 0,
            Action::Change { key, change, .. } => {
                let current = self.records.get(key).and_then(|record| record.value);
                // A refusal carries the current value, which the leader copies into its reply.
                let refusal_bytes = current.map_or(0, |value| value.as_bytes().len());
                change.work_bytes(current, pending_bytes).max(refusal_bytes)
            }
            Action::Edit { collection, edit } => self.edit_work_bytes(collection, edit, pending_bytes),
            // The commit of a transaction. Only its part in a collection is counted.
            Action::ConcludeOnce(conclusion) => {
                conclusion.collection.as_ref().map_or(0, |part| self.part_work_bytes(part, pending_bytes))
            }
            // This compacts the collection's whole history.
            Action::RaiseRevision { collection, .. } => {
                self.collections.get(collection).purge_work_bytes(u64::MAX)
            }
            Action::Restore { step: RestoreStep::Load(_), .. }
            | Action::Administer {
                step: AdminStep::Load { .. } | AdminStep::SetQuota { .. } | AdminStep::SetKeyQuota { .. },
                ..
            } => 0,
            // An operator's other steps may discard the collection, its hidden copy, or both.
            Action::Administer { collection, .. } => {
                self.removal_work_bytes(collection) + self.removal_work_bytes(&staged_name(collection))
            }
            // A *standby* partition refuses clients, and only applies the changes that these steps bring.
            Action::Restore { step: RestoreStep::Standby(step), .. } => {
                REMOVAL_BYTES * self.standby_work_keys(step)
            }
            // Any other step of a restore may visit every key, to discard it or to start its TTL timer.
            Action::Restore { .. } => REMOVAL_BYTES * self.len(),
            Action::Commit { .. }
            | Action::Lock { .. }
            | Action::Decide { .. }
            | Action::Abort { .. }
            | Action::Resolve { .. }
            | Action::Prepare { .. }
            | Action::Conclude(_)
            | Action::Fence { .. }
            | Action::ConcludeJointly(_)
            | Action::FenceOnce(_) => 0,
        })
    }

    /// The work of the part of a transaction's commit that concerns a collection: checking the ranges that it
    /// has read, and its edit.
    fn part_work_bytes(&self, part: &CollectionPart, pending_bytes: usize) -> usize {
        let of_ranges = part.ranges().map(|read| self.collections.get(&part.name).guard_work_bytes(read));
        let of_edit =
            part.edit.as_ref().map_or(0, |edit| self.edit_work_bytes(&part.name, edit, pending_bytes));
        of_ranges.fold(of_edit, usize::saturating_add)
    }

    fn edit_work_bytes(&self, name: &Key, edit: &CollectionEdit, pending_bytes: usize) -> usize {
        let of_txn = |txn: &crate::collection::Txn| {
            if txn.is_cheap() { 0 } else { self.collections.get(name).txn_work_bytes(txn, pending_bytes) }
        };
        match edit {
            CollectionEdit::Txn(txn) | CollectionEdit::LiveTxn(txn) | CollectionEdit::JointTxn(txn) => {
                of_txn(txn)
            }
            CollectionEdit::GrantingTxn(granting) => of_txn(&granting.txn),
            CollectionEdit::Revoke { lease } => self.collections.get(name).revoke_work_bytes(*lease),
            CollectionEdit::Compact { revision } => self.collections.get(name).purge_work_bytes(*revision),
            CollectionEdit::Grant { .. } | CollectionEdit::GrantForKeys { .. } => 0,
        }
    }

    /// The work of removing a whole collection, with all versions of its keys.
    fn removal_work_bytes(&self, collection: &Key) -> usize {
        REMOVAL_BYTES * self.collections.get(collection).version_count()
    }

    /// The present size of the values that an action updates in a collection. This estimates memory, not
    /// work: each of those values stays in the history, beside its new version.
    pub fn updated_bytes(&self, action: &Action) -> usize {
        let Some((collection, edit)) = action.edit() else { return 0 };
        let stored =
            |key| self.collections.get(collection).value(key).map_or(0, |value| value.as_bytes().len());
        edit.updates().iter().map(|update| stored(&update.key)).sum()
    }
}

impl Change {
    /// The work of changing the value `current`, if the entries before the change may write up to
    /// `pending_bytes`.
    pub(crate) fn work_bytes(&self, current: Option<ValueRef<'_>>, pending_bytes: usize) -> usize {
        let stored_bytes = || current.map_or(0, |v| v.as_bytes().len());
        let input_bytes_max =
            || stored_bytes().saturating_add(pending_bytes).saturating_add(self.value_bytes());
        match self {
            Change::Put { .. }
            | Change::PutFor { .. }
            | Change::Delete { .. }
            | Change::TestAndSet { .. } => 0,
            // The value does not change, but the secondary indexes read it again.
            Change::SetTtl { .. } => stored_bytes(),
            Change::KeepingTtl(change) => change.to_change().work_bytes(current, pending_bytes),
            // A sum is short unless a put has stored a long integer, so pending writes are left out.
            Change::AddOnNumber { .. } | Change::AddOnNumberFor { .. } | Change::Increment { .. } => {
                2 * stored_bytes()
            }
            Change::AddDelOnList { remove, .. } => {
                // An encoded item has at least two bytes.
                let removed_items_max = remove.as_bytes().len() / 2;
                // Each item of the list takes a logarithmic search among the items to remove. `+ 1` keeps
                // `ilog2` from getting 0.
                let search_steps = (removed_items_max + 1).ilog2();
                input_bytes_max().saturating_mul(2 + usize::try_from(search_steps).unwrap_or(usize::MAX))
            }
            Change::Patch { patch, .. } => patch_work_bytes(patch, input_bytes_max()),
        }
    }
}

/// Whether a change neither depends on the key's current value nor can return it.
fn ignores_value(change: &Change) -> bool {
    matches!(
        change,
        Change::Put { condition: Condition::Always, .. }
            | Change::PutFor { condition: Condition::Always, .. }
            | Change::Delete { condition: Condition::Always }
    )
}

/// The work of patching a document of this size, and of validating the result.
fn patch_work_bytes(patch: &Patch, document_bytes: usize) -> usize {
    let (passes, patching_bytes_max) = match patch {
        // A JSON Patch passes over the document once per operation, and is refused after `WORK_BYTES_MAX`.
        // But a `move` makes two passes, of which that limit counts only one. So both numbers are doubled.
        Patch::Operations(list) => (2 * list.items().map_or(0, Iterator::count), 2 * WORK_BYTES_MAX),
        // A merge patch may pass over the document once for each of its levels.
        Patch::Merge(value) => (value.shape().depth, WORK_BYTES_MAX),
    };
    // A single operation counts as two passes. With more, a later one also passes over what earlier `copy`
    // operations have added to the document, which is at most `amplification_bytes`. For a merge patch, that
    // is 0.
    let copied_bytes = if passes > 2 { patch.amplification_bytes() } else { 0 };
    let grown_bytes = document_bytes.saturating_add(copied_bytes);
    let patching_bytes = grown_bytes.saturating_mul(passes).min(patching_bytes_max);
    let validation_bytes = grown_bytes.saturating_mul(VALIDATION_PASSES);
    patching_bytes.saturating_add(validation_bytes)
}

/// These bytes, or 0 if they are negligible.
fn significant(bytes: usize) -> usize {
    if bytes < NEGLIGIBLE_BYTES { 0 } else { bytes }
}
