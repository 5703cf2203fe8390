//! Samples of the messages that carry a ring's layout.

use messages::Message;
use messages::compat::Level;
use messages::message::{JoinGrant, RingInfo};
use ring::layout::{Layout, PlacementRule};
use ring::members::{Gossip, MemberInfo};
use ring::{NodeId, NodeRef, RingId};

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
