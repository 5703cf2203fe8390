//! Transactions work after an outage, and leave nothing behind.

use super::txn_support::*;
use dht::partition::Partition;
use messages::api::TxRequest;
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;
use store::Value;

fn transfer() -> TxRequest {
    one_call(vec![add("a", -1), add("b", 1)])
}

fn replica<'a>(h: &'a Hosts, host: u16, key: &str) -> Option<&'a Partition> {
    h.node(host).partitions().find(|p| p.records.lookup(&get(key).key).record.is_some())
}

fn await_no_residue(h: &mut Hosts) {
    h.until("no lock, decision or job is left", |h| {
        let mut led = (1..=3).flat_map(|host| h.node(host).partitions()).filter(|p| p.log.is_leader());
        h.cluster.unfinished().is_none() && led.all(|p| p.records.has_no_open_transactions())
    });
}

#[test]
fn the_first_transaction_after_a_long_pause_commits() {
    let mut h = Hosts::with(1, sim::hosts::durable_config()).with_own_logs().formed_durable(3);
    commit(&mut h, 3, transfer());
    h.advance_ms(100);
    let paused = h.at(3);
    h.cluster.pause(paused);
    h.advance_ms(45_000);
    let mut sessions = h.node(1).partitions().flat_map(|p| p.records.sessions().iter());
    assert!(sessions.all(|(_, session)| session.gateway != paused), "its sessions are still open");
    drop(sessions);
    h.cluster.resume(paused).expect("no invariant is violated");
    h.advance_ms(15_000);
    commit(&mut h, 3, transfer());
}

#[test]
fn an_unknown_outcome_leaves_nothing_behind() {
    let mut unknown = 0;
    for steps in (0..24).step_by(2) {
        let mut h = Hosts::with(1, sim::hosts::durable_config()).with_own_logs().formed_durable(3);
        commit(&mut h, 3, transfer());
        h.advance_ms(100);
        let id = h.submit(3, Request::Transact(Box::new(transfer())));
        (0..steps).for_each(|_| h.step());
        h.isolate(3);
        unknown += usize::from(matches!(h.reply(id), Some(Reply::Failed(Failure::Unknown { .. }))));
        h.heal();
        h.advance_ms(5000);
        commit(&mut h, 3, transfer());
        await_no_residue(&mut h);
    }
    assert!(unknown > 0, "no outage hit a decision");
}

#[test]
fn a_decision_partition_without_a_quorum_does_not_block_keys_in_healthy_ones() {
    let mut h = Hosts::with(1, sim::hosts::durable_config()).with_own_logs().formed_durable(5);
    let keys: Vec<String> = ["a", "z"].iter().flat_map(|p| (0..30).map(move |n| format!("{p}{n}"))).collect();
    commit(&mut h, 1, one_call(keys.iter().map(|key| add(key, 1)).collect()));
    h.advance_ms(2000);
    let has = |host, key: &str| replica(&h, host, key).is_some();
    let lost = keys[..30].iter().find(|key| has(4, key) && has(5, key)).expect("both have some key");
    let healthy = keys[30..].iter().find(|key| !has(4, key) || !has(5, key)).expect("one lacks some key");
    let request = one_call(vec![add(lost, 1), add(healthy, 1)]);
    commit(&mut h, 1, request.clone());
    h.advance_ms(100);
    h.separate(&[1, 2, 3], &[4, 5]);
    let reply = call(&mut h, 1, request);
    assert_matches!(reply, Reply::Failed(Failure::Unavailable { .. }));
    assert_eq!(value(&mut h, healthy), Some(Value::int(2)));
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_commit_that_cannot_reach_a_participant_keeps_few_later_decisions() {
    let mut h = Hosts::with(1, sim::hosts::durable_config()).with_own_logs().formed_durable(5);
    let keys: Vec<String> = ["a", "z"].iter().flat_map(|p| (0..30).map(move |n| format!("{p}{n}"))).collect();
    commit(&mut h, 1, one_call(keys.iter().map(|key| add(key, 0)).collect()));
    h.advance_ms(2000);
    let place = |host, key: &str| replica(&h, host, key).map(|p| p.id);
    let is_lost = |key: &str| place(4, key).is_some() && place(5, key).is_some();
    let decider = keys[..30].iter().find(|key| !is_lost(key) && place(1, key).is_some()).expect("one stays");
    let is_elsewhere = |key: &str| place(1, key) != place(1, decider);
    let healthy = keys[30..].iter().find(|key| !is_lost(key) && is_elsewhere(key)).expect("one stays");
    let lost = keys[30..].iter().find(|key| is_lost(key)).expect("both have some key");
    // The first commit has opened an ordinary session in each partition but its own decision partition.
    let ordinary_sessions = usize::from(is_elsewhere(&keys[0]));
    let state = |h: &Hosts| {
        let records = &replica(h, 1, decider).expect("the replica has not moved").records;
        (records.bytes(), records.sessions().iter().filter(|(_, s)| s.gateway == h.at(1)).count())
    };
    for outage in 1..=2 {
        let id = h.submit(1, Request::Transact(Box::new(one_call(vec![add(decider, 1), add(lost, 1)]))));
        h.step_until("it is decided, but not delivered", |h| h.take(id).is_some());
        h.separate(&[1, 2, 3], &[4, 5]);
        h.advance_ms(5000);
        let [before, blocked, later] = [1, 300, 100].map(|count| {
            (0..count).for_each(|_| commit(&mut h, 1, one_call(vec![add(decider, 1), add(healthy, 1)])));
            state(&h).0
        });
        assert!(blocked > before + 10_000, "no decision was blocked: {before}, {blocked}");
        assert!(later < blocked + 1000, "decisions pile up: {blocked}, {later}");
        h.heal();
        h.until("the decisions are dropped", |h| state(h).0 < before + 1000);
        h.until("nothing is left", |h| h.cluster.transaction_residue().is_none());
        assert_eq!(value(&mut h, lost), Some(Value::int(outage)));
        assert_eq!(value(&mut h, healthy), Some(Value::int(401 * outage)));
        assert_eq!(state(&h).1, ordinary_sessions + 2, "the two sessions take turns");
    }
}
