//! Samples of the messages of version 9 that summarize leases.

use messages::Message;
use messages::collections::{LeaseSummary, LeaseView, Query, QueryData, QueryResult};
use messages::compat::Protocol;
use messages::message::{AttemptResult, PartitionOp};
use ring::PartitionId;
use store::{Key, LeaseId};

#[test]
fn they_keep_their_bytes_and_need_version_9() {
    let (partition, operation, attempt) = (PartitionId(1), 2, 3);
    let op = PartitionOp::Query(Key::new(b"c"), Query::LeaseSummaries(vec![LeaseId(3), LeaseId(4)]));
    let query =
        Message::Attempt { partition, operation, attempt, waits_for_locks: true, promise_count: 4, op };
    let view = LeaseView { ttl_s: 6, remaining_ms: 7, keys: vec![Key::new(b"k")] };
    let data = QueryData::LeaseSummaries(vec![LeaseSummary { id: LeaseId(4), key_count: 5, view }]);
    let result = AttemptResult::Queried(Box::new(Ok(QueryResult { revision: 9, data })));
    let reply = Message::AttemptReply { operation, attempt, result };
    let samples = [("query".to_owned(), query), ("reply".to_owned(), reply)];
    assert!(samples.iter().all(|(_, message)| message.protocol_min() == Protocol::V9));
    crate::assert_frames("lease-summaries", &samples);
}
