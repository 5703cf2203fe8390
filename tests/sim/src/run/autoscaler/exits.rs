//! Judges the exits of stopping nodes, from the state of all processes instead of the node's own view.
//!
//! Checks:
//! 1. At an exit, each of the node's partitions has a quorum without it. Otherwise its timeout has expired,
//!    or too few members could have relieved it. In a ring without room, a memory-only node may also leave a
//!    partition to its only other member, which then has to regain the quorum.
//! 2. A node exits by itself within its grace period, unless it is memory-only and a fault has blocked its
//!    handover. Without a recent fault, it exits within ten seconds once no partition needs a stopping node.

use super::Autoscaler;
use super::actions::{Action, Stopped};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::network::host;
use crate::process::{Process, ProcessKind};
use crate::run::Run;
use crate::run_kind::Profile;
use core::ops::Range;
use core::time::Duration;
use messages::api::Phase;
use paxos::Membership;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// A node that no partition needs exits within this time.
const PROMPT_EXIT_TIME: Duration = Duration::from_secs(10);
/// The manual lets memory-only nodes give up one after another in this last part of their timeout.
const TURNS_TIME: Duration = Duration::from_secs(10);

/// A node has noticed within this time that another one does not vote, with the slowest failure detector of
/// any seed.
const DETECTION_TIME: Duration = Duration::from_secs(4);

/// A node that has had its signal.
#[derive(Clone, Debug)]
pub(super) struct Victim {
    pub(super) node: NodeRef,
    kind: ProcessKind,
    started: Time,
    signal_at: Time,
    grace: Duration,
    restart_after: Option<Duration>,
    /// When a partition last needed a stopping node, or a fault could have made it seem so.
    needed_at: Time,
    /// The partitions of which it had replicas at the last poll, with their members.
    held: BTreeMap<PartitionId, Membership>,
    /// The nodes with which its process had had a handshake by then. It cannot count on others.
    known: BTreeSet<NodeId>,
}

impl Victim {
    pub(super) fn new<M: Machine>(
        process: &Process<M>,
        now: Time,
        grace: Duration,
        restart_after: Option<Duration>,
    ) -> Victim {
        let (node, kind, held, known) = (process.me, process.kind, BTreeMap::new(), BTreeSet::new());
        let mut victim = Victim {
            node,
            kind,
            started: process.started,
            signal_at: now,
            grace,
            restart_after,
            needed_at: now,
            held,
            known,
        };
        victim.observe(process);
        victim
    }

    fn observe<M: Machine>(&mut self, process: &Process<M>) {
        self.held = process.machine.partitions().map(|p| (p.id, p.log.members().clone())).collect();
        self.known = process.connections.keys().copied().collect();
    }
}

/// Whether a process still votes. A memory-only one stops that some time before it exits.
fn is_voting<M: Machine>(process: &Process<M>) -> bool {
    process.machine.core().is_none_or(|core| core.phase() != Phase::Left)
}

impl<M: Machine> Run<M> {
    /// Kills the nodes whose short grace period has ended, and checks that no other node stays for too long.
    pub(super) fn watch_victims(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        self.judge_exits(a)?;
        if a.victims.is_empty() {
            return Ok(());
        }
        let now = self.cluster.now();
        let stopping: BTreeSet<NodeId> = a.victims.iter().map(|v| v.node.id).collect();
        let may_be_needed =
            self.has_recent_fault() || self.cluster.replication_health(&stopping).spare_min < 0;
        for mut victim in core::mem::take(&mut a.victims) {
            if may_be_needed {
                victim.needed_at = now;
            }
            let elapsed = now.since(victim.signal_at);
            let is_hasty = elapsed >= victim.grace && victim.grace < self.settings.config.stop_timeout;
            let is_overdue = elapsed >= victim.grace + self.paused_time_max();
            let may_keep_data =
                !self.is_durable() && (a.has_killed || self.settings.profile != Profile::Steady);
            if is_hasty || is_overdue && may_keep_data {
                self.cluster.coverage().count("SIGKILL");
                self.cluster.crash(victim.node.id);
                self.nemesis.record_outage(now, now + self.settings.failover_time());
                a.has_killed = true;
                a.excused.extend(victim.held.keys());
                self.dispose_of(a, &victim);
                continue;
            }
            if is_overdue || now.since(victim.needed_at) > PROMPT_EXIT_TIME {
                let text = format!("{} still runs {elapsed:?} after SIGTERM", victim.node);
                return violated("exit", format!("{text}\n{}", self.cluster.describe()));
            }
            if let Some(process) = self.cluster.process_at(victim.node.addr) {
                victim.observe(process);
            }
            a.victims.push(victim);
        }
        Ok(())
    }

    /// A paused process sees neither its signal nor its timeout, and a slow clock prolongs the timeout.
    fn paused_time_max(&self) -> Duration {
        Duration::from_secs(15 + 8) + self.drift_in_stop_timeout()
    }

    fn drift_in_stop_timeout(&self) -> Duration {
        let drift_per_mille = u32::try_from(self.settings.clock_drift_per_mille).unwrap_or(0);
        self.settings.config.stop_timeout * drift_per_mille / (1000 - drift_per_mille)
    }

    /// Judges the nodes that have just ended.
    pub(super) fn judge_exits(&mut self, a: &mut Autoscaler) -> Result<(), Violation> {
        let has_ended = |victim: &mut Victim| {
            let process = self.cluster.process_at(victim.node.addr);
            !process.is_some_and(|p| p.me.id == victim.node.id && is_voting(p))
        };
        let ended: Vec<Victim> = a.victims.extract_if(.., has_ended).collect();
        for victim in ended {
            if self.cluster.now().since(victim.signal_at) > PROMPT_EXIT_TIME {
                self.cluster.coverage().count("stop of more than ten seconds");
            }
            self.judge_exit(a, &victim)?;
            self.dispose_of(a, &victim);
        }
        Ok(())
    }

    fn judge_exit(&mut self, a: &mut Autoscaler, victim: &Victim) -> Result<(), Violation> {
        let (now, config) = (self.cluster.now(), &self.settings.config);
        let replicas = self.running_replicas();
        let without_majority = |also_up: &[NodeId], down: &[NodeId]| -> BTreeSet<PartitionId> {
            let lacks_majority = |id: &PartitionId| {
                let holders = replicas.get(id).map_or(&[][..], Vec::as_slice);
                // The victim's members are up to one poll old, so they count only if it was the last holder.
                let members = newest_members(holders).unwrap_or(&victim.held[id]);
                let holds = |node: NodeId| holders.iter().any(|(holder, _)| *holder == node);
                !has_majority(members, |node| also_up.contains(&node) || holds(node) && !down.contains(&node))
            };
            victim.held.keys().copied().filter(lacks_majority).collect()
        };
        let (silent, lost) = (self.known_to_be_silent(a, victim), without_majority(&[], &[]));
        let crashed_within = |time: Duration| -> Vec<NodeId> {
            a.crashed.iter().filter(|(_, at)| now.since(*at) < time).map(|(id, _)| *id).collect()
        };
        // No node can know of a crash before its failure detector has had a chance.
        let abandoned = without_majority(&crashed_within(config.suspect_after), &silent);
        if lost.is_empty() && abandoned.is_empty() {
            return Ok(());
        }
        let mut could_vote = crashed_within(Duration::MAX);
        could_vote.retain(|id| id.is_durable() && a.stopped.iter().all(|old| old.id != *id));
        could_vote.push(victim.node.id);
        let hopeless = without_majority(&could_vote, &[]);
        let turns_time = if self.is_durable() { Duration::ZERO } else { TURNS_TIME };
        let has_expired =
            now.since(victim.signal_at) + turns_time + self.drift_in_stop_timeout() >= config.stop_timeout;
        // The other member of a pair can drop a node that has announced its end.
        let is_pair = |id: &PartitionId| {
            let members = replicas.get(id).and_then(|holders| newest_members(holders));
            members.is_some_and(|m| m.nodes.len() == 2 && m.contains(victim.node.id))
        };
        let mut voting = crashed_within(config.suspect_after);
        voting.push(victim.node.id);
        let shrinks = !self.is_durable()
            && a.plan.strain.is_short_of_memory()
            && !abandoned.is_empty()
            && abandoned.iter().all(is_pair)
            && abandoned.is_disjoint(&without_majority(&voting, &silent));
        let excuse = if abandoned.is_empty() {
            "exit just after a crash"
        } else if has_expired {
            "exit at the timeout"
        } else if shrinks {
            "exit for lack of room"
        } else if abandoned.is_subset(&hopeless) || !self.could_be_relieved(a, victim, &could_vote) {
            "exit for lack of members"
        } else {
            let text = format!("{} exits {:?} after SIGTERM", victim.node, now.since(victim.signal_at));
            let nodes = self.cluster.describe();
            return violated("handover", format!("{text}, and {abandoned:?} have no quorum\n{nodes}"));
        };
        self.cluster.coverage().count(excuse);
        // A handover that has the time and the room must also succeed. Memory-only nodes need no room to keep
        // a quorum, because a partition can drop one after another, unless it has a member that was killed.
        let lacks_time = self.settings.profile != Profile::Steady;
        let lacks_room = a.plan.strain.is_short_of_memory() && (self.is_durable() || a.has_killed);
        if !(has_expired || shrinks) || lacks_time || lacks_room {
            a.excused.extend(lost);
        }
        Ok(())
    }

    /// The nodes that have been paused or cut off for so long that a victim must have noticed.
    fn known_to_be_silent(&self, a: &Autoscaler, victim: &Victim) -> Vec<NodeId> {
        let now = self.cluster.now();
        // A victim that was paused itself has had no chance, and the nemesis may pause any node.
        if self.settings.profile != Profile::Steady || a.silenced.iter().any(|(id, _)| *id == victim.node.id)
        {
            return Vec::new();
        }
        // A cut does not affect the links of nodes that start later. The victim may be one, and is no longer
        // among the processes.
        let last_start = self.cluster.processes().map(|p| p.started).chain([victim.started]).max();
        let is_silent = |during: &Range<Time>| {
            during.contains(&now)
                && now.since(during.start) >= DETECTION_TIME
                && last_start < Some(during.start)
        };
        a.silenced.iter().filter(|(_, during)| is_silent(during)).map(|(id, _)| *id).collect()
    }

    /// Whether enough members stay to form a quorum. A memory-only partition can shrink to a single member.
    fn could_be_relieved(&self, a: &Autoscaler, victim: &Victim, could_vote: &[NodeId]) -> bool {
        let running = self.cluster.processes().filter(|p| p.ring.is_some() && is_voting(p)).map(|p| p.me.id);
        let mut staying: BTreeSet<NodeId> = running.chain(could_vote.iter().copied()).collect();
        staying.retain(|id| {
            *id != victim.node.id && victim.known.contains(id) && a.victims.iter().all(|v| v.node.id != *id)
        });
        staying.len() > if self.is_durable() { self.cluster.copies() / 2 } else { 0 }
    }

    /// Starts an evicted node again later, and keeps the volume of any other.
    fn dispose_of(&mut self, a: &mut Autoscaler, victim: &Victim) {
        let (now, host) = (self.cluster.now(), host(victim.node.addr));
        let volume = if let ProcessKind::Durable(volume) = victim.kind { Some(volume) } else { None };
        if let Some(pause) = victim.restart_after {
            a.agenda.push((now + pause, Action::Start { host, volume: volume.unwrap_or(host) }));
        } else if let Some(volume) = volume {
            a.stopped.push(Stopped { id: victim.node.id, host, volume, at: now });
        }
    }

    /// The partitions in whose newest membership no majority runs and has a replica.
    pub(super) fn partitions_without_majority(&self) -> BTreeSet<PartitionId> {
        let replicas = self.running_replicas();
        let is_held = |id: &PartitionId| {
            let holders = replicas.get(id).map_or(&[][..], Vec::as_slice);
            let holds = |node: NodeId| holders.iter().any(|(holder, _)| *holder == node);
            newest_members(holders).is_some_and(|members| has_majority(members, holds))
        };
        (0..self.settings.config.partitions).map(PartitionId).filter(|id| !is_held(id)).collect()
    }

    /// For each partition, the voting nodes that have a replica, and the members that each of them knows.
    fn running_replicas(&self) -> BTreeMap<PartitionId, Vec<(NodeId, &Membership)>> {
        let mut replicas: BTreeMap<PartitionId, Vec<_>> = BTreeMap::new();
        for process in self.cluster.processes().filter(|p| is_voting(p)) {
            for p in process.machine.partitions() {
                replicas.entry(p.id).or_default().push((process.me.id, p.log.members()));
            }
        }
        replicas
    }
}

fn newest_members<'a>(holders: &[(NodeId, &'a Membership)]) -> Option<&'a Membership> {
    holders.iter().map(|(_, members)| *members).max_by_key(|members| members.index)
}

fn has_majority(members: &Membership, is_up: impl Fn(NodeId) -> bool) -> bool {
    members.nodes.iter().filter(|n| is_up(n.id)).count() >= members.quorum()
}
