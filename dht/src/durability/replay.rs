//! Rebuilds a node's state from its write-ahead log (WAL), at a start or for the offline commands that
//! inspect and recover a data directory. The caller reads the files, and passes each batch to
//! `Replay::apply`.
//!
//! One WAL holds the records of all replicas. A checkpoint record completes a replica's stream of chunks with
//! the state of the replica's Paxos log, and log records then continue from there. The start of the WAL is
//! deleted over time, so a partition's records before its first checkpoint are ignored.
//!
//! A replica whose checkpoint lacks chunks is *damaged*: it has its log, and with it its votes, but no data.
//! The caller skips the chunks of all but each partition's last checkpoint (`storage::NeededStreams`),
//! because a stream is built in memory beside the replica that it replaces. So every replica counts as
//! damaged until its last checkpoint.
//!
//! Puts of plain keys are *deferred*: they stay unapplied in their replicas' logs, and `apply_deferred` later
//! applies them one partition at a time. In the order of the WAL they alternate between all partitions, and
//! most of their time would go to cache misses.
//!
//! The entries of a joined partition are only in the records of its shared log, and are passed on to it as
//! they are read. A partition skips the parts that its checkpoint has, so the checkpoints can be of any age.
//!
//! An offline command can skip damaged batches (`skip_damage`), which leaves *gaps* in the logs. A replica's
//! replay ends at a gap in its log. A shared log's entries are *unlinked* if a gap separates them from its
//! last checkpoint. If this node is the log's only member, its partitions still take their parts from those
//! entries, so the gap ends only the partitions that had a part in it.
//!
//! A replica *retains* applied entries in memory, so that lagging members can catch up without a snapshot.
//! The replay limits their size.

use crate::config::{Config, SURPLUS_LOG_BYTES_MAX};
use crate::context::boots::RECOVERY_BOOTS;
use crate::context::journal::{Journal, Stream, StreamKind, WalPosition};
use crate::partition::Partition;
use core::fmt;
use messages::compat::Level;
use messages::greeting::BootMark;
use messages::storage::{NodeRecord, RecordTimes, WalRecord, WriteBatch};
use paxos::shared::{SharedTable, log_id};
use paxos::{Entry, EntryPayload, Index, LogSnapshot, LogUpdate, Outbox, Replica};
use ring::{NodeId, PartitionId, Time};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use store::{Action, Change, Command, IncomingSnapshot, Records, SnapshotChunk};

/// The most bytes of deferred puts that wait to be applied.
const DEFERRED_BYTES_MAX: usize = 16 << 20;

/// The size of the retained logs is checked whenever this much of the WAL has been read.
const MEASURE_INTERVAL_BYTES: u64 = 1 << 20;

/// The start of 2025. A record with an earlier time was written while the wall clock was not set. That time
/// is ignored, or all TTLs would seem to have expired once the clock is right.
const SET_CLOCK_MS_MIN: u64 = 1_735_689_600_000;

/// Why a node cannot start from its WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// The node has handed over its replicas and left. Nothing in the directory is needed any more.
    HasLeft,
    /// An operator has removed the node from its ring.
    Removed,
    /// A peer has shown that the directory is an old copy.
    Outdated,
    /// The ring is at this feature level, which this release does not support.
    FeatureLevel(Level),
    /// The WAL belongs to this other node.
    WrongNode(NodeId),
    /// The records are intact, but contradict each other.
    Inconsistent,
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RestoreError::HasLeft => write!(f, "the node has left its ring"),
            RestoreError::Removed => write!(f, "the node was removed from its ring"),
            RestoreError::Outdated => {
                write!(f, "the directory is older than what the node has told its peers")
            }
            RestoreError::FeatureLevel(level) => {
                write!(f, "the ring is at the unknown feature level {level}")
            }
            RestoreError::WrongNode(id) => write!(f, "the log belongs to node {id}"),
            RestoreError::Inconsistent => write!(f, "the records of the log contradict each other"),
        }
    }
}

impl core::error::Error for RestoreError {}

/// What a WAL holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplaySummary {
    /// The node's state; `None` if nothing was written yet.
    pub node: Option<NodeRecord>,
    /// Intact replicas.
    pub replicas: usize,
    /// Replicas whose snapshot is damaged. They keep their votes, and get their data from another member.
    pub damaged: Vec<PartitionId>,
    /// Replicas that end at a gap left by [`Replay::skip_damage`], or that it may have put out of step with
    /// their shared log.
    pub truncated: Vec<PartitionId>,
    /// Keys in the intact replicas.
    pub keys: usize,
    /// The memory that they take.
    pub bytes: usize,
    /// A measure of the replay's work: the bytes that applying the commands has processed, beyond the
    /// commands themselves.
    pub work_bytes: usize,
}

/// A replica as of the batches read so far.
#[derive(Debug)]
pub(crate) struct ReplayedReplica {
    pub(crate) partition: Partition,
    /// The start of its snapshot. The WAL must be kept from there on.
    pub(crate) pin: WalPosition,
    pub(crate) is_damaged: bool,
    /// Whether its log has a gap, after which its records are ignored.
    ends_at_gap: bool,
    /// The bytes that its commands have processed since its checkpoint.
    pub(crate) work_bytes: usize,
}

impl ReplayedReplica {
    /// Applies the log's decided entries to the replica's data.
    fn apply_decided(&mut self) {
        if self.is_damaged {
            // It has no data to apply them to. Its log moves on, so that its votes stay valid.
            while self.partition.log.next_decided().is_some() {}
        } else {
            // Entries are retained without a limit on their number while sending them is cheaper than sending
            // a snapshot.
            let is_log_cheaper = self.partition.is_log_cheaper();
            self.partition.log.set_retains_all(is_log_cheaper);
            self.work_bytes += self.partition.replay_decided();
        }
    }
}

/// A stream whose checkpoint has not been read yet.
#[derive(Debug)]
struct ReplayedStream {
    stream: Stream,
    receiver: IncomingSnapshot,
    /// The replica's data, once the last chunk has been read. (`Records` are keys and values, not records of
    /// the WAL.)
    complete: Option<Records>,
    /// The size of its chunks so far.
    bytes: usize,
}

/// The state of a node after the batches read so far.
#[derive(Debug, Default)]
pub struct Replay {
    /// The node that had this data directory before, and has left (see [`Replay::succeeding`]).
    pub(crate) predecessor: Option<NodeId>,
    pub(crate) node: Option<NodeRecord>,
    pub(crate) replicas: BTreeMap<PartitionId, ReplayedReplica>,
    /// The shared logs, each with whether it has a gap.
    pub(crate) shared: BTreeMap<PartitionId, (Partition, bool)>,
    /// The bases that were read, from each of which a replay of the shared logs can begin.
    pub(crate) bases: VecDeque<WalPosition>,
    /// A partition can have one open stream of each kind: of its own replica, and of one that another node
    /// was sending.
    streams: BTreeMap<(PartitionId, StreamKind), ReplayedStream>,
    /// The number and the end of the last batch.
    pub(crate) last: WalPosition,
    /// The number of the oldest batch that is still needed, as the last batch states it.
    pub(crate) retain_from: u64,
    /// Whether [`Replay::skip_damage`] was called, so that a gap in a log is no error.
    has_gaps: bool,
    /// The number of the last batch that was not read, because it is damaged or obsolete.
    last_missing: u64,
    /// The unlinked entries that are not yet known to be decided, each with its shared log and index.
    unlinked: Vec<(PartitionId, Index, Arc<Entry<Command>>)>,
    /// The size of the puts that were deferred since all of them were last applied.
    deferred_bytes: usize,
    /// The settings of the node that is starting, if there is one.
    config: Option<Box<Config>>,
}

impl Replay {
    /// A replay whose retained logs stay within the memory limits of `config`.
    pub fn within(config: &Config) -> Replay {
        Replay { config: Some(Box::new(config.clone())), ..Replay::default() }
    }

    /// An empty replay, for a new node that takes over the directory of `predecessor`, which has left its
    /// ring ([`RestoreError::HasLeft`]). The ring may still wait for the predecessor, so the new node
    /// announces its retirement.
    pub fn succeeding(predecessor: NodeId) -> Replay {
        Replay { predecessor: Some(predecessor), ..Replay::default() }
    }

    /// Applies the next batch, which ends at `end_position`.
    ///
    /// # Errors
    ///
    /// [`RestoreError::Inconsistent`] if a record does not continue its partition's log.
    pub fn apply(&mut self, batch: WriteBatch, end_position: u64) -> Result<(), RestoreError> {
        // A batch starts where the last one has ended. The start of the first is unknown, so its end stands
        // for it.
        let is_first_batch = self.last.batch == 0;
        let start_position = if is_first_batch { end_position } else { self.last.position };
        let start = WalPosition { batch: batch.number, position: start_position };
        if batch.number > self.last.batch + 1 {
            self.last_missing = batch.number - 1;
        }
        // A `Times` record applies only to the record that follows it.
        let mut next_times = None;
        let mut can_be_base = true;
        for record in batch.records {
            let times: Option<Box<RecordTimes>> = next_times.take();
            match record {
                WalRecord::Times(next) => next_times = (next.unix_ms >= SET_CLOCK_MS_MIN).then_some(next),
                WalRecord::Node(node) => self.node = Some(*node),
                WalRecord::Log { partition, update } if partition.is_shared_log() => {
                    self.apply_shared_update(partition, update, times.as_deref())?
                }
                WalRecord::SharedCheckpoint { log, snapshot, table, update } => {
                    // The first such batch is a base. A later one is unless it is already noted, or has a
                    // replica's checkpoint before this record. `Journal::begin_shared_checkpoints` has the
                    // same rule.
                    if self.bases.back().is_none_or(|last| last.batch < start.batch && can_be_base) {
                        self.bases.push_back(start);
                    }
                    self.apply_shared_checkpoint(log, snapshot, table);
                    self.apply_shared_update(log, update, times.as_deref())?;
                }
                WalRecord::Log { partition, update } => {
                    self.apply_update(partition, update, times.as_deref())?
                }
                WalRecord::Chunk { partition, stream, chunk } => {
                    self.apply_chunk(Stream { partition, id: stream, start }, chunk);
                }
                WalRecord::Checkpoint { partition, stream, snapshot, update } => {
                    can_be_base = false;
                    self.apply_checkpoint(
                        Stream { partition, id: stream, start },
                        snapshot,
                        times.as_deref(),
                    );
                    self.apply_update(partition, update, times.as_deref())?;
                }
                WalRecord::Remove { partition } if partition.is_shared_log() => {
                    drop(self.shared.remove(&partition))
                }
                WalRecord::Remove { partition } => drop(self.replicas.remove(&partition)),
                WalRecord::Clear => {
                    self.replicas.clear();
                    self.shared.clear();
                    self.bases.clear();
                }
            }
        }
        self.last = WalPosition { batch: batch.number, position: end_position };
        self.retain_from = batch.retain_from;
        let crosses_interval =
            start_position / MEASURE_INTERVAL_BYTES != end_position / MEASURE_INTERVAL_BYTES;
        if crosses_interval {
            self.limit_logs();
        }
        Ok(())
    }

    /// Halves the longest retained logs if together they exceed their share of the memory. Without this, a
    /// replay could need more memory than the running node did, because the WAL also has the entries that the
    /// node had already dropped.
    fn limit_logs(&mut self) {
        let bytes_max = self.log_bytes_max();
        // The shared logs divide half of the limit, and the partitions' logs get what is left.
        let shared_bytes_max = bytes_max / 2 / self.shared.len().max(1);
        for (shared, _) in
            self.shared.values_mut().filter(|(shared, _)| shared.log_bytes() > shared_bytes_max)
        {
            while shared.log_bytes() > shared_bytes_max / 2
                && shared.log.retained().next().is_some_and(|(index, _)| index <= shared.log.chosen())
            {
                shared.log.truncate_log(0);
            }
        }
        let bytes_max = bytes_max.saturating_sub(self.shared_logs().map(Partition::log_bytes).sum());
        let log_bytes: usize = self.replicas.values().map(|replica| replica.partition.log_bytes()).sum();
        if log_bytes <= bytes_max {
            return;
        }
        // Only applied entries can be dropped from a log.
        self.apply_deferred();
        let average_bytes_max = bytes_max / self.replicas.len();
        for ReplayedReplica { partition, .. } in self.replicas.values_mut() {
            if partition.log_bytes() > average_bytes_max {
                partition.log.truncate_log(partition.log.retained_entries() / 2);
            }
        }
    }

    /// The limit on all retained logs together: the configured one, but at most half of the memory that the
    /// data leaves free.
    fn log_bytes_max(&self) -> usize {
        // An offline command has no settings.
        let Some(config) = &self.config else { return SURPLUS_LOG_BYTES_MAX };
        let replicas = self.replicas.values().map(|replica| replica.partition.records.bytes());
        let streams = self.streams.values().map(|open| open.bytes);
        let data_bytes: usize = replicas.chain(streams).sum();
        config.log_bytes_max.min(config.memory_bytes_max.saturating_sub(data_bytes) / 2)
    }

    /// Adds a chunk to its stream. `stream.start` is the start of the chunk's batch, and is kept only for the
    /// first chunk.
    fn apply_chunk(&mut self, stream: Stream, chunk: SnapshotChunk) {
        let key = (stream.partition, StreamKind::of(stream.id));
        // A new stream replaces one of its kind that was never completed.
        if chunk.number == 0 {
            self.streams.insert(
                key,
                ReplayedStream { stream, receiver: IncomingSnapshot::default(), complete: None, bytes: 0 },
            );
        }
        // The WAL may begin after the first chunk of a stream, whose other chunks are then useless.
        if let Some(open) = self.streams.get_mut(&key).filter(|open| open.stream.id == stream.id) {
            open.bytes += chunk.wire_bytes();
            open.complete = open.receiver.receive(chunk);
        }
    }

    /// Replaces the partition's replica with the stream that this checkpoint completes. `stream.start` is the
    /// start of the checkpoint's batch, and `snapshot` is the state of the Paxos log, without any data.
    fn apply_checkpoint(&mut self, stream: Stream, snapshot: LogSnapshot, times: Option<&RecordTimes>) {
        let replayed = self
            .streams
            .remove(&(stream.partition, StreamKind::of(stream.id)))
            .filter(|open| open.stream.id == stream.id);
        let (mut records, pin, is_damaged) = match replayed {
            // The WAL is needed from the first chunk on.
            Some(ReplayedStream { complete: Some(records), stream: first_chunk, .. }) => {
                (records, first_chunk.start, false)
            }
            // Chunks are missing, so only the votes are left. The WAL is needed from the checkpoint's own
            // batch on.
            Some(_) | None => (Records::default(), stream.start, true),
        };
        if let Some(times) = times {
            records.load_ttl_ages(snapshot.index, Time(times.unix_ms.saturating_mul(1000)), &times.ages);
        }
        let partition = Partition::new(stream.partition, Replica::from_snapshot(snapshot), records);
        self.replicas.insert(
            stream.partition,
            ReplayedReplica { partition, pin, is_damaged, ends_at_gap: false, work_bytes: 0 },
        );
    }

    /// Continues a replica's log, and applies or defers the entries that are decided.
    fn apply_update(
        &mut self,
        id: PartitionId,
        update: LogUpdate<Command>,
        times: Option<&RecordTimes>,
    ) -> Result<(), RestoreError> {
        // Before its first checkpoint, and after a gap, a partition has no log that this could continue.
        let Some(replica) = self.replicas.get_mut(&id).filter(|replica| !replica.ends_at_gap) else {
            return Ok(());
        };
        let entries = || update.entries.iter().map(|(_, entry)| &**entry);
        let bytes = entries().map(|entry| size_of_val(entry) + entry.wire_bytes()).sum::<usize>();
        // Deferred puts wait until `apply_deferred`, or until an update of this replica has an entry of
        // another kind.
        let is_deferred = !replica.is_damaged && entries().all(is_plain_put);
        if let Some(times) = times {
            replica.partition.note_written(&update, times.unix_ms);
        }
        let continues_log = replica.partition.log.replay(update);
        replica.ends_at_gap = !continues_log;
        // A gap in a joined partition's log is no error yet. The WAL may begin with an obsolete checkpoint
        // whose base is already deleted, and a later checkpoint then replaces it. `check_complete` makes sure
        // of that.
        if replica.ends_at_gap && !self.has_gaps && replica.partition.log.shared_log().is_none() {
            return Err(RestoreError::Inconsistent);
        }
        if is_deferred {
            self.deferred_bytes += bytes;
        } else {
            replica.apply_decided();
        }
        if self.deferred_bytes > DEFERRED_BYTES_MAX {
            self.apply_deferred();
        }
        Ok(())
    }

    /// Replaces a shared log, unless the checkpoint only repeats what was replayed. The log then keeps its
    /// retained entries.
    fn apply_shared_checkpoint(&mut self, id: PartitionId, snapshot: LogSnapshot, table: SharedTable) {
        self.decide_unlinked(id, snapshot.index);
        if self
            .shared
            .get(&id)
            .is_none_or(|(shared, has_gap)| *has_gap || shared.log.chosen() != snapshot.index)
        {
            self.shared.insert(id, (Partition::shared(id, Replica::from_snapshot(snapshot), table), false));
        }
    }

    /// Continues a shared log, and passes its decided parts to their partitions. The release of a partition
    /// needs no handling here, because it is in that partition's own records.
    fn apply_shared_update(
        &mut self,
        id: PartitionId,
        update: LogUpdate<Command>,
        times: Option<&RecordTimes>,
    ) -> Result<(), RestoreError> {
        // This update shows a gap. The undecided entries before it can no longer be decided through the log.
        if let Some((shared, has_gap)) = self.shared.get_mut(&id)
            && self.has_gaps
            && !*has_gap
            && update.after > shared.log.last()
        {
            *has_gap = true;
            self.unlinked.extend(undecided_entries(shared));
        }
        let Some((shared, has_gap)) = self.shared.get_mut(&id).filter(|(_, has_gap)| !has_gap) else {
            // The log has a gap, or no checkpoint so far. In an intact WAL, such a record is obsolete.
            if self.has_gaps {
                let entries = (update.after.saturating_add(1)..=Index::MAX).zip(update.entries);
                self.unlinked.extend(entries.map(|(index, (_, entry))| (id, index, entry)));
                self.decide_unlinked(id, update.chosen);
            }
            return Ok(());
        };
        if let Some(times) = times {
            shared.note_written(&update, times.unix_ms);
        }
        *has_gap = !shared.log.replay(update);
        if *has_gap && !self.has_gaps {
            return Err(RestoreError::Inconsistent);
        }
        while let Some((index, entry)) = shared.log.next_decided() {
            let written_ms = shared.take_written_time(index, &entry);
            let EntryPayload::Shared(op) = &entry.command else { continue };
            if shared.log.is_stale(&entry) || !shared.table.apply(op) {
                continue;
            }
            for part in entry.parts() {
                let Some(replica) =
                    self.replicas.get_mut(&part.partition).filter(|replica| !replica.ends_at_gap)
                else {
                    continue;
                };
                replica.partition.decide_part(part, written_ms);
                if !replica.is_damaged && is_plain_put(&part.entry) {
                    self.deferred_bytes += size_of_val(&*part.entry) + part.entry.wire_bytes();
                } else {
                    replica.apply_decided();
                }
            }
        }
        if self.deferred_bytes > DEFERRED_BYTES_MAX {
            self.apply_deferred();
        }
        Ok(())
    }

    /// Passes the unlinked entries up to `chosen` to their partitions, if the log has only one member. With
    /// several, an entry could be that of a deposed leader, which only the missing records would show.
    fn decide_unlinked(&mut self, id: PartitionId, chosen: Index) {
        for (_, _, entry) in self.unlinked.extract_if(.., |(log, index, _)| *log == id && *index <= chosen) {
            for part in entry.parts() {
                let Some(replica) = self.replicas.get_mut(&part.partition) else { continue };
                let nodes = &replica.partition.log.members().nodes;
                if nodes.len() == 1 && log_id(nodes) == id && !replica.ends_at_gap {
                    replica.ends_at_gap = !replica.partition.decide_part(part, None);
                    replica.apply_decided();
                }
            }
        }
    }

    /// At the end of the WAL, applies all entries of the shared log whose only member is this node. Its own
    /// vote decides them.
    fn decide_own_entries(&mut self) {
        let own = self
            .shared
            .values()
            .filter(|(shared, has_gap)| !has_gap && shared.log.members().nodes.len() == 1);
        self.unlinked.extend(own.flat_map(|(shared, _)| undecided_entries(shared)));
        while let Some(id) = self.unlinked.first().map(|(id, ..)| *id) {
            self.decide_unlinked(id, Index::MAX);
        }
    }

    /// Checks at the end of the WAL that no replica has been left at a gap.
    pub(crate) fn check_complete(&self) -> Result<(), RestoreError> {
        let has_gap = self.replicas.values().any(|replica| replica.ends_at_gap);
        if has_gap && !self.has_gaps { Err(RestoreError::Inconsistent) } else { Ok(()) }
    }

    /// The shared logs.
    pub fn shared_logs(&self) -> impl Iterator<Item = &Partition> {
        self.shared.values().map(|(shared, _)| shared)
    }

    /// Applies the deferred puts, which brings every replica up to the batches so far.
    pub fn apply_deferred(&mut self) {
        self.deferred_bytes = 0;
        self.replicas.values_mut().for_each(ReplayedReplica::apply_decided);
    }

    /// Declares that batches are missing here. A replica whose log has a gap stays as it was before the gap,
    /// until its next checkpoint. This can lose votes, so it is only for offline recovery.
    pub fn skip_damage(&mut self) {
        self.has_gaps = true;
    }

    /// What the batches so far hold.
    pub fn summary(&mut self) -> ReplaySummary {
        if self.has_gaps {
            self.decide_own_entries();
        }
        self.apply_deferred();
        // Missing batches matter only if the WAL still needed them.
        let has_lost_batches = self.last_missing >= self.retain_from.max(1);
        let is_out_of_step =
            |replica: &Partition| match self.shared.get(&log_id(&replica.log.members().nodes)) {
                // If no needed batch is missing, a replica that differs from its shared log was only catching
                // up.
                Some((shared, false)) => has_lost_batches && !replica.is_in_step_with(shared),
                // The shared log has a gap or is lost, so a joined partition may lack parts.
                Some((_, true)) | None => replica.log.shared_log().is_some(),
            };
        let is_truncated = |replica: &ReplayedReplica| {
            replica.ends_at_gap || (self.has_gaps && is_out_of_step(&replica.partition))
        };
        let ids = |predicate: &dyn Fn(&ReplayedReplica) -> bool| {
            self.replicas.iter().filter(|(_, replica)| predicate(replica)).map(|(id, _)| *id).collect()
        };
        ReplaySummary {
            node: self.node.clone(),
            replicas: self.intact().count(),
            damaged: ids(&|replica| replica.is_damaged),
            truncated: ids(&is_truncated),
            keys: self.intact().map(|partition| partition.records.len()).sum(),
            bytes: self.intact().map(|partition| partition.records.bytes()).sum(),
            work_bytes: self.replicas.values().map(|replica| replica.work_bytes).sum(),
        }
    }

    /// The node's state; `None` if nothing was written yet.
    pub fn node(&self) -> Option<&NodeRecord> {
        self.node.as_ref()
    }

    /// Whether the ring may have acknowledged a write. Deferred puts and damaged replicas count, because
    /// their keys are not visible in the replicas' data.
    pub fn may_have_data(&self) -> bool {
        self.node.as_ref().and_then(|node| node.ring.as_ref()).is_some_and(|ring| ring.info.has_data)
            || self.deferred_bytes > 0
            || self.shared_logs().any(Partition::may_have_data)
            || self.replicas.values().any(|replica| replica.is_damaged || replica.partition.may_have_data())
    }

    /// The intact replicas.
    pub fn partitions(&mut self) -> impl Iterator<Item = &Partition> {
        self.apply_deferred();
        self.intact()
    }

    fn intact(&self) -> impl Iterator<Item = &Partition> {
        self.replicas.values().filter(|replica| !replica.is_damaged).map(|replica| &replica.partition)
    }

    /// The logs of the replicas that have their votes but no data.
    pub fn damaged_logs(&self) -> impl Iterator<Item = (PartitionId, &Replica<Command>)> {
        self.replicas
            .iter()
            .filter(|(_, replica)| replica.is_damaged)
            .map(|(id, replica)| (*id, &replica.partition.log))
    }

    /// For offline recovery: the batches of a new WAL with this state. The first has the node's own state and
    /// the shared logs, and each further one has a replica. There are none if the node's own state is
    /// missing.
    ///
    /// The node's peers accept that WAL even if they remember a later one, and the node no longer counts
    /// itself as removed.
    pub fn into_recovered(mut self) -> impl Iterator<Item = WriteBatch> {
        self.release_own_partitions();
        self.apply_deferred();
        let mut journal = Journal::default();
        for (id, (mut shared, _)) in self.shared {
            journal.write_shared_checkpoint(id, &mut shared.log, shared.table);
        }
        let node = self
            .node
            .map(|node| [vec![WalRecord::Node(Box::new(recovered_node(node)))], journal.records].concat());
        if node.is_none() {
            self.replicas.clear();
        }
        let replicas = (1..)
            .zip(self.replicas.into_values())
            .map(|(stream_number, replica)| encode_replica(replica, stream_number));
        let batches = (1..).zip(node.into_iter().chain(replicas));
        batches.map(|(number, records)| WriteBatch { number, retain_from: 1, records })
    }

    /// Returns the partitions whose only member is this node to their own logs, and drops their shared log. A
    /// partition that is out of step would otherwise wait for a release at an index that it never reaches. If
    /// it has other members, it needs a salvage instead.
    fn release_own_partitions(&mut self) {
        self.decide_own_entries();
        let me = self.node.as_ref().map(|node| node.id);
        let is_own = |log: &Replica<Command>| log.members().nodes.iter().all(|node| Some(node.id) == me);
        for ReplayedReplica { partition, .. } in self.replicas.values_mut() {
            if is_own(&partition.log) {
                let next = partition.log.chosen() + 1;
                partition.log.decide_release(next, &mut Outbox::default());
            }
        }
        self.shared.retain(|_, (shared, _)| !is_own(&shared.log));
    }
}

/// The undecided entries of a shared log, in the form of `Replay::unlinked`.
fn undecided_entries(shared: &Partition) -> impl Iterator<Item = (PartitionId, Index, Arc<Entry<Command>>)> {
    shared.log.undecided().filter_map(|(index, _)| Some((shared.id, index, shared.log.entry(index)?)))
}

/// The node's own state, changed so that it no longer counts as an old copy or as removed.
fn recovered_node(mut node: NodeRecord) -> NodeRecord {
    // A node numbers its starts (boots), and its peers refuse a directory that is older than the last boot
    // that they remember. So the number skips far ahead.
    let boot = node.boots.last().map_or(0, |mark| mark.boot) + RECOVERY_BOOTS;
    node.boots = vec![BootMark { boot, token: 0, batch: 0 }];
    node.is_outdated = false;
    let id = node.id;
    node.retired.retain(|retired| *retired != id);
    node
}

/// The WAL records from which a replay rebuilds this replica. `stream_number` must be unique in the new WAL,
/// and not 0.
fn encode_replica(replica: ReplayedReplica, stream_number: u64) -> Vec<WalRecord> {
    let ReplayedReplica { mut partition, is_damaged, .. } = replica;
    // A journal collects the WAL records of a running node. Here a temporary one serves as the encoder.
    let mut journal = Journal::default();
    let stream = journal.open_stream(partition.id, StreamKind::Local, stream_number);
    if is_damaged {
        // No stream has the ID 0, so this checkpoint has no chunks, and the replica stays damaged.
        journal.write_checkpoint(Stream { id: 0, ..stream }, &mut partition.log, None);
    } else {
        // This writes the chunks and then the checkpoint.
        journal.write_replica(stream, &mut partition.log, &mut partition.records, None);
    }
    journal.records
}

fn is_plain_put(entry: &Entry<Command>) -> bool {
    let EntryPayload::Apply(Command::Execute { action, .. }) = &entry.command else { return false };
    matches!(action, Action::Change { change: Change::Put { .. } | Change::PutFor { .. }, .. })
}
