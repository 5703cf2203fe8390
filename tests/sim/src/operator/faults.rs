//! The faults of a durable run: restarts, disk faults, and changes to the set of nodes.

use super::{DurableFault, Operator, State};
use crate::cluster::{Cluster, Outage};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::network::address;
use crate::process::ProcessKind;
use crate::volume::VolumeId;
use core::time::Duration;
use messages::Request;
use ring::NodeId;
use std::collections::BTreeSet;
use storage::memory_disk::Loss;

/// How many nodes a run may have beyond its initial ones.
const JOINS_MAX: usize = 4;
/// Peers cannot recognise a younger copy of a directory (`docs/design/durability.md`, "Greetings"), so none
/// is restored.
const COPY_AGE_MIN: Duration = Duration::from_secs(2);

impl Operator {
    /// Injects a fault about every second time. Returns false if it is the nemesis's turn instead.
    pub fn act<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<bool, Violation> {
        let fault = self.draw.pick(&self.plan.faults).filter(|_| !self.is_healing && self.draw.chance(600));
        let running = self.running(cluster);
        let (Some(fault), Some((id, node))) = (fault, self.draw.pick(&running)) else { return Ok(false) };
        // Faults may overlap, but clients must also see the ring work.
        if self.has_active_fault() && self.draw.chance(600) {
            return Ok(false);
        }
        if self.plan.has(DurableFault::OldCopy) && self.draw.chance(400) {
            let copy = cluster.volume(id).disk().fork();
            self.slots.entry(id).and_modify(|s| s.copy = Some((node, cluster.now(), copy)));
        }
        match fault {
            DurableFault::RestartOne => self.restart(cluster, "restart of one node", vec![(id, node)]),
            DurableFault::RestartQuorum => {
                let mut some = running;
                for _ in 0..(some.len() - 1) / 2 {
                    some.swap_remove(self.draw.index(some.len()));
                }
                self.restart(cluster, "restart of a majority", some);
            }
            DurableFault::RestartRing => self.restart(cluster, "restart of the whole ring", running),
            DurableFault::DieWhileSending => self.die_while_sending(cluster, node),
            DurableFault::CutInStorage => {
                self.count("power cut inside the storage code");
                let loss = self.loss();
                cluster.volume(id).cut_power_after(self.draw.below(40), loss);
            }
            DurableFault::Stop if self.draw.chance(700) => self.stop(cluster, &[(id, node)])?,
            DurableFault::Stop => self.stop(cluster, &running)?,
            DurableFault::FailSync => {
                self.count("failed sync");
                cluster.volume(id).disk().fail_sync_after(self.draw.below(10));
            }
            DurableFault::Stall | DurableFault::Full => self.inject_disk_fault(cluster, id, fault),
            DurableFault::Join | DurableFault::Gateway | DurableFault::Leave if self.is_upgrading() => {}
            DurableFault::Join => self.join(cluster, None),
            DurableFault::Gateway => self.add_or_kill_gateway(cluster),
            DurableFault::Leave => self.leave(cluster)?,
            DurableFault::Remove | DurableFault::Wipe | DurableFault::OldCopy | DurableFault::Corrupt => {
                self.destroy(cluster, id, node, fault);
            }
        }
        self.tick(cluster)?;
        Ok(true)
    }

    /// Kills a durable node, or all, before the ring has formed.
    pub(super) fn crash_during_bootstrap<M: Machine>(&mut self, cluster: &mut Cluster<M>) {
        if let Some((_, node)) = self.draw.pick(&self.running(cluster)) {
            self.count("restart during bootstrap");
            self.die_while_sending(cluster, node);
        }
    }

    /// The durable nodes that run.
    fn running<M: Machine>(&self, cluster: &Cluster<M>) -> Vec<(VolumeId, NodeId)> {
        let durable = self.slots.iter().filter(|(id, s)| s.kind == ProcessKind::Durable(**id));
        durable.filter_map(|(id, s)| Some((*id, cluster.process_at(address(s.host))?.me.id))).collect()
    }

    pub(super) fn loss(&mut self) -> Loss {
        self.draw
            .pick(&[Loss::All, Loss::All, Loss::Random, Loss::Random, Loss::Nothing])
            .unwrap_or(Loss::All)
    }

    pub(super) fn restart<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        what: &'static str,
        nodes: Vec<(VolumeId, NodeId)>,
    ) {
        self.count(what);
        let is_kill = self.draw.chance(300);
        for (id, node) in nodes {
            self.count(if is_kill { "kill" } else { "power cut" });
            let outage = if is_kill { Outage::Kill } else { Outage::PowerCut(self.loss()) };
            cluster.inject_outage(node, outage);
            self.on_exit(cluster, id);
        }
    }

    fn die_while_sending<M: Machine>(&mut self, cluster: &mut Cluster<M>, node: NodeId) {
        let loss = self.loss();
        let (what, outage) = match self.draw.below(3) {
            0 => ("kill while sending", Outage::Kill),
            1 => ("power cut while sending", Outage::PowerCut(loss)),
            _ => ("power cut of the whole ring while sending", Outage::RingPowerCut(loss)),
        };
        self.count(what);
        cluster.inject_outage_after(node, self.draw.below(40), outage);
    }

    pub(super) fn stop<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        nodes: &[(VolumeId, NodeId)],
    ) -> Result<(), Violation> {
        let kill_at = cluster.now() + self.settings.config.operation_deadline * 2;
        for (id, node) in nodes {
            if let Some(slot) = self.slots.get_mut(id).filter(|s| s.state == State::Up) {
                slot.state = State::Stopping(kill_at);
                self.count("graceful stop");
                cluster.request(*node, Request::Stop)?;
            }
        }
        Ok(())
    }

    fn inject_disk_fault<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId, fault: DurableFault) {
        let until = cluster.now() + self.settings.scaled(self.draw.millis(100, 8000));
        self.slots.entry(id).and_modify(|s| s.disk_fault_until = Some(until));
        if fault == DurableFault::Stall {
            self.count("stalled disk");
            return cluster.stall_disk(id, true);
        }
        self.count("full disk");
        cluster.set_nearly_full(id, true);
        if self.draw.chance(500) {
            let disk = cluster.volume(id).disk();
            disk.set_capacity(Some(disk.used_bytes()));
        }
    }

    fn join<M: Machine>(&mut self, cluster: &Cluster<M>, kind: Option<ProcessKind>) {
        if self.slots.len() < usize::from(self.settings.nodes) + JOINS_MAX {
            self.count(if kind.is_none() { "join" } else { "join without a disk" });
            self.add_slot(kind, cluster.now());
        }
    }

    fn add_or_kill_gateway<M: Machine>(&mut self, cluster: &mut Cluster<M>) {
        let is_gateway = |p: &&crate::process::Process<M>| {
            !p.me.id.is_durable() && p.machine.partitions().next().is_none()
        };
        let gateways: Vec<NodeId> = cluster.processes().filter(is_gateway).map(|p| p.me.id).collect();
        if let Some(node) = self.draw.pick(&gateways).filter(|_| self.draw.chance(600)) {
            self.count("gateway killed");
            return cluster.crash(node);
        }
        let kind = if self.draw.chance(500) { ProcessKind::Memory } else { ProcessKind::Gateway };
        self.join(cluster, Some(kind));
    }

    fn leave<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let serving = self.slots.iter().filter(|(_, s)| s.state == State::Up).filter_map(|(id, s)| {
            Some((*id, cluster.process_at(address(s.host)).filter(|p| p.is_serving())?.me.id))
        });
        let serving: Vec<(VolumeId, NodeId)> = serving.collect();
        let durable = serving.iter().filter(|n| n.1.is_durable()).count();
        let keeps =
            if self.draw.chance(800) { usize::from(self.settings.config.replication_factor) } else { 1 };
        let Some((id, node)) = self.draw.pick(&serving) else { return Ok(()) };
        if !self.is_repairing && (durable > keeps || !node.is_durable()) {
            self.count("leave");
            self.slots.entry(id).and_modify(|s| s.state = State::Leaving(None));
            cluster.request(node, Request::Leave)?;
        }
        Ok(())
    }

    /// Destroys some or all of what one node has synced, if the other nodes have it too.
    fn destroy<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        id: VolumeId,
        node: NodeId,
        fault: DurableFault,
    ) {
        if self.is_repairing || self.is_upgrading() || !self.is_healthy(cluster) {
            return;
        }
        // Both members of a ring of two have every acknowledged write, so one can be removed, and the other
        // salvaged.
        let is_pair =
            self.slots.len() == 2 && self.running(cluster).len() == 2 && self.settings.losses_max() > 0;
        let is_total = matches!(fault, DurableFault::Remove | DurableFault::Wipe);
        let costs_quorum = cluster.replication_health(&BTreeSet::from([node])).spare_min < 0;
        if costs_quorum && !(is_pair && is_total) {
            return;
        }
        let copy = self.slots.get_mut(&id).and_then(|s| s.copy.take()).filter(|c| c.0 == node);
        let is_old = copy.as_ref().is_some_and(|(_, at, _)| cluster.now().since(*at) >= COPY_AGE_MIN);
        if fault == DurableFault::OldCopy && !is_old {
            return;
        }
        self.is_repairing = true;
        let loss = self.loss();
        cluster.cut_power(id, loss);
        if fault == DurableFault::Remove {
            self.count("removal");
            self.begin_removal(cluster, id);
            self.slots.entry(id).and_modify(|s| s.state = State::Condemned);
        } else if fault == DurableFault::Wipe {
            self.count("wiped disk");
            self.discard(cluster, id);
        } else if let (DurableFault::OldCopy, Some((.., copy))) = (fault, copy) {
            self.count("old copy restored");
            cluster.volume(id).restore(copy);
        } else {
            self.corrupt(cluster, id);
        }
        if let Some(removal) = self.removals.iter_mut().find(|removal| removal.node == node) {
            removal.needs_salvage = costs_quorum;
        }
    }

    fn corrupt<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId) {
        let Some((path, _)) = self.draw.pick(&cluster.volume(id).files()) else { return };
        let disk = cluster.volume(id).tamper().clone();
        let contents = disk.contents(&path).unwrap_or_default();
        // Most of a file is padding, so aim at a byte that is in use.
        let used: Vec<u64> = (0..).zip(&contents).filter(|(_, byte)| **byte != 0).map(|(at, _)| at).collect();
        let at = self.draw.pick(&used).unwrap_or(0);
        let what = match self.draw.below(10) {
            0 => {
                disk.delete(&path);
                "file deleted"
            }
            1..=2 => {
                disk.truncate(&path, at);
                "file truncated"
            }
            _ => {
                disk.flip_bit(&path, at * 8 + self.draw.below(8));
                "bit flipped"
            }
        };
        self.count(what);
        cluster
            .transcript()
            .line(cluster.now(), format_args!("volume {id}: {what}, {} at {at}", path.display()));
    }
}
