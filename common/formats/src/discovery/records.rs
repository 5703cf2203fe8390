//! The records of the registry: what is registered over HTTP, and the health of instances
//! (`docs/design/registry.md`).
//!
//! Data directories and backups contain them, so they are a stored format. The files in `golden` pin it.
//!
//! A *node* here is Consul's word for a machine with services. A *runner* is a node of the ring that runs
//! checks, and a *probe* says how to run one.

use core::time::Duration;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;
use store::{Key, Value};

/// The collection that holds the records.
pub const REGISTRY: &str = "kvnode/registry";
/// The prefix of the records that every reader of services may see.
pub const CATALOG_PREFIX: &str = "catalog/";
/// A larger record counts as absent.
pub const RECORD_BYTES_MAX: usize = 64 << 10;
/// The most checks of one instance, and of one node.
pub const CHECKS_MAX: usize = 64;
/// The most that is kept of a check's output.
pub const OUTPUT_BYTES_MAX: usize = 512;

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A [`CheckRecord`].
    Check,
    /// A [`Marker`] for a check with a TTL. It is on a lease, and so disappears if the check is not updated
    /// in time.
    Heartbeat,
    /// A [`NodeRecord`].
    Node,
    /// A [`Report`]. Its [`Id`] is the name and the address of its instance.
    Report,
    /// A [`ServiceRecord`].
    Service,
    /// A [`ProbeRecord`], under the id of its check.
    Probe,
    /// A [`Marker`] on the lease of a kvnode process that runs checks, under its peer address.
    Runner,
}

impl Kind {
    pub(super) const ALL: [Kind; 7] =
        [Kind::Check, Kind::Heartbeat, Kind::Node, Kind::Report, Kind::Service, Kind::Probe, Kind::Runner];

    /// What the keys of these records start with.
    pub const fn prefix(self) -> &'static str {
        match self {
            Kind::Check => "catalog/check/",
            Kind::Heartbeat => "catalog/heartbeat/",
            Kind::Node => "catalog/node/",
            Kind::Report => "catalog/report/",
            Kind::Service => "catalog/service/",
            Kind::Probe => "probe/",
            Kind::Runner => "runner/",
        }
    }

    /// The key of a record.
    pub fn key(self, id: &Id) -> Key {
        Key::new(format!("{}{}/{}", self.prefix(), id.node, id.local).as_bytes())
    }

    /// The inverse of [`Kind::key`].
    pub fn split(key: &Key) -> Option<(Kind, Id)> {
        let key = str::from_utf8(key.as_bytes()).ok()?;
        Kind::ALL.into_iter().find_map(|kind| {
            let (node, local) = key.strip_prefix(kind.prefix())?.split_once('/')?;
            Some((kind, Id::new(node, local)))
        })
    }
}

/// Names a service instance or a check.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id {
    /// Its node in Consul's sense: the machine on which it is registered. It contains no slash.
    pub node: String,
    /// The ID that the client chose, which is unique only on that node. It is empty for the node itself.
    pub local: String,
}

impl Id {
    /// The id of `local` on `node`.
    pub fn new(node: &str, local: &str) -> Id {
        Id { node: node.to_owned(), local: local.to_owned() }
    }
}

/// The state of a check, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// Healthy.
    Passing,
    /// Degraded, but still in service.
    Warning,
    /// Failing, or not yet known to be healthy.
    #[default]
    Critical,
}

impl Status {
    /// Its name in every interface.
    pub fn name(self) -> &'static str {
        match self {
            Status::Passing => "passing",
            Status::Warning => "warning",
            Status::Critical => "critical",
        }
    }

    /// The inverse of [`Status::name`].
    pub fn parse(name: &str) -> Option<Status> {
        [Status::Passing, Status::Warning, Status::Critical].into_iter().find(|status| status.name() == name)
    }
}

/// A node that was registered by name, or by its agent. Other nodes exist only through their services and
/// checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRecord {
    /// The client's UUID for it.
    pub uuid: String,
    /// An IP address or a host name.
    pub address: String,
    /// Further addresses, by purpose.
    pub tagged_addresses: BTreeMap<String, String>,
    /// Named values for clients.
    pub meta: BTreeMap<String, String>,
}

/// An instance of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceRecord {
    /// The name of the service.
    pub name: String,
    /// An IP address or a host name. If it is empty, that of the node applies.
    pub address: String,
    /// It may be 0.
    pub port: u16,
    /// The address of the client that registered it. It serves as the node's address if the node has no
    /// record.
    pub agent_address: Option<IpAddr>,
    /// Labels by which clients select instances.
    pub tags: Vec<String>,
    /// Named values for clients.
    pub meta: BTreeMap<String, String>,
    /// Further addresses with their ports, by purpose.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tagged_addresses: BTreeMap<String, (String, u16)>,
    /// Its weight for load balancers while it is passing, and while it is warning.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub weights: Option<(u16, u16)>,
    /// Consul's `EnableTagOverride`, which is only reported back.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub tag_override: bool,
    /// The path of its Unix socket, for clients.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub socket_path: String,
    /// Its named ports, for clients, and whether each is the default.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<(String, u16, bool)>,
}

/// A check and its state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckRecord {
    /// The ID of its instance. It is empty for a check of the node, which applies to all instances there.
    pub service_id: String,
    /// A name for people.
    pub name: String,
    /// A description for people.
    pub notes: String,
    /// `http`, `tcp`, `grpc`, `script`, `ttl` or `maintenance`. It is empty if only clients set the state,
    /// and for the health of a host.
    pub r#type: String,
    /// The state as last written.
    pub status: Status,
    /// The output that came with that state.
    pub output: String,
    /// If set, the check is critical while it has no heartbeat.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_s: Option<u64>,
    /// The exact TTL, if it is below a second, which `ttl_s` cannot express, and was registered through an
    /// agent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub short_ttl_ms: Option<u32>,
    /// Its instance is deregistered when the check has been critical for this long.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deregister_after_s: Option<u64>,
    /// A limit on its output that is lower than [`OUTPUT_BYTES_MAX`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output_bytes_max: Option<usize>,
    /// The last revision at which it was critical, if it has recovered since. A session that was tied to the
    /// check before then has to end, however brief the failure was.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub critical_at: Option<u64>,
    /// Consul's `Definition`, for the external program that runs it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub definition: BTreeMap<String, serde_json::Value>,
}

impl CheckRecord {
    /// Whether an agent's heartbeat has written it. Every other check with a TTL has a type.
    pub fn is_host_health(&self) -> bool {
        self.ttl_s.is_some() && self.r#type.is_empty()
    }
}

/// How the ring runs a check. It may contain credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeDefinition {
    /// The target, with the scheme `http`, `https`, `tcp`, `grpc` or `grpcs`. It is empty for a script.
    pub url: String,
    /// The machine that a loopback address in the URL refers to.
    pub agent_address: Option<IpAddr>,
    /// The time between two runs.
    pub interval_ms: u64,
    /// The time limit of one run.
    pub timeout_ms: u64,
    /// The HTTP method; GET if it is empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub method: String,
    /// HTTP headers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub headers: Vec<(String, String)>,
    /// The body of the HTTP request.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub body: String,
    /// The name to expect in the certificate, if it is not the URL's host.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tls_server_name: String,
    /// Whether any certificate is accepted.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub tls_skip_verify: bool,
    /// Consecutive results that are needed to change the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub thresholds: Option<ProbeThresholds>,
    /// Whether a redirect is a failure, instead of being followed.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub refuses_redirects: bool,
    /// The program and arguments of a script, which only an agent runs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub command: Vec<String>,
}

impl ProbeDefinition {
    /// The time between two runs. Consul has the same minimum, and the maximum only keeps the arithmetic in
    /// range.
    pub fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms.clamp(1000, 30 * 24 * 3_600_000))
    }
}

/// Numbers of consecutive results. 0 means the same as 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeThresholds {
    /// Successes before the check passes.
    pub passing: u64,
    /// Failures before it warns.
    pub warning: u64,
    /// Failures before it is critical.
    pub critical: u64,
}

/// A check that the ring runs. A runner that cannot reach the target may be cut off itself, so it hands the
/// check to another runner for a second opinion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProbeRecord {
    /// What to run.
    pub definition: ProbeDefinition,
    /// The runner that last handed the check over, because it could not reach the target.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failed_at: String,
    /// The runner that has reached the target where others could not, and so keeps the check.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reached_by: String,
    /// The state that the failing runner found, until the next has confirmed or refuted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub suspected: Option<Status>,
    /// Whether it is known to have been registered through its host's agent, whichever process that is now.
    #[serde(skip_serializing_if = "core::ops::Not::not")]
    pub is_local: bool,
    /// The user of that agent. It is empty if the ring had no users.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent_user: String,
    /// The hash of the secret of the agent's process through which it was last registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_process: Option<String>,
}

/// The health of an instance as `kvnode register --keep-failing` reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The instance's tags.
    pub tags: Vec<String>,
    /// The instance's metadata.
    pub meta: BTreeMap<String, String>,
    /// Its checks.
    pub checks: Vec<ReportedCheck>,
}

/// One check of a [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedCheck {
    /// What is checked, if that is a URL.
    pub url: String,
    /// Its state.
    pub status: Status,
    /// The output that came with that state.
    pub output: String,
}

/// A record whose existence is all that it says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {}

/// The value of a record: a string of JSON.
pub fn encode(record: &impl Serialize) -> Value {
    Value::string(&serde_json::to_string(record).expect("records have only strings as map keys"))
}

/// Reads a record. Unknown members are ignored.
pub fn decode<T: DeserializeOwned>(value: &Value) -> Option<T> {
    serde_json::from_str(value.as_str().filter(|text| text.len() <= RECORD_BYTES_MAX)?).ok()
}

/// The part of a check's output that is kept.
pub fn truncate_output(output: &str) -> String {
    output[..output.floor_char_boundary(OUTPUT_BYTES_MAX)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewritten<T: Serialize + DeserializeOwned>(value: &Value) -> Value {
        encode(&decode::<T>(value).unwrap())
    }

    #[test]
    fn every_stored_record_is_read_whole() {
        let lines: Vec<_> = include_str!("golden/records.txt").lines().collect();
        assert_eq!(lines.len(), Kind::ALL.len());
        for line in lines.into_iter().chain(include_str!("golden/records-level-3.txt").lines()) {
            let (key, value) = line.split_once(' ').unwrap();
            let (key, value) = (Key::new(key.as_bytes()), Value::string(value));
            let (kind, id) = Kind::split(&key).unwrap();
            let again = match kind {
                Kind::Check => rewritten::<CheckRecord>(&value),
                Kind::Heartbeat | Kind::Runner => rewritten::<Marker>(&value),
                Kind::Node => rewritten::<NodeRecord>(&value),
                Kind::Report => rewritten::<Report>(&value),
                Kind::Service => rewritten::<ServiceRecord>(&value),
                Kind::Probe => rewritten::<ProbeRecord>(&value),
            };
            assert_eq!((kind.key(&id), again.as_str()), (key, value.as_str()));
        }
    }
}
