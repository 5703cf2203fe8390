//! Repeats a backup, an export, or a step of a restore or a promotion, through the loss of a node.

use crate::client_error::diagnose;
use crate::output::{Format, print_stderr};
use client::Client;
use client::v1::RingResponse;
use errors::{Code, Diagnostic};
use std::time::Duration;

const ATTEMPTS_MAX: u32 = 5;
/// A backup has this many further attempts, for those during which replicas have moved.
const MOVING_ATTEMPTS_MAX: u32 = 100;
/// The pause grows by this with each attempt. A ring needs about a second to notice a lost node.
const PAUSE: Duration = Duration::from_millis(500);
/// Each attempt briefly holds back writes and moves, so those in a changing ring are further apart.
const MOVING_PAUSE: Duration = Duration::from_secs(5);
/// The errors of a backup or an export that could not get a consistent view of the data, or has lost it.
const INSTANT_LOST: [&Code; 4] =
    [errors::BACKUP_NO_CUT, errors::BACKUP_INTERRUPTED, errors::SNAPSHOT_LOST, errors::REVISION_COMPACTED];
const TRANSIENT: [&Code; 10] = [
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
    TRANSIENT.contains(&report.code) || INSTANT_LOST.contains(&report.code)
}

/// Repeats a call while it fails with a transient error.
pub(crate) async fn retried<T, A>(format: Format, call: impl Fn() -> A) -> Result<T, Diagnostic>
where
    A: Future<Output = Result<T, client::Error>>,
{
    let mut retry = Retry::new(format);
    loop {
        match call().await {
            Ok(done) => return Ok(done),
            Err(e) => retry.after(diagnose(e)).await?,
        }
    }
}

pub(crate) struct Retry {
    format: Format,
    attempts: u32,
    moving_attempts: u32,
    /// Where the replicas were when the last attempt lost its instant, if that is known.
    placement: Option<RingResponse>,
}

impl Retry {
    pub(crate) fn new(format: Format) -> Retry {
        Retry { format, attempts: 0, moving_attempts: 0, placement: None }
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

    /// Like [`Retry::after`], for a backup or an export, which has to outlast a long change of the ring. An
    /// interrupted attempt does not count if replicas have moved since the one before.
    pub(crate) async fn after_backup(
        &mut self,
        client: &Client,
        report: Diagnostic,
    ) -> Result<(), Diagnostic> {
        if !INSTANT_LOST.contains(&report.code) {
            return self.after(report).await;
        }
        let placement = client.ring().await.ok();
        let have_moved = matches!((&self.placement, &placement), (Some(before), Some(now)) if before != now);
        self.placement = placement;
        if !have_moved || self.moving_attempts == MOVING_ATTEMPTS_MAX {
            return self.after(report).await;
        }
        self.moving_attempts += 1;
        if self.format != Format::Json {
            print_stderr(format!("starting again, because replicas are moving: {}", report.message));
        }
        tokio::time::sleep(MOVING_PAUSE).await;
        Ok(())
    }
}
