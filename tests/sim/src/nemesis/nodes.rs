//! Node faults: pauses, slowdowns, clock jumps, false suspicions, joins, leaves and crashes.

use super::{ActiveFault, HOSTS_MAX, Nemesis};
use crate::cluster::Cluster;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::network::address;
use core::time::Duration;
use messages::Request;
use ring::NodeId;
use std::collections::BTreeSet;
use std::net::SocketAddr;

impl Nemesis {
    pub(super) fn pause<M: Machine>(&mut self, cluster: &mut Cluster<M>) {
        let running: Vec<NodeId> = cluster.processes().filter(|p| !p.is_paused).map(|p| p.me.id).collect();
        let all_at_once = self.draw.chance(30);
        if running.is_empty() || self.is_at_fault_limit() {
            return;
        }
        let duration = self.fault_duration(50, 8000);
        let victims = if all_at_once { running } else { self.draw.pick(&running).into_iter().collect() };
        for node in victims {
            self.count(cluster, "pause");
            cluster.pause(node);
            self.begin(cluster, ActiveFault::Paused(node), duration);
        }
    }

    /// Makes one node take a fixed time per input.
    pub(super) fn slow_down<M: Machine>(&mut self, cluster: &mut Cluster<M>) {
        let nodes: Vec<NodeId> = cluster.processes().map(|p| p.me.id).collect();
        let Some(node) = self.draw.pick(&nodes).filter(|_| !self.is_at_fault_limit()) else { return };
        let each = Duration::from_micros(self.draw.between(500, 30_000));
        self.count(cluster, "slow node");
        if cluster.slow_down(node, Some(each)).is_ok() {
            let duration = self.fault_duration(100, 8000);
            self.begin(cluster, ActiveFault::Slow(node), duration);
        }
    }

    /// Jumps or freezes the clock of one node, or of all.
    pub(super) fn jump_clock<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let mut nodes: Vec<NodeId> = cluster.processes().map(|p| p.me.id).collect();
        if self.draw.chance(800) {
            nodes = self.draw.pick(&nodes).into_iter().collect();
        }
        for node in nodes {
            let by = self.fault_duration(10, 10_000);
            let is_forward = self.draw.chance(500);
            self.count(cluster, if is_forward { "clock jumped forward" } else { "clock frozen" });
            self.fault_next += 1;
            self.outages.push((cluster.now(), Some(cluster.now() + by), self.fault_next));
            if !is_forward {
                // The clock may be frozen already.
                self.clocks_frozen_until = self.clocks_frozen_until.max(cluster.now()) + by;
            }
            cluster.jump_clock(node, by, is_forward)?;
        }
        Ok(())
    }

    /// Makes one node, or all nodes, falsely suspect a live member.
    pub(super) fn suspect_wrongly<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let mut nodes = cluster.serving();
        let random = self.draw.bits();
        if self.draw.chance(500) {
            nodes = self.draw.pick(&nodes).into_iter().collect();
        }
        for node in nodes {
            self.count(cluster, "wrong suspicion");
            cluster.suspect_wrongly(node.id, random)?;
        }
        Ok(())
    }

    /// Starts a node at an unused address.
    pub fn join<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let taken: BTreeSet<SocketAddr> = cluster.processes().map(|p| p.me.addr).collect();
        let down: Vec<u16> = self
            .active
            .values()
            .filter_map(|u| if let ActiveFault::Down(h) = u { Some(*h) } else { None })
            .collect();
        let host = (1..=HOSTS_MAX).find(|h| !taken.contains(&address(*h)) && !down.contains(h));
        // A ring that once had R nodes needs R nodes to be fully replicated again.
        let most = usize::from(self.replicas.max(self.nodes + 4));
        let Some(host) = host.filter(|_| taken.len() < most) else { return Ok(()) };
        let seeds = self.seeds(cluster, host);
        if !seeds.is_empty() {
            self.count(cluster, "join");
            cluster.start(host, &seeds, false)?;
        }
        Ok(())
    }

    /// Asks a node to leave gracefully.
    pub fn leave<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        if cluster.has_pending_crash() {
            return Ok(());
        }
        let serving = cluster.serving();
        let below = if self.draw.chance(900) { usize::from(self.replicas) } else { 1 };
        if serving.len() > below.max(1)
            && let Some(node) = self.draw.pick(&serving)
        {
            self.count(cluster, "leave");
            cluster.request(node.id, Request::Leave)?;
        }
        Ok(())
    }

    pub(super) fn crash<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let before = cluster.replication_health(&BTreeSet::new());
        let is_ready = !M::IS_REPLICATED || self.is_bold || before.is_settled();
        if self.losses_max == 0 || !is_ready || cluster.has_pending_crash() {
            return Ok(());
        }
        let victim_count = self.draw.index(self.losses_max) + 1;
        let mut victims: BTreeSet<NodeId> = BTreeSet::new();
        let is_founder_meant = self.draw.chance(250);
        let mut all: Vec<NodeId> = cluster.processes().map(|p| p.me.id).collect();
        if let Some(p) = cluster.processes().find(|p| is_founder_meant && p.me.addr == address(1)) {
            all = vec![p.me.id];
        }
        while victims.len() < victim_count
            && let Some(node) = self.draw.pick(&all)
            && victims.insert(node)
        {
            let left = cluster.replication_health(&victims);
            let is_safe = cluster.serving().iter().any(|n| !victims.contains(&n.id))
                && (!M::IS_REPLICATED || left.spare_min >= 0 && before.membership_mismatch.is_none());
            if !is_safe {
                victims.remove(&node);
                break;
            }
        }
        let is_one = victims.len() == 1;
        for node in victims {
            let host = (1..=HOSTS_MAX)
                .find(|h| cluster.processes().any(|p| p.me.id == node && p.me.addr == address(*h)));
            if is_one && self.draw.chance(500) {
                self.count(cluster, "crash while sending");
                let effects = self.draw.below(40);
                cluster.crash_after(node, effects, true);
            } else {
                self.count(cluster, "crash");
                cluster.crash(node);
            }
            let duration = match self.draw.below(3) {
                0 if !cluster.has_pending_crash() => self.draw.millis(1, 50),
                1 => self.fault_duration(200, 2000),
                _ => self.fault_duration(2000, 15_000),
            };
            if duration <= Duration::from_millis(50) {
                self.count(cluster, "restart at once");
            }
            if let Some(host) = host {
                self.begin(cluster, ActiveFault::Down(host), duration);
            }
        }
        Ok(())
    }
}
