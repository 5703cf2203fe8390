//! A periodic timer with exponential backoff: frequent while the ring changes, rare while it is stable.

use crate::time::Time;
use core::time::Duration;

#[derive(Clone, Debug)]
pub(super) struct Pace {
    min: Duration,
    max: Duration,
    interval: Duration,
    at: Time,
}

impl Pace {
    pub(super) fn new(min: Duration, max: Duration, now: Time) -> Pace {
        Pace { min, max: max.max(min), interval: min, at: now + min }
    }

    pub(super) fn at(&self) -> Time {
        self.at
    }

    /// Doubles the interval up to the maximum and schedules the next run, up to a quarter early (jitter).
    pub(super) fn slow_down(&mut self, now: Time, chance: u32) {
        self.interval = (self.interval * 2).min(self.max);
        self.at = now + (self.interval - self.interval / 4096 * (chance % 1024));
    }

    /// Returns to the minimum interval after a change.
    pub(super) fn hurry(&mut self, now: Time) {
        self.interval = self.min / 2;
        self.at = self.at.min(now + self.min);
    }
}
