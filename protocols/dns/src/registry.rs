//! Answers a query from the service registry in the ring.

use super::query::Query;
use super::response::{self, Transport};
use super::zone::{self, RECORDS_MAX};
use core::time::Duration;
use service::collections::{CollectionError, Collections, KeyListing};
use service::discovery::{COLLECTION, instance_of};
use std::net::{IpAddr, SocketAddr};
use store::Key;
use store::collection::{KeyRange, Projection, RangeQuery};
use tokio::time::timeout;
use tracing::debug;

/// After this the response is SERVFAIL. Stub resolvers wait for 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The encoded response to a query that arrived at `local_ip`.
pub(super) async fn respond(
    collections: &Collections,
    query: &Query,
    local_ip: IpAddr,
    transport: Transport,
) -> Option<Vec<u8>> {
    let instances = match zone::service(query) {
        Some(service) => match timeout(LOOKUP_TIMEOUT, instances(collections, &service)).await {
            Ok(Ok(instances)) => Some(instances),
            error => {
                debug!(?error, "cannot read the service registry; the DNS response is SERVFAIL");
                None
            }
        },
        None => None,
    };
    let answer = zone::answer(query, instances.as_deref(), local_ip);
    let encoded = response::encode(query, answer, transport);
    encoded.inspect_err(|error| debug!(%error, "cannot encode a DNS response")).ok()
}

/// The healthy instances of a service: up to [`RECORDS_MAX`] of each address family. They may repeat.
async fn instances(collections: &Collections, service: &[u8]) -> Result<Vec<SocketAddr>, CollectionError> {
    let KeyListing { mut items, has_more: is_more, .. } =
        list(collections, &[service, b"/"].concat()).await?;
    if is_more {
        // IPv6 addresses sort last. Without this read, a large service would seem to have none.
        items.extend(list(collections, &[service, b"/["].concat()).await?.items);
    }
    let address = |key: &Key| Some(instance_of(core::str::from_utf8(key.as_bytes()).ok()?)?.1);
    Ok(items.iter().filter_map(|item| address(&item.key)).collect())
}

async fn list(collections: &Collections, prefix: &[u8]) -> Result<KeyListing, CollectionError> {
    let limit = u64::try_from(RECORDS_MAX).unwrap_or(u64::MAX);
    let range =
        RangeQuery { projection: Projection::Keys, limit, ..RangeQuery::of(KeyRange::prefix(prefix)) };
    collections.list(&Key::new(COLLECTION.as_bytes()), &range).await
}
