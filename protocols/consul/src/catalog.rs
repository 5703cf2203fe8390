//! Instances as the JSON of Consul's catalog and health routes.
//!
//! Consul registers an instance on a node, which is the machine of its agent. Here an instance's node is its IP address. Its ID is its
//! key, and it has one check, which is passing: an unhealthy instance is not registered.

use crate::endpoint::{Form, Selection};
use crate::params::Params;
use crate::response::{Error, json};
use http::Response;
use serde::Serialize;
use service::discovery::Instance;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use tonic::body::Body;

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
    passing: u8,
    warning: u8,
}

const WEIGHTS: Weights = Weights { passing: 1, warning: 1 };

/// The members that a node has in every form.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeIdentity<'a> {
    #[serde(rename = "ID")]
    id: &'static str,
    node: IpAddr,
    address: IpAddr,
    datacenter: &'a str,
    tagged_addresses: Empty,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Node<'a> {
    #[serde(flatten)]
    identity: NodeIdentity<'a>,
    meta: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Service<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [String],
    address: IpAddr,
    meta: &'a BTreeMap<String, String>,
    port: u16,
    weights: Weights,
    enable_tag_override: bool,
    proxy: Empty,
    connect: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Check<'a> {
    node: IpAddr,
    #[serde(rename = "CheckID")]
    check_id: String,
    name: String,
    status: &'static str,
    notes: &'a str,
    output: &'static str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    r#type: &'static str,
    definition: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct CatalogEntry<'a> {
    #[serde(flatten)]
    node: NodeIdentity<'a>,
    node_meta: Empty,
    service_kind: &'static str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [String],
    service_address: IpAddr,
    service_weights: Weights,
    service_meta: &'a BTreeMap<String, String>,
    service_port: u16,
    service_enable_tag_override: bool,
    service_proxy: Empty,
    service_connect: Empty,
    #[serde(flatten)]
    indexes: Indexes,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct HealthEntry<'a> {
    node: Node<'a>,
    service: Service<'a>,
    checks: [Check<'a>; 1],
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct NodeServices<'a, S> {
    node: Option<Node<'a>>,
    services: Option<S>,
}

pub(crate) fn render(
    selection: &Selection,
    instances: &[&Instance],
    datacenter: &str,
    params: &Params,
) -> Result<Response<Body>, Error> {
    let all = instances.iter().copied();
    let first_node = instances.first().map(|instance| node(instance, datacenter));
    match selection.form {
        Form::ServiceTags => {
            let mut services: BTreeMap<&str, BTreeSet<&String>> = BTreeMap::new();
            all.for_each(|instance| {
                services.entry(&instance.service).or_default().extend(&instance.details.tags)
            });
            json(&services, params)
        }
        Form::CatalogEntries => json(&all.map(|i| catalog_entry(i, datacenter)).collect::<Vec<_>>(), params),
        Form::HealthEntries => {
            let entry =
                |i| HealthEntry { node: node(i, datacenter), service: service(i), checks: [check(i)] };
            json(&all.map(entry).collect::<Vec<_>>(), params)
        }
        Form::Checks => json(&all.map(check).collect::<Vec<_>>(), params),
        Form::Nodes => {
            let by_address: BTreeMap<IpAddr, &Instance> = all.rev().map(|i| (i.address.ip(), i)).collect();
            json(&by_address.values().map(|i| node(i, datacenter)).collect::<Vec<_>>(), params)
        }
        Form::NodeWithServiceMap => {
            let services = Some(all.map(|i| (&i.key, service(i))).collect::<BTreeMap<_, _>>());
            json(&first_node.map(|node| NodeServices { node: Some(node), services }), params)
        }
        Form::NodeWithServiceList => {
            let services = first_node.is_some().then(|| all.map(service).collect::<Vec<_>>());
            json(&NodeServices { node: first_node, services }, params)
        }
    }
}

fn indexes(instance: &Instance) -> Indexes {
    Indexes { create_index: instance.create_revision, modify_index: instance.mod_revision }
}

fn node_identity<'a>(instance: &Instance, datacenter: &'a str) -> NodeIdentity<'a> {
    let ip = instance.address.ip();
    NodeIdentity { id: "", node: ip, address: ip, datacenter, tagged_addresses: Empty {} }
}

fn node<'a>(instance: &Instance, datacenter: &'a str) -> Node<'a> {
    Node { identity: node_identity(instance, datacenter), meta: Empty {}, indexes: indexes(instance) }
}

fn service(instance: &Instance) -> Service<'_> {
    Service {
        id: &instance.key,
        service: &instance.service,
        tags: &instance.details.tags,
        address: instance.address.ip(),
        meta: &instance.details.meta,
        port: instance.address.port(),
        weights: WEIGHTS,
        enable_tag_override: false,
        proxy: Empty {},
        connect: Empty {},
        indexes: indexes(instance),
    }
}

fn check(instance: &Instance) -> Check<'_> {
    let scheme = instance.details.check.split_once("://").map(|(scheme, _)| scheme.to_ascii_lowercase());
    Check {
        node: instance.address.ip(),
        check_id: format!("service:{}", instance.key),
        name: format!("Service '{}' check", instance.service),
        status: "passing",
        notes: &instance.details.check,
        output: "",
        service_id: &instance.key,
        service_name: &instance.service,
        service_tags: &instance.details.tags,
        r#type: match scheme.as_deref() {
            Some("http" | "https") => "http",
            Some("grpc" | "grpcs") => "grpc",
            Some("tcp") => "tcp",
            // Only its lease keeps it registered.
            _ => "ttl",
        },
        definition: Empty {},
        indexes: indexes(instance),
    }
}

fn catalog_entry<'a>(instance: &'a Instance, datacenter: &'a str) -> CatalogEntry<'a> {
    CatalogEntry {
        node: node_identity(instance, datacenter),
        node_meta: Empty {},
        service_kind: "",
        service_id: &instance.key,
        service_name: &instance.service,
        service_tags: &instance.details.tags,
        service_address: instance.address.ip(),
        service_weights: WEIGHTS,
        service_meta: &instance.details.meta,
        service_port: instance.address.port(),
        service_enable_tag_override: false,
        service_proxy: Empty {},
        service_connect: Empty {},
        indexes: indexes(instance),
    }
}
