//! Network faults that last: nodes that cannot receive or send, and single links that are broken.

use messages::{Event, Reply};
use ring::members::MemberState;
use sim::hosts::{Hosts, get};
use sim::settings::Settings;
use sim::{Profile, Scenario};
use std::assert_matches;

/// Demands that each of these hosts writes to every partition within half a second, again and again.
fn assert_serve(h: &mut Hosts, hosts: &[u16]) {
    for round in 0..10 {
        let writes = hosts.iter().flat_map(|host| (0..48).map(move |key| (*host, format!("key {key}"))));
        let pending: Vec<_> = writes.map(|(host, key)| (host, h.put(host, &key))).collect();
        h.advance_ms(500);
        for (host, id) in pending {
            let reply = h.take(id);
            assert_matches!(reply, Some(Some(Reply::Changed { .. })), "host {host}, round {round}");
        }
        h.advance_ms(700);
    }
}

fn led(h: &Hosts, host: u16) -> usize {
    h.node(host).partitions().filter(|p| p.log.is_leader()).count()
}

fn rings() -> impl Iterator<Item = Hosts> {
    crate::sample(1..4)
        .flat_map(|seed| {
            [
                Hosts::new(seed).with_own_logs().formed(3),
                Hosts::with(seed, sim::hosts::durable_config()).with_own_logs().formed_durable(3),
            ]
        })
        .map(|mut h| {
            h.write(1, "first");
            h.advance_ms(1500);
            h
        })
}

#[test]
fn the_others_serve_beside_a_node_that_cannot_receive_or_cannot_send() {
    for (from, to) in [(&[1, 2][..], &[3][..]), (&[3], &[1, 2])] {
        for mut h in rings() {
            assert!(led(&h, 3) > 0);
            h.cut(from, to);
            h.advance_ms(4500);
            assert_serve(&mut h, &[1, 2]);
            assert_eq!(led(&h, 3), 0);
            let (healthy, sick) = (h.status(1), h.status(3));
            assert_eq!((healthy.members_lost, healthy.tolerated_failures), (1, 0));
            assert_eq!(sick.partitions_without_quorum, sick.partitions);
            h.heal();
            h.until("the node leads again", |h| h.is_fully_replicated(3) && led(h, 3) > 0);
        }
    }
}

#[test]
fn every_node_serves_while_one_link_is_broken() {
    for is_one_way in [false, true] {
        for mut h in rings() {
            let _ = if is_one_way { h.cut(&[1], &[2]) } else { h.separate(&[1], &[2]) };
            h.advance_ms(4500);
            assert_serve(&mut h, &[1, 2, 3]);
            let (one, two) = (h.status(1).node, h.status(2).node);
            assert_eq!(h.status(3).availability.relayed_links, [(one.min(two), one.max(two))]);
            h.heal();
            h.advance_ms(2500);
            assert_eq!(h.status(3).availability.relayed_links, []);
            assert!(h.events(1).contains(&Event::LinkRelayed { to: two, via: None }));
        }
    }
}

#[test]
fn a_gateway_in_a_large_ring_soon_finds_a_relay_to_a_leader_that_it_only_hears() {
    let mut h = Hosts::with(1, dht::Config { partitions: 1, ..dht::Config::default() }).formed(3);
    (4..=16).for_each(|gateway| _ = h.start_gateway(gateway, &[1]));
    h.delay(&(1..=16).collect::<Vec<_>>(), core::time::Duration::from_millis(20));
    h.advance_ms(5000);
    let [leader, ..] = h.roles();
    let relays = |h: &mut Hosts, from: u16, to: u16| {
        h.member(from, from).info.health.is_some_and(|health| health.relayed.contains(&h.at(to)))
    };
    let mut one_sided = 0;
    for gateway in 4..=16 {
        let fault = h.cut(&[gateway], &[leader]);
        h.advance_ms(8000);
        // The leader then keeps pinging the gateway, which has not noticed the fault.
        one_sided += usize::from(relays(&mut h, leader, gateway) && !relays(&mut h, gateway, leader));
        let began = h.cluster.now();
        let reply = h.call(gateway, get("key"));
        let time = h.cluster.now().since(began);
        assert_matches!(reply, Reply::Value { .. }, "host {gateway}");
        assert!(time.as_millis() < 2500, "host {gateway}: {time:?}");
        h.reconnect(fault);
    }
    assert!(one_sided > 0 && h.leads(leader));
}

#[test]
fn another_relay_takes_over_from_one_that_dies() {
    let mut h = Hosts::durable_ring(1, 5);
    h.separate(&[1], &[2]);
    h.advance_ms(4500);
    let relay = |e: &Event| if let Event::LinkRelayed { via, .. } = e { *via } else { None };
    let via = h.events(1).iter().find_map(relay).expect("the link is relayed");
    h.cluster.crash(via.id);
    h.advance_ms(3000);
    assert_serve(&mut h, &[1, 2]);
}

#[test]
fn a_node_that_answers_a_relay_is_not_believed_dead_and_learns_of_the_report() {
    // With the longest delays that a seed can draw, a first write through a relay may take over half a
    // second.
    let is_near = |seed: &u64| {
        Settings::draw(*seed, Profile::Steady, Scenario::Load, 5, 0).network.delay.as_millis() <= 1
    };
    for seed in (1..).filter(is_near).take(2) {
        let mut h = Hosts::durable_ring(seed, 5);
        h.write(1, "first");
        h.separate(&[1], &[2]);
        h.advance_ms(8000);
        assert_eq!(h.status(1).availability.relayed_links.len(), 1, "seed {seed}");
        // Host 5 cannot reach host 2 through host 1, and reports that only to host 1.
        let fault = h.separate(&[5], &[2, 3, 4]);
        let (two, before) = (h.member(1, 2).info.node, h.events(5).len());
        for _ in 0..600 {
            h.advance_ms(5);
            assert_eq!(h.member(1, 2).info.state, MemberState::Alive, "seed {seed}");
        }
        let events = &h.events(5)[before..];
        assert!(
            events.contains(&Event::MemberDead(two)) && events.contains(&Event::MemberUp(two)),
            "seed {seed}"
        );
        let relayed = h.member(1, 1).info.health.map(|health| health.relayed.clone());
        assert_eq!(relayed, Some(vec![h.at(2)]), "seed {seed}");
        h.reconnect(fault);
        h.advance_ms(3000);
        assert_serve(&mut h, &[1, 2]);
    }
}

#[test]
fn a_node_that_restarts_behind_a_broken_link_serves() {
    let mut h = Hosts::durable_ring(1, 3);
    h.write(1, "first");
    h.separate(&[1], &[2]);
    h.cut_power(2);
    h.advance_ms(5000);
    h.restart(&[2]);
    h.advance_ms(4500);
    assert_serve(&mut h, &[1, 2, 3]);
}

#[test]
fn a_follower_that_was_cut_off_deposes_no_leader() {
    let mut h =
        Hosts::with(1, dht::Config { partitions: 1, ..sim::hosts::durable_config() }).formed_durable(3);
    h.write(1, "first");
    h.advance_ms(2000);
    let [leader, follower, _] = h.roles();
    let ballot = h.log(leader).promised();
    h.isolate(follower);
    h.advance_ms(10_000);
    h.heal();
    h.advance_ms(3000);
    assert!(h.leads(leader) && h.log(follower).leader().is_some());
    assert_eq!(h.log(follower).promised(), ballot);
}

#[test]
fn a_leader_that_cannot_receive_does_not_drop_its_near_member() {
    let mut h = Hosts::new(1).with_own_logs().formed(3);
    h.write(1, "first");
    h.delay(&[1, 2], core::time::Duration::from_millis(600));
    h.advance_ms(20_000);
    assert!(led(&h, 1) > 0);
    h.cut(&[2, 3], &[1]);
    h.advance_ms(20_000);
    assert_serve(&mut h, &[2, 3]);
}

#[test]
fn a_node_that_is_two_relays_away_from_a_leader_is_not_ready() {
    (1..=8).for_each(two_relays_away);
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_node_that_is_two_relays_away_from_a_leader_notices_that_within_5_s() {
    let delay = |seed| {
        let mut h = behind_two_relays(seed);
        let began = h.cluster.now();
        while h.status(5).availability.partitions_unserved == 0 && h.cluster.now().since(began).as_secs() < 20
        {
            h.advance_ms(50);
        }
        h.cluster.now().since(began)
    };
    let delays: Vec<_> = (1..=100).map(delay).collect();
    assert!(delays.iter().all(|delay| delay.as_millis() <= 5000), "{delays:?}");
}

/// A ring in which host 5 has just lost every way to the leader with fewer than two relays.
fn behind_two_relays(seed: u64) -> Hosts {
    let mut h = Hosts::with(seed, dht::Config { partitions: 1, ..dht::Config::default() }).formed(3);
    h.start_gateway(4, &[1]);
    h.start_gateway(5, &[1]);
    h.advance_ms(3000);
    h.write(5, "first");
    let leader = (1..=3).find(|host| h.leads(*host)).expect("one leads");
    // Host 5 reaches the followers, which are a quorum, through host 4.
    h.separate(&[5], &[1, 2, 3]);
    h.separate(&[4], &[leader]);
    h
}

fn two_relays_away(seed: u64) {
    let mut h = behind_two_relays(seed);
    h.advance_ms(5000);
    let id = h.put(5, "second");
    for _ in 0..200 {
        assert_eq!(
            [1, 2, 3, 4, 5].map(|host| h.status(host).availability.partitions_unserved),
            [0, 0, 0, 0, 1],
            "seed {seed}"
        );
        h.advance_ms(100);
    }
    assert!(matches!(h.reply(id), Some(Reply::Failed(_))) && !h.status(5).is_serving());
    h.write(4, "third");
    h.heal();
    h.advance_ms(2000);
    assert!(h.status(5).is_serving());
}

#[test]
fn a_leader_that_wakes_only_to_refute_its_death_makes_no_other_node_unready() {
    for replication_factor in [3, 1] {
        let config = dht::Config { partitions: 16, replication_factor, ..dht::Config::default() };
        let mut h = Hosts::with(1, config).with_own_logs().formed_durable(3);
        h.advance_ms(3000);
        assert!(led(&h, 3) > 0);
        let sick = h.at(3);
        // Host 1 hears of each refutation only from host 2.
        h.separate(&[3], &[1]);
        for round in 0..4 {
            h.cluster.pause(sick);
            for _ in 0..200 {
                h.advance_ms(20);
                let unserved = [1, 2].map(|host| h.status(host).availability.partitions_unserved);
                assert_eq!(unserved, [0, 0], "{replication_factor} replicas, round {round}");
            }
            h.cluster.resume(sick).expect("no invariant is violated");
        }
    }
}
