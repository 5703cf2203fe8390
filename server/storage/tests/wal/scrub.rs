//! The scrubber finds the damage that a start would find, and the log gets rid of it.

use crate::samples::{NODE, chunk_record, log_record};
use crate::support::{SEGMENT_BYTES, open, replay, segment, stored};
use messages::storage::WriteBatch;
use storage::Wal;
use storage::memory_disk::MemoryDisk;

fn batch(number: u64, retain_from: u64) -> WriteBatch {
    let records = vec![log_record(vec![2; 200]), chunk_record(7, vec![1; 300]), chunk_record(8, vec![0; 9])];
    WriteBatch { number, retain_from, records }
}

/// Three batches in a sealed and an active segment.
fn log() -> (MemoryDisk, Wal) {
    let disk = MemoryDisk::new(0);
    let mut wal = open(&disk).and_then(|dir| dir.create(NODE, SEGMENT_BYTES)).expect("a new log");
    (1..=3).for_each(|number| _ = wal.append(&batch(number, 1)).expect("an append"));
    assert_eq!(wal.active_file(), segment(2));
    (disk, wal)
}

fn finds_damage(wal: &Wal) -> bool {
    let mut is_found = false;
    assert!(wal.scrubber().pass(&mut |_| true, &mut |_| is_found = true));
    is_found
}

fn is_intact(disk: &MemoryDisk) -> bool {
    let replayed = open(&disk.fork()).and_then(|dir| replay(&dir));
    replayed.is_ok_and(|(_, replayed)| replayed.report().damaged_chunks.is_empty())
}

#[test]
fn a_flipped_bit_in_written_sectors_is_repaired_exactly_if_a_start_would_report_it() {
    for (path, size) in log().0.files() {
        for byte in 0..if path == segment(2) { 3 * 512 } else { size } {
            let (disk, mut wal) = log();
            disk.flip_bit(&path, byte * 8 + byte % 8);
            let is_damaged = !is_intact(&disk);
            assert_eq!(
                (finds_damage(&wal), wal.maintenance().is_damaged()),
                (is_damaged, is_damaged),
                "{path:?} at {byte}"
            );
            if let Some(last_batch) = wal.abandon_damaged().unwrap() {
                wal.append(&batch(4, last_batch + 1)).unwrap();
                wal.maintenance().run().unwrap();
            }
            assert!(is_intact(&disk) && !wal.maintenance().is_damaged(), "{path:?} at {byte}");
        }
    }
}

#[test]
fn a_lost_last_write_is_damage_although_a_start_would_take_it_for_torn() {
    let (disk, wal) = log();
    disk.overwrite(&segment(2), 512, &[0; 1024]);
    assert_eq!(stored(&disk.fork()).unwrap().len(), 2);
    assert!(finds_damage(&wal));
}

#[test]
fn appends_and_deletions_during_a_pass_are_no_damage() {
    let (_disk, mut wal) = log();
    let (scrubber, mut number) = (wal.scrubber(), 3);
    let mut append = |_| {
        number += 1;
        wal.append(&batch(number, number - 3)).and_then(|_| wal.maintenance().run()).is_ok()
    };
    assert!((0..20).all(|_| scrubber.pass(&mut append, &mut |damage| panic!("{damage}"))));
    assert!(number > 23);
}

#[test]
fn a_large_frame_is_read_in_paced_steps_and_little_memory() {
    let (_disk, mut wal) = log();
    let records = vec![log_record(vec![1; 2 << 20]), chunk_record(1, vec![2; 2 << 20])];
    wal.append(&WriteBatch { number: 4, retain_from: 1, records }).unwrap();
    let mut steps = 0;
    let mut pace = |bytes| {
        steps += 1;
        bytes < 300 << 10
    };
    let memory =
        allocation_counter::measure(|| assert!(wal.scrubber().pass(&mut pace, &mut |e| panic!("{e}"))));
    assert!(steps >= 16 && memory.bytes_max < 1 << 20, "{steps} steps, {memory:?}");
    assert!(!wal.scrubber().pass(&mut |_| false, &mut drop));
}

#[test]
fn a_full_disk_keeps_its_damaged_active_segment_until_there_is_space() {
    let (disk, mut wal) = log();
    disk.flip_bit(&segment(2), 600 * 8);
    disk.set_capacity(Some(disk.files().iter().map(|(_, size)| size).sum()));
    assert!(finds_damage(&wal));
    assert_eq!(wal.abandon_damaged().unwrap(), Some(2));
    wal.append(&batch(4, 1)).unwrap();
    disk.set_capacity(None);
    assert_eq!(wal.abandon_damaged().unwrap(), Some(4));
}
