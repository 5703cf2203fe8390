//! `agent/self` and `status`. The partition of the collection `services` stands for Consul's Raft cluster.

use crate::response::Error;
use core::time::Duration;
use formats::discovery::COLLECTION;
use messages::api::PartitionView;
use messages::{Reply, Request};
use serde_json::{Value as Json, json};
use service::Api;
use service::error::{closed, unexpected};
use std::net::SocketAddr;
use store::Key;
use tokio::time::timeout;

/// Without an answer from a quorum in this time, there is no leader. An ordinary failover takes less.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Serf's number for a live member.
const MEMBER_ALIVE: u8 = 1;

/// The name of this node in Consul's API.
pub(crate) fn name(api: &Api) -> String {
    api.info().client_addr.to_string()
}

/// This node as a Consul server. It needs no quorum.
pub(crate) async fn describe(api: &Api) -> Result<Json, Error> {
    let reply = request(api, Request::Status).await?;
    let Reply::Status(status) = reply else { return Err(unexpected(&reply).into()) };
    let (info, name) = (api.info(), name(api));
    Ok(json!({
        "Config": {
            "Datacenter": info.datacenter, "PrimaryDatacenter": info.datacenter, "NodeName": name,
            "NodeID": status.node.id.to_string(), "Revision": "", "Server": true, "Version": info.version,
        },
        "Member": {
            "Name": name, "Addr": info.overlay_addr.ip(), "Port": info.overlay_addr.port(),
            "Tags": { "dc": info.datacenter }, "Status": MEMBER_ALIVE,
        },
        "Meta": {},
    }))
}

/// The peer address of the leader; empty without a quorum. A node without a replica reports the preferred leader.
pub(crate) async fn leader(api: &Api) -> Result<String, Error> {
    if !matches!(timeout(LEADER_TIMEOUT, api.catalog().sync()).await, Ok(Ok(_))) {
        return Ok(String::new());
    }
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
