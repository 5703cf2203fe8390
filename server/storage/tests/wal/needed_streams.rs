//! Which snapshot streams a start loads.

use crate::samples::every_record;
use crate::support::{SEGMENT_BYTES, disk_with, open};
use messages::storage::{WalRecord, WriteBatch};
use ring::PartitionId;

/// A chunk and a checkpoint of a stream.
fn stream_of(replica: u32, id: u64) -> [WalRecord; 2] {
    let mut records = every_record();
    for record in &mut records {
        if let WalRecord::Chunk { partition, stream, .. } | WalRecord::Checkpoint { partition, stream, .. } =
            record
        {
            (*partition, *stream) = (PartitionId(replica), id);
        }
    }
    let chunk = records.iter().find(|record| matches!(record, WalRecord::Chunk { .. }));
    let checkpoint = records.iter().find(|record| matches!(record, WalRecord::Checkpoint { .. }));
    [chunk, checkpoint].map(|record| record.expect("a sample").clone())
}

#[test]
fn only_the_chunks_of_each_replicas_last_checkpoint_are_needed() {
    let [cleared, earlier, last, [interrupted, _], dropped, other] =
        [(1, 2), (2, 4), (2, 6), (2, 8), (3, 10), (4, 11)].map(|(replica, id)| stream_of(replica, id));
    let left_out = [&cleared[0], &earlier[0], &interrupted, &dropped[0]].map(Clone::clone);
    let removal = WalRecord::Remove { partition: PartitionId(3) };
    let mut records =
        [&cleared[..], &[WalRecord::Clear], &earlier, &last, &dropped, &other, &[interrupted, removal]]
            .concat();
    let batch = |(number, record)| WriteBatch { number, retain_from: 1, records: vec![record] };
    let batches: Vec<_> = (1..).zip(records.clone()).map(batch).collect();

    let needed = open(&disk_with(&batches, SEGMENT_BYTES)).unwrap().needed_streams(|_| ()).unwrap();
    records.retain(|record| !left_out.contains(record));
    assert_eq!(Vec::from_iter(batches.into_iter().flat_map(|batch| needed.filter(batch).records)), records);
}
