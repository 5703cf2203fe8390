//! Tracks approximately how long ago the TTL of each key began, without storing a time for each key.
//!
//! A partition's leader logs these *ages* now and then, so that its successor can resume the TTLs instead of
//! restarting them. Later writes have higher versions, so a short list of *steps* is enough: each step covers
//! a range of versions, and has a time by which all their TTLs had begun. An age may be too low, which only
//! delays an expiry, but never too high.
//!
//! With the steps `(up to version 10, at 1 s)` and `(up to version 25, at 4 s)`, the key with version 12 is
//! at least 2 s old at 6 s. Merging the two leaves only the second, so the keys up to version 10 then seem 3
//! s younger.
//!
//! Neighbouring steps are merged as they age, so their number grows with the logarithm of the oldest age.
//!
//! Invariants:
//! 1. No key up to a step's version began later than that step. Versions ascend, and times do not descend.
//! 2. A merge takes at most one part in [`PRECISION`] from a key's age, unless the steps would not fit into a
//!    log entry.
//!
//! Source: Datar et al. 2002, Maintaining stream statistics over sliding windows (exponential histograms).

use crate::record::Index;
use crate::ttl::KeyAge;
use ring::Time;

/// Writes within this time share a step.
const STEP_MS: i64 = 50;
/// A merge may make a key seem younger by its age divided by this (invariant 2).
const PRECISION: i64 = 32;
/// Steps are merged when there are this many. Merging always helps, since ten years of writes need fewer
/// steps.
const STEPS_MAX: usize = 2048;

#[derive(Clone, Copy, Debug)]
struct Step {
    /// The highest version that it covers.
    up_to: Index,
    /// Negative for a time before the start of this node's clock.
    began_ms: i64,
}

impl Step {
    /// Zero if its time, which was rounded up, is still ahead.
    fn age_ms(self, now_ms: i64) -> u64 {
        u64::try_from(now_ms.saturating_sub(self.began_ms)).unwrap_or(0)
    }
}

/// The steps of one partition, oldest first. Its methods take a `Time` in microseconds, and compute in
/// milliseconds.
#[derive(Debug, Default)]
pub(crate) struct KeyStarts {
    steps: Vec<Step>,
}

pub(crate) fn signed(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

impl KeyStarts {
    /// The steps of a new leader, from the logged ages. The later keys, up to the current version `applied`,
    /// count as written now.
    pub(crate) fn resume(now: Time, logged: &[KeyAge], applied: Index) -> KeyStarts {
        let now_ms = signed(now.0.div_ceil(1000));
        let step = |age: &KeyAge| Step { up_to: age.up_to, began_ms: now_ms - signed(age.age_ms) };
        let mut steps: Vec<Step> = logged.iter().filter(|age| age.up_to <= applied).map(step).collect();
        if steps.last().is_none_or(|last| last.up_to < applied) {
            steps.push(Step { up_to: applied, began_ms: now_ms });
        }
        KeyStarts { steps }
    }

    /// Records that the TTL of the write with this version begins now.
    pub(crate) fn record(&mut self, now: Time, version: Index) {
        self.record_at(signed(now.0.div_ceil(1000)), version);
    }

    /// The same for a time that may precede the start of this node's clock.
    pub(crate) fn record_at(&mut self, time_ms: i64, version: Index) {
        // Rounding up makes a key seem younger, so it never expires early (invariant 1).
        let began_ms = time_ms.saturating_add(time_ms.wrapping_neg().rem_euclid(STEP_MS));
        match self.steps.last_mut() {
            // A step covers this version already.
            Some(last) if last.up_to >= version => {}
            // The write shares the last step.
            Some(last) if last.began_ms >= began_ms => last.up_to = version,
            Some(_) | None => self.steps.push(Step { up_to: version, began_ms }),
        }
        if self.steps.len() >= STEPS_MAX {
            self.steps = self.merged(began_ms, PRECISION);
        }
    }

    /// A lower bound of the age of the TTL that a version has started, also if its key is gone.
    pub(crate) fn age_ms(&self, now: Time, version: Index) -> u64 {
        let covering = self.steps.partition_point(|step| step.up_to < version);
        let Some(step) = self.steps.get(covering) else { return 0 };
        step.age_ms(signed(now.0 / 1000))
    }

    /// The steps after merging each into the next one, where that costs its keys at most one part in
    /// `precision` of their age.
    fn merged(&self, now_ms: i64, precision: i64) -> Vec<Step> {
        let mut kept: Vec<Step> = Vec::new();
        for step in &self.steps {
            // The keys of the last kept step began after `before`. So merging that step into this one takes
            // at most the time between `before` and this step from their age.
            if let [.., before, _] = kept[..]
                && step.began_ms.saturating_sub(before.began_ms)
                    <= now_ms.saturating_sub(step.began_ms) / precision
            {
                kept.pop();
            }
            kept.push(*step);
        }
        kept
    }

    /// The merged steps, with less precision if there would be more than `count_max`.
    fn fitted(&self, now_ms: i64, count_max: usize) -> Vec<Step> {
        let mut precision = PRECISION;
        let mut steps = self.merged(now_ms, precision);
        while steps.len() > count_max && precision > 1 {
            precision /= 2;
            steps = self.merged(now_ms, precision);
        }
        steps
    }

    /// Once there are `count_max` steps, merges all that are older than `age_max_ms` into one, and the others
    /// as far as needed to leave a quarter of `count_max` free.
    pub(crate) fn limit(&mut self, count_max: usize, age_max_ms: i64) {
        let Some(last) = self.steps.last().copied() else { return };
        if self.steps.len() >= count_max {
            let old =
                self.steps.partition_point(|step| step.began_ms < last.began_ms.saturating_sub(age_max_ms));
            self.steps.drain(..old.saturating_sub(1));
            self.steps = self.fitted(last.began_ms, count_max / 4 * 3);
        }
    }

    /// Converts the times to another clock. `convert` must keep their order.
    pub(crate) fn convert_times(&mut self, convert: impl Fn(i64) -> i64) {
        self.steps.iter_mut().for_each(|step| step.began_ms = convert(step.began_ms));
    }

    /// The highest version of each step.
    pub(crate) fn versions(&self) -> impl Iterator<Item = Index> {
        self.steps.iter().map(|step| step.up_to)
    }

    /// The ages to log at `at`, with less precision if there would be more than `count_max`. Ages of zero are
    /// left out, since `resume` assumes them.
    pub(crate) fn ages(&self, at: Time, count_max: usize) -> Vec<KeyAge> {
        let now_ms = signed(at.0 / 1000);
        let steps = self.fitted(now_ms, count_max);
        let ages = steps.iter().map(|step| KeyAge { up_to: step.up_to, age_ms: step.age_ms(now_ms) });
        ages.take_while(|age| age.age_ms > 0).collect()
    }
}
