//! Transactions keep committing under heavy contention on a few keys.

use core::time::Duration;
use messages::api::{TxOutcome, TxRequest, TxResponse};
use messages::tx::Step;
use messages::{Reply, Request, RequestId};
use sim::hosts::Hosts;
use sim::network::NetworkConditions;
use std::collections::BTreeMap;
use store::{Change, Condition, Data, Key, Value};

const KEYS: usize = 10;
const CLIENTS: usize = 16;

fn key(i: usize) -> Key {
    Key::new(format!("hot-{}", i % KEYS).as_bytes())
}

fn number(value: Option<&Value>) -> i64 {
    match value.map(Value::decode) {
        Some(Data::Int(i)) => i64::try_from(&i).expect("it is small"),
        _ => 0,
    }
}

/// Runs all clients in a closed loop; `next` builds each request from the previous response. Returns the
/// number of commits and the sum of all keys.
fn run(next: impl Fn(usize, Option<&TxResponse>) -> TxRequest) -> (usize, i64) {
    let mut h = Hosts::ring(1, 3);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_millis(1)));
    let mut open: BTreeMap<RequestId, usize> = BTreeMap::new();
    let mut committed = 0;
    let mut conflicts = [0; CLIENTS];
    let host = |client: usize| 1 + u16::try_from(client % 3).expect("it is small");
    for client in 0..CLIENTS {
        open.insert(h.submit(host(client), Request::Transact(Box::new(next(client, None)))), client);
    }
    let end = h.cluster.now() + Duration::from_secs(5);
    while !open.is_empty() {
        h.step();
        for (id, client) in core::mem::take(&mut open) {
            let before = match h.take(id) {
                None => {
                    open.insert(id, client);
                    continue;
                }
                Some(Some(Reply::Transacted(t))) => Some(t),
                Some(_) => None,
            };
            let is_done = before.as_ref().is_some_and(|t| matches!(t.outcome, TxOutcome::Committed(_)));
            committed += usize::from(is_done);
            match before.as_ref().map(|t| &t.outcome) {
                Some(TxOutcome::Conflict(_)) => conflicts[client] += 1,
                Some(TxOutcome::Open) => {}
                _ => conflicts[client] = 0,
            }
            if h.cluster.now() < end
                || !is_done && before.as_ref().is_some_and(|t| t.outcome == TxOutcome::Open)
            {
                let request =
                    TxRequest { conflicts: conflicts[client], ..next(client + committed, before.as_deref()) };
                open.insert(h.submit(host(client), Request::Transact(Box::new(request))), client);
            }
        }
    }
    let steps = (0..KEYS).map(|i| Step { key: key(i), change: None }).collect();
    let id =
        h.submit(1, Request::Transact(Box::new(TxRequest { steps, commit: true, ..TxRequest::default() })));
    let Some(Reply::Transacted(t)) = h.reply(id) else { panic!("the sum cannot be read") };
    let value = |r: &Reply| if let Reply::Value { value, .. } = r { number(value.as_ref()) } else { 0 };
    (committed, t.results.iter().map(value).sum())
}

#[test]
fn transfers_between_ten_hot_keys_commit_steadily() {
    let (committed, sum) = run(|client, _| {
        let add = |i, by| Step { key: key(i), change: Some(Change::AddOnNumber { by: Value::int(by) }) };
        let steps = vec![add(client * 7, 3), add(client * 7 + 1 + client % 8, -2)];
        TxRequest { steps, commit: true, ..TxRequest::default() }
    });
    println!("{committed} transfers in 5 s");
    assert_eq!(i64::try_from(committed).expect("it is small"), sum, "each commit adds 1 to the sum");
    assert!(committed >= 1000, "only {committed} transfers in 5 s");
}

/// Each reads all ten in one call, and writes them in the next: only one at a time can win.
#[test]
fn clients_that_read_and_write_ten_hot_keys_do_not_starve_each_other() {
    let (committed, sum) = run(|_, before| match before.filter(|t| t.outcome == TxOutcome::Open) {
        None => {
            let steps = (0..KEYS).map(|i| Step { key: key(i), change: None }).collect();
            TxRequest { steps, ..TxRequest::default() }
        }
        Some(t) => {
            let put = |(i, r): (usize, &Reply)| {
                let Reply::Value { value, .. } = r else { panic!("unexpected reply to a read: {r:?}") };
                let value = Value::int(number(value.as_ref()) + 1);
                Step { key: key(i), change: Some(Change::Put { value, condition: Condition::Always }) }
            };
            let steps = t.results.iter().enumerate().map(put).collect();
            TxRequest { log: t.log.clone(), steps, commit: true, ..TxRequest::default() }
        }
    });
    println!("{committed} commits in 5 s");
    assert_eq!(i64::try_from(committed * KEYS).expect("it is small"), sum, "each commit adds 1 to every key");
    assert!(committed >= 40, "only {committed} commits in 5 s");
}
