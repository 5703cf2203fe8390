//! Reconfiguration: learners, the conditions for proposing a new membership, and switching to it.
//!
//! Invariants:
//! 1. Every proposed member is a current member, or a learner that has a snapshot and for which the log is
//!    retained from that snapshot on.
//! 2. A quorum of the next membership consists of caught-up current members. As an exception, a sole member
//!    may add a second one.
//! 3. A removed member keeps its replica until the next membership has decided an entry.

use super::{Event, Outbox, Replica, Role, Wait};
use crate::entry::{Command, Index, Membership};
use crate::message::Body;
use crate::process::Process;
use ring::{NodeId, NodeRef};

/// Why a reconfiguration cannot be proposed now. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This replica is not a serving leader, or has already proposed a reconfiguration.
    NotLeading,
    /// The proposed members are the current members.
    Same,
    /// This new member has no recent snapshot, or does not respond.
    NotFilled(NodeId),
    /// Too few of the members respond and are caught up.
    TooFew,
}

/// A non-voting node that is being prepared to become a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newcomer {
    node: NodeRef,
    /// The learner has, or is being sent, the state up to this index.
    pub(super) index: Index,
    is_whole: bool,
}

/// For how many calls of [`Replica::tick`] removed members are notified.
const FORMER_TOLD_MAX: u32 = 32;

/// How many entries a learner or member may lag and still count as caught up.
const NEAR: u64 = 4096;

impl<C> Replica<C> {
    /// Called when a snapshot transfer to `node` starts. Later entries are retained for the learner until it
    /// is marked ready or removed.
    pub fn expect(&mut self, node: NodeRef) {
        self.dismiss(node.id);
        self.newcomers.push(Newcomer { node, index: self.handed, is_whole: false });
    }

    /// Records that `node` has a complete replica up to `index`. It can now be proposed as a member, and the
    /// entries that it lacks are retained. Returns false if this replica is not the leader, those entries
    /// are already truncated, or `node` is a member.
    pub fn welcome(&mut self, node: NodeRef, index: Index) -> bool {
        self.dismiss(node.id);
        if !self.is_leader() || index < self.log.cut() || self.members.contains(node.id) {
            return false;
        }
        self.newcomers.push(Newcomer { node, index, is_whole: true });
        true
    }

    /// Stops retaining the log for a learner.
    pub fn dismiss(&mut self, node: NodeId) {
        self.newcomers.retain(|n| n.node.id != node);
    }

    /// The learners that have a complete replica.
    pub fn newcomers(&self) -> impl Iterator<Item = NodeRef> + '_ {
        self.newcomers.iter().filter(|n| n.is_whole).map(|n| n.node)
    }

    /// Whether no entry can be decided without this replica: it is one of at most two members, and has not
    /// accepted a pending reconfiguration. The next members could learn of such a decision before it does.
    pub fn is_indispensable(&self, process: &Process) -> bool {
        self.is_member(process)
            && self.members.nodes.len() <= 2
            && !self.undecided().any(|(_, e)| matches!(e.command, Command::Members(_)))
    }

    /// Whether an undecided reconfiguration includes `id`.
    pub(super) fn is_named(&self, id: NodeId) -> bool {
        self.undecided()
            .any(|(_, e)| matches!(&e.command, Command::Members(nodes) if nodes.iter().any(|n| n.id == id)))
    }

    /// Whether member `id` has accepted nearly all entries. Under load, a follower always lags a little.
    fn keeps_up(&self, id: NodeId) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let last = self.log.last();
        id == l.me.id || l.followers.iter().any(|f| f.node.id == id && f.up_to > 0 && f.up_to + NEAR >= last)
    }

    /// Proposes the next step from the current members to `target`, if one is possible, and returns the
    /// proposed members.
    ///
    /// Each step keeps a caught-up quorum. Members that are proved dead are removed first. `is_responsive`
    /// says which nodes have responded recently. Ready learners outside `target` are removed.
    pub fn move_towards(
        &mut self,
        process: &Process,
        wanted: &[NodeRef],
        answers: impl Fn(NodeId) -> bool,
    ) -> Option<Vec<NodeRef>> {
        let is_wanted = |n: &NodeRef| wanted.iter().any(|w| w.id == n.id);
        self.newcomers.retain(|n| !n.is_whole || is_wanted(&n.node));
        if !self.serves() {
            return None;
        }
        let present = self.members.nodes.clone();
        let living: Vec<_> = present.iter().filter(|n| !process.is_dead(n.id)).copied().collect();
        if living.len() < present.len() {
            return self.propose_members(process, living.clone(), answers).is_ok().then_some(living);
        }
        let is_wanted = |n: &NodeRef| wanted.iter().any(|w| w.id == n.id);
        let newcomer = self.newcomers().find(|n| is_wanted(n) && answers(n.id));
        let mut steps = vec![wanted.to_vec()];
        if let Some(newcomer) = newcomer {
            for extra in present.iter().filter(|n| !is_wanted(n)) {
                steps.push(present.iter().map(|n| if n.id == extra.id { newcomer } else { *n }).collect());
            }
            steps.push(present.iter().copied().chain([newcomer]).collect());
        }
        steps.into_iter().find(|next| self.propose_members(process, next.clone(), &answers).is_ok())
    }

    /// Proposes `next` as the membership. `is_responsive` says which nodes have responded recently.
    ///
    /// # Errors
    ///
    /// A [`ReconfigError`] if the change is not safe or not needed now. The caller may retry later.
    pub fn propose_members(
        &mut self,
        process: &Process,
        next: Vec<NodeRef>,
        answers: impl Fn(NodeId) -> bool,
    ) -> Result<Index, Refusal> {
        let Role::Leader(l) = &self.role else { return Err(Refusal::NotLeading) };
        if l.has_ended || l.own > self.chosen || next.is_empty() {
            return Err(Refusal::NotLeading);
        }
        let present = &self.members.nodes;
        if next.len() == present.len() && next.iter().all(|n| self.members.contains(n.id)) {
            return Err(Refusal::Same);
        }
        let last = self.log.last();
        let is_here = |id: NodeId| id == l.me.id || answers(id);
        for n in next.iter().filter(|n| !self.members.contains(n.id)) {
            let is_near =
                self.newcomers.iter().any(|w| w.node.id == n.id && w.is_whole && w.index + NEAR >= last);
            if !is_near || !answers(n.id) {
                return Err(Refusal::NotFilled(n.id));
            }
        }
        let is_sound = |id: NodeId| is_here(id) && self.keeps_up(id);
        let stay = next.iter().filter(|n| self.members.contains(n.id) && is_sound(n.id)).count();
        let is_first_added = present.len() == 1 && next.len() == 2 && stay == 1;
        let are_all_here = next.iter().all(|n| is_here(n.id));
        let drops_living = present.iter().any(|p| is_here(p.id) && next.iter().all(|n| n.id != p.id));
        let has_quorum = self.is_enough(process, is_sound);
        let is_bearable = stay > next.len() / 2 || is_first_added;
        if !has_quorum || !is_bearable || drops_living && !are_all_here {
            return Err(Refusal::TooFew);
        }
        let index = self.append(Command::Members(next)).ok_or(Refusal::NotLeading)?;
        if let Role::Leader(l) = &mut self.role {
            l.has_ended = true;
        }
        Ok(index)
    }

    /// Switches to the membership of the reconfiguration entry that was just decided.
    pub(super) fn change_members(&mut self, nodes: Vec<NodeRef>, out: &mut Outbox<C>) {
        let index = self.chosen;
        let before = std::mem::replace(&mut self.members, Membership { index, nodes });
        let leader = self.leader();
        self.former_told = 0;
        self.former = before.nodes.iter().filter(|n| !self.members.contains(n.id)).copied().collect();
        self.log.truncate(index);
        self.followed = index;
        let mut wait = match leader {
            Some(leader) if self.members.contains(leader.id) => Wait::Random,
            Some(_) | None => Wait::UnlessFirst,
        };
        if let Role::Leader(l) = std::mem::replace(&mut self.role, Role::Follower { leader: None }) {
            if self.members.contains(l.me.id) {
                wait = Wait::None;
            }
            // The leader announces the decision now, because it no longer acts in the old membership.
            for f in &l.followers {
                let (ballot, question) = (l.ballot, 0);
                let accept = Body::Accept {
                    ballot,
                    after: index,
                    entries: Vec::new(),
                    chosen: index,
                    everywhere: 0,
                    question,
                };
                out.messages.push((f.node, crate::Message { membership: before.index, body: accept }));
            }
        }
        for new in std::mem::take(&mut self.newcomers) {
            if self.members.contains(new.node.id) {
                self.on_ask(new.node, index, new.index, out);
            } else {
                // The old leader is likely to be re-elected and to add this learner next.
                self.newcomers.push(new);
            }
        }
        out.events.push(Event::Members);
        out.events.push(Event::Leaderless(wait));
    }

    /// Notifies removed members that they can drop their replicas, now that the new membership has decided
    /// an entry. Repeats with exponential backoff, because a removed member that believes it has a leader
    /// never asks. Returns false when no notices are left.
    pub(super) fn tell_former(&mut self, out: &mut Outbox<C>) -> bool {
        if self.former.is_empty() {
            return false;
        }
        self.former_told += 1;
        if self.former_told.is_power_of_two() {
            // A node that is being added again has a new replica, which it must keep.
            let is_back = |id: NodeId| self.newcomers.iter().any(|n| n.node.id == id) || self.is_named(id);
            for node in self.former.iter().filter(|n| !is_back(n.id)) {
                self.send(*node, Body::Over { members: self.members.clone() }, out);
            }
        }
        if self.former_told >= FORMER_TOLD_MAX {
            self.former = Vec::new();
        }
        true
    }

    /// If this replica is not a member, asks the members whether it can be dropped. A learner should delay
    /// this call, to give the leader time to propose it.
    pub fn ask_whether_over(&self, process: &Process, out: &mut Outbox<C>) {
        if !self.is_member(process) {
            for to in &self.members.nodes {
                self.ask(*to, out);
            }
        }
    }

    /// Records a learner's progress. Returns false if `id` is not a learner.
    pub(super) fn note_newcomer(&mut self, id: NodeId, chosen: Index) -> bool {
        let newcomer = self.newcomers.iter_mut().find(|n| n.node.id == id);
        newcomer.map(|n| n.index = n.index.max(chosen)).is_some()
    }
}
