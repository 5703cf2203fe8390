//! The messages of version 10 by which a follower checks the data that it supplies.

use messages::Message;
use messages::collections::Query;
use messages::compat::Protocol;
use messages::message::{AttemptResult, PartitionOp, ResultChecksum};
use ring::PartitionId;
use store::collection::{CollectionItem, KeyRange, PageBudget, RangePage, RangeQuery};
use store::transaction::commit_id::ReadPoint;
use store::{Key, LeaseId, Value, checksum};

#[test]
fn checked_reads_keep_their_bytes_and_their_checksums_and_need_version_10() {
    let attempt = |op| Message::Attempt {
        partition: PartitionId(1),
        operation: 2,
        attempt: 3,
        waits_for_locks: true,
        promise_count: 4,
        op,
    };
    let reply = |checksum| {
        let result = ResultChecksum { version: 5, point: ReadPoint { recovery_id: 6, version: 7 }, checksum };
        Message::AttemptReply { operation: 2, attempt: 3, result: AttemptResult::Checksum(result) }
    };
    let (key, value) = (Key::new(b"k"), Value::string("v"));
    let query = Query::Page(RangeQuery::of(KeyRange::all()), PageBudget { keys_max: 8, bytes_max: 9 });
    let item = CollectionItem {
        key: key.clone(),
        value: Some(value.clone()),
        create_revision: 1,
        mod_revision: 2,
        version: 3,
        lease: LeaseId(4),
    };
    let page = RangePage { items: vec![item], count: 2, matches: 1, next: Some(key.clone()), revision: 5 };
    let samples = [
        ("read", attempt(PartitionOp::ReadOrChecksum(key.clone()))),
        ("query", attempt(PartitionOp::QueryOrChecksum(key, query))),
        ("of-value", reply(checksum::of_value(&value))),
        ("of-page", reply(checksum::of_page(&page))),
    ];
    assert!(samples.iter().all(|(_, message)| message.protocol_min() == Protocol::V10));
    crate::assert_frames("checked-reads", &samples.map(|(label, message)| (label.to_owned(), message)));
}
