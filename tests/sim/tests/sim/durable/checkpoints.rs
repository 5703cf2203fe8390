//! Segments are deleted only after everything in them is stored again.

use super::support::{
    assert_detects, assert_has_all, config, finish_batch, hosts, node_record, ring, segments, write_keys,
};
use core::time::Duration;
use dht::Config;
use messages::storage::WalRecord;
use sim::Machine;
use sim::hosts::Hosts;

fn restart_from_a_checkpoint_with_votes<M: Machine>(h: Hosts<M>) {
    let mut h = ring(h, 3);
    let [a, b, c] = h.roles();
    let cut = h.isolate(a);
    // It would otherwise notice that it has no quorum, and resign.
    h.cluster.jump_clock(h.at(a), Duration::from_mins(10), false).expect("the clock freezes");
    h.mute(&[b], &[c], "Prepare");
    h.write(c, "second leader");
    let promise = h.log(b).promised();
    assert!(h.leads(a) && promise > h.log(a).promised());

    // The leader receives no vote, so the follower's entries stay undecided.
    h.mute(&[b], &[c], "Accepted");
    let keys: Vec<String> = (0..4).map(|i| format!("undecided {i}")).collect();
    keys.iter().for_each(|key| _ = h.put(c, key));
    h.advance_ms(50);
    let (old_segments, undecided) = (segments(&mut h, b), h.log(b).undecided().count());
    assert_eq!(undecided, keys.len());
    h.cut_power(c);
    // Each start writes the node's state, which makes the WAL grow.
    while segments(&mut h, b).iter().any(|s| old_segments.contains(s)) {
        h.restart(&[b]);
        h.advance_ms(20);
    }

    h.cut_power(b);
    h.restart(&[b]);
    assert_eq!((h.log(b).promised(), h.log(b).undecided().count()), (promise, undecided));
    h.cluster.jump_clock(h.at(a), Duration::ZERO, true).expect("the clock runs again");
    h.reconnect(cut);
    h.write(a, "first leader again");
    assert!(h.log(a).promised() > promise, "the first ballot was refused");
    assert_has_all(&mut h, a, &keys);
}

#[test]
fn promises_and_undecided_entries_outlive_the_segments_that_first_held_them() {
    restart_from_a_checkpoint_with_votes(hosts().with_own_logs());
    assert_detects("promises-stored", "restart", restart_from_a_checkpoint_with_votes);
}

fn restart_after_handing_over_replicas<M: Machine>(mut h: Hosts<M>) {
    *h.cluster.config_mut() = Config { partitions: 8, ..config() };
    let mut h = ring(h, 3);
    h.start_durable(4, &[1]);
    h.until("the new node has its replicas", |h| h.is_fully_replicated(4));
    h.advance_ms(1000);
    let host = (1..=3).min_by_key(|host| h.node(*host).partitions().count()).expect("there are hosts");
    let dropped = 8 - h.node(host).partitions().count();
    assert!(dropped > 0, "the node has handed over replicas");

    let old_segments = segments(&mut h, host);
    let keys = write_keys(&mut h, host, "key", 150);
    assert!(segments(&mut h, host).iter().all(|s| !old_segments.contains(s)));
    h.cut_all_power();
    h.restart(&[1, 2, 3, 4]);
    assert_has_all(&mut h, host, &keys);
    let tombstones = node_record(&mut h, host).ring.expect("it is a member").removed_at;
    assert_eq!(tombstones.len(), dropped, "tombstones are lost");
    assert_eq!(h.node(host).partitions().count(), 8 - dropped, "a dropped replica is back");
}

#[test]
fn tombstones_outlive_the_segments_that_first_held_them() {
    restart_after_handing_over_replicas(hosts());
    assert_detects("tombstones-stored", "lost a tombstone", restart_after_handing_over_replicas);
}

#[test]
fn tiny_chunks_of_a_checkpoint_share_the_padding_of_a_batch() {
    let mut h = ring(Hosts::with(1, Config { snapshot_chunk_bytes_max: 16, ..config() }), 1);
    let mut chunks_per_batch = Vec::new();
    for i in 0..100 {
        h.put(1, &format!("key {i}"));
        while let Some((batch, _)) = h.volume(1).batch_in_flight() {
            if batch.records.iter().all(|record| matches!(record, WalRecord::Chunk { .. })) {
                chunks_per_batch.push(batch.records.len());
            }
            finish_batch(&mut h, 1);
        }
    }
    assert!(chunks_per_batch.iter().min().is_some_and(|chunks| *chunks > 1), "{chunks_per_batch:?}");
}
