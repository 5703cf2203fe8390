//! Answers other nodes' requests to join this node's ring: admits the node, refuses it, or remembers it for
//! later.
//!
//! A node that may bootstrap a ring first creates an empty ring, and waits on probation in case an existing
//! ring invites it back with a rejoin probe. A ring's founders have replicas from the start. So a lone member
//! of an empty ring does not admit a joining node, but bootstraps again with that node as a founder. The
//! parent module describes the whole procedure.
//!
//! In a join request, `has_ring` says that the sender is in a ring of its own, which it will abandon if it is
//! admitted. `may_abandon_ring` holds if this node is alone in a ring without data.

use super::{Joining, may_abandon_ring, probation_period, yielding};
use crate::context::Context;
use crate::membership::positions;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Event, Phase};
use messages::message::{JoinGrant, JoinRefusal, Message};
use rand_core::Rng;
use ring::NodeRef;
use ring::members::{MemberInfo, MemberState, ROUND_TRIP_ASSUMED};

/// Why a node does not fit this ring, if it does not.
fn refusal(ctx: &Context, node: NodeRef, replication_factor: Option<u8>) -> Option<JoinRefusal> {
    // The layout has version 0 until it first changes, and the factor is checked only until then. Afterwards
    // a node may be configured with any factor that the ring has had, and those are not recorded.
    let ring_factor = ctx.layout().copies.get();
    if ctx.layout().version == 0 && replication_factor.is_some_and(|factor| factor != ring_factor) {
        return Some(JoinRefusal::ReplicationFactor { ring: ring_factor });
    }
    // Only a durable node can keep its id at another address.
    let has_other_address = ctx.members.get(node.id).is_some_and(|m| m.info.node.addr != node.addr);
    if has_other_address && !node.id.is_durable() {
        return Some(JoinRefusal::IdTaken);
    }
    None
}

/// The answer of a node that admits no other at the moment.
fn refusal_for_now(ctx: &Context, replicas: &Replicas, node: NodeRef) -> JoinRefusal {
    // The sender may be on probation, and must not bootstrap a second ring if this node belongs to one with
    // data. That is so if this node is in `LevelWait`: a member that does not serve until its ring's feature
    // level is raised.
    let still_has_data = ctx.phase == Phase::LevelWait
        // Or if it is leaving, and its replicas are not empty.
        || (ctx.phase == Phase::Leaving && replicas.may_have_data())
        // Or if the sender is durable, and the ring is known to have data.
        || (node.id.is_durable() && ctx.members.has_data());
    // `FormerRing` keeps the node from bootstrapping, while `NotReady` tells it that there is no ring here.
    if still_has_data { JoinRefusal::FormerRing } else { JoinRefusal::NotReady }
}

impl Joining {
    /// Handles a join request. `replication_factor` is the one that the sender requires, if any.
    /// `admits_while_leaving` says that this node is leaving a ring in which another member remains.
    pub(crate) fn on_join(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        info: MemberInfo,
        replication_factor: Option<u8>,
        has_ring: bool,
        admits_while_leaving: bool,
    ) {
        let from = info.node;
        if let Some(older) = ctx.yielded_to {
            return yielding::redirect(ctx, from, older);
        }
        // The id of a node that has left or was removed is refused for good, whatever the node's release.
        if ctx.peers.retired.contains(&from.id) {
            return ctx.send(from, Message::JoinDenied(JoinRefusal::IdTaken));
        }
        if !ctx.peers.protocol(from.id).level_max().includes(ctx.peers.feature_level) {
            return self.refuse_old_node(ctx, from);
        }
        if !self.admits_now(ctx, replicas, admits_while_leaving) {
            self.remember_pending_join(ctx, info, has_ring);
            return ctx.send(from, Message::JoinDenied(refusal_for_now(ctx, replicas, from)));
        }
        if let Some(refusal) = refusal(ctx, from, replication_factor) {
            return ctx.send(from, Message::JoinDenied(refusal));
        }
        self.admit(ctx, replicas, info, has_ring);
    }

    /// Whether this node can admit any other at the moment.
    fn admits_now(&self, ctx: &Context, replicas: &Replicas, admits_while_leaving: bool) -> bool {
        // A lone node that has asked to join another ring admits no node. If two admitted each other at the
        // same time, they would swap their rings.
        let has_asked = self.join_pending_until > ctx.now && may_abandon_ring(ctx, replicas);
        ctx.ring.is_some() && (ctx.phase == Phase::Member || admits_while_leaving) && !has_asked
    }

    /// Makes a node a member, of this ring or of a new one.
    fn admit(&mut self, ctx: &mut Context, replicas: &Replicas, mut info: MemberInfo, has_ring: bool) {
        let from = info.node;
        // A retry from a node that was admitted and does not know it yet.
        if let Some(position) = ctx.members.get(from.id).map(|m| m.info.position) {
            ctx.members.record_contact(ctx.now, from.id);
            return self.bootstrap.send_join_accepted(ctx, from, position);
        }
        // If this node is alone in an empty ring, it schedules a new bootstrap, so that the sender gets its
        // replicas as a founder, without a transfer. The exception is `keeps_ring`: the last such bootstrap
        // was skipped, because it would have failed pending client operations.
        if !self.keeps_ring && may_abandon_ring(ctx, replicas) {
            self.bootstrap.add_pending_join(ctx, info, has_ring);
            return self.bootstrap.schedule_rebootstrap(ctx, has_ring);
        }
        // The flag covers only this admission. If the ring is later lone and empty again, a new bootstrap is
        // tried first.
        self.keeps_ring = false;
        self.note_if_alone(ctx);
        // Choose the node's position on the hash ring.
        let jitter = ctx.rng.next_u64();
        let position = positions::choose(ctx, ctx.hash_ring(), core::slice::from_ref(&info), from, jitter);
        info.position = position;
        // An incarnation is the version of a member's gossiped entry. The node raises it when it changes its
        // own entry. Until then, 1 marks its join as unconfirmed.
        info.incarnation = 1;
        info.state = MemberState::Alive;
        // The new member holds no replica yet, and starts with this node's layout.
        info.replicas = 0;
        info.layout = ctx.members.me().layout;
        ctx.members.merge(ctx.now, vec![info]);
        self.bootstrap.send_join_accepted(ctx, from, position);
    }

    /// Answers a node whose release lacks the ring's feature level, without admitting it. Its protocol has no
    /// refusal for that.
    fn refuse_old_node(&mut self, ctx: &mut Context, node: NodeRef) {
        let is_member = ctx.phase == Phase::Member;
        // The node may repeat its request, and is reported only once.
        if is_member && self.last_old_joiner != Some(node.id) {
            self.last_old_joiner = Some(node.id);
            ctx.emit(Event::OldNodeRefused(node));
        }
        let answer = match self.bootstrap.ring_info(ctx) {
            // A grant without members serves as the refusal: the node checks the level in it first, and exits
            // with the reason.
            Some(info) if is_member => {
                let grant = JoinGrant { info, position: 0, members: Vec::new(), founders: Vec::new() };
                Message::JoinAcceptedWithVersion(
                    Box::new(grant),
                    ctx.peers.feature_level,
                    Vec::new(),
                    ctx.founding_layout,
                    0,
                )
            }
            // This keeps it from bootstrapping a second ring.
            _ if ctx.members.has_data() => Message::JoinDenied(JoinRefusal::FormerRing),
            _ => Message::JoinDenied(JoinRefusal::NotReady),
        };
        ctx.send(node, answer);
    }

    /// Remembers a node to admit, or to invite with a rejoin probe, as soon as this node is a member of a
    /// ring. If the sender should bootstrap first, this node also puts off the end of its own probation, to
    /// `defer_until`.
    ///
    /// For example, nodes 3 and 7 start together, and each creates a ring and asks the other to join. Node 7
    /// then stays on probation, so that node 3 can bootstrap first and invite it.
    fn remember_pending_join(&mut self, ctx: &Context, info: MemberInfo, has_ring: bool) {
        if !matches!(ctx.phase, Phase::Probation | Phase::Member) {
            return;
        }
        let id = info.node.id;
        let is_new = self.bootstrap.add_pending_join(ctx, info, has_ring);
        // Of the nodes on probation that ask to join each other, only the lowest id may bootstrap. If several
        // did, each might admit another node, and their rings could no longer merge. So this node waits only
        // for a sender with a ring and a lower id.
        if !has_ring || id >= ctx.me.id {
            return;
        }
        // A probation starts over while a join address has not answered. The sender's may then end later than
        // this node's, if it was the last to connect to that address. This is assumed if this node is durable
        // or has itself waited in that way. The sender's requests then still count for `grace` after the
        // regular end of this node's probation.
        let sender_may_be_late = ctx.me.id.is_durable() || self.seed_states.has_waited;
        let grace = if sender_may_be_late { ROUND_TRIP_ASSUMED * 4 } else { Duration::ZERO };
        // Normally only the first request makes this node wait. A late sender can outlast that wait, so its
        // repeated requests renew it. The time limit keeps a sender that never bootstraps from delaying this
        // node for ever.
        if (is_new || sender_may_be_late) && ctx.now < self.probation_until + grace {
            // By then, the other founder must have bootstrapped and probed this node.
            let until = ctx.now + probation_period(ctx) + ctx.config.rejoin_probe_interval;
            self.defer_until = self.defer_until.max(until);
        }
    }
}
