//! Applies an operator's log entries for one collection: setting a quota, deleting it, and restoring it from
//! a backup while the partition serves.
//!
//! Each log entry's version becomes the revision of what the entry writes.
//!
//! A restore takes several entries. `BeginRestore` creates an empty staged copy: a collection under a
//! reserved name, which clients cannot address and snapshots carry like any other. Its revision identifies
//! the restore. Each `Load` adds a part of the backup, and `FinishRestore` or `FinishKeepingLocks` then puts
//! the copy in the collection's place.
//!
//! Invariants:
//! 1. Clients see either the former collection or the whole restored one.
//! 2. After a restore or a deletion, every earlier revision is compacted.
//! 3. The modification revision of a restored key is above every earlier revision, so a write that is
//!    conditional on an earlier revision fails.
//! 4. `FinishKeepingLocks` ends no lock. A commit that requires a lock or a lease which its client has lost
//!    still fails, even if the backup has that lock or lease.
//!
//! Source: `docs/design/cuts.md`, "Operations on one collection".

#[cfg(test)]
mod tests;

use super::Records;
use crate::admin::AdminStep;
use crate::backup::BackupEntry;
use crate::collection::Collection;
use crate::collections::staged_name;
use crate::command::CommandResult;
use crate::history::Cause;
use crate::key::Key;
use crate::record::Index;
use crate::restore::RESTORED_VERSION_MAX;

impl Records {
    /// Applies one step of a quota change, a deletion or a restore of one collection.
    pub(super) fn administer(&mut self, mut version: Index, name: &Key, step: &AdminStep) -> CommandResult {
        match step {
            AdminStep::SetQuota { quota_bytes } => {
                self.change_collection(name, |c, _| c.quota.bytes = *quota_bytes);
                self.log_replacement(name);
            }
            AdminStep::SetKeyQuota { quota_keys } => {
                self.change_collection(name, |c, _| c.quota.keys = *quota_keys);
                self.log_replacement(name);
            }
            AdminStep::Delete => {
                let loses_anything = self.collections.get(name).has_anything_to_lose();
                let existed = self.replace_collection(name, None);
                if !existed {
                    return CommandResult::Aborted;
                }
                // The partition's history, from which watchers resume, gets an event unless the collection
                // was already blank.
                if loses_anything {
                    self.record_collection(name, version, Cause::CollectionDeleted);
                }
                // A collection that is created with this name again starts above all earlier revisions
                // (invariant 2).
                self.collections.record_drop(version);
            }
            AdminStep::BeginRestore { first_version } => {
                // Versions jump to `first_version`. The cap leaves room for them to keep rising.
                version = self.raise_version(version, RESTORED_VERSION_MAX.min(*first_version));
                self.replace_collection(&staged_name(name), Some(Collection::new(version)));
            }
            // The restore has ended or expired, or a later one has replaced its staged copy.
            AdminStep::Load { restore, .. }
            | AdminStep::FinishRestore { restore, .. }
            | AdminStep::FinishKeepingLocks { restore, .. }
                if !self.collections.is_staged(name, *restore) =>
            {
                return CommandResult::Aborted;
            }
            AdminStep::Load { entries, .. } => {
                let staged = staged_name(name);
                // `BackupEntry::Key` is a key outside all collections, which must not be written under the
                // staged copy's name.
                for entry in entries.iter().filter(|entry| !matches!(entry, BackupEntry::Key { .. })) {
                    self.load(&staged, entry);
                }
            }
            AdminStep::FinishRestore { may_overwrite, .. } => {
                return self.finish_restore(version, name, *may_overwrite);
            }
            AdminStep::FinishKeepingLocks { may_overwrite, .. } => {
                self.carry_over_locks(name);
                return self.finish_restore(version, name, *may_overwrite);
            }
            AdminStep::CancelRestore { restore } => self.cancel_restore(name, *restore),
        }
        CommandResult::Done { version, value: None }
    }

    /// Discards the staged copy of this restore. That of a later restore stays.
    pub(super) fn cancel_restore(&mut self, name: &Key, restore: Index) {
        if self.collections.is_staged(name, restore) {
            self.replace_collection(&staged_name(name), None);
        }
    }

    /// Gives the staged copy the locks of the collection that it is about to replace.
    fn carry_over_locks(&mut self, name: &Key) {
        let staged = staged_name(name);
        let mut restored = self.collections.replace(&staged, None).unwrap_or_default();
        restored.take_over_locks(&self.collections.get(name));
        self.collections.replace(&staged, Some(restored));
    }

    /// Puts the staged copy in the collection's place, in one entry (invariant 1).
    fn finish_restore(&mut self, version: Index, name: &Key, may_overwrite: bool) -> CommandResult {
        let former = self.collections.get(name);
        // Clients can write while the copy is loaded, so this is checked in the entry that replaces their
        // data.
        if !may_overwrite && (!former.is_empty() || former.lease_count() > 0) {
            self.replace_collection(&staged_name(name), None);
            return CommandResult::Conflict(vec![name.clone()]);
        }
        let current_quota = former.quota;
        let mut restored = self.collections.replace(&staged_name(name), None).unwrap_or_default();
        self.resend_collection(&staged_name(name), &restored);
        // A quota that is set now takes precedence over the one in the backup.
        restored.quota = current_quota.or(restored.quota);
        // The keys take this entry's version as their modification revision (invariant 3). No change events
        // exist for those writes, so the collection's first readable revision must be the next one.
        let revision = self.raise_version(version, version.saturating_add(1));
        restored.set_mod_revisions(version);
        restored.restart_at(revision);
        // A collection without keys, leases or a quota is not stored. Only its last revision is remembered
        // (invariant 2).
        if restored.is_droppable() {
            self.replace_collection(name, None);
            self.collections.record_drop(revision);
        } else {
            self.replace_collection(name, Some(restored));
        }
        self.record_collection(name, revision, Cause::CollectionRestored);
        CommandResult::Done { version: revision, value: None }
    }

    /// Inserts or removes a whole collection. Returns whether there was one before.
    ///
    /// It also makes outgoing snapshots send the collection again (`resend_collection`), notes the change in
    /// the change log (`log_replacement`), and hands the old collection to the backups that still read it
    /// (`retire`).
    fn replace_collection(&mut self, name: &Key, new: Option<Collection>) -> bool {
        if let Some(new) = &new {
            self.resend_collection(name, new);
        }
        let will_exist = new.is_some();
        let former = self.collections.replace(name, new);
        let existed = former.is_some();
        if existed || will_exist {
            self.log_replacement(name);
        }
        self.retire(name, former.unwrap_or_default());
        existed
    }
}
