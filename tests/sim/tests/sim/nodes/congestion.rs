//! Faults that follow congestion or a pause, while the measured round trips are still long.

use core::time::Duration;
use dht::Config;
use messages::Reply;
use sim::hosts::{Hosts, durable_config};
use std::assert_matches;

const ALL: [u16; 3] = [1, 2, 3];
/// The time within which the ring promises to cope with a lasting fault.
const RECOVERY_MS: u64 = 5000;

fn rings() -> impl Iterator<Item = Hosts> {
    crate::sample(1..9).map(|seed| {
        let mut h = Hosts::with(seed, Config { partitions: 1, ..durable_config() }).formed_durable(3);
        ALL.iter().for_each(|host| h.write(*host, "first"));
        h.advance_ms(3000);
        h
    })
}

/// Raises the round trips between a host and others to nearly 2 s, so slowly that no link seems broken.
fn congest(h: &mut Hosts, host: u16, others: &[u16]) {
    for delay_ms in [100, 200, 350, 550, 750, 950] {
        for other in others {
            h.delay(&[host, *other], Duration::from_millis(delay_ms));
        }
        h.advance_ms(12_000);
    }
    for other in others {
        let round_trip = h.member(host, *other).round_trip;
        assert!(round_trip > Some(Duration::from_millis(1800)), "host {other}: {round_trip:?}");
    }
}

#[test]
fn an_attempt_that_a_congested_link_loses_is_repeated_before_the_deadline() {
    for mut h in rings() {
        let [leader, other, gateway] = h.roles();
        congest(&mut h, gateway, &[leader, other]);
        h.write(gateway, "second");
        h.mute(&[gateway], &ALL, "Attempt");
        let id = h.put(gateway, "third");
        h.advance_ms(1000);
        assert!(h.cluster.network().tally().cut > 0 && h.take(id).is_none(), "the first attempt is lost");
        h.heal();
        let reply = h.reply(id);
        assert_matches!(reply, Some(Reply::Changed { .. }));
    }
}

#[test]
fn a_relay_is_found_in_time_after_a_congested_link_breaks() {
    for mut h in rings() {
        let [leader, _, gateway] = h.roles();
        congest(&mut h, gateway, &[leader]);
        let relayed = h.cluster.coverage().reached().get("message Relay").copied();
        h.write(gateway, "second");
        assert_eq!(
            h.cluster.coverage().reached().get("message Relay").copied(),
            relayed,
            "the link is in use"
        );
        h.separate(&[gateway], &[leader]);
        h.advance_ms(RECOVERY_MS);
        let id = h.put(gateway, "third");
        h.advance_ms(200);
        assert!(h.leads(leader), "the write needs the relay");
        assert_matches!(h.take(id), Some(Some(Reply::Changed { .. })));
    }
}

#[test]
fn a_node_that_turns_deaf_after_congestion_is_soon_unready() {
    for mut h in rings() {
        congest(&mut h, 3, &[1, 2]);
        assert!(h.status(3).is_serving());
        h.cut(&[1, 2], &[3]);
        h.advance_ms(RECOVERY_MS);
        assert_eq!(ALL.map(|host| h.status(host).is_serving()), [true, true, false]);
    }
}

#[test]
fn a_distant_node_that_can_no_longer_send_is_soon_unready() {
    for mut h in rings() {
        h.delay(&ALL, Duration::from_millis(300));
        h.advance_ms(20_000);
        assert!(h.member(3, 1).round_trip > Some(Duration::from_millis(500)));
        assert!(h.status(3).is_serving());
        h.cut(&[3], &[1, 2]);
        h.advance_ms(RECOVERY_MS);
        assert_eq!(ALL.map(|host| h.status(host).is_serving()), [true, true, false]);
    }
}

#[test]
fn replies_that_a_pause_has_delayed_do_not_delay_an_election() {
    for mut h in rings() {
        let [leader, candidate, voter] = h.roles();
        h.mute(&[voter], &[candidate], "Prepare");
        h.cluster.pause(h.at(voter));
        h.crash(leader);
        h.advance_ms(25_000);
        h.cluster.resume(h.at(voter)).expect("no invariant is violated");
        h.step_until("a delayed reply is measured", |h| {
            h.member(candidate, voter).round_trip > Some(Duration::from_millis(500))
        });
        assert!(!h.leads(candidate));
        // The voter's own attempts, of which the candidate hears nothing, may depose it again.
        let took = h.until("the candidate leads", |h| h.leads(candidate));
        assert!(took <= Duration::from_millis(RECOVERY_MS), "{took:?}");
    }
}
