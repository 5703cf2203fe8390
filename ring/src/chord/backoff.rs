//! A periodic timer with exponential backoff: frequent while the ring changes, rare while it is stable.

use crate::time::Time;
use core::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct BackoffTimer {
    min: Duration,
    max: Duration,
    interval: Duration,
    deadline: Time,
}

impl BackoffTimer {
    pub(super) fn new(min: Duration, max: Duration, now: Time) -> BackoffTimer {
        BackoffTimer { min, max: max.max(min), interval: min, deadline: now + min }
    }

    pub(super) fn deadline(&self) -> Time {
        self.deadline
    }

    /// Doubles the interval up to the maximum and schedules the next run, up to a quarter early (jitter).
    pub(super) fn back_off(&mut self, now: Time, jitter: u32) {
        self.interval = (self.interval * 2).min(self.max);
        self.deadline = now + (self.interval - self.interval / 4096 * (jitter % 1024));
    }

    /// Returns to the minimum interval after a change.
    pub(super) fn reset(&mut self, now: Time) {
        self.interval = self.min / 2;
        self.deadline = self.deadline.min(now + self.min);
    }
}
