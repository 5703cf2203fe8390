//! A transaction that has conflicted reserves the keys that it reads.

use super::txn_support::{
    add, both_rings, call, commit, get, is_committed, is_conflict, one_call, put, value,
};
use core::time::Duration;
use dht::Config;
use messages::api::TxRequest;
use messages::tx::TxLog;
use messages::{Failure, Reply, Request, RequestId};
use sim::hosts::Hosts;
use std::assert_matches;
use store::Value;

/// Far less than a reservation lasts, and far more than a request takes.
const MOMENT_MS: u64 = 50;

fn warmed(mut h: Hosts) -> Hosts {
    (1..=3).for_each(|host| commit(&mut h, host, one_call(vec![add("a", 0), add("b", 0)])));
    h.advance_ms(1000);
    h
}

fn retry(h: &mut Hosts, host: u16, keys: &[&str]) -> RequestId {
    retry_from(h, host, keys, None)
}

fn retry_from(h: &mut Hosts, host: u16, keys: &[&str], place: Option<u64>) -> RequestId {
    let mut request =
        TxRequest { steps: keys.iter().map(|k| get(k)).collect(), conflicts: 1, ..TxRequest::default() };
    request.log.trailer.started_us = place;
    request.reserve(|_| true);
    h.submit(host, Request::Transact(Box::new(request)))
}

/// The log of a call, if it is answered within a moment.
fn log_of(h: &mut Hosts, id: RequestId) -> Option<TxLog> {
    h.advance_ms(MOMENT_MS);
    let Some(Reply::Transacted(response)) = h.take(id)? else { panic!("the read has failed") };
    Some(response.log)
}

fn reserve(h: &mut Hosts, host: u16, keys: &[&str]) -> TxLog {
    let id = retry(h, host, keys);
    log_of(h, id).expect("the keys are free")
}

#[test]
fn retries_take_turns_and_delay_no_plain_read() {
    for mut h in both_rings().map(warmed) {
        let log = reserve(&mut h, 1, &["a", "b"]);
        let second = retry(&mut h, 2, &["b"]);
        assert_eq!(log_of(&mut h, second), None);
        let began = h.cluster.now();
        assert_eq!(value(&mut h, "b"), Some(Value::int(0)));
        assert!(h.cluster.now().since(began) < Duration::from_millis(MOMENT_MS));
        // The commit may go to another node than the reads.
        commit(&mut h, 3, TxRequest { log, ..one_call(vec![add("a", 1), add("b", 1)]) });
        let log = log_of(&mut h, second).expect("the commit has ended the first turn");
        commit(&mut h, 2, TxRequest { log, ..one_call(vec![add("b", 1)]) });
        assert_eq!(value(&mut h, "b"), Some(Value::int(2)));
    }
}

#[test]
fn a_write_that_opens_its_client_session_waits_for_a_reservation() {
    for mut h in both_rings() {
        let log = reserve(&mut h, 1, &["a"]);
        let write = h.put(2, "a");
        h.advance_ms(MOMENT_MS);
        commit(&mut h, 1, TxRequest { log, ..one_call(vec![add("a", 1)]) });
        assert_matches!(h.reply(write), Some(Reply::Changed { .. }));
    }
}

/// Puts one node's clock far ahead, and commits through `coordinator`. The first transaction of `late` must
/// then wait for an older one.
fn assert_clock_spreads(h: &mut Hosts, [ahead, coordinator, late]: [u16; 3]) {
    h.cluster.jump_clock(h.at(ahead), Duration::from_hours(24 * 365), true).expect("it runs");
    h.advance_ms(3000);
    commit(h, coordinator, one_call(vec![add("a", 0), add("b", 0)]));
    h.advance_ms(1000);
    let log = reserve(h, ahead, &["a"]);
    let younger = h.submit(late, Request::Transact(Box::new(one_call(vec![add("a", 1), add("b", 1)]))));
    h.advance_ms(MOMENT_MS);
    commit(h, ahead, TxRequest { log, ..one_call(vec![add("a", 1)]) });
    assert_matches!(h.reply(younger), Some(Reply::Transacted(_)));
    assert_eq!(value(h, "a"), Some(Value::int(2)));
}

#[test]
fn a_node_learns_the_clock_from_the_transactions_of_others() {
    for mut h in both_rings() {
        assert_clock_spreads(&mut h, [1, 1, 2]);
    }
}

#[test]
fn a_node_learns_the_clock_of_a_leader_that_coordinates_nothing() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..Config::default() }).formed(3);
    h.advance_ms(3000);
    let roles = h.roles();
    assert_clock_spreads(&mut h, roles);
    assert!(h.leads(roles[0]));
}

#[test]
fn clients_that_vanish_delay_a_writer_only_briefly() {
    for mut h in both_rings().map(warmed) {
        let log = reserve(&mut h, 1, &["a"]);
        (0..20).for_each(|_| _ = retry(&mut h, 2, &["a"]));
        h.advance_ms(MOMENT_MS);
        let began = h.cluster.now();
        assert_matches!(h.call(3, sim::hosts::put("a")), Reply::Changed { .. });
        let waited_ms = h.cluster.now().since(began).as_millis();
        assert!((100..700).contains(&waited_ms), "the write has waited for {waited_ms} ms");
        assert!(is_conflict(&call(&mut h, 1, TxRequest { log, ..one_call(vec![add("a", 1)]) })));
        assert!((1..=3).all(|host| h.node(host).memory_usage().in_flight_bytes == 0));
    }
}

#[test]
fn a_client_that_keeps_reserving_with_a_forged_age_cannot_make_a_write_fail() {
    for mut h in both_rings().map(warmed) {
        let mut write = None;
        for started_us in (1..=15).rev() {
            let mut request = TxRequest { steps: vec![get("a")], conflicts: 1, ..TxRequest::default() };
            request.log.trailer.started_us = Some(started_us);
            request.reserve(|_| true);
            h.submit(1, Request::Transact(Box::new(request)));
            h.advance_ms(100);
            write = write.or_else(|| Some(h.put(2, "a")));
        }
        assert_matches!(write.and_then(|id| h.take(id)), Some(Some(Reply::Changed { .. })));
    }
}

#[test]
fn readers_of_a_common_key_form_no_queue() {
    for mut h in both_rings().map(warmed) {
        let log = reserve(&mut h, 1, &["a", "b"]);
        let waiting = ["c", "d", "e"].map(|own| retry(&mut h, 2, &["a", own]));
        assert_eq!(log_of(&mut h, waiting[0]), None);
        commit(&mut h, 1, TxRequest { log, ..one_call(vec![add("b", 1)]) });
        h.advance_ms(MOMENT_MS);
        assert!(waiting.into_iter().all(|id| h.take(id).is_some()));
    }
}

#[test]
fn a_younger_commit_that_holds_one_key_and_waits_for_the_other_gives_way() {
    for mut h in both_rings().map(warmed) {
        let log = reserve(&mut h, 1, &["a"]);
        // It locks "b", and waits for "a".
        let younger = h.submit(2, Request::Transact(Box::new(one_call(vec![add("a", 1), add("b", 1)]))));
        h.advance_ms(20);
        let mut request = TxRequest { log, steps: vec![get("b")], conflicts: 1, ..TxRequest::default() };
        request.reserve(|_| true);
        let read = h.submit(1, Request::Transact(Box::new(request)));
        let log = log_of(&mut h, read).expect("the younger transaction was aborted");
        commit(
            &mut h,
            1,
            TxRequest { log, ..one_call(vec![put("a", Value::int(10)), put("b", Value::int(10))]) },
        );
        assert!(h.reply(younger).is_some_and(|reply| is_committed(&reply)));
        assert_eq!(value(&mut h, "b"), Some(Value::int(11)));
    }
}

/// A client that increments the key "a" once.
enum Contender {
    Reading(RequestId),
    /// It commits this log after so many further ticks.
    Thinking(TxLog, u32),
    /// With its place.
    Committing(RequestId, Option<u64>),
}

/// Lets clients that think for so many ticks of 10 ms take their turns. Returns the order of their commits,
/// how often a call has outlasted its wait, and how often a commit has conflicted.
fn serve_crowd(clients: u16, think_ticks: u32) -> (Vec<u16>, u32, u32) {
    let (mut h, mut crowd) = (warmed(Hosts::ring(1, 3)), std::collections::BTreeMap::new());
    for client in 0..clients {
        crowd.insert(client, Contender::Reading(retry(&mut h, client % 3 + 1, &["a"])));
        h.advance_ms(1);
    }
    let (began, mut served, mut returns, mut conflicts) = (h.cluster.now(), Vec::new(), 0, 0);
    while !crowd.is_empty() {
        assert!(h.cluster.now().since(began) < Duration::from_mins(2), "only {served:?} were served");
        h.advance_ms(10);
        for (client, state) in core::mem::take(&mut crowd) {
            let host = client % 3 + 1;
            let next = match state {
                Contender::Thinking(log, 0) => {
                    let (place, request) =
                        (log.trailer.started_us, TxRequest { log, ..one_call(vec![add("a", 1)]) });
                    Contender::Committing(h.submit(host, Request::Transact(Box::new(request))), place)
                }
                Contender::Thinking(log, ticks) => Contender::Thinking(log, ticks - 1),
                Contender::Reading(id) => match h.take(id).flatten() {
                    None => Contender::Reading(id),
                    Some(Reply::Transacted(response)) => Contender::Thinking(response.log, think_ticks),
                    Some(Reply::Failed(Failure::Queued { place })) => {
                        returns += 1;
                        Contender::Reading(retry_from(&mut h, host, &["a"], Some(place)))
                    }
                    Some(other) => panic!("client {client}: {other:?}"),
                },
                Contender::Committing(id, place) => match h.take(id).flatten() {
                    None => Contender::Committing(id, place),
                    Some(reply) if is_committed(&reply) => {
                        served.push(client);
                        continue;
                    }
                    Some(reply) => {
                        assert!(is_conflict(&reply), "client {client}: {reply:?}");
                        conflicts += 1;
                        Contender::Reading(retry_from(&mut h, host, &["a"], place))
                    }
                },
            };
            crowd.insert(client, next);
        }
    }
    assert_eq!(value(&mut h, "a"), Some(Value::int(clients.into())));
    (served, returns, conflicts)
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_queue_that_takes_longer_than_any_call_serves_its_waiters_in_order() {
    let (served, returns, conflicts) = serve_crowd(100, 5);
    assert!(
        returns >= 30 && conflicts <= 10,
        "{returns} calls have outlasted their waits, {conflicts} commits conflicted"
    );
    let overtaken_by =
        served.iter().zip(0_u16..).map(|(client, position)| position.saturating_sub(*client)).max();
    assert!(overtaken_by <= Some(10), "{served:?}");
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_crowd_of_clients_that_are_slower_than_a_turn_stops_conflicting() {
    let (served, _, conflicts) = serve_crowd(60, 50);
    assert!(conflicts <= 120, "{conflicts} conflicts, and the order {served:?}");
}

#[test]
fn a_turn_that_expires_does_not_release_a_whole_crowd() {
    for mut h in both_rings().map(warmed) {
        reserve(&mut h, 1, &["a"]);
        let waiting: Vec<_> = (0..100).map(|_| retry(&mut h, 2, &["a"])).collect();
        let mut answered = 0;
        for _ in 0..20 {
            h.advance_ms(MOMENT_MS);
            answered += waiting.iter().filter(|id| h.take(**id).is_some()).count();
            if answered > 0 {
                break;
            }
        }
        assert!((2..=32).contains(&answered), "{answered} reads were answered");
    }
}

#[test]
fn a_client_that_is_slower_than_a_turn_gets_a_longer_one() {
    for mut h in both_rings().map(warmed) {
        let log = reserve(&mut h, 1, &["a"]);
        let waiting: Vec<_> = (0..100).map(|_| retry(&mut h, 2, &["a"])).collect();
        let answered = |h: &mut Hosts| {
            let replies = waiting.iter().filter_map(|id| h.take(*id)?);
            Vec::from_iter(
                replies.filter_map(|r| if let Reply::Transacted(done) = r { Some(done.log) } else { None }),
            )
        };
        let mut hurried = Vec::new();
        while hurried.is_empty() {
            h.advance_ms(10);
            hurried = answered(&mut h);
        }
        // The first turn has expired, and its commit comes late.
        commit(&mut h, 1, TxRequest { log, ..one_call(vec![add("a", 1)]) });
        answered(&mut h);
        h.advance_ms(900);
        let [log] = answered(&mut h).try_into().expect("one turn follows those that have expired");
        commit(&mut h, 2, TxRequest { log, ..one_call(vec![add("a", 1)]) });
        assert_eq!(value(&mut h, "a"), Some(Value::int(2)));
    }
}
