//! Builds a node's reports: status, statistics, its view of the ring, key locations and local scans.

use crate::admin::{listing, removal};
use crate::context::Context;
use crate::node::{DhtNode, health};
use crate::partition::{Partition, recovery_epoch};
use core::time::Duration;
use messages::api::{
    DurabilityStatus, KeyLocation, MemberView, NodeStats, NodeStatus, PartitionView, ReplicaCounts,
    RequestId, ScannedKey,
};
use messages::collections::LocalCollections;
use ring::members::MemberInfo;
use ring::{NodeId, NodeRef, Offset, PartitionId, Position};
use std::borrow::Cow;
use std::net::SocketAddr;
use store::{Key, Record};

/// A record that a scan has found, with its position and key.
type HeldRecord<'a> = ((Position, &'a Key), &'a Partition, &'a Record);

/// Drops all but the first [`SCAN_MAX`] records, which it leaves in any order. Returns whether there were more.
fn keep_first_page(held: &mut Vec<HeldRecord<'_>>) -> bool {
    let has_more = held.len() > SCAN_MAX;
    if has_more {
        held.select_nth_unstable_by_key(SCAN_MAX, |(sort_key, ..)| *sort_key);
        held.truncate(SCAN_MAX);
    }
    has_more
}

/// The fault tolerance of a set of partitions, as one node sees it.
#[derive(Clone, Copy, Debug)]
struct FaultTolerance {
    /// Nodes that may fail at once without any partition losing its quorum.
    tolerated: usize,
    under_replicated: usize,
    without_quorum: usize,
}

fn fault_tolerance(ctx: &Context, partitions: impl Iterator<Item: AsRef<[NodeRef]>>) -> FaultTolerance {
    let mut s = FaultTolerance { tolerated: usize::MAX, under_replicated: 0, without_quorum: 0 };
    let full = usize::from(ctx.partitions.space().replicas()).min(ctx.hash_ring().len());
    let is_missed = |n: &NodeRef| n.id.is_durable() && !ctx.can_vote(n.id) && !ctx.process.is_dead(n.id);
    for members in partitions {
        let members = members.as_ref();
        let count = |is: &dyn Fn(NodeId) -> bool| members.iter().filter(|n| is(n.id)).count();
        let (healthy, voting) = (count(&|id| ctx.is_healthy(id)), count(&|id| ctx.can_vote(id)));
        let (quorum, dead) = (members.len() / 2 + 1, count(&|id| ctx.process.is_dead(id)));
        // Members that are proved dead need not vote, so the survivors can still reconfigure the partition.
        let is_available = voting >= quorum || dead > 0 && dead < quorum && voting + dead == members.len();
        // Silent memory-only members leave the hash ring, and so lower `full`, even if their partitions cannot replace them.
        // A member whose disk is full still holds a current replica, but does not count towards the tolerance.
        s.under_replicated += usize::from(voting < full || !is_available || members.iter().any(is_missed));
        s.without_quorum += usize::from(!is_available);
        s.tolerated = s.tolerated.min(healthy.saturating_sub(quorum));
    }
    if s.tolerated == usize::MAX {
        s.tolerated = 0;
    }
    s
}

impl DhtNode {
    /// The members of each partition: the actual ones if this node has a replica, or else the target
    /// placement. If all nodes are healthy, a single remote partition represents all remote ones.
    fn all_members(&self) -> impl Iterator<Item = Cow<'_, [NodeRef]>> {
        let is_reachable = |n: NodeRef| self.ctx.is_healthy(n.id) && !self.ctx.process.is_dead(n.id);
        let has_others = self.ctx.hash_ring().iter().any(|(_, n)| n.id != self.ctx.me.id);
        let all_reachable = has_others && self.ctx.hash_ring().iter().all(|(_, n)| is_reachable(n));
        let here = self.replicas.iter().map(|p| Cow::from(&p.log.members().nodes));
        let elsewhere = self.ctx.partitions.all().filter(|id| self.replicas.get(*id).is_none());
        let elsewhere = elsewhere.take(if all_reachable { 1 } else { usize::MAX });
        here.chain(elsewhere.map(|id| Cow::from(self.ctx.remote_members(id))))
    }

    /// The partitions whose target placement includes this node, but of which it is not a member: the number that it
    /// waits for, and the number that it has no room for. An impaired node takes none.
    pub(super) fn missing_partitions(&self) -> (usize, usize) {
        let ctx = &self.ctx;
        let is_local = |id| self.replicas.get(id).is_some_and(|p| p.log.is_member(&ctx.process));
        if ctx.partitions.all().all(is_local) || !ctx.is_healthy(ctx.me.id) {
            return (0, 0);
        }
        let mut missing: Vec<PartitionId> =
            if ctx.uses_member_table() && ctx.overrides.iter().next().is_none() {
                ctx.placement.partitions_on(ctx.me.id).into_iter().collect()
            } else {
                ctx.partitions
                    .all()
                    .filter(|id| ctx.target_members(*id).iter().any(|n| n.id == ctx.me.id))
                    .collect()
            };
        missing.retain(|id| !is_local(*id));
        let refused = missing.iter().filter(|id| self.snapshots.is_refused(ctx, **id)).count();
        (missing.len() - refused, refused)
    }

    /// How many more members a local replica's partition can lose, if it is under-replicated.
    pub(super) fn spare_members_if_short(&self, id: PartitionId) -> Option<usize> {
        let s = fault_tolerance(&self.ctx, core::iter::once(&self.replicas.get(id)?.log.members().nodes));
        (s.under_replicated > 0).then_some(s.tolerated)
    }

    /// The fault tolerance of the whole ring.
    fn ring_fault_tolerance(&self) -> FaultTolerance {
        let ctx = &self.ctx;
        let mut s = fault_tolerance(ctx, self.all_members());
        // The target placement says nothing about a remote partition that has not reached it. Its leader does.
        let mut short = 0;
        for (_, report) in health::reports(ctx).filter(|(_, h)| h.partitions_short > 0) {
            short += usize::try_from(report.partitions_short).unwrap_or(usize::MAX);
            s.tolerated = s.tolerated.min(report.short_tolerates.into());
        }
        let stopped: usize = health::reports(ctx).map(|(_, h)| h.stopped.len()).sum();
        s.tolerated = s.tolerated.saturating_sub(stopped.min(1));
        s.under_replicated = s.under_replicated.max(short).max(stopped);
        s
    }

    pub(super) fn list_collections(&mut self, id: RequestId) {
        let has_quorums = fault_tolerance(&self.ctx, self.all_members()).without_quorum == 0;
        let local = self.local_collections();
        self.listings.begin(&mut self.ctx, local, id, has_quorums);
    }

    pub(super) fn local_collections(&self) -> LocalCollections {
        listing::local_listing(&self.ctx, &self.replicas, &self.rates)
    }

    pub(crate) fn status(&self) -> NodeStatus {
        let ctx = &self.ctx;
        let alive: Vec<SocketAddr> = ctx.members.live_infos().map(|m| m.node.addr).collect();
        // Do not count a dead member that a newer process at the same address has replaced.
        let is_lost = |m: &&MemberInfo| m.node.id.is_durable() || !alive.contains(&m.node.addr);
        let lost = ctx.members.dead_infos().filter(is_lost).count();
        let suspected = ctx.members.iter().filter(|m| m.is_suspected).count();
        let s = self.ring_fault_tolerance();
        NodeStatus {
            node: ctx.me,
            phase: ctx.phase,
            ring: ctx.ring,
            replication_factor: ctx.partitions.space().replicas(),
            members_alive: alive.len(),
            members_lost: lost + suspected,
            members_suspected: suspected,
            degraded: ctx.degraded.clone(),
            tolerated_failures: s.tolerated,
            is_fully_replicated: s.under_replicated == 0,
            partitions: usize::try_from(ctx.partitions.count()).unwrap_or(usize::MAX),
            partitions_without_quorum: s.without_quorum,
            partitions_awaited: self.missing_partitions().0,
            keys: ring::to_u64(self.replicas.keys()),
            leases: ring::to_u64(self.replicas.leases()),
            bytes: ring::to_u64(self.replicas.bytes()),
            bytes_max: u64::try_from(ctx.config.memory_bytes_max).unwrap_or(u64::MAX),
            writes_refused: ctx.refused_writes.recent(ctx.now),
            replicas: self.replicas.iter().count(),
            operations_open: self.gateway.count(),
            foreign_ring: self.joining.other_ring(ctx),
            recovery_epoch: self
                .replicas
                .iter()
                .map(|p| recovery_epoch(p.log.members().index))
                .max()
                .unwrap_or(0),
            durability: self.durability_status(),
            zones: self.zone_status(),
            availability: self.availability(s.under_replicated),
            links: Vec::new(),
            transfers: Vec::new(),
        }
    }

    fn durability_status(&self) -> DurabilityStatus {
        let ctx = &self.ctx;
        let is_volatile =
            |nodes: &[NodeRef]| nodes.iter().filter(|n| !n.id.is_durable()).count() > nodes.len() / 2;
        let is_volatile = |id: &PartitionId| match self.replicas.get(*id) {
            _ if !ctx.has_durable => true,
            Some(p) => is_volatile(&p.log.members().nodes),
            None => is_volatile(&ctx.table_placement(*id)),
        };
        DurabilityStatus {
            feature_level: ctx.peers.feature_level,
            members_durable: ctx.members.live_infos().filter(|m| m.node.id.is_durable()).count(),
            absent: ctx.members.absent().map(|m| m.info.node).collect(),
            pending_removals: removal::pending(ctx).collect(),
            partitions_volatile: ctx.partitions.all().filter(is_volatile).count(),
            partitions_recovering: self.replicas.recovering_count(),
            partitions_damaged: self.replicas.damaged.len(),
            is_disk_full: ctx.is_disk_full,
            is_disk_stalled: ctx.peers.has_slow_disk,
        }
    }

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
            partitions_under_replicated: fault_tolerance(ctx, led().map(|p| &p.log.members().nodes))
                .under_replicated,
            partitions_led: led().count(),
            rounds: ctx.rounds,
            totals: ctx.totals,
            operations_open: self.gateway.count(),
            operations_waiting: self.replicas.iter().map(Partition::waiting).sum(),
            log_entries: self
                .replicas
                .iter()
                .map(|p| usize::try_from(p.log.retained_entries()).unwrap_or(0))
                .sum(),
            effects_waiting: ctx.effects.len(),
            snapshots_outgoing: self.snapshots.outgoing_count(),
            snapshots_incoming: self.snapshots.incoming_count(),
            partitions_misplaced: self.rebalancer.pending_count(),
        }
    }

    pub(crate) fn member_views(&self) -> Vec<MemberView> {
        // This node's own figures are more current than its last gossip.
        let mut info = self.ctx.members.me().clone();
        info.keys = ring::to_u64(self.replicas.keys());
        info.bytes = ring::to_u64(self.replicas.bytes());
        let version = Some(self.ctx.config.version.clone());
        let me = MemberView {
            info,
            is_suspected: false,
            heard_ago: Duration::ZERO,
            round_trip: None,
            version,
            is_old: false,
        };
        let others = self.ctx.members.iter().map(|m| MemberView {
            info: m.info.clone(),
            is_suspected: m.is_suspected,
            heard_ago: self.ctx.now.since(m.last_contact),
            round_trip: m.round_trip,
            version: self.ctx.peers.report(m.info.node.id).map(|r| r.version.clone()),
            is_old: self.ctx.peers.is_legacy(m.info.node.id),
        });
        let mut all: Vec<MemberView> = std::iter::once(me).chain(others).collect();
        all.sort_by_key(|m| m.info.node);
        all
    }

    /// A partition's members, arranged by the slots of the target placement and repeated if there are too
    /// few.
    fn members_by_slot(&self, id: PartitionId) -> Vec<NodeRef> {
        let targets = self.ctx.table_placement(id);
        let members = match self.replicas.get(id) {
            Some(p) => p.log.members().nodes.iter().map(|n| self.ctx.resolve(*n)).collect(),
            None => targets.clone(),
        };
        let is_member = |n: &NodeRef| members.contains(n);
        let mut others = members.iter().filter(|n| !targets.contains(n));
        let mut slots: Vec<NodeRef> = targets
            .iter()
            .filter_map(|n| Some(*n).filter(is_member).or_else(|| others.next().copied()))
            .collect();
        slots.extend(others);
        let count = usize::from(self.ctx.partitions.space().replicas());
        slots.iter().cycle().take(if slots.is_empty() { 0 } else { count }).copied().collect()
    }

    pub(crate) fn partition_views(&self) -> Vec<PartitionView> {
        let view = |id| PartitionView {
            partition: id,
            extent: self.ctx.partitions.extent(id),
            members: self.members_by_slot(id).into_iter().map(|n| (n, self.ctx.is_live(n.id))).collect(),
            leader: self.replicas.get(id).and_then(|p| p.log.leader()).map(|n| self.ctx.resolve(n)),
        };
        self.ctx.partitions.all().map(view).collect()
    }

    pub(crate) fn locate(&self, key: &Key) -> KeyLocation {
        let (partition, _, offset) = self.ctx.partitions.locate(key.as_bytes());
        let space = self.ctx.partitions.space();
        let members = self.members_by_slot(partition);
        let member_in = |slot| members.get(usize::from(slot)).copied();
        let replicas = space.slots().map(|slot| (space.position(slot, offset), member_in(slot))).collect();
        KeyLocation { partition, preferred_slot: self.ctx.partitions.preferred_slot(partition), replicas }
    }

    /// One page of the local keys between two positions, ordered by position and key, starting after `after`.
    pub(crate) fn scan(
        &self,
        from: Position,
        to: Position,
        after: Option<&(Position, Key)>,
    ) -> (Vec<ScannedKey>, bool) {
        let space = self.ctx.partitions.space();
        let mut held: Vec<HeldRecord<'_>> = Vec::new();
        let mut has_more = false;
        for slot in space.slots() {
            for p in self.replicas.iter() {
                let extent = self.ctx.partitions.extent(p.id);
                let (lo, hi) = (space.position(slot, extent.lo), space.position(slot, extent.hi));
                let is_local = || self.members_by_slot(p.id).get(usize::from(slot)) == Some(&self.ctx.me);
                if hi < from || lo > to || after.is_some_and(|(a, _)| hi < *a) || !is_local() {
                    continue;
                } else if held.len() >= SCAN_MAX {
                    // Partitions are visited in the order of their positions.
                    has_more = true;
                    break;
                }
                for (key, record) in p.records.iter() {
                    let offset: Offset = self.ctx.partitions.locate(key.as_bytes()).2;
                    let sort_key = (space.position(slot, offset), key);
                    if sort_key.0 < from || sort_key.0 > to || after.is_some_and(|a| sort_key <= (a.0, &a.1))
                    {
                        continue;
                    }
                    held.push((sort_key, p, record));
                    if held.len() >= 4 * SCAN_MAX {
                        has_more |= keep_first_page(&mut held);
                    }
                }
            }
        }
        has_more |= keep_first_page(&mut held);
        held.sort_unstable_by_key(|(sort_key, ..)| *sort_key);
        let view = |((position, key), p, r): HeldRecord<'_>| {
            let ttl = p.ttl(&self.ctx, key);
            Some(ScannedKey { position, key: key.clone(), value: r.value.clone()?, version: r.version, ttl })
        };
        (held.into_iter().filter_map(view).collect(), has_more)
    }

    /// This node's replicas, for the simulator's checkers.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.replicas.iter()
    }

    /// A summary of this node's state, for debugging a failed simulator run.
    pub fn describe(&self) -> String {
        use core::fmt::Write;
        let ctx = &self.ctx;
        let mut out = format!("{} {:?} has data {}\n", ctx.me, ctx.phase, ctx.members.has_data());
        let _ = writeln!(out, "    {}", self.replicas.describe());
        for p in self.replicas.iter().take(DESCRIBED_MAX) {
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
        let state = |m: &ring::members::Member| {
            format!("{}:{:?}{}", m.info.node.addr, m.info.state, if m.is_suspected { "?" } else { "" })
        };
        let members: Vec<String> = ctx.members.iter().map(state).collect();
        let _ = writeln!(out, "    members: {}", members.join(" "));
        let _ = writeln!(out, "    timers at {:?}: {:?}", ctx.now, self.timers().collect::<Vec<_>>());
        out
    }
}

/// The most keys in one page of a scan.
const SCAN_MAX: usize = 1000;
/// The most partitions that `describe` lists.
const DESCRIBED_MAX: usize = 64;
