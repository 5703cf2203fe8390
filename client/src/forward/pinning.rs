//! Keeps a client's calls in one ring, although nodes of another ring answer at some of its addresses.

use crate::Client;
use crate::pool::Node;
use crate::route::Target;
use bytes::Bytes;
use futures_util::FutureExt;
use http::Request;
use ring::RingId;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// The next node is asked too after this long.
const NEXT_NODE_DELAY: Duration = Duration::from_millis(100);

impl Client {
    /// Makes the nodes of all other rings refuse this client's calls.
    #[doc(hidden)]
    pub fn pin_ring(&self, ring: RingId) {
        self.0.config.ring.set(ring);
    }

    /// The ring of [`Client::pin_ring`].
    #[doc(hidden)]
    pub fn pinned_ring(&self) -> Option<RingId> {
        self.0.config.ring.get()
    }

    /// The ring of each node that answers. The list is empty if a node of the pinned ring answers, with or
    /// without a quorum.
    #[doc(hidden)]
    pub async fn replacing_rings(&self) -> Vec<RingId> {
        let asked =
            self.candidates(Target::Endpoint).into_iter().map(|node| check_ring(node).boxed()).collect();
        let others = net::first_success(NEXT_NODE_DELAY, asked).await.err().unwrap_or_default();
        others.into_iter().flatten().collect()
    }
}

/// Succeeds if the node serves the pinned ring. The error is the node's own ring, if it has named one.
async fn check_ring(node: Arc<Node>) -> Result<(), Option<RingId>> {
    let channel = node.channel().await.map_err(|_| None)?;
    let request = Request::get("/livez").body(Bytes::new()).expect("its path is valid");
    match timeout(node.answer_timeout(), super::send(channel, &request)).await {
        Ok(Ok(response)) if response.status().is_success() => Ok(()),
        Ok(Ok(refusal)) => {
            Err(refusal.headers().get(proto::RING_HEADER).and_then(|ring| ring.to_str().ok()?.parse().ok()))
        }
        Ok(Err(_)) | Err(_) => Err(None),
    }
}
