//! Samples of the messages that version 4 adds. `store::golden` pins the commands and snapshots of feature
//! level 2.

use crate::samples::{ballot, key, member, node};
use core::time::Duration;
use messages::Message;
use messages::balance::BalanceMessage;
use messages::collections::{
    CollectionListing, CollectionSummary, LocalCollections, Query, QueryData, QueryResult,
};
use messages::keys::{KeyInfo, KeyPage, KeyQuery};
use messages::message::{AttemptResult, PartitionOp, Rejection};
use messages::stale::{StaleAnswer, StaleData, StaleTarget};
use paxos::{Entry, EntryPayload, PaxosBody, PaxosMessage};
use ring::members::{Gossip, Health, Impairment, MemberInfo, MemberState};
use ring::{Load, NodeId, PartitionId, Profile};
use store::collection::PageBudget;
use store::{Command, Value};

const PARTITION: PartitionId = PartitionId(1023);
const LOAD: Load = Load { data_bytes: 31, data_bytes_max: 32, leader_load: 33 };

pub(crate) fn all() -> Vec<(String, Message)> {
    let groups = [replication(), health(), keys(), collections()];
    groups.into_iter().flatten().map(|(label, message)| (label.to_owned(), message)).collect()
}

pub(crate) fn attempt(op: PartitionOp) -> Message {
    Message::Attempt {
        partition: PARTITION,
        operation: 41,
        attempt: 42,
        waits_for_locks: true,
        promise_count: 43,
        op,
    }
}

pub(crate) fn reply(result: AttemptResult) -> Message {
    Message::AttemptReply { operation: 44, attempt: 45, result }
}

fn replication() -> Vec<(&'static str, Message)> {
    let log = |body| Message::Log { partition: PARTITION, message: PaxosMessage { membership: 1, body } };
    let entry = Entry { created_by: ballot(2), command: EntryPayload::Apply(Command::KeepFirstRevision) };
    let entries = vec![(ballot(3), entry.into())];
    let messages = vec![Message::IdentityProbe { nonce: 4 }, Message::LeadershipCheck { check_id: 5 }];
    vec![
        (
            "partial-promise",
            log(PaxosBody::PartialPromise { ballot: ballot(6), chosen: 7, after: 8, entries }),
        ),
        ("synced", log(PaxosBody::Synced { ballot: ballot(9), up_to: 10 })),
        ("relay", Message::Relay { origin: node(11), to: node(12), messages }),
        ("no-room", Message::NoRoom { partitions: vec![PARTITION, PartitionId(13)] }),
        ("last-copy", Message::LastCopy { partition: PARTITION }),
        ("overloaded", reply(AttemptResult::Rejected(Rejection::Overloaded))),
    ]
}

fn health() -> Vec<(&'static str, Message)> {
    let gossip = |impairment: Option<Impairment>| {
        let health = Health {
            impairment,
            wants_replacement: impairment.is_some(),
            replicas_refused: 11,
            partitions_short: 12,
            short_tolerates: 13,
            stuck: vec![PartitionId(14)],
            stopped: vec![PartitionId(15)],
            relayed: vec![NodeId(16)],
        };
        let profile =
            impairment.map(|_| Profile { zone: None, process: NodeId(17), memory_bytes_max: 18 }.into());
        let info =
            MemberInfo { profile, load: LOAD, health: Some(health.into()), ..member(MemberState::Alive) };
        Message::Gossip(Gossip::Table { members: vec![info], has_data: true })
    };
    vec![
        ("health", gossip(None)),
        ("disk-stalled", gossip(Some(Impairment::DiskStalled))),
        ("disk-full", gossip(Some(Impairment::DiskFull))),
        ("disk-gone", gossip(Some(Impairment::DiskGone))),
    ]
}

fn keys() -> Vec<(&'static str, Message)> {
    let budget = PageBudget { keys_max: 2, bytes_max: 3 };
    let query = KeyQuery::Page { partition: PartitionId(4), prefix: key("a"), after: Some(key("b")), budget };
    let (value, ttl) = (Some(Value::int(5)), Some(Duration::new(6, 7)));
    let info = KeyInfo { key: key("c"), version: 8, value_bytes: 9, value, ttl, is_locked: false };
    let page = KeyPage { keys: vec![info], has_more: true };
    let target = Box::new(StaleTarget::Keys(query.clone()));
    let answer = StaleAnswer::Data(StaleData::Keys(page.clone()), None);
    vec![
        ("one-key", attempt(PartitionOp::Keys(Box::new(KeyQuery::One(key("d")))))),
        ("keys", attempt(PartitionOp::Keys(Box::new(query)))),
        ("keys-reply", reply(AttemptResult::Keys(page))),
        ("stale-keys", Message::StaleRead { read: 10, partition: PARTITION, age_max: None, target }),
        ("stale-keys-reply", Message::StaleReadReply { read: 11, answer }),
    ]
}

fn collections() -> Vec<(&'static str, Message)> {
    let summary = CollectionSummary {
        name: key("a"),
        revision: 2,
        keys: 3,
        leases: 4,
        bytes: 5,
        data_bytes: 6,
        quota: store::collection::CollectionQuota { bytes: Some(7), keys: None },
        leader: Some(node(8)),
        operations_per_second: 9,
    };
    let listing = CollectionListing { collections: vec![summary.clone()], is_complete: true };
    let local = Box::new(LocalCollections { listing, rates: vec![(key("b"), 10)] });
    let result = QueryResult { revision: 11, data: QueryData::Summary(Box::new(summary)) };
    let offer =
        BalanceMessage::OfferCollections { partition: PARTITION, leader: node(12), bytes: 13, load: LOAD };
    vec![
        ("summary", attempt(PartitionOp::Query(key("c"), Query::Summary))),
        ("summary-reply", reply(AttemptResult::Queried(Box::new(Ok(result))))),
        ("local-collections", Message::LocalCollections { listing: 14, local }),
        ("offer-collections", Message::Balance(Box::new(offer))),
        ("quota-exceeded", reply(AttemptResult::Rejected(Rejection::QuotaExceeded))),
    ]
}
