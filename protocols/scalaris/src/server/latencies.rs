//! Operation latencies of the last hour: count, sum and sum of squares in slots of ten seconds.

use crate::json::Json;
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

/// The slots that are not empty, oldest first.
#[derive(Debug, Default)]
pub(super) struct Latencies(Mutex<VecDeque<Slot>>);

impl Latencies {
    /// Records the latency of an operation that finished at `now_s`.
    pub(super) fn record(&self, now_s: u64, took: Duration) {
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

    /// Means and standard deviations in milliseconds, keyed by the start of their slot.
    pub(super) fn json(&self, now_s: u64) -> Json {
        let from_s = now_s.saturating_sub(SPAN_SECONDS);
        let slots = self.0.lock();
        let slots = || slots.iter().filter(|s| s.start_s >= from_s);
        let by_slot = |f: fn(&Slot) -> f64| {
            let number = |s: &Slot| Json::Number(format!("{:.3}", f(s)).into());
            Json::Object(slots().map(|s| (s.start_s.to_string(), number(s))).collect())
        };
        let deviation = |s: &Slot| {
            let mean = s.sum_ms / s.count;
            (s.squares / s.count - mean * mean).max(0.0).sqrt()
        };
        Json::object([
            ("latency_avg", by_slot(|s| s.sum_ms / s.count)),
            ("latency_stddev", by_slot(deviation)),
        ])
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
        let expected =
            r#"{"latency_avg":{"100":2.000,"110":5.000},"latency_stddev":{"100":1.000,"110":0.000}}"#;
        assert_eq!(l.json(SPAN_SECONDS).write(), expected);
        let late = r#"{"latency_avg":{"110":5.000},"latency_stddev":{"110":0.000}}"#;
        assert_eq!(l.json(SPAN_SECONDS + 110).write(), late);
        (0..1000).for_each(|i| note(200 + 10 * i, 1));
        assert_eq!(l.0.lock().len(), SLOTS_MAX);
    }
}
