//! The rolling upgrade: the previous release, this release, `kvnode upgrade finish`, and then disks for the
//! nodes that have none.
//!
//! Invariants:
//! 1. Each step waits until the ring has recovered from the one before.
//! 2. No node is rolled back once `kvnode upgrade finish` has been run.

use super::{Operator, Slot, State, UpgradeFrom};
use crate::cluster::Cluster;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::network::address;
use crate::process::ProcessKind;
use crate::release::Release;
use crate::volume::{Exit, VolumeId};
use core::time::Duration;
use messages::Request;
use messages::compat::Level;
use ring::Time;

const ROLLBACKS_MAX: u8 = 2;
const FINISH_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The progress of an upgrade.
#[derive(Debug)]
pub(super) struct Upgrade {
    from: UpgradeFrom,
    has_begun: bool,
    next_step: Time,
    rollbacks: u8,
    /// Whether `kvnode upgrade finish` has been run.
    is_finishing: bool,
    /// The highest feature level that the command has reported.
    pub(super) level: Level,
    /// A node whose replacement was started first.
    superseded: Option<VolumeId>,
    /// The steps that are left until it pauses, if it is to pause.
    pause_after: Option<u64>,
}

impl Upgrade {
    pub(super) fn new(from: UpgradeFrom, pause_after: Option<u64>) -> Upgrade {
        Upgrade {
            from,
            has_begun: false,
            next_step: Time(0),
            rollbacks: 0,
            is_finishing: false,
            level: Level::OLDEST,
            superseded: None,
            pause_after,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.has_begun && (self.pause_after != Some(0) || self.superseded.is_some())
    }
}

impl UpgradeFrom {
    /// The kind of its nodes, unless they are durable.
    pub(super) fn kind(self) -> Option<ProcessKind> {
        (self == UpgradeFrom::Memory).then_some(ProcessKind::Memory)
    }
}

impl Operator {
    /// Starts the upgrade, if the run has one.
    pub fn begin_upgrade(&mut self) {
        self.upgrade.iter_mut().for_each(|u| u.has_begun = true);
    }

    /// Lets an upgrade that has paused run to its end.
    pub fn resume_upgrade(&mut self) {
        self.upgrade.iter_mut().for_each(|u| u.pause_after = None);
    }

    /// Whether `kvnode upgrade finish` has been run in an upgrade that has not ended.
    pub fn is_upgrade_finishing(&self) -> bool {
        self.upgrade.as_ref().is_some_and(|u| u.is_finishing)
    }

    /// Whether an upgrade has begun, and has neither paused nor ended.
    pub fn is_upgrade_running(&self) -> bool {
        self.upgrade.as_ref().is_some_and(Upgrade::is_running)
    }

    pub(super) fn continue_upgrade<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let now = cluster.now();
        if !self.upgrade.as_ref().is_some_and(|u| u.is_running() && u.next_step <= now)
            || !self.is_healthy(cluster)
        {
            return Ok(());
        }
        let old = self.pick_slot(|s| s.release != Release::Current);
        let new = self.pick_slot(|s| s.release == Release::Current);
        let without_disk = self.pick_slot(|s| s.kind == ProcessKind::Memory);
        let Some(upgrade) = &mut self.upgrade else { return Ok(()) };
        upgrade.next_step = now + self.draw.millis(0, 1000);
        if let Some(id) = upgrade.superseded.take() {
            return self.request_leave(cluster, id, None);
        }
        upgrade.pause_after = upgrade.pause_after.map(|steps| if old.is_some() { steps - 1 } else { 0 });
        if old.is_none() && upgrade.pause_after.is_some() {
            return Ok(());
        }
        let from = upgrade.from;
        let may_roll_back = !upgrade.is_finishing && upgrade.rollbacks < ROLLBACKS_MAX;
        if let Some(id) = new.filter(|_| may_roll_back && self.draw.chance(150)) {
            upgrade.rollbacks += 1;
            self.count("node rolled back");
            return self.reinstall(cluster, id, from.kind(), Release::Previous);
        }
        if let Some(id) = old {
            self.count("node upgraded");
            return self.reinstall(cluster, id, from.kind(), Release::Current);
        }
        if !upgrade.level.includes(self.settings.config.feature_level_max()) {
            (upgrade.is_finishing, upgrade.next_step) = (true, now + FINISH_RETRY_DELAY);
            self.count("upgrade finish");
            if let Some(at) = self.draw.pick(&cluster.serving()) {
                cluster.request(
                    at.id,
                    Request::FinishUpgrade { level: messages::compat::Level::NEWEST, is_dry_run: false },
                )?;
            }
            return Ok(());
        }
        let Some(id) = without_disk else {
            self.count("upgrade completed");
            self.upgrade = None;
            return Ok(());
        };
        self.count("node given a disk");
        self.replace(cluster, id, None, Release::Current)
    }

    /// Fails if a node has stopped because its ring is at a feature level that its release does not know.
    pub(super) fn check_rollback<M: Machine>(cluster: &Cluster<M>) -> Result<(), Violation> {
        match cluster.volumes().find(|(_, v)| v.exit == Some(Exit::FeatureLevel)) {
            Some((id, _)) => violated("rollback", format!("the feature level of volume {id} is too new")),
            None => Ok(()),
        }
    }

    fn pick_slot(&mut self, is_meant: impl Fn(&Slot) -> bool) -> Option<VolumeId> {
        let ids: Vec<VolumeId> = self.slots.iter().filter(|s| is_meant(s.1)).map(|s| *s.0).collect();
        self.draw.pick(&ids)
    }

    /// Makes a node run another release. A durable one restarts from its volume, and any other is replaced by
    /// one of `kind`.
    fn reinstall<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        id: VolumeId,
        kind: Option<ProcessKind>,
        release: Release,
    ) -> Result<(), Violation> {
        if kind.is_some() {
            return self.replace(cluster, id, kind, release);
        }
        let Some(slot) = self.slots.get_mut(&id) else { return Ok(()) };
        slot.release = release;
        let Some(node) = cluster.process_at(address(slot.host)).map(|p| p.me.id) else { return Ok(()) };
        if self.draw.chance(700) {
            return self.stop(cluster, &[(id, node)]);
        }
        self.restart(cluster, "restart of one node", vec![(id, node)]);
        Ok(())
    }

    /// Replaces a node by one of this kind, or by a durable one. A lone node's replacement has to start
    /// first.
    fn replace<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        id: VolumeId,
        kind: Option<ProcessKind>,
        release: Release,
    ) -> Result<(), Violation> {
        if self.slots.len() > 1 && self.draw.chance(600) {
            self.slots.entry(id).and_modify(|s| s.release = release);
            return self.request_leave(cluster, id, kind.or(Some(ProcessKind::Durable(id))));
        }
        self.add_slot(kind, cluster.now()).release = release;
        self.upgrade.iter_mut().for_each(|u| u.superseded = Some(id));
        Ok(())
    }

    fn request_leave<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        id: VolumeId,
        successor: Option<ProcessKind>,
    ) -> Result<(), Violation> {
        let Some(slot) = self.slots.get_mut(&id) else { return Ok(()) };
        slot.state = State::Leaving(successor);
        let Some(node) = cluster.process_at(address(slot.host)).map(|p| p.me.id) else { return Ok(()) };
        cluster.request(node, Request::Leave).map(drop)
    }
}
