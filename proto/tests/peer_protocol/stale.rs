//! Samples of stale reads and freshness checks.

use core::time::Duration;
use messages::Message;
use messages::collections::{QueryData, QueryResult};
use messages::stale::{StaleAnswer, StaleData, StaleTarget};
use ring::PartitionId;
use store::collection::{KeyRange, PageBudget, RangeQuery};
use store::{Key, LeaseId, Value};

pub(crate) fn all() -> Vec<(String, Message)> {
    let (key, age) = (Key::new(b"k"), Some(Duration::new(3, 4)));
    let read = |target| Message::StaleRead {
        read: 1,
        partition: PartitionId(2),
        age_max: age,
        target: Box::new(target),
    };
    let reply = |answer| Message::StaleReadReply { read: 1, answer };
    let budget = PageBudget { keys_max: 5, bytes_max: 6 };
    let leases = QueryResult { revision: 7, data: QueryData::Leases(vec![LeaseId(8)]) };
    let samples = [
        ("check", Message::FreshnessCheck { check_id: 1 }),
        ("check-reply", Message::FreshnessCheckReply { check_id: 1, votes_ends: vec![(PartitionId(2), 3)] }),
        ("read-key", read(StaleTarget::Key(key.clone()))),
        ("read-page", read(StaleTarget::Page(key.clone(), RangeQuery::of(KeyRange::all()), budget))),
        ("read-leases", read(StaleTarget::Leases(key))),
        ("reply-key", reply(StaleAnswer::Data(StaleData::Key(Some((5, Value::int(6)))), age))),
        ("reply-queried", reply(StaleAnswer::Data(StaleData::Queried(Box::new(Ok(leases))), None))),
        ("reply-behind", reply(StaleAnswer::Behind(age))),
        ("reply-no-replica", reply(StaleAnswer::NoReplica)),
    ];
    samples.map(|(label, message)| (label.to_owned(), message)).to_vec()
}
