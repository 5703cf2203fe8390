//! An operator's calls on whole collections: sizes, quotas and deletion.

use crate::attempts::Effect;
use crate::route::Target;
use crate::{Client, Error};
use proto::v1;
use proto::v1::collections_client::CollectionsClient;
use proto::v1::set_quota_request::Quota;

impl Client {
    /// Like [`Client::collections`], with the quota, rate and leader of each.
    pub async fn list_collections(&self) -> Result<v1::ListResponse, Error> {
        let call = |c| async move {
            CollectionsClient::new(c).max_decoding_message_size(usize::MAX).list(v1::ListRequest {}).await
        };
        Ok(self.run(Target::Endpoint, true, call).await?.0.into_inner())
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
        let call = |c| async move {
            CollectionsClient::new(c)
                .describe_collection(v1::DescribeCollectionRequest { collection: collection.to_owned() })
                .await
        };
        Ok(self.run(Target::Endpoint, true, call).await?.0.into_inner())
    }

    /// Sets or removes the limit on a collection's keys and leases. Setting one creates the collection.
    pub async fn set_quota(&self, collection: &str, quota_bytes: Option<u64>) -> Result<(), Error> {
        let quota = Some(quota_bytes.map_or(Quota::None(true), Quota::QuotaBytes));
        let call = |c| async move {
            CollectionsClient::new(c)
                .set_quota(v1::SetQuotaRequest { collection: collection.to_owned(), quota })
                .await
        };
        self.run_as(Target::Endpoint, Effect::Idempotent, call).await.map(drop)
    }

    /// Deletes a collection with its keys, leases, history and quota, and returns the revision of the deletion. Fails with
    /// [`Error::NotFound`] if it does not exist.
    pub async fn delete_collection(&self, collection: &str) -> Result<u64, Error> {
        let call = |c| async move {
            let request = v1::DeleteCollectionRequest { collection: collection.to_owned() };
            CollectionsClient::new(c).delete_collection(request).await
        };
        // A repeated call would delete what clients have written since the first.
        Ok(self.run_as(Target::Endpoint, Effect::Write, call).await?.0.into_inner().revision)
    }
}
