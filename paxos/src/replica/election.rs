//! Leader election (Paxos phase 1): a candidate collects promises and recovers possibly decided entries.
//!
//! A candidate sends `Prepare` with a new ballot. Each member that promises it reports its entries after the
//! candidate's last decided one, `chosen`. With a quorum of promises, the candidate proposes the entry of the
//! highest ballot at each index again, followed by a `NewLeader` entry of its own.
//!
//! Promises hold for one membership. A `Reconfigure` or `Join` entry *ends* it, but only if it was created by
//! the leader of the last `NewLeader` entry before it (`led_by`).

use super::leader::{FollowerProgress, Leader, PROMPT_BYTES_MAX};
use super::promise::Promise;
use super::{ElectionDelay, Outbox, Replica, Role, ends_membership};
use crate::entry::{Ballot, Entry, EntryPayload, Index, Payload};
use crate::message::PaxosBody;
use crate::process::ProcessState;
use ring::{NodeId, NodeRef};
use std::sync::Arc;

/// An election in progress.
#[derive(Clone, Debug)]
pub(super) struct Candidate<C> {
    pub(super) ballot: Ballot,
    pub(super) promises: Vec<(NodeRef, Promise<C>)>,
    /// The promises that arrive in several messages, and are not complete yet.
    pub(super) partial: Vec<(NodeId, Promise<C>)>,
}

impl<C> Candidate<C> {
    /// The last index that a member's incomplete promise has covered so far, or 0 if there is none.
    pub(super) fn received_up_to(&self, id: NodeId) -> Index {
        self.partial.iter().find(|p| p.0 == id).map_or(0, |p| p.1.end())
    }
}

impl<C: Payload> Replica<C> {
    /// Starts an election with a new ballot, unless this replica is the leader or not a member. The leader of
    /// the previous membership resumes at once instead, if it still has the promises that it needs.
    pub fn campaign(&mut self, process: &mut ProcessState, out: &mut Outbox<C>) {
        // `mirror` is set while the partition is joined, and its shared log then has the elections.
        if !self.is_member(process) || self.is_leader() || self.mirror.is_some() {
            return;
        }
        // An incumbent has led the previous membership, and a majority of this one has promised its ballot.
        // Those promises suffice only while nothing was accepted in this membership.
        if matches!(self.role, Role::Incumbent) && self.log.last() == self.members.index {
            return self.become_leader(process, self.promised, &[], out);
        }
        let ballot = Ballot { round: self.round.saturating_add(1), node: process.me.id };
        self.promise(process, ballot);
        self.role =
            Role::Candidate(Box::new(Candidate { ballot, promises: Vec::new(), partial: Vec::new() }));
        self.send_prepares(process, out);
        self.try_become_leader(process, out);
    }

    /// Sends `Prepare` to the members that have not promised yet.
    pub fn send_prepares(&self, process: &ProcessState, out: &mut Outbox<C>) {
        let Role::Candidate(c) = &self.role else { return };
        let is_open = |n: &&NodeRef| n.id != process.me.id && c.promises.iter().all(|p| p.0.id != n.id);
        for to in self.members.nodes.iter().filter(is_open) {
            // A higher `chosen` asks for the next part of an incomplete promise.
            let chosen = self.chosen.max(c.received_up_to(to.id));
            self.send(*to, PaxosBody::Prepare { ballot: c.ballot, chosen }, out);
        }
    }

    /// Answers a `Prepare` with a promise, or with a `Nack` if the ballot is outdated or not the sender's
    /// own. A repeated `Prepare` gets the promise again.
    pub(super) fn on_prepare(
        &mut self,
        process: &mut ProcessState,
        from: NodeRef,
        ballot: Ballot,
        chosen: Index,
        out: &mut Outbox<C>,
    ) {
        if ballot < self.promised || ballot.node != from.id {
            return self.send(from, PaxosBody::Nack { ballot, promised: self.promised }, out);
        }
        let mut batch_bytes = out.limits.batch_bytes;
        if ballot > self.promised {
            // A leader behind a slow link has many unreplicated entries. Its successor usually wins without
            // them, and they would only delay the handover of the other partitions. A successor that needs
            // them asks again.
            if self.is_leader()
                && let Some(room) = process.link_room(from.id)
            {
                batch_bytes = batch_bytes.min(room.batch_bytes.max(PROMPT_BYTES_MAX));
            }
            self.promise(process, ballot);
            self.step_down(ElectionDelay::Random, out);
        }
        self.send_promise(from, ballot, chosen, batch_bytes, out);
    }

    /// Gives up leading or campaigning, because no quorum is in reach.
    pub fn resign(&mut self, out: &mut Outbox<C>) {
        if self.is_leader() || !matches!(self.role, Role::Follower { .. }) {
            self.step_down(ElectionDelay::Random, out);
        }
    }

    pub(super) fn on_nack(&mut self, ballot: Ballot, promised: Ballot, out: &mut Outbox<C>) {
        let own = match &self.role {
            Role::Candidate(c) => c.ballot,
            Role::Leader(l) => l.ballot,
            Role::Follower { .. } | Role::Incumbent => return,
        };
        if own == ballot && promised > own {
            self.round = self.round.max(promised.round);
            self.step_down(ElectionDelay::Random, out);
        }
    }

    /// Ends the election if a quorum has promised, counting this replica.
    pub(super) fn try_become_leader(&mut self, process: &ProcessState, out: &mut Outbox<C>) {
        let Role::Candidate(c) = &self.role else { return };
        let me = process.me.id;
        if !self.has_quorum(process, |id| id == me || c.promises.iter().any(|p| p.0.id == id)) {
            return;
        }
        let Role::Candidate(c) = std::mem::replace(&mut self.role, Role::Follower { leader: None }) else {
            return;
        };
        self.become_leader(process, c.ballot, &c.promises, out);
    }

    /// Proposes the recovered entries again under `ballot`, and then a `NewLeader` entry, unless they end the
    /// membership.
    fn become_leader(
        &mut self,
        process: &ProcessState,
        ballot: Ballot,
        promises: &[(NodeRef, Promise<C>)],
        out: &mut Outbox<C>,
    ) {
        let (recovered, has_ended) = self.recover_entries(promises);
        self.log.truncate_suffix(self.chosen);
        let mut index = self.chosen;
        for entry in recovered {
            index += 1;
            self.log.put(index, ballot, entry);
        }
        // The leader may serve once the entry at `first_index` is decided. If the membership has ended, it
        // never does.
        let mut first_index = Index::MAX;
        if !has_ended {
            first_index = index + 1;
            self.log.put(
                first_index,
                ballot,
                Arc::new(Entry { created_by: ballot, command: EntryPayload::NewLeader }),
            );
        }
        self.accepted_up_to = self.log.last();
        // Sending starts after what a follower has reported as decided. Without its promise, it is assumed to
        // be as far as this replica, and reports a gap if not.
        let follower = |node: &NodeRef| {
            let reported = promises.iter().find(|p| p.0.id == node.id).map(|p| p.1.chosen);
            FollowerProgress::new(
                *node,
                reported.unwrap_or(self.chosen).clamp(self.log.truncated(), self.accepted_up_to),
            )
        };
        let followers = self.members.nodes.iter().filter(|n| n.id != process.me.id).map(follower).collect();
        self.role =
            Role::Leader(Box::new(Leader::new(process.me, ballot, first_index, has_ended, followers)));
        self.announce_leadership(process, out);
        self.replicate(process, out);
        self.decide(process, out);
    }

    /// The entries after `chosen` that may be decided: for each index, the one with the highest ballot. Stops
    /// at the first gap or at an entry that ends the membership. The flag is true in the latter case.
    fn recover_entries(&self, promises: &[(NodeRef, Promise<C>)]) -> (Vec<Arc<Entry<C>>>, bool) {
        let mut recovered = Vec::new();
        let mut led_by = self.led_by;
        let mut index = self.chosen;
        loop {
            index += 1;
            let own = self.log.get(index).map(|a| (a.ballot, &a.entry));
            let reported = promises.iter().filter_map(|p| p.1.get(index));
            let Some((_, entry)) = own.into_iter().chain(reported).max_by_key(|(b, _)| *b) else {
                return (recovered, false);
            };
            recovered.push(Arc::clone(entry));
            if ends_membership(entry, led_by) {
                return (recovered, true);
            }
            if matches!(entry.command, EntryPayload::NewLeader) {
                led_by = entry.created_by;
            }
        }
    }
}
