//! Limits the large writes that a gateway has in flight in each partition.
//!
//! A leader turns away what exceeds its limit on undecided entries. Sending megabytes only to have them
//! rejected would crowd out the entries that it waits for, so large writes queue here instead, in the order
//! of their arrival.
//!
//! The *window* is the first `window_bytes` of a partition's queue, and the writes that start within it are
//! sent. For example, three writes of 3 MiB enter a window of 4 MiB. The first two are sent at once, and the
//! third when one of those has ended.

use ring::PartitionId;
use std::collections::{BTreeMap, VecDeque};

#[derive(Debug)]
struct LargeWrite {
    /// The write's place in the gateway's table of pending operations. Unlike the operation's id, it never
    /// changes.
    slot: usize,
    wire_bytes: usize,
}

/// The queue of each partition that has large writes. Those within the window come first.
#[derive(Debug, Default)]
pub(super) struct Windows(BTreeMap<PartitionId, VecDeque<LargeWrite>>);

impl Windows {
    /// Adds a write, and returns whether it may be sent now.
    pub(super) fn enter(
        &mut self,
        partition: PartitionId,
        slot: usize,
        wire_bytes: usize,
        window_bytes: usize,
    ) -> bool {
        let writes = self.0.entry(partition).or_default();
        writes.push_back(LargeWrite { slot, wire_bytes });
        count_within(writes, window_bytes) == writes.len()
    }

    /// Removes a write that has ended, and returns the slots of those that may be sent in its place.
    pub(super) fn leave(&mut self, partition: PartitionId, slot: usize, window_bytes: usize) -> Vec<usize> {
        let Some(writes) = self.0.get_mut(&partition) else { return Vec::new() };
        let Some(position) = writes.iter().position(|write| write.slot == slot) else { return Vec::new() };
        let mut already_sent = count_within(writes, window_bytes);
        writes.remove(position);
        if position < already_sent {
            already_sent -= 1;
        }
        let within_window = writes.iter().take(count_within(writes, window_bytes));
        let released = within_window.skip(already_sent).map(|write| write.slot).collect();
        if writes.is_empty() {
            self.0.remove(&partition);
        }
        released
    }
}

/// The number of writes that start within the window.
fn count_within(writes: &VecDeque<LargeWrite>, window_bytes: usize) -> usize {
    // A write counts by its start, so the first one is sent even if it is larger than the window.
    let mut start = 0;
    for (count, write) in writes.iter().enumerate() {
        if start >= window_bytes {
            return count;
        }
        start += write.wire_bytes;
    }
    writes.len()
}
