//! Small-scope model check: explores every delivery order on FIFO connections that may break, with three
//! members, two elections and one reconfiguration.

#![allow(clippy::unwrap_used, reason = "these are tests")]

use crate::support::scripted::{A, B, C, ScriptedGroup, node};
use core::fmt::Write;
use core::hash::Hasher;
use paxos::{ElectionDelay, Entry, Index, Outbox, PaxosMessage, ProcessState, Replica, ReplicaEvent};
use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::sync::Arc;

/// Hashes a value's `Debug` output.
#[derive(Default)]
struct DebugHasher(DefaultHasher);

impl Write for DebugHasher {
    fn write_str(&mut self, s: &str) -> core::fmt::Result {
        self.0.write(s.as_bytes());
        Ok(())
    }
}

fn fingerprint(value: &impl core::fmt::Debug) -> u64 {
    let mut print = DebugHasher::default();
    write!(print, "{value:?}").unwrap();
    print.0.finish()
}

#[derive(Clone, Debug)]
struct State {
    processes: Vec<ProcessState>,
    replicas: Vec<Replica<char>>,
    decided: Vec<Vec<(Index, Arc<Entry<char>>)>>,
    /// Messages in flight, sorted by connection and in FIFO order within each.
    sent: Vec<(usize, usize, PaxosMessage<char>)>,
    /// The nodes that may still campaign, write and reconfigure, respectively.
    candidates: Vec<usize>,
    writes: Vec<usize>,
    changes: Vec<usize>,
    /// Whether a leader goes on in the next membership.
    resumes: bool,
}

impl State {
    fn call(
        &mut self,
        n: usize,
        call: impl FnOnce(&mut Replica<char>, &mut ProcessState, &mut Outbox<char>),
    ) {
        let mut out = Outbox::default();
        call(&mut self.replicas[n], &mut self.processes[n], &mut out);
        if out.events.contains(&ReplicaEvent::Leaderless(ElectionDelay::None)) && self.resumes {
            self.replicas[n].campaign(&mut self.processes[n], &mut out);
        }
        while let Some(decided) = self.replicas[n].next_decided() {
            self.decided[n].push(decided);
        }
        for (to, message) in out.messages {
            let to = usize::try_from(to.id.0 >> 48).unwrap() - 1;
            self.sent.push((n, to, message));
        }
        self.sent.sort_by_key(|m| (m.0, m.1));
    }

    /// All successor states. A broken connection is modelled as one that delivers nothing more.
    fn next(&self) -> Vec<State> {
        let mut all = Vec::new();
        let is_first = |i: &usize| {
            *i == 0 || (self.sent[i - 1].0, self.sent[i - 1].1) != (self.sent[*i].0, self.sent[*i].1)
        };
        for i in (0..self.sent.len()).filter(is_first) {
            let mut next = self.clone();
            let (from, to, message) = next.sent.remove(i);
            next.call(to, |r, p, out| r.handle(p, node(from), message, out));
            all.push(next);
        }
        for (i, n) in self.candidates.iter().enumerate() {
            let mut next = self.clone();
            next.candidates.remove(i);
            next.call(*n, |r, p, out| r.campaign(p, out));
            all.push(next);
        }
        for (i, n) in self.writes.iter().enumerate().filter(|(_, n)| self.replicas[**n].is_serving()) {
            let mut next = self.clone();
            next.writes.remove(i);
            next.call(*n, |r, p, out| {
                r.propose(if *n == A { 'a' } else { 'b' });
                r.replicate(p, out);
            });
            all.push(next);
        }
        for n in self.changes.iter().filter(|n| self.replicas[**n].is_serving()) {
            let mut next = self.clone();
            next.changes.clear();
            next.call(*n, |r, p, out| {
                if r.propose_members(p, vec![node(A), node(B)], |_| true).is_ok() {
                    r.replicate(p, out);
                }
            });
            all.push(next);
        }
        all
    }

    fn check(&self) {
        for (one, other) in [(A, B), (A, C), (B, C)] {
            let agree = self.decided[one].iter().zip(&self.decided[other]).all(|(a, b)| a == b);
            assert!(agree, "the logs diverge: {:#?}", self.decided);
        }
    }
}

#[test]
#[ignore = "slow"]
fn replicas_agree_under_every_message_order() {
    println!("{} states", search(false));
}

#[test]
#[ignore = "slow"]
fn replicas_agree_under_every_message_order_when_a_leader_resumes() {
    println!("{} states", search(true));
}

/// Visits every reachable state and returns their number.
fn search(resumes: bool) -> usize {
    let stage = ScriptedGroup::new(3, 3);
    let start = State {
        processes: stage.processes,
        replicas: stage.replicas,
        decided: vec![Vec::new(); 3],
        sent: Vec::new(),
        candidates: vec![A, B],
        writes: Vec::new(),
        changes: vec![A],
        resumes,
    };
    let (mut seen, mut queue) = (BTreeSet::new(), vec![start]);
    let mut changed = 0;
    while let Some(state) = queue.pop() {
        state.check();
        changed += u32::from(state.replicas.iter().any(|r| r.members().index > 0));
        for next in state.next() {
            if seen.insert(fingerprint(&next)) {
                queue.push(next);
            }
        }
    }
    assert!(changed > 0, "some states include a reconfiguration");
    seen.len()
}
