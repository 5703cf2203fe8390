//! The settings of the scenario `commits`.

use super::Settings;
use crate::rng::SimRng;
use crate::run_kind::Storage;
use core::time::Duration;

/// The longest time for which partitions keep commit ids, unless they keep them for the whole run.
pub(crate) const RETENTION_MAX: Duration = Duration::from_millis(RETENTION_MS_MAX);
const RETENTION_MS_MAX: u64 = 1500;

/// The number of nodes, unless one is requested.
pub fn nodes(seed: u64) -> u8 {
    3 + u8::try_from(seed % 3).unwrap_or(0)
}

/// The storage, unless one is requested. Only memory-only rings are restored or salvaged, so they get most
/// seeds.
pub fn storage(seed: u64) -> Storage {
    match seed % 8 {
        0 | 4 => Storage::Upgrade,
        2 => Storage::Durable,
        _ => Storage::Memory,
    }
}

/// The time after which the load and its faults end. Many short runs reach more restores and upgrades than
/// few long ones.
pub(crate) fn load_time(settings: &Settings) -> Duration {
    let has_upgrade = settings.plan.as_ref().is_some_and(|plan| plan.upgrade_from.is_some());
    let per_operation = Duration::from_millis(if has_upgrade { 100 } else { 50 });
    settings.scaled(per_operation) * u32::try_from(settings.ops).unwrap_or(u32::MAX)
}

/// Makes partitions forget commit ids several times during the load.
pub(super) fn apply(settings: &mut Settings, draw: &mut SimRng) {
    settings.config.commit_id_retention = draw.millis(200, RETENTION_MS_MAX);
    settings.think_time = draw.millis(5, 100);
    settings.reaches_limits = draw.chance(400);
    settings.records_check_interval = 128;
    // A swarm's shortest queue would turn away the reads of a single large transaction, even in the calm
    // period.
    settings.config.waiting_per_partition_max = settings.config.waiting_per_partition_max.max(64);
}
