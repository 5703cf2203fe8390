//! What Scalaris' administrative calls report about processes and replicas.

use errors::Diagnostic;
use messages::Reply;
use messages::api::MemberView;
use proto::error::ApiError;
use ring::Position;
use ring::members::MemberState;
use service::error::unexpected;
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

/// The members that are alive, from the core's reply to `Request::Members`, sorted by id.
pub fn members_alive(reply: Reply) -> Result<Vec<MemberView>, ApiError> {
    let Reply::Members(mut members) = reply else { return Err(unexpected(&reply)) };
    members.retain(|m| m.info.state == MemberState::Alive && !m.is_suspected);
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
