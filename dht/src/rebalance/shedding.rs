//! Moves replicas from fuller nodes to emptier ones, by offers. This file has both the offering and the
//! accepting side.
//!
//! The load balancer calls [`Shedding::offer`] in each *round*, once a second. A node that is short of memory
//! *sheds*: it offers any replica (`OfferReplica`). Any other node offers only partitions that are large
//! because of their collections (`OfferCollections`).
//!
//! A move is recorded as an override. A node normally takes no replica above 85 % of its memory, but may
//! *promise* room beyond that for an offered one. `Room` keeps those promises.
//!
//! For example, let each node have 100 MB for data, and let partition 7 have 4 MB on A, B and C, with B as
//! its leader:
//!
//! ```text
//!        A      D
//! 1.   98 MB  84 MB   A sends OfferReplica to D, which is the emptiest node that it knows of.
//! 2.   98 MB  84 MB   D would stay emptier than A by its exact load too. It promises the room, and sends MoveReplica to B.
//! 3.   98 MB  84 MB   B logs the override [D, B, C], and announces it. These are now the target members.
//! 4.   98 MB  88 MB   B sends D a snapshot. D takes it above 85 % only because of its promise. B then replaces A with D.
//! 5.   94 MB  88 MB   A drops its replica, and only now considers its next offer, from its true load.
//! ```
//!
//! An offer gets no reply, and any of these messages may be lost. A then tries another receiver in its next
//! round.
//!
//! Shedding is also how one new node relieves a full cluster. The placement gives it replicas of only a few
//! neighbours, and those would take on others only up to 85 %. Without offers, the remaining nodes would stay
//! full.
//!
//! Invariants:
//! 1. A node makes at most one offer per round, and none while one of its replicas is on its way to a node
//!    that takes it.
//! 2. A receiver counts what it has promised as its load, so several nodes can shed to it at once.
//! 3. Each move makes the load more even, as [`super::rules`] defines.
//!
//! Source: `docs/design/placement.md`, "Balance".

use super::offers::{ROUND, may_move, send};
use super::room::Room;
use super::rules::{evens_data, has_capacity, is_placed_by_size, share_with};
use super::{is_in, overrides};
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use messages::balance::BalanceMessage;
use ring::members::MemberInfo;
use ring::{Load, NodeId, NodeRef, PartitionId, Time, to_u64};

/// A partition smaller than a node's memory divided by this is not worth an override.
pub(super) const SHED_FRACTION_MIN: u64 = 1000;

/// A replica that another node offers to this one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer {
    pub(super) from: NodeId,
    pub(super) partition: PartitionId,
    pub(super) leader: NodeRef,
    pub(super) bytes: u64,
}

/// A replica that this node could offer. The lowest is the best, so the order of the fields matters.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReplicaMove {
    /// The receiver's place in [`Shedding::tried`]. A receiver that was not tried (`None`) sorts first, and
    /// then the one that was tried longest ago. Otherwise the emptiest node would get every offer, even if it
    /// keeps declining.
    place_in_tried: Option<usize>,
    /// The used share of the fuller of the two nodes after the move.
    fuller_share: u128,
    /// The receiver's used share after the move.
    receiver_share: u128,
    to: NodeRef,
    partition: PartitionId,
    leader: NodeRef,
    bytes: u64,
}

/// This node as the maker of an offer. What it offers, and to which nodes, depends on whether it is short of
/// memory.
struct Offerer {
    /// Its load without the replicas that it has already shed, since those are about to go.
    load: Load,
    used_per_mille: u64,
    is_short_of_memory: bool,
}

impl Offerer {
    fn new(ctx: &Context, replicas: &Replicas, load: Load) -> Offerer {
        let load = Load { data_bytes: load.data_bytes.saturating_sub(shed_bytes(ctx, replicas)), ..load };
        let used_per_mille = load.per_mille_with(0);
        Offerer { load, used_per_mille, is_short_of_memory: used_per_mille > ctx.config.shed_above_per_mille }
    }

    /// Whether a replica is large enough to be offered.
    fn is_worth_moving(&self, ctx: &Context, replica: &Partition) -> bool {
        if self.is_short_of_memory {
            to_u64(replica.counted.live_bytes()) > self.load.data_bytes_max / SHED_FRACTION_MIN
        } else {
            // The partition's collections have to reach the full threshold, `spread_bytes_min`.
            let threshold_divisor = 1;
            is_placed_by_size(ctx, replica, threshold_divisor)
        }
    }

    /// Whether moving `bytes` to a member makes the load more even (invariant 3).
    fn can_give(&self, ctx: &Context, to: &MemberInfo, bytes: u64) -> bool {
        if self.is_short_of_memory {
            has_capacity(&ctx.config, to.load, bytes, self.used_per_mille)
        } else {
            evens_data(ctx, self.load, to.load, bytes)
        }
    }

    /// Whether a member is another node that takes replicas, and is empty enough for at least a tiny one.
    fn is_receiver(&self, ctx: &Context, member: &MemberInfo) -> bool {
        let id = member.node.id;
        // A *holder* is a node over which the placement spreads replicas.
        let is_other_holder = id != ctx.me.id && ctx.placement.computed().holder(id).is_some();
        is_other_holder && ctx.member(id).takes_replicas() && !member.is_full && self.can_give(ctx, member, 0)
    }

    /// The share of its memory that it still uses after giving away `bytes`.
    fn share_without(&self, bytes: u64) -> u128 {
        share_with(Load { data_bytes: self.load.data_bytes.saturating_sub(bytes), ..self.load }, 0)
    }
}

/// The offers that one node makes and accepts.
#[derive(Debug, Default)]
pub(super) struct Shedding {
    /// The partition of this node's latest offer.
    last_offered: Option<PartitionId>,
    /// The nodes that have had offers since one was last accepted, the latest last.
    tried: Vec<NodeId>,
    /// This node accepts no further `OfferCollections` before this time.
    next_collections_accept: Time,
}

impl Shedding {
    /// Offers the replica whose move leaves the fuller of the two nodes with the most room. `load` is this
    /// node's. The `disputed` partitions are not moved: their replicas have different contents, and this one
    /// may be the only good one.
    pub(super) fn offer(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        room: &Room,
        load: Load,
        disputed: &[PartitionId],
    ) {
        let offerer = Offerer::new(ctx, replicas, load);
        // This node would keep a replica from which a backup is being read, so moving it would only fill the
        // receiver.
        let unpinned = replicas.iter().filter(|p| !p.records.has_backup_pins());
        let mut candidates: Vec<&Partition> = unpinned.filter(|p| offerer.is_worth_moving(ctx, p)).collect();
        if candidates.is_empty() {
            return;
        }
        let receivers: Vec<&MemberInfo> =
            ctx.members.in_ring().filter(|m| offerer.is_receiver(ctx, m)).collect();
        // A move that is under way may already be all the relief that this node needs.
        if receivers.is_empty() || !is_load_steady(ctx, replicas, room) {
            return;
        }
        self.forget_tried(ctx, offerer.is_short_of_memory);
        candidates.retain(|p| !disputed.contains(&p.id));
        let Some(best) = self.best_move(ctx, &offerer, &candidates, &receivers) else { return };
        let ReplicaMove { to, partition, leader, bytes, .. } = best;
        self.last_offered = Some(partition);
        // The receiver moves to the end of `tried`, and nodes that are no longer holders drop out.
        self.tried.retain(|id| *id != to.id && ctx.placement.computed().holder(*id).is_some());
        self.tried.push(to.id);
        let offer = if offerer.is_short_of_memory {
            BalanceMessage::OfferReplica { partition, leader, bytes, used_per_mille: offerer.used_per_mille }
        } else {
            BalanceMessage::OfferCollections { partition, leader, bytes, load: offerer.load }
        };
        send(ctx, to, offer);
    }

    /// Removes from `tried` the receivers that should no longer wait for the others to get an offer.
    fn forget_tried(&mut self, ctx: &Context, is_short_of_memory: bool) {
        if !is_short_of_memory {
            // Only the last receiver is kept, so that the two best ones take turns. A node accepts one
            // `OfferCollections` in each round, so the best one may be busy with another sender's.
            self.tried.drain(..self.tried.len().saturating_sub(1));
        } else if self.last_offered.is_some_and(|id| !is_target(ctx, id)) {
            // This node is no longer a target of the partition that it offered last, so that offer was
            // accepted.
            self.tried.clear();
        }
    }

    /// The best of the allowed moves of a candidate to a receiver, in the order of [`ReplicaMove`].
    fn best_move(
        &self,
        ctx: &Context,
        offerer: &Offerer,
        candidates: &[&Partition],
        receivers: &[&MemberInfo],
    ) -> Option<ReplicaMove> {
        let mut moves = Vec::new();
        for p in candidates {
            // A partition moves only if it has a leader, and its `present` members are its targets and all
            // respond.
            let (Some(leader), Some(present)) = (p.log.leader(), overrides::settled_members(ctx, p)) else {
                continue;
            };
            let bytes = to_u64(p.counted.live_bytes());
            let own_share = offerer.share_without(bytes);
            for to in receivers.iter().filter(|m| offerer.can_give(ctx, m, bytes)) {
                let next: Vec<NodeRef> =
                    present.iter().map(|n| if *n == ctx.me { to.node } else { *n }).collect();
                // Among other things, a move must not worsen the spread of the replicas over zones and
                // processes.
                if overrides::is_allowed(ctx, p.id, &present, &next) {
                    let receiver_share = share_with(to.load, bytes);
                    moves.push(ReplicaMove {
                        place_in_tried: self.tried.iter().position(|id| *id == to.node.id),
                        fuller_share: own_share.max(receiver_share),
                        receiver_share,
                        to: to.node,
                        partition: p.id,
                        leader,
                        bytes,
                    });
                }
            }
        }
        moves.into_iter().min()
    }

    /// Handles `OfferCollections`, whose sender only wants to even out the data. `sender` and `own` are the
    /// two nodes' loads.
    pub(super) fn on_collections_offer(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        room: &Room,
        offer: Offer,
        sender: Load,
        own: Load,
    ) {
        // No node is short of memory, so one move in each round is enough. No room is promised, because
        // `evens_data` keeps this node within the usual 85 %.
        if self.next_collections_accept <= ctx.now
            && evens_data(ctx, sender, room.with_promised(replicas, own), offer.bytes)
            && may_accept(ctx, replicas, room, offer)
        {
            self.next_collections_accept = ctx.now + ROUND;
            accept(ctx, offer);
        }
    }
}

/// Handles an offer from a node that is short of memory, of which it uses `sender_per_mille`. `own` is this
/// node's load.
pub(super) fn on_offer(
    ctx: &mut Context,
    replicas: &Replicas,
    room: &mut Room,
    offer: Offer,
    sender_per_mille: u64,
    own: Load,
) {
    let own = room.with_promised(replicas, own);
    if has_capacity(&ctx.config, own, offer.bytes, sender_per_mille) && may_accept(ctx, replicas, room, offer)
    {
        // Writes may fill this node further before the snapshot arrives. The promise holds until it is as
        // full as the sender.
        let per_mille_max = sender_per_mille.min(1000);
        room.promise(ctx.now, offer.partition, offer.bytes, per_mille_max);
        accept(ctx, offer);
    }
}

/// The conditions that both kinds of offers have, apart from those on the loads.
fn may_accept(ctx: &Context, replicas: &Replicas, room: &Room, offer: Offer) -> bool {
    ctx.partitions.contains(offer.partition)
        && !ctx.disk.is_full()
        // This node serves, and all nodes compute the same placement, so that none undoes the move.
        && may_move(ctx)
        && is_load_steady(ctx, replicas, room)
}

/// Asks the partition's leader to move the offered replica to this node.
fn accept(ctx: &mut Context, offer: Offer) {
    let Offer { from, partition, leader, .. } = offer;
    send(ctx, leader, BalanceMessage::MoveReplica { partition, from });
}

fn is_target(ctx: &Context, id: PartitionId) -> bool {
    is_in(&ctx.target_members(id), &ctx.me)
}

/// Whether a node reports that it has had no room for some of its replicas.
fn is_refusing(ctx: &Context, id: NodeId) -> bool {
    ctx.member_info(id).and_then(|m| m.health.as_ref()).is_some_and(|health| health.replicas_refused > 0)
}

/// The size of the replicas that this node has shed, and still holds. Their receivers have promised the room,
/// so they will go.
fn shed_bytes(ctx: &Context, replicas: &Replicas) -> u64 {
    let is_shed = |p: &&Partition| !p.records.placement_override().is_empty() && !is_target(ctx, p.id);
    to_u64(replicas.iter().filter(is_shed).map(|p| p.counted.live_bytes()).sum())
}

/// Whether this node's load is a sound basis for a move: none of its replicas is about to leave, and none is
/// about to arrive. Promised replicas are the exception, since they count as load already (invariant 2).
///
/// A replica whose move is blocked counts as staying. It may be blocked for as long as the cluster is nearly
/// full, and waiting for it would stop the nodes that most need to shed.
fn is_load_steady(ctx: &Context, replicas: &Replicas, room: &Room) -> bool {
    // A node that is refusing replicas will not get those that it lacks.
    let refuses = is_refusing(ctx, ctx.me.id);
    let stays = |p: &Partition| is_target(ctx, p.id) || is_move_blocked(ctx, p);
    let arrives_unpromised = |id: PartitionId| !refuses && !room.is_promised(id) && is_target(ctx, id);
    ctx.partitions.all().all(|id| match replicas.get(id) {
        Some(p) => stays(p),
        None => !arrives_unpromised(id),
    })
}

/// Whether a partition cannot move to its targets for now.
fn is_move_blocked(ctx: &Context, p: &Partition) -> bool {
    let takes_none = |n: &NodeRef| is_refusing(ctx, n.id) || !ctx.member(n.id).takes_replicas();
    let (targets, present) = (ctx.target_members(p.id), p.log.members());
    // A leader normally drops surplus members at once. It keeps them all while their replicas have different
    // contents.
    let keeps_surplus = present.nodes.len() > targets.len();
    keeps_surplus || targets.iter().any(|n| !present.contains(n.id) && takes_none(n))
}
