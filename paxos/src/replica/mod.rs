//! One replica of a partition's log: the Paxos proposer, acceptor and learner state.
//!
//! Elsewhere in this crate, *learner* means a non-voting future member, as in etcd.
//!
//! Invariants:
//! 1. At most one entry is decided for each index.
//! 2. Only members vote. A replica is a member only once it has all entries up to the one that added it.
//! 3. `chosen` and `promised` never decrease. Entries are delivered once, in order, and only when chosen.
//! 4. Each index belongs to one membership. Nothing is proposed after a reconfiguration entry, and entries
//!    accepted after it are dropped when it is applied.
//! 5. A vote under a ballot covers only the contiguous entries after `chosen` that were all accepted under
//!    that ballot.
//!
//! Assumes: a message's sender and receiver are authentic, and a restarted process has a new id.
//!
//! Source: Lamport 2001, Paxos made simple; Lamport, Malkhi, Zhou 2010, Reconfiguring a state machine.

mod election;
mod follower;
mod leader;
mod reconfiguration;

use crate::entry::{Ballot, Command, Entry, Index, Membership};
use crate::log::Log;
use crate::message::{Body, Message};
use crate::process::Process;
use election::Candidate;
use leader::Leader;
use reconfiguration::Newcomer;
use ring::{NodeId, NodeRef};
use std::sync::Arc;

pub use reconfiguration::Refusal;

/// Collects a replica's outgoing messages and events. One outbox is reused for many replicas.
#[derive(Debug)]
pub struct Outbox<C> {
    /// Messages to send, each with its receiver.
    pub messages: Vec<(NodeRef, Message<C>)>,
    /// Events for the caller to handle.
    pub events: Vec<Event>,
}

impl<C> Default for Outbox<C> {
    fn default() -> Outbox<C> {
        Outbox { messages: Vec::new(), events: Vec::new() }
    }
}

/// A change in a replica's state that the caller must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The replica is the leader and its `NewLeader` entry is decided, so it may serve requests.
    Elected,
    /// The replica has started to follow this leader.
    Follows(NodeRef),
    /// The replica has no leader. It should campaign after this delay, unless a leader appears first.
    Leaderless(Wait),
    /// The membership changed.
    Members,
    /// The replica lacks entries that this node has truncated, and needs a snapshot from it.
    Lacks(NodeRef),
    /// The replica was removed and this membership has decided an entry. The caller should drop the replica.
    Over(Membership),
}

/// How long a replica without a leader waits before it campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// No delay: the replica was the leader until now and is up to date.
    None,
    /// No delay for the first live member in slot order, and a random delay for the others.
    UnlessFirst,
    /// A random delay: another replica is campaigning, or this one is behind.
    Random,
}

#[derive(Clone, Debug)]
enum Role<C> {
    Follower { leader: Option<NodeRef> },
    Candidate(Box<Candidate<C>>),
    Leader(Box<Leader>),
}

/// The log's part of a snapshot. It is transferred together with the state machine's data.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Snapshot {
    /// The last index included in the snapshot.
    pub index: Index,
    /// The membership at that index.
    pub members: Membership,
    /// The ballot of the last `NewLeader` entry up to that index.
    pub led_by: Ballot,
}

/// One replica of a partition's log.
///
/// The caller must do the following:
/// 1. After each call, drain [`Replica::next_decided`] into the state machine, skipping entries for which
///    [`Replica::is_stale`] holds. Then handle each [`ReplicaEvent`], then send the messages. Take a
///    [`LogSnapshot`] only when all decided entries are applied.
/// 2. On [`ReplicaEvent::Leaderless`], call [`Replica::campaign`] after the [`ElectionDelay`], unless
///    [`ReplicaEvent::Follows`] or [`ReplicaEvent::Elected`] comes first. A new replica has no leader either.
///    A member without a leader must always have an election scheduled.
/// 3. On [`ReplicaEvent::NeedsSnapshot`], fetch a snapshot from that node and call
///    [`Replica::install_snapshot`]. If the transfer fails, call [`Replica::request_catch_up`] with the
///    leader, which may raise the event again. A process without a replica fetches a snapshot when
///    [`PaxosMessage::requires_replica`] holds, and then calls [`Replica::from_snapshot`].
/// 4. On [`ReplicaEvent::Removed`], drop the replica and remember the higher of that membership's index and
///    [`Replica::chosen`]. Reject every later snapshot that ends below that index.
/// 5. Call [`Replica::replicate`] once after the proposals of a loop iteration. Call [`Replica::tick`] about
///    100 ms after a proposal, the start of an election or a proof of death, and again while it returns true.
///    Call [`Replica::suspect_leader`] when the leader is suspected.
/// 6. When sending a snapshot, call [`Replica::add_learner`] before taking it, and
///    [`Replica::remove_learner`] if the transfer fails. On the leader, call [`Replica::mark_learner_ready`]
///    when the transfer is complete, and [`Replica::reconfigure_towards`] periodically.
/// 7. If the replica is not a member, or has had no leader for a long time, call
///    [`Replica::check_if_removed`], and [`Replica::request_catch_up`] for the nodes of the target placement.
/// 8. Accept a proof of death only after checking that this process still answers at its own address.
#[derive(Clone, Debug)]
pub struct Replica<C> {
    members: Membership,
    /// Members that the last reconfiguration removed and that are still being notified of it.
    former: Vec<NodeRef>,
    former_told: u32,
    /// Future members, for which the log is retained.
    newcomers: Vec<Newcomer>,
    /// The ballot of the last decided [`EntryPayload::NewLeader`].
    led_by: Ballot,
    promised: Ballot,
    /// The highest round seen. The next election uses a higher one.
    round: u64,
    chosen: Index,
    /// All entries after `chosen` up to this index were accepted under `promised`.
    followed: Index,
    /// The last index delivered to the state machine.
    handed: Index,
    /// The ballot of the last delivered [`EntryPayload::NewLeader`].
    handed_led_by: Ballot,
    /// Every member knows that the entries up to this index are decided.
    everywhere: Index,
    log: Log<C>,
    role: Role<C>,
}

impl<C> Replica<C> {
    /// Creates the initial replica of a new partition, with an empty log. Each initial member does so once.
    pub fn found(nodes: Vec<NodeRef>) -> Replica<C> {
        let members = Membership { index: 0, nodes };
        Replica::filled(Snapshot { index: 0, members, led_by: Ballot::default() })
    }

    /// Creates a replica from a snapshot.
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

    /// Skips ahead to a snapshot from a replica that has truncated the entries that this one lacks. Keeps
    /// the promise and, within the same membership, the entries accepted after the snapshot. Returns false
    /// if the snapshot is not newer than `chosen`.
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
        // Entries after the snapshot are still reported with their own ballots. Under the current ballot
        // they may follow a gap.
        self.followed = if is_same { self.followed.max(snapshot.index) } else { snapshot.index };
        // Learners with an older snapshot need entries that are now truncated.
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

    /// The log's part of a snapshot at the last delivered entry. Panics if a decided entry is undelivered.
    pub fn snapshot(&self) -> Snapshot {
        assert!(self.handed == self.chosen, "all chosen entries are delivered before a snapshot");
        Snapshot { index: self.chosen, members: self.members.clone(), led_by: self.led_by }
    }

    /// The current membership.
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// The commit index: this replica has all entries up to it and knows that they are decided.
    pub fn chosen(&self) -> Index {
        self.chosen
    }

    /// The index of the last entry, decided or not.
    pub fn last(&self) -> Index {
        self.log.last()
    }

    /// The highest ballot promised.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// The number of entries held in memory.
    pub fn kept(&self) -> u64 {
        self.log.last() - self.log.cut()
    }

    /// How up to date the log is, for forced recovery. Of two replicas of a membership that has lost its
    /// quorum, the one with the greater value has every entry that the other may know to be decided.
    pub fn newest(&self) -> (Ballot, Index) {
        let last = self.log.get(self.log.last()).map_or(self.led_by, |a| a.ballot);
        (last.max(self.led_by), self.log.last())
    }

    /// The entries that are accepted but not known to be decided. They may have been acknowledged, so forced
    /// recovery keeps them.
    pub fn undecided(&self) -> impl Iterator<Item = (Index, &Entry<C>)> {
        (self.chosen + 1..).zip(self.log.from(self.chosen + 1).map(|a| &*a.entry))
    }

    /// The known leader, which may be this node.
    pub fn leader(&self) -> Option<NodeRef> {
        match &self.role {
            Role::Follower { leader } => *leader,
            Role::Candidate(_) => None,
            Role::Leader(l) => Some(l.me),
        }
    }

    /// Whether this replica is the leader, even if it is not serving yet.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this replica is campaigning.
    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// Whether this node is a member.
    pub fn is_member(&self, process: &Process) -> bool {
        self.members.contains(process.me.id)
    }

    /// Delivers the next decided entry to the state machine. Each entry is delivered once, in order.
    pub fn next_decided(&mut self) -> Option<(Index, Arc<Entry<C>>)> {
        if self.handed >= self.chosen {
            self.cut();
            return None;
        }
        self.handed += 1;
        let accepted = self.log.get(self.handed).expect("chosen entries are retained until delivered");
        if matches!(accepted.entry.command, Command::Lead) {
            self.handed_led_by = accepted.entry.by;
        }
        Some((self.handed, Arc::clone(&accepted.entry)))
    }

    /// Whether `entry`, the last one delivered, follows another leader's [`EntryPayload::NewLeader`] and must
    /// be skipped. An election recovered such an entry from a deposed leader: it was never acknowledged, and
    /// the reason for proposing it may no longer hold. All replicas return the same result.
    pub fn is_stale(&self, entry: &Entry<C>) -> bool {
        entry.by != self.handed_led_by
    }

    /// Handles a message from another replica of this partition.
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
                // The sender missed the end of its membership, and will get no more `Accept`s in it.
                self.send(from, Body::Ahead { chosen: self.chosen, cut: self.log.cut() }, out);
            }
            Body::Promise { .. } | Body::Refused { .. } | Body::Accepted { .. } if !is_same => {}
            Body::Prepare { .. } | Body::Accept { .. } | Body::TakeOver
                if !self.is_member(process) || !self.members.contains(from.id) => {}
            Body::Prepare { ballot, chosen } => self.on_prepare(process, from, ballot, chosen, out),
            Body::Promise { ballot, chosen, after, entries } => {
                self.on_promise(process, from, ballot, election::Promise { chosen, after, entries }, out);
            }
            Body::Refused { ballot, promised } => self.on_refused(ballot, promised, out),
            Body::Accept { ballot, after, entries, chosen, everywhere, question } => {
                let accept = follower::Accept { ballot, after, entries, chosen, everywhere, question };
                self.on_accept(process, from, accept, out);
            }
            Body::Accepted { ballot, up_to, chosen, is_missing, number, question } => {
                let vote = leader::Vote { up_to, chosen, is_missing, number, question };
                self.on_accepted(process, from, ballot, &vote, out);
            }
            Body::TakeOver if self.leader() == Some(from) => {
                // Step down first, so that a retry is scheduled in case this election fails.
                self.step_back(Wait::Random, out);
                self.elect(process, out);
            }
            Body::TakeOver => {}
        }
    }

    fn send(&self, to: NodeRef, body: Body<C>, out: &mut Outbox<C>) {
        out.messages.push((to, Message { membership: self.members.index, body }));
    }

    /// Promises `ballot`, which must be higher than the current promise.
    fn promise(&mut self, process: &mut Process, ballot: Ballot) {
        process.leave(self.promised.node);
        self.promised = ballot;
        self.round = self.round.max(ballot.round);
        self.followed = self.chosen;
    }

    /// Whether the members for which `has` holds are a majority, or are all that remain while fewer than a
    /// majority are proved dead.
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

    /// Marks the entries up to `to` as decided, as far as they are present, and applies control entries.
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

/// Whether `entry` ends its membership. `led_by` is the ballot of the last `NewLeader` entry before it.
fn ends_membership<C>(entry: &Entry<C>, led_by: Ballot) -> bool {
    matches!(entry.command, Command::Members(_)) && entry.by == led_by
}
