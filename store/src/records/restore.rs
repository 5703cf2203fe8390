//! Applies the logged steps that close a partition to clients, replace its data and open it again. It also
//! keeps the offset between the partition's log indexes and its versions, which those steps raise.
//!
//! `Records::restore` takes three kinds of step, which all change one `RestoreState`:
//!
//! - A restore: `Begin` closes the partition and clears it, each `Load` adds keys, leases and quotas from the
//!   backup, and `Finish` opens it again. `Cancel` opens it empty instead.
//! - A standby's steps keep the partition closed while they take it from one backup to the next, until a
//!   promotion opens it. `records::standby` applies them.
//! - A demotion: `Demote` refuses clients but keeps the data, so that the ring can become a standby, and
//!   `Reopen` undoes that. `records::demotion` applies them.
//!
//! A version is the index of a log entry plus the offset. The offset puts the versions of a new ring above
//! those of earlier rings, and those of a restored partition above those of the ring that the backup came
//! from. For example, if `Begin` has the index 10 and asks for the first version 5000, the offset becomes
//! 4990, and the log entry 11 has version 5001.
//!
//! Invariants:
//! 1. Versions rise with each log entry. The offset decreases only when a forced recovery makes the log's
//!    index jump.
//! 2. Between `Begin` and `Finish`, only the steps of that restore change clients' keys and leases.
//! 3. `Begin` discards no client's key or lease.
//! 4. No step changes the ring's own collection, which stays open.
//!
//! Source: `docs/design/cuts.md`, "Backup and restore".

use super::Records;
use crate::backup::BackupEntry;
use crate::change_log::ChangeLog;
use crate::collection::LeaseId;
use crate::command::CommandResult;
use crate::history::Cause;
use crate::key::Key;
use crate::record::Index;
use crate::restore::{FIRST_VERSION_MAX, RESTORED_VERSION_MAX, RestoreId, RestoreState, RestoreStep};
use crate::snapshot_progress::SnapshotCursor;
use crate::standby::StandbyStep;

impl Records {
    /// The version that the log entry at `index` would write now.
    pub fn version_at(&self, index: Index) -> Index {
        // The offset is stored unsigned, but can be negative after a forced recovery (invariant 1).
        index.saturating_add_signed(self.versioning.version_offset.cast_signed())
    }

    /// The state of the last restore.
    pub fn restore_state(&self) -> RestoreState {
        self.versioning.restore
    }

    /// Whether a restore is in progress or the ring is a standby, so that no client may see or change the
    /// partition.
    pub fn is_restoring(&self) -> bool {
        self.versioning.restore.is_closed()
    }

    /// Whether a restore keeps this collection from being read or changed.
    pub fn is_closed(&self, collection: &Key) -> bool {
        self.is_restoring() && !collection.is_ring_collection()
    }

    /// Whether it is open and has a client's key, lease or lock. What an unfinished restore has loaded does
    /// not count.
    pub fn is_in_use(&self) -> bool {
        !self.is_restoring() && (self.len() + self.collections.lease_count() > 0 || !self.has_no_locks())
    }

    /// The first state of a partition in a new ring, whose versions start above `first_version`.
    pub fn founding(first_version: Index) -> Records {
        Records {
            collections: crate::collections::Collections::founding(first_version),
            ..Records::starting_at(0, first_version)
        }
    }

    /// An empty state whose log continues after `index`, and whose versions and revisions continue after
    /// `version`.
    pub fn starting_at(index: Index, version: Index) -> Records {
        // `removed` is the version of the last removal of a plain key, and `record_drop` notes the same for
        // collections. Whatever existed up to `version` thus counts as removed, and new collections start at
        // that revision.
        let mut records = Records { removed: version, ..Records::default() };
        records.collections.record_drop(version);
        records.continue_at(index, version);
        records
    }

    /// Gives this version to the log entry at `index`, at which a forced recovery continues the log.
    pub fn continue_at(&mut self, index: Index, version: Index) {
        self.versioning.version_offset = version.wrapping_sub(index);
    }

    /// Raises the offset so that the current log entry, which has `version`, gets at least `first`. Returns
    /// its new version.
    pub(super) fn raise_version(&mut self, version: Index, first: Index) -> Index {
        let raise = first.saturating_sub(version);
        self.versioning.version_offset = self.versioning.version_offset.wrapping_add(raise);
        version + raise
    }

    /// An operator's command: moves a collection to a revision above `above`, and compacts it there.
    /// Revisions are versions, so this raises the partition's offset too.
    pub(crate) fn raise_revision(&mut self, version: Index, name: &Key, above: Index) -> CommandResult {
        // The cap leaves room for later revisions below etcd's limit of 2^63.
        let version = self.raise_version(version, above.saturating_add(1).min(FIRST_VERSION_MAX));
        self.change_collection(name, |c, _| c.restart_at(version));
        // Watchers learn of the jump from the history, and incremental backups from the change log.
        self.record_collection(name, version, Cause::CollectionRestored);
        self.log_replacement(name);
        CommandResult::Done { version, value: None }
    }

    /// Applies one step of the restore `id`. For a standby or a demotion, `id.run` is the number of the
    /// stage.
    ///
    /// `version` is that of the step's log entry, and the result has it as raised by the step. A step that
    /// does not fit the partition's state gets `Aborted`.
    pub(crate) fn restore(&mut self, mut version: Index, id: RestoreId, step: &RestoreStep) -> CommandResult {
        let is_loading_this = self.versioning.restore == RestoreState::Loading(id);
        let was_open = !self.is_restoring();
        match step {
            // These two change no data, so they leave the history and the change log as they are.
            RestoreStep::Demote => return self.demote(version, id.run),
            RestoreStep::Reopen => return self.reopen(version, id.run),
            RestoreStep::Standby(step) => {
                // `Reset` begins a standby's first load, which needs an empty partition.
                if matches!(step, StandbyStep::Reset { .. }) {
                    self.discard_if_demoted(version, id.run);
                }
                let result = self.step_standby(version, id.run, step);
                // The step was refused, or has applied only a part of its changes so far.
                let CommandResult::Done { version: raised, .. } = result else { return result };
                // A partition that was open and still is has been promoted from a standby earlier, so this
                // step is a late repetition. It must not reach the code after the `match`, which would end
                // the watches of clients.
                if was_open && !self.is_restoring() {
                    return result;
                }
                version = raised;
            }
            // Beginning clears the partition, so it must hold no data of clients (invariant 3), and must not
            // belong to a standby or a demoted ring. It may be `Loading`: an interrupted restore is then
            // discarded, and its further steps are refused, because each restore has its own `id`.
            RestoreStep::Begin { first_version } | RestoreStep::BeginHigh { first_version }
                if !self.is_in_use() && self.standby_state().is_none() && !self.is_demoted() =>
            {
                // The caps leave room for later versions below etcd's limit of 2^63. A ring that was raised
                // to the lower cap goes on to issue versions above it, so its backups need `BeginHigh`.
                let is_high = matches!(step, RestoreStep::BeginHigh { .. });
                let version_max = if is_high { RESTORED_VERSION_MAX } else { FIRST_VERSION_MAX };
                version = self.raise_version(version, version_max.min(*first_version));
                self.clear(version);
                self.versioning.restore = RestoreState::Loading(id);
            }
            RestoreStep::Load(entries) if is_loading_this => {
                for entry in entries {
                    self.load(entry.routing_key(), entry);
                }
            }
            // A repeated `Finish` succeeds too, because a resumed restore sends it to all partitions again.
            RestoreStep::Finish
                if is_loading_this || self.versioning.restore == RestoreState::Finished(id) =>
            {
                self.versioning.restore = RestoreState::Finished(id);
            }
            RestoreStep::Cancel if is_loading_this => {
                self.clear(version);
                self.versioning.restore = RestoreState::None;
            }
            RestoreStep::Begin { .. }
            | RestoreStep::BeginHigh { .. }
            | RestoreStep::Load(_)
            | RestoreStep::Finish
            | RestoreStep::Cancel => {
                return CommandResult::Aborted;
            }
        }
        // These steps do not report the keys that they change. So the history and the change log start again,
        // and a watch cannot continue across the step without noticing. A repeated `Finish` keeps the
        // history, which is replicated state with the open partition's events. It still restarts the change
        // log, which is safe, because every reader of that log checks its floor.
        let stays_open = was_open && !self.is_restoring();
        if !stays_open {
            self.history.restart(self.applied, &mut self.garbage);
        }
        self.change_log = ChangeLog::starting_at(self.applied);
        CommandResult::Done { version, value: None }
    }

    /// Removes all plain keys, all collections except the ring's own (invariant 4), and all pins.
    pub(super) fn clear(&mut self, version: Index) {
        self.pins.drain(..).for_each(|pin| pin.discard(&mut self.garbage));
        for key in self.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.write(version, &key, None);
        }
        self.forget_past(version);
        for (name, collection) in self.collections.clear(version) {
            // This frees the collection gradually, and corrects the snapshots that are being sent to other
            // replicas.
            self.retire(&name, collection);
        }
    }

    /// Keeps transactions that began before `version` from relying on the discarded state. A key that they
    /// read as absent counts as changed. And the partition no longer takes a missing commit ID as proof that
    /// such a commit was never applied.
    pub(super) fn forget_past(&mut self, version: Index) {
        self.removed = version;
        if let Some(tx_state) = &mut self.tx_state {
            // The backup may have the writes of commits whose IDs it lacks.
            tx_state.horizon.ids = version;
        }
    }

    /// Stores one key, lease or quota from a backup. `name` is the plain key, or the name of the collection.
    ///
    /// A snapshot may be on its way to another replica, and may already be past this key or lease. Loading
    /// into a collection is no ordinary write and notifies no snapshot, so the `resend_*` calls do that.
    pub(super) fn load(&mut self, name: &Key, entry: &BackupEntry) {
        match entry {
            BackupEntry::Key { value, version, ttl_ms, .. } => {
                self.write(*version, name, Some(value.clone()));
                if let Some(ttl_ms) = ttl_ms {
                    self.expiring.insert(name.clone(), (*version, *ttl_ms));
                }
            }
            BackupEntry::Lease { lease, ttl_s, .. } => {
                self.change_collection(name, |c, _| c.load_lease(*lease, *ttl_s));
                self.resend_lease(name, *lease);
            }
            BackupEntry::Item { item, .. } => {
                self.change_collection(name, |c, _| c.load_item(item));
                self.resend_history(name, &item.key);
                self.resend_lease(name, item.lease);
            }
            BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. } => {
                self.change_collection(name, |c, _| c.quota = entry.quota().unwrap_or_default());
            }
        }
    }

    /// Makes the snapshots that are being sent to other replicas send a lease again.
    pub(super) fn resend_lease(&mut self, name: &Key, id: LeaseId) {
        self.outgoing.iter_mut().for_each(|snapshot| snapshot.mark_lease(name, id));
    }

    /// Makes outgoing snapshots send all of a key's history again.
    pub(super) fn resend_history(&mut self, name: &Key, key: &Key) {
        for snapshot in &mut self.outgoing {
            // 0 is the revision from which the key's versions are sent.
            snapshot.mark_changed(SnapshotCursor::CollectionKey(name.clone(), key.clone()), 0);
        }
    }
}
