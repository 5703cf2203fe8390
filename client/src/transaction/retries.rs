//! The backoff between the runs of a transaction.
//!
//! After a conflict, the nodes may let a transaction queue for its keys by age. Its *place* is the number
//! that stands for that age, which the conflict reports and the next run sends back.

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
    /// The last run's place in the queues for its reserved keys, as a node has named it in a conflict, or 0.
    pub(super) place: u64,
    /// How long the last run took, leaving out runs that ended while they waited in a queue. The nodes extend
    /// the next run's turn accordingly.
    pub(super) last_run_ms: u32,
    /// How long a call may wait for its turn.
    pub(super) wait_ms: u32,
}

pub(super) struct Retries {
    pub(super) deadline: Instant,
    pub(super) next: Retry,
    /// The limit on `Retry::wait_ms`. It is less than the timeout of one attempt.
    wait_max: Duration,
}

/// The place in the queues that a conflict lets the next run keep.
pub(super) fn place_after(error: &Error) -> Option<u64> {
    error.detail()?.metadata.get("place")?.parse().ok()
}

fn milliseconds(time: Duration) -> u32 {
    time.as_millis().try_into().unwrap_or(u32::MAX)
}

impl Retries {
    pub(super) fn new(client: &Client) -> Retries {
        let timeout = client.transaction_deadline();
        Retries { deadline: Instant::now() + timeout, next: Retry::default(), wait_max: timeout / 2 }
    }

    pub(super) fn record_run(&mut self, began: Instant) {
        self.next.last_run_ms = milliseconds(began.elapsed());
    }

    /// Waits for the next run if `error` is a conflict and time is left, and otherwise returns it.
    pub(super) async fn back_off(&mut self, error: Error) -> Result<(), Error> {
        self.next.conflicts += 1;
        self.next.place = place_after(&error).unwrap_or(0);
        self.next.wait_ms = milliseconds(self.wait_max.min(self.deadline - Instant::now()));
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
