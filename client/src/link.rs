//! What the client has measured of the path to one node, so that its timeouts tell slow from silent.

use core::pin::pin;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout_at};

/// This much data counts as progress. Pings and health checks take minutes to add up to it.
const PROGRESS_BYTES: usize = 16 << 10;
/// How long after the last progress a transfer is over. The socket's buffer drains in this time.
const PROGRESS_GAP_MAX: Duration = Duration::from_secs(5);
/// How much progress can add to a timeout: enough for 64 MiB at 2 Mbit/s.
const TRANSFER_TIME_MAX: Duration = Duration::from_mins(5);

/// Shared by all connections to a node.
#[derive(Debug, Default)]
pub(crate) struct Link {
    /// How long the last TCP handshake took.
    round_trip: Mutex<Duration>,
    /// How long the quickest of its timed calls took, and their number. Unlike a handshake, a call passes
    /// through a proxy.
    quickest_call: Mutex<Option<(Duration, u32)>>,
    bytes: AtomicUsize,
    progressed_at: Mutex<Option<Instant>>,
}

impl Link {
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        *self.round_trip.lock() = round_trip;
    }

    pub(crate) fn record_call(&self, took: Duration) {
        let mut quickest = self.quickest_call.lock();
        *quickest = Some(quickest.map_or((took, 1), |(before, calls)| (before.min(took), calls + 1)));
    }

    pub(crate) fn timed_calls(&self) -> u32 {
        self.quickest_call.lock().map_or(0, |(_, calls)| calls)
    }

    /// The time of a call without queueing, once one was timed.
    pub(crate) fn distance(&self) -> Option<Duration> {
        self.quickest_call.lock().map(|(took, _)| took)
    }

    /// The timeout for an exchange that may take `nearby` with a node on the local network.
    pub(crate) fn allow(&self, nearby: Duration) -> Duration {
        nearby.saturating_add(2 * *self.round_trip.lock())
    }

    /// Counts bytes that were sent or received. It notes progress whenever the total passes a multiple of
    /// `PROGRESS_BYTES`.
    pub(crate) fn count(&self, bytes: usize) {
        if self.bytes.fetch_add(bytes, Ordering::Relaxed) % PROGRESS_BYTES + bytes >= PROGRESS_BYTES {
            *self.progressed_at.lock() = Some(Instant::now());
        }
    }

    /// The deadline of a wait from `since` to `until`. It is postponed while data moves, because the response
    /// may be that data, or behind it. For example, a wait from second 0 to 2 ends at second 9 if the last
    /// progress was at second 7.
    pub(crate) fn postpone(&self, since: Instant, until: Instant) -> Instant {
        let gap = PROGRESS_GAP_MAX.min(until.saturating_duration_since(since));
        self.progressed_at.lock().map_or(until, |at| (at + gap).clamp(until, until + TRANSFER_TIME_MAX))
    }
}

/// Like `timeout_at`, with a deadline that may have moved by the time that it is reached.
pub(crate) async fn timeout_moving<T>(
    deadline: impl Fn() -> Instant,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let mut work = pin!(work);
    loop {
        let result = timeout_at(deadline(), &mut work).await;
        if result.is_ok() || deadline() <= Instant::now() {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_bulk_data_postpones_a_timeout_and_not_for_ever() {
        for (bytes_per_s, sending_s, expected_s) in [(100, 60, 10), (250_000, 60, 65), (250_000, 1000, 310)] {
            let (link, began) = (Link::default(), Instant::now());
            let transfer = async {
                for _ in 0..sending_s {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    link.count(bytes_per_s);
                }
                core::future::pending::<()>().await;
            };
            timeout_moving(|| link.postpone(began, began + Duration::from_secs(10)), transfer)
                .await
                .unwrap_err();
            assert_eq!(began.elapsed().as_secs(), expected_s);
        }
    }
}
