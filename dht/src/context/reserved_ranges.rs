//! The ranges of plain keys that retried transactions have reserved at this node.
//!
//! A transaction that lists a range conflicts with every write into it, so its next run reserves the range.
//! Such a range has keys in every partition, so one reservation here serves all partitions that this node
//! leads. Only transactions whose turns have begun are here. They have queued for those turns in one
//! partition (`txn::coordinator::ranges`). Like any reservation, this is a hint that only delays younger
//! writes.

use crate::config::Config;
use core::time::Duration;
use messages::tx::listed::{RangeReservation, covers};
use ring::Time;
use store::Key;
use store::collection::KeyRange;

/// Each write is compared with all ranges. Beyond this number, a listing reserves nothing.
const RESERVED_RANGES_MAX: usize = 256;

#[derive(Debug)]
struct ReservedRange {
    span: KeyRange,
    /// The start of its transaction on the logical clock (`TxClock`). It is the transaction's age, and also
    /// identifies it.
    started_us: u64,
    /// When the transaction's turn ends.
    until: Time,
    /// Whether that turn lasts longer than `lock_age_max`. Only such a *long* turn still delays a commit that
    /// is overdue (`partition::reservations`).
    is_long: bool,
}

#[derive(Debug, Default)]
pub(crate) struct ReservedRanges {
    ranges: Vec<ReservedRange>,
    /// The latest time of the logical clock that a reservation has carried here. Writes that arrive
    /// afterwards count as younger than the reserving transactions.
    pub(crate) clock_us: u64,
}

impl ReservedRanges {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Reserves a range, unless the transaction has done that already. Further pages therefore do not extend
    /// its turn.
    pub(crate) fn add(&mut self, now: Time, config: &Config, reservation: &RangeReservation) {
        let RangeReservation { span, turn } = reservation;
        self.clock_us = self.clock_us.max(turn.clock_us);
        let is_known = |own: &ReservedRange| own.started_us == turn.started_us && covers(&own.span, span);
        if self.ranges.len() < RESERVED_RANGES_MAX && !self.ranges.iter().any(is_known) {
            let duration = Duration::from_millis(turn.duration_ms).min(config.turn_max());
            let (until, is_long) = (now + duration, duration > config.lock_age_max);
            self.ranges.push(ReservedRange {
                span: span.clone(),
                started_us: turn.started_us,
                until,
                is_long,
            });
        }
    }

    /// The start of the youngest transaction that has reserved a range with this key, among those that
    /// started before `before_us`. With `needs_long_turn`, only the long turns count. `None` if no such
    /// reservation exists.
    #[inline]
    pub(crate) fn last_before(&self, key: &Key, before_us: u64, needs_long_turn: bool) -> Option<u64> {
        let is_in_the_way = |range: &&ReservedRange| {
            range.started_us < before_us && (range.is_long || !needs_long_turn) && range.span.contains(key)
        };
        self.ranges.iter().filter(is_in_the_way).map(|range| range.started_us).max()
    }

    /// Ends the reservations of a transaction. Returns whether it had any.
    pub(crate) fn end(&mut self, started_us: u64) -> bool {
        self.ranges.extract_if(.., |range| range.started_us == started_us).count() > 0
    }

    /// Ends the reservations whose time is over. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Time) -> bool {
        self.ranges.extract_if(.., |range| range.until <= now).count() > 0
    }

    pub(crate) fn next_expiry(&self) -> Option<Time> {
        self.ranges.iter().map(|range| range.until).min()
    }
}
