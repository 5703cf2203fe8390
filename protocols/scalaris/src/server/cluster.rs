//! Ring and process information: the page `monitor`, and the ring's size.

use super::{Server, ok};
use crate::call::MonitorCall;
use crate::envelope::Error;
use crate::json::Json;
use crate::node::{Node, Process};
use core::time::Duration;
use messages::api::MemberView;
use messages::{Reply, Request};
use ring::members::MemberState;
use tokio::time::{Instant, sleep, timeout};

/// The upper limit for a client's timeout when waiting for the ring's size.
const RING_SIZE_WAIT_MAX: Duration = Duration::from_secs(300);
/// The polling interval for the ring's size.
const RING_SIZE_PAUSE: Duration = Duration::from_millis(100);
/// kvnode has no Erlang version, but clients require a string.
pub(super) const ERLANG_VERSION: &str = "none";

impl<N: Node> Server<N> {
    /// The value reported as `scalaris_version`.
    pub(super) fn version(&self) -> Json {
        Json::String(format!("kvnode {}", self.settings().version))
    }

    /// The members that are alive.
    pub(super) async fn members_alive(&self) -> Result<Vec<MemberView>, Error> {
        let reply = self.request_core(Request::Members).await?;
        let Reply::Members(mut members) = reply else { return Err(self.unexpected(&reply)) };
        members.retain(|m| m.info.state == MemberState::Alive && !m.is_suspected);
        members.sort_by_key(|m| m.info.node.id);
        Ok(members)
    }

    /// The number of nodes in this process.
    pub(super) fn nodes_here(&self) -> usize {
        1 + self.node.process().map_or(0, |p| p.names().len())
    }

    pub(super) async fn monitor(&self, call: MonitorCall) -> Result<Json, Error> {
        match call {
            MonitorCall::NodeInfo => Ok(ok(Json::object([
                ("scalaris_version", self.version()),
                ("erlang_version", Json::string(ERLANG_VERSION)),
                ("dht_nodes", Json::integer(self.nodes_here())),
            ]))),
            MonitorCall::ServiceInfo => {
                let members = self.members_alive().await?;
                let load: u64 = members.iter().map(|m| m.info.keys).sum();
                let nodes = members.len();
                Ok(ok(Json::object([("total_load", Json::integer(load)), ("nodes", Json::integer(nodes))])))
            }
            // Both report only this node's measurements.
            MonitorCall::NodePerformance | MonitorCall::ServicePerformance => {
                Ok(ok(self.shared.latencies.json(self.node.seconds())))
            }
        }
    }

    async fn size(&self) -> Option<usize> {
        self.status().await.ok().map(|s| s.members_alive)
    }

    pub(super) async fn ring_size(&self, within: Duration) -> Json {
        let within = within.clamp(RING_SIZE_PAUSE, RING_SIZE_WAIT_MAX);
        match timeout(within, self.size()).await {
            Ok(Some(size)) => Json::integer(size),
            Ok(None) | Err(_) => Json::string("failed"),
        }
    }

    pub(super) async fn wait_for_ring_size(&self, target_size: usize, within: Duration) -> Json {
        let deadline = Instant::now() + within.min(RING_SIZE_WAIT_MAX);
        loop {
            if self.size().await == Some(target_size) {
                return Json::string("ok");
            }
            if Instant::now() >= deadline {
                return Json::string("failed");
            }
            sleep(RING_SIZE_PAUSE).await;
        }
    }
}
