//! Watches over many partitions.
//!
//! A watch of [`WatchSource::Latest`] learns only which keys have changed. Its owner reads them, and those
//! reads are linearizable, so no key goes back in time. A watch of a history gets the changes themselves.
//!
//! The server sends its core a `KeyWatch`, and gets `KeyChanges`. To answer, the core *polls* the nodes that
//! lead the partitions, and each replies with *reports* on ranges of their logs. Each source has its own
//! poll: `ChangePoll`, `HistoryPoll` or `TransactionPoll`. A *cursor* is a position's index in one partition.
//! A watch that starts with the current values first *lists* them.
//!
//! Source: `docs/design/watches.md`.

use core::ops::Range;
use core::time::Duration;
use paxos::Index;
use ring::{PartitionId, RingId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::history::{Cause, Loss, PlacedEntries, PlacedEntry, Scope};
use store::{Key, Value};

/// The cursor of a watch that starts now.
pub const CURSOR_NOW: Index = Index::MAX;
/// The cursor of a partition whose listing has not begun.
pub const CURSOR_UNLISTED: Index = Index::MAX - 1;

/// What a watch follows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WatchSource {
    /// The replicas' change logs, which name the plain keys that have changed.
    Latest,
    /// The history of the rule that covers this prefix.
    History(Scope, Key),
    /// The same for plain keys, with the places and watermarks from which whole transactions are assembled.
    Transactions(Key),
}

impl WatchSource {
    /// The scope of its rule, and a prefix that the rule covers.
    pub fn rule(&self) -> Option<(Scope, &Key)> {
        match self {
            WatchSource::Latest => None,
            WatchSource::History(scope, prefix) => Some((*scope, prefix)),
            WatchSource::Transactions(prefix) => Some((Scope::Keys, prefix)),
        }
    }
}

/// What a watch of whole transactions needs next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demand {
    /// The most events to read in a partition in which the watch is behind, if that is not
    /// [`Demand::EVENTS_DEFAULT`]. With 0, the position stays where it is.
    pub events_max: BTreeMap<PartitionId, u32>,
    /// The reply comes as soon as one of these conditions is met, even if it has no events.
    pub awaited: BTreeMap<PartitionId, Awaited>,
}

impl Demand {
    /// The default limit. It is small, because a transaction can be delivered only when all its partitions
    /// are read equally far.
    pub const EVENTS_DEFAULT: u32 = 8;

    /// The most events to read in this partition.
    pub fn events_max(&self, partition: PartitionId) -> u32 {
        self.events_max.get(&partition).copied().unwrap_or(Demand::EVENTS_DEFAULT)
    }
}

/// What a watch waits for in one partition. It is met when either index is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Awaited {
    /// The index that the watch's position has to reach.
    pub read: Option<Index>,
    /// The index that the watermark has to reach.
    pub unlocked: Option<Index>,
}

impl Awaited {
    /// Whether it is met at a position with this watermark.
    pub fn is_met(self, index: Index, watermark: Index) -> bool {
        self.read.is_some_and(|read| (read..CURSOR_UNLISTED).contains(&index))
            || self.unlocked.is_some_and(|unlocked| watermark >= unlocked)
    }

    /// What is met as soon as either of the two is.
    pub fn or(self, other: Awaited) -> Awaited {
        let earlier = |a: Option<Index>, b: Option<Index>| a.into_iter().chain(b).min();
        Awaited { read: earlier(self.read, other.read), unlocked: earlier(self.unlocked, other.unlocked) }
    }
}

/// What the position of a watch of whole transactions has besides a [`WatchPosition`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assembly {
    /// The entries after the position whose events were delivered.
    pub ahead: BTreeSet<(PartitionId, Index)>,
    /// Whether a copy with the delivered events is consistent.
    pub is_consistent: bool,
}

/// One of some equal parts of the partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// Which part, from 1.
    pub part: u32,
    /// The number of parts.
    pub parts: u32,
}

impl Share {
    /// All partitions.
    pub const ALL: Share = Share { part: 1, parts: 1 };

    /// The numbers of its partitions, in a ring of `count`. It is empty if the share is not valid.
    pub fn range(self, count: usize) -> Range<usize> {
        let end_of = |part: u32| {
            let end = ring::to_u64(count).checked_mul(part.into())?.checked_div(self.parts.into())?;
            usize::try_from(end).ok().filter(|end| *end <= count)
        };
        match (self.part.checked_sub(1).and_then(end_of), end_of(self.part)) {
            (Some(start), Some(end)) => start..end,
            (None, _) | (_, None) => 0..0,
        }
    }
}

/// How far a watcher has followed the logs of a ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchPosition {
    /// The ring.
    pub ring: RingId,
    /// For each partition, the last entry whose changes the watcher knows. Those outside its share have no
    /// meaning.
    pub indexes: Vec<Index>,
    /// The partitions in which the watch has stopped within an entry or a listing.
    pub progress: BTreeMap<PartitionId, Progress>,
}

impl WatchPosition {
    /// Whether some current values have yet to be listed.
    pub fn is_listing(&self) -> bool {
        self.indexes.contains(&CURSOR_UNLISTED) || self.progress.values().any(|p| p.unlisted_from.is_some())
    }
}

/// The work that a watch of a history has begun in one partition. Clients store it, so its encoding is
/// frozen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// How many events of the next entry the watch has passed.
    pub passed: u32,
    /// The keys or collections from this name on have yet to be listed, so their changes are left out.
    pub unlisted_from: Option<Key>,
    /// A collection whose listing or revision has to be finished before any other event.
    pub unfinished: Option<Unfinished>,
    /// The collections that were listed again, each with the last entry that its listing includes.
    pub relisted: BTreeMap<Key, Index>,
}

impl Progress {
    /// Whether no work has been begun.
    pub fn is_empty(&self) -> bool {
        *self == Progress::default()
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let unfinished = self.unfinished.iter().flat_map(|u| [&u.collection, &u.from]);
        let names = self.unlisted_from.iter().chain(unfinished).chain(self.relisted.keys());
        8 + names.map(|name| 12 + name.as_bytes().len()).sum::<usize>()
    }
}

/// The rest of a collection's listing, or of one of its revisions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unfinished {
    /// The collection.
    pub collection: Key,
    /// The revision that is listed, or whose events are read.
    pub revision: Index,
    /// The place of the next event in that revision. A listing has none.
    pub sub_revision: Option<u32>,
    /// The next key.
    pub from: Key,
}

/// Waits for changes, for a few seconds at most.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWatch {
    /// What it follows.
    pub source: WatchSource,
    /// The prefixes of the keys, or of the collections' names. The rule of a history must cover them.
    pub prefixes: Arc<[Key]>,
    /// The partitions that it follows.
    pub share: Share,
    /// The most events of a reply. The entry that reaches this number stays whole.
    pub events_max: usize,
    /// Without a position, the reply has the current one and no changes.
    pub position: Option<WatchPosition>,
    /// Asks only which partitions are unreachable. Such a request has no position, and the position in its
    /// reply has no meaning.
    pub is_probe: bool,
    /// Only [`WatchSource::Transactions`] takes this into account.
    pub demand: Demand,
}

impl KeyWatch {
    /// Asks for the current position of all partitions.
    pub fn new(source: WatchSource, prefixes: Arc<[Key]>) -> KeyWatch {
        KeyWatch {
            source,
            prefixes,
            share: Share::ALL,
            events_max: usize::MAX,
            position: None,
            is_probe: false,
            demand: Demand::default(),
        }
    }
}

/// The reply to a [`KeyWatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChanges {
    /// The changes. Those of one partition are in order.
    pub events: Vec<(PartitionId, WatchEvent)>,
    /// The position after them.
    pub position: WatchPosition,
    /// The partitions whose leaders have been silent for too long.
    pub unreachable: Vec<PartitionId>,
    /// A lower bound for the age of the oldest change after the position. Only a history has it.
    pub lag: Duration,
    /// For [`WatchSource::Transactions`], a lower bound of each partition's watermark at the position.
    /// Otherwise empty.
    pub watermarks: Vec<Index>,
}

/// A change, or a listed value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchEvent {
    /// The log entry that has applied the change.
    pub index: Index,
    /// What has happened.
    pub kind: EventKind,
    /// The plain key, or the collection's name.
    pub name: Key,
    /// The key in that collection.
    pub item: Option<Key>,
    /// The version of a plain key, or the revision of a collection.
    pub version: Index,
    /// The new value, unless the key was deleted.
    pub value: Option<Value>,
    /// The TTL of a plain key that has changed.
    pub ttl_ms: Option<u64>,
    /// What its entry records about its transaction. Only a [`TransactionReply`] carries it.
    #[serde(skip)]
    pub placed: Option<Arc<PlacedEntry>>,
}

impl WatchEvent {
    /// An event without a value.
    pub fn new(index: Index, kind: EventKind, name: Key, version: Index) -> WatchEvent {
        WatchEvent { index, kind, name, item: None, version, value: None, ttl_ms: None, placed: None }
    }

    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let item_bytes = self.item.as_ref().map_or(0, |key| key.as_bytes().len());
        let value_bytes = self.value.as_ref().map_or(0, |v| v.as_bytes().len());
        let placed_bytes = self.placed.as_deref().map_or(0, PlacedEntry::bytes_per_event);
        48 + self.name.as_bytes().len() + item_bytes + value_bytes + placed_bytes
    }
}

/// The kinds of [`WatchEvent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// A change log has named a plain key. The event has neither its version nor its value.
    Named,
    /// A plain key has changed.
    Applied(Cause),
    /// A key of a collection has changed.
    Revised {
        /// Whether the revision continues in a later report.
        is_partial: bool,
    },
    /// The value of a key.
    Listed,
    /// A collection's history lacks some changes. Its listing follows.
    Gap,
    /// A collection was restored. Its listing follows.
    Restored,
    /// A collection was deleted.
    Deleted,
}

/// Why a watch cannot continue from its position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PositionLoss {
    /// The position belongs to another ring.
    OtherRing,
    /// No replica's change log reaches back to it.
    Forgotten,
    /// It is beyond the end of a log.
    Ahead,
    /// A forced recovery has continued a log since, or the position is from another one.
    Salvaged,
    /// A partition has no rule for the watch.
    NoRule,
    /// A history begins after it.
    History(Loss),
    /// So many collections of a partition had a gap that the position cannot name them.
    TooManyGaps,
}

/// Asks a node for the changes in some partitions. It replaces the sender's earlier poll of the same source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePoll {
    /// Echoed in the reply.
    pub id: u64,
    /// The prefixes of the keys.
    pub prefixes: Vec<Key>,
    /// The partitions that the receiver is thought to lead, each with the entry after which changes are
    /// wanted.
    pub led: Vec<(PartitionId, Index)>,
    /// The same for partitions whose leader is unknown, or lacks those changes. Any replica may report them.
    pub sought: Vec<(PartitionId, Index)>,
    /// Whether the receiver waits until it has something to report.
    pub waits: bool,
}

/// The reply to a [`ChangePoll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePollReply {
    /// The id of the poll.
    pub id: u64,
    /// A partition has no report if the poll was right about its leader, and its log has not moved.
    pub reports: Vec<ChangeReport>,
    /// Whether the reports reach the ends of the logs.
    pub is_complete: bool,
}

/// The changes in one range of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeReport {
    /// The partition.
    pub partition: PartitionId,
    /// Whether the sender leads it.
    pub is_leader: bool,
    /// The entry before the range. It is later than the poll's if the sender has forgotten changes.
    pub after: Index,
    /// The last entry of the range.
    pub up_to: Index,
    /// Each key with the entry that last changed it in the range.
    pub changes: Vec<(Index, Key)>,
}

/// Whether a key has one of the prefixes.
pub fn has_prefix(key: &Key, prefixes: &[Key]) -> bool {
    prefixes.iter().any(|prefix| key.as_bytes().starts_with(prefix.as_bytes()))
}

impl ChangePoll {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let prefixes = self.prefixes.iter().map(|prefix| 2 + prefix.as_bytes().len());
        6 * (self.led.len() + self.sought.len()) + prefixes.sum::<usize>()
    }
}

impl ChangePollReply {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let changes = self.reports.iter().flat_map(|report| &report.changes);
        12 * self.reports.len() + changes.map(|(_, key)| 6 + key.as_bytes().len()).sum::<usize>()
    }
}

/// A [`ChangePoll`] of a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPoll {
    /// The partitions and the prefixes.
    pub poll: ChangePoll,
    /// What the rule selects.
    pub scope: Scope,
    /// A prefix that the rule covers.
    pub rule: Key,
    /// The work that was begun in some of the partitions.
    pub progress: BTreeMap<PartitionId, Progress>,
    /// The reply ends with the entry that reaches this number of events.
    pub events_max: u32,
}

/// The reply to a [`HistoryPoll`]. Its fields are those of [`ChangePollReply`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchReply {
    /// The id of the poll.
    pub id: u64,
    /// A partition has no report if the poll was right about its leader, its log has not moved, and it has no
    /// lag.
    pub reports: Vec<WatchReport>,
    /// Whether the reports reach the ends of the logs.
    pub is_complete: bool,
}

/// The events in one range of a partition's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchReport {
    /// The partition.
    pub partition: PartitionId,
    /// Whether the sender leads it.
    pub is_leader: bool,
    /// The entry before the range.
    pub after: Index,
    /// The last entry of the range.
    pub up_to: Index,
    /// The events, in order.
    pub events: Vec<WatchEvent>,
    /// The work that is begun after them.
    pub progress: Option<Box<Progress>>,
    /// A lower bound for the age of the oldest change after them.
    pub lag_ms: u64,
    /// Why the leader cannot continue.
    pub loss: Option<PositionLoss>,
    /// A lower bound of the watermark at `up_to`. Only a [`TransactionReply`] carries it.
    #[serde(skip)]
    pub watermark: Index,
}

/// A [`HistoryPoll`] of [`WatchSource::Transactions`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionPoll {
    /// The partitions, the prefixes and the rule.
    pub poll: HistoryPoll,
    /// The report of such a partition ends with the entry that reaches this number of events.
    pub events_max: Vec<(PartitionId, u32)>,
    /// What ends the wait besides an event.
    pub awaited: Vec<(PartitionId, Awaited)>,
}

impl TransactionPoll {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.poll.wire_bytes() + 4 * self.events_max.len() + 12 * self.awaited.len()
    }
}

/// The reply to a [`TransactionPoll`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransactionReply {
    /// The reports. Their fields `watermark` and `placed` are not encoded, and travel in `notes`.
    pub reply: WatchReply,
    /// For each report, its watermark and what its events record about their transactions.
    pub notes: Vec<(Index, PlacedEntries)>,
}

impl TransactionReply {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        self.reply.wire_bytes() + self.notes.iter().map(|(_, placed)| 6 + placed.wire_bytes()).sum::<usize>()
    }
}

impl From<WatchReply> for TransactionReply {
    fn from(mut reply: WatchReply) -> TransactionReply {
        let note = |report: &mut WatchReport| {
            let mut placed = PlacedEntries::default();
            for event in &mut report.events {
                placed.note(event.index, event.placed.take().as_ref());
            }
            (core::mem::take(&mut report.watermark), placed)
        };
        let notes = reply.reports.iter_mut().map(note).collect();
        TransactionReply { reply, notes }
    }
}

impl From<TransactionReply> for WatchReply {
    fn from(TransactionReply { mut reply, notes }: TransactionReply) -> WatchReply {
        for (report, (watermark, placed)) in reply.reports.iter_mut().zip(notes) {
            report.watermark = watermark;
            report.events.iter_mut().for_each(|event| event.placed = placed.get(event.index));
        }
        reply
    }
}

impl HistoryPoll {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let progress_bytes: usize = self.progress.values().map(Progress::wire_bytes).sum();
        self.poll.wire_bytes() + self.rule.as_bytes().len() + progress_bytes
    }
}

impl WatchReply {
    /// The approximate encoded size.
    pub fn wire_bytes(&self) -> usize {
        let bytes = |report: &WatchReport| {
            let progress_bytes = report.progress.as_deref().map_or(0, Progress::wire_bytes);
            16 + progress_bytes + report.events.iter().map(WatchEvent::wire_bytes).sum::<usize>()
        };
        self.reports.iter().map(bytes).sum()
    }
}

impl From<ChangePollReply> for WatchReply {
    fn from(reply: ChangePollReply) -> WatchReply {
        let report = |ChangeReport { partition, is_leader, after, up_to, mut changes }| {
            changes.sort_by_key(|(index, _)| *index);
            let event = |(index, key)| WatchEvent::new(index, EventKind::Named, key, 0);
            let events = changes.into_iter().map(event).collect();
            WatchReport {
                partition,
                is_leader,
                after,
                up_to,
                events,
                progress: None,
                lag_ms: 0,
                loss: None,
                watermark: 0,
            }
        };
        let reports = reply.reports.into_iter().map(report).collect();
        WatchReply { id: reply.id, reports, is_complete: reply.is_complete }
    }
}

impl From<WatchReply> for ChangePollReply {
    fn from(reply: WatchReply) -> ChangePollReply {
        let report = |WatchReport { partition, is_leader, after, up_to, events, .. }| {
            let changes = events.into_iter().map(|event| (event.index, event.name)).collect();
            ChangeReport { partition, is_leader, after, up_to, changes }
        };
        let reports = reply.reports.into_iter().map(report).collect();
        ChangePollReply { id: reply.id, reports, is_complete: reply.is_complete }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_cover_each_partition_once() {
        for (count, parts) in [(1024, 8), (1024, 7), (16, 16), (5, 3), (1, 1)] {
            let covered: Vec<usize> =
                (1..=parts).flat_map(|part| Share { part, parts }.range(count)).collect();
            assert_eq!(covered, Vec::from_iter(0..count));
        }
        for (part, parts) in [(0, 8), (9, 8), (1, 0), (u32::MAX, 1)] {
            assert!(Share { part, parts }.range(1024).is_empty(), "{part}/{parts}");
        }
    }
}
