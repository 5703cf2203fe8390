//! Carries the bytes of a backup's file from the task that produces them to their reader.
//!
//! Invariants:
//! 1. The stream ends with the file's last byte, or with an error.
//! 2. At most two pages of entries wait for a slow client.

use super::backup_error;
use crate::Api;
use crate::error::closed;
use bytes::Bytes;
use core::time::Duration;
use futures_util::stream::{self, BoxStream, StreamExt};
use messages::api::backup::BackupError;
use proto::error::ApiError;
use proto::v1::BackupChunk;
use runtime::handle::HandleError;
use runtime::task;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Well below the message limit of gRPC clients, which is 4 MiB by default.
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// A client that reads nothing for this long loses its backup, as it would in the core.
const STALL_MAX: Duration = Duration::from_mins(1);

/// A chunk, the end of a complete file, or an error.
type Item = Result<Option<BackupChunk>, ApiError>;

/// The bytes of a backup. Its end means that the file is complete, unless an error came before. Dropping it
/// ends the backup.
pub type BackupStream = BoxStream<'static, Result<BackupChunk, ApiError>>;

impl Api {
    /// Runs `produce`, and returns once it has sent its first bytes or failed.
    pub(super) async fn stream<F>(
        &self,
        produce: impl FnOnce(Api, Sender) -> F,
    ) -> Result<BackupStream, ApiError>
    where
        F: Future<Output = Result<(), ApiError>> + Send + 'static,
    {
        let (items, receiver) = mpsc::channel(1);
        let produced =
            produce(self.clone(), Sender { items: items.clone(), shutdown: self.info.shutdown.clone() });
        // In a task, so that a backup is ended even if its client leaves while it begins.
        task::spawn(async move {
            let end = produced.await.map(|()| None);
            // If this fails, the client is gone, or the closed channel tells it that the backup is lost.
            let _ = items.send_timeout(end, STALL_MAX).await;
        });
        let chunks = stream::try_unfold(receiver, |mut receiver| async {
            let item = receiver.recv().await.unwrap_or_else(|| Err(backup_error(&BackupError::Lost)));
            item.map(|chunk| chunk.zip(Some(receiver)))
        });
        let (first, rest) = chunks.boxed().into_future().await;
        Ok(stream::iter(first.transpose()?.map(Ok)).chain(rest).boxed())
    }
}

/// The producer's end of a [`BackupStream`].
pub(super) struct Sender {
    items: mpsc::Sender<Item>,
    shutdown: CancellationToken,
}

impl Sender {
    /// Sends parts of the file, with the number of entries that were read so far and of those that are
    /// expected in all.
    pub(super) async fn send(
        &self,
        parts: Vec<Bytes>,
        entries: u64,
        entries_estimate: u64,
    ) -> Result<(), ApiError> {
        for mut part in parts {
            while !part.is_empty() {
                let data = part.split_to(part.len().min(CHUNK_BYTES_MAX));
                let chunk = BackupChunk { data, entries, entries_estimate };
                let sent = self.items.send_timeout(Ok(Some(chunk)), STALL_MAX).await;
                sent.map_err(|_| backup_error(&BackupError::Lost))?;
            }
        }
        Ok(())
    }

    /// Runs `work`, unless the reader leaves or the node stops first.
    pub(super) async fn while_read(
        &self,
        work: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<(), ApiError> {
        tokio::select! {
            done = work => done,
            () = self.items.closed() => Err(backup_error(&BackupError::Lost)),
            () = self.shutdown.cancelled() => Err(closed(HandleError::NotSubmitted)),
        }
    }
}
