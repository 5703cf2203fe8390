//! The last entry of a membership: who may be named, and what follows when it is applied.
//!
//! Keeps:
//! 1. Whoever is named is a present member, or was filled, and the log is kept from there on.
//! 2. A quorum of the next members are present ones that have everything; a lone member may add one without that.
//! 3. Who was left out keeps its replica until the next members have decided something.

use super::{Event, Outbox, Replica, Role, Wait};
use crate::entry::{Command, Index, Membership};
use crate::message::Body;
use crate::process::Process;
use ring::{NodeId, NodeRef};

/// Why members are not changed now. Nothing was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// This replica does not lead, does not serve yet, or its membership ends already.
    NotLeading,
    /// They are the same.
    Same,
    /// One of them was not filled, or does not answer.
    NotFilled(NodeId),
    /// Too few of the present members answer and have everything.
    TooFew,
}

/// A node that is to be a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Newcomer {
    node: NodeRef,
    /// It has everything up to here.
    pub(super) index: Index,
    is_whole: bool,
}

/// Calls of [`Replica::tend`] during which those who were left out are told so.
const FORMER_TOLD_MAX: u32 = 32;

/// Entries that a newcomer may lack when it is named.
const NEAR: u64 = 4096;

impl<C> Replica<C> {
    /// A node is being filled with the state as it is now: what follows is kept for it, until it is welcomed or dismissed.
    pub fn expect(&mut self, node: NodeRef) {
        self.dismiss(node.id);
        self.newcomers.push(Newcomer { node, index: self.handed, is_whole: false });
    }

    /// A node has a whole replica up to there: it may be named as a member, and what it lacks is kept for it.
    pub fn welcome(&mut self, node: NodeRef, index: Index) -> bool {
        self.dismiss(node.id);
        if !self.is_leader() || index < self.log.cut() || self.members.contains(node.id) {
            return false;
        }
        self.newcomers.push(Newcomer { node, index, is_whole: true });
        true
    }

    /// The log is no longer kept for a node that was to come.
    pub fn dismiss(&mut self, node: NodeId) {
        self.newcomers.retain(|n| n.node.id != node);
    }

    /// Who has a whole replica and is no member.
    pub fn newcomers(&self) -> impl Iterator<Item = NodeRef> + '_ {
        self.newcomers.iter().filter(|n| n.is_whole).map(|n| n.node)
    }

    /// Whether nothing can be decided without this replica: it is one of two members at most, and has voted for no next ones. Those
    /// might know before it that they are the members.
    pub fn is_indispensable(&self, process: &Process) -> bool {
        self.is_member(process)
            && self.members.nodes.len() <= 2
            && !self.undecided().any(|(_, e)| matches!(e.command, Command::Members(_)))
    }

    /// Whether an entry that is not decided yet names a node as a member.
    pub(super) fn is_named(&self, id: NodeId) -> bool {
        self.undecided()
            .any(|(_, e)| matches!(&e.command, Command::Members(nodes) if nodes.iter().any(|n| n.id == id)))
    }

    /// Whether this member has accepted nearly everything: under load nobody ever has all.
    fn keeps_up(&self, id: NodeId) -> bool {
        let Role::Leader(l) = &self.role else { return false };
        let last = self.log.last();
        id == l.me.id || l.followers.iter().any(|f| f.node.id == id && f.up_to > 0 && f.up_to + NEAR >= last)
    }

    /// Takes the next step from the present members to the wanted ones, if one is possible now: a membership changes only
    /// as far as a quorum of the next one has everything. The proved dead leave first. `answers` says who has just answered.
    /// Gives the members that it proposed. Newcomers that are not wanted any more are dismissed.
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

    /// Proposes the next members. `answers` says who has just answered.
    ///
    /// # Errors
    ///
    /// A [`Refusal`]; it may be tried again later.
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

    /// The last entry of the membership is applied.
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
            // Whoever led is the first to know, and says so; then it answers nothing more.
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
                // Whoever led is likely to lead on, and to name it next.
                self.newcomers.push(new);
            }
        }
        out.events.push(Event::Members);
        out.events.push(Event::Leaderless(wait));
    }

    /// The present members have decided something: whoever was left out may forget. It is told a few times, ever more
    /// rarely, as it may think that it follows somebody and ask nobody. False once that is enough.
    pub(super) fn tell_former(&mut self, out: &mut Outbox<C>) -> bool {
        if self.former.is_empty() {
            return false;
        }
        self.former_told += 1;
        if self.former_told.is_power_of_two() {
            // Who is on its way back has a new replica, and must not forget that.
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

    /// Whoever was left out and has not heard asks the present members. Who was filled to come waits with that for the
    /// leader to name it.
    pub fn ask_whether_over(&self, process: &Process, out: &mut Outbox<C>) {
        if !self.is_member(process) {
            for to in &self.members.nodes {
                self.ask(*to, out);
            }
        }
    }

    /// Notes how far a newcomer is. False if it is none.
    pub(super) fn note_newcomer(&mut self, id: NodeId, chosen: Index) -> bool {
        let newcomer = self.newcomers.iter_mut().find(|n| n.node.id == id);
        newcomer.map(|n| n.index = n.index.max(chosen)).is_some()
    }
}
