//! Samples of the messages that version 5 adds.

use crate::samples::member;
use crate::version_4::{attempt, reply};
use core::time::Duration;
use filter::FilterSource;
use messages::Message;
use messages::collections::{Query, QueryData, QueryResult};
use messages::find::Found;
use messages::key_watch::{ChangePoll, ChangePollReply, ChangeReport};
use messages::message::{AttemptResult, PartitionOp, Rejection, WriteProbe};
use messages::previous_scans::{FindPage, FindQuery, FindScope};
use ring::members::{
    Claims, Fitness, Gossip, Health, Leadership, MemberInfo, MemberState, Standing, ZonePreference,
};
use ring::{NodeId, PartitionId};
use store::collection::{KeyRange, PageBudget, VersionPage};
use store::{Key, LeaseId, SessionSeq, StoreError, Value};

const BUDGET: PageBudget = PageBudget { keys_max: 8, bytes_max: 9 };

pub(crate) fn all() -> Vec<(String, Message)> {
    let probe = WriteProbe { seq: SessionSeq { session: 1, seq: 3, acked_up_to: 2 }, size_bytes: 4 };
    let samples = [
        ("probe", attempt(PartitionOp::Probe(probe))),
        ("lease-outside", query(Query::LeaseOutside(LeaseId(1), vec![Key::new(b"p")]))),
        ("not-received", reply(AttemptResult::Rejected(Rejection::NotReceived))),
        ("snapshot-abort", Message::SnapshotAbort { partition: PartitionId(5), transfer: 6 }),
        ("find-plain", find(FindScope::Plain(PartitionId(5)))),
        ("find-collection", find(FindScope::Collection { name: Key::new(b"c"), revision: 6 })),
        ("found", found()),
        ("versions", query(Query::Versions(Key::new(b"k"), 7, BUDGET))),
        ("versions-reply", versions_reply()),
        ("find-failed", reply(AttemptResult::Found(Box::new(Err(StoreError::Compacted(1)))))),
        ("change-poll", change_poll()),
        ("change-poll-reply", change_poll_reply()),
        ("no-claims", leadership(ZonePreference::Outside, [])),
        ("sparse-claims", leadership(ZonePreference::Unset, [7, 1023])),
        ("dense-claims", leadership(ZonePreference::Inside, 3..40)),
    ];
    samples.map(|(label, message)| (label.to_owned(), message)).into()
}

fn find(scope: FindScope) -> Message {
    let filter =
        FilterSource { expression: "a == $b".to_owned(), parameters: vec![("b".to_owned(), Value::int(1))] };
    let query = FindQuery {
        scope,
        span: KeyRange::prefix(b"p"),
        filter: Some(filter.into()),
        include_values: true,
        budget: BUDGET,
    };
    attempt(PartitionOp::Find(Box::new(query)))
}

fn found() -> Message {
    let item = Found::plain_item(Key::new(b"k"), 1, Some(Value::int(2)));
    let found = vec![Found { item, value_bytes: 3, ttl: Some(Duration::from_secs(4)), is_unresolved: false }];
    let page = FindPage {
        found,
        next: Some(Key::new(b"n")),
        revision: 5,
        keys_read: 6,
        index: Some("a".to_owned()),
    };
    reply(AttemptResult::Found(Box::new(Ok(page))))
}

fn versions_reply() -> Message {
    let versions = vec![Found::plain_item(Key::new(b"k"), 4, Some(Value::int(2)))];
    let data = QueryData::Versions(VersionPage { versions, has_more: true, compacted: 3 });
    reply(AttemptResult::Queried(Box::new(Ok(QueryResult { revision: 5, data }))))
}

fn change_poll() -> Message {
    let (led, sought) = (vec![(PartitionId(2), 3)], vec![(PartitionId(4), 5)]);
    Message::ChangePoll(Box::new(ChangePoll {
        id: 1,
        prefixes: vec![Key::new(b"p")],
        led,
        sought,
        waits: true,
    }))
}

fn change_poll_reply() -> Message {
    let report = ChangeReport {
        partition: PartitionId(2),
        is_leader: true,
        after: 3,
        up_to: 5,
        changes: vec![(4, Key::new(b"k"))],
    };
    Message::ChangePollReply(Box::new(ChangePollReply { id: 1, reports: vec![report], is_complete: false }))
}

fn query(query: Query) -> Message {
    attempt(PartitionOp::Query(Key::new(b"c"), query))
}

fn leadership(zone: ZonePreference, led: impl IntoIterator<Item = u32>) -> Message {
    let fitness = Fitness {
        standing: Standing { is_slow: true, zone, is_far: false },
        is_caught_up: true,
        distance_ms: Some(11),
        sync_ms: 12,
        full_links: vec![NodeId(13)],
    };
    let led = (vec![NodeId(14), NodeId(15)], led.into_iter().map(PartitionId).collect());
    let info = MemberInfo {
        health: Some(Health::default().into()),
        leadership: Some(
            Leadership { fitness, claims: Claims::new([led].into(), false), lacks_index: true }.into(),
        ),
        ..member(MemberState::Alive)
    };
    Message::Gossip(Gossip::Table { members: vec![info], has_data: true })
}
