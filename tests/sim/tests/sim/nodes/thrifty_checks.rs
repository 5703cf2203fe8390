//! Reads that arrive together at a leader are confirmed by a quorum of each partition, not by all members.

use core::time::Duration;
use dht::Config;
use messages::api::TxRequest;
use messages::tx::Step;
use messages::{Reply, Request};
use ring::{NodeId, Partitions, Space};
use sim::hosts::Hosts;
use sim::network::{NetworkConditions, address};
use std::assert_matches;
use std::collections::BTreeSet;
use store::Key;

const PARTITIONS: u32 = 64;
const HOSTS: u16 = 7;

/// A call that reads a key in each partition that the host leads, and the members of those partitions.
fn reads_at(h: &Hosts, host: u16) -> (TxRequest, BTreeSet<NodeId>) {
    let partitions = Partitions::new(Space::new(3).expect("valid"), PARTITIONS).expect("valid");
    let node = &h.cluster.process_at(address(host)).expect("it runs").machine;
    let (mut request, mut members) = (TxRequest::default(), BTreeSet::new());
    for p in node.partitions().filter(|p| p.log.is_leader()) {
        let key = (0..).map(|i| format!("key-{i}")).find(|key| partitions.locate(key.as_bytes()).0 == p.id);
        request.steps.extend(key.map(|key| Step { key: Key::new(key.as_bytes()), change: None }));
        members.extend(p.log.members().nodes.iter().map(|n| n.id));
    }
    (request, members)
}

/// Returns how long the call took, and how many leadership checks were sent meanwhile.
fn read(h: &mut Hosts, host: u16, request: &TxRequest) -> (Duration, u64) {
    let checks =
        |h: &mut Hosts| h.cluster.coverage().reached().get("message LeadershipCheck").copied().unwrap_or(0);
    let (began, before) = (h.cluster.now(), checks(h));
    let id = h.submit(host, Request::Transact(Box::new(request.clone())));
    assert_matches!(h.reply(id), Some(Reply::Transacted(_)));
    (h.cluster.now().since(began), checks(h) - before)
}

#[test]
fn a_check_leaves_out_some_peers_and_asks_them_soon_if_another_is_silent() {
    let mut h = Hosts::with(1, Config { partitions: PARTITIONS, ..Config::default() }).formed(HOSTS);
    h.cluster.network().set_conditions(NetworkConditions::reliable(Duration::from_micros(100)));
    h.advance_ms(10_000);
    let host = (1..=HOSTS).max_by_key(|host| reads_at(&h, *host).1.len()).expect("there are hosts");
    let (request, members) = reads_at(&h, host);
    // The first reads may need fresh votes.
    for _ in 0..3 {
        read(&mut h, host, &request);
    }
    let (peers, checks) = (u64::try_from(members.len() - 1).expect("small"), read(&mut h, host, &request).1);
    assert!((1..peers).contains(&checks), "{checks} checks for {peers} peers");
    let mut retries = 0;
    for silent in (1..=HOSTS).filter(|other| *other != host) {
        let fault = h.mute(&[silent], &[host], "LeadershipCheckReply");
        let (took, sent) = read(&mut h, host, &request);
        // The leader's tick would take 150 ms.
        assert!(took <= Duration::from_millis(25), "{took:?} without host {silent}");
        retries += u32::from(sent > peers || took > Duration::from_millis(5));
        h.reconnect(fault);
    }
    assert!(retries > 0);
}
