//! Compares what the nodes report with what the simulator knows.
//!
//! A report may lag, so a claim is a violation only once it has been false for a whole failover time.
//!
//! Checks:
//! 1. A core node is ready and sees a quorum of every partition. A node that reaches no quorum is not ready.
//! 2. A core node does not say that the ring can lose more nodes than it can.
//! 3. A core node names each impaired member, and each end of a broken link names that link.

use super::faults::{LastingFaults, SickNode, Sickness};
use crate::cluster::Cluster;
use crate::machine::Machine;
use core::time::Duration;
use messages::api::{NodeStatus, Phase};
use ring::{NodeId, NodeRef, Time};
use std::collections::BTreeMap;

/// In a larger ring, two members need not monitor each other, and so may never notice that their link is
/// broken.
const ALL_MONITORED_MAX: usize = 8;

/// The part of the server's readiness that comes from the core, for a node that has finished starting.
fn is_ready(status: &NodeStatus) -> bool {
    status.phase == Phase::Member && status.is_serving()
}

/// The state of the ring at one instant.
#[derive(Debug)]
pub struct Truth {
    /// Whether any partition has a quorum.
    has_quorum: bool,
    /// How many more nodes the ring can lose at most.
    tolerated: usize,
    impaired: Vec<NodeRef>,
}

impl Truth {
    /// The state under these faults. Nodes that work at times, or through a relay, count as healthy.
    pub fn of<M: Machine>(cluster: &Cluster<M>, faults: &LastingFaults, has_quorum: bool) -> Truth {
        // A stall shows only at the next write.
        let is_stalled =
            |s: &SickNode| cluster.volumes().any(|(id, v)| Some(id) == s.volume() && v.is_blocked);
        let is_impaired = |s: &&SickNode| {
            let is_running = cluster.process_at(s.node.addr).is_some();
            s.sickness.is_impairment() && is_running && (s.sickness != Sickness::StalledDisk || is_stalled(s))
        };
        let impaired: Vec<NodeRef> = faults.sick.iter().filter(is_impaired).map(|s| s.node).collect();
        let is_lost = |n: &&NodeRef| {
            impaired.iter().any(|i| i.id == n.id)
                || faults.sick.iter().any(|s| s.node.id == n.id && s.sickness.is_unreachable())
        };
        let spare = cluster
            .memberships()
            .into_values()
            .map(|m| (m.nodes.len() - m.nodes.iter().filter(is_lost).count()).saturating_sub(m.quorum()));
        let tolerated = spare.min().unwrap_or(0);
        // One that seems to be down, and that no partition needs any more, is replaced and no finding.
        let is_replaced = |n: &NodeRef| {
            cluster.processes().filter_map(|p| p.machine.core()).any(|core| core.is_absent(n.id))
                && !cluster.memberships().values().any(|m| m.contains(n.id))
        };
        Truth { has_quorum, tolerated, impaired: impaired.into_iter().filter(|n| !is_replaced(n)).collect() }
    }

    /// The false claims in a status. A node that has not answered counts as not ready.
    fn false_claims(
        &self,
        faults: &LastingFaults,
        node: NodeId,
        status: Option<&NodeStatus>,
    ) -> Vec<&'static str> {
        let is_ready = status.is_some_and(is_ready);
        if !self.has_quorum || faults.is_cut_off(node) {
            return is_ready.then_some("it is ready without a quorum").into_iter().collect();
        } else if !faults.is_core(node) {
            return Vec::new();
        }
        let Some(status) = status else { return vec!["it does not report its status"] };
        let availability = &status.availability;
        // A node whose messages wait for a batch that it cannot store is rightly listed as absent.
        let named = || availability.impaired.iter().map(|(node, _)| node).chain(&status.durability.absent);
        let is_named = |n: &NodeRef| named().any(|named| named.id == n.id);
        let is_hidden = |(a, b): &(NodeRef, NodeRef)| {
            let is_link = |(x, y): &(NodeRef, NodeRef)| [(a.id, b.id), (b.id, a.id)].contains(&(x.id, y.id));
            [a.id, b.id].contains(&node) && !availability.relayed_links.iter().any(is_link)
        };
        let is_small = faults.core.len() + faults.sick.len() <= ALL_MONITORED_MAX;
        [
            (!is_ready, "it is not ready"),
            (!availability.stuck.is_empty(), "it reports a stuck partition"),
            (status.partitions_without_quorum > 0, "it reports a partition without a quorum"),
            (
                status.tolerated_failures > self.tolerated,
                "it says that the ring can lose more nodes than it can",
            ),
            (!self.impaired.iter().all(is_named), "it does not name an impaired member"),
            (is_small && faults.broken_links.iter().any(is_hidden), "it does not name its broken link"),
        ]
        .into_iter()
        .filter_map(|(is_false, claim)| is_false.then_some(claim))
        .collect()
    }
}

/// The reports of all nodes during one round.
#[derive(Debug, Default)]
pub struct StatusChecker {
    false_since: BTreeMap<(NodeId, &'static str), Time>,
    ready_since: BTreeMap<NodeId, Time>,
}

impl StatusChecker {
    /// Whether a node has been ready, and had finished starting, in every report from `at` on.
    pub fn has_been_ready(&self, node: NodeId, at: Time) -> bool {
        self.ready_since.get(&node).is_some_and(|since| *since <= at)
    }

    /// Records a node's report, or that it made none.
    ///
    /// # Errors
    ///
    /// The evidence, if a claim has been false for `lag_max`.
    pub fn on_status(
        &mut self,
        (now, lag_max): (Time, Duration),
        (truth, faults): (&Truth, &LastingFaults),
        node: NodeRef,
        status: Option<&NodeStatus>,
    ) -> Result<(), String> {
        let has_started =
            |s: &NodeStatus| s.partitions_awaited == 0 && s.durability.partitions_recovering == 0;
        if !status.is_some_and(is_ready) {
            self.ready_since.remove(&node.id);
        } else if status.is_some_and(has_started) {
            self.ready_since.entry(node.id).or_insert(now);
        }
        let claims = truth.false_claims(faults, node.id, status);
        self.false_since.retain(|(id, claim), _| *id != node.id || claims.contains(claim));
        for claim in claims {
            let since = *self.false_since.entry((node.id, claim)).or_insert(now);
            if now.since(since) >= lag_max {
                return Err(format!("{node} since {since}: {claim}\n{truth:?}\n{status:?}"));
            }
        }
        Ok(())
    }
}
