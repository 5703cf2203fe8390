//! Sends snapshots of this node's replicas in chunks: to members that lag too far to catch up from the log,
//! and to learners.
//!
//! A caller asks for a transfer with `request`, and repeats that for as long as it needs it. `flush` starts
//! the waiting transfers and sends chunks, `on_ack` ends a transfer once the receiver has installed it, and
//! `handle_timeout` finds those that are stuck. This file schedules the transfers. `transfer` has the
//! protocol of a single one.
//!
//! The transfers to one node share one lane, and take turns chunk by chunk. The lane's *window* limits the
//! bytes that are not acknowledged. Here a *probe* is an empty chunk that asks for an ack.
//!
//! Partitions with the fewest copies start first. For example, all members of a partition may be leaving the
//! cluster. The snapshot is then a *first copy*: the first on a node that stays. All lanes may share one
//! network link, so no other learner's transfer starts while a first copy waits or runs. If those members
//! have no disks either, the data would be lost without it. Such a first copy is called a last copy, which
//! matters only in `transfer` (invariant 3).
//!
//! A key that is written after it was sent has to be sent again, so writes can *outrun* a transfer by adding
//! data as fast as it is sent. The transfer may then *build ahead*: it builds all remaining chunks in memory,
//! before the link has room for them. That fixes the snapshot at one log index, and the receiver gets the
//! later writes from the log (`chase`).
//!
//! Invariants:
//! 1. A chunk is sent again only after a probe that travelled behind it has found it missing.
//! 2. The time in which a chunk waits in the send queue, or behind others that are being acknowledged, causes
//!    no timeout.
//! 3. A transfer that writes outrun builds its chunks ahead, if the log can carry those writes. Otherwise it
//!    ends and backs off. A last copy continues, and the writes are throttled instead.
//! 4. Chunks that are built ahead count as memory in use, and never make a node full.
//!
//! Source: `docs/design/network.md`, "Flow control".

mod chase;
mod transfer;

use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::TransferStatus;
use messages::link::Class;
use messages::message::Message;
use paxos::Index;
use ring::backoff::Backoff;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use transfer::{OutgoingTransfer, SnapshotLane, TransferFault};

/// The chunk number of a probe. It is out of sequence, and receivers of all releases answer such a chunk with
/// an ack.
pub(super) const PROBE_NUMBER: u32 = u32::MAX;
/// How often transfers are checked.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// The most transfers to one node that take turns. With several, small snapshots need not wait for a large
/// one.
const INTERLEAVED_MAX: usize = 4;
/// The window grows by its configured size for each 50 ms of round trip, up to [`WINDOW_FACTOR_MAX`] times
/// that size, so that a long link stays busy.
const WINDOW_ROUND_TRIP_MS: u128 = 50;
const WINDOW_FACTOR_MAX: usize = 8;
/// The most doublings of the pause after a transfer that was outrun or timed out.
const BACKOFF_DOUBLINGS_MAX: u32 = 7;
/// The remaining time is estimated once this much has arrived.
const ESTIMATED_FROM_BYTES: u64 = 128 << 10;
/// A transfer survives a silence of this many times `snapshot_timeout`. Waiting so long is cheap, because a
/// side that gives up sends `SnapshotAbort`, which ends the wait.
const OUTAGE_TIMEOUTS: u32 = 15;
/// Chunks are built ahead until they take this many times the node's headroom.
const AHEAD_PER_HEADROOM: usize = 2;
/// The chunks are dropped when new data has shrunk the headroom so far that they take more than this many
/// times their limit.
const AHEAD_EXCESS_FACTOR: usize = 2;

/// How long the other side of a transfer may be silent: `OUTAGE_TIMEOUTS` timeouts. The last of them is
/// `Timing::SnapshotChunk`, which also allows for the round trip to that node.
pub(super) fn silence_max(ctx: &Context, id: NodeId) -> Duration {
    ctx.config.snapshot_timeout * (OUTAGE_TIMEOUTS - 1) + ctx.timeout(Timing::SnapshotChunk(id))
}

/// Whether a transfer continues although its peer is suspected: it has run for so long that a restart would
/// cost too much.
pub(super) fn outlasts_suspicion(ctx: &Context, id: NodeId, began: Time) -> bool {
    !ctx.member(id).is_gone() && ctx.now.since(began) > ctx.config.snapshot_timeout
}

/// The window of the lane to a node. For example, a configured 4 MiB become 12 MiB at a round trip of 120 ms.
fn window_bytes(ctx: &Context, to: NodeId) -> usize {
    let factor =
        usize::try_from(1 + ctx.round_trip(to).as_millis() / WINDOW_ROUND_TRIP_MS).unwrap_or(usize::MAX);
    ctx.config.snapshot_in_flight_bytes_max * factor.min(WINDOW_FACTOR_MAX)
}

/// How many more bytes may be built ahead, if `ahead_bytes` are built and their limit is `ahead_bytes_max` at
/// present.
///
/// The chunks use up the headroom, so their limit falls as they grow. For example, with a headroom of 90 MB
/// and no chunks, the limit is 180 MB, but only 60 MB may be built: that leaves a headroom of 30 MB, and so a
/// limit of 60 MB.
fn room_ahead_bytes(ctx: &Context, replicas: &Replicas, ahead_bytes: usize, ahead_bytes_max: usize) -> usize {
    // *Reclaimable* memory holds old revisions and retained log entries, which the node frees when they
    // exceed a budget. The chunks also have to fit into the unused part of that budget, because the memory
    // beyond it is needed for new writes.
    let unused_budget_bytes =
        replicas.reclaimable_bytes_max(ctx).saturating_sub(replicas.reclaimable_bytes());
    // Each byte that is built closes the gap to the limit by 1, and lowers the limit by `AHEAD_PER_HEADROOM`.
    let bytes_to_limit = ahead_bytes_max.saturating_sub(ahead_bytes) / (1 + AHEAD_PER_HEADROOM);
    unused_budget_bytes.min(bytes_to_limit)
}

/// A snapshot that waits for its turn. It is dropped unless it is asked for again.
#[derive(Clone, Copy, Debug)]
struct WantedSnapshot {
    asked_at: Time,
    purpose: Purpose,
}

/// Why a snapshot is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A member has asked for it.
    CatchUp,
    /// This node, as leader, prepares a future member.
    Learner {
        /// The copies that stay in the ring, or are on their way to other learners.
        other_copies: usize,
    },
}

impl Purpose {
    const FIRST_COPY: Purpose = Purpose::Learner { other_copies: 0 };

    /// Transfers start in this order, lowest first. A lagging member ranks like a partition that has one
    /// other copy.
    fn rank(self) -> usize {
        match self {
            Purpose::CatchUp => 1,
            Purpose::Learner { other_copies } => other_copies,
        }
    }
}

/// The pause after a failed transfer, before the same partition may be sent to the same node again.
#[derive(Clone, Copy, Debug, Default)]
struct TransferBackoff {
    until: Time,
    /// The failures in a row, each of which doubles the pause. A refusal resets it.
    failures: u32,
    fault: Option<TransferFault>,
}

/// All transfers to one node.
#[derive(Debug)]
struct Destination {
    lane: SnapshotLane,
    /// The transfers that were asked for and have not started.
    wanted: BTreeMap<PartitionId, WantedSnapshot>,
    /// The partition after the one that started last. The search in `wanted` begins there, so that none of
    /// equal rank starves.
    search_from: PartitionId,
    /// The transfers that have started, and that the receiver has not installed yet.
    running: BTreeMap<PartitionId, OutgoingTransfer>,
    /// The running transfers that may have a chunk to send, in the order in which they send one. The others
    /// only wait for acks.
    turns: VecDeque<PartitionId>,
    backoffs: BTreeMap<PartitionId, TransferBackoff>,
    /// When the first transfer was asked for. The estimate of the remaining time uses the rate since then.
    began: Time,
}

impl Destination {
    fn new(to: NodeRef, first: PartitionId, now: Time) -> Destination {
        Destination {
            lane: SnapshotLane::new(to),
            wanted: BTreeMap::new(),
            search_from: first,
            running: BTreeMap::new(),
            turns: VecDeque::new(),
            backoffs: BTreeMap::new(),
            began: now,
        }
    }

    /// Sends one chunk of each transfer in turn, and starts further transfers, until the link or the window
    /// is full.
    fn send_chunks(&mut self, ctx: &mut Context, replicas: &mut Replicas, has_first_copies: bool) {
        let to = self.lane.to.id;
        let window_bytes = window_bytes(ctx, to);
        while ctx.links.has_room(to, Class::Snapshot) {
            // A full window stops only new chunks. A lost chunk is counted in the window already, so it can
            // still be sent again.
            let has_window_room = self.lane.window_used_bytes < window_bytes;
            if has_window_room && self.turns.len() < INTERLEAVED_MAX {
                self.start_next(ctx, replicas, has_first_copies);
            }
            let can_send =
                |id: &PartitionId| self.running.get(id).is_some_and(|t| t.can_send(has_window_room));
            let Some(turn) = self.turns.iter().position(can_send) else { return };
            let Some(id) = self.turns.remove(turn) else { return };
            let Some(transfer) = self.running.get_mut(&id) else { return };
            match transfer.send_chunk(ctx, replicas, &mut self.lane) {
                Err(fault) => self.fail(ctx, replicas, id, fault),
                Ok(()) if transfer.has_unsent() => self.turns.push_back(id),
                Ok(()) => {}
            }
        }
    }

    /// Lets the transfers that writes outrun build up to `room_bytes` of chunks ahead. Returns the bytes that
    /// are left.
    fn build_ahead(&mut self, ctx: &mut Context, replicas: &mut Replicas, mut room_bytes: usize) -> usize {
        let mut faults = Vec::new();
        for (id, transfer) in &mut self.running {
            match transfer.build_ahead(ctx, replicas, &mut self.lane, room_bytes) {
                Ok(left) => room_bytes = left,
                Err(fault) => faults.push((*id, fault)),
            }
        }
        for (id, fault) in faults {
            self.fail(ctx, replicas, id, fault);
        }
        room_bytes
    }

    /// Ends the transfers that hold chunks which were built ahead.
    fn drop_chunks_ahead(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let holding = self.running.iter().filter(|(_, transfer)| transfer.has_chunks_ahead());
        for id in holding.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.fail(ctx, replicas, id, TransferFault::Outrun);
        }
    }

    /// Starts the most urgent waiting transfer that is still needed.
    fn start_next(&mut self, ctx: &mut Context, replicas: &mut Replicas, has_first_copies: bool) {
        while let Some((id, purpose)) = self.most_wanted(has_first_copies) {
            self.wanted.remove(&id);
            let to = self.lane.to;
            // While the request has waited, this node may have lost the leadership, or the learner may have
            // become a member.
            if let Some(p) = replicas.get_mut(id).filter(|p| !p.is_stopped)
                && (purpose == Purpose::CatchUp || (p.log.is_leader() && !p.log.members().contains(to.id)))
            {
                self.search_from = PartitionId(id.0 + 1);
                self.running.insert(id, OutgoingTransfer::begin(ctx, p, purpose));
                return self.turns.push_back(id);
            }
        }
    }

    /// The waiting transfer with the lowest rank, among those that may start.
    fn most_wanted(&self, has_first_copies: bool) -> Option<(PartitionId, Purpose)> {
        let in_search_order =
            self.wanted.range(self.search_from..).chain(self.wanted.range(..self.search_from));
        // A lagging member is not held back by first copies, because its partition's quorum may depend on it.
        let may_start =
            |purpose| !has_first_copies || purpose == Purpose::FIRST_COPY || purpose == Purpose::CatchUp;
        let all = in_search_order.map(|(id, wanted)| (*id, wanted.purpose));
        all.filter(|(_, purpose)| may_start(*purpose)).min_by_key(|(_, purpose)| purpose.rank())
    }

    /// Whether the receiver responds, and is to get the first copy of some partition.
    fn takes_first_copy(&self, ctx: &Context) -> bool {
        let mut purposes =
            self.running.values().map(|t| t.purpose).chain(self.wanted.values().map(|w| w.purpose));
        ctx.member(self.lane.to.id).is_responsive() && purposes.any(|purpose| purpose == Purpose::FIRST_COPY)
    }

    /// Forgets a running transfer, and frees what it holds.
    fn remove(&mut self, replicas: &mut Replicas, id: PartitionId) {
        self.turns.retain(|other| *other != id);
        if let Some(transfer) = self.running.remove(&id) {
            transfer.end(replicas, &mut self.lane);
        }
    }

    /// Ends a transfer and notifies the receiver. It may start again only after a pause, unless the fault is
    /// `Interrupted`, as when the receiver is suspected.
    fn fail(&mut self, ctx: &mut Context, replicas: &mut Replicas, id: PartitionId, fault: TransferFault) {
        let Some(transfer) = self.running.get(&id).map(|t| t.id) else { return };
        // A receiver that has refused the transfer has dropped it already.
        if fault != TransferFault::Refused {
            self.lane.send(ctx, Message::SnapshotAbort { partition: id, transfer });
        }
        self.remove(replicas, id);
        if let Some(p) = replicas.get_mut(id) {
            // The log no longer has to keep the entries that would follow this snapshot.
            p.log.remove_learner(self.lane.to.id);
        }
        if fault != TransferFault::Interrupted {
            let backoff = self.backoffs.entry(id).or_default();
            let pauses = Backoff::doubling(ctx.config.snapshot_timeout, BACKOFF_DOUBLINGS_MAX);
            // A refusal costs little, and the receiver may have room soon, so the pause after it does not
            // grow.
            backoff.failures = if fault == TransferFault::Refused { 0 } else { backoff.failures + 1 };
            backoff.fault = Some(fault);
            backoff.until = ctx.now + pauses.delay(backoff.failures);
        }
    }

    /// The progress to show to operators, or `None` if nothing is pending. An outrun transfer counts as
    /// pending during its pause.
    fn status(&self, now: Time, replicas: &Replicas) -> Option<TransferStatus> {
        let outrun =
            self.backoffs.iter().filter(|(_, b)| b.fault == Some(TransferFault::Outrun)).map(|(id, _)| id);
        let is_outrun = outrun.clone().next().is_some();
        let pending: BTreeSet<&PartitionId> =
            self.running.keys().chain(self.wanted.keys()).chain(outrun).collect();
        if pending.is_empty() {
            return None;
        }
        let unbuilt_bytes = |id: &&PartitionId| match self.running.get(id) {
            Some(transfer) => transfer.unbuilt_bytes,
            None => replicas.get(**id).map_or(0, |p| p.records.bytes()),
        };
        let built_bytes = self.lane.ahead_bytes + self.lane.unacked_bytes;
        let remaining_bytes = ring::to_u64(pending.iter().map(unbuilt_bytes).sum::<usize>() + built_bytes);
        let sent_bytes = ring::to_u64(self.lane.acked_bytes);
        let remaining = if is_outrun { None } else { self.remaining_time(now, sent_bytes, remaining_bytes) };
        let partitions = u32::try_from(pending.len()).ok()?;
        Some(TransferStatus {
            to: self.lane.to,
            partitions,
            sent_bytes,
            remaining_bytes,
            remaining,
            is_outrun,
        })
    }

    /// How long the remaining bytes take at the mean rate so far, if that is known.
    fn remaining_time(&self, now: Time, sent_bytes: u64, remaining_bytes: u64) -> Option<Duration> {
        // The first acks say more about the round trip than about the rate.
        if sent_bytes < ESTIMATED_FROM_BYTES {
            return None;
        }
        let elapsed_ms = now.since(self.began).as_millis();
        let remaining_ms = elapsed_ms * u128::from(remaining_bytes) / u128::from(sent_bytes);
        u64::try_from(remaining_ms).ok().map(Duration::from_millis)
    }

    /// Checks each running transfer, and drops the requests and backoffs that have expired.
    fn check(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let mut faults = Vec::new();
        for (id, transfer) in &mut self.running {
            if let Err(fault) = transfer.check(ctx, replicas, &mut self.lane) {
                faults.push((*id, fault));
            }
        }
        for (id, fault) in faults {
            self.fail(ctx, replicas, id, fault);
        }
        self.forget_expired(ctx);
    }

    /// Drops the requests that were not repeated in time, and the backoffs of transfers that are no longer
    /// asked for.
    fn forget_expired(&mut self, ctx: &Context) {
        let (now, request_valid_for) = (ctx.now, 2 * ctx.config.snapshot_timeout);
        let valid_for = |w: &WantedSnapshot| match w.purpose {
            // A lagging member repeats its request whenever its leader checks on it.
            Purpose::CatchUp => request_valid_for,
            // The rebalancer repeats its request every `rebalance_interval`.
            Purpose::Learner { .. } => 3 * ctx.config.rebalance_interval,
        };
        self.wanted.retain(|_, wanted| now.since(wanted.asked_at) < valid_for(wanted));
        // A backoff outlasts its pause, so that the next failure of the same transfer doubles it.
        self.backoffs.retain(|id, backoff| {
            now.since(backoff.until) < request_valid_for
                || self.running.contains_key(id)
                || self.wanted.contains_key(id)
        });
    }

    /// Whether it has any transfer that runs, waits or has failed lately.
    fn is_in_use(&self) -> bool {
        !self.running.is_empty() || !self.wanted.is_empty() || !self.backoffs.is_empty()
    }
}

/// The outgoing snapshots of one node.
#[derive(Debug, Default)]
pub(crate) struct SnapshotSender {
    destinations: BTreeMap<NodeId, Destination>,
    /// When a receiver last acknowledged a chunk.
    acked_at: Option<Time>,
    /// Whether a first copy waits or runs. The transfers to other learners then wait.
    has_first_copies: bool,
    next_check: Option<Time>,
}

impl SnapshotSender {
    /// The number of running transfers.
    pub(crate) fn count(&self) -> usize {
        self.destinations.values().map(|d| d.running.len()).sum()
    }

    /// The memory of the chunks that were built ahead.
    #[inline]
    pub(crate) fn ahead_bytes(&self) -> usize {
        self.destinations.values().map(|d| d.lane.ahead_bytes).sum()
    }

    /// The progress towards each node that waits for snapshots.
    pub(crate) fn statuses(&self, now: Time, replicas: &Replicas) -> Vec<TransferStatus> {
        self.destinations.values().filter_map(|destination| destination.status(now, replicas)).collect()
    }

    /// Whether a snapshot of the partition is being sent to `to`.
    pub(crate) fn is_sending(&self, id: PartitionId, to: NodeId) -> bool {
        self.destinations.get(&to).is_some_and(|d| d.running.contains_key(&id))
    }

    /// Whether a snapshot of the partition is being sent to any node, or waits for its turn.
    pub(crate) fn has_transfer(&self, id: PartitionId) -> bool {
        self.destinations.values().any(|d| d.running.contains_key(&id) || d.wanted.contains_key(&id))
    }

    /// Whether the partition's transfer to `to` has a backoff because `to` has refused it.
    pub(super) fn was_refused(&self, id: PartitionId, to: NodeId) -> bool {
        let backoff = self.destinations.get(&to).and_then(|d| d.backoffs.get(&id));
        backoff.is_some_and(|backoff| backoff.fault == Some(TransferFault::Refused))
    }

    /// Whether chunks have arrived within `period`, or are crossing a slow link to a member that responds.
    pub(crate) fn is_advancing(&self, ctx: &Context, period: Duration) -> bool {
        let is_crossing = |to: &NodeId| {
            ctx.links.backlog_bytes(*to, Class::Snapshot) > 0 && ctx.member(*to).is_responsive()
        };
        self.acked_at.is_some_and(|at| ctx.now.since(at) <= period)
            || self.destinations.keys().any(is_crossing)
    }

    /// Asks for a transfer, which starts when its turn comes. The caller repeats this for as long as it is
    /// needed.
    pub(crate) fn request(&mut self, ctx: &Context, id: PartitionId, to: NodeRef, purpose: Purpose) {
        let destination = self.destinations.entry(to.id).or_insert_with(|| Destination::new(to, id, ctx.now));
        if !destination.running.contains_key(&id)
            && destination.backoffs.get(&id).is_none_or(|b| b.until <= ctx.now)
        {
            destination.wanted.insert(id, WantedSnapshot { asked_at: ctx.now, purpose });
            self.has_first_copies |= purpose == Purpose::FIRST_COPY;
        }
        self.next_check.get_or_insert(ctx.now + CHECK_INTERVAL);
    }

    /// Sends the chunks for which there is room.
    #[inline]
    pub(crate) fn flush(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        for destination in self.destinations.values_mut() {
            destination.send_chunks(ctx, replicas, self.has_first_copies);
        }
        if !self.destinations.is_empty() {
            self.build_ahead(ctx, replicas);
        }
    }

    /// Builds chunks ahead as far as memory allows. Clients' data has the first claim on memory, then these
    /// chunks, and then old revisions, which are compacted to make room.
    fn build_ahead(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        let ahead_bytes = self.ahead_bytes();
        let mut transfers = self.destinations.values().flat_map(|d| d.running.values());
        if ahead_bytes == 0 && !transfers.any(OutgoingTransfer::wants_to_build_ahead) {
            return;
        }
        let ahead_bytes_max = replicas.headroom_bytes(ctx).saturating_mul(AHEAD_PER_HEADROOM);
        if ahead_bytes / AHEAD_EXCESS_FACTOR > ahead_bytes_max {
            return self.destinations.values_mut().for_each(|d| d.drop_chunks_ahead(ctx, replicas));
        }
        let mut room_bytes = room_ahead_bytes(ctx, replicas, ahead_bytes, ahead_bytes_max);
        for destination in self.destinations.values_mut() {
            room_bytes = destination.build_ahead(ctx, replicas, room_bytes);
        }
    }

    /// Handles an ack of the first `chunks` chunks. `installed_at` is the snapshot's log index once the
    /// receiver has installed it. Returns whether this ack has completed the transfer.
    pub(crate) fn on_ack(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        (id, transfer_id): (PartitionId, u64),
        chunks: u32,
        installed_at: Option<Index>,
    ) -> bool {
        let Some(destination) = self.destinations.get_mut(&from.id) else { return false };
        let Some(outgoing) = destination.running.get_mut(&id).filter(|t| t.id == transfer_id) else {
            return false;
        };
        let acked_bytes_before = destination.lane.acked_bytes;
        let result = outgoing.on_ack(ctx, chunks, &mut destination.lane);
        if destination.lane.acked_bytes > acked_bytes_before {
            self.acked_at = Some(ctx.now);
        }
        // Once the snapshot is installed, a fault in `result` no longer matters. Until then, the ack may have
        // shown a chunk to be lost, which gives the transfer something to send again.
        let Some(index) = installed_at else {
            if let Err(fault) = result {
                destination.fail(ctx, replicas, id, fault);
            } else if outgoing.has_unsent() && !destination.turns.contains(&id) {
                destination.turns.push_back(id);
            }
            return false;
        };

        if let Some(p) = replicas.get_mut(id) {
            p.log.mark_learner_ready(from, index);
            ctx.totals.snapshot_keys_sent += ring::to_u64(p.records.len());
        }
        ctx.totals.snapshots_sent += 1;
        destination.backoffs.remove(&id);
        destination.remove(replicas, id);
        if self.has_first_copies {
            self.update_has_first_copies(ctx);
        }
        true
    }

    fn update_has_first_copies(&mut self, ctx: &Context) {
        self.has_first_copies = self.destinations.values().any(|d| d.takes_first_copy(ctx));
    }

    /// Handles the notice that the receiver does not take a snapshot now.
    pub(crate) fn on_abort(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeId,
        (id, transfer_id): (PartitionId, u64),
    ) {
        if let Some(destination) = self.destinations.get_mut(&from)
            && destination.running.get(&id).is_some_and(|t| t.id == transfer_id)
        {
            destination.fail(ctx, replicas, id, TransferFault::Refused);
        }
    }

    /// Aborts the short transfers to a node that is suspected, and all to one that is gone.
    pub(crate) fn on_node_lost(&mut self, ctx: &mut Context, replicas: &mut Replicas, node: NodeId) {
        let Some(destination) = self.destinations.get_mut(&node) else { return };
        destination.wanted.clear();
        // Under way means that some chunks have arrived, and others have yet to be sent.
        let survives = |t: &OutgoingTransfer| t.is_under_way() && outlasts_suspicion(ctx, node, t.began);
        let lost = destination.running.iter().filter(|(_, transfer)| !survives(transfer));
        for id in lost.map(|(id, _)| *id).collect::<Vec<_>>() {
            destination.fail(ctx, replicas, id, TransferFault::Interrupted);
        }
    }

    /// Probes silent transfers, and ends those that cannot finish.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.next_check.is_none_or(|t| t > ctx.now) {
            return;
        }
        for destination in self.destinations.values_mut() {
            destination.check(ctx, replicas);
        }
        self.destinations.retain(|_, destination| destination.is_in_use());
        self.update_has_first_copies(ctx);
        self.next_check = (!self.destinations.is_empty()).then(|| ctx.now + CHECK_INTERVAL);
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_check
    }
}
