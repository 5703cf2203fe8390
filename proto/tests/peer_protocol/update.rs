//! Samples of updates inside a collection and their results, which data directories store too.

use messages::Message;
use messages::message::{AttemptResult, PartitionOp};
use ring::{NodeId, PartitionId};
use store::collection::{Compare, CompareOperand, KeyRange, Op, Relation, Txn, Update};
use store::{Action, Change, CollectionEdit, Command, Data, Key, Records, SessionSeq, Value};

pub(crate) fn all() -> Vec<(String, Message)> {
    let key = Key::new(b"k");
    let update = |by| Op::Update(Box::new(Update::new(key.clone(), Change::AddOnNumber { by })));
    let target = CompareOperand::Text { text: Value::string("2"), typed: Value::int(2) };
    let compares = vec![Compare { span: KeyRange::one(key.clone()), relation: Relation::Equal, target }];
    let transactions = [
        Txn::unconditional(update(Value::int(2))),
        Txn { compares, ..Txn::unconditional(update(Value::int(3))) },
        Txn::unconditional(update(Value::encode(&Data::Null))),
    ];
    let (mut messages, mut records) = (Vec::new(), Records::default());
    records.apply(1, &Command::OpenSession { gateway: NodeId(1), nonce: 1 });
    for (index, txn) in (2..).zip(transactions) {
        let seq = SessionSeq { session: 1, seq: index - 1, acked_up_to: 0 };
        let action = Action::Edit { collection: Key::new(b"c"), edit: CollectionEdit::Txn(txn) };
        let result =
            AttemptResult::Applied(records.apply(index, &Command::Execute { seq, action: action.clone() }));
        let (partition, op) = (PartitionId(1), PartitionOp::Execute(seq, action));
        messages.push(Message::Attempt {
            partition,
            operation: 2,
            attempt: 3,
            waits_for_locks: true,
            promise_count: 4,
            op,
        });
        messages.push(Message::AttemptReply { operation: 2, attempt: 3, result });
    }
    messages.into_iter().enumerate().map(|(number, message)| (format!("{number:02}"), message)).collect()
}
