//! Durability: turns a node's state into batches for its write-ahead log (WAL), and back.
//!
//! To the rest of the ring, a node that restarts from its WAL was paused and lost some messages. Data is
//! served from memory, and the WAL is read only at start (`replay`).
//!
//! The journal (`context::journal`) collects the records of the next batch, and the effects that must wait
//! for its sync, such as Paxos votes. `WalWriter::poll` takes a batch from the journal, the IO layer writes
//! and syncs it, and `WalWriter::on_synced` releases its effects, which `poll_effect` then hands out. One
//! batch is in flight at a time.
//!
//! A batch has changes of replicas, and sometimes the *node's state* (`NodeRecord`), such as its starts and
//! the ring's members. A replica is dirty if a vote waits for its unwritten state. It is lazy if only its
//! decided index is unwritten, which is worth no sync of its own.
//!
//! A replica *pins* the WAL from its checkpoint on, and so does a snapshot that is being received. The
//! batches before the oldest pin are *obsolete*, and can be deleted. A joined partition's entries can be
//! replayed only from a checkpoint of their shared log, so the last base before that pin stays too. New bases
//! are written from time to time, so that the old ones can go.
//!
//! Invariants:
//! 1. Each batch leaves the WAL with a state that the node really had, except that decided indexes may be
//!    older.
//! 2. A batch is declared obsolete only when all that it holds is stored again by a later one.
//! 3. A node that has stopped for good writes one last batch, which changes no replica.
//!
//! Source: `docs/design/durability.md`.

mod checkpoints;
pub(crate) mod replay;

use crate::context::Context;
use crate::context::journal::{Journal, WalPosition};
use crate::replication::Replicas;
use messages::api::Phase;
use messages::storage::{NodeRecord, WalRecord, WriteBatch};
use messages::{Effect, Event, Message, Reply};
use paxos::LogUpdate;
use store::Command;

/// A new base is written whenever the WAL has grown by `wal_slack_bytes` divided by this.
const BASES_PER_SLACK: usize = 8;
/// The WAL must also have grown by this many times the size of the last base, because a base repeats all
/// undecided entries.
const GROWTH_PER_BASE_MIN: usize = 4;
/// The approximate size of a row in a shared log's table.
const TABLE_ROW_BYTES: usize = 12;

/// The parts of the node's state that change without setting `Journal::has_node_changed`, so they are
/// compared instead.
#[derive(Debug, Default, PartialEq, Eq)]
struct NodeInputs {
    placement_version: u64,
    has_data: bool,
}

impl NodeInputs {
    fn of(ctx: &Context) -> NodeInputs {
        NodeInputs { placement_version: ctx.placement.version(), has_data: ctx.members.has_data() }
    }
}

/// Issues the batches of a durable node.
#[derive(Debug, Default)]
pub(crate) struct WalWriter {
    /// The node's state as last written, the batch that has it, and what it was built from.
    node: NodeRecord,
    node_batch: u64,
    node_inputs: NodeInputs,
    /// The first batch that is not obsolete.
    retain_from: u64,
    /// The start of the oldest snapshot that was being received when the last batch was issued.
    incoming: Option<WalPosition>,
    /// The last batch for which the replicas' changes were collected. Checkpoints after it are current, so
    /// writing them again would free nothing.
    last_change: u64,
    /// The last batch that really had records of replicas, unlike one with only the node's state or
    /// checkpoints. Peers remember this number, to detect a node that restarts from an old copy of its disk.
    last_vote: u64,
    /// The batches before this one are in or before a damaged file, and have to become obsolete.
    intact_from: u64,
    /// Whether the last batch has had checkpoints of replicas.
    has_rewritten: bool,
    /// The approximate size of the last base that `add_base` has written, or 0 once the backlog that it
    /// repeated is decided.
    base_bytes: usize,
}

impl WalWriter {
    /// A writer that continues after the batch `last`, in which the WAL was needed from `retain_from`.
    pub(crate) fn new(node: NodeRecord, last: u64, retain_from: u64) -> WalWriter {
        WalWriter { node, retain_from, last_change: last, ..WalWriter::default() }
    }

    /// After damage was found in the batches up to `last_batch`, makes the following batches store their
    /// contents again.
    pub(crate) fn rewrite(&mut self, last_batch: u64) {
        self.intact_from = self.intact_from.max(last_batch.saturating_add(1));
    }

    /// Whether the next batch has to include the node's state.
    pub(crate) fn needs_node_record(&self, ctx: &Context) -> bool {
        ctx.journal.as_ref().is_some_and(|journal| journal.has_node_changed)
            || self.node_inputs != NodeInputs::of(ctx)
    }

    /// The next batch, if one is due. The caller ensures that none is in flight. `node` is the node's state
    /// if it has changed, and `incoming` the start of the oldest snapshot that is being received.
    ///
    /// The batch gets the changes of replicas first, then checkpoints, and last the node's state.
    pub(crate) fn poll(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        mut node: Option<NodeRecord>,
        incoming: Option<WalPosition>,
    ) -> Option<WriteBatch> {
        let journal = ctx.journal.as_mut()?;
        // From here on, the check for free space counts the collected bytes as in flight.
        ctx.disk.begin_batch(core::mem::take(&mut journal.batch_bytes));
        // A disk is exhausted when only its preallocated space is left. The node's state is then written only
        // for a barrier, or if its `essentials` have changed.
        let saves_space = ctx.disk.is_exhausted() && !journal.next.has_barrier;
        if saves_space && node.as_ref().is_some_and(|node| essentials(node) == essentials(&self.node)) {
            node = None;
            self.skip_node_record(ctx);
        }
        let journal = ctx.journal.as_mut()?;
        self.add_replica_changes(journal, replicas, node.is_some());
        let has_changes = !journal.records.is_empty() || node.is_some();
        let records_before_checkpoints = journal.records.len();
        // In `Phase::LevelWait`, an upgraded node waits until its ring allows this release's formats. It
        // writes no checkpoint meanwhile, because the release that wrote its directory may be unable to read
        // one.
        if !ctx.disk.is_exhausted() && ctx.phase != Phase::LevelWait {
            // If the WAL has grown too long, this writes new checkpoints for the replicas with the oldest
            // pins, which moves those pins forward. The more data the batch has, the more it writes, so that
            // checkpoints outpace the writes.
            if let Some(intact_from) = self.add_base(ctx, replicas, has_changes) {
                let written_bytes = ctx.journal.as_ref()?.records.iter().map(record_bytes).sum();
                let count = |ctx: &Context| ctx.journal.as_ref().map_or(0, |journal| journal.records.len());
                let before = count(ctx);
                checkpoints::rewrite_oldest(ctx, replicas, self.last_change, intact_from, written_bytes);
                self.has_rewritten = count(ctx) > before;
            }
        }
        let journal = ctx.journal.as_mut()?;
        let retain_from = self.first_needed_batch(journal, incoming);
        // Old files are deleted only when a batch carries a higher `retain_from`. So even an idle node writes
        // an empty batch to get rid of a damaged file, or of what an aborted snapshot transfer has pinned.
        let retains_damaged_file = self.retain_from < self.intact_from;
        let frees_damaged_file = retains_damaged_file && retain_from > self.retain_from;
        let has_incoming_pin_moved = self.incoming != incoming;
        self.incoming = incoming;
        let has_content = !journal.records.is_empty() || node.is_some();
        // Effects that wait for this batch are released only by its sync, even if it is empty.
        let is_awaited = !journal.next.held.is_empty();
        let is_due = has_content || is_awaited || frees_damaged_file || has_incoming_pin_moved;
        if !is_due {
            return None;
        }
        // If checkpoints were added above, the batch takes the lazy replicas along too, as in
        // `add_replica_changes`. `write_updates` adds their records.
        journal.is_lazy_due = journal.records.len() > records_before_checkpoints;
        replicas.write_updates(journal);
        self.retain_from = retain_from;
        self.add_node_record(ctx, node);
        self.issue(ctx)
    }

    /// Writes a new base if the last one is old or damaged. `has_changes` says that the batch is written
    /// anyway.
    ///
    /// Returns the batch before which the replicas' checkpoints have to be written again because of damage. A
    /// checkpoint is useless if its base is damaged, so that is the first intact base in this case. `None`
    /// means that no base is intact yet, so that new checkpoints would not help.
    fn add_base(&mut self, ctx: &mut Context, replicas: &mut Replicas, has_changes: bool) -> Option<u64> {
        let journal = ctx.journal.as_mut()?;
        let (Some(first), Some(last)) = (journal.bases.front().copied(), journal.bases.back().copied())
        else {
            // No shared log has been written, so no checkpoint depends on a base.
            return Some(self.intact_from);
        };
        let grown_bytes = journal.head.position.saturating_sub(last.position);
        // With nothing to repeat, the next base is small. Waiting for a multiple of a large one would keep
        // the WAL of a past backlog until the next burst of writes.
        let was_backlogged = GROWTH_PER_BASE_MIN * self.base_bytes > ctx.config.wal_slack_bytes;
        if was_backlogged && replicas.shared_logs().all(|shared| shared.log.undecided().next().is_none()) {
            self.base_bytes = 0;
        }
        let interval_bytes =
            (ctx.config.wal_slack_bytes / BASES_PER_SLACK).max(GROWTH_PER_BASE_MIN * self.base_bytes);
        // An idle node must not keep writing bases because of their own size.
        let is_old = grown_bytes >= ring::to_u64(interval_bytes) && (has_changes || self.has_rewritten);
        if (is_old || last.batch < self.intact_from) && journal.can_be_base() {
            let before = journal.records.len();
            replicas.write_shared_logs(journal);
            self.base_bytes = journal.records[before..].iter().map(record_bytes).sum();
        }
        if first.batch >= self.intact_from {
            return Some(self.intact_from);
        }
        journal.bases.iter().map(|base| base.batch).find(|batch| *batch >= self.intact_from)
    }

    /// Adds the unwritten state of the dirty replicas to the batch, and that of the lazy ones if it is due.
    fn add_replica_changes(&mut self, journal: &mut Journal, replicas: &mut Replicas, has_node_record: bool) {
        // If a batch is written anyway, it includes the lazy replicas.
        journal.is_lazy_due |= has_node_record || !journal.records.is_empty();
        if journal.is_lazy_due || !journal.dirty.is_empty() {
            replicas.write_updates(journal);
            self.last_change = journal.head.batch;
            if !journal.records.is_empty() {
                self.last_vote = journal.head.batch;
            }
        }
    }

    /// The first batch that is still needed once the next one is synced: that of the oldest pin, or without
    /// any pin the next batch itself. It never moves back.
    fn first_needed_batch(&self, journal: &mut Journal, incoming: Option<WalPosition>) -> u64 {
        let pins = journal.oldest_pin().map(|(pin, _)| pin).into_iter().chain(incoming);
        let first_pinned_batch = pins.map(|pin| pin.batch).fold(journal.head.batch, u64::min);
        journal.keep_from(first_pinned_batch).max(self.retain_from)
    }

    /// Adds the node's state to the batch: `node` if it has changed, or else the last one if that has to be
    /// repeated.
    fn add_node_record(&mut self, ctx: &mut Context, mut node: Option<NodeRecord>) {
        let Some(journal) = &mut ctx.journal else { return };
        // Invariant 2: the batch with the node's state is about to become obsolete, so this one repeats that
        // state.
        if node.is_none() && self.node_batch < self.retain_from {
            node = Some(self.node.clone());
        }
        if let Some(node) = node {
            journal.records.push(WalRecord::Node(Box::new(node.clone())));
            self.node = node;
            self.node_batch = journal.head.batch;
            self.node_inputs = NodeInputs::of(ctx);
        }
    }

    /// Treats a change of the node's state as written, to save space.
    fn skip_node_record(&mut self, ctx: &mut Context) {
        let Some(journal) = &mut ctx.journal else { return };
        journal.has_node_changed = false;
        // The node's record would have taken the lazy replicas along. They are written even without it,
        // because a replica that restarts without its decided index may need a snapshot.
        journal.is_lazy_due |= !journal.lazy.is_empty();
        self.node_inputs = NodeInputs::of(ctx);
    }

    /// The last batch of a node that has stopped for good, unless that was issued already. Its replicas are
    /// no longer in memory, so their unwritten state is dropped, together with the votes that depend on it.
    pub(crate) fn close(&self, ctx: &mut Context) -> Option<WriteBatch> {
        let journal = ctx.journal.as_mut()?;
        if core::mem::replace(&mut journal.is_closed, true) {
            return None;
        }
        // The last state, with why the node has stopped (it has left, or its disk is an outdated copy), its
        // starts, and the nodes that were removed from the ring.
        let node = NodeRecord {
            has_left: ctx.boots.has_left,
            is_outdated: ctx.boots.is_outdated,
            boots: ctx.boots.marks.clone(),
            retired: ctx.peers.retired.iter().copied().collect(),
            ..self.node.clone()
        };
        journal.records = vec![WalRecord::Node(Box::new(node))];
        // `points` would tell each replica how far its log is durable, but no replica is written.
        journal.next.points.clear();
        journal.next.held.retain(|effect| !is_vote(effect));
        self.issue(ctx)
    }

    /// Turns the journal's records into a batch, and marks that as in flight.
    fn issue(&self, ctx: &mut Context) -> Option<WriteBatch> {
        let journal = ctx.journal.as_mut()?;
        let number = journal.head.batch;
        let records = core::mem::take(&mut journal.records);
        journal.head.batch += 1;
        journal.has_node_changed = false;
        journal.in_flight = Some((core::mem::take(&mut journal.next), ctx.now));
        let mut batch = WriteBatch { number, retain_from: self.retain_from, records };
        batch.set_time(ctx.version_clock_ms().unwrap_or(0));
        Some(batch)
    }

    /// Releases what waited for the batch in flight.
    pub(crate) fn on_synced(&mut self, ctx: &mut Context, replicas: &mut Replicas, end_position: u64) {
        let Some(journal) = &mut ctx.journal else { return };
        let Some((completion, issued_at)) = journal.in_flight.take() else { return };
        ctx.disk.on_synced(ctx.now, issued_at);
        let latency = ctx.now.since(issued_at).min(ctx.config.disk_stall_after);
        // The estimate rises at once, and falls by an eighth of the difference with each sync.
        journal.sync_latency = latency.max((journal.sync_latency * 7 + latency) / 8);
        journal.head.position = end_position;
        journal.released.extend(completion.held);
        if let Some(mark) = ctx.boots.marks.last_mut() {
            // The node has one *mark* for each of its starts, and the last one says how far the WAL has come
            // since this start. Each peer writes a batch to store the mark that the node reports. If such
            // batches moved their writer's mark too, two nodes would keep each other writing forever. So the
            // mark follows `last_vote`.
            mark.batch = self.last_vote;
        }
        // Each replica in the batch learns how far its log is durable now.
        for (id, point) in completion.points {
            replicas.on_synced(ctx, id, point);
        }
    }
}

/// A node's state without the batch numbers in its own and its peers' marks, and without the members' load
/// figures. Those change often, and are not worth the last space on a disk.
fn essentials(node: &NodeRecord) -> NodeRecord {
    let mut node = node.clone();
    if let Some(mark) = node.boots.last_mut() {
        mark.batch = 0;
    }
    if let Some(ring) = &mut node.ring {
        ring.peer_marks.clear();
        for member in &mut ring.members {
            member.incarnation = 0;
            member.replicas = 0;
            member.keys = 0;
            member.bytes = 0;
            member.is_full = false;
            member.scheduling_delay_ms = 0;
            member.packet_bytes_max = 0;
        }
    }
    node
}

/// Returns the next effect of a durable node that no longer waits for the disk.
pub(crate) fn poll_effect(ctx: &mut Context) -> Option<Effect> {
    let journal = ctx.journal.as_ref()?;
    if ctx.phase == Phase::Left
        || journal.next.has_barrier
        || journal.in_flight.as_ref().is_some_and(|(completion, _)| completion.has_barrier)
    {
        withhold_effects(ctx);
    }
    ctx.journal.as_mut()?.released.pop_front().or_else(|| ctx.effects.pop_front())
}

/// Drops the votes of a node that has stopped for good. If a barrier is pending, makes all new effects wait
/// for its batch.
#[cold]
fn withhold_effects(ctx: &mut Context) {
    let (is_stalled, is_backlogged) = (ctx.is_disk_stalled(), ctx.is_disk_backlogged());
    let Some(journal) = &mut ctx.journal else { return };
    if ctx.phase == Phase::Left {
        ctx.effects.retain(|effect| !is_vote(effect));
    }
    let in_flight = journal.in_flight.as_mut().map(|(completion, _)| completion);
    // If both the next batch and the one in flight have a barrier, the effects wait for the later one.
    let mut latest_first = [Some(&mut journal.next), in_flight].into_iter().flatten();
    let Some(barrier) = latest_first.find(|completion| completion.has_barrier) else { return };
    for effect in core::mem::take(&mut ctx.effects) {
        // Once too many effects wait for the disk, messages are dropped as if they were lost.
        let is_dropped = is_backlogged && matches!(effect, Effect::Send { .. });
        if is_stalled && is_report(&effect) {
            journal.released.push_back(effect);
        } else if !is_dropped {
            barrier.held.push(effect);
        }
    }
}

/// Whether an effect only reports a status, a failure or a possibly stale value, and so promises nothing that
/// a crash could undo. It need not wait for a disk that may never answer.
fn is_report(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::Emit(Event::DiskStalled(_))
            | Effect::Reply {
                reply: Reply::Status(_)
                    | Reply::Stats(_)
                    | Reply::Members(_)
                    | Reply::Ring(_)
                    | Reply::Stale { .. }
                    | Reply::Failed(_)
                    | Reply::Stopped { .. },
                ..
            }
    )
}

/// Whether an effect is a message that may vouch for a replica's state: any Paxos message, or the
/// acknowledgement of a snapshot.
fn is_vote(effect: &Effect) -> bool {
    matches!(effect, Effect::Send { message: Message::Log { .. } | Message::SnapshotAck { .. }, .. })
}

/// The approximate size of a record's data.
fn record_bytes(record: &WalRecord) -> usize {
    let entry_bytes = |update: &LogUpdate<Command>| -> usize {
        update.entries.iter().flat_map(|(_, entry)| entry.commands()).map(Command::wire_bytes).sum()
    };
    match record {
        WalRecord::Log { update, .. } => entry_bytes(update),
        WalRecord::SharedCheckpoint { table, update, .. } => {
            TABLE_ROW_BYTES * table.rows().len() + entry_bytes(update)
        }
        WalRecord::Chunk { chunk, .. } => chunk.wire_bytes(),
        WalRecord::Node(_)
        | WalRecord::Checkpoint { .. }
        | WalRecord::Remove { .. }
        | WalRecord::Clear
        | WalRecord::Times(_) => 0,
    }
}
