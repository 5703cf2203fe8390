//! The rolling upgrade: the previous release, this release, `kvnode upgrade finish`, and then disks.
//!
//! Invariants:
//! 1. Each step waits until the ring has recovered from the one before.

use super::{Operator, State};
use crate::cluster::{Cluster, address};
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::process::ProcessKind;
use crate::volume::VolumeId;
use core::time::Duration;
use messages::Request;
use ring::Time;

const ROLLBACKS_MAX: u8 = 2;
const FINISH_RETRY_DELAY: Duration = Duration::from_millis(500);

/// The progress of an upgrade.
#[derive(Debug, Default)]
pub(super) struct Upgrade {
    pub(super) has_begun: bool,
    next_step: Time,
    rollbacks: u8,
    /// Whether `kvnode upgrade finish` has been run, after which no node is rolled back.
    is_finishing: bool,
    /// Whether that command has succeeded.
    pub(super) is_finished: bool,
    /// A node whose replacement was started first.
    superseded: Option<VolumeId>,
}

impl Operator {
    /// Starts the upgrade, if the run has one.
    pub fn begin_upgrade(&mut self) {
        self.upgrade.iter_mut().for_each(|u| u.has_begun = true);
    }

    pub(super) fn continue_upgrade<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let now = cluster.now();
        if !self.upgrade.as_ref().is_some_and(|u| u.has_begun && u.next_step <= now)
            || !self.is_healthy(cluster)
        {
            return Ok(());
        }
        let of_kind = |kind| self.slots.iter().filter(|s| s.1.kind == kind).map(|s| *s.0).collect::<Vec<_>>();
        let (old, new) = (of_kind(ProcessKind::Old), of_kind(ProcessKind::Memory));
        let (old, new) = (self.draw.pick(&old), self.draw.pick(&new));
        let Some(upgrade) = &mut self.upgrade else { return Ok(()) };
        upgrade.next_step = now + self.draw.millis(0, 1000);
        if let Some(id) = upgrade.superseded.take() {
            return self.request_leave(cluster, id, None);
        }
        let may_roll_back = !upgrade.is_finishing && upgrade.rollbacks < ROLLBACKS_MAX;
        if let Some(id) = new.filter(|_| may_roll_back && self.draw.chance(150)) {
            upgrade.rollbacks += 1;
            self.count("node rolled back");
            return self.replace(cluster, id, Some(ProcessKind::Old));
        }
        if let Some(id) = old {
            self.count("node upgraded");
            return self.replace(cluster, id, Some(ProcessKind::Memory));
        }
        if !upgrade.is_finished {
            (upgrade.is_finishing, upgrade.next_step) = (true, now + FINISH_RETRY_DELAY);
            self.count("upgrade finish");
            if let Some(at) = self.draw.pick(&cluster.serving()) {
                cluster.request(at.id, Request::FinishUpgrade { is_dry_run: false })?;
            }
            return Ok(());
        }
        let Some(id) = new else {
            self.count("upgrade completed");
            self.upgrade = None;
            return Ok(());
        };
        self.count("node given a disk");
        self.replace(cluster, id, None)
    }

    /// Replaces a node by one of this kind, or by a durable one. A lone node's replacement has to start first.
    fn replace<M: Machine>(
        &mut self,
        cluster: &mut Cluster<M>,
        id: VolumeId,
        kind: Option<ProcessKind>,
    ) -> Result<(), Violation> {
        if self.slots.len() > 1 && self.draw.chance(600) {
            return self.request_leave(cluster, id, kind.or(Some(ProcessKind::Durable(id))));
        }
        self.add_slot(kind, cluster.now());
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
