//! What a feed knows of each partition: its leader, the position that the current watchers share, and the latest events.
//!
//! A *feed* is a gateway's one subscription for many watchers, and a *lane* is its state for one partition. A position is an
//! index in that partition's log. A watcher is *current* if it is at the shared position. The latest events are kept because
//! the shared position may move between two requests of a watcher.
//!
//! Invariants:
//! 1. A lane has every event with one of the polled prefixes after `kept_after` and up to `reached`. A watcher whose position
//!    is between the two can therefore join the others.
//! 2. A partition that was reported as unreachable stays so until a leader of it replies.

use crate::context::Context;
use crate::replication::Replicas;
use core::ops;
use messages::key_watch::{CURSOR_NOW, WatchEvent};
use paxos::Index;
use ring::{NodeId, PartitionId, Time};
use std::collections::VecDeque;

/// The latest events of a feed take at most this part of the node's memory, and at most so many bytes.
const MEMORY_DIVISOR: usize = 512;
const RECENT_BYTES_MAX: usize = 2 << 20;

/// One partition of a feed.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) leader: Option<NodeId>,
    /// When a leader last replied.
    pub(super) heard_at: Time,
    /// Whether a reply has been overdue since then.
    pub(super) is_unreachable: bool,
    pub(super) lag_ms: u64,
    /// The shared position, or [`CURSOR_NOW`] until a leader has given one.
    pub(super) reached: Index,
    /// `recent` has all events after this entry (invariant 1).
    kept_after: Index,
    recent: VecDeque<WatchEvent>,
}

impl Lane {
    /// Moves the shared position without any events.
    pub(super) fn restart_at(&mut self, index: Index) {
        (self.reached, self.kept_after, self.recent) = (index, index, VecDeque::new());
    }

    /// The events from an entry to the shared position, if it has all of them.
    pub(super) fn events_after(&self, index: Index) -> Option<impl Iterator<Item = &WatchEvent>> {
        (self.kept_after..=self.reached)
            .contains(&index)
            .then(|| self.recent.range(self.recent.partition_point(|event| event.index <= index)..))
    }
}

/// The lanes of one feed, by partition.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    all: Vec<Lane>,
    /// The parts in which the latest events have arrived, oldest first, each with its last entry and its size.
    parts: VecDeque<(PartitionId, Index, usize)>,
    bytes: usize,
}

impl Lanes {
    /// Starts again without a position, and with the leaders that this node knows of.
    pub(super) fn restart(&mut self, ctx: &Context, replicas: &Replicas) {
        let lane = |partition: PartitionId| {
            let leader = replicas.get(partition).and_then(|p| p.log.leader());
            let leader = leader.or_else(|| ctx.best_leader(partition, &ctx.target_members(partition)));
            Lane {
                leader: leader.map(|node| node.id),
                heard_at: ctx.now,
                is_unreachable: self.all.get(partition.index()).is_some_and(|old| old.is_unreachable),
                lag_ms: 0,
                reached: CURSOR_NOW,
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
        (0..).map(PartitionId).zip(&mut self.all)
    }

    /// Drops the kept events, and leaves the shared positions as they are.
    pub(super) fn forget_events(&mut self) {
        self.all.iter_mut().for_each(|lane| lane.restart_at(lane.reached));
        (self.parts, self.bytes) = (VecDeque::new(), 0);
    }

    /// Moves a shared position past these events, and makes room for them.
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
        let bytes: usize = events.iter().map(|event| size_of::<WatchEvent>() + event.size_bytes()).sum();
        self[partition].recent.extend(events);
        self.parts.push_back((partition, up_to, bytes));
        self.bytes += bytes;
        while self.bytes > RECENT_BYTES_MAX.min(ctx.config.memory_bytes_max / MEMORY_DIVISOR)
            && let Some((partition, up_to, bytes)) = self.parts.pop_front()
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
        &mut self.all[partition.index()]
    }
}
