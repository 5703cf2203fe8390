//! The version of each of many keys, in 24 bytes per key, for `import --delete`.
//!
//! It keeps a 128-bit fingerprint instead of each name. So the table fits into memory, and the names from an
//! encrypted backup need not go to a temporary file in plain text.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

/// Collects the keys of a [`KeyVersions`].
#[derive(Default)]
pub(super) struct KeyVersionsBuilder(KeyVersions);

#[derive(Default)]
pub(super) struct KeyVersions {
    hashers: [RandomState; 2],
    /// Ordered by fingerprint. The versions are atomic, because concurrent batches share the table.
    entries: Vec<([u64; 2], AtomicU64)>,
}

impl KeyVersionsBuilder {
    pub(super) fn add(&mut self, key: &[u8], version: u64) {
        let fingerprint = self.0.fingerprint(key);
        self.0.entries.push((fingerprint, AtomicU64::new(version)));
    }

    pub(super) fn finish(mut self) -> KeyVersions {
        self.0.entries.sort_unstable_by_key(|(fingerprint, _)| *fingerprint);
        self.0
    }
}

impl KeyVersions {
    fn fingerprint(&self, key: &[u8]) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(key))
    }

    fn find(&self, key: &[u8]) -> Option<&AtomicU64> {
        let place =
            self.entries.binary_search_by_key(&self.fingerprint(key), |(fingerprint, _)| *fingerprint);
        place.ok().map(|place| &self.entries[place].1)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<u64> {
        self.find(key).map(|version| version.load(Ordering::Relaxed))
    }

    /// Changes the version of a key that was added.
    pub(super) fn set(&self, key: &[u8], version: u64) {
        if let Some(stored) = self.find(key) {
            stored.store(version, Ordering::Relaxed);
        }
    }
}
