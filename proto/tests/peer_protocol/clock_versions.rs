//! The message of version 9 that tells a joining node the version at which the ring has started.

use messages::Message;
use messages::compat::{Level, Protocol};
use messages::message::{JoinGrant, RingInfo};
use ring::RingId;
use ring::layout::{Layout, PlacementRule};

#[test]
fn a_grant_with_the_first_version_keeps_its_bytes_and_needs_version_9() {
    let info = RingInfo {
        ring: RingId(4),
        replaced: Vec::new(),
        replication_factor: 3,
        partitions: 16,
        has_data: true,
    };
    let grant = Box::new(JoinGrant { info, position: 6, members: Vec::new(), founders: Vec::new() });
    let layout = Layout { version: 0, copies: 3.try_into().expect("valid"), rule: PlacementRule::Successors };
    let message = Message::JoinAcceptedWithVersion(grant, Level::L7, Vec::new(), layout, 1 << 50);
    assert_eq!(message.protocol_min(), Protocol::V9);
    crate::assert_frames("clock-versions", &[("join-accepted".to_owned(), message)]);
}
