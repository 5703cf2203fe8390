//! A lack of space loses nothing, and ends the log only if a sync reports it.

use crate::samples::BATCHES;
use crate::support::{CRASHES, Node, SEGMENT_BYTES, crash, disk_with, open, replay, stored};
use std::assert_matches;
use storage::memory_disk::Loss;
use storage::{Error, Wal};

#[test]
fn a_full_disk_refuses_a_batch_until_there_is_space() {
    // With and without a spare segment, which is too small for the third batch.
    for has_spare in [false, true] {
        let mut node = Node::new(0);
        let mut wal = node.start().unwrap();
        wal.append(&BATCHES[0]).unwrap();
        wal.append(&BATCHES[1]).unwrap();
        if has_spare {
            wal.maintenance().run().unwrap();
        }
        node.disk.set_capacity(Some(node.disk.used_bytes() + 100));
        assert_eq!(wal.free_bytes().unwrap(), 100);
        assert_matches!(wal.append(&BATCHES[2]), Err(Error::Full { .. }));
        node.disk.set_capacity(Some(node.disk.used_bytes()));
        assert_matches!(wal.maintenance().run(), Err(Error::Full { .. }));

        let mut restarted = Node::new(0);
        restarted.disk = node.disk.fork();
        restarted.start().expect("a start needs no space");
        assert_eq!(restarted.acknowledged, 2);

        node.disk.set_capacity(None);
        wal.append(&BATCHES[2]).unwrap();
        node.acknowledged = 3;
        node.disk.power_cut(Loss::All);
        node.finish();
    }
}

/// Writes the batches as a node does, which repeats what found no space. Returns how often that happened.
///
/// With `stops_when_full`, it ends at the first batch that is refused.
fn write_all(node: &mut Node, wal: &mut Wal, stops_when_full: bool) -> Result<u32, Error> {
    let mut refusals = 0;
    while let Some(batch) = BATCHES.get(node.acknowledged) {
        match wal.append(batch) {
            Err(Error::Full { .. }) if stops_when_full => return Ok(1),
            Err(Error::Full { .. }) => refusals += 1,
            result => node.acknowledged += result.map(|_| 1)?,
        }
        if batch.number.is_multiple_of(2) {
            match wal.maintenance().run() {
                Err(Error::Full { .. }) => {}
                result => result?,
            }
        }
    }
    Ok(refusals)
}

#[test]
fn a_lack_of_space_at_any_operation_loses_nothing_acknowledged() {
    let mut whole = Node::new(0);
    let mut wal = whole.start().unwrap();
    let first = whole.disk.operations();
    write_all(&mut whole, &mut wal, false).unwrap();
    let (mut refused_runs, mut failed_syncs) = (0, 0);
    for operation in first..whole.disk.operations() {
        for (length, stops_when_full) in [(1, false), (3, false), (10, false), (1, true), (10, true)] {
            for (loss, seed) in CRASHES.into_iter().zip(0..) {
                let mut node = Node::new(operation * 10 + seed);
                let mut wal = node.start().unwrap();
                node.disk.refuse_space(operation..operation + length);
                match write_all(&mut node, &mut wal, stops_when_full) {
                    Ok(refusals) => refused_runs += refusals.min(1),
                    Err(error) => {
                        let Error::Io { operation: "sync", path, .. } = &error else { panic!("{error}") };
                        assert!(error.is_out_of_space() && path.extension().unwrap() == "wal", "{error}");
                        assert_matches!(wal.sync(), Err(Error::Poisoned));
                        failed_syncs += 1;
                    }
                }
                node.disk.refuse_space(0..0);
                crash(&node.disk, loss);
                node.finish();
            }
        }
    }
    assert!(refused_runs > 500 && failed_syncs > 100, "{refused_runs}, {failed_syncs}");
}

#[test]
fn a_full_copy_on_write_disk_takes_writes_in_the_space_of_the_spare_segment_and_then_refuses_them() {
    let mut node = Node::new(0);
    node.disk.make_copy_on_write();
    let mut wal = node.start().unwrap();
    wal.maintenance().run().unwrap();
    node.disk.set_capacity(Some(node.disk.used_bytes()));
    wal.append(&BATCHES[0]).unwrap();

    // Another program takes that space too.
    node.disk.set_capacity(Some(node.disk.used_bytes()));
    assert_matches!(wal.append(&BATCHES[1]), Err(Error::Full { .. }));
    node.disk.set_capacity(None);
    wal.append(&BATCHES[1]).unwrap();
    node.acknowledged = 2;
    node.disk.power_cut(Loss::All);
    node.finish();
}

#[test]
fn a_start_on_a_full_copy_on_write_disk_can_wait_for_space() {
    let disk = disk_with(&BATCHES[..2], SEGMENT_BYTES);
    disk.make_copy_on_write();
    disk.set_capacity(Some(disk.used_bytes()));
    let (_, mut replayed) = replay(&open(&disk).unwrap()).unwrap();
    assert_matches!(replayed.repair(), Err(Error::Full { .. }));
    disk.set_capacity(None);
    replayed.into_wal(SEGMENT_BYTES).unwrap().append(&BATCHES[2]).unwrap();
    disk.power_cut(Loss::All);
    assert!(stored(&disk).unwrap() == BATCHES[..3]);
}

#[test]
fn a_quota_counts_as_a_full_disk_while_the_active_segment_still_has_space() {
    let mut node = Node::new(0);
    let mut wal = node.start().unwrap();
    node.disk.set_quota(Some(node.disk.used_bytes()));
    assert_matches!(wal.maintenance().run(), Err(Error::Full { .. }));
    assert_eq!(wal.free_bytes().unwrap(), 0);
    wal.append(&BATCHES[0]).unwrap();
    node.disk.set_quota(None);
    wal.maintenance().run().unwrap();
    assert!(!wal.space(wal.free_bytes().unwrap()).is_exhausted);
}
