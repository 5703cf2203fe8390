//! The list of a collection's leases and that of a lease's keys, assembled from pages.
//!
//! Invariant: a list is sorted, and has every item that existed throughout the call. Leases have no history, so its pages
//! are read at different revisions.

use super::{CollectionError, Collections, RANGE_BYTES_MAX};
use messages::collections::{LEASE_PAGE_LEN, Query, QueryData, QueryResult};
use runtime::budget::Class;
use runtime::handle::HandleError;
use store::{Key, LeaseId, StoreError};

/// Appends a page, and returns the item after which the next one begins. A node below protocol 7 sends the whole list instead.
fn append<T: Clone + Ord>(all: &mut Vec<T>, mut page: Vec<T>) -> Option<T> {
    page.retain(|item| Some(item) > all.last());
    let last = page.last().filter(|_| page.len() == LEASE_PAGE_LEN).cloned();
    all.append(&mut page);
    last
}

impl Collections {
    /// Lists the keys of a lease, or else all leases.
    pub(super) async fn list_leases(
        &self,
        collection: &Key,
        lease: Option<LeaseId>,
    ) -> Result<QueryResult, CollectionError> {
        let mut query = lease.map_or(Query::LeasesAfter(None), |id| Query::LeaseKeysAfter(id, None));
        let (mut ids, mut keys, mut bytes) = (Vec::new(), Vec::new(), 0);
        let mut grant = self.account().grant(Class::Responses);
        loop {
            let mut result = self.query_once(collection, query).await?;
            bytes += result.size_bytes();
            query = if let QueryData::Leases(page) = &mut result.data {
                let Some(last) = append(&mut ids, core::mem::take(page)) else {
                    *page = ids;
                    return Ok(result);
                };
                Query::LeasesAfter(Some(last))
            } else if let (QueryData::Lease(Some(view)), Some(id)) = (&mut result.data, lease) {
                let Some(last) = append(&mut keys, core::mem::take(&mut view.keys)) else {
                    view.keys = keys;
                    return Ok(result);
                };
                Query::LeaseKeysAfter(id, Some(last))
            } else {
                return Ok(result);
            };
            if bytes > RANGE_BYTES_MAX {
                return Err(StoreError::TooLarge.into());
            }
            grant.resize(bytes).map_err(HandleError::over_budget)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_whole_list_of_an_older_node_ends_the_paging_without_duplicates() {
        for len in [LEASE_PAGE_LEN, LEASE_PAGE_LEN + 5] {
            let mut all = Vec::new();
            assert_eq!(append(&mut all, (0..LEASE_PAGE_LEN).collect()), Some(LEASE_PAGE_LEN - 1));
            assert_eq!(append(&mut all, (0..len).collect()), None);
            assert!(all.into_iter().eq(0..len));
        }
    }
}
