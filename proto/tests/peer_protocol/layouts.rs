//! Samples of the messages that carry a ring's layout, and its record in the ring's own collection.

use messages::Message;
use messages::compat::Level;
use messages::message::{JoinGrant, RingInfo};
use ring::layout::{Layout, PlacementRule};
use ring::members::{Gossip, MemberInfo};
use ring::{NodeId, NodeRef, RingId};

#[test]
fn the_record_of_the_layout_keeps_its_bytes() {
    let layout =
        |copies: u32, rule| Layout { version: 0x0003_0000, copies: copies.try_into().expect("valid"), rule };
    for (layout, bytes) in [
        (layout(5, PlacementRule::Scattered), b"\0\0\0\0\0\x03\0\0\x05\x00"),
        (layout(3, PlacementRule::Successors), b"\0\0\0\0\0\x03\0\0\x03\x01"),
    ] {
        assert_eq!((&layout.to_record()[..], Layout::from_record(bytes)), (&bytes[..], Some(layout)));
    }
    assert_eq!(store::key::LAYOUT_KEY, b"layout");
    for invalid in [&b""[..], b"12345678\x02\x00", b"12345678\x03\x02", b"12345678\x03\x00\x00"] {
        assert_eq!(Layout::from_record(invalid), None);
    }
}

/// Release 0.7 raises the version by one for each change, also at a node that is cut off.
#[test]
fn a_decided_layout_replaces_the_changes_that_release_0_7_has_not_spread() {
    let (three, seven) = (3.try_into().expect("valid"), 7.try_into().expect("valid"));
    let mut known = Layout { version: 2, copies: three, rule: PlacementRule::Successors };
    for _ in 0..2 {
        let unspread = known.with(seven, known.rule).with(seven, PlacementRule::Scattered);
        known = known.followed_by(known);
        assert!(known > unspread && known.copies == three);
    }
}

pub(crate) fn all() -> [(&'static str, Message); 2] {
    let layout =
        |version, copies: u32, rule| Layout { version, copies: copies.try_into().expect("valid"), rule };
    let node = NodeRef { id: NodeId(1), addr: ([192, 0, 2, 1], 14195).into() };
    let member =
        MemberInfo { layout: Some(layout(2, 5, PlacementRule::Successors)), ..MemberInfo::new(node) };
    let info = RingInfo {
        ring: RingId(4),
        replaced: Vec::new(),
        replication_factor: 3,
        partitions: 16,
        has_data: true,
    };
    let grant = Box::new(JoinGrant { info, position: 6, members: Vec::new(), founders: Vec::new() });
    let founding = layout(0, 3, PlacementRule::Scattered);
    [
        (
            "join-accepted-with-layout",
            Message::JoinAcceptedWithLayout(grant, Level::L5, Vec::new(), founding),
        ),
        ("member-with-layout", Message::Gossip(Gossip::Table { members: vec![member], has_data: true })),
    ]
}
