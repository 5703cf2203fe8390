//! The gateway: tracks each operation from its arrival at this node to its single result.
//!
//! The gateway sends an operation to the leader of its partition, and retries until it has a definite result
//! or the deadline passes. Each write has a sequence number in this node's client session in that partition,
//! so it is applied at most once however many attempts arrive.
//!
//! Invariants:
//! 1. A write is reported as not applied only if every attempt was rejected. If an attempt is unaccounted for
//!    at the deadline, the outcome is unknown.
//! 2. A write keeps its sequence number across leaders. It gets a new one only if every attempt was rejected.
//! 3. The gateway acknowledges a sequence number to the session only when all operations up to it have ended.
//!    None of them is ever retried.
//!
//! Source: Lee et al. 2015 (RIFL); `docs/protocol.md`, on client sessions.

mod acks;
mod operation;
mod sessions;

use crate::collections::Query;
use crate::context::Context;
use crate::message::{Denial, Message, Outcome, Work};
use crate::partition::Partition;
use crate::replicas::Replicas;
use crate::trace::Trace;
use acks::Acks;
pub(crate) use operation::{Ask, Asker, End};
use core::time::Duration;
pub(crate) use sessions::LaneId;
use sessions::Lanes;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};
use store::{Answer, Ticket, TxId};

/// The backoff after the first rejection.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// The upper bound of the backoff.
const PAUSE_MAX: Duration = Duration::from_millis(100);
/// Larger operations get a longer attempt timeout, because an early retry would only slow the transfer.
const LONG_BYTES: usize = 256 << 10;
/// The minimum throughput assumed for large operations.
const BYTES_PER_MS: usize = 4 << 10;

#[derive(Debug)]
struct Open {
    name: u64,
    asker: Asker,
    partition: PartitionId,
    ask: Ask,
    /// Bytes of keys and values in the operation.
    size: usize,
    ticket: Option<Ticket>,
    attempt: u32,
    /// Attempts that were sent and not rejected. A list instead of a count, because replies can be
    /// duplicated.
    unanswered: SmallVec<[u32; 2]>,
    target: Option<NodeRef>,
    pause: Duration,
    began: Time,
    patience: Duration,
    wake_at: Time,
    trace: Option<Trace>,
}

impl Open {
    /// The result if the gateway stops waiting now.
    fn given_up(&self, waited: Duration) -> End {
        let is_reading =
            matches!(self.ask, Ask::Read(_) | Ask::Await(_) | Ask::Stand(_) | Ask::Look(..) | Ask::Near(..));
        if self.unanswered.is_empty() || is_reading { End::Unavailable(waited) } else { End::Unknown(waited) }
    }
}

/// The pending operations of one node.
#[derive(Debug, Default)]
pub(crate) struct Gateway {
    open: Vec<Option<Open>>,
    free: Vec<usize>,
    count: usize,
    bytes: usize,
    generation: u64,
    lanes: Lanes,
    acks: Acks,
    /// The timeouts of sent attempts, in ascending order.
    timeouts: VecDeque<(Time, u64)>,
    /// The ends of backoffs, and timeouts that do not fit the order of `timeouts`.
    pauses: BTreeSet<(Time, u64)>,
    /// Follower reads that have their read index and are ready to be served from the local replica.
    pub(crate) near: VecDeque<(u64, Index)>,
    /// Results that have yet to be delivered to their waiters.
    pub(crate) ended: VecDeque<(Asker, End)>,
}

/// The low bits of an operation id are its slot in `pending`; the high bits are a generation counter.
const PLACE_BITS: u32 = 24;

impl Gateway {
    /// The number of pending operations.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Bytes of keys and values in the pending operations.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether any write is pending.
    pub(crate) fn is_changing(&self) -> bool {
        let is_change = |o: &Open| matches!(o.ask, Ask::Do(_) | Ask::Try(_) | Ask::DoAs(..));
        self.open.iter().flatten().any(is_change)
    }

    fn place(name: u64) -> usize {
        usize::try_from(name & ((1 << PLACE_BITS) - 1)).unwrap_or(usize::MAX)
    }

    fn get(&mut self, name: u64) -> Option<&mut Open> {
        self.open.get_mut(Gateway::place(name))?.as_mut().filter(|o| o.name == name)
    }

    /// Starts an operation.
    pub(crate) fn begin(&mut self, ctx: &mut Context, asker: Asker, partition: PartitionId, ask: Ask) {
        // A query of a collection may be a long poll.
        let news_wait = if matches!(ask, Ask::Look(..)) { ctx.config.news_wait } else { Duration::ZERO };
        let patience = ctx.config.operation_deadline + news_wait;
        self.generation += 1;
        let place = self.free.pop().unwrap_or_else(|| {
            self.open.push(None);
            self.open.len() - 1
        });
        let name = self.generation << PLACE_BITS | u64::try_from(place).unwrap_or(0);
        let size = ask.size_bytes();
        self.bytes += size;
        let operation = Open {
            name,
            asker,
            partition,
            ask,
            size,
            ticket: None,
            attempt: 0,
            unanswered: SmallVec::new(),
            target: None,
            pause: PAUSE_MIN,
            began: ctx.now,
            patience,
            wake_at: ctx.now,
            trace: ctx.trace,
        };
        if let Some(slot) = self.open.get_mut(place) {
            *slot = Some(operation);
        }
        self.count += 1;
        self.go_on(ctx, name);
    }

    /// Reserves the sequence number of a transaction's decision, which is its id. `None` until the session
    /// opens.
    pub(crate) fn draw_decision(&mut self, ctx: &mut Context, partition: PartitionId) -> Option<Ticket> {
        let lane = LaneId { partition, decides: true };
        let drawn = self.lanes.get(lane).draw(0);
        if drawn.is_none() {
            self.open_table(ctx, lane);
        }
        drawn
    }

    /// Lets the session drop the decision of a transaction that has finished in all partitions.
    pub(crate) fn confirm_decision(&mut self, tx: &TxId) {
        self.lanes.get(LaneId { partition: tx.partition, decides: true }).answered(tx.table, tx.number);
    }

    fn open_table(&mut self, ctx: &mut Context, lane: LaneId) {
        if self.lanes.get(lane).begin_opening() {
            let nonce = ctx.draw_number();
            self.begin(ctx, Asker::Lane(lane), lane.partition, Ask::Open(nonce));
        }
    }

    /// Sends the next attempt, or waits for the client session to open.
    fn go_on(&mut self, ctx: &mut Context, name: u64) {
        let Some(o) = self.get(name) else { return };
        let lane = LaneId { partition: o.partition, decides: matches!(o.ask, Ask::DoAs(..)) };
        let needs_ticket = o.ticket.is_none();
        let work = match &o.ask {
            Ask::Read(key) | Ask::Await(key) => Work::Read(key.clone()),
            Ask::Stand(tx) => Work::Stand(*tx),
            Ask::Look(collection, query) => Work::Look(collection.clone(), query.clone()),
            Ask::Near(..) => Work::Horizon,
            Ask::End(tx, commits) => Work::End(*tx, *commits),
            Ask::Open(nonce) => Work::Open(*nonce),
            Ask::Do(action) | Ask::Try(action) => {
                let action = action.clone();
                let drawn = if needs_ticket { self.lanes.get(lane).draw(name) } else { None };
                let Some(o) = self.get(name) else { return };
                o.ticket = o.ticket.or(drawn);
                let Some(ticket) = o.ticket else {
                    let until = o.began + o.patience;
                    self.pauses.insert((until, name));
                    self.lanes.get(lane).wait(name);
                    return self.open_table(ctx, lane);
                };
                let low = self.lanes.get(lane).low(ticket.table);
                Work::Do(Ticket { low, ..ticket }, action)
            }
            Ask::DoAs(ticket, action) => {
                let (ticket, action) = (*ticket, action.clone());
                let low = self.lanes.get(lane).low(ticket.table);
                Work::Do(Ticket { low, ..ticket }, action)
            }
        };
        let Some(target) = self.whom_to_ask(ctx, name) else { return self.pause(ctx, name) };
        let Some(o) = self.get(name) else { return };
        o.attempt += 1;
        o.unanswered.push(o.attempt);
        o.target = Some(target);
        let waits_for_news = matches!(o.ask, Ask::Look(_, Query::Changes { .. }));
        let mut timeout = ctx.config.attempt_timeout;
        if waits_for_news {
            timeout += ctx.config.news_wait;
        }
        if o.size > LONG_BYTES {
            timeout += Duration::from_millis(u64::try_from(o.size / BYTES_PER_MS).unwrap_or(u64::MAX));
        }
        o.wake_at = (ctx.now + timeout).min(o.began + o.patience);
        let (partition, attempt, wake_at, trace) = (o.partition, o.attempt, o.wake_at, o.trace);
        let number = ctx.process.number(target.id);
        let waits = !matches!(o.ask, Ask::Try(_) | Ask::Read(_));
        if self.timeouts.back().is_none_or(|t| t.0 <= wake_at) {
            self.timeouts.push_back((wake_at, name));
        } else {
            self.pauses.insert((wake_at, name));
        }
        ctx.send_in(
            trace,
            target,
            Message::Attempt { partition, operation: name, attempt, waits, number, work },
        );
    }

    /// The cached leader if there is one, or else a target member, which should know the leader.
    fn whom_to_ask(&mut self, ctx: &mut Context, name: u64) -> Option<NodeRef> {
        let o = self.get(name)?;
        let (partition, last) = (o.partition, o.target);
        if let Some(leader) = self.lanes.leader(partition).filter(|l| ctx.is_live(l.id)) {
            return Some(leader);
        }
        let wanted = ctx.wanted(partition);
        if !ctx.knows_all() {
            ctx.finds.seek(partition, ctx.now);
        }
        let live: Vec<NodeRef> = wanted.iter().copied().filter(|n| ctx.has_come(n.id)).collect();
        let from = match last {
            // Round robin, starting with the preferred leader.
            Some(l) => live.iter().position(|n| n.id == l.id).map_or(0, |i| i + 1),
            None => usize::try_from(partition.0).unwrap_or(0),
        };
        live.get(from % live.len().max(1)).copied()
    }

    fn pause(&mut self, ctx: &mut Context, name: u64) {
        let Some(o) = self.get(name) else { return };
        let pause = o.pause;
        o.pause = (pause * 2).min(PAUSE_MAX);
        let at = ctx.now + ctx.jitter(pause);
        if let Some(o) = self.get(name) {
            o.wake_at = at;
            self.pauses.insert((at, name));
        }
    }

    /// Handles the reply to an attempt, from the leader or from a node that was assumed to be the leader.
    pub(crate) fn on_answered(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        name: u64,
        attempt: u32,
        outcome: Outcome,
    ) {
        let Some(o) = self.get(name) else { return };
        let partition = o.partition;
        match outcome {
            Outcome::Denied(denial) => {
                let Some(at) = o.unanswered.iter().position(|a| *a == attempt) else { return };
                o.unanswered.swap_remove(at);
                if attempt != o.attempt {
                    return;
                }
                match denial {
                    Denial::NotLeader(hint) => {
                        let hint = hint.filter(|h| h.id != from.id && ctx.has_come(h.id));
                        let is_new = hint != self.lanes.leader(partition);
                        self.lanes.set_leader(partition, hint);
                        if is_new && hint.is_some() { self.go_on(ctx, name) } else { self.pause(ctx, name) }
                    }
                    Denial::Busy => self.pause(ctx, name),
                    Denial::Full | Denial::Locked => {
                        // As leader this node has counted the refusal already.
                        if denial == Denial::Full && from.id != ctx.me.id {
                            ctx.refused_writes.record(ctx.now);
                        }
                        if o.unanswered.is_empty() {
                            self.end(ctx, name, End::Denied(denial));
                        } else {
                            self.pause(ctx, name);
                        }
                    }
                }
            }
            Outcome::AskAgain => {
                if attempt == o.attempt {
                    self.lanes.set_leader(partition, None);
                    self.pause(ctx, name);
                }
            }
            Outcome::Applied(Answer::Closed) => {
                let Some(at) = o.unanswered.iter().position(|a| *a == attempt) else { return };
                o.unanswered.swap_remove(at);
                let (is_certain, waited) = (o.unanswered.is_empty(), ctx.now.since(o.began));
                let (decision, ticket) = if let Ask::DoAs(ticket, _) = &o.ask {
                    (true, Some(*ticket))
                } else {
                    (false, o.ticket.take())
                };
                if let Some(t) = ticket {
                    self.lanes.get(LaneId { partition, decides: decision }).closed(t.table);
                }
                if is_certain && !decision {
                    // The write was not applied in the closed session, so it can be retried in a new one.
                    self.go_on(ctx, name);
                } else {
                    self.end(ctx, name, End::Unknown(waited));
                }
            }
            Outcome::Horizon(index) => self.near.push_back((name, index)),
            Outcome::Applied(_) | Outcome::Read { .. } | Outcome::Stands(_) | Outcome::Looked(_) => {
                self.lanes.set_leader(partition, Some(from));
                self.end(ctx, name, End::Outcome(outcome));
            }
        }
    }

    /// Serves a query from the local replica, or sends it to the leader if the replica is behind `index`.
    pub(crate) fn read_here(&mut self, ctx: &mut Context, replicas: &Replicas, name: u64, index: Index) {
        let Some(o) = self.get(name) else { return };
        let Ask::Near(collection, query) = &o.ask else { return };
        let has_all = |p: &&Partition| p.log.is_member(&ctx.process) && p.log.chosen() >= index;
        match replicas.get(o.partition).filter(has_all).and_then(|p| p.page(collection, query)) {
            Some(looked) => self.end(ctx, name, End::Outcome(Outcome::Looked(Box::new(looked)))),
            None => {
                o.ask = Ask::Look(collection.clone(), query.clone());
                self.go_on(ctx, name);
            }
        }
    }

    /// Completes a write that a local follower replica has applied. The leader may send no reply for it.
    pub(crate) fn on_heard(&mut self, ctx: &mut Context, id: PartitionId, ticket: Ticket, answer: Answer) {
        let lane = self.lanes.get(LaneId { partition: id, decides: false });
        if let Some(name) = lane.operation(ticket) {
            self.end(ctx, name, End::Outcome(Outcome::Applied(answer)));
        }
    }

    fn end(&mut self, ctx: &mut Context, name: u64, end: End) {
        let place = Gateway::place(name);
        let Some(o) = self.open.get_mut(place).and_then(|o| o.take_if(|o| o.name == name)) else { return };
        self.free.push(place);
        self.count -= 1;
        self.bytes -= o.size;
        if !ctx.config.remembers_leaders {
            self.lanes.set_leader(o.partition, None);
        }
        if let Some(t) = o.ticket {
            let lane = self.lanes.get(LaneId { partition: o.partition, decides: false });
            // Acknowledge even an unknown outcome. The session then rejects a late attempt, which is safe.
            lane.answered(t.table, t.number);
            if let End::Outcome(Outcome::Applied(answer)) = &end {
                self.acks.on_answer(ctx.now, o.partition, t, answer);
            }
        }
        while self.timeouts.front().is_some_and(|t| !self.is_open(t.1)) {
            self.timeouts.pop_front();
        }
        let Asker::Lane(id) = o.asker else { return self.ended.push_back((o.asker, end)) };
        let table = match end {
            End::Outcome(Outcome::Applied(Answer::Done { version, .. })) => Some(version),
            End::Outcome(_) | End::Unavailable(_) | End::Denied(_) | End::Unknown(_) => None,
        };
        for waiting in self.lanes.get(id).opened(table) {
            match table {
                Some(_) => self.go_on(ctx, waiting),
                None => self.pause(ctx, waiting),
            }
        }
    }

    fn is_open(&self, name: u64) -> bool {
        self.open.get(Gateway::place(name)).is_some_and(|o| o.as_ref().is_some_and(|o| o.name == name))
    }

    /// Ends all operations and drops all sessions and cached leaders, because this node has changed rings.
    pub(crate) fn forget_ring(&mut self, ctx: &mut Context) {
        (self.lanes, self.acks) = (Lanes::default(), Acks::default());
        let names: Vec<u64> = self.open.iter().flatten().map(|o| o.name).collect();
        for name in names {
            let now = ctx.now;
            let Some(end) = self.get(name).map(|o| o.given_up(now.since(o.began))) else { continue };
            self.end(ctx, name, end);
        }
    }

    /// Schedules a retry of the attempts that were sent to a node which is now suspected or gone.
    pub(crate) fn lose(&mut self, ctx: &mut Context, node: NodeId) {
        self.lanes.lose(node);
        let names: Vec<u64> = self
            .open
            .iter()
            .flatten()
            .filter(|o| o.target.is_some_and(|t| t.id == node) && o.unanswered.contains(&o.attempt))
            .map(|o| o.name)
            .collect();
        for name in names {
            self.pause(ctx, name);
        }
    }

    /// Retries operations whose timeout or backoff has elapsed, and fails those that are past their deadline.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        self.send_acks(ctx);
        let now = ctx.now;
        let mut due: Vec<u64> = Vec::new();
        while self.timeouts.front().is_some_and(|t| t.0 <= now) {
            due.extend(self.timeouts.pop_front().map(|t| t.1));
        }
        while self.pauses.first().is_some_and(|t| t.0 <= now) {
            due.extend(self.pauses.pop_first().map(|t| t.1));
        }
        for name in due {
            let Some(o) = self.get(name) else { continue };
            let waited = now.since(o.began);
            if waited >= o.patience {
                let end = o.given_up(waited);
                self.end(ctx, name, end);
            } else if o.wake_at <= now {
                if o.unanswered.contains(&o.attempt) {
                    // The target of the last attempt has not responded.
                    let partition = o.partition;
                    self.lanes.set_leader(partition, None);
                }
                self.go_on(ctx, name);
            }
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        let first = self.timeouts.front().map(|t| t.0);
        first.into_iter().chain(self.pauses.first().map(|p| p.0)).chain(self.acks.due).min()
    }
}
