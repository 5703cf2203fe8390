//! One scheduled backup: it removes what earlier attempts left, stores and verifies the file, and thins out the older ones.
//!
//! Invariants:
//! 1. A published backup is deleted only after a newer one was verified, and only if it can be decrypted and holds this ring.
//! 2. An attempt discards no upload with a higher sequence number, so a superseded node cannot harm its successor.
//! 3. An unencrypted backup never follows an encrypted one of the same ring.

#[cfg(test)]
mod tests;

use crate::encryption::BackupKeys;
use crate::listing::Listing;
use crate::name::BackupName;
use crate::pace::Supervision;
use crate::storage::{Storage, unusable};
use crate::{retention, unfinished};
use backup::{FileError, Reader};
use base64::prelude::{BASE64_STANDARD, Engine};
use config::backup::Location;
use errors::Diagnostic;
use ring::RingId;
use sha2::{Digest, Sha256};
use std::io::{self, Read, Write};

/// The pages that the ring has read ahead, and a block in its stages. A larger value is held a few times on top of this.
const STREAM_BYTES: usize = 8 << 20;
/// With a key that may write but not delete, each further attempt would leave another file.
const UNFINISHED_MAX: usize = 3;
/// An idle ring reads its newest backup again once in so many attempts, which is daily by default. Providers bill downloads.
const ATTEMPTS_PER_CHECK: u64 = 96;

/// The memory that a backup of about this size needs.
pub fn memory_bytes(location: &Location, bytes_estimate: u64) -> usize {
    match location {
        Location::Directory(_) => STREAM_BYTES,
        Location::S3 { .. } => STREAM_BYTES + crate::s3::part_bytes(bytes_estimate),
    }
}

/// A backup that was verified, and held the ring's content at the last attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    /// The name of its file.
    pub name: BackupName,
    /// The size of its file.
    pub bytes: u64,
    /// A digest of its entries, its users and the key for which it is encrypted.
    pub digest: String,
    /// Whether the last attempt wrote no file, because nothing had changed.
    pub is_unchanged: bool,
}

/// Starts a backup of the ring. Returns the Unix time of its instant, and its bytes.
pub type TakeBackup<'a> = &'a dyn Fn() -> Result<(u64, Box<dyn Read>), Diagnostic>;

/// An attempt to save a ring.
pub struct SaveJob<'a> {
    /// The destination.
    pub storage: &'a dyn Storage,
    /// The ring's files in the destination before the attempt.
    pub listing: &'a Listing,
    /// The node's keys.
    pub keys: &'a BackupKeys,
    /// The ring.
    pub ring: RingId,
    /// The number that the ring gave this attempt.
    pub sequence: u64,
    /// About the size of the backup, or more.
    pub bytes_estimate: u64,
    /// Paces and cancels the attempt.
    pub supervision: &'a Supervision,
}

impl SaveJob<'_> {
    /// Stores a backup, unless `previous` has the same content and is still the newest intact one in the destination.
    pub fn save(&self, take: TakeBackup<'_>, previous: Option<&Saved>) -> Result<Saved, Diagnostic> {
        let (newest, is_encrypted) = (self.listing.published().next_back(), self.keys.recipient().is_some());
        if !is_encrypted && newest.is_some_and(|(name, _)| name.is_encrypted) {
            let cause = "the ring's backups there are encrypted, and this node has no secret";
            let fix = "start it with --secret-file, or set another --backup-to for unencrypted backups";
            return Err(unusable("write to", &self.storage.location(), cause, fix));
        }
        // `tidy` reports a failure. It ends the attempt only if the attempts before have left nothing but unfinished uploads.
        let settled = self.settle_unfinished(self.listing);
        let in_vain = self.listing.unfinished().filter(|name| newest.is_none_or(|(last, _)| last < *name));
        if in_vain.count() >= UNFINISHED_MAX {
            settled?;
        }
        let previous = previous.filter(|saved| newest == Some((saved.name, saved.bytes)));
        // An idle ring relies on one file for a long time, in which that file can rot.
        let is_check_due = self.sequence.is_multiple_of(ATTEMPTS_PER_CHECK);
        let previous =
            previous.filter(|saved| !(saved.is_unchanged && is_check_due) || self.is_intact(saved));
        // A ring that was idle probably still is, so it is compared before anything is uploaded.
        if let Some(idle) = previous.filter(|saved| saved.is_unchanged)
            && self.copy(take()?.1, &mut io::sink()).map_err(|e| e.diagnose("the backup"))?.0 == idle.digest
        {
            return Ok(idle.clone());
        }
        let (time_s, source) = take()?;
        // The ring's counter goes back if a forced recovery loses writes.
        let sequence = self.sequence.max(newest.map_or(0, |(name, _)| name.sequence.saturating_add(1)));
        let name = BackupName { ring: self.ring, sequence, time_s, is_encrypted };
        let stored = self.store(name, source, previous);
        if stored.as_ref().is_ok_and(|saved| !saved.is_unchanged) {
            self.storage.publish(&name.to_string())?;
        } else {
            // If this fails, the next attempt finds the upload.
            _ = match &stored {
                Ok(_) => self.storage.discard(&name.to_string()),
                Err(_) => unfinished::settle(self.storage, self.keys, self.supervision, &name.to_string()),
            };
        }
        stored
    }

    fn store(
        &self,
        name: BackupName,
        source: Box<dyn Read>,
        previous: Option<&Saved>,
    ) -> Result<Saved, Diagnostic> {
        let failed = |e: FileError| Diagnostic {
            fix: e.carried().map_or("check the destination's storage", |d| &d.fix).to_owned(),
            ..e.diagnose("the new backup")
        };
        let mut upload = self.storage.create(&name.to_string(), self.bytes_estimate)?;
        let (digest, sha256) =
            self.keys.encrypt(&mut upload, |output| self.copy(source, output)).map_err(failed)?;
        if let Some(same) = previous.filter(|saved| saved.digest == digest) {
            return Ok(Saved { is_unchanged: true, ..same.clone() });
        }
        let (bytes, stored) = upload.finish()?;
        let mut content = self.supervision.pace(self.keys.decrypt(stored).map_err(failed)?);
        if Some(Reader::open(&mut content, "").and_then(backup::verify).map_err(failed)?.sha256) != sha256 {
            return Err(failed(FileError::Damaged {
                offset: 0,
                what: "it is not the file that was written",
            }));
        }
        Ok(Saved { name, bytes, digest, is_unchanged: false })
    }

    fn is_intact(&self, saved: &Saved) -> bool {
        let Ok(file) = self.storage.read(&saved.name.to_string()) else { return false };
        let copied = self.keys.decrypt(file).and_then(|content| self.copy(content, &mut io::sink()));
        copied.is_ok_and(|(digest, _)| digest == saved.digest)
    }

    /// Copies a backup. Returns its [`Saved::digest`], and the SHA-256 of all its bytes.
    fn copy(
        &self,
        source: Box<dyn Read>,
        output: &mut dyn Write,
    ) -> Result<(String, Option<[u8; 32]>), FileError> {
        let mut tee = Tee { source: self.supervision.pace(source), output };
        let mut reader = Reader::open(&mut tee, "")?;
        let mut digest = Sha256::new_with_prefix(self.keys.recipient().unwrap_or_default());
        reader.header().into_iter().for_each(|header| digest.update(&header.ring_records));
        while let Some(block) = reader.next_block()? {
            digest.update(block.bytes());
        }
        Ok((BASE64_STANDARD.encode(digest.finalize()), reader.sha256()))
    }

    fn settle_unfinished(&self, listing: &Listing) -> Result<(), Diagnostic> {
        let mut earlier = listing.unfinished().filter(|name| name.sequence <= self.sequence);
        earlier.try_for_each(|name| {
            unfinished::settle(self.storage, self.keys, self.supervision, &name.to_string())
        })
    }

    /// Settles the unfinished uploads, and deletes the backups before `saved` that are no longer needed.
    pub fn tidy(&self, saved: &Saved) -> Result<(), Diagnostic> {
        let listing = Listing::read(self.storage, Some(self.ring))?;
        let names: Vec<_> =
            listing.published().map(|(name, _)| name).filter(|name| *name <= saved.name).collect();
        // One file that cannot be deleted must not keep the others.
        let mut result = self.settle_unfinished(&listing);
        for name in retention::surplus(&names) {
            result = result.and(self.delete_if_own(&name.to_string()));
        }
        result
    }

    fn delete_if_own(&self, name: &str) -> Result<(), Diagnostic> {
        let content = self.keys.decrypt(self.supervision.pace(self.storage.read(name)?));
        let ring =
            content.and_then(|mut content| Ok(Reader::open(&mut content, "")?.header().map(|h| h.ring)));
        if ring.is_ok_and(|ring| ring == Some(self.ring.0)) { self.storage.delete(name) } else { Ok(()) }
    }
}

/// Writes what is read.
struct Tee<'a> {
    source: Box<dyn Read + 'a>,
    output: &'a mut dyn Write,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.source.read(buffer)?;
        self.output.write_all(&buffer[..read]).map(|()| read)
    }
}
