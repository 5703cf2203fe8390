//! Lists the collections of a ring.

use client::v1::ListResponse;
use client::{Client, Error};
use std::time::Duration;

const ATTEMPTS_MAX: usize = 10;
const PAUSE: Duration = Duration::from_millis(500);

/// Repeats the listing a few times while it is incomplete, as it is when a busy member replies late.
pub(crate) async fn list_patiently(client: &Client) -> Result<ListResponse, Error> {
    for _ in 1..ATTEMPTS_MAX {
        let listed = client.list_collections().await?;
        if listed.is_whole {
            return Ok(listed);
        }
        tokio::time::sleep(PAUSE).await;
    }
    client.list_collections().await
}
