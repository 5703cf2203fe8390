//! Reads a collection's changes from its leader, for the hub and for watchers that catch up.
//!
//! One revision must fit into one peer message. Deleting a large prefix can exceed that because of the previous values, so the
//! leader omits them, and they are fetched here with paged reads at the revision before.

use super::{Collections, News, Trouble};
use dht::Failure;
use dht::collections::{Query, View};
use std::collections::BTreeMap;
use store::collection::{Event, Item, Range, Revision, Span, Until};
use store::{Fault, Key};

/// Whether the key existed before this event, but the event does not carry its previous value.
fn lacks_previous(event: &Event) -> bool {
    event.before.is_none() && (event.now.value.is_none() || event.now.puts > 1)
}

impl Collections {
    /// The first changes after a revision. If there are none, the leader waits a few seconds for one.
    pub(super) async fn changes(
        &self,
        collection: &Key,
        after: u64,
        shows_before: bool,
    ) -> Result<News, Trouble> {
        let mut looked = self.look(collection, Query::Changes { after, shows_before }).await;
        if shows_before && matches!(looked, Err(Trouble::Failure(Failure::Unavailable { .. }))) {
            // A leader of an older version does not omit previous values, and drops a response that is too large.
            looked = self.look(collection, Query::Changes { after, shows_before: false }).await;
        }
        let View::Changes { mut revisions, up_to } = looked?.view else { return Err(Trouble::Unexpected) };
        for revision in &mut revisions {
            if shows_before && revision.events.iter().any(lacks_previous) {
                self.fetch_previous(collection, revision).await?;
            }
        }
        Ok(News { revisions, up_to })
    }

    /// Adds the previous values to a revision's events, unless they are compacted or do not fit into memory.
    async fn fetch_previous(&self, collection: &Key, revision: &mut Revision) -> Result<(), Trouble> {
        let events = revision.events.iter_mut().filter(|e| lacks_previous(e));
        let mut missing: BTreeMap<Key, &mut Option<Item>> =
            events.map(|e| (e.now.key.clone(), &mut e.before)).collect();
        let mut bytes_left = self.size_limits().unlimited_bytes;
        while let (Some(first), Some(last)) = (missing.keys().next(), missing.keys().next_back()) {
            let end = Key::new(&[last.as_bytes(), b"\0"].concat());
            let span = Span { from: first.clone(), until: Until::Before(end) };
            let range = Range { revision: revision.revision - 1, ..Range::of(span) };
            let page = match self.page(collection, &range).await {
                Err(Trouble::Fault(Fault::Compacted(_))) => break,
                page => page?,
            };
            for item in page.items {
                if let Some(before) = missing.remove(&item.key) {
                    bytes_left = bytes_left.saturating_sub(item.size_bytes());
                    *before = Some(item);
                }
            }
            let Some(next) = page.next.filter(|_| bytes_left > 0) else { break };
            missing = missing.split_off(&next);
        }
        Ok(())
    }

    /// The first changes after a revision, or an empty batch if the ring is unavailable.
    pub(crate) async fn history(
        &self,
        collection: &Key,
        after: u64,
        shows_before: bool,
    ) -> Result<News, Trouble> {
        match self.changes(collection, after, shows_before).await {
            Err(Trouble::Failure(f)) if !matches!(f, Failure::KeyTooLong { .. } | Failure::KeyReserved) => {
                Collections::pause().await;
                Ok(News { revisions: Vec::new(), up_to: after })
            }
            read => read,
        }
    }
}
