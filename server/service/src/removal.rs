//! Removes a member that is down for good.

use crate::Api;
use crate::convert::node;
use crate::error::{failure, unexpected};
use errors::{Diagnostic, abbreviate};
use formats::status::node_list;
use messages::api::{Failure, MemberView, RemoveOutcome};
use messages::{Reply, Request};
use proto::error::ApiError;
use proto::v1;
use ring::members::MemberState;
use ring::{NodeId, NodeRef};
use std::net::{IpAddr, SocketAddr};

const NOT_REMOVED: &str = "no node was removed";

fn still_live(member: NodeRef) -> Diagnostic {
    Diagnostic::new(
        errors::REMOVE_REFUSED,
        NOT_REMOVED,
        format!(
            "{} at {} is still in contact with the ring, or was a few seconds ago",
            member.id, member.addr
        ),
        format!(
            "if it is running, take it out with 'kvnode leave {}'; otherwise wait until 'kvnode members' shows it as absent",
            member.id
        ),
    )
}

fn unknown(name: &str) -> Diagnostic {
    Diagnostic::new(
        errors::MEMBER_NOT_FOUND,
        NOT_REMOVED,
        format!("the node knows no member \"{}\"", abbreviate(name)),
        "use an id or an IP address that 'kvnode members' lists",
    )
}

/// The id that `name` stands for. Several members may have had an address, so it means the one that is down.
fn resolve(name: &str, members: &[MemberView]) -> Result<NodeId, Diagnostic> {
    let (socket, ip) = (name.parse::<SocketAddr>().ok(), name.parse::<IpAddr>().ok());
    if socket.is_none() && ip.is_none() {
        return name.parse().map_err(|_| unknown(name));
    }
    let is_named = |address: SocketAddr| Some(address) == socket || Some(address.ip()) == ip;
    let named = members
        .iter()
        .map(|m| &m.info)
        .filter(|m| is_named(m.node.addr) || m.client_addr.is_some_and(is_named));
    let down: Vec<NodeRef> = named.clone().filter(|m| m.state == MemberState::Dead).map(|m| m.node).collect();
    match down[..] {
        [member] => Ok(member.id),
        // No member there is down, so nothing will be removed. One that has left is preferred to a live one,
        // so that repeating a removal succeeds.
        [] => {
            named.min_by_key(|m| m.state != MemberState::Left).map(|m| m.node.id).ok_or_else(|| unknown(name))
        }
        _ => {
            let down: Vec<v1::Node> = down.into_iter().map(node).collect();
            let cause = format!("several members that are down have this address: {}", node_list(&down));
            Err(Diagnostic::new(errors::REMOVE_REFUSED, NOT_REMOVED, cause, "name the member by its id"))
        }
    }
}

impl Api {
    /// Retires the member with the id or address `name`, or only reports which one that is.
    pub async fn remove_member(&self, name: &str, is_dry_run: bool) -> Result<v1::RemoveResponse, ApiError> {
        let reply = self.call_core(Request::Members).await?;
        let Reply::Members(members) = reply else { return Err(unexpected(&reply)) };
        let id = resolve(name, &members)?;
        let known = members.iter().map(|m| &m.info).find(|m| m.node.id == id);
        let response = |executed, already_gone| v1::RemoveResponse {
            executed,
            node: Some(
                known
                    .map_or_else(|| v1::Node { id: id.to_string(), ..v1::Node::default() }, |m| node(m.node)),
            ),
            already_gone,
            pending: false,
        };
        if is_dry_run {
            let member = known.ok_or_else(|| unknown(name))?;
            return match member.state {
                MemberState::Alive | MemberState::Leaving => Err(still_live(member.node).into()),
                MemberState::Dead => Ok(response(false, false)),
                MemberState::Left => Ok(response(false, true)),
            };
        }
        let reply = self.call_core(Request::Remove { node: id }).await?;
        let Reply::Removed(outcome) = reply else { return Err(unexpected(&reply)) };
        match outcome {
            RemoveOutcome::Removed(member) => {
                Ok(v1::RemoveResponse { node: Some(node(member)), ..response(true, false) })
            }
            RemoveOutcome::Pending(member) => {
                Ok(v1::RemoveResponse { node: Some(node(member)), pending: true, ..response(true, false) })
            }
            RemoveOutcome::AlreadyGone => Ok(response(false, true)),
            RemoveOutcome::IsLive(member) => Err(still_live(member).into()),
            RemoveOutcome::Unknown => Err(unknown(name).into()),
            RemoveOutcome::NotReady => {
                Err(failure(&Failure::NotReady { phase: self.node_status().await?.phase }, ""))
            }
        }
    }
}
