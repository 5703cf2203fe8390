//! A log with one client session, for unit tests.

use crate::collection::{KeyRange, Op, Put, RangeQuery, Txn};
use crate::history::{Rule, Scope};
use crate::transaction::access::{Access, Accesses, Conclusion, KeyAccess};
use crate::transaction::commit_id::CommitTicket;
use crate::transaction::once::{CollectionPart, OnceConclusion, OnceTicket};
use crate::{
    Action, Change, CollectionEdit, Command, CommandResult, CommitId, CommitSessionId, Condition, Index, Key,
    LeaseId, ObservedState, Records, SessionSeq, TxId, Value,
};

/// The ID of the session.
pub(crate) const SESSION: Index = 1;

/// Applies commands at consecutive indexes.
pub(crate) struct TestLog {
    pub(crate) records: Records,
    pub(crate) index: Index,
    /// Whether each action acknowledges the results before it.
    pub(crate) acks: bool,
}

impl TestLog {
    pub(crate) fn new() -> TestLog {
        let mut log = TestLog { records: Records::default(), index: 0, acks: true };
        log.apply(&Command::OpenSession { gateway: ring::NodeId(1), nonce: 1 });
        log
    }

    pub(crate) fn apply(&mut self, command: &Command) -> CommandResult {
        self.index += 1;
        self.records.apply(self.index, command)
    }

    /// The next entry's command. Its sequence number is its index.
    pub(crate) fn command(&self, action: Action) -> Command {
        let acked_up_to = if self.acks { self.index } else { 0 };
        Command::Execute { seq: SessionSeq { session: SESSION, seq: self.index + 1, acked_up_to }, action }
    }

    pub(crate) fn execute(&mut self, action: Action) -> CommandResult {
        self.apply(&self.command(action))
    }
}

pub(crate) fn key(text: &str) -> Key {
    Key::new(text.as_bytes())
}

pub(crate) fn blob(bytes: usize) -> Value {
    Value::bytes(&vec![7; bytes])
}

pub(crate) fn change(name: &str, change: Change) -> Action {
    Action::Change { key: key(name), change, value_bytes_max: 16 << 20 }
}

pub(crate) fn put(name: &str, value: Value) -> Action {
    change(name, Change::Put { value, condition: Condition::Always })
}

/// An edit of the collection "c".
pub(crate) fn edit(edit: CollectionEdit) -> Action {
    Action::Edit { collection: key("c"), edit }
}

pub(crate) fn txn(success: Vec<Op>) -> Action {
    edit(CollectionEdit::Txn(Txn { success, ..Txn::default() }))
}

pub(crate) fn put_op(name: &str, value: Value) -> Op {
    Op::Put(Put { key: key(name), value: Some(value), lease: Some(LeaseId::NONE), include_previous: true })
}

pub(crate) fn range_op(span: KeyRange) -> Op {
    Op::Range(RangeQuery::of(span))
}

/// A transaction whose decision is in another partition.
pub(crate) fn tx(seq: u64) -> TxId {
    TxId { partition: ring::PartitionId(8), session: 9, seq }
}

fn accesses(name: &str, access: Access) -> Accesses {
    let keys = vec![KeyAccess { key: key(name), seen: ObservedState::Any, access, wants_value: true }];
    Accesses { keys, started_us: 20, clock_us: 21, value_bytes_max: 16 << 20 }
}

pub(crate) fn prepare(seq: u64, name: &str, access: Access) -> Action {
    Action::Prepare { tx: tx(seq), accesses: Box::new(accesses(name, access)) }
}

pub(crate) fn conclude(tx: Option<TxId>, ticket: Option<CommitTicket>, name: &str, access: Access) -> Action {
    let participants = vec![ring::PartitionId(8)].into();
    Action::Conclude(Box::new(Conclusion { tx, participants, ticket, accesses: accesses(name, access) }))
}

/// The ticket of a commit that is first sent now.
pub(crate) fn ticket(log: &TestLog, seq: u64) -> OnceTicket {
    OnceTicket {
        id: CommitId { session: CommitSessionId(12), seq },
        point: log.records.read_point(log.index),
    }
}

/// These operations in the collection "c".
pub(crate) fn part(success: Vec<Op>) -> CollectionPart {
    let edit = Some(CollectionEdit::Txn(Txn { success, ..Txn::default() }));
    CollectionPart { name: key("c"), guards: Vec::new(), reads: Vec::new(), edit }
}

pub(crate) fn conclude_once(
    ticket: OnceTicket,
    name: &str,
    access: Access,
    collection: Option<CollectionPart>,
) -> Action {
    let (participants, accesses) = (vec![ring::PartitionId(8)].into(), accesses(name, access));
    Action::ConcludeOnce(Box::new(OnceConclusion { ticket, tx: None, participants, accesses, collection }))
}

/// A rule of the history whose limits are not reached.
pub(crate) fn rule(scope: Scope, prefix: &str) -> Rule {
    Rule { scope, prefix: key(prefix), created: 1, changed: 2, retention_ms: 3000, bytes_max: 1 << 30 }
}
