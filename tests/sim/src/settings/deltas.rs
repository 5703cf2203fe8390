//! The settings of the scenario `deltas`.

use super::Settings;
use crate::rng::SimRng;
use crate::run_kind::{Profile, Storage};
use core::time::Duration;

/// The clients that take chains of backups. Two of them compete for cuts, as a base and the deltas of the
/// last chain do.
pub(crate) const FOLLOWERS: usize = 2;

/// The faults, unless a profile is requested.
pub fn profile(seed: u64) -> Profile {
    if seed.is_multiple_of(5) { Profile::Swarm } else { Profile::All }
}

/// The storage, unless one is requested.
pub fn storage(seed: u64) -> Storage {
    if seed.is_multiple_of(4) { Storage::Durable } else { Storage::Memory }
}

/// The time after which the load and its faults end. Without a quorum, clients would only wait.
pub(crate) fn load_time(settings: &Settings) -> Duration {
    Duration::from_millis(50) * u32::try_from(settings.ops).unwrap_or(u32::MAX)
}

/// In many runs, histories and change logs are too short for the time between two chain links.
pub(super) fn apply(settings: &mut Settings, draw: &mut SimRng) {
    settings.clients += FOLLOWERS;
    settings.think_time = draw.millis(10, 150);
    settings.fault_interval = draw.millis(400, 2500);
    settings.records_check_interval = 512;
    if draw.chance(500) {
        settings.config.history_retention = draw.millis(200, 5000);
        settings.config.history_revisions_max = draw.index(20) + 3;
    }
    if draw.chance(300) {
        settings.config.memory_bytes_max = (48 << 10) + draw.index(48 << 10);
    }
}
