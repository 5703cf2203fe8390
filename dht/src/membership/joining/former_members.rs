//! Leads a restarted memory-only node back to the members that its previous process knew.
//!
//! The node sends each former member's address a *probe*, which asks who listens there. If that member still
//! does, the node sends it a join request. If the connection is refused, or another node answers, the member
//! has ended. So a ring that has restarted as a whole forms again at once, and an unrelated ring at a reused
//! address is never asked.
//!
//! Invariants:
//! 1. A node creates no ring while a former member is silent, until `former_members_timeout`.
//! 2. It asks its join addresses only when no former member is left, or after one probation, because they may
//!    lead to a second ring.
//! 3. A durable member outlasts its process. It has ended only if another node answers at its address.
//!
//! Source: `docs/design/bootstrap.md`, "Former members".

use super::{Joining, probation_period};
use crate::context::Context;
use messages::message::Message;
use ring::{NodeId, NodeRef};
use std::net::SocketAddr;

/// The former members that may still be in a ring. There are none once this node is in one.
#[derive(Debug, Default)]
pub(super) struct FormerMembers(Vec<NodeRef>);

impl FormerMembers {
    pub(super) fn of(ctx: &Context) -> FormerMembers {
        // With `--create`, a node waits for no earlier ring.
        if !ctx.config.waits_for_seeds {
            return FormerMembers::default();
        }
        FormerMembers(ctx.config.former_members.iter().copied().filter(|m| m.addr != ctx.me.addr).collect())
    }

    pub(super) fn contains(&self, node: NodeRef) -> bool {
        self.0.contains(&node)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = SocketAddr> {
        self.0.iter().map(|member| member.addr)
    }

    /// Sends one round of probes. Returns whether the join addresses have to wait (invariant 2).
    pub(super) fn probe(&mut self, ctx: &mut Context) -> bool {
        if ctx.config.former_members_timeout.is_some_and(|timeout| ctx.uptime() >= timeout) {
            self.0.clear();
        }
        for addr in self.addresses() {
            let nonce = ctx.next_id();
            ctx.send(NodeRef { id: NodeId::ANY, addr }, Message::IdentityProbe { nonce });
        }
        !self.0.is_empty() && ctx.uptime() < probation_period(ctx)
    }
}

impl Joining {
    /// Handles the answer to a probe. If it is from another node than the former member, that member has
    /// ended.
    pub(crate) fn on_identity_reply(&mut self, ctx: &mut Context, from: NodeRef) {
        if self.former_members.contains(from) {
            self.send_join(ctx, from.addr);
        } else {
            self.forget_former_member(ctx, from.addr);
        }
    }

    /// Handles a refused connection or a `NotReady` from an address. A memory-only member there has ended,
    /// but a durable one may still return (invariant 3).
    pub(super) fn on_former_member_absent(&mut self, ctx: &Context, addr: SocketAddr) {
        if !self.former_members.0.iter().any(|member| member.addr == addr && member.id.is_durable()) {
            self.forget_former_member(ctx, addr);
        }
    }

    /// Stops waiting for the former member at an address.
    fn forget_former_member(&mut self, ctx: &Context, addr: SocketAddr) {
        let members = &mut self.former_members.0;
        let had_any = !members.is_empty();
        members.retain(|member| member.addr != addr);
        if had_any && members.is_empty() {
            // The join addresses can be asked at once.
            self.next_probe = Some(ctx.now);
        }
    }
}
