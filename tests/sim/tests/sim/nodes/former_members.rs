//! A restarted memory-only node that remembers its members creates no second ring, unless they have all
//! ended.

use core::time::Duration;
use messages::api::{AddressReport, Phase};
use ring::{NodeRef, RingId};
use sim::hosts::Hosts;
use std::collections::BTreeSet;

/// A ring of three with a key, and its members.
fn written() -> (Hosts, RingId, Vec<NodeRef>) {
    let mut h = Hosts::ring(1, 3);
    h.write(1, "key");
    let (ring, members) = (h.cluster.ring().expect("it formed"), h.cluster.serving());
    (h, ring, members)
}

fn restart(h: &mut Hosts, host: u16, members: &[NodeRef]) {
    h.cluster.config_mut().former_members = members.to_vec();
    h.start(host, &[1], false);
    h.cluster.config_mut().former_members.clear();
}

#[test]
fn a_first_node_that_restarts_cut_off_waits_for_them() {
    let (mut h, ring, members) = written();
    let cut = h.isolate(1);
    restart(&mut h, 1, &members);
    // A connection that times out says nothing about the member.
    [2, 3].into_iter().for_each(|host| h.cluster.report_address(host, AddressReport::Vacant));
    h.advance_ms(120_000);
    assert_eq!(h.status(1).phase, Phase::Probation);
    h.reconnect(cut);
    h.until("it rejoins", |h| h.is_fully_replicated(3));
    assert!(h.rings() == BTreeSet::from([Some(ring)]) && h.has(1, "key"));
}

#[test]
fn a_ring_that_restarts_as_a_whole_forms_again_in_every_order() {
    for order in [[1, 2, 3], [1, 3, 2], [2, 1, 3], [2, 3, 1], [3, 1, 2], [3, 2, 1]] {
        let (mut h, _, members) = written();
        (1..=3).for_each(|host| h.crash(host));
        for host in order {
            restart(&mut h, host, &members);
            h.advance_ms(2000);
        }
        h.until("a new ring", |h| h.is_fully_replicated(3));
        assert!(!h.has(1, "key"), "{order:?}");
    }
}

#[test]
fn a_first_node_waits_neither_for_a_refused_address_nor_for_a_strangers() {
    let (mut h, _, members) = written();
    (1..=3).for_each(|host| h.crash(host));
    h.start(2, &[2], true);
    h.write(2, "unrelated");
    restart(&mut h, 1, &members);
    h.advance_ms(5000);
    assert_eq!(h.status(1).phase, Phase::Probation, "host 3 is silent");
    h.cluster.report_address(3, AddressReport::Refused);
    h.advance_ms(2000);
    assert_eq!(h.status(1).phase, Phase::Member);
    assert!(!h.has(1, "unrelated"));
}

#[test]
fn a_timeout_ends_the_wait_for_silent_members() {
    let (mut h, _, members) = written();
    (1..=3).for_each(|host| h.crash(host));
    h.cluster.config_mut().former_members_timeout = Some(Duration::from_secs(30));
    restart(&mut h, 1, &members);
    h.advance_ms(25_000);
    assert_eq!(h.status(1).phase, Phase::Probation);
    h.advance_ms(10_000);
    assert_eq!(h.status(1).phase, Phase::Member);
}

#[test]
fn a_node_prefers_them_to_an_established_second_ring_at_its_join_address() {
    let (mut h, ring, members) = written();
    let cut = h.separate(&[1, 4], &[2, 3]);
    h.start(1, &[1], false);
    h.write(1, "accidental");
    h.start(4, &[1], false);
    h.advance_ms(40_000);
    h.reconnect(cut);
    restart(&mut h, 2, &members);
    h.advance_ms(5000);
    assert!(h.status(2).ring == Some(ring) && h.has(2, "key"));
}

#[test]
fn a_first_node_waits_for_durable_members_whose_hosts_refuse_connections() {
    let mut h = Hosts::new(1);
    h.start(1, &[1], true);
    h.write(1, "key");
    for host in [2, 3] {
        h.start_durable(host, &[1]);
    }
    h.until("a ring of three", |h| h.is_fully_replicated(3));
    h.advance_ms(5000);
    let members = h.cluster.serving();
    h.crash(1);
    h.cut_all_power();
    restart(&mut h, 1, &members);
    [2, 3].into_iter().for_each(|host| h.cluster.report_address(host, AddressReport::Refused));
    h.advance_ms(20_000);
    assert_eq!(h.status(1).phase, Phase::Probation);
    h.restart(&[2, 3]);
    h.until("it rejoins", |h| h.is_fully_replicated(3));
    assert!(h.has(1, "key"));
}
