//! Turns the keys of a backup into records to import. It takes one *key space*, which here is either the
//! plain keys or one collection. For `--delete`, it also collects the backup's *coverage*: the set of its
//! selected keys, which proves that other keys did not exist.
//!
//! Invariants:
//! 1. A key with a lease is left out, so an import revives no lock, session or registration.
//! 2. A key that has expired counts as absent from the backup.

use super::Selection;
use super::coverage::{self, Coverage};
use super::key_versions::KeyVersionsBuilder;
use crate::left_behind::saved_indexes;
use crate::partial::{self, Missing};
use crate::transfer::Record;
use backup::{FileError, Reader, TtlRule};
use client::v1;
use errors::{Diagnostic, count_text, key_text};
use ring::RingId;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;
use store::LeaseId;
use store::backup::BackupEntry;

pub(super) struct BackupRecords<'a> {
    reader: Reader<'a>,
    /// The key space; `None` stands for the plain keys.
    collection: Option<String>,
    selection: &'a Selection,
    /// The unread entries of a block, with their times of expiry.
    block: std::vec::IntoIter<(BackupEntry, Option<u64>)>,
    /// The number of selected keys that were left out because they have a lease.
    leased: u64,
    /// The number that were left out because they have expired.
    pub(super) expired: u64,
    /// Whether any key so far gets its full TTL, instead of what is left of it.
    restarts_ttls: bool,
    /// Whether the key space has keys with a selected prefix.
    has_keys: bool,
    /// Another collection that has such keys, which the user may have meant.
    other_collection: Option<String>,
    /// Whether the key space has any keys, with or without the prefix.
    has_key_space: bool,
    /// For `--delete`, the keys with the prefix so far, including those with a lease.
    covered: Option<KeyVersionsBuilder>,
}

impl<'a> BackupRecords<'a> {
    /// Opens a backup to read `collection`, or the plain keys for `None`. A backup of a single collection is
    /// always read as that collection.
    pub(super) fn open(
        input: &'a mut dyn Read,
        collection: Option<String>,
        selection: &'a Selection,
        accepts_partial: bool,
    ) -> Result<BackupRecords<'a>, FileError> {
        // The name is that of the collection for the keys of an etcd snapshot, which a backup does not need.
        let reader = Reader::open(input, "")?;
        partial::check_whole(reader.header(), accepts_partial)?;
        let collection = reader.header().and_then(|header| header.collection.clone()).or(collection);
        let block = Vec::new().into_iter();
        Ok(BackupRecords {
            reader,
            collection,
            selection,
            block,
            leased: 0,
            expired: 0,
            restarts_ttls: false,
            has_keys: false,
            other_collection: None,
            has_key_space: false,
            covered: None,
        })
    }

    /// Begins to collect the backup's coverage of a key space, unless its header rules that out.
    pub(super) fn begin_coverage(&mut self, file: &str, collection: Option<&str>) -> Result<(), Diagnostic> {
        let header = self.reader.header().ok_or_else(|| coverage::not_a_backup(file))?;
        coverage::check_header(file, header, collection)?;
        self.covered = Some(KeyVersionsBuilder::default());
        Ok(())
    }

    /// The coverage, if it was begun and the whole file has been verified since.
    pub(super) fn finish_coverage(&mut self, file: &str) -> Result<Option<Coverage>, Diagnostic> {
        let (Some(keys), Some(header), Some(_)) =
            (self.covered.take(), self.reader.header(), self.reader.sha256())
        else {
            return Ok(None);
        };
        if !self.has_key_space {
            return Err(coverage::lacks_key_space(file, self.collection.as_deref()));
        }
        let (keys, absence) = (Arc::new(keys.finish()), self.absence());
        Ok(Some(Coverage {
            time_ms: header.time_ms,
            ring: RingId(header.ring),
            keys,
            leased: self.leased,
            restarts_ttls: self.restarts_ttls,
            absence,
        }))
    }

    /// The next record. The file's checksum has been verified once there is none.
    pub(super) fn read(&mut self) -> Result<Option<Record>, FileError> {
        loop {
            while let Some((entry, expires_at_ms)) = self.block.next() {
                if let Some(record) = self.select(entry, expires_at_ms) {
                    return Ok(Some(record));
                }
            }
            let Some(block) = self.reader.next_block()? else { return Ok(None) };
            self.block = block.timed_entries()?.into_iter();
        }
    }

    /// The record for an entry, or `None` if it is not imported. It also notes what the warnings and the
    /// coverage need.
    fn select(&mut self, entry: BackupEntry, expires_at_ms: Option<u64>) -> Option<Record> {
        let (collection, key, value, ttl_ms, lease) = match entry {
            BackupEntry::Key { key, value, ttl_ms, .. } => (None, key, value, ttl_ms, LeaseId::NONE),
            BackupEntry::Item { collection, item } => {
                (Some(collection), item.key, item.value?, None, item.lease)
            }
            BackupEntry::Lease { .. } | BackupEntry::Quota { .. } | BackupEntry::KeyQuota { .. } => {
                return None;
            }
        };
        self.has_key_space |=
            collection.as_ref().map(|name| name.as_bytes()) == self.collection.as_ref().map(String::as_bytes);
        let key = self.selection.prefixes.find(key.as_bytes()).map(|_| key.as_bytes().to_vec())?;
        let collection = collection.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned());
        if collection != self.collection {
            self.other_collection = self.other_collection.take().or(collection);
            return None;
        }
        self.has_keys = true;
        let ttl = match ttl_ms {
            Some(full_ms) => Some(self.ttl(full_ms, expires_at_ms)?),
            None => None,
        };
        if let Some(covered) = &mut self.covered {
            // Only the key matters here, and not its version.
            covered.add(&key, 0);
        }
        self.leased += u64::from(lease != LeaseId::NONE);
        (lease == LeaseId::NONE).then_some(Record {
            collection,
            key,
            value,
            ttl,
            expires_at_ms: None,
            flags: None,
        })
    }

    /// The TTL to write a key with now, or `None` if the key had expired when the import began.
    fn ttl(&mut self, full_ms: u64, expires_at_ms: Option<u64>) -> Option<Duration> {
        let ttl = self.selection.ttl(full_ms, expires_at_ms);
        self.expired += u64::from(ttl.is_none());
        self.restarts_ttls |= self.selection.ttl_rule == TtlRule::Full || expires_at_ms.is_none();
        ttl
    }

    /// The backup's indexes of the selected keys, as indexes of the collection that those are written to.
    pub(super) fn indexes(&self, destination: Option<&str>) -> Vec<v1::Index> {
        let source = self.collection.as_deref().unwrap_or_default();
        let mut indexes = saved_indexes(self.reader.header(), source, destination.unwrap_or(source));
        indexes.retain(|index| {
            let overlaps =
                |prefix: &str| index.prefix.starts_with(prefix) || prefix.starts_with(&index.prefix);
            self.selection.prefixes.iter().any(overlaps)
        });
        indexes
    }

    /// What was left out that the user may have expected.
    pub(super) fn warnings(&self) -> Vec<String> {
        let leased =
            (self.leased > 0).then(|| format!("left out {} with a lease", count_text(self.leased, "key")));
        leased.into_iter().chain(Missing::of_backup(self.reader.header()).sentences()).collect()
    }

    /// A warning, if the key space has no keys with the prefix.
    pub(super) fn absence(&self) -> Option<String> {
        (!self.has_keys).then(|| match &self.other_collection {
            Some(name) => format!(
                "the backup has such keys in the collection \"{}\"; select it with --collection",
                key_text(name)
            ),
            None => "the backup has no such keys; check --prefix and --collection".to_owned(),
        })
    }
}
