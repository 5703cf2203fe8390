//! The receiving side of snapshot transfers, which bring a partition's records and log state to a learner, or
//! to a member that needs truncated entries.
//!
//! The sender pushes numbered chunks to `on_chunk`, and the receiver acknowledges how many it has. The last
//! chunk gives the log index of the snapshot. The receiver keeps its old replica until the snapshot is
//! complete. If chunk 3 is lost, the receiver ignores chunks 4 and 5. The sender then sends a *probe*, which
//! is an empty chunk that only asks for an ack, and the ack tells it to continue with chunk 3.
//!
//! A snapshot is *required* if it is a last copy or for a member, and *optional* otherwise. Only a durable
//! node has a `ctx.journal`, through which it writes to its write-ahead log (WAL) in synced batches.
//!
//! Invariants:
//! 1. A transfer has one sender and numbered chunks, each of which is applied once.
//! 2. A transfer is aborted if its sender is gone or it times out. A new one starts from the beginning.
//! 3. A durable receiver writes each chunk to its WAL, and acknowledges it when that is synced.
//! 4. A learner refuses a snapshot for which it has no room, unless that is the last copy. A member takes it
//!    even then. [`Room`] says how much memory this node offers for new replicas.
//!
//! Source: `docs/design/reconfiguration.md`.

use crate::context::Context;
use crate::context::disk::space;
use crate::context::journal::{Stream, StreamKind, WalPosition};
use crate::context::timing::Timing;
use crate::rebalance::room::{Room, has_room};
use crate::rebalance::snapshot_sender::{CHECK_INTERVAL, PROBE_NUMBER, outlasts_suspicion, silence_max};
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::Phase;
use messages::link::Lane;
use messages::message::Message;
use paxos::{Index, LogSnapshot};
use ring::{Load, NodeId, NodeRef, PartitionId, Time, to_u64};
use std::collections::BTreeMap;
use store::garbage::Garbage;
use store::{IncomingSnapshot, Records, SnapshotChunk};

/// How long `is_refused` remembers a refusal. A leader that still wants to place the replica here renews it.
const REFUSED_FOR: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct IncomingTransfer {
    id: u64,
    from: NodeRef,
    /// Assembles the records from the chunks.
    receiver: IncomingSnapshot,
    /// Identifies this transfer's chunks in the WAL of a durable node.
    stream: Option<Stream>,
    /// The size of the data that has arrived. A key that was sent again counts once.
    bytes: usize,
    began: Time,
    last_chunk_at: Time,
    /// Whether it is for a member or a last copy, and so is not dropped for lack of memory.
    is_required: bool,
}

impl IncomingTransfer {
    /// Whether its sender is still at work, so that no other may replace it.
    fn is_active(&self, ctx: &Context) -> bool {
        let timeout = ctx.timeout(Timing::SnapshotChunk(self.from.id));
        ctx.member(self.from.id).is_live() && ctx.now.since(self.last_chunk_at) < timeout
    }

    /// Takes the next chunk, whose size is `bytes`, and writes it to the WAL. Returns the records if they are
    /// now complete.
    fn receive(&mut self, ctx: &mut Context, chunk: SnapshotChunk, bytes: usize) -> Option<Records> {
        self.last_chunk_at = ctx.now;
        self.bytes += bytes;
        ctx.count_for_batch(bytes);
        if let (Some(journal), Some(stream)) = (&mut ctx.journal, self.stream) {
            journal.write_chunk(stream, chunk.clone());
        }
        let records = self.receiver.receive(chunk);
        // A key that is written during the transfer is sent again. Counting each copy would make this node
        // refuse a replica that fits.
        let replaced_bytes = self.receiver.take_replaced_bytes().min(self.bytes);
        self.bytes -= replaced_bytes;
        records
    }
}

/// A snapshot whose last chunk has arrived.
struct ReceivedSnapshot {
    records: Records,
    log: LogSnapshot,
    /// The number of its chunks, and where they are in the WAL of a durable node.
    chunks: u32,
    stream: Option<Stream>,
}

/// What the final ack of a transfer has said.
#[derive(Clone, Copy, Debug)]
struct CompletedTransfer {
    id: u64,
    /// Its sender. An `id` is unique only within that node.
    from: NodeId,
    chunks: u32,
    /// The log index of its snapshot.
    installed_at: Index,
}

/// The incoming snapshot transfers of one node.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTransfers {
    pub(crate) room: Room,
    incoming: BTreeMap<PartitionId, IncomingTransfer>,
    /// Recently completed transfers, kept in case the final ack is lost.
    completed: BTreeMap<PartitionId, CompletedTransfer>,
    /// When this node last asked for a snapshot of each of these partitions.
    requested: BTreeMap<PartitionId, Time>,
    /// When a sender last announced a last copy of each of these partitions. Like a request, that makes the
    /// next snapshot required, but it does not show that the local records are outdated.
    announced: BTreeMap<PartitionId, Time>,
    /// When this node last had no room for each of these partitions.
    refused: BTreeMap<PartitionId, Time>,
    /// Bytes received for incomplete incoming transfers.
    incoming_bytes: usize,
    /// When a transfer last completed. `completed` is cleared no sooner than one timeout after that.
    last_completed: Time,
    /// The data of dropped transfers. `handle_timeout` moves it to `ctx.garbage`, which frees it gradually.
    garbage: Garbage,
    /// When `handle_timeout` next looks for transfers and requests that have timed out.
    next_check: Option<Time>,
}

impl SnapshotTransfers {
    pub(crate) fn incoming_count(&self) -> usize {
        self.incoming.len()
    }

    /// Bytes that have been received but not yet installed in a replica.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.incoming_bytes
    }

    /// The place in the WAL at which the oldest incoming snapshot starts.
    pub(crate) fn oldest_incoming(&self) -> Option<WalPosition> {
        self.incoming.values().filter_map(|t| Some(t.stream?.start)).min()
    }

    /// Handles a chunk, and installs the snapshot after the last one. Only that chunk comes with the state of
    /// the `log`. `transfer` is the id that the sender has given to the transfer.
    pub(crate) fn on_chunk(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        (partition, transfer): (PartitionId, u64),
        chunk: SnapshotChunk,
        log: Option<LogSnapshot>,
    ) {
        // The sender has missed the final ack.
        if let Some(completed) = self.completed.get(&partition)
            && completed.id == transfer
            && completed.from == from.id
        {
            return send_ack(
                ctx,
                from,
                (partition, transfer),
                completed.chunks,
                Some(completed.installed_at),
            );
        }
        // A node that has left has forgotten its votes, and may still be listed in the snapshot's membership.
        if ctx.phase == Phase::Left {
            return;
        }
        let is_admitted = self.admit_or_answer(ctx, replicas, from, (partition, transfer), &chunk);
        if !is_admitted {
            return;
        }
        if self.incoming.get(&partition).is_none_or(|t| t.id != transfer || t.from != from) {
            self.begin_transfer(ctx, replicas, from, (partition, transfer));
        }
        let bytes = chunk.wire_bytes();
        let fits = self.make_room(ctx, replicas, partition, bytes);
        if !fits {
            self.drop_transfer(partition);
            return refuse(ctx, from, (partition, transfer));
        }
        let Some(incoming) = self.incoming.get_mut(&partition) else { return };
        let bytes_before = incoming.bytes;
        let records = incoming.receive(ctx, chunk, bytes);
        self.incoming_bytes = self.incoming_bytes + incoming.bytes - bytes_before;
        let (chunks, stream) = (incoming.receiver.chunks_received(), incoming.stream);
        // Both are there only after the last chunk.
        let Some((records, log)) = records.zip(log) else {
            return send_ack(ctx, from, (partition, transfer), chunks, None);
        };
        let received = ReceivedSnapshot { records, log, chunks, stream };
        self.finish_transfer(ctx, replicas, from, (partition, transfer), received);
    }

    /// Ends a transfer by installing its snapshot. The sender gets the final ack, or a refusal if `replicas`
    /// does not take it.
    fn finish_transfer(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        (partition, transfer): (PartitionId, u64),
        received: ReceivedSnapshot,
    ) {
        let ReceivedSnapshot { records, log, chunks, stream } = received;
        self.drop_transfer(partition);
        self.requested.remove(&partition);
        self.announced.remove(&partition);
        self.refused.remove(&partition);
        let index = log.index;
        let is_installed = replicas.install(ctx, partition, (log, records), from.id, stream);
        if is_installed {
            ctx.totals.snapshots_installed += 1;
            let completed = CompletedTransfer { id: transfer, from: from.id, chunks, installed_at: index };
            self.completed.insert(partition, completed);
            self.last_completed = ctx.now;
            self.next_check.get_or_insert(ctx.now + CHECK_INTERVAL);
            send_ack(ctx, from, (partition, transfer), chunks, Some(index));
        } else {
            refuse(ctx, from, (partition, transfer));
        }
    }

    /// Starts to receive a snapshot, in place of any other of its partition.
    fn begin_transfer(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        from: NodeRef,
        (partition, transfer): (PartitionId, u64),
    ) {
        // A memory-only node opens no stream, so its 0 is never used.
        let stream_id = if ctx.journal.is_some() { ctx.next_id() } else { 0 };
        let stream = ctx
            .journal
            .as_ref()
            .map(|journal| journal.open_stream(partition, StreamKind::Incoming, stream_id));
        // A damaged replica has lost its records but kept its votes, so it needs the snapshot as a member
        // does.
        let is_required = self.requested.contains_key(&partition)
            || self.announced.contains_key(&partition)
            || replicas.damaged.contains_key(&partition)
            || is_member(ctx, replicas, partition);
        let incoming = IncomingTransfer {
            id: transfer,
            from,
            receiver: IncomingSnapshot::default(),
            stream,
            bytes: 0,
            began: ctx.now,
            last_chunk_at: ctx.now,
            is_required,
        };
        self.drop_transfer(partition);
        self.incoming.insert(partition, incoming);
        self.next_check.get_or_insert(ctx.now + CHECK_INTERVAL);
    }

    /// Whether a chunk is the next of its transfer, and the disk can take it now. If not, this may answer the
    /// sender: a duplicate or a probe gets an ack, and a transfer is refused if another sender is active or
    /// the disk has no space.
    fn admit_or_answer(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        from: NodeRef,
        (partition, transfer): (PartitionId, u64),
        chunk: &SnapshotChunk,
    ) -> bool {
        // The number of chunks received so far, which is also the number that the next chunk must have.
        let chunks = match self.incoming.get_mut(&partition) {
            Some(t) if t.id == transfer && t.from == from => {
                t.last_chunk_at = ctx.now;
                t.receiver.chunks_received()
            }
            // Two senders would otherwise replace each other's transfers, and neither would finish.
            Some(t) if t.from != from && t.is_active(ctx) => {
                refuse(ctx, from, (partition, transfer));
                return false;
            }
            // A chunk 0 replaces the present transfer. A sender's chunks share a lane, so that of an older
            // transfer is rarely late. If it is, the sender's next probe gets the answer 0, and the sender
            // starts again.
            Some(_) | None => 0,
        };
        // Chunks would pile up in memory while the disk is behind. The sender's probe finds this one missing
        // later.
        if ctx.is_disk_stalled() || ctx.is_batch_full(chunk.wire_bytes()) {
            return false;
        }
        if chunk.number != chunks {
            // The chunks behind a lost one get no ack, because the sender would mistake it for the answer to
            // its probe.
            let is_duplicate = chunk.number < chunks;
            if is_duplicate || chunk.number == PROBE_NUMBER {
                send_ack(ctx, from, (partition, transfer), chunks, None);
            }
            return false;
        }
        let fits = space::admit_chunk(ctx, partition, is_member(ctx, replicas, partition), chunk);
        if !fits {
            // This drops the chunks received so far, as if the sender had given up.
            self.on_abort(from.id, (partition, transfer));
            refuse(ctx, from, (partition, transfer));
        }
        fits
    }

    /// Whether the transfer of a partition may take `bytes` more memory. If they do not fit, there are three
    /// cases:
    ///
    /// - For an optional transfer, the result is false.
    /// - A member that has asked for the snapshot frees its old records first. The result is false while it
    ///   cannot do that, for example because its votes are not written yet.
    /// - Any other required transfer exceeds the limit (invariant 4).
    fn make_room(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        partition: PartitionId,
        bytes: usize,
    ) -> bool {
        let (used_bytes, limit_bytes) = (replicas.live_bytes() + self.incoming_bytes, ctx.data_bytes_max());
        if self.incoming.get(&partition).is_some_and(|t| t.is_required) {
            // `used_bytes` includes what timers and the allocator add to the data. That overhead alone is no
            // reason to drop a member's records.
            let needs_room = used_bytes - replicas.overhead_bytes() + bytes > limit_bytes
                && is_member(ctx, replicas, partition);
            // A member asks for a snapshot only when its records are outdated. A snapshot that it has not
            // asked for may be older than its records, so those stay.
            let is_lagging = self.requested.contains_key(&partition);
            if needs_room && is_lagging {
                return replicas.drop_records(ctx, partition);
            }
            return true;
        }
        let load =
            Load { data_bytes: to_u64(used_bytes), data_bytes_max: to_u64(limit_bytes), leader_load: 0 };
        // `has_room` is the rule that the sender has applied too, to the load as this node reports it: a new
        // replica has to leave a reserve free. One that this node has promised to take from a fuller node
        // (`shedding`) may use that reserve.
        let fits = has_room(self.room.reported(load, replicas.overhead_bytes()), bytes)
            || self.room.has_promised_room(partition, load, bytes);
        if fits && !ctx.disk.is_full() {
            return true;
        }
        self.on_no_room(ctx, &[partition]);
        false
    }

    /// Records that this node gets no replicas of these partitions for lack of room.
    pub(crate) fn on_no_room(&mut self, ctx: &Context, partitions: &[PartitionId]) {
        self.refused.extend(
            partitions
                .iter()
                .filter(|partition| ctx.partitions.contains(**partition))
                .map(|partition| (*partition, ctx.now)),
        );
    }

    /// Whether this node has recently had no room for a partition.
    pub(crate) fn is_refused(&self, ctx: &Context, partition: PartitionId) -> bool {
        self.refused.get(&partition).is_some_and(|at| ctx.now.since(*at) < REFUSED_FOR)
    }

    /// Handles the notice that the next snapshot of a partition must not be refused.
    pub(crate) fn on_last_copy(&mut self, ctx: &Context, partition: PartitionId) {
        self.announced.insert(partition, ctx.now);
        self.next_check.get_or_insert(ctx.now + CHECK_INTERVAL);
    }

    /// Requests a snapshot from a node that has truncated entries which the local replica needs.
    pub(crate) fn request_snapshot(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        partition: PartitionId,
        from: NodeRef,
    ) {
        let may_fit =
            space::may_fit_snapshot(ctx, partition, replicas.get(partition).map_or(0, |p| p.records.bytes()));
        // A request is repeated at most once per interval, and not while a snapshot is arriving or the disk
        // has no space for one.
        let is_due = self.requested.get(&partition).is_none_or(|at| ctx.now.since(*at) >= CHECK_INTERVAL);
        if is_due && !self.is_arriving(ctx, partition) && may_fit {
            self.requested.insert(partition, ctx.now);
            self.next_check.get_or_insert(ctx.now + CHECK_INTERVAL);
            ctx.send(from, Message::SnapshotRequest { partition });
        }
    }

    fn is_arriving(&self, ctx: &Context, partition: PartitionId) -> bool {
        self.incoming.get(&partition).is_some_and(|t| t.is_active(ctx))
    }

    /// Drops a transfer that its sender has given up.
    pub(crate) fn on_abort(&mut self, from: NodeId, (partition, transfer): (PartitionId, u64)) {
        if self.incoming.get(&partition).is_some_and(|t| t.id == transfer && t.from.id == from) {
            self.drop_transfer(partition);
        }
    }

    /// Drops the transfers from a node that the failure detector suspects. One that has run for long would be
    /// costly to restart, so it is dropped only once its sender is gone for good.
    pub(crate) fn on_node_lost(&mut self, ctx: &Context, node: NodeId) {
        self.retain_transfers(|_, t| t.from.id != node || outlasts_suspicion(ctx, node, t.began));
    }

    fn drop_transfer(&mut self, partition: PartitionId) {
        self.retain_transfers(|other, _| other != partition);
    }

    fn retain_transfers(&mut self, keeps: impl Fn(PartitionId, &IncomingTransfer) -> bool) {
        for (_, dropped) in self.incoming.extract_if(.., |partition, t| !keeps(*partition, t)) {
            dropped.receiver.discard(&mut self.garbage);
        }
        self.incoming_bytes = self.incoming.values().map(|t| t.bytes).sum();
    }

    /// Drops the transfers and requests that have timed out. The periodic check stops when nothing is left to
    /// time.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        ctx.garbage.append(core::mem::take(&mut self.garbage));
        if self.next_check.is_none_or(|at| at > ctx.now) {
            return;
        }
        let (now, timeout) = (ctx.now, ctx.config.snapshot_timeout);
        for transfer in self.incoming.values_mut() {
            // On a slow link, one large chunk can take longer than the timeout.
            if ctx.links.is_arriving(transfer.from.id, Lane::Snapshots) {
                transfer.last_chunk_at = now;
            }
        }
        // `silence_max` is how long either side of a transfer may be silent. The receiver allows one timeout
        // more.
        self.retain_transfers(|_, t| {
            now.since(t.last_chunk_at) < silence_max(ctx, t.from.id) + timeout
                && !ctx.member(t.from.id).is_gone()
        });
        for expected in [&mut self.requested, &mut self.announced] {
            expected.retain(|id, at| now.since(*at) < timeout || self.incoming.contains_key(id));
        }
        let is_idle = self.incoming.is_empty() && self.requested.is_empty() && self.announced.is_empty();
        if is_idle && now.since(self.last_completed) >= timeout {
            self.completed.clear();
            self.next_check = None;
        } else {
            self.next_check = Some(now + CHECK_INTERVAL);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check
    }
}

fn is_member(ctx: &Context, replicas: &Replicas, partition: PartitionId) -> bool {
    replicas.get(partition).is_some_and(|p| p.log.is_member(&ctx.process))
}

/// Tells the sender to stop.
fn refuse(ctx: &mut Context, sender: NodeRef, (partition, transfer): (PartitionId, u64)) {
    ctx.send(sender, Message::SnapshotAbort { partition, transfer });
}

/// Acknowledges a number of `chunks`. Only the final ack has `installed_at`, the snapshot's log index. A
/// durable node holds an ack back until everything that it has written so far is synced (invariant 3).
fn send_ack(
    ctx: &mut Context,
    to: NodeRef,
    (partition, transfer): (PartitionId, u64),
    chunks: u32,
    installed_at: Option<Index>,
) {
    let ack = Message::SnapshotAck { partition, transfer, chunks, installed_at };
    match &ctx.journal {
        Some(journal) => ctx.send_after_sync(journal.last_batch(), to, ack),
        None => ctx.send(to, ack),
    }
}
