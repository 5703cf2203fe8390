//! The reads of one collection that make up one response of the dashboard. They have the caller's
//! permissions. If the request allows it, they fall back to stale reads of any age without a quorum.
//! `Fallback` makes that choice, and records the greatest age for the response.

use crate::fallback::Fallback;
use auth::{Permission, Scope};
use core::time::Duration;
use messages::collections::LeaseView;
use proto::error::ApiError;
use serde_json::Value as Json;
use service::Api;
use service::collections::{CollectionError, Collections, KeyListing};
use service::discovery::View;
use service::error::{closed, collection_error};
use store::collection::{CollectionItem, KeyRange, RangeQuery, RangeResult};
use store::{Key, LeaseId};

/// The size at which one read of keys ends.
const READ_BYTES_MAX: usize = 2 << 20;

#[derive(Debug)]
pub(super) struct Reader<'a> {
    api: &'a Api,
    collection: Key,
    fallback: Fallback<'a>,
}

/// What is known of a lease.
#[derive(Debug)]
pub(super) enum LeaseState {
    Live(LeaseView),
    Ended,
    /// Only the leader keeps a lease's time.
    UnknownWithoutQuorum,
}

impl<'a> Reader<'a> {
    pub(super) fn new(api: &'a Api, collection: &str, body: &Json) -> Reader<'a> {
        Reader { api, collection: Key::new(collection.as_bytes()), fallback: Fallback::new(api, body) }
    }

    /// Adds the field `stale` to a response.
    pub(super) fn label(&self, response: Json) -> Json {
        self.fallback.label(response)
    }

    fn paged(&self) -> Collections {
        self.api.collections().clone().with_page_bytes_max(READ_BYTES_MAX)
    }

    fn error(&self, error: CollectionError) -> ApiError {
        collection_error(&self.collection, error)
    }

    /// The result of `read`, or `None` if a stale read has to replace it.
    async fn linearizable<T>(
        &self,
        read: impl Future<Output = Result<T, CollectionError>>,
    ) -> Result<Option<T>, ApiError> {
        self.fallback.linearizable(async { read.await.map_err(|e| self.error(e)) }).await
    }

    /// The first keys of a range, in key order.
    pub(super) async fn list(&mut self, range: &RangeQuery) -> Result<KeyListing, ApiError> {
        let collections = self.paged();
        if let Some(listed) = self.linearizable(collections.list(&self.collection, range)).await? {
            return Ok(listed);
        }
        let stale = collections.list_stale(&self.collection, range, None).await.map_err(|e| self.error(e))?;
        self.fallback.record(stale.age);
        Ok(stale.value)
    }

    /// This node's catalog, for a caller that may read `span` of the services.
    pub(super) async fn catalog(&mut self, span: &KeyRange) -> Result<View, ApiError> {
        self.api.collections().check_range_permission(&self.collection, span).map_err(closed)?;
        if let Some(view) = self.fallback.linearizable(self.api.catalog().sync()).await? {
            return Ok(view);
        }
        let view = self.api.catalog().read_stale(Duration::MAX).await?;
        // The age `Duration::MAX` means that it is unknown.
        self.fallback.record(Some(view.age).filter(|age| *age < Duration::MAX));
        Ok(view)
    }

    /// A range in any order, with the number of its keys.
    pub(super) async fn range(&mut self, range: &RangeQuery) -> Result<RangeResult, ApiError> {
        let collections = self.paged();
        if let Some(found) = self.linearizable(collections.range(&self.collection, range)).await? {
            return Ok(found);
        }
        let stale =
            collections.range_stale(&self.collection, range, None).await.map_err(|e| self.error(e))?;
        self.fallback.record(stale.age);
        Ok(stale.value)
    }

    pub(super) async fn get(&mut self, key: Key) -> Result<Option<CollectionItem>, ApiError> {
        Ok(self.list(&RangeQuery::of(KeyRange::one(key))).await?.items.pop())
    }

    /// Whether the caller may list the leases, which takes the permission for the whole collection.
    pub(super) fn may_list_leases(&self) -> bool {
        self.api.handle().caller().may(Permission::ReadIn(&self.collection, Scope::All))
    }

    pub(super) async fn lease_ids(&mut self) -> Result<Vec<LeaseId>, ApiError> {
        if let Some((_, ids)) = self.linearizable(self.api.collections().leases(&self.collection)).await? {
            return Ok(ids);
        }
        let stale = self.api.collections().leases_stale(&self.collection).await.map_err(|e| self.error(e))?;
        self.fallback.record(stale.age);
        Ok(stale.value)
    }

    /// A lease with its keys, for which the argument `true` asks.
    pub(super) async fn lease(&mut self, id: LeaseId) -> Result<LeaseState, ApiError> {
        Ok(match self.linearizable(self.api.collections().lease(&self.collection, id, true)).await? {
            Some((_, Some(lease))) => LeaseState::Live(lease),
            Some((_, None)) => LeaseState::Ended,
            None => {
                // This marks the response as stale without adding to its age, so that its later reads do not
                // wait for a quorum.
                self.fallback.record(Some(Duration::ZERO));
                LeaseState::UnknownWithoutQuorum
            }
        })
    }
}
