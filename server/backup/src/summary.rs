//! Verifies a whole file, and says what it holds.

use crate::reader::Trailer;
use crate::{ChangeCounts, Counts, FULL_FORMAT, FileError, Header, Reader, ring_records};
use std::collections::BTreeMap;
use store::Key;
use store::backup::BackupEntry;
use store::collection::CollectionQuota;
use store::delta::BackupChange;

/// Collections are listed up to these limits, so that a summary's size is bounded.
const COLLECTIONS_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1 << 10;

/// What a valid file holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The header, which an etcd snapshot does not have.
    pub header: Option<Header>,
    /// The number of its format, which an etcd snapshot does not have.
    pub format: Option<u32>,
    /// All entries. In a delta, these are the ones that it puts.
    pub counts: Counts,
    /// All changes, if the file is a delta.
    pub changes: Option<ChangeCounts>,
    /// How many of the leases are TTL leases.
    pub ttl_leases: u64,
    /// The entries of each collection.
    pub collections: BTreeMap<Key, Counts>,
    /// The quotas of those collections.
    pub quotas: BTreeMap<Key, CollectionQuota>,
    /// Whether `collections` omits some.
    pub has_more_collections: bool,
    /// The highest version or revision in the header or any entry.
    pub version_max: u64,
    /// The highest version or revision in any entry, without that of the header.
    pub entry_version_max: u64,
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

    /// The number of the ring's own records in the header, such as its users, whose keys have a prefix.
    pub fn ring_records(&self, prefix: &[u8]) -> usize {
        let all = self.header.iter().flat_map(|header| ring_records::decode(header.ring_records.clone()));
        all.flatten().filter(|record| record.key.starts_with(prefix)).count()
    }

    fn add(&mut self, entry: &BackupEntry) {
        self.counts.add(entry);
        self.ttl_leases += u64::from(entry.ttl_lease().is_some());
        self.version_max = self.version_max.max(entry.version());
        self.entry_version_max = self.entry_version_max.max(entry.version());
        let (collection, key, value) = match entry {
            BackupEntry::Key { key, value, .. } => (None, key, Some(value)),
            BackupEntry::Item { collection, item } => (Some(collection), &item.key, item.value.as_ref()),
            BackupEntry::Lease { collection, .. }
            | BackupEntry::Quota { collection, .. }
            | BackupEntry::KeyQuota { collection, .. } => (Some(collection), collection, None),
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
            return;
        }
        if let Some(quota) = entry.quota() {
            self.quotas.insert(name.clone(), quota);
        }
    }
}

/// Whether an entry is a key, a lease or the quota of this collection.
pub fn is_of_collection(entry: &BackupEntry, collection: &Key) -> bool {
    !matches!(entry, BackupEntry::Key { .. }) && entry.routing_key() == collection
}

/// Reads a file that was just opened to its end, and validates every entry or change.
pub fn verify(reader: Reader<'_>) -> Result<Summary, FileError> {
    summarize(reader, None)
}

/// Like [`verify`], but the summary has only the entries of one collection.
pub fn verify_collection(reader: Reader<'_>, collection: &str) -> Result<Summary, FileError> {
    summarize(reader, Some(&Key::new(collection.as_bytes())))
}

/// Validates the ring's records in the header, every block, and the counts in the trailer. With `only`, the
/// summary has just that collection's entries, while `all` counts every entry for the trailer.
fn summarize(mut reader: Reader<'_>, only: Option<&Key>) -> Result<Summary, FileError> {
    let header = reader.header().cloned();
    header
        .iter()
        .flat_map(|h| ring_records::decode(h.ring_records.clone()))
        .try_for_each(|record| record.map(drop))?;
    let version_max = header.as_ref().map_or(0, |h| h.version_max);
    // Only a delta needs this number, and a delta is always a chain link.
    let partitions = header.as_ref().and_then(|h| h.link.as_ref()).map_or(0, |link| link.partitions);
    let mut changes = header.as_ref().is_some_and(Header::is_delta).then(ChangeCounts::default);
    let mut summary = Summary { header, format: reader.format(), version_max, ..Summary::default() };
    let mut all = Counts::default();
    while let Some(block) = reader.next_block()? {
        let mut add = |entry: BackupEntry| {
            all.add(&entry);
            if only.is_none_or(|collection| is_of_collection(&entry, collection)) {
                summary.add(&entry);
            }
        };
        match &mut changes {
            None => block.for_each(&mut add)?,
            Some(changes) => block.for_each_change(partitions, &mut |change| {
                changes.add(&change);
                if let BackupChange::Put(entry) = change {
                    add(entry);
                }
            })?,
        }
        // Format 1 has no quotas.
        if all.quotas > 0 && reader.format() < Some(FULL_FORMAT) {
            return Err(block.damaged("an entry is of an unknown kind"));
        }
    }
    reader.check_trailer(changes.map_or(Trailer::Entries(all), Trailer::Changes))?;
    let (file_bytes, sha256) = (reader.offset(), reader.sha256().unwrap_or_default());
    Ok(Summary { changes, file_bytes, sha256, ..summary })
}
