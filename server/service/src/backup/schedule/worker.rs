//! The blocking part of a scheduled backup, and the thread that runs it.
//!
//! Invariant: a [`Worker`] has at most one thread, even if a file system blocks that thread forever.

use super::record::ScheduleRecord;
use crate::Api;
use crate::backup::stream::BackupStream;
use bytes::{Buf, Bytes};
use config::backup::Location;
use core::time::Duration;
use destination::encryption::BackupKeys;
use destination::name::marker;
use destination::pace::Supervision;
use destination::save::{AttemptEnd, Occasion, SaveJob, SavedRing, memory_bytes};
use destination::storage::{Storage, unusable};
use destination::transfer::Transfer;
use errors::Diagnostic;
use futures_util::StreamExt;
use ring::RingId;
use runtime::budget::Class;
use std::io::{self, Read};
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// A thread that takes no step for this long is abandoned. It is longer than any timeout of a request.
const STUCK_AFTER: Duration = Duration::from_secs(360);

/// Runs one task at a time.
#[derive(Default)]
pub(super) struct Worker(Weak<Supervision>);

struct CancelOnDrop(Arc<Supervision>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Worker {
    /// Dropping the future cancels the work.
    pub(super) async fn run<T: Send + 'static>(
        &mut self,
        task: Task,
        work: impl FnOnce(Task, &Supervision) -> Result<T, Diagnostic> + Send + 'static,
    ) -> Result<T, Diagnostic> {
        let stuck = unusable(
            "use",
            &task.location,
            "an access to it has not returned",
            "check its mount and its server",
        );
        if self.0.strong_count() > 0 {
            return Err(stuck);
        }
        let (guard, (sender, mut ended)) = (CancelOnDrop(Arc::default()), oneshot::channel());
        let supervision = Arc::clone(&guard.0);
        self.0 = Arc::downgrade(&supervision);
        let started = std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            let result = work(task, &supervision);
            drop(supervision);
            _ = sender.send(result);
        });
        started.map_err(|e| {
            Diagnostic::new(
                errors::INTERNAL,
                "cannot start a thread",
                e.to_string(),
                "raise the limit on threads",
            )
        })?;
        loop {
            match timeout(STUCK_AFTER, &mut ended).await {
                Ok(Ok(result)) => return result,
                Err(_) if guard.0.has_advanced() => {}
                Ok(Err(_)) | Err(_) => return Err(stuck),
            }
        }
    }
}

/// What a thread needs to use the destination.
pub(super) struct Task {
    pub(super) api: Api,
    pub(super) location: Location,
    pub(super) ring: RingId,
    pub(super) record: ScheduleRecord,
}

impl Task {
    /// Reads AWS's credentials file again, which may have been renewed.
    fn open(&self) -> Result<Box<dyn Storage>, Diagnostic> {
        destination::open(&self.location, &config::environment()?)
    }

    fn has_marker(&self, storage: &dyn Storage) -> Result<bool, Diagnostic> {
        Ok(storage.list(&marker(self.ring))?.contains_key(&marker(self.ring)))
    }

    pub(super) fn check(&self) -> Result<(), Diagnostic> {
        if self.has_marker(&*self.open()?)? || self.record.saved_at(&self.location).is_none() {
            return Ok(());
        }
        let cause = format!("it lacks {}, which the ring has written", marker(self.ring));
        let fix = "let all nodes share one destination; if it was emptied on purpose, create an empty file of that name";
        Err(unusable("recognise", &self.location, cause, fix))
    }

    pub(super) fn save(
        &self,
        runtime: &Handle,
        occasion: Occasion,
        bytes_estimate: u64,
        supervision: &Supervision,
    ) -> Result<AttemptEnd, Diagnostic> {
        let _memory =
            self.api.account().force(Class::Responses, memory_bytes(&self.location, bytes_estimate));
        let (storage, keys) = (self.open()?, BackupKeys::parse(self.api.info.backup_keys())?);
        let previous = self.record.saved_at(&self.location);
        let job = SaveJob {
            transfer: Transfer { storage: &*storage, keys: &keys, supervision },
            ring: self.ring,
            sequence: self.record.sequence,
            failures: self.record.failures,
            previous: previous.as_ref(),
            occasion,
            bytes_estimate,
        };
        let end = job.run(&Source { task: self, runtime })?;
        // A second marker would hide that a directory is not shared or not mounted. In a bucket, the first may have expired.
        if (previous.is_none() || matches!(self.location, Location::S3 { .. }))
            && !self.has_marker(&*storage)?
        {
            storage.touch(&marker(self.ring))?;
        }
        Ok(end)
    }
}

/// The error of an attempt that has lost its claim.
pub(super) fn superseded() -> Diagnostic {
    let cause = "another node has taken it over, because this one was cut off or paused";
    Diagnostic::new(errors::BACKUP_INTERRUPTED, "the backup was interrupted", cause, "start it again")
}

/// The ring, as the thread of an attempt reaches it.
struct Source<'a> {
    task: &'a Task,
    runtime: &'a Handle,
}

impl SavedRing for Source<'_> {
    fn take(&self) -> Result<(u64, Box<dyn Read>), Diagnostic> {
        let chunks =
            self.runtime.block_on(self.task.api.take_backup()).map_err(|e| e.diagnostic().clone())?;
        Ok((
            auth::now_s(),
            Box::new(ChunkReader { chunks, unread: Bytes::new(), runtime: self.runtime.clone() }),
        ))
    }

    fn confirm_claim(&self) -> Result<(), Diagnostic> {
        // A timer that is polled on this thread would panic if the runtime shut down meanwhile.
        let collection = Arc::clone(&self.task.api.ring_collection);
        let read = self.runtime.block_on(self.runtime.spawn(async move { collection.sync().await }));
        let records = read.map_err(|_| superseded())?.map_err(|e| e.diagnostic().clone())?;
        (ScheduleRecord::read(&records) == self.task.record).then_some(()).ok_or_else(superseded)
    }
}

/// The stream only waits for a channel, so it can also be read while the runtime shuts down.
struct ChunkReader {
    chunks: BackupStream,
    unread: Bytes,
    runtime: Handle,
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(chunk) = self.runtime.block_on(self.chunks.next()) else { return Ok(0) };
            self.unread = chunk.map_err(|e| io::Error::other(e.diagnostic().clone()))?.data;
        }
        (&mut self.unread).reader().read(buffer)
    }
}
