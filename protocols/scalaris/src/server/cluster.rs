//! Ring and process information: the page `monitor`, and the ring's size.

use super::{Server, ok};
use crate::api::latencies::LatencySummary;
use crate::api::latencies::unix_seconds;
use crate::api::process::{ERLANG_VERSION, members_alive, node_status, version};
use crate::call::MonitorCall;
use crate::envelope::Error;
use crate::json::Json;
use core::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The upper limit for a client's timeout when waiting for the ring's size.
const RING_SIZE_WAIT_MAX: Duration = Duration::from_mins(5);
/// The polling interval for the ring's size.
const RING_SIZE_PAUSE: Duration = Duration::from_millis(100);

impl Server {
    /// The number of nodes in this process.
    pub(super) fn nodes_here(&self) -> usize {
        1 + self.info().virtual_nodes.as_ref().map_or(0, |p| p.names().len())
    }

    pub(super) async fn monitor(&self, call: MonitorCall) -> Result<Json, Error> {
        match call {
            MonitorCall::NodeInfo => Ok(ok(Json::object([
                ("scalaris_version", Json::String(version(self.info()))),
                ("erlang_version", Json::string(ERLANG_VERSION)),
                ("dht_nodes", Json::integer(self.nodes_here())),
            ]))),
            MonitorCall::ServiceInfo => {
                let members = members_alive(&self.api).await?;
                let load: u64 = members.iter().map(|m| m.info.keys).sum();
                let nodes = members.len();
                Ok(ok(Json::object([("total_load", Json::integer(load)), ("nodes", Json::integer(nodes))])))
            }
            MonitorCall::Performance => Ok(ok(latencies_json(&self.latencies.summaries(unix_seconds())))),
        }
    }

    async fn size(&self) -> Option<usize> {
        node_status(&self.api).await.ok().map(|s| s.members_alive)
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

/// Means and standard deviations in milliseconds, keyed by the start of their bucket in Unix time.
fn latencies_json(slots: &[LatencySummary]) -> Json {
    let by_slot = |of: fn(&LatencySummary) -> f64| {
        let member =
            |s: &LatencySummary| (s.start_s.to_string(), Json::Number(format!("{:.3}", of(s)).into()));
        Json::Object(slots.iter().map(member).collect())
    };
    Json::object([("latency_avg", by_slot(|s| s.mean_ms)), ("latency_stddev", by_slot(|s| s.deviation_ms))])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_keyed_by_their_slot() {
        let slot = |start_s, mean_ms, deviation_ms| LatencySummary { start_s, mean_ms, deviation_ms };
        let expected =
            r#"{"latency_avg":{"100":2.000,"110":5.000},"latency_stddev":{"100":1.000,"110":0.000}}"#;
        assert_eq!(latencies_json(&[slot(100, 2.0, 1.0), slot(110, 5.0, 0.0)]).write(), expected);
    }
}
