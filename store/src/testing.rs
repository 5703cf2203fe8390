//! A log with one client session, for unit tests.

use crate::collection::{KeyRange, Op, Put, RangeQuery, Txn};
use crate::{
    Action, Change, CollectionEdit, Command, CommandResult, Condition, Index, Key, LeaseId, Records,
    SessionSeq, Value,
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
