//! Backup and restore: the calls that the protocols offer, and their errors.
//!
//! The core does the work in *steps*, each of which is one `BackupRequest`. A restore of the ring takes three
//! calls: one begins it, one loads each block of the file, and one finishes it. `Caller::default()` stands
//! for the node's own permissions.

mod collection;
mod contents;
mod cut;
mod delta;
mod encrypted;
mod full;
mod pinned;
mod ring_records;
mod role;
pub mod schedule;
pub mod standby;
mod stream;

pub use collection::summary_to_wire;
pub use pinned::PinnedCollection;
pub use stream::BackupStream;

use crate::Api;
use crate::error::{failure, unexpected, value_too_long};
use auth::Caller;
use backup::{Block, ENTRIES_MAX};
use bytes::Bytes;
use destination::line::Tenure;
use errors::Diagnostic;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use proto::v1;
use ring::RingId;
use runtime::budget::{Account, Class};
use runtime::offload;
use store::Key;
use store::backup::BackupEntry;
use store::restore::{FIRST_VERSION_MAX, RESTORED_VERSION_MAX, RestoreId};

/// A block's content is held three times: decompressed, as entries, and in messages to other nodes.
const CONTENT_COPIES: usize = 3;
/// The detail that marks [`BackupError::PositionInvalid`], which has no code because no client gets it.
const CHAIN_ENDED: &str = "chain_ended";

fn backup_error(error: &BackupError) -> ApiError {
    backup_error_of("the collection", error)
}

/// `collection` is how the errors that concern one collection refer to it.
fn backup_error_of(collection: &str, error: &BackupError) -> ApiError {
    let not_empty = format!("{collection} is not empty; nothing was changed");
    let not_found = format!("{collection} does not exist");
    let (code, message, cause, fix) = match error {
        BackupError::UpgradeNotFinished => (
            errors::UPGRADE_UNFINISHED,
            "the ring does not support this yet; nothing was changed",
            "it is at the feature level of an earlier release, so that it can be rolled back".to_owned(),
            "upgrade all nodes and run 'kvnode upgrade finish --endpoint HOST:PORT'",
        ),
        BackupError::NoConsistentCut => (
            errors::BACKUP_NO_CUT,
            "the backup found no consistent instant",
            "in every round, leaders changed or nodes were slow".to_owned(),
            "retry; 'kvnode status' shows nodes that are slow or missing",
        ),
        BackupError::Lost => (
            errors::BACKUP_INTERRUPTED,
            "the backup was interrupted",
            "a node has stopped or needed the backup's memory for writes, or the client read nothing for a minute"
                .to_owned(),
            "start it again; if it keeps failing, check the nodes' free memory and the speed of the destination",
        ),
        BackupError::PositionInvalid => {
            let message = "the chain of backups cannot be continued";
            let cause = "the ring was restored, salvaged or repaired since the last point";
            let fix = "wait for the full backup that begins the next chain";
            return Diagnostic::new(errors::BACKUP_INTERRUPTED, message, cause, fix).with(CHAIN_ENDED, true).into();
        }
        BackupError::Restoring => (
            errors::RESTORE_UNFINISHED,
            "the ring is closed",
            "a restore is in progress or was interrupted".to_owned(),
            "wait for 'kvnode restore' to end, or run it again",
        ),
        BackupError::Standby => (
            errors::RING_IS_STANDBY,
            "the ring is a standby; nothing was changed",
            "it follows the backups of another ring".to_owned(),
            "open it with 'kvnode promote', or use another ring",
        ),
        BackupError::NotEmpty => (
            errors::RING_NOT_EMPTY,
            "the ring is not empty; nothing was changed",
            "it has keys or leases".to_owned(),
            "restore into a new ring whose nodes have --await-restore, which keeps applications and agents from writing first",
        ),
        BackupError::Superseded => (
            errors::RESTORE_SUPERSEDED,
            "this restore was abandoned",
            "another restore has taken over the ring".to_owned(),
            "let the other one finish, or stop it and run this one again",
        ),
        BackupError::CollectionNotEmpty => (
            errors::COLLECTION_NOT_EMPTY,
            not_empty.as_str(),
            "it has keys or leases".to_owned(),
            "restore under another name, or pass --overwrite to replace them",
        ),
        BackupError::CollectionNotFound => (
            errors::COLLECTION_NOT_FOUND,
            not_found.as_str(),
            "it has no keys, leases, history or quota".to_owned(),
            "check its name with 'kvnode collection list'",
        ),
        BackupError::CollectionRestoreEnded => (
            errors::RESTORE_SUPERSEDED,
            "this restore was abandoned",
            "another restore of the collection has taken over, or this one sent nothing for a minute"
                .to_owned(),
            "let the other one finish, or run this one again",
        ),
        BackupError::VersionTooHigh => (
            errors::VERSION_TOO_HIGH,
            "the version is too high; nothing was applied",
            format!(
                "the limit is {FIRST_VERSION_MAX} for raising a revision, and {RESTORED_VERSION_MAX} for a restore"
            ),
            "pass a lower number to --above",
        ),
        BackupError::Failed(Failure::Unavailable { .. }) => (
            errors::NO_QUORUM,
            "no quorum in a partition of the ring",
            "too few of its replicas responded in time".to_owned(),
            errors::UNAVAILABLE_FIX,
        ),
        BackupError::Failed(Failure::Unknown { .. }) => (
            errors::OUTCOME_UNKNOWN,
            "the outcome of the step is unknown",
            "no node confirmed or rejected it in time".to_owned(),
            "repeat it, which is safe; 'kvnode status' shows which nodes are missing",
        ),
        BackupError::Failed(other) => return failure(other, ""),
    };
    Diagnostic::new(code, message, cause, fix).into()
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn diagnostic(error: ApiError) -> Diagnostic {
    error.diagnostic().clone()
}

fn backup_result(reply: Reply) -> Result<BackupReply, ApiError> {
    let Reply::Backup(result) = reply else { return Err(unexpected(&reply)) };
    result.map_err(|error| backup_error(&error))
}

fn mismatch(reply: BackupReply) -> ApiError {
    unexpected(&Reply::Backup(Box::new(Ok(reply))))
}

fn restore_id(run: Option<v1::RestoreRun>) -> Result<RestoreId, Diagnostic> {
    run.map(|r| RestoreId { backup: r.fingerprint, run: r.run }).ok_or_else(|| {
        let fix = "pass what BeginRestore returned";
        Diagnostic::new(
            errors::REQUEST_MALFORMED,
            "no restore was given",
            "the field 'restore' is missing",
            fix,
        )
    })
}

/// Decodes a block of a backup file. The memory of its entries stays in the call's account until the call is
/// answered.
async fn decode_block(account: &Account, bytes: Bytes) -> Result<Vec<BackupEntry>, Diagnostic> {
    let block = Block::from_bytes(bytes).map_err(|e| e.diagnose("the block"))?;
    let content_bytes = block.content_bytes();
    account.hold(Class::Requests, CONTENT_COPIES * content_bytes + ENTRIES_MAX * size_of::<BackupEntry>())?;
    let entries = offload::convert_if_large(account, content_bytes, move || block.entries()).await;
    entries.map_err(|e| e.diagnose("the block"))
}

impl Api {
    async fn backup_step(&self, step: BackupRequest) -> Result<BackupReply, ApiError> {
        backup_result(self.call_core(Request::Backup(Box::new(step))).await?)
    }

    async fn ring_id(&self) -> Result<RingId, Diagnostic> {
        let status = self.node_status().await.map_err(diagnostic)?;
        status.ring.ok_or_else(|| diagnostic(failure(&Failure::NotReady { phase: status.phase }, "")))
    }

    /// Checks the caller's permissions for a step, without taking it.
    fn authorize_step(&self, step: BackupRequest) -> Result<(), Diagnostic> {
        self.handle.caller().authorize_request(&Request::Backup(Box::new(step)))
    }

    /// Checks a backup's longest key and largest value against this node's limits.
    fn check_sizes(&self, key_bytes: u64, value_bytes: u64) -> Result<(), ApiError> {
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        let (key_bytes, value_bytes) = (size(key_bytes), size(value_bytes));
        let limit_bytes = self.info.settings.core.key_bytes_max;
        if key_bytes > limit_bytes {
            return Err(failure(&Failure::KeyTooLong { size_bytes: key_bytes, limit_bytes }, ""));
        }
        if value_bytes > self.info.settings.core.value_bytes_max {
            return Err(value_too_long(value_bytes, self.info.settings.core.value_bytes_max).into());
        }
        Ok(())
    }

    /// Begins a restore by closing an empty ring to clients, unless the backup exceeds this node's limits. In
    /// the response, `is_loaded` means that an interrupted restore of this backup has loaded every block, and
    /// `is_awaited` that the ring was created with `--await-restore`.
    pub async fn begin_restore(
        &self,
        r: v1::BeginRestoreRequest,
    ) -> Result<v1::BeginRestoreResponse, ApiError> {
        let node = self.on_behalf_of(Caller::default());
        self.check_sizes(r.key_bytes_max, r.value_bytes_max)?;
        self.authorize_step(BackupRequest::BeginRestore {
            backup: r.fingerprint,
            first_version: r.first_version,
        })?;
        // If a later ring has replaced the backup's ring, the restored ring would in turn replace that later
        // one, which would then close itself. A `source_ring` of 0 means that the data is from no ring.
        if r.source_ring != 0
            && let Some(later) = node.successor_elsewhere(Tenure::first(RingId(r.source_ring))).await
        {
            let cause =
                format!("its --standby-of shows that {} has replaced the ring of this backup", later.ring);
            let fix = "let this site follow that ring; to restore the older data anyway, remove --standby-of";
            let message = "the ring is a standby; nothing was changed";
            return Err(Diagnostic::new(errors::RING_IS_STANDBY, message, cause, fix).into());
        }
        let begin = BackupRequest::BeginRestore { backup: r.fingerprint, first_version: r.first_version };
        let reply = match self.backup_step(begin).await {
            Err(error) if error.diagnostic().code == errors::RING_NOT_EMPTY => {
                // The error is extended by examples of what the ring holds.
                return Err(self.with_contents(error.diagnostic().clone()).await.into());
            }
            reply => reply?,
        };
        let BackupReply::RestoreBegun { restore, is_loaded } = reply else { return Err(mismatch(reply)) };
        let restore = Some(v1::RestoreRun { fingerprint: restore.backup, run: restore.run });
        let source = (r.source_ring != 0).then_some((RingId(r.source_ring), r.source_time_ms));
        // Records that this ring takes over the data of the backup's ring.
        node.begin_restored_tenure(node.ring_id().await?, source).await?;
        let is_awaited = node.node_status().await?.availability.awaits_restore;
        Ok(v1::BeginRestoreResponse { restore, is_loaded, is_awaited })
    }

    /// Loads one block of a backup.
    pub async fn load_block(&self, r: v1::LoadBlockRequest) -> Result<(), ApiError> {
        let restore = restore_id(r.restore)?;
        let load = |entries| BackupRequest::Load { restore, entries };
        // Nothing is decompressed for a caller who may not restore.
        self.authorize_step(load(Vec::new()))?;
        self.backup_step(load(decode_block(self.account(), r.block).await?)).await.map(drop)
    }

    /// Opens a ring in which every block is loaded.
    pub async fn finish_restore(&self, r: v1::FinishRestoreRequest) -> Result<(), ApiError> {
        self.backup_step(BackupRequest::FinishRestore { restore: restore_id(r.restore)? }).await.map(drop)
    }

    /// Moves a collection to a revision above `above`, compacts it there, and returns that revision.
    pub async fn raise_revision(&self, collection: Key, above: u64) -> Result<u64, ApiError> {
        let reply = self.backup_step(BackupRequest::RaiseRevision { collection, above }).await?;
        if let BackupReply::Revision(revision) = reply { Ok(revision) } else { Err(mismatch(reply)) }
    }
}
