//! Resources: frames, memory and CPU time.
//!
//! Every limit in bytes is divided by [`SCALE`], and every byte takes that much longer to process. A value of
//! 16 KiB thus stands for one of 16 MiB. Sizes and work are measured here, without the node's own accounting.
//! `run::overload` sends the [`bursts`] that reach these limits.
//!
//! Checks:
//! 1. "frame": every message fits into a frame, and carries one batch of entries at most.
//! 2. "batch": every batch of the WAL is bounded in bytes.
//! 3. "memory": a node's replicas stay within its limit, and it takes no new replica that brings it close to
//!    that.
//! 4. "undecided": a leader's undecided entries are bounded in bytes, and none repeats another.
//! 5. "replay": a start takes about a second of CPU time.

pub mod bursts;
mod work;

pub(crate) use work::ReplayWork;

use crate::invariants::{Violation, violated};
use crate::relay;
use crate::settings::Settings;
use crate::size::{encoded_bytes, memory_bytes};
use core::time::Duration;
use dht::Config;
use dht::partition::Partition;
use messages::Message;
use messages::storage::{WalRecord, WriteBatch};
use paxos::{EntryPayload, Index, PaxosBody};
use ring::{NodeId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use store::Command;
use work::LoggedWork;

/// The factor between the sizes of production and those of a run.
pub const SCALE: usize = 1024;
/// The transport's frame limit.
const FRAME_BYTES_MAX: usize = (64 << 20) / SCALE;
/// The memory limit of every node.
const MEMORY_BYTES_MAX: usize = (768 << 20) / SCALE;
/// A new replica may bring a node to this share of its memory: the 85 % at which a learner refuses, and the
/// writes that arrive during the transfer.
const LEARNER_PER_MILLE_MAX: usize = 900;
/// Entries below this size may be proposed beyond `undecided_bytes_max`.
const SMALL_ENTRY_BYTES: usize = 1024;
/// Memory is measured once per this many batches of inputs.
const MEASURE_INTERVAL: u64 = 16;
/// Less work than this is added to the next.
const WORK_MIN: Duration = Duration::from_micros(200);

impl Settings {
    /// Scales the limits down, and adds the checks and bursts of this module. Call it after the storage is
    /// set.
    pub fn with_resources(mut self, has_resources: bool) -> Settings {
        if !has_resources {
            return self;
        }
        let (base, own) = (Config::default(), self.config);
        self.config = Config {
            // Some partitions are overloaded, and the others must not notice.
            partitions: own.partitions.max(8),
            value_bytes_max: base.value_bytes_max / SCALE,
            key_bytes_max: bursts::LONG_KEY_BYTES + 32,
            memory_bytes_max: MEMORY_BYTES_MAX,
            log_bytes_max: (64 << 20) / SCALE,
            history_bytes_max: base.history_bytes_max / SCALE,
            message_bytes_max: base.message_bytes_max / SCALE,
            batch_bytes_max: base.batch_bytes_max / SCALE,
            undecided_bytes_max: base.undecided_bytes_max / SCALE,
            wal_batch_bytes_max: base.wal_batch_bytes_max / SCALE,
            slice_work_bytes: base.slice_work_bytes / SCALE,
            replay_work_bytes_max: base.replay_work_bytes_max / SCALE,
            snapshot_chunk_bytes_max: own.snapshot_chunk_bytes_max.min(4096),
            snapshot_in_flight_bytes_max: base.snapshot_in_flight_bytes_max / SCALE,
            shed_above_per_mille: base.shed_above_per_mille,
            spread_bytes_min: base.spread_bytes_min,
            busy_operations_per_second: base.busy_operations_per_second,
            replace_after: own.replace_after.min(Duration::from_secs(5)),
            // CPU time does not shrink with the timeouts.
            ping_interval: own.ping_interval.max(base.ping_interval),
            suspect_after: own.suspect_after.max(base.suspect_after),
            dead_after: own.dead_after.max(base.dead_after),
            ..own
        };
        // A slow network or disk alone would use up the second for which a partition may stall.
        self.network.delay = self.network.delay.min(Duration::from_millis(1));
        self.disk.sync_latency = self.disk.sync_latency.min(Duration::from_millis(4));
        self.topology.sizes.clear();
        self.records_check_interval = 128;
        self.has_resources = true;
        self
    }
}

/// What is known about one process.
#[derive(Debug, Default)]
struct Usage {
    /// The index up to which each replica's work has been charged.
    charged: BTreeMap<PartitionId, Index>,
    /// The CPU time that it has used and not yet waited for.
    time: Duration,
    batches: u64,
}

/// Measures the resources of all processes, and checks them against their limits.
#[derive(Debug)]
pub struct ResourceChecker {
    config: Config,
    work: LoggedWork,
    processes: BTreeMap<NodeId, Usage>,
}

impl ResourceChecker {
    /// A checker for nodes that should keep the limits of `config`.
    pub fn new(config: &Config) -> ResourceChecker {
        ResourceChecker { config: config.clone(), work: LoggedWork::default(), processes: BTreeMap::new() }
    }

    /// Forgets a process that has died.
    pub fn forget(&mut self, node: NodeId) {
        self.processes.remove(&node);
    }

    /// Checks and charges a message that a node sends.
    pub fn on_sent(&mut self, node: NodeId, message: &Message) -> Result<(), Violation> {
        let bytes = encoded_bytes(message);
        if bytes > FRAME_BYTES_MAX {
            let name = crate::names::message(message).1;
            return violated(
                "frame",
                format!("{node} sent {bytes} bytes in one {name}, and a frame has {FRAME_BYTES_MAX}"),
            );
        }
        for message in relay::contents(message) {
            self.check_entries(node, message)?;
            self.work.observe(message);
        }
        self.processes.entry(node).or_default().time += work::copy_time(bytes);
        Ok(())
    }

    /// A batch ends with the entry that reaches its limit. The factor allows for the node's estimate of
    /// sizes.
    fn check_entries(&self, node: NodeId, message: &Message) -> Result<(), Violation> {
        if let Message::Log { message, .. } = message
            && let PaxosBody::Accept { entries, .. } | PaxosBody::Decided { entries, .. } = &message.body
            && let Some((_, earlier)) = entries.split_last()
            && encoded_bytes(&earlier) > 2 * self.config.batch_bytes_max
        {
            return violated(
                "frame",
                format!("{node} sent {} bytes of entries at once", encoded_bytes(&entries.as_slice())),
            );
        }
        Ok(())
    }

    /// Charges a message that a node receives.
    pub fn on_received(&mut self, node: NodeId, message: &Message) {
        let usage = self.processes.entry(node).or_default();
        usage.time += work::copy_time(encoded_bytes(message));
        for message in relay::contents(message) {
            // The entries that a snapshot covers are never applied here.
            if let Message::SnapshotChunk { partition, snapshot: Some(snapshot), .. } = message {
                usage.charged.entry(*partition).and_modify(|index| *index = snapshot.index.max(*index));
            }
        }
    }

    /// Checks a batch that a node writes. Small entries have a second share, and the last message may exceed
    /// the limit. Checkpoints may add twice as much, and a frame.
    pub fn check_batch(&self, node: NodeId, batch: &WriteBatch) -> Result<(), Violation> {
        let (mut log_bytes, mut checkpoint_bytes) = (0, 0);
        for record in &batch.records {
            match record {
                WalRecord::Log { update, .. } => log_bytes += encoded_bytes(&update.entries),
                WalRecord::Checkpoint { update, .. } | WalRecord::SharedCheckpoint { update, .. } => {
                    checkpoint_bytes += encoded_bytes(&update.entries)
                }
                WalRecord::Chunk { chunk, .. } => checkpoint_bytes += encoded_bytes(chunk),
                WalRecord::Node(_) | WalRecord::Remove { .. } | WalRecord::Clear | WalRecord::Times(_) => {}
            }
        }
        let limit = 2 * (self.config.wal_batch_bytes_max + self.config.value_bytes_max);
        if log_bytes > limit || checkpoint_bytes > 2 * limit + FRAME_BYTES_MAX {
            let text = format!(
                "{node} writes {log_bytes} bytes of entries and {checkpoint_bytes} of checkpoints at once"
            );
            return violated("batch", text);
        }
        Ok(())
    }

    /// Checks a node after a batch of inputs. Returns the CPU time for which it is now busy, if any.
    pub fn on_handled<'a>(
        &mut self,
        node: NodeId,
        partitions: impl Iterator<Item = &'a Partition> + Clone,
    ) -> Result<Option<Duration>, Violation> {
        let usage = self.processes.entry(node).or_default();
        let mut learned = None;
        for p in partitions.clone() {
            let applied = p.log.chosen();
            if !usage.charged.contains_key(&p.id) && !p.log.members().contains(node) && usage.batches > 0 {
                learned = Some(p.id);
            }
            let charged = usage.charged.entry(p.id).or_insert(applied);
            usage.time += self.work.time(p, *charged, applied);
            *charged = applied.max(*charged);
        }
        if usage.charged.len() > partitions.clone().count() {
            usage.charged.retain(|id, _| partitions.clone().any(|p| p.id == *id));
        }
        usage.batches += 1;
        let time = (usage.time >= WORK_MIN).then(|| core::mem::take(&mut usage.time));
        if time.is_some() || learned.is_some() || usage.batches.is_multiple_of(MEASURE_INTERVAL) {
            self.check_memory(node, partitions.clone(), learned)?;
            partitions.filter(|p| p.log.is_leader()).try_for_each(|p| self.check_undecided(node, p))?;
        }
        Ok(time)
    }

    fn check_memory<'a>(
        &self,
        node: NodeId,
        partitions: impl Iterator<Item = &'a Partition> + Clone,
        learned: Option<PartitionId>,
    ) -> Result<(), Violation> {
        let limit = self.config.memory_bytes_max;
        let bytes = memory_bytes(partitions.clone(), true);
        if bytes > limit + FRAME_BYTES_MAX {
            return violated(
                "memory",
                format!("the replicas of {node} hold {bytes} bytes, and its limit is {limit}"),
            );
        }
        let Some(id) = learned else { return Ok(()) };
        let bytes = memory_bytes(partitions, false);
        if bytes > limit * LEARNER_PER_MILLE_MAX / 1000 {
            return violated(
                "memory",
                format!("{node} took {id}, and now has {bytes} bytes of data with a limit of {limit}"),
            );
        }
        Ok(())
    }

    /// Checks the entries that this leader has created. Those that it took over were bounded by their
    /// creators.
    fn check_undecided(&self, node: NodeId, p: &Partition) -> Result<(), Violation> {
        let (mut operations, mut bytes) = (BTreeSet::new(), 0);
        for (index, entry) in p.log.undecided().filter(|(_, e)| e.created_by == p.log.promised()) {
            let EntryPayload::Apply(Command::Execute { seq, .. }) = &entry.command else { continue };
            if !operations.insert((seq.session, seq.seq)) {
                return violated(
                    "undecided",
                    format!("{node} proposed {seq:?} again as entry {index} of {}", p.id),
                );
            }
            bytes += Some(encoded_bytes(entry)).filter(|bytes| *bytes >= SMALL_ENTRY_BYTES).unwrap_or(0);
        }
        if bytes > self.config.undecided_bytes_max + 2 * self.config.value_bytes_max {
            return violated(
                "undecided",
                format!("{node} has {bytes} bytes of undecided entries in {}", p.id),
            );
        }
        Ok(())
    }
}
