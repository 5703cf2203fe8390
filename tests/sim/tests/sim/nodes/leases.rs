//! Leases and TTLs end neither early nor unboundedly late.

use core::time::Duration;
use dht::Config;
use messages::collections::{Query, QueryData};
use messages::{Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;
use store::{Change, CollectionEdit, Condition, Key, LeaseId, Value};

const LEASE: LeaseId = LeaseId(7);

fn collection() -> Key {
    Key::new(b"c")
}

fn config() -> Config {
    Config { partitions: 1, ttl_checkpoint_interval: Duration::from_secs(10), ..Config::default() }
}

fn ring(config: Config) -> Hosts {
    let mut h = Hosts::with(1, config).formed(3);
    h.advance_ms(3000);
    h
}

fn durable_ring(config: Config) -> Hosts {
    let mut h = Hosts::with(1, config).formed_durable(3);
    h.advance_ms(3000);
    h
}

fn put_for(name: &str, ttl_ms: u64) -> Request {
    let change = Change::PutFor { value: Value::int(1), condition: Condition::Always, ttl_ms };
    Request::Change { key: Key::new(name.as_bytes()), change }
}

/// Grants the lease and writes a key, both with this TTL.
fn grant_both(h: &mut Hosts, ttl_s: u64) {
    let grant =
        Request::Edit { collection: collection(), edit: CollectionEdit::Grant { lease: LEASE, ttl_s } };
    assert_matches!(h.call(1, grant), Reply::Edited(edited) if edited.is_ok());
    assert_matches!(h.call(1, put_for("k", ttl_s * 1000)), Reply::Changed { .. });
}

fn renewal() -> Request {
    Request::Query { collection: collection(), query: Query::Renew(vec![LEASE]) }
}

fn is_renewed(reply: &Reply) -> bool {
    let Reply::Queried(result) = reply else { return false };
    matches!(result.as_ref().as_ref().map(|r| &r.data), Ok(QueryData::Renewed(all)) if all[0].1.is_some())
}

fn keys_and_leases(h: &Hosts, host: u16) -> (usize, usize) {
    let records = &h.replica(host).expect("a replica").records;
    (records.len(), records.collections().lease_count())
}

fn logged_ms(h: &Hosts, host: u16) -> Option<u64> {
    h.replica(host).expect("a replica").records.collections().get(&collection()).lease(LEASE)?.remaining_ms
}

fn restart_all(h: &mut Hosts) {
    h.cut_all_power();
    h.restart(&[1, 2, 3]);
    h.until("a leader", |h| (1..=3).any(|host| h.leads(host)));
}

#[test]
fn a_leader_without_a_quorum_proposes_no_expiry() {
    // The short outage ends before the leader resigns.
    for outage_ms in [450, 20_000] {
        let mut h = durable_ring(config());
        grant_both(&mut h, 5);
        let [leader, a, b] = h.roles();
        h.advance_ms(4900);
        let (fault, last) = (h.separate(&[leader], &[a, b]), h.log(leader).last());
        let between = h.separate(&[a], &[b]);
        h.advance_ms(outage_ms);
        assert_eq!(h.log(leader).last(), last);
        h.reconnect(fault);
        h.reconnect(between);
        h.advance_ms(300);
        assert!(is_renewed(&h.call(a, renewal())), "after {outage_ms} ms");
        h.until("both end", |h| keys_and_leases(h, a) == (0, 0));
    }
}

#[test]
fn a_lease_survives_every_short_outage_at_its_deadline() {
    for outage_ms in [300, 350, 400, 450] {
        let mut h = durable_ring(config());
        let grant = Request::Edit {
            collection: collection(),
            edit: CollectionEdit::Grant { lease: LEASE, ttl_s: 5 },
        };
        assert_matches!(h.call(1, grant), Reply::Edited(edited) if edited.is_ok());
        let [leader, a, b] = h.roles();
        for outage in 1..=3 {
            h.advance_ms(4990);
            h.separate(&[leader], &[a, b]);
            h.advance_ms(outage_ms);
            h.heal();
            // A gateway repeats a lost renewal after its attempt timeout.
            h.advance_ms(600);
            assert!(is_renewed(&h.call(a, renewal())), "after outage {outage} of {outage_ms} ms");
        }
    }
}

#[test]
fn long_ttls_end_in_a_ring_that_is_restarted_more_often() {
    let mut h = durable_ring(Config { wal_slack_bytes: 4 << 10, ..config() });
    grant_both(&mut h, 60);
    for _ in 0..2 {
        h.advance_ms(21_000);
        // These writes cause checkpoints, so the entries with the remaining times are not replayed.
        for _ in 0..100 {
            assert_matches!(h.call(1, put_for("filler", 1)), Reply::Changed { .. });
        }
        restart_all(&mut h);
    }
    h.advance_ms(12_000);
    assert_eq!(keys_and_leases(&h, 1), (1, 1));
    assert!(h.until("both end", |h| keys_and_leases(h, 1) == (0, 0)) < Duration::from_secs(9));
}

#[test]
fn the_first_renewal_after_a_checkpoint_is_logged_before_it_is_acknowledged() {
    let mut h = durable_ring(config());
    grant_both(&mut h, 25);
    h.advance_ms(21_000);
    let [leader, a, b] = h.roles();
    assert!(logged_ms(&h, leader).is_some_and(|ms| ms <= 5100));
    let fault = h.mute(&[leader], &[a, b], "Accept");
    let renewals = [h.submit(leader, renewal()), h.submit(a, renewal())];
    h.advance_ms(300);
    assert!(renewals.iter().all(|id| h.take(*id).is_none()));
    h.reconnect(fault);
    assert!(renewals.iter().all(|id| h.reply(*id).is_some_and(|reply| is_renewed(&reply))));
    let last = h.log(leader).last();
    assert!(is_renewed(&h.call(a, renewal())));
    assert_eq!(h.log(leader).last(), last, "later renewals are not logged");

    restart_all(&mut h);
    h.advance_ms(24_000);
    assert_eq!(keys_and_leases(&h, 1), (0, 1));
}

#[test]
fn short_ttls_end_although_the_members_keep_changing_but_a_renewed_lease_stays() {
    for is_alive in [false, true] {
        let mut h = ring(config());
        let [leader, a, b] = h.roles();
        let (steady, crashing) = if b == 1 { (b, a) } else { (a, b) };
        grant_both(&mut h, 10);
        let (began, membership) = (h.cluster.now(), h.log(leader).members().index);
        while h.cluster.now().since(began) < Duration::from_secs(30) {
            h.start(crashing, &[steady], false);
            for _ in 0..2 {
                h.advance_ms(1000);
                assert!(!is_alive || is_renewed(&h.call(steady, renewal())));
            }
            if h.cluster.now().since(began) < Duration::from_secs(10) {
                assert_eq!(keys_and_leases(&h, steady), (1, 1));
            }
        }
        assert!(h.log(steady).members().index > membership + 8);
        assert_eq!(keys_and_leases(&h, steady), (0, usize::from(is_alive)));
    }
}

#[test]
fn a_leader_that_stops_passes_on_the_remaining_times() {
    let mut h = durable_ring(config());
    grant_both(&mut h, 8);
    let [leader, a, _] = h.roles();
    h.advance_ms(6000);
    assert!(h.stop(leader));
    assert_eq!(keys_and_leases(&h, a), (1, 1));
    assert!(h.until("both end", |h| keys_and_leases(h, a) == (0, 0)) < Duration::from_secs(3));
}

#[test]
fn a_mass_expiry_has_one_bounded_entry_in_the_log_at_a_time() {
    let mut h = ring(Config { batch_bytes_max: 4 << 10, ..config() });
    let [leader, ..] = h.roles();
    let writes: Vec<_> = (0..200).map(|n| h.submit(leader, put_for(&format!("{n:01000}"), 3000))).collect();
    assert!(writes.iter().all(|id| matches!(h.reply(*id), Some(Reply::Changed { .. }))));
    let (before, began) = (h.log(leader).last(), h.cluster.now());
    while keys_and_leases(&h, leader).0 > 0 {
        h.step();
        assert!(h.log(leader).last() <= h.log(leader).chosen() + 1);
        assert!(h.cluster.now().since(began) < Duration::from_secs(4));
    }
    assert!(h.log(leader).last() >= before + 40);
}
