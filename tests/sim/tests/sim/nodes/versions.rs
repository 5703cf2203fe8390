//! Versions never recur, however much of a ring is lost.

use dht::Config;
use messages::{Reply, Request};
use sim::hosts::{Hosts, get};
use sim::settings::CLOCK_ORIGIN_MS;

const KEYS: usize = 40;

fn hosts(seed: u64) -> Hosts {
    Hosts::with(seed, Config { partitions: 16, clock_origin_ms: Some(CLOCK_ORIGIN_MS), ..Config::default() })
}

/// Writes all keys at host 1, and checks that each gets a higher version than it has ever had, which a double can hold.
fn assert_versions_rise(h: &mut Hosts, highest: &mut [u64; KEYS]) {
    for (number, highest) in highest.iter_mut().enumerate() {
        let key = format!("key-{number}");
        h.write(1, &key);
        let Reply::Value { version, .. } = h.call(1, get(&key)) else { panic!("{key} is unreadable") };
        assert!(*highest < version && version < 1 << 53, "{key} has {version} after {highest}");
        *highest = version;
    }
}

#[test]
fn a_new_ring_starts_above_the_versions_of_an_earlier_one() {
    let (mut h, mut highest) = (hosts(1).formed(3), [0; KEYS]);
    for _ in 0..3 {
        assert_versions_rise(&mut h, &mut highest);
    }
    (1..=3).for_each(|host| h.crash(host));
    h.advance_ms(10);
    assert_versions_rise(&mut h.formed(3), &mut highest);
}

#[test]
fn versions_rise_across_any_number_of_salvages() {
    let (mut h, mut highest, mut without_survivor) = (hosts(2).formed(5), [0; KEYS], 0);
    for _ in 0..5 {
        assert_versions_rise(&mut h, &mut highest);
        (2..=5).for_each(|host| h.crash(host));
        h.advance_ms(5000);
        let Reply::Recovered(report) = h.call(1, Request::ForceRecovery { is_dry_run: false }) else {
            panic!("there is no report on the recovery")
        };
        without_survivor += usize::from(report.partitions_lost > 0);
        assert_versions_rise(&mut h, &mut highest);
        (2..=5).for_each(|host| _ = h.start(host, &[1], false));
        h.until("the ring has grown again", |h| h.is_fully_replicated(5));
        h.advance_ms(5000);
    }
    assert!(without_survivor > 1);
}
