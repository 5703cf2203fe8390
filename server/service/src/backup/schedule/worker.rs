//! The thread that uses the destination, and the reader through which it gets a backup's bytes.
//!
//! An access to a destination can block forever, for example on a dead network mount. So the work runs on a
//! thread of its own, and shares a `Supervision` with the task that waits for it. The work calls
//! `Supervision::step` to show that it advances, and fails at that call once the task has cancelled it.
//!
//! Invariant: a [`Worker`] has at most one thread, even if a file system blocks that thread forever.

use crate::backup::stream::BackupStream;
use bytes::{Buf, Bytes};
use config::backup::Location;
use core::time::Duration;
use destination::pace::Supervision;
use destination::storage::unusable;
use errors::Diagnostic;
use futures_util::StreamExt;
use std::io::{self, Read};
use std::sync::{Arc, Weak};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Longer than the timeout of any request to a destination, so that a slow request fails by itself first.
const STUCK_AFTER: Duration = Duration::from_mins(6);

/// Runs one piece of work at a time.
#[derive(Debug)]
pub(in crate::backup) struct Worker {
    /// The last thread's `Supervision`. It is alive for as long as that thread runs, even if it was
    /// abandoned.
    running: Weak<Supervision>,
    /// A thread that takes no step for this long is abandoned.
    stuck_after: Duration,
}

impl Default for Worker {
    fn default() -> Worker {
        Worker::new(STUCK_AFTER)
    }
}

struct CancelOnDrop(Arc<Supervision>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Worker {
    pub(super) fn new(stuck_after: Duration) -> Worker {
        Worker { running: Weak::new(), stuck_after }
    }

    /// Runs `work` on a new thread. Fails at once while an earlier thread is still blocked. Dropping the
    /// future cancels the work.
    pub(in crate::backup) async fn run<T: Send + 'static>(
        &mut self,
        location: &Location,
        work: impl FnOnce(&Supervision) -> Result<T, Diagnostic> + Send + 'static,
    ) -> Result<T, Diagnostic> {
        let stuck =
            unusable("use", location, "an access to it has not returned", "check its mount and its server");
        if self.running.strong_count() > 0 {
            return Err(stuck);
        }
        let (guard, (sender, mut ended)) = (CancelOnDrop(Arc::default()), oneshot::channel());
        let supervision = Arc::clone(&guard.0);
        self.running = Arc::downgrade(&supervision);
        let started = std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
            let result = work(&supervision);
            // The caller may start more work as soon as it has the result, so `running` must be free by then.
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
            match timeout(self.stuck_after, &mut ended).await {
                Ok(Ok(result)) => return result,
                Err(_) if guard.0.has_advanced() => {}
                // The thread has ended without a result, or has taken no step for a whole period.
                Ok(Err(_)) | Err(_) => return Err(stuck),
            }
        }
    }
}

/// Reads a backup's stream with blocking calls. The stream only waits for a channel, and uses no timer, so it
/// can also be read while the runtime shuts down.
pub(super) struct ChunkReader {
    chunks: BackupStream,
    unread: Bytes,
    runtime: Handle,
    /// The error with which the ring has ended the stream.
    pub(super) error: Option<Diagnostic>,
}

impl ChunkReader {
    pub(super) fn new(chunks: BackupStream, runtime: Handle) -> ChunkReader {
        ChunkReader { chunks, unread: Bytes::new(), runtime, error: None }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.unread.is_empty() {
            let Some(chunk) = self.runtime.block_on(self.chunks.next()) else { return Ok(0) };
            self.unread =
                chunk.map_err(|e| io::Error::other(self.error.insert(e.diagnostic().clone()).clone()))?.data;
        }
        (&mut self.unread).reader().read(buffer)
    }
}
