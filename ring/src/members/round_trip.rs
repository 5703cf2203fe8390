//! Measures the round trip to one member from pings and their acks.
//!
//! Timeouts follow the median of the latest samples. The *distance* is the minimum over several seconds,
//! which queues and busy processes hardly raise.
//!
//! Invariants:
//! 1. Samples do not overlap in time. A stall of either node therefore spoils one sample, which the median
//!    ignores.

use crate::time::Time;
use core::time::Duration;
use std::collections::VecDeque;

/// What timeouts assume for a round trip that has not been measured. It is 600 ms for the link, and a margin
/// for setting up the connection.
pub const ROUND_TRIP_ASSUMED: Duration = Duration::from_millis(800);

/// The most unanswered pings that are remembered.
const IN_FLIGHT_MAX: usize = 32;
/// The distance is known after this many samples. The first may have waited for the connection.
const SAMPLES_MIN: usize = 3;
/// The number of samples that are kept.
const SAMPLES_MAX: usize = 5;
/// Longer samples count as this long, which bounds every timeout that allows for round trips.
const SAMPLE_MAX: Duration = Duration::from_secs(2);
/// A sample that exceeds twice the median by this much is a *jump*: either a stall or a new route.
const JUMP_MIN: Duration = Duration::from_millis(100);
/// The distance is the minimum of the current period and the one before.
const DISTANCE_PERIOD: Duration = Duration::from_secs(6);

/// The round trip to allow for before something is tried again, or by another way.
///
/// It is capped, because a link that congests and then breaks keeps its last, long estimate. Unlike an early
/// suspicion, an early retry does no harm.
pub fn for_retries(round_trip: Duration) -> Duration {
    round_trip.min(ROUND_TRIP_ASSUMED)
}

/// The latest round trips to a member.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrips {
    /// The sequence number and time of each unanswered ping.
    in_flight: VecDeque<(u64, Time)>,
    samples: VecDeque<Duration>,
    has_jumped: bool,
    period_began: Time,
    /// The shortest samples of the previous period and of the current one.
    minima: [Duration; 2],
}

impl RoundTrips {
    /// Notes that a ping with the sequence number `probe` was sent.
    pub(super) fn on_pinged(&mut self, now: Time, probe: u64) {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back((probe, now));
    }

    /// Returns the new estimate, or `None` if the ack's ping is no longer remembered. The estimate is the
    /// median. A jump counts at once, until the next sample refutes it, but may be a mere stall, and so
    /// counts only up to `ROUND_TRIP_ASSUMED`. For example, after 20, 20, 20 and 1500 ms, the estimate is 800
    /// ms.
    pub(super) fn on_ack(&mut self, now: Time, probe: u64) -> Option<Duration> {
        let (_, sent) = self.in_flight.iter().find(|(p, _)| *p == probe)?;
        let sample = now.since(*sent).min(SAMPLE_MAX);
        // The other pings overlap this one (invariant 1).
        self.in_flight.clear();
        if self.samples.is_empty() {
            (self.period_began, self.minima) = (now, [sample; 2]);
        } else if now.since(self.period_began) >= DISTANCE_PERIOD {
            (self.period_began, self.minima) = (now, [self.minima[1], sample]);
        } else {
            self.minima[1] = self.minima[1].min(sample);
        }
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        let mut sorted = Vec::from_iter(self.samples.iter().copied());
        sorted.sort_unstable();
        let median = sorted[(sorted.len() - 1) / 2];
        self.has_jumped = sample > median * 2 + JUMP_MIN;
        Some(if self.has_jumped { sample.min(ROUND_TRIP_ASSUMED).max(median) } else { median })
    }

    /// Whether the estimate needs another sample soon.
    pub(super) fn is_uncertain(&self) -> bool {
        self.has_jumped || self.samples.len() < SAMPLES_MIN
    }

    pub(super) fn is_awaiting_ack(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn distance(&self) -> Option<Duration> {
        (self.samples.len() >= SAMPLES_MIN).then(|| self.minima[0].min(self.minima[1]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The estimate and the distance in milliseconds, after one of these samples in each second.
    fn after(samples_ms: &[u64]) -> (Option<u128>, Option<u128>) {
        let (mut trips, mut estimate) = (RoundTrips::default(), None);
        for (probe, ms) in (0..).zip(samples_ms) {
            trips.on_pinged(Time::from_millis(probe * 1000), probe);
            estimate = trips.on_ack(Time::from_millis(probe * 1000 + ms), probe);
        }
        (estimate.map(|d| d.as_millis()), trips.distance().map(|d| d.as_millis()))
    }

    #[test]
    fn a_jump_counts_until_the_next_sample_refutes_it() {
        assert_eq!(after(&[1, 1, 1, 600]), (Some(600), Some(1)));
        assert_eq!(after(&[1, 1, 1, 600, 1]), (Some(1), Some(1)));
    }

    #[test]
    fn the_distance_rises_only_if_no_sample_is_short_for_long() {
        assert_eq!(after(&[200, 200]), (Some(200), None));
        assert_eq!(after(&[1, 90, 90, 90, 90].repeat(4)), (Some(90), Some(1)));
        assert_eq!(after(&[[1; 14], [200; 14]].concat()), (Some(200), Some(200)));
    }
}
