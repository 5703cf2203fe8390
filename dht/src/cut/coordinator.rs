//! Coordinates the cuts that give clients' snapshots and backups a consistent view of all partitions. It
//! takes one cut at a time, which serves all waiting snapshots and the backup that has waited longest.
//!
//! In a cut's first phase, each leader begins a hold and pins its partitions. In the second phase, the
//! leaders confirm that those partitions have not changed. A *reader* is one client's request for a snapshot.
//! A gateway repeats each request here until it is answered.
//!
//! The messages of one cut are `Pin`, `Pinned`, `Confirm`, `Confirmed`, and then `Opened` to each gateway.
//! After a hold, a node *pauses*: it refuses cuts for `PAUSE_FACTOR` times as long, so that writes do not
//! starve.
//!
//! A cut can fall into a transaction's commit, whose new values are then still in its key locks. They belong
//! to the cut only if its commit decision does, which may be in another partition. So the nodes report their
//! key locks and decisions in the first phase, and learn in the second which of those transactions have
//! committed.
//!
//! Invariants:
//! 1. A snapshot or a chain link gets only a cut whose second phase began after its request had arrived.
//! 2. The second phase begins after every partition is pinned, and the cut succeeds only if it confirms every
//!    partition. All of them had their pinned state when that phase began.
//! 3. A node confirms only the pins that it has reported in the first phase, since other pins may have other
//!    locks and decisions.

use super::opening::{CHAIN_LINKS_MAX, REPEAT_INTERVAL};
use super::{PAUSE_FACTOR, PAUSE_MIN, READERS_MAX, ring_members, send};
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::HOLD_MAX;
use core::time::Duration;
use messages::chain::{ChainCut, ChainPins, chain_link_pin};
use messages::cut::{
    ClientSnapshotId, ClientSnapshotTerms, CutConfirmation, CutMessage, CutObstacle, CutPins,
};
use messages::partition_set::PartitionSet;
use rand_core::Rng;
use ring::members::Vote;
use ring::{NodeId, NodeRef, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::TxId;

/// The shortest limit on a hold. The second phase usually ends the hold much earlier.
const HOLD_MIN: Duration = Duration::from_millis(80);

/// A request for a snapshot that waits for a cut.
#[derive(Debug)]
struct Reader {
    gateway: NodeRef,
    /// The snapshot's TTL and user, which are passed on to the nodes that keep its pins.
    terms: ClientSnapshotTerms,
    /// When the gateway last repeated it.
    asked_at: Time,
}

/// A request for a chain link that waits for a cut.
#[derive(Debug)]
struct ChainLinkRequest {
    gateway: NodeRef,
    /// The gateway's id for the request.
    number: u64,
    asked_at: Time,
}

#[derive(Debug)]
enum CutPhase {
    /// With the pins that the nodes have reported so far.
    Pin(Vec<(NodeRef, CutPins)>),
    /// With the readers that share the cut.
    Confirm(Vec<u64>),
}

/// The cut that is being taken.
#[derive(Debug)]
struct CutAttempt {
    /// Its random id.
    cut: u64,
    phase: CutPhase,
    /// If the cut is for the first of the waiting chain links, the pins that are confirmed so far.
    chain_link: Option<ChainCut>,
    /// The nodes that have yet to reply in this phase.
    awaited: BTreeMap<NodeId, NodeRef>,
    /// The partitions that no reply in this phase has named.
    missing: PartitionSet,
    began: Time,
    /// The longest that the nodes can have held back writes: at first the limit on their holds, and in the
    /// second phase at most the duration of the first.
    hold: Duration,
    /// When the current phase fails.
    deadline: Time,
}

/// The requests that wait for a cut, and the cut in progress. `handle_timeout` starts each cut.
#[derive(Debug, Default)]
pub(super) struct CutCoordinator {
    /// By the id that their gateways have chosen.
    readers: BTreeMap<u64, Reader>,
    /// The oldest first.
    chain_links: VecDeque<ChainLinkRequest>,
    attempt: Option<CutAttempt>,
    /// The latest snapshots that were answered. A gateway may repeat its request before that answer arrives,
    /// and gets it again.
    opened: VecDeque<ClientSnapshotId>,
    /// The same for the latest chain link, with the number of its request.
    opened_chain_link: Option<(u64, ChainCut)>,
    /// No cut begins before this time, so that holds do not starve writes.
    paused_until: Time,
    /// Why the last cut has failed, or `Pause` if it has not. Gateways get it as the reason why their
    /// requests wait.
    obstacle: CutObstacle,
    /// How long it last took to pin every partition, but at most that cut's limit on holds.
    pin_time: Duration,
}

impl CutCoordinator {
    /// Queues a request for a snapshot, or answers its repetition. Each user may keep only a share of the
    /// open cuts, and `has_share` says whether this request's user may have another.
    pub(super) fn on_open(
        &mut self,
        ctx: &mut Context,
        gateway: NodeRef,
        reader: u64,
        terms: ClientSnapshotTerms,
        has_share: bool,
    ) {
        if let Some(known) = self.readers.get_mut(&reader) {
            known.asked_at = ctx.now;
            send(ctx, gateway, CutMessage::Waiting(reader, self.obstacle));
        } else if let Some(snapshot) = self.opened.iter().find(|snapshot| snapshot.reader == reader) {
            send(ctx, gateway, CutMessage::Opened(*snapshot));
        } else if !has_share {
            send(ctx, gateway, CutMessage::Waiting(reader, CutObstacle::ShareUsed));
        } else if self.readers.len() < READERS_MAX {
            self.readers.insert(reader, Reader { gateway, terms, asked_at: ctx.now });
        } else {
            // The queue is full. The gateway will ask again.
            send(ctx, gateway, CutMessage::Waiting(reader, self.obstacle));
        }
    }

    /// Queues a request for a chain link, or answers its repetition.
    pub(super) fn on_open_chain_link(&mut self, ctx: &mut Context, gateway: NodeRef, number: u64) {
        if let Some(known) = self.chain_links.iter_mut().find(|chain_link| chain_link.number == number) {
            known.asked_at = ctx.now;
            send(ctx, gateway, CutMessage::Waiting(number, self.obstacle));
        } else if let Some((_, cut)) = self.opened_chain_link.as_ref().filter(|(opened, _)| *opened == number)
        {
            send(ctx, gateway, CutMessage::ChainLinkOpened(number, cut.clone()));
        } else if self.chain_links.len() < CHAIN_LINKS_MAX {
            self.chain_links.push_back(ChainLinkRequest { gateway, number, asked_at: ctx.now });
        } else {
            send(ctx, gateway, CutMessage::Waiting(number, CutObstacle::TooMany));
        }
    }

    /// The limit on the holds of the next cut: `HOLD_MIN`, plus twice the time that the first phase is
    /// expected to take.
    ///
    /// If a leader fails during the cut, writes wait this long, and the following pause is `PAUSE_FACTOR`
    /// times as long. So one stall must not raise the limit much. For example, if pinning took 5 ms, the
    /// limit is 80 + 2 * 5 = 90 ms. If it then takes a second, `pin_time` counts only those 90 ms, and the
    /// next limit is 260 ms.
    fn hold_limit(&self, ctx: &Context) -> Duration {
        // A member's *distance* is its shortest recent round trip, which a single stall does not raise.
        let farthest = ctx.members.in_ring().filter_map(|m| ctx.members.get(m.node.id)?.distance()).max();
        // A node that has just started has too few samples for any distance.
        let round_trip = farthest.unwrap_or_else(|| ctx.round_trip_max());
        (HOLD_MIN + 2 * self.pin_time.max(round_trip)).min(HOLD_MAX)
    }

    /// Starts a cut: asks the leaders to begin their holds and to pin their partitions.
    fn begin_pin_phase(&mut self, ctx: &mut Context) {
        let cut = ctx.rng.next_u64();
        let hold = self.hold_limit(ctx);
        // Every member that is not known to be down may lead a partition.
        let nodes = ring_members(ctx).into_iter().filter(|node| ctx.member(node.id).votes(Vote::Possibly));
        let awaited: BTreeMap<_, _> = nodes.map(|node| (node.id, node)).collect();
        let chain_link =
            (!self.chain_links.is_empty()).then(|| ChainCut { pin: chain_link_pin(cut), nodes: Vec::new() });
        // Moving a partition to other nodes adds to its log even during a hold, which fails the cut with
        // `Changed`. After such a failure, a chain link's cut asks the leaders to postpone their moves.
        let postpones_moves = self.obstacle == CutObstacle::Changed;
        let message = match chain_link {
            Some(_) => CutMessage::PinChainLink(cut, hold, postpones_moves),
            None => CutMessage::Pin(cut, hold),
        };
        awaited.values().for_each(|node| send(ctx, *node, message.clone()));
        self.attempt = Some(CutAttempt {
            cut,
            phase: CutPhase::Pin(Vec::new()),
            chain_link,
            awaited,
            missing: ctx.partitions.all().collect(),
            began: ctx.now,
            hold,
            deadline: ctx.now + hold + ctx.timeout(Timing::Reply),
        });
    }

    /// Handles a node's reply in the first phase, which ends when every partition is pinned or every node has
    /// replied.
    pub(super) fn on_pinned(&mut self, ctx: &mut Context, from: NodeRef, cut: u64, pins: CutPins) {
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.cut == cut) else { return };
        let CutPhase::Pin(pinned) = &mut attempt.phase else { return };
        if attempt.awaited.remove(&from.id).is_some() && !pins.partitions.is_empty() {
            attempt.missing.subtract(&pins.partitions);
            pinned.push((from, pins));
        }
        if attempt.missing.is_empty() {
            let pinned = core::mem::take(pinned);
            self.begin_confirm_phase(ctx, pinned);
        } else if attempt.awaited.is_empty() {
            self.fail(ctx, CutObstacle::NoLeader);
        }
    }

    /// Fixes which readers share the cut (invariant 1), and asks the nodes with pins to confirm them and to
    /// end their holds.
    fn begin_confirm_phase(&mut self, ctx: &mut Context, pinned: Vec<(NodeRef, CutPins)>) {
        let Some(attempt) = &mut self.attempt else { return };
        // Every partition is pinned, so the nodes that have not replied are not needed.
        for late in core::mem::take(&mut attempt.awaited).into_values() {
            send(ctx, late, CutMessage::Abort(attempt.cut));
        }
        attempt.hold = attempt.hold.min(ctx.now.since(attempt.began));
        self.pin_time = attempt.hold;
        // A node limits its open cuts, and refuses a further one with `TooMany`. It does not apply that limit
        // to a chain link's cut. So after such a refusal, readers must not share a chain link's cut, or they
        // would get around the limit.
        let admits_readers = attempt.chain_link.is_none() || self.obstacle != CutObstacle::TooMany;
        let readers = admits_readers.then_some(&self.readers).into_iter().flatten();
        let readers: Vec<_> = readers.map(|(id, reader)| (*id, reader.terms)).collect();
        attempt.phase = CutPhase::Confirm(readers.iter().map(|(id, _)| *id).collect());
        attempt.missing = ctx.partitions.all().collect();
        attempt.deadline = ctx.now + ctx.timeout(Timing::Reply);
        let undecided = undecided_transactions(&pinned);
        for (node, pins) in pinned {
            let confirmation = CutConfirmation {
                // Identifies the reported pins, in case a duplicate of `Pin` has made the node pin again
                // (invariant 3).
                nonce: pins.nonce,
                // The receiver has to prove that it still leads, and can use this as this node's vote. The
                // count rises whenever this node promises a Paxos ballot that supersedes one of the
                // receiver's, so an unchanged count means support.
                promise_count: ctx.process.promise_count(node.id),
                // The node reads the new values of these transactions from their locks.
                committed: pins.locked_by.into_iter().filter(|tx| !undecided.contains(tx)).collect(),
                readers: readers.clone(),
            };
            attempt.awaited.insert(node.id, node);
            send(ctx, node, CutMessage::Confirm(attempt.cut, confirmation));
        }
    }

    /// Like `on_confirmed`, for a chain link's cut. It also records which node has which pins, so that the
    /// backup can read them.
    pub(super) fn on_chain_link_confirmed(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        cut: u64,
        pins: ChainPins,
        pause: Duration,
    ) {
        let known = pins.partitions.iter().map(|(id, _)| *id).filter(|id| ctx.partitions.contains(*id));
        let partitions: PartitionSet = known.collect();
        if let Some(attempt) = &mut self.attempt
            && attempt.cut == cut
            && attempt.awaited.contains_key(&from.id)
            && let Some(chain_link) = &mut attempt.chain_link
        {
            chain_link.nodes.push((from, pins));
        }
        self.on_confirmed(ctx, from, cut, &partitions, pause);
    }

    /// Handles a node's reply in the second phase. `partitions` are those that it still leads and that have
    /// not changed. The node takes part in no further cut for the time `pause`.
    pub(super) fn on_confirmed(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        cut: u64,
        partitions: &PartitionSet,
        pause: Duration,
    ) {
        self.extend_pause(ctx, pause);
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.cut == cut) else { return };
        let CutPhase::Confirm(_) = &attempt.phase else { return };
        attempt.awaited.remove(&from.id);
        attempt.missing.subtract(partitions);
        if attempt.missing.is_empty() {
            self.succeed(ctx);
        } else if attempt.awaited.is_empty() {
            self.fail(ctx, CutObstacle::Changed);
        }
    }

    /// Ends the attempt after every partition is confirmed, and gives the cut to its readers and its chain
    /// link.
    fn succeed(&mut self, ctx: &mut Context) {
        let Some(CutAttempt { cut, phase: CutPhase::Confirm(readers), chain_link, .. }) = self.attempt.take()
        else {
            return;
        };
        for (reader, Reader { gateway, .. }) in readers.iter().filter_map(|id| self.readers.remove_entry(id))
        {
            self.opened.truncate(READERS_MAX - 1);
            self.opened.push_front(ClientSnapshotId { cut, reader });
            send(ctx, gateway, CutMessage::Opened(ClientSnapshotId { cut, reader }));
        }
        if let Some(chain_link) = chain_link
            && let Some(ChainLinkRequest { gateway, number, .. }) = self.chain_links.pop_front()
        {
            send(ctx, gateway, CutMessage::ChainLinkOpened(number, chain_link.clone()));
            self.opened_chain_link = Some((number, chain_link));
        }
        self.obstacle = CutObstacle::Pause;
    }

    /// Handles a node's refusal to take part in this cut, or in any other for the time `pause`.
    pub(super) fn on_refused(&mut self, ctx: &mut Context, cut: u64, obstacle: CutObstacle, pause: Duration) {
        self.extend_pause(ctx, pause);
        if self.attempt.as_ref().is_some_and(|attempt| attempt.cut == cut) {
            self.fail(ctx, obstacle);
        }
    }

    /// Begins no cut for the time `pause`, which is capped at the pause that follows the longest hold.
    fn extend_pause(&mut self, ctx: &Context, pause: Duration) {
        self.paused_until = self.paused_until.max(ctx.now + pause.min(HOLD_MAX * PAUSE_FACTOR));
    }

    /// Aborts the attempt at all nodes, and pauses before the next one. The requests keep waiting.
    fn fail(&mut self, ctx: &mut Context, obstacle: CutObstacle) {
        let Some(attempt) = self.attempt.take() else { return };
        ring_members(ctx).into_iter().for_each(|node| send(ctx, node, CutMessage::Abort(attempt.cut)));
        let held = ctx.now.since(attempt.began).min(attempt.hold);
        // Each node pauses for `PAUSE_FACTOR` times its hold, and would refuse an earlier cut. The jitter
        // keeps two nodes that both act as the coordinator from colliding again.
        let pause = held * PAUSE_FACTOR + ctx.jitter(2 * PAUSE_MIN + held);
        self.extend_pause(ctx, pause);
        self.obstacle = obstacle;
        // A node has no room for the chain link's pins. Every cut would be for that chain link and fail, so
        // it leaves the queue. The snapshots then get their cuts until its gateway asks again.
        if attempt.chain_link.is_some()
            && obstacle == CutObstacle::TooMany
            && let Some(chain_link) = self.chain_links.pop_front()
        {
            send(ctx, chain_link.gateway, CutMessage::Waiting(chain_link.number, obstacle));
        }
    }

    /// Fails an attempt that has reached its deadline, or starts a cut when the pause is over.
    pub(super) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.next_timeout().is_none_or(|at| at > ctx.now) {
            return;
        }
        if self.attempt.is_some() {
            return self.fail(ctx, CutObstacle::NoLeader);
        }
        // A gateway repeats its request every `REPEAT_INTERVAL`. One that is silent for two of them has
        // probably given up, and would never release its snapshot.
        self.readers.retain(|_, reader| ctx.now.since(reader.asked_at) <= 2 * REPEAT_INTERVAL);
        self.chain_links.retain(|chain_link| ctx.now.since(chain_link.asked_at) <= 2 * REPEAT_INTERVAL);
        if self.has_waiting_requests() {
            self.begin_pin_phase(ctx);
        }
    }

    fn has_waiting_requests(&self) -> bool {
        !self.readers.is_empty() || !self.chain_links.is_empty()
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        let next_cut = self.has_waiting_requests().then_some(self.paused_until);
        self.attempt.as_ref().map(|attempt| attempt.deadline).or(next_cut)
    }
}

/// The transactions that have a lock in the cut, but whose commit decision is in none of its partitions.
/// Their writes are not part of the cut. Every other transaction with a lock in the cut counts as committed.
fn undecided_transactions(pinned: &[(NodeRef, CutPins)]) -> BTreeSet<TxId> {
    let mut undecided: BTreeSet<TxId> =
        pinned.iter().flat_map(|(_, pins)| &pins.locked_by).copied().collect();
    for tx in pinned.iter().flat_map(|(_, pins)| &pins.commits) {
        undecided.remove(tx);
    }
    undecided
}
