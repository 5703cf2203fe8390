//! How many batches the nodes of a durable ring sync for a request.

use super::txn_support::{add, commit, one_call, value};
use core::time::Duration;
use dht::Config;
use messages::{Reply, Request};
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::collections::BTreeSet;
use store::collection::{KeyRange, Op, RangeQuery, Txn};
use store::{CollectionEdit, Key, Value};

fn ring() -> Hosts {
    let config = Config { partitions: 16, ..Config::default() };
    let mut h =
        Hosts::with_sync_latency(1, config, Duration::from_micros(50)).with_own_logs().formed_durable(3);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(200)));
    commit(&mut h, 1, one_call(vec![add("a", 0), add("b", 0)]));
    h.advance_ms(5000);
    h
}

/// Sends these requests fifty times, one after another, and returns the number of batches of all nodes.
fn count_syncs(h: &mut Hosts, requests: &[Request]) -> usize {
    let mut batches = BTreeSet::new();
    for request in (0..50).flat_map(|_| requests) {
        let id = h.submit(1, request.clone());
        let reply = loop {
            batches
                .extend(h.cluster.volumes().filter_map(|(id, v)| Some((id, v.batch_in_flight()?.0.number))));
            match h.take(id) {
                Some(reply) => break reply,
                None => h.step(),
            }
        };
        assert!(!matches!(reply, None | Some(Reply::Failed(_))), "{reply:?}");
    }
    batches.len()
}

#[test]
fn a_read_only_transaction_of_a_collection_needs_no_sync() {
    let edit = CollectionEdit::Txn(Txn::unconditional(Op::Range(RangeQuery::of(KeyRange::all()))));
    let syncs = count_syncs(&mut ring(), &[Request::Edit { collection: Key::new(b"c"), edit }]);
    // The nodes also store their own records now and then.
    assert!(syncs <= 10, "{syncs} syncs for 50 transactions");
}

#[test]
fn the_end_of_a_transfer_shares_the_sync_of_the_next_one() {
    let mut h = ring();
    let transfer = Request::Transact(Box::new(one_call(vec![add("a", -1), add("b", 1)])));
    let syncs = count_syncs(&mut h, &[sim::hosts::get("b"), transfer]);
    assert!((250..=325).contains(&syncs), "{syncs} syncs for 50 transfers");
    // The last end is on no disk yet.
    h.cut_all_power();
    h.restart(&[1, 2, 3]);
    h.advance_ms(3000);
    assert_eq!(value(&mut h, "b"), Some(Value::int(50)));
}
