//! Verifies a whole file, and says what it holds.

use crate::{Counts, FileError, Header, Reader};
use std::collections::BTreeMap;
use store::Key;
use store::backup::BackupEntry;

/// Collections are listed up to these limits, so that a summary's size is bounded.
const COLLECTIONS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1 << 10;

/// What a valid file holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The header, which an etcd snapshot does not have.
    pub header: Option<Header>,
    /// All entries.
    pub counts: Counts,
    /// The entries of each collection.
    pub collections: BTreeMap<Key, Counts>,
    /// Whether `collections` omits some.
    pub has_more_collections: bool,
    /// The highest version or revision in the header or any entry.
    pub version_max: u64,
    /// The longest key or collection name.
    pub key_bytes_max: usize,
    /// The largest value.
    pub value_bytes_max: usize,
    /// The length of the file.
    pub file_bytes: u64,
    /// The SHA-256 of the file.
    pub sha256: [u8; 32],
}

impl Summary {
    /// Identifies the file to a ring that is restored from it.
    pub fn fingerprint(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.sha256;
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }

    fn add(&mut self, entry: &BackupEntry) {
        self.counts.add(entry);
        self.version_max = self.version_max.max(entry.version());
        let (collection, key, value) = match entry {
            BackupEntry::Key { key, value, .. } => (None, key, Some(value)),
            BackupEntry::Item { collection, item } => (Some(collection), &item.key, item.value.as_ref()),
            BackupEntry::Lease { collection, .. } | BackupEntry::Quota { collection, .. } => {
                (Some(collection), collection, None)
            }
        };
        self.key_bytes_max =
            self.key_bytes_max.max(key.as_bytes().len()).max(entry.routing_key().as_bytes().len());
        self.value_bytes_max = self.value_bytes_max.max(value.map_or(0, |v| v.as_bytes().len()));
        let Some(name) = collection else { return };
        if let Some(counts) = self.collections.get_mut(name) {
            counts.add(entry);
        } else if self.collections.len() < COLLECTIONS_MAX && name.as_bytes().len() <= NAME_BYTES_MAX {
            self.collections.entry(name.clone()).or_default().add(entry);
        } else {
            self.has_more_collections = true;
        }
    }
}

/// Reads a file that was just opened to its end, and validates every entry.
pub fn verify(mut reader: Reader<'_>) -> Result<Summary, FileError> {
    let header = reader.header().cloned();
    let version_max = header.as_ref().map_or(0, |h| h.version_max);
    let mut summary = Summary { header, version_max, ..Summary::default() };
    let mut offset = reader.offset();
    while let Some(block) = reader.next_block()? {
        block.for_each(&mut |entry| summary.add(&entry))?;
        offset = reader.offset();
    }
    if reader.trailer.is_some_and(|counts| counts != summary.counts) {
        return Err(FileError::Damaged { offset, what: "the trailer's counts differ from the entries" });
    }
    Ok(Summary { file_bytes: reader.offset(), sha256: reader.sha256().unwrap_or_default(), ..summary })
}
