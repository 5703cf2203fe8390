//! Samples of the messages of version 9 that read and trim a history.

use messages::Message;
use messages::compat::Protocol;
use messages::history::{
    HistoryAnswer, HistoryOp, HistoryRead, KeyEvents, KeyEventsQuery, RuleUsage, SearchEnd,
};
use messages::message::{AttemptResult, PartitionOp};
use ring::PartitionId;
use store::history::{Cause, Event, Loss, Rule, Scope, Trim};
use store::{Key, Value};

#[test]
fn they_keep_their_bytes_and_need_version_9() {
    let (partition, operation, attempt, key) = (PartitionId(1), 2, 3, || Key::new(b"k"));
    let of = |op| {
        let op = PartitionOp::History(Box::new(op));
        Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op }
    };
    let reply = |answer| Message::AttemptReply {
        operation,
        attempt,
        result: AttemptResult::History(Box::new(answer)),
    };
    let rule =
        || Rule { scope: Scope::Keys, prefix: key(), created: 5, changed: 6, retention_ms: 7, bytes_max: 8 };
    let query = KeyEventsQuery { key: key(), before: 5, from: 6, events_max: 7, bytes_max: 8 };
    let usage = RuleUsage {
        rule: rule(),
        partitions: 1,
        events: 2,
        bytes: 3,
        oldest_age_ms: 4,
        cut_by_bytes: 5,
        cut_by_memory: 6,
    };
    let event = Event {
        index: 1,
        key: key(),
        version: 2,
        value: Some(Value::int(3)),
        ttl_ms: Some(4),
        cause: Cause::TtlChange,
        placed: None,
    };
    let found = |end| {
        let events = KeyEvents { rule: rule(), loss: Loss::Age, events: vec![(event.clone(), 9)], end };
        reply(HistoryAnswer::Key(partition, Some(events)))
    };
    let samples = [
        ("trim", of(HistoryOp::Trim(Trim { queue: 5, up_to: 6, loss: Loss::Memory, hot_keys: vec![key()] }))),
        ("summary", of(HistoryOp::Read(HistoryRead::Summary(partition)))),
        ("key", of(HistoryOp::Read(HistoryRead::Key(query)))),
        ("summary-reply", reply(HistoryAnswer::Summary { revision: 9, rules: vec![usage] })),
        ("no-rule", reply(HistoryAnswer::Key(partition, None))),
        ("complete", found(SearchEnd::Complete)),
        ("full", found(SearchEnd::Full)),
        ("paused", found(SearchEnd::Paused(7))),
    ];
    let samples = samples.map(|(label, message)| (label.to_owned(), message));
    assert!(samples.iter().all(|(_, message)| message.protocol_min() == Protocol::V9));
    crate::assert_frames("history", &samples);
}
