//! Founding a ring: whoever is there at the beginning has every partition from its first entry on.
//!
//! A founder names as founders all who ask to be let in at that time. Each of them makes the first replicas by itself: they are
//! empty, so nothing has to be filled, and any minority of the founders may be gone at once. A founder that is still alone, in a
//! ring that has nothing, founds it anew together with whoever comes.
//!
//! Keeps:
//! 1. A process makes the first replicas of a ring once: without what it promised there it never comes back to it.
//! 2. A ring is founded anew only if nobody alive has anything of it, and whoever had is proved dead, or could not have decided
//!    anything without this node; or is one node, not heard for long, in a ring of which nobody here knows a key.
//!
//! Source: `docs/protocol.md`, "Joining".

use crate::api::Phase;
use crate::context::Context;
use crate::message::{Message, RingInfo, Welcome};
use crate::partition::Partition;
use crate::replicas::Replicas;
use core::time::Duration;
use rand_core::RngCore;
use ring::members::{MemberInfo, MemberState};
use ring::{Circle, NodeId, NodeRef, Position, RingId, Time, choose_position};
use std::collections::BTreeSet;
use std::net::SocketAddr;

/// Applicants that are remembered; the others ask again by themselves.
const APPLICANTS_MAX: usize = 64;
/// Rings that are remembered after another one came in their place.
const REPLACED_MAX: usize = 16;
/// How long a lone founder waits for others that start at the same time.
const GATHERING: Duration = Duration::from_millis(100);
/// How long nobody founds a ring anew beside one whose last holder is not heard, in times after which a node counts as dead.
const MISSED_TIMES: u32 = 30;
/// Of several who could found the ring anew, each waits so long for the one before it.
const TURN: Duration = Duration::from_secs(1);

/// Somebody who asked to be let in while there was no ring to be in.
#[derive(Debug)]
struct Applicant {
    info: MemberInfo,
    has_ring: bool,
    asked: Time,
}

/// The beginnings of rings.
#[derive(Debug, Default)]
pub(crate) struct Founding {
    /// The founders of this node's ring, and where each stood; the one who named them is the first.
    founders: Vec<(Position, NodeRef)>,
    /// Rings without anything in whose place this node's ring came.
    replaced: Vec<RingId>,
    /// Rings of which this process has made first replicas.
    made: BTreeSet<RingId>,
    applicants: Vec<Applicant>,
    /// When this node, still alone, founds its ring anew with the applicants.
    gathers_until: Option<Time>,
    /// Since when nobody has anything of this node's ring.
    lost_since: Option<Time>,
}

impl Founding {
    /// Remembers an applicant. Tells whether it is the first time that it asks.
    pub(crate) fn apply(&mut self, ctx: &Context, info: MemberInfo, has_ring: bool) -> bool {
        let before = self.applicants.len();
        self.applicants.retain(|a| a.info.node.id != info.node.id);
        let is_new = self.applicants.len() == before;
        if self.applicants.len() < APPLICANTS_MAX {
            self.applicants.push(Applicant { info, has_ring, asked: ctx.now });
        }
        is_new
    }

    /// A founder that is still alone founds its ring anew, once all have asked who start now.
    pub(crate) fn gather(&mut self, ctx: &Context, has_ring: bool) {
        // Who has a ring of its own lets nobody in while it waits, and does not wait for long.
        let wait = if has_ring { Duration::ZERO } else { GATHERING };
        let at = ctx.now + wait;
        self.gathers_until = Some(self.gathers_until.map_or(at, |t| t.min(at)));
    }

    /// Whether the time to found the ring anew has come.
    pub(crate) fn has_gathered(&mut self, now: Time) -> bool {
        self.gathers_until.take_if(|t| *t <= now).is_some()
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.gathers_until
    }

    /// Those who still wait to be let in, and go nowhere else; and the others.
    pub(crate) fn take_applicants(&mut self, ctx: &Context) -> (Vec<MemberInfo>, Vec<NodeRef>) {
        let mut waiting = Vec::new();
        let mut others = Vec::new();
        for a in core::mem::take(&mut self.applicants) {
            let is_fresh = ctx.now.since(a.asked) <= ctx.config.knock_interval * 2;
            // Of two founders on probation the one with the higher id waits for the other.
            if is_fresh && (!a.has_ring || a.info.node.id > ctx.me.id || ctx.phase == Phase::Member) {
                waiting.push(a.info);
            } else {
                others.push(a.info.node);
            }
        }
        (waiting, others)
    }

    /// Founds a ring with these others, in place of the one that this node is in.
    pub(crate) fn found(&mut self, ctx: &mut Context, replicas: &mut Replicas, others: Vec<MemberInfo>) {
        replicas.clear(ctx);
        self.replaced.extend(ctx.ring.replace(RingId(ctx.rng.next_u64().max(1))));
        self.replaced.drain(..self.replaced.len().saturating_sub(REPLACED_MAX));
        let former: Vec<NodeId> = ctx.members.iter().map(|m| m.info.node.id).collect();
        former.into_iter().for_each(|id| ctx.members.remove(id));
        let mut circle = Circle::new();
        let mut founders = Vec::new();
        for node in core::iter::once(ctx.me).chain(others.iter().map(|o| o.node)) {
            let jitter = ctx.rng.next_u64();
            let position = choose_position(&circle, &ctx.partitions, node.id, jitter);
            circle.insert(position, node);
            founders.push((position, node));
        }
        let stands = |id: NodeId| circle.position(id).unwrap_or_default();
        let now = ctx.now;
        ctx.members.update_me(now, |m| (m.end, m.state) = (stands(m.node.id), MemberState::Alive));
        ctx.members.set_has_data(false);
        let new = |o: MemberInfo| MemberInfo {
            end: stands(o.node.id),
            incarnation: 1,
            state: MemberState::Alive,
            replicas: 0,
            ..o
        };
        ctx.members.merge(now, others.into_iter().map(new).collect());
        ctx.refresh_circle();
        self.begin(ctx, replicas, founders.clone());
        for (position, node) in founders.into_iter().skip(1) {
            self.let_in(ctx, node, position);
        }
    }

    /// This node is in another ring now, which these have founded.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        founders: Vec<(Position, NodeRef)>,
    ) {
        let is_founder = founders.iter().any(|f| f.1.id == ctx.me.id);
        if is_founder && ctx.ring.is_some_and(|r| self.made.insert(r)) {
            replicas.found(ctx, &founders.iter().copied().collect());
            let count = u32::try_from(replicas.iter().count()).unwrap_or(u32::MAX);
            ctx.members.update_me(ctx.now, |m| m.replicas = count);
        }
        self.founders = founders;
        self.lost_since = None;
    }

    /// The address of the node that bootstrapped this ring.
    pub(crate) fn first_address(&self) -> Option<SocketAddr> {
        self.founders.first().map(|(_, node)| node.addr)
    }

    /// Whether this process has made first replicas of a ring, in which it is no more.
    pub(crate) fn was_in(&self, ring: RingId) -> bool {
        self.made.contains(&ring)
    }

    /// Tells somebody that it is in this ring.
    pub(crate) fn let_in(&self, ctx: &mut Context, to: NodeRef, position: Position) {
        let Some(info) = self.info(ctx) else { return };
        let mut members: Vec<MemberInfo> = ctx.members.live_infos().cloned().collect();
        members.extend(ctx.members.lost().cloned());
        members.retain(|m| m.node.id != to.id);
        let founders = self.founders.clone();
        ctx.send(to, Message::JoinAccepted(Welcome { info, position, members, founders }));
    }

    /// This node's ring, as others are told of it.
    pub(crate) fn info(&self, ctx: &Context) -> Option<RingInfo> {
        Some(RingInfo {
            ring: ctx.ring?,
            replaced: self.replaced.clone(),
            replication_factor: ctx.partitions.space().replicas(),
            partitions: ctx.partitions.count(),
            has_data: ctx.members.has_data(),
        })
    }

    /// Whether another ring came in the place of this node's, which has nothing.
    pub(crate) fn is_replaced(ctx: &Context, replicas: &Replicas, by: &RingInfo) -> bool {
        ctx.phase == Phase::Member
            && ctx.ring.is_some_and(|r| by.replaced.contains(&r))
            && !replicas.may_have_data()
    }

    /// Whether this node is to found its ring anew: nobody has anything of it, and nobody can come back who had.
    pub(crate) fn is_lost(&mut self, ctx: &Context, replicas: &Replicas) -> bool {
        // Who was let in just now may have something.
        let has_something = |m: &MemberInfo| m.replicas > 0 || m.incarnation <= 1;
        let others = ctx.members.live_infos().filter(|m| m.node.id != ctx.me.id);
        if ctx.phase != Phase::Member
            || ctx.members.lost().next().is_none()
            || !(replicas.is_empty() || replicas.iter().any(|p| lacks_quorum(ctx, p)))
            || others.clone().any(has_something)
            || !has_nothing(ctx, replicas)
        {
            self.lost_since = None;
            return false;
        }
        let since = ctx.now.since(*self.lost_since.get_or_insert(ctx.now));
        let unheard = ctx.members.lost().filter(|m| !ctx.process.is_dead(m.node.id)).count();
        let wait = if unheard == 0 {
            Duration::ZERO
        } else if replicas.is_empty() && unheard == 1 {
            // It may only stand still, and acknowledge something when it goes on. Several are rather cut off than dead.
            ctx.config.dead_after * MISSED_TIMES
        } else if self.is_half(ctx, replicas) {
            TURN
        } else {
            return false;
        };
        let before = u32::try_from(others.filter(|m| m.node.id < ctx.me.id).count()).unwrap_or(u32::MAX);
        let is_alone = !replicas.is_empty();
        since >= wait + if is_alone { Duration::ZERO } else { TURN * before }
    }

    /// Whether this node has named the founders, and takes part in whatever is decided. Its partner may think the same, and waits.
    fn is_half(&self, ctx: &Context, replicas: &Replicas) -> bool {
        self.founders.first().is_some_and(|f| f.1.id == ctx.me.id)
            && replicas.iter().count() == usize::try_from(ctx.partitions.count()).unwrap_or(usize::MAX)
            && replicas.iter().all(|p| p.log.is_indispensable(&ctx.process))
    }
}

/// Whether no leader can be elected while those stay away who are away.
fn lacks_quorum(ctx: &Context, p: &Partition) -> bool {
    let members = p.log.members();
    let count = |is: &dyn Fn(NodeId) -> bool| members.nodes.iter().filter(|n| is(n.id)).count();
    let dead = count(&|id| ctx.process.is_dead(id));
    let live = count(&|id| ctx.is_live(id) && !ctx.process.is_dead(id));
    live < members.quorum() && (live + dead < members.nodes.len() || live == 0 || dead >= members.quorum())
}

/// Whether this node knows of nothing that was acknowledged in its ring.
pub(crate) fn has_nothing(ctx: &Context, replicas: &Replicas) -> bool {
    !ctx.members.has_data() && !replicas.may_have_data()
}
