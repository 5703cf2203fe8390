//! Reads single keys for a scan: those that their replicas have left unresolved, and a key without its value.

use super::ScanQuery;
use crate::Api;
use crate::collections::{CollectionError, KeyListing, Stale};
use crate::error::{collection_error, failure};
use crate::plain_keys::{PAGE_BYTES_MAX, PlainEntry};
use core::time::Duration;
use filter::terms::split_rank;
use messages::Failure;
use messages::find::Found;
use messages::scan::{At, Scan, ScanSpace, Shows};
use messages::stale::Staleness;
use proto::error::ApiError;
use ring::to_u64;
use store::Key;
use store::collection::{CollectionItem, KeyRange, PageBudget, RangeQuery};

/// An item with its value, as an entry of a page.
pub(super) fn found_item(item: CollectionItem, ttl: Option<Duration>) -> Found {
    let value_bytes = item.value.as_ref().map_or(0, |value| to_u64(value.as_bytes().len()));
    Found { item, value_bytes, ttl, is_unresolved: false }
}

impl Api {
    /// Reads and filters a key, in a collection at the scan's `revision`. The result is `None` unless the key
    /// exists and matches. A read that is not stale has the age zero.
    pub(super) async fn resolve(
        &self,
        query: &ScanQuery,
        revision: u64,
        Found { item: CollectionItem { key: entry, .. }, .. }: Found,
    ) -> Result<Stale<Option<Found>>, ApiError> {
        // In the order of a field, an entry is named by its rank, which ends with its key.
        let key =
            if query.order_by.is_some() { Key::new(split_rank(entry.as_bytes()).1) } else { entry.clone() };
        let mut read = if let Some(name) = &query.collection {
            let range = RangeQuery { revision, limit: 1, ..RangeQuery::of(KeyRange::one(key)) };
            let read = self
                .list_items(name, &range, query.staleness.map_or(At::Current, |s| At::Stale(s.age_max)))
                .await;
            let Stale { value: mut listed, age } = read.map_err(|error| collection_error(name, error))?;
            Stale { value: listed.items.pop().map(|item| found_item(item, None)), age }
        } else if let Some(snapshot) = query.snapshot {
            Stale {
                value: self.snapshot_get(snapshot, vec![key]).await?.found.pop(),
                age: Some(Duration::ZERO),
            }
        } else {
            self.read_entry(key, query.staleness).await?
        };
        if let (Some(filter), Some(Found { item, .. })) = (&query.filter, &read.value)
            && let Some(value) = &item.value
            && !filter.matches(self.account(), &item.key, value).await?
        {
            read.value = None;
        }
        // The key belongs at this place of the order only if the value that was read has that rank. A replica
        // may offer a locked key under two ranks: that of its value, and that of its write intent.
        if let (Some(field), Some(found)) = (&query.order_by, &mut read.value) {
            if self.has_rank(field, found, &entry).await {
                found.item.key = entry;
            } else {
                read.value = None;
            }
        }
        if query.shows != Shows::Values {
            read.value.iter_mut().for_each(|found| found.item.value = None);
        }
        Ok(read)
    }

    /// Lists a range of a collection with its values, in a page of the usual size.
    pub(super) async fn list_items(
        &self,
        name: &Key,
        range: &RangeQuery,
        at: At,
    ) -> Result<Stale<KeyListing>, CollectionError> {
        let collections = self.collections().clone().with_page_bytes_max(PAGE_BYTES_MAX);
        if let At::Stale(age_max) = at {
            return collections.list_stale(name, range, age_max).await;
        }
        Ok(Stale { value: collections.list(name, range).await?, age: Some(Duration::ZERO) })
    }

    async fn read_entry(
        &self,
        key: Key,
        staleness: Option<Staleness>,
    ) -> Result<Stale<Option<Found>>, ApiError> {
        let Stale { value: entry, age } =
            self.read_key(&String::from_utf8_lossy(key.as_bytes()), staleness).await?;
        let found = |PlainEntry { value, version, ttl }| {
            found_item(Found::plain_item(key, version, Some(value)), ttl.remaining())
        };
        Ok(Stale { value: entry.map(found), age })
    }

    /// Reads the version, size and TTL of a plain key. Its value stays at the replica, unless the key is
    /// locked.
    pub async fn describe_without_value(
        &self,
        key: &str,
        staleness: Option<Staleness>,
    ) -> Result<Stale<Option<Found>>, ApiError> {
        let (name, budget) = (Key::new(key.as_bytes()), PageBudget { keys_max: 1, bytes_max: 1 });
        let at = staleness.map_or(At::Current, |staleness| At::Stale(staleness.age_max));
        let scan = Scan { at, ..Scan::new(ScanSpace::Named(vec![name.clone()]), KeyRange::all(), budget) };
        match self.request_page(scan).await? {
            Ok(Stale { value: mut page, age }) if page.found.iter().all(|found| !found.is_unresolved) => {
                Ok(Stale { value: page.found.pop(), age })
            }
            // The key is locked, or the ring does not support this scan yet, so the whole value is read.
            Ok(_) | Err(Failure::UpgradeNotFinished) => self.read_entry(name, staleness).await,
            Err(f) => Err(failure(&f, key)),
        }
    }
}
