//! The nemesis: decides which fault to inject, when, and for how long.
//!
//! Invariants:
//! 1. A crash leaves every partition a quorum. Cautious runs also wait for full replication before a crash;
//!    bold runs crash nodes during reconfiguration.
//! 2. The last node never leaves.
//! 3. Outage windows, in which operations may fail, are recorded and end a few seconds after the fault.
//! 4. A founder is restarted with only its own address only while no other fault is active. It must then
//!    rejoin its ring.
//!
//! Source: the fault lists of Jepsen and FoundationDB; TigerBeetle's budget of faults.

mod aimed;
mod delays;
mod nodes;

use crate::cluster::{Cluster, HoldId, SimTimer};
use crate::fault::Fault;
use crate::invariants::Violation;
use crate::machine::Machine;
use crate::network::{FaultId, address};
use crate::rng::SimRng;
use crate::run_kind::{Profile, Scenario};
use crate::settings::Settings;
use crate::settings::swarm::Swarm;
use core::time::Duration;
use ring::{NodeId, NodeRef, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

/// How long operations may still fail after a fault has ended.
pub const RECOVERY: Duration = Duration::from_secs(6);
const DISTURBANCES_MAX: usize = 2;
const HOSTS_MAX: u16 = 30;

#[derive(Debug)]
enum ActiveFault {
    Network(FaultId),
    Hold(HoldId),
    /// The first part of a staggered pause.
    Lagging(NodeRef, HoldId),
    Paused(NodeId),
    Slow(NodeId),
    Down(u16),
}

/// Injects and heals the faults of one run.
#[derive(Debug)]
pub struct Nemesis {
    draw: SimRng,
    profile: Profile,
    losses_max: usize,
    is_bold: bool,
    is_harsh: bool,
    is_scripted: bool,
    /// Whether an operator starts and stops the nodes instead.
    has_operator: bool,
    is_lossless: bool,
    has_transactions: bool,
    /// Whether a staggered pause begins with the next commit.
    awaits_commit: bool,
    proxy_repeats_until: Time,
    quiet_until: Time,
    /// Until this time some node's clock is frozen, so its timers do not fire.
    clocks_frozen_until: Time,
    nodes: u8,
    replicas: u8,
    fault_next: u64,
    active: BTreeMap<u64, ActiveFault>,
    outages: Vec<(Time, Option<Time>, u64)>,
    tally: BTreeMap<&'static str, u64>,
    swarm: Option<Swarm>,
    last_fault: Option<Time>,
    recovery: Duration,
}

impl Nemesis {
    /// Creates the nemesis for a run.
    pub fn new(settings: &Settings, mut draw: SimRng) -> Nemesis {
        Nemesis {
            is_bold: draw.chance(500),
            is_harsh: settings.is_harsh,
            is_scripted: matches!(
                settings.scenario,
                Scenario::GrowShrink | Scenario::Salvage | Scenario::Autoscaler
            ) || settings.plan.is_some(),
            has_operator: settings.plan.is_some(),
            // Rejoining depends on timing: a founder with a fast clock bootstraps a second ring.
            is_lossless: settings.network.loss_per_mille == 0 && settings.clock_drift_per_mille <= 80,
            has_transactions: settings.scenario.uses_transactions(),
            awaits_commit: false,
            proxy_repeats_until: Time(0),
            quiet_until: Time(0),
            clocks_frozen_until: Time(0),
            draw,
            profile: settings.profile,
            losses_max: settings.losses_max(),
            nodes: settings.nodes,
            replicas: settings.config.replication_factor,
            fault_next: 0,
            active: BTreeMap::new(),
            outages: Vec::new(),
            tally: BTreeMap::new(),
            swarm: settings.swarm.clone(),
            last_fault: None,
            recovery: settings.scaled(RECOVERY),
        }
    }

    /// The faults that took effect.
    pub fn tally(&self) -> &BTreeMap<&'static str, u64> {
        &self.tally
    }

    /// Whether an operation in this interval overlaps an outage window, and so may have failed.
    pub fn overlaps_outage(&self, from: Time, to: Time) -> bool {
        self.outages
            .iter()
            .any(|(begin, end, _)| *begin <= to && end.is_none_or(|e| e + self.recovery >= from))
    }

    /// Records an outage that the operator causes.
    pub fn record_outage(&mut self, from: Time, to: Time) {
        self.last_fault = Some(from);
        match self.outages.last_mut() {
            Some((_, Some(end), 0)) if *end >= from => *end = to,
            _ => self.outages.push((from, Some(to), 0)),
        }
    }

    /// Whether a fault is active or within its recovery time.
    pub fn is_fault_recent(&self, now: Time) -> bool {
        !self.active.is_empty() || self.last_fault.is_some_and(|t| t + self.recovery >= now)
    }

    /// Whether the proxy in front of the nodes repeats commits now.
    pub fn is_proxy_repeating(&self, now: Time) -> bool {
        now < self.proxy_repeats_until
    }

    /// Picks the next fault and injects it, if that is allowed now.
    pub fn act<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        if cluster.now() < self.quiet_until {
            return Ok(());
        }
        let network = [
            Fault::Isolate,
            Fault::Halves,
            Fault::OneWay,
            Fault::Partial,
            Fault::Clog,
            Fault::Hold,
            Fault::Pause,
            Fault::StaggeredPause,
        ];
        let mut faults: Vec<Fault> = match self.profile {
            Profile::Steady => return Ok(()),
            Profile::Messages => network.to_vec(),
            Profile::Churn => vec![Fault::Clog, Fault::Hold, Fault::Pause, Fault::OneWay],
            Profile::Crash | Profile::All => network.to_vec(),
            Profile::Swarm => self.swarm.as_ref().map(|s| s.faults.clone()).unwrap_or_default(),
        };
        if matches!(self.profile, Profile::Churn | Profile::Crash) && !self.is_scripted {
            faults.extend([Fault::Join, Fault::Join, Fault::Leave, Fault::Leave]);
        }
        if self.profile == Profile::Crash && !self.is_scripted {
            faults.extend([Fault::Crash; 6]);
        }
        if !self.has_transactions {
            faults.retain(|fault| *fault != Fault::Proxy);
        } else if self.profile != Profile::Swarm {
            faults.extend([Fault::Proxy, Fault::Proxy, Fault::StaggeredPause]);
        }
        if self.is_harsh {
            faults.extend([Fault::WrongSuspicion; 12]);
        }
        let Some(fault) = self.draw.pick(&faults) else { return Ok(()) };
        match fault {
            Fault::Join => self.join(cluster)?,
            Fault::Leave => self.leave(cluster)?,
            Fault::Crash => self.crash(cluster)?,
            Fault::WrongSuspicion => self.suspect_wrongly(cluster)?,
            Fault::ClockJump => self.jump_clock(cluster)?,
            Fault::Pause => self.pause(cluster),
            Fault::StaggeredPause => self.stagger_pause(cluster),
            Fault::Hold => self.hold(cluster),
            Fault::Slow => self.slow_down(cluster),
            Fault::Proxy => {
                self.count(cluster, "repeating proxy");
                self.proxy_repeats_until = cluster.now() + self.fault_duration(1000, 10_000);
            }
            Fault::Isolate | Fault::Halves | Fault::Split | Fault::OneWay | Fault::Partial | Fault::Clog => {
                self.inject_network_fault(cluster, fault);
            }
        }
        Ok(())
    }

    /// Ends a fault.
    pub fn end<M: Machine>(&mut self, cluster: &mut Cluster<M>, fault: u64) -> Result<(), Violation> {
        match self.active.remove(&fault) {
            Some(ActiveFault::Network(id)) => cluster.network().end(id),
            Some(ActiveFault::Hold(id)) => cluster.release(id),
            Some(ActiveFault::Lagging(node, id)) => self.pause_lagging(cluster, node, id),
            Some(ActiveFault::Paused(node)) => cluster.resume(node)?,
            Some(ActiveFault::Slow(node)) => cluster.slow_down(node, None)?,
            Some(ActiveFault::Down(host)) => {
                cluster.cancel_pending_crash(address(host));
                if cluster.processes().any(|p| p.me.addr == address(host)) {
                    // Its pending crash never triggered.
                    return Ok(());
                }
                let seeds = self.seeds(cluster, host);
                if seeds.is_empty() {
                    // There is no node to join yet; retry later.
                    self.active.insert(fault, ActiveFault::Down(host));
                    cluster.schedule(Duration::from_secs(1), SimTimer::FaultEnds(fault));
                    return Ok(());
                }
                let is_alone = host == 1 && self.is_lossless && self.draw.chance(600);
                if is_alone && (self.active_faults() > 0 || cluster.now() < self.clocks_frozen_until) {
                    self.active.insert(fault, ActiveFault::Down(host));
                    cluster.schedule(Duration::from_secs(1), SimTimer::FaultEnds(fault));
                    return Ok(());
                }
                if is_alone {
                    self.count(cluster, "founder restarted with its own address");
                    self.awaits_commit = false;
                    self.quiet_until = cluster.now() + self.recovery;
                    cluster.start(host, &[host], false)?;
                } else {
                    self.count(cluster, "restart at the same address");
                    cluster.start(host, &seeds, false)?;
                }
            }
            None => {}
        }
        for o in self.outages.iter_mut().filter(|o| o.2 == fault) {
            o.1.get_or_insert(cluster.now());
        }
        Ok(())
    }

    /// Heals all faults except crashes, and injects none for `time`.
    pub fn suspend<M: Machine>(&mut self, cluster: &mut Cluster<M>, time: Duration) -> Result<(), Violation> {
        self.quiet_until = cluster.now() + time;
        (self.awaits_commit, self.proxy_repeats_until) = (false, Time(0));
        cluster.network().heal();
        for fault in self.active.values_mut() {
            if let ActiveFault::Lagging(_, id) = *fault {
                *fault = ActiveFault::Hold(id);
            }
        }
        let is_down = |u: &ActiveFault| matches!(u, ActiveFault::Down(_));
        let others: Vec<u64> = self.active.iter().filter(|u| !is_down(u.1)).map(|u| *u.0).collect();
        for fault in others {
            self.end(cluster, fault)?;
        }
        Ok(())
    }

    /// Heals all faults and starts enough nodes for full replication.
    pub fn heal<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        self.suspend(cluster, Duration::ZERO)?;
        if self.has_operator {
            return Ok(());
        }
        // Restart every crashed host that has a node to join.
        for under in core::mem::take(&mut self.active).into_values() {
            if let ActiveFault::Down(host) = under {
                cluster.cancel_pending_crash(address(host));
                if cluster.processes().any(|p| p.me.addr == address(host)) {
                    continue;
                }
                let seeds = self.seeds(cluster, host);
                if !seeds.is_empty() {
                    self.count(cluster, "restart at the same address");
                    cluster.start(host, &seeds, false)?;
                }
            }
        }
        self.restart_stranded_joiners(cluster)?;
        for o in &mut self.outages {
            o.1.get_or_insert(cluster.now());
        }
        let staying = cluster.processes().filter(|p| !p.is_leaving).count();
        for _ in staying..usize::from(self.replicas) {
            self.join(cluster)?;
        }
        Ok(())
    }

    /// Restarts, with current addresses, each node whose join addresses have all left, as an operator would.
    fn restart_stranded_joiners<M: Machine>(&mut self, cluster: &mut Cluster<M>) -> Result<(), Violation> {
        let serving: BTreeSet<SocketAddr> = cluster.serving().iter().map(|n| n.addr).collect();
        let is_lost = |h: &u16| {
            cluster.processes().any(|p| {
                let knows = |a: &SocketAddr| serving.contains(a) || *a == p.me.addr;
                p.me.addr == address(*h) && p.ring.is_none() && !p.seeds.iter().any(knows)
            })
        };
        for host in (1..=HOSTS_MAX).filter(is_lost).collect::<Vec<_>>() {
            let seeds = self.seeds(cluster, host);
            if !seeds.is_empty() {
                self.count(cluster, "restart with others to join");
                cluster.start(host, &seeds, false)?;
            }
        }
        Ok(())
    }

    fn count<M: Machine>(&mut self, cluster: &Cluster<M>, what: &'static str) {
        self.last_fault = Some(cluster.now());
        *self.tally.entry(what).or_default() += 1;
    }

    fn begin<M: Machine>(&mut self, cluster: &mut Cluster<M>, under: ActiveFault, duration: Duration) {
        self.fault_next += 1;
        self.active.insert(self.fault_next, under);
        self.outages.push((cluster.now(), None, self.fault_next));
        cluster.schedule(duration, SimTimer::FaultEnds(self.fault_next));
    }

    fn seeds<M: Machine>(&mut self, cluster: &Cluster<M>, without: u16) -> Vec<u16> {
        let own = address(without);
        (1..=HOSTS_MAX)
            .filter(|h| address(*h) != own && cluster.serving().iter().any(|n| n.addr == address(*h)))
            .collect()
    }

    /// A random fault duration in this range, scaled for a swarm run.
    fn fault_duration(&mut self, low_millis: u64, high_millis: u64) -> Duration {
        let unscaled = self.draw.millis(low_millis, high_millis);
        unscaled * self.swarm.as_ref().map_or(1000, |s| s.timeout_scale_per_mille) / 1000
    }

    fn is_at_fault_limit(&self) -> bool {
        self.active_faults() >= self.swarm.as_ref().map_or(DISTURBANCES_MAX, |s| s.at_once_max)
    }

    fn active_faults(&self) -> usize {
        self.active.values().filter(|u| !matches!(u, ActiveFault::Down(_))).count()
    }

    fn inject_network_fault<M: Machine>(&mut self, cluster: &mut Cluster<M>, fault: Fault) {
        let mut all: Vec<SocketAddr> = cluster.processes().map(|p| p.me.addr).collect();
        if all.len() < 2 || self.is_at_fault_limit() {
            return;
        }
        for i in (1..all.len()).rev() {
            all.swap(i, self.draw.index(i + 1));
        }
        let cross = |a: &[SocketAddr], b: &[SocketAddr]| -> BTreeSet<(SocketAddr, SocketAddr)> {
            a.iter().flat_map(|x| b.iter().map(move |y| (*x, *y))).collect()
        };
        let both = |a: &[SocketAddr], b: &[SocketAddr]| &cross(a, b) | &cross(b, a);
        let (one, rest) = all.split_at(1);
        let at = if fault == Fault::Split { self.draw.index(all.len() - 1) + 1 } else { all.len() / 2 };
        let (left, right) = all.split_at(at);
        let (name, links) = match fault {
            Fault::Isolate => ("isolated node", both(one, rest)),
            Fault::Halves => ("halves", both(left, right)),
            Fault::Split => ("split", both(left, right)),
            Fault::OneWay if self.draw.chance(500) => ("one-way cut", cross(one, rest)),
            Fault::OneWay => ("one-way cut", cross(rest, one)),
            Fault::Partial => ("partial cut", both(one, rest.get(..1).unwrap_or(rest))),
            Fault::Clog
            | Fault::Slow
            | Fault::Hold
            | Fault::Pause
            | Fault::StaggeredPause
            | Fault::Proxy
            | Fault::ClockJump
            | Fault::Join
            | Fault::Leave
            | Fault::Crash
            | Fault::WrongSuspicion => ("clogged links", both(one, rest)),
        };
        let is_mute = fault != Fault::Clog && self.draw.chance(300);
        let name = if is_mute { "one kind of message cut" } else { name };
        self.count(cluster, name);
        let now = cluster.now();
        cluster.transcript().line(now, format_args!("{name}: {links:?}"));
        let id = if fault == Fault::Clog {
            let delay = self.draw.millis(50, 3000);
            cluster.network().clog(links, delay)
        } else if is_mute {
            cluster.network().mute(links)
        } else {
            cluster.network().cut(links)
        };
        let duration = self.fault_duration(100, 8000);
        self.begin(cluster, ActiveFault::Network(id), duration);
    }
}
