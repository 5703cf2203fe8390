//! Recognises the writes that replace plain values without making them larger.

use super::Records;
use crate::change::{Change, ValueChange};
use crate::command::Action;
use crate::key::Key;

impl Records {
    /// Whether a write touches only plain keys, and carries no more bytes for any of them than it has now.
    pub fn is_overwrite(&self, action: &Action) -> bool {
        let fits = |key: &Key, bytes: usize| {
            bytes <= self.record(key).and_then(|record| record.value).map_or(0, |v| v.as_bytes().len())
        };
        if let Action::Change { key, change: Change::TestAndSet { new, .. }, .. } = action {
            fits(key, new.as_bytes().len())
        } else if let Action::Change { key, change: Change::KeepingTtl(change), .. } = action
            && let ValueChange::TestAndSet(_, new) = &**change
        {
            fits(key, new.as_bytes().len())
        } else if let Action::Change { key, change, .. } = action {
            fits(key, change.size_bytes())
        } else if let Action::Commit { keys, .. } | Action::Lock { keys, .. } = action {
            keys.iter().all(|(key, _, intent)| fits(key, intent.size_bytes()))
        } else if let Some(accesses) = action.accesses() {
            action.edit().is_none() && accesses.keys.iter().all(|k| fits(&k.key, k.access.size_bytes()))
        } else {
            false
        }
    }
}
