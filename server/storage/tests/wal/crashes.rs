//! Crashes, failed syncs and full disks lose no acknowledged batch, and never look like damage.

use crate::samples::{BATCHES, NODE, log_record};
use crate::support::{CRASHES, Node, SEGMENT_BYTES, crash, disk_with, open, replay, segment, stored};
use messages::storage::WriteBatch;
use std::assert_matches;
use storage::memory_disk::{Loss, MemoryDisk};
use storage::{Error, Location};

fn operations_of_a_run() -> u64 {
    let mut node = Node::new(0);
    assert!(node.run());
    node.disk.operations()
}

#[test]
fn a_crash_at_any_operation_loses_nothing_acknowledged() {
    for operation in 0..operations_of_a_run() {
        for (loss, seed) in CRASHES.into_iter().cycle().zip(0..30) {
            let mut node = Node::new(operation * 100 + seed);
            node.disk.crash_after(operation);
            assert!(!node.run());
            crash(&node.disk, loss);
            node.finish();
        }
    }
}

#[test]
fn a_power_cut_during_the_recovery_from_a_crash_loses_nothing_acknowledged() {
    for first in 0..operations_of_a_run() {
        for second in 0..12 {
            for loss in [None, Some(Loss::Random)] {
                let mut node = Node::new(first * 100 + second);
                node.disk.crash_after(first);
                node.run();
                crash(&node.disk, loss);
                node.disk.crash_after(second);
                node.run();
                node.disk.power_cut(Loss::Random);
                node.finish();
            }
        }
    }
}

/// Rebello et al. 2020: the next process finds data in the page cache that the kernel will never write.
#[test]
fn a_batch_replayed_after_a_failed_sync_survives_a_power_cut() {
    let mut failures = 0;
    for sync in 0..50 {
        for seed in 0..10 {
            let mut node = Node::new(sync * 100 + seed);
            node.disk.fail_sync_after(sync);
            if node.run() {
                continue;
            }
            failures += 1;
            node.disk.kill();
            if seed % 2 == 0 {
                node.start().unwrap();
                node.disk.power_cut(Loss::All);
            }
            node.finish();
        }
    }
    assert!((200..500).contains(&failures), "every sync has failed once: {failures}");
}

#[test]
fn a_torn_tail_stays_cut_after_a_failed_sync_at_start() {
    let mut torn_tails = 0;
    for seed in 0..100 {
        let disk = MemoryDisk::new(seed);
        let mut wal = open(&disk).unwrap().create(NODE, 8192).unwrap();
        wal.write(&WriteBatch { number: 1, retain_from: 0, records: vec![log_record(vec![1; 5000])] })
            .unwrap();
        disk.power_cut(Loss::Random);
        let (batches, replayed) = replay(&open(&disk).unwrap()).unwrap();
        if !batches.is_empty() {
            continue;
        }
        torn_tails += u32::from(replayed.report().torn_tail.is_some());
        disk.fail_sync_after(0);
        assert_matches!(replayed.into_wal(8192), Err(Error::Io { operation: "sync", .. }));
        let mut wal = replay(&open(&disk).unwrap()).unwrap().1.into_wal(8192).unwrap();
        wal.append(&BATCHES[0]).unwrap();
        disk.power_cut(Loss::All);
        assert_eq!(stored(&disk).unwrap(), BATCHES[..1]);
    }
    assert!(torn_tails >= 30, "only {torn_tails} power cuts left a torn tail");
}

#[test]
fn a_start_fails_if_a_replayed_batch_is_evicted_before_it_is_written_again() {
    let mut failures = 0;
    for seed in 0..20 {
        let mut node = Node::new(seed);
        let mut wal = node.start().unwrap();
        node.disk.fail_sync_after(0);
        wal.append(&BATCHES[0]).unwrap_err();
        node.disk.kill();
        let (_, replayed) = replay(&open(&node.disk).unwrap()).unwrap();
        node.disk.evict_cache();
        match replayed.into_wal(SEGMENT_BYTES) {
            Ok(_) => node.acknowledged = 1,
            Err(_) => failures += 1,
        }
        node.finish();
    }
    assert!(failures > 0);
}

#[test]
fn a_failed_sync_is_never_retried() {
    let mut node = Node::new(0);
    let mut wal = node.start().unwrap();
    node.disk.fail_sync_after(0);
    assert_matches!(wal.append(&BATCHES[0]), Err(Error::Io { operation: "sync", .. }));
    let operations = node.disk.operations();
    assert_matches!(wal.sync(), Err(Error::Poisoned));
    assert_matches!(wal.append(&BATCHES[0]), Err(Error::Poisoned));
    assert_matches!(wal.maintenance().run(), Err(Error::Poisoned));
    assert_eq!(node.disk.operations(), operations);
}

#[test]
fn a_torn_tail_is_reported_and_cut() {
    let disk = disk_with(&BATCHES[..3], 1 << 16);
    let start =
        512 + replay(&open(&disk_with(&BATCHES[..2], 1 << 16)).unwrap()).unwrap().1.report().end_position;
    disk.overwrite(&segment(1), start + 1024, &[0; 512]);
    let (batches, replayed) = replay(&open(&disk).unwrap()).unwrap();
    assert_eq!(batches, BATCHES[..2]);
    assert_eq!(replayed.report().torn_tail, Some(Location { file: segment(1), offset: start }));
    replayed.into_wal(SEGMENT_BYTES).unwrap();
    assert_eq!(replay(&open(&disk).unwrap()).unwrap().1.report().torn_tail, None);
}

#[test]
fn endless_appends_use_bounded_space_and_one_sync_each() {
    let disk = MemoryDisk::new(0);
    let mut wal = open(&disk).unwrap().create(NODE, 16 << 10).unwrap();
    let mut single_syncs = 0;
    for number in 1..=1000_u64 {
        let batch = WriteBatch { number, retain_from: number.saturating_sub(10), records: Vec::new() };
        let before = disk.operations();
        assert_eq!(wal.append(&batch).unwrap(), number * 512);
        single_syncs += u32::from(disk.operations() - before == 2);
        if wal.maintenance().is_due() {
            wal.maintenance().run().unwrap();
        }
        assert!(wal.used_bytes() <= 3 * (16 << 10));
        assert_eq!(wal.used_bytes() + 40, disk.used_bytes(), "all files but the identity are counted");
    }
    assert_eq!(single_syncs, 1000 - 1000 / 30, "a segment holds 30 sectors");
}

#[test]
fn end_positions_and_progress_continue_across_restarts_and_deletions() {
    let mut node = Node::new(0);
    let mut sizes = Vec::new();
    for batch in BATCHES.iter() {
        let mut wal = node.start().unwrap();
        let before = wal.end_position();
        sizes.push(wal.append(batch).unwrap() - before);
        wal.maintenance().run().unwrap();
    }
    let (mut replayed, mut read_bytes) = (Vec::new(), 0);
    let dir = open(&node.disk).unwrap();
    dir.replay(|_, position, progress| {
        assert!(read_bytes < progress.read_bytes && progress.read_bytes < progress.total_bytes);
        read_bytes = progress.read_bytes;
        replayed.push(position);
        Ok::<(), !>(())
    })
    .unwrap();
    let replayed: Vec<u64> = replayed.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!((1..sizes.len() - 1).contains(&replayed.len()) && sizes.ends_with(&replayed));
}

#[test]
fn positions_include_the_space_that_large_batches_leave_unused() {
    const SEGMENT_BYTES: u64 = 64 << 10;
    let batch = |number| WriteBatch { number, retain_from: 0, records: vec![log_record(vec![7; 33 << 10])] };
    let mut positions = Vec::new();
    let dir = open(&disk_with(&[batch(1), batch(2)], SEGMENT_BYTES)).unwrap();
    dir.replay(|_, position, _| {
        positions.push(position);
        Ok::<(), !>(())
    })
    .unwrap();
    // All of a segment but its header and its seal.
    assert_eq!(positions[1] - positions[0], SEGMENT_BYTES - 1024);
}

#[test]
fn batches_of_every_size_around_a_sector_and_a_buffer_are_read_back() {
    let sizes = (0..1100).chain((510 * 512 - 140)..(510 * 512 - 80)).chain([3 << 20]);
    let batch =
        |(size, number)| WriteBatch { number, retain_from: 0, records: vec![log_record(vec![7; size])] };
    let batches: Vec<_> = sizes.zip(1..).map(batch).collect();
    assert!(stored(&disk_with(&batches, 1 << 20)).unwrap() == batches);
}
