//! The zones and memory limits of the hosts.

use crate::network::host;
use crate::rng::{RngStream, SimRng};
use dht::Config;
use ring::Zone;
use std::net::SocketAddr;

/// A memory limit that no workload reaches.
pub const AMPLE_BYTES: usize = 256 << 10;

/// How the hosts differ. Host n has element n of each list, which repeats. By default they are all alike.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The number of each host's zone, if it has one.
    pub zones: Vec<Option<u64>>,
    /// Each host's memory limit, as a multiple of the configured one.
    pub sizes: Vec<usize>,
}

impl Topology {
    /// Draws the topology of a run. In half of the runs, it also lowers the thresholds of load balancing so
    /// far that the little data and traffic of a simulation move replicas and leaders.
    pub fn draw(seed: u64, config: &mut Config) -> Topology {
        let mut d = SimRng::new(seed, RngStream::Topology);
        let zones = match d.below(4) {
            0 => (0..d.between(2, 5)).map(Some).collect(),
            1 => (0..7).map(|_| d.below(4).checked_sub(1)).collect(),
            _ => Vec::new(),
        };
        if d.chance(500) {
            return Topology { zones, sizes: Vec::new() };
        }
        if config.memory_bytes_max == usize::MAX {
            (config.memory_bytes_max, config.shed_above_per_mille) = (AMPLE_BYTES, d.between(1, 12));
        }
        config.spread_bytes_min = 1 << 10;
        (config.busy_operations_per_second, config.override_hold) = (d.between(1, 4), d.millis(1000, 20_000));
        Topology { zones, sizes: (0..5).map(|_| d.index(3) + 1).collect() }
    }

    /// The zone of the host at an address.
    pub fn zone_at(&self, addr: SocketAddr) -> Option<u64> {
        nth(&self.zones, addr).flatten()
    }

    /// The configuration of the host at an address.
    pub fn config_at(&self, addr: SocketAddr, base: &Config) -> Config {
        let zone = self.zone_at(addr).and_then(|n| Zone::try_from(format!("zone-{n}")).ok());
        let memory_bytes_max = base.memory_bytes_max.saturating_mul(nth(&self.sizes, addr).unwrap_or(1));
        Config { zone, memory_bytes_max, ..base.clone() }
    }
}

fn nth<T: Copy>(list: &[T], addr: SocketAddr) -> Option<T> {
    list.get(usize::from(host(addr)).checked_rem(list.len())?).copied()
}
