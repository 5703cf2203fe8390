//! Disks that fill up, and that another program fills to the last byte.

use super::support::{ALL, config, ring, segments, write_keys};
use messages::{Failure, Reply, Request};
use sim::hosts::Hosts;
use std::assert_matches;
use store::{Change, Condition, Key, Value};

const SEGMENT_BYTES: u64 = 16 << 10;

fn fill_disks(h: &mut Hosts) {
    for volume in ALL {
        h.cluster.set_nearly_full(volume, true);
        let disk = h.volume(volume).disk();
        disk.set_capacity(Some(disk.used_bytes()));
    }
}

#[test]
#[ignore = "slow, but in the gate"]
fn a_ring_restarts_and_serves_reads_wherever_the_log_stood_when_the_disks_were_filled() {
    // The data takes several segments, and the steps cover all of a segment and all of a checkpoint.
    let prefix = "k".repeat(900);
    for overwrites in (0..90).step_by(3) {
        let mut h = ring(Hosts::with_segment_bytes(1, config(), SEGMENT_BYTES), 3);
        let keys = write_keys(&mut h, 1, &prefix, 60);
        (0..overwrites).for_each(|_| h.write(1, &keys[0]));
        fill_disks(&mut h);
        // A member that restarts behind the leader's last checkpoint needs a snapshot, and this one would not
        // fit.
        h.advance_ms(1000);
        h.cut_all_power();
        h.restart(&ALL);
        h.advance_ms(3000);
        assert!(h.are_disks_idle(), "after {overwrites} overwrites, a batch waits for space");
        assert!(h.has(2, &keys[59]));
    }
}

#[test]
fn a_leader_keeps_its_reserve_while_it_does_not_know_that_the_other_disks_are_full() {
    let mut h = ring(Hosts::with(1, config()), 3);
    let [leader, ..] = h.roles();
    ALL.into_iter().for_each(|volume| h.cluster.set_nearly_full(volume, true));
    let id = h.put(leader, "key");
    assert_eq!(h.reply(id), Some(Reply::Failed(Failure::Full)));
    assert!(h.has(leader, "first"));
}

#[test]
fn a_leader_learns_at_once_that_the_disks_of_its_followers_are_full() {
    for delay_ms in [0, 250, 500, 750] {
        let mut h = ring(Hosts::with(1, config()), 3);
        let [leader, followers @ ..] = h.roles();
        h.advance_ms(delay_ms);
        followers.into_iter().for_each(|volume| h.cluster.set_nearly_full(volume, true));
        h.advance_ms(300);
        let id = h.put(leader, "key");
        assert_eq!(h.reply(id), Some(Reply::Failed(Failure::Full)), "after {delay_ms} ms");
    }
}

#[test]
fn a_member_without_space_still_catches_up_by_a_small_snapshot() {
    let config = dht::Config { log_bytes_max: 1 << 10, wal_slack_bytes: 128 << 10, ..config() };
    let mut h = ring(Hosts::with_segment_bytes(1, config, 32 << 10), 3);
    let [leader, lagging, _] = h.roles();
    h.cut_power(lagging);
    (0..100).for_each(|_| h.write(leader, "key"));
    fill_disks(&mut h);
    h.restart(&[lagging]);
    h.advance_ms(3000);
    assert_eq!(h.status(lagging).durability.partitions_recovering, 0);
    assert_eq!(h.stats(lagging).totals.snapshots_installed, 1);
}

#[test]
fn a_member_that_has_no_space_to_catch_up_in_one_partition_votes_in_the_others() {
    // It lacks entries or a snapshot, and its space is exhausted or nearly so.
    for (log_bytes_max, free_bytes) in
        [(64 << 20, 0), (64 << 20, 160 << 10), (1 << 10, 0), (1 << 10, 160 << 10)]
    {
        let config = dht::Config { partitions: 4, log_bytes_max, ..config() };
        let mut h = ring(Hosts::with_segment_bytes(1, config, 64 << 10), 3);
        let mut keys = write_keys(&mut h, 1, "key", 12);
        h.advance_ms(3000);
        h.cut_power(3);
        h.advance_ms(3000);
        let large = Key::new(b"large");
        for _ in 0..2 {
            let change =
                Change::Put { value: Value::string(&"x".repeat(300 << 10)), condition: Condition::Always };
            assert_matches!(h.call(1, Request::Change { key: large.clone(), change }), Reply::Changed { .. });
        }
        h.cluster.set_nearly_full(3, true);
        let disk = h.volume(3).disk();
        disk.set_capacity(Some(disk.used_bytes() + free_bytes));
        h.restart(&[3]);
        h.advance_ms(4000);
        h.cut_power(2);
        h.advance_ms(4000);
        assert!(!h.status(3).durability.is_disk_stalled, "log of {log_bytes_max}, {free_bytes} free");
        let lagging =
            h.node(1).partitions().find(|p| p.records.lookup(&large).record.is_some()).expect("it is stored");
        keys.retain(|key| lagging.records.lookup(&Key::new(key.as_bytes())).record.is_none());
        assert!(keys.len() > 4);
        h.time_to_read(1, &keys);

        h.volume(3).disk().set_capacity(None);
        h.cluster.set_nearly_full(3, false);
        assert!(h.has(1, "large"));
    }
}

#[test]
fn an_idle_follower_without_space_stores_the_last_decision() {
    let mut h = ring(Hosts::with_segment_bytes(1, config(), SEGMENT_BYTES), 3);
    let [leader, follower, _] = h.roles();
    let disk = h.volume(follower).disk();
    disk.set_capacity(Some(disk.used_bytes()));
    h.write(leader, "last");
    h.advance_ms(4000);
    let chosen = h.log(follower).chosen();
    h.cut_all_power();
    h.restart(&[follower]);
    assert_eq!(h.log(follower).chosen(), chosen);
}

#[test]
fn checkpoints_resume_when_there_is_space_again() {
    let mut h = ring(Hosts::with_segment_bytes(1, config(), SEGMENT_BYTES), 3);
    fill_disks(&mut h);
    h.cut_all_power();
    h.restart(&ALL);
    h.advance_ms(3000);
    let old_segments = segments(&mut h, 1);
    for volume in ALL {
        h.volume(volume).disk().set_capacity(None);
        h.cluster.set_nearly_full(volume, false);
    }
    h.advance_ms(3000);
    write_keys(&mut h, 1, "key", 150);
    assert!(segments(&mut h, 1).iter().all(|s| !old_segments.contains(s)));
}
