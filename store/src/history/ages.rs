//! Estimates the ages of a partition's events, so that they can be discarded after their retention time. Log
//! entries have no time, so each replica notes when it has applied them.
//!
//! Followers do so too, which keeps the ages through a change of leaders. The events that a replica got from
//! its disk or from a snapshot count as new.
//!
//! Only a few *samples* are kept, and an entry gets the time of the first sample that covers it. For example,
//! with the samples (10 s, entry 5) and (30 s, entry 9), the entries 6 to 9 count as applied at 30 s, even if
//! entry 6 was applied at 11 s.
//!
//! Invariant: an age is never too high, so no event is discarded before its time.

use crate::record::Index;
use core::time::Duration;
use ring::Time;

/// Events that are applied within this time share a sample.
const RESOLUTION: Duration = Duration::from_millis(100);
/// The most samples. With this many, an age between a second and a day is too low by about a fifth at most.
const SAMPLES_MAX: usize = 64;
/// Fractions of an age are compared as integers with this many binary places.
const FRACTION_BITS: u32 = 20;

/// When the events of one partition were applied.
#[derive(Debug, Default)]
pub struct EventAges {
    /// At each time, the entries up to its index had been applied. Both ascend.
    samples: Vec<(Time, Index)>,
    /// When the last sample was added.
    last_added: Time,
}

impl EventAges {
    /// Notes that the entries up to `index` are applied.
    #[inline]
    pub fn note(&mut self, now: Time, index: Index) {
        if index > 0 && self.samples.last().is_none_or(|(_, last)| *last < index) {
            self.add(now, index);
        }
    }

    fn add(&mut self, now: Time, index: Index) {
        if now.since(self.last_added) < RESOLUTION
            && let Some(last) = self.samples.last_mut()
        {
            *last = (now, index);
            return;
        }
        if self.samples.len() == SAMPLES_MAX {
            self.merge(now);
        }
        self.samples.push((now, index));
        self.last_added = now;
    }

    /// Removes one sample, whose events get the time of the next. It chooses the sample whose events lose the
    /// smallest fraction of their age.
    fn merge(&mut self, now: Time) {
        // The oldest event of the sample at `place` may have been applied just after the previous sample, and
        // would get the time of the next. Adding `RESOLUTION` keeps the divisor above zero.
        let lost_fraction = |place: &usize| {
            let (previous_time, _) = self.samples[place - 1];
            let (next_time, _) = self.samples[place + 1];
            let lost_us = next_time.since(previous_time).as_micros();
            let age_us = (now.since(next_time) + RESOLUTION).as_micros();
            (lost_us << FRACTION_BITS) / age_us
        };
        // The loss is computed from both neighbours, so the first and the last sample always stay.
        if let Some(place) = (1..self.samples.len() - 1).min_by_key(lost_fraction) {
            self.samples.remove(place);
        }
    }

    /// Drops the samples that cover only entries before `index`.
    pub fn forget_before(&mut self, index: Index) {
        self.samples.retain(|(_, up_to)| *up_to >= index);
        if self.samples.is_empty() {
            // This frees the buffer too.
            self.samples = Vec::new();
        }
    }

    /// A lower bound for the time since the entry at `index` was applied.
    pub fn age(&self, now: Time, index: Index) -> Duration {
        let sample = self.samples.get(self.samples.partition_point(|(_, up_to)| *up_to < index));
        sample.map_or(Duration::ZERO, |(at, _)| now.since(*at))
    }

    /// The last entry that is known to be at least this old.
    pub fn last_older_than(&self, now: Time, age: Duration) -> Option<Index> {
        self.samples.iter().take_while(|(at, _)| now.since(*at) >= age).last().map(|(_, index)| *index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ages_are_never_too_high_and_close_enough_after_an_hour_of_writes() {
        let (mut ages, at) = (EventAges::default(), |index: u64| Time(index * 250_000));
        (1..=14_400).for_each(|index| ages.note(at(index), index));
        assert_eq!(ages.samples.len(), SAMPLES_MAX);
        let now = at(14_400);
        for index in 1..=14_400 {
            let (age, real) = (ages.age(now, index), now.since(at(index)));
            assert!(age <= real && age + RESOLUTION * 5 >= real * 3 / 4, "{index}: {age:?} for {real:?}");
        }
        let old = ages.last_older_than(now, Duration::from_mins(10)).unwrap();
        assert!((11_000..=12_000).contains(&old), "{old}");
    }

    #[test]
    fn a_burst_shares_a_sample_and_later_writes_leave_its_age_alone() {
        let mut ages = EventAges::default();
        (1..=50).for_each(|index| ages.note(Time(1_000_000 + index), index));
        ages.note(Time(9_000_000), 50);
        ages.note(Time(9_000_000), 51);
        assert_eq!(ages.samples, [(Time(1_000_050), 50), (Time(9_000_000), 51)]);
        assert_eq!(ages.age(Time(10_000_000), 52), Duration::ZERO);
        ages.forget_before(51);
        assert_eq!(ages.samples, [(Time(9_000_000), 51)]);
    }
}
