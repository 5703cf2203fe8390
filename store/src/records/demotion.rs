//! Applies the logged steps that close a partition of a demoted ring to clients, and that take it from there
//! to a standby or back to its clients.
//!
//! An operator *demotes* a ring so that its standby can take over without losing a write. The ring keeps its
//! data and can still be backed up. The actions that it refuses are *fenced*, which is unrelated to the fence
//! of a commit ID.
//!
//! The steps share the numbers of a standby's stages. For example, a ring that was promoted at stage 6 is
//! demoted at stage 7, and its first load as a standby is stage 8. If the demotion is undone instead, the
//! partition counts as opened at stage 7.
//!
//! Invariants:
//! 1. After `Demote`, no action changes clients' data, nothing expires, and no transaction commits. One that
//!    has committed still finishes.
//! 2. `Demote` changes no data and no version, so the partition's chain of backups goes on.
//! 3. A step changes nothing once the partition was opened at its stage or a later one, however late it
//!    arrives.
//!
//! Source: `docs/design/standby.md`, "Demotion".

#[cfg(test)]
mod tests;

use super::Records;
use crate::command::{Action, CommandResult};
use crate::record::Index;
use crate::restore::{RestoreState, stage_id};
use crate::transaction::TxId;
use std::collections::BTreeSet;

impl Records {
    /// Whether the partition's ring was demoted, so that it serves no client.
    #[inline]
    pub fn is_demoted(&self) -> bool {
        matches!(self.versioning.restore, RestoreState::Demoted { .. })
    }

    /// Whether a demotion refuses an action (invariant 1). The steps of this file and of a standby's load are
    /// allowed, and so are edits of the ring's own collection, which has no clients' data. `Abort` is allowed
    /// so that the locks of unfinished transactions can be released.
    #[inline]
    pub fn is_fenced(&self, action: &Action) -> bool {
        self.is_demoted()
            && !action.restores_partition()
            && !action.edits_ring_collection()
            && !matches!(action, Action::Abort { .. })
    }

    /// Demotes the partition at `stage`. It is refused while the partition is being loaded (`is_closed`), and
    /// if the partition has reached that stage already (invariant 3), unless this repeats the same demotion.
    pub(super) fn demote(&mut self, version: Index, stage: u64) -> CommandResult {
        let state = self.versioning.restore;
        let is_repeated = self.is_demoted() && state.stage() == stage;
        if state.is_closed() || state.stage() >= stage && !is_repeated {
            return CommandResult::Aborted;
        }
        self.versioning.restore = RestoreState::Demoted { stage, restored: state.last_restore() };
        CommandResult::Done { version, value: None }
    }

    /// Undoes the demotion of `stage`. It also applies to a partition that `Demote` has not reached yet,
    /// which then refuses that step (invariant 3).
    pub(super) fn reopen(&mut self, version: Index, stage: u64) -> CommandResult {
        let state = self.versioning.restore;
        if state.is_closed() || state.stage() > stage {
            return CommandResult::Aborted;
        }
        self.versioning.restore = RestoreState::Finished(stage_id(stage));
        CommandResult::Done { version, value: None }
    }

    /// Empties a demoted partition if `stage` is later than its demotion, so that a standby's first load can
    /// begin in it.
    pub(super) fn discard_if_demoted(&mut self, version: Index, stage: u64) {
        if !self.is_demoted() || self.versioning.restore.stage() >= stage {
            return;
        }
        // A transaction whose coordinator has died may still have locks. Its writes must not appear in the
        // new data, so it is finished as aborted (`false`).
        let mut holders: BTreeSet<TxId> = self.locks.values().map(|lock| lock.tx).collect();
        holders.extend(self.tx_state.iter().flat_map(|state| state.holders.keys()));
        for tx in &holders {
            self.finish_tx(version, tx, false);
        }
        self.clear(version);
        self.versioning.restore = RestoreState::None;
    }
}
