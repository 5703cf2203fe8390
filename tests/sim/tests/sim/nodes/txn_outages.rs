//! Transactions work after an outage, and leave nothing behind.

use super::txn_support::*;
use messages::api::TxRequest;
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;

fn transfer() -> TxRequest {
    one_call(vec![add("a", -1), add("b", 1)])
}

fn await_no_residue(h: &mut Hosts) {
    h.until("no lock, decision or job is left", |h| {
        let mut led = (1..=3).flat_map(|host| h.node(host).partitions()).filter(|p| p.log.is_leader());
        h.cluster.unfinished().is_none() && led.all(|p| p.records.has_no_open_transactions())
    });
}

#[test]
fn the_first_transaction_after_a_long_pause_commits() {
    let mut h = Hosts::durable_ring(1, 3);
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
        let mut h = Hosts::durable_ring(1, 3);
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
