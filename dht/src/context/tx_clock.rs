//! The clock that gives transactions their ages.
//!
//! When transactions contend for a key, the older one has priority. A *head start* makes a transaction count
//! as older than it is.
//!
//! The clock runs with the node's own clock, and jumps ahead when a partition reports a later time or a local
//! replica applies one. Coordinators that contend for keys therefore agree on it, whatever their system
//! clocks say. It affects only fairness.
//!
//! Source: Lamport 1978, Time, clocks, and the ordering of events in a distributed system.

use ring::Time;

/// The clock starts here, so that a head start can be subtracted from any of its times.
const ORIGIN_US: u64 = 1 << 24;

#[derive(Debug, Default)]
pub(crate) struct TxClock {
    /// How far it is ahead of the node's own clock. `ORIGIN_US` applies instead while that is more.
    offset_us: u64,
    last_us: u64,
}

impl TxClock {
    /// A time that is later than all earlier ones.
    pub(crate) fn next_us(&mut self, now: Time) -> u64 {
        let now_us = now.0.saturating_add(self.offset_us.max(ORIGIN_US));
        self.last_us = now_us.max(self.last_us.saturating_add(1));
        self.last_us
    }

    /// Jumps ahead to the time of another node's clock, if that is later.
    pub(crate) fn observe(&mut self, now: Time, other_us: u64) {
        self.offset_us = self.offset_us.max(other_us.saturating_sub(now.0));
    }
}
