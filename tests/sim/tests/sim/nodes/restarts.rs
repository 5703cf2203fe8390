//! Nodes that a supervisor restarts at the same address: the ring recovers without an operator, and every key
//! is soon readable.

use core::time::Duration;
use dht::Config;
use sim::hosts::Hosts;
use sim::network::{NetworkConditions, address};

const SOON: Duration = Duration::from_secs(2);

fn filled(seed: u64, count: u16) -> (Hosts, Vec<String>) {
    let mut h = Hosts::ring(seed, count);
    let keys: Vec<String> = (0..50).map(|i| format!("key-{i}")).collect();
    keys.iter().for_each(|k| h.write(1, k));
    (h, keys)
}

#[test]
fn either_of_two_nodes_may_be_restarted() {
    for seed in crate::sample(1..21) {
        for victim in [1, 2] {
            let (mut h, keys) = filled(seed, 2);
            h.crash(victim);
            h.advance_ms([0, 30, 400, 3000][usize::try_from(seed % 4).expect("small")]);
            h.start(victim, &[1, 2], false);
            let took = h.time_to_read(3 - victim, &keys);
            assert!(took <= SOON, "seed {seed}: host {victim} restarted, {took:?}");
            h.until("both serve", |h| h.is_fully_replicated(2));
            h.time_to_read(victim, &keys);
        }
    }
}

#[test]
fn three_nodes_survive_repeated_rolling_restarts() {
    for seed in crate::sample(1..11) {
        let (mut h, keys) = filled(seed, 3);
        for victim in [1, 2, 3, 1, 2, 3] {
            h.start(victim, &[1, 2, 3], false);
            let took = h.time_to_read(victim % 3 + 1, &keys);
            assert!(took <= SOON, "seed {seed}: host {victim} restarted, {took:?}");
            h.until("the ring is fully replicated again", |h| h.is_fully_replicated(3));
        }
    }
}

/// The second node restarts after the first one's restart was detected, but before the first has any data.
#[test]
fn the_third_node_continues_when_two_are_restarted_in_a_row() {
    for seed in crate::sample(1..21) {
        let (mut h, keys) = filled(seed, 3);
        h.start(1, &[1, 2, 3], false);
        h.advance_ms(1200);
        h.start(2, &[1, 2, 3], false);
        let took = h.time_to_read(3, &keys);
        assert!(took <= SOON, "seed {seed}: {took:?}");
        h.until("all serve", |h| h.is_fully_replicated(3));
        h.time_to_read(1, &keys);
    }
}

#[test]
fn a_late_message_of_a_dead_partner_does_not_keep_its_death_from_being_proved() {
    let mut h = Hosts::ring(1, 2);
    h.write(1, "key");
    let link = |from, to| [(address(from), address(to))].into();
    let reliable = NetworkConditions::reliable(Duration::from_millis(1));
    h.cluster.network().set_conditions(NetworkConditions { is_ordered: false, ..reliable });
    let late = h.cluster.network().clog(link(2, 1), Duration::from_secs(5));
    h.advance_ms(300);
    h.crash(2);
    h.cluster.network().end(late);
    let unanswered = h.cluster.network().mute_kind(link(2, 1), "message IdentityReply");
    h.advance_ms(2000);
    h.start(2, &[1], false);
    h.advance_ms(4000);
    h.cluster.network().end(unanswered);
    assert!(h.time_to_read(1, &["key".to_owned()]) < Duration::from_secs(5));
}

#[test]
fn a_memory_only_node_in_a_crash_loop_campaigns_last() {
    for seed in crate::sample(1..11) {
        let mut h = Hosts::with(seed, Config { partitions: 1, ..Config::default() }).formed(3);
        h.write(1, "first");
        let [sick, ..] = h.roles();
        for _ in 0..4 {
            h.start(sick, &[1, 2, 3], false);
            h.until("it is a member again", |h| h.is_fully_replicated(3));
        }
        let [leader, one, other] = h.roles();
        assert_ne!(leader, sick, "seed {seed}");
        let survivor = if one == sick { other } else { one };
        h.crash(leader);
        h.step_until("the node that stayed up leads", |h| {
            assert!(!h.log(sick).is_candidate() && !h.leads(sick), "seed {seed}: it campaigned first");
            h.leads(survivor)
        });
    }
}
