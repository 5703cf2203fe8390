//! One partition at this node: its replica of the log, the records that follow from it, and, where this node leads, those
//! who wait.
//!
//! Keeps:
//! 1. Records change only by decided entries, in order; an answer is what the entry did when it was applied.
//! 2. Who asked is answered from here, or hears what came of it from its own replica.
//!
//! Source: `docs/protocol.md`, "A partition's log".

mod blocked;
mod looking;
mod reading;

use crate::context::Context;
use crate::message::{Denial, Message, Outcome, Work};
use crate::replicas::Usage;
use crate::trace::Trace;
use blocked::{Behind, Blocked};
use core::time::Duration;
use looking::Follower;
use paxos::{Event, Index, Outbox, Replica};
use reading::{Read, Wanted};
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::{BTreeMap, VecDeque};
use store::terms::{Mortal, Terms};
use store::{Action, Answer, Command, Key, Records, TxId};

/// Who is to be answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub(crate) node: NodeRef,
    pub(crate) operation: u64,
    pub(crate) attempt: u32,
    /// Whether it waits behind the locks of transactions; otherwise it is refused there, or reads what was before.
    pub(crate) waits: bool,
    /// How often its process had left this one when it asked.
    pub(crate) number: u64,
    /// Whether somebody watches what becomes of it: then it is answered in any case.
    pub(crate) is_traced: bool,
}

impl Caller {
    pub(crate) fn answer(self, ctx: &mut Context, outcome: Outcome) {
        let (operation, attempt) = (self.operation, self.attempt);
        ctx.send(self.node, Message::Answered { operation, attempt, outcome });
    }
}

/// Entries that are longer count each for itself.
const LONG_BYTES: usize = 64 << 10;

/// What an applied command is known by to whoever waits for it.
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

/// Those who wait at a leader.
#[derive(Debug, Default)]
struct Desk {
    reads: Vec<Read>,
    calls: BTreeMap<Name, Vec<Caller>>,
    blocked: Vec<Blocked>,
    followers: Vec<Follower>,
}

/// A partition at this node.
#[derive(Debug)]
pub struct Partition {
    /// Which.
    pub id: PartitionId,
    /// The replica of its log.
    pub log: Replica<Command>,
    /// The records that follow from it.
    pub records: Records,
    desk: Desk,
    /// What ends here, where this node leads.
    terms: Option<Box<Terms>>,
    /// Something was proposed and not sent yet.
    pub(crate) is_busy: bool,
    /// Of what was proposed: the first operation that is traced.
    pub(crate) trace: Option<Trace>,
    /// Something was sent since the leader last looked for members that lack something.
    pub(crate) was_busy: bool,
    /// Its share in the node's sum.
    pub(crate) counted: Usage,
    /// What was proposed here and is not in the records yet, about.
    coming_bytes: usize,
    /// What a short entry takes, about: smoothed over the latest ones.
    entry_bytes: usize,
    /// The long entries that the log keeps.
    long_entries: VecDeque<(Index, usize)>,
}

/// What came of an attempt at once.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Taken {
    /// Something is to be sent at the end of the turn.
    Proposed,
    /// A read is to be confirmed.
    Reading,
    /// It waits, or was answered.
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

    /// Who waits here: reads, proposed, behind locks.
    pub(crate) fn describe_waiting(&self) -> String {
        let d = &self.desk;
        format!("{}/{}/{} {:?}", d.reads.len(), d.calls.len(), d.blocked.len(), d.calls.keys().next())
    }

    /// Whether something of a client is here, decided or not.
    pub(crate) fn may_have_data(&self) -> bool {
        let is_asked = |c: &paxos::Command<Command>| matches!(c, paxos::Command::Apply(Command::Do { .. }));
        !self.records.is_empty() || self.log.undecided().any(|(_, e)| is_asked(&e.command))
    }

    /// What it holds now.
    pub(crate) fn usage(&mut self) -> Usage {
        Usage {
            keys: self.records.len(),
            bytes: self.records.bytes() + self.coming_bytes,
            history_bytes: self.records.collections().history_bytes(),
            log_bytes: self.log_bytes(),
        }
    }

    /// Bytes of the entries that its log keeps, about.
    fn log_bytes(&mut self) -> usize {
        let kept = self.log.kept();
        let cut = self.log.last() - kept;
        while self.long_entries.front().is_some_and(|(index, _)| *index <= cut) {
            self.long_entries.pop_front();
        }
        let short = usize::try_from(kept).unwrap_or(0).saturating_mul(self.entry_bytes);
        self.long_entries.iter().fold(short, |sum, (_, bytes)| sum.saturating_add(*bytes))
    }

    /// The remaining TTL of a plain key, if it has one. Only the leader counts it down; other replicas report the full TTL.
    pub(crate) fn ttl(&self, ctx: &Context, key: &Key) -> Option<Duration> {
        let (version, ttl_ms) = self.records.mortal().get(key)?;
        let mortal = Mortal::Key(key.clone(), *version);
        Some(match self.terms.as_ref().filter(|_| self.log.serves()) {
            Some(terms) => terms.left(ctx.lived, &mortal).unwrap_or_default(),
            None => Duration::from_millis(*ttl_ms),
        })
    }

    /// Operations that wait here.
    pub(crate) fn waiting(&self) -> usize {
        self.desk.reads.len() + self.desk.calls.len() + self.desk.blocked.len()
    }

    /// Takes an attempt where this node leads.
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
            // A later attempt of the same operation takes the place of the one before.
            callers.retain(|c| c.node.id != caller.node.id || c.operation != caller.operation);
            callers.push(caller);
        }
        Taken::Proposed
    }

    /// Proposes something for which nobody waits.
    pub(crate) fn propose_own(&mut self, command: Command) -> bool {
        let is_taken = self.log.propose(command).is_some();
        self.is_busy |= is_taken;
        is_taken
    }

    /// Applies what is decided, and answers whoever waits for it.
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

    /// This node leads no more. What was not proposed is refused; for the rest the callers are to ask the next leader.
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

    /// Sends what the log wants sent, and tells what became of it.
    pub(crate) fn carry_out(id: PartitionId, ctx: &mut Context, out: &mut Outbox<Command>) -> Vec<Event> {
        for (to, message) in out.messages.drain(..) {
            ctx.send(to, Message::Log { partition: id, message });
        }
        core::mem::take(&mut out.events)
    }
}

/// Whether a gateway that has a replica takes this answer from there. Whoever met a lock, or comes too late, is told by the leader, and
/// so is a coordinator.
fn is_heard(action: &Action, answer: &Answer) -> bool {
    matches!(action, Action::Change { .. } | Action::Edit { .. } | Action::Commit { .. })
        && !matches!(answer, Answer::Locked(_) | Answer::Closed)
}

/// Whether the caller hears what came of its first attempt from its own replica.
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
