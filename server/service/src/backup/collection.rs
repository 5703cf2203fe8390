//! An operator's calls on one collection while the ring serves: its summary, quota, deletion and restore.
//!
//! A restore takes several calls: one begins a staged copy, one for each block of the backup loads it, and
//! the last swaps it in. Each change is a *step* in the log of the collection's partition.

use super::{backup_error_of, decode_block, mismatch};
use crate::Api;
use crate::collections::CollectionError;
use crate::error::{collection_error, failure, unexpected};
use auth::Caller;
use consul_keys::layout::Kind;
use errors::{Diagnostic, key_text};
use formats::lease_ids::ttl_of;
use messages::api::backup::{BackupError, BackupReply, BackupRequest};
use messages::collections::{CollectionSummary, Query, QueryData};
use messages::{Failure, Reply, Request};
use proto::error::ApiError;
use proto::v1;
use store::Key;
use store::admin::AdminStep;
use store::backup::BackupEntry;

/// A summary as `kvnode.v1` has it.
pub fn summary_to_wire(summary: &CollectionSummary) -> v1::CollectionSummary {
    v1::CollectionSummary {
        name: String::from_utf8_lossy(summary.name.as_bytes()).into_owned(),
        revision: summary.revision,
        keys: summary.keys,
        leases: summary.leases,
        bytes: summary.bytes,
        data_bytes: summary.data_bytes,
        quota_bytes: summary.quota.bytes,
        quota_keys: summary.quota.keys,
        leader_id: summary.leader.map(|node| node.id.to_string()).unwrap_or_default(),
        leader_address: summary.leader.map(|node| node.addr.to_string()).unwrap_or_default(),
        operations_per_second: summary.operations_per_second,
    }
}

/// The error of a step on one collection.
fn error_of(collection: &Key, error: &BackupError) -> ApiError {
    let name = key_text(&String::from_utf8_lossy(collection.as_bytes()));
    let subject = format!("collection \"{name}\"");
    if let BackupError::Failed(cause @ Failure::Unavailable { .. }) = error {
        collection_error(collection, CollectionError::Failure(cause.clone()))
    } else if *error == BackupError::UpgradeNotFinished {
        failure(&Failure::UpgradeNotFinished, "")
    } else if matches!(error, BackupError::Failed(Failure::Unknown { .. })) {
        Diagnostic::new(
            errors::OUTCOME_UNKNOWN,
            format!("the outcome of the change to {subject} is unknown"),
            "no node confirmed or rejected the change in time",
            "check it with 'kvnode collection list' before you retry; 'kvnode status' shows missing nodes",
        )
        .into()
    } else {
        backup_error_of(&subject, error)
    }
}

/// Whether an entry belongs to a lock or to a session of Consul's API. Such an entry says who held a lock at
/// the time of the backup, so it is not restored. `is_consul` says that the collection holds the keys of
/// Consul's API.
fn is_claim(entry: &BackupEntry, is_consul: bool) -> bool {
    if let BackupEntry::Item { item, .. } = entry {
        let is_data = matches!(Kind::split(&item.key), Some((_, Kind::Value | Kind::Meta)));
        return item.lease.lock_name(item.key.as_bytes()).is_some() || is_consul && !is_data;
    }
    // The lease of a session is left out, because a session may have no TTL and would then never end. Without
    // that lease, the keys that would end with the session expire soon.
    is_consul && matches!(entry, BackupEntry::Lease { lease, .. } if ttl_of(*lease).is_none())
}

impl Api {
    /// Logs a step, and returns its revision, which for the first step of a restore is the restore's id.
    async fn administer(&self, collection: &Key, step: AdminStep) -> Result<u64, ApiError> {
        let request = BackupRequest::Administer { collection: collection.clone(), step };
        let reply = self.call_core(Request::Backup(Box::new(request))).await?;
        let Reply::Backup(result) = reply else { return Err(unexpected(&reply)) };
        let reply = result.map_err(|error| error_of(collection, &error))?;
        if let BackupReply::Revision(revision) = reply { Ok(revision) } else { Err(mismatch(reply)) }
    }

    /// The summary of a collection, or `None` if it does not exist.
    async fn find_collection(&self, collection: &Key) -> Result<Option<CollectionSummary>, ApiError> {
        let failed = |error| collection_error(collection, error);
        match self.collections.query(collection, Query::Summary).await {
            Ok(result) => {
                let QueryData::Summary(found) = result.data else {
                    return Err(failed(CollectionError::UnexpectedReply));
                };
                let exists = found.keys + found.leases + found.bytes > 0 || found.quota.is_set();
                Ok(exists.then_some(*found))
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// The summary of a collection, which must exist.
    pub async fn describe_collection(&self, collection: &Key) -> Result<CollectionSummary, ApiError> {
        let found = self.find_collection(collection).await?;
        found.ok_or_else(|| error_of(collection, &BackupError::CollectionNotFound))
    }

    /// Sets or removes the quota in bytes. Setting one creates the collection if it does not exist.
    pub async fn set_quota(&self, collection: Key, quota_bytes: Option<u64>) -> Result<(), ApiError> {
        // In etcd, 0 means the default, and elsewhere no limit. Here it would refuse every write.
        if quota_bytes == Some(0) {
            let (cause, fix) = ("it would refuse every write", "set a size above 0, or 'none' for no limit");
            return Err(Diagnostic::new(errors::REQUEST_MALFORMED, "a quota cannot be 0", cause, fix).into());
        }
        self.administer(&collection, AdminStep::SetQuota { quota_bytes }).await.map(drop)
    }

    /// The same for the quota in keys.
    pub async fn set_key_quota(&self, collection: Key, quota_keys: Option<u64>) -> Result<(), ApiError> {
        let (message, cause, fix) = if quota_keys == Some(0) {
            (
                "a quota cannot be 0",
                "it would refuse every key",
                "set a number above 0, or 'none' for no limit",
            )
        } else if quota_keys.is_some() && self.holds_own_records(&collection) {
            let cause =
                "the node keeps further records there, which releasing a lock or a change of health may need";
            ("this collection cannot have a quota in keys", cause, "give it a quota in bytes")
        } else {
            return self.administer(&collection, AdminStep::SetKeyQuota { quota_keys }).await.map(drop);
        };
        Err(Diagnostic::new(errors::REQUEST_MALFORMED, message, cause, fix).into())
    }

    /// Deletes a collection with its keys, leases, history and quota. Returns the revision of the deletion.
    pub async fn delete_collection(&self, collection: Key) -> Result<u64, ApiError> {
        self.administer(&collection, AdminStep::Delete).await
    }

    /// Creates the staged copy of a restore, unless it is already clear that it cannot finish. Returns the
    /// restore's id.
    pub async fn begin_collection_restore(
        &self,
        collection: Key,
        r: &v1::BeginCollectionRestoreRequest,
    ) -> Result<u64, ApiError> {
        let step = AdminStep::BeginRestore { first_version: r.first_version };
        self.authorize_step(BackupRequest::Administer {
            collection: collection.clone(),
            step: step.clone(),
        })?;
        self.check_sizes(r.key_bytes_max, r.value_bytes_max)?;
        if !r.overwrite {
            // The default caller is the node itself. The user's permission to restore was checked above.
            let found = self.on_behalf_of(Caller::default()).find_collection(&collection).await?;
            if found.is_some_and(|found| found.keys + found.leases > 0) {
                return Err(error_of(&collection, &BackupError::CollectionNotEmpty));
            }
        }
        self.administer(&collection, step).await
    }

    /// Loads those entries of one block into the staged copy that belong to the collection `r.source`. An
    /// empty source means the collection that is being restored.
    pub async fn load_collection_block(
        &self,
        collection: Key,
        r: v1::LoadCollectionBlockRequest,
    ) -> Result<(), ApiError> {
        let load = |entries| AdminStep::Load { restore: r.restore, entries };
        // Nothing is decompressed for a caller who may not restore.
        self.authorize_step(BackupRequest::Administer {
            collection: collection.clone(),
            step: load(Vec::new()),
        })?;
        let source = if r.source.is_empty() { collection.clone() } else { Key::new(r.source.as_bytes()) };
        let mut entries =
            if r.block.is_empty() { Vec::new() } else { decode_block(self.account(), r.block).await? };
        let is_consul = self.is_consul_collection(&collection);
        entries.retain(|entry| backup::is_of_collection(entry, &source) && !is_claim(entry, is_consul));
        self.administer(&collection, load(entries)).await.map(drop)
    }

    /// Replaces a collection with the staged copy. Returns its new revision.
    pub async fn finish_collection_restore(
        &self,
        collection: Key,
        restore: u64,
        may_overwrite: bool,
    ) -> Result<u64, ApiError> {
        self.administer(&collection, AdminStep::FinishRestore { restore, may_overwrite }).await
    }

    /// Discards the staged copy, if it still exists.
    pub async fn cancel_collection_restore(&self, collection: Key, restore: u64) -> Result<(), ApiError> {
        self.administer(&collection, AdminStep::CancelRestore { restore }).await.map(drop)
    }
}
