//! The backups in a destination, as the names of its files show them.
//!
//! A *scheduled* backup is one that the ring has saved, and has a sequence number. A *manual* one comes from
//! `kvnode backup`. A *mark* is an empty file whose name records a fact, such as the start of a fork.

use crate::line::Lines;
use crate::name::{BackupName, ForkMark, LossMark, ManualName, PREFIX, marker, ring_prefix};
use crate::storage::{PARTIAL_SUFFIX, RECEIPT_SUFFIX, Storage, partial, receipt};
use backup::Reader;
use errors::Diagnostic;
use ring::RingId;
use std::collections::BTreeMap;

pub use crate::stored_backup::StoredBackup;

/// The sizes of a destination's files, by name.
#[derive(Debug)]
pub struct Listing {
    files: BTreeMap<String, u64>,
    fork_marks: Vec<(RingId, ForkMark)>,
}

/// A name has only whole seconds, so this is the latest time that it can stand for.
fn end_of_second_ms(time_s: u64) -> u64 {
    time_s.saturating_add(1).saturating_mul(1000)
}

impl Listing {
    /// Lists the files of one ring, or of all.
    pub fn read(storage: &dyn Storage, ring: Option<RingId>) -> Result<Listing, Diagnostic> {
        Listing::with_prefix(storage, &ring.map_or_else(|| PREFIX.to_owned(), ring_prefix))
    }

    /// The published backups with one sequence number. Two copies of a ring may each have one.
    pub(crate) fn bases(
        storage: &dyn Storage,
        ring: RingId,
        sequence: u64,
    ) -> Result<Vec<(BackupName, u64)>, Diagnostic> {
        Ok(Listing::with_prefix(storage, &format!("{}-{sequence:010}-", ring_prefix(ring)))?
            .published()
            .collect())
    }

    fn with_prefix(storage: &dyn Storage, prefix: &str) -> Result<Listing, Diagnostic> {
        let files = storage.list(prefix)?;
        Ok(Listing { fork_marks: files.keys().filter_map(|name| ForkMark::parse(name)).collect(), files })
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.files.contains_key(name)
    }

    /// The marks of tenures, if it lists all rings.
    pub fn lines(&self) -> Lines {
        Lines::of(self.files.keys())
    }

    /// Whether it has a ring's [`marker`].
    pub fn has_marker(&self, ring: RingId) -> bool {
        self.contains(&marker(ring))
    }

    /// Whether a backup was verified. A directory and the buckets of 0.6 have no receipts, so a file without
    /// `NAME.partial` counts too.
    fn is_published(&self, name: &str) -> bool {
        self.contains(name) && (self.contains(&receipt(name)) || !self.contains(&partial(name)))
    }

    /// The scheduled backups that were verified, with their sizes, by ring and sequence number.
    pub fn published(&self) -> impl DoubleEndedIterator<Item = (BackupName, u64)> {
        let named = self.files.iter().filter(|(name, _)| self.is_published(name));
        named.filter_map(|(name, bytes)| Some((BackupName::parse(name)?, *bytes)))
    }

    /// The names of the backups that are being written or were interrupted, and whether a file of that name
    /// exists.
    pub fn unfinished_files(&self) -> impl DoubleEndedIterator<Item = (&str, bool)> {
        let begun = self.files.keys().filter_map(|name| name.strip_suffix(PARTIAL_SUFFIX));
        let own = begun.filter(|name| BackupName::parse(name).is_some() || ManualName::parse(name).is_some());
        own.filter(|name| !self.is_published(name)).map(|name| (name, self.contains(name)))
    }

    /// Those among them that a ring has begun.
    pub(crate) fn unfinished(&self) -> impl DoubleEndedIterator<Item = BackupName> {
        self.unfinished_files().filter_map(|(name, _)| BackupName::parse(name))
    }

    /// The backups of which only the receipt is left.
    pub(crate) fn orphaned_receipts(&self) -> impl Iterator<Item = BackupName> {
        let confirmed = self.files.keys().filter_map(|name| name.strip_suffix(RECEIPT_SUFFIX));
        confirmed.filter(|name| !self.contains(name)).filter_map(BackupName::parse)
    }

    /// The last start or end of a fork up to a sequence number.
    pub(crate) fn last_fork_mark(&self, ring: RingId, sequence: u64) -> Option<ForkMark> {
        let marks = self.fork_marks.iter().filter(|(of, mark)| *of == ring && mark.sequence <= sequence);
        marks.map(|(_, mark)| *mark).max()
    }

    /// Whether two copies of a ring were saving here at a sequence number.
    pub(crate) fn is_forked(&self, ring: RingId, sequence: u64) -> bool {
        self.last_fork_mark(ring, sequence).is_some_and(|mark| mark.is_start)
    }

    /// The marks of the chains in which the ring shrank, by sequence number.
    pub(crate) fn loss_marks(&self) -> Vec<LossMark> {
        self.files.keys().filter_map(|name| LossMark::parse(name)).collect()
    }

    /// The published backups and those of `kvnode backup`, by ring and with the oldest first.
    pub fn restorable(&self, storage: &dyn Storage) -> Result<Vec<StoredBackup>, Diagnostic> {
        let stored = |(name, bytes): (BackupName, u64)| StoredBackup {
            name: name.to_string(),
            ring: name.ring,
            time_s: name.time_s,
            latest_time_ms: end_of_second_ms(name.time_s),
            bytes,
            is_forked: self.is_forked(name.ring, name.sequence),
        };
        let mut all: Vec<StoredBackup> = self.published().map(stored).collect();
        for (name, bytes) in self.files.iter().filter(|(name, _)| self.is_published(name)) {
            let Some((ring, time_s, latest_time_ms)) = manual_origin(storage, name)? else { continue };
            // A manual backup is placed by its time, and is within a fork if the backup before it is.
            let earlier = all.iter().rposition(|other| (other.ring, other.time_s) <= (ring, time_s));
            let is_forked = earlier.is_some_and(|index| all[index].ring == ring && all[index].is_forked);
            all.insert(
                earlier.map_or(0, |index| index + 1),
                StoredBackup { name: name.clone(), ring, time_s, latest_time_ms, bytes: *bytes, is_forked },
            );
        }
        Ok(all)
    }
}

/// The `ring`, `time_s` and `latest_time_ms` of a file, if it is a manual backup of a whole ring.
fn manual_origin(storage: &dyn Storage, name: &str) -> Result<Option<(RingId, u64, u64)>, Diagnostic> {
    if let Some(name) = ManualName::parse(name) {
        return Ok(Some((name.ring, name.time_s, end_of_second_ms(name.time_s))));
    } else if !name.ends_with(".backup") || BackupName::parse(name).is_some() {
        return Ok(None);
    }
    // A file that the user has named reveals its origin only in its header.
    let header = Reader::open(&mut storage.read(name)?, "").ok().and_then(|file| file.header().cloned());
    Ok(header
        .filter(|header| header.collection.is_none())
        .map(|header| (RingId(header.ring), header.time_ms / 1000, header.time_ms)))
}
