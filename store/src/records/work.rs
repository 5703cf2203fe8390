//! The cost of applying a command, which may be far above its size.

use super::Records;
use crate::change::Change;
use crate::command::{Action, Command};
use crate::patch::{Patch, WORK_BYTES_MAX};

impl Records {
    /// About how many bytes applying `command` to this state processes, beyond the command itself.
    pub fn work_bytes(&self, command: &Command) -> usize {
        if let Command::Execute { action, .. } = command { self.action_work_bytes(action, 0) } else { 0 }
    }

    /// Like [`Records::work_bytes`] for an action, if the entries before it may write values of up to `pending_bytes`.
    pub fn action_work_bytes(&self, action: &Action, pending_bytes: usize) -> usize {
        let Action::Change { key, change, .. } = action else { return 0 };
        let passes = match change {
            Change::Patch { patch: Patch::Operations(operations), .. } => {
                operations.items().map_or(0, Iterator::count)
            }
            Change::Patch { patch: Patch::Merge(_), .. } | Change::AddDelOnList { .. } => 1,
            Change::Put { .. }
            | Change::PutFor { .. }
            | Change::Delete { .. }
            | Change::TestAndSet { .. }
            | Change::AddOnNumber { .. } => return 0,
        };
        let value_bytes =
            self.records.get(key).and_then(|r| r.value.as_ref()).map_or(0, |v| v.as_bytes().len());
        value_bytes.max(pending_bytes).saturating_mul(passes).min(WORK_BYTES_MAX)
    }
}
