//! The state of one long poll for changed keys, at the node that serves the watcher, from its arrival to its
//! reply.
//!
//! A watcher sends one request after another, each with the position from the last reply. The feed polls the
//! leaders from a position of its own and drives the methods here. `Lanes` has the feed's state for each
//! partition, and is unrelated to the lanes of messages.
//!
//! In each partition, a request is either *current* or *behind*. Where it is current, its position is that of
//! its feed, and the feed gives it the events. Where it is behind, it has a position of its own, and sends
//! its own *reads* from there. For example, a request arrives at `[7, 3]` while the feed is at `[7, 9]`. It
//! is current in partition 0, and reads partition 1 after entry 3.
//!
//! A log index cannot say how far a listing has come, or that only some events of a large entry were sent. So
//! a position also has a `progress` for each partition with such unfinished work. Two special indexes are no
//! log positions: `CURSOR_NOW` asks the leader for its current index, and `CURSOR_UNLISTED` means that the
//! partition's listing has yet to begin.
//!
//! A watch of whole transactions has to read all partitions equally far, and steers that with a `Demand`. It
//! can *hold* its position in a partition, where it then counts as behind but reads nothing. It can also
//! *await* that a position or a watermark reaches an index, which ends the request even without an event.
//!
//! Invariant: a request's `events` are exactly those between the position with which it has arrived and the
//! one that it has now.

use super::interests::disjoint;
use super::lanes::Lanes;
use core::ops::Range;
use core::time::Duration;
use messages::RequestId;
use messages::key_watch::{
    CURSOR_NOW, CURSOR_UNLISTED, Demand, KeyWatch, PositionLoss, Progress, WatchEvent, WatchPosition,
    WatchReport,
};
use paxos::Index;
use ring::{NodeId, PartitionId, RingId, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::Key;

/// A reply takes no further report that would make it larger than this.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// The changes after its position.
    Changes,
    /// No events, but the current position, from which a new watcher starts. The request counts as behind in
    /// each partition until that partition's leader has replied.
    Start,
    /// Only which leaders are unreachable. It runs like `Start`, but ends early, and names the partitions
    /// without a reply.
    Probe,
}

/// A leader has said that it cannot continue from the request's position, for example because it has
/// forgotten the changes after it. Another replica, or a later leader, may still do so, so the feed waits a
/// while before it reports the loss.
#[derive(Clone, Copy, Debug)]
pub(super) struct Doubt {
    pub(super) leader: NodeId,
    pub(super) since: Time,
}

/// A request that waits for changes.
#[derive(Debug)]
pub(super) struct Waiting {
    // What the watcher has asked for.
    pub(super) id: RequestId,
    pub(super) goal: Goal,
    pub(super) began: Time,
    /// The watched prefixes of keys, of which none includes another.
    pub(super) prefixes: Vec<Key>,
    /// The numbers of the partitions that the watcher follows, which may be only a part of all.
    pub(super) share: Range<usize>,
    pub(super) events_max: usize,
    /// The limits on events for each partition, where 0 holds the position, and the awaited indexes.
    pub(super) demand: Demand,

    // How far it has come in each partition.
    /// Valid only for the partitions in `behind`. In the others, the feed's position applies, and
    /// `complete_position` copies it here for the reply.
    pub(super) position: WatchPosition,
    pub(super) behind: BTreeSet<PartitionId>,
    pub(super) doubts: BTreeMap<PartitionId, Doubt>,
    /// The watermarks that its own reads have brought.
    watermarks: BTreeMap<PartitionId, Index>,

    // Its own reads, for the partitions in which it is behind.
    /// The nodes that have yet to answer one of its reads.
    pub(super) reading: BTreeSet<NodeId>,
    /// The nodes whose last reply had nothing for it, each with the time of its next read.
    pub(super) paused: BTreeMap<NodeId, Time>,

    // The reply so far.
    pub(super) events: Vec<(PartitionId, WatchEvent)>,
    /// The size of `events`.
    bytes: usize,
    /// Whether the reply is worth sending: it has events, or unfinished work such as a listing has advanced.
    pub(super) has_news: bool,
    /// A lower bound for the age of the oldest change that its reads have left unread.
    pub(super) lag: Duration,
}

impl Waiting {
    /// A request that is behind in no partition yet. `count` is the number of partitions.
    pub(super) fn new(id: RequestId, watch: KeyWatch, ring: RingId, count: usize, now: Time) -> Waiting {
        let share = watch.share.range(count);
        let goal = match watch.position {
            Some(_) => Goal::Changes,
            None if watch.is_probe => Goal::Probe,
            None => Goal::Start,
        };
        let start = || {
            // A new watcher asks the leaders of its own partitions. The indexes of the other partitions are
            // not used.
            let index = |slot| if share.contains(&slot) { CURSOR_NOW } else { 0 };
            WatchPosition { ring, indexes: (0..count).map(index).collect(), progress: BTreeMap::new() }
        };
        Waiting {
            id,
            goal,
            began: now,
            prefixes: disjoint(&watch.prefixes),
            position: watch.position.unwrap_or_else(start),
            share,
            events_max: watch.events_max.max(1),
            demand: watch.demand,
            behind: BTreeSet::new(),
            watermarks: BTreeMap::new(),
            doubts: BTreeMap::new(),
            reading: BTreeSet::new(),
            paused: BTreeMap::new(),
            events: Vec::new(),
            bytes: 0,
            has_news: false,
            lag: Duration::ZERO,
        }
    }

    pub(super) fn is_current_in(&self, partition: PartitionId) -> bool {
        self.goal == Goal::Changes
            && self.share.contains(&partition.index())
            && !self.behind.contains(&partition)
    }

    /// Finds the partitions in which a new request is behind its feed's position. It is current only if it
    /// wants changes, is exactly at that position, and has no unfinished work there, such as a listing.
    pub(super) fn find_behind(&mut self, feed_indexes: &[Index]) {
        let WatchPosition { indexes, progress, .. } = &self.position;
        let (share, wants_changes) = (self.share.clone(), self.goal == Goal::Changes);
        let held = self.demand.events_max.iter().filter(|(_, events_max)| **events_max == 0);
        self.behind.extend(held.map(|(partition, _)| *partition).filter(|p| share.contains(&p.index())));
        // Most watchers return with the position that they have just got.
        if wants_changes && progress.is_empty() && indexes[share.clone()] == feed_indexes[share.clone()] {
            return;
        }
        for partition in (0..).map(PartitionId).take(share.end).skip(share.start) {
            let is_elsewhere = indexes[partition.index()] != feed_indexes[partition.index()];
            if !wants_changes || is_elsewhere || progress.contains_key(&partition) {
                self.behind.insert(partition);
            }
        }
    }

    /// Completes `position` for the reply, with its feed's position wherever the request is current.
    pub(super) fn complete_position(&mut self, feed_indexes: &[Index]) {
        if self.goal != Goal::Changes {
            // `Start` and `Probe` never follow the feed. Their positions have come from the leaders.
            return;
        }
        let (indexes, share) = (&mut self.position.indexes, self.share.clone());
        let own: Vec<(PartitionId, Index)> =
            self.behind.iter().map(|partition| (*partition, indexes[partition.index()])).collect();
        indexes[share.clone()].copy_from_slice(&feed_indexes[share]);
        for (partition, index) in own {
            indexes[partition.index()] = index;
        }
    }

    /// Detaches the request from its feed in one partition, where it goes on with reads of its own after the
    /// entry `index`.
    pub(super) fn fall_behind(&mut self, partition: PartitionId, index: Index) {
        self.position.indexes[partition.index()] = index;
        self.behind.insert(partition);
    }

    /// Whether the watcher holds its position in this partition.
    pub(super) fn is_held_in(&self, partition: PartitionId) -> bool {
        self.demand.events_max(partition) == 0
    }

    /// Whether a position or a watermark has reached an index that the request awaits.
    pub(super) fn has_awaited(&self, lanes: &Lanes) -> bool {
        self.demand.awaited.iter().any(|(partition, awaited)| {
            let lane = &lanes[*partition];
            let is_behind = self.behind.contains(partition);
            let index = if is_behind { self.position.indexes[partition.index()] } else { lane.reached };
            let own = self.watermarks.get(partition).copied().unwrap_or(0);
            awaited.is_met(index, own.max(lane.watermark_at(index)))
        })
    }

    /// The watermark of each partition at the request's position. `complete_position` must have run.
    pub(super) fn all_watermarks(&self, lanes: &Lanes) -> Vec<Index> {
        let mut all = lanes.watermarks_at(&self.position.indexes);
        for (partition, own) in &self.watermarks {
            all[partition.index()] = all[partition.index()].max(*own);
        }
        all
    }

    /// Whether the request can be answered before its time is up.
    pub(super) fn is_ready(&self) -> bool {
        match self.goal {
            // A reply now would discard the reads in flight. It would also end the doubts, whose waiting time
            // the next request would start again, so that a loss might never be reported.
            Goal::Changes => self.has_news && self.reading.is_empty() && self.doubts.is_empty(),
            Goal::Start | Goal::Probe => self.behind.is_empty(),
        }
    }

    /// Whether the reply has room for all these events.
    pub(super) fn has_room(&self, events: &[&WatchEvent]) -> bool {
        let bytes: usize = events.iter().map(|event| event.wire_bytes()).sum();
        events.is_empty()
            || self.events.len() + events.len() <= self.events_max && self.bytes + bytes <= REPLY_BYTES_MAX
    }

    /// Adds events to the reply.
    pub(super) fn take(&mut self, partition: PartitionId, events: &[&WatchEvent]) {
        for event in events {
            self.bytes += event.wire_bytes();
            self.has_news = true;
            self.events.push((partition, (*event).clone()));
        }
    }

    /// Handles a report that answers one of the request's own reads. The report covers the entries after
    /// `report.after` and up to `report.up_to`. Returns whether the position has moved, or why the sender
    /// cannot continue from it.
    pub(super) fn on_report(&mut self, read: &Read, report: &WatchReport) -> Result<bool, PositionLoss> {
        let partition = report.partition;
        let Some(&index) = self.position.indexes.get(partition.index()) else { return Ok(false) };
        let progress = self.position.progress.get(&partition);
        // The report is outdated if the position has moved since the read was sent, for example by another
        // node's reply.
        if !self.behind.contains(&partition)
            || read.cursors.get(&partition) != Some(&index)
            || read.progress.get(&partition) != progress
        {
            return Ok(false);
        } else if let Some(loss) = report.loss {
            return Err(loss);
        } else if report.after != index {
            // The sender no longer has the changes right after the position.
            return Err(PositionLoss::Forgotten);
        }
        self.lag = self.lag.max(Duration::from_millis(report.lag_ms));
        let events = Vec::from_iter(&report.events);
        let had_unfinished_work = index == CURSOR_UNLISTED || progress.is_some();
        let has_moved = report.up_to != index || report.progress.as_deref() != progress || !events.is_empty();
        // A request without events takes a report of any size, since its sender has kept to the limits as far
        // as it could.
        let fits = self.events.is_empty() || self.has_room(&events);
        // `CURSOR_NOW` as the report's end is no log index, so it cannot become the position.
        if !has_moved || report.up_to == CURSOR_NOW || !fits {
            return Ok(false);
        }
        self.take(partition, &events);
        // A step of a listing is worth a reply even without events, whereas an index that has merely advanced
        // is not.
        self.has_news |= had_unfinished_work;
        self.position.indexes[partition.index()] = report.up_to;
        match &report.progress {
            Some(progress) => self.position.progress.insert(partition, Progress::clone(progress)),
            None => self.position.progress.remove(&partition),
        };
        // 0 means that the report has no watermark.
        if report.watermark > 0 {
            self.watermarks.insert(partition, report.watermark);
        }
        self.doubts.remove(&partition);
        Ok(true)
    }
}

/// The position from which a request has asked one node to read.
#[derive(Debug)]
pub(super) struct Read {
    /// The feed's number for the request.
    pub(super) request: u64,
    /// The request's indexes and progress when the read was sent, in the partitions that it asks about.
    pub(super) cursors: BTreeMap<PartitionId, Index>,
    pub(super) progress: BTreeMap<PartitionId, Progress>,
}
