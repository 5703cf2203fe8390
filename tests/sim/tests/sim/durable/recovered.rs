//! `data recover` and `salvage` leave no partition of a shared log sealed, and name those that may have half
//! of an entry.

use super::support::{ALL, assert_has_all, install_recovered, write_keys};
use dht::{Config, Replay};
use messages::api::RecoveryReport;
use messages::storage::{WalRecord, WriteBatch};
use messages::{Reply, Request};
use ring::PartitionId;
use sim::hosts::Hosts;
use sim::volume::DATA_DIR;
use std::path::Path;
use std::sync::Arc;
use storage::DataDir;
use store::{Action, Command, Key};

const LOST: &str = "in the damaged batch";

/// The WAL is so short that the node writes no further base or checkpoint.
fn config() -> Config {
    Config { partitions: 4, shares_logs: true, ..Config::default() }
}

/// What the WAL has at its end, after the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Later {
    Nothing,
    /// The table is then ahead of the partitions.
    Base,
    /// The partitions are then ahead of the table.
    Checkpoints,
}

fn has_lost_write(record: &WalRecord) -> bool {
    let WalRecord::Log { update, .. } = record else { return false };
    update.entries.iter().flat_map(|(_, entry)| entry.commands()).any(|command| {
        matches!(command, Command::Execute { action: Action::Change { key, .. }, .. } if *key == Key::new(LOST.as_bytes()))
    })
}

/// Reads a volume as `data recover` would if the batch with the write of [`LOST`] were damaged.
fn replay_with_damage(h: &mut Hosts, volume: u16, later: Later) -> Replay {
    let dir = DataDir::open_read_only(Arc::new(h.copy(volume)), Path::new(DATA_DIR)).expect("it opens");
    let mut batches = Vec::new();
    let collect = |batch, _, _| {
        batches.push(batch);
        Ok::<(), String>(())
    };
    dir.replay(collect).expect("it is intact");
    let mut state: Vec<WalRecord> =
        h.stored(volume).into_recovered().flat_map(|batch| batch.records).collect();
    state.retain(|record| match later {
        Later::Nothing => false,
        Later::Base => matches!(record, WalRecord::SharedCheckpoint { .. }),
        Later::Checkpoints => matches!(record, WalRecord::Chunk { .. } | WalRecord::Checkpoint { .. }),
    });
    let last: &WriteBatch = batches.last().expect("the WAL is not empty");
    let later = WriteBatch { number: last.number + 1, retain_from: last.retain_from, records: state };
    batches.push(later);

    let mut replay = Replay::default();
    replay.skip_damage();
    for (batch, position) in batches.into_iter().zip(1..) {
        if !batch.records.iter().any(has_lost_write) {
            replay.apply(batch, position).expect("a gap is no error");
        }
    }
    replay
}

fn partition_of(h: &Hosts, host: u16, key: &str) -> PartitionId {
    let mut partitions = h.node(host).partitions();
    partitions.find(|p| p.records.lookup(&Key::new(key.as_bytes())).record.is_some()).expect("it exists").id
}

fn salvage(h: &mut Hosts, host: u16) -> RecoveryReport {
    match h.call(host, Request::ForceRecovery { is_dry_run: false }) {
        Reply::Recovered(report) => *report,
        other => panic!("the salvage was answered {other:?}"),
    }
}

fn is_joined(h: &Hosts, host: u16) -> bool {
    h.node(host).partitions().all(|p| p.log.shared_log().is_some() && p.log.leader().is_some())
}

#[test]
fn a_lone_node_loses_only_the_partitions_of_a_damaged_batch_and_needs_no_salvage() {
    let mut h = Hosts::with(1, config()).formed_durable(1);
    let mut keys = write_keys(&mut h, 1, "before", 12);
    h.write(1, LOST);
    let (node, damaged) = (h.at(1), partition_of(&h, 1, LOST));
    let (lost, kept): (Vec<_>, Vec<_>) =
        write_keys(&mut h, 1, "after", 20).into_iter().partition(|key| partition_of(&h, 1, key) == damaged);
    assert!(is_joined(&h, 1) && !lost.is_empty() && !kept.is_empty());
    keys.extend(kept);
    h.cut_power(1);

    let mut replay = replay_with_damage(&mut h, 1, Later::Nothing);
    assert!(replay.summary().truncated.contains(&damaged));
    install_recovered(&mut h, 1, node, replay);
    h.restart(&[1]);
    assert_has_all(&mut h, 1, &keys);
    assert!(!h.has(1, LOST) && !h.has(1, &lost[0]));
    h.until("they join again", |h| is_joined(h, 1));
    write_keys(&mut h, 1, "later", 12);
}

/// Recovers all nodes after the same damage, which is followed by `writes` further writes.
fn recover_all_and_salvage(later: Later, writes: usize) {
    let mut h = Hosts::with(1, config()).formed_durable(3);
    let mut keys = write_keys(&mut h, 1, "before", 20);
    h.advance_ms(500);
    h.write(1, LOST);
    h.advance_ms(500);
    let mut written = write_keys(&mut h, 1, "after", writes);
    written.push(LOST.to_owned());
    h.advance_ms(500);
    let mut affected: Vec<PartitionId> = written.iter().map(|key| partition_of(&h, 1, key)).collect();
    affected.sort_unstable();
    affected.dedup();
    let nodes = ALL.map(|host| h.at(host));
    h.cut_all_power();
    for (host, node) in ALL.into_iter().zip(nodes) {
        let mut replay = replay_with_damage(&mut h, host, later);
        let truncated = replay.summary().truncated;
        assert!(affected.iter().all(|id| truncated.contains(id)), "{affected:?}, {truncated:?}");
        install_recovered(&mut h, host, node, replay);
    }
    h.restart(&ALL);
    h.advance_ms(8000);

    let report = salvage(&mut h, 2);
    assert_eq!((report.partitions, &report.out_of_step), (affected.len(), &affected));
    if later == Later::Checkpoints {
        keys.extend(written);
    }
    assert_has_all(&mut h, 3, &keys);
    h.until("they join again", |h| h.is_fully_replicated(3) && ALL.iter().all(|host| is_joined(h, *host)));
    write_keys(&mut h, 1, "later", 12);
    assert_eq!(salvage(&mut h, 2).partitions, 0);
    h.cluster.check_all_records().expect("the replicas are equal");
}

#[test]
fn a_salvage_restarts_the_partitions_that_a_recovery_has_left_behind_their_shared_log() {
    // The first lacks a single part.
    recover_all_and_salvage(Later::Base, 0);
    recover_all_and_salvage(Later::Base, 3);
}

#[test]
fn a_salvage_restarts_the_partitions_that_a_recovery_has_left_ahead_of_their_shared_log() {
    recover_all_and_salvage(Later::Checkpoints, 3);
}

#[test]
fn a_salvage_names_the_partitions_that_its_survivor_was_still_fetching() {
    let mut h = Hosts::with(1, Config { log_bytes_max: 4 << 10, ..config() }).formed_durable(3);
    let keys = write_keys(&mut h, 1, "before", 20);
    h.advance_ms(500);
    let [a, b, c] = h.roles();
    h.cut_power(c);
    (0..100).for_each(|_| h.write(a, "missed"));
    let (missed, lost) = (partition_of(&h, a, "missed"), [h.at(a), h.at(b)]);
    h.mute(&[a, b], &[c], "SnapshotChunk");
    h.restart(&[c]);
    h.advance_ms(2000);
    h.cut_power(a);
    h.cut_power(b);
    h.advance_ms(3000);
    for node in lost {
        h.remove(c, node);
    }
    let report = salvage(&mut h, c);
    assert!(report.partitions == 4 && report.out_of_step.contains(&missed), "{report:?}");
    assert_has_all(&mut h, c, &keys);
}

#[test]
fn a_recovered_replica_is_replaced_when_a_leader_hands_out_its_lost_indexes_again() {
    let mut h = Hosts::with(1, Config { partitions: 1, ..config() }).formed_durable(3);
    let mut keys = write_keys(&mut h, 1, "before", 3);
    let [damaged, lagging, _] = h.roles();
    h.write(damaged, "session");
    h.advance_ms(1500);
    h.cut_power(lagging);
    h.write(damaged, LOST);
    write_keys(&mut h, damaged, "after", 3);
    h.advance_ms(500);
    let node = h.at(damaged);
    h.cut_all_power();
    let replay = replay_with_damage(&mut h, damaged, Later::Checkpoints);
    install_recovered(&mut h, damaged, node, replay);
    h.mute(&[damaged], &[lagging], "Prepare");
    h.restart(&[damaged, lagging]);
    assert!(h.has_applied(damaged, LOST) && !h.has_applied(lagging, LOST));

    h.step_until("the lagging member leads", |h| h.leads(lagging));
    let first = h.put(lagging, "first");
    h.until("the replica is replaced", |h| h.replica(damaged).is_some() && !h.has_applied(damaged, LOST));
    h.heal();
    h.reply(first);
    keys.extend(write_keys(&mut h, lagging, "later", 12));
    h.advance_ms(1000);
    assert!(keys.iter().all(|key| h.has_applied(damaged, key) && h.has_applied(lagging, key)));
    h.cluster.check_all_records().expect("the replicas are equal");
}
