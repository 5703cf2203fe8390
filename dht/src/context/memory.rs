//! Divides this node's memory limit between data and clients' calls, and counts the writes that were refused
//! for lack of memory.
//!
//! The core reports its use to the server process as [`MemoryUsage`], and gets back what the rest of the
//! process needs as [`ExternalMemory`]. The limits at the end of the file follow from both.
//!
//! The memory limit consists of the memory for data and a *reserve*, which data never gets, so that a full
//! node still serves reads and deletes. For example, with a limit of 1,000 MiB and a reserve of 100, data may
//! take 900. While it takes 600, calls may use 400, of which 300 are *borrowed* from the memory for data.

use super::Context;
use crate::config::{CHANGE_LOG_BYTES_MAX, CHANGE_LOG_BYTES_MIN};
use ring::Time;
use std::collections::VecDeque;

/// A refusal is reported for this many seconds.
const WINDOW_S: u64 = 60;
/// The change logs take at most the memory limit divided by this.
const CHANGE_LOG_DIVISOR: usize = 64;

/// The memory of a node's core.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUsage {
    /// The records without their history, and the memory that is set aside so that a full node can still
    /// record which registered services are healthy.
    pub live_bytes: usize,
    /// History, retained log, change logs, indexes and the pins of snapshots and backups, which are freed
    /// when memory is short.
    pub reclaimable_bytes: usize,
    /// The part of that which is history, retained log and change logs.
    pub history_bytes: usize,
    /// Pending operations and incoming snapshots.
    pub in_flight_bytes: usize,
    /// The keys and read values of transactions. Like the memory of other calls, they may use the reserve.
    pub transaction_bytes: usize,
}

impl MemoryUsage {
    /// The bytes that must fit into the memory for data. `transaction_bytes` is left out, because calls may
    /// also use the reserve, which is the part of the memory limit that data never gets.
    #[inline]
    pub fn total_bytes(&self) -> usize {
        self.live_bytes + self.reclaimable_bytes + self.in_flight_bytes
    }
}

/// The parts of the memory limit that the process needs outside the core.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExternalMemory {
    /// What data may never use.
    pub reserve_bytes: usize,
    /// What the machine cannot supply at the moment, because other processes use it.
    pub withheld_bytes: usize,
    /// What clients, peers and the disk hold at the moment.
    pub granted_bytes: usize,
    /// The free memory that large transactions may not take at the moment, because the process needs it for
    /// its own overhead.
    pub margin_bytes: usize,
    /// Set while a request needs memory that history holds: [`MemoryUsage::history_bytes`] has to shrink to
    /// this.
    pub history_bytes_max: Option<usize>,
}

/// The inputs to the memory limit that no replica counts.
#[derive(Debug, Default)]
pub(crate) struct MemoryState {
    in_flight_bytes: usize,
    pub(crate) external: ExternalMemory,
    /// See [`MemoryUsage::transaction_bytes`].
    pub(crate) transaction_bytes: usize,
    /// Like [`ExternalMemory::history_bytes_max`], but set when a transaction was refused for lack of memory.
    /// It applies only to the next pass that frees history.
    pub(crate) history_bytes_max: Option<usize>,
    /// Whether the writes that add data have to wait, because the process is larger than its limit.
    pub(crate) is_growth_paused: bool,
    /// Whether any node has asked this one for changed keys, for a watch, an incremental backup or a
    /// transaction that lists.
    pub(crate) is_watched: bool,
    /// Pairs of a second of the node's clock and the writes refused in it, for the last [`WINDOW_S`] seconds.
    refusals: VecDeque<(u64, u64)>,
}

fn second(now: Time) -> u64 {
    now.0 / 1_000_000
}

impl MemoryState {
    /// Bytes held by inputs whose handling is put off to a later step of the event loop, and by snapshots in
    /// transit.
    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.in_flight_bytes
    }

    pub(crate) fn set_in_flight_bytes(&mut self, bytes: usize) {
        self.in_flight_bytes = bytes;
    }

    /// What clients, peers and the disk hold beyond the reserve. They give it back soon, so it can make a
    /// write be refused as busy, but never as full.
    pub(crate) fn borrowed_bytes(&self) -> usize {
        (self.external.granted_bytes + self.transaction_bytes).saturating_sub(self.external.reserve_bytes)
    }

    /// Counts a refused write: one that this node has refused as leader, or one of its own clients that a
    /// leader has refused.
    pub(crate) fn record_refusal(&mut self, now: Time) {
        let now = second(now);
        while self.refusals.pop_front_if(|(at, _)| *at + WINDOW_S <= now).is_some() {}
        match self.refusals.back_mut() {
            Some((at, count)) if *at == now => *count += 1,
            Some(_) | None => self.refusals.push_back((now, 1)),
        }
    }

    /// The refusals of the last minute.
    pub(crate) fn recent_refusals(&self, now: Time) -> u64 {
        self.refusals.iter().filter(|(at, _)| *at + WINDOW_S > second(now)).map(|(_, count)| count).sum()
    }
}

impl Context {
    /// The limit on the change logs of all replicas together. Until a watch or a backup reads them, they get
    /// only the minimum, which is enough to bridge a change of leaders.
    pub(crate) fn change_log_bytes_max(&self) -> usize {
        let bytes_max = if self.memory.is_watched { CHANGE_LOG_BYTES_MAX } else { CHANGE_LOG_BYTES_MIN };
        bytes_max.min(self.config.memory_bytes_max / CHANGE_LOG_DIVISOR)
    }

    /// The memory for clients' calls, if the core uses this much.
    pub(crate) fn call_bytes_max(&self, used_bytes: usize) -> usize {
        self.supplied_bytes().saturating_sub(used_bytes).max(self.memory.external.reserve_bytes)
    }

    /// The part of this node's memory limit that is available for data.
    pub(crate) fn data_bytes_max(&self) -> usize {
        self.supplied_bytes().saturating_sub(self.memory.external.reserve_bytes)
    }

    /// The part of this node's memory limit that its machine can supply.
    fn supplied_bytes(&self) -> usize {
        self.config.memory_bytes_max.saturating_sub(self.memory.external.withheld_bytes)
    }
}
