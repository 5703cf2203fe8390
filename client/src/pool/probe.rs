//! Detects that a node with open watches is paused or has lost its quorum. The streams themselves just stay
//! silent then.

use super::Node;
use crate::link::timeout_moving;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

/// The pause between two health checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// A nearby node that takes longer than this to answer has stalled.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Checks a node's health until it is dropped. All watches at the node share one.
#[derive(Debug)]
pub(crate) struct Probe(AbortHandle);

impl Probe {
    pub(crate) fn start(node: Arc<Node>) -> Probe {
        Probe(tokio::spawn(run(node)).abort_handle())
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Checks the node's health once per `INTERVAL`. Marking the node as *stalled* moves its watches to another
/// node.
async fn run(node: Arc<Node>) {
    let mut was_serving = false;
    loop {
        sleep(INTERVAL).await;
        let Ok(channel) = node.channel().await else { continue };
        let sent = Instant::now();
        // The timeout allows for the link's round trip, and is postponed while data moves on the link.
        let deadline = || node.link().postpone(sent, sent + node.link().allow(TIMEOUT));
        match timeout_moving(deadline, HealthClient::new(channel).check(HealthCheckRequest::default())).await
        {
            Ok(Ok(answer)) => {
                // Only the change counts: a node that is not ready may still serve the watched collection.
                let is_serving = answer.get_ref().status() == ServingStatus::Serving;
                if was_serving && !is_serving {
                    node.stall();
                }
                was_serving = is_serving;
            }
            // A broken connection ends the streams by itself.
            Ok(Err(_)) => {}
            // This marks the node as stalled, unless it has answered another call meanwhile.
            Err(_) => node.overdue(sent),
        }
    }
}
