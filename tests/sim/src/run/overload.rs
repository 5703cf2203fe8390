//! Sends bursts of large and expensive requests, some of them during a fault. [`crate::resources`] checks
//! frames and memory meanwhile.
//!
//! Checks:
//! 1. "stall": without a fault, the other partitions answer within a second, and no node is suspected.
//! 2. "wedge": one failover time after the burst and its fault, every node serves every partition, keys with
//!    a TTL expire, and the burst's data can be deleted.

use super::probes::Probe;
use super::{HEAL_TIME, POLL_INTERVAL, Run};
use crate::client_history::ClientAction;
use crate::cluster::Outage;
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::process::ProcessKind;
use crate::resources::bursts::{self, Burst, BurstKind};
use crate::rng::{RngStream, SimRng};
use crate::size::memory_bytes;
use crate::workload::key_per_partition;
use core::time::Duration;
use messages::{Reply, Request};
use ring::{NodeRef, PartitionId};
use std::collections::BTreeSet;
use storage::memory_disk::Loss;
use store::{Change, Condition, Key};

/// The bursts of a run. One of them fills the memory instead.
const BURSTS: u32 = 6;
/// How long a burst may delay another partition, with the default timeouts.
const STALL_MAX: Duration = Duration::from_secs(1);
/// How often a request of the script is sent before the ring counts as wedged.
const TRIES_MAX: usize = 8;
/// How full the fullest node gets before another one is lost.
const FILL_PER_MILLE: usize = 750;

/// The fault during a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BurstFault {
    None,
    /// The followers are paused, so that entries stay undecided.
    PausedFollowers,
    /// One follower is cut off, and then has to catch up.
    LaggingFollower,
    /// One follower's disk is slow, so that its batch grows.
    SlowDisk,
    /// Only some followers get the entries, the leader gets no votes, and then it crashes.
    LeaderLostDuring,
    /// The leader crashes after the burst, so that its successor restarts all timers at once.
    LeaderLostAfter,
    /// All members lose power after the burst.
    PowerCut,
}

/// A partition that is about to get a burst.
#[derive(Debug)]
struct Target {
    partition: PartitionId,
    leader: NodeRef,
    followers: Vec<NodeRef>,
    /// A key in each partition, for the probes.
    keys: Vec<(PartitionId, Key)>,
}

impl<M: Machine> Run<M> {
    /// Runs the bursts, if the run models resources.
    pub(super) fn overload(&mut self) -> Result<(), Violation> {
        if !self.settings.has_resources {
            return Ok(());
        }
        let mut d = SimRng::new(self.settings.seed, RngStream::Resources);
        let fill = d.below(u64::from(BURSTS));
        for number in 0..BURSTS {
            self.until(self.settings.scaled(HEAL_TIME), "the ring did not heal", |r| {
                r.why_not_converged().is_none()
            })?;
            // Replicas and leaders may still move to their places.
            self.sleep(self.settings.failover_time())?;
            let operator = self.operator.take();
            let result = if u64::from(number) != fill {
                self.burst(&mut d, number)
            } else {
                self.fill_and_lose_a_node(&mut d)
            };
            self.operator = operator;
            result
                .map_err(|v| Violation { text: format!("{}\n{}", v.text, self.cluster.describe()), ..v })?;
        }
        Ok(())
    }

    fn burst(&mut self, d: &mut SimRng, number: u32) -> Result<(), Violation> {
        let Some(target) = self.pick_target(d, number) else { return Ok(()) };
        let burst = Burst::draw(d, &self.settings.config, target.partition, &format!("b{number}"));
        let fault = self.pick_fault(d, &target);
        let name = format!("{:?} with fault {fault:?} in {}", burst.kind, target.partition);
        self.cluster.transcript().line(self.cluster.now(), format_args!("burst of {name}"));
        self.cluster.coverage().count(&format!("burst of {:?}", burst.kind));
        self.cluster.coverage().count(&format!("burst with fault {fault:?}"));
        let result = self.run_burst(d, &target, burst, fault);
        result.map_err(|v| Violation { text: format!("{}\nin a burst of {name}", v.text), ..v })
    }

    fn pick_target(&self, d: &mut SimRng, number: u32) -> Option<Target> {
        let keys = key_per_partition(&self.settings.config, &format!("q{number}"));
        let (partition, _) = d.pick(&keys)?;
        let members = self.cluster.memberships().remove(&partition)?;
        let (leaders, followers): (Vec<_>, Vec<_>) = self
            .cluster
            .processes()
            .filter(|p| members.contains(p.me.id))
            .partition(|p| p.machine.partitions().any(|r| r.id == partition && r.log.is_serving()));
        Some(Target {
            partition,
            leader: leaders.first()?.me,
            followers: followers.iter().map(|p| p.me).collect(),
            keys,
        })
    }

    fn can_lose(&self, node: NodeRef) -> bool {
        let health = |without: &[_]| {
            self.cluster.replication_health(&without.iter().copied().collect::<BTreeSet<_>>())
        };
        health(&[]).is_settled() && health(&[node.id]).spare_min >= 0
    }

    fn pick_fault(&self, d: &mut SimRng, target: &Target) -> BurstFault {
        use BurstFault as F;
        let mut all = vec![F::None; 3];
        all.extend([F::PausedFollowers, F::LaggingFollower].iter().filter(|_| !target.followers.is_empty()));
        all.extend([F::LeaderLostDuring, F::LeaderLostAfter].iter().filter(|_| self.can_lose(target.leader)));
        let is_durable = target.followers.iter().chain([&target.leader]).all(|n| n.id.is_durable());
        all.extend([F::SlowDisk, F::PowerCut, F::PowerCut].iter().filter(|_| is_durable));
        d.pick(&all).unwrap_or(F::None)
    }

    fn run_burst(
        &mut self,
        d: &mut SimRng,
        target: &Target,
        burst: Burst,
        fault: BurstFault,
    ) -> Result<(), Violation> {
        let (nodes, failover_time) = (self.cluster.serving(), self.settings.failover_time());
        self.insist(&nodes, burst.setup.into_iter().collect())?;
        // Opening the sessions would otherwise be the first thing that the fault holds up.
        for node in &nodes {
            let mut own = target.keys.iter().filter(|(id, _)| *id == target.partition);
            own.try_for_each(|key| self.probe(*node, key, true).map(drop))?;
        }
        self.until(failover_time * 2, "a request was never answered", |r| r.open.is_empty())?;
        let suspicions = self.cluster.coverage().get("event MemberSuspected");
        self.begin_fault(target, fault);
        let is_at_leader =
            fault == BurstFault::LeaderLostDuring || fault == BurstFault::PausedFollowers || d.chance(300);
        let gateways = if is_at_leader { vec![target.leader] } else { nodes.clone() };
        for (request, node) in burst.requests.into_iter().zip(gateways.iter().cycle()) {
            if let (Request::Change { key, change }, BurstKind::LargeValues) = (&request, burst.kind) {
                self.issue(
                    self.settings.clients,
                    key.clone(),
                    ClientAction::Change(change.clone()),
                    node.id,
                )?;
            } else {
                self.call(node.id, request)?;
            }
        }
        if fault == BurstFault::None {
            self.watch_bystanders(d, target)?;
            if self.cluster.coverage().get("event MemberSuspected") > suspicions {
                return violated("stall", "a healthy node was suspected".to_owned());
            }
        }
        self.end_fault(d, target, fault)?;
        self.await_replies()?;
        self.awaited.clear();
        self.sleep(failover_time)?;
        self.check_not_wedged(&target.keys, true)?;
        let nodes = self.cluster.serving();
        match burst.kind {
            BurstKind::LargeValues => {
                self.require_success(&burst.keys, |_, _| ClientAction::Get)?;
                self.require_success(&burst.keys, |_, _| {
                    ClientAction::Change(Change::Delete { condition: Condition::Always })
                })
            }
            BurstKind::Expiries => self.await_expiry(&nodes, &burst.keys),
            BurstKind::LargeItems | BurstKind::Patches | BurstKind::ListEdits | BurstKind::Refusals => {
                self.insist(&nodes, burst.cleanup)
            }
        }
    }

    fn begin_fault(&mut self, target: &Target, fault: BurstFault) {
        let (leader, first) = (target.leader.addr, target.followers.first().copied());
        match (fault, first) {
            (BurstFault::PausedFollowers, _) => {
                target.followers.iter().for_each(|n| self.cluster.pause(n.id))
            }
            (BurstFault::LaggingFollower, Some(lagging)) => {
                let others = self.cluster.serving().into_iter().filter(|n| *n != lagging);
                let links = others.flat_map(|n| [(n.addr, lagging.addr), (lagging.addr, n.addr)]).collect();
                self.cluster.network().cut(links);
            }
            (BurstFault::LeaderLostDuring, Some(lagging)) => {
                let votes = target.followers.iter().map(|n| (n.addr, leader));
                self.cluster.network().cut(votes.chain([(leader, lagging.addr)]).collect());
            }
            (BurstFault::SlowDisk, Some(slow)) => {
                if let Some(ProcessKind::Durable(id)) = self.cluster.process_at(slow.addr).map(|p| p.kind) {
                    self.cluster.stall_disk(id, true);
                }
            }
            _ => {}
        }
    }

    /// Lets the fault take its course, and heals it.
    fn end_fault(&mut self, d: &mut SimRng, target: &Target, fault: BurstFault) -> Result<(), Violation> {
        match fault {
            BurstFault::None => {}
            BurstFault::PausedFollowers => {
                self.sleep(d.millis(200, 6000))?;
                target.followers.iter().try_for_each(|n| self.cluster.resume(n.id))?;
            }
            BurstFault::LaggingFollower => self.sleep(d.millis(200, 6000))?,
            BurstFault::SlowDisk => {
                self.sleep(self.settings.config.disk_stall_after * 9 / 10)?;
                let volumes: Vec<_> = self.cluster.volumes().map(|(id, _)| id).collect();
                volumes.into_iter().for_each(|id| self.cluster.repair_disk(id));
            }
            BurstFault::LeaderLostDuring => {
                self.sleep(d.millis(100, 400))?;
                self.cluster.network().heal();
                self.crash_for(&[target.leader], d.millis(10, 3000))?;
            }
            BurstFault::LeaderLostAfter => {
                self.await_replies()?;
                self.crash_for(&[target.leader], d.millis(10, 3000))?;
            }
            BurstFault::PowerCut => {
                self.await_replies()?;
                self.crash_for(&[&target.followers[..], &[target.leader]].concat(), d.millis(10, 3000))?;
            }
        }
        self.cluster.network().heal();
        Ok(())
    }

    /// Cuts the power of these nodes and starts them again, unless that could lose a partition.
    fn crash_for(&mut self, nodes: &[NodeRef], downtime: Duration) -> Result<(), Violation> {
        if nodes.iter().any(|n| !n.id.is_durable() && !self.can_lose(*n)) {
            return Ok(());
        }
        let all = self.cluster.serving();
        let kinds: Vec<_> =
            nodes.iter().filter_map(|n| Some((*n, self.cluster.process_at(n.addr)?.kind))).collect();
        nodes.iter().for_each(|n| self.cluster.inject_outage(n.id, Outage::PowerCut(Loss::Random)));
        self.sleep(downtime)?;
        kinds.into_iter().try_for_each(|(node, kind)| self.cluster.restart(node.addr, kind, &all))
    }

    fn has_replies(&mut self) -> bool {
        self.open.is_empty() && self.awaited.values().all(Option::is_some)
    }

    fn await_replies(&mut self) -> Result<(), Violation> {
        if self.is_in_time(self.settings.config.operation_deadline * 3, Run::has_replies)? {
            return Ok(());
        }
        violated("wedge", "a request was never answered".to_owned())
    }

    /// Probes the other partitions until the burst has been answered.
    fn watch_bystanders(&mut self, d: &mut SimRng, target: &Target) -> Result<(), Violation> {
        let limit = STALL_MAX.max(self.settings.failover_time() / 5);
        let end = self.cluster.now() + self.settings.config.operation_deadline * 3;
        let others: Vec<_> = target.keys.iter().filter(|(id, _)| *id != target.partition).cloned().collect();
        let mut probes = Vec::new();
        while !self.has_replies() && self.cluster.now() < end {
            if let (Some(node), Some(key)) = (d.pick(&self.cluster.serving()), d.pick(&others)) {
                probes.push(self.probe(node, &key, d.chance(500))?);
            }
            self.sleep(POLL_INTERVAL * 2)?;
            self.check_latencies(&mut probes, limit, "stall")?;
        }
        Ok(())
    }

    /// Checks and removes the probes that have a verdict.
    fn check_latencies(
        &mut self,
        probes: &mut Vec<Probe>,
        limit: Duration,
        check: &'static str,
    ) -> Result<(), Violation> {
        for probe in core::mem::take(probes) {
            match self.verdict(&probe, limit) {
                None => probes.push(probe),
                Some(Ok(_)) => self.cluster.coverage().count("probe served under overload"),
                Some(Err(text)) => return violated(check, text),
            }
        }
        Ok(())
    }

    fn check_not_wedged(&mut self, keys: &[(PartitionId, Key)], writes: bool) -> Result<(), Violation> {
        let mut probes = Vec::new();
        let nodes = self.cluster.serving();
        for (index, key) in keys.iter().enumerate() {
            for (place, node) in nodes.iter().enumerate() {
                probes.push(self.probe(*node, key, writes && place == index % nodes.len())?);
            }
        }
        while !probes.is_empty() {
            self.sleep(POLL_INTERVAL)?;
            self.check_latencies(&mut probes, self.settings.failover_time() / 2, "wedge")?;
        }
        Ok(())
    }

    fn await_expiry(&mut self, nodes: &[NodeRef], keys: &[Key]) -> Result<(), Violation> {
        for _ in 0..TRIES_MAX {
            self.sleep(bursts::TTL)?;
            let replies =
                self.call_all(nodes, keys.iter().map(|key| Request::Get { key: key.clone() }).collect())?;
            if replies.iter().all(|reply| matches!(reply, Some(Reply::Value { value: None, .. }))) {
                return Ok(());
            }
        }
        violated("wedge", "keys with a TTL do not expire".to_owned())
    }

    /// Sends the requests to these nodes in turn, and returns their replies.
    fn call_all(
        &mut self,
        nodes: &[NodeRef],
        requests: Vec<Request>,
    ) -> Result<Vec<Option<Reply>>, Violation> {
        let calls =
            requests.into_iter().zip(nodes.iter().cycle()).map(|(request, node)| self.call(node.id, request));
        let ids = calls.collect::<Result<Vec<_>, _>>()?;
        self.await_replies()?;
        Ok(ids.into_iter().map(|id| self.take_reply(id).flatten()).collect())
    }

    /// Repeats each request until it has a result.
    fn insist(&mut self, nodes: &[NodeRef], mut requests: Vec<Request>) -> Result<(), Violation> {
        let mut last = None;
        for _ in 0..TRIES_MAX {
            let replies = self.call_all(nodes, requests.clone())?;
            let failed =
                requests.into_iter().zip(replies).filter(|(_, r)| matches!(r, None | Some(Reply::Failed(_))));
            let failures: Vec<_>;
            (requests, failures) = failed.unzip();
            if requests.is_empty() {
                return Ok(());
            }
            last = failures.into_iter().next().flatten();
            self.sleep(self.settings.failover_time() / 5)?;
        }
        violated("wedge", format!("{} requests keep failing, for example with {last:?}", requests.len()))
    }

    /// Fills the ring's memory, and then loses a node for so long that the others take over what fits.
    fn fill_and_lose_a_node(&mut self, d: &mut SimRng) -> Result<(), Violation> {
        let (nodes, config) = (self.cluster.serving(), self.settings.config.clone());
        if nodes.len() <= usize::from(config.replication_factor) || self.settings.losses_max() == 0 {
            return Ok(());
        }
        let mut cleanup = Vec::new();
        let fullest =
            |r: &Run<M>| r.cluster.processes().map(|p| memory_bytes(p.machine.partitions(), false)).max();
        for round in 0..config.memory_bytes_max / config.value_bytes_max * 4 {
            if fullest(self) >= Some(config.memory_bytes_max * FILL_PER_MILLE / 1000) {
                break;
            }
            let mut puts = Vec::new();
            for (_, key) in key_per_partition(&config, &format!("f{round}")) {
                let bytes = config.value_bytes_max * 4 / usize::try_from(config.partitions).unwrap_or(8);
                let change =
                    Change::Put { value: bursts::large_value(d, bytes), condition: Condition::Always };
                puts.push(Request::Change { key: key.clone(), change });
                cleanup
                    .push(Request::Change { key, change: Change::Delete { condition: Condition::Always } });
            }
            if self.call_all(&nodes, puts)?.iter().any(|reply| !matches!(reply, Some(Reply::Changed { .. })))
            {
                break;
            }
        }
        if let Some(node) = d.pick(&nodes).filter(|n| self.can_lose(*n))
            && let Some(kind) = self.cluster.process_at(node.addr).map(|p| p.kind)
        {
            self.cluster.coverage().count("node lost with full memory");
            self.cluster.crash(node.id);
            self.sleep(config.replace_after + self.settings.failover_time() * 3)?;
            self.check_not_wedged(&key_per_partition(&config, "q"), false)?;
            self.cluster.restart(node.addr, kind, &nodes)?;
        }
        self.insist(&self.cluster.serving(), cleanup)
    }
}
