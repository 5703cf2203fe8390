//! Decides what the result of one run of a check changes.
//!
//! A *runner* is a node that runs the check. The primary runner does so regularly. A standby runner does so
//! only while the check is critical, in case the primary cannot reach a target that has recovered.
//!
//! Invariants:
//! 1. A runner that gets no response does not mark a check as failing. It hands the check over with a
//!    *suspicion*, and the next runner decides. That takes a quorum and a second run, so a node that is cut
//!    off, paused or out of sockets marks nothing critical.
//! 2. A result with the stored state is not written, except for the first output, and the changed output of a
//!    failing check once a minute.

use crate::registrar::assignment::Duty;
use core::time::Duration;
use formats::discovery::records::{CheckRecord, ProbeRecord, Status};
use probe::check::Outcome;
use probe::streak::{OUTPUT_INTERVAL, Streak};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Nothing,
    /// Another runner has to confirm this state.
    HandOver(Status),
    /// The suspicion of another runner was wrong.
    Refute,
    /// The check has this state, and the result's output.
    Write(Status),
}

/// Counts a runner's consecutive results for one check.
#[derive(Debug, Default)]
pub(crate) struct Judge(Streak);

impl Judge {
    /// Decides what `outcome` changes. `check` has the stored state and output, and `probe` the definition
    /// and any suspicion. `since_write` is the time since this runner took the check or last wrote it.
    pub(crate) fn judge(
        &mut self,
        duty: Duty,
        (check, probe): (&CheckRecord, &ProbeRecord),
        outcome: &Outcome,
        since_write: Duration,
    ) -> Verdict {
        let thresholds = probe.definition.thresholds.unwrap_or_default();
        let has_failed = outcome.status == Status::Critical;
        // The streak gives a state only once enough results in a row have reached the check's threshold.
        let status = match (self.0.record(outcome.status, check.status, thresholds), probe.suspected) {
            // A standby only looks for a recovery.
            _ if has_failed && duty == Duty::Standby => return Verdict::Nothing,
            (_, Some(suspected)) if has_failed => {
                // This failure confirms the suspicion. The other runner has counted up to the threshold, so
                // this one continues from there.
                self.0.failures =
                    if suspected == Status::Critical { thresholds.critical } else { thresholds.warning };
                return Verdict::Write(suspected);
            }
            (Some(status), _) => status,
            (None, Some(_)) => return Verdict::Refute,
            (None, None) => return Verdict::Nothing,
        };
        // An empty output means that this is the first result to store (invariant 2).
        if status != check.status || check.output.is_empty() {
            if outcome.has_response { Verdict::Write(status) } else { Verdict::HandOver(status) }
        } else if probe.suspected.is_some() {
            Verdict::Refute
        } else if status != Status::Passing
            && outcome.output != check.output
            && since_write >= OUTPUT_INTERVAL
        {
            Verdict::Write(status)
        } else {
            Verdict::Nothing
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Status::{Critical, Passing, Warning};
    use Verdict::{HandOver, Nothing, Refute, Write};
    use formats::discovery::records::ProbeThresholds;

    /// `+` is a success, `-` an error response and `?` no response. They are 40 s apart, and the stored state
    /// stays.
    fn verdicts(duty: Duty, status: Status, probe: &ProbeRecord, results: &str) -> Vec<Verdict> {
        let (check, mut judge) =
            (CheckRecord { status, output: "old".into(), ..CheckRecord::default() }, Judge::default());
        let verdict = |(result, n): (char, u64)| {
            let status = if result == '+' { Passing } else { Critical };
            let outcome = Outcome { has_response: result != '?', ..Outcome::response(status, "new") };
            judge.judge(duty, (&check, probe), &outcome, Duration::from_secs(40 * n))
        };
        results.chars().zip(1..).map(verdict).collect()
    }

    #[test]
    fn only_a_second_runner_marks_an_unreachable_target_critical() {
        let (plain, suspected) =
            (ProbeRecord::default(), ProbeRecord { suspected: Some(Critical), ..ProbeRecord::default() });
        assert_eq!(verdicts(Duty::Primary, Passing, &plain, "?-"), [HandOver(Critical), Write(Critical)]);
        assert_eq!(verdicts(Duty::Primary, Passing, &suspected, "?+"), [Write(Critical), Refute]);
        assert_eq!(verdicts(Duty::Standby, Critical, &suspected, "?-+"), [Nothing, Nothing, Write(Passing)]);
    }

    #[test]
    fn new_output_is_written_only_for_a_failing_check_and_once_a_minute() {
        assert_eq!(verdicts(Duty::Primary, Passing, &ProbeRecord::default(), "+++"), [Nothing; 3]);
        assert_eq!(
            verdicts(Duty::Primary, Critical, &ProbeRecord::default(), "--"),
            [Nothing, Write(Critical)]
        );
    }

    #[test]
    fn only_consecutive_results_reach_a_threshold() {
        let mut probe = ProbeRecord::default();
        probe.definition.thresholds = Some(ProbeThresholds { passing: 2, warning: 2, critical: 3 });
        assert_eq!(
            verdicts(Duty::Primary, Passing, &probe, "-+---"),
            [Nothing, Nothing, Nothing, Write(Warning), Write(Critical)]
        );
        assert_eq!(
            verdicts(Duty::Primary, Critical, &probe, "+-++"),
            [Nothing, Nothing, Nothing, Write(Passing)]
        );
    }
}
