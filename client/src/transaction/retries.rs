//! The backoff between the runs of a transaction.

use crate::Client;
use crate::attempts::jittered;
use crate::error::Error;
use std::time::Duration;
use tokio::time::Instant;

/// The backoff after the first conflict. It grows linearly with the number of conflicts.
const CONFLICT_PAUSE: Duration = Duration::from_millis(3);

/// What the calls of a run tell the nodes about the earlier runs.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Retry {
    pub(super) conflicts: u32,
    /// The place of the last run in the queues of its keys, or 0.
    pub(super) place: u64,
}

pub(super) struct Retries {
    pub(super) deadline: Instant,
    pub(super) next: Retry,
}

/// The place in the queues that a conflict lets the next run keep.
pub(super) fn place_after(error: &Error) -> Option<u64> {
    error.detail()?.metadata.get("place")?.parse().ok()
}

impl Retries {
    pub(super) fn new(client: &Client) -> Retries {
        Retries { deadline: Instant::now() + client.transaction_deadline(), next: Retry::default() }
    }

    /// Waits for the next run if `error` is a conflict and time is left, and otherwise returns it.
    pub(super) async fn back_off(&mut self, error: Error) -> Result<(), Error> {
        self.next = Retry { conflicts: self.next.conflicts + 1, place: place_after(&error).unwrap_or(0) };
        // A run with a place waits in the queue instead.
        let pause = if self.next.place == 0 {
            jittered(CONFLICT_PAUSE * self.next.conflicts.min(16))
        } else {
            Duration::ZERO
        };
        if !error.has_code(errors::TRANSACTION_CONFLICT) || Instant::now() + pause >= self.deadline {
            return Err(error);
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}
