//! Reads the keys of one collection from a backup's pin, which no compaction affects.

use super::mismatch;
use crate::Api;
use auth::{Caller, Permission};
use messages::api::backup::{BackupReply, BackupRequest};
use proto::error::ApiError;
use runtime::task;
use store::Key;
use store::backup::BackupEntry;
use store::collection::CollectionItem;

/// A collection as it was at one instant. Dropping it releases the pin.
#[derive(Debug)]
pub struct PinnedCollection {
    api: Api,
    collection: Key,
    backup: u64,
    revision: u64,
}

impl Api {
    /// Pins a collection, if the caller may back it up and its leader can do so now. A pin takes memory from
    /// the data, so a permission to read is not enough.
    pub async fn pin_collection(&self, collection: &Key) -> Option<PinnedCollection> {
        if !self.handle.caller().may(Permission::Administer("backup")) {
            return None;
        }
        let begun = self.backup_step(BackupRequest::BeginCollection { collection: collection.clone() }).await;
        let Ok(BackupReply::Begun { backup, version_max, .. }) = begun else { return None };
        let mut pinned =
            PinnedCollection { api: self.clone(), collection: collection.clone(), backup, revision: 0 };
        // If the collection was written since the pin, its revision is too high, and `version_max` is not.
        // Otherwise `version_max` may be beyond the collection's revision.
        pinned.revision = version_max.min(self.collections.revision(collection).await.ok()?);
        Some(pinned)
    }
}

impl PinnedCollection {
    /// A revision at which the collection's history has the same keys.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The next keys in order, which may be none, and whether they are the last.
    pub async fn next_page(&self) -> Result<(Vec<CollectionItem>, bool), ApiError> {
        // `Next` names no collection, so it would need access to all keys. The node therefore sends it with
        // its own permissions (the default `Caller`), after it has checked the caller's access to this
        // collection.
        self.api.authorize_step(BackupRequest::BeginCollection { collection: self.collection.clone() })?;
        let node = self.api.on_behalf_of(Caller::default());
        let reply = node.backup_step(BackupRequest::Next { backup: self.backup }).await?;
        let BackupReply::Entries { entries, is_last, .. } = reply else { return Err(mismatch(reply)) };
        let item = |entry| if let BackupEntry::Item { item, .. } = entry { Some(item) } else { None };
        Ok((entries.into_iter().filter_map(item).collect(), is_last))
    }
}

impl Drop for PinnedCollection {
    fn drop(&mut self) {
        let (node, backup) = (self.api.on_behalf_of(Caller::default()), self.backup);
        // If this fails, the pin expires.
        task::spawn(async move { drop(node.backup_step(BackupRequest::End { backup }).await) });
    }
}
