//! `agent/self`, `agent/members` and `status`. The partition of the collection `services` stands for Consul's Raft cluster.

use crate::response::Error;
use core::time::Duration;
use formats::discovery::COLLECTION;
use messages::api::PartitionView;
use messages::{Reply, Request};
use ring::members::MemberState;
use serde_json::{Value as Json, json};
use service::Api;
use service::error::{closed, unexpected};
use std::net::SocketAddr;
use store::Key;
use tokio::time::timeout;

/// Without an answer from a quorum in this time, there is no leader. An ordinary failover takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The oldest version that Nomad accepts. Clients would expect more routes of a later one.
const CONSUL_VERSION: &str = "1.8.0";

/// The caller's agent, and this node as its Consul server. It needs no quorum.
pub(crate) async fn describe(api: &Api, agent: &str) -> Result<Json, Error> {
    let reply = request(api, Request::Status).await?;
    let Reply::Status(status) = reply else { return Err(unexpected(&reply).into()) };
    let (info, revision) = (api.info(), format!("kvnode-{}", api.info().version));
    Ok(json!({
        "Config": {
            "Datacenter": info.settings.discovery.datacenter,
            "PrimaryDatacenter": info.settings.discovery.datacenter, "NodeName": agent,
            "NodeID": status.node.id.to_string(), "Revision": revision, "Server": true, "Version": CONSUL_VERSION,
        },
        "DebugConfig": { "ConnectEnabled": false, "GRPCPort": -1 },
        "Member": member(api, info.client_addr, info.overlay_addr, MemberState::Alive),
        "Meta": {},
        "Stats": {
            "build": { "revision": revision, "version": CONSUL_VERSION },
            "consul": { "server": "true", "leader_addr": last_known_leader(api).await? },
        },
    }))
}

/// The members of the ring as Consul servers.
pub(crate) async fn members(api: &Api) -> Result<Vec<Json>, Error> {
    let reply = request(api, Request::Members).await?;
    let Reply::Members(members) = reply else { return Err(unexpected(&reply).into()) };
    let infos = members.iter().map(|view| &view.info);
    Ok(infos
        .map(|info| member(api, info.client_addr.unwrap_or(info.node.addr), info.node.addr, info.state))
        .collect())
}

fn member(api: &Api, client_addr: SocketAddr, peer_addr: SocketAddr, state: MemberState) -> Json {
    let serf_status = match state {
        MemberState::Alive => 1,
        MemberState::Leaving => 2,
        MemberState::Left => 3,
        MemberState::Dead => 4,
    };
    // Nomad takes a build without a revision for a very old one.
    let build = format!("{CONSUL_VERSION}:kvnode");
    json!({
        "Name": client_addr, "Addr": peer_addr.ip(), "Port": peer_addr.port(), "Status": serf_status,
        "Tags": { "dc": api.info().settings.discovery.datacenter, "role": "consul", "build": build, "vsn": "2", "segment": "" },
    })
}

/// The peer address of the leader; empty without a quorum.
pub(crate) async fn leader(api: &Api) -> Result<String, Error> {
    if !matches!(timeout(LEADER_TIMEOUT, api.catalog().sync()).await, Ok(Ok(_))) {
        return Ok(String::new());
    }
    last_known_leader(api).await
}

/// A node that knows none, such as one without a replica, reports the preferred leader.
async fn last_known_leader(api: &Api) -> Result<String, Error> {
    let (partition, preferred) = partition(api).await?;
    let leader = partition.and_then(|view| view.leader).map(|node| node.addr).or(preferred);
    Ok(leader.map(|address| address.to_string()).unwrap_or_default())
}

/// The peer addresses of the replicas.
pub(crate) async fn peers(api: &Api) -> Result<Vec<SocketAddr>, Error> {
    let members = partition(api).await?.0.map(|view| view.members).unwrap_or_default();
    Ok(members.iter().map(|(node, _)| node.addr).collect())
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
