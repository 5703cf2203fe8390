//! The revision at which each record of Consul's keys was last written or deleted, for the most recent
//! changes. `range_indexes` fills it from the collection's history.
//!
//! Invariant: it has every record that has changed after `known_after`, up to `up_to`.

use consul_keys::layout::Kind;
use std::collections::BTreeMap;
use store::Key;
use store::collection::KeyRange;

/// When the changes take more memory than this, the older half of them is forgotten.
const BYTES_MAX: usize = 2 << 20;
/// The memory of an entry without its key's bytes.
const ENTRY_BYTES: usize = 96;

/// The last change of a range after a client's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The range has not changed since the index.
    None,
    /// The query has read it.
    BeforeRead,
    /// It is later than what the query has read.
    AfterRead,
    /// The index is older than the changes that are known.
    Unknown,
}

#[derive(Debug, Default)]
pub(super) struct KeyChanges {
    pub(super) known_after: u64,
    pub(super) up_to: u64,
    by_key: BTreeMap<Key, u64>,
    memory_bytes: usize,
}

/// Whether a change of this record can change a response. The start and the end of a lock delay do not.
pub(super) fn is_visible(record: &Key) -> bool {
    !matches!(Kind::split(record), Some((_, Kind::Delay)))
}

fn entry_bytes(key: &Key) -> usize {
    ENTRY_BYTES + key.as_bytes().len()
}

impl KeyChanges {
    /// Starts without changes. Nothing is known about the changes up to `revision`.
    pub(super) fn new(revision: u64) -> KeyChanges {
        KeyChanges { known_after: revision, up_to: revision, ..KeyChanges::default() }
    }

    /// Notes a change. Revisions must not fall.
    pub(super) fn note(&mut self, key: &Key, revision: u64) {
        // The key is copied, because it may share the memory of a large message.
        if revision > self.known_after && self.by_key.insert(Key::new(key.as_bytes()), revision).is_none() {
            self.memory_bytes += entry_bytes(key);
        }
        while self.memory_bytes > BYTES_MAX {
            let mut revisions: Vec<u64> = self.by_key.values().copied().collect();
            self.known_after = *revisions.select_nth_unstable(self.by_key.len() / 2).1;
            self.by_key.retain(|_, revision| *revision > self.known_after);
            self.memory_bytes = self.by_key.keys().map(entry_bytes).sum();
        }
    }

    /// A revision since which no record of `span` has changed.
    pub(super) fn of(&self, span: &KeyRange) -> u64 {
        self.within(span).map(|(_, revision)| *revision).max().unwrap_or(self.known_after)
    }

    /// What has happened to the visible records of `span` after `index`, for a query that has read them at
    /// `revision`.
    pub(super) fn since(&self, span: &KeyRange, index: u64, revision: u64) -> Change {
        let later = self.within(span).filter(|(key, changed_at)| **changed_at > index && is_visible(key));
        match later.map(|(_, changed_at)| *changed_at).max() {
            Some(changed_at) if changed_at > revision => Change::AfterRead,
            Some(_) => Change::BeforeRead,
            None if self.known_after <= index => Change::None,
            None => Change::Unknown,
        }
    }

    fn within(&self, span: &KeyRange) -> impl Iterator<Item = (&Key, &u64)> {
        self.by_key.range(span.from.clone()..).take_while(|(key, _)| span.contains(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_change_is_never_dated_too_early() {
        let (mut changes, key) = (KeyChanges::new(1), |revision: u64| Key::new(&revision.to_le_bytes()));
        (2..50_000).for_each(|revision| changes.note(&key(revision), revision));
        assert!(changes.memory_bytes <= BYTES_MAX && (2..45_000).contains(&changes.known_after));
        for revision in 2..50_000 {
            assert_eq!(changes.of(&KeyRange::one(key(revision))), revision.max(changes.known_after));
        }
    }

    #[test]
    fn a_change_after_a_read_is_not_taken_for_one_before_it() {
        let mut changes = KeyChanges::new(2);
        for (key, revision) in [("a/1", 4), ("a/2", 7), ("b", 8), ("a/1\0delay", 9)] {
            changes.note(&Key::new(key.as_bytes()), revision);
        }
        let since = |index, revision| changes.since(&KeyRange::prefix(b"a/"), index, revision);
        assert_eq!([since(3, 6), since(4, 6)], [Change::AfterRead; 2]);
        assert_eq!([since(1, 7), since(6, 8)], [Change::BeforeRead; 2]);
        assert_eq!([since(7, 8), since(7, 9)], [Change::None; 2]);
        let of_other = |index| changes.since(&KeyRange::prefix(b"c/"), index, 9);
        assert_eq!([of_other(1), of_other(2)], [Change::Unknown, Change::None]);
    }
}
