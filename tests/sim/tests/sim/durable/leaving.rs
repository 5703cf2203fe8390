//! No way of stopping a node erases data that the ring still needs.

use super::support::{ALL, config, hosts, ring};
use dht::DhtNode;
use messages::storage::WalRecord;
use messages::{Effect, Event, Message, Reply, Request};
use ring::{NodeId, NodeRef, Time};
use sim::network::address;
use std::assert_matches;

#[test]
fn nodes_that_all_leave_at_once_keep_their_data() {
    let mut h = ring(hosts(), 3);
    let requests = ALL.map(|host| h.submit(host, Request::Leave));
    for id in requests {
        assert_eq!(h.reply(id), Some(Reply::Left { is_clean: false }));
    }
    h.cut_all_power();
    h.restart(&ALL);
    h.until("they are members again", |h| h.is_fully_replicated(3));
    assert!(h.has(1, "first"));
}

#[test]
fn a_dissolved_ring_stays_in_a_folder_of_the_data_directory() {
    let mut h = ring(hosts(), 1);
    let cut = h.isolate(2);
    let dissolved = h.create_durable(2, &[1]).expect("the node starts");
    h.write(2, "dissolved ring");
    h.reconnect(cut);
    h.advance_ms(1000);
    let status = h.status(2);
    assert!(status.foreign_ring.is_some(), "both rings have data");

    h.call(2, Request::Dissolve { ring: status.ring });
    h.until("the node joins the other ring", |h| h.is_fully_replicated(2));
    assert!(h.at(2) != dissolved && h.has(2, "first") && !h.has(2, "dissolved ring"));
    let disk = h.copy(2);
    let set_aside = disk.files().into_iter().filter(|(path, _)| path.starts_with("/data/set-aside-1"));
    let mut contents = set_aside.filter_map(|(path, _)| disk.contents(&path));
    assert!(contents.any(|bytes| bytes.windows(14).any(|w| w == b"dissolved ring")));
}

/// The simulator has one process per address, so this drives the restarted node directly.
#[test]
fn a_node_that_finds_another_process_at_its_address_stops_and_keeps_its_replicas() {
    let mut h = ring(hosts(), 1);
    h.start(2, &[1], false);
    h.until("the memory-only node is a member", |h| h.is_fully_replicated(2));
    let me = NodeRef { id: h.at(1), addr: address(1) };
    let other = NodeRef { id: NodeId(7), ..me };
    let mut node = DhtNode::durable(config(), me, None, 1, Time(0), h.stored(1)).expect("the node starts");

    // The silence of the other member makes it probe its own address.
    let (mut events, mut records) = (Vec::new(), Vec::new());
    for now in (0..500).map(|i| Time(i * 10_000)) {
        node.handle_timeout(now);
        while let Some(effect) = node.poll_effect() {
            match effect {
                Effect::Send { to, message: Message::IdentityProbe { nonce }, .. } if to.addr == me.addr => {
                    node.handle_message(now, other, Message::IdentityReply { nonce });
                }
                Effect::Emit(event) => events.push(event),
                _ => {}
            }
        }
        if let Some(batch) = node.poll_write() {
            records.extend(batch.records);
            node.handle_synced(now, 0);
        }
    }
    assert_eq!(events.last(), Some(&Event::Replaced { by: other }));
    assert!(!records.iter().any(|r| matches!(r, WalRecord::Remove { .. } | WalRecord::Clear)));
    assert_matches!(records.last(), Some(WalRecord::Node(n)) if n.ring.is_some() && !n.has_left);
}
