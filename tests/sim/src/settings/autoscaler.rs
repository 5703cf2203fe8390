//! The settings of the scenario `autoscaler`.

use super::Settings;
use crate::release::Release;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::{Profile, Storage};
use crate::topology::Topology;
use core::time::Duration;
use dht::Config;

/// The size of each value that is written before the ring scales.
const VALUE_BYTES: usize = 16_000;
/// The same in a full ring, whose many partitions are to be of equal size.
const SMALL_VALUE_BYTES: usize = 1500;
/// The memory of each node in a full ring.
const FULL_NODE_BYTES: usize = 384 << 10;
/// The largest ring that is filled. A scripted test fills every size up to 20.
const FULL_NODES_MAX: u8 = 13;
/// The largest ring.
pub const NODES_MAX: u8 = 30;
/// The largest ring in which data takes long to move, or fills the memory.
const STRAINED_NODES_MAX: u8 = 8;

/// What makes a handover hard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strain {
    /// Nothing: there is little data.
    None,
    /// Each host receives this many bytes per second, so that a handover can take much longer than ten
    /// seconds.
    SlowLinks(usize),
    /// The first nodes are three quarters full, so that fewer of them have no room for all copies.
    NearlyFull,
    /// The first nodes are equal, and refuse writes. One more has to be enough.
    Full,
}

impl Strain {
    /// Whether the ring may lack room for writes and replicas.
    pub fn is_short_of_memory(self) -> bool {
        matches!(self, Strain::NearlyFull | Strain::Full)
    }
}

/// What the autoscaler works with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scaling {
    /// What makes a handover hard.
    pub strain: Strain,
    /// The most values that are written before the ring scales.
    pub values: usize,
    /// The size of each.
    pub value_bytes: usize,
    /// The release that the first node, and about half of the others, run.
    pub older_release: Option<Release>,
    /// How often the autoscaler acts.
    pub steps: u64,
}

fn draw(seed: u64) -> SimRng {
    SimRng::new(seed, RngStream::AutoscalerSettings)
}

/// The largest size of the ring, unless one is requested. Large rings are expensive, so they get few seeds.
pub fn nodes(seed: u64) -> u8 {
    let mut d = draw(!seed);
    let (least, most) = match d.below(20) {
        0 => (21, NODES_MAX),
        1..=3 => (STRAINED_NODES_MAX + 1, 20),
        _ => (5, STRAINED_NODES_MAX),
    };
    u8::try_from(d.between(least.into(), most.into())).unwrap_or(most)
}

/// The storage, unless one is requested.
pub fn storage(seed: u64) -> Storage {
    if seed % 5 < 2 { Storage::Durable } else { Storage::Memory }
}

/// The faults, unless a profile is requested.
pub fn profile(seed: u64) -> Profile {
    if seed.is_multiple_of(3) { Profile::Messages } else { Profile::Steady }
}

pub(super) fn apply(s: &mut Settings) {
    let (mut d, base) = (draw(s.seed), Config::default());
    let (strain, values, partitions) = match d.below(3) {
        0 | 1 if (STRAINED_NODES_MAX + 1..=FULL_NODES_MAX).contains(&s.nodes) => {
            (Strain::Full, usize::MAX, 256)
        }
        _ if s.nodes > STRAINED_NODES_MAX => (Strain::None, 0, 16),
        0 => (Strain::SlowLinks(40_000 + d.index(40_000)), 64 + d.index(64), 16),
        1 if s.nodes > 4 => (Strain::NearlyFull, 64, 32),
        _ if d.chance(100) => (Strain::Full, usize::MAX, 128),
        _ => (Strain::None, d.index(8), 8),
    };
    let has_five_copies = strain == Strain::None && s.nodes > 6 && d.chance(250);
    let replication_factor = if has_five_copies { 5 } else { 3 };
    let sizes = if d.chance(500) { (0..5).map(|_| d.index(3) + 1).collect() } else { Vec::new() };
    s.topology = Topology { sizes, zones: core::mem::take(&mut s.topology.zones) };
    if strain == Strain::Full {
        // With zones or unequal nodes, one more node need not add room where it is missing.
        s.topology = Topology::default();
    }
    let size = |host: usize| s.topology.sizes.get(host % 5).copied().unwrap_or(1);
    let total_size: usize = (1..=usize::from(s.nodes)).map(size).sum();
    s.config = Config {
        replication_factor,
        partitions,
        memory_bytes_max: match strain {
            Strain::NearlyFull => values * VALUE_BYTES * 3 * 100 / 75 / total_size,
            Strain::Full => FULL_NODE_BYTES,
            Strain::None | Strain::SlowLinks(_) => 64 << 20,
        },
        snapshot_chunk_bytes_max: if values > 0 { 2 * VALUE_BYTES } else { 1000 },
        snapshot_in_flight_bytes_max: 8 * VALUE_BYTES,
        commit_id_retention: s.config.commit_id_retention,
        comparison_interval: Duration::from_secs(20),
        stop_timeout: match strain {
            // The manual says to raise the timeout for slow links. One link can then carry all the data four
            // times.
            Strain::SlowLinks(rate) => {
                base.stop_timeout.max(Duration::from_secs(40 + ring::to_u64(4 * values * VALUE_BYTES / rate)))
            }
            Strain::None | Strain::NearlyFull | Strain::Full => base.stop_timeout,
        },
        ..base
    };
    (s.clients, s.think_time, s.records_check_interval) = (4, d.millis(300, 1500), 2048);
    s.has_watchers = d.chance(300);
    s.has_faults_at_start = false;
    let (value_bytes, steps) =
        if strain == Strain::Full { (SMALL_VALUE_BYTES, d.below(2)) } else { (VALUE_BYTES, d.between(2, 4)) };
    let older_release = s.seed.is_multiple_of(2).then_some(Release::Previous);
    s.scaling = Some(Scaling { strain, values, value_bytes, older_release, steps });
}
