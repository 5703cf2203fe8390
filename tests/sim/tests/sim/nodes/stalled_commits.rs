//! A commit that has waited at a paused node is not applied after the ring has forgotten its id.

use super::txn_support::*;
use dht::Config;
use messages::api::TxRequest;
use messages::tx::TxLog;
use messages::{Failure, Message, Reply, Request, RequestId};
use sim::hosts::Hosts;
use sim::release::Release;
use store::Value;

/// Longer than a partition keeps a commit id.
const FORGOTTEN_MS: u64 = 125_000;
const STALLED: Reply = Reply::Failed(Failure::Stalled);

/// Three nodes, of which the first two run this release, so that the ring has its feature level.
fn beside(release: Release) -> Hosts {
    let mut h = Hosts::with(1, Config { partitions: 4, ..Config::default() });
    h.install(&[1, 2], release);
    h.formed(3)
}

fn submit(h: &mut Hosts, host: u16, request: &TxRequest) -> RequestId {
    h.submit(host, Request::Transact(Box::new(request.clone())))
}

fn resume(h: &mut Hosts, host: u16) {
    h.cluster.resume(h.at(host)).expect("no invariant is violated");
}

#[test]
fn a_resumed_node_does_not_apply_a_commit_with_a_log_that_was_sent_on_to_another_node() {
    for release in [Release::Current, Release::Previous] {
        let mut h = beside(release);
        commit(&mut h, 1, one_call(vec![put("price", Value::int(10))]));
        // The reads of both commits still hold after they were applied.
        let payment = with_id(1, open(&mut h, vec![get("price")]), vec![add("buyer", -10), add("shop", 10)]);
        let job = with_id(2, open(&mut h, vec![get("job")]), vec![put("job", Value::int(1))]);
        h.cluster.pause(h.at(3));
        let waiting = [&payment, &job].map(|request| submit(&mut h, 3, request));
        h.advance_ms(7000);
        commit(&mut h, 2, payment);
        commit(&mut h, 2, job);
        commit(&mut h, 2, one_call(vec![delete("job")]));
        h.advance_ms(FORGOTTEN_MS);
        resume(&mut h, 3);
        let replies = waiting.map(|id| h.reply(id));
        assert_eq!(
            [value(&mut h, "shop"), value(&mut h, "job")],
            [Some(Value::int(10)), None],
            "{release:?}"
        );
        assert_eq!(replies, [Some(STALLED), Some(STALLED)]);
    }
}

#[test]
fn a_transaction_of_three_minutes_commits_in_a_busy_ring_even_if_its_node_was_paused_meanwhile() {
    let mut h = Hosts::ring(1, 3);
    let slow = with_id(1, open(&mut h, vec![get("a")]), vec![add("b", 1)]);
    h.cluster.pause(h.at(1));
    for round in 1..=18 {
        h.advance_ms(10_000);
        if round == 8 {
            resume(&mut h, 1);
        }
        // The slow transaction's decision partition keeps recording and forgetting ids.
        let log = call(&mut h, 2, TxRequest { steps: vec![get("a")], ..TxRequest::default() });
        let Reply::Transacted(read) = log else { panic!("{log:?}") };
        commit(&mut h, 2, with_id(1 + round, read.log, vec![add("b", 1)]));
    }
    commit(&mut h, 1, slow);
    assert_eq!(value(&mut h, "b"), Some(Value::int(19)));
}

/// Host 4 is paused after it has accepted a commit in one call, and before its messages have left. The client
/// has the id fenced, and runs the commit again. Returns the counter that both commits increment.
fn count_after_pause_amid_commit(release: Release, has_session: bool) -> Option<Value> {
    let increment = |id| with_id(id, TxLog::default(), vec![add("n", 1)]);
    let mut h = beside(release);
    h.start_gateway(4, &[1]);
    h.advance_ms(3000);
    if has_session {
        commit(&mut h, 4, one_call(vec![add("n", 0)]));
    }
    let unsent = h.hold(&[4], &[1, 2, 3], |message| matches!(message, Message::Attempt { .. }));
    let first = submit(&mut h, 4, &increment(1));
    h.cluster.pause(h.at(4));
    h.advance_ms(4000);
    let fenced = call(&mut h, 3, TxRequest { is_retry: true, ..increment(1) });
    assert_eq!(fenced, Reply::Failed(Failure::CommitUnknown));
    commit(&mut h, 3, increment(2));
    h.advance_ms(FORGOTTEN_MS);
    // The replies to its messages are the first input of the resumed node, before any timer.
    h.cluster.release(unsent);
    h.advance_ms(200);
    resume(&mut h, 4);
    h.reply(first);
    h.advance_ms(3000);
    value(&mut h, "n")
}

#[test]
fn a_commit_that_was_its_gateways_first_write_is_not_applied_after_its_fence_has_expired() {
    for release in [Release::Current, Release::Previous] {
        assert_eq!(count_after_pause_amid_commit(release, false), Some(Value::int(1)), "{release:?}");
    }
}

#[test]
fn a_commit_whose_session_was_closed_during_a_pause_is_not_repeated_in_a_new_session() {
    for release in [Release::Current, Release::Previous] {
        assert_eq!(count_after_pause_amid_commit(release, true), Some(Value::int(1)), "{release:?}");
    }
}
