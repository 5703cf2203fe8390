//! Transactions conflict only where they must, and none of them starves.

use super::txn_support::*;
use core::time::Duration;
use messages::api::{TxOutcome, TxRequest};
use messages::{Reply, Request, RequestId};
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::assert_matches;
use store::patch::Patch;
use store::{Change, Condition, Data, Value};

const ONE_WAY: Duration = Duration::from_millis(5);

fn ring() -> Hosts {
    let mut h = Hosts::new(1).with_own_logs().formed(3);
    h.cluster.network().set_conditions(NetworkConditions::reliable(ONE_WAY));
    h
}

fn transact(request: TxRequest) -> Request {
    Request::Transact(Box::new(request))
}

fn account(n: usize) -> String {
    format!("account/{}", n % 40)
}

fn put_for(ttl_ms: u64) -> Change {
    Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms }
}

/// Twelve clients in a closed loop.
struct Load<F> {
    request: F,
    open: [Option<RequestId>; 12],
    sent: usize,
}

impl<F: Fn(usize) -> TxRequest> Load<F> {
    fn start(h: &mut Hosts, request: F) -> Load<F> {
        let mut load = Load { request, open: [None; 12], sent: 0 };
        while load.sent < 100 {
            load.step(h);
        }
        load
    }

    fn step(&mut self, h: &mut Hosts) {
        for (open, host) in self.open.iter_mut().zip((1..=3).cycle()) {
            if let Some(id) = *open {
                let Some(reply) = h.take(id) else { continue };
                assert!(reply.as_ref().is_some_and(is_committed), "{reply:?}");
            }
            self.sent += 1;
            *open = Some(h.submit(host, transact((self.request)(self.sent))));
        }
        h.step();
    }

    /// The reply to a request that runs beside the load, and must not take long.
    fn beside(&mut self, h: &mut Hosts, request: Request) -> Reply {
        let (began, id) = (h.cluster.now(), h.submit(1, request));
        loop {
            assert!(h.cluster.now().since(began) < ONE_WAY * 200, "it starves");
            match h.take(id) {
                Some(reply) => return reply.expect("the node runs"),
                None => self.step(h),
            }
        }
    }
}

fn transfer(n: usize) -> TxRequest {
    one_call(vec![add(&account(n * 7), -1), add(&account(n * 11 + 1), 1)])
}

#[test]
fn readers_of_one_key_do_not_abort_each_other() {
    let mut h = ring();
    let logs: Vec<_> = (0..16).map(|n| open(&mut h, vec![get("rate"), add(&account(n), 1)])).collect();
    let submit = |(log, id)| h.submit(1, transact(with_id(id, log, Vec::new())));
    for id in logs.into_iter().zip(0..).map(submit).collect::<Vec<_>>() {
        assert!(h.reply(id).as_ref().is_some_and(is_committed));
    }
}

#[test]
fn large_transactions_commit_beside_small_ones() {
    let mut h = ring();
    let mut load = Load::start(&mut h, transfer);
    let reply = load.beside(&mut h, transact(one_call((0..40).map(|n| get(&account(n))).collect())));
    let Reply::Transacted(report) = reply else { panic!("{reply:?}") };
    let balance = |result: &Reply| {
        let Reply::Value { value, .. } = result else { panic!("{result:?}") };
        let Some(Data::Int(balance)) = value.as_ref().map(Value::decode) else { panic!("{value:?}") };
        i64::try_from(balance).expect("it is small")
    };
    assert_eq!((report.results.len(), report.results.iter().map(balance).sum::<i64>()), (40, 0));
    let twice = one_call((0..80).map(|n| add(&account(n), 1)).collect());
    assert!(is_committed(&load.beside(&mut h, transact(twice))));
}

#[test]
fn a_stall_that_is_over_does_not_prolong_a_deadlock() {
    let mut h = Hosts::new(1).with_own_logs().formed(3);
    let write_all = || transact(one_call((0..40).map(|n| add(&account(n), 1)).collect()));
    for _ in 0..5 {
        h.advance_ms(3000);
        let stalled = h.at(3);
        h.cluster.pause(stalled);
        h.advance_ms(600);
        h.cluster.resume(stalled).expect("no violation");
        h.advance_ms(20);
        let began = h.cluster.now();
        for id in [1, 2, 3].map(|host| h.submit(host, write_all())) {
            assert!(h.reply(id).as_ref().is_some_and(is_committed));
        }
        let took = h.cluster.now().since(began);
        assert!(took < Duration::from_millis(200), "{took:?}");
    }
}

#[test]
fn a_call_that_writes_despite_the_read_only_hint_commits() {
    let mut h = ring();
    let mut load = Load::start(&mut h, transfer);
    let steps = (0..40).map(|n| add(&account(n), 1)).collect();
    let request = TxRequest { is_read_only: true, ..one_call(steps) };
    assert!(is_committed(&load.beside(&mut h, transact(request))));
}

#[test]
fn a_key_that_always_has_readers_can_be_written_and_expires() {
    let mut h = ring();
    let mut load = Load::start(&mut h, |n| one_call(vec![get("rate"), add(&account(n), 1)]));
    let write = Request::Change { key: get("rate").key, change: put_for(500) };
    assert_matches!(load.beside(&mut h, write), Reply::Changed { .. });
    let end = h.cluster.now() + Duration::from_millis(900);
    while h.cluster.now() < end {
        load.step(&mut h);
    }
    assert_matches!(load.beside(&mut h, sim::hosts::get("rate")), Reply::Value { value: None, .. });
}

#[test]
fn a_put_sets_a_ttl_and_a_patch_keeps_it() {
    for is_one_call in [true, false] {
        let mut h = ring();
        let patch = Change::Patch { patch: Patch::Merge(Value::int(2)), condition: Condition::Always };
        for (id, write) in [(1, put_for(3500)), (2, patch)] {
            let steps = vec![change("a", write.clone()), change("b", write)];
            let request =
                if is_one_call { one_call(steps) } else { with_id(id, open(&mut h, steps), Vec::new()) };
            commit(&mut h, 1, request);
            h.advance_ms(1500);
        }
        assert_eq!(["a", "b"].map(|key| value(&mut h, key)), [Some(Value::int(2)), Some(Value::int(2))]);
        h.advance_ms(1000);
        assert_eq!(["a", "b"].map(|key| value(&mut h, key)), [None, None]);
    }
}

#[test]
fn a_failed_condition_in_any_partition_prevents_all_writes() {
    let create = Change::Put { value: Value::int(1), condition: Condition::Absent };
    for (taken, other) in [("a", "b"), ("b", "a")] {
        for stored in [Value::int(1), Value::bytes(&[0; 5000])] {
            let mut h = ring();
            commit(&mut h, 1, one_call(vec![put(taken, stored.clone())]));
            let reply = call(&mut h, 1, one_call(vec![add(other, 1), change(taken, create.clone())]));
            assert_matches!(reply, Reply::Transacted(t) if t.outcome == TxOutcome::Failed(get(taken).key));
            assert_eq!((value(&mut h, taken), value(&mut h, other)), (Some(stored), None));
            commit(&mut h, 1, one_call(vec![add(other, 1), delete(taken)]));
            assert_eq!((value(&mut h, taken), value(&mut h, other)), (None, Some(Value::int(1))));
        }
    }
}
