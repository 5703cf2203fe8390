//! Samples of the messages that version 7 adds.

use messages::Message;
use messages::collections::{LeaseView, Query, QueryData, QueryResult};
use messages::greeting::Willingness;
use messages::keys::KeyQuery;
use messages::message::{AttemptResult, PartitionOp};
use messages::previous_scans::{SweepQuery, SweepRequest, SweepTarget};
use messages::stale::StaleTarget;
use messages::tx::{ReservingRead, Turn, TurnEnd};
use ring::PartitionId;
use store::collection::{
    Compare, CompareNote, CompareOperand, KeyRange, PageBudget, Relation, Txn, TxnResult,
};
use store::transaction::commit_id::ReadPoint;
use store::{
    Action, Change, CommandResult, CommitId, CommitSessionId, Condition, Key, LeaseId, SessionName,
    SessionSeq,
};

fn transactions() -> [(&'static str, Message); 3] {
    let attempt = |op| Message::Attempt {
        partition: PartitionId(1),
        operation: 2,
        attempt: 3,
        waits_for_locks: true,
        promise_count: 4,
        op,
    };
    let point = ReadPoint { recovery_id: 7, version: 8 };
    let result = AttemptResult::ValueOmitted { version: 5, size_bytes: 6, point };
    [
        ("txn-read-up-to", attempt(PartitionOp::TxReadUpTo(Key::new(b"k"), 5))),
        ("value-omitted", Message::AttemptReply { operation: 2, attempt: 3, result }),
        (
            "commit-status",
            attempt(PartitionOp::CommitStatus(CommitId { session: CommitSessionId(5), seq: 6 })),
        ),
    ]
}

fn keys() -> [(&'static str, Message); 3] {
    let attempt = |op| Message::Attempt {
        partition: PartitionId(1),
        operation: 2,
        attempt: 3,
        waits_for_locks: true,
        promise_count: 4,
        op,
    };
    let (prefix, after, budget) =
        (Key::new(b"p"), Some(Key::new(b"q")), PageBudget { keys_max: 5, bytes_max: 6 });
    let page = KeyQuery::ReversePage {
        partition: PartitionId(1),
        prefix: prefix.clone(),
        after: after.clone(),
        budget,
    };
    let query = SweepQuery { snapshot: None, target: SweepTarget::ReverseListing { prefix, after }, budget };
    let partitions = [PartitionId(1)].into_iter().collect();
    let sweep = SweepRequest { sweep: 2, part: 3, promise_count: 4, partitions, query, end: None };
    let change = Change::SetTtl { ttl_ms: Some(7), condition: Condition::Always };
    let set_ttl = Action::Change { key: Key::new(b"k"), change, value_bytes_max: 8 };
    [
        ("reverse-page", attempt(PartitionOp::Keys(Box::new(page)))),
        ("reverse-sweep", Message::Sweep(Box::new(sweep))),
        ("set-ttl", attempt(PartitionOp::Execute(SessionSeq::default(), set_ttl))),
    ]
}

fn named_sessions() -> [(&'static str, Message); 2] {
    let op = PartitionOp::OpenNamedSession(SessionName { session: 5, nonce: 6, generation: 7 });
    let (partition, operation, attempt) = (PartitionId(1), 2, 3);
    let result = AttemptResult::Applied(CommandResult::NameSpent { generation_floor: 4 });
    [
        (
            "open-named-session",
            Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op },
        ),
        ("name-spent", Message::AttemptReply { operation, attempt, result }),
    ]
}

fn reservations_and_queries() -> [(&'static str, Message); 9] {
    let (partition, operation, attempt, key) = (PartitionId(1), 2, 3, || Key::new(b"k"));
    let of =
        |op| Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op };
    let query = |query| of(PartitionOp::Query(Key::new(b"c"), query));
    let turn = Turn { started_us: 6, clock_us: 7, duration_ms: 8 };
    let partitions = vec![(partition, TurnEnd::Reader), (PartitionId(2), TurnEnd::Writer)];
    let target = CompareOperand::Note(CompareNote { revision: 5, rest: Some(key()) });
    let compares = vec![Compare { span: KeyRange::one(key()), relation: Relation::Equal, target }];
    let data = QueryData::Txn(TxnResult { succeeded: true, results: Vec::new() });
    let reply = |data| {
        let result = AttemptResult::Queried(Box::new(Ok(QueryResult { revision: 5, data })));
        Message::AttemptReply { operation, attempt, result }
    };
    let view = LeaseView { ttl_s: 7, remaining_ms: 8, keys: vec![key()] };
    let target = Box::new(StaleTarget::LeasesAfter(key(), Some((6, LeaseId(5)))));
    [
        ("reserve", of(PartitionOp::Reserve(ReservingRead { key: key(), value_bytes_max: 5, turn }))),
        ("end-turn", Message::EndTurn { started_us: 6, partitions }),
        ("query-txn", query(Query::Txn(Box::new(Txn { compares, ..Txn::default() })))),
        ("queried-txn", reply(data)),
        ("lease-page", reply(QueryData::LeasePage { index: 6, total: 7, leases: vec![LeaseId(8)] })),
        ("lease-key-page", reply(QueryData::LeaseKeyPage { total: 6, view })),
        ("leases-after", query(Query::LeasesAfter(Some((6, LeaseId(5)))))),
        ("lease-keys-after", query(Query::LeaseKeysAfter(LeaseId(5), Some((6, key()))))),
        ("stale-leases-after", Message::StaleRead { read: 2, partition, age_max: None, target }),
    ]
}

fn slow_disk_greeting() -> Option<(&'static str, Message)> {
    crate::samples::version_3().into_iter().find_map(|(_, message)| {
        let Message::Greeting(mut greeting) = message else { return None };
        greeting.willingness = Willingness::SlowDisk;
        Some(("slow-disk-greeting", Message::Greeting(greeting)))
    })
}

pub(crate) fn all() -> Vec<(String, Message)> {
    let samples =
        transactions().into_iter().chain(keys()).chain(named_sessions()).chain(slow_disk_greeting());
    let samples =
        samples.chain(crate::witnesses::all()).chain(crate::layouts::all()).chain(reservations_and_queries());
    samples.map(|(label, message)| (label.to_owned(), message)).collect()
}
