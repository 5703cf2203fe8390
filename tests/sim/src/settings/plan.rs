//! The settings of a durable run. They come from a random stream of their own, so that a seed has the same
//! network, timeouts and workload with and without disks.

use crate::fault::Fault;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::{Profile, Scenario, Storage};
use crate::settings::Settings;
use crate::volume::DiskSettings;
use core::time::Duration;

/// The ring of the previous release with which an upgrade begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeFrom {
    /// Its nodes have no disks.
    Memory,
    /// Its nodes have disks, and keep their ids when they are upgraded or rolled back.
    Durable,
}

/// A fault that the operator can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DurableFault {
    /// One node is killed or loses power.
    RestartOne,
    /// A majority of the nodes are killed or lose power.
    RestartQuorum,
    /// All nodes are killed or lose power.
    RestartRing,
    /// A node, or the whole ring, dies partway through that node's output.
    DieWhileSending,
    /// The power fails between two disk operations of the storage code.
    CutInStorage,
    /// One node, or all, get SIGTERM.
    Stop,
    /// A sync fails.
    FailSync,
    /// A disk completes nothing for a while.
    Stall,
    /// A disk is nearly or completely full for a while.
    Full,
    /// A durable node joins.
    Join,
    /// A node leaves.
    Leave,
    /// A node without a disk joins, or is killed.
    Gateway,
    /// A node is switched off and removed.
    Remove,
    /// A node restarts with an empty disk.
    Wipe,
    /// A node restarts from an earlier copy of its disk.
    OldCopy,
    /// A bit of a file flips, or a file is truncated or deleted.
    Corrupt,
}

use DurableFault as F;

const RESTARTS: [DurableFault; 6] =
    [F::RestartOne, F::RestartQuorum, F::RestartRing, F::DieWhileSending, F::CutInStorage, F::Stop];
const CHURN: [DurableFault; 4] = [F::Join, F::Leave, F::Gateway, F::Remove];
const DISKS: [DurableFault; 6] = [F::FailSync, F::Stall, F::Full, F::Wipe, F::OldCopy, F::Corrupt];

/// What the operator does in one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// Never [`Storage::Memory`].
    pub storage: Storage,
    /// The ring at the start, if the run has an upgrade.
    pub upgrade_from: Option<UpgradeFrom>,
    /// If the upgrade pauses for the lasting faults: after how many steps, or at the latest before it is
    /// finished.
    pub upgrade_pause: Option<u64>,
    /// The enabled faults.
    pub faults: Vec<DurableFault>,
    /// Whether nodes may restart at other addresses.
    pub moves_addresses: bool,
}

impl Plan {
    pub(crate) fn has(&self, fault: DurableFault) -> bool {
        self.faults.contains(&fault)
    }
}

/// Picks the node count of a durable run outside a swarm.
pub fn nodes(seed: u64) -> u8 {
    let mut d = SimRng::new(!seed, RngStream::DurableSettings);
    d.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 7]).unwrap_or(3)
}

impl Settings {
    /// Gives the nodes disks, and the run an operator, unless `storage` is [`Storage::Memory`].
    pub fn with_storage(mut self, storage: Storage) -> Settings {
        if storage == Storage::Memory {
            return self;
        }
        let mut d = SimRng::new(self.seed, RngStream::DurableSettings);
        self.disk = DiskSettings {
            segment_bytes: d.pick(&[1536, 4096, 4096, 16 << 10]).unwrap_or(4096),
            sync_latency: Duration::from_micros(d.pick(&[100, 1000, 4000, 15_000]).unwrap_or(1000)),
        };
        self.config.wal_slack_bytes = d.pick(&[4 << 10, 16 << 10, 64 << 10]).unwrap_or(16 << 10);
        self.config.replace_after = self.scaled(Duration::from_secs(d.pick(&[2, 5, 5, 20, 60]).unwrap_or(5)));
        self.config.disk_stall_after = self.scaled(self.config.disk_stall_after);
        if self.scenario == Scenario::Commits {
            // Its large transactions would keep the nodes writing checkpoints.
            self.config.wal_slack_bytes *= 8;
        } else if self.scenario == Scenario::Deltas {
            // Restarts should also replay long logs, which fill the change logs again.
            self.config.wal_slack_bytes *= 4;
        } else if self.scenario == Scenario::Autoscaler {
            // So would its large values. Its own steps stand in for the operator's faults.
            (self.disk.segment_bytes, self.config.wal_slack_bytes) = (256 << 10, 4 << 20);
        } else {
            self.records_check_interval = 16;
        }
        if let Some(swarm) = &mut self.swarm {
            // The operator has its own versions of these.
            swarm.faults.retain(|f| !matches!(f, Fault::Crash | Fault::Join | Fault::Leave));
        }
        let all = [&RESTARTS[..], &CHURN, &DISKS].concat();
        let faults = match self.profile {
            Profile::Steady => Vec::new(),
            Profile::Messages => RESTARTS.to_vec(),
            Profile::Churn => [&CHURN[..], &CHURN, &RESTARTS].concat(),
            Profile::Crash | Profile::All => all,
            Profile::Swarm if d.chance(400) => (0..=d.below(3)).filter_map(|_| d.pick(&all)).collect(),
            Profile::Swarm => all.into_iter().filter(|_| d.chance(500)).collect(),
        };
        let moves_addresses = self.profile != Profile::Steady && d.chance(400);
        let (memory, durable) = (UpgradeFrom::Memory, UpgradeFrom::Durable);
        let origins = if matches!(self.scenario, Scenario::Commits | Scenario::Listings) {
            [durable; 4]
        } else {
            [memory, memory, durable, durable]
        };
        let upgrade_from = d.pick(&origins).filter(|_| storage == Storage::Upgrade);
        self.plan = Some(Plan { storage, upgrade_from, upgrade_pause: None, faults, moves_addresses });
        self
    }
}
