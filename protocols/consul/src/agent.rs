//! The routes that describe the cluster: `agent/self`, `agent/members`, `status` and `operator`.
//!
//! The nodes of the ring stand for Consul's servers, and the partition of the collection `services` stands
//! for their Raft cluster. A host with `kvnode agent` stands for a client agent.

use crate::catalog::schema;
use crate::diagnostics::not_supported;
use crate::list_filter::ListFilter;
use crate::params::Params;
use crate::response::{self, Error};
use auth::Caller;
use core::time::Duration;
use formats::discovery::COLLECTION;
use formats::discovery::records::{Id, NodeRecord};
use formats::discovery::registry::Registry;
use http::{Response, StatusCode};
use messages::api::PartitionView;
use messages::{Reply, Request};
use ring::NodeRef;
use ring::members::MemberState;
use runtime::budget::Class;
use serde_json::{Value as Json, json};
use service::Api;
use service::discovery::access::may_read;
use service::error::{closed, unexpected};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use store::Key;
use tokio::time::timeout;
use tonic::body::Body;

/// Without an answer from a quorum in this time, there is no leader. An ordinary failover takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The oldest version that Nomad accepts. Clients would expect more routes of a later one.
const CONSUL_VERSION: &str = "1.8.0";
/// The approximate memory of a member as a tree of JSON.
const MEMBER_BYTES: usize = 3 << 10;

/// The answer to `agent/self`. It describes this node as a server, or the host `agent` as a client if that
/// host runs `kvnode agent`. It needs no quorum.
pub(crate) async fn describe(api: &Api, agent: &str) -> Result<Json, Error> {
    let reply = request(api, Request::Status).await?;
    let Reply::Status(status) = reply else { return Err(unexpected(&reply).into()) };
    let (info, revision) = (api.info(), format!("kvnode-{}", api.info().version));
    let mut json = json!({
        "Config": {
            "Datacenter": info.settings.discovery.datacenter,
            "PrimaryDatacenter": info.settings.discovery.datacenter, "NodeName": agent,
            "NodeID": status.node.id.to_string(), "Revision": revision, "Server": true, "Version": CONSUL_VERSION,
        },
        "DebugConfig": { "ConnectEnabled": false, "GRPCPort": -1 },
        "Member": member(api, &info.client_addr.to_string(), "consul", info.overlay_addr, MemberState::Alive),
        "Meta": {},
        "Stats": {
            "build": { "revision": revision, "version": CONSUL_VERSION },
            "consul": { "server": "true", "leader_addr": last_known_leader(api).await? },
        },
    });
    if let Some(view) = api.catalog().last_known()
        && let Some((node, member)) = host(api, &view.registry, agent)
    {
        (json["Config"]["NodeID"], json["Config"]["Server"]) = (json!(node.uuid), json!(false));
        (json["Member"], json["Meta"]) = (member, json!(node.meta));
        json["Stats"]["consul"]["server"] = json!("false");
    }
    Ok(json)
}

/// The record of a host with an agent, and the host as a member.
fn host<'a>(api: &Api, registry: &'a Registry, name: &str) -> Option<(&'a NodeRecord, Json)> {
    let state = if registry.host_health(name)?.is_expired { MemberState::Dead } else { MemberState::Alive };
    let node = &registry.nodes.get(&Id::new(name, ""))?.record;
    Some((node, member(api, name, "node", SocketAddr::new(node.address.parse().ok()?, 0), state)))
}

/// The members of the ring as Consul servers, and the hosts with an agent as its clients. It needs no quorum.
pub(crate) async fn members(api: &Api, caller: &Caller, params: &Params) -> Result<Response<Body>, Error> {
    if params.names_segment {
        return Err(
            not_supported("the parameter segment", "leave it out: a ring has no network segments").into()
        );
    }
    let reply = request(api, Request::Members).await?;
    let Reply::Members(members) = reply else { return Err(unexpected(&reply).into()) };
    let suffix =
        if params.is_wan { format!(".{}", api.info().settings.discovery.datacenter) } else { String::new() };
    let mut all = Vec::new();
    for info in members.iter().map(|view| &view.info) {
        let name = format!("{}{suffix}", info.client_addr.unwrap_or(info.node.addr));
        all.push(member(api, &name, "consul", info.node.addr, info.state));
    }
    // Consul's WAN list has only servers. Hosts are shown only to a caller who may read all services.
    if let Some(view) = api.catalog().last_known().filter(|_| !params.is_wan && may_read(caller, None)) {
        params.account.hold(Class::Responses, MEMBER_BYTES * view.registry.nodes.iter().count())?;
        all.extend(
            view.registry.nodes.iter().filter_map(|(id, _)| Some(host(api, &view.registry, &id.node)?.1)),
        );
    }
    let filter = ListFilter::compile(schema::member, params).await?;
    response::json(&filter.keep(all.iter().collect(), |member| member).await?, params)
}

/// A member in Consul's form. Its `role` is "consul" for a server, and "node" for a client agent.
fn member(api: &Api, name: &str, role: &str, peer_addr: SocketAddr, state: MemberState) -> Json {
    let serf_status = match state {
        MemberState::Alive => 1,
        MemberState::Leaving => 2,
        MemberState::Left => 3,
        MemberState::Dead => 4,
    };
    // Nomad takes a build without a revision for a very old one.
    let build = format!("{CONSUL_VERSION}:kvnode");
    json!({
        "Name": name, "Addr": peer_addr.ip(), "Port": peer_addr.port(), "Status": serf_status,
        // The versions of Consul's gossip, which Java's client requires.
        "ProtocolMin": 1, "ProtocolMax": 5, "ProtocolCur": 2, "DelegateMin": 2, "DelegateMax": 5, "DelegateCur": 4,
        "Tags": { "dc": api.info().settings.discovery.datacenter, "role": role, "build": build, "vsn": "2", "segment": "" },
    })
}

/// The peer address of the leader; empty without a quorum.
pub(crate) async fn leader(api: &Api) -> Result<String, Error> {
    // `sync` is a linearizable read, so it proves that there is a leader.
    if !matches!(timeout(LEADER_TIMEOUT, api.catalog().sync()).await, Ok(Ok(_))) {
        return Ok(String::new());
    }
    last_known_leader(api).await
}

/// The peer address of the leader that this node knows. A node that knows none, such as one without a
/// replica, reports the preferred leader. The address is empty if the node is in no ring.
async fn last_known_leader(api: &Api) -> Result<String, Error> {
    let (partition, preferred) = partition(api).await?;
    let leader = partition.and_then(|view| view.leader).map(|node| node.addr).or(preferred);
    Ok(leader.map(|address| address.to_string()).unwrap_or_default())
}

/// The nodes with a replica, and whether each is alive. In a small ring, one node fills several slots.
async fn replicas(api: &Api) -> Result<Vec<(NodeRef, bool)>, Error> {
    let mut members = partition(api).await?.0.map(|view| view.members).unwrap_or_default();
    let mut seen = BTreeSet::new();
    members.retain(|(node, _)| seen.insert(node.addr));
    Ok(members)
}

/// The peer addresses of the replicas.
pub(crate) async fn peers(api: &Api) -> Result<Vec<SocketAddr>, Error> {
    let members = replicas(api).await?;
    Ok(members.iter().map(|(node, _)| node.addr).collect())
}

/// The replicas as Raft servers, with the JSON fields of both `operator/raft` and `operator/autopilot`.
pub(crate) async fn servers(api: &Api) -> Result<Vec<Json>, Error> {
    let leader = leader(api).await?;
    let members = replicas(api).await?;
    let servers = members.iter().map(|(node, is_alive)| {
        json!({
            "ID": node.id.to_string(), "Node": node.addr, "Name": node.addr, "Address": node.addr,
            "Leader": node.addr.to_string() == leader, "Voter": true, "Version": CONSUL_VERSION,
            "Healthy": is_alive, "SerfStatus": if *is_alive { "alive" } else { "failed" },
        })
    });
    Ok(servers.collect())
}

/// The ring is healthy with a leader and all replicas alive. Otherwise the status is 429, as in Consul.
pub(crate) async fn autopilot_health(api: &Api, params: &Params) -> Result<Response<Body>, Error> {
    let servers = servers(api).await?;
    let count = |name: &str| servers.iter().filter(|server| server[name] == true).count();
    let is_healthy = count("Leader") == 1 && count("Healthy") == servers.len();
    let tolerance = count("Healthy").saturating_sub(servers.len() / 2 + 1);
    let health = json!({ "Healthy": is_healthy, "FailureTolerance": tolerance, "Servers": servers });
    let mut response = response::json(&health, params)?;
    if !is_healthy {
        *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
    }
    Ok(response)
}

/// The partition of the services and the address of its preferred leader, if this node is in a ring.
async fn partition(api: &Api) -> Result<(Option<PartitionView>, Option<SocketAddr>), Error> {
    let located = request(api, Request::Locate { key: Key::new(COLLECTION.as_bytes()) }).await?;
    let (Reply::Located(location), Reply::Ring(views)) = (located, request(api, Request::Ring).await?) else {
        return Ok((None, None));
    };
    let preferred = location.replicas.get(usize::from(location.preferred_slot)).and_then(|(_, node)| *node);
    Ok((views.into_iter().find(|view| view.partition == location.partition), preferred.map(|node| node.addr)))
}

async fn request(api: &Api, request: Request) -> Result<Reply, Error> {
    Ok(api.handle().request(request).await.map_err(closed)?)
}
