//! Requests and replies for the scripts that test transactions.

use messages::api::{TxOutcome, TxRequest};
use messages::tx::{Step, TxLog};
use messages::{Reply, Request};
use sim::hosts::Hosts;
use store::{Change, CommitId, CommitSessionId, Condition, Key, Value};

pub(super) fn get(key: &str) -> Step {
    Step { key: Key::new(key.as_bytes()), change: None }
}

pub(super) fn change(key: &str, change: Change) -> Step {
    Step { change: Some(change), ..get(key) }
}

pub(super) fn put(key: &str, value: Value) -> Step {
    change(key, Change::Put { value, condition: Condition::Always })
}

pub(super) fn add(key: &str, by: i64) -> Step {
    change(key, Change::AddOnNumber { by: Value::int(by) })
}

pub(super) fn delete(key: &str) -> Step {
    change(key, Change::Delete { condition: Condition::Always })
}

pub(super) fn one_call(steps: Vec<Step>) -> TxRequest {
    TxRequest { steps, commit: true, ..TxRequest::default() }
}

pub(super) fn with_id(id: u64, log: TxLog, steps: Vec<Step>) -> TxRequest {
    TxRequest { log, op: Some(CommitId { session: CommitSessionId(id), seq: 1 }), ..one_call(steps) }
}

pub(super) fn call(h: &mut Hosts, host: u16, request: TxRequest) -> Reply {
    h.call(host, Request::Transact(Box::new(request)))
}

/// Runs the first call of a transaction, and returns its log.
pub(super) fn open(h: &mut Hosts, steps: Vec<Step>) -> TxLog {
    let reply = call(h, 1, TxRequest { steps, ..TxRequest::default() });
    let Reply::Transacted(response) = reply else { panic!("{reply:?}") };
    response.log
}

pub(super) fn is_committed(reply: &Reply) -> bool {
    matches!(reply, Reply::Transacted(t) if matches!(t.outcome, TxOutcome::Committed(_)))
}

pub(super) fn is_conflict(reply: &Reply) -> bool {
    matches!(reply, Reply::Transacted(t) if matches!(t.outcome, TxOutcome::Conflict(_)))
}

#[track_caller]
pub(super) fn commit(h: &mut Hosts, host: u16, request: TxRequest) {
    let reply = call(h, host, request);
    assert!(is_committed(&reply), "{reply:?}");
}

pub(super) fn value(h: &mut Hosts, key: &str) -> Option<Value> {
    let reply = h.call(1, sim::hosts::get(key));
    let Reply::Value { value, .. } = reply else { panic!("{reply:?}") };
    value
}
