//! Flow control: tracks how full the connection to each peer is, so that the node produces no more than it
//! can send.
//!
//! The transport reports each connection's send queue and the large messages that are arriving. Between two
//! reports, the node adds what it sends. Replication, snapshot transfers and clients' operations ask here
//! whether there is room.
//!
//! A *link* is the connection to one peer, and its *backlog* is the bytes in its send queue. A *class* is a
//! group of messages that gets a share of the link: control, small, medium, large or snapshot
//! (`messages::link`).
//!
//! For example, a link sends 1 MB/s, so each class may have a backlog of 200 kB. A leader whose next log
//! entry does not fit *defers* it (`defer`). After a report shows room, `pop_resumable` returns the
//! partition, and it sends again.
//!
//! Invariants:
//! 1. Entries and snapshot chunks are produced only while their class has room, so a slow link holds about
//!    [`BACKLOG_TIME`] of each class, and one message more.
//! 2. A backlog that is no longer reported is forgotten, so nothing waits for a connection that has ended.
//!
//! Source: `docs/design/network.md`, "Flow control".

use super::Context;
use core::time::Duration;
use messages::api::LinkStatus;
use messages::link::{
    Class, Lane, LinkEvent, LinkReport, MEDIUM_BYTES_MAX, PAYLOAD_BYTES_MIN, PerClass, SMALL_BYTES_MAX,
};
use paxos::LinkRoom;
use ring::{NodeId, PartitionId, Time, to_u64};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A class has room while the link sends its backlog within this time.
const BACKLOG_TIME: Duration = Duration::from_millis(200);
/// The backlog that a class may always have, however slow the link is.
const BACKLOG_BYTES_MIN: usize = 64 << 10;
/// The most backlog that a class may have. This limit also applies until the link's *capacity*, its top rate,
/// is known.
const BACKLOG_BYTES_MAX: usize = 1 << 20;
/// A link is full when it has had a backlog for this long.
const FULL_AFTER: Duration = Duration::from_secs(1);
/// The transport repeats its events several times within this time.
const EVENT_VALID_FOR: Duration = Duration::from_millis(700);
/// A lower capacity was measured during a stall, and says nothing about the link.
const BYTES_PER_SECOND_MIN: u64 = 125_000;
/// Rates are averages over at least this time.
const RATE_PERIOD: Duration = Duration::from_millis(500);
/// A link without a report for this long is idle, and its last rate no longer holds.
const RATE_VALID_FOR: Duration = Duration::from_secs(3);
/// The transport has closed a link that has had no report for this long.
const FORGET_AFTER: Duration = Duration::from_mins(2);

/// A rate that is measured over successive periods.
#[derive(Clone, Copy, Debug, Default)]
struct RateMeter {
    bytes: u64,
    time: Duration,
    bytes_per_second: Option<u64>,
}

impl RateMeter {
    fn add(&mut self, bytes: usize, time: Duration) {
        self.bytes += to_u64(bytes);
        self.time += time;
        if self.time >= RATE_PERIOD {
            let rate = u64::try_from(u128::from(self.bytes) * 1000 / self.time.as_millis()).ok();
            *self = RateMeter { bytes_per_second: rate, ..RateMeter::default() };
        }
    }

    /// How many bytes pass in this time at the measured rate, if there is one.
    fn bytes_within(&self, time: Duration) -> Option<usize> {
        let bytes_per_second = self.bytes_per_second?.max(BYTES_PER_SECOND_MIN);
        usize::try_from(u128::from(bytes_per_second) * time.as_millis() / 1000).ok()
    }
}

#[derive(Debug, Default)]
struct PeerLink {
    // The backlog.
    /// The reported backlog, and what was sent since.
    backlog_bytes: PerClass<usize>,
    /// The part of the backlog that is log messages. Only this part holds back log entries, so that other
    /// traffic, such as reads, cannot starve replication.
    log_backlog_bytes: PerClass<usize>,
    /// When the backlog is forgotten, unless it is reported again (invariant 2).
    valid_until: Time,
    /// The lanes that have a medium or large message in the backlog.
    busy_lanes: Vec<Lane>,
    reported_at: Time,
    /// Since when every report has had a backlog.
    backlog_since: Option<Time>,

    // The rates.
    /// The rate while there was a backlog.
    capacity: RateMeter,
    /// The rate over all time, for status reports.
    throughput: RateMeter,
    sent_bytes: u64,

    // The deferred log entries.
    /// The partitions whose entries wait for room, in turn, each with the size of its next entry.
    deferred: VecDeque<(PartitionId, usize)>,
    /// The same partitions, as a set.
    deferred_set: BTreeSet<PartitionId>,
}

impl PeerLink {
    fn has_backlog(&self) -> bool {
        self.backlog_bytes.iter().any(|bytes| *bytes > 0)
    }

    /// The backlog that each class may have (invariant 1).
    fn backlog_bytes_max(&self) -> usize {
        self.capacity
            .bytes_within(BACKLOG_TIME)
            .unwrap_or(usize::MAX)
            .clamp(BACKLOG_BYTES_MIN, BACKLOG_BYTES_MAX)
    }

    fn has_room(&self, class: Class) -> bool {
        self.backlog_bytes[class.index()] < self.backlog_bytes_max()
    }

    /// The largest log entry and batch that a leader may send over this link, or `None` if there is no limit.
    fn room_for_entries(&self) -> Option<LinkRoom> {
        let bytes_max = self.backlog_bytes_max();
        if !self.has_backlog() && bytes_max == BACKLOG_BYTES_MAX {
            return None;
        }
        // A message's size determines its class, and an entry must stay below the first class that lacks
        // room. For example, if the small class has room and the medium one does not, only entries up to
        // `SMALL_BYTES_MAX` are sent.
        let lacks_room = |class: Class| self.log_backlog_bytes[class.index()] >= bytes_max;
        let entry_bytes_max = if lacks_room(Class::Small) {
            0
        } else if lacks_room(Class::Medium) {
            SMALL_BYTES_MAX
        } else if lacks_room(Class::Large) {
            MEDIUM_BYTES_MAX
        } else {
            usize::MAX
        };
        // A batch gets only half of the limit, so that its headers do not push it into the next class.
        let batch_bytes = entry_bytes_max.min(MEDIUM_BYTES_MAX).min(bytes_max) / 2;
        Some(LinkRoom { entry_bytes_max, batch_bytes })
    }

    fn forget_backlog(&mut self) {
        self.backlog_bytes = PerClass::default();
        self.log_backlog_bytes = PerClass::default();
        self.busy_lanes = Vec::new();
        self.backlog_since = None;
        self.capacity = RateMeter::default();
    }

    /// Replaces the estimated backlog with the reported one, and updates the rates.
    fn on_report(&mut self, now: Time, report: LinkReport) {
        let elapsed = now.since(core::mem::replace(&mut self.reported_at, now));
        if self.backlog_since.is_some() {
            self.capacity.add(report.sent_bytes, elapsed);
        } else if elapsed >= FULL_AFTER {
            // The link has had no backlog for a while, and may have become faster, so its capacity is
            // measured again.
            self.capacity = RateMeter::default();
        }
        self.throughput.add(report.sent_bytes, elapsed);
        self.sent_bytes += to_u64(report.sent_bytes);
        self.backlog_bytes = report.backlog_bytes;
        self.busy_lanes = report.busy_lanes;
        self.log_backlog_bytes = report.log_backlog_bytes;
        self.valid_until = now + EVENT_VALID_FOR;
        if self.has_backlog() {
            self.backlog_since.get_or_insert(now);
        } else {
            self.backlog_since = None;
        }
    }
}

/// The links about which the transport has reported. Any other has room for everything.
#[derive(Debug, Default)]
pub(crate) struct Links {
    all: BTreeMap<NodeId, PeerLink>,
    /// Until when a message of each of these lanes counts as arriving.
    arriving: BTreeMap<(NodeId, Lane), Time>,
    /// The links that may have room for deferred entries.
    resumable: BTreeSet<NodeId>,
    /// When `expire_link_events` next has work.
    next_expiry: Time,
}

impl Links {
    pub(crate) fn has_room(&self, id: NodeId, class: Class) -> bool {
        self.all.get(&id).is_none_or(|link| link.has_room(class))
    }

    pub(crate) fn backlog_bytes(&self, id: NodeId, class: Class) -> usize {
        self.all.get(&id).map_or(0, |link| link.backlog_bytes[class.index()])
    }

    /// Whether a medium or large message of this lane has yet to leave for a node.
    pub(crate) fn is_sending(&self, id: NodeId, lane: Lane) -> bool {
        self.all.get(&id).is_some_and(|link| link.busy_lanes.contains(&lane))
    }

    /// Whether a medium or large message of this lane has partly arrived from a node.
    pub(crate) fn is_arriving(&self, id: NodeId, lane: Lane) -> bool {
        self.arriving.contains_key(&(id, lane))
    }

    /// Whether a reply may be arriving from a node. The first part of a reply may not show its lane, so
    /// [`Lane::Other`] counts too.
    pub(crate) fn is_reply_arriving(&self, id: NodeId) -> bool {
        self.is_arriving(id, Lane::Other)
            || self.arriving.range((id, Lane::Replies(0))..=(id, Lane::Replies(u32::MAX))).next().is_some()
    }

    /// Records that a partition's next entry for a follower waits for room.
    pub(crate) fn defer(&mut self, id: NodeId, partition: PartitionId, entry_bytes: usize) {
        if let Some(link) = self.all.get_mut(&id)
            && link.deferred_set.insert(partition)
        {
            link.deferred.push_back((partition, entry_bytes));
            self.resumable.insert(id);
        }
    }

    /// Takes the next partition whose deferred entry has room.
    #[inline]
    pub(crate) fn pop_resumable(&mut self) -> Option<PartitionId> {
        loop {
            // A link stays in `resumable` until none of its deferred entries fits.
            let id = self.resumable.first()?;
            if let Some(link) = self.all.get_mut(id) {
                let bytes_max = link.room_for_entries().map_or(usize::MAX, |room| room.entry_bytes_max);
                let next = link.deferred.iter().position(|(_, bytes)| *bytes <= bytes_max);
                if let Some((partition, _)) = next.and_then(|i| link.deferred.remove(i)) {
                    link.deferred_set.remove(&partition);
                    return Some(partition);
                }
            }
            self.resumable.pop_first();
        }
    }
}

impl Context {
    /// Handles the transport's report about the link to a node, or its notice that a message from that node
    /// is arriving.
    pub(crate) fn on_link_event(&mut self, id: NodeId, event: LinkEvent) {
        match event {
            LinkEvent::Report(report) => {
                let link = self.links.all.entry(id).or_default();
                link.on_report(self.now, report);
                self.process.set_link_room(id, link.room_for_entries());
                self.links.resumable.insert(id);
            }
            LinkEvent::Arriving(lane) => {
                self.members.record_activity(self.now, id);
                self.links.arriving.insert((id, lane), self.now + EVENT_VALID_FOR + self.round_trip(id));
            }
        }
    }

    /// Counts a message that is about to be sent towards its link's backlog, until the next report.
    #[inline]
    pub(crate) fn count_for_link(&mut self, id: NodeId, lane: Lane, wire_bytes: usize) {
        let Some(link) = self.links.all.get_mut(&id) else { return };
        let class = Class::of(lane, wire_bytes);
        // Two kinds of messages are not counted, because no report would clear them: a small one that is
        // written at once, and one that is relayed through another member because the direct link is broken.
        let is_written_at_once = class <= Class::Small && !link.has_backlog();
        if is_written_at_once || self.members.relay_to(id).is_some() {
            return;
        }
        if !link.has_backlog() {
            link.valid_until = self.now + EVENT_VALID_FOR;
        }
        link.backlog_bytes[class.index()] += wire_bytes;
        if matches!(lane, Lane::Log(_)) {
            link.log_backlog_bytes[class.index()] += wire_bytes;
        }
        self.process.set_link_room(id, link.room_for_entries());
    }

    /// Forgets what the transport no longer reports.
    pub(crate) fn expire_link_events(&mut self) {
        let now = self.now;
        let Links { all, arriving, resumable, next_expiry } = &mut self.links;
        if now < *next_expiry {
            return;
        }
        *next_expiry = now + EVENT_VALID_FOR / 4;
        arriving.retain(|_, until| now < *until);
        all.retain(|id, link| {
            let is_closed = now.since(link.reported_at) >= FORGET_AFTER;
            if is_closed || (link.has_backlog() && now >= link.valid_until) {
                link.forget_backlog();
                self.process.set_link_room(*id, None);
                resumable.insert(*id);
            }
            // A closed link stays until its deferred partitions have been resumed.
            !is_closed || !link.deferred.is_empty()
        });
    }

    /// The state of the links to the live members.
    pub(crate) fn link_statuses(&self) -> Vec<LinkStatus> {
        let status = |(id, link): (&NodeId, &PeerLink)| {
            let member = self.members.get(*id).filter(|m| m.is_in_ring())?;
            let is_current = self.now.since(link.reported_at) < RATE_VALID_FOR;
            Some(LinkStatus {
                peer: member.info.node,
                round_trip: member.round_trip,
                bytes_per_second: if is_current { link.throughput.bytes_per_second.unwrap_or(0) } else { 0 },
                backlog_bytes: to_u64(link.backlog_bytes.iter().sum()),
                sent_bytes: link.sent_bytes,
            })
        };
        self.links.all.iter().filter_map(status).collect()
    }

    /// Whether the link to a node has had a backlog for a while.
    pub(crate) fn is_link_full(&self, id: NodeId) -> bool {
        self.links
            .all
            .get(&id)
            .and_then(|link| link.backlog_since)
            .is_some_and(|at| self.now.since(at) >= FULL_AFTER)
    }

    /// Whether a single large operation can explain the backlog of the link to a node: only one lane is busy,
    /// a large message waits, and the backlog is younger than an operation may be.
    pub(crate) fn is_link_busy_with_one(&self, id: NodeId) -> bool {
        self.links.all.get(&id).is_some_and(|link| {
            link.busy_lanes.len() == 1
                && link.backlog_bytes[Class::Large.index()] > 0
                && link.backlog_since.is_some_and(|at| self.now.since(at) < self.config.operation_deadline)
        })
    }

    /// Whether a client's operation or a reply of this size would wait for a third of the operation's
    /// deadline. Sending it would only make later ones miss theirs too.
    #[inline]
    pub(crate) fn is_link_overloaded(&self, id: NodeId, wire_bytes: usize) -> bool {
        wire_bytes >= PAYLOAD_BYTES_MIN
            && self.links.all.get(&id).is_some_and(|link| {
                let bytes_max = link.capacity.bytes_within(self.config.operation_deadline / 3);
                bytes_max.is_some_and(|max| link.backlog_bytes[Class::by_size(wire_bytes).index()] > max)
            })
    }
}
