//! Collects the records of a file into batches.
//!
//! A node replicates and logs the writes of one partition together. Plain keys in the order of a file all go
//! to different partitions, so they are sorted into *lanes*, each of which covers a few partitions. They are
//! unrelated to the lanes of messages.
//!
//! Invariants:
//! 1. Each record is in exactly one batch, and the records of a batch are in the order of the file.
//! 2. The records that wait for their batch take less than 17 MiB of keys and values: 256 KiB in each of the
//!    64 lanes, and 512 KiB outside them.

use super::batch::Batch;
use crate::transfer::Record;
use ring::{Partitions, Space};
use std::mem::take;

/// Limits on a batch, unless it is a single record.
#[derive(Clone, Copy)]
struct BatchLimits {
    keys_max: usize,
    bytes_max: usize,
}

/// The limits of `Batcher::in_order`. They are within those of an etcd transaction, in which keys occur
/// twice.
const IN_ORDER: BatchLimits = BatchLimits { keys_max: 100, bytes_max: 512 << 10 };
const IN_LANE: BatchLimits = BatchLimits { keys_max: 500, bytes_max: 256 << 10 };
const LANES: u32 = 64;
/// The default replication factor. In a ring with another one, a lane covers more partitions, which only
/// costs time.
const REPLICAS: u8 = 3;
/// This many records at the start of a file stay in order. Lanes would only split them into smaller batches.
const FIRST_RECORDS: u64 = 1000;

pub(super) struct Batcher {
    /// The batch for records that go into no lane: the first ones, the keys of collections, and keys with a
    /// TTL.
    in_order: Batch,
    lanes: Vec<Batch>,
    /// Maps a key to its lane as a ring maps it to its partition.
    lane_of: Partitions,
    records: u64,
}

impl Batcher {
    pub(super) fn new() -> Batcher {
        let lane_of = Space::new(REPLICAS).and_then(|space| Partitions::new(space, LANES));
        let lane_of = lane_of.expect("the constants are valid for a ring");
        let lanes = (0..LANES).map(|_| Batch::default()).collect();
        Batcher { in_order: Batch::default(), lanes, lane_of, records: 0 }
    }

    /// Adds a record, and returns the batches that are complete.
    pub(super) fn push(&mut self, line: u64, record: Record) -> impl Iterator<Item = Batch> + use<> {
        self.records += 1;
        let (batch, limits) =
            if self.records > FIRST_RECORDS && record.collection.is_none() && record.ttl.is_none() {
                (&mut self.lanes[self.lane_of.locate(&record.key).0.index()], IN_LANE)
            } else {
                (&mut self.in_order, IN_ORDER)
            };
        // A batch also ends before a record that would make it too large, or that is of another kind than its
        // others, such as a key of another collection.
        let previous = (!batch.accepts(&record, limits.bytes_max)).then(|| take(batch));
        batch.push(line, record);
        let is_full = batch.len() >= limits.keys_max || batch.bytes() >= limits.bytes_max;
        previous.into_iter().chain(is_full.then(|| take(batch)))
    }

    /// The remaining batches.
    pub(super) fn finish(self) -> impl Iterator<Item = Batch> {
        [self.in_order].into_iter().chain(self.lanes).filter(|batch| batch.len() > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Value;
    use std::collections::BTreeSet;

    fn record(line: u64, value_bytes: usize) -> Record {
        let (key, value) = (format!("key-{line}").into_bytes(), Value::bytes(&vec![0; value_bytes]));
        Record { collection: None, key, value, ttl: None, expires_at_ms: None, flags: None }
    }

    #[test]
    fn each_record_is_in_one_batch_and_a_large_batch_covers_few_partitions() {
        let mut batcher = Batcher::new();
        let mut batches: Vec<Batch> = (0..40_000).flat_map(|n| batcher.push(n, record(n, 1))).collect();
        batches.extend(batcher.finish());
        let mut lines: Vec<u64> = batches.iter().flat_map(Batch::lines).collect();
        lines.sort_unstable();
        assert!(lines.into_iter().eq(0..40_000));
        assert!(batches.iter().all(|batch| batch.lines().is_sorted() && batch.len() <= IN_LANE.keys_max));

        let config = dht::Config::default();
        let space = Space::new(config.replication_factor).expect("it is valid");
        let ring = Partitions::new(space, config.partitions).expect("it is valid");
        batches.retain(|batch| batch.len() > IN_ORDER.keys_max);
        assert!(batches.len() >= 64);
        for batch in batches {
            let partitions: BTreeSet<_> = batch.lines().map(|n| ring.locate(&record(n, 1).key).0).collect();
            assert!(partitions.len() <= 16, "{partitions:?}");
        }
    }

    #[test]
    fn a_large_record_is_alone_in_its_batch_and_does_not_wait() {
        let mut batcher = Batcher::new();
        for line in 0..3000 {
            let is_large = line % 50 == 49;
            let last = batcher.push(line, record(line, if is_large { 512 << 10 } else { 1 })).last();
            assert_eq!(last.is_some_and(|batch| batch.lines().eq([line])), is_large);
        }
    }
}
