//! One attempt of a ring to save itself as a full backup. It *settles* the uploads that earlier attempts left
//! unfinished, by publishing or removing them. It then stores its own file, and deletes the older ones that
//! the retention does not keep. The ring gives each attempt a rising *sequence number*, and a later attempt
//! *supersedes* one that may still be running on another node.
//!
//! Invariants:
//! 1. An attempt touches no upload with a higher sequence number, so a superseded node cannot harm its
//!    successor.
//! 2. An unencrypted backup never follows an encrypted one of the same ring.
//! 3. During a fork, backups go on, and none is deleted.

#[cfg(test)]
mod faults;
#[cfg(test)]
mod tests;

use crate::chain::ChainLinkId;
use crate::listing::Listing;
use crate::name::{BackupName, ForkMark};
use crate::storage::{Storage, unlisted, unusable};
use crate::transfer::{Transfer, Unsettled, peek_header};
use crate::{deltas, fork, tidy};
use backup::FileError;
use config::backup::Location;
use errors::Diagnostic;
use ring::RingId;
use std::io::Read;

/// The memory for the pages that the ring has read ahead, and for the copies of one block. A larger value is
/// held a few times on top of this.
const STREAM_BYTES: usize = 8 << 20;
/// An attempt fails if so many uploads of the failed attempts before it cannot be read. With an access key
/// that may write but not read, each further attempt would leave another file.
const UNREADABLE_UPLOADS_MAX: usize = 3;
/// An idle ring reads its newest backup again once in so many attempts, which is daily by default. Providers
/// bill downloads.
const ATTEMPTS_PER_CHECK: u64 = 96;

/// The memory that a backup of about this size needs.
pub fn memory_bytes(location: &Location, bytes_estimate: u64) -> usize {
    match location {
        Location::Directory(_) => STREAM_BYTES,
        Location::S3 { .. } => STREAM_BYTES + crate::s3::part_bytes(bytes_estimate),
    }
}

/// The highest sequence number that a ring's files show it to have used, or 0.
pub fn last_sequence(storage: &dyn Storage, ring: RingId) -> Result<u64, Diagnostic> {
    let listing = Listing::read(storage, Some(ring))?;
    let Some((newest, _)) = listing.published().next_back() else { return Ok(0) };
    // An attempt that has left no file still orders the deltas after it. They may continue any earlier base.
    let bases = Vec::from_iter(listing.published().map(|(name, _)| name.sequence));
    // The listing has no upper bound, and stops at the first chain that it finds.
    let (chains, _) = deltas::newest(storage, ring, &bases, u64::MAX, |_| true)?;
    let of_deltas = chains.values().flat_map(|chain| chain.files.keys()).map(|name| name.attempt);
    Ok(listing.unfinished().map(|name| name.sequence).chain(of_deltas).fold(newest.sequence, u64::max))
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
    /// Whether the keys open the ring's other backups.
    pub key_check: KeyCheck,
}

/// The result of trying a set of keys on all backups of a ring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyCheck {
    /// A digest of the public keys. It is empty if there were none, or if the check is still to be made.
    pub keys: String,
    /// How many backups none of them decrypts.
    pub undecryptable: u64,
}

/// The result of an attempt that succeeded.
#[derive(Debug)]
pub struct AttemptEnd {
    /// The newest backup.
    pub saved: Saved,
    /// Why old files were not deleted.
    pub untidy: Option<Diagnostic>,
}

/// Why an attempt is made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Occasion {
    /// The interval has passed.
    #[default]
    Schedule,
    /// A caller waits for a backup that has just been verified.
    Request,
    /// The same, and this ring is the one that goes on after a fork.
    TakeOver,
}

/// What an attempt asks of its ring.
pub trait SavedRing {
    /// Starts a backup. Returns the Unix time of its instant, and its bytes.
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic>;
    /// Fails if a later attempt has begun, which supersedes this one.
    fn confirm_claim(&self) -> Result<(), Diagnostic>;
}

/// An attempt to save a ring.
pub struct SaveJob<'a> {
    /// The destination.
    pub transfer: Transfer<'a>,
    /// The ring's id.
    pub ring: RingId,
    /// The number that the ring gave this attempt.
    pub sequence: u64,
    /// How many attempts have failed or were interrupted directly before it.
    pub failures: u32,
    /// The ring's last success, if that was in this destination.
    pub previous: Option<&'a Saved>,
    /// Why it is made.
    pub occasion: Occasion,
    /// About the size of the backup, or more.
    pub bytes_estimate: u64,
}

/// Gives a base the time in its header, so that a node can detect a replaced base from its header alone.
struct Base<'a>(&'a dyn SavedRing);

impl SavedRing for Base<'_> {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let (header, content) = peek_header(self.0.take()?.1)?;
        Ok((header.time_ms / 1000, Box::new(content)))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        self.0.confirm_claim()
    }
}

impl SaveJob<'_> {
    /// Stores a backup, unless the previous one has the same content and is still the newest intact one in
    /// the destination.
    pub fn run(&self, source: &dyn SavedRing) -> Result<AttemptEnd, Diagnostic> {
        Ok(self.attempt(source, false)?.0)
    }

    /// Stores a backup that begins a chain. It is always a new file, because deltas start from the position
    /// in its header.
    pub fn run_base(&self, source: &dyn SavedRing) -> Result<(AttemptEnd, ChainLinkId), Diagnostic> {
        let (end, written) = self.attempt(&Base(source), true)?;
        Ok((end, written.expect("a base is always written")))
    }

    /// Looks for a fork, settles earlier uploads, saves, and deletes old files. `is_base` says that the
    /// backup begins a chain. Also returns the id of the new file, unless none was needed.
    fn attempt(
        &self,
        source: &dyn SavedRing,
        is_base: bool,
    ) -> Result<(AttemptEnd, Option<ChainLinkId>), Diagnostic> {
        let (storage, listing) = (self.transfer.storage, self.list()?);
        let newest = listing.published().next_back();
        if self.transfer.keys.recipient().is_none() && newest.is_some_and(|(name, _)| name.is_encrypted) {
            let cause = "the ring's backups there are encrypted, and this node has no secret";
            let fix = "start it with --secret-file, or set another --backup-to for unencrypted backups";
            return Err(unusable("write to", &storage.location(), cause, fix));
        }
        let fork = self.find_fork(&listing, source)?;
        let unsettled = self.settle_unfinished(&listing, fork.is_some())?;
        let listing = if listing.unfinished().next().is_some() { self.list()? } else { listing };
        let ends_fork = fork.is_some() && self.occasion == Occasion::TakeOver;
        // A fork that was found among deltas begins at a number that no backup has yet.
        let sequence_min = fork.filter(|_| ends_fork).map_or(0, |start| start.saturating_add(1));
        let (saved, written) = self.save(&listing, source, is_base || ends_fork, sequence_min)?;
        if written.is_some() && !Listing::read(storage, None)?.published().any(|(name, _)| name == saved.name)
        {
            return Err(unlisted(&storage.location(), &saved.name.to_string()));
        }
        if ends_fork {
            storage.touch(&ForkMark { sequence: saved.name.sequence, is_start: false }.name(self.ring))?;
        }
        // During a fork nothing is deleted (invariant 3), and the fork is reported as the reason.
        let tidied = match fork.filter(|_| !ends_fork) {
            Some(sequence) => Err(fork::error(storage, sequence)),
            None => tidy::thin_out(self.transfer, saved.name, is_base),
        };
        // The backup is safe, so a failed check does not fail the attempt. The next attempt repeats it.
        let saved = Saved { key_check: self.check_keys().unwrap_or_default(), ..saved };
        Ok((AttemptEnd { saved, untidy: tidied.and(unsettled).err() }, written))
    }

    fn list(&self) -> Result<Listing, Diagnostic> {
        Listing::read(self.transfer.storage, Some(self.ring))
    }

    fn is_of_failed_attempt(&self, name: BackupName) -> bool {
        (self.sequence.saturating_sub(self.failures.into())..self.sequence).contains(&name.sequence)
    }

    /// The sequence number at which the present fork began. It records one that it is the first to find. A
    /// backup is another copy's if it has this attempt's number or a later one, or if it is newer than the
    /// last success and no failed attempt explains it.
    fn find_fork(&self, listing: &Listing, source: &dyn SavedRing) -> Result<Option<u64>, Diagnostic> {
        let is_foreign = |name: &BackupName| {
            let is_unrecorded = self.previous.is_some_and(|previous| *name > previous.name);
            name.sequence >= self.sequence || is_unrecorded && !self.is_of_failed_attempt(*name)
        };
        let foreign = listing.published().map(|(name, _)| name).find(is_foreign);
        if foreign.is_some() {
            // It may be the backup of this attempt's successor.
            source.confirm_claim()?;
        }
        fork::record(self.transfer.storage, listing, self.ring, foreign.map(|name| name.sequence))
    }

    /// Settles the uploads of earlier attempts. During a fork, these are only those of this ring's failed
    /// attempts, because the others may be the other copy's. The outer error ends the attempt, and the inner
    /// one does not.
    fn settle_unfinished(
        &self,
        listing: &Listing,
        is_forked: bool,
    ) -> Result<Result<(), Diagnostic>, Diagnostic> {
        let is_due = |name: &BackupName| {
            if is_forked { self.is_of_failed_attempt(*name) } else { name.sequence <= self.sequence }
        };
        let (newest, mut unreadable) = (listing.published().next_back().map(|(name, _)| name), Vec::new());
        let settled = tidy::try_each(listing.unfinished().rev().filter(is_due), |name| {
            // An upload that is older than a published backup is obsolete, and may be removed.
            self.transfer.settle(&name.to_string(), Some(name) < newest).map_err(
                |unsettled| match unsettled {
                    Unsettled::Unreadable(error) => {
                        unreadable.extend(self.is_of_failed_attempt(name).then(|| error.clone()));
                        error
                    }
                    Unsettled::Unchangeable(error) => error,
                },
            )
        });
        if unreadable.len() >= UNREADABLE_UPLOADS_MAX { Err(unreadable.swap_remove(0)) } else { Ok(settled) }
    }

    /// Returns the newest backup, and its id if it was written now. With `needs_file`, a file is written even
    /// if nothing has changed. Its number is this attempt's, raised to `sequence_min` and above all published
    /// ones.
    fn save(
        &self,
        listing: &Listing,
        source: &dyn SavedRing,
        needs_file: bool,
        sequence_min: u64,
    ) -> Result<(Saved, Option<ChainLinkId>), Diagnostic> {
        let (transfer, newest) = (self.transfer, listing.published().next_back());
        // `previous` remains only if it can stand in for this backup. After a failure it cannot: the
        // interrupted attempt may still publish its file, which would look foreign unless a later one is
        // recorded.
        let previous = self.previous.filter(|_| self.failures == 0 && !needs_file);
        let previous = previous.filter(|saved| newest == Some((saved.name, saved.bytes)));
        // Nor can a backup with deltas. A restore would apply those, even if the ring has since gone back to
        // the backup's content.
        let previous = previous.filter(|saved| {
            matches!(deltas::first(transfer.storage, self.ring, saved.name.sequence..u64::MAX), Ok(None))
        });
        // An idle ring relies on one file for a long time, in which that file can rot.
        let is_check_due = |saved: &Saved| {
            self.occasion != Occasion::Schedule
                || saved.is_unchanged && self.sequence.is_multiple_of(ATTEMPTS_PER_CHECK)
        };
        let previous = previous.filter(|saved| !is_check_due(saved) || self.is_intact(saved));
        // A ring that was idle probably still is, so it is compared before anything is uploaded.
        if let Some(idle) = previous.filter(|saved| saved.is_unchanged)
            && transfer.digest(&mut source.take()?.1).map_err(|e| e.diagnose("the backup"))? == idle.digest
        {
            return Ok((idle.clone(), None));
        }
        let (time_s, mut content) = source.take()?;
        let sequence = self
            .sequence
            .max(sequence_min)
            .max(newest.map_or(0, |(name, _)| name.sequence.saturating_add(1)));
        if sequence > self.sequence {
            // A superseded attempt must not be numbered after its successor.
            source.confirm_claim()?;
        }
        let name = BackupName {
            ring: self.ring,
            sequence,
            time_s,
            is_encrypted: transfer.keys.recipient().is_some(),
        };
        // `store` keeps no file, and returns `None`, if the content turns out to have this digest.
        let unwanted = previous.map(|saved| saved.digest.as_str());
        Ok(match transfer.store(&name.to_string(), &mut content, self.bytes_estimate, unwanted)? {
            Some(new) => {
                let (id, key_check) = (ChainLinkId::of_base(name, new.summary.sha256), KeyCheck::default());
                (
                    Saved { name, bytes: new.bytes, digest: new.digest, is_unchanged: false, key_check },
                    Some(id),
                )
            }
            None => {
                (Saved { is_unchanged: true, ..previous.expect("its digest was unwanted").clone() }, None)
            }
        })
    }

    fn is_intact(&self, saved: &Saved) -> bool {
        let Ok(file) = self.transfer.storage.read(&saved.name.to_string()) else { return false };
        let digest =
            self.transfer.keys.decrypt(file).and_then(|mut content| self.transfer.digest(&mut content));
        digest.is_ok_and(|digest| digest == saved.digest)
    }

    /// Reads the start of every encrypted backup, and of the first and last of its deltas, unless the same
    /// keys have opened them before.
    fn check_keys(&self) -> Result<KeyCheck, Diagnostic> {
        let mut check = KeyCheck { keys: self.transfer.keys.digest(), undecryptable: 0 };
        if self.previous.is_some_and(|previous| previous.key_check == check) {
            return Ok(check);
        }
        let bases: Vec<BackupName> =
            self.list()?.published().map(|(name, _)| name).filter(|name| name.is_encrypted).collect();
        let sequences: Vec<u64> = bases.iter().map(|name| name.sequence).collect();
        // No chain is enough, so that all are listed.
        let (chains, _) = deltas::newest(self.transfer.storage, self.ring, &sequences, u64::MAX, |_| false)?;
        for base in bases {
            let deltas = chains.get(&base.sequence).map_or(&[][..], |chain| &chain.published);
            // A delta has no size if only its receipt is left.
            let ends = deltas.first().into_iter().chain(deltas.last()).filter(|delta| delta.bytes.is_some());
            for name in [base.to_string()].into_iter().chain(ends.map(|delta| delta.name.to_string())) {
                match self.transfer.header(&name) {
                    Ok(Err(FileError::OtherKey | FileError::Encrypted)) => {
                        check.undecryptable += 1;
                        break;
                    }
                    Ok(_) => {}
                    // The next attempt checks again.
                    Err(_) => check.keys.clear(),
                }
            }
        }
        Ok(check)
    }
}
