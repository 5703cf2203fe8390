//! What this node knows about the members and the leader of every partition, from its replicas and the
//! leaders' claims.
//!
//! A node has replicas of only some partitions, but its status and its checks of quorums concern all of them.
//! For the others it relies on claims. `DhtNode::configurations` combines the sources, and `ClaimHistory`
//! remembers the last claim while a partition has no leader.
//!
//! The target placement is computed from the nodes on the hash ring. An absent member stays on the hash ring
//! for a *grace period*, in case it returns. Times here are running time.
//!
//! Invariants:
//! 1. The target placement stands in for a partition's members only if nothing else is known, and is then
//!    marked as presumed.
//! 2. A partition counts as unclaimed only while this node has the claims of all members. After a restart it
//!    lacks them, because claims are not stored on disk.

use super::DhtNode;
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::replication::Replicas;
use ring::members::{Claims, MemberInfo};
use ring::{NodeId, NodeRef, PartitionId, RingId, Time};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The members of one partition.
#[derive(Debug)]
pub(super) struct Configuration {
    pub(super) partition: PartitionId,
    pub(super) members: Arc<[NodeId]>,
    /// Whether `members` is only the target placement.
    pub(super) is_presumed: bool,
    /// Whether it has been without a leader for longer than a failover takes.
    pub(super) is_unclaimed: bool,
}

/// The latest claim of one partition that this node has seen.
#[derive(Clone, Debug)]
struct LastClaim {
    /// `None` if it has seen no claim.
    members: Option<Arc<[NodeId]>>,
    /// When the claim was last seen. Without a claim, the time since which one is expected.
    at: Time,
}

/// The last claim of each partition, which bridges a change of its leader.
#[derive(Debug, Default)]
pub(super) struct ClaimHistory {
    /// The ring to which `last` belongs. The history starts again when this node enters another one.
    ring: Option<RingId>,
    /// Indexed by partition.
    last: Vec<LastClaim>,
    /// When this history was started.
    joined_at: Time,
}

impl ClaimHistory {
    /// Records the present claims.
    pub(super) fn update(&mut self, ctx: &Context) {
        if self.ring != ctx.ring {
            let last = vec![LastClaim { members: None, at: ctx.running_time }; ctx.partitions.all().len()];
            *self = ClaimHistory { ring: ctx.ring, last, joined_at: ctx.running_time };
        }
        let has_all_claims = has_all_claims(ctx);
        for (last, members) in self.last.iter_mut().zip(claimed_members(ctx)) {
            // A partition without a present claim normally keeps its last one. But while the claims of some
            // member are missing, that member may lead the partition and may have changed its members. The
            // last claim is then dropped, and `at` restarts, so the partition does not count as unclaimed
            // (invariant 2).
            if members.is_some() || !has_all_claims {
                *last = LastClaim { members, at: ctx.running_time };
            }
        }
    }

    /// Finds the absent members that no partition waits for any more. That can be known only while every
    /// partition has a recent claim. An absent member that no claim names then loses the rest of its grace
    /// period, and so its place on the hash ring. Once it is off the hash ring and no local replica names it
    /// either, it is marked as *replaced*, and the status no longer counts it as down.
    pub(super) fn mark_replaced(&self, ctx: &mut Context, replicas: &Replicas) {
        if ctx.members.absent().next().is_none() {
            return;
        }
        let failover_time = ctx.timeout(Timing::Failover);
        let is_current =
            |last: &LastClaim| last.members.is_some() && ctx.running_time.since(last.at) < failover_time;
        let are_all_claimed = has_all_claims(ctx) && self.last.iter().all(is_current);
        let claimed: BTreeSet<NodeId> =
            self.last.iter().filter_map(|last| last.members.as_deref()).flatten().copied().collect();
        if are_all_claimed {
            // Without this, a node that restarts with an old member table would begin a new grace period for
            // a member that the others have replaced long ago.
            ctx.members.end_grace_periods(|id| !claimed.contains(&id));
        }
        let in_local_replicas = replicas.iter().flat_map(|p| &p.log.members().nodes).map(|n| n.id);
        let on_hash_ring = ctx.hash_ring().iter().map(|(_, n)| n.id);
        let needed: BTreeSet<NodeId> =
            claimed.into_iter().chain(in_local_replicas).chain(on_hash_ring).collect();
        // This also clears the marks whenever some partition lacks a recent claim.
        ctx.members.set_replaced(|id| are_all_claimed && !needed.contains(&id));
    }

    /// The members in a partition's last claim, if one of them is down. The target placement would be
    /// misleading then: it may already name a replacement, even if the partition has no quorum to make that
    /// change.
    pub(super) fn members_in_outage(&self, ctx: &Context, id: PartitionId) -> Option<Vec<NodeRef>> {
        // The claims may still be those of a ring that this node has left.
        if self.ring != ctx.ring {
            return None;
        }
        let claimed = self.last.get(id.index())?.members.as_ref()?;
        if claimed.iter().all(|id| ctx.member(*id).is_live()) {
            return None;
        }
        let node = |id: &NodeId| ctx.members.get(*id).map(|m| m.info.node);
        let known: Vec<NodeRef> = claimed.iter().filter_map(node).collect();
        if known.is_empty() { None } else { Some(known) }
    }

    /// Whether this node has joined so recently that reports of a failure may not have reached it.
    pub(super) fn is_recent(&self, ctx: &Context) -> bool {
        self.ring != ctx.ring || ctx.running_time.since(self.joined_at) < ctx.timeout(Timing::Failover)
    }
}

fn claims_of(member: &MemberInfo) -> Option<&Claims> {
    member.leadership.as_ref().map(|leadership| &leadership.claims)
}

/// The claims of the live members, this node included.
pub(super) fn live_claims(ctx: &Context) -> impl Iterator<Item = (NodeRef, &Claims)> {
    ctx.live_members().filter_map(|m| Some((m.node, claims_of(m)?)))
}

/// Whether this node has the claims of every member. After a restart it has only those that gossip has
/// brought since.
pub(super) fn has_all_claims(ctx: &Context) -> bool {
    ctx.members.in_ring().all(|m| claims_of(m).is_some())
}

/// For each partition, the members that a live node's claim names now. During a handover, two nodes may claim
/// one partition. The more pessimistic claim counts then: the one with fewer members that are running and
/// have a working disk with space.
fn claimed_members(ctx: &Context) -> Vec<Option<Arc<[NodeId]>>> {
    let healthy = |members: &[NodeId]| members.iter().filter(|id| ctx.member(**id).takes_replicas()).count();
    let mut all: Vec<Option<Arc<[NodeId]>>> = vec![None; ctx.partitions.all().len()];
    for (members, partitions) in
        live_claims(ctx).flat_map(|(_, claims)| claims.groups(ctx.partitions.count()))
    {
        let members: Arc<[NodeId]> = members.into();
        for id in partitions {
            let known = &mut all[id.index()];
            if known.as_ref().is_none_or(|other| healthy(&members) < healthy(other)) {
                *known = Some(Arc::clone(&members));
            }
        }
    }
    all
}

/// The live member that claims each partition.
pub(super) fn claimants(ctx: &Context) -> Vec<Option<NodeRef>> {
    let mut all = vec![None; ctx.partitions.all().len()];
    for (node, claims) in live_claims(ctx) {
        for id in claims.groups(ctx.partitions.count()).flat_map(|(_, partitions)| partitions) {
            all[id.index()] = Some(node);
        }
    }
    all
}

/// The partitions whose leader is alive according to the other members, but which this node cannot reach.
pub(super) fn claimed_out_of_reach(ctx: &Context) -> BTreeSet<PartitionId> {
    let unreached: Vec<&MemberInfo> = ctx.members.out_of_reach(ctx.now).map(|m| &m.info).collect();
    let is_reached = |id: NodeId| ctx.member(id).is_live() && unreached.iter().all(|m| m.node.id != id);
    let is_majority_reached =
        |members: &[NodeId]| 2 * members.iter().filter(|id| is_reached(**id)).count() > members.len();
    let mut partitions: BTreeSet<PartitionId> = unreached
        .iter()
        .filter_map(|m| claims_of(m))
        .flat_map(|claims| claims.groups(ctx.partitions.count()))
        // If most of a partition's members are out of reach too, it counts as lacking a quorum, not as having
        // an unreachable leader.
        .filter(|(members, _)| is_majority_reached(members))
        .flat_map(|(_, partitions)| partitions)
        .collect();
    if partitions.is_empty() {
        return partitions;
    }
    // A member within reach may claim some of them too.
    for (_, claims) in live_claims(ctx).filter(|(node, _)| is_reached(node.id)) {
        for id in claims.groups(ctx.partitions.count()).flat_map(|(_, partitions)| partitions) {
            partitions.remove(&id);
        }
    }
    partitions
}

fn ids(nodes: &[NodeRef]) -> Arc<[NodeId]> {
    nodes.iter().map(|n| n.id).collect()
}

/// The members of a partition according to this node's replica of it.
pub(super) fn local_members(p: &Partition) -> Arc<[NodeId]> {
    ids(&p.log.members().nodes)
}

impl DhtNode {
    /// The configuration of every partition, in order.
    pub(super) fn configurations(&self) -> Vec<Configuration> {
        let (ctx, history) = (&self.ctx, &self.claim_history);
        let has_all_claims = has_all_claims(ctx);
        let failover_time = ctx.timeout(Timing::Failover);
        let configuration = |(partition, claimed): (PartitionId, Option<Arc<[NodeId]>>)| {
            let replica = self.replicas.get(partition);
            let voting_replica = replica.filter(|p| p.log.is_member(&ctx.process));
            let has_leader = claimed.is_some()
                || voting_replica.and_then(|p| p.log.leader()).is_some_and(|n| ctx.member(n.id).is_live());
            let last = if history.ring == ctx.ring { history.last.get(partition.index()) } else { None };
            let is_overdue = last.is_some_and(|last| ctx.running_time.since(last.at) >= failover_time);
            // The best source comes first: a replica in which this node votes, a present claim, the last
            // claim, any local replica.
            let known = voting_replica
                .map(local_members)
                .or(claimed)
                .or_else(|| last?.members.clone())
                .or_else(|| replica.map(local_members));
            Configuration {
                partition,
                is_presumed: known.is_none(),
                // `remote_members` is the target placement (invariant 1).
                members: known.unwrap_or_else(|| ids(&ctx.remote_members(partition))),
                is_unclaimed: has_all_claims && is_overdue && !has_leader,
            }
        };
        ctx.partitions.all().zip(claimed_members(ctx)).map(configuration).collect()
    }
}
