//! Members that are far apart or behind a full link: timeouts allow for the round trip, and leaders stay near
//! a quorum.

use super::support::{ALL, assert_has_all, ring, write_keys};
use core::time::Duration;
use dht::Config;
use messages::api::{TxOutcome, TxRequest};
use messages::tx::Step;
use messages::{Event, Reply, Request};
use ring::Zone;
use ring::members::Handicap;
use sim::hosts::{Hosts, PARTITIONS, get};
use sim::network::NetworkConditions;
use sim::topology::Topology;
use std::assert_matches;
use store::{Change, Condition, Key, Value};

/// Half of the longest round trip that the defaults support.
const ONE_WAY: Duration = Duration::from_millis(300);

fn move_away(h: &mut Hosts, far: u16) {
    for near in 1..far {
        h.delay(&[near, far], ONE_WAY);
    }
}

fn led(h: &Hosts, host: u16) -> usize {
    h.node(host).partitions().filter(|p| p.log.is_leader()).count()
}

fn suspicions(h: &Hosts) -> usize {
    ALL.iter().flat_map(|host| h.events(*host)).filter(|e| matches!(e, Event::MemberSuspected(_))).count()
}

/// The reason that host 1 has last reported for a member not to lead.
fn reported_handicap(h: &Hosts) -> Option<Handicap> {
    let reason = |e: &Event| if let Event::MemberOutranked(_, why) = e { Some(*why) } else { None };
    h.events(1).iter().rev().find_map(reason).flatten()
}

/// The sum of all ballots at a host, which grows with every election.
fn ballots(h: &Hosts, host: u16) -> u64 {
    h.node(host).partitions().map(|p| p.log.promised().round).sum()
}

/// Reads and then writes keys of most partitions, and returns how long the slower of the two took.
fn serve(h: &mut Hosts, host: u16) -> Duration {
    let [reads, writes] = [true, false].map(|is_read| {
        let (began, keys) = (h.cluster.now(), (0..24).map(|n| format!("key {n}")));
        let pending: Vec<_> =
            keys.map(|key| if is_read { h.submit(host, get(&key)) } else { h.put(host, &key) }).collect();
        for id in pending {
            let reply = h.reply(id);
            assert_matches!(reply, Some(Reply::Value { .. } | Reply::Changed { .. }));
        }
        h.cluster.now().since(began)
    });
    reads.max(writes)
}

#[test]
fn nodes_that_are_all_far_apart_form_one_ring_share_the_leaders_and_fail_over() {
    for is_durable in [false, true] {
        let mut h = Hosts::new(1);
        h.delay(&ALL, ONE_WAY);
        let mut h = if is_durable { h.formed_durable(3) } else { h.formed(3) };
        h.advance_ms(10_000);
        let before = ballots(&h, 1);
        for host in ALL {
            serve(&mut h, host);
            assert!(led(&h, host) >= 4);
        }
        assert_eq!((suspicions(&h), ballots(&h, 1)), (0, before));
        h.crash(3);
        let failover = h.until("all partitions are led", |h| led(h, 1) + led(h, 2) == 16);
        assert!(failover < Duration::from_secs(4), "{failover:?}");
        h.advance_ms(3000);
        serve(&mut h, 1);
    }
}

#[test]
fn a_distant_transaction_is_not_aborted_by_the_writes_that_wait_for_it() {
    let mut h = Hosts::new(1);
    h.delay(&ALL, ONE_WAY);
    let mut h = h.formed_durable(3);
    h.advance_ms(10_000);
    ALL.into_iter().for_each(|host| _ = serve(&mut h, host));
    let keys: Vec<String> = (0..6).map(|n| format!("key {n}")).collect();
    let change = Some(Change::Put { value: Value::int(1), condition: Condition::Always });
    let steps =
        keys.iter().map(|key| Step { key: Key::new(key.as_bytes()), change: change.clone() }).collect();
    let id =
        h.submit(1, Request::Transact(Box::new(TxRequest { steps, commit: true, ..TxRequest::default() })));
    h.until("it holds a lock", |h| h.node(1).partitions().any(|p| p.records.locks().next().is_some()));
    let writes: Vec<_> = keys.iter().map(|key| h.put(1, key)).collect();
    let began = h.cluster.now();
    let reply = h.reply(id);
    assert_matches!(&reply, Some(Reply::Transacted(done)) if matches!(done.outcome, TxOutcome::Committed(_)));
    assert!(h.cluster.now().since(began) < ONE_WAY * 8, "it needed a second attempt");
    assert!(writes.into_iter().all(|id| matches!(h.reply(id), Some(Reply::Changed { .. }))));
}

#[test]
fn retransmissions_on_a_long_link_cause_no_suspicion() {
    let mut h = Hosts::new(1);
    h.delay(&ALL, ONE_WAY);
    let mut h = h.formed(3);
    for _ in 0..10 {
        h.advance_ms(3100);
        // A lost segment arrives two round trips late, and holds up all that follows it.
        let link = (sim::network::address(1), sim::network::address(2));
        let loss = h.cluster.network().clog([link].into(), ONE_WAY * 5);
        h.advance_ms(300);
        h.reconnect(loss);
    }
    assert_eq!(suspicions(&h), 0);
}

#[test]
fn a_far_process_is_proved_dead_within_a_few_round_trips() {
    let mut h = Hosts::new(1);
    move_away(&mut h, 2);
    let mut h = h.formed(2);
    let keys = write_keys(&mut h, 1, "key", 2);
    h.start(2, &[1], false);
    let took = h.until("the proof", |h| h.events(1).iter().any(|e| matches!(e, Event::ProvedDead(_))));
    assert!(took < Duration::from_secs(3), "{took:?}");
    assert_has_all(&mut h, 1, &keys);
}

#[test]
fn a_member_does_not_lead_while_it_is_far() {
    let mut h = ring(Hosts::new(1).with_own_logs(), 3);
    serve(&mut h, 1);
    let shares = ALL.map(|host| led(&h, host));
    move_away(&mut h, 3);
    h.advance_ms(3000);
    let suspected = suspicions(&h);
    h.advance_ms(17_000);
    assert!(led(&h, 3) == 0 && led(&h, 1) > shares[0] && led(&h, 2) > shares[1]);
    assert_eq!(reported_handicap(&h), Some(Handicap::Far));
    let before = ballots(&h, 1);
    assert!(serve(&mut h, 1).max(serve(&mut h, 2)) < ONE_WAY / 2);
    serve(&mut h, 3);

    assert_eq!(suspicions(&h), suspected);
    h.restart(&[3]);
    h.advance_ms(10_000);
    assert_eq!(ballots(&h, 1), before, "its restart causes no election");

    h.heal();
    h.until("it leads again", |h| led(h, 3) == shares[2]);
    assert_eq!(reported_handicap(&h), None);
}

#[test]
fn a_far_node_joins_without_leading_or_delaying_the_others() {
    let mut h = ring(Hosts::new(1), 3);
    move_away(&mut h, 4);
    h.start_durable(4, &[1]);
    for host in ALL.repeat(15) {
        let took = serve(&mut h, host);
        assert!(took < ONE_WAY * 2 && led(&h, 4) == 0, "{took:?}");
        h.advance_ms(300);
    }
    assert!(h.is_fully_replicated(4));
}

#[test]
fn the_leader_zone_leads_while_it_is_fit_even_if_it_is_far() {
    let leader_zone = Zone::try_from("zone-0".to_owned()).ok();
    let mut h = Hosts::with(1, Config { partitions: PARTITIONS, leader_zone, ..Config::default() });
    h.cluster.set_topology(Topology { zones: vec![Some(0), Some(1), None], sizes: Vec::new() });
    move_away(&mut h, 3);
    let mut h = ring(h, 3);
    h.until("the zone leads", |h| led(h, 3) == 16);
    h.cluster.set_nearly_full(3, true);
    h.until("the others lead", |h| led(h, 3) == 0);
    h.cluster.set_nearly_full(3, false);
    h.until("the zone leads again", |h| led(h, 3) == 16);
}

#[test]
fn a_member_that_receives_slowly_learns_from_its_peers_that_it_should_not_lead() {
    let mut h = Hosts::ring(1, 3);
    h.cluster.set_records_check_interval(100_000);
    h.advance_ms(2000);
    assert!(led(&h, 3) > 0);
    h.limit_rate(&[1, 2], &[3], 250_000);
    let change = Change::Put { value: Value::bytes(&vec![7; 100_000]), condition: Condition::Always };
    for nth in 0..100 {
        let key = Key::new(format!("large {}", nth % 10).as_bytes());
        h.submit(1, Request::Change { key, change: change.clone() });
        h.advance_ms(100);
    }
    assert!(led(&h, 3) == 0 && led(&h, 1) > 0 && led(&h, 2) > 0, "{:?}", ALL.map(|host| led(&h, host)));
}

/// Hosts that are 80 ms apart, with hardly any other delay.
fn steady_hosts(seed: u64, config: Config) -> Hosts {
    let jitter = Duration::from_micros(20);
    let mut h = Hosts::with_sync_latency(seed, config, jitter);
    h.cluster.network().set_conditions(NetworkConditions::reliable(jitter));
    h.delay(&ALL, Duration::from_millis(40));
    h
}

#[test]
fn a_new_member_that_should_lead_waits_until_it_is_asked() {
    let leader_zone = Zone::try_from("zone-0".to_owned()).ok();
    let mut h = steady_hosts(1, Config { partitions: PARTITIONS, leader_zone, ..Config::default() });
    h.cluster.set_topology(Topology { zones: vec![Some(0), Some(1), None], sizes: Vec::new() });
    let mut h = h.formed_durable(2);
    h.advance_ms(5000);
    let transfers = h.mute(&[1, 2], &[3], "TransferLeadership");
    h.start_durable(3, &[1]);
    h.advance_ms(3000);
    assert!(h.is_fully_replicated(3) && led(&h, 3) == 0);
    h.reconnect(transfers);
    h.until("it leads", |h| led(h, 3) == 16);
}

#[test]
fn a_join_delays_a_write_by_at_most_one_round_trip_or_two_at_a_successor() {
    let mut takeovers = 0;
    for seed in 1..=8 {
        let mut h = steady_hosts(seed, Config { partitions: 1, ..Config::default() }).formed_durable(2);
        h.advance_ms(5000);
        [1, 2].into_iter().for_each(|host| h.write(host, "key"));
        let (before, has_led) = (slowest_writes_ms(&mut h, 200), [1, 2].map(|host| h.leads(host)));
        h.start_durable(3, &[1]);
        let during = slowest_writes_ms(&mut h, 2500);
        assert!(h.is_fully_replicated(3));
        takeovers += u32::from(h.leads(3));
        for (i, host) in [(0, 1), (1, 2)] {
            let round_trips = if h.leads(host) && !has_led[i] { 3 } else { 2 };
            assert!(before[i] < 85 && during[i] <= round_trips * before[i], "{seed}: {before:?}, {during:?}");
        }
    }
    assert!(takeovers > 0);
}

/// Starts a write at host 1 or 2 every 5 ms, and returns the longest latency at each.
fn slowest_writes_ms(h: &mut Hosts, for_ms: u16) -> [u16; 2] {
    let (mut pending, mut slowest_ms, mut now_ms) = (Vec::new(), [0; 2], 0);
    while now_ms < for_ms || !pending.is_empty() {
        if now_ms < for_ms && now_ms.is_multiple_of(5) {
            pending.push((now_ms, h.put(1 + now_ms % 2, "key")));
        }
        h.advance_ms(1);
        now_ms += 1;
        pending.retain(|(began_ms, id)| {
            let Some(reply) = h.take(*id) else { return true };
            assert_matches!(reply, Some(Reply::Changed { .. }));
            let slowest_ms = &mut slowest_ms[usize::from(began_ms % 2)];
            *slowest_ms = (now_ms - began_ms).max(*slowest_ms);
            false
        });
    }
    slowest_ms
}
