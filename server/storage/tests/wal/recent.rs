//! The state that a node reads ahead of its replay.

use crate::samples::{log_record, node_record};
use crate::support::{SEGMENT_BYTES, disk_with, open};
use messages::storage::{NodeRecord, WalRecord, WriteBatch};
use ring::NodeId;

#[test]
fn the_latest_node_record_is_found_before_segments_without_one() {
    let state = |number| NodeRecord { retired: vec![NodeId(number)], ..node_record() };
    let batch = |number| {
        let record =
            if number <= 8 { WalRecord::Node(Box::new(state(number))) } else { log_record(vec![1; 900]) };
        WriteBatch { number, retain_from: 1, records: vec![record] }
    };
    for (count, expected) in [(0, None), (2, Some(state(2))), (20, Some(state(8)))] {
        let disk = disk_with(&(1..=count).map(batch).collect::<Vec<_>>(), SEGMENT_BYTES);
        assert_eq!(open(&disk).unwrap().recent_node_record(), expected);
    }
}
