//! Turns the consecutive results of a check into its state.

use core::time::Duration;
use formats::discovery::records::{ProbeThresholds, Status};

/// How often the changed output of a check that stays failing is written.
pub const OUTPUT_INTERVAL: Duration = Duration::from_mins(1);

/// The numbers of consecutive results. One of them is 0.
#[derive(Debug, Default)]
pub struct Streak {
    successes: u64,
    /// Critical results.
    pub failures: u64,
}

impl Streak {
    /// Counts the result of a check in the state `current`. Returns its new state, if a threshold is reached.
    /// As in Consul, a warning counts as a success.
    pub fn record(&mut self, result: Status, current: Status, thresholds: ProbeThresholds) -> Option<Status> {
        if result != Status::Critical {
            *self = Streak { successes: self.successes + 1, failures: 0 };
            return (self.successes >= thresholds.passing).then_some(result);
        }
        *self = Streak { successes: 0, failures: self.failures.saturating_add(1) };
        if self.failures >= thresholds.critical {
            return Some(Status::Critical);
        }
        (self.failures >= thresholds.warning).then_some(current.max(Status::Warning))
    }
}
