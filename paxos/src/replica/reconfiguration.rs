//! Reconfiguration: learners, the conditions for proposing a new membership, and switching to it.
//!
//! A follower's `up_to` is the last index that it has accepted under this leader's ballot, or 0 before its
//! first vote. A replica has a `mirror` while its partition is joined to a shared log.
//!
//! Invariants:
//! 1. Every proposed member is a current member, or a learner that has a snapshot and for which the log is
//!    retained from that snapshot on.
//! 2. A quorum of the next membership consists of caught-up current members. As an exception, a sole member
//!    may add a second one.
//! 3. A removed member keeps its replica until the next membership has decided an entry.
//! 4. A leader skips phase 1 in the next membership only if a majority of it has voted under its ballot in
//!    the previous one. Promises outlast a membership, and those voters had accepted nothing in the next, so
//!    each such vote is an empty promise. That state is not stored, so a ballot is never used again after a
//!    restart.

use super::mirror::Mirror;
use super::{ElectionDelay, Outbox, Replica, ReplicaEvent, Role};
use crate::entries::Entries;
use crate::entry::{EntryPayload, Index, Membership, Payload};
use crate::message::PaxosBody;
use crate::process::ProcessState;
use ring::{NodeId, NodeRef};

/// Why a reconfiguration cannot be proposed now. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReconfigError {
    /// This replica is not a serving leader, or has already proposed a reconfiguration.
    NotLeading,
    /// The proposed members are the current members.
    Unchanged,
    /// This new member has no recent snapshot, or does not respond.
    LearnerNotReady(NodeId),
    /// Too few of the members respond and are caught up.
    TooFewHealthy,
}

/// A non-voting node that is being prepared to become a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Learner {
    node: NodeRef,
    /// The learner has, or is being sent, the state up to this index.
    pub(super) index: Index,
    has_snapshot: bool,
}

/// For how many calls of [`Replica::tick`] removed members are notified.
const REMOVAL_NOTICE_TICKS_MAX: u32 = 32;

/// How many entries a learner or member may lag and still count as caught up.
const LAG_ENTRIES_MAX: u64 = 4096;

impl<C: Payload> Replica<C> {
    /// Called when a snapshot transfer to `node` starts. Later entries are retained for the learner until it
    /// is marked ready or removed.
    pub fn add_learner(&mut self, node: NodeRef) {
        self.remove_learner(node.id);
        self.learners.push(Learner { node, index: self.delivered, has_snapshot: false });
    }

    /// Records that `node` has a complete replica up to `index`. It can now be proposed as a member, and the
    /// entries that it lacks are retained. Returns false if this replica is a follower, those entries
    /// are already truncated, or `node` is a member. Replication to a member resumes after `index`.
    pub fn mark_learner_ready(&mut self, node: NodeRef, index: Index) -> bool {
        self.remove_learner(node.id);
        if let Role::Leader(l) = &mut self.role {
            l.followers
                .iter_mut()
                .filter(|f| f.node.id == node.id)
                .for_each(|f| f.resume_after(index.min(self.chosen)));
        }
        // Between two memberships, the old leader is about to lead again.
        let leads = !matches!(self.role, Role::Follower { .. });
        if !leads || index < self.log.truncated() || self.members.contains(node.id) {
            return false;
        }
        self.learners.push(Learner { node, index, has_snapshot: true });
        true
    }

    /// Stops retaining the log for a learner.
    pub fn remove_learner(&mut self, node: NodeId) {
        self.learners.retain(|n| n.node.id != node);
    }

    /// The learners that have a complete replica.
    pub fn ready_learners(&self) -> impl Iterator<Item = NodeRef> + '_ {
        self.learners.iter().filter(|n| n.has_snapshot).map(|n| n.node)
    }

    /// Whether no entry can be decided without this replica: it is one of at most two members, and has not
    /// accepted a pending reconfiguration. The next members could learn of such a decision before it does.
    pub fn is_in_every_quorum(&self, process: &ProcessState) -> bool {
        self.is_member(process)
            && self.members.nodes.len() <= 2
            && !self.undecided().any(|(_, e)| matches!(e.command, EntryPayload::Reconfigure(_)))
    }

    /// Whether an undecided reconfiguration includes `id`.
    pub(super) fn is_proposed_member(&self, id: NodeId) -> bool {
        self.undecided()
            .any(|(_, e)| matches!(&e.command, EntryPayload::Reconfigure(nodes) if nodes.iter().any(|n| n.id == id)))
    }

    /// Whether member `id` has accepted nearly all entries. Under load, a follower always lags a little.
    fn is_caught_up(&self, id: NodeId) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let last = self.log.last();
        id == l.me.id
            || l.followers.iter().any(|f| f.node.id == id && f.up_to > 0 && f.up_to + LAG_ENTRIES_MAX >= last)
    }

    /// Proposes the next step from the current members to `target`, if one is possible, and returns the
    /// proposed members.
    ///
    /// Each step keeps a caught-up quorum. Members that are proved dead are removed first. `is_responsive`
    /// says which nodes have responded recently. Ready learners outside `target` are removed.
    pub fn reconfigure_towards(
        &mut self,
        process: &ProcessState,
        target: &[NodeRef],
        is_responsive: impl Fn(NodeId) -> bool,
    ) -> Option<Vec<NodeRef>> {
        let is_target = |n: &NodeRef| target.iter().any(|w| w.id == n.id);
        self.learners.retain(|n| !n.has_snapshot || is_target(&n.node));
        if !self.is_serving() {
            return None;
        }
        let current = self.members.nodes.clone();
        let live: Vec<_> = current.iter().filter(|n| !process.is_dead(n.id)).copied().collect();
        if live.len() < current.len() {
            return self.propose_members(process, live.clone(), is_responsive).is_ok().then_some(live);
        }
        let is_target = |n: &NodeRef| target.iter().any(|w| w.id == n.id);
        let learner = self.ready_learners().find(|n| is_target(n) && is_responsive(n.id));
        // The steps to try, in order: the whole change, a learner in place of one member, and a learner in
        // addition.
        let mut steps = vec![target.to_vec()];
        if let Some(learner) = learner {
            // The leader goes last, because its successor would send the other learners their snapshots
            // again.
            let mut extras: Vec<&NodeRef> = current.iter().filter(|n| !is_target(n)).collect();
            extras.sort_by_key(|n| n.id == process.me.id);
            for extra in extras {
                steps.push(current.iter().map(|n| if n.id == extra.id { learner } else { *n }).collect());
            }
            steps.push(current.iter().copied().chain([learner]).collect());
        }
        steps.into_iter().find(|next| self.propose_members(process, next.clone(), &is_responsive).is_ok())
    }

    /// Proposes `next` as the membership. `is_responsive` says which nodes have responded recently.
    ///
    /// # Errors
    ///
    /// A [`ReconfigError`] if the change is not safe or not needed now. The caller may retry later.
    pub fn propose_members(
        &mut self,
        process: &ProcessState,
        next: Vec<NodeRef>,
        is_responsive: impl Fn(NodeId) -> bool,
    ) -> Result<Index, ReconfigError> {
        let Role::Leader(l) = &self.role else { return Err(ReconfigError::NotLeading) };
        // A leader serves from when its first entry is decided until it has proposed a reconfiguration.
        if l.is_sealed || l.first_index > self.chosen || next.is_empty() {
            return Err(ReconfigError::NotLeading);
        }
        let current = &self.members.nodes;
        if next.len() == current.len() && next.iter().all(|n| self.members.contains(n.id)) {
            return Err(ReconfigError::Unchanged);
        }
        let last = self.log.last();
        let is_reachable = |id: NodeId| id == l.me.id || is_responsive(id);
        for n in next.iter().filter(|n| !self.members.contains(n.id)) {
            let is_ready = self
                .learners
                .iter()
                .any(|w| w.node.id == n.id && w.has_snapshot && w.index + LAG_ENTRIES_MAX >= last);
            if !is_ready || !is_responsive(n.id) {
                return Err(ReconfigError::LearnerNotReady(n.id));
            }
        }
        // The change is refused if either membership lacks a quorum of healthy members (invariant 2), or if
        // it drops a member that responds while one of the next members is silent.
        let is_healthy = |id: NodeId| is_reachable(id) && self.is_caught_up(id);
        let stay = next.iter().filter(|n| self.members.contains(n.id) && is_healthy(n.id)).count();
        let is_first_added = current.len() == 1 && next.len() == 2 && stay == 1;
        let are_all_reachable = next.iter().all(|n| is_reachable(n.id));
        let drops_live = current.iter().any(|p| is_reachable(p.id) && next.iter().all(|n| n.id != p.id));
        let has_quorum = self.has_quorum(process, is_healthy);
        let keeps_quorum = stay > next.len() / 2 || is_first_added;
        if !has_quorum || !keeps_quorum || drops_live && !are_all_reachable {
            return Err(ReconfigError::TooFewHealthy);
        }
        let index = self.append(EntryPayload::Reconfigure(next)).ok_or(ReconfigError::NotLeading)?;
        if let Role::Leader(l) = &mut self.role {
            l.is_sealed = true;
        }
        Ok(index)
    }

    /// Switches to the membership of the reconfiguration entry that was just decided.
    pub(super) fn change_members(&mut self, nodes: Vec<NodeRef>, out: &mut Outbox<C>) {
        let index = self.chosen;
        let is_repeated = |(i, n): (usize, &NodeRef)| nodes[..i].iter().any(|earlier| earlier.id == n.id);
        self.check(!nodes.iter().enumerate().any(is_repeated), "no node votes twice in a membership");
        let before = std::mem::replace(&mut self.members, Membership { index, nodes });
        let leader = self.leader();
        self.removal_notice_ticks = 0;
        self.removed = before.nodes.iter().filter(|n| !self.members.contains(n.id)).copied().collect();
        self.log.truncate_suffix(index);
        self.accepted_up_to = index;
        // A leader that stays a member campaigns at once, so the others wait. After a release, that is the
        // leader of the shared log.
        let mut wait = match leader {
            Some(leader) if self.members.contains(leader.id) => ElectionDelay::Random,
            Some(_) | None => ElectionDelay::RandomUnlessFirst,
        };
        if self.leading_mirror().is_some() {
            wait = ElectionDelay::None;
        }
        self.mirror = Mirror::of(self.led_by, &self.members);
        if let Role::Leader(l) = std::mem::replace(&mut self.role, Role::Follower { leader: None }) {
            if self.members.contains(l.me.id) {
                wait = ElectionDelay::None;
                let voters = l.followers.iter().filter(|f| f.up_to > 0 && self.members.contains(f.node.id));
                if l.is_sealed && self.mirror.is_none() && 1 + voters.count() >= self.members.quorum() {
                    // It may skip the election (invariant 4).
                    self.role = Role::Incumbent;
                }
            }
            // The leader announces the decision now, by an empty `Accept` in the old membership, because it
            // sends no further ones there.
            for f in &l.followers {
                let (ballot, check_id) = (l.ballot, 0);
                let accept = PaxosBody::Accept {
                    ballot,
                    after: index,
                    entries: Entries::new(),
                    chosen: index,
                    chosen_by_all: 0,
                    check_id,
                };
                out.messages.push((f.node, crate::PaxosMessage { membership: before.index, body: accept }));
            }
        }
        // Each learner is sent the entries after its snapshot, as if it had asked for them.
        for new in std::mem::take(&mut self.learners) {
            if self.members.contains(new.node.id) {
                self.on_catch_up_request(new.node, index, new.index, out);
            } else {
                // The old leader is likely to be re-elected and to add this learner next.
                self.learners.push(new);
                if new.has_snapshot {
                    // The followers would take a learner with an earlier membership for a removed member.
                    self.on_catch_up_request(new.node, index, new.index, out);
                }
            }
        }
        out.events.push(ReplicaEvent::MembershipChanged);
        out.events.push(ReplicaEvent::Leaderless(wait));
    }

    /// Notifies removed members that they can drop their replicas, now that the new membership has decided
    /// an entry. Repeats with exponential backoff, because a removed member that believes it has a leader
    /// never asks. Returns false when no notices are left.
    pub(super) fn notify_removed(&mut self, out: &mut Outbox<C>) -> bool {
        if self.removed.is_empty() {
            return false;
        }
        self.removal_notice_ticks += 1;
        if self.removal_notice_ticks.is_power_of_two() {
            // A node that is being added again has a new replica, which it must keep.
            let is_back =
                |id: NodeId| self.learners.iter().any(|n| n.node.id == id) || self.is_proposed_member(id);
            for node in self.removed.iter().filter(|n| !is_back(n.id)) {
                self.send(*node, PaxosBody::Removed { members: self.members.clone() }, out);
            }
        }
        if self.removal_notice_ticks >= REMOVAL_NOTICE_TICKS_MAX {
            self.removed = Vec::new();
        }
        true
    }

    /// Records a learner's progress. Returns false if `id` is not a learner.
    pub(super) fn update_learner(&mut self, id: NodeId, chosen: Index) -> bool {
        let learner = self.learners.iter_mut().find(|n| n.node.id == id);
        learner.map(|n| n.index = n.index.max(chosen)).is_some()
    }
}
