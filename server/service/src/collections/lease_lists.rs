//! The list of a collection's leases and that of a lease's keys, assembled from pages.
//!
//! Invariant: a list shows one instant, normally that of its first page. If the replica can no longer
//! reconstruct that instant, the pages fall short of the length that the first one announced, and the list is
//! read again in one step.

use super::{CollectionError, Collections, RANGE_BYTES_MAX};
use futures_util::future::try_join_all;
use messages::collections::{LeaseSummary, LeaseView, Query, QueryData, QueryResult};
use ring::to_u64;
use runtime::budget::Class;
use runtime::handle::HandleError;
use store::{Key, LeaseId, StoreError};

/// How many leases are read at once if one query cannot summarize them. Each read returns a page of keys.
const SUMMARY_READS_MAX: usize = 32;

/// The query for the next page of a list that is still incomplete.
fn next_query(list: &QueryResult, lease: Option<LeaseId>) -> Option<Query> {
    match (&list.data, lease) {
        (QueryData::LeasePage { index, total, leases }, None) if to_u64(leases.len()) < *total => {
            Some(Query::LeasesAfter(Some((*index, *leases.last()?))))
        }
        (QueryData::LeaseKeyPage { total, view }, Some(id)) if to_u64(view.keys.len()) < *total => {
            Some(Query::LeaseKeysAfter(id, Some((list.revision, view.keys.last()?.clone()))))
        }
        _ => None,
    }
}

/// Appends a page, and returns whether it had any items.
fn append(list: &mut QueryData, page: QueryData) -> bool {
    match (list, page) {
        (QueryData::LeasePage { leases, .. }, QueryData::LeasePage { leases: more, .. })
            if !more.is_empty() =>
        {
            leases.extend(more);
        }
        (QueryData::LeaseKeyPage { view, .. }, QueryData::LeaseKeyPage { view: more, .. })
            if !more.keys.is_empty() =>
        {
            view.keys.extend(more.keys);
        }
        _ => return false,
    }
    true
}

/// The whole list, unless items are missing.
fn complete(list: QueryData) -> Option<QueryData> {
    if let QueryData::LeasePage { total, leases, .. } = list {
        (to_u64(leases.len()) == total).then_some(QueryData::Leases(leases))
    } else if let QueryData::LeaseKeyPage { total, view } = list {
        (to_u64(view.keys.len()) == total).then_some(QueryData::Lease(Some(view)))
    } else {
        Some(list)
    }
}

impl Collections {
    /// Summarizes those of these leases that exist.
    pub async fn summarize_leases(
        &self,
        collection: &Key,
        leases: &[i64],
    ) -> Result<Vec<LeaseSummary>, CollectionError> {
        let query = Query::LeaseSummaries(leases.iter().copied().map(LeaseId).collect());
        let queried = self.query_once(collection, query).await;
        // The replica refuses the query if it names too many leases, or during a deferred deletion.
        if let Err(CollectionError::Store(StoreError::TooLarge)) = queried {
            return Box::pin(self.summarize_singly(collection, leases)).await;
        }
        let QueryData::LeaseSummaries(summaries) = queried?.data else {
            return Err(CollectionError::UnexpectedReply);
        };
        Ok(summaries)
    }

    /// Makes one query for each lease.
    async fn summarize_singly(
        &self,
        collection: &Key,
        leases: &[i64],
    ) -> Result<Vec<LeaseSummary>, CollectionError> {
        let mut summaries = Vec::new();
        for chunk in leases.chunks(SUMMARY_READS_MAX) {
            let mut reads = Vec::new();
            for id in chunk {
                reads.push(self.summarize_lease(collection, LeaseId(*id)));
            }
            let read = try_join_all(reads).await?;
            summaries.extend(read.into_iter().flatten());
        }
        Ok(summaries)
    }

    /// Summarizes a lease from the first page of its keys: their number, and the first of them. `None` if the
    /// lease does not exist.
    async fn summarize_lease(
        &self,
        collection: &Key,
        id: LeaseId,
    ) -> Result<Option<LeaseSummary>, CollectionError> {
        // The count includes every key, so this query needs the permission for the whole collection.
        let page = self.query_once(collection, Query::LeaseKeysAfter(id, None)).await?;
        let QueryData::LeaseKeyPage { total, view } = page.data else { return Ok(None) };
        let keys = Vec::from_iter(view.keys.first().cloned());
        Ok(Some(LeaseSummary { id, key_count: total, view: LeaseView { keys, ..view } }))
    }

    /// Lists the keys of `lease`, or all leases if that is `None`.
    pub(super) async fn list_leases(
        &self,
        collection: &Key,
        lease: Option<LeaseId>,
    ) -> Result<QueryResult, CollectionError> {
        let first = lease.map_or(Query::LeasesAfter(None), |id| Query::LeaseKeysAfter(id, None));
        let mut list = self.query_once(collection, first).await?;
        let (mut bytes, mut grant) = (list.wire_bytes(), self.account().grant(Class::Responses));
        while let Some(query) = next_query(&list, lease) {
            if bytes > RANGE_BYTES_MAX {
                return Err(StoreError::TooLarge.into());
            }
            grant.resize(bytes).map_err(HandleError::over_budget)?;
            let page = self.query_once(collection, query).await?;
            bytes += page.wire_bytes();
            // An empty page means that the replica cannot reconstruct the first page's instant.
            if !append(&mut list.data, page.data) {
                break;
            }
        }
        match complete(list.data) {
            Some(data) => Ok(QueryResult { revision: list.revision, data }),
            None => self.query_once(collection, lease.map_or(Query::Leases, Query::Lease)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use messages::{Reply, Request};
    use runtime::handle::NodeHandle;
    use std::assert_matches;

    #[tokio::test]
    async fn leases_are_read_singly_only_if_one_query_cannot_summarize_them() {
        let answer = |data| Reply::Queried(Box::new(Ok(QueryResult { revision: 1, data })));
        let view = LeaseView { ttl_s: 5, remaining_ms: 4000, keys: vec![Key::new(b"a")] };
        let summaries = vec![LeaseSummary { id: LeaseId(7), key_count: 2, view: view.clone() }];
        let singly = [
            (Query::LeaseKeysAfter(LeaseId(7), None), answer(QueryData::LeaseKeyPage { total: 2, view })),
            (Query::LeaseKeysAfter(LeaseId(8), None), answer(QueryData::Lease(None))),
        ];
        for (first_reply, later) in [
            (answer(QueryData::LeaseSummaries(summaries.clone())), &singly[..0]),
            (Reply::Queried(Box::new(Err(StoreError::TooLarge))), &singly[..]),
        ] {
            let (handle, mut core) = NodeHandle::channel(100);
            let (collections, name) = (Collections::new(handle), Key::new(b"c"));
            let first = (Query::LeaseSummaries(vec![LeaseId(7), LeaseId(8)]), first_reply);
            let serve = async {
                for (expected, reply) in [first].into_iter().chain(later.iter().cloned()) {
                    let queued = core.recv().await.expect("a request");
                    assert_matches!(&queued.request, Request::Query { query, .. } if *query == expected);
                    queued.reply.send(reply);
                }
            };
            let (read, ()) = tokio::join!(collections.summarize_leases(&name, &[7, 8]), serve);
            assert_eq!(read.as_ref(), Ok(&summaries));
        }
    }

    #[test]
    fn a_list_is_complete_only_with_the_length_that_its_first_page_announced() {
        let ids = |ids: &[i64]| ids.iter().copied().map(LeaseId).collect();
        let page = |total, leases| QueryData::LeasePage { index: 9, total, leases };
        let mut list = QueryResult { revision: 1, data: page(3, ids(&[1, 2])) };
        assert_eq!(next_query(&list, None), Some(Query::LeasesAfter(Some((9, LeaseId(2))))));
        assert!(!append(&mut list.data, page(2, Vec::new())));
        assert!(!append(&mut list.data, QueryData::Leases(ids(&[1]))));
        assert_eq!(complete(list.data.clone()), None);

        assert!(append(&mut list.data, page(7, ids(&[3]))));
        assert_eq!(next_query(&list, None), None);
        assert_eq!(complete(list.data), Some(QueryData::Leases(ids(&[1, 2, 3]))));
    }
}
