//! The revision at which each record was last written or deleted, for the most recent changes.
//!
//! Invariant: it has every record that has changed after `known_after`, up to `up_to`.

use std::collections::BTreeMap;
use store::Key;
use store::collection::KeyRange;

/// Beyond this, the older half is forgotten.
const BYTES_MAX: usize = 2 << 20;
/// The memory of an entry without its key's bytes.
const ENTRY_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(super) struct KeyChanges {
    pub(super) known_after: u64,
    pub(super) up_to: u64,
    by_key: BTreeMap<Key, u64>,
    size_bytes: usize,
}

fn entry_bytes(key: &Key) -> usize {
    ENTRY_BYTES + key.as_bytes().len()
}

impl KeyChanges {
    /// Anything may have changed up to `revision`.
    pub(super) fn new(revision: u64) -> KeyChanges {
        KeyChanges { known_after: revision, up_to: revision, ..KeyChanges::default() }
    }

    /// Notes a change. Revisions must not fall.
    pub(super) fn note(&mut self, key: &Key, revision: u64) {
        // The key is copied, because it may share the memory of a large message.
        if revision > self.known_after && self.by_key.insert(Key::new(key.as_bytes()), revision).is_none() {
            self.size_bytes += entry_bytes(key);
        }
        while self.size_bytes > BYTES_MAX {
            let mut revisions: Vec<u64> = self.by_key.values().copied().collect();
            self.known_after = *revisions.select_nth_unstable(self.by_key.len() / 2).1;
            self.by_key.retain(|_, revision| *revision > self.known_after);
            self.size_bytes = self.by_key.keys().map(entry_bytes).sum();
        }
    }

    /// A revision since which no record of `span` has changed.
    pub(super) fn of(&self, span: &KeyRange) -> u64 {
        let within = self.by_key.range(span.from.clone()..).take_while(|(key, _)| span.contains(key));
        within.map(|(_, revision)| *revision).max().unwrap_or(self.known_after)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_change_is_never_dated_too_early() {
        let (mut changes, key) = (KeyChanges::new(1), |revision: u64| Key::new(&revision.to_le_bytes()));
        (2..50_000).for_each(|revision| changes.note(&key(revision), revision));
        assert!(changes.size_bytes <= BYTES_MAX && (2..45_000).contains(&changes.known_after));
        for revision in 2..50_000 {
            assert_eq!(changes.of(&KeyRange::one(key(revision))), revision.max(changes.known_after));
        }
    }
}
