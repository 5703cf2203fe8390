//! The operator of a durable run: starts the nodes, injects restarts and disk faults, and repairs what the
//! manual tells an operator to repair.
//!
//! Invariants:
//! 1. Any number of durable nodes may be down at once, and each comes back.
//! 2. A fault that destroys synced data hits one node of a fully replicated ring, and the next one waits
//!    until the ring is fully replicated again.
//! 3. A memory-only node is killed only while it has no replica.
//! 4. Every node is given the current addresses of all nodes as its join addresses.

mod faults;
mod upgrade;

use crate::cluster::{Cluster, SimTimer};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::network::address;
use crate::process::ProcessKind;
use crate::release::Release;
use crate::rng::{RngStream, SimRng};
use crate::settings::Settings;
use crate::settings::plan::{DurableFault, Plan, UpgradeFrom};
use crate::volume::{Exit, VolumeId};
use core::time::Duration;
use messages::api::RemoveOutcome;
use messages::{Reply, Request, RequestId};
use ring::{NodeId, Time};
use std::collections::{BTreeMap, BTreeSet};
use storage::memory_disk::MemoryDisk;
use upgrade::Upgrade;

const HOSTS_MAX: u16 = 60;
const REMOVE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// For how long restarts disturb the bootstrap, in runs with faults at the start.
const BOOTSTRAP_FAULTS_UNTIL: Time = Time(5_000_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Up,
    /// It has been sent SIGTERM, and is killed at this time.
    Stopping(Time),
    /// It leaves. A node of this kind then takes its place, if there is one.
    Leaving(Option<ProcessKind>),
    /// It starts at this time.
    Down(Time),
    /// It is off, and waits to be removed from the ring.
    Condemned,
}

/// One node of the deployment. A durable one has the volume with the slot's number.
#[derive(Debug)]
struct Slot {
    host: u16,
    kind: ProcessKind,
    /// What its next process runs.
    release: Release,
    state: State,
    /// Whether its next start has `--create`.
    creates: bool,
    /// Whether it was removed from the ring, and must find that out when it starts.
    is_removed: bool,
    /// When its disk stops being stalled or full.
    disk_fault_until: Option<Time>,
    /// An earlier copy of its volume, whose it is, and when it was taken.
    copy: Option<(NodeId, Time, MemoryDisk)>,
}

/// A node that is gone for good and has to be removed.
#[derive(Debug)]
struct Removal {
    node: NodeId,
    requests: Vec<RequestId>,
    next_try: Time,
    /// Whether it was one of two members. Its removal then stays pending until the node that has it salvages
    /// the ring.
    needs_salvage: bool,
}

/// Runs the nodes of a durable run.
#[derive(Debug)]
pub struct Operator {
    draw: SimRng,
    plan: Plan,
    settings: Settings,
    slots: BTreeMap<VolumeId, Slot>,
    slot_last: VolumeId,
    /// The join addresses that the running nodes have.
    published: Vec<u16>,
    removals: Vec<Removal>,
    /// The durable nodes that have left.
    left: Vec<NodeId>,
    /// Whether the ring has yet to recover from a destructive fault.
    is_repairing: bool,
    has_salvaged: bool,
    upgrade: Option<Upgrade>,
    is_healing: bool,
    tally: BTreeMap<&'static str, u64>,
}

impl Operator {
    /// Creates the operator, if the run is durable. Its first ticks start the nodes.
    pub fn new(settings: &Settings) -> Option<Operator> {
        let plan = settings.plan.clone()?;
        let (from, pause) = (plan.upgrade_from, plan.upgrade_pause);
        let mut operator = Operator {
            draw: SimRng::new(settings.seed, RngStream::Operator),
            plan,
            settings: settings.clone(),
            slots: BTreeMap::new(),
            slot_last: 0,
            published: Vec::new(),
            removals: Vec::new(),
            left: Vec::new(),
            is_repairing: false,
            has_salvaged: false,
            upgrade: from.map(|from| Upgrade::new(from, pause)),
            is_healing: false,
            tally: BTreeMap::new(),
        };
        let kind = from.and_then(UpgradeFrom::kind);
        let creates = kind.is_some() || operator.draw.chance(400);
        for first in (0..settings.nodes).map(|n| n == 0) {
            let at = Time(0) + operator.draw.millis(0, 2000);
            let slot = operator.add_slot(kind, at);
            slot.creates = creates && first;
            slot.release = if from.is_some() { Release::Previous } else { Release::Current };
        }
        Some(operator)
    }

    /// The faults that took effect.
    pub fn tally(&self) -> &BTreeMap<&'static str, u64> {
        &self.tally
    }

    /// Whether it has salvaged the ring, which ends the positions of all watches.
    pub fn has_salvaged(&self) -> bool {
        self.has_salvaged
    }

    /// Whether an upgrade is still to be completed.
    pub fn is_upgrading(&self) -> bool {
        self.upgrade.is_some()
    }

    /// Whether a fault is in effect, so that operations may fail.
    pub fn has_active_fault(&self) -> bool {
        self.is_repairing || self.slots.values().any(|s| s.state != State::Up || s.disk_fault_until.is_some())
    }

    /// What the operator still waits for.
    pub fn unfinished(&self) -> Option<String> {
        if let Some(removal) = self.removals.first() {
            return Some(format!("{} is not removed yet", removal.node));
        }
        if let Some((id, slot)) = self.slots.iter().find(|(_, s)| s.state != State::Up || s.is_removed) {
            return Some(format!(
                "node {id} at host {} is {:?}, removed: {}",
                slot.host, slot.state, slot.is_removed
            ));
        }
        self.upgrade.as_ref().filter(|u| u.is_running()).map(|u| format!("the upgrade is not over: {u:?}"))
    }

    /// Ends all faults, and injects no more.
    pub fn heal<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        self.is_healing = true;
        let now = cluster.now();
        for (id, slot) in &mut self.slots {
            cluster.cancel_pending_crash(address(slot.host));
            if slot.kind == ProcessKind::Durable(*id) {
                cluster.volume(*id).cancel_faults();
            }
            slot.disk_fault_until = slot.disk_fault_until.map(|_| now);
            if let State::Down(at) = &mut slot.state {
                *at = now;
            }
        }
        self.tick(cluster)
    }

    /// Handles the reply to a request, which may be one of the operator's.
    pub fn on_reply(&mut self, id: RequestId, reply: Option<&Reply>) {
        if matches!(reply, Some(Reply::Removed(RemoveOutcome::Removed(_) | RemoveOutcome::AlreadyGone))) {
            self.removals.retain(|r| !r.requests.contains(&id));
        } else if let (Some(Reply::Upgrade(report)), Some(upgrade)) = (reply, &mut self.upgrade) {
            upgrade.level = if report.level.includes(upgrade.level) { report.level } else { upgrade.level };
        }
    }

    /// Does what is due: restarts nodes, ends disk faults, removes lost nodes and continues an upgrade.
    pub fn tick<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        Operator::check_rollback(cluster)?;
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            self.maintain(cluster, id)?;
        }
        self.publish_addresses(cluster)?;
        let now = cluster.now();
        // A node that was cut off at the moment when it left is listed as absent.
        let is_absent = |id: &mut NodeId| {
            self.is_healing && cluster.processes().filter_map(|p| p.machine.core()).any(|n| n.is_absent(*id))
        };
        let absent = self.left.extract_if(.., is_absent);
        self.removals.extend(absent.map(|node| Removal {
            node,
            requests: Vec::new(),
            next_try: now,
            needs_salvage: false,
        }));
        for removal in self.removals.iter_mut().filter(|r| r.next_try <= now) {
            removal.next_try = now + REMOVE_RETRY_DELAY;
            if let Some(at) = self.draw.pick(&cluster.serving()) {
                removal.requests.push(cluster.request(at.id, Request::Remove { node: removal.node })?);
                if removal.needs_salvage {
                    cluster.request(at.id, Request::ForceRecovery { is_dry_run: false })?;
                    self.has_salvaged = true;
                }
            }
        }
        if self.is_repairing && self.is_healthy(cluster) {
            self.is_repairing = false;
        }
        let is_bootstrap = now < BOOTSTRAP_FAULTS_UNTIL && !self.is_healing;
        if self.settings.has_faults_at_start && is_bootstrap && self.draw.chance(100) {
            self.crash_during_bootstrap(cluster);
        }
        self.continue_upgrade(cluster)
    }

    fn maintain<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId) -> Result<(), Violation> {
        let Some(slot) = self.slots.get_mut(&id) else { return Ok(()) };
        let now = cluster.now();
        if slot.disk_fault_until.take_if(|until| *until <= now).is_some() {
            cluster.repair_disk(id);
        }
        let node = cluster.process_at(address(slot.host)).map(|p| p.me.id);
        match (slot.state, node) {
            (State::Down(at), _) if at <= now => return self.start(cluster, id),
            (State::Condemned, _) if self.removals.is_empty() => self.on_removed(cluster, id),
            (State::Stopping(at), Some(node)) if at <= now => cluster.crash(node),
            (State::Up | State::Stopping(_) | State::Leaving(_), None) => self.on_exit(cluster, id),
            _ => {}
        }
        Ok(())
    }

    /// Decides what becomes of a node whose process has ended.
    fn on_exit<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        let exit = if slot.kind == ProcessKind::Durable(id) { cluster.volume(id).exit.clone() } else { None };
        if exit == Some(Exit::Left) {
            self.left.extend(cluster.volume(id).node);
        }
        match (slot.state, exit) {
            (State::Leaving(Some(successor)), None) => slot.kind = successor,
            (_, Some(Exit::Left)) if self.draw.chance(300) => self.count("restart after leaving"),
            (State::Leaving(None), None) | (_, Some(Exit::Left | Exit::Retired)) => {
                self.slots.remove(&id);
                return;
            }
            (_, Some(Exit::Damaged(_) | Exit::Outdated)) => {
                slot.is_removed = false;
                self.count("refused directory replaced");
                self.discard(cluster, id);
            }
            _ => {}
        }
        let downtime = self.downtime();
        self.start_after(cluster, id, downtime);
    }

    /// Wipes a volume, and has its node removed from the ring.
    pub fn discard<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId) {
        self.begin_removal(cluster, id);
        cluster.wipe(id);
    }

    fn begin_removal<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId) {
        let next_try = cluster.now() + self.downtime();
        let node = cluster.volume(id).node;
        self.removals.extend(node.map(|node| Removal {
            node,
            requests: Vec::new(),
            next_try,
            needs_salvage: false,
        }));
        self.is_repairing = true;
    }

    /// Replaces a removed node. Sometimes its directory is started again by mistake.
    fn on_removed<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId) {
        self.add_slot(None, cluster.now());
        if self.draw.chance(400) {
            self.slots.remove(&id);
            return;
        }
        self.count("removed node restarted");
        self.slots.entry(id).and_modify(|s| s.is_removed = true);
        let downtime = self.downtime();
        self.start_after(cluster, id, downtime);
    }

    fn start_after<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId, downtime: Duration) {
        let at = cluster.now() + downtime;
        self.slots.entry(id).and_modify(|s| s.state = State::Down(at));
        cluster.schedule(downtime, SimTimer::Operator);
    }

    fn downtime(&mut self) -> Duration {
        let replace_after = self.settings.config.replace_after;
        match self.draw.below(10) {
            _ if self.is_healing => Duration::ZERO,
            0..=2 => self.draw.millis(1, 50),
            3..=6 => self.settings.scaled(self.draw.millis(200, 2000)),
            7..=8 => self.settings.scaled(self.draw.millis(2000, 8000)),
            _ => replace_after + self.settings.scaled(self.draw.millis(1000, 5000)),
        }
    }

    fn start<M: Machine>(&mut self, cluster: &mut Cluster<M>, id: VolumeId) -> Result<(), Violation> {
        if self.plan.moves_addresses && self.draw.chance(400) {
            self.move_address(id);
        }
        let mut seeds = self.hosts();
        let Some(slot) = self.slots.get_mut(&id) else { return Ok(()) };
        let (host, kind, creates) = (slot.host, slot.kind, core::mem::take(&mut slot.creates));
        slot.state = State::Up;
        cluster.install(host, slot.release);
        if kind != ProcessKind::Durable(id) {
            seeds.retain(|h| *h != host);
            return cluster.start_as(kind, host, &seeds, creates).map(drop);
        }
        if !self.is_healing && self.plan.has(DurableFault::CutInStorage) && self.draw.chance(100) {
            self.count("power cut during a start");
            let loss = self.loss();
            cluster.volume(id).cut_power_after(self.draw.below(12), loss);
        }
        cluster.start_durable(host, id, &seeds, creates).map(drop)
    }

    /// Gives a node that is down a new address, or that of another node that is down.
    fn move_address(&mut self, id: VolumeId) {
        let down = self.slots.iter().filter(|(other, s)| **other != id && matches!(s.state, State::Down(_)));
        let down: Vec<VolumeId> = down.map(|(other, _)| *other).collect();
        let Some(own) = self.slots.get(&id).map(|s| s.host) else { return };
        let other = self.draw.pick(&down).filter(|_| self.draw.chance(600));
        let host = match other.and_then(|other| self.slots.get_mut(&other)) {
            Some(other) => core::mem::replace(&mut other.host, own),
            None => self.free_host(),
        };
        self.count(if other.is_some() { "addresses swapped" } else { "new address" });
        self.slots.entry(id).and_modify(|s| s.host = host);
    }

    /// Tells the running nodes the current addresses, as resolving their join names again would.
    fn publish_addresses<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let hosts = self.hosts();
        if hosts != self.published {
            for node in cluster.processes().map(|p| p.me.id).collect::<Vec<_>>() {
                cluster.request(node, Request::Seeds(hosts.iter().map(|h| address(*h)).collect()))?;
            }
            self.published = hosts;
        }
        Ok(())
    }

    fn hosts(&self) -> Vec<u16> {
        self.slots.values().map(|s| s.host).collect()
    }

    fn free_host(&mut self) -> u16 {
        let taken = self.hosts();
        // Few candidates, so that addresses are reused.
        let free: Vec<u16> = (1..=HOSTS_MAX).filter(|h| !taken.contains(h)).take(3).collect();
        self.draw.pick(&free).expect("there are more hosts than nodes")
    }

    /// Adds a node that starts at `at`. It is durable unless it has another kind.
    fn add_slot(&mut self, kind: Option<ProcessKind>, at: Time) -> &mut Slot {
        self.slot_last += 1;
        let slot = Slot {
            host: self.free_host(),
            kind: kind.unwrap_or(ProcessKind::Durable(self.slot_last)),
            release: Release::Current,
            state: State::Down(at),
            creates: false,
            is_removed: false,
            disk_fault_until: None,
            copy: None,
        };
        self.slots.entry(self.slot_last).or_insert(slot)
    }

    /// Whether all nodes serve, and every partition has all its members, undamaged, and a leader.
    fn is_healthy<M: Machine>(&self, cluster: &Cluster<M>) -> bool {
        let ring = cluster.ring();
        let is_up = |s: &Slot| {
            let process = cluster.process_at(address(s.host));
            s.state == State::Up && !s.is_removed && process.is_some_and(|p| p.is_serving() && p.ring == ring)
        };
        self.removals.is_empty()
            && self.slots.values().all(is_up)
            && cluster.replication_health(&BTreeSet::new()).is_settled()
    }

    fn count(&mut self, what: &'static str) {
        *self.tally.entry(what).or_default() += 1;
    }
}
