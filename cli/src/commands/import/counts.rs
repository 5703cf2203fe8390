//! What an import has done, or would do.
//!
//! A *record* is a key with its value in the imported file. With `--delete`, the import also deletes the keys
//! that the file lacks. It then begins with a dry run, the *preview*, and leaves alone the keys that others
//! change after that.

use std::collections::BTreeSet;

const SAMPLE_KEYS: usize = 10;

/// The first few of some keys, in byte order.
#[derive(Default)]
pub(super) struct Sample(BTreeSet<Vec<u8>>);

impl Sample {
    pub(super) fn add(&mut self, key: &[u8]) {
        if self.0.len() < SAMPLE_KEYS || self.0.last().is_some_and(|last| key < last.as_slice()) {
            self.0.insert(key.to_vec());
        }
        if self.0.len() > SAMPLE_KEYS {
            self.0.pop_last();
        }
    }

    fn merge(&mut self, other: &Sample) {
        other.0.iter().for_each(|key| self.add(key));
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.0.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }
}

#[derive(Default)]
pub(super) struct Counts {
    /// Records whose key did not exist.
    pub(super) created: u64,
    /// Records that have replaced their key's value.
    pub(super) overwritten: u64,
    /// Records whose key already had the same value.
    pub(super) unchanged: u64,
    /// Records whose key has a different value, which stays because `--overwrite` was not given.
    pub(super) kept: u64,
    /// The line and key of the first record that was not written because its key has a different value.
    pub(super) first_kept: Option<(u64, String)>,
    /// With `--delete`, the keys that are deleted because the file lacks them.
    pub(super) deleted: u64,
    /// With `--delete`, the keys that the file lacks, but that stay because they have a lease.
    pub(super) leased: u64,
    /// The indexes in `Prefixes` of those under which the preview of `--delete` has found keys to delete.
    pub(super) prefixes_with_deletions: BTreeSet<usize>,
    /// The keys that are left alone because they have changed since the preview, whether or not the file has
    /// them.
    pub(super) changed: u64,
    /// Some keys of each kind, for messages. Only a dry run fills the first three.
    pub(super) created_keys: Sample,
    pub(super) overwritten_keys: Sample,
    pub(super) deleted_keys: Sample,
    pub(super) changed_keys: Sample,
}

impl Counts {
    pub(super) fn add(&mut self, other: Counts) {
        self.created += other.created;
        self.overwritten += other.overwritten;
        self.unchanged += other.unchanged;
        self.kept += other.kept;
        self.first_kept = self.first_kept.take().into_iter().chain(other.first_kept).min();
        self.deleted += other.deleted;
        self.leased += other.leased;
        self.prefixes_with_deletions.extend(other.prefixes_with_deletions);
        self.changed += other.changed;
        self.created_keys.merge(&other.created_keys);
        self.overwritten_keys.merge(&other.overwritten_keys);
        self.deleted_keys.merge(&other.deleted_keys);
        self.changed_keys.merge(&other.changed_keys);
    }

    pub(super) fn written(&self) -> u64 {
        self.created + self.overwritten
    }

    /// The number of records. It lacks those that count as `changed`, so it is exact only if there are none.
    pub(super) fn read(&self) -> u64 {
        self.written() + self.unchanged + self.kept
    }

    /// Whether most records had a new key.
    pub(super) fn are_mostly_new(&self) -> bool {
        self.created > self.overwritten + self.unchanged + self.kept
    }

    /// Counts a write. A `replaced_version` of 0 means that the key did not exist.
    pub(super) fn count_written(&mut self, replaced_version: u64) {
        *if replaced_version == 0 { &mut self.created } else { &mut self.overwritten } += 1;
    }

    /// Counts a write that a dry run would make.
    pub(super) fn count_planned(&mut self, key: &[u8], replaced_version: u64) {
        self.count_written(replaced_version);
        let sample = if replaced_version == 0 { &mut self.created_keys } else { &mut self.overwritten_keys };
        sample.add(key);
    }

    pub(super) fn count_changed(&mut self, key: &[u8]) {
        self.changed += 1;
        self.changed_keys.add(key);
    }
}
