//! Leader eligibility: measures whether this process is healthy enough to lead partitions.
//!
//! A CPU-throttled container stalls between loop iterations, and a network that drops large packets stalls
//! replies. Every partition that such a node leads is delayed, and with them the whole ring. So each node
//! gossips its scheduling delay and its packet size limit, and a node that is much worse off than the others
//! counts as degraded and does not lead ([`ring::members::find_degraded`]).
//!
//! Invariants:
//! 1. The measurements are hints. Only the choice of leaders depends on them.

use crate::context::Context;
use core::time::Duration;
use ring::{NodeId, Time};
use std::collections::BTreeMap;

/// The minimum time between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(300);
/// Samples are capped at this value, because one long pause says little.
const DELAY_SAMPLE_MAX: Duration = Duration::from_millis(200);
/// A delay below this is normal, and is reported as 0.
const NORMAL_DELAY_MS: u16 = 16;
/// How long a reported delay is held. A node that leads nothing has less work, and would seem healthy again.
const HOLD_TIME: Duration = Duration::from_secs(30);

/// The scheduling delay and packet size limits of this process.
#[derive(Debug, Default)]
pub(crate) struct LeaderEligibility {
    sampled_at: Time,
    /// A moving average over about ten samples.
    delay: Duration,
    reported_ms: u16,
    reported_until: Time,
    /// The packet size limit of each peer whose connection has one.
    packet_limits: BTreeMap<NodeId, u16>,
}

impl LeaderEligibility {
    /// Samples the delay of a timer that was set for `due`.
    pub(crate) fn record_wakeup(&mut self, now: Time, due: Time) {
        if now.since(self.sampled_at) >= SAMPLE_INTERVAL {
            self.sampled_at = now;
            self.delay = (self.delay * 7 + now.since(due).min(DELAY_SAMPLE_MAX)) / 8;
        }
    }

    /// How late timers have fired recently.
    pub(crate) fn delay(&self) -> Duration {
        self.delay
    }

    /// The delay to gossip. It is rounded to a power of two, because every change is sent to the whole ring.
    pub(crate) fn scheduling_delay_ms(&mut self, now: Time) -> u16 {
        let late = u16::try_from(self.delay.as_millis()).unwrap_or(u16::MAX);
        let late = if late < NORMAL_DELAY_MS { 0 } else { late.next_power_of_two() / 2 };
        if late >= self.reported_ms || self.reported_until <= now {
            (self.reported_ms, self.reported_until) = (late, now + HOLD_TIME);
        }
        self.reported_ms
    }

    /// Records the packet size limit of a new connection. `None` means that all sizes get through.
    pub(crate) fn set_packet_limit(&mut self, peer: NodeId, packet_bytes: Option<u16>) {
        match packet_bytes {
            Some(size) => self.packet_limits.insert(peer, size),
            None => self.packet_limits.remove(&peer),
        };
    }

    /// The smallest packet size limit, if the connections to most peers have one; otherwise 0.
    pub(crate) fn packet_bytes_max(&mut self, ctx: &Context) -> u16 {
        self.packet_limits.retain(|id, _| ctx.is_live(*id));
        let others = ctx.members.live_infos().count() - 1;
        let least = self.packet_limits.values().min().copied().unwrap_or(0);
        if self.packet_limits.len() * 2 > others { least } else { 0 }
    }
}
