//! Operation latencies of the last hour: count, sum and sum of squares in slots of ten seconds.

use core::time::Duration;
use parking_lot::Mutex;
use std::collections::VecDeque;

const SLOT_SECONDS: u64 = 10;
const SPAN_SECONDS: u64 = 3600;
const SLOTS_MAX: usize = 361;

#[derive(Clone, Copy, Debug)]
struct Slot {
    start_s: u64,
    count: f64,
    sum_ms: f64,
    squares: f64,
}

/// The latency of the operations that finished in one slot.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LatencySummary {
    /// The start of the slot, in Unix time.
    pub start_s: u64,
    /// The mean.
    pub mean_ms: f64,
    /// The standard deviation.
    pub deviation_ms: f64,
}

/// The slots that are not empty, oldest first.
#[derive(Debug, Default)]
pub struct Latencies(Mutex<VecDeque<Slot>>);

impl Latencies {
    /// Records the latency of an operation that finished at `now_s`.
    pub fn record(&self, now_s: u64, took: Duration) {
        let (start_s, ms) = (now_s / SLOT_SECONDS * SLOT_SECONDS, took.as_secs_f64() * 1000.0);
        let mut slots = self.0.lock();
        match slots.back_mut() {
            Some(last) if last.start_s >= start_s => {
                last.count += 1.0;
                last.sum_ms += ms;
                last.squares += ms * ms;
            }
            _ => {
                slots.push_back(Slot { start_s, count: 1.0, sum_ms: ms, squares: ms * ms });
                while slots.len() > SLOTS_MAX {
                    slots.pop_front();
                }
            }
        }
    }

    /// The slots of the last hour, oldest first.
    pub fn summaries(&self, now_s: u64) -> Vec<LatencySummary> {
        let from_s = now_s.saturating_sub(SPAN_SECONDS);
        let summary = |s: &Slot| {
            let mean_ms = s.sum_ms / s.count;
            let deviation_ms = (s.squares / s.count - mean_ms * mean_ms).max(0.0).sqrt();
            LatencySummary { start_s: s.start_s, mean_ms, deviation_ms }
        };
        self.0.lock().iter().filter(|s| s.start_s >= from_s).map(summary).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_have_means_and_deviations_and_old_ones_expire() {
        let l = Latencies::default();
        let note = |now_s, ms| l.record(now_s, Duration::from_millis(ms));
        note(100, 1);
        note(109, 3);
        note(110, 5);
        let slot = |start_s, mean_ms, deviation_ms| LatencySummary { start_s, mean_ms, deviation_ms };
        assert_eq!(l.summaries(SPAN_SECONDS), [slot(100, 2.0, 1.0), slot(110, 5.0, 0.0)]);
        assert_eq!(l.summaries(SPAN_SECONDS + 110), [slot(110, 5.0, 0.0)]);
        (0..1000).for_each(|i| note(200 + 10 * i, 1));
        assert_eq!(l.0.lock().len(), SLOTS_MAX);
    }
}
