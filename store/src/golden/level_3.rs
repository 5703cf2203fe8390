//! Pins the commands of feature level 3 and their effect. `level-3.txt` is never regenerated.

use super::line;
use crate::collection::{Compare, CompareOperand, KeyRange, Op, Relation, Txn, Update};
use crate::key::RING_COLLECTION;
use crate::patch::{Patch, WORK_BYTES_MAX};
use crate::restore::{RestoreId, RestoreStep};
use crate::testing::{TestLog, blob, edit, key, put_op, txn};
use crate::{Action, Change, CollectionEdit, CommandResult, Condition, Data, Key, StoreError, Value};

fn update(name: &str, change: Change) -> Op {
    Op::Update(Box::new(Update::new(key(name), change)))
}

/// The lines of each action with its result, and of the snapshot that they lead to.
fn effects(section: &str, actions: impl IntoIterator<Item = Action>) -> String {
    let (mut log, mut text) = (TestLog::new(), String::new());
    for (number, action) in actions.into_iter().enumerate() {
        let command = log.command(action);
        text += &line(&format!("{section}-{number}"), &(&command, log.apply(&command)));
    }
    log.records.begin_snapshot(1);
    text + &line(&format!("{section}-snapshot"), &log.records.next_chunk(1, usize::MAX).unwrap())
}

/// Each change is applied twice, so that most are also refused or leave their key as it is.
fn updates() -> String {
    let list = |items| Value::encode(&Data::List(items));
    let ops = [
        update("a", Change::Put { value: Value::int(1), condition: Condition::Absent }),
        update("a", Change::TestAndSet { old: Value::int(1), new: Value::int(2) }),
        update("a", Change::AddOnNumber { by: Value::int(3) }),
        update("a", Change::Patch { patch: Patch::Merge(Value::int(4)), condition: Condition::Always }),
        update("a", Change::Delete { condition: Condition::Always }),
        update("b", Change::AddDelOnList { add: list(vec![Data::Null]), remove: list(Vec::new()) }),
        update("c", Change::PutFor { value: Value::int(5), condition: Condition::Always, ttl_ms: 6 }),
    ];
    effects("update", ops.into_iter().flat_map(|op| [txn(vec![op.clone()]), txn(vec![op])]))
}

fn comparisons() -> String {
    let compare = |name, relation| {
        let target = CompareOperand::Text { text: Value::string("2"), typed: Value::int(2) };
        let compares = vec![Compare { span: KeyRange::one(key(name)), relation, target }];
        edit(CollectionEdit::Txn(Txn { compares, ..Txn::default() }))
    };
    let relations = [Relation::Equal, Relation::NotEqual, Relation::Greater, Relation::Less];
    let compared =
        ["typed", "text", "missing"].into_iter().flat_map(|name| relations.map(|r| compare(name, r)));
    let puts = txn(vec![put_op("typed", Value::int(2)), put_op("text", Value::string("2"))]);
    effects("compare", core::iter::once(puts).chain(compared))
}

/// A restore neither clears nor closes the ring's own collection.
fn ring_collection() -> String {
    let write = |name| Action::Edit {
        collection: Key::new(RING_COLLECTION),
        edit: CollectionEdit::Txn(Txn::unconditional(put_op(name, Value::int(1)))),
    };
    let restore = |step| Action::Restore { id: RestoreId { backup: 2, run: 3 }, step };
    let (begin, finish) = (restore(RestoreStep::Begin { first_version: 100 }), restore(RestoreStep::Finish));
    effects("ring", [write("before"), begin, write("during"), finish, write("after")])
}

fn too_much_updated() -> String {
    let mut log = TestLog::new();
    let names = ["a", "b"];
    log.execute(txn(names.map(|name| put_op(name, blob(WORK_BYTES_MAX / 2 + 1))).into()));
    let result = log
        .execute(txn(names.map(|name| update(name, Change::Delete { condition: Condition::Always })).into()));
    assert_eq!(result, CommandResult::Edited(Box::new(Err(StoreError::TooMuchUpdated))));
    line("too-much-updated", &result)
}

#[test]
fn the_commands_of_level_3_keep_their_bytes_and_their_effect() {
    let text = [updates(), comparisons(), ring_collection(), too_much_updated()].concat();
    assert!(text == include_str!("level-3.txt"), "these differ from their golden bytes:\n{text}");
}
