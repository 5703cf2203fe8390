//! The differences that comparisons have found anywhere in the ring, and what this node does about its own.

use super::comparison::can_compare;
use crate::context::Context;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::Event;
use messages::partition_set::PartitionSet;
use messages::verify::{Divergence, VerifyMessage};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// How long the status shows a replica that has diverged. It is repaired much sooner, but its cause may remain.
const REPORTED_FOR: Duration = Duration::from_secs(600);
/// How long only the majority may repair a replica. By then, the partition may have moved away from those members.
const MAJORITY_ONLY_FOR: Duration = Duration::from_secs(60);
/// How often a leader repeats its disputes.
const DISPUTE_INTERVAL: Duration = Duration::from_secs(10);
/// A dispute that no leader has repeated for this long is forgotten.
const DISPUTE_TTL: Duration = Duration::from_secs(45);

#[derive(Debug, Default)]
pub(crate) struct Alarms {
    /// The latest divergence in each partition, and when this node learnt of it.
    divergences: BTreeMap<PartitionId, (Time, Divergence)>,
    /// The leader that last reported each disputed partition, and when.
    disputes: BTreeMap<PartitionId, (NodeId, Time)>,
    /// This node's last report of disputes.
    announced: (PartitionSet, Time),
}

fn leads(replicas: &Replicas, id: PartitionId) -> bool {
    replicas.get(id).is_some_and(|p| p.log.is_leader())
}

impl Alarms {
    /// Sends a message to all nodes that understand it, including this one, and returns them.
    pub(super) fn announce(ctx: &mut Context, message: &VerifyMessage) -> Vec<NodeRef> {
        let nodes: Vec<NodeRef> =
            ctx.members.in_ring().map(|m| m.node).filter(|n| can_compare(ctx, n.id)).collect();
        nodes.iter().for_each(|node| ctx.send(*node, message.clone().into()));
        nodes
    }

    pub(super) fn on_divergence(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        leader: NodeId,
        divergence: Divergence,
    ) {
        let id = divergence.partition;
        if !ctx.partitions.contains(id)
            || self.divergences.get(&id).is_some_and(|known| known.1 == divergence)
        {
            return;
        }
        for node in &divergence.minority {
            ctx.emit(Event::ReplicaDiverged(id, *node));
            if node.id != ctx.me.id {
                replicas.on_replica_stopped(ctx, id, node.id);
            } else if let Some(source) = repair_source(ctx, replicas, leader, &divergence) {
                ctx.totals.replicas_diverged += 1;
                replicas.discard_diverged(ctx, id, source);
            }
        }
        self.divergences.insert(id, (ctx.now, divergence));
    }

    /// Whether a snapshot may be requested from a node, which has perhaps diverged and does not know that yet.
    pub(crate) fn is_trusted(&self, ctx: &Context, id: PartitionId, source: NodeId) -> bool {
        self.divergences.get(&id).is_none_or(|(at, Divergence { majority, .. })| {
            majority.contains(&source)
                || ctx.now.since(*at) >= MAJORITY_ONLY_FOR
                || !majority.iter().any(|node| ctx.member(*node).is_live())
        })
    }

    /// The replicas that have diverged within this time.
    pub(super) fn diverged_within(&self, now: Time, age_max: Duration) -> Vec<(PartitionId, NodeRef)> {
        let recent = self.divergences.values().filter(|(at, _)| now.since(*at) <= age_max);
        recent.flat_map(|(_, d)| d.minority.iter().map(|node| (d.partition, *node))).collect()
    }

    pub(crate) fn recently_diverged(&self, now: Time) -> Vec<(PartitionId, NodeRef)> {
        self.diverged_within(now, REPORTED_FOR)
    }

    pub(crate) fn disputed(&self) -> Vec<PartitionId> {
        self.disputes.keys().copied().collect()
    }

    pub(super) fn is_disputed(&self, id: PartitionId) -> bool {
        self.disputes.contains_key(&id)
    }

    /// Records the result of a comparison that this node has led.
    pub(super) fn set_disputed(&mut self, ctx: &mut Context, id: PartitionId, is_disputed: bool) {
        if !is_disputed {
            self.disputes.remove(&id);
        } else if self.disputes.insert(id, (ctx.me.id, ctx.now)).is_none() {
            ctx.emit(Event::PartitionDisputed(id));
        }
    }

    /// Replaces the disputes that another leader has reported.
    pub(super) fn on_disputes(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        from: NodeId,
        partitions: &PartitionSet,
    ) {
        if from != ctx.me.id {
            self.disputes.retain(|id, (leader, _)| *leader != from || leads(replicas, *id));
            let reported =
                ctx.partitions.all().filter(|id| partitions.contains(*id) && !leads(replicas, *id));
            self.disputes.extend(reported.map(|id| (id, (from, ctx.now))));
        }
    }

    /// Reports the disputes of the partitions that this node leads, and forgets those that no leader reports.
    pub(super) fn maintain(&mut self, ctx: &mut Context, replicas: &Replicas) {
        let mut own = PartitionSet::default();
        self.disputes.retain(|id, report| {
            if leads(replicas, *id) {
                *report = (ctx.me.id, ctx.now);
                own.insert(*id);
            }
            ctx.now.since(report.1) < DISPUTE_TTL
        });
        if own != self.announced.0 || !own.is_empty() && ctx.now.since(self.announced.1) >= DISPUTE_INTERVAL {
            Alarms::announce(ctx, &VerifyMessage::Disputed(own.clone()));
            self.announced = (own, ctx.now);
        }
    }
}

/// A member from which this node's diverged replica can be repaired, unless the result is outdated. Once the replica has
/// hashed a later slice, it may be part of the majority on which another one relies.
fn repair_source(
    ctx: &Context,
    replicas: &Replicas,
    leader: NodeId,
    divergence: &Divergence,
) -> Option<NodeRef> {
    let p = replicas.get(divergence.partition).filter(|p| !p.is_stopped)?;
    p.hashing.digest(leader, divergence.round)?;
    let is_intact = |n: &&NodeRef| divergence.majority.contains(&n.id) && ctx.member(n.id).is_live();
    let intact = p.log.members().nodes.iter().filter(is_intact);
    let source = intact.clone().max_by_key(|n| n.id == leader)?;
    (intact.count() >= p.log.members().quorum()).then_some(*source)
}
