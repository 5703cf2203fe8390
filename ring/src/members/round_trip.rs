//! Measures the round trip to one member from pings and their acks.
//!
//! Invariants:
//! 1. Samples do not overlap in time. A stall of either node therefore spoils one sample, which the median ignores.

use crate::time::Time;
use core::time::Duration;
use std::collections::VecDeque;

/// The most unanswered pings that are remembered.
const IN_FLIGHT_MAX: usize = 32;
/// The number of samples that are kept.
const SAMPLES_MAX: usize = 5;
/// Longer samples count as this long, which bounds every timeout that allows for round trips.
const SAMPLE_MAX: Duration = Duration::from_secs(2);

/// The latest round trips to a member.
#[derive(Clone, Debug, Default)]
pub(super) struct RoundTrips {
    in_flight: VecDeque<(u64, Time)>,
    samples: VecDeque<Duration>,
}

impl RoundTrips {
    pub(super) fn on_pinged(&mut self, now: Time, probe: u64) {
        if self.in_flight.len() >= IN_FLIGHT_MAX {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back((probe, now));
    }

    pub(super) fn on_ack(&mut self, now: Time, probe: u64) {
        let Some((_, sent)) = self.in_flight.iter().find(|(p, _)| *p == probe) else { return };
        if self.samples.len() >= SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(now.since(*sent).min(SAMPLE_MAX));
        self.in_flight.clear();
    }

    /// When the last unanswered ping was sent.
    pub(super) fn last_pinged(&self) -> Option<Time> {
        self.in_flight.back().map(|(_, sent)| *sent)
    }

    pub(super) fn median(&self) -> Option<Duration> {
        let mut sorted = Vec::from_iter(self.samples.iter().copied());
        sorted.sort_unstable();
        sorted.get(sorted.len().checked_sub(1)? / 2).copied()
    }
}
