//! Transactions on one key whose clients and nodes are overloaded.

use super::txn_support::{
    add, both_rings, call, commit, get, is_committed, is_conflict, name, once, one_call, open, part, point,
    put_item, reserving, value,
};
use core::time::Duration;
use messages::api::{TxOutcome, TxRequest};
use messages::commit::PointRequest;
use messages::tx::{Pace, TxLog};
use messages::{Failure, Reply, Request, RequestId};
use ring::Time;
use sim::hosts::Hosts;
use std::assert_matches;
use std::collections::VecDeque;
use store::{LeaseId, Value};

const CLIENTS: u16 = 120;
/// All clients share one thread, which needs this long for a reply. It cannot serve a poll of each every few
/// seconds.
const REPLY_MS: u64 = 40;
const SLOW: Pace = Pace { last_run_ms: 3000, wait_ms: 15_000 };

fn warmed(mut h: Hosts) -> Hosts {
    (1..=3).for_each(|host| commit(&mut h, host, one_call(vec![add("a", 0)])));
    h.advance_ms(1000);
    h
}

fn read(conflicts: u32, place: Option<u64>, pace: Pace) -> TxRequest {
    let mut request = TxRequest { steps: vec![get("a")], conflicts, pace, ..TxRequest::default() };
    request.log.trailer.started_us = place;
    request.reserve(|_| true);
    request
}

fn increment(log: TxLog) -> TxRequest {
    TxRequest { log, ..one_call(vec![add("a", 1)]) }
}

fn submit(h: &mut Hosts, host: u16, request: TxRequest) -> RequestId {
    h.submit(host, Request::Transact(Box::new(request)))
}

fn slow_turn(h: &mut Hosts) -> TxLog {
    let Reply::Transacted(response) = call(h, 1, read(1, None, SLOW)) else { panic!("the read has failed") };
    response.log
}

/// A client that increments the key once, as the libraries do.
struct Contender {
    host: u16,
    conflicts: u32,
    place: Option<u64>,
    run_began: Time,
    last_run_ms: u32,
}

impl Contender {
    /// The request that follows a reply, unless that is the commit's.
    fn next(&mut self, now: Time, reply: Reply, tells_pace: bool) -> Option<TxRequest> {
        if is_committed(&reply) {
            return None;
        } else if let Reply::Failed(Failure::Queued { place }) = reply {
            self.place = Some(place);
        } else if is_conflict(&reply) {
            self.last_run_ms = now.since(self.run_began).as_millis().try_into().expect("a run is short");
        } else {
            let Reply::Transacted(response) = reply else { panic!("{reply:?}") };
            assert_eq!(response.outcome, TxOutcome::Open);
            self.place = response.log.trailer.started_us;
            return Some(increment(response.log));
        }
        (self.conflicts, self.run_began) = (self.conflicts + 1, now);
        let pace = if tells_pace { Pace { last_run_ms: self.last_run_ms, ..SLOW } } else { Pace::default() };
        Some(read(self.conflicts, self.place, pace))
    }
}

/// Returns how many clients have committed when their thread has handled six replies for each. Four are
/// unavoidable.
fn commits_of_crowd(tells_pace: bool) -> u16 {
    let mut h = warmed(Hosts::ring(1, 3));
    for host in 1..=3 {
        h.cluster.slow_down(h.at(host), Some(Duration::from_millis(2))).expect("no invariant is violated");
    }
    let (began, mut waiting, mut answered) = (h.cluster.now(), Vec::new(), VecDeque::new());
    for host in (1..=3).cycle().take(CLIENTS.into()) {
        let client = Contender { host, conflicts: 0, place: None, run_began: began, last_run_ms: 0 };
        waiting.push((submit(&mut h, host, read(0, None, Pace::default())), client));
    }
    let (mut commits, mut replies) = (0, 0);
    while commits < CLIENTS && replies < 6 * CLIENTS {
        assert!(
            h.cluster.now().since(began) < Duration::from_mins(3),
            "{commits} commits, {replies} replies"
        );
        h.advance_ms(REPLY_MS);
        for (id, client) in core::mem::take(&mut waiting) {
            match h.take(id).flatten() {
                Some(reply) => answered.push_back((reply, client)),
                None => waiting.push((id, client)),
            }
        }
        let Some((reply, mut client)) = answered.pop_front() else { continue };
        replies += 1;
        match client.next(h.cluster.now(), reply, tells_pace) {
            Some(request) => waiting.push((submit(&mut h, client.host, request), client)),
            None => commits += 1,
        }
    }
    println!("{commits} commits with {replies} replies in {:?}", h.cluster.now().since(began));
    commits
}

#[test]
#[ignore = "slow, but in the gate"]
fn an_overloaded_crowd_wastes_little_work() {
    assert_eq!(commits_of_crowd(true), CLIENTS);
    assert!(commits_of_crowd(false) < CLIENTS / 2, "the crowd is not overloaded");
}

#[test]
fn small_commits_wait_for_a_slow_transaction() {
    for mut h in both_rings().map(warmed) {
        let log = slow_turn(&mut h);
        let stale = open(&mut h, vec![get("a")]);
        let [reader, adder] = [stale, TxLog::default()].map(|log| submit(&mut h, 2, increment(log)));
        h.advance_ms(4000);
        commit(&mut h, 1, increment(log));
        assert!(h.reply(reader).is_some_and(|reply| is_conflict(&reply)));
        assert!(h.reply(adder).is_some_and(|reply| is_committed(&reply)));
        assert_eq!(value(&mut h, "a"), Some(Value::int(2)));
    }
}

#[test]
fn a_single_write_passes_the_commits_that_wait_for_a_slow_transaction() {
    for mut h in both_rings().map(warmed) {
        slow_turn(&mut h);
        for host in [1, 2] {
            submit(&mut h, host, increment(TxLog::default()));
            h.advance_ms(100);
        }
        let began = h.cluster.now();
        assert_matches!(h.call(3, sim::hosts::put("a")), Reply::Changed { .. });
        assert!(h.cluster.now().since(began) < Duration::from_millis(1300));
    }
}

#[test]
fn commits_in_a_collection_wait_for_a_slow_transaction() {
    for mut h in both_rings().map(warmed) {
        let write = |id, point| {
            once(id, point, Vec::new(), Some(part(vec![put_item("n", Value::int(1), LeaseId::NONE)])))
        };
        let plain = point(&mut h, reserving(Vec::new(), 0));
        let reserved = point(&mut h, PointRequest { pace: SLOW, ..reserving(vec![name("n")], 1) });
        let small = submit(&mut h, 2, write(1, plain));
        h.advance_ms(2500);
        assert_eq!(h.take(small), None);
        commit(&mut h, 1, write(2, reserved));
        assert!(h.reply(small).is_some_and(|reply| is_committed(&reply)));
    }
}

#[test]
fn a_slow_client_that_vanishes_delays_a_write_for_a_second_and_a_retry_for_its_turn() {
    for mut h in both_rings().map(warmed) {
        slow_turn(&mut h);
        let (began, retry) = (h.cluster.now(), submit(&mut h, 2, read(1, None, SLOW)));
        assert_matches!(h.call(3, sim::hosts::put("a")), Reply::Changed { .. });
        assert!(h.cluster.now().since(began) < Duration::from_millis(1300));
        h.advance_ms(4800);
        assert_eq!(h.take(retry), None, "the read waits beyond the deadline of an operation");
        h.advance_ms(1000);
        assert_matches!(h.take(retry), Some(Some(Reply::Transacted(_))));
    }
}
