//! A periodic timer with exponential backoff: frequent while the ring changes, rare while it is stable.

use crate::backoff::Backoff;
use crate::time::Time;
use core::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct BackoffTimer {
    intervals: Backoff,
    deadline: Time,
}

impl BackoffTimer {
    pub(super) fn new(min: Duration, max: Duration, now: Time) -> BackoffTimer {
        let mut intervals = Backoff::new(min, max.max(min));
        BackoffTimer { deadline: now + intervals.next_delay(), intervals }
    }

    pub(super) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Doubles the interval up to the maximum, and schedules the next run. The random number `jitter` makes
    /// that run early by 0 to 1023 parts in 4096, so by up to a quarter of the interval.
    pub(super) fn back_off(&mut self, now: Time, jitter: u32) {
        let interval = self.intervals.next_delay();
        self.deadline = now + (interval - interval / 4096 * (jitter % 1024));
    }

    /// Returns to the minimum interval after a change.
    pub(super) fn reset(&mut self, now: Time) {
        self.intervals.reset();
        self.deadline = self.deadline.min(now + self.intervals.delay(0));
    }
}
