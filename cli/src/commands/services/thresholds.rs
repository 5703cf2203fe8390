//! Turns the results of single checks into a state of health that does not flap.

/// Counts consecutive results.
#[derive(Clone, Debug)]
pub(super) struct Thresholds {
    successes_needed: u32,
    failures_needed: u32,
    is_healthy: bool,
    /// Consecutive results that contradict `is_healthy`.
    streak: u32,
}

impl Thresholds {
    /// A service starts as unhealthy.
    pub(super) fn new(successes_needed: u32, failures_needed: u32) -> Thresholds {
        Thresholds { successes_needed, failures_needed, is_healthy: false, streak: 0 }
    }

    /// Records a result. Returns false if it contradicts the current health, and too few such results have
    /// come in a row to change that.
    pub(super) fn record(&mut self, is_healthy: bool) -> bool {
        if is_healthy != self.is_healthy {
            self.streak += 1;
            if self.streak < if self.is_healthy { self.failures_needed } else { self.successes_needed } {
                return false;
            }
        }
        (self.is_healthy, self.streak) = (is_healthy, 0);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+` is a success and `-` a failure. In the output, `.` means no change.
    fn states(successes: u32, failures: u32, results: &str) -> String {
        let mut thresholds = Thresholds::new(successes, failures);
        results.chars().map(|result| if thresholds.record(result == '+') { result } else { '.' }).collect()
    }

    #[test]
    fn only_consecutive_results_change_the_health() {
        assert_eq!(states(1, 1, "+-+--"), "+-+--");
        assert_eq!(states(2, 3, "+-++--+---+-++"), ".-.+..+..-.-.+");
    }
}
