//! Damage to synced data is reported, and never mistaken for a torn tail or an empty directory.

use crate::samples::{BATCHES, chunk_record, log_record};
use crate::support::{Node, PATH, SEGMENT_BYTES, disk_with, image, open, replay, scan, segment, stored};
use messages::storage::{WalRecord, WriteBatch};
use ring::{NodeId, PartitionId};
use std::assert_matches;
use std::path::Path;
use storage::memory_disk::MemoryDisk;
use storage::{Damage, DamageKind, Error, Location};

#[derive(Debug, PartialEq)]
enum Outcome {
    Harmless,
    ChunksSkipped,
    Detected,
}

/// Checks that the disk yields `expected`, or says what is missing.
fn outcome(disk: &MemoryDisk, expected: &[WriteBatch]) -> Outcome {
    let operations = disk.operations();
    let result = open(disk).and_then(|dir| replay(&dir));
    assert_eq!(disk.operations(), operations, "the directory was modified");
    let (batches, replayed) = match result {
        Err(Error::Damaged(_)) => return Outcome::Detected,
        result => result.expect("no error but damage"),
    };
    let skipped: Vec<_> = replayed.report().damaged_chunks.iter().map(|chunk| chunk.partition).collect();
    let mut expected = expected.to_vec();
    for batch in &mut expected {
        batch
            .records
            .retain(|r| !matches!(r, WalRecord::Chunk { partition, .. } if skipped.contains(partition)));
    }
    assert!(batches == expected, "batches were lost or changed without a report");
    if skipped.is_empty() { Outcome::Harmless } else { Outcome::ChunksSkipped }
}

fn damage(disk: &MemoryDisk) -> Option<Damage> {
    if let Err(Error::Damaged(damage)) = stored(disk) { Some(damage) } else { None }
}

/// Batches that obsolete nothing.
fn retained(count: usize) -> Vec<WriteBatch> {
    BATCHES[..count].iter().map(|batch| WriteBatch { retain_from: 0, ..batch.clone() }).collect()
}

#[test]
fn every_flipped_bit_is_detected_or_harmless() {
    // The last batch is a value of zeros, which must not look like sectors that were never written.
    let records = [vec![chunk_record(7, vec![1; 500]), log_record(vec![2])], vec![log_record(vec![0; 1200])]];
    let batches: Vec<_> =
        (1..).zip(records).map(|(number, records)| WriteBatch { number, retain_from: 0, records }).collect();
    let disk = disk_with(&batches, SEGMENT_BYTES);
    let mut outcomes = Vec::new();
    for (path, size) in disk.files() {
        for bit in 0..size * 8 {
            disk.flip_bit(&path, bit);
            outcomes.push(outcome(&disk, &batches));
            disk.flip_bit(&path, bit);
        }
    }
    assert_eq!(disk.files().len(), 3);
    for expected in [Outcome::Harmless, Outcome::ChunksSkipped, Outcome::Detected] {
        assert!(outcomes.contains(&expected), "{expected:?}");
    }
}

#[test]
fn every_overwritten_sector_is_detected_or_harmless() {
    // The documented exception is a sector of the last batch that turns to zeros.
    let batches = retained(5);
    for segment_bytes in [SEGMENT_BYTES, 16 << 10] {
        let original = disk_with(&batches, segment_bytes);
        let mut cut_off = 0;
        for (path, size) in original.files() {
            for (offset, byte) in (0..size).step_by(512).flat_map(|at| [(at, 0), (at, 0xff), (at, b'K')]) {
                let disk = original.fork();
                disk.overwrite(&path, offset, &[byte; 512]);
                if byte == 0 && stored(&disk).is_ok_and(|found| found == batches[..4]) {
                    cut_off += 1;
                } else {
                    outcome(&disk, &batches);
                }
            }
        }
        assert_eq!(cut_off, 1, "the last batch has one sector");
    }
}

#[test]
fn chunks_that_are_streamed_are_read_like_buffered_ones() {
    let records = [10, 3 << 20, 10].map(|bytes| chunk_record(7, vec![1; bytes])).into();
    let batches = [WriteBatch { number: 1, retain_from: 0, records }];
    assert_eq!(outcome(&disk_with(&batches, 8192), &batches), Outcome::Harmless);
}

#[test]
fn a_damaged_chunk_costs_only_that_chunk() {
    let records = vec![chunk_record(7, vec![1; 2000]), chunk_record(8, vec![2; 10]), log_record(vec![3])];
    let batches = [WriteBatch { number: 1, retain_from: 0, records }, BATCHES[1].clone()];
    let disk = disk_with(&batches, 8192);
    disk.overwrite(&segment(1), 1536, &[0; 512]);
    assert_eq!(outcome(&disk, &batches), Outcome::ChunksSkipped);
    let (_, replayed) = replay(&open(&disk).unwrap()).unwrap();
    let [chunk] = &replayed.report().damaged_chunks[..] else { panic!("one damaged chunk") };
    assert_eq!(chunk.partition, PartitionId(7));
    assert_eq!(chunk.location, Location { file: segment(1), offset: 512 });
    replayed.into_wal(8192).unwrap().append(&BATCHES[2]).unwrap();
}

#[test]
fn every_truncation_is_detected() {
    let original = disk_with(&retained(6), SEGMENT_BYTES);
    for (path, size) in original.files() {
        for kept in (0..size).filter(|kept| kept % 512 < 42 || kept % 512 == 511) {
            let disk = original.fork();
            disk.truncate(&path, kept);
            let location = Location { file: path.clone(), offset: kept };
            let expected = Damage { location, kind: DamageKind::WrongSize };
            assert_eq!(damage(&disk), Some(expected.clone()));
            assert_eq!(scan(&disk).1[0], expected);
        }
    }
}

#[test]
fn every_set_of_missing_files_is_detected() {
    let original = disk_with(&retained(9), SEGMENT_BYTES);
    let files = original.files();
    assert!(files.len() > 5);
    for missing in 1..(1_u32 << files.len()) - 1 {
        let disk = original.fork();
        let deleted: Vec<_> =
            (0..).zip(&files).filter(|(i, _)| missing >> i & 1 == 1).map(|(_, f)| &f.0).collect();
        deleted.iter().for_each(|path| disk.delete(path));
        let damage = damage(&disk).expect("damage");
        assert_eq!(damage.kind, DamageKind::MissingFile);
        assert!(deleted.contains(&&damage.location.file), "{damage} of {deleted:?}");
    }
}

#[test]
fn a_missing_first_segment_is_detected_after_older_ones_were_deleted() {
    let mut node = Node::new(0);
    node.finish();
    let (first, _) = node.disk.files().remove(0);
    assert_ne!(first, segment(1));
    node.disk.delete(&first);
    assert_eq!(damage(&node.disk).unwrap().location.file, first);
}

#[test]
fn a_segment_of_another_node_is_detected() {
    let other = MemoryDisk::new(0);
    open(&other).unwrap().create(NodeId(1), SEGMENT_BYTES).unwrap();
    let disk = disk_with(&retained(1), SEGMENT_BYTES);
    disk.overwrite(&segment(1), 0, &other.contents(&segment(1)).unwrap());
    assert_eq!(damage(&disk).unwrap().kind, DamageKind::MisplacedFile);
}

#[test]
fn a_batch_in_the_wrong_place_is_detected() {
    let batches: Vec<_> =
        (1..=3).map(|number| WriteBatch { number, retain_from: 0, records: vec![] }).collect();
    for source in [512, 1536] {
        let disk = disk_with(&batches, SEGMENT_BYTES);
        disk.overwrite(&segment(1), 1024, &disk.contents(&segment(1)).unwrap()[source..source + 512]);
        assert_eq!(damage(&disk).unwrap().kind, DamageKind::MissingBatches);
    }
}

#[test]
fn a_scan_continues_past_damage_and_says_where() {
    let disk = disk_with(&retained(9), SEGMENT_BYTES);
    let identity = Path::new(PATH).join("identity");
    disk.flip_bit(&identity, 100);
    disk.flip_bit(&segment(1), 512 * 8 + 20);
    disk.delete(&segment(2));
    disk.flip_bit(&segment(3), 0);
    let before = image(&disk);
    let (numbers, damage) = scan(&disk);
    assert_eq!(numbers, [2, 4, 5, 6, 7, 8, 9]);
    let found: Vec<_> = damage.into_iter().map(|d| (d.location.file, d.location.offset, d.kind)).collect();
    let expected = [
        (identity, 0, DamageKind::CorruptHeader),
        (segment(1), 512, DamageKind::CorruptBatch),
        (segment(2), 0, DamageKind::MissingFile),
        (segment(3), 0, DamageKind::CorruptHeader),
    ];
    assert_eq!(found, expected);
    assert_eq!(image(&disk), before);
}

#[test]
fn the_identity_of_a_damaged_log_is_readable() {
    let disk = disk_with(&retained(2), SEGMENT_BYTES);
    disk.flip_bit(&segment(1), 600 * 8);
    let error = stored(&disk).unwrap_err().to_string();
    assert_eq!(error, "/var/kvnode/0000000000000001.wal at offset 512: a synced batch is corrupt");
    assert_eq!(open(&disk).unwrap().node_id().unwrap(), Some(crate::samples::NODE));
}

/// Rewrites a file header or a frame header, with a valid checksum.
fn forge(disk: &MemoryDisk, path: &Path, header: std::ops::Range<usize>, change: impl FnOnce(&mut [u8])) {
    let mut bytes = disk.contents(path).expect("a file");
    change(&mut bytes[header.start..]);
    let checksum = crc32fast::hash(&bytes[header.start..header.end - 4]);
    bytes[header.end - 4..header.end].copy_from_slice(&checksum.to_le_bytes());
    disk.overwrite(path, 0, &bytes);
}

#[test]
fn a_newer_format_is_neither_damage_nor_modified() {
    let disk = disk_with(&retained(2), SEGMENT_BYTES);
    forge(&disk, &Path::new(PATH).join("identity"), 0..40, |header| header[8] = 2);
    let operations = disk.operations();
    let dir = open(&disk).unwrap();
    let results = [
        replay(&dir).map(drop),
        dir.scan(drop).map(drop),
        dir.set_aside().map(drop),
        dir.reset(),
        dir.create(NodeId(1), SEGMENT_BYTES).map(drop),
        dir.install(NodeId(1), [], SEGMENT_BYTES).map(drop),
    ];
    for result in results {
        assert_matches!(result, Err(Error::Newer { version: 2, .. }));
    }
    assert_eq!(disk.operations(), operations);
}

#[test]
fn an_unknown_record_kind_is_not_damage() {
    let disk = disk_with(&[WriteBatch { number: 1, retain_from: 0, records: vec![WalRecord::Clear] }], 0);
    forge(&disk, &segment(1), 512..562, |frame| {
        frame[51] = 15 << 3 | 2;
        let checksum = crc32fast::hash(&frame[50..53]);
        frame[42..46].copy_from_slice(&checksum.to_le_bytes());
    });
    let Err(Error::Undecodable { location, reason }) = stored(&disk) else { panic!("an undecodable record") };
    assert_eq!((location.offset, reason.as_str()), (512, "unknown record kind"));
}

#[test]
fn absurd_header_fields_are_damage() {
    // The batch number and the two section lengths.
    for (field, value) in
        [(2, 0), (2, u64::MAX), (26, u64::MAX), (34, u64::MAX), (26, 1 << 40), (34, 1 << 40)]
    {
        let disk = disk_with(&retained(1), SEGMENT_BYTES);
        forge(&disk, &segment(1), 512..562, |frame| {
            frame[field..field + 8].copy_from_slice(&value.to_le_bytes())
        });
        assert!(damage(&disk).is_some(), "{value} at {field}");
    }
}
