//! `etcdserverpb.Cluster`. It is read-only, since nodes join and leave the ring on their own.

use super::errors::{NOT_SERVING, TIMED_OUT, not_implemented};
use super::key_space::Binding;
use super::{Etcd, RpcResult};
use messages::api::{KeyLocation, MemberView};
use messages::{Reply, Request as CoreRequest};
use proto::etcd::etcdserverpb::cluster_server::Cluster;
use proto::etcd::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse,
};
use ring::members::MemberState;
use std::net::SocketAddr;
use tonic::{Request, Response, Status, async_trait};

/// Whether clients should know a member. As in etcd, one that does not respond stays a member, because it may
/// be this node that is cut off. A dead member is dropped once a later process has taken its address, or, if
/// it is durable, once the ring has replaced it.
fn is_listed(member: &MemberView, all: &[MemberView]) -> bool {
    let replaces = |other: &MemberView| {
        other.info.node.addr == member.info.node.addr
            && other.info.node.id != member.info.node.id
            && (matches!(other.info.state, MemberState::Alive | MemberState::Leaving)
                || other.heard_ago < member.heard_ago)
    };
    match member.info.state {
        MemberState::Alive | MemberState::Leaving => true,
        // A dead durable member is absent until it is replaced.
        MemberState::Dead if member.info.node.id.is_durable() && !member.is_absent => false,
        MemberState::Dead => !all.iter().any(replaces),
        MemberState::Left => false,
    }
}

impl Etcd {
    /// This node's member table.
    pub(super) async fn members(&self) -> Result<Vec<MemberView>, Status> {
        match self.node.request(CoreRequest::Members).await {
            Ok(Reply::Members(members)) => Ok(members),
            _ => Err(Status::unavailable(NOT_SERVING)),
        }
    }

    /// Where a client reaches the same key space at a member.
    ///
    /// A listener can be *bound* to a key space, and a member's advertised address would lead its client into
    /// another. Members do not know each other's listeners, so they are taken to use the same port. If the
    /// listener has an IP address of its own, the addresses of the other members are unknown.
    fn client_address(&self, member: &MemberView, is_own: bool) -> Option<SocketAddr> {
        let Binding::Listener(listener) = self.binding else { return member.info.client_addr };
        // Only a listener on this node's advertised IP address is assumed to exist at the other members too.
        let ip = listener.ip().to_canonical();
        if ip == self.api.info().client_addr.ip() {
            member.info.client_addr.map(|address| SocketAddr::new(address.ip(), listener.port()))
        } else {
            is_own.then_some(SocketAddr::new(ip, listener.port()))
        }
    }

    /// The collection's partition and replicas.
    pub(super) async fn location(&self) -> Result<KeyLocation, Status> {
        match self.node.request(CoreRequest::Locate { key: self.collection.clone() }).await {
            Ok(Reply::Located(location)) => Ok(*location),
            _ => Err(Status::unavailable(NOT_SERVING)),
        }
    }
}

#[async_trait]
impl Cluster for Etcd {
    async fn member_list(&self, _: Request<MemberListRequest>) -> RpcResult<MemberListResponse> {
        let known = self.members().await?;
        // After a long isolation the node has forgotten its peers: it knows of replicas on nodes that its
        // member table lacks, and finds no leader (`proves_missing`). An error makes clients keep their
        // endpoints, which a short list would replace.
        let mut replicas = self.location().await?.replicas.into_iter().filter_map(|(_, owner)| owner);
        let has_forgotten = replicas.any(|owner| known.iter().all(|m| m.info.node.addr != owner.addr));
        if has_forgotten && self.leadership.proves_missing().await {
            return Err(Status::unavailable(TIMED_OUT));
        }
        let own_id = self.identity().await?.node;
        let mut all: Vec<&MemberView> = known.iter().filter(|m| is_listed(m, &known)).collect();
        all.sort_by_key(|m| m.info.node.id);
        // Clients replace their configured endpoints with these URLs.
        let scheme = if self.api.info().tls().is_some() { "https" } else { "http" };
        let url = |a: SocketAddr| format!("{scheme}://{a}");
        let member = |m: &MemberView| Member {
            id: m.info.node.id.0,
            name: m.info.node.id.to_string(),
            peer_ur_ls: vec![url(m.info.node.addr)],
            client_ur_ls: self.client_address(m, m.info.node.id.0 == own_id).map(url).into_iter().collect(),
            is_learner: false,
        };
        let members = all.into_iter().map(member).collect();
        Ok(Response::new(MemberListResponse { header: self.header(0).await?, members }))
    }

    async fn member_add(&self, _: Request<MemberAddRequest>) -> RpcResult<MemberAddResponse> {
        not_implemented("MemberAdd")
    }

    async fn member_remove(&self, _: Request<MemberRemoveRequest>) -> RpcResult<MemberRemoveResponse> {
        not_implemented("MemberRemove")
    }

    async fn member_update(&self, _: Request<MemberUpdateRequest>) -> RpcResult<MemberUpdateResponse> {
        not_implemented("MemberUpdate")
    }

    async fn member_promote(&self, _: Request<MemberPromoteRequest>) -> RpcResult<MemberPromoteResponse> {
        not_implemented("MemberPromote")
    }
}
