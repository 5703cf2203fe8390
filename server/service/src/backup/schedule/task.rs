//! The blocking part of a full backup, and of the check of the destination.
//!
//! With its first backup, a ring writes an empty *marker* file. A node that does not find it there has
//! another directory than the others, or has lost its mount.
//!
//! An *attempt* is here one try at a full backup. The node *claims* it in the ring's `ScheduleRecord`, which
//! gives it a sequence number, and it is *superseded* once another node has claimed a later one. An
//! unexpected number in the destination suggests that a second copy of the ring saves there too.

use super::chain_record::FullBackup;
use super::claim;
use super::record::ScheduleRecord;
use super::worker::ChunkReader;
use crate::Api;
use config::backup::Location;
use destination::chain::{ChainJob, ChainLinkId};
use destination::encryption::BackupKeys;
use destination::line::Tenure;
use destination::name::marker;
use destination::pace::Supervision;
use destination::save::{AttemptEnd, Occasion, SaveJob, SavedRing, last_sequence, memory_bytes};
use destination::storage::{Storage, unusable};
use destination::transfer::Transfer;
use errors::Diagnostic;
use ring::RingId;
use runtime::budget::Class;
use std::io::Read;
use tokio::runtime::Handle;
use tracing::{info, warn};

/// The result of an attempt that succeeded.
pub(super) enum Attempted {
    Saved {
        end: Box<AttemptEnd>,
        /// The backup's id, if it is a base.
        base: Option<ChainLinkId>,
        /// The recovery ID of the partition with the ring's own collection, from before the backup.
        recovery_id: u64,
    },
    /// The base of an idle ring was read again and is intact, so no backup was taken.
    BaseIntact { recovery_id: u64 },
}

/// What a thread needs to use the destination.
pub(super) struct Task {
    pub(super) api: Api,
    pub(super) location: Location,
    pub(super) ring: RingId,
    pub(super) tenure: Tenure,
    pub(super) record: ScheduleRecord,
}

impl Task {
    /// Opens the destination. This reads AWS's credentials file again, which may have been renewed.
    fn open(&self) -> Result<Box<dyn Storage>, Diagnostic> {
        destination::open(&self.location, &config::environment()?)
    }

    fn has_marker(&self, storage: &dyn Storage) -> Result<bool, Diagnostic> {
        // Every node asks regularly, and providers charge twelve times as much for a listing as for a read.
        let (name, is_expected) = (marker(self.ring), self.record.saved_at(&self.location).is_some());
        Ok(is_expected && storage.read(&name).is_ok() || storage.list(&name)?.contains_key(&name))
    }

    /// Fails if the destination is unusable, or lacks the marker although the ring has saved there.
    pub(super) fn check(&self) -> Result<(), Diagnostic> {
        if self.has_marker(&*self.open()?)? || self.record.saved_at(&self.location).is_none() {
            return Ok(());
        }
        let cause = format!("it lacks {}, which the ring has written", marker(self.ring));
        let fix = "let all nodes share one destination; if it was emptied on purpose, create an empty file of that name";
        Err(unusable("recognise", &self.location, cause, fix))
    }

    fn recovery_id(&self, runtime: &Handle) -> Result<u64, Diagnostic> {
        // A timer that is polled on this thread would panic if the runtime shut down meanwhile.
        let api = self.api.clone();
        runtime
            .block_on(runtime.spawn(async move { api.recovery_id().await }))
            .map_err(|_| claim::superseded())?
    }

    /// The number of the first attempt after a salvage, which goes on after the numbers in the destination.
    ///
    /// The ring would otherwise take its own backups for those of a copy. A real copy is still found, when it
    /// next saves.
    fn sequence_after_salvage(&self, storage: &dyn Storage, runtime: &Handle) -> Result<u64, Diagnostic> {
        let (claimed, last) = (self.record.sequence, last_sequence(storage, self.ring)?);
        if last < claimed {
            return Ok(claimed);
        }
        // A superseded attempt must not be numbered after its successor.
        claim::confirm(&self.api, runtime, &self.record)?;
        info!(
            last,
            "a salvage has lost the record of the backups, so they go on after the last in the destination"
        );
        Ok(last.saturating_add(1))
    }

    /// Runs the attempt that this node has claimed. It blocks until the backup is stored.
    pub(super) fn save(
        &self,
        runtime: &Handle,
        kind: FullBackup,
        occasion: Occasion,
        bytes_estimate: u64,
        supervision: &Supervision,
    ) -> Result<Attempted, Diagnostic> {
        let _memory = self.api.account().force(Class::Backups, memory_bytes(&self.location, bytes_estimate));
        let (storage, keys) = (self.open()?, BackupKeys::parse(self.api.info.backup_keys())?);
        let transfer = Transfer { storage: &*storage, keys: &keys, supervision };
        let recovery_id = self.recovery_id(runtime)?;
        let is_salvaged = self.record.is_from_before_salvage(recovery_id);
        self.tenure.mark_beginning(&*storage)?;
        // Reading the base again replaces a backup only if no attempt has failed. An interrupted attempt may
        // still publish its file, which would look like that of a copy of the ring unless a later one is
        // recorded.
        if let (FullBackup::CheckBase(base), Occasion::Schedule, 0) = (kind, occasion, self.record.failures)
            && !is_salvaged
        {
            // The term matters only for writing deltas.
            let job = ChainJob { transfer, ring: self.ring, term: 0, sequence: self.record.sequence };
            let Some(damage) = job.find_damage(base)? else {
                return Ok(Attempted::BaseIntact { recovery_id });
            };
            warn!(code = damage.code.code, "replacing the last backup: {}: {}", damage.message, damage.cause);
        }
        // `None` if the ring's last success was not in this destination.
        let previous = self.record.saved_at(&self.location);
        let job = SaveJob {
            transfer,
            ring: self.ring,
            sequence: if is_salvaged {
                self.sequence_after_salvage(&*storage, runtime)?
            } else {
                self.record.sequence
            },
            failures: self.record.failures,
            previous: if is_salvaged { None } else { previous.as_ref() },
            occasion,
            bytes_estimate,
        };
        let source = Source { task: self, runtime, is_base: kind != FullBackup::Ordinary };
        let (end, base) = match source.is_base {
            true => job.run_base(&source).map(|(end, base)| (end, Some(base)))?,
            false => (job.run(&source)?, None),
        };
        // In a directory, only the first backup writes the marker: writing it again would hide that the
        // directory is not shared or not mounted. In a bucket, the marker may have expired.
        if (previous.is_none() || matches!(self.location, Location::S3 { .. }))
            && !self.has_marker(&*storage)?
        {
            storage.touch(&marker(self.ring))?;
        }
        Ok(Attempted::Saved { end: Box::new(end), base, recovery_id })
    }
}

/// The ring, as the thread of an attempt reaches it.
struct Source<'a> {
    task: &'a Task,
    runtime: &'a Handle,
    is_base: bool,
}

impl SavedRing for Source<'_> {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let api = &self.task.api;
        let chunks = match self.is_base {
            true => self.runtime.block_on(api.take_base()),
            false => self.runtime.block_on(api.take_backup()),
        };
        let chunks = chunks.map_err(|e| e.diagnostic().clone())?;
        Ok((auth::now_s(), Box::new(ChunkReader::new(chunks, self.runtime.clone()))))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        claim::confirm(&self.task.api, self.runtime, &self.task.record)
    }
}
