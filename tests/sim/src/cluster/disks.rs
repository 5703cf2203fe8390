//! Durable processes: starts from a volume, writes and syncs as events, power cuts, and disk faults.

use super::{Cluster, Queued};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::mutant;
use crate::mutation::Rule;
use crate::network::address;
use crate::process::{Input, ProcessKind};
use crate::resources::ReplayWork;
use crate::volume::{Exit, InFlight, Volume, VolumeId};
use core::time::Duration;
use messages::api::AddressReport;
use messages::compat::Level;
use messages::storage::{WalRecord, WriteBatch};
use ring::{NodeId, NodeKind, NodeRef};
use std::net::SocketAddr;
use storage::memory_disk::{Loss, MemoryDisk};

/// How long a batch for which the disk has no space waits before it is retried.
const FULL_RETRY_DELAY: Duration = Duration::from_millis(100);

impl<M: Machine> Cluster<M> {
    /// A volume, which is empty when it is first used.
    pub fn volume(&mut self, id: VolumeId) -> &mut Volume {
        let draw = &mut self.disk_draw;
        self.volumes.entry(id).or_insert_with(|| Volume::new(MemoryDisk::new(draw.bits())))
    }

    /// The volumes that have been used.
    pub fn volumes(&self) -> impl Iterator<Item = (VolumeId, &Volume)> {
        self.volumes.iter().map(|(id, volume)| (*id, volume))
    }

    /// Starts a durable process at `host` from a volume. Any process at that host or on that volume is
    /// killed. The inner error says why the process exited instead.
    pub fn start_durable(
        &mut self,
        host: u16,
        volume: VolumeId,
        seeds: &[u16],
        skip_probation: bool,
    ) -> Result<Result<NodeId, Exit>, Violation> {
        let seeds = seeds.iter().map(|h| address(*h)).collect();
        self.boot(address(host), volume, seeds, skip_probation)
    }

    pub(super) fn boot(
        &mut self,
        addr: SocketAddr,
        id: VolumeId,
        seeds: Vec<SocketAddr>,
        skip_probation: bool,
    ) -> Result<Result<NodeId, Exit>, Violation> {
        for node in self.at_address.get(&addr).copied().into_iter().chain(self.user_of(id)) {
            self.crash(node);
        }
        let fresh = NodeId::new(NodeKind::Durable, self.disk_draw.bits());
        let (clock, seed) = self.draw_clock_and_seed();
        self.volume(id);
        let (mut settings, now) = (self.settings_of(addr), clock.local(self.now));
        // The monotonic clock starts anywhere, but the wall clock goes on from the times in the WAL.
        settings.config.clock_origin_ms = self.unix_ms().map(|unix_ms| unix_ms - now.0.div_ceil(1000));
        let settings = &settings;
        let volume = self.volumes.get_mut(&id).expect("the volume was just made");
        let damaged = core::cell::Cell::new(Vec::new());
        let restore = |id, replay: dht::Replay| {
            damaged.set(replay.damaged_logs().map(|(partition, log)| (partition, log.clone())).collect());
            M::restore(settings, NodeRef { id, addr }, seed, now, replay)
        };
        let skips_tail = settings.mutation.is_some_and(|m| m.rule == Rule::TailSynced);
        let mut work = ReplayWork::default();
        let on_batch = |batch: &WriteBatch| work.add(batch);
        let (node, mut machine) =
            match volume.boot(fresh, settings.disk.segment_bytes, skips_tail, on_batch, restore) {
                Ok(started) => started,
                Err(exit) => {
                    volume.release(exit.clone());
                    self.transcript.line(self.now, format_args!("volume {id} does not start: {exit:?}"));
                    self.check_exit(id, &exit)?;
                    return Ok(Err(exit));
                }
            };
        assert!(!self.processes.contains_key(&node), "two copies of {node} cannot run at once");
        volume.exit = None;
        machine.set_disk_full(volume.is_nearly_full);
        // A replica that has dropped its records to make room for a snapshot must still have its log.
        let damaged = damaged.take().into_iter().filter(|_| !volume.is_tampered());
        let logs = machine.partitions().map(|p| (p.id, p.log.clone())).chain(damaged);
        let shared = machine.core().into_iter().flat_map(dht::DhtNode::shared_logs);
        let logs = logs.chain(shared.clone().map(|shared| (shared.id, shared.log.clone())));
        self.sync_rules.on_restored(node, logs, volume.is_tampered())?;
        self.sync_rules.on_tables_restored(node, shared);
        if volume.is_tampered() {
            self.shared_logs.forget_history();
        }
        if self.resources.is_some() {
            work.check(node, machine.partitions())?;
        }
        if node != fresh {
            self.coverage.count("restart from disk");
            if !self.volume(id).is_tampered() && self.scrub(id) > 0 {
                return violated(
                    "restart",
                    format!("volume {id} is intact, but the scrubber reports damage"),
                );
            }
            if machine.partitions().any(|p| p.log.undecided().next().is_some()) {
                self.coverage.count("restart with undecided entries");
            }
        }
        let me = NodeRef { id: node, addr };
        self.launch(me, ProcessKind::Durable(id), machine, clock, seeds, skip_probation)?;
        Ok(Ok(node))
    }

    /// Tells every process that a node at `host` has read this much of its data directory.
    pub fn report_loading(&mut self, host: u16, node: NodeId, loaded_bytes: u64) {
        self.report_address(host, AddressReport::Loading { node, loaded_bytes });
    }

    /// Tells every process what its transport has found at `host`.
    pub fn report_address(&mut self, host: u16, report: AddressReport) {
        for p in self.processes.values_mut() {
            p.machine.handle_address(p.clock.local(self.now), address(host), report);
        }
    }

    /// Tells the checkers that a test has stored this feature level in a stopped node's directory.
    pub fn on_level_stored(&mut self, node: NodeId, level: Level) {
        self.sync_rules.on_level_stored(node, level);
    }

    /// The process that runs on a volume.
    fn user_of(&self, id: VolumeId) -> Option<NodeId> {
        self.volumes.get(&id).filter(|v| v.is_in_use()).and_then(|v| v.node)
    }

    /// Cuts the power of a volume's machine. Its process dies, if it has one.
    pub fn cut_power(&mut self, id: VolumeId, loss: Loss) {
        if let Some(node) = self.user_of(id) {
            self.crash(node);
        }
        self.transcript.note(self.now, "power cut", &[u64::from(id)]);
        self.transcript.line(self.now, format_args!("power cut of volume {id}, losing {loss:?}"));
        self.volume(id).disk().power_cut(loss);
    }

    /// Cuts the power of every volume's machine at the same instant.
    pub fn cut_all_power(&mut self, loss: Loss) {
        for id in self.volumes.keys().copied().collect::<Vec<_>>() {
            self.cut_power(id, loss);
        }
    }

    /// Replaces a volume with an empty one. Its process dies, if it has one.
    pub fn wipe(&mut self, id: VolumeId) {
        if let Some(node) = self.user_of(id) {
            self.crash(node);
        }
        self.transcript.line(self.now, format_args!("volume {id} is wiped"));
        self.volumes.remove(&id);
    }

    /// Makes a disk complete no write or sync, or lets it continue.
    pub fn stall_disk(&mut self, id: VolumeId, is_stalled: bool) {
        self.transcript.line(self.now, format_args!("volume {id} is stalled: {is_stalled}"));
        let volume = self.volume(id);
        volume.is_stalled = is_stalled;
        if !is_stalled && core::mem::take(&mut volume.is_blocked) {
            self.schedule_disk(id, Duration::ZERO);
        }
    }

    /// Tells a volume's process, and later ones, whether the disk is nearly full.
    pub fn set_nearly_full(&mut self, id: VolumeId, is_full: bool) {
        self.transcript.line(self.now, format_args!("volume {id} is nearly full: {is_full}"));
        self.volume(id).is_nearly_full = is_full;
        if let Some(p) = self.user_of(id).and_then(|node| self.processes.get_mut(&node)) {
            p.machine.set_disk_full(is_full);
        }
    }

    /// Ends a stall of a disk, and frees its space.
    pub fn repair_disk(&mut self, id: VolumeId) {
        self.volume(id).disk().set_capacity(None);
        self.volume(id).sync_delay = Duration::ZERO;
        self.set_nearly_full(id, false);
        self.stall_disk(id, false);
    }

    /// Deletes the files of a volume's process. Its syncs would still succeed, so the server stops writing
    /// and tells the node.
    pub fn lose_files(&mut self, id: VolumeId) {
        self.transcript.line(self.now, format_args!("the files of volume {id} are deleted"));
        let Some(p) = self.user_of(id).and_then(|node| self.processes.get_mut(&node)) else { return };
        self.sync_rules.on_files_lost(p.me.id);
        if self.settings.mutation.is_none_or(|m| m.rule != Rule::FilesChecked) {
            p.machine.set_disk_gone();
            self.stall_disk(id, true);
        }
    }

    /// Runs one pass of the scrubber on a volume that is in use. Returns the number of damaged files.
    pub fn scrub(&mut self, id: VolumeId) -> usize {
        let mut damaged = 0;
        if let Some(wal) = &self.volume(id).wal {
            wal.scrubber().pass(&mut |_| true, &mut |_| damaged += 1);
        }
        damaged
    }

    /// Takes a process's next batch, if it has one, and schedules its write.
    pub(super) fn begin_write(&mut self, node: NodeId, id: VolumeId) -> Result<(), Violation> {
        if self.volume(id).in_flight.is_some() {
            return Ok(());
        }
        if self.processes.get_mut(&node).is_some_and(|p| p.machine.poll_scrub()) {
            let has_damage = self.scrub(id) > 0;
            self.processes.get_mut(&node).into_iter().for_each(|p| p.machine.handle_scrubbed(has_damage));
        }
        let damaged = self.volume(id).wal.as_mut().filter(|wal| wal.maintenance().is_damaged());
        let last_damaged = match damaged.map_or(Ok(None), storage::Wal::abandon_damaged) {
            Ok(last_batch) => last_batch,
            Err(error) => return self.exit(node, error.into()),
        };
        let space = self.volume(id).wal_space();
        let Some(p) = self.processes.get_mut(&node) else { return Ok(()) };
        p.machine.set_wal_space(space);
        if let Some(last_batch) = last_damaged {
            p.machine.rewrite_wal(last_batch);
        }
        let Some(mut batch) = p.machine.poll_write() else { return Ok(()) };
        batch.set_time(self.unix_ms().unwrap_or(0));
        self.transcript.line(self.now, format_args!("{node} writes {batch:?}"));
        self.resources.iter().try_for_each(|r| r.check_batch(node, &batch))?;
        self.volume(id).in_flight = Some(InFlight { batch, is_written: false });
        let delay = self.disk_draw.heavy_tailed(self.settings.disk.sync_latency / 4);
        self.schedule_disk(id, delay);
        Ok(())
    }

    /// The wall clock of the hosts with a disk, if the run has one.
    fn unix_ms(&self) -> Option<u64> {
        self.settings.config.clock_origin_ms.map(|origin_ms| origin_ms + self.now.0 / 1000)
    }

    fn schedule_disk(&mut self, id: VolumeId, after: Duration) {
        if let Some(p) = self.user_of(id).and_then(|node| self.processes.get(&node)) {
            let (node, serial) = (p.me.id, p.serial);
            self.queue_at(self.now + after, Queued::Disk { node, serial });
        }
    }

    /// Writes or syncs the batch in flight.
    pub(super) fn step_disk(&mut self, node: NodeId, serial: u64) -> Result<(), Violation> {
        let Some(p) = self.processes.get(&node).filter(|p| p.serial == serial) else { return Ok(()) };
        let (me, ProcessKind::Durable(id)) = (p.me, p.kind) else { return Ok(()) };
        let (rule, disk) = (self.settings.mutation.map(|m| m.rule), self.settings.disk);
        let volume = self.volume(id);
        if volume.is_stalled {
            volume.is_blocked = true;
            return Ok(());
        }
        let (Some(wal), Some(in_flight)) = (&mut volume.wal, &mut volume.in_flight) else { return Ok(()) };
        if !in_flight.is_written {
            let stored = rule.and_then(|rule| mutant::stored_batch(rule, &in_flight.batch));
            let delay = match wal.write(stored.as_ref().unwrap_or(&in_flight.batch)) {
                Ok(()) => {
                    in_flight.is_written = true;
                    if rule == Some(Rule::SegmentsKept) {
                        mutant::delete_segments_early(volume.disk(), disk.segment_bytes).ok();
                    }
                    volume.sync_delay + self.disk_draw.heavy_tailed(disk.sync_latency)
                }
                Err(storage::Error::Full { .. }) => {
                    self.coverage.count("write to a full disk");
                    FULL_RETRY_DELAY
                }
                Err(error) => return self.exit(node, error.into()),
            };
            self.schedule_disk(id, delay);
            return Ok(());
        }
        let end_position = match wal.sync() {
            Ok(end_position) => end_position,
            Err(error) => return self.exit(node, error.into()),
        };
        let (maintenance, used_bytes) = (wal.maintenance(), wal.used_bytes());
        let maintained = if maintenance.is_due() { maintenance.run() } else { Ok(()) };
        let has_shrunk = wal.used_bytes() < used_bytes;
        let Some(InFlight { batch, .. }) = volume.in_flight.take() else { return Ok(()) };
        if has_shrunk {
            self.coverage.count("segment deleted");
        }
        self.transcript.line(self.now, format_args!("{node} has synced batch {}", batch.number));
        self.count_records(&batch);
        self.sync_rules.on_synced(node, batch)?;
        match maintained {
            Ok(()) | Err(storage::Error::Full { .. }) => self.deliver(me, Input::Synced { end_position }),
            Err(error) => self.exit(node, error.into()),
        }
    }

    fn count_records(&mut self, batch: &WriteBatch) {
        for record in &batch.records {
            let point = match record {
                WalRecord::Log { .. } | WalRecord::Node(_) | WalRecord::Times(_) => continue,
                WalRecord::Chunk { chunk, .. } if chunk.number == 0 => continue,
                WalRecord::Chunk { .. } => "checkpoint in several chunks",
                WalRecord::Checkpoint { update, .. } if update.entries.is_empty() => "checkpoint",
                WalRecord::Checkpoint { .. } => "checkpoint with undecided entries",
                WalRecord::SharedCheckpoint { .. } => "checkpoint of a shared log",
                WalRecord::Remove { .. } => "stored replica removed",
                WalRecord::Clear => "stored ring abandoned",
            };
            self.coverage.count(point);
        }
    }

    /// Ends a process that exits by itself.
    pub(super) fn exit(&mut self, node: NodeId, exit: Exit) -> Result<(), Violation> {
        let Some(kind) = self.processes.get(&node).map(|p| p.kind) else { return Ok(()) };
        self.transcript.line(self.now, format_args!("{node} exits: {exit:?}"));
        self.end_process(node, exit.clone());
        let ProcessKind::Durable(id) = kind else { return Ok(()) };
        self.check_exit(id, &exit)
    }

    fn check_exit(&mut self, id: VolumeId, exit: &Exit) -> Result<(), Violation> {
        self.coverage.count(&format!("exit {}", crate::coverage::variant(exit)));
        if matches!(exit, Exit::Damaged(_) | Exit::Outdated) && !self.volume(id).is_tampered() {
            return violated("restart", format!("volume {id} is intact, but was refused: {exit:?}"));
        }
        Ok(())
    }

    /// Closes the volume of a process that has ended.
    pub(super) fn release_volume(&mut self, node: NodeId, id: VolumeId, exit: Exit) {
        if let Some(InFlight { batch, is_written }) = self.volume(id).in_flight.take() {
            self.coverage.count(if is_written {
                "death between write and sync"
            } else {
                "death before a write"
            });
            self.sync_rules.on_abandoned(node, &batch);
        }
        self.volume(id).release(exit);
    }
}
