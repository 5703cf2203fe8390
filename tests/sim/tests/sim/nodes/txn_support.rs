//! Requests and replies for the scripts that test transactions.

use messages::api::{TxOutcome, TxRequest};
use messages::commit::{CommitPoint, OnceCommit, PointRequest};
use messages::tx::{Step, TxLog};
use messages::{Reply, Request};
use sim::hosts::Hosts;
use store::collection::{Op, Put, Txn};
use store::transaction::once::CollectionPart;
use store::{Change, CollectionEdit, CommitId, CommitSessionId, Condition, Key, LeaseId, Value};

/// A ring of three whose small commits are joint entries, and one whose commits take two phases.
pub(super) fn both_rings() -> [Hosts; 2] {
    [Hosts::ring(1, 3), Hosts::new(1).with_own_logs().formed(3)]
}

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

pub(super) fn name(text: &str) -> Key {
    Key::new(text.as_bytes())
}

/// The collection that transactions use.
pub(super) fn control() -> Key {
    name("control")
}

pub(super) fn put_item(key: &str, value: Value, lease: LeaseId) -> Op {
    Op::Put(Put { key: name(key), value: Some(value), lease: Some(lease), include_previous: false })
}

pub(super) fn edit_of(success: Vec<Op>) -> CollectionEdit {
    CollectionEdit::Txn(Txn { success, ..Txn::default() })
}

/// A commit's part in the collection, without reads and guards.
pub(super) fn part(ops: Vec<Op>) -> CollectionPart {
    let edit = (!ops.is_empty()).then(|| edit_of(ops));
    CollectionPart { name: control(), guards: Vec::new(), reads: Vec::new(), edit }
}

/// The request for the collection's point that reserves these keys.
pub(super) fn reserving(reserved_keys: Vec<Key>, conflicts: u32) -> PointRequest {
    PointRequest { conflicts, reserved_keys, ..PointRequest::new(control(), true) }
}

pub(super) fn point(h: &mut Hosts, request: PointRequest) -> CommitPoint {
    let reply = h.call(1, Request::Point(Box::new(request)));
    let Reply::Point { point, .. } = reply else { panic!("{reply:?}") };
    *point
}

/// A commit with a point, in one call.
pub(super) fn once(
    id: u64,
    point: CommitPoint,
    steps: Vec<Step>,
    collection: Option<CollectionPart>,
) -> TxRequest {
    let id = CommitId { session: CommitSessionId(id), seq: 1 };
    TxRequest { once: Some(Box::new(OnceCommit { id, point: Some(point), collection })), ..one_call(steps) }
}
