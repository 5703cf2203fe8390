//! Samples of the messages that version 5 adds.

use crate::samples::member;
use crate::version_4::{attempt, reply};
use messages::Message;
use messages::collections::Query;
use messages::message::{AttemptResult, PartitionOp, Rejection, WriteProbe};
use ring::members::{
    Claims, Fitness, Gossip, Health, Leadership, MemberInfo, MemberState, Standing, ZonePreference,
};
use ring::{NodeId, PartitionId};
use store::{Key, LeaseId, SessionSeq};

pub(crate) fn all() -> Vec<(String, Message)> {
    let probe = WriteProbe { seq: SessionSeq { session: 1, seq: 3, acked_up_to: 2 }, size_bytes: 4 };
    let samples = [
        ("probe", attempt(PartitionOp::Probe(probe))),
        ("lease-outside", query(Query::LeaseOutside(LeaseId(1), vec![Key::new(b"p")]))),
        ("not-received", reply(AttemptResult::Rejected(Rejection::NotReceived))),
        ("snapshot-abort", Message::SnapshotAbort { partition: PartitionId(5), transfer: 6 }),
        ("no-claims", leadership(ZonePreference::Outside, [])),
        ("sparse-claims", leadership(ZonePreference::Unset, [7, 1023])),
        ("dense-claims", leadership(ZonePreference::Inside, 3..40)),
    ];
    samples.map(|(label, message)| (label.to_owned(), message)).into()
}

fn query(query: Query) -> Message {
    attempt(PartitionOp::Query(Key::new(b"c"), query))
}

#[test]
fn an_older_leader_is_asked_for_all_keys_of_a_lease() {
    let mut message = query(Query::lease(LeaseId(1), false));
    assert!(message.adapt_to(4));
    assert_eq!(message, query(Query::Lease(LeaseId(1))));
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
        leadership: Some(Leadership { fitness, claims: Claims::new([led].into(), false) }.into()),
        ..member(MemberState::Alive)
    };
    Message::Gossip(Gossip::Table { members: vec![info], has_data: true })
}
