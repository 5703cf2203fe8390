//! Versions never recur, however much of a ring is lost.

use dht::Config;
use messages::api::backup::{BackupReply, BackupRequest};
use messages::{Reply, Request};
use sim::hosts::{Hosts, get};
use sim::settings::CLOCK_ORIGIN_MS;
use std::assert_matches;
use store::first_version::VersionScale;

const KEYS: usize = 40;

fn hosts(seed: u64) -> Hosts {
    Hosts::with(seed, Config { partitions: 16, clock_origin_ms: Some(CLOCK_ORIGIN_MS), ..Config::default() })
}

/// Writes all keys at host 1, and checks that each gets a higher version than it has ever had, of which Lua
/// can print the sum of two.
fn assert_versions_rise(h: &mut Hosts, highest: &mut [u64; KEYS]) {
    for (number, highest) in highest.iter_mut().enumerate() {
        let key = format!("key-{number}");
        h.write(1, &key);
        let Reply::Value { version, .. } = h.call(1, get(&key)) else { panic!("{key} is unreadable") };
        assert!(*highest < version && 2 * version < 10_u64.pow(14), "{key} has {version} after {highest}");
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

#[test]
fn a_new_ring_that_was_restored_from_long_versions_keeps_them_through_a_salvage() {
    let (mut h, long) = (hosts(3).formed(5), VersionScale::Long.version_at(CLOCK_ORIGIN_MS));
    let mut step = |request| {
        let Reply::Backup(result) = h.call(1, Request::Backup(Box::new(request))) else { panic!() };
        result.expect("the step succeeds")
    };
    let begun = step(BackupRequest::BeginRestore { backup: 1, first_version: long });
    let BackupReply::RestoreBegun { restore, .. } = begun else { panic!("{begun:?}") };
    step(BackupRequest::FinishRestore { restore });
    h.advance_ms(1000);
    (2..=5).for_each(|host| h.crash(host));
    h.advance_ms(5000);
    let reply = h.call(1, Request::ForceRecovery { is_dry_run: false });
    assert_matches!(&reply, Reply::Recovered(report) if report.partitions_lost > 0);
    for key in (0..KEYS).map(|number| format!("key-{number}")) {
        h.write(1, &key);
        assert_matches!(h.call(1, get(&key)), Reply::Value { version, .. } if version > long + 5_000_000);
    }
}
