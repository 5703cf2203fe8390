//! A commit that a proxy sends again, without declaring that, gets an answer which holds for all of its
//! sendings.

use super::txn_support::*;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::{Step, TxLog};
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use sim::release::Release;
use store::{Change, Condition, Value};

fn create(key: &str) -> Step {
    change(key, Change::Put { value: Value::int(1), condition: Condition::Absent })
}

fn is_failed(reply: &Reply) -> bool {
    matches!(reply, Reply::Transacted(t) if matches!(t.outcome, TxOutcome::Failed(_)))
}

/// Three nodes, of which the first two run this release. The third is the one that answers repetitions.
fn beside(release: Release) -> Hosts {
    let mut h = Hosts::new(1);
    h.install(&[1, 2], release);
    h.formed(3)
}

fn commit_ids(h: &mut Hosts) -> usize {
    (1..=3).map(|host| h.stats(host).transactions.commit_ids).sum()
}

#[test]
fn a_transfer_that_is_sent_twice_is_committed_both_times_and_applied_once() {
    for release in [Release::Current, Release::Previous] {
        let mut h = beside(release);
        // The first transfer creates its keys, the second changes them, and the third has a log without
        // values.
        for id in 1..=3 {
            let mut log = open(&mut h, vec![get("a"), get("b")]);
            log.entries.values_mut().filter(|_| id == 3).for_each(|entry| entry.value = None);
            let request = with_id(id, log, vec![add("a", -1), add("b", 1)]);
            commit(&mut h, 1, request.clone());
            commit(&mut h, 3, request.clone());
            h.advance_ms(2000);
            commit(&mut h, 3, request);
        }
        assert_eq!(value(&mut h, "b"), Some(Value::int(3)), "{release:?}");
    }
}

#[test]
fn a_condition_that_the_first_sending_has_falsified_does_not_fail_the_second() {
    for release in [Release::Current, Release::Previous] {
        let mut h = beside(release);
        let request = with_id(1, TxLog::default(), vec![add("a", 1), create("b"), create("c")]);
        commit(&mut h, 1, request.clone());
        commit(&mut h, 3, request);
        assert_eq!(value(&mut h, "a"), Some(Value::int(1)));
    }
}

#[test]
fn a_sending_that_arrives_after_a_denial_is_not_applied() {
    for mut h in both_rings() {
        let of_absent_key = with_id(1, open(&mut h, vec![add("a", 1), add("b", 1)]), Vec::new());
        let conditional = with_id(2, TxLog::default(), vec![add("a", 1), create("b")]);
        commit(&mut h, 1, one_call(vec![add("b", 1)]));
        assert!(is_conflict(&call(&mut h, 2, of_absent_key.clone())));
        assert!(is_failed(&call(&mut h, 2, conditional.clone())));
        commit(&mut h, 1, one_call(vec![delete("b")]));
        assert!(is_conflict(&call(&mut h, 1, of_absent_key)));
        assert!(is_conflict(&call(&mut h, 1, conditional)));
        assert_eq!(value(&mut h, "a"), None);
    }
}

#[test]
fn two_sendings_at_once_get_the_same_answer() {
    for mut h in both_rings() {
        for id in 1..=20 {
            let steps = vec![add("a", 1), add("b", 1), add("c", 1)];
            let request = with_id(id, open(&mut h, steps), Vec::new());
            let ids = [2, 3].map(|host| h.submit(host, Request::Transact(Box::new(request.clone()))));
            assert_eq!(ids.map(|id| h.reply(id).as_ref().is_some_and(is_committed)), [true; 2]);
        }
        assert_eq!(value(&mut h, "c"), Some(Value::int(20)));
    }
}

#[test]
fn a_conflict_on_a_version_records_no_id() {
    let mut h = Hosts::new(1).with_own_logs().formed(3);
    let transfer = || vec![add("a", 1), add("b", 1)];
    commit(&mut h, 1, one_call(transfer()));
    for changed in ["a", "b"] {
        let log = open(&mut h, transfer());
        commit(&mut h, 1, one_call(vec![add(changed, 1)]));
        assert!(is_conflict(&call(&mut h, 1, with_id(1, log, Vec::new()))));
    }
    assert_eq!(commit_ids(&mut h), 0);
    let log = open(&mut h, transfer());
    commit(&mut h, 1, with_id(1, log, Vec::new()));
    assert_eq!(commit_ids(&mut h), 1);
}

#[test]
fn the_fence_of_a_denial_does_not_abort_a_slow_transaction() {
    for mut h in both_rings() {
        commit(&mut h, 1, one_call(vec![create("a")]));
        let slow = with_id(1, open(&mut h, vec![add("a", 1)]), Vec::new());
        assert!(is_failed(&call(&mut h, 1, with_id(2, TxLog::default(), vec![create("a")]))));
        h.advance_ms(125_000);
        assert_eq!(commit_ids(&mut h), 0);
        commit(&mut h, 1, slow);
    }
}

#[test]
fn a_full_ring_confirms_the_commit_that_it_has_no_room_for() {
    let config = dht::Config { memory_bytes_max: 4 << 20, ..sim::hosts::durable_config() };
    let mut h = Hosts::with(1, config).formed(3);
    let large = |key: &str| vec![put(key, Value::bytes(&[0; 100_000]))];
    let request = with_id(1, TxLog::default(), large("a"));
    commit(&mut h, 1, request.clone());
    let full = Reply::Failed(Failure::Full);
    assert!((0..100).any(|n| call(&mut h, 1, one_call(large(&n.to_string()))) == full));
    commit(&mut h, 2, request);
    assert_eq!(call(&mut h, 2, with_id(2, TxLog::default(), large("b"))), full);
}

#[test]
fn a_node_that_resumes_after_the_fence_has_expired_does_not_apply_the_commit_that_waited_for_it() {
    for mut h in both_rings() {
        let request = with_id(1, TxLog::default(), vec![add("a", 1), add("b", 1)]);
        h.cluster.pause(h.at(1));
        h.advance_ms(3000);
        let fenced = call(&mut h, 2, TxRequest { is_retry: true, ..request.clone() });
        assert_eq!(fenced, Reply::Failed(Failure::CommitUnknown));
        h.advance_ms(125_000);
        h.cluster.resume(h.at(1)).unwrap();
        assert_eq!(call(&mut h, 1, request.clone()), Reply::Failed(Failure::Stalled));
        // It stalls again before it has read all of its sockets.
        h.cluster.pause(h.at(1));
        h.advance_ms(3000);
        h.cluster.resume(h.at(1)).unwrap();
        assert_eq!(call(&mut h, 1, request), Reply::Failed(Failure::Stalled));
        h.advance_ms(3000);
        commit(&mut h, 1, with_id(2, TxLog::default(), vec![add("a", 1), add("b", 1)]));
        assert_eq!(value(&mut h, "b"), Some(Value::int(1)));
    }
}
