//! A commit that has waited at a paused node is not applied after the ring has forgotten its id.

use super::txn_support::*;
use dht::Config;
use messages::api::TxRequest;
use messages::{Failure, Reply, Request, RequestId};
use sim::hosts::Hosts;
use sim::process::Release;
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
    for release in [Release::Current, Release::V0_6] {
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
