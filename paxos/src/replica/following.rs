//! Following: accepting what a leader proposes, and catching up.

use super::{Event, Outbox, Replica, Role, Wait};
use crate::entry::{Ballot, Entry, Index, Membership};
use crate::message::Body;
use crate::process::Process;
use ring::NodeRef;
use std::sync::Arc;

/// Entries of one answer to somebody who is behind.
const CATCH_UP_MAX: usize = 512;
/// Decided entries that are kept for members who lack them; who lacks more is filled.
const KEPT_MAX: u64 = 8192;

/// An Accept without its name.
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
        // Where two votes decide, these are the leader's and this one.
        let decided = if self.members.quorum() <= 2 { up_to } else { chosen.min(up_to) };
        self.advance(decided, out);
        let number = process.number(from.id);
        let body = Body::Accepted { ballot, up_to, chosen: self.chosen, is_missing, number, question };
        out.messages.push((from, crate::Message { membership, body }));
        self.everywhere = self.everywhere.max(everywhere);
        self.cut();
    }

    /// Cuts off what neither members nor newcomers will ask for.
    pub(super) fn cut(&mut self) {
        let too_old = self.handed.saturating_sub(KEPT_MAX);
        self.log.cut_to(self.everywhere.min(self.needed()).max(too_old).min(self.handed));
    }

    /// Newcomers have what lies before.
    pub(super) fn needed(&self) -> Index {
        self.newcomers.iter().map(|n| n.index).min().unwrap_or(Index::MAX)
    }

    /// Keeps at most so many decided entries, where they take too much memory, and those that newcomers need: a member
    /// that lacks more is filled.
    pub fn shorten(&mut self, kept: u64) {
        self.log.cut_to(self.handed.saturating_sub(kept).min(self.needed()));
    }

    /// Somebody is behind, or no member.
    pub(super) fn on_ask(&mut self, from: NodeRef, membership: Index, chosen: Index, out: &mut Outbox<C>) {
        // Who was filled to be a member looks like one who is out; the leader tells them apart.
        let is_newcomer = self.note_newcomer(from.id, chosen);
        let is_known_out = membership < self.members.index || self.is_leader();
        // Who is named by what is not decided yet may be a member, whoever filled it.
        let is_named = self.is_named(from.id);
        let is_out = !self.members.contains(from.id) && !is_newcomer && !is_named && is_known_out;
        if is_out && self.chosen > self.members.index {
            return self.send(from, Body::Over { members: self.members.clone() }, out);
        }
        if chosen > self.chosen {
            // Who is out may be the only one that can tell the next members.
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

    /// Takes decided entries, from whomever.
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
            // One ballot makes one entry for an index. What a leader does not know to be decided another one has.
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

    /// Somebody has more.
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

    /// The next members have decided something.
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

    /// Gives up leading, or trying to.
    pub(super) fn step_back(&mut self, wait: Wait, out: &mut Outbox<C>) {
        self.role = Role::Follower { leader: None };
        out.events.push(Event::Leaderless(wait));
    }

    /// Whom it follows is silent: somebody is to elect.
    pub fn lose_leader(&mut self, out: &mut Outbox<C>) {
        if let Role::Follower { leader: Some(_) } = self.role {
            self.step_back(Wait::UnlessFirst, out);
        }
    }

    /// Asks a node that may know more of this partition: whoever was left out, or has found no leader for long, asks the
    /// members, and whom the ring names.
    pub fn ask(&self, node: NodeRef, out: &mut Outbox<C>) {
        self.send(node, Body::Ask { chosen: self.chosen }, out);
    }
}
