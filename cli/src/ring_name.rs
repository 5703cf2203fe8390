//! Names the ring that a command changes, so that a wrong `--endpoint` or `KVNODE_ENDPOINT` is noticed.

use crate::options::ClientOptions;
use client::Client;
use client::v1::Phase;

/// Such as `ring r-3f9a6c01d27be845 at 10.2.1.3:8000`. The id is left out if the user may not ask for it, and
/// while the node may still give up that ring for another.
pub(super) async fn ring_name(client: &Client, target: &ClientOptions) -> String {
    let endpoints = target.endpoints().join(",");
    match client.status().await {
        Ok(status)
            if !status.ring.is_empty() && !matches!(status.phase(), Phase::Joining | Phase::Probation) =>
        {
            format!("ring {} at {endpoints}", status.ring)
        }
        Ok(_) | Err(_) => format!("the ring at {endpoints}"),
    }
}
