//! Produces the file of a full backup: of the ring, of its partitions that have a quorum, or of one
//! collection.
//!
//! The core takes a cut and pins it. This module then asks for the pinned entries page by page, encodes them,
//! and streams the bytes to the reader. The file's header also has the *ring's records*: its users and
//! settings.

use super::cut::{PinnedCut, expiry_times};
use super::stream::{BackupStream, Sender};
use super::{backup_result, mismatch};
use crate::Api;
use crate::error::closed;
use auth::Caller;
use backup::{FULL_FORMAT, Header, PARTIAL_FORMAT, Writer};
use messages::Request;
use messages::api::backup::{BackupReply, BackupRequest};
use proto::error::ApiError;
use runtime::offload;
use store::Key;
use store::backup::BackupEntry;

impl Api {
    /// Starts a backup, and returns once its instant is fixed.
    pub async fn take_backup(&self) -> Result<BackupStream, ApiError> {
        self.start_backup(BackupRequest::Begin).await
    }

    /// Like [`Api::take_backup`], but it leaves out the partitions that have no quorum. The file's header
    /// names them.
    pub async fn take_partial_backup(&self) -> Result<BackupStream, ApiError> {
        // The permission is checked first, here and below, so that no other step answers a caller who lacks
        // it.
        self.authorize_step(BackupRequest::Begin)?;
        self.start_backup(BackupRequest::BeginPartial { skipped: self.lost_partitions().await? }).await
    }

    /// Like [`Api::take_backup`], for one collection, which must exist.
    pub async fn take_collection_backup(&self, collection: Key) -> Result<BackupStream, ApiError> {
        self.authorize_step(BackupRequest::BeginCollection { collection: collection.clone() })?;
        self.describe_collection(&collection).await?;
        self.start_backup(BackupRequest::BeginCollection { collection }).await
    }

    /// Like [`Api::take_backup`], with the position from which a chain of deltas can start.
    pub(super) async fn take_base(&self) -> Result<BackupStream, ApiError> {
        self.stream(|api, to| async move {
            let (cut, header, link) = api.begin_link(None).await?;
            to.while_read(api.send_file(cut, header.into_base(link), None, &to)).await
        })
        .await
    }

    async fn start_backup(&self, begin: BackupRequest) -> Result<BackupStream, ApiError> {
        self.stream(|api, to| async move { api.produce(begin, &to).await }).await
    }

    async fn produce(&self, begin: BackupRequest, to: &Sender) -> Result<(), ApiError> {
        let collection =
            if let BackupRequest::BeginCollection { collection } = &begin { Some(collection) } else { None };
        let reply = self.backup_step(begin.clone()).await?;
        let BackupReply::Begun { backup, version_max, entries_estimate, missing, undecided_transactions } =
            reply
        else {
            return Err(mismatch(reply));
        };
        let cut = PinnedCut::new(self, backup, entries_estimate);
        // The caller may lack the permission to read the status.
        let node = self.on_behalf_of(Caller::default());
        let send_all = async {
            let status = node.node_status().await?;
            let ring_records = match collection {
                Some(name) => node.index_records_for_backup(name).await,
                // With partitions missing, this node's own copy of the records has to do.
                None => node.ring_records_for_backup(!missing.is_empty()).await?,
            };
            let header = Header {
                collection: collection.map(|name| String::from_utf8_lossy(name.as_bytes()).into_owned()),
                missing_partitions: Header::partition_bits(missing.iter().map(|id| id.0)),
                undecided_transactions,
                ..self.header(&status, version_max, ring_records)
            };
            self.send_file(cut, header, collection, to).await
        };
        to.while_read(send_all).await
    }

    /// Sends the header and all pages of a cut. `collection` is set for the backup of one collection.
    async fn send_file(
        &self,
        mut cut: PinnedCut,
        header: Header,
        collection: Option<&Key>,
        to: &Sender,
    ) -> Result<(), ApiError> {
        let format = if header.is_partial() { PARTIAL_FORMAT } else { FULL_FORMAT };
        let (backup, bytes) = (cut.backup, header.ring_records.len());
        let mut writer =
            offload::convert_if_large(self.account(), bytes, move || Writer::new(&header, format)).await;
        // `Next` names no collection, so it needs access to all keys, and the node sends it in its own name.
        // The caller's access to the collection is checked below, again for each page.
        let handle =
            collection.map_or_else(|| self.handle.clone(), |_| self.handle.on_behalf_of(Caller::default()));
        let next = || handle.submit(Request::Backup(Box::new(BackupRequest::Next { backup })));
        let mut pending = Some(next().await.map_err(closed)?);
        while let Some(page) = pending {
            // The core reads the next page while these bytes are sent.
            to.send(writer.take(), writer.counts().total(), cut.entries_estimate).await?;
            let reply = backup_result(page.answer().await.map_err(closed)?)?;
            let BackupReply::Entries { entries, left_ms, is_last } = reply else {
                return Err(mismatch(reply));
            };
            let expiries = expiry_times(left_ms);
            if let Some(name) = collection {
                self.authorize_step(BackupRequest::BeginCollection { collection: name.clone() })?;
            }
            pending = if is_last { None } else { Some(next().await.map_err(closed)?) };
            let bytes = entries.iter().map(BackupEntry::wire_bytes).sum();
            let written = offload::convert_if_large(self.account(), bytes, move || {
                writer.write_expiring(&entries, &expiries).map(|()| writer)
            });
            writer = written.await.map_err(|e| e.diagnose("the backup"))?;
        }
        // The core has ended the backup with its last page, so dropping `cut` need not do that.
        cut.is_read = true;
        let entries = writer.counts().total();
        to.send(writer.finish(), entries, cut.entries_estimate).await
    }
}
