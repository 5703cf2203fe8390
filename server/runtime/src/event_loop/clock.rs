//! The clock from which the core gets its time.

use core::cell::Cell;
use ring::Time;
use tokio::time::Instant;

/// The core's clock: microseconds since it was started.
#[derive(Clone, Copy, Debug)]
pub struct Clock(Instant);

impl Clock {
    /// A clock that starts now.
    pub fn start() -> Clock {
        Clock(Instant::now())
    }

    /// The wall clock at the core's time 0. The core derives the versions of keys from it, so that those of a
    /// new ring are above those of an earlier one. With a wrong wall clock, they may repeat.
    pub fn origin_unix_ms(&self) -> u64 {
        platform::unix_ms().saturating_sub(self.now().0 / 1000)
    }

    /// The core's time.
    #[inline]
    pub fn now(&self) -> Time {
        let elapsed = self.0.elapsed();
        Time::from_micros(elapsed.as_secs() * 1_000_000 + u64::from(elapsed.subsec_micros()))
    }
}

/// One thread's view of the clock, which remembers its latest reading.
#[derive(Debug)]
pub(super) struct CachedClock {
    source: Clock,
    latest: Cell<Time>,
}

impl CachedClock {
    pub(super) fn new(source: Clock) -> CachedClock {
        CachedClock { source, latest: Cell::new(source.now()) }
    }

    pub(super) fn source(&self) -> Clock {
        self.source
    }

    /// Reads the clock, and remembers the reading.
    #[inline]
    pub(super) fn now(&self) -> Time {
        self.latest.set(self.source.now());
        self.cached()
    }

    /// The latest reading, which saves reading the clock again.
    #[inline]
    pub(super) fn cached(&self) -> Time {
        self.latest.get()
    }
}
