//! The lasting faults of one round, and the core that they spare.
//!
//! Invariants:
//! 1. The core has a quorum of every membership, and of any that may follow while the faults last.
//! 2. Two core nodes whose link is broken both have intact links to a third, and no route needs two relays.

use crate::cluster::{Cluster, Outage};
use crate::invariants::{Violation, violated};
use crate::machine::Machine;
use crate::network::host;
use crate::process::{Process, ProcessKind};
use crate::rng::SimRng;
use crate::settings::Settings;
use crate::volume::VolumeId;
use core::time::Duration;
use ring::{NodeId, NodeRef, Time};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use storage::memory_disk::Loss;

/// After this many crashes, a doubling restart delay exceeds the longest uptime in a crash loop by far.
const CRASHES_AS_LEADER_MAX: u32 = 8;
/// The lowest supported rate.
pub const SLOW_LINK_BYTES_PER_SECOND: usize = 250_000;

/// What is wrong with a node outside the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sickness {
    /// Its process has ended.
    Dead,
    /// It can neither send nor receive.
    Isolated,
    /// It cannot receive.
    Deaf,
    /// It cannot send.
    Mute,
    /// It crashes a few seconds after each start.
    CrashLoop,
    /// Its disk completes nothing.
    StalledDisk,
    /// Some of its links are broken, in one direction or both.
    BrokenLinks,
    /// Its disk is nearly or completely full.
    FullDisk,
    /// Its files were deleted.
    GoneDisk,
    /// It receives at 2 Mbit/s, and may send no faster.
    SlowLink,
    /// Its round trips take up to 600 ms.
    LongLink,
    /// Its syncs take up to 1.5 s.
    SlowDisk,
}

impl Sickness {
    /// Whether it is a fault of the disk.
    pub fn is_impairment(self) -> bool {
        matches!(self, Sickness::StalledDisk | Sickness::FullDisk | Sickness::GoneDisk)
    }

    /// Whether the node exchanges no message with any other.
    pub fn is_unreachable(self) -> bool {
        matches!(self, Sickness::Dead | Sickness::Isolated | Sickness::Deaf | Sickness::Mute)
    }

    fn draw(d: &mut SimRng, is_durable: bool) -> Sickness {
        use Sickness as S;
        let mut all = vec![
            S::Dead,
            S::Isolated,
            S::Deaf,
            S::Mute,
            S::CrashLoop,
            S::CrashLoop,
            S::SlowLink,
            S::SlowLink,
            S::LongLink,
            S::LongLink,
        ];
        all.extend([S::StalledDisk, S::SlowDisk, S::SlowDisk].iter().filter(|_| is_durable));
        all.extend([S::BrokenLinks; 2]);
        all.extend([S::StalledDisk, S::FullDisk, S::FullDisk, S::GoneDisk].iter().filter(|_| is_durable));
        d.pick(&all).unwrap_or(S::Dead)
    }
}

/// A node outside the core.
#[derive(Clone, Copy, Debug)]
pub struct SickNode {
    /// Its process at the start of the round.
    pub node: NodeRef,
    /// Its kind.
    pub kind: ProcessKind,
    /// Its fault.
    pub sickness: Sickness,
    /// In a crash loop, the longest time for which it runs.
    uptime_max: Duration,
    /// In a crash loop, when it next crashes or starts.
    next_change: Option<Time>,
    /// In a crash loop, how often it has crashed while it led a partition.
    crashes_as_leader: u32,
}

impl SickNode {
    /// Its volume, if it is durable.
    pub fn volume(&self) -> Option<VolumeId> {
        if let ProcessKind::Durable(id) = self.kind { Some(id) } else { None }
    }
}

type Links = BTreeSet<(SocketAddr, SocketAddr)>;

/// The faults of one round.
#[derive(Clone, Debug, Default)]
pub struct LastingFaults {
    /// The healthy nodes.
    pub core: Vec<NodeRef>,
    /// All other nodes.
    pub sick: Vec<SickNode>,
    /// The links between core nodes that are broken, in this direction or both.
    pub broken_links: Vec<(NodeRef, NodeRef)>,
    /// The longest round trip that a fault adds.
    pub round_trip: Duration,
    /// The directed links that are cut.
    cut: Links,
}

impl LastingFaults {
    /// No faults: all running nodes are the core.
    pub fn none<M: Machine>(cluster: &Cluster<M>) -> LastingFaults {
        LastingFaults { core: cluster.processes().map(|p| p.me).collect(), ..LastingFaults::default() }
    }

    /// Chooses the core and the faults. There are none if the ring can spare neither a node nor a link.
    pub fn draw<M: Machine>(d: &mut SimRng, cluster: &Cluster<M>, settings: &Settings) -> LastingFaults {
        let mut faults = LastingFaults::none(cluster);
        let members_min = cluster.memberships().values().map(|m| m.nodes.len()).min().unwrap_or(1);
        let wanted = if d.chance(150) { 0 } else { d.index(settings.losses_max()) + 1 };
        let mut candidates: Vec<_> = cluster.processes().collect();
        while faults.sick.len() < wanted.min((members_min - 1) / 2) && !candidates.is_empty() {
            let p = candidates.swap_remove(d.index(candidates.len()));
            let without = faults.sick.iter().map(|s| s.node.id).chain([p.me.id]).collect();
            if cluster.replication_health(&without).spare_min >= 0 {
                let sickness = Sickness::draw(d, p.me.id.is_durable());
                let uptime_max = settings.failover_time() * u32::try_from(d.between(2, 16)).unwrap_or(1) / 10;
                faults.sick.push(SickNode {
                    node: p.me,
                    kind: p.kind,
                    sickness,
                    uptime_max,
                    next_change: None,
                    crashes_as_leader: 0,
                });
                faults.core.retain(|n| *n != p.me);
            }
        }
        faults.draw_links(d);
        faults
    }

    fn draw_links(&mut self, d: &mut SimRng) {
        let all: Vec<SocketAddr> =
            self.core.iter().chain(self.sick.iter().map(|s| &s.node)).map(|n| n.addr).collect();
        for sick in &self.sick {
            let at = sick.node.addr;
            for other in all.iter().filter(|other| **other != at) {
                let (is_mute, is_deaf) = match sick.sickness {
                    Sickness::BrokenLinks => (d.chance(400), d.chance(400)),
                    Sickness::Isolated => (true, true),
                    Sickness::Deaf => (false, true),
                    Sickness::Mute => (true, false),
                    Sickness::Dead
                    | Sickness::CrashLoop
                    | Sickness::StalledDisk
                    | Sickness::FullDisk
                    | Sickness::GoneDisk
                    | Sickness::SlowLink
                    | Sickness::LongLink
                    | Sickness::SlowDisk => continue,
                };
                self.cut.extend(is_mute.then_some((at, *other)));
                self.cut.extend(is_deaf.then_some((*other, at)));
            }
        }
        // A leader that reaches only one end of a broken link would be two relays away from the other.
        let has_partial = self.sick.iter().any(|s| s.sickness == Sickness::BrokenLinks);
        if has_partial || self.core.len() < 3 || !self.sick.is_empty() && d.chance(700) {
            return;
        }
        let mut ends = self.core.clone();
        // This node keeps all its links.
        ends.swap_remove(d.index(ends.len()));
        for _ in 0..d.between(1, 2) {
            let first = d.index(ends.len());
            let second = (first + 1 + d.index(ends.len() - 1)) % ends.len();
            let (from, to) = (ends[first], ends[second]);
            self.broken_links.push((from, to));
            self.cut.insert((from.addr, to.addr));
            self.cut.extend(d.chance(600).then_some((to.addr, from.addr)));
        }
    }

    /// Whether there is any fault.
    pub fn is_empty(&self) -> bool {
        self.sick.is_empty() && self.broken_links.is_empty()
    }

    /// Whether a node without a disk is in a crash loop, and so keeps joining as a new member.
    pub fn has_new_members(&self) -> bool {
        self.sick.iter().any(|s| s.sickness == Sickness::CrashLoop && s.volume().is_none())
    }

    /// Whether a node exchanges no message with any other.
    pub fn is_cut_off(&self, node: NodeId) -> bool {
        self.sick.iter().any(|s| s.node.id == node && s.sickness.is_unreachable())
    }

    /// Whether some node has this fault.
    pub fn has(&self, sickness: Sickness) -> bool {
        self.sick.iter().any(|s| s.sickness == sickness)
    }

    /// Whether a node is in the core.
    pub fn is_core(&self, node: NodeId) -> bool {
        self.core.iter().any(|n| n.id == node)
    }

    /// Describes the faults, for a violation.
    pub fn describe(&self) -> String {
        let sick: Vec<String> = self.sick.iter().map(|s| format!("{} {:?}", s.node, s.sickness)).collect();
        let cut: Vec<String> = self.cut.iter().map(|(a, b)| format!("{}>{}", host(*a), host(*b))).collect();
        format!("sick nodes: [{}], cut links: [{}]", sick.join(", "), cut.join(" "))
    }

    /// Makes the faults take effect.
    pub fn impose<M: Machine>(&mut self, d: &mut SimRng, cluster: &mut Cluster<M>) {
        cluster.transcript().line(cluster.now(), format_args!("lasting faults: {}", self.describe()));
        if d.chance(300) {
            cluster.network().reject(self.cut.clone());
        } else {
            cluster.network().cut(self.cut.clone());
        }
        self.broken_links.iter().for_each(|_| cluster.coverage().count("lasting broken link in the core"));
        for sick in &mut self.sick {
            cluster.coverage().count(&format!("lasting {:?}", sick.sickness));
            let others = cluster.processes().map(|p| p.me.addr).filter(|other| *other != sick.node.addr);
            let (inbound, outbound): (Links, Links) =
                others.map(|other| ((other, sick.node.addr), (sick.node.addr, other))).unzip();
            match (sick.sickness, sick.volume()) {
                (Sickness::SlowLink, _) => {
                    cluster.limit_rate(inbound, SLOW_LINK_BYTES_PER_SECOND);
                    if d.chance(500) {
                        cluster.limit_rate(outbound, SLOW_LINK_BYTES_PER_SECOND);
                    }
                }
                (Sickness::LongLink, _) => {
                    let round_trip = d.millis(80, 600);
                    self.round_trip = self.round_trip.max(round_trip);
                    cluster.network().clog(&inbound | &outbound, round_trip / 2);
                }
                (Sickness::SlowDisk, Some(id)) => cluster.volume(id).sync_delay = d.millis(100, 1500),
                (Sickness::Dead, _) => cluster.crash(sick.node.id),
                (Sickness::CrashLoop, _) => sick.next_change = Some(cluster.now()),
                (Sickness::StalledDisk, Some(id)) => cluster.stall_disk(id, true),
                (Sickness::GoneDisk, Some(id)) => cluster.lose_files(id),
                (Sickness::FullDisk, Some(id)) => {
                    cluster.set_nearly_full(id, true);
                    let disk = cluster.volume(id).disk();
                    disk.set_capacity(d.chance(500).then(|| disk.used_bytes()));
                }
                _ => {}
            }
        }
    }

    /// When a node in a crash loop next crashes or starts.
    pub fn next_change(&self) -> Option<Time> {
        self.sick.iter().filter_map(|s| s.next_change).min()
    }

    /// Crashes and starts the nodes in a crash loop whose time has come.
    pub fn continue_crash_loops<M: Machine>(
        &mut self,
        d: &mut SimRng,
        cluster: &mut Cluster<M>,
    ) -> Result<(), Violation> {
        let now = cluster.now();
        for sick in self.sick.iter_mut().filter(|s| s.next_change.is_some_and(|at| at <= now)) {
            let leads = |p: &Process<M>| p.machine.partitions().any(|r| r.log.is_serving());
            sick.crashes_as_leader += u32::from(cluster.process_at(sick.node.addr).is_some_and(leads));
            if sick.crashes_as_leader > CRASHES_AS_LEADER_MAX {
                return violated(
                    "harm",
                    format!("{} keeps crashing, and keeps getting leadership back", sick.node),
                );
            }
            let share = u32::try_from(d.between(500, 1000)).unwrap_or(1000);
            let time = if let Some(node) = cluster.process_at(sick.node.addr).map(|p| p.me.id) {
                cluster.inject_outage(
                    node,
                    if d.chance(500) { Outage::Kill } else { Outage::PowerCut(Loss::Random) },
                );
                d.millis(10, 2000)
            } else {
                cluster.restart(sick.node.addr, sick.kind, &self.core)?;
                sick.uptime_max * share / 1000
            };
            sick.next_change = Some(now + time);
        }
        Ok(())
    }

    /// Ends the faults. Returns the volumes whose files are gone, which an operator has to replace.
    pub fn lift<M: Machine>(&self, cluster: &mut Cluster<M>) -> Result<Vec<VolumeId>, Violation> {
        cluster.transcript().line(cluster.now(), format_args!("the lasting faults end"));
        cluster.network().heal();
        cluster.lift_rate_limits();
        for sick in &self.sick {
            if let Some(id) = sick.volume() {
                cluster.repair_disk(id);
            }
            if cluster.process_at(sick.node.addr).is_none() && sick.sickness != Sickness::GoneDisk {
                cluster.restart(sick.node.addr, sick.kind, &self.core)?;
            }
        }
        Ok(self
            .sick
            .iter()
            .filter(|s| s.sickness == Sickness::GoneDisk)
            .filter_map(SickNode::volume)
            .collect())
    }
}
