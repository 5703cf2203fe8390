//! The scenario `autoscaler`: a platform starts nodes, and stops them with SIGTERM and a later SIGKILL. It runs no command,
//! but an operator changes the number of copies and the placement rule in between.
//!
//! Checks:
//! 1. A node that gets its `stop_timeout` exits by itself, and within ten seconds if the ring can do without it.
//! 2. Afterwards every partition has a quorum. Only an early SIGKILL excuses a loss, or a lack of room for durable replicas.
//! 3. The ring reports such a loss. Durable nodes that are started again end it.
//! 4. Every value that was written before the scaling can be read, and no node ends with a finding.

use super::{FORM_TIME, HEAL_TIME, POLL_INTERVAL, Run};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::network::{address, host};
use crate::process::Process;
use crate::rng::{RngStream, SimRng};
use crate::settings::autoscaler::{Scaling, Strain, VALUE_BYTES};
use crate::workload::keys_in;
use core::time::Duration;
use messages::api::layout::LayoutChange;
use messages::api::{NodeStatus, Phase};
use messages::{Reply, Request};
use ring::layout::PlacementRule;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeSet;
use store::{Change, Condition, Key, Value};

/// The platform's grace period exceeds `stop_timeout` by this much.
const EXIT_TIME: Duration = Duration::from_secs(2);
/// A node that no partition needs exits within this time.
const PROMPT_EXIT_TIME: Duration = Duration::from_secs(10);
/// The hosts that share in the slow links. No run starts more.
const HOSTS_MAX: u16 = 64;
const TRIES_MAX: usize = 20;

/// One action of the platform.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// Starts nodes at once, or in quick succession.
    Grow,
    /// Stops nodes in the same way.
    Shrink,
    /// Starts nodes, and stops as many of the others as soon as the new ones serve.
    Replace,
    /// Stops nodes, and kills them before their time.
    ShrinkInHaste,
}

const STEPS: [Step; 6] =
    [Step::Grow, Step::Grow, Step::Shrink, Step::Shrink, Step::Replace, Step::ShrinkInHaste];

/// Whether a run can go on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Survival {
    Intact,
    /// Memory-only nodes were killed before they could hand over a quorum.
    Lost,
}

#[derive(Debug)]
struct Autoscaler {
    draw: SimRng,
    plan: Scaling,
    last_host: u16,
}

/// A node that the platform stops.
#[derive(Clone, Copy, Debug)]
struct Victim {
    node: NodeRef,
    signal_at: Time,
    /// When the ring last needed a stopping node for a quorum, or this one's signal. `None` before that signal.
    needed_at: Option<Time>,
}

impl<M: Machine> Run<M> {
    pub(super) fn autoscale(&mut self) -> Result<Survival, Violation> {
        let Some(plan) = self.settings.scaling.clone() else { return Ok(Survival::Intact) };
        let mut a =
            Autoscaler { draw: SimRng::new(self.settings.seed, RngStream::Autoscaler), plan, last_host: 0 };
        let (least, most) = (self.size_min(), self.size_max());
        let size = if a.plan.strain == Strain::None { least + a.draw.index(most - least + 1) } else { most };
        self.form_at_once(&mut a, size)?;
        // Durable nodes join one by one, and the first ones hold everything until the series has ended.
        self.run_for(Duration::from_secs(3))?;
        self.write_values(&mut a)?;
        if let Strain::SlowLinks(rate) = a.plan.strain {
            for to in 1..=HOSTS_MAX {
                let others = (1..=HOSTS_MAX).filter(|from| *from != to);
                self.cluster.limit_rate(others.map(|from| (address(from), address(to))).collect(), rate);
            }
        }
        self.start_load();
        for _ in 0..a.plan.steps {
            self.run_for(a.draw.millis(0, 3000))?;
            if a.draw.chance(400) {
                self.change_layout(&mut a)?;
            }
            let step = a.draw.pick(&STEPS).unwrap_or(Step::Grow);
            if self.take_step(&mut a, step)? == Survival::Lost {
                return Ok(Survival::Lost);
            }
        }
        self.end_faults()?;
        self.cluster.lift_rate_limits();
        if a.plan.strain == Strain::NearlyFull {
            // Demand returns. The new hosts may be smaller than those that have gone.
            let missing = 2 * most - self.size();
            self.grow(&mut a, missing)?;
        }
        self.await_no_findings()?;
        self.read_values(&a)?;
        Ok(Survival::Intact)
    }

    fn take_step(&mut self, a: &mut Autoscaler, step: Step) -> Result<Survival, Violation> {
        let (room, surplus) =
            (self.size_max().saturating_sub(self.size()), self.size().saturating_sub(self.size_min()));
        // The extremes are the hardest.
        let mut up_to = |most: usize| if a.draw.chance(500) { most } else { 1 + a.draw.index(most) };
        match step {
            Step::Grow if room == 0 && surplus > 0 => self.take_step(a, Step::Shrink),
            Step::Shrink | Step::ShrinkInHaste if surplus == 0 && room > 0 => self.take_step(a, Step::Grow),
            Step::Grow => {
                let count = up_to(room).min(room);
                self.grow(a, count).map(|()| Survival::Intact)
            }
            Step::Shrink | Step::ShrinkInHaste if a.plan.strain == Strain::NearlyFull => {
                // One copy of everything still fits.
                let count = up_to(2).min(surplus).min((self.size() + 2).saturating_sub(self.size_max()));
                self.shrink(a, &self.cluster.serving(), count, false)
            }
            Step::Shrink | Step::ShrinkInHaste => {
                let count = up_to(surplus).min(surplus);
                self.shrink(a, &self.cluster.serving(), count, matches!(step, Step::ShrinkInHaste))
            }
            Step::Replace => {
                let (old, count) = (self.cluster.serving(), up_to(self.size().min(room.max(3))));
                // The number of copies may have been raised beyond the running nodes.
                self.grow(a, count + self.size_min().saturating_sub(self.size()))?;
                self.shrink(a, &old, count, false)
            }
        }
    }

    /// Asks any node for another layout, which it may refuse. The next step begins while the replicas move.
    fn change_layout(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        let mut change = LayoutChange::default();
        if a.draw.chance(650) {
            let copies: u32 =
                if self.cluster.copies() == 3 { a.draw.pick(&[4, 5, 5, 7]).unwrap_or(5) } else { 3 };
            change.copies = copies.try_into().ok();
        } else {
            change.rule =
                a.draw.pick(&[PlacementRule::Scattered, PlacementRule::Scattered, PlacementRule::Successors]);
        }
        let Some(node) = a.draw.pick(&self.cluster.serving()) else { return Ok(()) };
        let reply = self.ask(node.id, Request::ChangeLayout { change, is_dry_run: false })?;
        let Some(Reply::Layout(report)) = reply else { return Ok(()) };
        if report.is_changed {
            self.cluster.coverage().count(if change.copies.is_some() {
                "copies changed"
            } else {
                "placement rule changed"
            });
            self.until_with_heal_fallback("the layout did not spread", |r| {
                r.cluster
                    .processes()
                    .filter_map(|p| p.machine.core())
                    .all(|node| node.layout() >= report.wanted)
            })?;
        }
        Ok(())
    }

    fn size(&self) -> usize {
        self.cluster.processes().count()
    }

    fn size_min(&self) -> usize {
        self.cluster.copies().max(3)
    }

    fn size_max(&self) -> usize {
        usize::from(self.settings.nodes).max(self.size_min())
    }

    fn is_durable(&self) -> bool {
        self.settings.plan.is_some()
    }

    fn start_host(&mut self, host: u16, seeds: &[u16]) -> Result<(), Violation> {
        let creates = seeds == [host];
        if !self.is_durable() {
            return self.cluster.start(host, seeds, creates).map(drop);
        }
        let started = self.cluster.start_durable(host, host, seeds, creates)?;
        started.map(drop).or_else(|exit| violated("restart", format!("host {host} exits: {exit:?}")))
    }

    fn serving_hosts(&self) -> Vec<u16> {
        self.cluster.serving().iter().map(|n| host(n.addr)).collect()
    }

    fn form_at_once(&mut self, a: &mut Autoscaler, size: usize) -> Result<(), Violation> {
        for _ in 0..size {
            a.last_host += 1;
            self.start_host(a.last_host, &[1])?;
        }
        self.until(FORM_TIME, "the ring did not form", |r| r.why_not_converged().is_none())
    }

    /// Starts nodes, and waits until they serve. They may not have any replica yet.
    fn grow(&mut self, a: &mut Autoscaler, count: usize) -> Result<(), Violation> {
        let (seeds, pause_ms_max) = (self.serving_hosts(), a.draw.pick(&[0, 100, 700]).unwrap_or(0));
        for _ in 0..count {
            self.cluster.coverage().count("node started");
            a.last_host += 1;
            self.start_host(a.last_host, &seeds)?;
            self.sleep(a.draw.millis(0, pause_ms_max))?;
        }
        self.until_with_heal_fallback("the ring did not grow", |r| r.cluster.serving().len() == r.size())
    }

    /// Ends the faults. A node that is cut off may rightly give up its handover.
    fn end_faults(&mut self) -> Result<(), Violation> {
        self.nemesis.suspend(&mut self.cluster, Duration::MAX)?;
        self.cluster.drop_late_messages(POLL_INTERVAL);
        if self.nemesis.is_fault_recent(self.cluster.now()) || self.settings.network.is_faulty() {
            self.run_for(self.settings.failover_time())?;
        }
        Ok(())
    }

    fn shrink(
        &mut self,
        a: &mut Autoscaler,
        among: &[NodeRef],
        count: usize,
        is_hasty: bool,
    ) -> Result<Survival, Violation> {
        self.end_faults()?;
        let began = self.cluster.now();
        let (mut candidates, pause_ms_max) = (among.to_vec(), a.draw.pick(&[0, 0, 100, 3000]).unwrap_or(0));
        let (mut victims, mut signal_at) = (Vec::new(), began);
        for _ in 0..count.min(among.len()) {
            let node = candidates.swap_remove(a.draw.index(candidates.len()));
            victims.push(Victim { node, signal_at, needed_at: None });
            signal_at = signal_at + a.draw.millis(0, pause_ms_max);
        }
        let grace =
            if is_hasty { a.draw.millis(0, 4000) } else { self.settings.config.stop_timeout + EXIT_TIME };
        let was_killed = self.stop_all(victims.clone(), grace, is_hasty)?;
        let is_excused = was_killed || self.is_durable() && a.plan.strain == Strain::NearlyFull;
        // A partition needs a moment to drop a member that has announced its end.
        let has_quorums = |r: &mut Run<M>| r.cluster.has_all_quorums();
        if !self.is_in_time(self.settings.failover_time() * 4, has_quorums)? {
            if !is_excused {
                let why = self.why_not_converged().unwrap_or_default();
                return violated("handover", format!("a quorum is lost: {why}\n{}", self.cluster.describe()));
            }
            self.cluster.coverage().count("quorum lost for lack of time or room");
            self.await_statuses("the loss of a quorum is not reported", |s| s.partitions_without_quorum > 0)?;
            if !self.is_durable() {
                return Ok(Survival::Lost);
            }
            let seeds = self.serving_hosts();
            victims.iter().try_for_each(|victim| self.start_host(host(victim.node.addr), &seeds))?;
            self.until(HEAL_TIME, "the stopped nodes did not restore the quorums", has_quorums)?;
        }
        if was_killed {
            // The ring cannot tell these nodes from slow ones, so further stops could cost it a quorum.
            self.until(HEAL_TIME * 4, "the killed nodes were not replaced", |r| {
                r.why_not_converged().is_none()
            })?;
        }
        if is_excused {
            self.nemesis.record_outage(began, self.cluster.now() + self.settings.failover_time());
        }
        self.nemesis.suspend(&mut self.cluster, Duration::ZERO)?;
        self.cluster.network().set_conditions(self.settings.network);
        Ok(Survival::Intact)
    }

    /// Signals each victim at its time, and waits until all have ended. Returns whether one was killed.
    fn stop_all(
        &mut self,
        mut victims: Vec<Victim>,
        grace: Duration,
        is_hasty: bool,
    ) -> Result<bool, Violation> {
        let mut was_killed = false;
        while !victims.is_empty() {
            let now = self.cluster.now();
            for victim in victims.iter_mut().filter(|v| v.needed_at.is_none() && v.signal_at <= now) {
                victim.needed_at = Some(now);
                self.cluster.coverage().count("SIGTERM");
                self.cluster.request(victim.node.id, Request::Stop)?;
            }
            let stopping: BTreeSet<NodeId> =
                victims.iter().filter(|v| v.needed_at.is_some()).map(|v| v.node.id).collect();
            let is_needed = self.cluster.replication_health(&stopping).spare_min < 0;
            for Victim { node, signal_at, needed_at } in &mut victims {
                let Some(needed_at) = needed_at.as_mut() else { continue };
                if is_needed {
                    *needed_at = now;
                }
                let is_overdue = now.since(*signal_at) >= grace;
                if is_overdue && is_hasty {
                    was_killed = true;
                    self.cluster.coverage().count("SIGKILL");
                    self.cluster.crash(node.id);
                } else if is_overdue || now.since(*needed_at) > PROMPT_EXIT_TIME {
                    let text = format!("{node} still runs {:?} after SIGTERM", now.since(*signal_at));
                    return violated("exit", format!("{text}\n{}", self.cluster.describe()));
                }
            }
            let signals = victims.iter().filter(|v| v.needed_at.is_none()).map(|v| v.signal_at);
            self.sleep_until(signals.fold(now + POLL_INTERVAL, Time::min))?;
            for ended in
                victims.extract_if(.., |v| self.cluster.process_at(v.node.addr).is_none()).collect::<Vec<_>>()
            {
                if self.cluster.now().since(ended.signal_at) > PROMPT_EXIT_TIME {
                    self.cluster.coverage().count("stop of more than ten seconds");
                }
            }
        }
        Ok(was_killed)
    }

    /// The keys that are written before the ring scales, spread evenly over the partitions, with their values.
    fn values(&self, a: &Autoscaler) -> Vec<(Key, Value)> {
        let config = &self.settings.config;
        let partitions = (0..config.partitions).map(PartitionId).cycle();
        let entry = |(n, id): (usize, PartitionId)| {
            let key = keys_in(config, id, format!("value {n}")).next()?;
            Some((key, Value::bytes(&vec![n.to_le_bytes()[0]; VALUE_BYTES])))
        };
        (0..a.plan.values).zip(partitions).filter_map(entry).collect()
    }

    /// Repeats a request at the serving nodes until it does not fail.
    fn ask_any(&mut self, request: &Request) -> Result<Option<Reply>, Violation> {
        let mut reply = None;
        for node in self.cluster.serving().into_iter().cycle().take(TRIES_MAX) {
            reply = self.ask(node.id, request.clone())?;
            if !matches!(reply, None | Some(Reply::Failed(_))) {
                break;
            }
        }
        Ok(reply)
    }

    fn ask(&mut self, node: NodeId, request: Request) -> Result<Option<Reply>, Violation> {
        let id = self.call(node, request)?;
        while self.awaited.get(&id) == Some(&None) {
            self.advance()?;
        }
        Ok(self.take_reply(id).flatten())
    }

    /// Writes the values. Zones and sizes may fill one node early, so the plan keeps the number that was acknowledged.
    fn write_values(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        for (written, (key, value)) in self.values(a).into_iter().enumerate() {
            let is_full = |p: &Process<M>| {
                let limit_bytes =
                    self.settings.topology.config_at(p.me.addr, &self.settings.config).memory_bytes_max;
                // A durable follower applies its entries only when it learns that they are decided.
                let undecided = p.machine.partitions().flat_map(|p| p.log.undecided());
                let undecided_bytes: usize = undecided.map(|(_, entry)| entry.size_bytes()).sum();
                p.machine.memory_usage().live_bytes + undecided_bytes + VALUE_BYTES > limit_bytes / 5 * 4
            };
            if self.cluster.processes().any(is_full) {
                a.plan.values = written;
                break;
            }
            let change = Change::Put { value, condition: Condition::Always };
            let reply = self.ask_any(&Request::Change { key, change })?;
            if !matches!(reply, Some(Reply::Changed { .. })) {
                return violated("I6", format!("a write to the new ring was answered {reply:?}"));
            }
        }
        // The nodes report their loads.
        self.run_for(Duration::from_secs(2))
    }

    fn read_values(&mut self, a: &Autoscaler) -> Result<(), Violation> {
        for (key, written) in self.values(a) {
            let reply = self.ask_any(&Request::Get { key: key.clone() })?;
            if !matches!(reply, Some(Reply::Value { value: Some(value), .. }) if value == written) {
                return violated("handover", format!("{key:?} is lost\n{}", self.cluster.describe()));
            }
        }
        Ok(())
    }

    /// Waits until the status of every node passes a test.
    fn await_statuses(
        &mut self,
        otherwise: &str,
        passes: impl Fn(&NodeStatus) -> bool,
    ) -> Result<(), Violation> {
        let end = self.cluster.now() + HEAL_TIME;
        let mut nodes = self.cluster.serving();
        while let Some(node) = nodes.last() {
            let reply = self.ask(node.id, Request::Status)?;
            if matches!(&reply, Some(Reply::Status(status)) if passes(status)) {
                nodes.pop();
            } else if self.cluster.now() > end {
                return violated("status", format!("{otherwise}: {reply:?}\n{}", self.cluster.describe()));
            } else {
                self.sleep(POLL_INTERVAL * 5)?;
            }
        }
        Ok(())
    }

    fn await_no_findings(&mut self) -> Result<(), Violation> {
        self.is_loading = false;
        self.await_statuses("the ring ends with a finding", has_no_findings)
    }
}

/// Whether none of the findings that the server derives from the core's status applies.
fn has_no_findings(s: &NodeStatus) -> bool {
    let (d, a) = (&s.durability, &s.availability);
    s.phase == Phase::Member
        && s.is_fully_replicated
        && s.partitions_without_quorum + s.members_suspected + a.partitions_unserved == 0
        && s.degraded.is_empty()
        && s.foreign_ring.is_none()
        && d.absent.is_empty()
        && d.pending_removals.is_empty()
        && d.partitions_recovering + d.partitions_damaged == 0
        && (d.members_durable == 0 || d.partitions_volatile == 0)
        && a.impaired.is_empty()
        && a.relayed_links.is_empty()
        && a.replicas_refused.is_empty()
        && a.stuck.is_empty()
        && a.stopped.is_empty()
}
