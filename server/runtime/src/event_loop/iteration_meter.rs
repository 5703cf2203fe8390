//! Measures the longest iteration of the event loop in CPU time, which a busy machine hardly changes.
//!
//! Inputs reach the core between iterations, so an iteration counts all that the thread has done since the
//! previous one.

use core::time::Duration;
use ring::Time;
use rustix::time::{ClockId, clock_gettime};
use telemetry::metrics::LongestIterations;

/// Reading the CPU clock is a system call, so it is read at most this often. The iterations between two
/// readings count as one, which may therefore appear up to this much too long.
const READING_INTERVAL: Duration = Duration::from_millis(1);
/// An iteration is recent during its own period and the next, so that a scrape every minute misses none.
const PERIOD: Duration = Duration::from_mins(1);

/// The CPU time that the calling thread has used.
pub(super) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[derive(Debug)]
pub(super) struct IterationMeter {
    read_at: Time,
    /// The thread's CPU time at `read_at`.
    cpu_time: Duration,
    period_began: Time,
    longest_in_period: Duration,
    longest: LongestIterations,
}

impl IterationMeter {
    pub(super) fn new(now: Time, cpu_time: Duration) -> IterationMeter {
        let (longest_in_period, longest) = Default::default();
        IterationMeter { read_at: now, cpu_time, period_began: now, longest_in_period, longest }
    }

    /// Whether an iteration that ends now must be recorded.
    #[inline]
    pub(super) fn is_due(&self, now: Time) -> bool {
        now.since(self.read_at) >= READING_INTERVAL
    }

    /// Records the thread's CPU time at the end of an iteration.
    pub(super) fn record(&mut self, now: Time, cpu_time: Duration) -> LongestIterations {
        let took = cpu_time.saturating_sub(self.cpu_time);
        (self.read_at, self.cpu_time) = (now, cpu_time);
        if now.since(self.period_began) >= PERIOD {
            self.period_began = now;
            self.longest.recent = core::mem::take(&mut self.longest_in_period);
        }
        for longest in [&mut self.longest_in_period, &mut self.longest.recent, &mut self.longest.since_start]
        {
            *longest = took.max(*longest);
        }
        self.longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_iteration_is_recent_for_at_least_a_minute_and_stays_the_longest() {
        let mut meter = IterationMeter::new(Time(0), Duration::from_millis(1000));
        let mut record = |second, cpu_ms| {
            let longest = meter.record(Time(0) + Duration::from_secs(second), Duration::from_millis(cpu_ms));
            (longest.recent.as_millis(), longest.since_start.as_millis())
        };
        assert_eq!(record(1, 1002), (2, 2));
        assert_eq!(record(59, 1302), (300, 300));
        assert_eq!(record(60, 1307), (300, 300));
        assert_eq!(record(119, 1308), (300, 300));
        assert_eq!(record(120, 1309), (5, 300));
    }
}
