//! The heartbeat with which `kvnode agent` keeps its host alive, gets its checks and reports their results
//! (`docs/design/registry.md`).
//!
//! Invariant: a heartbeat can be repeated at any node, also after an unknown outcome.

use super::records::{CheckRecord, ProbeDefinition, ServiceRecord, Status};
use core::time::Duration;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// The route to which a [`Heartbeat`] is sent with PUT.
pub const HEARTBEAT_PATH: &str = "/v1/kvnode/heartbeat";
/// The route that returns the caller's [`ServicePermissions`]. It needs no quorum.
pub const PERMISSIONS_PATH: &str = "/v1/kvnode/permissions";
/// The header with the name of the host.
pub const AGENT_HEADER: &str = "x-kvnode-agent";
/// The header with a random number that only one agent's process knows. It shows which requests have come
/// through that agent.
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
    /// The `version` of the last reply. With 0, the reply has every check that was registered before this
    /// request.
    #[serde(default)]
    pub version: u64,
    /// The results that differ from the ring's states.
    #[serde(default)]
    pub results: Vec<CheckResult>,
    /// Whether this last heartbeat removes the host with its instances.
    #[serde(default)]
    pub is_leaving: bool,
    /// Whether the node writes to the registry before it reads the records. A salvage shows in
    /// [`RegistryHistory`] only after a write.
    #[serde(default)]
    pub confirms_history: bool,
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
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatReply {
    /// Identifies the host's checks and their states. It is not 0.
    pub version: u64,
    /// All checks that the agent is to run, unless it has sent this version.
    pub checks: Option<Vec<HostCheck>>,
    /// Whether a check of the host itself is critical, such as maintenance mode. It is valid only with
    /// `checks`.
    #[serde(default)]
    pub is_out_of_service: bool,
    /// What is registered on the host. It comes with `checks`, unless it is too large.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub records: Option<HostRecords>,
}

/// What is registered on a host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecords {
    /// The period of the registry in which these records were read.
    pub history: RegistryHistory,
    /// The ring's datacenter.
    pub datacenter: String,
    /// The instances, by ID.
    pub services: BTreeMap<String, ServiceRecord>,
    /// The checks in their current states, by ID, without the health of the host.
    pub checks: BTreeMap<String, CheckRecord>,
}

/// Names a period in which the registry has lost no write. A record that disappears within one period was
/// deregistered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RegistryHistory {
    /// The ID of the ring.
    pub ring: u64,
    /// The registry's revision divided by `VersionScale::period`. A salvage raises it.
    pub epoch: u64,
}

/// What a caller may do with services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServicePermissions {
    /// The caller's name.
    pub user: String,
    /// The prefixes that it may read in the collection of services.
    pub read: Vec<String>,
    /// The prefixes that it may read and write there.
    pub write: Vec<String>,
    /// The ranges that it may use there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ranges: Vec<ServiceRange>,
    /// Whether it may register checks that call an address or run a script.
    pub checks: bool,
    /// When its token expires, in Unix seconds.
    pub expiry_s: Option<u64>,
}

/// A permission for one key or one range in the collection of services.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRange {
    /// The first key.
    pub key: String,
    /// The key before which the range ends, or empty if it has no end. `None` for a single key.
    pub until: Option<String>,
    /// Whether the keys may be written as well as read.
    pub write: bool,
}

/// A check that an agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCheck {
    /// Its ID on its host.
    pub id: String,
    /// The revision that registered it.
    pub create_revision: u64,
    /// The revision that last changed it. It is 0 for a check that only the agent has, whose results are not
    /// reported.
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
