//! The journal: what a node with a data directory is about to write to its write-ahead log (WAL), and the
//! outputs that must wait until that is on disk. The protocols add to it, and `crate::durability` turns it
//! into writes. It does no IO itself.
//!
//! One batch is being collected while the one before it is being synced. For example, a replica accepts an
//! entry while batch 7 is being synced. The entry goes into batch 8, and the vote waits in `next.held`. That
//! moves to `in_flight` when batch 8 is issued, and to `released` when it is synced.
//!
//! All replicas share the WAL. So that its old part can be deleted, each replica is written again from time
//! to time. Such a snapshot is written as a stream of chunks. A checkpoint completes it with the state of the
//! replica's Paxos log, after which the replica needs nothing from before the first chunk. In this file, that
//! position is the replica's *pin*: the WAL is kept from there on.
//!
//! Invariants:
//! 1. A promise or vote is released only when the batch with its replica's state at that time is synced.
//! 2. A barrier holds back every effect until its batch is synced. It is for rare changes on which anything
//!    may depend: the boot count, the ring, the feature level, proofs of death and forced recovery.
//! 3. Each replica pins the WAL from the first chunk of its latest checkpoint.
//! 4. A joined partition's entries are in the records of its shared log, which can be replayed only from a
//!    checkpoint of that log. So the WAL is also kept from the last base before each pin. A base has the
//!    checkpoints of all shared logs before that of any replica.

use core::time::Duration;
use messages::Effect;
use messages::storage::{RecordTimes, WalRecord};
use paxos::shared::SharedTable;
use paxos::{Entry, LogUpdate, Replica, SyncPoint};
use ring::{PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::expiry::starts::{TtlAges, TtlEvent};
use store::{Command, Records, SnapshotChunk};

/// The size of the chunks of a snapshot that is written at once.
const CHUNK_BYTES: usize = 1 << 20;

/// What an entry does to the times of TTLs, which a replay needs in order to continue them.
#[inline]
pub(crate) fn ttl_event(entry: &Entry<Command>) -> Option<TtlEvent> {
    entry.command().and_then(TtlEvent::of)
}

/// Whether an entry, or one of its parts, has such an effect.
#[inline]
pub(crate) fn concerns_ttls(entry: &Entry<Command>) -> bool {
    entry.commands().any(|command| TtlEvent::of(command).is_some())
}

/// A position in the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WalPosition {
    pub(crate) batch: u64,
    /// The bytes that were written before that batch, approximately.
    pub(crate) position: u64,
}

/// A snapshot that is being written to the WAL.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stream {
    pub(crate) partition: PartitionId,
    pub(crate) id: u64,
    pub(crate) start: WalPosition,
}

/// Where a snapshot comes from. A partition has at most one open stream of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StreamKind {
    /// This node's own replica.
    Local,
    /// Another node, which is sending it.
    Incoming,
}

impl StreamKind {
    /// The kind is the lowest bit of a stream's id.
    pub(crate) fn of(stream: u64) -> StreamKind {
        if stream & 1 == 0 { StreamKind::Local } else { StreamKind::Incoming }
    }

    /// A stream id of this kind. `unique` must not be 0, because the id 0 marks a replica whose data is
    /// damaged.
    pub(crate) fn id(self, unique: u64) -> u64 {
        unique << 1 | u64::from(self == StreamKind::Incoming)
    }
}

/// What happens when a batch is synced.
#[derive(Debug, Default)]
pub(crate) struct Completion {
    /// For each replica in the batch, how far its log is durable after the sync.
    pub(crate) points: Vec<(PartitionId, SyncPoint)>,
    /// The effects that wait for the sync.
    pub(crate) held: Vec<Effect>,
    /// Whether all effects wait for this batch (invariant 2).
    pub(crate) has_barrier: bool,
}

/// The write state of a durable node.
#[derive(Debug, Default)]
pub(crate) struct Journal {
    // The batch that is being collected, and `next`, which is what waits for it.
    /// The start of the batch that is being collected.
    pub(crate) head: WalPosition,
    pub(crate) records: Vec<WalRecord>,
    pub(crate) next: Completion,
    /// The approximate size of the entries and chunks that the next batch will hold.
    pub(crate) batch_bytes: usize,
    /// For each replica with expensive commands, the cost of applying its log since its last checkpoint. Too
    /// much of it would slow a restart, and so causes a new checkpoint.
    pub(crate) replay_work: BTreeMap<PartitionId, usize>,

    // The batches that were issued.
    /// The batch that is being synced, and when it was issued.
    pub(crate) in_flight: Option<(Completion, Time)>,
    /// The effects whose batch is synced, and which the driver has yet to take.
    pub(crate) released: VecDeque<Effect>,
    /// How long recent syncs took. It follows a slower sync at once, and faster ones gradually.
    pub(crate) sync_latency: Duration,

    // State that has changed, and is put into records only when the batch is built.
    /// Replicas with unwritten state that a promise or a vote depends on.
    pub(crate) dirty: Vec<PartitionId>,
    /// Replicas whose only unwritten change is their decided index. No vote waits for that, so it is worth no
    /// sync of its own.
    pub(crate) lazy: Vec<PartitionId>,
    /// Whether the next batch has to include the `lazy` replicas, usually because it is written anyway.
    pub(crate) is_lazy_due: bool,
    /// Whether the next batch has to include the state of the node itself, which belongs to no replica.
    pub(crate) has_node_changed: bool,
    /// Whether the node has stopped for good and issued its last batch.
    pub(crate) is_closed: bool,

    // Checkpoints and pins.
    /// The local replica's stream that is being written over several batches, if any. A checkpoint or a
    /// removal of that replica ends it.
    pub(crate) rewrite: Option<Stream>,
    /// The pin of each replica. `pins_by_age` has the same pairs, oldest first.
    pins: BTreeMap<PartitionId, WalPosition>,
    pins_by_age: BTreeSet<(WalPosition, PartitionId)>,
    /// The bases that may still be needed, oldest first (invariant 4).
    pub(crate) bases: VecDeque<WalPosition>,
}

impl Journal {
    /// Has the next batch include the node's own state, and holds back all effects until it is synced
    /// (invariant 2).
    pub(crate) fn barrier(&mut self) {
        self.has_node_changed = true;
        // A closed journal issues no further batch, so nothing would release the effects.
        self.next.has_barrier = !self.is_closed;
    }

    /// The queue of the effects that wait for batch `number`, or `None` if that is synced.
    pub(crate) fn held_for(&mut self, number: u64) -> Option<&mut Vec<Effect>> {
        if number >= self.head.batch {
            return Some(&mut self.next.held);
        }
        // The batch in flight, if there is one, is the one before the head.
        let (completion, _) = self.in_flight.as_mut()?;
        if number + 1 == self.head.batch { Some(&mut completion.held) } else { None }
    }

    /// The number of effects that wait for the disk.
    pub(crate) fn held_count(&self) -> usize {
        self.next.held.len() + self.in_flight.as_ref().map_or(0, |(completion, _)| completion.held.len())
    }

    /// The number of the batch that has, or will have, the last record so far.
    pub(crate) fn last_batch(&self) -> u64 {
        if self.records.is_empty() { self.head.batch - 1 } else { self.head.batch }
    }

    /// Names a stream that starts in the batch that is being collected. Nothing is written yet.
    pub(crate) fn open_stream(&self, partition: PartitionId, kind: StreamKind, unique: u64) -> Stream {
        Stream { partition, id: kind.id(unique), start: self.head }
    }

    pub(crate) fn write_chunk(&mut self, stream: Stream, chunk: SnapshotChunk) {
        self.records.push(WalRecord::Chunk { partition: stream.partition, stream: stream.id, chunk });
    }

    /// Completes a stream with the state of the log at its last chunk.
    /// `ages` are those of the TTLs in the stream's records, if there are any.
    pub(crate) fn write_checkpoint(
        &mut self,
        stream: Stream,
        log: &mut Replica<Command>,
        ages: Option<TtlAges>,
    ) {
        let Stream { partition, id, start } = stream;
        let (snapshot, update, point) = log.take_checkpoint();
        self.write_times(&update, ages);
        self.records.push(WalRecord::Checkpoint { partition, stream: id, snapshot, update });
        self.next.points.push((partition, point));
        self.rewrite.take_if(|s| s.partition == partition);
        self.pin(partition, Some(start));
    }

    /// Whether the batch that is being collected can still become a base.
    pub(crate) fn can_be_base(&self) -> bool {
        !self.records.iter().any(|record| matches!(record, WalRecord::Checkpoint { .. }))
    }

    /// Makes this batch a base if it can be one, before the caller writes the checkpoints of all shared logs.
    /// The first such batch always counts, because no replica's checkpoint can depend on a shared log yet.
    pub(crate) fn begin_shared_checkpoints(&mut self) {
        if self.bases.back().is_none_or(|last| last.batch < self.head.batch && self.can_be_base()) {
            self.bases.push_back(self.head);
        }
    }

    pub(crate) fn write_shared_checkpoint(
        &mut self,
        id: PartitionId,
        log: &mut Replica<Command>,
        table: SharedTable,
    ) {
        let (snapshot, update, point) = log.take_checkpoint();
        self.write_times(&update, None);
        self.records.push(WalRecord::SharedCheckpoint { log: id, snapshot, table, update });
        self.next.points.push((id, point));
    }

    /// The first batch that a replay needs if nothing is pinned before the batch `pinned`. Forgets the
    /// earlier bases.
    pub(crate) fn keep_from(&mut self, pinned: u64) -> u64 {
        while self.bases.get(1).is_some_and(|next| next.batch <= pinned) {
            self.bases.pop_front();
        }
        self.bases.front().map_or(pinned, |base| base.batch.min(pinned))
    }

    /// How much WAL is kept before the pin `start` for its base, if a new checkpoint would have a later base.
    pub(crate) fn bytes_since_old_base(&self, start: WalPosition) -> u64 {
        let earlier = self.bases.partition_point(|base| base.batch <= start.batch);
        if earlier == 0 || earlier == self.bases.len() {
            return 0;
        }
        start.position.saturating_sub(self.bases[earlier - 1].position)
    }

    /// Adds a record with the time of the record that follows, if that one concerns TTLs.
    /// `WriteBatch::set_time` fills in the time when the batch is issued.
    pub(crate) fn write_times(&mut self, update: &LogUpdate<Command>, ages: Option<TtlAges>) {
        if ages.is_some() || update.entries.iter().any(|(_, entry)| concerns_ttls(entry)) {
            let times = RecordTimes { unix_ms: 0, ages: ages.unwrap_or_default() };
            self.records.push(WalRecord::Times(Box::new(times)));
        }
    }

    /// Writes a whole replica in this batch.
    pub(crate) fn write_replica(
        &mut self,
        stream: Stream,
        log: &mut Replica<Command>,
        records: &mut Records,
        ages: Option<TtlAges>,
    ) {
        // This stream supersedes an unfinished one of the same replica.
        if let Some(open) = self.rewrite.filter(|s| s.partition == stream.partition) {
            records.end_snapshot(snapshot_id(open));
        }
        records.begin_snapshot(snapshot_id(stream));
        while let Some(chunk) = records.next_chunk(snapshot_id(stream), CHUNK_BYTES) {
            self.write_chunk(stream, chunk);
        }
        self.write_checkpoint(stream, log, ages);
    }

    /// Drops a replica. The node's own state is written too, because it records the log index at which the
    /// replica was removed.
    pub(crate) fn write_removal(&mut self, partition: PartitionId) {
        self.records.push(WalRecord::Remove { partition });
        self.has_node_changed = true;
        self.rewrite.take_if(|s| s.partition == partition);
        self.pin(partition, None);
    }

    /// Drops all replicas, because the node gives up its cluster. Ballots start over in the next one, so the
    /// `points` of unsynced batches are dropped too. They would tell a new replica of the same partition that
    /// its log is durable.
    pub(crate) fn write_clear(&mut self) {
        self.records.push(WalRecord::Clear);
        self.barrier();
        self.rewrite = None;
        self.pins.clear();
        self.pins_by_age.clear();
        self.bases.clear();
        self.replay_work.clear();
        self.dirty.clear();
        self.lazy.clear();
        self.next.points.clear();
        if let Some((completion, _)) = &mut self.in_flight {
            completion.points.clear();
        }
    }

    /// Sets the position from which a replica needs the WAL. `None` means that the replica is removed. In
    /// both cases a restart no longer replays its earlier entries, so its `replay_work` starts over.
    pub(crate) fn pin(&mut self, partition: PartitionId, position: Option<WalPosition>) {
        self.replay_work.remove(&partition);
        if let Some(before) = self.pins.remove(&partition) {
            self.pins_by_age.remove(&(before, partition));
        }
        if let Some(position) = position {
            self.pins.insert(partition, position);
            self.pins_by_age.insert((position, partition));
        }
    }

    /// The replica with the oldest checkpoint.
    pub(crate) fn oldest_pin(&self) -> Option<(WalPosition, PartitionId)> {
        self.pins_by_age.first().copied()
    }
}

/// The id under which `Records` produces a stream's chunks. The bits are inverted, so that it differs from
/// the ids of the snapshots that are being sent to other nodes.
pub(crate) fn snapshot_id(stream: Stream) -> u64 {
    !stream.id
}
