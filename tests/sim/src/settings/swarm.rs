//! Swarm testing: the seed chooses the fault types as well as all other settings.
//!
//! Enabling every fault in every run masks bugs: two faults may cancel out, and a ring that is always
//! recovering never reaches other states. So a run has one fault type, two, or a random half of them. Sizes,
//! timeouts and limits are random too, and sometimes far from their defaults.
//!
//! Invariants:
//! 1. The fault types do not depend on the requested number of nodes, operations or replicas.
//! 2. The suspicion timeout spans several pings and is shorter than the death timeout.
//!
//! Source: Groce, Zhang, Eide, Chen, Regehr 2012, Swarm Testing; TigerBeetle's simulator for the tunables.

use crate::fault::Fault;
use crate::network::NetworkConditions;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::Scenario;
use crate::settings::Settings;
use core::time::Duration;
use dht::Config;

/// The kinds of faults of a swarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Loss,
    Duplication,
    Replay,
    Reordering,
    /// A network or node fault that the nemesis injects.
    Of(Fault),
    Churn,
    Drift,
}

const KINDS: [Kind; 20] = [
    Kind::Loss,
    Kind::Duplication,
    Kind::Replay,
    Kind::Reordering,
    Kind::Of(Fault::Isolate),
    Kind::Of(Fault::Halves),
    Kind::Of(Fault::Split),
    Kind::Of(Fault::OneWay),
    Kind::Of(Fault::Partial),
    Kind::Of(Fault::Clog),
    Kind::Of(Fault::Hold),
    Kind::Of(Fault::Slow),
    Kind::Of(Fault::Pause),
    Kind::Of(Fault::StaggeredPause),
    Kind::Of(Fault::Proxy),
    Kind::Of(Fault::ClockJump),
    Kind::Of(Fault::Crash),
    Kind::Of(Fault::WrongSuspicion),
    Kind::Churn,
    Kind::Drift,
];

/// The nemesis settings of a swarm run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swarm {
    /// The enabled faults. Repeating one raises its probability.
    pub faults: Vec<Fault>,
    /// The maximum number of concurrent faults, not counting crashes.
    pub at_once_max: usize,
    /// The scale factor for fault durations and recovery times.
    pub timeout_scale_per_mille: u32,
}

fn kinds(d: &mut SimRng) -> Vec<Kind> {
    let mut left = KINDS.to_vec();
    let mut take = |d: &mut SimRng| left.swap_remove(d.index(left.len()));
    match d.below(10) {
        0..=1 => vec![take(d)],
        2..=4 => vec![take(d), take(d)],
        _ => KINDS.iter().copied().filter(|_| d.chance(500)).collect(),
    }
}

/// Picks the node count of a swarm run.
pub fn nodes(seed: u64) -> u8 {
    let mut d = draw(seed, 1);
    let n = match d.below(20) {
        0 => d.between(1, 2),
        1..=14 => d.between(3, 7),
        15..=18 => d.between(8, 12),
        _ => d.between(13, 20),
    };
    u8::try_from(n).unwrap_or(5)
}

fn draw(seed: u64, concern: u64) -> SimRng {
    SimRng::new(seed ^ 0x7377_6172_6d00 ^ concern, RngStream::Settings)
}

/// Turns `s` into the settings of a swarm run.
pub fn apply(s: &mut Settings) {
    let mut d = draw(s.seed, 2);
    let kinds = kinds(&mut d);
    let has = |k: Kind| kinds.contains(&k);
    let stretch = d.pick(&[500, 700, 1000, 1000, 1500, 2500, 4000, 8000]).unwrap_or(1000);
    s.config = config(&mut d, stretch);
    let network = draw_network(&mut d, &has);
    s.network = network;
    s.clock_drift_per_mille = if has(Kind::Drift) { d.between(5, 250) } else { 0 };
    s.has_faults_at_start = d.chance(250);
    let mut faults: Vec<Fault> =
        kinds.iter().filter_map(|k| if let Kind::Of(f) = k { Some(*f) } else { None }).collect();
    if has(Kind::Churn) {
        faults.extend([Fault::Join, Fault::Leave]);
    }
    s.clients = d.index(8) + 2;
    let think = d.millis(20, 400) * stretch / 1000;
    if s.scenario == Scenario::Load {
        // The other scenarios keep their own think time, because they depend on contention.
        s.think_time = think;
    }
    s.fault_interval = d.millis(200, 3000) * stretch / 1000;
    s.swarm = Some(Swarm { faults, at_once_max: d.index(4) + 1, timeout_scale_per_mille: stretch.max(1000) });
}

fn draw_network(d: &mut SimRng, has: &impl Fn(Kind) -> bool) -> NetworkConditions {
    let delay = Duration::from_micros(d.pick(&[100, 300, 1000, 3000, 8000]).unwrap_or(300));
    let mut rate_if_enabled = |kind: Kind, low: u64, high: u64| {
        let n = d.between(low, high);
        if has(kind) { n } else { 0 }
    };
    let loss_per_mille = rate_if_enabled(Kind::Loss, 10, 300);
    let duplicate_per_mille = rate_if_enabled(Kind::Duplication, 10, 300);
    let replay_per_mille = rate_if_enabled(Kind::Replay, 1, 40);
    NetworkConditions {
        delay,
        loss_per_mille,
        duplicate_per_mille,
        replay_per_mille,
        replay_delay_max: d.millis(1000, 300_000),
        is_ordered: !has(Kind::Reordering),
        hint_per_mille: d.pick(&[0, 300, 1000]).unwrap_or(300),
    }
}

/// Scales all timeouts by `stretch`, and some by an additional random factor.
fn config(d: &mut SimRng, stretch: u32) -> Config {
    let base = Config::default();
    let all = |t: Duration| t * stretch / 1000;
    let mut own = |t: Duration| {
        let by = d.pick(&[1000, 1000, 1000, 1000, 600, 1600]).unwrap_or(1000);
        t * stretch / 1000 * by / 1000
    };
    let attempt_timeout = own(base.attempt_timeout);
    let ping_interval = own(base.ping_interval);
    let suspect_after = own(base.suspect_after).max(ping_interval * 3);
    let (leader_tick_interval, election_wait_max) =
        (own(base.leader_tick_interval), own(base.election_wait_max));
    let (move_interval, settle_time) = (own(base.rebalance_interval), own(base.rebalance_delay));
    let (lock_age_max, snapshot_timeout) = (own(base.lock_age_max), own(base.snapshot_timeout));
    let (lock_wait_timeout, transaction_retry_timeout) =
        (own(base.lock_wait_timeout), own(base.transaction_retry_timeout));
    let replication_factor = d.pick(&[3, 3, 3, 3, 3, 3, 3, 3, 5, 5, 5, 5, 4, 4, 1, 7]).unwrap_or(3);
    // Some rings cache no leaders, so that each operation has to find its own.
    let caches_leaders = d.chance(800);
    Config {
        replication_factor,
        caches_leaders,
        successors: usize::from(replication_factor) * 2,
        partitions: d.pick(&[1, 2, 4, 4, 8, 32]).unwrap_or(4),
        operation_deadline: base.operation_deadline * stretch.max(1000) / 1000,
        commit_id_retention: base.commit_id_retention * stretch.max(1000) / 1000,
        attempt_timeout,
        lock_age_max,
        lock_wait_timeout,
        transaction_retry_timeout,
        snapshot_timeout,
        ping_interval,
        suspect_after,
        dead_after: suspect_after * 9 / 5,
        probation: all(base.probation),
        restart_delay: all(base.restart_delay),
        rejoin_probe_interval: all(base.rejoin_probe_interval),
        leader_tick_interval,
        election_wait_max,
        rebalance_interval: move_interval,
        rebalance_delay: settle_time,
        waiting_per_partition_max: d.pick(&[8, 64, 4096]).unwrap_or(4096),
        snapshot_chunk_bytes_max: d.pick(&[64, 300, 1000, 4096, 64 << 10]).unwrap_or(300),
        snapshot_in_flight_bytes_max: d.pick(&[300, 2000, 8000, 1 << 20]).unwrap_or(2000),
        comparison_interval: Duration::from_secs(2),
        comparison_slice_bytes: 1 << 10,
        comparison_pause: Duration::from_millis(200),
        ..base
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run_kind::{Profile, Scenario};
    use std::collections::BTreeSet;

    #[test]
    fn every_kind_comes_alone_in_pairs_and_among_others() {
        let (mut alone, mut sizes) = (Vec::new(), BTreeSet::new());
        for seed in 0..2000 {
            let all = kinds(&mut draw(seed, 2));
            sizes.insert(all.len());
            if let [one] = all.as_slice()
                && !alone.contains(one)
            {
                alone.push(*one);
            }
        }
        assert_eq!(alone.len(), KINDS.len());
        assert!(sizes.contains(&2) && sizes.iter().any(|n| *n > 10));
    }

    #[test]
    fn random_settings_are_consistent() {
        for seed in 0..500 {
            let s = Settings::draw(seed, Profile::Swarm, Scenario::Load, 5, 100);
            let c = &s.config;
            assert!(c.suspect_after < c.dead_after && c.ping_interval * 3 <= c.suspect_after, "seed {seed}");
            assert!(c.attempt_timeout < c.operation_deadline);
            assert!((1..=20).contains(&nodes(seed)));
        }
    }
}
