//! Rings of durable nodes, memory-only nodes and gateways.

use super::support::{ALL, assert_has_all, config, hosts, node_record, ring, write_keys};
use core::time::Duration;
use dht::Config;
use messages::Event;
use sim::hosts::Hosts;

/// A ring of the durable host 1 and the memory-only host 2, each of which needs the other for a quorum.
fn pair() -> Hosts {
    let mut h = ring(hosts(), 1);
    h.start(2, &[1], false);
    h.until("the memory-only node is a member", |h| h.is_fully_replicated(2));
    h.write(2, "key");
    h
}

#[test]
fn memory_only_nodes_hold_replicas_and_are_reported_until_enough_nodes_are_durable() {
    let mut h = pair();
    h.start(3, &[1], false);
    h.until("the ring has three members", |h| h.is_fully_replicated(3));
    assert_eq!(h.status(1).durability.partitions_volatile, 1);

    h.start_durable(4, &[1]);
    h.start_durable(5, &[1]);
    h.until("only durable nodes have replicas", |h| {
        h.is_fully_replicated(5) && h.replica(2).is_none() && h.replica(3).is_none()
    });
    // A node without a replica learns the members from gossip.
    h.advance_ms(1000);
    assert_eq!(h.status(2).durability.partitions_volatile, 0);
    h.write(2, "through a gateway");
    [2, 3].into_iter().for_each(|host| h.crash(host));
    h.cut_all_power();
    h.restart(&[4, 5]);
    assert!(h.has(4, "key") && h.has(4, "through a gateway"));
}

#[test]
fn only_a_durable_node_replaces_an_absent_one() {
    let mut h = ring(Hosts::with(1, Config { replace_after: Duration::from_secs(2), ..config() }), 3);
    let absent = h.at(3);
    h.start(4, &[1], false);
    h.cut_power(3);
    h.advance_ms(10_000);
    assert_eq!(h.status(4).durability.absent.len(), 1);
    assert!(h.log(1).members().contains(absent) && h.replica(4).is_none());

    let spare = h.start_durable(5, &[1]);
    h.until("the durable node replaces it", |h| h.is_fully_replicated(4));
    assert!(h.log(1).members().contains(spare) && !h.log(1).members().contains(absent));
}

#[test]
fn a_process_with_virtual_nodes_keeps_its_quorum_over_a_restart() {
    let mut h = ring(hosts(), 1);
    for gateways in [[2, 3], [4, 5]] {
        gateways.into_iter().for_each(|host| _ = h.start_gateway(host, &[1]));
        let keys = write_keys(&mut h, gateways[0], &format!("through {gateways:?}"), 3);
        h.advance_ms(2000);
        assert_eq!((h.status(1).members_alive, h.log(1).members().nodes.len()), (3, 1));
        gateways.into_iter().for_each(|host| h.crash(host));
        h.cut_power(1);
        h.restart(&[1]);
        assert_has_all(&mut h, 1, &keys);
    }
}

#[test]
fn a_proof_of_death_survives_a_restart_at_another_address() {
    let mut h = pair();
    let dead = h.at(2);
    // A process of another ring takes the address.
    h.start(2, &[], true);
    h.write(2, "another ring");
    h.step_until("the death is proved", |h| h.events(1).iter().any(|e| matches!(e, Event::ProvedDead(_))));
    h.cut_power(1);
    h.crash(2);
    h.start_from(3, 1, &[]).expect("the node starts");
    assert!(h.log(3).members().contains(dead), "the partition has not dropped the member yet");
    assert!(h.has(3, "key"));
}

#[test]
fn a_memory_only_member_that_was_down_before_a_restart_can_still_be_proved_dead() {
    let mut h = pair();
    h.crash(2);
    h.advance_ms(3000);
    h.cut_power(1);
    h.restart(&[1]);
    h.advance_ms(3000);
    assert_eq!(h.status(1).partitions_without_quorum, 1);
    h.start(2, &[1], false);
    h.until("the new process replaces it", |h| h.is_fully_replicated(2));
    assert!(h.has(2, "key"));
}

#[test]
fn restarts_of_gateways_do_not_make_the_stored_state_grow() {
    let mut h = ring(hosts(), 3);
    for _ in 0..10 {
        h.start(4, &ALL, false);
        h.write(4, "key");
        h.leave(4);
    }
    h.advance_ms(5000);
    // The member table remembers them for an hour.
    for host in ALL {
        h.cluster.jump_clock(h.at(host), Duration::from_hours(2), true).expect("nothing is violated");
    }
    h.advance_ms(10_000);
    h.write(2, "key");
    h.advance_ms(2000);
    let left = h.events(1).iter().filter(|e| matches!(e, Event::MemberLeft(_))).count();
    let stored = node_record(&mut h, 1);
    assert_eq!((left, stored.dead, stored.retired), (10, vec![], vec![]));
    assert_eq!(stored.ring.expect("it is a member").members.len(), 2);
}
