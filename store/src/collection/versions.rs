//! Reads single versions of a collection's keys, for queries by a filter and for the pages of one key's
//! history.

use super::{Collection, CollectionItem, PageBudget, VersionRef};
use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// Some versions of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionPage {
    /// The versions, newest first. A deletion has no value.
    pub versions: Vec<CollectionItem>,
    /// Whether older ones follow.
    pub has_more: bool,
    /// The compaction revision.
    pub compacted: Index,
}

impl Collection {
    /// The version of a key at a readable revision, unless it was absent.
    pub fn version_at(&self, key: &Key, revision: Index) -> Option<VersionRef<'_>> {
        self.histories.get(key)?.live_at(revision)
    }

    /// The keys that have changed after a readable revision. They may repeat. A large deletion stores its
    /// tombstones in the background, so some of its keys are missing here while [`Collection::is_deleting`]
    /// is true.
    pub fn keys_changed_after(&self, revision: Index) -> impl Iterator<Item = &Key> {
        self.changes.since(revision.saturating_add(1)).map(|change| &change.key)
    }

    /// One page of a key's versions that are older than `before` and not compacted, newest first. The page
    /// ends once it has reached a limit of `budget`, so its last version may exceed the limit on bytes.
    pub fn versions(&self, key: &Key, before: Index, budget: PageBudget) -> VersionPage {
        let mut page = VersionPage { compacted: self.compacted, ..VersionPage::default() };
        let Some(history) = self.histories.get(key) else { return page };
        let (mut before, mut bytes) = (before, 0);
        // This goes back until it has the version that was current at the compaction revision.
        while before > self.compacted
            && let Some(version) = history.up_to(before - 1)
        {
            // A tombstone from before the compaction revision is no longer part of the history. It only has
            // not been freed yet.
            if version.value.is_none() && version.mod_revision < self.compacted {
                break;
            }
            if ring::to_u64(page.versions.len()) >= budget.keys_max || bytes >= budget.bytes_max {
                page.has_more = true;
                break;
            }
            let item = version.item(key);
            bytes += ring::to_u64(item.wire_bytes());
            page.versions.push(item);
            before = version.mod_revision;
        }
        page
    }
}
