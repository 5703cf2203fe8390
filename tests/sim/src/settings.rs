//! The settings of a run, generated from its seed before it starts.
//!
//! Invariants:
//! 1. The arguments in [`Settings::replay_command`] identify a run.

pub mod autoscaler;
pub mod commits;
pub mod deltas;
pub mod plan;
pub mod swarm;

use crate::fault::Fault;
use crate::key_spaces::TenantClients;
use crate::mutation;
use crate::network::NetworkConditions;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::{Profile, Scenario};
use crate::topology::Topology;
use crate::volume::DiskSettings;
use autoscaler::Scaling;
use core::time::Duration;
use dht::Config;
use plan::Plan;
use std::net::SocketAddr;
use swarm::Swarm;

/// A wall clock for the start of a simulation.
pub const CLOCK_ORIGIN_MS: u64 = 1_800_000_000_000;

/// The time within which a healthy quorum serves, with the default timeouts.
pub const FAILOVER_TIME: Duration = Duration::from_secs(5);

/// A retention of commit ids that outlasts every run.
const LONG_RETENTION: Duration = Duration::from_hours(24);

/// All parameters of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The seed.
    pub seed: u64,
    /// Whether `--harsh` was given: see [`Settings::with_harshness`].
    pub is_harsh: bool,
    /// The requested replication factor, which overrides the random one.
    pub requested_replicas: Option<u8>,
    /// Which faults; never [`Profile::All`].
    pub profile: Profile,
    /// The profile that was asked for, for the replay command.
    pub requested_profile: Profile,
    /// The workload and script.
    pub scenario: Scenario,
    /// How many nodes there are at first.
    pub nodes: u8,
    /// How many operations the clients invoke.
    pub ops: usize,
    /// The settings of every node.
    pub config: Config,
    /// How the hosts differ from those settings.
    pub topology: Topology,
    /// The disks of durable nodes.
    pub disk: DiskSettings,
    /// Network conditions during the safety phase.
    pub network: NetworkConditions,
    /// Whether there are faults while the ring forms.
    pub has_faults_at_start: bool,
    /// The maximum clock drift.
    pub clock_drift_per_mille: u64,
    /// A node's replica state is checked once per this many inputs.
    pub records_check_interval: u64,
    /// How many clients.
    pub clients: usize,
    /// How long a client waits between two operations, on average.
    pub think_time: Duration,
    /// The mean time between faults.
    pub fault_interval: Duration,
    /// How many keys are rarely used.
    pub cold_keys: u64,
    /// The nemesis settings of a swarm run.
    pub swarm: Option<Swarm>,
    /// What the operator does, in a durable run: see [`Settings::with_storage`].
    pub plan: Option<Plan>,
    /// What the autoscaler works with, in its scenario.
    pub scaling: Option<Scaling>,
    /// How many rounds of lasting faults follow the safety phase: see [`Settings::with_liveness`].
    pub liveness_rounds: u32,
    /// Whether frames, memory and CPU time are modelled: see [`Settings::with_resources`].
    pub has_resources: bool,
    /// Whether watchers keep copies of the plain keys: see [`crate::watcher`].
    pub has_watchers: bool,
    /// Whether it has consumers of every change in any case: see [`Settings::has_consumers`].
    pub adds_consumers: bool,
    /// Whether the nodes are full at times, or a collection is at its quota.
    pub reaches_limits: bool,
    /// After how many votes in shared logs one of their partitions is released, if that is not left to the
    /// nodes.
    pub release_interval: Option<u64>,
    /// Whether some processes refuse shared logs, so that restarts and replacements switch them off and on.
    pub toggles_sharing: bool,
    /// How long a node waits for further inputs after an operation, so that several are handled in one
    /// iteration of its loop.
    pub batch_window: Option<Duration>,
    /// The mutation that all nodes run with, if any.
    pub mutation: Option<&'static mutation::Mutation>,
}

impl Settings {
    /// Generates the settings for a seed.
    pub fn draw(seed: u64, requested: Profile, scenario: Scenario, nodes: u8, ops: usize) -> Settings {
        let mut d = SimRng::new(seed, RngStream::Settings);
        let profile = match requested {
            Profile::All => d
                .pick(&[
                    Profile::Steady,
                    Profile::Messages,
                    Profile::Messages,
                    Profile::Churn,
                    Profile::Churn,
                    Profile::Crash,
                    Profile::Crash,
                    Profile::Crash,
                ])
                .unwrap_or(Profile::Crash),
            Profile::Steady | Profile::Messages | Profile::Churn | Profile::Crash | Profile::Swarm => {
                requested
            }
        };
        let is_dense = matches!(scenario, Scenario::Transactions | Scenario::Hot | Scenario::Listings);
        let delay = Duration::from_micros(d.pick(&[100, 300, 1000, 3000, 8000]).unwrap_or(300));
        let mut s = Settings {
            seed,
            is_harsh: false,
            requested_replicas: None,
            profile,
            requested_profile: requested,
            scenario,
            nodes: nodes.max(1),
            ops,
            config: config(&mut d),
            topology: Topology::default(),
            disk: DiskSettings::default(),
            network: draw_network(&mut d, profile, delay),
            has_faults_at_start: profile != Profile::Steady && d.chance(250),
            clock_drift_per_mille: if d.chance(300) { d.between(1, 80) } else { 0 },
            records_check_interval: 32,
            clients: d.index(6) + 3,
            think_time: if is_dense { d.millis(2, 60) } else { d.millis(20, 300) },
            fault_interval: d.millis(400, 4000),
            cold_keys: if scenario == Scenario::Hot { d.between(1, 5) } else { d.between(20, 120) },
            swarm: None,
            plan: None,
            scaling: None,
            liveness_rounds: 0,
            has_resources: false,
            has_watchers: false,
            adds_consumers: false,
            reaches_limits: false,
            release_interval: None,
            toggles_sharing: false,
            batch_window: None,
            mutation: None,
        };
        if profile == Profile::Swarm {
            swarm::apply(&mut s);
        }
        if scenario == Scenario::Commits {
            commits::apply(&mut s, &mut d);
        } else if scenario == Scenario::Deltas {
            deltas::apply(&mut s, &mut d);
        }
        if scenario.uses_transactions() && profile != Profile::Steady && d.chance(300) {
            s.config.commit_id_retention = LONG_RETENTION;
        }
        if scenario == Scenario::KeySpaces {
            s.clients += TenantClients::COUNT;
        }
        if scenario.uses_collections() && d.chance(500) {
            // Compact history while clients read and watch it.
            s.config.history_retention = d.millis(500, 20_000);
            s.config.history_revisions_max = d.index(200) + 3;
        } else if scenario.uses_collections() && d.chance(500) {
            // Memory pressure forces constant compaction and log truncation.
            s.config.memory_bytes_max = d.index(9000) + 3000;
            if scenario == Scenario::KeySpaces {
                // A node cannot leave unless the live data fits on the others.
                s.config.memory_bytes_max += TenantClients::DATA_BYTES_MAX;
            }
        }
        s.topology = Topology::draw(seed, &mut s.config);
        // The other runs have the small versions of a ring that an earlier release has created.
        s.config.clock_origin_ms = (seed % 2 == 1).then_some(CLOCK_ORIGIN_MS);
        if scenario == Scenario::Autoscaler {
            autoscaler::apply(&mut s);
        }
        s.draw_sharing();
        s
    }

    /// Most runs share logs, and in many of those the partitions keep joining and leaving them.
    fn draw_sharing(&mut self) {
        let mut d = SimRng::new(self.seed ^ 0x73_6861_7265, RngStream::Settings);
        self.config.shares_logs = d.chance(800);
        self.config.sharing_delay = Duration::from_millis(d.pick(&[20, 100, 300, 1000]).unwrap_or(1000));
        self.release_interval = d.pick(&[None, None, Some(30), Some(200)]).flatten();
        self.toggles_sharing = d.chance(150);
        self.batch_window = d.chance(400).then(|| d.millis(1, 8));
        if d.chance(300) {
            // A member that lags then has to skip entries.
            self.config.log_bytes_max = d.index(16_000) + 2000;
        }
    }

    /// The settings of the core in a process with this seed.
    pub fn config_of(&self, seed: u64) -> Config {
        let is_unwilling = self.toggles_sharing && seed.is_multiple_of(4);
        Config { shares_logs: self.config.shares_logs && !is_unwilling, ..self.config.clone() }
    }

    /// The settings of the process at an address.
    pub fn at(&self, addr: SocketAddr) -> Settings {
        Settings { config: self.topology.config_at(addr, &self.config), ..self.clone() }
    }

    /// Whether the ring keeps a history, and [consumers](crate::consumer) follow it.
    pub fn has_consumers(&self) -> bool {
        if let Some(mutation) = self.mutation {
            return self.adds_consumers || mutation.needs_consumers;
        }
        let is_random = matches!(self.requested_profile, Profile::All | Profile::Swarm);
        // The limits of the other modes are set for their own clients.
        let has_other_mode = self.has_resources || self.liveness_rounds > 0;
        self.adds_consumers || is_random && !has_other_mode && self.seed.is_multiple_of(5)
    }

    /// Overrides the replication factor.
    pub fn with_replicas(mut self, replicas: Option<u8>) -> Settings {
        self.requested_replicas = replicas;
        self.config.replication_factor = replicas.unwrap_or(self.config.replication_factor);
        self
    }

    /// Adds heavy message loss and duplication, frequent faults, and short failure detection timeouts, so
    /// that nodes are soon declared dead and replaced.
    pub fn with_harshness(mut self, is_harsh: bool) -> Settings {
        self.is_harsh = is_harsh;
        if is_harsh {
            let mut d = SimRng::new(self.seed ^ 0x4a75, RngStream::Settings);
            let w = &mut self.network;
            w.loss_per_mille = d.between(50, 300);
            w.duplicate_per_mille = d.between(0, 300);
            w.replay_per_mille = d.between(0, 50);
            w.replay_delay_max = d.millis(500, 8000);
            w.is_ordered = false;
            self.fault_interval = d.millis(150, 800);
            let soon = d.between(500, 1000);
            let soon = |t: Duration| t * u32::try_from(soon).unwrap_or(1000) / 1000;
            (self.config.suspect_after, self.config.dead_after) =
                (soon(Duration::from_millis(450)), soon(Duration::from_millis(700)));
            self.think_time = d.millis(10, 120);
        }
        self
    }

    /// The network without faults.
    pub fn reliable_network(&self) -> NetworkConditions {
        NetworkConditions::reliable(self.network.delay)
    }

    /// Scales a time limit to the timeouts of a swarm run.
    pub fn scaled(&self, time: Duration) -> Duration {
        time * self.swarm.as_ref().map_or(1000, |s| s.timeout_scale_per_mille) / 1000
    }

    /// The time within which a healthy quorum must serve: 5 s with the default timeouts, and as much longer
    /// as the run's timeouts are on its slowest clock.
    pub fn failover_time(&self) -> Duration {
        let timeouts = |c: &Config| {
            [
                c.attempt_timeout,
                c.ping_interval,
                c.suspect_after,
                c.election_wait_max,
                c.leader_tick_interval,
                c.disk_stall_after,
            ]
        };
        let pairs = timeouts(&self.config).into_iter().zip(timeouts(&Config::default()));
        let per_mille =
            pairs.map(|(own, base)| own.as_micros() * 1000 / base.as_micros()).fold(1000, u128::max);
        let per_mille = per_mille * 1000 / u128::from(1000 - self.clock_drift_per_mille);
        FAILOVER_TIME * u32::try_from(per_mille).unwrap_or(u32::MAX) / 1000
    }

    /// The longest jump of a clock that can shorten a lease. A node detects a jump only if it skips one of
    /// its timers.
    pub fn undetected_clock_jump(&self) -> Duration {
        self.config.ping_interval * 2 + Duration::from_millis(300)
    }

    /// Whether no commit id expires during the run, so that a proxy may repeat any `Execute` that has one.
    pub fn keeps_commit_ids(&self) -> bool {
        self.config.commit_id_retention == LONG_RETENTION
    }

    /// The simulated time for which a commit id is certainly kept, whatever the nodes' clocks do.
    pub fn commit_id_retention_min(&self) -> Duration {
        let has_jumps = self.swarm.as_ref().is_some_and(|swarm| swarm.faults.contains(&Fault::ClockJump));
        if has_jumps && !self.keeps_commit_ids() {
            return Duration::ZERO;
        }
        self.config.commit_id_retention * 1000
            / u32::try_from(1000 + self.clock_drift_per_mille).unwrap_or(u32::MAX)
    }

    /// How many replicas may be lost at once.
    pub fn losses_max(&self) -> usize {
        let r = usize::from(self.config.replication_factor);
        r - (r / 2 + 1)
    }

    /// The command that replays this run with a trace.
    pub fn replay_command(&self) -> String {
        let scenario = match self.scenario {
            Scenario::Load => "",
            Scenario::Hot => " --scenario hot",
            Scenario::GrowShrink => " --scenario grow-shrink",
            Scenario::Salvage => " --scenario salvage",
            Scenario::Transactions => " --scenario transactions",
            Scenario::Commits if self.plan.is_none() => " --scenario commits --storage memory",
            Scenario::Commits => " --scenario commits",
            Scenario::Collections => " --scenario collections",
            Scenario::ConsulLocks => " --scenario consul-locks",
            Scenario::KeySpaces => " --scenario key-spaces",
            Scenario::Autoscaler if self.plan.is_none() => " --scenario autoscaler --storage memory",
            Scenario::Autoscaler => " --scenario autoscaler",
            Scenario::Deltas if self.plan.is_none() => " --scenario deltas --storage memory",
            Scenario::Deltas => " --scenario deltas",
            Scenario::Listings if self.plan.is_none() => " --scenario listings --storage memory",
            Scenario::Listings => " --scenario listings",
        };
        let replicas = self.requested_replicas.map(|r| format!(" --replicas {r}")).unwrap_or_default();
        let broken = self.mutation.map(|r| format!(" --break {}", r.name)).unwrap_or_default();
        let storage =
            self.plan.as_ref().map(|p| format!(" --storage {}", p.storage.name())).unwrap_or_default();
        let harsh = if self.is_harsh { " --harsh" } else { "" };
        let resources = if self.has_resources { " --resources" } else { "" };
        let watchers = if self.has_watchers { " --watchers" } else { "" };
        let consumers = if self.adds_consumers { " --consumers" } else { "" };
        let liveness = match self.liveness_rounds {
            0 => String::new(),
            rounds => format!(" --liveness --rounds {rounds}"),
        };
        format!(
            "cargo run --release -p kvnode-sim -- --seed {} --profile {} --nodes {} --ops {}{scenario}{storage}{replicas}{harsh}{resources}{watchers}{consumers}{liveness}{broken} --trace",
            self.seed,
            self.requested_profile.name(),
            self.nodes,
            self.ops
        )
    }
}

fn config(d: &mut SimRng) -> Config {
    let base = Config::default();
    let scale = d.pick(&[700, 1000, 1000, 1500, 2500]).unwrap_or(1000);
    let scaled = |t: Duration| t * scale / 1000;
    Config {
        replication_factor: d.pick(&[3, 3, 3, 3, 5, 5, 4, 1]).unwrap_or(3),
        // Fewer partitions mean more activity in each.
        partitions: d.pick(&[1, 2, 4, 4, 8, 16]).unwrap_or(4),
        attempt_timeout: scaled(base.attempt_timeout),
        lock_age_max: scaled(base.lock_age_max),
        ping_interval: scaled(base.ping_interval),
        suspect_after: scaled(base.suspect_after),
        dead_after: scaled(base.dead_after),
        probation: scaled(base.probation),
        rejoin_probe_interval: scaled(base.rejoin_probe_interval),
        leader_tick_interval: scaled(base.leader_tick_interval),
        election_wait_max: scaled(base.election_wait_max),
        rebalance_interval: scaled(base.rebalance_interval),
        rebalance_delay: scaled(base.rebalance_delay),
        restart_delay: scaled(base.restart_delay),
        snapshot_chunk_bytes_max: d.pick(&[64, 300, 1000, 4096]).unwrap_or(300),
        snapshot_in_flight_bytes_max: d.pick(&[300, 2000, 8000, 1 << 20]).unwrap_or(2000),
        commit_id_retention: d.pick(&[30, 60]).map(Duration::from_secs).unwrap_or(base.commit_id_retention),
        comparison_interval: Duration::from_secs(2),
        comparison_slice_bytes: 4 << 10,
        comparison_pause: Duration::from_millis(200),
        ..base
    }
}

fn draw_network(d: &mut SimRng, profile: Profile, delay: Duration) -> NetworkConditions {
    let (loss_max, rough) = match profile {
        Profile::Steady => return NetworkConditions::reliable(delay),
        Profile::Messages => (300, 1),
        Profile::Churn => (50, 2),
        Profile::Crash | Profile::Swarm | Profile::All => (150, 1),
    };
    // Each fault is disabled in some runs, so that it cannot mask a bug that another would expose.
    let mut draw_rate = |max: u64| if d.chance(400) { 0 } else { d.between(0, max / rough) };
    let (loss_per_mille, duplicate_per_mille, replay_per_mille) =
        (draw_rate(loss_max), draw_rate(200), draw_rate(20));
    NetworkConditions {
        delay,
        loss_per_mille,
        duplicate_per_mille,
        replay_per_mille,
        replay_delay_max: d.millis(1000, 60_000),
        is_ordered: d.chance(400),
        hint_per_mille: d.pick(&[0, 300, 1000]).unwrap_or(300),
    }
}
