//! Limits the large writes that a gateway has in flight in each partition.
//!
//! The *window* is the first `window_bytes` of a partition's queue, and the writes that start within it are sent. A write's
//! *slot* is its place in the gateway's table of pending operations.
//!
//! A leader turns away what exceeds its limit on undecided entries. Sending megabytes only to have them rejected would
//! crowd out the entries that it waits for, so large writes queue here instead, in the order of their arrival.

use ring::PartitionId;
use std::collections::{BTreeMap, VecDeque};

/// The slot and size of the large writes of each partition that has any. A write keeps its slot when it gets a new id.
/// Those within the window come first.
#[derive(Debug, Default)]
pub(super) struct Windows(BTreeMap<PartitionId, VecDeque<(usize, usize)>>);

impl Windows {
    /// Adds a write, and returns whether it may be sent now.
    pub(super) fn enter(
        &mut self,
        partition: PartitionId,
        slot: usize,
        size_bytes: usize,
        window_bytes: usize,
    ) -> bool {
        let writes = self.0.entry(partition).or_default();
        writes.push_back((slot, size_bytes));
        count_within(writes, window_bytes) == writes.len()
    }

    /// Removes a write that has ended, and returns those that may be sent in its place.
    pub(super) fn leave(&mut self, partition: PartitionId, slot: usize, window_bytes: usize) -> Vec<usize> {
        let Some(writes) = self.0.get_mut(&partition) else { return Vec::new() };
        let Some(i) = writes.iter().position(|(s, _)| *s == slot) else { return Vec::new() };
        let sent = count_within(writes, window_bytes);
        writes.remove(i);
        let now_sent = writes.iter().take(count_within(writes, window_bytes));
        // The writes that were within the window before have been sent already.
        let released = now_sent.skip(sent - usize::from(i < sent)).map(|(s, _)| *s).collect();
        if writes.is_empty() {
            self.0.remove(&partition);
        }
        released
    }
}

/// The number of writes that start within the window.
fn count_within(writes: &VecDeque<(usize, usize)>, window_bytes: usize) -> usize {
    // A write counts by its start, so the first one is sent even if it is larger than the window.
    let mut start = 0;
    for (count, (_, size_bytes)) in writes.iter().enumerate() {
        if start >= window_bytes {
            return count;
        }
        start += size_bytes;
    }
    writes.len()
}
