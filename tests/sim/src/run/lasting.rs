//! The rounds of lasting faults, and the light workload under them. [`crate::liveness`] lists the checks.
//!
//! Invariants:
//! 1. The operator does nothing during a round.
//! 2. The first round begins as soon as the core runs, so the ring may still be electing, catching up and
//!    reconfiguring after the safety phase.

use super::probes::Probe;
use super::{HEAL_TIME, POLL_INTERVAL, Run};
use crate::invariants::{Violation, violated};
use crate::liveness::faults::{LastingFaults, SLOW_LINK_BYTES_PER_SECOND, SickNode, Sickness};
use crate::liveness::leases::LeaseHolder;
use crate::liveness::status::{StatusChecker, Truth};
use crate::machine::Machine;
use crate::operator::Operator;
use crate::rng::{RngStream, SimRng};
use crate::workload::key_per_partition;
use core::time::Duration;
use messages::api::layout::LayoutChange;
use messages::{Reply, Request, RequestId};
use ring::layout::PlacementRule;
use ring::members::MemberState;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use storage::memory_disk::Loss;
use store::{Change, Condition, Key, LeaseId, Value};

/// The clients act this often per failover time.
const TICKS_PER_FAILOVER: u32 = 5;
/// One tick in this many probes every partition at every node. The others send one probe.
const TICKS_PER_SWEEP: u32 = 40;
/// The TTL of the leases, in failover times.
const TTL_FAILOVERS: u32 = 2;
const LEASE_HOLDERS: usize = 6;
/// One round in this many begins with a switch of the placement rule.
const ROUNDS_PER_SWITCH: u64 = 7;
/// So many restarts outlast the bound of an abandoned lease.
const RING_RESTARTS: u32 = 8;
/// How many failover times a replacement may take after `replace_after`.
const REPLACEMENT_FAILOVERS: u32 = 8;
/// The share of requests that may wait for a retry, beyond the first few.
const RETRIED_PER_MILLE_MAX: u64 = 100;
const RETRIED_FREE: u64 = 5;
/// A request may be redirected, open a session and then write, through a distant leader to a distant quorum.
const ROUND_TRIPS_PER_REQUEST_MAX: u32 = 5;
/// Beside a slow link, clients write values of this size at twice its rate, for this many ticks.
const BULK_VALUE_BYTES: usize = 50_000;
const BULK_TICKS: u32 = 12;
const BULK_KEYS: usize = 4;
/// Replica state changes seldom during a round, and hashing it would take most of the CPU time.
const RECORDS_CHECK_INTERVAL: u64 = 512;

/// The state of one round.
#[derive(Debug)]
struct Round {
    draw: SimRng,
    failover_time: Duration,
    /// Whether the ring is at the newest feature level, at which leaders log the remaining times of leases.
    logs_ttls: bool,
    faults: LastingFaults,
    /// Since when the core has had its quorums; `None` while it has none.
    onset: Option<Time>,
    keys: Vec<(PartitionId, Key)>,
    ticks_to_sweep: u32,
    bulk_ticks_left: u32,
    /// The open probes, each with whether it is part of a sweep.
    probes: Vec<(Probe, bool)>,
    /// Of the single probes that core nodes have served: (all, those that waited for a retry).
    served: (u64, u64),
    holders: Vec<LeaseHolder>,
    lease_calls: Vec<(RequestId, usize, LeaseId)>,
    status_calls: BTreeMap<NodeId, RequestId>,
    statuses: StatusChecker,
    /// The first false report. It fails the round only at its end, because a failure that clients see says
    /// more.
    false_status: Option<String>,
}

impl<M: Machine> Run<M> {
    /// Runs the rounds of liveness mode, if there are any.
    pub(super) fn hold_lasting_faults(&mut self) -> Result<(), Violation> {
        let mut draw = SimRng::new(self.settings.seed, RngStream::Liveness);
        for number in 0..self.settings.liveness_rounds {
            self.await_core(number > 0 && draw.chance(600))?;
            if (self.settings.seed + u64::from(number)).is_multiple_of(ROUNDS_PER_SWITCH) {
                self.switch_placement()?;
            }
            let mut round = self.new_round(number, draw.bits());
            let operator = self.operator.take();
            self.cluster.set_records_check_interval(RECORDS_CHECK_INTERVAL);
            let result = self.run_round(&mut round, number);
            let result =
                result.and(round.false_status.take().map_or(Ok(()), |text| violated("status", text)));
            self.cluster.set_records_check_interval(self.settings.records_check_interval);
            self.operator = operator;
            result.map_err(|v| {
                let (onset, faults) = (round.onset.unwrap_or_default(), round.faults.describe());
                let text = format!(
                    "{}\nin round {number} from {onset}, {faults}\n{}",
                    v.text,
                    self.cluster.describe()
                );
                Violation { text, ..v }
            })?;
            self.awaited.clear();
            for volume in round.faults.lift(&mut self.cluster)? {
                self.operator.iter_mut().for_each(|operator| operator.discard(&mut self.cluster, volume));
            }
            self.operate(Operator::heal)?;
        }
        Ok(())
    }

    /// Asks for the other placement rule, so that the faults meet a ring whose replicas are about to move.
    fn switch_placement(&mut self) -> Result<(), Violation> {
        let first = self.cluster.processes().find_map(|p| Some((p.me.id, p.machine.core()?.layout().rule)));
        let Some((node, rule)) = first else { return Ok(()) };
        let rule =
            [PlacementRule::Scattered, PlacementRule::Successors].into_iter().find(|other| *other != rule);
        let change = LayoutChange { rule, copies: None };
        let id = self.call(node, Request::ChangeLayout { change, is_dry_run: false })?;
        while self.awaited.get(&id) == Some(&None) {
            self.advance()?;
        }
        if matches!(self.take_reply(id), Some(Some(Reply::Layout(report))) if report.is_changed) {
            self.cluster.coverage().count("placement rule changed");
        }
        Ok(())
    }

    /// Waits until all nodes run and every partition has a quorum, or with `is_settled` until the ring is
    /// idle.
    fn await_core(&mut self, is_settled: bool) -> Result<(), Violation> {
        let end = self.cluster.now() + self.settings.scaled(HEAL_TIME) * 2;
        let mut pause = Duration::from_millis(1);
        while !self.has_core()
            || !self.are_members_known()?
            || is_settled && self.why_not_converged().is_some()
        {
            if self.cluster.now() > end {
                let why = self.why_not_converged().unwrap_or_default();
                return violated("I6", format!("the ring did not heal: {why}\n{}", self.cluster.describe()));
            }
            self.sleep(pause)?;
            pause = POLL_INTERVAL.min(pause * 2);
        }
        Ok(())
    }

    fn has_core(&self) -> bool {
        let (now, ring) = (self.cluster.now(), self.cluster.ring());
        self.operator.as_ref().is_none_or(|o| o.unfinished().is_none() && !o.has_active_fault())
            && self.cluster.processes().all(|p| p.is_serving() && p.ring == ring && !p.clock.is_frozen(now))
            && self.cluster.replication_health(&BTreeSet::new()).spare_min >= 0
    }

    /// Whether no leader is about to remove a healthy member, which it does at once with one that has no disk
    /// and that it believes dead. The core would then lose its quorum.
    fn are_members_known(&mut self) -> Result<bool, Violation> {
        let nodes = self.cluster.serving();
        if nodes.iter().all(|n| n.id.is_durable()) {
            return Ok(true);
        }
        if !self.see_each_other(&nodes)? {
            return Ok(false);
        }
        // The placement follows the member table with a delay.
        self.sleep(self.settings.failover_time() / TICKS_PER_FAILOVER)?;
        Ok(self.has_core() && self.see_each_other(&self.cluster.serving())?)
    }

    fn see_each_other(&mut self, nodes: &[NodeRef]) -> Result<bool, Violation> {
        for node in nodes {
            let id = self.call(node.id, Request::Members)?;
            let Some(Some(Reply::Members(views))) = self.take_reply(id) else { return Ok(false) };
            let is_alive = |n: &NodeRef| {
                views
                    .iter()
                    .any(|v| v.info.node.id == n.id && v.info.state == MemberState::Alive && !v.is_suspected)
            };
            if !nodes.iter().all(is_alive) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn new_round(&self, number: u32, seed: u64) -> Round {
        let failover_time = self.settings.failover_time();
        let holder = |n: usize| {
            let collection = Key::new(format!("leases {number}.{n}").as_bytes());
            LeaseHolder::new(collection, failover_time * TTL_FAILOVERS, n.is_multiple_of(3))
        };
        Round {
            draw: SimRng::new(seed, RngStream::Liveness),
            failover_time,
            logs_ttls: self.operator.as_ref().is_none_or(|operator| !operator.is_upgrading()),
            faults: LastingFaults::none(&self.cluster),
            onset: Some(self.cluster.now()),
            keys: key_per_partition(&self.settings.config, &format!("p{number}")),
            ticks_to_sweep: 0,
            bulk_ticks_left: 0,
            probes: Vec::new(),
            served: (0, 0),
            holders: (0..LEASE_HOLDERS).map(holder).collect(),
            lease_calls: Vec::new(),
            status_calls: BTreeMap::new(),
            statuses: StatusChecker::default(),
            false_status: None,
        }
    }

    fn run_round(&mut self, round: &mut Round, number: u32) -> Result<(), Violation> {
        let tick = round.failover_time / TICKS_PER_FAILOVER;
        // A replayed answer of a sick node would be a sign of life that no real connection can give.
        self.cluster.drop_late_messages(tick);
        if number > 0 {
            // The faults then meet leases that exist already.
            self.hold(round, tick)?;
        }
        let faults = LastingFaults::draw(&mut round.draw, &self.cluster, &self.settings);
        let needs_links = self.cluster.memberships().values().all(|m| m.nodes.len() > 1);
        if number > 0
            && needs_links
            && self.has_converged()
            && round.draw.chance(if faults.is_empty() { 1000 } else { 100 })
        {
            return self.lose_quorums(round);
        }
        if number > 0 && self.can_restart_ring(round) && round.draw.chance(150) {
            return self.keep_restarting_ring(round);
        }
        if !round.logs_ttls && faults.has_new_members() {
            // Each start of that node changes the memberships, which restarts all TTLs at the older levels.
            round.holders.iter_mut().for_each(LeaseHolder::keep_renewing);
        }
        let is_long = !faults.is_empty() && round.draw.chance(600);
        let failovers = if is_long { round.draw.between(14, 50) } else { 3 };
        let length = round.failover_time * u32::try_from(failovers).unwrap_or(1);
        if faults.has(Sickness::SlowLink) && self.settings.config.memory_bytes_max == usize::MAX {
            round.bulk_ticks_left = BULK_TICKS;
        }
        round.faults = faults;
        round.faults.impose(&mut round.draw, &mut self.cluster);
        // A link that was clogged is healthy only once its backlog has arrived.
        round.onset = Some(self.cluster.now().max(self.cluster.network().drained_at()));
        self.hold(round, length)?;
        let (all, retried) = round.served;
        if retried > RETRIED_FREE + all * RETRIED_PER_MILLE_MAX / 1000 {
            return violated("harm", format!("{retried} of {all} requests to the core waited for a retry"));
        }
        if length > self.settings.config.replace_after + round.failover_time * REPLACEMENT_FAILOVERS {
            self.check_replaced(&round.faults)?;
        }
        Ok(())
    }

    fn has_converged(&self) -> bool {
        self.why_not_converged().is_none()
    }

    /// Cuts all links for longer than the TTL of the leases, and then heals them.
    fn lose_quorums(&mut self, round: &mut Round) -> Result<(), Violation> {
        self.cluster.coverage().count("lasting loss of all quorums");
        self.cluster.transcript().line(self.cluster.now(), format_args!("all links are cut"));
        let all = &round.faults.core;
        let links =
            all.iter().flat_map(|a| all.iter().filter(move |b| a != *b).map(move |b| (a.addr, b.addr)));
        self.cluster.network().cut(links.collect());
        round.onset = None;
        self.hold(round, round.failover_time * (TTL_FAILOVERS + 1))?;
        self.cluster.network().heal();
        let now = self.cluster.now();
        round.onset = Some(now);
        round.holders.iter_mut().for_each(|holder| holder.on_quorum_returned(now));
        self.hold(round, round.failover_time * 3)
    }

    fn can_restart_ring(&self, round: &Round) -> bool {
        round.logs_ttls
            && self.settings.config.ttl_checkpoint_interval < round.failover_time
            && self.cluster.processes().all(|p| p.me.id.is_durable())
    }

    /// Cuts the power of the whole ring again and again, at intervals that are shorter than the TTL of the
    /// leases.
    fn keep_restarting_ring(&mut self, round: &mut Round) -> Result<(), Violation> {
        self.cluster.coverage().count("lasting restarts of the whole ring");
        let all: Vec<_> = self.cluster.processes().map(|p| (p.me.addr, p.kind)).collect();
        for _ in 0..RING_RESTARTS {
            self.cluster.cut_all_power(Loss::Random);
            all.iter().try_for_each(|(addr, kind)| self.cluster.restart(*addr, *kind, &round.faults.core))?;
            round.onset = Some(self.cluster.now());
            (round.probes, round.statuses) = Default::default();
            self.await_core(false)?;
            self.hold(round, round.failover_time * 8 / 5)?;
        }
        Ok(())
    }

    /// Runs the clients and the crash loops for a time.
    fn hold(&mut self, round: &mut Round, time: Duration) -> Result<(), Violation> {
        let (end, tick) = (self.cluster.now() + time, round.failover_time / TICKS_PER_FAILOVER);
        while self.cluster.now() < end {
            self.check_statuses(round)?;
            self.use_leases(round)?;
            self.check_probes(round)?;
            self.send_probes(round)?;
            self.write_bulk(round)?;
            self.read_stale()?;
            let next = self.cluster.now() + tick;
            while let Some(at) = round.faults.next_change().filter(|at| *at < next) {
                self.sleep_until(at)?;
                round.faults.continue_crash_loops(&mut round.draw, &mut self.cluster)?;
            }
            self.sleep_until(next)?;
            if round.onset.is_none() || !round.faults.is_empty() {
                self.uptime_under_faults +=
                    tick * u32::try_from(self.cluster.processes().count()).unwrap_or(0);
            }
        }
        Ok(())
    }

    /// Fills the slow link, and in the last tick deletes the values again.
    fn write_bulk(&mut self, round: &mut Round) -> Result<(), Violation> {
        let Some(ticks_left) = round.bulk_ticks_left.checked_sub(1) else { return Ok(()) };
        round.bulk_ticks_left = ticks_left;
        self.cluster.coverage().count("bulk writes beside a slow link");
        let (value, condition) = (Value::bytes(&vec![0; BULK_VALUE_BYTES]), Condition::Always);
        let change =
            if ticks_left > 0 { Change::Put { value, condition } } else { Change::Delete { condition } };
        for i in 0..2 * SLOW_LINK_BYTES_PER_SECOND / BULK_VALUE_BYTES {
            let Some(node) = round.draw.pick(&round.faults.core) else { break };
            let key = Key::new(format!("bulk {}", i % BULK_KEYS).as_bytes());
            self.call(node.id, Request::Change { key, change: change.clone() })?;
        }
        Ok(())
    }

    fn check_statuses(&mut self, round: &mut Round) -> Result<(), Violation> {
        let now = self.cluster.now();
        let truth = Truth::of(&self.cluster, &round.faults, round.onset.is_some());
        let is_clogged = round.onset.is_some_and(|onset| now < onset);
        for node in self.cluster.processes().map(|p| p.me).collect::<Vec<_>>() {
            // A durable node may hold its reply until a sync, so each tick reads the report that the last
            // asked for.
            let earlier = round.status_calls.get(&node.id).copied();
            let reply = earlier.and_then(|id| self.take_reply(id));
            if earlier.is_none() || reply.is_some() {
                round.status_calls.insert(node.id, self.call(node.id, Request::Status)?);
            }
            let current = round.status_calls.get(&node.id).and_then(|id| self.take_reply(*id));
            if current.is_some() {
                round.status_calls.remove(&node.id);
            }
            let reply = current.or(reply).flatten();
            let status = if let Some(Reply::Status(status)) = &reply { Some(&**status) } else { None };
            if !is_clogged {
                let result = round.statuses.on_status(
                    (now, round.failover_time),
                    (&truth, &round.faults),
                    node,
                    status,
                );
                round.false_status = round.false_status.take().or(result.err());
            }
        }
        Ok(())
    }

    fn use_leases(&mut self, round: &mut Round) -> Result<(), Violation> {
        let now = self.cluster.now();
        for (id, holder, lease) in core::mem::take(&mut round.lease_calls) {
            match self.take_reply(id) {
                None => round.lease_calls.push((id, holder, lease)),
                Some(None) => {}
                Some(Some(reply)) => {
                    let result = round.holders[holder].on_reply(now, lease, &reply);
                    let point = result.or_else(|text| violated("leases", text))?;
                    point.into_iter().for_each(|point| self.cluster.coverage().count(point));
                }
            }
        }
        for (index, holder) in round.holders.iter_mut().enumerate() {
            if let Some((lease, request)) = holder.poll_request(now)
                && let Some(node) = round.draw.pick(&round.faults.core)
            {
                round.lease_calls.push((self.call(node.id, request)?, index, lease));
            }
        }
        Ok(())
    }

    fn send_probes(&mut self, round: &mut Round) -> Result<(), Violation> {
        let now = self.cluster.now();
        let is_due = round.onset.is_some_and(|onset| now >= onset + round.failover_time);
        let is_meant = |n: &NodeRef| round.faults.is_core(n.id) || round.statuses.has_been_ready(n.id, now);
        let nodes: Vec<NodeRef> = self.cluster.serving().into_iter().filter(is_meant).collect();
        if let Some(gone) = round.faults.core.iter().find(|n| !nodes.iter().any(|m| m.id == n.id)) {
            return violated("serving", format!("the core node {gone} has stopped"));
        }
        if is_due && round.ticks_to_sweep == 0 {
            round.ticks_to_sweep = TICKS_PER_SWEEP;
            for key in &round.keys {
                let writer = round.draw.pick(&round.faults.core);
                for node in &nodes {
                    let is_write = Some(*node) == writer || round.draw.chance(250);
                    round.probes.push((self.probe(*node, key, is_write)?, true));
                }
            }
        } else if let (Some(node), Some(key)) = (round.draw.pick(&nodes), round.draw.pick(&round.keys)) {
            round.ticks_to_sweep -= u32::from(is_due);
            let probe = self.probe(node, &key, !is_due || round.draw.chance(600))?;
            round.probes.extend(is_due.then_some((probe, false)));
        }
        Ok(())
    }

    fn check_probes(&mut self, round: &mut Round) -> Result<(), Violation> {
        for (probe, is_sweep) in core::mem::take(&mut round.probes) {
            let (node, is_core) = (probe.node.id, round.faults.is_core(probe.node.id));
            match self.verdict(
                &probe,
                round.failover_time / 2 + round.faults.round_trip * ROUND_TRIPS_PER_REQUEST_MAX,
            ) {
                None => round.probes.push((probe, is_sweep)),
                Some(Ok(latency)) => {
                    self.cluster.coverage().count(if is_core {
                        "probe served by the core"
                    } else {
                        "probe served by a sick node"
                    });
                    if is_core && !is_sweep {
                        round.served.0 += 1;
                        let attempt_time = self.settings.config.attempt_timeout + round.faults.round_trip * 2;
                        round.served.1 += u64::from(latency >= attempt_time);
                    }
                }
                Some(Err(text)) => {
                    let has_run =
                        self.cluster.process_at(probe.node.addr).is_some_and(|p| p.started <= probe.sent_at);
                    if is_core || has_run && round.statuses.has_been_ready(node, probe.sent_at) {
                        return violated("serving", text);
                    }
                }
            }
        }
        Ok(())
    }

    fn check_replaced(&mut self, faults: &LastingFaults) -> Result<(), Violation> {
        let replicas = usize::from(self.settings.config.replication_factor);
        let is_due = |s: &&SickNode| {
            let peers = faults.core.iter().filter(|n| n.id.kind() == s.node.id.kind()).count();
            peers >= replicas && (s.sickness.is_unreachable() || s.sickness.is_impairment())
        };
        for sick in faults.sick.iter().filter(is_due) {
            if let Some((id, _)) = self.cluster.memberships().iter().find(|(_, m)| m.contains(sick.node.id)) {
                return violated("replacement", format!("{} is still a member of {id}", sick.node));
            }
            self.cluster.coverage().count("sick member replaced");
        }
        Ok(())
    }
}
