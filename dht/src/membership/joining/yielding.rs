//! Makes a ring that was created by accident yield to the ring that its founder had forgotten.
//!
//! For example, A, B and C form a ring with data, and all have A's address as their join address:
//!
//! 1. A restarts while it is cut off, and creates a second ring, in which a client writes a key.
//! 2. The network heals. B sends A's address a rejoin probe, and A declines it, because it has data.
//! 3. B's ring has had another node at that address, so it is the older one. B says so with `OlderRing`.
//! 4. A closes. When C restarts and asks A to join, A passes that message on, and C joins through B.
//!
//! Invariants:
//! 1. Two rings never yield to each other. The older one had a member at the founder's address before the founder started.
//! 2. Only a ring whose founder is alone, or was alone a moment ago, yields. A stray node cannot close an established ring.
//! 3. A node that has yielded keeps its replicas, and admits and invites no node. Silence never opens it again.
//!
//! Source: `docs/design/bootstrap.md`, "Split brain".

use super::Joining;
use crate::context::Context;
use crate::context::closure::OlderRing;
use crate::membership::bootstrap::knows_no_data;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Event, Phase};
use messages::compat::Capability;
use messages::message::{JoinRefusal, Message};
use messages::options::Options;
use ring::NodeRef;
use ring::members::{Life, Member};

/// When the network heals, a node that has been waiting to join can reach the founder sooner than the older ring does. So a
/// founder still counts as alone for this long.
const ALONE_GRACE: Duration = Duration::from_secs(30);

/// Whether no other node can be serving this node's ring.
fn is_alone(ctx: &Context) -> bool {
    let is_out = |m: &Member| {
        let condition = ctx.member(m.info.node.id);
        condition.is_proved_dead
            || condition.life == Life::Left
            || condition.life == Life::Admitted && !condition.is_live()
    };
    ctx.members.iter().all(is_out)
}

fn tell(ctx: &mut Context, to: NodeRef, OlderRing { ring, member, first_version }: OlderRing) {
    if ctx.peer_has(to.id, Capability::Yielding) {
        ctx.send(to, Message::OlderRing { options: Options(()), ring, member, first_version });
    }
}

/// Refuses a node that asks to join a ring which has yielded, and sends it to the older one.
pub(super) fn redirect(ctx: &mut Context, joiner: NodeRef, older: OlderRing) {
    // This refusal keeps it from creating a ring.
    ctx.send(joiner, Message::JoinDenied(JoinRefusal::FormerRing));
    tell(ctx, joiner, older);
}

impl Joining {
    /// Tells a node of another ring to yield, if it has taken the address of a member of this one.
    pub(super) fn ask_to_yield(&self, ctx: &mut Context, node: NodeRef) {
        let founders = self.bootstrap.founders().iter().map(|(_, founder)| *founder);
        // The member table forgets a lost node after an hour, which a network partition can outlast.
        let admitted_by = self.admitted_by.filter(|(ring, _)| ctx.ring == Some(*ring)).map(|(_, by)| by);
        let has_lost_address = (ctx.members.iter().map(|m| m.info.node).chain(founders).chain(admitted_by))
            .any(|known| known.addr == node.addr && known.id != node.id);
        if let Some(ring) = ctx.ring
            && has_lost_address
            && ctx.members.has_data()
            && ctx.closure().is_none()
        {
            tell(ctx, node, OlderRing { ring, member: ctx.me, first_version: ctx.first_version });
        }
    }

    /// Called before this node admits another.
    pub(super) fn note_if_alone(&mut self, ctx: &Context) {
        if is_alone(ctx) {
            self.alone_at = Some(ctx.now);
        }
    }

    /// Handles `OlderRing`, which comes from that ring, from this ring's founder, or from a node that this one has asked to join.
    pub(crate) fn on_older_ring(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        from: NodeRef,
        older: OlderRing,
    ) {
        if ctx.ring == Some(older.ring) || older.member.addr == ctx.me.addr {
            return;
        }
        let is_from_founder = self.bootstrap.founders().first().is_some_and(|(_, founder)| *founder == from);
        let was_asked = self.seeds.contains(&from.addr) || self.former_members.contains(from);
        match ctx.phase {
            Phase::Member if from == older.member => {
                if self.must_yield(ctx, older) {
                    self.yield_to(ctx, older);
                    let others: Vec<NodeRef> =
                        ctx.members.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node).collect();
                    others.into_iter().for_each(|member| tell(ctx, member, older));
                }
            }
            Phase::Member if is_from_founder => self.yield_to(ctx, older),
            Phase::Member if was_asked && knows_no_data(ctx, replicas) => {
                self.request_ring_switch(ctx, older.member.addr);
            }
            Phase::Joining | Phase::Probation if was_asked => {
                self.remember_seed(ctx, older.member.addr);
                self.send_join(ctx, older.member.addr);
            }
            Phase::Idle
            | Phase::Joining
            | Phase::Probation
            | Phase::Held
            | Phase::Member
            | Phase::Leaving
            | Phase::Left => {}
        }
    }

    /// Whether this node is the founder of a ring that has to yield.
    fn must_yield(&self, ctx: &Context, older: OlderRing) -> bool {
        if let Some(known) = ctx.yielded_to {
            return known.ring == older.ring;
        }
        // This compares the address too, which a durable node may have changed.
        let is_founder = self.bootstrap.founders().first().is_some_and(|(_, founder)| *founder == ctx.me);
        // The other ring's member may have used this address between two boots of a durable node. Only the clocks can tell.
        let is_younger = !ctx.me.id.is_durable() || older.first_version <= ctx.first_version;
        let was_alone = self.alone_at.is_some_and(|at| ctx.now.since(at) < ALONE_GRACE);
        is_founder && is_younger && (was_alone || is_alone(ctx))
    }

    fn yield_to(&mut self, ctx: &mut Context, older: OlderRing) {
        // `dissolve` needs the other ring to be in contact.
        self.report_foreign_ring(ctx, older.member, older.ring);
        if ctx.yielded_to.replace(older).is_none() {
            ctx.emit(Event::Yielded { to: older.ring, member: older.member });
        }
    }
}
