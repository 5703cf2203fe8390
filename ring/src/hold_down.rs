//! Keeps a fault in force after its cause has ended, because relieving the faulty node may be what cured it.
//!
//! For example, a slow node loses its leaderships, and then looks fast because it is idle. It still counts as
//! slow for a *hold time*, which grows with each recurrence.

use crate::backoff::Backoff;
use crate::time::Time;
use core::time::Duration;

/// How long a cause must last to put a fault in force. By then, the other nodes have reported whether they
/// have the same problem.
pub const ONSET: Duration = Duration::from_secs(3);
/// The hold time starts over after this long without the cause.
const FORGET_AFTER: Duration = Duration::from_hours(1);

/// A state that ends later than its cause. Each recurrence holds for the next delay of a [`Backoff`].
#[derive(Debug, Default)]
pub struct HoldDown {
    /// Whether the fault is in force.
    pub holds: bool,
    /// When the cause was last present.
    pub observed_at: Time,
    /// For how much longer the cause was present than absent, up to [`ONSET`].
    evidence: Duration,
    /// How often the fault has ended, which selects the next hold time.
    recurrences: u32,
}

impl HoldDown {
    /// Begins or prolongs the fault, without waiting for [`ONSET`].
    pub fn impose(&mut self, now: Time) {
        (self.holds, self.observed_at) = (true, now);
    }

    /// Ends the fault, so that the next cause is a recurrence.
    pub fn release(&mut self) {
        self.recurrences += u32::from(core::mem::take(&mut self.holds));
    }

    /// Ends the fault if its hold time has passed, and returns whether it still holds.
    pub fn check(&mut self, now: Time, hold: Backoff) -> bool {
        if self.holds && now.since(self.observed_at) >= hold.delay(self.recurrences) {
            self.release();
        } else if !self.holds && now.since(self.observed_at) >= FORGET_AFTER {
            self.recurrences = 0;
        }
        self.holds
    }

    /// Records whether the cause was present in the time that has `passed`. Returns whether the fault holds.
    pub fn update(&mut self, now: Time, passed: Duration, is_observed: bool, hold: Backoff) -> bool {
        if is_observed {
            (self.evidence, self.observed_at) = ((self.evidence + passed).min(ONSET), now);
            self.holds |= self.evidence == ONSET;
        } else {
            self.evidence = self.evidence.saturating_sub(passed);
        }
        self.check(now, hold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brief_cause_is_ignored_and_each_recurrence_holds_twice_as_long() {
        let (mut fault, mut now, second) = (HoldDown::default(), Time(0), Duration::from_secs(1));
        let held_seconds = [2, 3, 3, 3].map(|cause_seconds| {
            let holds = |nth: &u32| {
                now = now + second;
                fault.update(now, second, *nth < cause_seconds, Backoff::doubling(second * 15, 7))
            };
            (0..100).filter(holds).count()
        });
        assert_eq!(held_seconds, [0, 15, 30, 60]);
    }
}
