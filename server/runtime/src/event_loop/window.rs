//! How many operations a tenant may have in flight while it shares the node.
//!
//! The window follows TCP Vegas (Brakmo and Peterson, 1995): it grows while that does not make the tenant's
//! operations slower. A slow disk or network therefore gets enough operations to be used fully, but no queue
//! builds up in front of other tenants' operations. The size is adjusted after each *round*, in which as many
//! operations complete as the window holds.

use core::time::Duration;

/// The smallest window. It is large enough for operations to share their packets and syncs.
pub(super) const WINDOW_MIN: usize = 32;
/// The queueing delay that a larger window may cause, or a quarter of the base latency if that is more.
const DELAY_MAX: Duration = Duration::from_millis(2);

#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    /// The lowest mean latency of a round since the window last had its smallest size.
    base: Duration,
    /// The operations that have completed in this round, and the sum of their latencies.
    completed: u32,
    latencies: Duration,
}

impl Default for Window {
    fn default() -> Window {
        Window { size: WINDOW_MIN, base: Duration::ZERO, completed: 0, latencies: Duration::ZERO }
    }
}

impl Window {
    pub(super) fn size(&self) -> usize {
        self.size
    }

    /// Records the latency of an operation that completed while others waited for the window.
    pub(super) fn record(&mut self, latency: Duration) {
        self.completed += 1;
        self.latencies += latency;
        if usize::try_from(self.completed).is_ok_and(|completed| completed < self.size) {
            return;
        }
        let mean = core::mem::take(&mut self.latencies) / core::mem::take(&mut self.completed);
        self.base = if self.size == WINDOW_MIN { mean } else { self.base.min(mean) };
        self.size = match mean <= self.base + DELAY_MAX.max(self.base / 4) {
            true => self.size + self.size / 8,
            false => (self.size - self.size / 4).max(WINDOW_MIN),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sizes that the window takes, once it has settled, on a path with a fixed latency and a time for
    /// each operation.
    fn settled_sizes(fixed: Duration, each: Duration) -> Vec<usize> {
        let mut window = Window::default();
        let step = |_| {
            window.record(fixed.max(each * u32::try_from(window.size()).expect("the window is small")));
            window.size()
        };
        (0..100_000).map(step).skip(50_000).collect()
    }

    #[test]
    fn the_window_stays_small_on_a_busy_node_and_fills_a_slow_path() {
        let each = Duration::from_micros(100);
        assert!(settled_sizes(Duration::ZERO, each).iter().all(|size| *size <= 2 * WINDOW_MIN));
        // The path holds 500 operations.
        assert!(settled_sizes(Duration::from_millis(50), each).iter().all(|size| (450..750).contains(size)));
    }
}
