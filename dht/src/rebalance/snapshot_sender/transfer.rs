//! Sends the snapshot of one partition to one node in numbered chunks, and repeats the chunks that are lost.
//!
//! `SnapshotSender` owns the transfers, and decides which one sends next. The receiver is a member that has
//! fallen behind, or a learner. All transfers to one node share a lane, whose window limits the
//! unacknowledged bytes.
//!
//! The receiver takes chunks only in order, and acknowledges how many it has. If it is silent, the sender
//! asks for that number with a *probe*, an empty chunk. For example, the chunks 0 to 4 are sent, and 2 is
//! lost. The receiver acknowledges two chunks, and drops 3 and 4. A probe gets the answer "two" again, so the
//! sender repeats chunk 2, and after its ack 3 and 4.
//!
//! Writes go on during a transfer, and each chunk is normally *built* from the live records just before it is
//! sent. The *remainder* is the data that is not in a chunk yet, and it grows when a key that was sent is
//! written again. If it does not shrink, the transfer does one of three things:
//!
//! - It *builds ahead*, if the link is faster than the log grows: it builds all remaining chunks without
//!   waiting for the link. That fixes the snapshot at one log index, and the receiver gets later writes from
//!   the log.
//! - It throttles the writes, if it carries a last copy.
//! - Otherwise it fails as *outrun*.
//!
//! A `Chase` has the numbers for that choice: the bytes of the chunks built and of the entries logged since
//! some moment.

use super::chase::Chase;
use super::{CHECK_INTERVAL, PROBE_NUMBER, Purpose, silence_max};
use crate::context::Context;
use crate::partition::Partition;
use crate::rebalance::room::is_last_copy;
use crate::replication::Replicas;
use messages::link::size::size_estimate;
use messages::link::{Class, Lane};
use messages::message::Message;
use paxos::LogSnapshot;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::VecDeque;
use store::SnapshotChunk;

/// The remainder is measured at intervals of this many times `snapshot_timeout`.
const MEASURE_TIMEOUTS: u32 = 3;
/// A remainder of more keys is estimated from the partition's growth, because visiting them would stall the
/// node.
const MEASURED_KEYS_MAX: usize = 100_000;
/// A transfer that breaks off with this much unacknowledged is too expensive to repeat at once.
const EXPENSIVE_BYTES: usize = 1 << 20;
/// A transfer is outrun if its remainder has not shrunk in this many measurements. A single burst of writes
/// is no reason.
const MEASUREMENTS_WITHOUT_PROGRESS_MAX: u32 = 3;
/// The chunks that a transfer builds ahead in one step of the event loop.
const AHEAD_CHUNKS_MAX: usize = 16;

/// Why a transfer ends before it is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferFault {
    /// One side has lost its state or its role. Another transfer may start at once.
    Interrupted,
    /// The receiver does not take it now.
    Refused,
    /// The receiver has not answered, and at least [`EXPENSIVE_BYTES`] are unacknowledged.
    TimedOut,
    /// Writes add to the remainder as fast as chunks take from it.
    Outrun,
}

/// The stream of snapshot messages to one node. A message's *position* is the number of bytes in the stream
/// up to its end. Positions tell which of two messages was sent first, also across transfers, and whether a
/// message has left this node.
#[derive(Debug)]
pub(super) struct SnapshotLane {
    /// The receiver.
    pub(super) to: NodeRef,
    /// The position of the latest message.
    position: usize,
    /// The position of the chunk that was acknowledged last.
    acked_position: usize,
    /// When that ack arrived.
    acked_at: Time,
    /// The size of the chunks that were acknowledged, and of those that await their ack.
    pub(super) acked_bytes: usize,
    pub(super) unacked_bytes: usize,
    /// The part of the window that the unacknowledged chunks take. It can be less than their size (see
    /// `add_unacked_chunk`).
    pub(super) window_used_bytes: usize,
    /// The size of the chunks that were built ahead, and are not sent yet.
    pub(super) ahead_bytes: usize,
}

impl SnapshotLane {
    pub(super) fn new(to: NodeRef) -> SnapshotLane {
        SnapshotLane {
            to,
            position: 0,
            acked_position: 0,
            acked_at: Time(0),
            acked_bytes: 0,
            unacked_bytes: 0,
            window_used_bytes: 0,
            ahead_bytes: 0,
        }
    }

    /// Sends a message, and returns its position.
    pub(super) fn send(&mut self, ctx: &mut Context, message: Message) -> usize {
        let wire_bytes = size_estimate(&message);
        self.position += wire_bytes;
        // The link's backlog includes the message from now on, although the transport reports it only later.
        ctx.count_for_link(self.to.id, Lane::of(&message, wire_bytes), wire_bytes);
        ctx.send(self.to, message);
        self.position
    }

    /// Whether the message that ends at `position` is still in this node's send queue. The queue has the last
    /// bytes of the stream, so that is the case if it is longer than all that was sent after the message.
    fn is_queued(&self, ctx: &Context, position: usize) -> bool {
        self.position - position < ctx.links.backlog_bytes(self.to.id, Class::Snapshot)
    }

    /// Gives back the part of the window that a chunk has taken.
    fn release(&mut self, chunk: &UnackedChunk) {
        self.unacked_bytes -= chunk.wire_bytes;
        self.window_used_bytes -= chunk.window_bytes;
    }
}

/// A chunk that awaits its ack. `window_bytes` is what it takes of the lane's window, and `position` is that
/// of its latest transmission.
#[derive(Debug)]
struct UnackedChunk {
    chunk: SnapshotChunk,
    wire_bytes: usize,
    window_bytes: usize,
    position: usize,
}

/// A probe that has had no answer.
#[derive(Clone, Copy, Debug)]
struct Probe {
    /// When it was last sent.
    sent_at: Time,
    /// The number of chunks that preceded its first transmission. Without a loss, its answer acknowledges all
    /// of them.
    chunks_before: u32,
}

/// The last measurement of a transfer's remainder.
#[derive(Clone, Copy, Debug)]
struct RemainderSample {
    at: Time,
    bytes: usize,
    /// The smallest remainder so far. Only a new minimum counts as progress, or a fluctuating remainder would
    /// seem to shrink.
    least_bytes: usize,
    /// The measurements in a row that have found no new minimum.
    times_above_least: u32,
    /// The size of the partition's records at that time.
    partition_bytes: usize,
    /// The bytes that were built and logged since this measurement.
    chase_since: Chase,
}

/// The transfer of one partition to one node.
#[derive(Debug)]
pub(super) struct OutgoingTransfer {
    // What is sent, and why.
    pub(super) id: u64,
    partition: PartitionId,
    pub(super) began: Time,
    pub(super) purpose: Purpose,
    /// Whether the first chunk is preceded by a `LastCopy` message, which tells the receiver that the data
    /// would be lost without this transfer.
    announces_last_copy: bool,

    // The chunks that are built.
    /// Those that were sent and are not acknowledged, oldest first. They are kept for a repetition.
    unacked: VecDeque<UnackedChunk>,
    /// Whether it builds its chunks before the link has room for them. See [`super::chase`].
    builds_ahead: bool,
    /// The chunks that were built ahead and are not sent yet, with their sizes.
    ahead: VecDeque<(SnapshotChunk, usize)>,
    /// The bytes that it has built, and that the partition has logged, since it began.
    chase: Chase,
    /// An upper bound of the snapshot's size when it began.
    initial_bytes: usize,
    /// The log's index and members when the final chunk was built, which are sent with that chunk. `None`
    /// means that there are further chunks to build.
    log_snapshot: Option<LogSnapshot>,

    // Acknowledgements and losses.
    /// How many chunks are acknowledged.
    acked: u32,
    /// The number of the next chunk to send. A loss moves it back to `acked`.
    next_to_send: u32,
    /// After a loss, one chunk has to arrive before others follow, since the receiver may still be dropping
    /// them.
    is_recovering: bool,
    /// The position of this transfer's last message in the lane.
    last_position: usize,
    /// Since when the receiver could have answered, and has not.
    silent_since: Time,
    probe: Option<Probe>,

    // The remainder.
    /// The size of the chunks that are not built yet, approximately.
    pub(super) unbuilt_bytes: usize,
    last_sample: RemainderSample,
}

impl OutgoingTransfer {
    /// Begins a snapshot of the partition's records. No chunk is built or sent yet.
    pub(super) fn begin(ctx: &mut Context, p: &mut Partition, purpose: Purpose) -> OutgoingTransfer {
        let id = ctx.next_id();
        p.records.begin_bounded_snapshot(id, ctx.config.metadata_bytes_max());
        OutgoingTransfer {
            id,
            partition: p.id,
            began: ctx.now,
            purpose,
            // `FIRST_COPY` means that the receiver is a learner, and that no other copy stays in the ring or
            // is on its way.
            announces_last_copy: purpose == Purpose::FIRST_COPY && is_last_copy(ctx, p),
            unacked: VecDeque::new(),
            builds_ahead: false,
            ahead: VecDeque::new(),
            chase: Chase::starting_now(p),
            // The size of the records leaves out the metadata, so one window is added for that.
            initial_bytes: p.records.bytes() + ctx.config.snapshot_in_flight_bytes_max,
            log_snapshot: None,
            acked: 0,
            next_to_send: 0,
            is_recovering: false,
            last_position: 0,
            silent_since: ctx.now,
            probe: None,
            unbuilt_bytes: p.records.bytes(),
            last_sample: RemainderSample {
                // Nothing is measured yet. With the largest sizes, the first measurement counts as progress.
                at: ctx.now,
                bytes: usize::MAX,
                least_bytes: usize::MAX,
                times_above_least: 0,
                partition_bytes: p.records.bytes(),
                chase_since: Chase::starting_now(p),
            },
        }
    }

    /// Frees what the transfer holds in the lane and in the replica, and lifts any throttling of writes.
    pub(super) fn end(self, replicas: &mut Replicas, lane: &mut SnapshotLane) {
        for chunk in &self.unacked {
            lane.release(chunk);
        }
        lane.ahead_bytes -= self.ahead.iter().map(|(_, wire_bytes)| wire_bytes).sum::<usize>();
        if let Some(p) = replicas.get_mut(self.partition) {
            p.records.end_snapshot(self.id);
            p.write_credit_bytes = None;
        }
    }

    /// Whether some chunks have arrived, and the last one has yet to be sent.
    pub(super) fn is_under_way(&self) -> bool {
        self.acked > 0 && self.has_new_chunk()
    }

    /// Whether some chunk was never sent.
    fn has_new_chunk(&self) -> bool {
        self.log_snapshot.is_none() || !self.ahead.is_empty()
    }

    /// Whether some chunk has to be sent again, because a loss has moved `next_to_send` back to it.
    fn has_lost_chunk(&self) -> bool {
        self.unacked.back().is_some_and(|last| last.chunk.number >= self.next_to_send)
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.has_new_chunk() || self.has_lost_chunk()
    }

    /// Whether it has a chunk to send now. `may_build` says whether the window has room for a new one.
    pub(super) fn can_send(&self, may_build: bool) -> bool {
        // New chunks wait for a probe's answer. If that shows a loss, the receiver would have dropped them
        // too.
        let may_have_loss = self.probe.is_some() && !self.unacked.is_empty();
        let awaits_repeated_chunk = self.is_recovering && self.next_to_send != self.acked;
        if awaits_repeated_chunk {
            return false;
        }
        self.has_lost_chunk() || (may_build && !may_have_loss && self.has_new_chunk())
    }

    /// Sends the first chunk that was lost, or else a new one.
    pub(super) fn send_chunk(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        lane: &mut SnapshotLane,
    ) -> Result<(), TransferFault> {
        if !self.has_lost_chunk() {
            self.add_unacked_chunk(ctx, replicas, lane).ok_or(TransferFault::Interrupted)?;
        }
        let partition = self.partition;
        // The notice precedes the first chunk whenever that is sent, because the two may have been lost
        // together.
        if self.announces_last_copy && self.next_to_send == 0 {
            lane.send(ctx, Message::LastCopy { partition });
        }
        let next = self
            .unacked
            .iter_mut()
            .rfind(|c| c.chunk.number == self.next_to_send)
            .ok_or(TransferFault::Interrupted)?;
        let chunk = next.chunk.clone();
        let snapshot = if chunk.is_last() { self.log_snapshot.clone() } else { None };
        next.position =
            lane.send(ctx, Message::SnapshotChunk { partition, transfer: self.id, chunk, snapshot });
        // No earlier chunk awaits an ack, so the receiver's silence counts from now.
        if self.next_to_send == self.acked {
            self.silent_since = ctx.now;
        }
        self.last_position = next.position;
        self.next_to_send += 1;
        Ok(())
    }

    /// Builds the next chunk of the snapshot, and returns it with its size. `None` if the records no longer
    /// have this snapshot.
    fn build_chunk(
        &mut self,
        ctx: &Context,
        p: &mut Partition,
        to: NodeRef,
    ) -> Option<(SnapshotChunk, usize)> {
        // A receiver that has got `LastCopy`, or has asked for the snapshot, waits only briefly for the first
        // chunk. A snapshot of several chunks therefore opens with an empty one, which arrives in time.
        let is_opening = self.next_to_send == 0
            && !self.builds_ahead
            && p.records.bytes() > ctx.config.snapshot_chunk_bytes_max;
        let bytes_max = if is_opening { 0 } else { ctx.config.snapshot_chunk_bytes_max };
        let chunk = p.records.next_chunk(self.id, bytes_max)?;
        let wire_bytes = chunk.wire_bytes();
        self.unbuilt_bytes = self.unbuilt_bytes.saturating_sub(wire_bytes);
        self.chase.on_built(wire_bytes);
        self.last_sample.chase_since.on_built(wire_bytes);
        // The transfer also builds ahead if its chunks are larger than the initial data and the logged writes
        // can explain. That happens if small writes, such as changes of a TTL, keep making it send large
        // values again.
        self.builds_ahead |= self.chase.is_amplified(p, self.initial_bytes);
        if chunk.is_last() {
            // Retain the entries decided from here on, so that the receiver can catch up from the log.
            p.log.add_learner(to);
            self.log_snapshot = Some(p.log.snapshot());
            self.unbuilt_bytes = 0;
        }
        Some((chunk, wire_bytes))
    }

    /// If this transfer builds ahead, builds further chunks until they fill `room_bytes` of memory. Returns
    /// the unused room.
    pub(super) fn build_ahead(
        &mut self,
        ctx: &Context,
        replicas: &mut Replicas,
        lane: &mut SnapshotLane,
        mut room_bytes: usize,
    ) -> Result<usize, TransferFault> {
        for _ in 0..AHEAD_CHUNKS_MAX {
            if !self.wants_to_build_ahead() || room_bytes == 0 {
                break;
            }
            let p = replicas.get_mut(self.partition).ok_or(TransferFault::Interrupted)?;
            let (chunk, wire_bytes) = self.build_chunk(ctx, p, lane.to).ok_or(TransferFault::Interrupted)?;
            self.ahead.push_back((chunk, wire_bytes));
            lane.ahead_bytes += wire_bytes;
            room_bytes = room_bytes.saturating_sub(wire_bytes);
        }
        Ok(room_bytes)
    }

    pub(super) fn wants_to_build_ahead(&self) -> bool {
        self.builds_ahead && self.log_snapshot.is_none()
    }

    pub(super) fn has_chunks_ahead(&self) -> bool {
        !self.ahead.is_empty()
    }

    /// Adds the next new chunk to `unacked`, and charges it to the lane's window. `None` if the replica or
    /// its snapshot is gone.
    fn add_unacked_chunk(
        &mut self,
        ctx: &Context,
        replicas: &mut Replicas,
        lane: &mut SnapshotLane,
    ) -> Option<()> {
        let p = replicas.get_mut(self.partition)?;
        let (chunk, wire_bytes) = match self.ahead.pop_front() {
            Some((chunk, wire_bytes)) => {
                lane.ahead_bytes -= wire_bytes;
                (chunk, wire_bytes)
            }
            None => self.build_chunk(ctx, p, lane.to)?,
        };
        // `write_credit_bytes` is set only while writes are throttled, and is what they may still write. They
        // get half of each chunk's size, so that the remainder shrinks.
        p.write_credit_bytes = p.write_credit_bytes.map(|bytes| bytes + wire_bytes / 2);
        lane.unacked_bytes += wire_bytes;
        // No chunk takes the whole window, so that the link is busy while the receiver stores a large one.
        let window_bytes = wire_bytes.min(ctx.config.snapshot_in_flight_bytes_max.div_ceil(2));
        lane.window_used_bytes += window_bytes;
        self.unacked.push_back(UnackedChunk { chunk, wire_bytes, window_bytes, position: 0 });
        Some(())
    }

    /// Handles the answer that the receiver has the first `chunks` chunks.
    pub(super) fn on_ack(
        &mut self,
        ctx: &Context,
        chunks: u32,
        lane: &mut SnapshotLane,
    ) -> Result<(), TransferFault> {
        if chunks == 0 && self.acked > 0 && self.probe.is_some() {
            // The receiver had acknowledged chunks, and now answers a probe with none, so it has dropped this
            // transfer. The acknowledged chunks are freed, and cannot be sent again.
            return Err(TransferFault::Interrupted);
        } else if chunks < self.acked {
            // An old ack has arrived late.
            return Ok(());
        }
        let now = ctx.now;
        self.silent_since = now;
        let probe = self.probe.take();
        // The probe travelled behind the chunks. If its answer acknowledges nothing new, the first of them is
        // lost.
        let has_found_loss = probe.is_some_and(|probe| chunks == self.acked && chunks < probe.chunks_before);
        if has_found_loss {
            let is_first_lost_again = chunks == 0 && self.is_recovering;
            if is_first_lost_again && now.since(self.began) >= silence_max(ctx, lane.to.id) {
                // The receiver answers probes, but has never taken chunk 0. It is probably refusing the
                // snapshot, and its refusals are lost. Only a transfer of a newer snapshot can help.
                return Err(TransferFault::Interrupted);
            }
            self.next_to_send = chunks;
            self.is_recovering = true;
        }
        while let Some(first) = self.unacked.pop_front_if(|c| c.chunk.number < chunks) {
            lane.release(&first);
            lane.acked_bytes += first.wire_bytes;
            lane.acked_position = first.position;
            lane.acked_at = now;
            self.acked += 1;
            self.is_recovering = false;
        }
        self.next_to_send = self.next_to_send.max(self.acked);
        Ok(())
    }

    /// Fails a transfer that is no longer needed or cannot finish, and probes its receiver if that is silent.
    pub(super) fn check(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        lane: &mut SnapshotLane,
    ) -> Result<(), TransferFault> {
        let to = lane.to.id;
        let p = replicas.get_mut(self.partition).ok_or(TransferFault::Interrupted)?;
        // A transfer to a learner that is no longer needed is cancelled, unless all its chunks are sent
        // already.
        let is_for_learner = self.purpose != Purpose::CatchUp;
        if ctx.member(to).is_gone()
            || (is_for_learner && self.has_new_chunk() && is_learner_obsolete(ctx, p, to))
        {
            return Err(TransferFault::Interrupted);
        }
        self.check_remainder(ctx, p)?;
        self.check_silence(ctx, lane)
    }

    /// Gives up after a long silence, and probes after a short one. While other transfers take up the lane,
    /// these probes also keep the receiver from dropping this one.
    fn check_silence(&mut self, ctx: &mut Context, lane: &mut SnapshotLane) -> Result<(), TransferFault> {
        let (now, to) = (ctx.now, lane.to.id);
        self.excuse_silence(ctx, lane);
        if now.since(self.silent_since) >= silence_max(ctx, to) {
            let unacked_bytes: usize = self.unacked.iter().map(|chunk| chunk.wire_bytes).sum();
            let is_expensive = unacked_bytes >= EXPENSIVE_BYTES;
            return Err(if is_expensive { TransferFault::TimedOut } else { TransferFault::Interrupted });
        }
        let waiting_since =
            self.probe.map_or(self.silent_since, |probe| probe.sent_at.max(self.silent_since));
        let is_probe_due = now.since(waiting_since) >= CHECK_INTERVAL.max(ctx.round_trip(to) * 2);
        // A probe is not repeated while this transfer's last message has not even left this node.
        if is_probe_due && (self.probe.is_none() || !lane.is_queued(ctx, self.last_position)) {
            self.send_probe(ctx, lane);
        }
        Ok(())
    }

    /// Moves `silent_since` past the time in which the receiver could not have answered.
    fn excuse_silence(&mut self, ctx: &Context, lane: &SnapshotLane) {
        let oldest_position = self.unacked.front().map_or(self.last_position, |first| first.position);
        if self.next_to_send == 0 || lane.is_queued(ctx, oldest_position) {
            // The message that it should answer has not left this node.
            self.silent_since = ctx.now;
        } else if lane.acked_position < oldest_position {
            // That message may wait behind the chunks of other transfers, so their acks count too.
            self.silent_since = self.silent_since.max(lane.acked_at);
        }
    }

    fn send_probe(&mut self, ctx: &mut Context, lane: &mut SnapshotLane) {
        let chunks_before = self.probe.map_or(self.next_to_send, |earlier| earlier.chunks_before);
        self.probe = Some(Probe { sent_at: ctx.now, chunks_before });
        let chunk = SnapshotChunk {
            number: PROBE_NUMBER,
            records: Vec::new(),
            histories: Vec::new(),
            metadata: None,
        };
        let probe =
            Message::SnapshotChunk { partition: self.partition, transfer: self.id, chunk, snapshot: None };
        self.last_position = lane.send(ctx, probe);
    }

    /// Measures the remainder when that is due. If it has not shrunk, the transfer builds ahead, throttles
    /// the writes, or fails as outrun.
    fn check_remainder(&mut self, ctx: &Context, p: &mut Partition) -> Result<(), TransferFault> {
        let last = self.last_sample;
        let is_due = ctx.now.since(last.at) >= ctx.config.snapshot_timeout * MEASURE_TIMEOUTS;
        // If no chunk was built since the last sample, one large chunk may be on its way, and a new sample
        // would say nothing.
        let has_built_nothing = self.unbuilt_bytes == last.bytes && last.bytes > 0;
        if !is_due || has_built_nothing {
            return Ok(());
        }
        let sample = self.measure_remainder(ctx, p);
        self.last_sample = sample;
        self.unbuilt_bytes = sample.bytes;
        // The remainder is smaller than ever, so the transfer is making progress.
        if sample.times_above_least == 0 {
            return Ok(());
        }
        if !self.builds_ahead && last.chase_since.is_link_faster_than_log(p) {
            self.builds_ahead = true;
        } else if is_last_copy(ctx, p) {
            // A last copy has to arrive. From now on, writes need the credit that each new chunk grants.
            p.write_credit_bytes.get_or_insert(0);
        } else if sample.times_above_least >= MEASUREMENTS_WITHOUT_PROGRESS_MAX && sample.bytes >= last.bytes
        {
            return Err(TransferFault::Outrun);
        }
        Ok(())
    }

    /// Takes the sample that follows `last_sample`.
    fn measure_remainder(&self, ctx: &Context, p: &Partition) -> RemainderSample {
        let last = self.last_sample;
        let partition_bytes = p.records.bytes();
        // The estimate is used only if the remainder has too many keys to measure.
        let estimate = self.unbuilt_bytes + partition_bytes.saturating_sub(last.partition_bytes);
        let bytes = p.records.snapshot_remainder_bytes(self.id, MEASURED_KEYS_MAX).unwrap_or(estimate);
        let times_above_least =
            if bytes < last.least_bytes || bytes == 0 { 0 } else { last.times_above_least + 1 };
        let least_bytes = last.least_bytes.min(bytes);
        let chase_since = Chase::starting_now(p);
        RemainderSample { at: ctx.now, bytes, least_bytes, times_above_least, partition_bytes, chase_since }
    }
}

/// Whether a learner no longer needs its snapshot: another node leads, or the learner is no longer meant to
/// hold the partition.
fn is_learner_obsolete(ctx: &Context, p: &Partition, learner: NodeId) -> bool {
    p.log.leader().is_some_and(|leader| leader.id != ctx.me.id)
        || (ctx.member(learner).is_live() && ctx.target_members(p.id).iter().all(|n| n.id != learner))
}
