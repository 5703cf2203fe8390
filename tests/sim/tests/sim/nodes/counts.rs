//! Everything that counts or guards data sees collections, leases and TTLs, not only plain keys.

use super::collections::{edit, put};
use core::time::Duration;
use dht::DhtNode;
use messages::api::{NodeStatus, ScannedKey};
use messages::message::JoinRefusal;
use messages::{Effect, Message, Reply, Request, RequestId};
use ring::{NodeId, NodeRef, Position, Time};
use sim::hosts::{Hosts, PARTITIONS};
use sim::network::address;
use std::assert_matches;
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

pub(crate) fn status(h: &mut Hosts, host: u16) -> NodeStatus {
    let id = h.submit(host, Request::Status);
    let Some(Reply::Status(status)) = h.reply(id) else { panic!("no status") };
    *status
}

fn grant() -> CollectionEdit {
    CollectionEdit::Grant { lease: LeaseId(7), ttl_s: 600 }
}

#[test]
fn status_members_and_dissolve_count_collection_keys_and_leases() {
    let mut h = Hosts::ring(1, 3);
    h.write(1, "plain");
    edit(&mut h, 1, grant());
    for key in ["a", "b", "b"] {
        edit(&mut h, 2, put(key, 7));
    }
    // A restarted node gets its counts from a snapshot.
    h.start(3, &[1], false);
    h.until("the ring is fully replicated", |h| h.is_fully_replicated(3));
    h.advance_ms(5000);
    for host in 1..=3 {
        let s = status(&mut h, host);
        assert_eq!((s.keys, s.leases), (3, 1), "host {host}");
    }
    let id = h.submit(1, Request::Members);
    let Some(Reply::Members(members)) = h.reply(id) else { panic!("no members") };
    assert_eq!(members.iter().filter(|m| m.info.keys == 3).count(), 3);
    let id = h.submit(1, Request::Dissolve { ring: None });
    let Some(Reply::Dissolved(report)) = h.reply(id) else { panic!("no report") };
    assert_eq!(report.keys, 3);

    edit(&mut h, 1, CollectionEdit::Revoke { lease: LeaseId(7) });
    h.advance_ms(500);
    let s = status(&mut h, 3);
    assert_eq!((s.keys, s.leases), (1, 0));
}

#[test]
fn salvage_counts_collection_keys() {
    let mut h = Hosts::ring(1, 3);
    for key in ["a", "b"] {
        edit(&mut h, 1, put(key, 0));
    }
    h.advance_ms(500);
    h.crash(2);
    h.crash(3);
    h.advance_ms(5000);
    for is_dry in [true, false] {
        let id = h.submit(1, Request::ForceRecovery { is_dry_run: is_dry });
        let Some(Reply::Recovered(report)) = h.reply(id) else { panic!("no report") };
        assert_eq!(report.keys, 2);
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn salvage_knows_that_it_has_missed_some_replicas_of_a_node() {
    let mut h = Hosts::with(1, dht::Config { partitions: 520, ..dht::Config::default() }).formed(2);
    h.hold(&[2], &[1], |message| {
        matches!(message, Message::RecoverySurveyReply { summaries, .. }
            if summaries.iter().any(|summary| summary.partition.index() == 0))
    });
    let Reply::Recovered(report) = h.call(1, Request::ForceRecovery { is_dry_run: true }) else {
        panic!("no report")
    };
    assert_eq!(report.unresponsive, 1);
}

/// `FormerRing` keeps a restarted first node from bootstrapping a second ring beside the data.
#[test]
fn a_leaving_node_with_only_a_collection_or_a_lease_says_that_its_ring_has_data() {
    let node = |host: u16| NodeRef { id: NodeId(host.into()), addr: address(host) };
    let started = |host: u16, seeds: Vec<_>| {
        let config = dht::Config { partitions: PARTITIONS, ..dht::Config::default() };
        let mut n = DhtNode::new(config, node(host), None, 1, Time(0));
        let start = Request::Start { seeds, skip_probation: host == 1, replication_factor: None };
        n.handle_request(Time(0), RequestId(1), start);
        n
    };
    let sent = |n: &mut DhtNode| -> Vec<Message> {
        let message = |e| if let Effect::Send { message, .. } = e { Some(message) } else { None };
        core::iter::from_fn(|| n.poll_effect()).filter_map(message).collect()
    };
    for edit in [put("a", 0), grant()] {
        let mut leaver = started(1, Vec::new());
        sent(&mut leaver);
        leaver.handle_request(Time(0), RequestId(2), Request::Edit { collection: Key::new(b"c"), edit });
        sent(&mut leaver);
        leaver.handle_request(Time(0), RequestId(3), Request::Leave);
        for join in sent(&mut started(2, vec![address(1)])) {
            leaver.handle_message(Time(0), node(2), join);
        }
        assert_eq!(sent(&mut leaver), [Message::JoinDenied(JoinRefusal::FormerRing)]);
    }
}

#[test]
fn a_scan_reports_the_remaining_ttl_at_the_leader_and_the_full_ttl_elsewhere() {
    let mut h = Hosts::ring(1, 3);
    h.write(1, "plain");
    h.advance_ms(2000);
    let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms: 60_000 };
    let id = h.submit(1, Request::Change { key: Key::new(b"session"), change });
    assert_matches!(h.reply(id), Some(Reply::Changed { .. }));
    h.advance_ms(20_000);
    let mut held: Vec<ScannedKey> = Vec::new();
    for host in 1..=3 {
        let id = h.submit(host, Request::Scan { from: 0, to: Position::MAX, after: None });
        let Some(Reply::Scanned { keys: page, .. }) = h.reply(id) else { panic!("no scan") };
        held.extend(page);
    }
    held.sort_by_key(|k| k.ttl);
    let ttls: Vec<_> = held.iter().map(|k| k.ttl).collect();
    let full = Some(Duration::from_mins(1));
    assert_eq!(ttls, [None, None, None, ttls[3], full, full]);
    assert!(ttls[3].is_some_and(|left| (38..=41).contains(&left.as_secs())), "{ttls:?}");
}

#[test]
fn a_scan_returns_a_partition_of_many_pages_in_order() {
    const KEYS: usize = 4500;
    let mut h = Hosts::with(1, dht::Config { partitions: 1, ..dht::Config::default() }).formed(1);
    (0..KEYS).for_each(|n| h.write(1, &format!("key {n}")));
    let (mut held, mut is_complete) = (Vec::new(), false);
    while !is_complete {
        let id = h.submit(1, Request::Scan { from: 0, to: Position::MAX, after: held.last().cloned() });
        let Some(Reply::Scanned { keys, has_more }) = h.reply(id) else { panic!("no scan") };
        assert!(keys.len() == 1000 || !has_more);
        held.extend(keys.into_iter().map(|k| (k.position, k.key)));
        is_complete = !has_more;
    }
    // A single node holds each key in all three slots.
    assert_eq!(held.len(), 3 * KEYS);
    assert!(held.is_sorted_by(|a, b| a < b));
}
