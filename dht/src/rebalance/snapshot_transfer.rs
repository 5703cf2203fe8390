//! Snapshot transfer: sends a partition's records and log state to a learner, or to a member that needs
//! truncated entries.
//!
//! The sender pushes one chunk at a time, and the receiver acknowledges how many it has. The last chunk gives
//! the log index of the snapshot. The receiver keeps its old replica until the snapshot is complete.
//!
//! Invariants:
//! 1. A transfer has one sender and numbered chunks, each of which is applied once.
//! 2. A transfer is aborted if its sender is gone or it times out. A new one starts from the beginning.
//! 3. A durable receiver writes each chunk to its WAL, and acknowledges it when that is synced.
//! 4. A learner refuses a snapshot for which it has no room, unless that is the last copy. A member never refuses.
//!
//! Source: `docs/design/protocol.md`, "Reconfiguration".

use crate::context::Context;
use crate::context::journal::{Stream, StreamKind, WalPosition};
use crate::context::space;
use crate::partition::Partition;
use crate::rebalance::room::{Room, has_room};
use crate::replication::Replicas;
use core::time::Duration;
use messages::message::Message;
use paxos::{Index, LogSnapshot};
use ring::members::MemberState;
use ring::{Load, NodeId, NodeRef, PartitionId, Time, to_u64};
use std::collections::BTreeMap;
use store::{IncomingSnapshot, SnapshotChunk};

/// An unacknowledged chunk is retransmitted after this long.
const RETRANSMIT_AFTER: Duration = Duration::from_millis(300);

/// A replica counts as refused until its leader has not offered it for this long.
const REFUSED_FOR: Duration = Duration::from_secs(4);

#[derive(Debug)]
struct OutgoingTransfer {
    id: u64,
    to: NodeRef,
    chunk: SnapshotChunk,
    snapshot: Option<LogSnapshot>,
    sent: Time,
    last_ack: Time,
    is_last_copy: bool,
    bytes: usize,
}

#[derive(Debug)]
struct IncomingTransfer {
    id: u64,
    from: NodeRef,
    receiver: IncomingSnapshot,
    /// Where a durable node writes the chunks.
    stream: Option<Stream>,
    bytes: usize,
    last_chunk: Time,
    /// Whether it is for a member or a last copy, and so cannot be refused.
    is_required: bool,
}

/// The outgoing and incoming snapshot transfers of one node.
#[derive(Debug, Default)]
pub(crate) struct SnapshotTransfers {
    pub(crate) room: Room,
    outgoing: BTreeMap<(PartitionId, NodeId), OutgoingTransfer>,
    incoming: BTreeMap<PartitionId, IncomingTransfer>,
    /// Recently completed incoming transfers, kept in case the final ack is lost.
    completed: BTreeMap<PartitionId, (u64, u32, Index)>,
    /// When this node last requested a snapshot of each partition, or was told that it is the last copy.
    requested: BTreeMap<PartitionId, Time>,
    /// When this node last had no room for each of these partitions.
    refused: BTreeMap<PartitionId, Time>,
    /// Bytes reserved for the unacknowledged chunks of outgoing transfers.
    outgoing_bytes: usize,
    /// Bytes received for incomplete incoming transfers.
    incoming_bytes: usize,
    next_check: Option<Time>,
}

impl SnapshotTransfers {
    pub(crate) fn outgoing_count(&self) -> usize {
        self.outgoing.len()
    }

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

    /// Whether a snapshot of the partition is being sent to `to`.
    pub(crate) fn is_sending(&self, id: PartitionId, to: NodeId) -> bool {
        self.outgoing.contains_key(&(id, to))
    }

    /// Starts sending a snapshot if the in-flight limit allows it. Returns whether a transfer is running.
    pub(crate) fn start_sending(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        to: NodeRef,
    ) -> bool {
        if self.outgoing.contains_key(&(id, to.id)) {
            return true;
        }
        let Some(p) = replicas.get_mut(id).filter(|p| !p.is_stopped) else { return false };
        let bytes = p.records.bytes().min(ctx.config.snapshot_chunk_bytes_max) + 256;
        if self.outgoing_bytes > 0 && self.outgoing_bytes + bytes > ctx.config.snapshot_in_flight_bytes_max {
            return false;
        }
        let transfer = ctx.next_id();
        // A durable receiver writes the chunks to its WAL, which the previous release may still have to read.
        let may_split =
            ctx.peers.protocol(to.id) >= 4 && (!to.id.is_durable() || ctx.peers.feature_level >= 2);
        p.records.begin_bounded_snapshot(transfer, ctx.config.metadata_bytes_max(), may_split);
        let empty = SnapshotChunk { number: 0, records: Vec::new(), histories: Vec::new(), metadata: None };
        let outgoing = OutgoingTransfer {
            id: transfer,
            to,
            chunk: empty,
            snapshot: None,
            sent: ctx.now,
            last_ack: ctx.now,
            is_last_copy: is_last_copy(ctx, p) && !p.log.members().contains(to.id),
            bytes,
        };
        self.outgoing_bytes += bytes;
        self.outgoing.insert((id, to.id), outgoing);
        self.send_next(ctx, replicas, id, to.id);
        self.next_check.get_or_insert(ctx.now + RETRANSMIT_AFTER);
        true
    }

    fn send_next(&mut self, ctx: &mut Context, replicas: &mut Replicas, id: PartitionId, to: NodeId) {
        let Some(g) = self.outgoing.get_mut(&(id, to)) else { return };
        let next = replicas.get_mut(id).and_then(|p| {
            let chunk = p.records.next_chunk(g.id, ctx.config.snapshot_chunk_bytes_max)?;
            let snapshot = chunk.is_last().then(|| {
                // Retain the entries decided from here on, so that the receiver can catch up from the log.
                p.log.add_learner(g.to);
                p.log.snapshot()
            });
            Some((chunk, snapshot))
        });
        match next {
            Some((chunk, snapshot)) => {
                (g.chunk, g.snapshot) = (chunk, snapshot);
                self.send(ctx, id, to);
            }
            None => self.stop_sending(replicas, id, to),
        }
    }

    fn send(&mut self, ctx: &mut Context, id: PartitionId, to: NodeId) {
        let Some(g) = self.outgoing.get_mut(&(id, to)) else { return };
        g.sent = ctx.now;
        if g.is_last_copy && g.chunk.number == 0 && ctx.peers.protocol(to) >= 4 {
            ctx.send(g.to, Message::LastCopy { partition: id });
        }
        let (chunk, snapshot) = (g.chunk.clone(), g.snapshot.clone());
        ctx.send(g.to, Message::SnapshotChunk { partition: id, transfer: g.id, chunk, snapshot });
    }

    fn stop_sending(&mut self, replicas: &mut Replicas, id: PartitionId, to: NodeId) {
        if let Some(g) = self.outgoing.remove(&(id, to)) {
            self.outgoing_bytes = self.outgoing_bytes.saturating_sub(g.bytes);
            if let Some(p) = replicas.get_mut(id) {
                p.records.end_snapshot(g.id);
            }
        }
    }

    fn fail(&mut self, replicas: &mut Replicas, id: PartitionId, to: NodeId) {
        self.stop_sending(replicas, id, to);
        if let Some(p) = replicas.get_mut(id) {
            p.log.remove_learner(to);
        }
    }

    /// Handles an ack. Returns whether the receiver has installed the snapshot.
    pub(crate) fn on_ack(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        (id, transfer): (PartitionId, u64),
        chunks: u32,
        installed_at: Option<Index>,
    ) -> bool {
        let Some(g) = self.outgoing.get_mut(&(id, from.id)).filter(|g| g.id == transfer) else {
            return false;
        };
        g.last_ack = ctx.now;
        if let Some(index) = installed_at {
            if let Some(p) = replicas.get_mut(id) {
                p.log.mark_learner_ready(from, index);
            }
            ctx.totals.snapshots_sent += 1;
            ctx.totals.snapshot_keys_sent += replicas.get(id).map_or(0, |p| ring::to_u64(p.records.len()));
            self.stop_sending(replicas, id, from.id);
            return true;
        }
        if chunks == g.chunk.number + 1 {
            self.send_next(ctx, replicas, id, from.id);
        } else if chunks < g.chunk.number {
            // The receiver dropped this transfer and started over. Earlier chunks cannot be sent again.
            self.fail(replicas, id, from.id);
        }
        false
    }

    /// Handles a chunk, and installs the snapshot after the last one.
    pub(crate) fn on_chunk(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        (id, transfer): (PartitionId, u64),
        chunk: SnapshotChunk,
        snapshot: Option<LogSnapshot>,
    ) {
        let ack =
            |chunks, installed_at| Message::SnapshotAck { partition: id, transfer, chunks, installed_at };
        if let Some((completed_transfer, chunks, index)) = self.completed.get(&id)
            && *completed_transfer == transfer
        {
            return send_ack(ctx, from, ack(*chunks, Some(*index)));
        }
        if ctx.is_disk_stalled()
            || ctx.is_batch_full(chunk.size_bytes())
            || !space::admit_chunk(ctx, id, is_member(ctx, replicas, id), &chunk)
        {
            return;
        }
        let timeout = ctx.config.snapshot_timeout;
        let is_other = |t: &IncomingTransfer| t.id != transfer || t.from != from;
        if let Some(t) = self.incoming.get(&id)
            && is_other(t)
            && (chunk.number > 0
                || t.from != from && ctx.now.since(t.last_chunk) < timeout && ctx.is_live(t.from.id))
        {
            return;
        }
        if self.incoming.get(&id).is_none_or(is_other) {
            if chunk.number > 0 {
                return;
            }
            let unique = if ctx.journal.is_some() { ctx.next_id() } else { 0 };
            let fresh = IncomingTransfer {
                stream: ctx.journal.as_ref().map(|j| j.open_stream(id, StreamKind::Incoming, unique)),
                id: transfer,
                from,
                receiver: IncomingSnapshot::default(),
                bytes: 0,
                last_chunk: ctx.now,
                is_required: self.requested.contains_key(&id)
                    || replicas.damaged.contains_key(&id)
                    || is_member(ctx, replicas, id)
                    || is_leaving_without_notice(ctx, from),
            };
            self.incoming.insert(id, fresh);
            self.recount_incoming_bytes();
            self.next_check.get_or_insert(ctx.now + RETRANSMIT_AFTER);
        }
        let is_next = self.incoming.get(&id).is_some_and(|t| chunk.number == t.receiver.chunks_received());
        let bytes = if is_next { chunk.size_bytes() } else { 0 };
        if !self.make_room(ctx, replicas, id, bytes) {
            return;
        }
        let Some(t) = self.incoming.get_mut(&id) else { return };
        t.last_chunk = ctx.now;
        t.bytes += bytes;
        self.incoming_bytes += bytes;
        ctx.count_for_batch(bytes);
        let stream = t.stream.filter(|_| is_next);
        if let (Some(journal), Some(stream)) = (&mut ctx.journal, stream) {
            journal.write_chunk(stream, chunk.clone());
        }
        let complete = t.receiver.receive(chunk);
        let chunks = t.receiver.chunks_received();
        let Some((records, snapshot)) = complete.zip(snapshot) else {
            return send_ack(ctx, from, ack(chunks, None));
        };
        self.incoming.remove(&id);
        self.recount_incoming_bytes();
        self.requested.remove(&id);
        self.refused.remove(&id);
        let index = snapshot.index;
        if replicas.install(ctx, id, snapshot, records, stream) {
            ctx.totals.snapshots_installed += 1;
            self.completed.insert(id, (transfer, chunks, index));
            self.next_check.get_or_insert(ctx.now + RETRANSMIT_AFTER);
            send_ack(ctx, from, ack(chunks, Some(index)));
        }
    }

    /// Whether an incoming transfer may grow by `bytes`. One that may not is dropped, and its sender times out.
    fn make_room(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        bytes: usize,
    ) -> bool {
        let (used_bytes, limit_bytes) = (replicas.live_bytes() + self.incoming_bytes, ctx.data_bytes_max());
        if self.incoming.get(&id).is_some_and(|t| t.is_required) {
            let needs_room = used_bytes + bytes > limit_bytes && is_member(ctx, replicas, id);
            // A snapshot that this member has not asked for may be older than its records.
            let is_lagging = self.requested.contains_key(&id);
            return !(needs_room && is_lagging) || replicas.drop_records(ctx, id);
        }
        let load =
            Load { data_bytes: to_u64(used_bytes), data_bytes_max: to_u64(limit_bytes), leader_load: 0 };
        if has_room(self.room.reported(load), bytes) && !ctx.is_disk_full {
            return true;
        }
        self.incoming.remove(&id);
        self.recount_incoming_bytes();
        self.on_no_room(ctx, &[id]);
        false
    }

    /// Records that this node gets no replicas of these partitions for lack of room.
    pub(crate) fn on_no_room(&mut self, ctx: &Context, partitions: &[PartitionId]) {
        self.refused
            .extend(partitions.iter().filter(|id| ctx.partitions.contains(**id)).map(|id| (*id, ctx.now)));
    }

    /// Whether this node has recently had no room for a partition.
    pub(crate) fn is_refused(&self, ctx: &Context, id: PartitionId) -> bool {
        self.refused.get(&id).is_some_and(|at| ctx.now.since(*at) < REFUSED_FOR)
    }

    /// Handles the notice that the next snapshot of a partition must not be refused.
    pub(crate) fn on_last_copy(&mut self, ctx: &Context, id: PartitionId) {
        self.requested.insert(id, ctx.now);
        self.next_check.get_or_insert(ctx.now + RETRANSMIT_AFTER);
    }

    /// Requests a snapshot from a node that has truncated entries which the local replica needs.
    pub(crate) fn request_snapshot(
        &mut self,
        ctx: &mut Context,
        replicas: &Replicas,
        id: PartitionId,
        from: NodeRef,
    ) {
        let may_fit = space::may_fit_snapshot(ctx, id, replicas.get(id).map_or(0, |p| p.records.bytes()));
        let is_new = self.requested.get(&id).is_none_or(|t| ctx.now.since(*t) >= RETRANSMIT_AFTER);
        if is_new && !self.incoming.contains_key(&id) && may_fit {
            self.requested.insert(id, ctx.now);
            self.next_check.get_or_insert(ctx.now + RETRANSMIT_AFTER);
            ctx.send(from, Message::SnapshotRequest { partition: id });
        }
    }

    /// Aborts the transfers to and from a node that is suspected or gone.
    pub(crate) fn on_node_lost(&mut self, replicas: &mut Replicas, node: NodeId) {
        let lost: Vec<(PartitionId, NodeId)> =
            self.outgoing.keys().filter(|(_, to)| *to == node).copied().collect();
        for (id, to) in lost {
            self.fail(replicas, id, to);
        }
        self.incoming.retain(|_, t| t.from.id != node);
        self.recount_incoming_bytes();
    }

    fn recount_incoming_bytes(&mut self) {
        self.incoming_bytes = self.incoming.values().map(|t| t.bytes).sum();
    }

    /// Retransmits unacknowledged chunks, and aborts transfers that have timed out.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.next_check.is_none_or(|t| t > ctx.now) {
            return;
        }
        let (now, timeout) = (ctx.now, ctx.config.snapshot_timeout);
        let keys: Vec<(PartitionId, NodeId)> = self.outgoing.keys().copied().collect();
        for (id, to) in keys {
            let Some(g) = self.outgoing.get(&(id, to)) else { continue };
            if now.since(g.last_ack) >= timeout {
                self.fail(replicas, id, to);
            } else if now.since(g.sent) >= RETRANSMIT_AFTER {
                self.send(ctx, id, to);
            }
        }
        self.incoming.retain(|_, t| now.since(t.last_chunk) < timeout * 2);
        self.recount_incoming_bytes();
        self.requested.retain(|id, t| now.since(*t) < timeout || self.incoming.contains_key(id));
        if self.outgoing.is_empty() && self.incoming.is_empty() && self.requested.is_empty() {
            self.completed.clear();
            self.next_check = None;
        } else {
            self.next_check = Some(now + RETRANSMIT_AFTER);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check
    }
}

/// Whether a partition's data would be lost without a new replica: every live member is memory-only and leaving.
pub(crate) fn is_last_copy(ctx: &Context, p: &Partition) -> bool {
    let is_leaving = |id| ctx.member_info(id).is_some_and(|m| m.state == MemberState::Leaving);
    p.log.members().nodes.iter().all(|n| !n.id.is_durable() && (is_leaving(n.id) || !ctx.is_live(n.id)))
}

/// Whether a sender is leaving, and too old to say which of its snapshots are last copies.
fn is_leaving_without_notice(ctx: &Context, from: NodeRef) -> bool {
    ctx.peers.protocol(from.id) < 4
        && ctx.member_info(from.id).is_some_and(|m| m.state == MemberState::Leaving)
}

fn is_member(ctx: &Context, replicas: &Replicas, id: PartitionId) -> bool {
    replicas.get(id).is_some_and(|p| p.log.is_member(&ctx.process))
}

fn send_ack(ctx: &mut Context, to: NodeRef, ack: Message) {
    match &ctx.journal {
        Some(journal) => ctx.send_after_sync(journal.last_batch(), to, ack),
        None => ctx.send(to, ack),
    }
}
