//! Finds out whether this node is far from the others, behind a full link, slow to sync or catching up, and gossips that.
//!
//! Each member reports its measurements, compares them with those of the others, and reports the verdict on itself.
//! `context::ranking` reads only the verdicts.
//!
//! Invariants:
//! 1. Verdicts are relative: members that are equally far apart or equally slow all lead.
//! 2. A verdict outlasts its cause by a time that doubles with each recurrence, because not leading may be what cured it.
//! 3. A report does not change while the measurements only fluctuate, so an idle ring does not send it.

use crate::context::Context;
use core::time::Duration;
use ring::members::verdict::{ONSET, Verdict, is_behind_full_link};
use ring::members::{Fitness, MemberInfo, Standing};
use ring::{NodeId, Time};
use std::sync::Arc;

/// The least time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Shorter distances and syncs are reported as zero.
const NEGLIGIBLE: Duration = Duration::from_millis(10);
/// A member is far if its distance exceeds twice the shortest by this much.
const FAR_MARGIN: Duration = Duration::from_millis(20);
/// A member is slow to sync if it exceeds four times the median by this much.
const SLOW_SYNC_MARGIN: Duration = Duration::from_millis(50);
/// How long the first verdict outlasts its cause. One short round trip proves that a member is near, whereas a link or
/// a disk also looks good when it has less to do.
const FAR_HOLD: Duration = Duration::from_secs(1);
const SLOW_HOLD: Duration = Duration::from_secs(15);

/// Keeps this node's report up to date.
#[derive(Debug, Default)]
pub(crate) struct FitnessReporter {
    /// In running time, because a stall is no evidence.
    checked_at: Time,
    far: Verdict,
    slow: Verdict,
    /// The number of deaths that this node had refuted when it last caught up.
    caught_up_after: Option<u64>,
}

impl FitnessReporter {
    pub(crate) fn is_due(&self, ctx: &Context) -> bool {
        ctx.running_time.since(self.checked_at) >= CHECK_INTERVAL
    }

    /// Whether this node has caught up since it started, and since it was last considered dead.
    pub(crate) fn is_caught_up(&self, ctx: &Context) -> bool {
        self.caught_up_after == Some(ctx.members.deaths_refuted())
    }

    /// Updates the report. `scheduling_delay` is how late this node's timers fire.
    pub(crate) fn check(&mut self, ctx: &mut Context, has_replicas: bool, scheduling_delay: Duration) {
        let now = ctx.running_time;
        let passed = now.since(core::mem::replace(&mut self.checked_at, now));
        let Some(before) = ctx.members.me().fitness() else { return };
        let distance = distance(ctx).filter(|_| before.distance_ms.is_some() || !ctx.members.is_measuring());
        // A busy process delays both its pings and their acks.
        let margin = if self.far.holds() { FAR_MARGIN / 2 } else { FAR_MARGIN + scheduling_delay * 4 };
        let is_far = distance.zip(shortest_distance(ctx)).is_some_and(|(own, best)| own > best * 2 + margin);
        // A new member must have its verdict before it is offered any leadership.
        if is_far && self.caught_up_after.is_none() {
            self.far.impose();
        }
        if has_replicas && distance.is_some() {
            self.caught_up_after = Some(ctx.members.deaths_refuted());
        }
        let is_caught_up = self.is_caught_up(ctx);
        let has_full_link = is_behind_full_link(ctx.me.id, &full_links(ctx));
        let is_slow = is_caught_up && (has_full_link || is_slow_to_sync(ctx));
        // A link counts as full only after a second, and the handover has to wait behind its backlog.
        let slow_for = if has_full_link { passed * 2 } else { passed };
        let fitness = Fitness {
            standing: Standing {
                is_slow: self.slow.update(now, slow_for, is_slow, SLOW_HOLD),
                zone: ctx.config.zone_preference(),
                is_far: self.far.update(now, passed, is_far, FAR_HOLD),
            },
            is_caught_up,
            distance_ms: distance.map(|d| steady_ms(before.distance_ms.unwrap_or(0), d)),
            sync_ms: steady_ms(before.sync_ms, ctx.disk.usual_sync()),
            full_links: own_full_links(ctx),
        };
        if fitness != *before {
            ctx.members.update_me(ctx.now, |m| {
                if let Some(leadership) = &mut m.leadership {
                    Arc::make_mut(leadership).fitness = fitness;
                }
            });
            ctx.refresh_placement();
        }
    }
}

fn millis(ms: u16) -> Duration {
    Duration::from_millis(ms.into())
}

/// The figure to report for a measurement: the previous one, unless that is clearly off.
fn steady_ms(reported_ms: u16, measured: Duration) -> u16 {
    if measured.abs_diff(millis(reported_ms)) < NEGLIGIBLE.max(measured / 4) {
        reported_ms
    } else if measured < NEGLIGIBLE {
        0
    } else {
        u16::try_from(measured.as_millis()).unwrap_or(u16::MAX)
    }
}

/// The round trip within which this node reaches half of the nodes that hold replicas, itself included. Absent members
/// count, so that a restart does not change it.
fn distance(ctx: &Context) -> Option<Duration> {
    let mut all: Vec<Duration> =
        ctx.hash_ring().iter().filter_map(|(_, n)| ctx.members.get(n.id)?.distance()).collect();
    all.sort_unstable();
    all.get((all.len() / 2).saturating_sub(1)).copied()
}

fn shortest_distance(ctx: &Context) -> Option<Duration> {
    let others = ctx.live_holders().filter(|m| m.node.id != ctx.me.id);
    others.filter_map(|m| m.fitness()?.distance_ms).min().map(millis)
}

/// Whether this node keeps syncing, and a majority of the members is much faster at it.
fn is_slow_to_sync(ctx: &Context) -> bool {
    let own = ctx.disk.usual_sync();
    if own <= SLOW_SYNC_MARGIN || ctx.now.since(ctx.disk.synced_at()) > own + ONSET / 3 {
        return false;
    }
    let reports = ctx.live_holders().filter_map(MemberInfo::fitness);
    let faster = reports.clone().filter(|f| own > millis(f.sync_ms) * 4 + SLOW_SYNC_MARGIN);
    faster.count() * 2 > reports.count()
}

/// The members to which this node's link is full. A link to one that is down or catching up is expected to be, and a
/// single large write would only have to be sent again to the next leader.
fn own_full_links(ctx: &Context) -> Vec<NodeId> {
    let is_full = |id: &NodeId| {
        ctx.is_link_full(*id)
            && !ctx.is_link_busy_with_one(*id)
            && ctx.is_live(*id)
            && !ctx.is_catching_up(*id)
    };
    ctx.members.iter().map(|m| m.info.node.id).filter(is_full).take(Fitness::FULL_LINKS_MAX).collect()
}

/// The sender and the receiver of each link that is reported as full.
fn full_links(ctx: &Context) -> Vec<(NodeId, NodeId)> {
    let reports = ctx.members.live_infos().filter_map(|m| Some((m.node.id, m.fitness()?)));
    reports
        .flat_map(|(from, f)| f.full_links.iter().take(Fitness::FULL_LINKS_MAX).map(move |to| (from, *to)))
        .collect()
}
