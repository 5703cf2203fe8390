//! Load balancing: moves replicas away from nodes that are short of memory, and leaderships away from busy
//! nodes.
//!
//! The computed placement gives each node about the same number of partitions. But a collection can make its
//! partition far larger or busier than the others. An override corrects this, and the leader announces it to
//! the other nodes ([`super::overrides`]).
//!
//! This file has the *round* that each node runs once a second (`maintain`), the moves of leadership, the
//! removal of overrides, and the dispatch of all balancing messages. [`super::shedding`] decides when to
//! *shed* a replica, that is, give it to an emptier node.
//!
//! A partition is *busy* if its collections get at least `busy_rate` operations a second, and a node's
//! *leader load* is the sum of the rates of the busy partitions that it leads. For example, A leads two
//! partitions with 500 operations a second each, and gossip shows that their member B is idle. A sends
//! `OfferLeadership` for one of them. B checks the offer against its exact load, and accepts with
//! `MoveLeadership`. A then logs an override that makes B the preferred leader.
//!
//! Invariants:
//! 1. A node offers at most one replica and one leadership per round.
//! 2. Each move makes the load more even, as [`super::rules`] defines.
//! 3. An override is removed only if the computed members would stay well below the load at which they shed,
//!    and large collections would be spread no less evenly.
//!
//! Source: `docs/design/placement.md`, "Balance".

use super::offers::{ROUND, may_move, send};
use super::room::{Room, has_room, reported_load};
use super::rules::{busy_rate, evens_leaders, is_placed_by_size, leader_load, share_with};
use super::shedding::{self, Offer, SHED_FRACTION_MIN, Shedding};
use super::{Rebalancer, overrides};
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Event, OverrideReason};
use messages::balance::BalanceMessage;
use ring::layout::Copies;
use ring::members::LeaderRank;
use ring::{Load, NodeId, NodeRef, PartitionId, Time, to_u64};
use std::collections::BTreeMap;
use store::Command;

/// The pause between two moves of leadership from or to a node. Each one restarts the partition's leases.
const LEADERSHIP_PAUSE: Duration = Duration::from_secs(5);
/// Overrides are announced in each round in rings of up to this many nodes, and proportionally less often in
/// larger ones.
const ANNOUNCE_MEMBERS: usize = 32;
/// An override is forgotten after this many announcements were missed.
const ANNOUNCEMENTS_MISSED_MAX: u32 = 10;

/// The recent use of a partition's collections.
#[derive(Debug)]
struct Activity {
    /// A moving average of the operations per second.
    rate: u64,
    /// Since when this node has led the partition with little to do, and without a change of its override.
    quiet_since: Time,
}

/// A leadership that this node could offer. The lowest is the best, so the order of the fields matters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct LeadershipMove {
    /// The higher of the two nodes' leader loads after the move.
    busier_load: u32,
    /// The receiver's leader load after the move.
    receiver_load: u32,
    rate: u64,
    partition: PartitionId,
    to: NodeRef,
}

/// The load balancing of one node.
#[derive(Debug, Default)]
pub(crate) struct LoadBalancer {
    /// The partitions whose collections are in use, and those that this node leads with an override.
    activity: BTreeMap<PartitionId, Activity>,
    last_round: Time,
    /// When this node next announces the overrides of the partitions that it leads.
    next_announcement: Time,
    shedding: Shedding,
    /// The earliest time at which this node offers or accepts another leadership.
    next_leadership_move: Time,
}

/// Whether a partition could return to its computed placement without making the nodes' data less even, which
/// would only have it moved again. The return is even if its collections are small, or if no node that gains
/// it ends up fuller than any that loses it is now.
fn returns_evenly(ctx: &Context, p: &Partition) -> bool {
    let computed = ctx.placement.computed().members(p.id);
    let present = p.log.members();
    let memory_share = |n: &NodeRef, more_bytes| share_with(reported_load(ctx, n.id), more_bytes);
    let senders = present.nodes.iter().filter(|n| !computed.contains(n));
    let receivers = computed.iter().filter(|n| !present.contains(n.id));
    let emptiest_sender = senders.map(|n| memory_share(n, 0)).min();
    let fullest_receiver = receivers.map(|n| memory_share(n, to_u64(p.counted.live_bytes()))).max();
    // With the factor 2, collections count as large from half the size at which they are moved. So one whose
    // size is near that threshold does not move back and forth.
    let is_large = is_placed_by_size(ctx, p, 2);
    // If no node gains it, `fullest_receiver` is `None`, which is the lowest value.
    !is_large || fullest_receiver <= emptiest_sender
}

/// Whether a member of a partition's computed placement has its replica, or could take it without having to
/// shed it again.
fn can_take_back(ctx: &Context, p: &Partition, node: NodeRef) -> bool {
    if !ctx.member(node.id).is_responsive() {
        return false;
    }
    let bytes = to_u64(p.counted.live_bytes());
    let load = reported_load(ctx, node.id);
    // A node sheds when its memory is fuller than `shed_above_per_mille`, and only replicas that take at
    // least one part in `SHED_FRACTION_MIN` of it. The limits here stay well below both thresholds
    // (invariant 3).
    let stays_uncrowded = load.per_mille_with(bytes) <= ctx.config.shed_above_per_mille * 2 / 3;
    let is_too_small_to_shed = bytes < load.data_bytes_max / SHED_FRACTION_MIN / 2;
    stays_uncrowded
        || (is_too_small_to_shed && has_room(load, p.counted.live_bytes()))
        || p.log.members().contains(node.id)
}

/// Puts `receiver` in the place of `sender` among a partition's members.
fn replace_member(members: &mut [NodeRef], sender: NodeId, receiver: NodeRef) {
    for member in members.iter_mut().filter(|n| n.id == sender) {
        *member = receiver;
    }
}

/// Makes `receiver` the preferred leader. The order of the members determines that leader, so this only
/// reorders them.
fn prefer_as_leader(members: &mut [NodeRef], partition: PartitionId, receiver: NodeRef) {
    let preferred = ring::pick_preferred_leader(partition, members);
    if let Some(preferred_slot) = members.iter().position(|n| Some(*n) == preferred)
        && let Some(receiver_slot) = members.iter().position(|n| *n == receiver)
    {
        members.swap(receiver_slot, preferred_slot);
    }
}

/// Adds a round's rate to a moving average, in which it has a weight of a quarter.
fn moving_average(average: u64, rate: u64) -> u64 {
    let sum = average.saturating_mul(3).saturating_add(rate);
    // Rounding towards the new rate lets the average reach it.
    if rate > average { sum.div_ceil(4) } else { sum / 4 }
}

impl LoadBalancer {
    /// This node's current load.
    pub(crate) fn load(&self, ctx: &Context, replicas: &Replicas) -> Load {
        Load {
            data_bytes: to_u64(replicas.live_bytes()),
            data_bytes_max: to_u64(ctx.data_bytes_max()),
            leader_load: self
                .busy(ctx, replicas)
                .map(|(_, rate)| leader_load(rate))
                .fold(0, u32::saturating_add),
        }
    }

    /// The busy partitions that this node leads, with their rates.
    fn busy<'a>(
        &'a self,
        ctx: &'a Context,
        replicas: &'a Replicas,
    ) -> impl Iterator<Item = (&'a Partition, u64)> {
        let busy = self.activity.iter().filter(|(_, a)| a.rate >= busy_rate(ctx));
        busy.filter_map(|(id, a)| Some((replicas.get(*id).filter(|p| p.log.is_leader())?, a.rate)))
    }

    /// One round: measures, announces overrides, and starts at most one move of each kind. `room` has the
    /// memory that this node has promised for replicas that it has accepted. The `disputed` partitions have
    /// replicas that differ, and so keep their members.
    pub(crate) fn maintain(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        rebalancer: &mut Rebalancer,
        room: &mut Room,
        disputed: &[PartitionId],
    ) {
        room.expire_promises(ctx, replicas);
        self.measure(ctx, replicas);
        self.keep_busy_in_own_logs(ctx, replicas);
        self.spread_overrides(ctx, replicas, rebalancer);
        if may_move(ctx) {
            let load = self.load(ctx, replicas);
            self.shedding.offer(ctx, replicas, room, load, disputed);
            self.offer_leadership(ctx, replicas, load);
            self.remove_override(ctx, replicas, rebalancer, disputed);
        }
    }

    /// Keeps the busy partitions that this node leads out of shared logs. Such a partition has enough writes
    /// to fill its own messages, and its leadership has to be free to move.
    fn keep_busy_in_own_logs(&mut self, ctx: &Context, replicas: &mut Replicas) {
        self.activity.retain(|id, activity| {
            let Some(p) = replicas.get(*id).filter(|p| p.log.is_leader()) else { return true };
            let is_joined = p.log.shared_log().is_some();
            // The average of a new leader starts at zero. With the same limit in both logs, a load just above
            // it would make the partition join before that average has risen, again and again.
            let rate_min = if is_joined { busy_rate(ctx) } else { busy_rate(ctx).div_ceil(2) };
            if activity.rate < rate_min {
                return true;
            }
            replicas.release_for_long(ctx, *id);
            // The rate of a partition that was joined is forgotten, because its next leader measures the load
            // anew. If that leader finds none and rejoins, the old rate must not release the partition again.
            !is_joined
        });
    }

    /// Keeps the nodes' copies of the overrides current: takes over the changed ones from the logs of this
    /// node's partitions, forgets those that are no longer announced, and announces its own when that is due.
    fn spread_overrides(&mut self, ctx: &mut Context, replicas: &Replicas, rebalancer: &mut Rebalancer) {
        for p in replicas.iter().filter(|p| p.log.is_serving()) {
            let has_changed = overrides::refresh(ctx, p);
            if has_changed {
                rebalancer.enqueue(ctx, p.id);
                self.next_announcement = ctx.now;
            }
        }
        let rounds_per_announcement =
            u32::try_from(ctx.hash_ring().len().div_ceil(ANNOUNCE_MEMBERS)).unwrap_or(1).max(1);
        let now = ctx.now;
        ctx.placement
            .overrides_mut()
            .expire(|at| now.since(at) > ROUND * rounds_per_announcement * ANNOUNCEMENTS_MISSED_MAX);
        if self.next_announcement <= now {
            self.next_announcement = now + ROUND * rounds_per_announcement;
            overrides::announce(ctx, replicas);
        }
    }

    /// Updates each partition's rate from the operations that it has counted since the last round.
    fn measure(&mut self, ctx: &Context, replicas: &mut Replicas) {
        let elapsed = ctx.now.since(self.last_round);
        self.last_round = ctx.now;
        let elapsed_ms = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX).max(1);
        // An idle partition with an override is tracked too, because its quiet time decides when the override
        // is removed.
        let is_tracked = |p: &&Partition| {
            p.collection_operations > 0 || (p.log.is_leader() && !p.records.placement_override().is_empty())
        };
        for p in replicas.iter().filter(is_tracked) {
            self.activity.entry(p.id).or_insert(Activity { rate: 0, quiet_since: ctx.now });
        }
        self.activity.retain(|id, activity| {
            let Some(p) = replicas.get_mut(*id) else { return false };
            let operations = core::mem::take(&mut p.collection_operations);
            let rate = operations.saturating_mul(1000) / elapsed_ms;
            activity.rate = moving_average(activity.rate, rate);
            // Only a rate far below the busy one counts as quiet, so that an override is not removed and then
            // needed again.
            if !p.log.is_leader() || activity.rate > busy_rate(ctx) / 4 {
                activity.quiet_since = ctx.now;
            }
            activity.rate > 0 || is_tracked(&&*p)
        });
    }

    /// Offers the leadership whose move leaves the busier of the two nodes with the least load.
    fn offer_leadership(&mut self, ctx: &mut Context, replicas: &Replicas, own: Load) {
        if self.next_leadership_move > ctx.now {
            return;
        }
        let mut offers = Vec::new();
        for (p, rate) in self.busy(ctx, replicas) {
            // A partition whose members are changing or do not all respond has no candidates.
            let members = overrides::settled_members(ctx, p).unwrap_or_default();
            let candidates = members
                .iter()
                .filter(|n| ctx.member(n.id).rank() == LeaderRank::Fit)
                .filter_map(|n| ctx.members.get(n.id))
                .filter(|m| evens_leaders(own.leader_load, m.info.load.leader_load, rate));
            let moved = leader_load(rate);
            offers.extend(candidates.map(|m| {
                let receiver_load = m.info.load.leader_load.saturating_add(moved);
                let busier_load = receiver_load.max(own.leader_load.saturating_sub(moved));
                LeadershipMove { busier_load, receiver_load, rate, partition: p.id, to: m.info.node }
            }));
        }
        if let Some(LeadershipMove { rate, partition, to, .. }) = offers.into_iter().min() {
            self.next_leadership_move = ctx.now + LEADERSHIP_PAUSE;
            send(ctx, to, BalanceMessage::OfferLeadership { partition, rate, leader_load: own.leader_load });
        }
    }

    /// Returns one partition to its computed placement, if the reason for its override is gone.
    fn remove_override(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        rebalancer: &mut Rebalancer,
        disputed: &[PartitionId],
    ) {
        let is_needless = |p: &&Partition| {
            p.log.is_serving()
                && !disputed.contains(&p.id)
                && !p.records.placement_override().is_empty()
                && ctx.placement.computed().members(p.id).iter().all(|n| can_take_back(ctx, p, *n))
                && returns_evenly(ctx, p)
        };
        let quiet =
            self.activity.iter().filter(|(_, a)| ctx.now.since(a.quiet_since) >= ctx.config.override_hold);
        let Some(id) = quiet.filter_map(|(id, _)| replicas.get(*id)).find(is_needless).map(|p| p.id) else {
            return;
        };
        let is_proposed = replicas.propose(id, Command::OverridePlacement { members: Vec::new() });
        if is_proposed {
            self.on_proposed(ctx, rebalancer, id, OverrideReason::Removed);
        }
    }

    /// After this node has proposed a change of an override: restarts the partition's quiet time, and has the
    /// rebalancer carry out the move.
    fn on_proposed(
        &mut self,
        ctx: &mut Context,
        rebalancer: &mut Rebalancer,
        id: PartitionId,
        why: OverrideReason,
    ) {
        if let Some(activity) = self.activity.get_mut(&id) {
            activity.quiet_since = ctx.now;
        }
        rebalancer.enqueue(ctx, id);
        ctx.emit(Event::PlacementOverridden(id, why));
    }

    /// Handles another node's announcement of overrides, its offer, or its acceptance of an offer.
    pub(crate) fn on_message(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        rebalancer: &mut Rebalancer,
        room: &mut Room,
        from: NodeRef,
        message: BalanceMessage,
    ) {
        match message {
            BalanceMessage::Overrides(mut all) => {
                // Ignore those that are impossible in this ring.
                all.retain(|o| {
                    ctx.partitions.contains(o.partition) && o.members.len() <= Copies::MAX.count()
                });
                for announced in all {
                    ctx.placement.overrides_mut().on_announced(ctx.now, announced);
                }
            }
            // `from` is short of memory.
            BalanceMessage::OfferReplica { partition, leader, bytes, used_per_mille } => {
                let offer = Offer { from: from.id, partition, leader, bytes };
                let own = self.load(ctx, replicas);
                shedding::on_offer(ctx, replicas, room, offer, used_per_mille, own);
            }
            // `from` has more data than this node, and offers a replica with large collections.
            BalanceMessage::OfferCollections { partition, leader, bytes, load } => {
                let offer = Offer { from: from.id, partition, leader, bytes };
                let own = self.load(ctx, replicas);
                self.shedding.on_collections_offer(ctx, replicas, room, offer, load, own);
            }
            // At the leader: `from` has accepted the offer of `sender`, and takes its place among the
            // members.
            BalanceMessage::MoveReplica { partition, from: sender } => {
                let replace = |members: &mut [NodeRef]| replace_member(members, sender, from);
                let is_proposed = overrides::propose(ctx, replicas, partition, replace);
                if is_proposed {
                    let why = OverrideReason::Memory { from: sender, to: from.id };
                    self.on_proposed(ctx, rebalancer, partition, why);
                }
            }
            BalanceMessage::OfferLeadership { partition, rate, leader_load } => {
                self.on_leadership_offer(ctx, replicas, from, partition, rate, leader_load);
            }
            // At the leader: `from` has accepted its offer of the leadership.
            BalanceMessage::MoveLeadership { partition } => {
                let promote = |members: &mut [NodeRef]| prefer_as_leader(members, partition, from);
                let is_proposed = overrides::propose(ctx, replicas, partition, promote);
                if is_proposed {
                    self.on_proposed(ctx, rebalancer, partition, OverrideReason::Leadership { to: from.id });
                }
            }
        }
    }

    /// Accepts the leadership of a partition with this rate, if that evens out the leader loads of `sender`
    /// and this node.
    fn on_leadership_offer(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        sender: NodeRef,
        partition: PartitionId,
        rate: u64,
        sender_load: u32,
    ) {
        let is_better = evens_leaders(sender_load, self.load(ctx, replicas).leader_load, rate);
        if is_better && self.next_leadership_move <= ctx.now && replicas.get(partition).is_some() {
            self.next_leadership_move = ctx.now + LEADERSHIP_PAUSE;
            // A follower has measured no rate. Without the sender's, it would look idle and accept more.
            self.activity.insert(partition, Activity { rate, quiet_since: ctx.now });
            send(ctx, sender, BalanceMessage::MoveLeadership { partition });
        }
    }
}
