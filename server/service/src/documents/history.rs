//! The retained versions of a key in a collection.

use crate::Api;
use crate::collections::CollectionError;
use crate::error::collection_error;
use crate::plain_keys::{PAGE_BYTES_MAX, page_keys};
use messages::collections::{Query, QueryData, QueryResult};
use proto::error::ApiError;
use ring::to_u64;
use store::Key;
use store::collection::{PageBudget, VersionPage};

impl Api {
    /// One page of the versions of a key before a revision, and the collection's revision. Each limit may be 0 for none.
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
}
