//! Rebalancing: the leader of a partition reconfigures its membership towards the target placement.
//!
//! The ring only proposes a placement, and Paxos decides it. A wrong view of the ring therefore costs a
//! needless move, but never data. This one mechanism handles joins, leaves, moves, the replacement of dead
//! nodes and the reversal of false suspicions.
//!
//! Invariants:
//! 1. A member that is proved dead is removed at once, without waiting for a snapshot transfer.
//! 2. Each reconfiguration leaves a quorum of the new members with all entries (enforced by the log).
//! 3. Leadership moves to the preferred leader if that node is caught up, responsive and not degraded.
//!
//! Source: Glendenning et al. 2011 (Scatter); `docs/protocol.md`, "Members change by an entry".

use crate::context::Context;
use crate::counters::RoundKind;
use crate::snapshot_transfer::Fillings;
use crate::message::Message;
use crate::replicas::Replicas;
use core::time::Duration;
use ring::{NodeId, NodeRef, PartitionId, Time, wanted_leader};
use std::collections::{BTreeMap, BTreeSet};

/// How long to wait for a leadership transfer before trying it again.
const OFFER_WAIT: Duration = Duration::from_millis(500);

/// How often leader hints are repeated, since a hint can be lost and the leader can change.
const TELL_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks the partitions led by this node that may need rebalancing.
#[derive(Debug, Default)]
pub(crate) struct Moving {
    open: BTreeSet<PartitionId>,
    next_look: Option<Time>,
    /// The latest placement version for which a check was scheduled.
    told: u64,
    /// The latest placement version for which all partitions were queued.
    seen: u64,
    offered: BTreeMap<PartitionId, Time>,
    next_tell: Time,
    /// When to check strays, which are local replicas of partitions whose target placement excludes this
    /// node.
    next_stray: Option<Time>,
}

/// The result of one rebalancing step for a partition.
#[derive(Debug, PartialEq, Eq)]
enum Look {
    /// The partition is at its target placement, or this node cannot change it.
    Done,
    /// The partition has to be checked again.
    Open,
}

impl Moving {
    /// Queues a check of a partition whose leader or membership has changed.
    pub(crate) fn look_at(&mut self, ctx: &Context, id: PartitionId) {
        self.open.insert(id);
        self.schedule(ctx.now);
    }

    fn schedule(&mut self, at: Time) {
        self.next_look = Some(self.next_look.map_or(at, |n| n.min(at)));
    }

    /// Schedules a check for stray replicas.
    pub(crate) fn expect_strays(&mut self, ctx: &Context) {
        self.next_stray.get_or_insert(ctx.now + ctx.config.filling_timeout);
    }

    /// Schedules a check of all partitions for when the placement has stopped changing.
    pub(crate) fn on_circle(&mut self, ctx: &Context) {
        if self.told != ctx.circle_changes {
            self.told = ctx.circle_changes;
            self.expect_strays(ctx);
            self.schedule(ctx.circle_changed + ctx.config.settle_time);
        }
    }

    /// The number of partitions that are not known to be at their target placement.
    pub(crate) fn open(&self) -> usize {
        self.open.len()
    }

    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        fillings: &mut Fillings,
    ) {
        if self.next_stray.is_some_and(|t| t <= ctx.now) {
            self.next_stray = replicas.ask_for_strays(ctx).then(|| ctx.now + ctx.config.filling_timeout);
        }
        if self.next_look.is_none_or(|t| t > ctx.now) {
            return;
        }
        self.next_look = None;
        let settled = ctx.circle_changed + ctx.config.settle_time;
        if settled > ctx.now && self.seen > 0 {
            return self.schedule(settled);
        }
        if self.seen != ctx.circle_changes {
            self.seen = ctx.circle_changes;
            self.open.extend(replicas.iter().filter(|p| p.log.is_leader()).map(|p| p.id));
            self.next_tell = ctx.now;
        }
        for id in core::mem::take(&mut self.open) {
            if self.look(ctx, replicas, fillings, id) == Look::Open {
                self.open.insert(id);
            }
        }
        if !self.open.is_empty() {
            self.tell(ctx, replicas);
            self.schedule(ctx.now + ctx.config.move_interval);
        }
    }

    /// Tells target members that are not members yet who leads, because gateways will send attempts to them.
    fn tell(&mut self, ctx: &mut Context, replicas: &Replicas) {
        if self.next_tell > ctx.now {
            return;
        }
        self.next_tell = ctx.now + TELL_INTERVAL;
        let mut news: BTreeMap<NodeRef, Vec<PartitionId>> = BTreeMap::new();
        for p in self.open.iter().filter_map(|id| replicas.get(*id)).filter(|p| p.log.is_leader()) {
            let wanted = ctx.wanted(p.id);
            for to in wanted.into_iter().filter(|n| !p.log.members().contains(n.id)) {
                news.entry(to).or_default().push(p.id);
            }
        }
        for (to, partitions) in news {
            ctx.send(to, Message::Leads { partitions });
        }
    }

    fn look(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        fillings: &mut Fillings,
        id: PartitionId,
    ) -> Look {
        let Some(p) = replicas.get_mut(id) else { return Look::Done };
        if !p.log.is_leader() {
            return Look::Done;
        }
        if !p.log.serves() {
            return Look::Open;
        }
        let present = p.log.members().nodes.clone();
        let wanted = ctx.wanted(id);
        let is_in = |list: &[NodeRef], n: &NodeRef| list.iter().any(|m| m.id == n.id);
        let has_dead = present.iter().any(|n| ctx.process.is_dead(n.id));
        if wanted.is_empty() {
            return Look::Done;
        }
        let filled: Vec<NodeRef> = p.log.newcomers().collect();
        for n in filled.iter().filter(|n| !is_in(&wanted, n)) {
            p.log.dismiss(n.id);
        }
        // A node that is to be the only member proposes that change itself, which proves that it is alive.
        let is_handed = wanted.len() == present.len() || wanted.len() == 1 && !is_in(&wanted, &ctx.me);
        if !has_dead && is_handed && wanted.iter().all(|n| is_in(&present, n)) {
            return self.hand_over(ctx, replicas, id, &wanted);
        }
        let whole: Vec<NodeId> = p.log.newcomers().map(|n| n.id).collect();
        for n in wanted.iter().filter(|n| !is_in(&present, n) && !whole.contains(&n.id)) {
            if ctx.answers(n.id) {
                fillings.give(ctx, replicas, id, *n);
            }
        }
        let Some(p) = replicas.get_mut(id) else { return Look::Done };
        // A node that is still receiving its snapshot cannot become a member.
        let answers = |n: NodeId| ctx.answers(n) && !fillings.is_given(id, n);
        if p.log.move_towards(&ctx.process, &wanted, answers).is_some() {
            ctx.rounds.began(RoundKind::Change);
            replicas.touch(id);
        }
        Look::Open
    }

    fn hand_over(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        wanted: &[NodeRef],
    ) -> Look {
        let Some(usual) = wanted_leader(id, wanted) else { return Look::Done };
        let in_turn = wanted.iter().cycle().skip_while(|n| n.id != usual.id).take(wanted.len());
        let leader = in_turn.copied().find(|n| ctx.keeps_up(n.id)).unwrap_or(usual);
        if leader.id == ctx.me.id {
            // Keep polling a suspected preferred leader: its return does not change the placement version.
            return if ctx.answers(usual.id) { Look::Done } else { Look::Open };
        }
        if self.offered.get(&id).is_some_and(|t| ctx.now.since(*t) < OFFER_WAIT) || !ctx.answers(leader.id) {
            return Look::Open;
        }
        if replicas.hand_over(ctx, id, leader.id) {
            self.offered.insert(id, ctx.now);
        }
        Look::Open
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_look.into_iter().chain(self.next_stray).min()
    }
}
