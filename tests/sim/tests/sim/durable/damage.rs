//! Damaged files and old copies cost no more than what they hit.

use super::support::{
    ALL, assert_has_all, assert_no_stale_answer, config, hosts, ring, segments, write_and_stop, write_keys,
};
use dht::Config;
use messages::{Message, Reply};
use paxos::Replica;
use ring::PartitionId;
use sim::hosts::{Hosts, get, replay};
use sim::volume::Exit;
use std::assert_matches;
use std::path::PathBuf;
use store::Command;

/// The file and the number of the first bit of each occurrence of a text in a volume's WAL, oldest first.
fn find_bits(h: &mut Hosts, volume: u16, text: &str) -> Vec<(PathBuf, u64)> {
    let mut found = Vec::new();
    for path in segments(h, volume) {
        let bytes = h.volume(volume).disk().contents(&path).expect("the segment exists");
        let hits = (0..).zip(bytes.windows(text.len())).filter(|(_, window)| *window == text.as_bytes());
        found.extend(hits.map(|(offset, _)| (path.clone(), offset * 8)));
    }
    found
}

/// Flips a bit in the current snapshot of a partition on a stopped node.
fn damage_snapshot(h: &mut Hosts, volume: u16, partition: PartitionId) {
    let is_in_snapshot = |h: &mut Hosts, (path, bit): &(PathBuf, u64)| {
        let copy = h.copy(volume);
        copy.flip_bit(path, *bit);
        replay(copy).is_ok_and(|mut replay| replay.summary().damaged == [partition])
    };
    let found = find_bits(h, volume, "key ").into_iter().find(|place| is_in_snapshot(h, place));
    let (path, bit) = found.expect("the partition has a snapshot with a key");
    h.volume(volume).tamper().flip_bit(&path, bit);
}

#[test]
fn damaged_snapshots_on_all_nodes_cost_nothing_if_they_are_of_different_partitions() {
    let mut h = ring(Hosts::with(1, Config { partitions: 4, ..config() }), 3);
    let keys = write_keys(&mut h, 1, "key", 100);
    h.advance_ms(1000);
    h.cut_all_power();
    for host in ALL {
        damage_snapshot(&mut h, host, PartitionId(u32::from(host)));
    }
    h.restart(&ALL);
    for host in ALL {
        assert_eq!(h.node(host).partitions().count(), 3);
    }
    assert_has_all(&mut h, 1, &keys);
    h.until("the replicas are repaired", |h| h.is_fully_replicated(3) && h.are_disks_idle());
    for host in ALL {
        assert_eq!(h.stored(host).summary().damaged, []);
    }
}

#[test]
fn a_damaged_replica_answers_no_stale_read() {
    let mut h = ring(hosts(), 3);
    let keys = write_keys(&mut h, 1, "key", 60);
    h.advance_ms(1000);
    h.cut_all_power();
    damage_snapshot(&mut h, 2, PartitionId(0));
    h.restart(&[2]);
    assert_no_stale_answer(&mut h, 2, &keys[0]);
}

#[test]
fn a_replica_with_a_damaged_snapshot_keeps_its_votes() {
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    write_keys(&mut h, a, "key", 60);
    h.advance_ms(1000);
    let cut = h.isolate(c);
    write_and_stop(&mut h, a, "acknowledged");
    h.cut_all_power();
    h.reconnect(cut);
    damage_snapshot(&mut h, b, PartitionId(0));

    // The snapshot from `c` lacks the write, which only the vote in the damaged replica has.
    h.restart(&[b, c]);
    assert!(h.replica(b).is_none() && h.log(c).undecided().next().is_none());
    assert!(!h.has_applied(c, "acknowledged") && h.has(c, "acknowledged"));
}

#[test]
fn a_replica_with_a_damaged_snapshot_is_repaired_from_a_member_that_knows_fewer_decisions() {
    let mut h = ring(hosts(), 2);
    let (a, b) = if h.leads(1) { (1, 2) } else { (2, 1) };
    write_keys(&mut h, a, "key", 60);
    write_and_stop(&mut h, a, "acknowledged");
    h.cut_power(b);
    h.advance_ms(1000);
    h.cut_power(a);
    let chosen = |h: &mut Hosts, volume| h.stored(volume).partitions().map(|p| p.log.chosen()).max();
    assert!(chosen(&mut h, a) > chosen(&mut h, b), "only the leader has stored the decision");
    damage_snapshot(&mut h, a, PartitionId(0));

    h.restart(&[a, b]);
    h.until("the replica is repaired", |h| h.is_fully_replicated(2));
    assert!(h.has(a, "acknowledged"));
    h.cut_all_power();
    h.restart(&[a, b]);
    assert!(h.has_applied(a, "acknowledged"));
}

fn shared_log(h: &Hosts, host: u16) -> &Replica<Command> {
    &h.node(host).shared_logs().next().expect("the partitions share a log").log
}

fn is_log_message(message: &Message) -> bool {
    matches!(message, Message::Log { .. })
}

#[test]
fn a_damaged_replica_is_not_repaired_by_a_snapshot_without_a_part_that_its_node_has_applied() {
    let is_chunk = |message: &Message| matches!(message, Message::SnapshotChunk { .. });
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    write_keys(&mut h, a, "key", 60);
    h.advance_ms(1000);
    h.hold(&[a, c], &[b], is_log_message);
    write_and_stop(&mut h, a, "acknowledged");
    h.cut_power(c);
    damage_snapshot(&mut h, c, PartitionId(0));
    let decided = shared_log(&h, a).chosen();

    h.hold(&[a], &[c], is_chunk);
    let older = h.hold(&[b], &[c], is_chunk);
    h.restart(&[c]);
    assert!(shared_log(&h, c).chosen() < decided, "the replay does not apply the part");
    h.until("the damaged node applies the part", |h| shared_log(h, c).chosen() >= decided);
    h.cut_power(a);
    h.cluster.release(older);
    h.advance_ms(8000);
    assert!(!h.has_applied(b, "acknowledged") && h.replica(c).is_none());

    h.heal();
    assert!(h.has(c, "acknowledged"));
}

#[test]
fn a_damaged_leader_is_replaced_if_it_has_truncated_entries_that_only_a_vote_still_has() {
    let mut h = ring(Hosts::with(1, Config { partitions: 4, log_bytes_max: 4 << 10, ..config() }), 3);
    let [a, b, c] = h.roles();
    write_keys(&mut h, a, "key", 100);
    h.advance_ms(1000);
    h.cut_power(c);
    // `b` votes for many entries, and learns of no decision.
    let votes = h.hold(&[b], &[a], is_log_message);
    let keys: Vec<String> = (0..60).map(|number| format!("later {number}")).collect();
    let mut writes = Vec::new();
    for key in &keys {
        writes.push(h.put(a, key));
        h.advance_ms(2);
    }
    h.advance_ms(50);
    let cut = h.cut(&[a], &[b]);
    h.cluster.release(votes);
    assert!(writes.into_iter().all(|id| matches!(h.reply(id), Some(Reply::Changed { .. }))));
    h.cut_power(b);
    h.advance_ms(1000);
    h.cut_power(a);
    h.reconnect(cut);
    damage_snapshot(&mut h, a, PartitionId(0));

    h.mute(&[b, c], &ALL, "Prepare");
    h.mute(&[b, c], &ALL, "CatchUpRequest");
    h.restart(&ALL);
    h.until("the damaged node is elected", |h| shared_log(h, a).is_leader());
    h.heal();
    h.advance_ms(1000);
    let leader = shared_log(&h, a);
    assert!(leader.is_leader() && !leader.is_serving() && h.replica(a).is_none());

    h.until("the replica is repaired", |h| h.is_fully_replicated(3));
    assert_has_all(&mut h, c, &keys);
}

#[test]
fn a_damaged_last_vote_is_not_cut_off_as_a_torn_write() {
    let mut h = ring(hosts(), 3);
    let [a, b, c] = h.roles();
    let cut = h.isolate(c);
    write_and_stop(&mut h, a, "acknowledged");
    h.cut_all_power();
    h.reconnect(cut);
    let (path, bit) = find_bits(&mut h, b, "acknowledged").pop().expect("the vote is on disk");
    h.volume(b).tamper().flip_bit(&path, bit);

    assert_matches!(h.start_from(b, b, &[]), Err(Exit::Damaged(_)));
    h.restart(&[c]);
    assert_matches!(h.call(c, get("acknowledged")), Reply::Failed(_));
    h.restart(&[a]);
    assert!(h.has(c, "acknowledged"));
}

/// NATS #7549 and #7556.
#[test]
fn damage_to_any_file_of_the_preferred_leader_loses_nothing_elsewhere() {
    let (mut refused, mut started) = (0, 0);
    for case in 0.. {
        let mut h = ring(hosts(), 3);
        let [a, b, c] = h.roles();
        let keys = write_keys(&mut h, a, "key", 30);
        h.cut_all_power();
        let Some((path, size)) = h.volume(a).files().into_iter().nth(case / 4) else { break };
        let disk = h.volume(a).tamper();
        match case % 4 {
            0 => disk.flip_bit(&path, size * 8 / 5),
            1 => disk.flip_bit(&path, size * 8 - 1),
            2 => disk.truncate(&path, size / 2),
            _ => disk.delete(&path),
        }
        match h.start_from(a, a, &ALL) {
            Ok(_) => started += 1,
            Err(Exit::Damaged(_)) => refused += 1,
            Err(other) => panic!("{other:?} after case {case} in {}", path.display()),
        }
        h.advance_ms(1000);
        h.restart(&[b, c]);
        h.advance_ms(2000);
        assert_has_all(&mut h, b, &keys);
        assert!(keys.iter().all(|key| h.has_applied(b, key) && h.has_applied(c, key)));
    }
    assert!(refused >= 8 && started >= 2, "{refused} were refused and {started} started");
}

#[test]
fn an_old_copy_is_recognised_although_its_boot_count_has_caught_up() {
    for restarts in [0, 1, 10, 200] {
        let mut h = ring(hosts(), 3);
        let [a, b, c] = h.roles();
        let copy = h.copy(b);
        h.restart(&[b]);
        h.write(b, "before");
        h.advance_ms(2500);
        let cut = h.isolate(c);
        h.write(a, "acknowledged");
        h.cut_all_power();
        h.reconnect(cut);

        h.volume(b).restore(copy);
        for _ in 0..restarts {
            h.restart(&[b]);
            h.advance_ms(30);
        }
        h.restart(&[b, c]);
        assert_matches!(h.call(c, get("acknowledged")), Reply::Failed(_), "after {restarts} restarts");
        assert_eq!(h.exit(b), Some(Exit::Outdated));
        assert_eq!(h.start_from(b, b, &[]), Err(Exit::Outdated));
        h.restart(&[a]);
        assert!(h.has(c, "acknowledged"));
    }
}

#[test]
fn a_node_that_loses_an_unsynced_batch_is_not_taken_for_an_old_copy() {
    let mut h = ring(hosts(), 3);
    let [a, b, _] = h.roles();
    h.write(a, "synced");
    h.advance_ms(50);
    h.cluster.stall_disk(b, true);
    h.write(a, "unsynced");
    // The stall makes it greet its peers, with its position in the WAL.
    h.advance_ms(2500);
    assert!(h.volume(b).batch_in_flight().is_some());
    h.cut_power(b);
    h.cluster.stall_disk(b, false);
    h.restart(&[b]);
    h.until("it catches up", |h| h.has_applied(b, "unsynced"));
}
