//! Takes one cut at a time, for all snapshots that wait for one, and for the link that has waited longest.
//!
//! A *cut* is the states that all partitions had at one instant. In its first phase, each leader begins a *hold*, during which
//! new writes wait, and *pins* its partitions, which freezes a view of each. In the second phase, the leaders confirm that
//! those partitions have not changed. A *reader* is one client's request for a snapshot. A *link* is a full or an incremental
//! backup in a chain of backups.
//!
//! Invariants:
//! 1. A snapshot or a link gets only a cut whose second phase began after its request had arrived.
//! 2. The second phase begins after every partition is pinned, and the cut succeeds only if it confirms every partition. All of them
//!    had their pinned state when that phase began.
//! 3. Only pins whose locks and decisions were reported in the first phase are confirmed.

use super::opening::{LINKS_MAX, REPEAT_INTERVAL};
use super::{PAUSE_FACTOR, PAUSE_MIN, READERS_MAX, ring_members, send};
use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::HOLD_MAX;
use core::time::Duration;
use messages::chain::{ChainCut, ChainPins, link_pin};
use messages::cut::{
    ClientSnapshotId, ClientSnapshotTerms, CutConfirmation, CutMessage, CutObstacle, CutPins,
};
use messages::partition_set::PartitionSet;
use rand_core::RngCore;
use ring::members::Vote;
use ring::{NodeId, NodeRef, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::TxId;

/// The shortest limit on a hold. The second phase usually ends the hold much earlier.
const HOLD_MIN: Duration = Duration::from_millis(80);

#[derive(Debug)]
struct Reader {
    gateway: NodeRef,
    terms: ClientSnapshotTerms,
    asked_at: Time,
}

#[derive(Debug)]
struct LinkRequest {
    gateway: NodeRef,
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

#[derive(Debug)]
struct CutAttempt {
    cut: u64,
    phase: CutPhase,
    /// If the cut is for the first of the waiting links, the pins that are confirmed so far.
    link: Option<ChainCut>,
    /// The nodes that have yet to reply in this phase, and the partitions that no reply has named.
    awaited: BTreeMap<NodeId, NodeRef>,
    missing: PartitionSet,
    began: Time,
    /// The longest that the nodes can have held back writes.
    hold: Duration,
    deadline: Time,
}

#[derive(Debug, Default)]
pub(super) struct CutCoordinator {
    readers: BTreeMap<u64, Reader>,
    links: VecDeque<LinkRequest>,
    attempt: Option<CutAttempt>,
    /// The latest snapshots, for a repeated request that has crossed its reply.
    opened: VecDeque<ClientSnapshotId>,
    /// The same for the latest link, with the number of its request.
    opened_link: Option<(u64, ChainCut)>,
    /// No cut begins before this time, so that holds do not starve writes.
    paused_until: Time,
    obstacle: CutObstacle,
    /// How long it last took to pin every partition, but at most that cut's limit on holds.
    pin_time: Duration,
}

impl CutCoordinator {
    /// Queues a request for a snapshot, or answers its repetition. `has_share` says whether its user may have another cut.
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
            send(ctx, gateway, CutMessage::Waiting(reader, self.obstacle));
        }
    }

    pub(super) fn on_open_link(&mut self, ctx: &mut Context, gateway: NodeRef, number: u64) {
        if let Some(known) = self.links.iter_mut().find(|link| link.number == number) {
            known.asked_at = ctx.now;
            send(ctx, gateway, CutMessage::Waiting(number, self.obstacle));
        } else if let Some((_, cut)) = self.opened_link.as_ref().filter(|(opened, _)| *opened == number) {
            send(ctx, gateway, CutMessage::LinkOpened(number, cut.clone()));
        } else if self.links.len() < LINKS_MAX {
            self.links.push_back(LinkRequest { gateway, number, asked_at: ctx.now });
        } else {
            send(ctx, gateway, CutMessage::Waiting(number, CutObstacle::TooMany));
        }
    }

    /// The limit on the holds of the next cut.
    ///
    /// If a leader fails during the cut, writes wait this long, and the following pause is `PAUSE_FACTOR` times as long. So one
    /// stall must not raise the limit much: it follows the shortest recent round trips, and about doubles after a cut that outlasts it.
    fn hold_limit(&self, ctx: &Context) -> Duration {
        let farthest = ctx.members.in_ring().filter_map(|m| ctx.members.get(m.node.id)?.distance()).max();
        // A node that has just started has too few samples for any distance.
        let round_trip = farthest.unwrap_or_else(|| ctx.round_trip_max());
        (HOLD_MIN + 2 * self.pin_time.max(round_trip)).min(HOLD_MAX)
    }

    fn pin(&mut self, ctx: &mut Context) {
        let cut = ctx.rng.next_u64();
        let hold = self.hold_limit(ctx);
        // Every member that is not known to be down may lead a partition.
        let nodes = ring_members(ctx).into_iter().filter(|node| ctx.member(node.id).votes(Vote::Possibly));
        let awaited: BTreeMap<_, _> = nodes.map(|node| (node.id, node)).collect();
        let link = (!self.links.is_empty()).then(|| ChainCut { pin: link_pin(cut), nodes: Vec::new() });
        // Moving a partition adds to its log even during a hold. After a cut has failed because of a change, a link therefore
        // asks the leaders to postpone their moves.
        let message = match link {
            Some(_) => CutMessage::PinLink(cut, hold, self.obstacle == CutObstacle::Changed),
            None => CutMessage::Pin(cut, hold),
        };
        awaited.values().for_each(|node| send(ctx, *node, message.clone()));
        self.attempt = Some(CutAttempt {
            cut,
            phase: CutPhase::Pin(Vec::new()),
            link,
            awaited,
            missing: ctx.partitions.all().collect(),
            began: ctx.now,
            hold,
            deadline: ctx.now + hold + ctx.timeout(Timing::Reply),
        });
    }

    pub(super) fn on_pinned(&mut self, ctx: &mut Context, from: NodeRef, cut: u64, pins: CutPins) {
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.cut == cut) else { return };
        let CutPhase::Pin(pinned) = &mut attempt.phase else { return };
        if attempt.awaited.remove(&from.id).is_some() && !pins.partitions.is_empty() {
            attempt.missing.subtract(&pins.partitions);
            pinned.push((from, pins));
        }
        if attempt.missing.is_empty() {
            let pinned = core::mem::take(pinned);
            self.confirm(ctx, pinned);
        } else if attempt.awaited.is_empty() {
            self.fail(ctx, CutObstacle::NoLeader);
        }
    }

    fn confirm(&mut self, ctx: &mut Context, pinned: Vec<(NodeRef, CutPins)>) {
        let Some(attempt) = &mut self.attempt else { return };
        // Every partition is pinned, so the nodes that have not replied are not needed.
        for late in core::mem::take(&mut attempt.awaited).into_values() {
            send(ctx, late, CutMessage::Abort(attempt.cut));
        }
        attempt.hold = attempt.hold.min(ctx.now.since(attempt.began));
        self.pin_time = attempt.hold;
        // The nodes take part in a link's cut even if they have no room for further snapshots.
        let admits_readers = attempt.link.is_none() || self.obstacle != CutObstacle::TooMany;
        let readers = admits_readers.then_some(&self.readers).into_iter().flatten();
        let readers: Vec<_> = readers.map(|(id, reader)| (*id, reader.terms)).collect();
        attempt.phase = CutPhase::Confirm(readers.iter().map(|(id, _)| *id).collect());
        (attempt.missing, attempt.deadline) =
            (ctx.partitions.all().collect(), ctx.now + ctx.timeout(Timing::Reply));
        // A transaction with a lock in the cut counts as committed only if the cut also has its commit decision. Each node
        // learns which of its locks belong to such transactions, and reads the new values from those locks.
        let mut undecided: BTreeSet<TxId> =
            pinned.iter().flat_map(|(_, pins)| &pins.locked_by).copied().collect();
        for tx in pinned.iter().flat_map(|(_, pins)| &pins.commits) {
            undecided.remove(tx);
        }
        for (node, pins) in pinned {
            let confirmation = CutConfirmation {
                nonce: pins.nonce,
                promise_count: ctx.process.promise_count(node.id),
                committed: pins.locked_by.into_iter().filter(|tx| !undecided.contains(tx)).collect(),
                readers: readers.clone(),
            };
            attempt.awaited.insert(node.id, node);
            send(ctx, node, CutMessage::Confirm(attempt.cut, confirmation));
        }
    }

    pub(super) fn on_link_confirmed(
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
            && let Some(link) = &mut attempt.link
        {
            link.nodes.push((from, pins));
        }
        self.on_confirmed(ctx, from, cut, &partitions, pause);
    }

    pub(super) fn on_confirmed(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        cut: u64,
        partitions: &PartitionSet,
        pause: Duration,
    ) {
        self.pause(ctx, pause);
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.cut == cut) else { return };
        let CutPhase::Confirm(readers) = &attempt.phase else { return };
        attempt.awaited.remove(&from.id);
        attempt.missing.subtract(partitions);
        if attempt.missing.is_empty() {
            for (reader, Reader { gateway, .. }) in
                readers.iter().filter_map(|id| self.readers.remove_entry(id))
            {
                self.opened.truncate(READERS_MAX - 1);
                self.opened.push_front(ClientSnapshotId { cut, reader });
                send(ctx, gateway, CutMessage::Opened(ClientSnapshotId { cut, reader }));
            }
            if let Some(link) = attempt.link.take()
                && let Some(LinkRequest { gateway, number, .. }) = self.links.pop_front()
            {
                send(ctx, gateway, CutMessage::LinkOpened(number, link.clone()));
                self.opened_link = Some((number, link));
            }
            (self.attempt, self.obstacle) = (None, CutObstacle::Pause);
        } else if attempt.awaited.is_empty() {
            self.fail(ctx, CutObstacle::Changed);
        }
    }

    pub(super) fn on_refused(&mut self, ctx: &mut Context, cut: u64, obstacle: CutObstacle, pause: Duration) {
        self.pause(ctx, pause);
        if self.attempt.as_ref().is_some_and(|attempt| attempt.cut == cut) {
            self.fail(ctx, obstacle);
        }
    }

    fn pause(&mut self, ctx: &Context, pause: Duration) {
        self.paused_until = self.paused_until.max(ctx.now + pause.min(HOLD_MAX * PAUSE_FACTOR));
    }

    /// Ends the attempt, and waits until the nodes' pauses are over. The jitter separates two coordinators.
    fn fail(&mut self, ctx: &mut Context, obstacle: CutObstacle) {
        let Some(attempt) = self.attempt.take() else { return };
        ring_members(ctx).into_iter().for_each(|node| send(ctx, node, CutMessage::Abort(attempt.cut)));
        let held = ctx.now.since(attempt.began).min(attempt.hold);
        let pause = held * PAUSE_FACTOR + ctx.jitter(2 * PAUSE_MIN + held);
        self.pause(ctx, pause);
        self.obstacle = obstacle;
        // A node has no room for the link's pins. Every cut would be for that link and fail, so the link leaves the queue.
        // The snapshots then get their cuts until the link's gateway asks again.
        if attempt.link.is_some()
            && obstacle == CutObstacle::TooMany
            && let Some(link) = self.links.pop_front()
        {
            send(ctx, link.gateway, CutMessage::Waiting(link.number, obstacle));
        }
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.next_timeout().is_none_or(|at| at > ctx.now) {
            return;
        } else if self.attempt.is_some() {
            return self.fail(ctx, CutObstacle::NoLeader);
        }
        // A gateway that has stopped asking would never release its snapshot.
        self.readers.retain(|_, reader| ctx.now.since(reader.asked_at) <= 2 * REPEAT_INTERVAL);
        self.links.retain(|link| ctx.now.since(link.asked_at) <= 2 * REPEAT_INTERVAL);
        if self.is_awaited() {
            self.pin(ctx);
        }
    }

    fn is_awaited(&self) -> bool {
        !self.readers.is_empty() || !self.links.is_empty()
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        let next_cut = self.is_awaited().then_some(self.paused_until);
        self.attempt.as_ref().map(|attempt| attempt.deadline).or(next_cut)
    }
}
