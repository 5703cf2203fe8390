//! The retained versions of a key in a collection, and the summaries of its revisions.

use crate::Api;
use crate::collections::CollectionError;
use crate::error::collection_error;
use crate::plain_keys::{PAGE_BYTES_MAX, page_keys};
use core::time::Duration;
use messages::collections::{Query, QueryData, QueryResult};
use proto::error::ApiError;
use ring::to_u64;
use store::Key;
use store::collection::{KeyRange, PageBudget, SummaryPage, VersionPage};

/// The wait for a leader that is still storing a large deletion, whose keys it cannot count yet.
const DELETION_WAIT: Duration = Duration::from_millis(20);

impl Api {
    /// One page of the versions of a key before a revision, and the collection's revision. A `before` of 0
    /// starts at the newest version, and a `limit` of 0 is the default.
    pub async fn key_history(
        &self,
        collection: &Key,
        key: Key,
        before: u64,
        limit: usize,
    ) -> Result<(VersionPage, u64), ApiError> {
        let budget = PageBudget { keys_max: to_u64(page_keys(limit)), bytes_max: to_u64(PAGE_BYTES_MAX) };
        let query = Query::Versions(key, if before == 0 { u64::MAX } else { before }, budget);
        match self.collections().query(collection, query).await {
            Ok(QueryResult { revision, data: QueryData::Versions(page) }) => Ok((page, revision)),
            Ok(_) => Err(collection_error(collection, CollectionError::UnexpectedReply)),
            Err(error) => Err(collection_error(collection, error)),
        }
    }

    /// Summarizes the latest revisions before `before` that have changed keys with a prefix. A `before` of 0
    /// starts at the newest revision, and a `limit` of 0 is the default. Returns complete summaries, and
    /// whether older ones follow.
    pub async fn revisions(
        &self,
        collection: &Key,
        prefix: &str,
        before: u64,
        limit: usize,
    ) -> Result<(SummaryPage, bool), ApiError> {
        let (limit, mut all) = (page_keys(limit), SummaryPage::default());
        // Where the next page begins: a revision, a sub-revision and a key. It can be inside a revision,
        // whose summary then spans two pages.
        let mut place = (if before == 0 { u64::MAX } else { before }, 0, Key::new(b""));
        loop {
            // Two more summaries than are lacking: the page's first may only continue the last one so far,
            // and one beyond the limit shows that the others are complete.
            let keys_max = to_u64(limit + 2 - all.summaries.len());
            let wanted = Box::new((KeyRange::prefix(prefix.as_bytes()), place.clone()));
            let query = Query::Revisions(wanted, PageBudget { keys_max, bytes_max: to_u64(PAGE_BYTES_MAX) });
            let result = self.collections().query(collection, query).await;
            let QueryData::Revisions(page) =
                result.map_err(|error| collection_error(collection, error))?.data
            else {
                return Err(collection_error(collection, CollectionError::UnexpectedReply));
            };
            page.summaries.into_iter().for_each(|summary| all.add(summary));
            // A compaction between two pages may have cut the last summary short.
            all.summaries.retain(|summary| summary.revision >= page.compacted);
            all.compacted = page.compacted;
            let is_large = all.summaries.len() > 1 && all.wire_bytes() >= PAGE_BYTES_MAX;
            if all.summaries.len() > limit || is_large {
                // The last summary may be incomplete, so it is always dropped.
                all.summaries.truncate(limit.min(all.summaries.len() - 1));
                return Ok((all, true));
            }
            let Some(next) = page.next else { return Ok((all, false)) };
            // A page does not advance into the revision of a deferred deletion until its tombstones are
            // stored.
            if next == place {
                tokio::time::sleep(DELETION_WAIT).await;
            }
            place = next;
        }
    }
}
