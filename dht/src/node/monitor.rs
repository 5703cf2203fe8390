//! Measures this node's disk, CPU, links and replicas, and publishes the results in its gossiped entry of the
//! member table.
//!
//! The node's periodic tasks call this file for four kinds of report:
//!
//! - *Fitness* says how well the node would lead, and steers leadership away from it. The node compares its
//!   own measurements with those that the others have gossiped, and gives itself two *verdicts*: *far*, by
//!   its round trips to the others, and *slow*, by its syncs or a *full* link, which is one with a lasting
//!   backlog. It also says whether it has *caught up*, which means that it has its replicas and has measured
//!   its distance.
//! - *Health* lists lasting faults, such as a failing disk or a partition that decides nothing.
//! - *Figures* are its keys, bytes and load.
//! - The *scheduling delay* says how late its timers fire, which shows a lack of CPU.
//!
//! A verdict is a `HoldDown`: it begins when its cause has lasted for `ONSET`, and outlasts the cause. For
//! example, a slow node loses its leaderships, and looks fast as soon as it is idle. It stays slow for 15 s,
//! and for twice as long after each relapse.
//!
//! Invariants:
//! 1. Verdicts are relative: members that are equally far apart or equally slow all lead.
//! 2. A report does not change while the measurements only fluctuate, so an idle ring does not send it.

use super::DhtNode;
use crate::context::Context;
use crate::context::disk::space;
use crate::context::timing::{NEGLIGIBLE, Timing};
use crate::partition::Partition;
use core::time::Duration;
use messages::api::{Event, Phase};
use paxos::Index;
use ring::backoff::Backoff;
use ring::hold_down::{HoldDown, ONSET};
use ring::members::{Fitness, Health, MemberInfo, Standing, Vote, is_behind_full_link};
use ring::{Load, NodeId, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The least time between two checks of the fitness.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// A member is far if its `distance` exceeds twice the shortest distance of another member by this much.
const FAR_MARGIN: Duration = Duration::from_millis(20);
/// A member is slow to sync if its usual sync exceeds four times the members' median by this much.
const SLOW_SYNC_MARGIN: Duration = Duration::from_millis(50);
/// How long a verdict outlasts its cause. The time doubles with each relapse, at most 7 times. *Far* ends
/// sooner than *slow*, because one short round trip proves that a member is near, whereas a link or a disk
/// also looks good when it has less to do.
const FAR_HOLD: Backoff = Backoff::doubling(Duration::from_secs(1), 7);
const SLOW_HOLD: Backoff = Backoff::doubling(Duration::from_secs(15), 7);
/// How long a reported scheduling delay stays before a lower one replaces it.
const DELAY_HOLD: Backoff = Backoff::doubling(Duration::from_secs(30), 0);
/// The minimum time between two samples of the scheduling delay.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// Samples are capped at this value, because one long pause says little.
const DELAY_SAMPLE_MAX: Duration = Duration::from_millis(200);
/// A delay below this is normal, and is reported as 0.
const NORMAL_DELAY_MS: u16 = 16;
/// After a stall of its disk, a node avoids leading for this many times `disk_stall_after`.
const SLOW_DISK_HOLD_FACTOR: u32 = 10;
/// Small changes of a node's figures are gossiped so rarely that a member receives about this many entries a
/// second.
const FIGURES_PER_SECOND: usize = 12;
/// A change of the free memory is large if it exceeds the reported free memory divided by this.
const LARGE_CHANGE_DIVISOR: u64 = 100;
/// A change of the load from the partitions that a node leads is large if it exceeds the reported load
/// divided by this.
const LARGE_LEADER_CHANGE_DIVISOR: u32 = 8;

/// How long a replica has been waiting for progress (see [`is_waiting`]).
#[derive(Clone, Copy, Debug)]
struct Standstill {
    /// The replica's decided index.
    chosen: Index,
    /// The running time since which that has not changed.
    since: Time,
}

/// The part of a node's entry that every write changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Figures {
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) load: Load,
}

impl Figures {
    /// Whether these figures are so far from the `reported` ones that other members might decide differently.
    /// That is so if the node has gained its first key or lost its last, or if its free memory or its load as
    /// a leader has changed much.
    fn differ_much(self, reported: Figures) -> bool {
        let free = |f: Figures| f.load.data_bytes_max.saturating_sub(f.load.data_bytes);
        let memory_change = free(self).abs_diff(free(reported));
        let leader_change = self.load.leader_load.abs_diff(reported.load.leader_load);
        (self.keys == 0) != (reported.keys == 0)
            || memory_change > free(reported) / LARGE_CHANGE_DIVISOR
            || leader_change > reported.load.leader_load / LARGE_LEADER_CHANGE_DIVISOR
    }
}

/// What this node has measured about itself.
#[derive(Debug, Default)]
pub(super) struct Monitor {
    // Fitness.
    /// When the fitness was last checked. This is running time, which leaves out stalls of the process,
    /// because a stall is no evidence of a fault.
    checked_at: Time,
    far: HoldDown,
    slow: HoldDown,
    /// A third verdict, which also makes the node avoid leading: a sync has taken longer than
    /// `disk_stall_after`. It begins at once, and is announced apart from the fitness (`check_disk`).
    stalled: HoldDown,
    /// Holds while the reported scheduling delay may not be lowered.
    delayed: HoldDown,
    /// The value of `deaths_refuted` when this node last caught up, or `None` if it never has. That counter
    /// rises when the node finds that the others have declared it dead. It then has to catch up again.
    refutations_at_catch_up: Option<u64>,

    // The scheduling delay.
    sampled_at: Time,
    /// How late timers fire, as a moving average over about ten samples.
    delay: Duration,
    reported_delay_ms: u16,

    // Health and figures.
    /// The largest packet that gets through to each peer whose network path drops larger ones.
    packet_limits: BTreeMap<NodeId, u16>,
    /// Since when this node's disk has had a fault without a break.
    impaired_since: Option<Time>,
    /// The calls of `figures`, one a second, since it last returned the measured figures instead of the
    /// reported ones.
    figures_age: usize,
    /// The replicas that have no leader or lead undecided entries.
    waiting: BTreeMap<PartitionId, Standstill>,
}

impl Monitor {
    /// Samples the delay of a timer that was set for `due`.
    pub(super) fn record_wakeup(&mut self, now: Time, due: Time) {
        if now.since(self.sampled_at) >= SAMPLE_INTERVAL {
            self.sampled_at = now;
            self.delay = (self.delay * 7 + now.since(due).min(DELAY_SAMPLE_MAX)) / 8;
        }
    }

    /// Records the packet size limit of a new connection. `None` means that all sizes get through.
    pub(super) fn set_packet_limit(&mut self, peer: NodeId, packet_bytes: Option<u16>) {
        match packet_bytes {
            Some(size) => self.packet_limits.insert(peer, size),
            None => self.packet_limits.remove(&peer),
        };
    }

    /// The delay to gossip. It is the next lower power of two, such as 32 for 33 to 64 ms, because every
    /// change is sent to the whole ring.
    pub(super) fn scheduling_delay_ms(&mut self, now: Time) -> u16 {
        let delay_ms = u16::try_from(self.delay.as_millis()).unwrap_or(u16::MAX);
        let delay_ms = if delay_ms < NORMAL_DELAY_MS { 0 } else { delay_ms.next_power_of_two() / 2 };
        // A higher delay is reported at once, and a lower one only after `DELAY_HOLD`.
        if delay_ms >= self.reported_delay_ms || !self.delayed.check(now, DELAY_HOLD) {
            self.reported_delay_ms = delay_ms;
            self.delayed.impose(now);
        }
        self.reported_delay_ms
    }

    /// Chooses the figures to gossip, once a second. Every change reaches the whole ring, so in a large ring
    /// a small change waits for some rounds. For example, in a ring of 120 members it is reported at every
    /// tenth call.
    pub(super) fn figures(&mut self, ctx: &Context, measured: Figures) -> Figures {
        let MemberInfo { keys, bytes, load, .. } = *ctx.members.me();
        let reported = Figures { keys, bytes, load };
        self.figures_age += 1;
        let is_recent = self.figures_age * FIGURES_PER_SECOND < ctx.members.in_ring().count();
        if is_recent && !measured.differ_much(reported) {
            return reported;
        }
        self.figures_age = 0;
        measured
    }

    /// The smallest packet size limit, if the connections to most peers have one, which points to this node's
    /// own network. Otherwise 0.
    pub(super) fn packet_bytes_max(&mut self, ctx: &Context) -> u16 {
        self.packet_limits.retain(|id, _| ctx.member(*id).is_live());
        let others = ctx.members.in_ring().count() - 1;
        let least = self.packet_limits.values().min().copied().unwrap_or(0);
        if self.packet_limits.len() * 2 > others { least } else { 0 }
    }

    /// Starts or ends the verdict that the disk has stalled, and announces a change to the other members.
    pub(super) fn check_disk(&mut self, ctx: &mut Context) {
        if ctx.is_disk_stalled() {
            self.stalled.impose(ctx.now);
        }
        let hold = Backoff::doubling(ctx.config.disk_stall_after * SLOW_DISK_HOLD_FACTOR, 0);
        let is_stalled = self.stalled.check(ctx.now, hold);
        if ctx.peers.has_slow_disk != is_stalled {
            ctx.peers.has_slow_disk = is_stalled;
            // Raising the revision has the change sent to every member directly, without waiting for gossip.
            ctx.peers.revision += 1;
            ctx.recheck_placement();
            ctx.emit(Event::DiskStalled(is_stalled));
        }
    }

    /// When the verdict of a stalled disk ends or, without that verdict, when the sync in flight would count
    /// as a stall.
    pub(super) fn next_disk_check(&self, ctx: &Context) -> Option<Time> {
        let stall_after = ctx.config.disk_stall_after;
        if self.stalled.holds {
            return Some(self.stalled.observed_at + stall_after * SLOW_DISK_HOLD_FACTOR);
        }
        let (_, issued_at) = ctx.journal.as_ref()?.in_flight.as_ref()?;
        Some(*issued_at + stall_after)
    }

    /// Whether this node has caught up since it started, and since it was last considered dead.
    fn is_caught_up(&self, ctx: &Context) -> bool {
        self.refutations_at_catch_up == Some(ctx.members.deaths_refuted())
    }

    /// Whether this node's `distance` is a cause for the verdict *far*. For example, if the best placed other
    /// member reports 30 ms, an idle node becomes far above 80 ms, and has no such cause any more at 70 ms.
    fn measures_far(&self, ctx: &Context, distance: Option<Duration>) -> bool {
        // A node that is far has to come clearly nearer to lose that verdict. Any other node gets an
        // allowance for its scheduling delay, because a busy process delays both its pings and their acks.
        let margin = if self.far.holds { FAR_MARGIN / 2 } else { FAR_MARGIN + self.delay * 4 };
        distance.zip(shortest_distance(ctx)).is_some_and(|(own, best)| own > best * 2 + margin)
    }

    /// Updates the verdicts, and publishes the fitness if it has changed. `has_replicas` says that no replica
    /// is still awaited.
    fn check_fitness(&mut self, ctx: &mut Context, has_replicas: bool) {
        let now = ctx.running_time;
        let passed = now.since(core::mem::replace(&mut self.checked_at, now));
        let Some(reported) = ctx.members.me().fitness() else { return };
        // The first distance waits until the round trips to the reachable members are measured. From a few,
        // it could be far off.
        let is_too_early = reported.distance_ms.is_none() && ctx.members.is_measuring();
        let distance = if is_too_early { None } else { distance(ctx) };
        let is_far = self.measures_far(ctx, distance);
        // A new member must have its verdict before it is offered any leadership, so it does not wait for
        // `ONSET`.
        if is_far && self.refutations_at_catch_up.is_none() {
            self.far.impose(now);
        }
        if has_replicas && distance.is_some() {
            self.refutations_at_catch_up = Some(ctx.members.deaths_refuted());
        }
        let is_caught_up = self.is_caught_up(ctx);
        // Either end of a full link may be the bottleneck. This blames the end that has full links with more
        // members.
        let has_full_link = is_behind_full_link(ctx.me.id, &full_links(ctx));
        // A node that is still receiving its replicas is expected to have a busy link and disk.
        let is_slow = is_caught_up && (has_full_link || is_slow_to_sync(ctx));
        // Time with a full link counts twice towards the verdict: a link counts as full only after a second,
        // and the handover of leadership has to wait behind its backlog.
        let slow_for = if has_full_link { passed * 2 } else { passed };
        let fitness = Fitness {
            standing: Standing {
                is_slow: self.slow.update(now, slow_for, is_slow, SLOW_HOLD),
                zone: ctx.config.zone_preference(),
                is_far: self.far.update(now, passed, is_far, FAR_HOLD),
            },
            is_caught_up,
            distance_ms: distance.map(|d| steady_ms(reported.distance_ms.unwrap_or(0), d)),
            sync_ms: steady_ms(reported.sync_ms, ctx.disk.usual_sync()),
            full_links: own_full_links(ctx),
        };
        if fitness != *reported {
            publish_fitness(ctx, fitness);
        }
    }
}

impl DhtNode {
    /// Updates this node's report of how well it would lead.
    pub(super) fn report_fitness(&mut self) {
        let ctx = &self.ctx;
        if ctx.phase == Phase::Member && ctx.running_time.since(self.monitor.checked_at) >= CHECK_INTERVAL {
            // A node that has caught up stays so, even if it is given further replicas.
            let has_replicas = self.monitor.is_caught_up(ctx) || self.holds_all_awaited_replicas();
            self.monitor.check_fitness(&mut self.ctx, has_replicas);
        }
    }

    /// Whether no replica is recovering, being received or missing. A node that cannot take replicas awaits
    /// none, but does not count as having them.
    fn holds_all_awaited_replicas(&self) -> bool {
        self.replicas.recovering_count() + self.snapshots.incoming_count() == 0
            && self.ctx.member(self.ctx.me.id).takes_replicas()
            && self.missing_replicas().awaited == 0
    }

    /// Notes which replicas wait for progress, and since when they have made none.
    fn track_waiting_replicas(&mut self) {
        let (ctx, monitor) = (&self.ctx, &mut self.monitor);
        let standstill = |p: &Partition| match monitor.waiting.get(&p.id) {
            Some(known) if known.chosen == p.log.chosen() => *known,
            Some(_) | None => Standstill { chosen: p.log.chosen(), since: ctx.running_time },
        };
        let waiting = self.replicas.iter().filter(|p| is_waiting(ctx, p));
        monitor.waiting = waiting.map(|p| (p.id, standstill(p))).collect();
    }

    /// Measures this node's lasting faults, and returns them for gossip. `None` means that it has none.
    pub(super) fn check_health(&mut self) -> Option<Arc<Health>> {
        self.track_waiting_replicas();
        let ctx = &self.ctx;
        let impairment = ctx.impairment(ctx.members.me());
        if impairment.is_some() {
            self.monitor.impaired_since.get_or_insert(ctx.now);
        } else {
            self.monitor.impaired_since = None;
        }
        let wants_replacement =
            self.monitor.impaired_since.is_some_and(|since| ctx.now.since(since) >= ctx.config.replace_after);
        // A partition is *short* if it is under-replicated. For each that this node leads, how many more
        // members it can lose.
        let spare_members: Vec<usize> =
            self.led_off_target().into_iter().filter_map(|id| self.spare_members_if_short(id)).collect();
        let relayed_for = ctx.timeout(Timing::BrokenLink);
        let health = Health {
            impairment,
            wants_replacement,
            // The replicas that this node should have, but has had no room for.
            replicas_refused: count(self.missing_replicas().refused),
            partitions_short: count(spare_members.len()),
            // The further failures that the worst of the short partitions survives.
            short_tolerates: spare_members
                .iter()
                .min()
                .map_or(0, |spare| u8::try_from(*spare).unwrap_or(u8::MAX)),
            // A stuck leader decides nothing, a stopped replica has violated an invariant, and a relayed
            // member is reached only through a third node.
            stuck: first_ids(self.overdue_replicas().filter(|p| p.log.is_leader())),
            stopped: first_ids(self.replicas.iter().filter(|p| p.is_stopped)),
            relayed: ctx.members.relayed(ctx.now, relayed_for).take(Health::LISTED_MAX).collect(),
        };
        self.report_links(&health.relayed);
        // This starts an election wherever a leader has reported its replica as stopped.
        self.react_to_stopped_replicas();
        (health != Health::default()).then(|| Arc::new(health))
    }

    /// The replicas that have been waiting for longer than any operation does.
    pub(super) fn overdue_replicas(&self) -> impl Iterator<Item = &Partition> {
        self.monitor.waiting.iter().filter_map(|(id, standstill)| {
            let p = self.replicas.get(*id)?;
            let is_overdue =
                self.ctx.running_time.since(standstill.since) >= self.ctx.config.operation_deadline;
            // The replica may have made progress since `track_waiting_replicas` last ran.
            if is_overdue && p.log.chosen() == standstill.chosen && is_waiting(&self.ctx, p) {
                Some(p)
            } else {
                None
            }
        })
    }

    /// The partitions that this node leads, and whose members may differ from their *target*, the members
    /// that the placement computes. Other nodes see only the target, so the leader has to report whether they
    /// are under-replicated. They are the partitions that are being rebalanced, and those with a dead member
    /// that has left the hash ring but is not yet replaced.
    fn led_off_target(&self) -> BTreeSet<PartitionId> {
        let ctx = &self.ctx;
        let mut ids: BTreeSet<PartitionId> = self.rebalancer.pending().collect();
        if ctx.members.dead_infos().next().is_some() {
            let placed: BTreeSet<NodeId> = ctx.hash_ring().iter().map(|(_, n)| n.id).collect();
            let has_unplaced = |p: &&Partition| p.log.members().nodes.iter().any(|n| !placed.contains(&n.id));
            ids.extend(self.replicas.iter().filter(has_unplaced).map(|p| p.id));
        }
        ids.retain(|id| self.replicas.get(*id).is_some_and(|p| p.log.is_leader()));
        ids
    }

    /// Emits an event for each link that has broken or healed since the last report.
    fn report_links(&mut self, relayed: &[NodeId]) {
        let ctx = &mut self.ctx;
        let before = ctx.members.me().health.as_ref().map(|h| h.relayed.clone()).unwrap_or_default();
        let broken = relayed.iter().filter(|id| !before.contains(id));
        let healed = before.iter().filter(|id| !relayed.contains(id));
        for id in broken.chain(healed) {
            if let Some(to) = ctx.member_info(*id).map(|m| m.node) {
                let via = if relayed.contains(id) { ctx.members.relay_to(*id) } else { None };
                ctx.emit(Event::LinkRelayed { to, via });
            }
        }
    }
}

/// Puts a fitness into this node's gossiped entry, and lets the local choice of leaders follow it.
fn publish_fitness(ctx: &mut Context, fitness: Fitness) {
    ctx.members.update_me(ctx.now, |m| {
        if let Some(leadership) = &mut m.leadership {
            Arc::make_mut(leadership).fitness = fitness;
        }
    });
    ctx.refresh_placement();
}

/// Whether a replica waits for progress: as the leader with undecided entries, or as a voting member that has
/// no leader although a quorum could elect one.
fn is_waiting(ctx: &Context, p: &Partition) -> bool {
    if p.log.is_leader() {
        return p.log.last() > p.log.chosen();
    }
    p.log.leader().is_none()
        && p.log.is_member(&ctx.process)
        && !p.is_stopped
        // The next two conditions leave out a replica that cannot vote now, or has no disk space for its next
        // entries. It does not hear from a leader even if the partition has one.
        && ctx.member(ctx.me.id).votes(Vote::Now)
        && !space::is_starved(ctx, p.id, &p.log)
        && ctx.has_quorum(&p.log, Vote::Now)
}

/// A number of partitions, as a health report stores it.
fn count(n: usize) -> u32 {
    u32::try_from(n).expect("there are fewer partitions than that")
}

/// The ids of as many of these replicas as a health report lists.
fn first_ids<'a>(replicas: impl Iterator<Item = &'a Partition>) -> Vec<PartitionId> {
    replicas.map(|p| p.id).take(Health::LISTED_MAX).collect()
}

fn millis(ms: u16) -> Duration {
    Duration::from_millis(ms.into())
}

/// The figure to report for a measurement: the previous one, unless that is off by a quarter and by
/// `NEGLIGIBLE` (invariant 2). For example, a reported 100 ms stays while the measurements are between 81 and
/// 133 ms.
fn steady_ms(reported_ms: u16, measured: Duration) -> u16 {
    if measured.abs_diff(millis(reported_ms)) < NEGLIGIBLE.max(measured / 4) {
        reported_ms
    } else if measured < NEGLIGIBLE {
        0
    } else {
        u16::try_from(measured.as_millis()).unwrap_or(u16::MAX)
    }
}

/// The round trip within which this node reaches half of the nodes that hold replicas, itself included.
/// Members that are down but may return count, so that a restart does not change it. Among five nodes, it is
/// the round trip to the second nearest peer.
fn distance(ctx: &Context) -> Option<Duration> {
    let mut all: Vec<Duration> =
        ctx.hash_ring().iter().filter_map(|(_, n)| ctx.members.get(n.id)?.distance()).collect();
    all.sort_unstable();
    all.get((all.len() / 2).saturating_sub(1)).copied()
}

/// The shortest `distance` that another live member with replicas reports.
fn shortest_distance(ctx: &Context) -> Option<Duration> {
    let others = ctx.live_holders().filter(|m| m.node.id != ctx.me.id);
    others.filter_map(|m| m.fitness()?.distance_ms).min().map(millis)
}

/// Whether this node keeps syncing, and a majority of the members is much faster at it.
fn is_slow_to_sync(ctx: &Context) -> bool {
    let own = ctx.disk.usual_sync();
    // A node that keeps syncing completes a sync about every `own`. After a longer pause, the measurement no
    // longer counts. The allowed pause is well below `ONSET`, so that an old measurement cannot bring about
    // the verdict while the disk is idle.
    let is_outdated = ctx.now.since(ctx.disk.synced_at()) > own + ONSET / 3;
    if own <= SLOW_SYNC_MARGIN || is_outdated {
        return false;
    }
    let reports = ctx.live_holders().filter_map(MemberInfo::fitness);
    let faster = reports.clone().filter(|f| own > millis(f.sync_ms) * 4 + SLOW_SYNC_MARGIN);
    faster.count() * 2 > reports.count()
}

/// The members to which this node's link is full. Two kinds of link are left out. One to a member that is
/// down or catching up is expected to be full. If a single large write fills a link, a change of leader would
/// only cause that write to be sent again.
fn own_full_links(ctx: &Context) -> Vec<NodeId> {
    let is_full = |id: &NodeId| ctx.is_link_full(*id) && !ctx.is_link_busy_with_one(*id);
    let caught_up = ctx.live_members().map(|m| m.node.id).filter(|id| !ctx.member(*id).is_catching_up);
    caught_up.filter(is_full).take(Fitness::FULL_LINKS_MAX).collect()
}

/// The sender and the receiver of each link that is reported as full.
fn full_links(ctx: &Context) -> Vec<(NodeId, NodeId)> {
    let reports = ctx.members.in_ring().filter_map(|m| Some((m.node.id, m.fitness()?)));
    reports
        .flat_map(|(from, f)| f.full_links.iter().take(Fitness::FULL_LINKS_MAX).map(move |to| (from, *to)))
        .collect()
}
