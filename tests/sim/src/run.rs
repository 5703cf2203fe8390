//! One run: bootstrap, a safety phase with clients and faults, optionally bursts of overload and rounds of
//! lasting faults, the checks of the healed ring, and the history checks.
//!
//! Invariants:
//! 1. The settings alone determine the run.
//! 2. After faults stop there is one ring, every partition has its members and a leader, every request is
//!    answered, and every key accepts a read, a write and another read (I6).
//! 3. Outside outage windows at least half of the operations are answered; without faults, 90 %.

mod autoscaler;
mod chains;
mod clients;
mod consumers;
mod healed;
mod lasting;
mod limits;
mod listings;
mod overload;
mod probes;
mod promises;
mod proxy;
mod repetitions;
mod restore;
mod scripts;
mod stale_reader;
mod watchers;

use crate::client_history::{self, ClientAction, History};
use crate::cluster::{Cluster, Residue, SimTimer};
use crate::collections;
use crate::consul_locks::LockClients;
use crate::consumer::ConsumerCounts;
use crate::coverage::Coverage;
use crate::invariants::{Violation, violated};
use crate::key_spaces::TenantClients;
use crate::listings::ListingClients;
use crate::machine::Machine;
use crate::mutant::MutantNode;
use crate::nemesis::Nemesis;
use crate::network::NetworkStats;
use crate::operator::Operator;
use crate::order;
use crate::rng::{RngStream, SimRng};
use crate::run_kind::Scenario;
use crate::settings::{Settings, commits, deltas};
use crate::stale::StaleCounts;
use crate::transactions::workload::{PendingTx, TxClients};
use crate::watcher::WatchCounts;
use crate::workload::Workload;
use autoscaler::Survival;
use chains::ChainClients;
use consumers::Consumers;
use core::time::Duration;
use dht::DhtNode;
use limits::Limit;
use messages::api::RecoveryReport;
use messages::{Reply, Request, RequestId};
use proxy::Proxy;
use repetitions::Repetitions;
use ring::{NodeId, Time};
use stale_reader::StaleReader;
use std::collections::{BTreeMap, BTreeSet};
use store::Key;
use watchers::Watchers;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const FORM_TIME: Duration = Duration::from_mins(2);
const LOAD_TIME: Duration = Duration::from_mins(15);
const HEAL_TIME: Duration = Duration::from_mins(2);
/// The time allowed for lagging replicas to catch up after faults have ended.
const SWEEP_TIME: Duration = Duration::from_mins(1);
/// High enough for twenty nodes that ping each other every few milliseconds.
const EVENTS_MAX: u64 = 20_000_000;
const TRIES_MAX: usize = 5;

/// The result of a run.
#[derive(Debug)]
pub struct SimOutcome {
    /// The run's settings.
    pub settings: Settings,
    /// The violation, if there was one.
    pub violation: Option<Violation>,
    /// Operations by outcome: answered, refused by the key's state, failed, unknown.
    pub ops: [u64; 4],
    /// Transactions by outcome: committed, aborted, unknown.
    pub transactions: [u64; 3],
    /// What the clients of Consul's locks have achieved, and how often.
    pub lock_events: BTreeMap<&'static str, u64>,
    /// What the tenant and its operator have achieved, and how often.
    pub tenant_events: BTreeMap<&'static str, u64>,
    /// The stale answers that were checked.
    pub stale_reads: StaleCounts,
    /// What the watchers of plain keys have seen.
    pub watches: WatchCounts,
    /// What the consumers of every change have seen.
    pub consumed: ConsumerCounts,
    /// Operations outside outage windows: (total, answered).
    pub undisturbed: (u64, u64),
    /// Faults of the nemesis that took effect.
    pub faults: BTreeMap<&'static str, u64>,
    /// Faults of the network that took effect.
    pub network: NetworkStats,
    /// Protocol points reached.
    pub coverage: Coverage,
    /// The hash of the transcript.
    pub digest: u64,
    /// How many events there were.
    pub events: u64,
    /// The summed uptime of all nodes.
    pub uptime: Duration,
    /// The part of the uptime with an active fault, a recovery from one, or an unreliable network.
    pub uptime_under_faults: Duration,
    /// Keys for which the linearizability search was inconclusive.
    pub undecided: usize,
    /// Replicas and log entries that remain at the end.
    pub residue: Residue,
    /// The client history.
    pub history: History,
}

/// Executes one run with machines of type `M`.
pub fn run<M: Machine>(settings: &Settings, is_printed: bool) -> SimOutcome {
    let mut run = Run::<M>::new(settings, is_printed);
    let violation = run.all().err();
    run.outcome(violation)
}

/// Executes one run with real nodes, mutated if the settings say so.
pub fn run_nodes(settings: &Settings, is_printed: bool) -> SimOutcome {
    match settings.mutation {
        None => run::<DhtNode>(settings, is_printed),
        Some(_) => run::<MutantNode>(settings, is_printed),
    }
}

#[derive(Debug)]
struct Run<M> {
    settings: Settings,
    cluster: Cluster<M>,
    workload: Workload,
    nemesis: Nemesis,
    operator: Option<Operator>,
    history: History,
    /// The open requests of clients: (operation, client, key, action).
    open: BTreeMap<RequestId, (usize, usize, Key, ClientAction)>,
    clients: TxClients,
    /// The open requests of transactional clients.
    open_txs: BTreeMap<RequestId, PendingTx>,
    /// Follow-up calls of transactions that are yet to be sent.
    next_calls: Vec<(PendingTx, Request)>,
    /// Reads of keys whose commit was just acknowledged, that are yet to be sent to these nodes.
    read_backs: Vec<(NodeId, Key)>,
    repetitions: Repetitions,
    proxy: Proxy,
    /// The limit that is reached now, and until when.
    limit: Option<(Limit, Time)>,
    /// The open requests that set or remove a quota.
    open_quota_calls: BTreeSet<RequestId>,
    collections: collections::CollectionClients,
    /// The open requests of clients of collections.
    open_collection_calls: BTreeMap<RequestId, collections::PendingCollectionCall>,
    locks: LockClients,
    /// The client of each open request for Consul's locks.
    open_lock_calls: BTreeMap<RequestId, usize>,
    tenant: TenantClients,
    /// The client of each open request of the tenant or its operator.
    open_tenant_calls: BTreeMap<RequestId, usize>,
    chains: ChainClients,
    listings: ListingClients,
    /// The client of each open request in the scenario `listings`.
    open_listing_calls: BTreeMap<RequestId, usize>,
    stale_reader: StaleReader,
    watchers: Watchers,
    consumers: Consumers,
    /// The requests of a script, each with its completion once there is one.
    awaited: BTreeMap<RequestId, Option<Option<Reply>>>,
    issued: usize,
    /// Operations during an upgrade. They do not count as issued, so that the load outlasts it.
    issued_extra: usize,
    is_loading: bool,
    /// Whether every collection request in the current round got a result.
    are_queries_answered: bool,
    undecided: usize,
    uptime_under_faults: Duration,
    /// The report of the last forced recovery.
    recovery_report: Option<RecoveryReport>,
}

impl<M: Machine> Run<M> {
    fn new(settings: &Settings, is_printed: bool) -> Run<M> {
        let seed = settings.seed;
        Run {
            settings: settings.clone(),
            cluster: Cluster::new(settings, is_printed),
            workload: Workload::new(
                SimRng::new(seed, RngStream::Workload),
                settings.cold_keys,
                settings.scenario == Scenario::Hot,
            )
            .keeping_keys(settings.scenario == Scenario::GrowShrink),
            nemesis: Nemesis::new(settings, SimRng::new(seed, RngStream::Nemesis)),
            operator: Operator::new(settings).filter(|_| settings.scaling.is_none()),
            history: History::default(),
            open: BTreeMap::new(),
            clients: TxClients::new(settings),
            open_txs: BTreeMap::new(),
            next_calls: Vec::new(),
            read_backs: Vec::new(),
            repetitions: Repetitions::new(settings),
            proxy: Proxy::new(seed),
            limit: None,
            open_quota_calls: BTreeSet::new(),
            collections: collections::CollectionClients::new(SimRng::new(seed, RngStream::Collections)),
            open_collection_calls: BTreeMap::new(),
            locks: LockClients::new(settings),
            open_lock_calls: BTreeMap::new(),
            tenant: TenantClients::new(seed, &settings.config),
            open_tenant_calls: BTreeMap::new(),
            chains: ChainClients::new(seed),
            listings: ListingClients::new(seed),
            open_listing_calls: BTreeMap::new(),
            stale_reader: StaleReader::new(seed),
            watchers: Watchers::new(settings),
            consumers: Consumers::new(settings, M::IS_REPLICATED),
            awaited: BTreeMap::new(),
            issued: 0,
            issued_extra: 0,
            is_loading: false,
            are_queries_answered: true,
            undecided: 0,
            uptime_under_faults: Duration::ZERO,
            recovery_report: None,
        }
    }

    fn all(&mut self) -> Result<(), Violation> {
        self.cluster.schedule(POLL_INTERVAL, SimTimer::Poll);
        match self.settings.scenario {
            Scenario::Load
            | Scenario::Hot
            | Scenario::Transactions
            | Scenario::Commits
            | Scenario::Collections
            | Scenario::KeySpaces
            | Scenario::Deltas
            | Scenario::Listings
            | Scenario::ConsulLocks => {
                self.form(self.settings.nodes)?;
                self.await_joint_entries()?;
                self.start_load();
                let limit =
                    self.settings.scaled(LOAD_TIME) * u32::try_from(self.settings.ops / 400 + 1).unwrap_or(1);
                let load_time = if matches!(self.settings.scenario, Scenario::Commits | Scenario::Listings) {
                    commits::load_time(&self.settings)
                } else if self.settings.scenario == Scenario::Deltas {
                    deltas::load_time(&self.settings)
                } else {
                    limit
                };
                if !self.is_in_time(load_time, Run::is_load_over)? {
                    // Faults can make each reply take half a minute. Let the pending requests finish without
                    // them.
                    self.is_loading = false;
                    self.nemesis.suspend(&mut self.cluster, limit)?;
                    self.operate(Operator::heal)?;
                    self.until(limit, "the clients did not finish", Run::is_answered_now)?;
                }
            }
            Scenario::GrowShrink => self.grow_and_shrink()?,
            Scenario::Salvage => self.lose_and_salvage()?,
            Scenario::Autoscaler => {
                if self.autoscale()? == Survival::Lost {
                    // What clients have seen so far must still be linearizable.
                    return order::check(&self.history).map(drop);
                }
            }
        }
        self.is_loading = false;
        self.nemesis.heal(&mut self.cluster)?;
        self.operate(Operator::heal)?;
        self.hold_lasting_faults()?;
        self.operator.iter_mut().for_each(Operator::resume_upgrade);
        self.overload()?;
        let heal_time = self.settings.scaled(HEAL_TIME);
        self.until(heal_time, "the ring did not heal", |r| {
            r.is_answered() && r.why_not_converged().is_none()
        })?;
        self.check_promises()?;
        self.catch_up_chains()?;
        // The writes that follow would make up for a change that a watcher has missed.
        self.check_watchers()?;
        let keys: Vec<Key> = self.history.by_key().into_keys().collect();
        self.require_success(&keys, |_, _| ClientAction::Get)?;
        self.require_success(&keys, |w, k| ClientAction::Change(w.plain(k)))?;
        self.require_success(&keys, |_, _| ClientAction::Get)?;
        self.check_watchers()?;
        self.check_consumers()?;
        self.final_transaction_reads()?;
        self.check_listings()?;
        self.tenant.check().or_else(|text| violated("key spaces", text))?;
        self.check_collections()?;
        self.locks.check().or_else(|text| violated("locks", text))?;
        self.check_sharing_rests()?;
        self.until(heal_time, "the ring did not converge", |r| r.why_not_converged().is_none())?;
        self.check_zones()?;
        self.check_durable_leaks()?;
        self.cluster.check_all_records()?;
        self.check_serializability()?;
        self.undecided = order::check(&self.history)?;
        self.check_availability()
    }

    /// Starts `nodes` nodes one after another and waits until they form one fully replicated ring.
    fn form(&mut self, nodes: u8) -> Result<(), Violation> {
        if self.settings.has_faults_at_start {
            self.cluster.network().set_conditions(self.settings.network);
        }
        if self.operator.is_some() {
            return self.until(self.settings.scaled(FORM_TIME) * 2, "the ring did not form", |r| {
                r.why_not_converged().is_none()
            });
        }
        let at_once = self.workload.draw().chance(500);
        self.cluster.start(1, &[1], at_once)?;
        for host in 2..=u16::from(nodes) {
            let pause = self.workload.draw().millis(0, 800);
            let until = self.cluster.now() + pause;
            self.until(pause + POLL_INTERVAL * 2, "simulated time did not advance", |r| {
                r.cluster.now() >= until
            })?;
            self.cluster.start(host, &[1], false)?;
        }
        self.until(self.settings.scaled(FORM_TIME), "the ring did not form", |r| {
            r.why_not_converged().is_none()
        })
    }

    /// Waits a while for the partitions to share one log, if they can. A short load would end before any
    /// joint entry.
    fn await_joint_entries(&mut self) -> Result<(), Violation> {
        let (settings, config) = (&self.settings, &self.settings.config);
        let has_commits = matches!(
            settings.scenario,
            Scenario::Transactions | Scenario::Commits | Scenario::Deltas | Scenario::Listings
        );
        if !has_commits || !config.shares_logs || config.replication_factor < settings.nodes {
            return Ok(());
        }
        let limit = config.sharing_delay * 6 + Duration::from_secs(3);
        let have_joined = |r: &mut Run<M>| {
            r.cluster.processes().all(|p| p.machine.partitions().all(|p| p.log.shared_log().is_some()))
        };
        self.is_in_time(limit, have_joined).map(drop)
    }

    fn start_load(&mut self) {
        self.cluster.network().set_conditions(self.settings.network);
        self.is_loading = true;
        self.operator.iter_mut().for_each(Operator::begin_upgrade);
        for client in 0..self.settings.clients {
            self.schedule_client(client);
        }
        self.schedule_stale_read();
        self.start_watchers();
        self.start_consumers();
        self.cluster.schedule(self.settings.fault_interval, SimTimer::Nemesis);
    }

    /// Advances simulated time.
    fn run_for(&mut self, time: Duration) -> Result<(), Violation> {
        let end = self.cluster.now() + time;
        self.until(time + POLL_INTERVAL * 2, "simulated time did not advance", |r| r.cluster.now() >= end)
    }

    /// Runs until exactly this time.
    fn sleep_until(&mut self, at: Time) -> Result<(), Violation> {
        self.cluster.schedule(at.since(self.cluster.now()), SimTimer::Wake);
        let events_max = self.cluster.transcript().events() + EVENTS_MAX;
        while self.cluster.now() < at {
            self.advance()?;
            if self.cluster.transcript().events() > events_max {
                return violated(
                    "I6",
                    format!("the event limit was exceeded (livelock)\n{}", self.cluster.describe()),
                );
            }
        }
        Ok(())
    }

    fn sleep(&mut self, time: Duration) -> Result<(), Violation> {
        self.sleep_until(self.cluster.now() + time)
    }

    fn is_load_over(&mut self) -> bool {
        self.issued >= self.settings.ops && self.is_answered()
    }

    /// Why the ring is not yet fully replicated and idle, or `None` if it is.
    fn why_not_converged(&self) -> Option<String> {
        if let Some(why) = self.operator.as_ref().and_then(Operator::unfinished) {
            return Some(why);
        }
        if let Some(p) = self.cluster.processes().find(|p| p.is_leaving || p.is_paused) {
            return Some(format!("{} is still leaving or paused", p.me));
        }
        let now = self.cluster.now();
        if let Some(p) = self.cluster.processes().find(|p| p.clock.is_frozen(now)) {
            return Some(format!("the clock of {} is still frozen, so its timers cannot fire", p.me));
        }
        let ring = self.cluster.ring();
        if let Some(p) = self.cluster.processes().find(|p| p.ring.is_none() || p.ring != ring) {
            return Some(format!("{} is in {:?}, others are in {ring:?}", p.me, p.ring));
        }
        if let Some((id, node)) = self.cluster.overdue(self.settings.config.operation_deadline * 3) {
            return Some(format!("request {} was never answered by {node}", id.0));
        }
        if !M::IS_REPLICATED {
            return None;
        }
        if self.issued >= self.settings.ops
            && self.is_answered()
            && let Some(why) = self.cluster.unfinished()
        {
            return Some(why);
        }
        let health = self.cluster.replication_health(&BTreeSet::new());
        health.unhealthy.or(health.membership_mismatch)
    }

    /// Runs until `is_done`. Exceeding `limit` is a liveness violation.
    fn until(
        &mut self,
        limit: Duration,
        otherwise: &str,
        is_done: impl Fn(&mut Run<M>) -> bool,
    ) -> Result<(), Violation> {
        if self.is_in_time(limit, is_done)? {
            return Ok(());
        }
        let why =
            self.why_not_converged().unwrap_or_else(|| format!("{} operations are open", self.open.len()));
        let nodes = self.cluster.describe();
        violated("I6", format!("{otherwise}: {why}\n{nodes}"))
    }

    /// Runs until `is_done`. Returns false if `limit` elapses first.
    fn is_in_time(
        &mut self,
        limit: Duration,
        is_done: impl Fn(&mut Run<M>) -> bool,
    ) -> Result<bool, Violation> {
        let end = self.cluster.now() + limit;
        let events_max = self.cluster.transcript().events()
            + EVENTS_MAX * u64::try_from(self.settings.ops / 400 + 1).unwrap_or(1);
        loop {
            if self.advance()? && is_done(self) {
                return Ok(true);
            }
            if self.cluster.now() > end {
                return Ok(false);
            }
            if self.cluster.transcript().events() > events_max {
                let nodes = self.cluster.describe();
                return violated("I6", format!("the event limit was exceeded (livelock)\n{nodes}"));
            }
        }
    }

    /// Runs the next event. Returns true if the wait condition should be evaluated now.
    fn advance(&mut self) -> Result<bool, Violation> {
        let note = self.cluster.step()?;
        self.complete();
        self.issue_next_calls()?;
        match note {
            None => return Ok(false),
            Some(SimTimer::Poll) => {
                self.chains.check()?;
                self.cluster.schedule(POLL_INTERVAL, SimTimer::Poll);
                self.operate(Operator::tick)?;
                self.send_held_calls()?;
                self.vary_limits()?;
                self.contend_while_level_rises();
                self.complete();
                if self.is_loading
                    && (self.settings.network.is_faulty() || self.nemesis.is_fault_recent(self.cluster.now()))
                {
                    let nodes = u32::try_from(self.cluster.processes().count()).unwrap_or(u32::MAX);
                    self.uptime_under_faults += POLL_INTERVAL * nodes;
                }
                return Ok(true);
            }
            Some(SimTimer::Client(client)) => self.issue_next(client)?,
            Some(SimTimer::Proxy) => self.send_due_copies()?,
            Some(SimTimer::StaleRead) => self.issue_stale_read()?,
            Some(SimTimer::Watcher(number)) => self.continue_watcher(number)?,
            Some(SimTimer::Consumer(number)) => self.continue_consumer(number)?,
            Some(SimTimer::Nemesis) if self.is_loading => {
                if self.operate(Operator::act)? != Some(true) {
                    self.nemesis.act(&mut self.cluster)?;
                }
                let next = self.workload.draw().heavy_tailed(self.settings.fault_interval);
                self.cluster.schedule(next, SimTimer::Nemesis);
            }
            Some(SimTimer::Nemesis | SimTimer::Wake) => {}
            Some(SimTimer::Operator) => drop(self.operate(Operator::tick)?),
            Some(SimTimer::RetryLeave(node)) => {
                if self.cluster.processes().any(|p| p.me.id == node && p.is_leaving) {
                    self.cluster.request(node, Request::Leave)?;
                }
            }
            Some(SimTimer::FaultEnds(fault)) => self.nemesis.end(&mut self.cluster, fault)?,
        }
        self.complete();
        self.issue_next_calls()?;
        Ok(false)
    }

    /// Lets the operator of a durable run act, and records the outage that it may cause.
    fn operate<T>(
        &mut self,
        action: impl FnOnce(&mut Operator, &mut Cluster<M>) -> Result<T, Violation>,
    ) -> Result<Option<T>, Violation> {
        let Some(operator) = &mut self.operator else { return Ok(None) };
        let result = action(operator, &mut self.cluster)?;
        if operator.has_salvaged() {
            self.consumers.note_salvage();
        }
        if operator.has_active_fault() {
            self.nemesis.record_outage(self.cluster.now(), self.cluster.now() + POLL_INTERVAL);
        }
        Ok(Some(result))
    }

    fn is_answered_now(&mut self) -> bool {
        self.is_answered()
    }

    fn outcome(mut self, violation: Option<Violation>) -> SimOutcome {
        let mut ops = [0; 4];
        for (_, op) in self.history.iter() {
            let [answered, refused, failed, unknown] = &mut ops;
            *match op.outcome {
                client_history::ClientOutcome::Value { .. }
                | client_history::ClientOutcome::Changed { .. } => answered,
                client_history::ClientOutcome::Refused { .. } => refused,
                client_history::ClientOutcome::Failed(_) => failed,
                client_history::ClientOutcome::Unknown => unknown,
            } += 1;
        }
        self.cluster.coverage().merge(&self.clients.coverage);
        let mut faults = self.nemesis.tally().clone();
        faults.extend(self.operator.iter().flat_map(Operator::tally));
        SimOutcome {
            violation,
            ops,
            transactions: self.clients.outcome_counts,
            lock_events: self.locks.events(),
            tenant_events: self.tenant.events(),
            stale_reads: self.cluster.stale_checker().counts,
            watches: self.watchers.counts(),
            consumed: self.consumers.counts(),
            undisturbed: self.fault_free_operations(),
            faults,
            network: self.cluster.network().tally(),
            coverage: self.cluster.coverage().clone(),
            digest: self.cluster.transcript().digest(),
            events: self.cluster.transcript().events(),
            uptime: self.cluster.total_uptime(),
            uptime_under_faults: self.uptime_under_faults,
            undecided: self.undecided,
            residue: self.cluster.residue(),
            history: self.history,
            settings: self.settings,
        }
    }
}
