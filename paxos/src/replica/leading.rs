//! Leading: proposing, sending each member what it lacks, and deciding.

use super::{Outbox, Replica, Role};
use crate::entry::{Ballot, Command, Entry, Index};
use crate::message::{Body, Message};
use crate::process::Process;
use ring::{NodeId, NodeRef};
use smallvec::SmallVec;
use std::sync::Arc;

/// Entries of one Accept.
const ENTRIES_PER_ACCEPT_MAX: usize = 1024;

/// An Accepted without the names of leader and ballot.
pub(super) struct Vote {
    pub(super) up_to: Index,
    pub(super) chosen: Index,
    pub(super) is_missing: bool,
    pub(super) number: u64,
    pub(super) question: u64,
}

/// Another member, as its leader sees it.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) node: NodeRef,
    /// Sent up to here.
    sent: Index,
    /// Accepted up to here.
    pub(super) up_to: Index,
    /// What it knows to be decided.
    chosen: Index,
    /// What it was told to be known everywhere.
    told: Index,
    /// Its number for this process, told with its last vote under this ballot.
    number: Option<u64>,
    /// The latest question of which its votes here tell.
    question: u64,
    /// `sent` and `up_to` when the leader looked last.
    looked: (Index, Index),
    /// Where it said last that entries are missing, and how often.
    missed: (Index, u32),
    /// It did not answer what it was sent: it gets no entries until it says what it has.
    is_silent: bool,
}

impl Follower {
    pub(super) fn new(node: NodeRef, chosen: Index) -> Follower {
        Follower {
            node,
            sent: chosen,
            up_to: 0,
            chosen: 0,
            told: 0,
            number: None,
            question: 0,
            looked: (0, 0),
            missed: (0, 0),
            is_silent: false,
        }
    }

    /// It says that entries are missing. Tells whether they are to be sent again: at the first time, and then ever more rarely, since
    /// those on their way are answered so as well, and what is sent again may be lost.
    fn misses(&mut self, up_to: Index) -> bool {
        let times = if self.missed.0 == up_to { self.missed.1 + 1 } else { 1 };
        self.missed = (up_to, times);
        times.is_power_of_two()
    }

    /// Whether it follows the leader since this question was asked.
    fn confirms(&self, process: &Process, question: u64) -> bool {
        self.number
            .is_some_and(|n| self.question >= question || process.still_follows(self.node.id, n, question))
    }
}

/// Each read looks at them, so two of them are kept in place.
type Followers = SmallVec<[Follower; 2]>;

/// The state of a leader.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) me: NodeRef,
    pub(super) ballot: Ballot,
    /// The index of its own first entry: once that is decided it may serve. Never, where the membership had ended before.
    pub(super) own: Index,
    /// Whether the last entry names the next members: nothing is proposed above it.
    pub(super) has_ended: bool,
    pub(super) followers: Followers,
}

impl Leader {
    pub(super) fn new(
        me: NodeRef,
        ballot: Ballot,
        own: Index,
        has_ended: bool,
        followers: Followers,
    ) -> Leader {
        Leader { me, ballot, own, has_ended, followers }
    }
}

/// What all Accepts of one moment have in common.
#[derive(Clone, Copy)]
struct Head {
    membership: Index,
    ballot: Ballot,
    chosen: Index,
    everywhere: Index,
    question: u64,
}

impl Head {
    fn accept<C>(self, after: Index, entries: Vec<Arc<Entry<C>>>) -> Message<C> {
        let Head { membership, ballot, chosen, everywhere, question } = self;
        Message { membership, body: Body::Accept { ballot, after, entries, chosen, everywhere, question } }
    }
}

impl<C> Replica<C> {
    fn head(&self, process: &Process) -> Head {
        Head {
            membership: self.members.index,
            ballot: self.promised,
            chosen: self.chosen,
            everywhere: self.everywhere,
            question: process.question(),
        }
    }

    /// Proposes a command, to be sent by [`Replica::replicate`]. None if this replica does not lead, or its membership ends:
    /// nothing was done.
    pub fn propose(&mut self, command: C) -> Option<Index> {
        self.append(Command::Apply(command))
    }

    pub(super) fn append(&mut self, command: Command<C>) -> Option<Index> {
        let Role::Leader(l) = &self.role else { return None };
        if l.has_ended {
            return None;
        }
        let index = self.log.last() + 1;
        self.log.put(index, l.ballot, Arc::new(Entry { by: l.ballot, command }));
        self.followed = index;
        Some(index)
    }

    /// Whether it leads and its own first entry is decided.
    pub fn serves(&self) -> bool {
        matches!(&self.role, Role::Leader(l) if l.own <= self.chosen)
    }

    /// Sends to each member what was proposed since the last call; and decides, where this node's own vote is enough.
    pub fn replicate(&mut self, process: &Process, out: &mut Outbox<C>) {
        let head = self.head(process);
        let Role::Leader(l) = &mut self.role else { return };
        let last = self.log.last();
        let mut is_alone = true;
        for f in l.followers.iter_mut().filter(|f| !process.is_dead(f.node.id)) {
            is_alone = false;
            while f.sent < last && !f.is_silent {
                // Who lacks what was cut off is filled when it says what it has.
                let after = f.sent.max(self.log.cut());
                let entries = self.log.from(after + 1).take(ENTRIES_PER_ACCEPT_MAX);
                let entries: Vec<_> = entries.map(|a| Arc::clone(&a.entry)).collect();
                f.sent = after + u64::try_from(entries.len()).unwrap_or(0);
                f.told = head.everywhere;
                out.messages.push((f.node, head.accept(after, entries)));
            }
        }
        if is_alone {
            self.decide(process, out);
        }
    }

    /// Looks after what is open: asks again those who have not answered, tells what is decided to those who do not know it.
    /// To be called again after a while as long as it says so.
    pub fn tend(&mut self, process: &Process, out: &mut Outbox<C>) -> bool {
        self.canvass(process, out);
        // A proof of death may have come.
        self.try_to_win(process, out);
        self.decide(process, out);
        // Who was to come may not come any more.
        self.note_everywhere(process);
        let mut is_open = self.serves() && self.tell_former(out);
        let head = self.head(process);
        let Role::Leader(l) = &mut self.role else { return self.is_candidate() };
        let last = self.log.last();
        for f in l.followers.iter_mut().filter(|f| !process.is_dead(f.node.id)) {
            let lacks = f.up_to < last;
            if !lacks && f.chosen >= self.chosen && f.told >= head.everywhere {
                continue;
            }
            is_open = true;
            // While something goes to and fro it tells by itself.
            if std::mem::replace(&mut f.looked, (f.sent, f.up_to)) == (f.sent, f.up_to) {
                f.is_silent = lacks;
                f.told = head.everywhere;
                out.messages.push((f.node, head.accept(last, Vec::new())));
            }
        }
        is_open
    }

    /// Asks members for a vote that tells their number and the latest question anew.
    pub fn ask_for_votes(&mut self, process: &Process, out: &mut Outbox<C>) {
        let head = self.head(process);
        let Role::Leader(l) = &self.role else { return };
        for f in l.followers.iter().filter(|f| !process.is_dead(f.node.id)) {
            out.messages.push((f.node, head.accept(f.sent, Vec::new())));
        }
    }

    pub(super) fn on_accepted(
        &mut self,
        process: &Process,
        from: NodeRef,
        ballot: Ballot,
        vote: &Vote,
        out: &mut Outbox<C>,
    ) {
        let Role::Leader(l) = &mut self.role else { return };
        if l.ballot != ballot {
            return;
        }
        let last = self.log.last();
        let Some(f) = l.followers.iter_mut().find(|f| f.node.id == from.id) else { return };
        let is_news = vote.up_to > f.up_to;
        f.up_to = f.up_to.max(vote.up_to.min(last));
        f.chosen = f.chosen.max(vote.chosen);
        f.question = f.question.max(vote.question);
        f.number = f.number.max(Some(vote.number));
        let is_back = std::mem::take(&mut f.is_silent);
        if vote.is_missing && vote.up_to < self.log.cut() {
            self.send(from, Body::Ahead { chosen: self.chosen, cut: self.log.cut() }, out);
        } else if vote.is_missing && f.misses(vote.up_to) || is_back {
            f.sent = f.up_to;
            self.replicate(process, out);
        }
        if is_news {
            self.decide(process, out);
        }
        self.note_everywhere(process);
    }

    /// What all members know to be decided, and those who are to come have, nobody will ask for.
    fn note_everywhere(&mut self, process: &Process) {
        let Role::Leader(l) = &self.role else { return };
        let living = l.followers.iter().filter(|f| !process.is_dead(f.node.id));
        let known = living.map(|f| f.chosen).min().unwrap_or(self.chosen).min(self.chosen).min(self.needed());
        if known > self.everywhere {
            self.everywhere = known;
            self.cut();
        }
    }

    /// Notes what a quorum has accepted.
    pub(super) fn decide(&mut self, process: &Process, out: &mut Outbox<C>) {
        let Role::Leader(l) = &self.role else { return };
        let last = self.log.last();
        if self.chosen >= last {
            return;
        }
        let up_to = |id: NodeId| {
            if id == process.me.id {
                last
            } else {
                l.followers.iter().find(|f| f.node.id == id).map_or(0, |f| f.up_to)
            }
        };
        // Only where some vote ends can there be something new.
        let mut to = self.chosen;
        for end in self.members.nodes.iter().map(|n| up_to(n.id)) {
            if end > to && self.is_enough(process, |id| up_to(id) >= end) {
                to = end;
            }
        }
        if to > self.chosen {
            self.advance(to, out);
            self.note_everywhere(process);
        }
    }

    /// Whether a quorum has confirmed, after the question was asked, that it follows this leader: what the records show now
    /// is not older than the question.
    pub fn is_confirmed(&self, process: &Process, question: u64) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let confirms = |id| l.followers.iter().any(|f| f.node.id == id && f.confirms(process, question));
        l.own <= self.chosen && self.is_enough(process, |id| id == process.me.id || confirms(id))
    }

    /// Whether a member that asks for a read confirms this leader with that: it followed nobody else when it told this number.
    pub fn is_confirmed_by(&self, process: &Process, asker: NodeId, number: u64) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let follows =
            |id| id == asker && l.followers.iter().any(|f| f.node.id == id && f.number == Some(number));
        let are_two_enough = self.members.quorum() <= 2 && follows(asker);
        l.own <= self.chosen
            && (are_two_enough || self.is_enough(process, |id| id == process.me.id || follows(id)))
    }

    /// Others may know all up to here to be decided, before this leader does: whoever reads from now on must see it.
    pub fn sent(&self) -> Index {
        let Role::Leader(l) = &self.role else { return self.chosen };
        l.followers.iter().map(|f| f.sent).fold(self.chosen, Index::max)
    }

    /// Whether a member finds out by itself that an entry is decided: its vote and the leader's are enough, and the entry is on its
    /// way there.
    pub fn is_learnt_by(&self, id: NodeId, index: Index) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let gets = |f: &Follower| f.node.id == id && f.sent >= index && !f.is_silent;
        self.members.quorum() <= 2 && l.followers.iter().any(gets)
    }

    /// Whether the answers to a question, all being there, would not confirm: a vote has to tell the numbers anew.
    pub fn needs_votes(&self, process: &Process) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        !self.is_enough(process, |id| {
            id == process.me.id
                || l.followers
                    .iter()
                    .any(|f| f.node.id == id && f.number.is_some_and(|n| process.is_known(id, n)))
        })
    }

    /// Lets another member lead, if it keeps up: it has all that is decided.
    pub fn hand_over(&self, to: NodeId, out: &mut Outbox<C>) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        match l.followers.iter().find(|f| f.node.id == to && f.up_to >= self.chosen) {
            Some(f) if l.own <= self.chosen && !l.has_ended => {
                self.send(f.node, Body::TakeOver, out);
                true
            }
            Some(_) | None => false,
        }
    }
}
