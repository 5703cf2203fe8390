//! The scenario `autoscaler`: a platform starts nodes, and stops them with SIGTERM and a later SIGKILL.
//! Faults continue meanwhile, and an operator changes the number of copies and the placement rule.
//!
//! This module plans the steps. `agenda` carries one out, `exits` judges each exit, and `values` has the
//! ring's data.
//!
//! Checks:
//! 1. Every exit passes the checks of `exits`.
//! 2. After a step every partition has a quorum, unless an exit has an excuse.
//! 3. The ring reports such a loss. Durable nodes that are started again end it.
//! 4. One added node makes a full ring accept writes to every partition.
//! 5. Every value that was written before the scaling can be read, and no node ends with a finding.

mod actions;
mod agenda;
mod exits;
mod values;

use super::{FORM_TIME, HEAL_TIME, POLL_INTERVAL, Run};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::network::{address, host};
use crate::rng::{RngStream, SimRng};
use crate::settings::autoscaler::{Scaling, Strain};
use actions::{Action, SecondFault, Stopped};
use core::ops::Range;
use core::time::Duration;
use exits::Victim;
use messages::api::{NodeStatus, Phase};
use messages::{Reply, Request, RequestId};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeSet;
use store::{Key, Value};

/// The platform's grace period exceeds `stop_timeout` by this much, as in the deployment files.
const EXIT_TIME: Duration = Duration::from_secs(10);
/// The hosts that share in the slow links. No run with slow links starts more.
const HOSTS_MAX: u16 = 64;
/// How long a ring that lacks room gets to use a new node, before the next one is added.
const GROWTH_INTERVAL: Duration = Duration::from_secs(15);

/// One decision of the platform.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// Memory-only nodes had to end before they could hand over a quorum.
    Lost,
}

#[derive(Debug)]
struct Autoscaler {
    draw: SimRng,
    plan: Scaling,
    last_host: u16,
    /// What is still to be done in this step, and when.
    agenda: Vec<(Time, Action)>,
    /// The nodes that have had their signal, and still run.
    victims: Vec<Victim>,
    /// The durable nodes that were scaled away. The platform keeps their volumes.
    stopped: Vec<Stopped>,
    /// The nodes that a fault has killed, and when.
    crashed: Vec<(NodeId, Time)>,
    /// The open requests for another layout, each with its name in the coverage.
    layout_changes: Vec<(RequestId, &'static str)>,
    /// Whether any node was killed in this run.
    has_killed: bool,
    /// The nodes that a second fault keeps from voting, and during which time.
    silenced: Vec<(NodeId, Range<Time>)>,
    /// The partitions that an exit or a kill in this step may rightly have cost their quorum.
    excused: BTreeSet<PartitionId>,
    /// The values that were acknowledged before the ring began to scale.
    values: Vec<(Key, Value)>,
}

impl<M: Machine> Run<M> {
    pub(super) fn autoscale(&mut self) -> Result<Survival, Violation> {
        let Some(plan) = self.settings.scaling.clone() else { return Ok(Survival::Intact) };
        let a = &mut Autoscaler {
            draw: SimRng::new(self.settings.seed, RngStream::Autoscaler),
            plan,
            last_host: 0,
            agenda: Vec::new(),
            victims: Vec::new(),
            stopped: Vec::new(),
            crashed: Vec::new(),
            layout_changes: Vec::new(),
            has_killed: false,
            silenced: Vec::new(),
            excused: BTreeSet::new(),
            values: Vec::new(),
        };
        self.form_with_values(a)?;
        self.start_load();
        if a.plan.strain == Strain::Full {
            self.plan_starts(a, 1);
            self.plan_second_fault(a);
            self.carry_out_agenda(a)?;
            self.require_writes_to_every_partition()?;
            self.cluster.coverage().count("full ring relieved by one node");
        }
        for _ in 0..a.plan.steps {
            self.run_for(a.draw.millis(0, 3000))?;
            if self.take_step(a)? == Survival::Lost {
                return Ok(Survival::Lost);
            }
        }
        self.end_faults()?;
        self.cluster.lift_rate_limits();
        self.is_loading = false;
        self.grow_until_healthy(a)?;
        self.read_values(a)?;
        Ok(Survival::Intact)
    }

    fn form_with_values(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        let (least, most) = (self.size_min(), self.size_max());
        let size = if a.plan.strain == Strain::None { least + a.draw.index(most - least + 1) } else { most };
        for _ in 0..size {
            a.last_host += 1;
            self.start_host(a, a.last_host, a.last_host, &[1])?;
        }
        self.until(FORM_TIME, "the ring did not form", |r| r.why_not_converged().is_none())?;
        // Durable nodes join one by one, and the first ones hold everything until the series has ended.
        self.run_for(Duration::from_secs(3))?;
        self.write_values(a)?;
        if let Strain::SlowLinks(rate) = a.plan.strain {
            for to in 1..=HOSTS_MAX {
                let others = (1..=HOSTS_MAX).filter(|from| *from != to);
                self.cluster.limit_rate(others.map(|from| (address(from), address(to))).collect(), rate);
            }
        }
        Ok(())
    }

    fn take_step(&mut self, a: &mut Autoscaler) -> Result<Survival, Violation> {
        let began = self.cluster.now();
        let (room, surplus) =
            (self.size_max().saturating_sub(self.size()), self.size().saturating_sub(self.size_min()));
        let step = match a.draw.pick(&STEPS).unwrap_or(Step::Grow) {
            Step::Grow if room == 0 && surplus > 0 => Step::Shrink,
            Step::Shrink | Step::ShrinkInHaste if surplus == 0 && room > 0 => Step::Grow,
            step @ (Step::Grow | Step::Shrink | Step::Replace | Step::ShrinkInHaste) => step,
        };
        if a.draw.chance(400) {
            a.agenda.push((began + a.draw.millis(0, 3000), Action::ChangeLayout));
        }
        match step {
            Step::Grow => {
                let count = draw_count(a, room);
                self.plan_starts(a, count);
            }
            Step::Shrink | Step::ShrinkInHaste => {
                let mut most = surplus;
                if a.plan.strain.is_short_of_memory() {
                    // One copy of everything still fits.
                    most = most.min((self.size() + 2).saturating_sub(self.size_max()));
                }
                let count = draw_count(a, most);
                let among = self.running_nodes();
                self.plan_stops(a, among, count, step == Step::ShrinkInHaste);
            }
            Step::Replace => {
                let (old, count) = (self.running_nodes(), draw_count(a, self.size().min(room.max(3))));
                // The number of copies may have been raised beyond the running nodes.
                self.plan_starts(a, count + self.size_min().saturating_sub(self.size()));
                self.carry_out_agenda(a)?;
                self.until_with_heal_fallback("the ring did not grow", Run::have_all_joined)?;
                self.plan_stops(a, old, count, false);
            }
        }
        self.plan_second_fault(a);
        self.carry_out_agenda(a)?;
        self.check_quorums(a, began)
    }

    /// Plans the start of nodes, of which some get the volumes of earlier ones. The next step does not wait
    /// for them.
    fn plan_starts(&mut self, a: &mut Autoscaler, count: usize) {
        let (mut at, pause_ms_max) = (self.cluster.now(), a.draw.pick(&[0, 100, 700]).unwrap_or(0));
        for _ in 0..count {
            let old = if !a.stopped.is_empty() && a.draw.chance(600) {
                Some(a.stopped.swap_remove(a.draw.index(a.stopped.len())))
            } else {
                None
            };
            let host = match old {
                // Another host may have too little memory for the volume.
                Some(old) if a.plan.strain.is_short_of_memory() || a.draw.chance(500) => old.host,
                Some(_) | None => {
                    a.last_host += 1;
                    a.last_host
                }
            };
            if old.is_some() {
                self.cluster.coverage().count("node started with an old volume");
            }
            a.agenda.push((at, Action::Start { host, volume: old.map_or(host, |old| old.volume) }));
            at = at + a.draw.millis(0, pause_ms_max);
        }
    }

    /// Plans the stop of up to `count` of these nodes. Sometimes a node that is to stay is evicted too, and
    /// comes back.
    fn plan_stops(&mut self, a: &mut Autoscaler, mut among: Vec<NodeRef>, count: usize, is_hasty: bool) {
        let full_grace = self.settings.config.stop_timeout + EXIT_TIME;
        let grace = if is_hasty { a.draw.millis(0, 4000) } else { full_grace };
        // The pause lets a second fault begin before the signals too.
        let mut at = self.cluster.now() + a.draw.millis(0, 1500);
        let pause_ms_max = a.draw.pick(&[0, 0, 100, 3000]).unwrap_or(0);
        let joined = self.cluster.processes().filter(|p| p.ring.is_some() && !p.is_leaving);
        let mut staying: Vec<NodeRef> = joined.map(|p| p.me).collect();
        for _ in 0..count.min(among.len()) {
            let node = among.swap_remove(a.draw.index(among.len()));
            // The manual asks for as many members as copies, and a node that is still joining is not a
            // member.
            if staying.contains(&node) && staying.len() <= self.size_min() {
                continue;
            }
            staying.retain(|other| *other != node);
            a.agenda.push((at, Action::Signal { node, grace, restart_after: None }));
            at = at + a.draw.millis(0, pause_ms_max);
        }
        if a.draw.chance(300)
            && let Some(node) = a.draw.pick(&staying)
        {
            let restart_after = Some(a.draw.millis(600, 5000));
            let eviction = Action::Signal { node, grace: full_grace, restart_after };
            a.agenda.push((self.cluster.now() + a.draw.millis(0, 8000), eviction));
        }
    }

    fn plan_second_fault(&mut self, a: &mut Autoscaler) {
        if a.draw.chance(750)
            && let Some(fault) = a.draw.pick(&SecondFault::ALL)
        {
            let action = Action::Inject { fault, duration: a.draw.millis(500, 15_000) };
            a.agenda.push((self.cluster.now() + a.draw.millis(0, 3000), action));
        }
    }

    /// Ends a step. Only if it may have cost a quorum do the faults pause, to find out whether the run can go
    /// on.
    fn check_quorums(&mut self, a: &mut Autoscaler, began: Time) -> Result<Survival, Violation> {
        let excused = core::mem::take(&mut a.excused);
        if self.partitions_without_majority().is_empty() {
            return Ok(Survival::Intact);
        }
        self.end_faults()?;
        a.silenced.clear();
        // A partition needs a moment to drop a member that has announced its end.
        let has_quorums = |r: &mut Run<M>| r.cluster.has_all_quorums();
        if !self.is_in_time(self.settings.failover_time() * 4, has_quorums)? {
            let lost = self.partitions_without_majority();
            if lost.is_empty() || !lost.is_subset(&excused) {
                return violated("handover", format!("{lost:?} have no quorum\n{}", self.cluster.describe()));
            }
            self.cluster.coverage().count("quorum lost for lack of time or room");
            self.await_statuses("the loss of a quorum is not reported", |s| s.partitions_without_quorum > 0)?;
            if !self.is_durable() {
                return Ok(Survival::Lost);
            }
            self.start_missed_nodes(a, began)?;
            self.until(HEAL_TIME, "the stopped nodes did not restore the quorums", has_quorums)?;
        }
        self.nemesis.record_outage(began, self.cluster.now() + self.settings.failover_time());
        self.nemesis.suspend(&mut self.cluster, Duration::ZERO)?;
        self.cluster.network().set_conditions(self.settings.network);
        Ok(Survival::Intact)
    }

    /// Starts the durable nodes again that have stopped since `began`, or that a partition still has as
    /// members.
    fn start_missed_nodes(&mut self, a: &mut Autoscaler, began: Time) -> Result<(), Violation> {
        let memberships = self.cluster.memberships();
        let is_missed =
            |old: &mut Stopped| old.at >= began || memberships.values().any(|m| m.contains(old.id));
        let missed: Vec<Stopped> = a.stopped.extract_if(.., is_missed).collect();
        let seeds = self.seed_hosts();
        missed.iter().try_for_each(|old| self.start_host(a, old.host, old.volume, &seeds))
    }

    /// Demand returns. A ring that lacks room gets one node after another, which may be smaller than those
    /// that have gone.
    fn grow_until_healthy(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        self.plan_starts(a, self.size_min().saturating_sub(self.size()));
        self.carry_out_agenda(a)?;
        self.until(FORM_TIME, "the ring did not grow", Run::have_all_joined)?;
        while a.plan.strain.is_short_of_memory() && self.size() < 2 * self.size_max() && self.lacks_room()? {
            self.cluster.coverage().count("node added for lack of room");
            self.plan_starts(a, 1);
            self.carry_out_agenda(a)?;
            self.until(FORM_TIME, "the ring did not grow", Run::have_all_joined)?;
        }
        self.await_statuses("the ring ends with a finding", has_no_findings)
    }

    /// Whether a finding lasts, or a node has too little memory left for the writes of the last checks.
    fn lacks_room(&mut self) -> Result<bool, Violation> {
        if self.failing_status(GROWTH_INTERVAL, has_no_findings)?.is_some() {
            return Ok(true);
        }
        if !self.has_node_above(95, 0) {
            return Ok(false);
        }
        self.run_for(GROWTH_INTERVAL)?;
        Ok(self.has_node_above(95, 0))
    }

    fn end_faults(&mut self) -> Result<(), Violation> {
        self.nemesis.suspend(&mut self.cluster, Duration::MAX)?;
        self.cluster.drop_late_messages(POLL_INTERVAL);
        if self.has_recent_fault() {
            self.run_for(self.settings.failover_time())?;
        }
        Ok(())
    }

    fn has_recent_fault(&self) -> bool {
        let now = self.cluster.now();
        self.nemesis.is_fault_recent(now)
            || self.nemesis.overlaps_outage(now, now)
            || self.settings.network.is_faulty()
    }

    /// The nodes that have not been told to leave.
    fn running_nodes(&self) -> Vec<NodeRef> {
        self.cluster.processes().filter(|p| !p.is_leaving).map(|p| p.me).collect()
    }

    fn have_all_joined(&mut self) -> bool {
        self.cluster.processes().all(|p| p.ring.is_some())
    }

    /// What a DNS name of all members would resolve to.
    fn seed_hosts(&self) -> Vec<u16> {
        let members = self.cluster.processes().filter(|p| p.ring.is_some() && !p.is_leaving);
        members.map(|p| host(p.me.addr)).collect()
    }

    fn size(&self) -> usize {
        self.running_nodes().len()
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

    fn ask(&mut self, node: NodeId, request: Request) -> Result<Option<Reply>, Violation> {
        let id = self.call(node, request)?;
        while self.awaited.get(&id) == Some(&None) {
            self.advance()?;
        }
        Ok(self.take_reply(id).flatten())
    }

    /// Waits until the status of every node passes a test.
    fn await_statuses(&mut self, otherwise: &str, passes: fn(&NodeStatus) -> bool) -> Result<(), Violation> {
        match self.failing_status(HEAL_TIME, passes)? {
            None => Ok(()),
            Some(status) => violated("status", format!("{otherwise}: {status}\n{}", self.cluster.describe())),
        }
    }

    /// The status of a node that has not passed a test within `limit`, if there is one.
    fn failing_status(
        &mut self,
        limit: Duration,
        passes: fn(&NodeStatus) -> bool,
    ) -> Result<Option<String>, Violation> {
        let end = self.cluster.now() + limit;
        let mut nodes = self.cluster.serving();
        while let Some(node) = nodes.last() {
            let reply = self.ask(node.id, Request::Status)?;
            if matches!(&reply, Some(Reply::Status(status)) if passes(status)) {
                nodes.pop();
            } else if self.cluster.now() > end {
                return Ok(Some(format!("{reply:?}")));
            } else {
                self.sleep(POLL_INTERVAL * 5)?;
            }
        }
        Ok(None)
    }
}

/// A number of nodes up to `most`. The extremes are the hardest, so they are the most likely.
fn draw_count(a: &mut Autoscaler, most: usize) -> usize {
    match a.draw.below(4) {
        _ if most == 0 => 0,
        0 => 1,
        1 => 1 + a.draw.index(most),
        _ => most,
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
