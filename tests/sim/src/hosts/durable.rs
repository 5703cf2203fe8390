//! Script verbs for durable nodes, their disks, and nodes of other kinds.
//!
//! A volume has the number of the host that first used it. Disk faults name the volume, which keeps its
//! number when it moves to another host.

use super::{Hosts, PARTITIONS};
use crate::machine::Machine;
use crate::network::address;
use crate::process::ProcessKind;
use crate::release::Release;
use crate::volume::{DATA_DIR, Exit, Volume, VolumeId};
use dht::{Config, Replay};
use messages::api::layout::{LayoutChange, LayoutReport};
use messages::api::{MemberView, NodeStats, NodeStatus, RemoveOutcome, UpgradeReport};
use messages::{Event, Reply, Request};
use ring::NodeId;
use std::path::Path;
use std::sync::Arc;
use storage::DataDir;
use storage::memory_disk::{Loss, MemoryDisk};

/// Production timeouts, with sizes so small that checkpoints and segment deletion happen all the time.
pub fn durable_config() -> Config {
    Config {
        partitions: PARTITIONS,
        wal_slack_bytes: 16 << 10,
        snapshot_chunk_bytes_max: 300,
        ..Config::default()
    }
}

/// Reads the data directory on a disk that no process uses.
pub fn replay(disk: MemoryDisk) -> Result<Replay, storage::Error> {
    let mut replay = Replay::default();
    let dir = DataDir::open_read_only(Arc::new(disk), Path::new(DATA_DIR))?;
    let needed = dir.needed_streams(|_| ())?;
    dir.replay(|batch, end_position, _| replay.apply(needed.filter(batch), end_position))?;
    Ok(replay)
}

impl Hosts {
    /// Creates a fully replicated ring of durable hosts 1 to `count`, with [`durable_config`].
    pub fn durable_ring(seed: u64, count: u16) -> Hosts {
        Hosts::with(seed, durable_config()).formed_durable(count)
    }
}

impl<M: Machine> Hosts<M> {
    /// Starts durable hosts 1 to `count`, each naming all of them, and waits until the ring is fully
    /// replicated and its disks are idle.
    pub fn formed_durable(mut self, count: u16) -> Hosts<M> {
        let all: Vec<u16> = (1..=count).collect();
        for host in &all {
            self.start_durable(*host, &all);
        }
        self.until("the ring formed", |h| h.is_fully_replicated(usize::from(count)));
        self.settle_logs();
        self.until("the disks are idle", |h| h.is_fully_replicated(usize::from(count)) && h.are_disks_idle());
        self
    }

    /// Starts or restarts a durable process from the volume with its host's number. It must start.
    pub fn start_durable(&mut self, host: u16, seeds: &[u16]) -> NodeId {
        self.start_from(host, host, seeds).unwrap_or_else(|exit| panic!("host {host} exits: {exit:?}"))
    }

    /// Restarts durable members from their volumes, without join addresses.
    pub fn restart(&mut self, hosts: &[u16]) {
        for host in hosts {
            self.start_durable(*host, &[]);
        }
    }

    /// Starts a durable process from any volume, killing what runs at the host or on the volume.
    pub fn start_from(&mut self, host: u16, volume: VolumeId, seeds: &[u16]) -> Result<NodeId, Exit> {
        self.cluster.start_durable(host, volume, seeds, false).expect("no invariant is violated")
    }

    /// Starts a durable process with `--create`.
    pub fn create_durable(&mut self, host: u16, seeds: &[u16]) -> Result<NodeId, Exit> {
        self.cluster.start_durable(host, host, seeds, true).expect("no invariant is violated")
    }

    /// Installs a release on these hosts, for the processes that start there from now on.
    pub fn install(&mut self, hosts: &[u16], release: Release) {
        hosts.iter().for_each(|host| self.cluster.install(*host, release));
    }

    /// Starts a virtual node of a process with a data directory.
    pub fn start_gateway(&mut self, host: u16, seeds: &[u16]) -> NodeId {
        self.cluster.start_as(ProcessKind::Gateway, host, seeds, false).expect("no invariant is violated")
    }

    /// Whether a process runs at the host.
    pub fn is_running(&self, host: u16) -> bool {
        self.cluster.process_at(address(host)).is_some()
    }

    /// The node at a host.
    pub fn node(&self, host: u16) -> &M {
        &self.cluster.process_at(address(host)).unwrap_or_else(|| panic!("host {host} is down")).machine
    }

    /// The events that the processes at a host have emitted, oldest first.
    pub fn events(&self, host: u16) -> &[Event] {
        self.cluster.emitted_events(address(host))
    }

    /// A volume, for faults and inspection.
    pub fn volume(&mut self, volume: VolumeId) -> &mut Volume {
        self.cluster.volume(volume)
    }

    /// Why the last process on a volume ended; `None` while it runs.
    pub fn exit(&self, volume: VolumeId) -> Option<Exit> {
        self.cluster.volumes().find(|v| v.0 == volume).and_then(|v| v.1.exit.clone())
    }

    /// Whether no batch is in flight.
    pub fn are_disks_idle(&self) -> bool {
        self.cluster.volumes().all(|(_, v)| v.batch_in_flight().is_none())
    }

    /// Cuts the power of a volume's machine, which loses everything that is not synced.
    pub fn cut_power(&mut self, volume: VolumeId) {
        self.cluster.cut_power(volume, Loss::All);
    }

    /// Cuts the power of all machines with a volume at the same instant.
    pub fn cut_all_power(&mut self) {
        self.cluster.cut_all_power(Loss::All);
    }

    /// Copies a volume, for [`Volume::restore`].
    pub fn copy(&mut self, volume: VolumeId) -> MemoryDisk {
        self.volume(volume).disk().fork()
    }

    /// What a start from a volume would read now, including writes that are not synced.
    pub fn stored(&mut self, volume: VolumeId) -> Replay {
        replay(self.copy(volume)).expect("the directory is readable")
    }

    /// Runs single events until the condition holds, for a fault that must hit between two of them.
    pub fn step_until(&mut self, what: &str, condition: impl Fn(&mut Hosts<M>) -> bool) {
        let end = self.cluster.now() + super::LIMIT;
        while !condition(self) {
            assert!(self.cluster.now() < end, "{what}: not within {:?}", super::LIMIT);
            self.step();
        }
    }

    /// Sends SIGTERM to a durable process, which exits. Returns whether it has left every partition a quorum.
    pub fn stop(&mut self, host: u16) -> bool {
        let is_clean =
            matches!(self.call(host, Request::Stop), Reply::Stopped(left) if left.without_quorum == 0);
        if self.is_running(host) {
            self.crash(host);
        }
        is_clean
    }

    /// Asks a process to leave, and waits until it has left and exited.
    pub fn leave(&mut self, host: u16) {
        for _ in 0..12 {
            if self.call(host, Request::Leave) == (Reply::Left { is_clean: true }) {
                return;
            }
        }
        panic!("host {host} never left\n{}", self.node(host).describe());
    }

    /// Runs `kvnode remove` at a host.
    pub fn remove(&mut self, host: u16, node: NodeId) -> RemoveOutcome {
        let Reply::Removed(outcome) = self.call(host, Request::Remove { node }) else {
            panic!("host {host} did not answer the removal of {node}")
        };
        outcome
    }

    /// Runs `kvnode upgrade finish` at a host.
    pub fn finish_upgrade(&mut self, host: u16, is_dry_run: bool) -> UpgradeReport {
        let Reply::Upgrade(report) =
            self.call(host, Request::FinishUpgrade { level: messages::compat::Level::NEWEST, is_dry_run })
        else {
            panic!("host {host} did not report on the upgrade")
        };
        *report
    }

    /// Runs `kvnode replicas` or `kvnode placement` at a host. The default change only reports the progress.
    pub fn change_layout(&mut self, host: u16, change: LayoutChange) -> LayoutReport {
        let reply = self.call(host, Request::ChangeLayout { change, is_dry_run: false });
        let Reply::Layout(report) = reply else { panic!("host {host} answered {reply:?}") };
        *report
    }

    /// The status of a host.
    pub fn status(&mut self, host: u16) -> NodeStatus {
        let Reply::Status(status) = self.call(host, Request::Status) else {
            panic!("host {host} has no status")
        };
        *status
    }

    /// The statistics of a host.
    pub fn stats(&mut self, host: u16) -> NodeStats {
        let Reply::Stats(stats) = self.call(host, Request::Stats) else {
            panic!("host {host} has no statistics")
        };
        *stats
    }

    /// What a host knows about the process at host `other`.
    pub fn member(&mut self, host: u16, other: u16) -> MemberView {
        let Reply::Members(members) = self.call(host, Request::Members) else {
            panic!("host {host} lists no members")
        };
        let found = members.into_iter().find(|m| m.info.node.id == self.at(other));
        found.unwrap_or_else(|| panic!("host {host} does not know host {other}"))
    }

    /// Submits a request and waits for its reply.
    pub fn call(&mut self, host: u16, request: Request) -> Reply {
        let id = self.submit(host, request);
        self.reply(id).unwrap_or_else(|| panic!("host {host} died before it replied"))
    }
}
