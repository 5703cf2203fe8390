//! One replica of a partition's log: what it promised, accepted and knows to be decided.
//!
//! Keeps:
//! 1. No index is decided twice.
//! 2. Only a member votes, and it is one only once it has all entries up to the one that named it.
//! 3. `chosen` and `promised` never go back; entries are handed out once, in order, and not before they are chosen.
//! 4. An index belongs to one membership; nothing is proposed above the last entry of a membership, and whatever was
//!    accepted above it is dropped when it is applied.
//! 5. Entries accepted under a ballot are told only as far as none before them, down to `chosen`, was accepted under another.
//!
//! Relies on: messages come from the process that they name, to this one; a process that restarts has another id.
//!
//! Source: Lamport 2001, Paxos made simple; Lamport, Malkhi, Zhou 2010, Reconfiguring a state machine.

mod electing;
mod following;
mod leading;
mod members;

use crate::entry::{Ballot, Command, Entry, Index, Membership};
use crate::log::Log;
use crate::message::{Body, Message};
use crate::process::Process;
use electing::Candidate;
use leading::Leader;
use members::Newcomer;
use ring::{NodeId, NodeRef};
use std::sync::Arc;

pub use members::Refusal;

/// What a replica wants sent, and what became of it. One is used for many replicas in turn.
#[derive(Debug)]
pub struct Outbox<C> {
    /// To be sent.
    pub messages: Vec<(NodeRef, Message<C>)>,
    /// To be acted upon.
    pub events: Vec<Event>,
}

impl<C> Default for Outbox<C> {
    fn default() -> Outbox<C> {
        Outbox { messages: Vec::new(), events: Vec::new() }
    }
}

/// What became of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// It leads, and its own first entry is decided: it may serve.
    Elected,
    /// It follows this leader, and did not before.
    Follows(NodeRef),
    /// It leads no more, or follows nobody any more: it is to elect after this wait, if nobody leads by then.
    Leaderless(Wait),
    /// The members changed.
    Members,
    /// It lacks entries that this node has cut off: it must be filled.
    Lacks(NodeRef),
    /// It is out, and the next members have decided something: it is to be forgotten.
    Over(Membership),
}

/// How long a replica without a leader is to wait before it elects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// Not at all: it led until now, and knows what there is.
    None,
    /// Not at all if it is the first live member in order, else for a random time.
    UnlessFirst,
    /// For a random time: somebody else tries, or it lacks something.
    Random,
}

#[derive(Clone, Debug)]
enum Role<C> {
    Follower { leader: Option<NodeRef> },
    Candidate(Box<Candidate<C>>),
    Leader(Box<Leader>),
}

/// The state of a log that a replica is filled with, beside the records.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Snapshot {
    /// The index at which all of it is the state.
    pub index: Index,
    /// The members at that index.
    pub members: Membership,
    /// Who led when that entry was made.
    pub led_by: Ballot,
}

/// One replica of a partition's log.
///
/// What its caller does:
/// 1. After each call it takes all of [`Replica::next_decided`] into the records, but for what [`Replica::is_stale`], then
///    acts on the [`Event`]s, then sends the messages. A [`Snapshot`] may only be taken when the records have everything.
/// 2. [`Event::Leaderless`]: it calls [`Replica::elect`] after the [`Wait`], unless [`Event::Follows`] or [`Event::Elected`]
///    comes first. A replica that was just made knows of no leader either. A member without a leader always has an election
///    ahead of it.
/// 3. [`Event::Lacks`]: it has itself filled by that node, then calls [`Replica::refill`]; if that fails, it calls
///    [`Replica::ask`] for the leader, and may hear of it again. A process without a replica does so
///    where [`Message::wants_replica`], then makes one by [`Replica::filled`].
/// 4. [`Event::Over`]: it drops the replica, and remembers the higher of that membership's index and its own
///    [`Replica::chosen`]: a filling that ends below is never taken any more.
/// 5. It calls [`Replica::replicate`] once after the proposals of a turn; [`Replica::tend`] some 100 ms after anything was
///    proposed, an election began or a death was proved, and again as long as it says so; [`Replica::lose_leader`] when the
///    leader is suspected.
/// 6. Who fills others calls [`Replica::expect`] before it takes the snapshot, and [`Replica::dismiss`] when the filling fails;
///    a leader calls [`Replica::welcome`] when the other is whole, and [`Replica::move_towards`] from time to time.
/// 7. Whoever is no member, or has found no leader for long, asks others: [`Replica::ask_whether_over`], and
///    [`Replica::ask`] for those whom the ring names.
/// 8. It takes a proof of death only after it has found itself at its own address.
#[derive(Clone, Debug)]
pub struct Replica<C> {
    members: Membership,
    /// Who was a member before and is not now, until the present ones have decided something.
    former: Vec<NodeRef>,
    former_told: u32,
    /// Who is to be a member: the log is kept for them.
    newcomers: Vec<Newcomer>,
    /// The maker of the last applied [`Command::Lead`].
    led_by: Ballot,
    promised: Ballot,
    /// The highest round heard of: the next try is above it.
    round: u64,
    chosen: Index,
    /// All entries from `chosen` up to here were accepted under `promised`.
    followed: Index,
    /// Entries up to here were handed to the records.
    handed: Index,
    /// The maker of the last [`Command::Lead`] among those.
    handed_led_by: Ballot,
    /// All members know that all up to here is decided.
    everywhere: Index,
    log: Log<C>,
    role: Role<C>,
}

impl<C> Replica<C> {
    /// A first replica of a partition: the log is empty, and each of its first members makes one. Nobody makes it twice.
    pub fn found(nodes: Vec<NodeRef>) -> Replica<C> {
        let members = Membership { index: 0, nodes };
        Replica::filled(Snapshot { index: 0, members, led_by: Ballot::default() })
    }

    /// A replica that somebody filled.
    pub fn filled(snapshot: Snapshot) -> Replica<C> {
        Replica {
            members: snapshot.members,
            former: Vec::new(),
            former_told: 0,
            newcomers: Vec::new(),
            led_by: snapshot.led_by,
            promised: Ballot::default(),
            round: 0,
            chosen: snapshot.index,
            followed: snapshot.index,
            handed: snapshot.index,
            handed_led_by: snapshot.led_by,
            everywhere: 0,
            log: Log::new(snapshot.index),
            role: Role::Follower { leader: None },
        }
    }

    /// Goes on from a later state, given by somebody who has cut off what this replica lacks. What it promised stays, and
    /// so does what it accepted above that state in the same membership.
    pub fn refill(&mut self, snapshot: Snapshot, out: &mut Outbox<C>) -> bool {
        if snapshot.index <= self.chosen {
            return false;
        }
        let is_same = snapshot.members.index == self.members.index;
        let last = self.log.last();
        if is_same && last > snapshot.index {
            self.log.cut_to(snapshot.index);
        } else {
            self.log = Log::new(snapshot.index);
        }
        self.chosen = snapshot.index;
        (self.handed, self.handed_led_by) = (snapshot.index, snapshot.led_by);
        // Votes above it are told with their own ballots; under the present one they may have a gap now.
        self.followed = if is_same { self.followed.max(snapshot.index) } else { snapshot.index };
        // Whoever was filled with less lacks what is cut off here now.
        self.newcomers.retain(|n| n.index >= snapshot.index);
        self.members = snapshot.members;
        self.led_by = snapshot.led_by;
        if !is_same || !matches!(self.role, Role::Follower { .. }) {
            self.role = Role::Follower { leader: None };
            out.events.push(Event::Leaderless(Wait::Random));
        }
        if !is_same {
            self.former = Vec::new();
            out.events.push(Event::Members);
        }
        true
    }

    /// What another replica is to be filled with, beside the records as they are after the last entry handed out.
    pub fn snapshot(&self) -> Snapshot {
        assert!(self.handed == self.chosen, "the records have all that is chosen");
        Snapshot { index: self.chosen, members: self.members.clone(), led_by: self.led_by }
    }

    /// The members.
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// All entries up to here are decided, and here.
    pub fn chosen(&self) -> Index {
        self.chosen
    }

    /// The last entry that it has, decided or not.
    pub fn last(&self) -> Index {
        self.log.last()
    }

    /// What it has promised.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// Entries that it keeps.
    pub fn kept(&self) -> u64 {
        self.log.last() - self.log.cut()
    }

    /// How new what it has is: of two replicas of one membership that lost its quorum the one that shows more has whatever the
    /// other may know to be decided.
    pub fn newest(&self) -> (Ballot, Index) {
        let last = self.log.get(self.log.last()).map_or(self.led_by, |a| a.ballot);
        (last.max(self.led_by), self.log.last())
    }

    /// What it has accepted and does not know to be decided: that may have been acknowledged, and a salvage keeps it.
    pub fn undecided(&self) -> impl Iterator<Item = (Index, &Entry<C>)> {
        (self.chosen + 1..).zip(self.log.from(self.chosen + 1).map(|a| &*a.entry))
    }

    /// Whom it follows; itself, if it leads.
    pub fn leader(&self) -> Option<NodeRef> {
        match &self.role {
            Role::Follower { leader } => *leader,
            Role::Candidate(_) => None,
            Role::Leader(l) => Some(l.me),
        }
    }

    /// Whether it leads, perhaps without being served yet.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether it tries to lead.
    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// Whether this node is a member.
    pub fn is_member(&self, process: &Process) -> bool {
        self.members.contains(process.me.id)
    }

    /// The next decided entry for the records, once and in order.
    pub fn next_decided(&mut self) -> Option<(Index, Arc<Entry<C>>)> {
        if self.handed >= self.chosen {
            self.cut();
            return None;
        }
        self.handed += 1;
        let accepted = self.log.get(self.handed).expect("what is chosen and not handed out is kept");
        if matches!(accepted.entry.command, Command::Lead) {
            self.handed_led_by = accepted.entry.by;
        }
        Some((self.handed, Arc::clone(&accepted.entry)))
    }

    /// Whether the entry that was handed out last stands behind another leader's [`Command::Lead`]. An election found it at a deposed
    /// leader: nobody was told that it is done, and what made that leader propose it may hold no more. All replicas say the same.
    pub fn is_stale(&self, entry: &Entry<C>) -> bool {
        entry.by != self.handed_led_by
    }

    /// A message of another process's replica of this partition.
    pub fn handle(&mut self, process: &mut Process, from: NodeRef, message: Message<C>, out: &mut Outbox<C>) {
        let Message { membership, body } = message;
        let is_same = membership == self.members.index;
        match body {
            Body::Ask { chosen } => self.on_ask(from, membership, chosen, out),
            Body::Decided { after, entries, chosen } => {
                self.on_decided(from, after, entries, chosen, out);
            }
            Body::Ahead { chosen, cut } => self.on_ahead(from, chosen, cut, out),
            Body::Over { members } => self.on_over(process, from, members, out),
            Body::Prepare { .. } | Body::Accept { .. } | Body::TakeOver if !is_same => {
                if membership > self.members.index {
                    self.send(from, Body::Ask { chosen: self.chosen }, out);
                } else {
                    self.send(from, Body::Ahead { chosen: self.chosen, cut: self.log.cut() }, out);
                }
            }
            Body::Accepted { is_missing: true, .. } if membership < self.members.index => {
                // It has not heard how its membership ended, and nobody asks it for votes there any more.
                self.send(from, Body::Ahead { chosen: self.chosen, cut: self.log.cut() }, out);
            }
            Body::Promise { .. } | Body::Refused { .. } | Body::Accepted { .. } if !is_same => {}
            Body::Prepare { .. } | Body::Accept { .. } | Body::TakeOver
                if !self.is_member(process) || !self.members.contains(from.id) => {}
            Body::Prepare { ballot, chosen } => self.on_prepare(process, from, ballot, chosen, out),
            Body::Promise { ballot, chosen, after, entries } => {
                self.on_promise(process, from, ballot, electing::Promise { chosen, after, entries }, out);
            }
            Body::Refused { ballot, promised } => self.on_refused(ballot, promised, out),
            Body::Accept { ballot, after, entries, chosen, everywhere, question } => {
                let accept = following::Accept { ballot, after, entries, chosen, everywhere, question };
                self.on_accept(process, from, accept, out);
            }
            Body::Accepted { ballot, up_to, chosen, is_missing, number, question } => {
                let vote = leading::Vote { up_to, chosen, is_missing, number, question };
                self.on_accepted(process, from, ballot, &vote, out);
            }
            Body::TakeOver if self.leader() == Some(from) => {
                // It follows nobody from now on, and this try may be lost as any other.
                self.step_back(Wait::Random, out);
                self.elect(process, out);
            }
            Body::TakeOver => {}
        }
    }

    fn send(&self, to: NodeRef, body: Body<C>, out: &mut Outbox<C>) {
        out.messages.push((to, Message { membership: self.members.index, body }));
    }

    /// Promises a ballot that is higher than what was promised.
    fn promise(&mut self, process: &mut Process, ballot: Ballot) {
        process.leave(self.promised.node);
        self.promised = ballot;
        self.round = self.round.max(ballot.round);
        self.followed = self.chosen;
    }

    /// A quorum, or all others while fewer than a quorum are proved dead.
    fn is_enough(&self, process: &Process, has: impl Fn(NodeId) -> bool) -> bool {
        let quorum = self.members.quorum();
        let (mut votes, mut dead, mut missing) = (0, 0, 0);
        for node in &self.members.nodes {
            if has(node.id) {
                votes += 1;
            } else if process.is_dead(node.id) {
                dead += 1;
            } else {
                missing += 1;
            }
        }
        votes >= quorum || missing == 0 && votes > 0 && dead < quorum
    }

    /// Notes that all up to `to` is decided, as far as it has it, and lets the log itself act on it.
    fn advance(&mut self, to: Index, out: &mut Outbox<C>) {
        let served = self.serves();
        while self.chosen < to {
            let Some(next) = self.log.get(self.chosen + 1) else { break };
            self.chosen += 1;
            match &next.entry.command {
                Command::Lead => self.led_by = next.entry.by,
                Command::Members(nodes) if next.entry.by == self.led_by => {
                    let nodes = nodes.clone();
                    self.change_members(nodes, out);
                    break;
                }
                Command::Members(_) | Command::Apply(_) => {}
            }
        }
        self.followed = self.followed.max(self.chosen);
        if !served && self.serves() {
            out.events.push(Event::Elected);
            self.tell_former(out);
        }
    }
}

/// Whether this entry ends its membership, `led_by` being the maker of the last [`Command::Lead`] before it.
fn ends_membership<C>(entry: &Entry<C>, led_by: Ballot) -> bool {
    matches!(entry.command, Command::Members(_)) && entry.by == led_by
}
