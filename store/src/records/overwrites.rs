//! Recognises the writes that replace the values of plain keys without making them larger.
//!
//! A node that is short of memory makes writes that add data wait, and uses this to let the others pass
//! (`dht::replication::memory`).

use super::Records;
use crate::change::{Change, ValueChange};
use crate::command::Action;
use crate::key::Key;

/// The bytes that a change carries for the new value. A test-and-set also carries the old one, which is not
/// stored.
fn written_bytes(change: &Change) -> usize {
    if let Change::TestAndSet { new, .. } = change {
        return new.as_bytes().len();
    }
    if let Change::KeepingTtl(inner) = change
        && let ValueChange::TestAndSet(_, new) = &**inner
    {
        return new.as_bytes().len();
    }
    change.value_bytes()
}

impl Records {
    /// Whether a write touches only plain keys, and carries no more bytes for any of them than it has now.
    pub fn is_overwrite(&self, action: &Action) -> bool {
        let fits = |key: &Key, bytes: usize| {
            bytes <= self.record(key).and_then(|record| record.value).map_or(0, |v| v.as_bytes().len())
        };
        if let Action::Change { key, change, .. } = action {
            fits(key, written_bytes(change))
        } else if let Action::Commit { keys, .. } | Action::Lock { keys, .. } = action {
            keys.iter().all(|(key, _, intent)| fits(key, intent.value_bytes()))
        } else if let Some(accesses) = action.accesses() {
            // A transaction prepares or commits. A commit can also edit a collection, which keeps old
            // versions and so always grows.
            action.edit().is_none() && accesses.keys.iter().all(|k| fits(&k.key, k.access.value_bytes()))
        } else {
            false
        }
    }
}
