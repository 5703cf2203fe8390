//! One simulated process, which fulfils the caller's contract of [`paxos::Replica`].

use super::breach::Breach;
use super::context::{Context, PARTITIONS, number};
use super::message::{Call, Outcome, Records, Say, Work};
use paxos::{Body, Command, Entry, Event, Index, Message, Outbox, Process, Replica, Wait};
use ring::{NodeId, NodeRef};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A partition's replica and the state that its caller keeps for it.
#[derive(Default)]
pub struct Part {
    pub replica: Option<Replica<u32>>,
    pub records: Records,
    /// Snapshots that end below this index are rejected.
    pub forgotten: Index,
    /// When to campaign. A new replica has no leader, so it starts with an election scheduled.
    pub elects_at: Option<u64>,
    /// The source and start time of the pending snapshot request.
    filling: Option<(NodeRef, u64)>,
    /// The receiver and start time of each snapshot sent.
    given: Vec<(NodeId, u64)>,
    /// Consecutive ticks without a leader or without being a member.
    pub lost: u32,
    writes: Vec<(Index, u32, Call)>,
    /// Pending reads: the leadership check that confirms each, and the index that it must wait for.
    reads: Vec<(u64, Index, Call)>,
    /// For [`Breach::ChosenBelieved`]: every entry proposed to this replica.
    pub accepted: BTreeMap<Index, Arc<Entry<u32>>>,
}

pub struct Node {
    pub process: Process,
    pub parts: Vec<Part>,
    heard: BTreeMap<NodeId, u64>,
    out: Outbox<u32>,
}

impl Node {
    pub fn new(me: NodeRef) -> Node {
        let parts = (0..PARTITIONS).map(|_| Part::default()).collect();
        Node { process: Process::new(me), parts, heard: BTreeMap::new(), out: Outbox::default() }
    }

    fn me(&self) -> usize {
        number(self.process.me.id)
    }

    fn send(&self, to: NodeRef, say: Say, cx: &mut Context) {
        if to.id != self.process.me.id {
            cx.sent.push((self.process.me, to, say));
        }
    }

    pub fn on_say(&mut self, from: NodeRef, say: Say, cx: &mut Context) {
        match say {
            Say::Log(p, message) => self.on_log(p, from, message, cx),
            Say::Confirm(question) => {
                let number = self.process.number(from.id);
                self.send(from, Say::Confirmed(question, number), cx);
            }
            Say::Confirmed(question, number) => {
                self.process.answered(from.id, question, number);
                for p in 0..PARTITIONS {
                    self.settle(p, cx);
                }
            }
            Say::Invite(p, cut) => match &self.parts[p].replica {
                Some(r) if r.chosen() >= cut => self.send(from, Say::Whole(p, r.chosen()), cx),
                Some(_) | None => self.fill_from(p, from, cx),
            },
            Say::FillMe(p) => {
                let part = &mut self.parts[p];
                if let Some(r) = &mut part.replica {
                    r.expect(from);
                    part.given.push((from.id, cx.now));
                    let filling = Say::Filling(p, r.snapshot(), part.records);
                    self.send(from, filling, cx);
                }
            }
            Say::Filling(p, snapshot, records) => self.on_filling(p, from, snapshot, records, cx),
            Say::Whole(p, index) => {
                if let Some(r) = &mut self.parts[p].replica {
                    r.welcome(from, index);
                }
            }
            Say::Request(p, call, work) => self.on_request(p, call, work, cx),
            Say::NotHere(p) => {
                if let Some(r) = self.parts[p].replica.as_mut().filter(|r| r.leader() == Some(from)) {
                    r.lose_leader(&mut self.out);
                    self.settle(p, cx);
                }
            }
        }
    }

    fn on_log(&mut self, p: usize, from: NodeRef, message: Message<u32>, cx: &mut Context) {
        if let Some(r) = &mut self.parts[p].replica {
            r.handle(&mut self.process, from, message, &mut self.out);
            self.settle(p, cx);
        } else if message.wants_replica(self.parts[p].forgotten) {
            self.fill_from(p, from, cx);
        } else if matches!(message.body, Body::Ask { .. }) {
            self.send(from, Say::NotHere(p), cx);
        }
    }

    /// Called when broken connections are restored. Catches up, since the leader may have moved on.
    pub fn reconnect(&mut self, cx: &mut Context) {
        for p in 0..PARTITIONS {
            if let Some(r) = &self.parts[p].replica
                && let Some(leader) = r.leader()
            {
                r.ask(leader, &mut self.out);
                self.settle(p, cx);
            }
        }
    }

    fn on_request(&mut self, p: usize, call: Call, work: Work, cx: &mut Context) {
        let part = &mut self.parts[p];
        let leader = part.replica.as_ref().and_then(|r| r.leader()).map(|l| number(l.id));
        let serves = part.replica.as_ref().is_some_and(|r| r.serves());
        let (Some(r), true) = (&mut part.replica, serves) else {
            return cx.answers.push((call, Outcome::Refused(leader)));
        };
        match work {
            Work::Write(write) => match r.propose(write) {
                Some(index) => {
                    part.writes.push((index, write, call));
                    cx.asked.insert((p, write), call);
                }
                None => cx.answers.push((call, Outcome::Refused(None))),
            },
            Work::Read => {
                let question = self.process.ask();
                part.reads.push((question, r.sent(), call));
                if cx.plan.confirms_by_process {
                    for to in r.members().nodes.clone() {
                        self.send(to, Say::Confirm(question), cx);
                    }
                } else {
                    r.ask_for_votes(&self.process, &mut self.out);
                }
            }
        }
        // Sometimes delay replication, so that proposals are batched.
        if cx.draw.permille(500)
            && let Some(r) = &mut self.parts[p].replica
        {
            r.replicate(&self.process, &mut self.out);
        }
        self.settle(p, cx);
    }

    fn fill_from(&mut self, p: usize, from: NodeRef, cx: &mut Context) {
        if self.parts[p].filling.is_none() {
            self.parts[p].filling = Some((from, cx.now));
            self.send(from, Say::FillMe(p), cx);
        }
    }

    fn on_filling(
        &mut self,
        p: usize,
        from: NodeRef,
        snapshot: paxos::Snapshot,
        records: Records,
        cx: &mut Context,
    ) {
        let part = &mut self.parts[p];
        if part.filling.take_if(|f| f.0 == from).is_none() {
            return;
        }
        let index = snapshot.index;
        if index < part.forgotten && cx.breach != Breach::FilledWithLess {
            return;
        }
        match &mut part.replica {
            Some(r) if cx.breach != Breach::FillingDropsVotes => {
                if !r.refill(snapshot, &mut self.out) {
                    return;
                }
            }
            Some(r) if r.chosen() >= index => return,
            Some(_) | None => {
                part.replica = Some(Replica::filled(snapshot));
                part.elects_at = Some(cx.now + 5 + cx.draw.below(cx.plan.election_wait_max));
            }
        }
        part.records = records;
        cx.fillings += 1;
        let me = self.me();
        cx.say(|| format!("{me}/{p} installs a snapshot at {index} from {}", number(from.id)));
        self.send(from, Say::Whole(p, index), cx);
        self.settle(p, cx);
    }

    /// Runs after every replica call: applies decided entries, handles events, then sends messages.
    fn settle(&mut self, p: usize, cx: &mut Context) {
        loop {
            self.apply(p, cx);
            if self.out.events.is_empty() {
                break;
            }
            for event in std::mem::take(&mut self.out.events) {
                self.on_event(p, event, cx);
            }
        }
        self.answer_reads(p, cx);
        for (to, message) in std::mem::take(&mut self.out.messages) {
            self.send(to, Say::Log(p, message), cx);
        }
    }

    fn apply(&mut self, p: usize, cx: &mut Context) {
        let part = &mut self.parts[p];
        let Some(r) = &mut part.replica else { return };
        let mut is_new = false;
        while let Some((index, entry)) = r.next_decided() {
            is_new = true;
            if index != part.records.at + 1 {
                cx.oracle.fail(format!("partition {p}: {index} is delivered after {}", part.records.at));
            }
            part.records.at = index;
            cx.oracle.decided(p, index, &entry);
            let Command::Apply(write) = entry.command else { continue };
            part.records.sum = part.records.sum.wrapping_mul(31).wrapping_add(u64::from(write));
            if !r.is_leader()
                && let Some(call) = cx.asked.get(&(p, write))
            {
                cx.answers.push((*call, Outcome::Written));
            }
            part.writes.retain(|(at, expected, call)| {
                if *at == index && *expected == write {
                    cx.answers.push((*call, Outcome::Written));
                }
                *at > index
            });
        }
        if is_new {
            cx.oracle.members(p, r.chosen(), r.members());
        }
    }

    fn answer_reads(&mut self, p: usize, cx: &mut Context) {
        let part = &mut self.parts[p];
        let Some(r) = &mut part.replica else { return part.reads.clear() };
        if !r.is_leader() {
            for (_, _, call) in part.reads.drain(..) {
                cx.answers.push((call, Outcome::Refused(None)));
            }
        }
        part.reads.retain(|(question, after, call)| {
            let needed =
                if cx.breach == Breach::ConfirmedBefore { question.saturating_sub(4) } else { *question };
            let is_confirmed = r.is_confirmed(&self.process, needed) || cx.breach == Breach::ReadUnconfirmed;
            let is_shown = *after <= r.chosen() || cx.breach == Breach::ReadTooSoon;
            if is_confirmed && is_shown {
                cx.answers.push((*call, Outcome::Read(part.records.at)));
            }
            !(is_confirmed && is_shown)
        });
    }

    fn on_event(&mut self, p: usize, event: Event, cx: &mut Context) {
        let me = self.me();
        cx.say(|| format!("{me}/{p} {event:?}"));
        if self.parts[p].replica.is_none() {
            return;
        }
        match event {
            Event::Leaderless(wait) => {
                let is_first = || {
                    let nodes = &self.parts[p].replica.as_ref().unwrap().members().nodes;
                    let mut living =
                        nodes.iter().map(|n| number(n.id)).filter(|n| *n == me || !cx.is_silent(me, *n));
                    living.next() == Some(me)
                };
                let is_due = wait == Wait::None || wait == Wait::UnlessFirst && is_first();
                if is_due && cx.breach != Breach::OnlyTheDeadAreFollowed {
                    self.elect(p, cx);
                } else if wait == Wait::UnlessFirst || cx.breach != Breach::OnlyTheDeadAreFollowed {
                    self.parts[p].elects_at = Some(cx.now + 5 + cx.draw.below(cx.plan.election_wait_max));
                }
            }
            Event::Follows(_) | Event::Elected => self.parts[p].elects_at = None,
            Event::Members => {
                let r = self.parts[p].replica.as_ref().unwrap();
                if !r.is_member(&self.process) && cx.breach == Breach::ForgetAtOnce {
                    self.forget(p, r.chosen());
                }
            }
            Event::Lacks(node) => self.fill_from(p, node, cx),
            Event::Over(members) => self.forget(p, members.index),
        }
    }

    fn forget(&mut self, p: usize, index: Index) {
        let forgotten = self.parts[p].replica.as_ref().map_or(0, |r| r.chosen()).max(index);
        self.parts[p] = Part { forgotten: self.parts[p].forgotten.max(forgotten), ..Part::default() };
    }

    pub fn elect(&mut self, p: usize, cx: &mut Context) {
        self.parts[p].elects_at = None;
        if let Some(r) = &mut self.parts[p].replica {
            cx.elections += 1;
            r.elect(&mut self.process, &mut self.out);
        }
    }

    /// The caller's periodic work.
    pub fn tick(&mut self, cx: &mut Context) {
        let me = self.me();
        for other in cx.at.clone() {
            if !cx.is_silent(me, other) {
                self.heard.insert(cx.node(other).id, cx.now);
            }
        }
        for p in 0..PARTITIONS {
            self.tick_part(p, cx);
            self.settle(p, cx);
        }
    }

    fn tick_part(&mut self, p: usize, cx: &mut Context) {
        let me = self.me();
        let part = &mut self.parts[p];
        let has_failed = part.filling.take_if(|f| cx.now > f.1 + 150 + 2 * cx.plan.filling).is_some();
        let Some(r) = &mut part.replica else { return };
        if has_failed && let Some(leader) = r.leader() {
            // Another node may have offered a snapshot in the meantime.
            r.ask(leader, &mut self.out);
        }
        if let Some(leader) = r.leader()
            && leader.id != self.process.me.id
            && cx.is_silent(me, number(leader.id))
            && cx.draw.permille(400)
        {
            r.lose_leader(&mut self.out);
        }
        // Give up on learners that never acknowledged their snapshot.
        part.given.retain(|(node, at)| {
            let is_late = cx.now > at + 200 + 2 * cx.plan.filling;
            if is_late && r.newcomers().all(|n| n.id != *node) {
                r.dismiss(*node);
            }
            !is_late
        });
        if cx.plan.kept < 100 {
            r.shorten(cx.plan.kept);
        }
        let is_lost = r.leader().is_none() || !r.is_member(&self.process);
        part.lost = if is_lost { part.lost + 1 } else { 0 };
        if part.lost > 5 {
            // The known members may all have dropped the partition, so also ask a random node.
            r.ask_whether_over(&self.process, &mut self.out);
            let anybody = cx.draw.of(&cx.at);
            r.ask(cx.node(anybody), &mut self.out);
        }
        if cx.breach == Breach::DeadVote {
            super::breach::vote_for_dead(r, &mut self.process, &mut self.out);
        }
        r.tend(&self.process, &mut self.out);
        if r.is_leader() {
            if !part.reads.is_empty() && r.needs_votes(&self.process) {
                r.ask_for_votes(&self.process, &mut self.out);
            }
            if let Some((question, _, _)) = part.reads.last().copied() {
                for to in part.replica.as_ref().unwrap().members().nodes.clone() {
                    self.send(to, Say::Confirm(question), cx);
                }
            }
            self.lead(p, cx);
        } else if part.elects_at.is_some_and(|at| at <= cx.now) && r.leader().is_none()
            || !cx.is_healed && cx.draw.permille(cx.plan.usurp)
        {
            self.elect(p, cx);
        }
    }

    /// The leader's periodic work: reconfigures towards the target placement, and transfers leadership.
    fn lead(&mut self, p: usize, cx: &mut Context) {
        let now = cx.now;
        let (heard, is_careless) = (&self.heard, cx.breach == Breach::ManyAtOnce);
        let r = self.parts[p].replica.as_mut().unwrap();
        if !cx.is_healed && cx.draw.permille(cx.plan.hand_over) {
            let to = r.members().nodes[cx.draw.index(r.members().nodes.len())];
            r.hand_over(to.id, &mut self.out);
        }
        // A large membership tolerates adding a node that has just died. A small one would lose its quorum.
        let is_small = r.members().nodes.len() < 3 || cx.wanted[p].len() < 3;
        let lives = &cx.lives;
        let is_there = |id| !is_small || lives[number(id)].is_alive && !lives[number(id)].is_replaced;
        let answers = |id| is_careless || is_there(id) && heard.get(&id).is_some_and(|at| now < at + 60);
        let wanted = cx.wanted(p);
        if let Some(next) = r.move_towards(&self.process, &wanted, answers) {
            let next: Vec<_> = next.iter().map(|n| n.id).collect();
            let me = number(self.process.me.id);
            cx.say(|| format!("{me}/{p} proposes {next:?} at {}", r.last()));
            cx.oracle.logs[p].proposed.push((r.last(), next));
            r.replicate(&self.process, &mut self.out);
        }
        let newcomers: Vec<_> = r.newcomers().collect();
        let (cut, members) = (r.last() - r.kept(), r.members().clone());
        for new in wanted.into_iter().filter(|n| !members.contains(n.id)) {
            if newcomers.iter().all(|n| n.id != new.id) || cx.draw.permille(100) {
                self.send(new, Say::Invite(p, cut), cx);
            }
        }
    }
}
