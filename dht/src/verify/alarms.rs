//! What every node knows about replicas that differ, anywhere in the cluster. It receives the leaders'
//! announcements, keeps them for the node's status, and discards this node's own replica if that is the
//! damaged one.
//!
//! A leader compares hashes of its partition's replicas (see `verify`), in numbered *rounds* of requests,
//! each for one slice of the data. If they differ, it sends all nodes a *report* of the items that do. If a
//! trustworthy majority agrees, the leader announces a verdict. Its `Divergence` names that `majority` and
//! the `minority` that has *diverged*, whose replicas are discarded and repaired from a snapshot. Without
//! such a majority, the partition is disputed.
//!
//! A verdict *blames* only the replicas at which the damage may have begun, and the status shows only those.
//! For example, if B was copied from a damaged A, both are repaired, but only A is blamed.

use super::comparison::can_compare;
use super::reports::Reports;
use crate::context::Context;
use crate::replication::Replicas;
use core::time::Duration;
use messages::Message;
use messages::api::Event;
use messages::partition_set::PartitionSet;
use messages::verify::{DifferenceReport, Divergence, KeptReport, Verdict, VerifyMessage};
use rand_core::Rng;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// How long the status shows a replica that has diverged. It is repaired much sooner, but its cause may
/// remain.
const REPORTED_FOR: Duration = Duration::from_mins(10);
/// For this long after a verdict, snapshots are taken only from its majority. Later, the partition may have
/// other members.
const MAJORITY_ONLY_FOR: Duration = Duration::from_mins(1);
/// How often a leader repeats its disputes.
const DISPUTE_INTERVAL: Duration = Duration::from_secs(10);
/// A dispute that no leader has repeated for this long is forgotten.
const DISPUTE_TTL: Duration = Duration::from_secs(45);

/// The latest announcement that a partition is disputed.
#[derive(Clone, Copy, Debug)]
struct Dispute {
    /// The leader that has made it.
    leader: NodeId,
    expires_at: Time,
}

impl Dispute {
    fn announced_by(leader: NodeId, now: Time) -> Dispute {
        Dispute { leader, expires_at: now + DISPUTE_TTL }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Alarms {
    /// The latest divergence in each partition, and when this node learnt of it.
    divergences: BTreeMap<PartitionId, (Time, Divergence)>,
    /// The replicas at which damage has begun, and when this node learnt of it.
    blamed: BTreeMap<(PartitionId, NodeRef), Time>,
    reports: Reports,
    disputes: BTreeMap<PartitionId, Dispute>,
    /// The disputes that this node last announced, and when it did.
    announced: PartitionSet,
    announced_at: Time,
}

fn leads(replicas: &Replicas, id: PartitionId) -> bool {
    replicas.get(id).is_some_and(|p| p.log.is_leader())
}

/// The live nodes, including this one.
fn live_nodes(ctx: &Context) -> Vec<NodeRef> {
    ctx.members.in_ring().map(|m| m.node).filter(|n| can_compare(ctx, n.id)).collect()
}

/// Identifies a repair. A repair changes values without changing their versions, so an incremental backup
/// needs this id to notice it. Every node derives the same id from the same verdict, and a verdict of another
/// round gets another id.
fn repair_id(leader: NodeId, divergence: &Divergence) -> u64 {
    let mix = |hash: u64, number: u64| (hash.rotate_left(23) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let comparison = [leader.0, u64::from(divergence.partition.0), divergence.round];
    let repaired = divergence.minority.iter().map(|n| n.id.0);
    comparison.into_iter().chain(repaired).fold(0, mix)
}

impl Alarms {
    /// Sends a message to all live nodes, including this one, and returns them.
    pub(super) fn announce(ctx: &mut Context, message: &VerifyMessage) -> Vec<NodeRef> {
        let message = Message::from(message.clone());
        let nodes = live_nodes(ctx);
        nodes.iter().for_each(|node| ctx.send(*node, message.clone()));
        nodes
    }

    /// Records a leader's verdict, unless it is a duplicate. If it names this node's replica, discards that
    /// for a repair.
    pub(super) fn on_verdict(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        leader: NodeId,
        verdict: Verdict,
    ) {
        let id = verdict.divergence.partition;
        let is_duplicate = self.divergences.get(&id).is_some_and(|(_, known)| *known == verdict.divergence);
        if !ctx.partitions.contains(id) || is_duplicate {
            return;
        }
        ctx.last_repair = Some(repair_id(leader, &verdict.divergence));
        self.blamed.retain(|_, at| ctx.now.since(*at) <= REPORTED_FOR);
        for node in &verdict.blamed {
            ctx.emit(Event::ReplicaDiverged(id, *node));
            self.blamed.insert((id, *node), ctx.now);
        }
        for node in &verdict.divergence.minority {
            if node.id != ctx.me.id {
                // That node is about to discard its replica. If it is the leader, an election has to begin.
                replicas.on_replica_stopped(ctx, id, node.id);
            } else if let Some(source) = repair_source(ctx, replicas, leader, &verdict) {
                // This node's own replica has diverged, and `source` can replace it.
                ctx.totals.replicas_diverged += 1;
                replicas.discard_diverged(ctx, id, source);
            }
        }
        self.divergences.insert(id, (ctx.now, verdict.divergence));
    }

    pub(super) fn on_report(&mut self, ctx: &Context, report: DifferenceReport) {
        if ctx.partitions.contains(report.partition) {
            self.reports.add(ctx.now, report);
        }
    }

    /// The reports that this node has kept, the oldest first.
    pub(crate) fn reports(&self, now: Time) -> Vec<KeptReport> {
        let kept = |(at, report): &(Time, DifferenceReport)| KeptReport {
            report: report.clone(),
            age: now.since(*at),
            // A report that has led to a repair does not describe the partition's present dispute.
            is_disputed: !report.has_discarded() && self.is_disputed(report.partition),
        };
        self.reports.iter().map(kept).collect()
    }

    /// The node that this node asks for a snapshot of a partition. That is normally `proposed`, the one that
    /// it was about to ask.
    ///
    /// If `proposed` is outside the majority of a recent verdict, it may have diverged without knowing that
    /// yet. Another live member of that majority then takes its place. Returns `None` if this node is the
    /// only live member of the majority.
    ///
    /// The request is redirected and not dropped, because it might never be repeated. A lagging follower asks
    /// for a snapshot only when its leader prompts it, and proposes that leader. A repaired replica often
    /// leads again at once, and is still outside the verdict's majority, so its followers' requests would all
    /// be dropped.
    pub(crate) fn snapshot_source(
        &self,
        ctx: &mut Context,
        id: PartitionId,
        proposed: NodeRef,
    ) -> Option<NodeRef> {
        let Some((at, Divergence { majority, .. })) = self.divergences.get(&id) else {
            return Some(proposed);
        };
        let live_majority = || majority.iter().filter(|node| ctx.member(**node).is_live());
        let is_verdict_old = ctx.now.since(*at) >= MAJORITY_ONLY_FOR;
        if majority.contains(&proposed.id) || is_verdict_old || live_majority().count() == 0 {
            return Some(proposed);
        }
        let others: Vec<NodeRef> = live_majority()
            .filter(|node| **node != ctx.me.id)
            .filter_map(|node| Some(ctx.member_info(*node)?.node))
            .collect();
        // The choice is random, because any one of them may lag too.
        let nth = usize::try_from(ctx.rng.next_u32()).unwrap_or(0) % others.len().max(1);
        others.get(nth).copied()
    }

    /// The replicas that a verdict has blamed within the last `age_max`.
    pub(super) fn diverged_within(&self, now: Time, age_max: Duration) -> Vec<(PartitionId, NodeRef)> {
        self.blamed.iter().filter(|(_, at)| now.since(**at) <= age_max).map(|(replica, _)| *replica).collect()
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
        if is_disputed {
            self.add_dispute(ctx, id, ctx.me.id);
        } else {
            self.disputes.remove(&id);
        }
    }

    fn add_dispute(&mut self, ctx: &mut Context, id: PartitionId, leader: NodeId) {
        if self.disputes.insert(id, Dispute::announced_by(leader, ctx.now)).is_none() {
            ctx.emit(Event::PartitionDisputed(id));
        }
    }

    /// Handles another leader's announcement of its disputes, which replaces its previous one.
    pub(super) fn on_disputes(
        &mut self,
        ctx: &Context,
        replicas: &Replicas,
        from: NodeId,
        partitions: &PartitionSet,
    ) {
        if from != ctx.me.id {
            // This drops the sender's earlier disputes, and adds its present ones. Both steps leave out the
            // partitions that this node leads, for which only its own comparisons count.
            self.disputes.retain(|id, dispute| dispute.leader != from || leads(replicas, *id));
            let announced =
                ctx.partitions.all().filter(|id| partitions.contains(*id) && !leads(replicas, *id));
            self.disputes.extend(announced.map(|id| (id, Dispute::announced_by(from, ctx.now))));
        }
    }

    /// Announces the disputes of the partitions that this node leads, and forgets those that no leader
    /// repeats.
    ///
    /// A former leader keeps announcing a dispute until its successor does, or until it expires here.
    /// Otherwise the other nodes would forget it in between. A leader that knows of no dispute moves replicas
    /// as usual, which could drop the only good one.
    pub(super) fn maintain(&mut self, ctx: &mut Context, replicas: &Replicas) {
        let mut own_disputes = PartitionSet::default();
        self.disputes.retain(|id, dispute| {
            if leads(replicas, *id) {
                *dispute = Dispute::announced_by(ctx.me.id, ctx.now);
            }
            let is_open = ctx.now < dispute.expires_at;
            if is_open && dispute.leader == ctx.me.id {
                own_disputes.insert(*id);
            }
            is_open
        });
        // A change is announced at once. Open disputes are also repeated, so that they do not expire at the
        // other nodes.
        let is_repetition_due =
            !own_disputes.is_empty() && ctx.now.since(self.announced_at) >= DISPUTE_INTERVAL;
        if own_disputes != self.announced || is_repetition_due {
            Alarms::announce(ctx, &VerifyMessage::Disputed(own_disputes.clone()));
            self.announced = own_disputes;
            self.announced_at = ctx.now;
        }
    }
}

/// The member from which this node's diverged replica is to be copied, preferably the leader. `None` means
/// that the replica is kept, because the verdict is outdated or too few of its majority are alive.
///
/// A verdict is outdated once this replica has hashed a slice for a later round. That later comparison may
/// count this replica in its majority, and repair another one from it.
fn repair_source(
    ctx: &Context,
    replicas: &Replicas,
    leader: NodeId,
    Verdict { divergence, is_chosen, .. }: &Verdict,
) -> Option<NodeRef> {
    let p = replicas.get(divergence.partition).filter(|p| !p.is_stopped)?;
    // A replica keeps only the hash (digest) of its latest round, so a later round has replaced a missing
    // one.
    let is_outdated = p.hashing.digest(leader, divergence.round).is_none();
    if is_outdated {
        return None;
    }
    let is_intact = |n: &&NodeRef| divergence.majority.contains(&n.id) && ctx.member(n.id).is_live();
    let intact = p.log.members().nodes.iter().filter(is_intact);
    // `true` is the greater key, so this picks the leader if that is intact.
    let source = intact.clone().max_by_key(|n| n.id == leader)?;
    // The majority must still be alive. If an operator has chosen the replicas to keep (`is_chosen`), one is
    // enough.
    (*is_chosen || intact.count() >= p.log.members().quorum()).then_some(*source)
}
