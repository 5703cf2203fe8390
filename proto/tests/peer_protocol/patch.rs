//! Samples of patches and their results, which data directories store too.

use messages::Message;
use messages::message::{AttemptResult, PartitionOp};
use ring::{NodeId, PartitionId};
use store::patch::{Patch, PatchError, PatchReason};
use store::{
    Action, Change, ChangeRefusal, Command, CommandResult, Condition, Data, Key, Records, SessionSeq, Value,
};

fn object<const N: usize>(members: [(&str, &str); N]) -> Data {
    Data::Object(members.map(|(name, text)| (name.to_owned(), Data::String(text.to_owned()))).into())
}

fn reply(result: CommandResult) -> Message {
    Message::AttemptReply { operation: 2, attempt: 3, result: AttemptResult::Applied(result) }
}

pub(crate) fn all() -> Vec<(String, Message)> {
    let operations = |one| Patch::Operations(Value::encode(&Data::List(vec![one])));
    let patches = [
        Patch::Merge(Value::encode(&object([("a", "b"), ("c", "d")]))),
        operations(object([("op", "move"), ("from", "/a"), ("path", "/e")])),
        // A refusal has the document, and so pins the effect of the patches before it.
        operations(object([("op", "test"), ("path", "/c"), ("value", "f")])),
    ];
    let (mut messages, mut records) = (Vec::new(), Records::default());
    records.apply(1, &Command::OpenSession { gateway: NodeId(1), nonce: 1 });
    for (index, patch) in (2..).zip(patches) {
        let seq = SessionSeq { session: 1, seq: index - 1, acked_up_to: 0 };
        let change = Change::Patch { patch, condition: Condition::Always };
        let action = Action::Change { key: Key::new(b"k"), change, value_bytes_max: 99 };
        let result = records.apply(index, &Command::Execute { seq, action: action.clone() });
        let (partition, op) = (PartitionId(1), PartitionOp::Execute(seq, action));
        let attempt = Message::Attempt {
            partition,
            operation: 2,
            attempt: 3,
            waits_for_locks: true,
            promise_count: 4,
            op,
        };
        messages.extend([attempt, reply(result)]);
    }
    for reason in [PatchReason::NotOperations, PatchReason::PathNotFound, PatchReason::TooDeep] {
        let refusal = ChangeRefusal::Patch(PatchError { operation: None, reason });
        messages.push(reply(CommandResult::Refused { refusal, version: 5, value: None }));
    }
    messages.into_iter().enumerate().map(|(number, message)| (format!("{number:02}"), message)).collect()
}
