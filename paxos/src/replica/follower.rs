//! The follower role: accepting the leader's proposals, and catching up.
//!
//! A follower accepts only entries that continue its log, and otherwise reports a *gap*, so that the leader
//! sends them again. To *catch up* is to fetch decided entries from any replica, or a snapshot if that
//! replica has truncated them. It needs no leader, and is also how a removed member learns of its removal.
//!
//! `self.mirror` is set while the partition is joined, so that a shared log decides its entries.

use super::{ElectionDelay, Outbox, Replica, ReplicaEvent, Role};
use crate::entries::Entries;
use crate::entry::{Ballot, Entry, Index, Membership, Payload};
use crate::message::PaxosBody;
use crate::process::ProcessState;
use ring::{NodeId, NodeRef};
use std::sync::Arc;

/// Maximum number of entries in one catch-up response.
const CATCH_UP_ENTRIES_MAX: usize = 512;

/// The fields of an `Accept` message. `entries` follow the index `after`. The leader knows the entries up to
/// `chosen` to be decided, and every member knows those up to `chosen_by_all`. `check_id` is the leader's
/// latest leadership check, which the reply confirms.
pub(super) struct Accept<C> {
    pub(super) ballot: Ballot,
    pub(super) after: Index,
    pub(super) entries: Entries<C>,
    pub(super) chosen: Index,
    pub(super) chosen_by_all: Index,
    pub(super) check_id: u64,
}

impl<C: Payload> Replica<C> {
    /// Handles a leader's proposal: refuses an old ballot, or follows the sender, stores the entries and
    /// votes. After a gap, the reply says where this log ends.
    pub(super) fn on_accept(
        &mut self,
        process: &mut ProcessState,
        from: NodeRef,
        accept: Accept<C>,
        out: &mut Outbox<C>,
    ) {
        let Accept { ballot, after, entries, chosen, chosen_by_all, check_id } = accept;
        if ballot < self.promised || ballot.node != from.id {
            let refused = PaxosBody::Nack { ballot, promised: self.promised };
            return self.send(from, refused, out);
        }
        if ballot > self.promised {
            self.promise(process, ballot);
        }
        if self.leader() != Some(from) {
            self.role = Role::Follower { leader: Some(from) };
            self.learners = Vec::new();
            out.events.push(ReplicaEvent::Follows(from));
        }
        let membership = self.members.index;
        let has_gap = after > self.accepted_up_to;
        self.has_gap = has_gap;
        if !has_gap {
            let mut index = after;
            for entry in entries {
                index += 1;
                if index > self.chosen {
                    self.log.put(index, ballot, entry);
                } else if index <= chosen {
                    self.check_decided(index, &entry);
                }
            }
            self.accepted_up_to = self.accepted_up_to.max(index);
        }
        let up_to = self.accepted_up_to;
        // With a quorum of two, the leader's vote and this one decide the entries.
        let decided = if self.decides_on_arrival(from.id, process.me.id) { up_to } else { chosen.min(up_to) };
        self.advance(decided, out);
        let promise_count = process.promise_count(from.id);
        let body =
            PaxosBody::Accepted { ballot, up_to, chosen: self.chosen, has_gap, promise_count, check_id };
        out.messages.push((from, crate::PaxosMessage { membership, body }));
        self.chosen_by_all = self.chosen_by_all.max(chosen_by_all);
        self.truncate_unneeded();
    }

    /// Whether an `Accept` from `leader` is decided when it arrives at `follower`. A durable leader sends it
    /// while it syncs, so it implies no vote, and a durable follower has not voted before it has synced.
    pub(super) fn decides_on_arrival(&self, leader: NodeId, follower: NodeId) -> bool {
        self.members.quorum() <= 2 && !leader.is_durable() && !follower.is_durable()
    }

    /// Whether the present members have decided an entry. A `Join` changes no member, and follows such an
    /// entry.
    pub fn is_established(&self) -> bool {
        self.chosen > self.members.index || self.mirror.is_some()
    }

    /// Handles a catch-up request from a replica that lags or is not a member. `membership` is the index of
    /// the sender's membership, and `chosen` that of its last decided entry. The reply is the notice of its
    /// removal, a request of this replica's own if the sender is ahead, the next entries, or a hint that they
    /// are truncated.
    pub(super) fn on_catch_up_request(
        &mut self,
        from: NodeRef,
        membership: Index,
        chosen: Index,
        out: &mut Outbox<C>,
    ) {
        // A learner looks like a removed member, and only the leader can tell them apart. So another replica
        // counts the sender as removed only if the sender's membership is older than its own.
        let is_learner = self.update_learner(from.id, chosen);
        let is_known_out = membership < self.members.index || self.is_leader();
        // A node in an undecided reconfiguration may become a member, no matter who sent its snapshot.
        let is_proposed = self.is_proposed_member(from.id);
        let is_out = !self.members.contains(from.id) && !is_learner && !is_proposed && is_known_out;
        if is_out && self.is_established() {
            return self.send(from, PaxosBody::Removed { members: self.members.clone() }, out);
        }
        if chosen > self.chosen {
            // A removed member may be the only replica that can bring the new members up to date.
            return self.request_catch_up(from, out);
        }
        if chosen == self.chosen {
            return;
        }
        if chosen < self.log.truncated() {
            return self.send(
                from,
                PaxosBody::CatchUpHint { chosen: self.chosen, truncated: self.log.truncated() },
                out,
            );
        }
        let left = usize::try_from(self.chosen - chosen).unwrap_or(usize::MAX);
        let entries = self
            .log
            .batch_from(chosen + 1, out.limits.batch_bytes)
            .take(left.min(CATCH_UP_ENTRIES_MAX))
            .map(|a| Arc::clone(&a.entry))
            .collect();
        self.send(from, PaxosBody::Decided { after: chosen, entries, chosen: self.chosen }, out);
    }

    /// Learns decided entries from any replica.
    pub(super) fn on_decided(
        &mut self,
        from: NodeRef,
        after: Index,
        entries: Entries<C>,
        chosen: Index,
        out: &mut Outbox<C>,
    ) {
        if after > self.chosen {
            return self.send(from, PaxosBody::CatchUpRequest { chosen: self.chosen }, out);
        }
        let end = self.learn_decided(after, entries, out);
        // The sender has further entries. A late duplicate, which ends earlier, causes no second request.
        if chosen > self.chosen && end == self.chosen {
            self.send(from, PaxosBody::CatchUpRequest { chosen: self.chosen }, out);
        }
    }

    /// Decides the entries that follow `after`, which is decided. Returns the index of the last one.
    pub(super) fn learn_decided(
        &mut self,
        after: Index,
        entries: impl IntoIterator<Item = Arc<Entry<C>>>,
        out: &mut Outbox<C>,
    ) -> Index {
        let mut index = after;
        for entry in entries {
            index += 1;
            if index <= self.chosen {
                self.check_decided(index, &entry);
                continue;
            }
            // A ballot creates at most one entry per index. If the decided entry differs from this
            // leader's, another leader has superseded it.
            // The entries of a joined log all have the same creator, so its leader cannot tell.
            let is_other = self.log.get(index).is_none_or(|a| a.entry.created_by != entry.created_by);
            if self.is_leader() && (is_other || self.mirror.is_some()) {
                self.step_down(ElectionDelay::Random, out);
            }
            let ballot = self.promised;
            self.log.put(index, ballot, entry);
            self.advance(index, out);
        }
        index
    }

    /// Catches up with a replica that is ahead, from its log or from a snapshot.
    pub(super) fn on_catch_up_hint(
        &mut self,
        from: NodeRef,
        chosen: Index,
        truncated: Index,
        out: &mut Outbox<C>,
    ) {
        if chosen <= self.chosen {
            return;
        }
        if truncated > self.chosen {
            out.events.push(ReplicaEvent::NeedsSnapshot(from));
        } else {
            self.send(from, PaxosBody::CatchUpRequest { chosen: self.chosen }, out);
        }
    }

    /// Handles the notice that a membership has decided an entry without this replica.
    pub(super) fn on_removed(
        &mut self,
        process: &ProcessState,
        from: NodeRef,
        members: Membership,
        out: &mut Outbox<C>,
    ) {
        let own = self.members.index;
        // The notice is outdated, or contradicts what this replica knows of the same membership.
        if members.index < own || members.index == own && self.is_member(process) {
            return;
        }
        if members.contains(process.me.id) {
            self.send(from, PaxosBody::CatchUpRequest { chosen: self.chosen }, out);
        } else {
            out.events.push(ReplicaEvent::Removed(members));
        }
    }

    /// Becomes a follower without a leader.
    pub(super) fn step_down(&mut self, wait: ElectionDelay, out: &mut Outbox<C>) {
        self.reset_mirror();
        self.role = Role::Follower { leader: None };
        out.events.push(ReplicaEvent::Leaderless(wait));
    }

    /// Called when the failure detector suspects the leader. A follower then needs an election.
    pub fn suspect_leader(&mut self, out: &mut Outbox<C>) {
        if let Role::Follower { leader: Some(_) } = self.role {
            self.step_down(ElectionDelay::RandomUnlessFirst, out);
        }
    }

    /// Asks `node` to campaign, which it does only if it takes this replica for its leader.
    pub fn request_election(&self, node: NodeRef, out: &mut Outbox<C>) {
        self.send(node, PaxosBody::TransferLeadership, out);
    }

    /// Asks `node` for newer decided entries. A replica that was removed, or has had no leader for a long
    /// time, asks the members and the nodes of the target placement.
    pub fn request_catch_up(&self, node: NodeRef, out: &mut Outbox<C>) {
        self.send(node, PaxosBody::CatchUpRequest { chosen: self.chosen }, out);
    }
}
