//! This node's replica of one partition: the log, the records that result from applying it and, at the
//! leader, the pending requests.
//!
//! Invariants:
//! 1. Records change only by applying decided entries in order. A write's result is that of applying its
//!    entry.
//! 2. A caller either gets a reply from here, or learns the result from its own replica.
//!
//! Source: `docs/protocol.md`, "A partition's log".

mod blocked;
mod query;
mod reads;

use crate::context::Context;
use crate::message::{Denial, Message, Outcome, Work};
use crate::replicas::Usage;
use crate::trace::Trace;
use blocked::{Behind, Blocked};
use core::time::Duration;
use query::Follower;
use paxos::{Event, Index, Outbox, Replica};
use reads::{Read, Wanted};
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::{BTreeMap, VecDeque};
use store::expiry::{Mortal, Terms};
use store::{Action, Answer, Command, Key, Records, TxId};

/// The sender of an attempt, to whom the reply goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) node: NodeRef,
    pub(crate) operation: u64,
    pub(crate) attempt: u32,
    /// Whether it waits for transaction locks. If not, a write is rejected and a read may get the old value.
    pub(crate) waits: bool,
    /// The caller's promise count for this node when it sent the attempt.
    pub(crate) number: u64,
    /// Whether the attempt is traced. A traced attempt always gets a reply.
    pub(crate) is_traced: bool,
}

impl Caller {
    pub(crate) fn answer(self, ctx: &mut Context, outcome: Outcome) {
        let (operation, attempt) = (self.operation, self.attempt);
        ctx.send(self.node, Message::Answered { operation, attempt, outcome });
    }
}

/// Larger entries are accounted for individually instead of by the average size.
const LONG_BYTES: usize = 64 << 10;

/// Matches an applied command with the callers that wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    Number(Index, u64),
    Opening(NodeId, u64),
    Ending(TxId),
}

impl Name {
    fn of(command: &Command) -> Option<Name> {
        match command {
            Command::Do { ticket, .. } => Some(Name::Number(ticket.table, ticket.number)),
            Command::Open { gateway, nonce } => Some(Name::Opening(*gateway, *nonce)),
            Command::End { tx, .. } => Some(Name::Ending(*tx)),
            Command::Close { .. }
            | Command::Settled { .. }
            | Command::ForgetCommits { .. }
            | Command::Expire { .. }
            | Command::EndLease { .. }
            | Command::Tidy { .. } => None,
        }
    }
}

/// The requests that are pending at a leader.
#[derive(Debug, Default)]
struct Desk {
    reads: Vec<Read>,
    calls: BTreeMap<Name, Vec<Caller>>,
    blocked: Vec<Blocked>,
    followers: Vec<Follower>,
}

/// This node's replica of a partition.
#[derive(Debug)]
pub struct Partition {
    /// The partition's id.
    pub id: PartitionId,
    /// The Multi-Paxos log.
    pub log: Replica<Command>,
    /// The state that results from applying the log.
    pub records: Records,
    desk: Desk,
    /// The expiry timers, which only the leader has.
    terms: Option<Box<Terms>>,
    /// Whether entries were proposed and not sent yet.
    pub(crate) is_busy: bool,
    /// The trace context of the first traced operation among the unsent entries.
    pub(crate) trace: Option<Trace>,
    /// Whether entries were sent since the leader last checked for lagging members.
    pub(crate) was_busy: bool,
    /// This partition's contribution to the node's total usage.
    pub(crate) counted: Usage,
    /// The approximate size of the entries that were proposed here and not applied yet.
    coming_bytes: usize,
    /// A moving average of the size of small entries.
    entry_bytes: usize,
    /// The index and size of each large entry that the log retains.
    long_entries: VecDeque<(Index, usize)>,
}

/// What handling an attempt has left for the next flush.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// An entry has to be replicated.
    Proposed,
    /// A read needs a leadership check.
    Reading,
    /// Nothing: the attempt was answered or is waiting.
    Nothing,
}

impl Partition {
    pub(crate) fn new(id: PartitionId, log: Replica<Command>, records: Records) -> Partition {
        Partition {
            id,
            log,
            records,
            desk: Desk::default(),
            terms: None,
            is_busy: false,
            trace: None,
            was_busy: false,
            counted: Usage::default(),
            coming_bytes: 0,
            entry_bytes: 0,
            long_entries: VecDeque::new(),
        }
    }

    /// The numbers of pending reads, proposals and blocked requests, for debugging.
    pub(crate) fn describe_waiting(&self) -> String {
        let d = &self.desk;
        format!("{}/{}/{} {:?}", d.reads.len(), d.calls.len(), d.blocked.len(), d.calls.keys().next())
    }

    /// Whether the replica holds client data, decided or not.
    pub(crate) fn may_have_data(&self) -> bool {
        let is_asked = |c: &paxos::Command<Command>| matches!(c, paxos::Command::Apply(Command::Do { .. }));
        !self.records.is_empty() || self.log.undecided().any(|(_, e)| is_asked(&e.command))
    }

    /// The replica's current keys and memory usage.
    pub(crate) fn usage(&mut self) -> Usage {
        Usage {
            keys: self.records.len(),
            bytes: self.records.bytes() + self.coming_bytes,
            history_bytes: self.records.collections().history_bytes(),
            log_bytes: self.log_bytes(),
        }
    }

    /// The approximate size of the retained log entries.
    fn log_bytes(&mut self) -> usize {
        let kept = self.log.kept();
        let cut = self.log.last() - kept;
        while self.long_entries.front().is_some_and(|(index, _)| *index <= cut) {
            self.long_entries.pop_front();
        }
        let short = usize::try_from(kept).unwrap_or(0).saturating_mul(self.entry_bytes);
        self.long_entries.iter().fold(short, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }

    /// The remaining TTL of a plain key, if it has one. Only the leader counts it down; other replicas report
    /// the full TTL.
    pub(crate) fn ttl(&self, ctx: &Context, key: &Key) -> Option<Duration> {
        let (version, ttl_ms) = self.records.mortal().get(key)?;
        let mortal = Mortal::Key(key.clone(), *version);
        Some(match self.terms.as_ref().filter(|_| self.log.serves()) {
            Some(terms) => terms.left(ctx.lived, &mortal).unwrap_or_default(),
            None => Duration::from_millis(*ttl_ms),
        })
    }

    /// The number of pending operations, excluding parked watches.
    pub(crate) fn waiting(&self) -> usize {
        self.desk.reads.len() + self.desk.calls.len() + self.desk.blocked.len()
    }

    /// Handles an attempt at the leader.
    pub(crate) fn take(&mut self, ctx: &mut Context, caller: Caller, work: Work) -> Taken {
        if self.waiting() >= ctx.config.waiting_per_partition_max {
            caller.answer(ctx, Outcome::Denied(Denial::Busy));
            return Taken::Nothing;
        }
        match work {
            Work::Read(key) => self.take_read(ctx, caller, Wanted::Key(key)),
            Work::Stand(tx) => self.take_read(ctx, caller, Wanted::Standing(tx)),
            Work::Horizon => self.take_read(ctx, caller, Wanted::Horizon),
            Work::Look(collection, query) => self.look(ctx, caller, collection, query),
            Work::Open(nonce) => self.propose(ctx, caller, Command::Open { gateway: caller.node.id, nonce }),
            Work::End(tx, commits) => self.propose(ctx, caller, Command::End { tx, commits }),
            Work::Do(ticket, action) => match self.lock_before(&action) {
                Some(_) if !caller.waits => {
                    caller.answer(ctx, Outcome::Denied(Denial::Locked));
                    Taken::Nothing
                }
                Some(tx) => {
                    let since = ctx.now;
                    self.desk.blocked.push(Blocked { caller, tx, since, what: Behind::Do(ticket, action) });
                    Taken::Nothing
                }
                None => self.propose(ctx, caller, Command::Do { ticket, action }),
            },
        }
    }

    fn propose(&mut self, ctx: &mut Context, caller: Caller, command: Command) -> Taken {
        let (name, bytes) = (Name::of(&command), command.size_bytes());
        if self.log.propose(command).is_none() {
            caller.answer(ctx, Outcome::Denied(Denial::NotLeader(None)));
            return Taken::Nothing;
        }
        self.is_busy = true;
        self.coming_bytes += bytes;
        self.trace = self.trace.or(ctx.trace);
        if let Some(name) = name {
            let callers = self.desk.calls.entry(name).or_default();
            // A later attempt of the same operation replaces the earlier one.
            callers.retain(|c| c.node.id != caller.node.id || c.operation != caller.operation);
            callers.push(caller);
        }
        Taken::Proposed
    }

    /// Proposes a command that has no caller. Returns whether the log accepted the proposal.
    pub(crate) fn propose_own(&mut self, command: Command) -> bool {
        let is_taken = self.log.propose(command).is_some();
        self.is_busy |= is_taken;
        is_taken
    }

    /// Applies the decided entries and replies to their callers.
    pub(crate) fn settle(&mut self, ctx: &mut Context) {
        while let Some((index, entry)) = self.log.next_decided() {
            let paxos::Command::Apply(command) = &entry.command else { continue };
            let bytes = command.size_bytes();
            self.coming_bytes = self.coming_bytes.saturating_sub(bytes);
            if bytes > LONG_BYTES {
                self.long_entries.push_back((index, bytes));
            } else {
                self.entry_bytes = (self.entry_bytes * 7 + bytes) / 8;
            }
            if self.log.is_stale(&entry) {
                continue;
            }
            let answer = self.records.apply(index, command);
            if let Command::End { tx, .. } = command {
                self.unblock(ctx, *tx);
            }
            if self.log.is_leader() {
                self.follow_terms(ctx, index, command);
            } else if let Command::Do { ticket, action } = command
                && is_heard(action, &answer)
                && self.records.tables().get(ticket.table).is_some_and(|t| t.gateway == ctx.me.id)
            {
                ctx.heard.push_back((self.id, *ticket, answer.clone()));
            }
            let callers = Name::of(command).and_then(|n| self.desk.calls.remove(&n)).unwrap_or_default();
            for caller in callers {
                if matches!(answer, Answer::Locked(_)) && !caller.waits {
                    caller.answer(ctx, Outcome::Denied(Denial::Locked));
                } else if let (Answer::Locked(tx), Command::Do { ticket, action }) = (&answer, command) {
                    let what = Behind::Do(*ticket, action.clone());
                    self.desk.blocked.push(Blocked { caller, tx: *tx, since: ctx.now, what });
                } else if !is_first_heard(&self.log, caller, index, command, &answer) {
                    caller.answer(ctx, Outcome::Applied(answer.clone()));
                }
            }
        }
        self.tell_followers(ctx);
    }

    /// On loss of leadership, rejects unproposed requests and tells the other callers to ask the next leader.
    pub(crate) fn dismiss_callers(&mut self, ctx: &mut Context) {
        (self.terms, self.coming_bytes) = (None, 0);
        let desk = core::mem::take(&mut self.desk);
        let refused =
            desk.reads.into_iter().map(|r| r.caller).chain(desk.blocked.into_iter().map(|b| b.caller));
        let refused = refused.chain(desk.followers.into_iter().map(|f| f.caller));
        for caller in refused {
            caller.answer(ctx, Outcome::Denied(Denial::NotLeader(None)));
        }
        for caller in desk.calls.into_values().flatten() {
            caller.answer(ctx, Outcome::AskAgain);
        }
    }

    /// Sends the log's outgoing messages and returns its events.
    pub(crate) fn carry_out(id: PartitionId, ctx: &mut Context, out: &mut Outbox<Command>) -> Vec<Event> {
        for (to, message) in out.messages.drain(..) {
            ctx.send(to, Message::Log { partition: id, message });
        }
        core::mem::take(&mut out.events)
    }
}

/// Whether a gateway with a replica takes this result from its own replica. The leader always replies if the
/// write met a lock or a closed session, and to the steps of a two-phase commit.
fn is_heard(action: &Action, answer: &Answer) -> bool {
    matches!(action, Action::Change { .. } | Action::Edit { .. } | Action::Commit { .. })
        && !matches!(answer, Answer::Locked(_) | Answer::Closed)
}

/// Whether the caller learns the result of a first attempt from its own replica, and so needs no reply.
fn is_first_heard(
    log: &Replica<Command>,
    caller: Caller,
    index: Index,
    command: &Command,
    answer: &Answer,
) -> bool {
    let Command::Do { action, .. } = command else { return false };
    let may_hear = caller.attempt == 1 && !caller.is_traced;
    may_hear && is_heard(action, answer) && log.is_learnt_by(caller.node.id, index)
}
