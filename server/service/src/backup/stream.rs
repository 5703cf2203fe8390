//! A backup as a stream of its file's bytes.
//!
//! Invariants:
//! 1. The stream ends with the file's last byte, or with an error.
//! 2. At most two pages of entries wait for a slow client.
//! 3. However the stream ends, the core drops the backup's state.

use super::{backup_error, backup_result, mismatch};
use crate::Api;
use crate::error::closed;
use auth::Caller;
use backup::{FIRST_FORMAT, Header, PARTIAL_FORMAT, Writer};
use bytes::Bytes;
use core::time::Duration;
use futures_util::stream::{self, BoxStream, StreamExt};
use messages::Request;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::compat::Capability;
use proto::error::ApiError;
use proto::v1::BackupChunk;
use runtime::handle::HandleError;
use runtime::{offload, task};
use store::Key;
use store::backup::BackupEntry;
use telemetry::moment::Moment;
use tokio::sync::mpsc;

/// Well below the message limit of gRPC clients, which is 4 MiB by default.
const CHUNK_BYTES_MAX: usize = 256 << 10;
/// A client that reads nothing for this long loses its backup, as it would in the core.
const STALL_MAX: Duration = Duration::from_secs(60);
/// A list of the collections is incomplete while a member that counts as live does not reply.
const LISTINGS_MAX: usize = 3;

/// A chunk, the end of a complete file, or an error.
type Item = Result<Option<BackupChunk>, ApiError>;

/// The bytes of a backup. Its end means that the file is complete, unless an error came before. Dropping it ends the backup.
pub type BackupStream = BoxStream<'static, Result<BackupChunk, ApiError>>;

impl Api {
    /// Starts a backup, and returns once its instant is fixed.
    pub async fn take_backup(&self) -> Result<BackupStream, ApiError> {
        self.start_backup(BackupRequest::Begin).await
    }

    /// Like [`Api::take_backup`], but it leaves out the partitions that have no quorum. The file's header names them.
    pub async fn take_partial_backup(&self) -> Result<BackupStream, ApiError> {
        self.authorize_step(BackupRequest::Begin)?;
        self.start_backup(BackupRequest::BeginPartial { skipped: self.lost_partitions().await? }).await
    }

    /// Like [`Api::take_backup`], for one collection, which must exist.
    pub async fn take_collection_backup(&self, collection: Key) -> Result<BackupStream, ApiError> {
        self.authorize_step(BackupRequest::BeginCollection { collection: collection.clone() })?;
        self.describe_collection(&collection).await?;
        self.start_backup(BackupRequest::BeginCollection { collection }).await
    }

    async fn start_backup(&self, begin: BackupRequest) -> Result<BackupStream, ApiError> {
        let (items, receiver) = mpsc::channel(1);
        let api = self.clone();
        // In a task, so that a backup is ended even if its client leaves while it begins.
        task::spawn(async move {
            let end = api.produce(begin, &items).await.map(|()| None);
            // If this fails, the client is gone or gets the error of a closed channel.
            let _ = items.send_timeout(end, STALL_MAX).await;
        });
        let chunks = stream::try_unfold(receiver, |mut receiver| async {
            let item = receiver.recv().await.unwrap_or_else(|| Err(backup_error(&BackupError::Lost)));
            item.map(|chunk| chunk.zip(Some(receiver)))
        });
        let (first, rest) = chunks.boxed().into_future().await;
        Ok(stream::iter(first.transpose()?.map(Ok)).chain(rest).boxed())
    }

    async fn produce(&self, begin: BackupRequest, items: &mpsc::Sender<Item>) -> Result<(), ApiError> {
        let collection =
            if let BackupRequest::BeginCollection { collection } = &begin { Some(collection) } else { None };
        let reply = self.backup_step(begin.clone()).await?;
        let BackupReply::Begun { backup, version_max, entries_estimate, missing, undecided_transactions } =
            reply
        else {
            return Err(mismatch(reply));
        };
        // The caller may lack the permission to read the status, and may lose that to end the backup.
        let node = self.on_behalf_of(Caller::default());
        let send_all = async {
            let status = node.node_status().await?;
            let ring_records = match collection {
                _ if !status.durability.feature_level.has(Capability::RingCollection) => Bytes::new(),
                Some(name) => node.index_records_for_backup(name).await,
                None => node.ring_records_for_backup(!missing.is_empty()).await?,
            };
            let header = Header {
                ring_records,
                time_ms: Moment::now().unix_ms(),
                ring: status.ring.map_or(0, |ring| ring.0),
                version_max,
                release: self.info.version.to_owned(),
                collection: collection.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned()),
                missing_partitions: Header::partition_bits(missing.iter().map(|id| id.0)),
                undecided_transactions,
                replicas: status.replication_factor.into(),
            };
            let mut format =
                backup::format_for(status.durability.feature_level.has(Capability::CollectionAdmin));
            if header.is_partial() {
                format = PARTIAL_FORMAT;
            } else if collection.is_none() && format > FIRST_FORMAT && !node.may_have_quotas().await {
                // The request does not say which formats the client reads, so it gets the oldest that holds the ring.
                format = FIRST_FORMAT;
            }
            let bytes = header.ring_records.len();
            let writer =
                offload::convert_if_large(self.account(), bytes, move || Writer::new(&header, format)).await;
            self.send_file(backup, collection, writer, &Sender { items, entries_estimate }).await
        };
        let sent = tokio::select! {
            sent = send_all => sent,
            () = items.closed() => Err(backup_error(&BackupError::Lost)),
            () = self.info.shutdown.cancelled() => Err(closed(HandleError::NotSubmitted)),
        };
        if sent.is_err() {
            // If this fails, the backup's state expires.
            let _ = node.handle.submit(Request::Backup(Box::new(BackupRequest::End { backup }))).await;
        }
        sent
    }

    /// The listing is not of the backup's instant. If it misses a quota, the writer fails with an error that clients retry.
    async fn may_have_quotas(&self) -> bool {
        for _ in 0..LISTINGS_MAX {
            let Ok(listed) = self.collections.summaries().await else { break };
            let has_quotas = listed.collections.iter().any(|collection| collection.quota_bytes.is_some());
            if has_quotas || listed.is_complete {
                return has_quotas;
            }
        }
        true
    }

    async fn send_file(
        &self,
        backup: u64,
        collection: Option<&Key>,
        mut writer: Writer,
        to: &Sender<'_>,
    ) -> Result<(), ApiError> {
        // `Next` names no collection, so it needs access to all keys. The caller's access to one collection is checked below.
        let handle =
            collection.map_or_else(|| self.handle.clone(), |_| self.handle.on_behalf_of(Caller::default()));
        let next = || handle.submit(Request::Backup(Box::new(BackupRequest::Next { backup })));
        let mut pending = Some(next().await.map_err(closed)?);
        while let Some(page) = pending {
            // The core reads the next page while these bytes are sent.
            to.send(writer.take(), writer.counts().total()).await?;
            let reply = backup_result(page.answer().await.map_err(closed)?)?;
            let BackupReply::Entries { entries, is_last } = reply else { return Err(mismatch(reply)) };
            if let Some(name) = collection {
                self.authorize_step(BackupRequest::BeginCollection { collection: name.clone() })?;
            }
            pending = if is_last { None } else { Some(next().await.map_err(closed)?) };
            let bytes = entries.iter().map(BackupEntry::size_bytes).sum();
            let written = offload::convert_if_large(self.account(), bytes, move || {
                writer.write(&entries).map(|()| writer)
            });
            writer = written.await.map_err(|e| e.diagnose("the backup"))?;
        }
        let entries = writer.counts().total();
        to.send(writer.finish(), entries).await
    }
}

struct Sender<'a> {
    items: &'a mpsc::Sender<Item>,
    entries_estimate: u64,
}

impl Sender<'_> {
    async fn send(&self, parts: Vec<Bytes>, entries: u64) -> Result<(), ApiError> {
        for mut part in parts {
            while !part.is_empty() {
                let data = part.split_to(part.len().min(CHUNK_BYTES_MAX));
                let chunk = BackupChunk { data, entries, entries_estimate: self.entries_estimate };
                let sent = self.items.send_timeout(Ok(Some(chunk)), STALL_MAX).await;
                sent.map_err(|_| backup_error(&BackupError::Lost))?;
            }
        }
        Ok(())
    }
}
