//! Takes a pass of [`crate::defragment`] through the keys of one partition.
//!
//! A *pass* offers each allocation of the partition to a `Heap`, which may have it copied so that the
//! allocator can free half-empty pages. The pass runs in bounded steps, and a cursor keeps its position
//! between them.

use crate::defragment::Heap;
use crate::key::Key;
use crate::records::Records;

/// Where a pass over one partition continues.
#[derive(Clone, Debug, Default)]
pub struct RecordsCursor {
    /// The collection in which it continues. `None` while it is among the *plain* keys, those outside any
    /// collection, which come first.
    collection: Option<Key>,
    /// Where it continues among the plain keys or in that collection. `None` is the start.
    key: Option<Key>,
}

impl Records {
    /// Continues a pass over the plain keys and the collections. Returns whether it is complete. When the
    /// step's work is used up, `take_visit` returns false, and each inner `defragment` returns the key at
    /// which to continue.
    pub fn defragment(&mut self, cursor: &mut RecordsCursor, heap: &mut dyn Heap) -> bool {
        if cursor.collection.is_none() {
            cursor.key = self.records.defragment(cursor.key.take(), heap);
            if cursor.key.is_some() {
                return false;
            }
        }
        let first = cursor.collection.take().unwrap_or_else(|| Key::new(b""));
        for (name, collection) in self.collections.all.range_mut::<Key, _>(&first..) {
            // The collection of the cursor may have been removed since the last step.
            if *name != first {
                cursor.key = None;
            }
            if !heap.take_visit() {
                cursor.collection = Some(name.clone());
                return false;
            }
            cursor.key = collection.defragment(cursor.key.take(), heap);
            if cursor.key.is_some() {
                cursor.collection = Some(name.clone());
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::defragment::Block;
    use crate::testing::{TestLog, blob, key, put, put_op, txn};

    /// A size that no other block of the tests has.
    const VALUE_BYTES: usize = 1001;

    /// Moves every block, and counts the values among them.
    #[derive(Default)]
    struct MovingAll {
        visits_left: usize,
        values: usize,
    }

    impl Heap for MovingAll {
        fn take_visit(&mut self) -> bool {
            self.visits_left.checked_sub(1).map(|left| self.visits_left = left).is_some()
        }

        fn should_move(&mut self, _: Block) -> bool {
            true
        }

        fn on_moved(&mut self, copy: Block) {
            self.values += usize::from(copy.bytes == 2 * size_of::<usize>() + 1 + VALUE_BYTES);
        }
    }

    /// The values that a pass moves in steps of so many visits.
    fn pass(records: &mut Records, visits: usize) -> usize {
        let (mut cursor, mut heap) = (RecordsCursor::default(), MovingAll::default());
        while !records.defragment(&mut cursor, &mut heap) {
            heap.visits_left = visits;
        }
        heap.values
    }

    fn filled() -> TestLog {
        let mut log = TestLog::new();
        for number in 0..500 {
            let name = format!("{number}{}", "-".repeat(number % 40));
            log.execute(put(&name, blob(VALUE_BYTES)));
            log.execute(put(&format!("{name}/small"), blob(number)));
            log.execute(txn(vec![put_op(&name, blob(VALUE_BYTES))]));
        }
        log
    }

    #[test]
    fn a_pass_moves_each_value_once_and_changes_no_content() {
        let original = filled().records;
        for visits in [2, 7, usize::MAX] {
            let mut records = filled().records;
            assert_eq!(pass(&mut records, visits), 1000);
            assert!(records.records == original.records && records.collections == original.collections);
        }
    }

    #[test]
    fn a_shared_value_stays_in_place() {
        let mut log = filled();
        let shared = log.records.record(&key("0")).and_then(|record| record.to_value());
        assert!(shared.is_some());
        assert_eq!(pass(&mut log.records, usize::MAX), 999);
    }
}
