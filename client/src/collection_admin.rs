//! Calls on whole collections or prefixes: sizes, quotas, moves and deletion.

use crate::route::Target;
use crate::unary::Write;
use crate::{Client, Collection, Error};
use proto::methods::collections;
use proto::v1;
use proto::v1::set_quota_request::{KeyQuota, Quota};

impl Client {
    /// Like [`Client::collections`], with the quota, rate and leader of each.
    pub async fn list_collections(&self) -> Result<v1::ListResponse, Error> {
        self.call(collections::LIST, &v1::ListRequest {}).await
    }

    /// Describes one collection, without its rate. Fails with [`Error::NotFound`] if it does not exist.
    pub async fn describe_collection(&self, collection: &str) -> Result<v1::CollectionSummary, Error> {
        Ok(self.describe_collection_with_limits(collection).await?.collection.unwrap_or_default())
    }

    /// Like [`Client::describe_collection`], with the size limit of a history.
    pub async fn describe_collection_with_limits(
        &self,
        collection: &str,
    ) -> Result<v1::DescribeCollectionResponse, Error> {
        let request = v1::DescribeCollectionRequest { collection: collection.to_owned() };
        self.call(collections::DESCRIBE_COLLECTION, &request).await
    }

    /// Sets or removes the limit on the size of a collection's keys and leases. Setting one creates the
    /// collection.
    pub async fn set_quota(&self, collection: &str, quota_bytes: Option<u64>) -> Result<(), Error> {
        let quota = Some(quota_bytes.map_or(Quota::None(true), Quota::QuotaBytes));
        self.send_quota(&v1::SetQuotaRequest { collection: collection.to_owned(), quota, key_quota: None })
            .await
    }

    /// The same for the limit on the number of its keys. An edit that would exceed it changes nothing, and
    /// fails with `KV-COL-008`.
    pub async fn set_key_quota(&self, collection: &str, quota_keys: Option<u64>) -> Result<(), Error> {
        let key_quota = Some(quota_keys.map_or(KeyQuota::NoKeyQuota(true), KeyQuota::QuotaKeys));
        let request = v1::SetQuotaRequest { collection: collection.to_owned(), quota: None, key_quota };
        self.send_quota(&request).await
    }

    async fn send_quota(&self, request: &v1::SetQuotaRequest) -> Result<(), Error> {
        self.call::<v1::SetQuotaResponse>(collections::SET_QUOTA, request).await.map(drop)
    }

    /// Deletes a collection with its keys, leases, history and quota, and returns the revision of the
    /// deletion. Fails with [`Error::NotFound`] if it does not exist.
    pub async fn delete_collection(&self, collection: &str) -> Result<u64, Error> {
        let request = &v1::DeleteCollectionRequest { collection: collection.to_owned() };
        // A repeated call would delete what clients have written since the first.
        let write = self.collection_write(collection, collections::DELETE_COLLECTION, request);
        Ok(self
            .write::<v1::DeleteCollectionResponse>(Write { target: Target::Endpoint, ..write })
            .await?
            .0
            .revision)
    }
}

impl Collection {
    /// Gives all keys with the prefix `from` the prefix `to` instead, in one revision. They keep their values
    /// and leases. Fails with [`Error::Conflict`] if a key has the prefix `to`. It refuses more than 20,000
    /// keys.
    ///
    /// It moves nothing if no key has the prefix `from`, so it can be repeated after an unknown outcome.
    pub async fn move_prefix(&self, from: &str, to: &str) -> Result<v1::MovePrefixResponse, Error> {
        self.move_keys(from, to, false).await
    }

    /// Like [`Collection::move_prefix`], for any number of keys. It moves only the first ones, so repeat it
    /// while the response says `has_more`. Other keys may have the prefix `to`, but none is overwritten.
    pub async fn move_prefix_part(&self, from: &str, to: &str) -> Result<v1::MovePrefixResponse, Error> {
        self.move_keys(from, to, true).await
    }

    async fn move_keys(&self, from: &str, to: &str, in_parts: bool) -> Result<v1::MovePrefixResponse, Error> {
        let request = &v1::MovePrefixRequest {
            collection: self.name().to_owned(),
            from: from.to_owned(),
            to: to.to_owned(),
            in_parts,
        };
        Ok(self.call(collections::MOVE_PREFIX, request).await?.0)
    }
}
