//! The follower role: accepting the leader's proposals, catching up, and truncating the log.

use super::{Event, Outbox, Replica, Role, Wait};
use crate::entry::{Ballot, Entry, Index, Membership};
use crate::message::Body;
use crate::process::Process;
use ring::NodeRef;
use std::sync::Arc;

/// Maximum number of entries in one catch-up response.
const CATCH_UP_MAX: usize = 512;
/// Maximum number of decided entries retained for lagging members. One that lags further gets a snapshot.
const KEPT_MAX: u64 = 8192;

/// The fields of an `Accept` message.
pub(super) struct Accept<C> {
    pub(super) ballot: Ballot,
    pub(super) after: Index,
    pub(super) entries: Vec<Arc<Entry<C>>>,
    pub(super) chosen: Index,
    pub(super) everywhere: Index,
    pub(super) question: u64,
}

impl<C> Replica<C> {
    pub(super) fn on_accept(
        &mut self,
        process: &mut Process,
        from: NodeRef,
        accept: Accept<C>,
        out: &mut Outbox<C>,
    ) {
        let Accept { ballot, after, entries, chosen, everywhere, question } = accept;
        if ballot < self.promised || ballot.node != from.id {
            let refused = Body::Refused { ballot, promised: self.promised };
            return self.send(from, refused, out);
        }
        if ballot > self.promised {
            self.promise(process, ballot);
        }
        if self.leader() != Some(from) {
            self.role = Role::Follower { leader: Some(from) };
            self.newcomers = Vec::new();
            out.events.push(Event::Follows(from));
        }
        let membership = self.members.index;
        let is_missing = after > self.followed;
        if !is_missing {
            let mut index = after;
            for entry in entries {
                index += 1;
                if index > self.chosen {
                    self.log.put(index, ballot, entry);
                }
            }
            self.followed = self.followed.max(index);
        }
        let up_to = self.followed;
        // With a quorum of two, the leader's vote and this one decide the entries.
        let decided = if self.members.quorum() <= 2 { up_to } else { chosen.min(up_to) };
        self.advance(decided, out);
        let number = process.number(from.id);
        let body = Body::Accepted { ballot, up_to, chosen: self.chosen, is_missing, number, question };
        out.messages.push((from, crate::Message { membership, body }));
        self.everywhere = self.everywhere.max(everywhere);
        self.cut();
    }

    /// Truncates the delivered entries that no member or learner needs, and those beyond the retention limit.
    pub(super) fn cut(&mut self) {
        let too_old = self.handed.saturating_sub(KEPT_MAX);
        self.log.cut_to(self.everywhere.min(self.needed()).max(too_old).min(self.handed));
    }

    /// The index up to which all learners have the log.
    pub(super) fn needed(&self) -> Index {
        self.newcomers.iter().map(|n| n.index).min().unwrap_or(Index::MAX)
    }

    /// Frees memory by truncating the log to `retained` decided entries, plus those that learners need.
    /// A member that lags further gets a snapshot.
    pub fn shorten(&mut self, kept: u64) {
        self.log.cut_to(self.handed.saturating_sub(kept).min(self.needed()));
    }

    /// Handles a catch-up request from a replica that lags or is not a member.
    pub(super) fn on_ask(&mut self, from: NodeRef, membership: Index, chosen: Index, out: &mut Outbox<C>) {
        // A learner looks like a removed member. Only the leader can tell them apart.
        let is_newcomer = self.note_newcomer(from.id, chosen);
        let is_known_out = membership < self.members.index || self.is_leader();
        // A node in an undecided reconfiguration may become a member, no matter who sent its snapshot.
        let is_named = self.is_named(from.id);
        let is_out = !self.members.contains(from.id) && !is_newcomer && !is_named && is_known_out;
        if is_out && self.chosen > self.members.index {
            return self.send(from, Body::Over { members: self.members.clone() }, out);
        }
        if chosen > self.chosen {
            // A removed member may be the only replica that can bring the new members up to date.
            return self.ask(from, out);
        }
        if chosen == self.chosen {
            return;
        }
        if chosen < self.log.cut() {
            return self.send(from, Body::Ahead { chosen: self.chosen, cut: self.log.cut() }, out);
        }
        let left = usize::try_from(self.chosen - chosen).unwrap_or(usize::MAX);
        let entries =
            self.log.from(chosen + 1).take(left.min(CATCH_UP_MAX)).map(|a| Arc::clone(&a.entry)).collect();
        self.send(from, Body::Decided { after: chosen, entries, chosen: self.chosen }, out);
    }

    /// Learns decided entries from any replica.
    pub(super) fn on_decided(
        &mut self,
        from: NodeRef,
        after: Index,
        entries: Vec<Arc<Entry<C>>>,
        chosen: Index,
        out: &mut Outbox<C>,
    ) {
        if after > self.chosen {
            return self.send(from, Body::Ask { chosen: self.chosen }, out);
        }
        let mut index = after;
        for entry in entries {
            index += 1;
            if index != self.chosen + 1 {
                continue;
            }
            // A ballot creates at most one entry per index. If the decided entry differs from this
            // leader's, another leader has superseded it.
            if self.is_leader() && self.log.get(index).is_none_or(|a| a.entry.by != entry.by) {
                self.step_back(Wait::Random, out);
            }
            let ballot = self.promised;
            self.log.put(index, ballot, entry);
            self.advance(index, out);
        }
        if chosen > self.chosen && index == self.chosen {
            self.send(from, Body::Ask { chosen: self.chosen }, out);
        }
    }

    /// Catches up with a replica that is ahead, from its log or from a snapshot.
    pub(super) fn on_ahead(&mut self, from: NodeRef, chosen: Index, cut: Index, out: &mut Outbox<C>) {
        if chosen <= self.chosen {
            return;
        }
        if cut > self.chosen {
            out.events.push(Event::Lacks(from));
        } else {
            self.send(from, Body::Ask { chosen: self.chosen }, out);
        }
    }

    /// Handles the notice that a membership has decided an entry without this replica.
    pub(super) fn on_over(
        &mut self,
        process: &Process,
        from: NodeRef,
        members: Membership,
        out: &mut Outbox<C>,
    ) {
        let own = self.members.index;
        if members.index < own || members.index == own && self.is_member(process) {
            return;
        }
        if members.contains(process.me.id) {
            self.send(from, Body::Ask { chosen: self.chosen }, out);
        } else {
            out.events.push(Event::Over(members));
        }
    }

    /// Becomes a follower without a leader.
    pub(super) fn step_back(&mut self, wait: Wait, out: &mut Outbox<C>) {
        self.role = Role::Follower { leader: None };
        out.events.push(Event::Leaderless(wait));
    }

    /// Called when the failure detector suspects the leader. A follower then needs an election.
    pub fn lose_leader(&mut self, out: &mut Outbox<C>) {
        if let Role::Follower { leader: Some(_) } = self.role {
            self.step_back(Wait::UnlessFirst, out);
        }
    }

    /// Asks `node` for newer decided entries. A replica that was removed, or has had no leader for a long
    /// time, asks the members and the nodes of the target placement.
    pub fn ask(&self, node: NodeRef, out: &mut Outbox<C>) {
        self.send(node, Body::Ask { chosen: self.chosen }, out);
    }
}
