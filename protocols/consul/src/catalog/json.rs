//! Nodes, instances and checks as Consul's JSON. A *node* is here Consul's word for a machine.

use crate::identity::{agent_addresses, node_id};
use formats::discovery::instance::{self, Instance, Machine, Origin};
use formats::discovery::records::{ServiceRecord, Status, encode};
use formats::discovery::registry::SERVERS;
use formats::discovery::table::Stored;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::IpAddr;

type Texts = BTreeMap<String, String>;

static NO_TEXTS: Texts = Texts::new();

/// `{}`, for what Consul has and kvnode does not.
#[derive(Serialize)]
struct Empty {}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Indexes {
    create_index: u64,
    modify_index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: u16,
    warning: u16,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TaggedAddress<'a> {
    address: &'a str,
    port: u16,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NamedPort<'a> {
    name: &'a str,
    port: u16,
    default: bool,
}

/// The members that a node has in every form.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeIdentity<'a> {
    #[serde(rename = "ID")]
    id: Cow<'a, str>,
    node: &'a str,
    address: String,
    datacenter: &'a str,
    /// `null` instead of an empty object, because Java's client requires `wan` in an object.
    tagged_addresses: Option<Cow<'a, Texts>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Node<'a> {
    #[serde(flatten)]
    identity: NodeIdentity<'a>,
    meta: &'a Texts,
    #[serde(flatten)]
    indexes: Option<Indexes>,
}

/// The members that an instance has in both `LocalService` and `Service`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct AgentService<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    tagged_addresses: BTreeMap<&'a str, TaggedAddress<'a>>,
    meta: &'a BTreeMap<String, String>,
    port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<NamedPort<'a>>,
    #[serde(skip_serializing_if = "str::is_empty")]
    socket_path: &'a str,
    weights: Weights,
    enable_tag_override: bool,
}

/// An instance in the routes of its agent.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct LocalService<'a> {
    #[serde(flatten)]
    definition: AgentService<'a>,
    datacenter: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_hash: Option<String>,
}

impl LocalService<'_> {
    pub(crate) fn with_content_hash(self) -> Self {
        let digest = Sha256::digest(encode(&self.definition).as_bytes());
        let bits = digest.iter().take(8).fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        LocalService { content_hash: Some(format!("{bits:016x}")), ..self }
    }
}

/// An instance in the routes of the catalog and of health.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Service<'a> {
    #[serde(flatten)]
    definition: AgentService<'a>,
    proxy: Empty,
    connect: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Check<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: &'a str,
    name: &'a str,
    status: Status,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    r#type: &'a str,
    definition: &'a BTreeMap<String, serde_json::Value>,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CatalogEntry<'a> {
    #[serde(flatten)]
    node: NodeIdentity<'a>,
    node_meta: &'a Texts,
    service_kind: &'static str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    service_tagged_addresses: BTreeMap<&'a str, TaggedAddress<'a>>,
    service_weights: Weights,
    service_meta: &'a BTreeMap<String, String>,
    service_port: u16,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    service_ports: Vec<NamedPort<'a>>,
    #[serde(skip_serializing_if = "str::is_empty")]
    service_socket_path: &'a str,
    service_enable_tag_override: bool,
    service_proxy: Empty,
    service_connect: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct HealthEntry<'a> {
    node: Node<'a>,
    service: Service<'a>,
    checks: Vec<Check<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct NodeServices<'a, S> {
    pub(super) node: Option<Node<'a>>,
    pub(super) services: Option<S>,
}

fn indexes<T>(stored: &Stored<T>) -> Indexes {
    Indexes { create_index: stored.create_revision, modify_index: stored.mod_revision }
}

/// A machine without a record has its address and indexes from one of its instances, or else from its name
/// and its checks.
pub(super) fn node<'a>(machine: &'a Machine, instance: Option<&Instance>, datacenter: &'a str) -> Node<'a> {
    let record = machine.stored.as_ref().map(|stored| &stored.record);
    let own_address = || record.map_or(&machine.name, |record| &record.address).clone();
    let address = instance.map_or_else(own_address, Instance::machine_address);
    let tagged_addresses = match record {
        Some(record) => Some(Cow::Borrowed(&record.tagged_addresses)).filter(|all| !all.is_empty()),
        // A node of the ring stands for a server of Consul, which tags its address as every agent does.
        None if instance.is_some_and(|instance| instance.service().name == SERVERS) => {
            address.parse().ok().map(|ip| Cow::Owned(agent_addresses(ip)))
        }
        None => None,
    };
    let identity = NodeIdentity {
        id: record.map_or_else(|| node_id(&machine.name).into(), |record| record.uuid.as_str().into()),
        node: &machine.name,
        address,
        datacenter,
        tagged_addresses,
    };
    let known = machine.stored.as_deref().map(indexes).or_else(|| instance.map(|i| indexes(&i.stored)));
    let indexes = known.or_else(|| machine.checks.first().map(|check| indexes(&check.stored)));
    Node { identity, meta: record.map_or(&NO_TEXTS, |record| &record.meta), indexes }
}

/// An agent adds an instance's own IP address under the tags of its family. `catalog/register` does not.
fn tagged_addresses(instance: &Instance) -> BTreeMap<&str, TaggedAddress<'_>> {
    let ServiceRecord { address, port, agent_address, tagged_addresses, .. } = instance.service();
    let has_agent = instance.origin == Origin::Http && agent_address.is_some();
    let names = address.parse().ok().filter(|_| has_agent).map(|ip| match ip {
        IpAddr::V4(_) => ["lan_ipv4", "wan_ipv4"],
        IpAddr::V6(_) => ["lan_ipv6", "wan_ipv6"],
    });
    let defaults = names.into_iter().flatten().map(|name| (name, address, *port));
    let given = tagged_addresses.iter().map(|(name, (address, port))| (name.as_str(), address, *port));
    defaults.chain(given).map(|(name, address, port)| (name, TaggedAddress { address, port })).collect()
}

pub(crate) fn agent_service(instance: &Instance) -> AgentService<'_> {
    let ServiceRecord { name, address, port, ports, socket_path, tags, meta, weights, tag_override, .. } =
        instance.service();
    let (passing, warning) = weights.unwrap_or((1, 1));
    AgentService {
        id: &instance.id,
        service: name,
        tags,
        address,
        tagged_addresses: tagged_addresses(instance),
        meta,
        port: *port,
        ports: ports
            .iter()
            .map(|(name, port, default)| NamedPort { name, port: *port, default: *default })
            .collect(),
        socket_path,
        weights: Weights { passing, warning },
        enable_tag_override: *tag_override,
    }
}

pub(crate) fn local_service<'a>(instance: &'a Instance, datacenter: &'a str) -> LocalService<'a> {
    LocalService { definition: agent_service(instance), datacenter, content_hash: None }
}

pub(super) fn service(instance: &Instance) -> Service<'_> {
    Service {
        definition: agent_service(instance),
        proxy: Empty {},
        connect: Empty {},
        indexes: indexes(&instance.stored),
    }
}

/// A check with the name of its node, and with its instance. That is `None` for a check of the node itself.
pub(crate) type PlacedCheck<'a> = (&'a str, &'a instance::Check, Option<&'a Instance>);

pub(crate) fn check((node, check, instance): PlacedCheck<'_>) -> Check<'_> {
    let record = &check.stored.record;
    Check {
        node,
        check_id: &check.id,
        name: &record.name,
        status: check.status(),
        notes: &record.notes,
        output: check.output(),
        service_id: &record.service_id,
        service_name: instance.map_or("", |i| &i.service().name),
        service_tags: instance.map_or(&[], |i| &i.service().tags),
        r#type: &record.r#type,
        definition: &record.definition,
        indexes: indexes(&check.stored),
    }
}

pub(super) fn machine_checks(machine: &Machine) -> impl Iterator<Item = PlacedCheck<'_>> {
    machine.checks.iter().map(|own| (machine.name.as_str(), own, None))
}

pub(crate) fn instance_checks(instance: &Instance) -> impl Iterator<Item = PlacedCheck<'_>> {
    instance.checks.iter().map(move |own| (instance.machine.name.as_str(), own, Some(instance)))
}

pub(super) fn health_entry<'a>(instance: &'a Instance, datacenter: &'a str) -> HealthEntry<'a> {
    HealthEntry {
        node: node(&instance.machine, Some(instance), datacenter),
        service: service(instance),
        checks: machine_checks(&instance.machine).chain(instance_checks(instance)).map(check).collect(),
    }
}

pub(super) fn catalog_entry<'a>(instance: &'a Instance, datacenter: &'a str) -> CatalogEntry<'a> {
    let (node, service) = (node(&instance.machine, Some(instance), datacenter), agent_service(instance));
    CatalogEntry {
        node: node.identity,
        node_meta: node.meta,
        service_kind: "",
        service_id: service.id,
        service_name: service.service,
        service_tags: service.tags,
        service_address: service.address,
        service_tagged_addresses: service.tagged_addresses,
        service_weights: service.weights,
        service_meta: service.meta,
        service_port: service.port,
        service_ports: service.ports,
        service_socket_path: service.socket_path,
        service_enable_tag_override: service.enable_tag_override,
        service_proxy: Empty {},
        service_connect: Empty {},
        indexes: indexes(&instance.stored),
    }
}
