//! The state for each partition that lets a node serve many watchers of keys from one subscription.
//!
//! A feed polls the partitions' leaders once for all watchers at this node, from one *shared position*, and a
//! *lane* is its state for one partition. That is unrelated to the lanes of messages.
//!
//! The shared position may move between two requests of a watcher, so a lane keeps the latest events. For
//! example, a watcher returns with position 40 when the lane has reached 43. If the lane has kept the events
//! after 38, it supplies those of 41 to 43, and the watcher is at the shared position again.
//!
//! Invariants:
//! 1. A lane has every event with one of the polled prefixes after `kept_after` and up to `reached`. A
//!    watcher whose position is between the two can therefore join the others.
//! 2. A partition that was reported as unreachable stays so until a leader of it replies.
//! 3. The [`Overview`] describes the lanes as they are, because any mutable access to a lane discards it.

use crate::context::Context;
use crate::replication::Replicas;
use core::ops::{self, Range};
use core::time::Duration;
use messages::key_watch::{CURSOR_NOW, WatchEvent};
use paxos::Index;
use ring::{NodeId, PartitionId, Time};
use std::collections::VecDeque;

/// The events that a feed keeps take at most the node's memory limit divided by this, and at most
/// `RECENT_BYTES_MAX`.
const MEMORY_DIVISOR: usize = 512;
const RECENT_BYTES_MAX: usize = 2 << 20;

/// One partition of a feed.
#[derive(Debug)]
pub(super) struct Lane {
    /// The node that is taken to lead the partition.
    pub(super) leader: Option<NodeId>,
    /// When a leader last replied.
    pub(super) heard_at: Time,
    /// Whether a reply has been overdue since then.
    pub(super) is_unreachable: bool,
    /// How far the lane is behind: a lower bound of the age of the oldest change that it has not received.
    pub(super) lag_ms: u64,
    /// The shared position. Until a leader has given one, it is [`CURSOR_NOW`], the placeholder for "from now
    /// on".
    pub(super) reached: Index,
    /// A lower bound of the watermark at the shared position. Only a feed of whole transactions has it.
    pub(super) watermark: Index,
    /// `recent` has all events after this entry (invariant 1).
    kept_after: Index,
    /// The latest events, oldest first.
    recent: VecDeque<WatchEvent>,
}

impl Lane {
    /// Moves the shared position without any events.
    pub(super) fn restart_at(&mut self, index: Index) {
        (self.reached, self.kept_after, self.recent) = (index, index, VecDeque::new());
    }

    /// A lower bound of the watermark at this index. It is 0 before the shared position, where none is known.
    pub(super) fn watermark_at(&self, index: Index) -> Index {
        if self.reached <= index { self.watermark } else { 0 }
    }

    /// The events after the log index `index` up to the shared position, if the lane still has all of them.
    pub(super) fn events_after(&self, index: Index) -> Option<impl Iterator<Item = &WatchEvent>> {
        (self.kept_after..=self.reached)
            .contains(&index)
            .then(|| self.recent.range(self.recent.partition_point(|event| event.index <= index)..))
    }
}

/// What every request needs to know of all lanes. One event can end thousands of requests, which then share
/// one pass over the lanes.
#[derive(Debug, Default)]
pub(super) struct Overview {
    /// The shared position, by partition.
    pub(super) position: Vec<Index>,
    unreachable: Vec<PartitionId>,
    /// The partitions that have a lag, each with that lag in milliseconds.
    lagging: Vec<(PartitionId, u64)>,
    /// The oldest `heard_at` of the lanes that count as reachable.
    heard_at_min: Option<Time>,
}

impl Overview {
    fn of(lanes: &[Lane]) -> Overview {
        let mut overview = Overview { position: Vec::with_capacity(lanes.len()), ..Overview::default() };
        for (partition, lane) in (0..).map(PartitionId).zip(lanes) {
            overview.position.push(lane.reached);
            if lane.lag_ms > 0 {
                overview.lagging.push((partition, lane.lag_ms));
            }
            if lane.is_unreachable {
                overview.unreachable.push(partition);
            } else if overview.heard_at_min.is_none_or(|oldest| lane.heard_at < oldest) {
                overview.heard_at_min = Some(lane.heard_at);
            }
        }
        overview
    }

    /// The unreachable partitions in `share`, the range of partitions that a watcher follows, in order.
    pub(super) fn unreachable_in(&self, share: &Range<usize>) -> Vec<PartitionId> {
        self.unreachable.iter().copied().filter(|partition| share.contains(&partition.index())).collect()
    }

    /// The greatest lag among the partitions of a watcher.
    pub(super) fn lag_in(&self, share: &Range<usize>) -> Duration {
        let lagging = self.lagging.iter().filter(|(partition, _)| share.contains(&partition.index()));
        Duration::from_millis(lagging.map(|(_, lag_ms)| *lag_ms).max().unwrap_or(0))
    }
}

/// The lanes of one feed, by partition.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    all: Vec<Lane>,
    /// The batches in which the kept events have arrived, oldest first, each with its partition, last log
    /// index and size. The oldest batch is dropped first, whichever lane has it.
    batches: VecDeque<(PartitionId, Index, usize)>,
    /// The total size of those batches.
    bytes: usize,
    /// It is `None` if a lane may have changed since it was last needed (invariant 3).
    overview: Option<Overview>,
}

impl Lanes {
    /// Starts again without a position, and with the leaders that this node knows of.
    pub(super) fn restart(&mut self, ctx: &Context, replicas: &Replicas) {
        let lane = |partition: PartitionId| {
            let leader = replicas.get(partition).and_then(|p| p.log.leader());
            let leader = leader.or_else(|| ctx.presumed_leader(partition, &ctx.target_members(partition)));
            Lane {
                leader: leader.map(|node| node.id),
                heard_at: ctx.now,
                is_unreachable: self.all.get(partition.index()).is_some_and(|old| old.is_unreachable),
                lag_ms: 0,
                reached: CURSOR_NOW,
                watermark: 0,
                kept_after: CURSOR_NOW,
                recent: VecDeque::new(),
            }
        };
        *self = Lanes { all: ctx.partitions.all().map(lane).collect(), ..Lanes::default() };
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PartitionId, &Lane)> {
        (0..).map(PartitionId).zip(&self.all)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (PartitionId, &mut Lane)> {
        self.overview = None;
        (0..).map(PartitionId).zip(&mut self.all)
    }

    /// The watermarks that hold at a watcher's position, which are those of the lanes that it has reached.
    pub(super) fn watermarks_at(&self, indexes: &[Index]) -> Vec<Index> {
        self.all.iter().zip(indexes).map(|(lane, index)| lane.watermark_at(*index)).collect()
    }

    pub(super) fn overview(&mut self) -> &Overview {
        self.overview.get_or_insert_with(|| Overview::of(&self.all))
    }

    /// Marks those partitions of a watcher as unreachable whose leaders have been silent for longer than
    /// `silence_max`.
    pub(super) fn mark_silent(&mut self, share: &Range<usize>, now: Time, silence_max: Duration) {
        let is_too_long_ago = |heard_at: Time| now.since(heard_at) > silence_max;
        // Usually no leader is silent, and the overview then stays valid for the next request.
        if self.overview().heard_at_min.is_some_and(is_too_long_ago) {
            for (_, lane) in self.iter_mut().take(share.end).skip(share.start) {
                lane.is_unreachable |= is_too_long_ago(lane.heard_at);
            }
        }
    }

    /// Drops the kept events, and leaves the shared positions as they are.
    pub(super) fn forget_events(&mut self) {
        self.iter_mut().for_each(|(_, lane)| lane.restart_at(lane.reached));
        (self.batches, self.bytes) = (VecDeque::new(), 0);
    }

    /// Moves a partition's shared position to `up_to`, and keeps the events up to there. Drops the feed's
    /// oldest events if it then has too many.
    pub(super) fn advance(
        &mut self,
        ctx: &Context,
        partition: PartitionId,
        up_to: Index,
        events: Vec<WatchEvent>,
    ) {
        self[partition].reached = up_to;
        if events.is_empty() {
            return;
        }
        let bytes: usize = events.iter().map(|event| size_of::<WatchEvent>() + event.wire_bytes()).sum();
        self[partition].recent.extend(events);
        self.batches.push_back((partition, up_to, bytes));
        self.bytes += bytes;
        while self.bytes > RECENT_BYTES_MAX.min(ctx.config.memory_bytes_max / MEMORY_DIVISOR)
            && let Some((partition, up_to, bytes)) = self.batches.pop_front()
        {
            self.bytes -= bytes;
            let lane = &mut self[partition];
            while let Some(event) = lane.recent.pop_front_if(|event| event.index <= up_to) {
                lane.kept_after = event.index;
            }
            lane.recent.shrink_to(2 * lane.recent.len());
        }
    }
}

impl ops::Index<PartitionId> for Lanes {
    type Output = Lane;

    fn index(&self, partition: PartitionId) -> &Lane {
        &self.all[partition.index()]
    }
}

impl ops::IndexMut<PartitionId> for Lanes {
    fn index_mut(&mut self, partition: PartitionId) -> &mut Lane {
        self.overview = None;
        &mut self.all[partition.index()]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overview_follows_each_change_of_a_lane() {
        let lane = |heard_at_ms: u64| Lane {
            leader: None,
            heard_at: Time::from_millis(heard_at_ms),
            is_unreachable: false,
            lag_ms: 0,
            reached: 5,
            watermark: 0,
            kept_after: 5,
            recent: VecDeque::new(),
        };
        let mut lanes = Lanes { all: vec![lane(0), lane(900), lane(0)], ..Lanes::default() };
        assert_eq!(lanes.overview().position, [5, 5, 5]);
        lanes[PartitionId(1)].restart_at(7);
        assert_eq!(lanes.overview().position, [5, 7, 5]);

        lanes[PartitionId(2)].lag_ms = 30;
        assert_eq!(lanes.overview().lag_in(&(0..2)), Duration::ZERO);
        assert_eq!(lanes.overview().lag_in(&(0..3)), Duration::from_millis(30));

        let (now, silence_max) = (Time::from_millis(1000), Duration::from_millis(500));
        lanes.mark_silent(&(0..2), now, silence_max);
        assert_eq!(lanes.overview().unreachable_in(&(0..3)), [PartitionId(0)]);
        lanes.mark_silent(&(1..3), now, silence_max);
        assert_eq!(lanes.overview().unreachable_in(&(1..3)), [PartitionId(2)]);
    }
}
