//! Durable replicas whose leader announces its syncs: every order of a few events, and random orders of many.
//!
//! Each state is checked for:
//! 1. Agreement, also with what a replica had decided before it lost power.
//! 2. Durability: a quorum has synced every entry that any replica decides.
//! 3. Reads: no replica has decided more than [`Replica::highest_sent`] of a leader that a quorum still
//!    follows.
//! 4. Votes: the decided index in a vote is synced before the vote is sent.

#![allow(clippy::unwrap_used, reason = "these are tests")]

use crate::support::rng::SeededRng;
use crate::support::scripted::{self, A, B, C};
use core::hash::{Hash, Hasher};
use paxos::{Entry, Index, LogUpdate, Outbox, PaxosBody, PaxosMessage, ProcessState, Replica, SyncPoint};
use ring::{NodeId, NodeKind, NodeRef};
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

fn node(n: usize) -> NodeRef {
    let node = scripted::node(n);
    NodeRef { id: NodeId::new(NodeKind::Durable, node.id.0), ..node }
}

fn number(id: NodeId) -> usize {
    usize::try_from(id.0 >> 48).unwrap() - 1
}

type Sent = (usize, usize, PaxosMessage<char>);

#[derive(Clone, Debug)]
struct Host {
    process: ProcessState,
    replica: Replica<char>,
    /// The replica that a restart would yield.
    disk: Replica<char>,
    /// The update that is being synced, and the messages that wait for it.
    in_flight: Option<(LogUpdate<char>, SyncPoint, Vec<Sent>)>,
    /// The messages that wait for the next update.
    held: Vec<Sent>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Deliver(usize),
    Sync(usize),
    Campaign(usize),
    /// A proposal for which the second node waits.
    Write(usize, usize),
    /// The replica proposes to remove that node.
    Remove(usize, usize),
    Tick(usize),
    CutPower(usize),
}

#[derive(Clone, Debug)]
struct State {
    hosts: Vec<Host>,
    /// Messages in flight, sorted by connection and in FIFO order within each.
    sent: Vec<Sent>,
    decided: BTreeMap<Index, Arc<Entry<char>>>,
    /// The steps other than deliveries and syncs that may still happen.
    budget: Vec<Step>,
}

impl State {
    /// Idle replicas that `A` leads.
    fn new(members: usize) -> State {
        let host = |n| {
            let mut replica = Replica::bootstrap((0..members).map(node).collect());
            replica.take_checkpoint();
            let process = ProcessState::new(node(n));
            Host { process, disk: replica.clone(), replica, in_flight: None, held: Vec::new() }
        };
        let hosts = (0..members).map(host).collect();
        let mut state = State { hosts, sent: Vec::new(), decided: BTreeMap::new(), budget: Vec::new() };
        state.take(Step::Campaign(A));
        state.settle();
        assert!(state.hosts[A].replica.is_serving());
        state
    }

    fn settle(&mut self) {
        while let Some(step) = self.steps().first().copied() {
            self.take(step);
        }
    }

    /// Calls a replica, and then does what its caller must. An update is written only if a vote needs it.
    fn call(
        &mut self,
        n: usize,
        call: impl FnOnce(&mut Replica<char>, &mut ProcessState, &mut Outbox<char>),
    ) {
        let (host, mut out) = (&mut self.hosts[n], Outbox::default());
        call(&mut host.replica, &mut host.process, &mut out);
        assert_eq!(host.replica.violation(&host.process), None);
        for (to, message) in out.messages {
            let queue = match &mut host.in_flight {
                _ if !message.body.requires_sync() => &mut self.sent,
                _ if host.replica.has_unwritten_vote() => &mut host.held,
                Some((.., held)) => held,
                None => &mut self.sent,
            };
            queue.push((n, number(to.id), message));
        }
        self.sent.sort_by_key(|m| (m.0, m.1));
        let decided: Vec<_> = core::iter::from_fn(|| host.replica.next_decided()).collect();
        if host.in_flight.is_none() && (host.replica.has_unwritten_vote() || !host.held.is_empty()) {
            let (update, point) = host.replica.take_update().unwrap();
            host.in_flight = Some((update, point, core::mem::take(&mut host.held)));
        }
        for (index, entry) in decided {
            let has =
                |h: &&Host| h.disk.chosen() >= index || h.disk.undecided().any(|e| e == (index, &entry));
            assert!(self.hosts.iter().filter(has).count() >= 2, "no quorum has synced {index}: {self:#?}");
            assert_eq!(*self.decided.entry(index).or_insert(Arc::clone(&entry)), entry, "the logs diverge");
        }
    }

    /// The steps that are possible. A broken connection is modelled as one that delivers nothing more.
    fn steps(&self) -> Vec<Step> {
        let link = |i: usize| (self.sent[i].0, self.sent[i].1);
        let deliveries = (0..self.sent.len()).filter(|i| *i == 0 || link(i - 1) != link(*i));
        let syncs = (0..self.hosts.len()).filter(|n| self.hosts[*n].in_flight.is_some());
        let is_possible = |step: &Step| {
            let (Step::Write(n, _) | Step::Remove(n, _)) = step else { return true };
            self.hosts[*n].replica.is_leader()
        };
        let others = self.budget.iter().copied().filter(is_possible);
        deliveries.map(Step::Deliver).chain(syncs.map(Step::Sync)).chain(others).collect()
    }

    fn take(&mut self, step: Step) {
        if let Some(at) = self.budget.iter().position(|s| *s == step) {
            self.budget.remove(at);
        }
        match step {
            Step::Deliver(i) => {
                let (from, to, message) = self.sent.remove(i);
                self.call(to, |r, p, out| r.handle(p, node(from), message, out));
            }
            Step::Sync(n) => {
                let host = &mut self.hosts[n];
                let (update, point, held) = host.in_flight.take().unwrap();
                assert!(host.disk.replay(update));
                while host.disk.next_decided().is_some() {}
                self.sent.extend(held);
                self.call(n, |r, p, out| r.on_synced(p, point, out));
            }
            Step::Campaign(n) => self.call(n, |r, p, out| r.campaign(p, out)),
            Step::Write(n, gateway) => self.call(n, |r, p, out| {
                if let Some(index) = r.propose('w') {
                    r.announce_to(node(gateway).id, index);
                    r.replicate(p, out);
                }
            }),
            Step::Remove(n, removed) => self.call(n, |r, p, out| {
                let next = (0..3).filter(|m| *m != removed).map(node).collect();
                if r.propose_members(p, next, |_| true).is_ok() {
                    r.replicate(p, out);
                }
            }),
            Step::Tick(n) => self.call(n, |r, p, out| _ = r.tick(p, out)),
            Step::CutPower(n) => {
                let host = &mut self.hosts[n];
                (host.replica, host.in_flight, host.held) = (host.disk.clone(), None, Vec::new());
                for other in (0..self.hosts.len()).filter(|other| *other != n) {
                    self.call(other, |r, p, out| r.on_member_restarted(p, node(n).id, out));
                }
            }
        }
        self.check();
    }

    fn check(&self) {
        let decided = self.decided.keys().next_back().copied().unwrap_or(0);
        for leader in self.hosts.iter().filter(|h| h.replica.is_serving()) {
            let (r, members) = (&leader.replica, leader.replica.members());
            let follows = |id| self.hosts[number(id)].replica.promised() == r.promised();
            if r.has_quorum(&leader.process, follows) {
                assert!(r.highest_sent() >= decided, "a read of {members:?} misses {decided}: {self:#?}");
            }
        }
        for (from, _, message) in &self.sent {
            if let PaxosBody::Accepted { chosen, .. } | PaxosBody::Promise { chosen, .. } = message.body {
                assert!(self.hosts[*from].disk.chosen() >= chosen, "{message:?} is not synced");
            }
        }
    }

    /// Whether a follower has decided an entry before its leader.
    fn is_follower_ahead(&self) -> bool {
        let chosen = self.decided.keys().next_back().copied();
        self.hosts.iter().any(|h| {
            h.replica.highest_sent() > h.replica.chosen() && Some(h.replica.highest_sent()) == chosen
        })
    }
}

/// Visits every state that these steps can reach.
fn search(members: usize, budget: &[Step]) {
    let fingerprint = |state: &State| {
        let mut hasher = DefaultHasher::new();
        format!("{state:?}").hash(&mut hasher);
        hasher.finish()
    };
    let (mut seen, mut ahead) = (BTreeSet::new(), 0);
    let mut queue = vec![State { budget: budget.to_vec(), ..State::new(members) }];
    while let Some(state) = queue.pop() {
        ahead += u32::from(state.is_follower_ahead());
        for step in state.steps() {
            let mut next = state.clone();
            next.take(step);
            if seen.insert(fingerprint(&next)) {
                queue.push(next);
            }
        }
    }
    println!("{} states, {ahead} with a follower ahead", seen.len());
    assert!(ahead > 0, "in some states a follower decides first");
}

#[test]
fn a_write_is_safe_in_every_order_with_a_power_cut() {
    search(3, &[Step::Write(A, B), Step::CutPower(A)]);
    search(3, &[Step::Write(A, B), Step::CutPower(B)]);
}

#[test]
fn a_write_is_safe_in_every_order_with_an_election() {
    search(2, &[Step::Write(A, B), Step::Campaign(B), Step::CutPower(A)]);
    search(3, &[Step::Write(A, B), Step::Campaign(C)]);
}

#[test]
fn a_write_is_safe_in_every_order_with_the_removal_of_its_leader() {
    search(3, &[Step::Write(A, B), Step::Remove(A, A)]);
}

#[test]
fn writes_are_safe_in_random_orders_with_elections_power_cuts_and_reconfigurations() {
    let (mut ahead, mut reconfigured) = (0, 0);
    for seed in 1..=2000 {
        let (mut rng, mut state) = (SeededRng::new(seed), State::new(3));
        for _ in 0..300 {
            let (n, other, steps) = (rng.index(3), rng.index(3), state.steps());
            let step = match rng.index(200) {
                0..3 => Step::Campaign(n),
                3..5 => Step::CutPower(n),
                5 => Step::Remove(n, other),
                6..12 => Step::Tick(n),
                // Messages overtake each other, and are lost or duplicated.
                12..24 if !state.sent.is_empty() => {
                    let at = rng.index(state.sent.len());
                    match rng.index(3) {
                        0 => _ = state.sent.remove(at),
                        1 => state.sent.insert(at, state.sent[at].clone()),
                        _ => state.take(Step::Deliver(at)),
                    }
                    continue;
                }
                60.. if !steps.is_empty() => steps[rng.index(steps.len())],
                _ => Step::Write(n, other),
            };
            state.take(step);
            ahead += u32::from(state.is_follower_ahead());
        }
        reconfigured += u32::from(state.hosts[A].replica.members().index > 0);
    }
    assert!(ahead > 1000 && reconfigured > 100, "{ahead} early decisions, {reconfigured} reconfigurations");
}

/// The receiver and the index of each announcement in flight.
fn announcements(state: &State) -> Vec<(usize, Index)> {
    let up_to =
        |m: &Sent| if let PaxosBody::Synced { up_to, .. } = m.2.body { Some((m.1, up_to)) } else { None };
    state.sent.iter().filter_map(up_to).collect()
}

fn deliver(state: &mut State, from: usize, to: usize) {
    while let Some(at) = state.sent.iter().position(|m| (m.0, m.1) == (from, to)) {
        state.take(Step::Deliver(at));
    }
}

#[test]
fn a_leader_announces_only_awaited_entries_and_only_to_the_follower_that_waits() {
    let mut s = State::new(3);
    for gateway in [A, B, A] {
        s.take(Step::Write(A, gateway));
    }
    let last = s.hosts[A].replica.last();
    s.take(Step::Sync(A));
    assert_eq!((announcements(&s), s.hosts[A].replica.highest_sent()), (vec![], last - 3));
    s.take(Step::Sync(A));
    assert_eq!((announcements(&s), s.hosts[A].replica.highest_sent()), (vec![(B, last - 1)], last - 1));
}

#[test]
fn a_leader_announces_nothing_that_is_decided_or_that_needs_a_third_vote() {
    let mut s = State::new(3);
    s.take(Step::Write(A, B));
    deliver(&mut s, A, C);
    s.take(Step::Sync(C));
    deliver(&mut s, C, A);
    s.take(Step::Sync(A));
    assert_eq!((announcements(&s), s.hosts[A].replica.chosen()), (vec![], s.hosts[A].replica.last()));

    let mut s = State::new(4);
    s.take(Step::Write(A, B));
    s.take(Step::Sync(A));
    assert_eq!(announcements(&s), []);
}

#[test]
fn a_follower_decides_at_its_own_sync_and_writes_that_only_when_it_votes_again() {
    let mut s = State::new(3);
    s.take(Step::Write(A, B));
    let index = s.hosts[A].replica.last();
    s.take(Step::Sync(A));
    deliver(&mut s, A, B);
    assert!(s.hosts[B].replica.chosen() < index);
    s.take(Step::Sync(B));
    assert!(s.hosts[B].replica.chosen() == index && s.hosts[B].in_flight.is_none());

    assert!(!s.hosts[A].replica.is_learnt_by(&s.hosts[A].process, node(B).id, index), "its disk may be slow");
    deliver(&mut s, B, A);
    assert!(s.hosts[A].replica.is_learnt_by(&s.hosts[A].process, node(B).id, index));
    s.call(A, |r, p, out| r.send_empty_accepts(p, out));
    s.settle();
    assert_eq!(s.hosts[B].disk.chosen(), index);
}
