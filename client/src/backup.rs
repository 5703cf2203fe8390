//! Backup and restore. `kvnode backup` and `kvnode restore` add files, verification and retries to these
//! calls.
//!
//! Taking a backup changes no data and is safe to repeat, so these calls pass `true` for `is_read` to
//! `Client::run` and `Node::failed`.

use crate::call_stream::Encode;
use crate::pool::Node;
use crate::route::Target;
use crate::unary::Write;
use crate::{Client, Error};
use prost::Message;
use proto::methods::backups;
use proto::v1;
use proto::v1::backups_client::BackupsClient;
use std::sync::Arc;
use std::time::Duration;
use tonic::{Status, Streaming};

/// A node ends a backup that makes no progress for a minute, so a longer silence means that it is stuck.
const SILENCE_MAX: Duration = Duration::from_secs(90);

/// A backup in progress. Dropping it ends the backup.
#[derive(Debug)]
pub struct Backup {
    chunks: Streaming<v1::BackupChunk>,
    node: Arc<Node>,
}

impl Backup {
    /// The next part of the file, or `None` after the last. After an error, start a new backup.
    pub async fn next(&mut self) -> Result<Option<v1::BackupChunk>, Error> {
        next_message(&mut self.chunks, &self.node).await
    }
}

/// The next message of a stream. After a failure the node gets a cooldown, so that a retry prefers another
/// node.
async fn next_message<T>(stream: &mut Streaming<T>, node: &Node) -> Result<Option<T>, Error> {
    let error = match tokio::time::timeout(SILENCE_MAX, stream.message()).await {
        Ok(Ok(message)) => return Ok(message),
        Ok(Err(status)) => node.failed(&status, true).error,
        Err(_) => Error::timed_out(&node.address, SILENCE_MAX),
    };
    node.start_cooldown();
    Err(error)
}

impl Client {
    /// Starts a backup of one consistent instant of the whole ring.
    pub async fn backup(&self) -> Result<Backup, Error> {
        self.take_backup(v1::TakeBackupRequest { partial: false }).await
    }

    /// Like [`Client::backup`], but it leaves out the partitions that have no quorum. The file's header then
    /// names them.
    pub async fn backup_partial(&self) -> Result<Backup, Error> {
        self.take_backup(v1::TakeBackupRequest { partial: true }).await
    }

    async fn take_backup(&self, request: v1::TakeBackupRequest) -> Result<Backup, Error> {
        let call = |c| async move { BackupsClient::new(c).take(request).await };
        let (response, node) = self.run(Target::Endpoint, true, call).await?;
        Ok(Backup { chunks: response.into_inner(), node })
    }

    /// Starts a backup of one collection. Fails with [`Error::NotFound`] if it does not exist.
    pub async fn backup_collection(&self, collection: &str) -> Result<Backup, Error> {
        let call = |c| async move {
            let request = v1::TakeCollectionRequest { collection: collection.to_owned() };
            BackupsClient::new(c).take_collection(request).await
        };
        let (response, node) = self.run(Target::Endpoint, true, call).await?;
        Ok(Backup { chunks: response.into_inner(), node })
    }

    /// Has a node save the ring to its `--backup-to`, and waits until the file is verified. The deadline
    /// applies only to the start.
    pub async fn save_backup(&self, request: v1::SaveBackupRequest) -> Result<v1::SaveBackupResponse, Error> {
        let (response, node) = self
            .run(Target::Endpoint, true, |c| async move { BackupsClient::new(c).save(request).await })
            .await?;
        let mut progress = response.into_inner();
        while let Some(message) = next_message(&mut progress, &node).await? {
            // Only the last message names the file. The others show that the node is still at work.
            if !message.file.is_empty() {
                return Ok(message);
            }
        }
        Err(node.failed(&Status::unavailable("the stream ended before the backup"), true).error)
    }

    /// Tells a node that a backup is verified and stored, for its metric of the last successful backup.
    pub async fn acknowledge_backup(&self) -> Result<(), Error> {
        let request = v1::AcknowledgeBackupRequest {};
        self.call::<v1::AcknowledgeBackupResponse>(backups::ACKNOWLEDGE, &request).await.map(drop)
    }

    /// Closes an empty ring to clients, or takes over from an interrupted restore.
    pub async fn begin_restore(
        &self,
        request: v1::BeginRestoreRequest,
    ) -> Result<v1::BeginRestoreResponse, Error> {
        self.call(backups::BEGIN_RESTORE, &request).await
    }

    /// Loads one block of a backup file.
    pub async fn load_block(&self, request: v1::LoadBlockRequest) -> Result<(), Error> {
        self.call::<v1::LoadBlockResponse>(backups::LOAD_BLOCK, &request).await.map(drop)
    }

    /// Opens the ring, once every block is loaded.
    pub async fn finish_restore(&self, request: v1::FinishRestoreRequest) -> Result<(), Error> {
        self.call::<v1::FinishRestoreResponse>(backups::FINISH_RESTORE, &request).await.map(drop)
    }

    /// Opens a standby at the newest point that it can load. Nothing stops its source.
    pub async fn promote(&self) -> Result<v1::PromoteResponse, Error> {
        self.promote_with(v1::PromoteRequest::default()).await
    }

    /// Like [`Client::promote`], with a choice of the point. The deadline does not apply to loading that
    /// point.
    pub async fn promote_with(&self, request: v1::PromoteRequest) -> Result<v1::PromoteResponse, Error> {
        self.change_role(backups::PROMOTE, &request).await
    }

    /// Closes the ring to clients and saves its last writes, or undoes that. The deadline does not apply to
    /// saving them.
    pub async fn demote(&self, request: v1::DemoteRequest) -> Result<v1::DemoteResponse, Error> {
        self.change_role(backups::DEMOTE, &request).await
    }

    /// Repeats a call for as long as the node answers that it is still working on it.
    async fn change_role<T: Message + Default>(
        &self,
        path: &'static str,
        request: &dyn Encode,
    ) -> Result<T, Error> {
        loop {
            match self.call(path, request).await {
                Err(error) if error.detail().is_some_and(|d| d.code == errors::ROLE_CHANGE_PENDING.code) => {}
                result => return result,
            }
        }
    }

    /// Creates the staged copy for the restore of one collection, and returns the restore's id.
    pub async fn begin_collection_restore(
        &self,
        request: v1::BeginCollectionRestoreRequest,
    ) -> Result<u64, Error> {
        Ok(self
            .call::<v1::BeginCollectionRestoreResponse>(backups::BEGIN_COLLECTION_RESTORE, &request)
            .await?
            .restore)
    }

    /// Loads one block of a backup file into the staged copy, which is discarded after a minute without this
    /// call.
    pub async fn load_collection_block(&self, request: v1::LoadCollectionBlockRequest) -> Result<(), Error> {
        self.call::<v1::LoadCollectionBlockResponse>(backups::LOAD_COLLECTION_BLOCK, &request).await.map(drop)
    }

    /// Replaces the collection with the staged copy, and returns its new revision.
    pub async fn finish_collection_restore(
        &self,
        request: v1::FinishCollectionRestoreRequest,
    ) -> Result<u64, Error> {
        // This is sent as a write, because a repeated call would find the copy gone, and report a restore
        // that has succeeded as abandoned.
        let write = self.collection_write(&request.collection, backups::FINISH_COLLECTION_RESTORE, &request);
        let write = Write { target: Target::Endpoint, ..write };
        Ok(self.write::<v1::FinishCollectionRestoreResponse>(write).await?.0.revision)
    }

    /// Discards the staged copy, if it still exists.
    pub async fn cancel_collection_restore(
        &self,
        request: v1::CancelCollectionRestoreRequest,
    ) -> Result<(), Error> {
        self.call::<v1::CancelCollectionRestoreResponse>(backups::CANCEL_COLLECTION_RESTORE, &request)
            .await
            .map(drop)
    }

    /// Moves a collection to a revision above `above`, compacts it there, and returns that revision.
    pub async fn raise_revision(&self, collection: &str, above: u64) -> Result<u64, Error> {
        let request = v1::RaiseRevisionRequest { collection: collection.to_owned(), above };
        Ok(self.call::<v1::RaiseRevisionResponse>(backups::RAISE_REVISION, &request).await?.revision)
    }
}
