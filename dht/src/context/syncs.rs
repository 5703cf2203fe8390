//! How long this node's syncs usually take. That tells a slow disk from one that hangs.

use core::time::Duration;
use ring::Time;

/// Longer syncs count as this long, which bounds the time that elections wait for them.
pub(crate) const SYNC_MAX: Duration = Duration::from_secs(5);

/// The latest completed syncs.
#[derive(Debug, Default)]
pub(crate) struct Syncs {
    latencies: [Duration; 3],
    pub(crate) completed_at: Time,
}

impl Syncs {
    pub(crate) fn record(&mut self, now: Time, issued_at: Time) {
        self.latencies.rotate_right(1);
        (self.latencies[0], self.completed_at) = (now.since(issued_at).min(SYNC_MAX), now);
    }

    /// The median, which a single stall does not change.
    pub(crate) fn usual(&self) -> Duration {
        let mut sorted = self.latencies;
        sorted.sort_unstable();
        sorted[1]
    }
}
