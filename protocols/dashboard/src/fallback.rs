//! Lets a request of the dashboard fall back to stale reads when no quorum answers.
//!
//! Invariants:
//! 1. Only a request with `"or_stale": true` gets stale data.
//! 2. A response with any stale data says so in its field `stale`, with the age of the oldest part.

use auth::Caller;
use core::pin::pin;
use core::time::Duration;
use messages::stale::Staleness;
use messages::{Reply, Request};
use proto::error::ApiError;
use serde_json::{Value as Json, json};
use service::Api;
use service::collections::Stale;
use service::plain_keys::milliseconds;
use tokio::time::timeout;

/// How long a linearizable read may take while this node knows of partitions without a quorum.
const OUTAGE_WAIT: Duration = Duration::from_millis(250);
/// How much longer it may take otherwise.
const FURTHER_WAIT: Duration = Duration::from_secs(3);

/// How current the data read so far is. The variants are ordered from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Freshness {
    Linearizable,
    Stale(Duration),
    StaleOfUnknownAge,
}

/// The reads of one request. Once one of them is stale, the rest are.
#[derive(Debug)]
pub(super) struct Fallback<'a> {
    api: &'a Api,
    is_allowed: bool,
    freshness: Freshness,
}

impl<'a> Fallback<'a> {
    pub(super) fn new(api: &'a Api, body: &Json) -> Fallback<'a> {
        Fallback { api, is_allowed: body["or_stale"] == true, freshness: Freshness::Linearizable }
    }

    /// The result of a linearizable read, or `None` if the caller is to make a stale read and
    /// [record](Fallback::record) it.
    pub(super) async fn linearizable<T>(
        &self,
        read: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<Option<T>, ApiError> {
        if !self.is_allowed {
            return read.await.map(Some);
        }
        if self.freshness != Freshness::Linearizable {
            return Ok(None);
        }
        let mut read = pin!(read);
        let result = match timeout(OUTAGE_WAIT, &mut read).await {
            Err(_) if !lacks_quorum(self.api).await => timeout(FURTHER_WAIT, read).await,
            result => result,
        };
        match result {
            Ok(Ok(found)) => Ok(Some(found)),
            // Only an unavailable ring (503, 504) or a timeout is a reason for a stale read.
            Ok(Err(error)) if !matches!(error.diagnostic().code.http, 503 | 504) => Err(error),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    /// Calls `read` without a staleness, and again with one if no quorum answers.
    pub(super) async fn read<T, F>(&mut self, read: impl Fn(Option<Staleness>) -> F) -> Result<T, ApiError>
    where
        F: Future<Output = Result<Stale<T>, ApiError>>,
    {
        if let Some(found) = self.linearizable(read(None)).await? {
            return Ok(found.value);
        }
        let found = read(Some(Staleness::default())).await?;
        self.record(found.age);
        Ok(found.value)
    }

    /// Notes the age of a stale read. `None` means that the age is unknown.
    pub(super) fn record(&mut self, age: Option<Duration>) {
        self.freshness = self.freshness.max(age.map_or(Freshness::StaleOfUnknownAge, Freshness::Stale));
    }

    /// Adds the field `stale` to a response.
    pub(super) fn label(&self, mut response: Json) -> Json {
        response["stale"] = match self.freshness {
            Freshness::Linearizable => Json::Null,
            Freshness::Stale(age) => json!({ "age_milliseconds": milliseconds(age) }),
            Freshness::StaleOfUnknownAge => json!({ "age_milliseconds": null }),
        };
        response
    }
}

/// Whether this node knows of partitions without a quorum. The caller need not have the permission to
/// monitor.
pub(super) async fn lacks_quorum(api: &Api) -> bool {
    let status = api.handle().on_behalf_of(Caller::default()).request(Request::Status).await;
    matches!(status, Ok(Reply::Status(status)) if status.partitions_without_quorum > 0)
}
