//! Applies the logged steps (`StandbyStep`) by which a standby's partition moves from one backup to the next,
//! and is finally opened.
//!
//! `Begin` starts a stage, `Stage` collects its changes, and `Apply` installs them in slices. A *point* is
//! the state of one backup, and is named by the stage that led to it. Point 0 means that there is none yet.
//!
//! For example, a partition loads a full backup in stage 1, and the changes up to the next backup in stage 2:
//!
//! | stage | step | point afterwards | phase | data |
//! |---|---|---|---|---|
//! | 1 | `Reset` | 0 | `Loading` | empty |
//! | 1 | `Stage` | 0 | `Loading` | grows at once |
//! | 1 | `Apply` | 1 | `Committed` | the first backup |
//! | 2 | `Begin`, `Stage` | 1 | `Staging` | still the first backup |
//! | 2 | `Apply`, with changes left | 1 | `Committed` | between the two backups |
//! | 2 | the last `Apply` | 2 | `Committed` | the second backup |
//!
//! The changes of a stage wait in a collection under a reserved name, so snapshots, digests and the memory
//! limit cover them.
//!
//! Throughout, `version` is the version that the log entry being applied gives to its writes: its index plus
//! an offset. A stage raises that offset, so that the partition's versions stay above those in the backup.
//!
//! Invariants:
//! 1. From a stage's `Begin` until its first `Apply`, the data is exactly the point that the state names.
//! 2. A step of an earlier stage changes nothing, however late it arrives.
//! 3. A stage that a forced recovery has interrupted is never applied.
//! 4. After the promotion, no revision, lock token or lease of the source passes a check that it might have
//!    failed there.
//!
//! Source: `docs/design/standby.md`.

#[cfg(test)]
mod tests;

use super::{Records, Replaced};
use crate::backup::{BackupEntry, BackupPage, BackupPosition, PinId};
use crate::collection::CollectionQuota;
use crate::collection::{Collection, CollectionItem, Lease, LeaseId};
use crate::collections::staged_name;
use crate::command::CommandResult;
use crate::key::{Key, RING_COLLECTION};
use crate::record::Index;
use crate::recovery::recovery_id;
use crate::restore::{RESTORED_VERSION_MAX, RestoreState, stage_id};
use crate::standby::{EXPIRY_MARK, StagePhase, StagedChange, StandbyState, StandbyStep};
use crate::value::Value;

/// One `Apply` or `Promote` ends after so many changes or bytes. All replicas must use the same limits,
/// because they decide the entry's effect. The count is lower in unit tests, which then need several slices
/// for few keys.
const SLICE_CHANGES_MAX: usize = if cfg!(test) { 4 } else { 1024 };
const SLICE_BYTES_MAX: usize = 1 << 20;
/// Applying a staged change takes about as long as visiting this many keys.
const VISITS_PER_CHANGE: usize = 4;
/// The point of a partition that holds no backup completely.
const NO_POINT: u64 = 0;

/// The name of the collection in which a stage's changes wait. It borrows the name under which a restore
/// would load the ring's internal collection, which is free because that collection is never restored.
fn stage_name() -> Key {
    staged_name(&Key::new(RING_COLLECTION))
}

/// Encodes a change as an item of the stage's collection, whose items are applied in key order. Leases sort
/// last, so that a lease is deleted only after the keys that were attached to it.
fn staged_item(change: &StagedChange) -> Option<CollectionItem> {
    let position = change.position();
    let sort_prefix = u8::from(matches!(position, BackupPosition::Lease(..)));
    let key = postcard::serialize_with_flavor(&position, vec![sort_prefix]).ok()?;
    let value = postcard::to_vec(change).ok()?;
    Some(CollectionItem {
        key: Key::new(&key),
        value: Some(Value::bytes(&value)),
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        lease: LeaseId::NONE,
    })
}

impl Records {
    /// Its state, if it is a partition of a standby.
    pub fn standby_state(&self) -> Option<StandbyState> {
        if let RestoreState::Standby(state) = self.versioning.restore { Some(state) } else { None }
    }

    /// About `bytes_max` of a standby's entries after a position. `index` is that of the last log entry.
    pub fn standby_page(
        &mut self,
        index: Index,
        after: Option<&BackupPosition>,
        bytes_max: usize,
    ) -> Option<BackupPage> {
        self.standby_state()?;
        // No backup can pin a closed partition, so any ID is free.
        let id = PinId { backup: 0, round: 0 };
        self.pin(id, index)?;
        let page = self.pinned_page((id, index), after, &[], bytes_max);
        self.unpin(id.backup);
        page
    }

    /// About how many keys a step visits, from which the work of its log entry is estimated.
    pub(super) fn standby_work_keys(&self, step: &StandbyStep) -> usize {
        match step {
            StandbyStep::Reset { .. } => self.len(),
            StandbyStep::Begin { .. } | StandbyStep::Stage(_) => 0,
            StandbyStep::Apply => {
                VISITS_PER_CHANGE * self.collections.get(&stage_name()).len().min(SLICE_CHANGES_MAX)
            }
            StandbyStep::Promote { .. } => self.expiring.len() + self.collections.lease_count(),
        }
    }

    /// Applies one step of `stage`. The result is `Aborted` if the partition's state does not allow the step.
    pub(super) fn step_standby(&mut self, version: Index, stage: u64, step: &StandbyStep) -> CommandResult {
        let done = |version| CommandResult::Done { version, value: None };
        // The position is valid only from one `Promote` to the next, because any other step may add leases
        // before it.
        let started_until = self.leases_started_until.take();
        let state = match (self.versioning.restore, step) {
            (RestoreState::Standby(state), _) => state,
            // Only a partition without clients' data can become a standby's, because the first stage clears
            // it.
            (RestoreState::None, StandbyStep::Reset { first_version }) if !self.is_in_use() => {
                return done(self.begin_stage(version, NO_POINT, stage, *first_version));
            }
            // These steps are repeated after the promotion, and have succeeded before.
            (RestoreState::Finished(id), StandbyStep::Apply | StandbyStep::Promote { .. })
                if id == stage_id(stage) =>
            {
                return done(version);
            }
            (RestoreState::Demoted { .. }, _) => return CommandResult::Aborted,
            (RestoreState::None | RestoreState::Loading(_) | RestoreState::Finished(_), _) => {
                return CommandResult::Aborted;
            }
        };
        // A forced recovery since the stage began may have lost some of its changes (invariant 3).
        let is_current = stage == state.stage && state.recovery_id == recovery_id(self.applied);
        let is_partly_applied = state.phase == StagePhase::Committed && state.point != state.stage;
        match step {
            // A repeated start must not discard the changes that the stage has collected.
            StandbyStep::Reset { .. } | StandbyStep::Begin { .. } if is_current => done(version),
            StandbyStep::Reset { first_version } if stage > state.stage => {
                done(self.begin_stage(version, NO_POINT, stage, *first_version))
            }
            // The changes of a stage are relative to a point, so the partition must hold exactly that point.
            StandbyStep::Begin { point, first_version }
                if stage > state.stage
                    && *point == state.point
                    && *point != NO_POINT
                    && !is_partly_applied =>
            {
                done(self.begin_stage(version, *point, stage, *first_version))
            }
            // The first load has no point to preserve, so its changes take effect at once.
            StandbyStep::Stage(changes) if is_current && state.phase == StagePhase::Loading => {
                changes.iter().for_each(|change| self.apply_change(version, change));
                done(version)
            }
            StandbyStep::Stage(changes) if is_current && state.phase == StagePhase::Staging => {
                changes.iter().for_each(|change| self.stage_change(version, change));
                done(version)
            }
            // A repetition: the stage is applied completely.
            StandbyStep::Apply if stage == state.point => done(version),
            // A stage that is partly applied continues even after a forced recovery, because all its changes
            // precede its first `Apply` in the log.
            StandbyStep::Apply if is_current || (stage == state.stage && is_partly_applied) => {
                let is_complete = self.apply_slice(version);
                let point = if is_complete { stage } else { state.point };
                self.versioning.restore =
                    RestoreState::Standby(StandbyState { point, phase: StagePhase::Committed, ..state });
                // `Committed` tells the caller that more slices are left.
                if is_complete { done(version) } else { CommandResult::Committed }
            }
            StandbyStep::Promote { first_version, now_ms }
                if stage == state.point && stage != NO_POINT && !is_partly_applied =>
            {
                if !self.start_ttl_leases(version, started_until, *now_ms) {
                    return CommandResult::Committed;
                }
                let version = self.promote(version, *first_version, *now_ms);
                self.versioning.restore = RestoreState::Finished(stage_id(stage));
                done(version)
            }
            StandbyStep::Reset { .. }
            | StandbyStep::Begin { .. }
            | StandbyStep::Stage(_)
            | StandbyStep::Apply
            | StandbyStep::Promote { .. } => CommandResult::Aborted,
        }
    }

    /// Begins a stage whose changes are relative to `point`. Returns the entry's new version.
    fn begin_stage(&mut self, version: Index, point: u64, stage: u64, first_version: Index) -> Index {
        let version = self.raise_version(version, RESTORED_VERSION_MAX.min(first_version));
        let phase = if point == NO_POINT {
            self.clear(version);
            StagePhase::Loading
        } else {
            self.discard_stage();
            StagePhase::Staging
        };
        let recovery_id = recovery_id(self.applied);
        self.versioning.restore = RestoreState::Standby(StandbyState { point, stage, phase, recovery_id });
        version
    }

    fn discard_stage(&mut self) {
        let name = stage_name();
        if let Some(staged) = self.collections.replace(&name, None) {
            self.retire(&name, staged);
        }
    }

    fn stage_change(&mut self, version: Index, change: &StagedChange) {
        let Some(item) = staged_item(change) else { return self.violate("a change has no encoding") };
        let name = stage_name();
        self.rewrite(version, &name, |staged| staged.load_item(&item));
        // A snapshot that is being sent to another replica may have passed this key already, and has to send
        // it again.
        self.resend_history(&name, &item.key);
    }

    /// Moves a slice of the staged changes into the data. Returns whether no change is left.
    fn apply_slice(&mut self, version: Index) -> bool {
        let name = stage_name();
        let mut bytes = 0;
        for _ in 0..SLICE_CHANGES_MAX {
            let Some(key) = self.collections.get(&name).history_keys(None).next().cloned() else { break };
            let value = self.rewrite(version, &name, |staged| staged.unload_item(&key)?.value);
            self.resend_history(&name, &key);
            let encoded = value.as_ref().and_then(Value::as_binary).unwrap_or_default();
            match postcard::from_bytes::<StagedChange>(encoded) {
                Ok(change) => self.apply_change(version, &change),
                Err(_) => self.violate("a staged change cannot be decoded"),
            }
            bytes += encoded.len();
            if bytes >= SLICE_BYTES_MAX {
                break;
            }
        }
        let is_complete = self.collections.get(&name).is_empty();
        if is_complete {
            self.discard_stage();
        }
        is_complete
    }

    /// Changes a collection without events for watchers. Its revision moves to `version`, and so stays above
    /// those of the loaded keys.
    fn rewrite<T>(&mut self, version: Index, name: &Key, change: impl FnOnce(&mut Collection) -> T) -> T {
        self.change_collection(name, |collection, _| {
            collection.restart_at(version);
            change(collection)
        })
    }

    /// Moves a collection's revision to this entry, without changing its keys or leases.
    fn move_revision(&mut self, version: Index, name: &Key) {
        self.rewrite(version, name, |_| ());
    }

    /// Writes one change to the data. Its lease is marked as *revived*: the lease may have ended in the
    /// source since the backup, so it can no longer guard a commit (invariant 4).
    fn apply_change(&mut self, version: Index, change: &StagedChange) {
        match change {
            StagedChange::Put(BackupEntry::Item { collection, item }) => {
                self.replace_item(version, collection, &item.key, Some(item));
            }
            StagedChange::Put(BackupEntry::Lease { collection, lease, ttl_s }) => {
                self.rewrite(version, collection, |c| {
                    c.load_lease(*lease, *ttl_s);
                    c.mark_revived(*lease);
                });
                self.resend_lease(collection, *lease);
            }
            StagedChange::Put(entry @ BackupEntry::Key { key, .. }) => self.load(key, entry),
            StagedChange::Put(quota) => {
                self.load(quota.routing_key(), quota);
                self.move_revision(version, quota.routing_key());
            }
            StagedChange::Delete(BackupPosition::Key(key)) => self.write(version, key, None),
            StagedChange::Delete(BackupPosition::Item(name, key)) => {
                self.replace_item(version, name, key, None)
            }
            StagedChange::Delete(BackupPosition::Lease(name, lease)) => {
                self.rewrite(version, name, |c| c.unload_lease(*lease));
                self.resend_lease(name, *lease);
            }
            StagedChange::Delete(BackupPosition::Quota(name)) => {
                self.rewrite(version, name, |c| c.quota = CollectionQuota::NONE);
            }
        }
    }

    /// Replaces a key of a collection with `item`, or removes it.
    fn replace_item(&mut self, version: Index, name: &Key, key: &Key, item: Option<&CollectionItem>) {
        let former = self.rewrite(version, name, |collection| {
            let former = collection.unload_item(key);
            if let Some(item) = item {
                collection.load_item(item);
                collection.mark_revived(item.lease);
            }
            former
        });
        self.resend_history(name, key);
        if let Some(item) = item {
            self.resend_lease(name, item.lease);
        }
        // The replica's secondary indexes are updated from this list.
        if let Some(replaced) = &mut self.replaced {
            let previous = former.and_then(|former| former.value);
            replaced.push(Replaced { collection: Some(name.clone()), key: key.clone(), previous });
        }
    }

    /// Prepares the data for clients (invariant 4). Returns the entry's new version.
    fn promote(&mut self, version: Index, first_version: Index, now_ms: u64) -> Index {
        self.discard_stage();
        let first_token = self.raise_version(version, RESTORED_VERSION_MAX.min(first_version));
        let version = self.renew_lock_tokens(first_token);
        self.start_ttls(version, now_ms);
        // Collections that are created later start at this version, and earlier reads and commit IDs count as
        // outdated.
        self.collections.record_drop(version);
        self.forget_past(version);
        version
    }

    /// Gives new fencing tokens to the keys by which clients hold or await etcd-style locks. A token is the
    /// key's create revision. They count from `first`, which is the entry's version. Returns the entry's new
    /// version.
    fn renew_lock_tokens(&mut self, first: Index) -> Index {
        let locks: Vec<_> =
            self.collections.of_clients().map(|(name, c)| (name.clone(), c.lock_items())).collect();
        // Each collection counts its tokens from `first`, so as many versions are skipped as one collection
        // needs.
        let tokens = locks.iter().map(|(_, items)| ring::to_u64(items.len())).max().unwrap_or(0);
        let version = self.raise_version(first, first.saturating_add(tokens));
        for (name, items) in locks {
            self.move_revision(version, &name);
            // A lock stays taken until its lease ends, but with a new token, because the source may have
            // passed it on.
            for (token, item) in (first..).zip(items) {
                let item = CollectionItem { create_revision: token, mod_revision: token, ..item };
                self.replace_item(version, &name, &item.key, Some(&item));
            }
        }
        version
    }

    /// A standby stores each key's Unix time of expiry in place of its TTL. This turns it into the remaining
    /// TTL, and deletes the keys that have none left.
    fn start_ttls(&mut self, version: Index, now_ms: u64) {
        let mut expired = Vec::new();
        for (key, (_, time_ms)) in &mut self.expiring {
            *time_ms = time_ms.saturating_sub(now_ms);
            if *time_ms == 0 {
                expired.push(key.clone());
            }
        }
        for key in &expired {
            self.write(version, key, None);
        }
    }

    /// Like `start_ttls`, for a slice of the leases that have their time of expiry in place of their TTL
    /// (`EXPIRY_MARK`). A lease without time left is deleted with its keys. The search begins after `after`,
    /// where an earlier slice has stopped. Returns whether no such lease is left.
    fn start_ttl_leases(&mut self, version: Index, mut after: Option<(Key, LeaseId)>, now_ms: u64) -> bool {
        let mut changes = 0;
        loop {
            let is_timed = |(.., lease): &(&Key, LeaseId, &Lease)| lease.ttl_s & EXPIRY_MARK != 0;
            let Some((name, id, lease)) = self.collections.leases_after(after.clone()).find(is_timed) else {
                return true;
            };
            if changes >= SLICE_CHANGES_MAX {
                self.leases_started_until = after;
                return false;
            }
            let name = name.clone();
            let ttl_s = (lease.ttl_s & !EXPIRY_MARK).saturating_sub(now_ms).div_ceil(1000);
            changes += 1;
            if ttl_s > 0 {
                self.rewrite(version, &name, |c| c.load_lease(id, ttl_s));
            } else if let Some(key) = self.first_key_of(&name, id) {
                // Each key counts as one change, so the loop returns to this lease until it has no key left.
                self.replace_item(version, &name, &key, None);
                continue;
            } else {
                self.rewrite(version, &name, |c| c.unload_lease(id));
            }
            self.resend_lease(&name, id);
            after = Some((name, id));
        }
    }

    fn first_key_of(&self, name: &Key, lease: LeaseId) -> Option<Key> {
        self.collections.get(name).lease_keys(lease, Key::new(b"")).next().cloned()
    }
}
