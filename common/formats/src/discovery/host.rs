//! The heartbeat with which `kvnode agent` keeps its host alive, gets its checks and reports their results (`docs/design/registry.md`).
//!
//! Invariant: a heartbeat can be repeated at any node, also after an unknown outcome.

use super::records::{ProbeDefinition, Status};
use core::time::Duration;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The route to which a [`Heartbeat`] is sent with PUT.
pub const HEARTBEAT_PATH: &str = "/v1/kvnode/heartbeat";
/// The header with the name of the host.
pub const AGENT_HEADER: &str = "x-kvnode-agent";
/// The header with a random number that only one agent's process knows. It shows which requests have come through that agent.
pub const AGENT_SECRET_HEADER: &str = "x-kvnode-agent-secret";
/// The time between two heartbeats of an idle agent.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// A host is dead after this time without a heartbeat.
pub const HOST_TTL_S: u64 = 10;
/// The ID of the check that shows whether a host is alive.
pub const HOST_CHECK: &str = "serfHealth";
/// The most results of one heartbeat.
pub const RESULTS_MAX: usize = 64;

/// What an agent sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Where other hosts reach this one.
    pub address: IpAddr,
    /// Named values for clients.
    #[serde(default)]
    pub meta: BTreeMap<String, String>,
    /// That of the last reply. With 0, the reply has every check that was registered before this request.
    #[serde(default)]
    pub version: u64,
    /// The results that differ from the ring's states.
    #[serde(default)]
    pub results: Vec<CheckResult>,
    /// Whether this last heartbeat removes the host with its instances.
    #[serde(default)]
    pub is_leaving: bool,
}

/// The new state of a check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    /// The ID of the check.
    pub id: String,
    /// The result is ignored unless the check still has this [`HostCheck::revision`].
    pub revision: u64,
    /// Its state.
    pub status: Status,
    /// Why it has that state.
    pub output: String,
}

/// What the ring answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// Identifies the host's checks and their states. It is not 0.
    pub version: u64,
    /// All checks that the agent is to run, unless it has sent this version.
    pub checks: Option<Vec<HostCheck>>,
    /// Whether a check of the host itself is critical, such as maintenance mode. It is valid only with `checks`.
    #[serde(default)]
    pub is_out_of_service: bool,
}

/// A check that an agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCheck {
    /// Its ID on its host.
    pub id: String,
    /// The revision that registered it.
    pub create_revision: u64,
    /// The revision that last changed it.
    pub revision: u64,
    /// What to run.
    pub definition: ProbeDefinition,
    /// Whether it was registered through the host's agent, and so may call its loopback addresses.
    pub is_local: bool,
    /// Why the agent must report it as critical instead of running it.
    #[serde(default)]
    pub refusal: Option<String>,
    /// Its state in the ring.
    pub status: Status,
    /// Its output in the ring. It is empty before the first result.
    pub output: String,
}
