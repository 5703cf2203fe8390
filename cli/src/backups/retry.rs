//! Repeats a backup, or a step of a restore, through the loss of a node.

use crate::output::{Format, print_stderr};
use errors::{Code, Diagnostic};
use std::time::Duration;

const ATTEMPTS_MAX: u32 = 5;
/// The pause grows by this with each attempt. A ring needs about a second to notice a lost node.
const PAUSE: Duration = Duration::from_millis(500);
const TRANSIENT: [&Code; 12] = [
    errors::BACKUP_NO_CUT,
    errors::BACKUP_INTERRUPTED,
    errors::NO_QUORUM,
    errors::NO_RESPONSE,
    errors::OUTCOME_UNKNOWN,
    errors::NODE_BUSY,
    errors::NODE_NOT_READY,
    errors::NODE_STOPPED,
    errors::NODE_LOST,
    errors::CANNOT_CONNECT,
    errors::CONNECTION_LOST,
    errors::REQUEST_MEMORY_EXHAUSTED,
];

/// Whether another attempt may succeed.
pub(crate) fn is_transient(report: &Diagnostic) -> bool {
    TRANSIENT.contains(&report.code)
}

pub(crate) struct Retry {
    attempts: u32,
    format: Format,
}

impl Retry {
    pub(crate) fn new(format: Format) -> Retry {
        Retry { attempts: 0, format }
    }

    /// Waits before the next attempt, or returns the error if there is to be none.
    pub(crate) async fn after(&mut self, report: Diagnostic) -> Result<(), Diagnostic> {
        self.attempts += 1;
        if self.attempts == ATTEMPTS_MAX || !is_transient(&report) {
            return Err(report);
        }
        if self.format != Format::Json {
            print_stderr(format!(
                "attempt {} of {ATTEMPTS_MAX} failed: {}: {}",
                self.attempts, report.message, report.cause
            ));
        }
        tokio::time::sleep(PAUSE * self.attempts).await;
        Ok(())
    }
}
