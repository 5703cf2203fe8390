//! The leader role (Paxos phase 2): proposing, replicating, deciding, and confirming leadership for reads.

use super::{Outbox, Replica, Role};
use crate::entry::{Ballot, Command, Entry, Index};
use crate::message::{Body, Message};
use crate::process::Process;
use ring::{NodeId, NodeRef};
use smallvec::SmallVec;
use std::sync::Arc;

/// Maximum number of entries in one `Accept`.
const ENTRIES_PER_ACCEPT_MAX: usize = 1024;

/// The fields of an `Accepted` message, without the ballot.
pub(super) struct Vote {
    pub(super) up_to: Index,
    pub(super) chosen: Index,
    pub(super) is_missing: bool,
    pub(super) number: u64,
    pub(super) question: u64,
}

/// The leader's view of one follower's progress.
#[derive(Clone, Debug)]
pub(super) struct Follower {
    pub(super) node: NodeRef,
    /// The highest index sent.
    sent: Index,
    /// The highest index accepted.
    pub(super) up_to: Index,
    /// The highest index that the follower knows to be decided.
    chosen: Index,
    /// The `chosen_by_all` value last sent.
    told: Index,
    /// The promise count in the follower's latest vote under this ballot.
    number: Option<u64>,
    /// The highest leadership check id echoed by its votes in this partition.
    question: u64,
    /// `sent` and `up_to` at the previous tick.
    looked: (Index, Index),
    /// The index of the last reported gap, and how often it was reported.
    missed: (Index, u32),
    /// Whether replication is paused because the follower did not respond. Its next vote resumes it.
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

    /// Counts a gap report and returns whether to retransmit: on the first report, then with exponential
    /// backoff. Every `Accept` in flight reports the same gap, but a retransmission can be lost too.
    fn misses(&mut self, up_to: Index) -> bool {
        let times = if self.missed.0 == up_to { self.missed.1 + 1 } else { 1 };
        self.missed = (up_to, times);
        times.is_power_of_two()
    }

    /// Whether the follower still followed this leader after leadership check `check_id` started.
    fn confirms(&self, process: &Process, question: u64) -> bool {
        self.number
            .is_some_and(|n| self.question >= question || process.still_follows(self.node.id, n, question))
    }
}

/// Every read scans the followers, so two are stored inline.
type Followers = SmallVec<[Follower; 2]>;

/// The state of a leader.
#[derive(Clone, Debug)]
pub(super) struct Leader {
    pub(super) me: NodeRef,
    pub(super) ballot: Ballot,
    /// The index of this leader's `NewLeader` entry. It may serve once that is decided. `Index::MAX` if the
    /// recovered entries already end the membership.
    pub(super) own: Index,
    /// Whether the last entry is a reconfiguration. Nothing is proposed after it.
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

/// The fields shared by all `Accept` messages sent together.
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

    /// Appends a command, which [`Replica::replicate`] then sends. Returns `None`, and has no effect, if
    /// this replica is not the leader or has already proposed a reconfiguration.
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

    /// Whether this replica is the leader and its `NewLeader` entry is decided.
    pub fn serves(&self) -> bool {
        matches!(&self.role, Role::Leader(l) if l.own <= self.chosen)
    }

    /// Sends each follower the entries proposed since the last call. Decides them if no other vote is needed.
    pub fn replicate(&mut self, process: &Process, out: &mut Outbox<C>) {
        let head = self.head(process);
        let Role::Leader(l) = &mut self.role else { return };
        let last = self.log.last();
        let mut is_alone = true;
        for f in l.followers.iter_mut().filter(|f| !process.is_dead(f.node.id)) {
            is_alone = false;
            while f.sent < last && !f.is_silent {
                // A follower that lacks truncated entries reports a gap, and then gets a snapshot.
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

    /// Periodic work: retries unanswered messages, and tells followers about decisions that they have not
    /// seen. Returns whether the caller must tick again after a delay.
    pub fn tend(&mut self, process: &Process, out: &mut Outbox<C>) -> bool {
        self.canvass(process, out);
        // A new proof of death may have lowered the number of votes needed.
        self.try_to_win(process, out);
        self.decide(process, out);
        // A learner that held back truncation may have been removed.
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
            // Probe only a follower without progress since the last tick. Normal traffic updates the rest.
            if std::mem::replace(&mut f.looked, (f.sent, f.up_to)) == (f.sent, f.up_to) {
                f.is_silent = lacks;
                f.told = head.everywhere;
                out.messages.push((f.node, head.accept(last, Vec::new())));
            }
        }
        is_open
    }

    /// Sends empty `Accept`s, so that followers vote with their current promise count and check id.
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

    /// Advances the index that all live members know to be decided and all learners have, then truncates.
    fn note_everywhere(&mut self, process: &Process) {
        let Role::Leader(l) = &self.role else { return };
        let living = l.followers.iter().filter(|f| !process.is_dead(f.node.id));
        let known = living.map(|f| f.chosen).min().unwrap_or(self.chosen).min(self.chosen).min(self.needed());
        if known > self.everywhere {
            self.everywhere = known;
            self.cut();
        }
    }

    /// Advances `chosen` to the highest index that a quorum has accepted.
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
        // The new `chosen` can only be an index at which some member's vote ends.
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

    /// Whether a quorum has confirmed this leader since leadership check `check_id` started. If so, the
    /// state machine is at least as recent as that check.
    pub fn is_confirmed(&self, process: &Process, question: u64) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let confirms = |id| l.followers.iter().any(|f| f.node.id == id && f.confirms(process, question));
        l.own <= self.chosen && self.is_enough(process, |id| id == process.me.id || confirms(id))
    }

    /// Whether a read request from the member `reader` confirms this leader by itself. Its `promise_count`
    /// shows whether it followed any other node when it sent the request.
    pub fn is_confirmed_by(&self, process: &Process, asker: NodeId, number: u64) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let follows =
            |id| id == asker && l.followers.iter().any(|f| f.node.id == id && f.number == Some(number));
        let are_two_enough = self.members.quorum() <= 2 && follows(asker);
        l.own <= self.chosen
            && (are_two_enough || self.is_enough(process, |id| id == process.me.id || follows(id)))
    }

    /// The highest index sent to any follower. A follower may learn that it is decided before the leader
    /// does, so a read that starts now must wait for this index.
    pub fn sent(&self) -> Index {
        let Role::Leader(l) = &self.role else { return self.chosen };
        l.followers.iter().map(|f| f.sent).fold(self.chosen, Index::max)
    }

    /// Whether member `id` will learn by itself that `index` is decided: the entry was sent to it, and its
    /// vote and the leader's form a quorum.
    pub fn is_learnt_by(&self, id: NodeId, index: Index) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let gets = |f: &Follower| f.node.id == id && f.sent >= index && !f.is_silent;
        self.members.quorum() <= 2 && l.followers.iter().any(gets)
    }

    /// Whether a leadership check would fail even if every peer replied, because the promise counts in the
    /// last votes are missing or outdated. See [`Replica::send_empty_accepts`].
    pub fn needs_votes(&self, process: &Process) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        !self.is_enough(process, |id| {
            id == process.me.id
                || l.followers
                    .iter()
                    .any(|f| f.node.id == id && f.number.is_some_and(|n| process.is_known(id, n)))
        })
    }

    /// Asks member `to` to take over, if it has accepted all decided entries. Returns whether it was asked.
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
