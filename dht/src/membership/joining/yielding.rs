//! Makes a ring that was created by accident yield to the ring that its founder had forgotten.
//!
//! For example, A, B and C form a ring with data, and all have A's address as their join address:
//!
//! 1. A restarts while it is cut off, and creates a second ring, in which a client writes a key.
//! 2. The network heals. B sends A's address a rejoin probe, and A declines it, because it has data.
//! 3. B's ring has had another node at that address, so it is the older one. B says so with `OlderRing`.
//! 4. A closes. When C restarts and asks A to join, A passes that message on, and C joins through B.
//!
//! In this file, a *claim* is a ring's statement that it is the older one. If an operator dissolves the older
//! ring instead, it *withdraws* its claim, and the ring that has yielded opens again.
//!
//! Invariants:
//! 1. Two rings never yield to each other. The older one had a member at the founder's address before the
//!    founder started.
//! 2. Only a ring whose founder is alone, or was alone a moment ago, yields. A stray node cannot close an
//!    established ring.
//! 3. A node that has yielded keeps its replicas, and admits and invites no node. Silence never opens it
//!    again.
//! 4. A ring that was restored or promoted does not yield to what is left of the ring that it replaces.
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
use ring::members::{Life, Member};
use ring::{NodeRef, RingId};
use store::first_version::VersionScale;
use store::restore::RestoreState;

/// When the network heals, a node that has been waiting to join can reach the founder sooner than the older
/// ring does. So a founder still counts as alone for this long.
const ALONE_GRACE: Duration = Duration::from_secs(30);

/// Whether no other node can be serving this node's ring: each is proved dead, has left, or is silent without
/// ever having confirmed its join.
fn is_alone(ctx: &Context) -> bool {
    let is_out = |m: &Member| {
        let condition = ctx.member(m.info.node.id);
        condition.is_proved_dead
            || condition.life == Life::Left
            || condition.life == Life::Admitted && !condition.is_live()
    };
    ctx.members.iter().all(is_out)
}

/// Whether an operator has restored, promoted, opened or demoted this ring, so that it is no accident.
fn is_deliberate(replicas: &Replicas) -> bool {
    replicas
        .iter()
        .any(|p| !matches!(p.records.restore_state(), RestoreState::None | RestoreState::Standby(_)))
}

/// The Unix time at which a ring with this first version was created. Versions of different scales cannot be
/// compared directly.
fn created_ms(first_version: paxos::Index) -> u64 {
    let scale = VersionScale::of(first_version);
    // A binary search for the latest time whose version is not higher.
    (0..48).rev().fold(0, |ms: u64, bit: u32| {
        let later = ms | (1 << bit);
        if scale.version_at(later) <= first_version { later } else { ms }
    })
}

fn tell(ctx: &mut Context, to: NodeRef, OlderRing { ring, member, first_version }: OlderRing) {
    if ctx.peer_has(to.id, Capability::Yielding) {
        ctx.send(to, Message::OlderRing { options: Options(()), ring, member, first_version });
    }
}

/// Tells a member of `ring` that the older ring was dissolved in its favour. There is no separate message for
/// that: it is an `OlderRing` that names the receiver and the receiver's own ring.
pub(crate) fn withdraw_claim(ctx: &mut Context, to: NodeRef, ring: RingId) {
    tell(ctx, to, OlderRing { ring, member: to, first_version: 0 });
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
        // The member table forgets a lost node after an hour, which a network partition can outlast. So the
        // founders and the node that has admitted this one count too.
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

    /// Records whether this node is alone just before it admits another (see `ALONE_GRACE`).
    pub(super) fn note_if_alone(&mut self, ctx: &Context) {
        if is_alone(ctx) {
            self.alone_at = Some(ctx.now);
        }
    }

    /// Handles `OlderRing`, which comes from that ring, from this ring's founder, or from a node that this
    /// one has asked to join.
    pub(crate) fn on_older_ring(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        from: NodeRef,
        older: OlderRing,
    ) {
        // This is the form that `withdraw_claim` sends.
        if ctx.ring == Some(older.ring) && older.member == ctx.me {
            return self.on_claim_withdrawn(ctx, older.ring);
        }
        // The claim is for this very ring, is a late one of a dissolved ring, or would send this node to its
        // own address.
        if ctx.ring == Some(older.ring)
            || self.dissolved == Some(older.ring)
            || older.member.addr == ctx.me.addr
        {
            return;
        }
        let is_from_founder = self.bootstrap.founders().first().is_some_and(|(_, founder)| *founder == from);
        let was_asked = self.seeds.contains(&from.addr) || self.former_members.contains(from);
        match ctx.phase {
            // The older ring itself claims. The founder decides, and tells the other members.
            Phase::Member if from == older.member => {
                if self.must_yield(ctx, replicas, older) {
                    self.yield_to(ctx, older);
                    let others: Vec<NodeRef> =
                        ctx.members.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node).collect();
                    others.into_iter().for_each(|member| tell(ctx, member, older));
                }
            }
            Phase::Member if is_from_founder => self.yield_to(ctx, older),
            // The sender has yielded, and redirects this node's join request.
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
            | Phase::LevelWait
            | Phase::Member
            | Phase::Leaving
            | Phase::Left => {}
        }
    }

    /// Opens this node and the other members again, if they have yielded.
    fn on_claim_withdrawn(&mut self, ctx: &mut Context, own: RingId) {
        let Some(older) = ctx.yielded_to.take() else { return };
        self.dissolved = Some(older.ring);
        ctx.emit(Event::ClaimWithdrawn { by: older.ring });
        let others: Vec<NodeRef> =
            ctx.members.iter().filter(|m| m.is_in_ring()).map(|m| m.info.node).collect();
        others.into_iter().for_each(|member| withdraw_claim(ctx, member, own));
    }

    /// Whether this node is the founder of a ring that has to yield.
    fn must_yield(&self, ctx: &Context, replicas: &Replicas, older: OlderRing) -> bool {
        if let Some(known) = ctx.yielded_to {
            return known.ring == older.ring;
        }
        // This compares the address too, which a durable node may have changed.
        let is_founder = self.bootstrap.founders().first().is_some_and(|(_, founder)| *founder == ctx.me);
        // A memory-only founder is certainly younger than the member that had its address. But that member
        // may have used the address between two boots of a durable founder, so only the clocks can tell then.
        let is_younger =
            !ctx.me.id.is_durable() || created_ms(older.first_version) <= created_ms(ctx.first_version);
        let was_alone = self.alone_at.is_some_and(|at| ctx.now.since(at) < ALONE_GRACE);
        is_founder && is_younger && (was_alone || is_alone(ctx)) && !is_deliberate(replicas)
    }

    fn yield_to(&mut self, ctx: &mut Context, older: OlderRing) {
        // The operator's `dissolve` works only while the other ring is recorded as being in contact.
        self.report_foreign_ring(ctx, older.member, older.ring);
        if ctx.yielded_to.replace(older).is_none() {
            ctx.emit(Event::Yielded { to: older.ring, member: older.member });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{VersionScale, created_ms};

    #[test]
    fn the_ages_of_rings_are_comparable_across_version_scales() {
        for scale in [VersionScale::Short, VersionScale::Long] {
            for ms in [1_800_000_000_000, 1_800_000_000_001, 1_900_000_000_999] {
                assert_eq!(created_ms(scale.version_at(ms)), ms, "{scale:?}");
            }
        }
        assert_eq!(created_ms(0), 0);
    }
}
