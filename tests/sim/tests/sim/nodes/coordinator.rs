//! Kills a node after each message that it sends during a transaction. The transaction must be atomic, agree
//! with what its client was told, and leave no lock behind.

use core::time::Duration;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::{Step, TxLog};
use messages::{Failure, Reply, Request, RequestId};
use ring::{Partitions, Space};
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::NetworkConditions;
use std::thread;
use store::{Change, CommitId, CommitSessionId, Condition, Key, Value};

/// The transaction under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Shape {
    /// Writes two keys.
    Blind,
    /// Writes two keys and validates a read of a third.
    Validating,
    /// Takes two calls. The commit is retried at another node if it gets no reply.
    Logged,
}

struct Run {
    hosts: Hosts,
}

fn put(key: &str, value: i64) -> Step {
    let change = Change::Put { value: Value::int(value), condition: Condition::Always };
    Step { key: Key::new(key.as_bytes()), change: Some(change) }
}

fn get(key: &str) -> Step {
    Step { key: Key::new(key.as_bytes()), change: None }
}

fn committing(steps: Vec<Step>) -> TxRequest {
    TxRequest { steps, commit: true, ..TxRequest::default() }
}

impl Run {
    /// A ring of five with three keys that have the value 0.
    fn new(seed: u64, is_hinted: bool) -> Run {
        let mut run = Run { hosts: Hosts::new(seed).with_own_logs().formed(5) };
        let hint_per_mille = if is_hinted { 1000 } else { 0 };
        let reliable = NetworkConditions::reliable(Duration::from_micros(300));
        run.hosts.cluster.network().set_conditions(NetworkConditions { hint_per_mille, ..reliable });
        run.transact(1, committing(vec![put("a", 0), put("b", 0), put("c", 0)]));
        run.hosts.until("no transaction is in flight", |h| h.cluster.unfinished().is_none());
        run
    }

    /// Submits a transaction to `host`, or to the next running host.
    fn begin(&mut self, host: u16, request: TxRequest) -> RequestId {
        let runs = |h: &u16| self.hosts.cluster.processes().any(|p| p.me.addr == sim::network::address(*h));
        let host = (host..=5).chain(1..host).find(runs).expect("four nodes live");
        self.hosts.submit(host, Request::Transact(Box::new(request)))
    }

    /// Retries a transaction until it commits, and returns its results.
    fn transact(&mut self, host: u16, request: TxRequest) -> Vec<Reply> {
        for _ in 0..20 {
            let id = self.begin(host, request.clone());
            if let Some(Reply::Transacted(t)) = self.hosts.reply(id)
                && matches!(t.outcome, TxOutcome::Committed(_))
            {
                // Each write reports its version, whatever the order in which locks were granted.
                assert!(!t.results.iter().any(|r| matches!(r, Reply::Changed { version: 0, .. })), "{t:?}");
                return t.results;
            }
        }
        panic!("no transaction succeeds");
    }

    /// The outcome reported to the client: committed, not applied, or `None` for unknown.
    fn await_outcome(&mut self, id: RequestId) -> (Option<bool>, TxLog) {
        match self.hosts.reply(id) {
            Some(Reply::Transacted(t)) => match t.outcome {
                TxOutcome::Open => (None, t.log),
                TxOutcome::Committed(_) => (Some(true), t.log),
                TxOutcome::Failed(_) | TxOutcome::Conflict(_) | TxOutcome::Denied(_) => (Some(false), t.log),
            },
            Some(Reply::Failed(f)) if !matches!(f, Failure::Unknown { .. }) => {
                (Some(false), TxLog::default())
            }
            _ => (None, TxLog::default()),
        }
    }

    /// Runs the transaction at the last node.
    fn execute(&mut self, shape: Shape) -> Option<bool> {
        let writes = vec![put("a", 1), put("b", 1)];
        let request = match shape {
            Shape::Blind => committing(writes),
            Shape::Validating => committing([vec![get("c")], writes].concat()),
            Shape::Logged => TxRequest { steps: vec![get("a"), get("b"), get("c")], ..TxRequest::default() },
        };
        let id = self.begin(5, request);
        let (reported, log) = self.await_outcome(id);
        if shape != Shape::Logged || reported.is_some() || log.entries.is_empty() {
            return reported;
        }
        let op = Some(CommitId { session: CommitSessionId(77), seq: 1 });
        let steps = vec![put("a", 1), put("b", 1)];
        let commit = TxRequest { log, steps, commit: true, op, ..TxRequest::default() };
        let id = self.begin(5, commit.clone());
        let reported = self.await_outcome(id).0;
        if reported.is_some() {
            return reported;
        }
        let id = self.begin(2, TxRequest { is_retry: true, ..commit });
        // A failure of the retry says nothing about the first request.
        match self.hosts.reply(id) {
            Some(Reply::Transacted(t)) => Some(matches!(t.outcome, TxOutcome::Committed(_))),
            _ => None,
        }
    }

    fn values(&mut self, host: u16) -> Vec<Option<Value>> {
        let results = self.transact(host, committing(vec![get("a"), get("b"), get("c")]));
        results
            .into_iter()
            .filter_map(|r| if let Reply::Value { value, .. } = r { Some(value) } else { None })
            .collect()
    }
}

/// Kills `victim` after `effects` messages and replies. Returns false if the run ended before that.
fn kill(seed: u64, shape: Shape, victim: u16, effects: u64) -> bool {
    let what = format!("seed {seed}, {shape:?}, host {victim} killed after {effects} messages");
    let mut run = Run::new(seed, effects.is_multiple_of(2));
    let node = run.hosts.at(victim);
    run.hosts.cluster.crash_after(node, effects, false);
    let reported = run.execute(shape);
    // Read immediately, to run into any leftover locks.
    let first = run.values(1);
    run.hosts.until(&format!("{what}: the ring became idle"), |h| {
        h.cluster.unfinished().is_none() && h.is_fully_replicated(h.cluster.processes().count())
    });
    let was_killed = run.hosts.cluster.processes().all(|p| p.me.id != node);
    run.hosts.cluster.cancel_pending_crash(sim::network::address(victim));
    let last = run.values(2);
    let int = |n: i64| Some(Value::int(n));
    let is_done = last == [int(1), int(1), int(0)];
    assert!(is_done || last == [int(0), int(0), int(0)], "{what}: partially applied: {last:?}");
    assert!(
        reported.is_none_or(|t| t == is_done),
        "{what}: reported {reported:?}, but the values are {last:?}"
    );
    assert!(
        first == last || reported.is_none() && first == [int(0), int(0), int(0)],
        "{what}: {first:?}, then {last:?}"
    );
    run.transact(3, committing(vec![put("a", 3), put("b", 3)]));
    was_killed
}

/// Tries every crash point until the transaction completes first. Returns the number of crash points.
fn kill_everywhere(seed: u64, shape: Shape, victim: u16) -> u64 {
    let one = |from: u64| (from..).step_by(2).find(|k| !kill(seed, shape, victim, *k)).unwrap_or(from);
    thread::scope(|t| {
        let other = t.spawn(|| one(1));
        one(0).max(other.join().expect("no panic in a run"))
    })
}

#[test]
fn the_keys_lie_in_partitions_of_their_own() {
    let partitions = Partitions::new(Space::new(3).expect("valid"), PARTITIONS).expect("valid");
    let [a, b, c] = ["a", "b", "c"].map(|k| partitions.locate(k.as_bytes()).0);
    assert!(a != b && b != c && a != c, "{a} {b} {c}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_coordinator_may_die_after_every_message() {
    for (seed, shape) in [(1, Shape::Blind), (2, Shape::Validating), (3, Shape::Logged)] {
        let n = kill_everywhere(seed, shape, 5);
        println!("{shape:?}: {n} messages and replies of the coordinator");
        assert!(n > 6, "{shape:?}: only {n}");
    }
}

#[test]
#[ignore = "slow"]
fn any_node_may_die_after_every_message() {
    for seed in 4..=5 {
        for shape in [Shape::Blind, Shape::Validating, Shape::Logged] {
            for victim in 1..=5 {
                let n = kill_everywhere(seed, shape, victim);
                println!("seed {seed}, {shape:?}, host {victim}: {n}");
            }
        }
    }
}
