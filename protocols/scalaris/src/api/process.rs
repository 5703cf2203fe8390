//! What Scalaris' administrative calls report about processes and replicas.

use errors::Diagnostic;
use messages::api::{MemberView, NodeStatus};
use messages::{Reply, Request};
use proto::error::ApiError;
use ring::Position;
use service::Api;
use service::error::{closed, explain, unexpected};
use service::info::ServerInfo;
use service::virtual_nodes::VirtualNodes;
use std::net::SocketAddr;
use std::sync::Arc;
use store::Value;

/// kvnode has no Erlang version, but clients require a string.
pub const ERLANG_VERSION: &str = "none";

/// Another process of the ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OtherProcess {
    /// The overlay address of one of its nodes.
    pub overlay_addr: SocketAddr,
    /// Its client port.
    pub client_addr: SocketAddr,
}

/// The result of `range_read`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaListing {
    /// One entry per key and replica, sorted by position.
    pub entries: Vec<ReplicaEntry>,
    /// Whether every process answered in time.
    pub is_complete: bool,
}

/// A key as one replica holds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaEntry {
    /// The replica's position on the ring.
    pub position: Position,
    /// The value.
    pub value: Value,
    /// The version.
    pub version: u64,
}

/// The value reported as `scalaris_version`.
pub fn version(info: &ServerInfo) -> String {
    format!("kvnode {}", info.version)
}

/// The node's status.
pub async fn node_status(api: &Api) -> Result<Box<NodeStatus>, ApiError> {
    let reply = api.handle().request(Request::Status).await.map_err(closed)?;
    if let Reply::Status(status) = reply { Ok(status) } else { Err(explain("", &reply)) }
}

/// The members that are alive, sorted by id.
pub async fn members_alive(api: &Api) -> Result<Vec<MemberView>, ApiError> {
    let reply = api.handle().request(Request::Members).await.map_err(closed)?;
    let Reply::Members(mut members) = reply else { return Err(unexpected(&reply)) };
    members.retain(|m| m.condition.stays());
    members.sort_by_key(|m| m.info.node.id);
    Ok(members)
}

/// The processes of `members`, except for the one whose client port is `own`.
pub fn other_processes(members: &[MemberView], own: SocketAddr) -> Vec<OtherProcess> {
    let mut others: Vec<OtherProcess> = Vec::new();
    for member in members {
        let is_new = |addr: &SocketAddr| *addr != own && others.iter().all(|o| o.client_addr != *addr);
        if let Some(client_addr) = member.info.client_addr.filter(is_new) {
            others.push(OtherProcess { overlay_addr: member.info.node.addr, client_addr });
        }
    }
    others
}

/// Whether another process could take this one's data. Fails if this one cannot be stopped.
pub(crate) async fn has_partner(api: &Api) -> Result<bool, ApiError> {
    virtual_nodes(api.info())?;
    Ok(!other_processes(&members_alive(api).await?, api.info().client_addr).is_empty())
}

/// The manager that starts and stops the nodes of this process.
pub(crate) fn virtual_nodes(info: &ServerInfo) -> Result<&Arc<VirtualNodes>, Diagnostic> {
    info.virtual_nodes.as_ref().ok_or_else(|| {
        let message = "this server does not start or stop nodes; nothing was changed";
        let cause = "it was started without a process manager";
        Diagnostic::new(errors::NOT_IMPLEMENTED, message, cause, "use a node that 'kvnode' runs")
    })
}

/// The resident set size of the process, or 0 if the kernel does not report it.
pub fn resident_bytes() -> u64 {
    platform::resident_bytes().unwrap_or(0)
}
