//! One replica of a partition's log. It has all three roles of Paxos: it proposes entries, votes on them, and
//! learns which are decided.
//!
//! The log is divided into *memberships*: each begins after the entry that has changed the members, and is
//! known by that entry's index. Every message names its sender's membership.
//!
//! This file has the state, and passes each message to the submodule of its role. A partition's log that has
//! joined a shared log has a `mirror` instead, and takes no part in elections or votes.
//!
//! Invariants:
//! 1. At most one entry is decided for each index.
//! 2. Only members vote. A replica is a member only once it has all entries up to the one that added it.
//! 3. `chosen` and `promised` never decrease. Entries are delivered once, in order, and only when chosen.
//! 4. Each index belongs to one membership. Nothing is proposed after a reconfiguration entry, and entries
//!    accepted after it are dropped when it is applied.
//! 5. A vote under a ballot covers only the contiguous entries after `chosen` that were all accepted under
//!    that ballot.
//! 6. A message carries entries up to [`MessageLimits::batch_bytes`], or one. A promise is never shortened.
//!
//! Assumes: a message's sender and receiver are authentic, and a restarted process either has a new id or
//! has replayed what its replica synced (`persistence`).
//!
//! Source: Lamport 2001, Paxos made simple; Lamport, Malkhi, Zhou 2010, Reconfiguring a state machine.

mod announcement;
mod election;
mod follower;
mod freshness;
mod invariants;
mod leader;
mod mirror;
mod persistence;
mod promise;
mod reconfiguration;
mod truncation;

use crate::entry::{Ballot, Entry, EntryPayload, Index, Membership, Payload};
use crate::log::Log;
use crate::message::{PaxosBody, PaxosMessage};
use crate::process::ProcessState;
use election::Candidate;
use leader::Leader;
use mirror::Mirror;
use persistence::{Vote, Written};
use promise::Promise;
use reconfiguration::Learner;
use ring::{NodeId, NodeRef};
use std::sync::Arc;

pub use persistence::{LogUpdate, SyncPoint};
pub use reconfiguration::ReconfigError;

/// Collects a replica's outgoing messages and events. One outbox is reused for many replicas.
#[derive(Debug)]
pub struct Outbox<C> {
    /// Messages to send, each with its receiver.
    pub messages: Vec<(NodeRef, PaxosMessage<C>)>,
    /// Events for the caller to handle.
    pub events: Vec<ReplicaEvent>,
    /// The followers whose next entry, of this size, waits for room on their link. The caller must call
    /// [`Replica::replicate`] when there is some.
    pub deferred: Vec<(NodeId, usize)>,
    /// The bounds on those messages.
    pub limits: MessageLimits,
}

impl<C> Default for Outbox<C> {
    fn default() -> Outbox<C> {
        Outbox { messages: Vec::new(), events: Vec::new(), deferred: Vec::new(), limits: MessageLimits::NONE }
    }
}

/// Bounds on the entries in messages. An entry's *cost* is its size plus the bytes that applying it
/// processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessageLimits {
    /// The cost of the entries in one message, unless it has only one.
    pub batch_bytes: usize,
    /// A leader sends nothing more to a follower while the entries that await its vote cost this much.
    pub window_bytes: usize,
}

impl MessageLimits {
    /// No bounds.
    pub const NONE: MessageLimits = MessageLimits { batch_bytes: usize::MAX, window_bytes: usize::MAX };
}

/// A change in a replica's state that the caller must handle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaEvent {
    /// The replica is the leader and its `NewLeader` entry is decided, so it may serve requests.
    Elected,
    /// The replica has started to follow this leader.
    Follows(NodeRef),
    /// The replica has no leader. It should campaign after this delay, unless a leader appears first.
    Leaderless(ElectionDelay),
    /// A large promise, or a part of one, of this size was sent or received. The caller should give this
    /// election time to finish.
    ElectionProgress(usize),
    /// The membership changed.
    MembershipChanged,
    /// The replica lacks entries that this node has truncated, and needs a snapshot from it.
    NeedsSnapshot(NodeRef),
    /// The replica was removed and this membership has decided an entry. The caller should drop the replica.
    Removed(Membership),
}

/// How long a replica without a leader waits before it campaigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElectionDelay {
    /// No delay: the replica was the leader until now and is up to date.
    None,
    /// No delay for the first live member in slot order, and a random delay for the others.
    RandomUnlessFirst,
    /// A random delay: another replica is campaigning, or this one is behind.
    Random,
}

#[derive(Clone, Debug)]
enum Role<C> {
    Follower {
        leader: Option<NodeRef>,
    },
    /// The replica led the previous membership, and a majority of this one has promised its ballot. So its
    /// campaign needs no new promises, as long as nothing was accepted in this membership.
    Incumbent,
    Candidate(Box<Candidate<C>>),
    Leader(Box<Leader>),
}

/// The log's part of a snapshot. It is transferred together with the state machine's data.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct LogSnapshot {
    /// The last index included in the snapshot.
    pub index: Index,
    /// The membership at that index.
    pub members: Membership,
    /// The ballot of the last `NewLeader` entry up to that index, or `Ballot::SHARED` if the log is joined.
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
///    [`Replica::request_catch_up`] for its members and for the nodes of the target placement. They answer
///    with entries or with a removal notice. A learner should wait before it asks, to give the leader time to
///    propose it.
/// 8. Accept a proof of death only after checking that this process still answers at its own address.
/// 9. On a durable node, call [`Replica::take_checkpoint`] for a new replica. Write what
///    [`Replica::take_update`] returns, and call [`Replica::on_synced`] when it is synced. Until then, hold
///    back the messages for which [`PaxosBody::requires_sync`] holds. After a proposal for which a member
///    waits, call [`Replica::announce_to`].
/// 10. Before it sends the messages, check [`Replica::violation`]. If there is one, drop them and stop the
///     replica.
#[derive(Clone, Debug)]
pub struct Replica<C> {
    members: Membership,
    /// Members that the last reconfiguration removed and that are still being notified of it.
    removed: Vec<NodeRef>,
    /// For how many ticks they have been notified.
    removal_notice_ticks: u32,
    /// Future members, for which the log is retained.
    learners: Vec<Learner>,
    /// The ballot whose entries take effect after `chosen`: usually that of the last decided
    /// [`EntryPayload::NewLeader`]. See `led_by_after`.
    led_by: Ballot,
    promised: Ballot,
    /// The highest round seen. The next election uses a higher one.
    round: u64,
    chosen: Index,
    /// All entries after `chosen` up to this index were accepted under `promised`.
    accepted_up_to: Index,
    /// Whether the latest `Accept` did not continue this log.
    has_gap: bool,
    /// The last index delivered to the state machine.
    delivered: Index,
    /// The same as `led_by`, for the entries after `delivered`.
    delivered_led_by: Ballot,
    /// Every member knows that the entries up to this index are decided.
    chosen_by_all: Index,
    log: Log<C>,
    /// Whether the limit on the number of retained entries is lifted.
    retains_all: bool,
    role: Role<C>,
    /// Set while a shared log decides the entries. The role is then that of a follower.
    mirror: Option<Mirror>,
    /// What has been handed to the disk. `None` on a memory-only node.
    written: Option<Box<Written>>,
    /// The first invariant that a message has violated.
    violation: Option<&'static str>,
}

impl<C: Payload> Replica<C> {
    /// Creates the initial replica of a new partition, with an empty log. Each initial member does so once.
    pub fn bootstrap(nodes: Vec<NodeRef>) -> Replica<C> {
        let members = Membership { index: 0, nodes };
        Replica::from_snapshot(LogSnapshot { index: 0, members, led_by: Ballot::default() })
    }

    /// Creates a replica from a snapshot.
    pub fn from_snapshot(snapshot: LogSnapshot) -> Replica<C> {
        Replica {
            mirror: Mirror::of(snapshot.led_by, &snapshot.members),
            members: snapshot.members,
            removed: Vec::new(),
            removal_notice_ticks: 0,
            learners: Vec::new(),
            led_by: snapshot.led_by,
            promised: Ballot::default(),
            round: 0,
            chosen: snapshot.index,
            accepted_up_to: snapshot.index,
            has_gap: false,
            delivered: snapshot.index,
            delivered_led_by: snapshot.led_by,
            chosen_by_all: 0,
            log: Log::new(snapshot.index),
            retains_all: false,
            role: Role::Follower { leader: None },
            written: None,
            violation: None,
        }
    }

    /// Skips ahead to a snapshot from a replica that has truncated the entries that this one lacks. Keeps
    /// the promise and, within the same membership, the entries accepted after the snapshot. Returns false
    /// if the snapshot is not newer than `chosen`.
    pub fn install_snapshot(&mut self, snapshot: LogSnapshot, out: &mut Outbox<C>) -> bool {
        if snapshot.index <= self.chosen {
            return false;
        }
        if self.leading_mirror().is_some() {
            self.step_down(ElectionDelay::Random, out);
        }
        let is_same_membership = snapshot.members.index == self.members.index;
        let last = self.log.last();
        if self.written.is_some() {
            // The checkpoint that follows replaces the unwritten entries.
            self.log.mark_written();
        }
        if is_same_membership && last > snapshot.index {
            self.log.truncate_prefix(snapshot.index, usize::MAX);
        } else {
            self.log = Log::new(snapshot.index);
        }
        self.chosen = snapshot.index;
        (self.delivered, self.delivered_led_by) = (snapshot.index, snapshot.led_by);
        // Entries after the snapshot are still reported with their own ballots. Under the current ballot
        // they may follow a gap.
        self.accepted_up_to =
            if is_same_membership { self.accepted_up_to.max(snapshot.index) } else { snapshot.index };
        // Learners with an older snapshot need entries that are now truncated.
        self.learners.retain(|n| n.index >= snapshot.index);
        self.members = snapshot.members;
        self.led_by = snapshot.led_by;
        if !is_same_membership || !matches!(self.role, Role::Follower { .. }) {
            self.role = Role::Follower { leader: None };
            out.events.push(ReplicaEvent::Leaderless(ElectionDelay::Random));
        }
        if !is_same_membership {
            self.removed = Vec::new();
            self.mirror = Mirror::of(self.led_by, &self.members);
            out.events.push(ReplicaEvent::MembershipChanged);
        }
        true
    }

    /// The log's part of a snapshot at the last delivered entry. Panics if a decided entry is undelivered.
    pub fn snapshot(&self) -> LogSnapshot {
        assert!(self.delivered == self.chosen, "all chosen entries are delivered before a snapshot");
        LogSnapshot { index: self.chosen, members: self.members.clone(), led_by: self.led_by }
    }

    /// The current membership.
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// The decided index: this replica has all entries up to it and knows that they are decided.
    pub fn chosen(&self) -> Index {
        self.chosen
    }

    /// The index of the last entry, decided or not.
    pub fn last(&self) -> Index {
        self.log.last()
    }

    /// Whether this replica serves as leader, or follows a leader without a gap: the last decided `NewLeader`
    /// entry has the promised ballot, and the latest `Accept` has continued this log.
    pub fn is_current(&self) -> bool {
        let follows = self
            .mirror
            .as_ref()
            .map_or(self.led_by == self.promised && !self.has_gap, |mirror| mirror.is_current);
        self.is_serving() || self.leader().is_some() && follows
    }

    /// The highest ballot promised.
    pub fn promised(&self) -> Ballot {
        self.promised
    }

    /// The number of entries held in memory.
    pub fn retained_entries(&self) -> u64 {
        self.log.last() - self.log.truncated()
    }

    /// The entries held in memory.
    pub fn retained(&self) -> impl Iterator<Item = (Index, &Entry<C>)> {
        let first = self.log.truncated() + 1;
        (first..).zip(self.log.iter_from(first).map(|a| &*a.entry))
    }

    /// How up to date the log is, for forced recovery. Of two replicas of a membership that has lost its
    /// quorum, the one with the greater value has every entry that the other may know to be decided.
    pub fn recency(&self) -> (Ballot, Index) {
        let last = self.log.get(self.log.last()).map_or(self.led_by, |a| a.ballot);
        (last.max(self.led_by), self.log.last())
    }

    /// The entries that are accepted but not known to be decided. They may have been acknowledged, so forced
    /// recovery keeps them.
    pub fn undecided(&self) -> impl Iterator<Item = (Index, &Entry<C>)> {
        (self.chosen + 1..).zip(self.log.iter_from(self.chosen + 1).map(|a| &*a.entry))
    }

    /// The known leader, which may be this node.
    pub fn leader(&self) -> Option<NodeRef> {
        match &self.role {
            Role::Follower { leader } => *leader,
            Role::Incumbent | Role::Candidate(_) => None,
            Role::Leader(l) => Some(l.me),
        }
    }

    /// Whether this replica is the leader, even if it is not serving yet.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_)) || self.leading_mirror().is_some()
    }

    /// Whether this replica is campaigning.
    pub fn is_candidate(&self) -> bool {
        matches!(self.role, Role::Candidate(_))
    }

    /// Whether this node is a member.
    pub fn is_member(&self, process: &ProcessState) -> bool {
        self.members.contains(process.me.id)
    }

    /// Records how many bytes applying the entry at `index` processes, or is expected to. Messages are
    /// bounded by that too, so that none keeps its receiver busy for long.
    pub fn set_work(&mut self, index: Index, work_bytes: usize) {
        self.log.set_work(index, work_bytes);
    }

    /// Delivers the next decided entry to the state machine. Each entry is delivered once, in order.
    #[inline]
    pub fn next_decided(&mut self) -> Option<(Index, Arc<Entry<C>>)> {
        if self.delivered >= self.chosen {
            self.truncate_unneeded();
            return None;
        }
        self.delivered += 1;
        let accepted = self.log.get(self.delivered).expect("chosen entries are retained until delivered");
        self.delivered_led_by = led_by_after(&accepted.entry, self.delivered_led_by);
        Some((self.delivered, Arc::clone(&accepted.entry)))
    }

    /// Whether `entry`, the last one delivered, follows another leader's [`EntryPayload::NewLeader`] and must
    /// be skipped. An election recovered such an entry from a deposed leader: it was never acknowledged, and
    /// the reason for proposing it may no longer hold. All replicas return the same result.
    pub fn is_stale(&self, entry: &Entry<C>) -> bool {
        entry.created_by != self.delivered_led_by
    }

    /// Handles a message from another replica of this partition.
    pub fn handle(
        &mut self,
        process: &mut ProcessState,
        from: NodeRef,
        message: PaxosMessage<C>,
        out: &mut Outbox<C>,
    ) {
        let PaxosMessage { membership, body } = message;
        let is_same_membership = membership == self.members.index;
        if !matches!(body, PaxosBody::Synced { .. })
            && let Some(written) = &mut self.written
        {
            // The reply may report the decided index, which then has to be on disk first.
            written.may_defer_decisions = false;
        }
        match body {
            PaxosBody::Synced { ballot, up_to } => {
                if is_same_membership && self.is_member(process) && self.members.contains(from.id) {
                    self.on_announcement(from.id, Vote { membership, ballot, up_to }, out);
                }
            }
            PaxosBody::CatchUpRequest { chosen } => {
                self.on_catch_up_request(from, membership, chosen, out);
                if is_same_membership {
                    // A member asks before it campaigns. If it learns of this leader, no election is needed.
                    self.send_empty_accept(process, from.id, out);
                }
            }
            PaxosBody::Decided { after, entries, chosen } => {
                self.on_decided(from, after, entries, chosen, out);
            }
            PaxosBody::CatchUpHint { chosen, truncated } => {
                self.on_catch_up_hint(from, chosen, truncated, out)
            }
            PaxosBody::Removed { members } => self.on_removed(process, from, members, out),
            PaxosBody::Prepare { .. } | PaxosBody::Accept { .. } | PaxosBody::TransferLeadership
                if !is_same_membership =>
            {
                // One of the two replicas has missed a change of members, and has to catch up with the other.
                if membership > self.members.index {
                    self.send(from, PaxosBody::CatchUpRequest { chosen: self.chosen }, out);
                } else {
                    self.send(
                        from,
                        PaxosBody::CatchUpHint { chosen: self.chosen, truncated: self.log.truncated() },
                        out,
                    );
                }
            }
            PaxosBody::Accepted { has_gap: true, .. } if membership < self.members.index => {
                // The sender missed the end of its membership, and will get no more `Accept`s in it.
                self.send(
                    from,
                    PaxosBody::CatchUpHint { chosen: self.chosen, truncated: self.log.truncated() },
                    out,
                );
            }
            // A reply counts only in the membership in which it was given (invariant 4).
            PaxosBody::Promise { .. }
            | PaxosBody::PartialPromise { .. }
            | PaxosBody::Nack { .. }
            | PaxosBody::Accepted { .. }
                if !is_same_membership => {}
            // Only members elect and vote (invariant 2), and a joined log does neither.
            PaxosBody::Prepare { .. } | PaxosBody::Accept { .. } | PaxosBody::TransferLeadership
                if !self.is_member(process) || !self.members.contains(from.id) || self.mirror.is_some() => {}
            PaxosBody::Prepare { ballot, chosen } => self.on_prepare(process, from, ballot, chosen, out),
            PaxosBody::Promise { ballot, chosen, after, entries } => {
                self.on_promise(process, from, ballot, Promise { chosen, after, entries }, out);
            }
            PaxosBody::PartialPromise { ballot, chosen, after, entries } => {
                self.on_partial_promise(from, ballot, Promise { chosen, after, entries }, out);
            }
            PaxosBody::Nack { ballot, promised } => self.on_nack(ballot, promised, out),
            PaxosBody::Accept { ballot, after, entries, chosen, chosen_by_all, check_id } => {
                let accept = follower::Accept { ballot, after, entries, chosen, chosen_by_all, check_id };
                self.on_accept(process, from, accept, out);
            }
            PaxosBody::Accepted { ballot, up_to, chosen, has_gap, promise_count, check_id } => {
                let vote = leader::AcceptedVote { up_to, chosen, has_gap, promise_count, check_id };
                self.on_accepted(process, from, ballot, &vote, out);
            }
            PaxosBody::TransferLeadership if self.leader() == Some(from) => {
                // Step down first, so that a retry is scheduled in case this election fails.
                self.step_down(ElectionDelay::Random, out);
                self.campaign(process, out);
            }
            // Only the current leader can hand over.
            PaxosBody::TransferLeadership => {}
        }
    }

    fn send(&self, to: NodeRef, body: PaxosBody<C>, out: &mut Outbox<C>) {
        out.messages.push((to, PaxosMessage { membership: self.members.index, body }));
    }

    /// Promises `ballot`, which must be higher than the current promise.
    fn promise(&mut self, process: &mut ProcessState, ballot: Ballot) {
        // The previous promise's leader is superseded, which its leadership checks must notice.
        process.bump_promise_count(self.promised.node);
        self.check(ballot > self.promised, "a promised ballot only increases");
        self.promised = ballot;
        self.round = self.round.max(ballot.round);
        self.accepted_up_to = self.chosen;
    }

    /// Whether the members for which `has` holds are a majority, or are all that remain while fewer than a
    /// majority are proved dead. The dead cannot have decided anything alone, so some survivor has every
    /// decided entry. For example, one of two members is a quorum once the other is proved dead.
    pub fn has_quorum(&self, process: &ProcessState, has: impl Fn(NodeId) -> bool) -> bool {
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
        let was_serving = self.is_serving();
        while self.chosen < to {
            let Some(next) = self.log.get(self.chosen + 1) else { break };
            self.chosen += 1;
            let is_last = ends_membership(&next.entry, self.led_by);
            self.led_by = led_by_after(&next.entry, self.led_by);
            if is_last {
                let nodes = if let EntryPayload::Reconfigure(nodes) = &next.entry.command {
                    nodes
                } else {
                    &self.members.nodes
                };
                self.change_members(nodes.clone(), out);
                break;
            }
        }
        self.accepted_up_to = self.accepted_up_to.max(self.chosen);
        if !was_serving && self.is_serving() {
            out.events.push(ReplicaEvent::Elected);
            self.notify_removed(out);
        }
    }
}

/// Whether `entry` ends its membership. `led_by` is the ballot of the last `NewLeader` entry before it.
fn ends_membership<C>(entry: &Entry<C>, led_by: Ballot) -> bool {
    matches!(entry.command, EntryPayload::Reconfigure(_) | EntryPayload::Join) && entry.created_by == led_by
}

/// Whose entries take effect after `entry`, if those of `led_by` did before it.
#[inline]
fn led_by_after<C>(entry: &Entry<C>, led_by: Ballot) -> Ballot {
    match entry.command {
        EntryPayload::NewLeader => entry.created_by,
        EntryPayload::Join if entry.created_by == led_by => Ballot::SHARED,
        // A release. The log has had no leader of its own since.
        EntryPayload::Reconfigure(_) if entry.created_by == Ballot::SHARED => Ballot::default(),
        // An election has put another leader's entry in the place of one that `led_by` has proposed. The
        // later entries of `led_by` may rest on the lost one, so none takes effect until the next
        // `NewLeader`.
        EntryPayload::Shared(_) if entry.created_by != led_by => Ballot::default(),
        EntryPayload::Join
        | EntryPayload::Reconfigure(_)
        | EntryPayload::Apply(_)
        | EntryPayload::Shared(_) => led_by,
    }
}
