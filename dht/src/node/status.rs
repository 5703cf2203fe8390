//! Builds a node's reports for operators: its status, its statistics and its view of the members. The first
//! half of the file estimates how many node failures the ring tolerates, from what this node knows and
//! without asking any other.
//!
//! A partition's members are its *configuration*. A node knows them from its own replica, or from the claim
//! that the leader gossips. Failing both, it *presumes* that they are the target placement (see
//! `configurations`). A partition is *unclaimed* if it has had no leader for longer than a failover takes.
//!
//! An absent member keeps its replicas for a *grace period*, after which its partitions choose other members.
//! It is *missed* as long as some partition may still wait for it, and *replaced* from then on.

use crate::admin::{listing, removal};
use crate::context::Context;
use crate::node::configurations::{Configuration, has_all_claims, local_members};
use crate::node::{DhtNode, health};
use crate::partition::Partition;
use core::time::Duration;
use messages::api::{
    AvailabilityStatus, DurabilityStatus, MemberView, NodeStats, NodeStatus, ReplicaCounts, RequestId,
};
use messages::collections::LocalCollections;
use messages::counters::TxCounts;
use ring::members::{Member, MemberCondition, MemberInfo, Vote};
use ring::{NodeId, PartitionId};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use store::recovery::recovery_epoch;

/// The fault tolerance of a set of partitions, as one node sees it.
#[derive(Clone, Copy, Debug, Default)]
struct FaultTolerance {
    /// Nodes that may fail at once without any partition losing its quorum.
    tolerated: usize,
    /// The number of partitions with fewer voting members than they should have.
    under_replicated: usize,
    /// The number of partitions that cannot decide.
    without_quorum: usize,
    /// The part of `without_quorum` that has enough members, but no leader.
    unclaimed: usize,
}

impl FaultTolerance {
    /// The fault tolerance of one partition with these members.
    fn of(ctx: &Context, members: &[NodeId]) -> FaultTolerance {
        // The configured number of replicas, unless the ring has fewer nodes that can hold one.
        let wanted = ctx.copies().min(ctx.hash_ring().len());
        // A running member is judged by its disk, for three different purposes:
        //
        //   its disk                  healthy (adds to `tolerated`)   voting (counts for the quorum)   votes now
        //   works, or it has none     yes                             yes                              yes
        //   is full                   no                              yes                              yes
        //   is late with a sync       no                              yes                              no
        //
        // A member that is down, or whose disk has failed, is none of these. One durable member that does not
        // vote now is enough to make the partition under-replicated.
        let is_durable_without_vote = |id: &NodeId| id.is_durable() && !ctx.member(*id).votes(Vote::Now);
        let count = |accepts: fn(MemberCondition) -> bool| {
            members.iter().filter(|id| accepts(ctx.member(**id))).count()
        };
        let healthy = count(|m| m.takes_replicas());
        let voting = count(|m| m.votes(Vote::Eventually));
        let dead = count(|m| m.is_proved_dead);
        let quorum = members.len() / 2 + 1;
        // A member that is *proved dead* can never vote again, so the others need not wait for it. For
        // example, if one of two members is proved dead, the survivor is no majority, but can still
        // reconfigure the partition.
        let can_drop_dead = dead > 0 && dead < quorum && voting + dead == members.len();
        let is_available = voting >= quorum || can_drop_dead;
        // `voting < wanted` alone would miss some cases, because silent memory-only members leave the hash
        // ring. If two of three nodes are silent, `wanted` and `voting` are both 1, although the partition
        // has lost its quorum.
        let is_under_replicated =
            voting < wanted || !is_available || members.iter().any(is_durable_without_vote);
        FaultTolerance {
            under_replicated: usize::from(is_under_replicated),
            without_quorum: usize::from(!is_available),
            tolerated: healthy.saturating_sub(quorum),
            unclaimed: 0,
        }
    }

    /// The fault tolerance of all these partitions, judged by their members and leaders.
    fn of_all(ctx: &Context, configurations: &[Configuration], has_all_claims: bool) -> FaultTolerance {
        // Many partitions have the same members, so each set of members is judged once.
        let mut by_members = BTreeMap::new();
        let of_partitions = configurations.iter().map(|c| {
            let tolerance =
                *by_members.entry(&c.members).or_insert_with(|| FaultTolerance::of(ctx, &c.members));
            if c.is_unclaimed && tolerance.without_quorum == 0 {
                // Enough members are up, but a partition without a leader is unavailable all the same.
                FaultTolerance { tolerated: 0, under_replicated: 1, without_quorum: 1, unclaimed: 1 }
            } else if c.is_presumed && (has_all_claims || c.members.contains(&ctx.me.id)) {
                // The members are a guess, and there is evidence against it. Either this node has every
                // member's claims and none is for this partition, or the guess includes this node, which has
                // no replica of it.
                FaultTolerance { tolerated: 0, under_replicated: 1, ..tolerance }
            } else {
                tolerance
            }
        });
        of_partitions.reduce(FaultTolerance::and).unwrap_or_default()
    }

    /// Makes the result of `of_all` more cautious while claims are missing. Two other sources then give the
    /// number of partitions that are `short` of replicas: the health report that each leader gossips, and
    /// `estimate_absences`.
    fn correct_for_missing_claims(&mut self, ctx: &Context, configurations: &[Configuration]) {
        let mut short = 0;
        // A leader reports how many of its partitions are short, and how many more members each of those can
        // lose at least (`short_tolerates`).
        for (_, report) in health::reports(ctx).filter(|(_, h)| h.partitions_short > 0) {
            short += usize::try_from(report.partitions_short).unwrap_or(usize::MAX);
            self.tolerated = self.tolerated.min(report.short_tolerates.into());
        }
        if configurations.iter().any(|c| c.is_presumed)
            && let Some(estimate) = estimate_absences(ctx, configurations)
        {
            short = short.max(estimate.partitions);
            self.tolerated = self.tolerated.min(estimate.tolerated);
        }
        self.under_replicated = self.under_replicated.max(short);
    }

    /// The fault tolerance of both sets together.
    fn and(self, other: FaultTolerance) -> FaultTolerance {
        FaultTolerance {
            tolerated: self.tolerated.min(other.tolerated),
            under_replicated: self.under_replicated + other.under_replicated,
            without_quorum: self.without_quorum + other.without_quorum,
            unclaimed: self.unclaimed + other.unclaimed,
        }
    }
}

/// An estimate of the partitions that still wait for an absent member.
#[derive(Clone, Copy, Debug)]
struct AbsenceEstimate {
    partitions: usize,
    /// The further failures that they tolerate.
    tolerated: usize,
}

/// Estimates how many partitions still wait for an absent member, for when claims are missing. `None` if none
/// seems to.
///
/// Presumed members can hide such partitions. Each node times the grace period itself, so this node's target
/// placement may already name a substitute while the leader still keeps the absent member. The substitute
/// then gossips a lower count of replicas than `configurations` gives it, and this function adds up those
/// differences.
///
/// For example, if 60 replicas are missing and two members are absent, at least 30 partitions wait, since
/// each lacks at most two.
fn estimate_absences(ctx: &Context, configurations: &[Configuration]) -> Option<AbsenceEstimate> {
    // `unmatched` starts as each member's gossiped count of replicas, and falls by one for each partition
    // that lists the member. The counts are separate, so that a surplus replica at one member does not make
    // up for one that another lacks.
    let mut unmatched: BTreeMap<NodeId, u32> =
        ctx.members.in_ring().map(|m| (m.node.id, m.replicas)).collect();
    let mut missing_replicas: usize = 0;
    for member in configurations.iter().flat_map(|c| c.members.iter()) {
        match unmatched.get_mut(member) {
            Some(0) | None => missing_replicas += 1,
            Some(replicas) => *replicas -= 1,
        }
    }
    let fewest_members = configurations.iter().map(|c| c.members.len()).min()?;
    // An absent member matters only if it accounts for at least one missing replica.
    let absent = ctx.members.absent().count().min(missing_replicas);
    if absent == 0 {
        return None;
    }
    let quorum = fewest_members / 2 + 1;
    Some(AbsenceEstimate {
        partitions: missing_replicas.div_ceil(absent).min(configurations.len()),
        tolerated: fewest_members.saturating_sub(absent + quorum),
    })
}

/// The number of dead members, durable or not, whose place no other node has taken. `alive` has the addresses
/// of the members that are in the ring.
fn count_lost(ctx: &Context, alive: &[SocketAddr]) -> usize {
    // A memory-only member has been succeeded by a newer process at the same address.
    let has_successor = |m: &&MemberInfo| !m.node.id.is_durable() && alive.contains(&m.node.addr);
    // An absent member has been replaced in all its partitions.
    let is_replaced = |m: &&MemberInfo| ctx.members.get(m.node.id).is_some_and(Member::is_replaced);
    ctx.members.dead_infos().filter(|m| !has_successor(m) && !is_replaced(m)).count()
}

impl DhtNode {
    /// How many more members a local replica's partition can lose, if it is under-replicated.
    pub(super) fn spare_members_if_short(&self, id: PartitionId) -> Option<usize> {
        let tolerance = FaultTolerance::of(&self.ctx, &local_members(self.replicas.get(id)?));
        (tolerance.under_replicated > 0).then_some(tolerance.tolerated)
    }

    /// The fault tolerance of the whole ring.
    fn ring_fault_tolerance(&self, configurations: &[Configuration]) -> FaultTolerance {
        let ctx = &self.ctx;
        // After a restart, this node lacks some members' claims until gossip has brought them.
        let has_all_claims = has_all_claims(ctx);
        let mut tolerance = FaultTolerance::of_all(ctx, configurations, has_all_claims);
        if !has_all_claims {
            tolerance.correct_for_missing_claims(ctx, configurations);
        }
        // A replica stops after a violated invariant, and then does not vote. Its node has counted as healthy
        // above, so its partition tolerates one failure less.
        let stopped: usize = health::reports(ctx).map(|(_, h)| h.stopped.len()).sum();
        if stopped > 0 {
            tolerance.tolerated = tolerance.tolerated.saturating_sub(1);
        }
        tolerance.under_replicated = tolerance.under_replicated.max(stopped);
        tolerance
    }

    pub(super) fn has_all_quorums(&self, configurations: &[Configuration]) -> bool {
        self.ring_fault_tolerance(configurations).without_quorum == 0
    }

    /// Starts to answer a request for the list of all collections in the ring.
    pub(super) fn list_collections(&mut self, id: RequestId) {
        let has_quorums = self.has_all_quorums(&self.configurations());
        let local = self.local_collections();
        self.listings.begin(&mut self.ctx, local, id, has_quorums);
    }

    /// This node's contribution to that list.
    pub(super) fn local_collections(&self) -> LocalCollections {
        listing::local_listing(&self.ctx, &self.replicas, &self.rates)
    }

    /// The state of this node and of its ring, as `kvnode status` shows it.
    pub(crate) fn status(&self) -> NodeStatus {
        let ctx = &self.ctx;
        let alive: Vec<SocketAddr> = ctx.members.in_ring().map(|m| m.node.addr).collect();
        let lost = count_lost(ctx, &alive);
        let suspected = ctx.members.iter().filter(|m| m.is_suspected).count();
        // A partition's recovery epoch rises with each forced recovery after the loss of a quorum.
        let recovery_epochs = self.replicas.iter().map(|p| recovery_epoch(p.log.members().index));
        let configurations = self.configurations();
        // The replicas that this node should have, and has yet to receive.
        let missing = self.missing_replicas();
        let tolerance = self.ring_fault_tolerance(&configurations);
        NodeStatus {
            node: ctx.me,
            phase: ctx.phase,
            ring: ctx.ring,
            replication_factor: ctx.layout().copies.get(),
            space: *ctx.partitions.space(),
            placement_rule: ctx.layout().rule,
            holders: ctx.hash_ring().len(),
            members_alive: alive.len(),
            members_lost: lost + suspected,
            members_suspected: suspected,
            degraded: ctx.degraded().to_vec(),
            tolerated_failures: tolerance.tolerated,
            is_fully_replicated: tolerance.under_replicated == 0,
            partitions: usize::try_from(ctx.partitions.count()).unwrap_or(usize::MAX),
            partitions_without_quorum: tolerance.without_quorum,
            partitions_awaited: missing.awaited,
            keys: ring::to_u64(self.replicas.keys()),
            leases: ring::to_u64(self.replicas.leases()),
            bytes: ring::to_u64(self.replicas.memory_bytes()),
            bytes_max: u64::try_from(ctx.config.memory_bytes_max).unwrap_or(u64::MAX),
            writes_refused: ctx.memory.recent_refusals(ctx.now),
            replicas: self.replicas.iter().count(),
            operations_open: self.gateway.count(),
            foreign_ring: self.joining.other_ring(ctx),
            recovery_epoch: recovery_epochs.max().unwrap_or(0),
            durability: self.durability_status(&configurations),
            zones: self.zone_status(&configurations, tolerance.tolerated),
            availability: AvailabilityStatus {
                partitions_under_replicated: tolerance.under_replicated,
                partitions_unclaimed: tolerance.unclaimed,
                awaited_without_room: missing.awaited_without_room,
                awaits_restore: ctx.awaits_restore(),
                is_restore_begun: ctx.awaits_restore() && ctx.members.has_data(),
                closure: ctx.closure(),
                is_closing: ctx.closure().is_some()
                    && (!self.tx.is_idle() || self.gateway.has_pending_writes()),
                ..self.lasting_faults()
            },
            links: self.ctx.link_statuses(),
            transfers: self.snapshot_sender.statuses(self.ctx.now, &self.replicas),
        }
    }

    fn durability_status(&self, configurations: &[Configuration]) -> DurabilityStatus {
        let ctx = &self.ctx;
        // A partition is volatile if most of its members are memory-only.
        let is_volatile = |c: &&Configuration| {
            !ctx.placement.has_durable()
                || c.members.iter().filter(|id| !id.is_durable()).count() > c.members.len() / 2
        };
        DurabilityStatus {
            feature_level: ctx.peers.feature_level,
            members_durable: ctx.members.in_ring().filter(|m| m.node.id.is_durable()).count(),
            absent: ctx.members.iter().filter(|m| m.is_missed()).map(|m| m.info.node).collect(),
            pending_removals: removal::pending(ctx).collect(),
            partitions_volatile: configurations.iter().filter(is_volatile).count(),
            partitions_recovering: self.replicas.recovering_count(),
            partitions_damaged: self.replicas.damaged.len(),
            is_disk_full: ctx.disk.is_full(),
            is_disk_stalled: ctx.peers.has_slow_disk,
        }
    }

    /// This node's counters and gauges.
    pub(crate) fn stats(&self) -> NodeStats {
        let ctx = &self.ctx;
        let is_member = |p: &&Partition| p.log.is_member(&ctx.process);
        let led = || self.replicas.iter().filter(|p| p.log.is_leader());
        let members = self.replicas.iter().filter(is_member).count();
        NodeStats {
            replicas: ReplicaCounts {
                members,
                receiving_snapshot: self.snapshots.incoming_count(),
                former: self.replicas.iter().count() - members,
            },
            partitions: usize::try_from(ctx.partitions.count()).unwrap_or(usize::MAX),
            partitions_under_replicated: led().filter_map(|p| self.spare_members_if_short(p.id)).count(),
            partitions_led: led().count(),
            partitions_joined: self.replicas.iter().filter(|p| p.log.shared_log().is_some()).count(),
            rounds: ctx.rounds,
            totals: ctx.totals,
            transactions: TxCounts {
                coordinated: self.tx.count(),
                exclusive_locks: led().map(|p| p.records.locks().count()).sum(),
                shared_locks: led().map(|p| p.records.shared_locks().count()).sum(),
                decisions: led().map(|p| p.records.decisions_len()).sum(),
                commit_ids: led().map(|p| p.records.commit_ids_len()).sum(),
            },
            operations_open: self.gateway.count(),
            operations_waiting: self.replicas.iter().map(Partition::waiting).sum(),
            log_entries: self
                .replicas
                .iter()
                .chain(self.replicas.shared_logs())
                .map(|p| usize::try_from(p.log.retained_entries()).unwrap_or(0))
                .sum(),
            effects_waiting: ctx.effects.len(),
            snapshots_outgoing: self.snapshot_sender.count(),
            snapshots_incoming: self.snapshots.incoming_count(),
            partitions_misplaced: self.rebalancer.pending().count(),
            chord: self.routing.tables(ctx),
            histories: self.replicas.rule_usages(ctx),
        }
    }

    /// What this node knows of each member, itself included.
    pub(crate) fn member_views(&self) -> Vec<MemberView> {
        // This node's own figures are more current than its last gossip.
        let mut info = self.ctx.members.me().clone();
        info.keys = ring::to_u64(self.replicas.keys());
        info.bytes = ring::to_u64(self.replicas.memory_bytes());
        let version = Some(self.ctx.config.version.clone());
        let me = MemberView {
            info,
            condition: self.ctx.member(self.ctx.me.id),
            is_suspected: false,
            heard_ago: Duration::ZERO,
            round_trip: None,
            version,
            is_absent: false,
        };
        let others = self.ctx.members.iter().map(|m| MemberView {
            info: m.info.clone(),
            condition: self.ctx.member(m.info.node.id),
            is_suspected: m.is_suspected,
            heard_ago: self.ctx.now.since(m.last_contact),
            round_trip: m.round_trip,
            version: self.ctx.peers.report(m.info.node.id).map(|r| r.version.clone()),
            is_absent: m.is_missed(),
        });
        let mut all: Vec<MemberView> = std::iter::once(me).chain(others).collect();
        all.sort_by_key(|m| m.info.node);
        all
    }

    /// This node's replicas, for the simulator's checkers.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.replicas.iter()
    }

    /// The shared logs of this node.
    #[cfg(feature = "test-hooks")]
    pub fn shared_logs(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.replicas.shared_logs()
    }

    /// A summary of this node's state, for debugging a failed simulator run.
    #[cfg(feature = "test-hooks")]
    pub fn describe(&self) -> String {
        use core::fmt::Write;
        let ctx = &self.ctx;
        let mut out = format!("{} {:?} has data {}\n", ctx.me, ctx.phase, ctx.members.has_data());
        let _ = writeln!(out, "    {}", self.replicas.describe());
        for p in self.replicas.shared_logs().chain(self.replicas.iter().take(DESCRIBED_MAX)) {
            let members: Vec<String> = p.log.members().nodes.iter().map(|n| n.addr.to_string()).collect();
            let leader = p.log.leader().map_or_else(|| "none".to_owned(), |l| l.addr.to_string());
            let (chosen, last, promised) = (p.log.chosen(), p.log.last(), p.log.promised());
            let _ = writeln!(
                out,
                "    {} since {} {} leader {leader} chosen {chosen} last {last} promised {promised} keys {} waiting {}",
                p.id,
                p.log.members().index,
                members.join(" "),
                p.records.len(),
                p.describe_waiting(),
            );
        }
        let _ = writeln!(out, "    transactions: {}; {:?}", self.tx.describe(), self.tx_recovery);
        let _ = writeln!(out, "    chord: {}", self.routing.describe());
        let state = |m: &Member| {
            format!("{}:{:?}{}", m.info.node.addr, m.info.state, if m.is_suspected { "?" } else { "" })
        };
        let members: Vec<String> = ctx.members.iter().map(state).collect();
        let _ = writeln!(out, "    members: {}", members.join(" "));
        let _ = writeln!(out, "    timers at {:?}: {:?}", ctx.now, self.timers().collect::<Vec<_>>());
        out
    }
}

/// The most partitions that `describe` lists.
#[cfg(feature = "test-hooks")]
const DESCRIBED_MAX: usize = 64;
