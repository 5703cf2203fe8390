//! Seeded random numbers, from a fixed algorithm and in integers only, so that all machines agree.
//!
//! Invariants:
//! 1. No floating point: a run must not depend on the rounding of a library.
//! 2. Each component has its own stream, so that a change in one does not shift the numbers of another.

use core::time::Duration;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

/// The component that a random stream belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RngStream {
    /// Sizes, times and limits of a run.
    Settings,
    /// Delays, losses, duplicates.
    Network,
    /// Which fault comes when.
    Nemesis,
    /// The single-key workload.
    Workload,
    /// Node ids and the seeds of nodes.
    Nodes,
    /// The transaction workload.
    Transactions,
    /// The collections workload.
    Collections,
    /// Durable node ids, disk latencies and what a power cut loses.
    Disks,
    /// The settings of a durable run.
    DurableSettings,
    /// Restarts, disk faults and upgrades.
    Operator,
    /// The client that makes stale reads.
    StaleReads,
    /// Zones, memory limits and the thresholds of load balancing.
    Topology,
    /// Lasting faults, and the clients that probe the ring under them.
    Liveness,
    /// Bursts of large and expensive requests.
    Resources,
    /// The clients of Consul's locks.
    ConsulLocks,
    /// The tenant and its operator.
    KeySpaces,
    /// The watchers of plain keys.
    Watchers,
    /// The proxy that repeats commits.
    Proxy,
    /// The settings of a run with an autoscaler.
    AutoscalerSettings,
    /// Which nodes that autoscaler starts and stops, and when.
    Autoscaler,
    /// The chains of backups, and the clients whose writes they follow.
    Deltas,
    /// The consumers of every change, and the rules of the history.
    Consumers,
    /// The transactions that list plain keys, and the clients beside them.
    Listings,
}

/// A seeded random number generator.
#[derive(Clone, Debug)]
pub struct SimRng(ChaCha8Rng);

impl SimRng {
    /// Creates the generator for one stream of `seed`.
    pub fn new(seed: u64, stream: RngStream) -> SimRng {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        rng.set_stream(match stream {
            RngStream::Settings => 1,
            RngStream::Network => 2,
            RngStream::Nemesis => 3,
            RngStream::Workload => 4,
            RngStream::Nodes => 5,
            RngStream::Transactions => 6,
            RngStream::Collections => 7,
            RngStream::Disks => 8,
            RngStream::DurableSettings => 9,
            RngStream::Operator => 10,
            RngStream::StaleReads => 11,
            RngStream::Topology => 12,
            RngStream::Liveness => 13,
            RngStream::Resources => 14,
            RngStream::ConsulLocks => 15,
            RngStream::KeySpaces => 16,
            RngStream::Watchers => 17,
            RngStream::Proxy => 18,
            RngStream::AutoscalerSettings => 19,
            RngStream::Autoscaler => 20,
            RngStream::Deltas => 21,
            RngStream::Consumers => 22,
            RngStream::Listings => 23,
        });
        SimRng(rng)
    }

    /// 64 random bits.
    pub fn bits(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `n`; 0 if `n` is 0.
    pub fn below(&mut self, n: u64) -> u64 {
        if n == 0 { 0 } else { self.bits() % n }
    }

    /// A number from `low` to `high`, both included.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low + self.below(high.saturating_sub(low).saturating_add(1))
    }

    /// Returns true with probability `per_mille` / 1000.
    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    /// An index below `len`; 0 if `len` is 0.
    pub fn index(&mut self, len: usize) -> usize {
        usize::try_from(self.below(u64::try_from(len).unwrap_or(u64::MAX))).unwrap_or(0)
    }

    /// One of `items`.
    pub fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.index(items.len())).cloned()
    }

    /// A time around `mean` with a heavy tail: one in a hundred is up to 30 times as long.
    pub fn heavy_tailed(&mut self, mean: Duration) -> Duration {
        let mean = u64::try_from(mean.as_micros()).unwrap_or(u64::MAX);
        let micros = match self.below(100) {
            0 => self.between(mean, mean.saturating_mul(30)),
            1..=9 => self.between(mean, mean.saturating_mul(5)),
            _ => self.between(mean / 2, mean.saturating_add(mean / 2)),
        };
        Duration::from_micros(micros.max(1))
    }

    /// A duration from `low` to `high` milliseconds, inclusive.
    pub fn millis(&mut self, low: u64, high: u64) -> Duration {
        Duration::from_millis(self.between(low, high))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_reproducible_and_independent() {
        let (mut a, mut b) = (SimRng::new(7, RngStream::Network), SimRng::new(7, RngStream::Network));
        assert!((0..100).all(|_| a.bits() == b.bits()));
        assert_ne!(SimRng::new(7, RngStream::Network).bits(), SimRng::new(7, RngStream::Nemesis).bits());
    }
}
