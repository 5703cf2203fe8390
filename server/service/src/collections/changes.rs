//! Reads a collection's changes from its leader. The callers are the *hub*, which is a node's one
//! subscription for all its watchers of a collection, and the watchers that have fallen behind the hub.
//!
//! The events of one revision must fit into one peer message. With their previous values, those of a large
//! deletion may not. The leader then omits these values, and this module fetches them with paged reads at the
//! revision before.

use super::{CollectionError, Collections};
use auth::Caller;
use messages::Failure;
use messages::collections::{Query, QueryData};
use runtime::budget::Work;
use std::collections::BTreeMap;
use store::collection::{CollectionItem, KeyEvent, KeyRange, RangeEnd, RangeQuery, RevisionEvents};
use store::{Key, StoreError};

/// A batch of changes that a watch delivers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchBatch {
    /// Revisions in order, each with its events in the watched range.
    pub revisions: Vec<RevisionEvents>,
    /// The range has no other changes up to this revision.
    pub up_to: u64,
}

impl Collections {
    /// The first changes after a revision. If there are none, the leader waits a few seconds for one.
    pub(crate) async fn changes(
        &self,
        collection: &Key,
        after: u64,
        include_previous: bool,
    ) -> Result<WatchBatch, CollectionError> {
        let result = self.query(collection, Query::Changes { after, include_previous }).await;
        let QueryData::Changes { mut revisions, up_to } = result?.data else {
            return Err(CollectionError::UnexpectedReply);
        };
        for revision in &mut revisions {
            if include_previous && revision.events.iter().any(KeyEvent::lacks_previous) {
                self.fetch_previous(collection, revision).await?;
            }
        }
        Ok(WatchBatch { revisions, up_to })
    }

    /// Adds the previous values to a revision's events, unless they are compacted or do not fit into memory.
    async fn fetch_previous(
        &self,
        collection: &Key,
        revision: &mut RevisionEvents,
    ) -> Result<(), CollectionError> {
        let events = revision.events.iter_mut().filter(|e| e.lacks_previous());
        let mut missing: BTreeMap<Key, &mut Option<CollectionItem>> =
            events.map(|e| (e.current.key.clone(), &mut e.previous)).collect();
        // The previous values together may be as large as the result of a range without a limit.
        let mut bytes_left = self.size_limits().unlimited_bytes;
        while let (Some(first), Some(last)) = (missing.keys().next(), missing.keys().next_back()) {
            let end = Key::new(&[last.as_bytes(), b"\0"].concat());
            let span = KeyRange { from: first.clone(), until: RangeEnd::Before(end) };
            let range = RangeQuery { revision: revision.revision - 1, ..RangeQuery::of(span) };
            let page = match self.page(collection, &range).await {
                Err(CollectionError::Store(StoreError::Compacted(_))) => break,
                page => page?,
            };
            for item in page.items {
                if let Some(before) = missing.remove(&item.key) {
                    bytes_left = bytes_left.saturating_sub(item.wire_bytes());
                    *before = Some(item);
                }
            }
            let Some(next) = page.next.filter(|_| bytes_left > 0) else { break };
            missing = missing.split_off(&next);
        }
        Ok(())
    }

    /// The first changes after a revision, or an empty batch if the ring is unavailable. It reads as the node
    /// itself (the default `Caller`), so it has the changes of all keys, whatever the caller may read.
    pub async fn history(
        &self,
        collection: &Key,
        after: u64,
        include_previous: bool,
    ) -> Result<WatchBatch, CollectionError> {
        // A watch has no deadline, so this waits for a slot however long that takes. `false` says that the
        // read is not stale.
        let _slot = self.account().wait_for(Work::History, false).await;
        match self.on_behalf_of(Caller::default()).changes(collection, after, include_previous).await {
            // An invalid name stays invalid, and ends the watch. Any other failure may pass, so the watcher
            // asks again after a pause.
            Err(CollectionError::Failure(f))
                if !matches!(f, Failure::KeyTooLong { .. } | Failure::KeyReserved) =>
            {
                Collections::back_off().await;
                Ok(WatchBatch { revisions: Vec::new(), up_to: after })
            }
            read => read,
        }
    }
}
