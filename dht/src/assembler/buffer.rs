//! The log entries that a watch of whole transactions has read and not delivered, and what each waits for.
//!
//! A *lane* here is the queue of one partition's entries. A transaction has a place in each of its
//! partitions, and its *part* there is the entry with its watched events. It can be delivered when each place
//! is *settled*: all entries before the place are delivered, and its part there is read or known to be empty.
//! That part may stand behind other entries in its lane. It is then delivered *ahead* of the position.
//!
//! When memory is short, an entry's events are *dropped*. The entry keeps its turn, and is read again later.
//!
//! Invariants:
//! 1. An entry with watched events up to `read` is in its lane, in `ahead`, or before both.
//! 2. Each partition's watermark was valid at or before its position in `read`.
//! 3. A transaction is known for as long as one of its entries is in a lane.

use messages::key_watch::{Awaited, Demand, EventKind, WatchEvent, WatchPosition};
use paxos::Index;
use ring::PartitionId;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::TxId;
use store::history::Cause;
use store::transaction::places::{Place, Role};

/// The memory of an entry without its events, with the unused capacity of its lane.
const ENTRY_BYTES: usize = 2 * size_of::<Entry>();
/// The memory of a transaction without its places, in a tree whose nodes are half empty.
const TRANSACTION_BYTES: usize = 2 * (size_of::<TxId>() + size_of::<Transaction>());

/// A partition and an index of its log.
type EntryName = (PartitionId, Index);

/// The watched events of one log entry.
#[derive(Debug)]
struct Entry {
    index: Index,
    /// The transaction of which it is a part, unless the entry is the whole of it.
    tx: Option<TxId>,
    /// Empty if the events were dropped to save memory. `count` and `bytes` describe them in either case.
    events: Vec<WatchEvent>,
    count: usize,
    bytes: usize,
}

/// The entries of one partition, in order.
#[derive(Debug, Default)]
struct Lane {
    entries: VecDeque<Entry>,
    /// The number of their events.
    waiting: usize,
    /// The number of events that were delivered lately. It is halved with each reply.
    delivered: usize,
}

#[derive(Debug, Default)]
struct Transaction {
    /// Its places that may still keep it waiting. `None` until an entry has brought them.
    unmet: Option<Vec<Place>>,
    /// Its entries, by partition.
    entries: SmallVec<EntryName, 2>,
    bytes: usize,
}

impl Transaction {
    fn has_entry_in(&self, partition: PartitionId) -> bool {
        self.entries.binary_search_by_key(&partition, |(of, _)| *of).is_ok()
    }
}

/// Why the first entry of a lane cannot be delivered.
pub(super) enum Obstacle {
    /// The lane is empty, or more has to be read from the feed.
    Feed,
    /// The entries of this partition up to this index come first.
    Earlier(PartitionId, Index),
}

/// Entries that are delivered together.
pub(super) struct Unit {
    pub(super) entries: SmallVec<EntryName, 2>,
    /// Their transaction, if its places are known. The entries are then all its undelivered parts.
    pub(super) whole: Option<TxId>,
    /// Whether it is one entry of a transaction whose other parts are unknown.
    pub(super) lacks_places: bool,
    /// Whether the events of one of them were dropped.
    pub(super) is_dropped: bool,
    pub(super) events: usize,
    pub(super) bytes: usize,
}

#[derive(Debug)]
pub(super) struct Buffer {
    /// How far the logs are read.
    pub(super) read: WatchPosition,
    watermarks: Vec<Index>,
    /// The lanes that have entries, or had some lately.
    lanes: BTreeMap<PartitionId, Lane>,
    transactions: BTreeMap<TxId, Transaction>,
    /// The delivered entries that the position has not passed.
    ahead: BTreeSet<EntryName>,
    /// The memory of the events that are kept.
    pub(super) event_bytes: usize,
    /// The memory of the entries and the transactions.
    pub(super) entry_bytes: usize,
}

impl Buffer {
    pub(super) fn new(read: WatchPosition, mut ahead: BTreeSet<EntryName>) -> Buffer {
        ahead.retain(|(partition, _)| partition.index() < read.indexes.len());
        Buffer {
            watermarks: vec![0; read.indexes.len()],
            read,
            lanes: BTreeMap::new(),
            transactions: BTreeMap::new(),
            ahead,
            event_bytes: 0,
            entry_bytes: 0,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let lane_bytes = 2 * size_of::<Lane>() * self.lanes.len();
        let ahead_bytes = 2 * size_of::<EntryName>() * self.ahead.len();
        self.event_bytes + self.entry_bytes + lane_bytes + ahead_bytes + 2 * size_of_val(&self.watermarks[..])
    }

    pub(super) fn watermark(&self, partition: PartitionId) -> Index {
        self.watermarks[partition.index()]
    }

    /// The index up to which all events of a partition are delivered.
    pub(super) fn delivered(&self, partition: PartitionId) -> Index {
        match self.lanes.get(&partition).and_then(|lane| lane.entries.front()) {
            Some(first) => first.index.saturating_sub(1),
            None => self.read.indexes[partition.index()],
        }
    }

    /// The position up to which all events are delivered, and the delivered entries after it.
    pub(super) fn position(&self) -> (WatchPosition, BTreeSet<EntryName>) {
        let mut position = self.read.clone();
        for (partition, lane) in &self.lanes {
            if let Some(first) = lane.entries.front() {
                position.indexes[partition.index()] = first.index.saturating_sub(1);
            }
        }
        (position, self.ahead.clone())
    }

    pub(super) fn is_ahead(&self, partition: PartitionId, index: Index) -> bool {
        self.ahead.contains(&(partition, index))
    }

    /// Forgets the delivered entries that the position has passed.
    pub(super) fn forget_passed(&mut self) {
        let mut ahead = core::mem::take(&mut self.ahead);
        ahead.retain(|(partition, index)| *index > self.delivered(*partition));
        self.ahead = ahead;
    }

    /// The partitions that have entries.
    pub(super) fn heads(&self) -> impl Iterator<Item = PartitionId> {
        self.lanes.iter().filter(|(_, lane)| !lane.entries.is_empty()).map(|(partition, _)| *partition)
    }

    pub(super) fn last_of_longest_lane(&self) -> Option<EntryName> {
        let (partition, lane) = self.lanes.iter().max_by_key(|(_, lane)| lane.entries.len())?;
        Some((*partition, lane.entries.back()?.index))
    }

    pub(super) fn waiting_events(&self, partition: PartitionId) -> u32 {
        self.lanes.get(&partition).map_or(0, |lane| u32::try_from(lane.waiting).unwrap_or(u32::MAX))
    }

    /// How many events each lane should get. A busy partition gets more, so that all are read about equally
    /// far in time.
    pub(super) fn room(&self) -> impl Iterator<Item = (PartitionId, u32)> {
        let count = |events: usize| u32::try_from(events).unwrap_or(u32::MAX);
        self.lanes.iter().map(move |(partition, lane)| {
            let wanted = Demand::EVENTS_DEFAULT.saturating_add(count(lane.delivered));
            (*partition, wanted.saturating_sub(count(lane.waiting)))
        })
    }

    fn entry(&self, (partition, index): EntryName) -> Option<&Entry> {
        let entries = &self.lanes.get(&partition)?.entries;
        entries.get(entries.binary_search_by_key(&index, |entry| entry.index).ok()?)
    }

    pub(super) fn is_dropped(&self, name: EntryName) -> bool {
        self.entry(name).is_some_and(|entry| entry.events.is_empty())
    }

    pub(super) fn bytes_of(&self, name: EntryName) -> usize {
        self.entry(name).map_or(0, |entry| entry.bytes)
    }

    pub(super) fn entries_of(&self, tx: TxId) -> SmallVec<EntryName, 2> {
        self.transactions.get(&tx).map(|transaction| transaction.entries.clone()).unwrap_or_default()
    }

    /// Adds an entry that a reply has brought, with its events if it `keeps` them. An entry that was read
    /// before gets its dropped events back. The caller calls `advance` after the reply's last entry.
    pub(super) fn add(
        &mut self,
        partition: PartitionId,
        index: Index,
        mut events: Vec<WatchEvent>,
        keeps: bool,
    ) {
        let Some(&read) = self.read.indexes.get(partition.index()) else { return };
        // An event may carry its transaction with its places and the watermark (`placed`), or only name it.
        let (mut placed, mut named) = (None, None);
        for event in &mut events {
            placed = event.placed.take().or(placed);
            if let EventKind::Applied(Cause::Transaction(Some(tx))) = event.kind {
                named = Some(tx);
            }
        }
        if let Some(placed) = &placed {
            let watermark = &mut self.watermarks[partition.index()];
            *watermark = placed.watermark.max(*watermark);
        }
        if index <= read {
            if keeps
                && let Some(lane) = self.lanes.get_mut(&partition)
                && let Ok(found) = lane.entries.binary_search_by_key(&index, |entry| entry.index)
                && lane.entries[found].events.is_empty()
            {
                self.event_bytes += lane.entries[found].bytes;
                lane.entries[found].events = events;
            }
            return;
        } else if self.is_ahead(partition, index) {
            return;
        }
        let tx = placed.as_ref().map(|placed| placed.tx).or(named);
        if let Some(tx) = tx {
            let transaction = self.transactions.entry(tx).or_default();
            self.entry_bytes -= transaction.bytes;
            let position = transaction.entries.partition_point(|(of, _)| *of < partition);
            transaction.entries.insert(position, (partition, index));
            transaction.bytes = transaction.bytes.max(TRANSACTION_BYTES);
            if let (None, Some(placed)) = (&transaction.unmet, &placed) {
                let count = self.watermarks.len();
                let places =
                    Vec::from_iter(placed.places.iter().filter(|place| place.partition.index() < count));
                transaction.bytes += places.capacity() * size_of::<Place>();
                transaction.unmet = Some(places);
            }
            self.entry_bytes += transaction.bytes;
        }
        let count = events.len();
        let bytes = events.iter().map(|event| size_of::<WatchEvent>() + event.wire_bytes()).sum();
        let lane = self.lanes.entry(partition).or_default();
        lane.entries.push_back(Entry {
            index,
            tx,
            events: if keeps { events } else { Vec::new() },
            count,
            bytes,
        });
        lane.waiting += count;
        self.entry_bytes += ENTRY_BYTES;
        self.event_bytes += if keeps { bytes } else { 0 };
    }

    /// Takes the position and the watermarks of a reply. They are lower where entries were read again.
    pub(super) fn advance(&mut self, indexes: &[Index], watermarks: &[Index]) {
        self.read.indexes.iter_mut().zip(indexes).for_each(|(read, index)| *read = (*read).max(*index));
        self.watermarks.iter_mut().zip(watermarks).for_each(|(known, new)| *known = (*known).max(*new));
        self.lanes.retain(|_, lane| {
            lane.delivered /= 2;
            lane.entries.shrink_to(2 * lane.entries.len());
            lane.delivered > 0 || !lane.entries.is_empty()
        });
    }

    /// What has to be read before a place of a transaction can be settled, or `None` if enough is read.
    fn unread(&self, transaction: &Transaction, place: Place) -> Option<Awaited> {
        let read = self.read.indexes[place.partition.index()];
        // Where the transaction only reads, the entries before its place suffice. Where the entry at the
        // place has its writes, that one is needed too.
        let entry = match place.role {
            Role::Reads => place.index.saturating_sub(1),
            Role::Writes => place.index,
            Role::Locks => {
                // A later entry applies the locked writes. Either it has arrived, or the watermark shows that
                // it has no watched events to bring.
                let is_known = transaction.has_entry_in(place.partition)
                    || self.watermark(place.partition) >= place.index;
                return (!is_known).then_some(Awaited { read: None, unlocked: Some(place.index) });
            }
        };
        (read < entry).then_some(Awaited { read: Some(entry), unlocked: None })
    }

    /// What has to be read for the transactions of the lanes' first entries.
    pub(super) fn awaited(&self) -> BTreeMap<PartitionId, Awaited> {
        let firsts: BTreeSet<TxId> =
            self.lanes.values().filter_map(|lane| lane.entries.front()?.tx).collect();
        let mut all = BTreeMap::<PartitionId, Awaited>::new();
        for transaction in firsts.iter().filter_map(|tx| self.transactions.get(tx)) {
            for place in transaction.unmet.iter().flatten() {
                if let Some(awaited) = self.unread(transaction, *place) {
                    let merged = all.entry(place.partition).or_default();
                    *merged = merged.or(awaited);
                }
            }
        }
        all
    }

    /// The first entry of a lane with the others of its transaction, if they may be delivered.
    pub(super) fn first_unit(&mut self, partition: PartitionId) -> Result<Unit, Obstacle> {
        let first = self.lanes.get(&partition).and_then(|lane| lane.entries.front()).ok_or(Obstacle::Feed)?;
        let (index, tx) = (first.index, first.tx);
        let mut whole = None;
        if let Some(tx) = tx
            && self.check_places(tx)?
        {
            whole = Some(tx);
        }
        let entries = whole.map_or_else(|| SmallVec::from([(partition, index)]), |tx| self.entries_of(tx));
        let (mut events, mut bytes, mut is_dropped) = (0, 0, false);
        for entry in entries.iter().filter_map(|name| self.entry(*name)) {
            events += entry.count;
            bytes += entry.bytes;
            is_dropped |= entry.events.is_empty();
        }
        Ok(Unit { entries, whole, lacks_places: tx.is_some() && whole.is_none(), is_dropped, events, bytes })
    }

    /// Fails if a transaction has to wait at one of its places, and otherwise returns whether it has any. A
    /// place that is settled stays so, and is not checked again.
    fn check_places(&mut self, tx: TxId) -> Result<bool, Obstacle> {
        let Some(transaction) = self.transactions.get(&tx) else { return Ok(false) };
        let Some(unmet) = &transaction.unmet else { return Ok(false) };
        // The search runs from the back, so that the settled places after the obstacle can be cut off.
        let obstacle = unmet.iter().enumerate().rev().find_map(|(position, place)| {
            if self.unread(transaction, *place).is_some() {
                return Some((position, Obstacle::Feed));
            }
            let before = place.index.saturating_sub(1);
            let is_later = self.delivered(place.partition) < before;
            is_later.then_some((position, Obstacle::Earlier(place.partition, before)))
        });
        if let Some(unmet) = self.transactions.get_mut(&tx).and_then(|transaction| transaction.unmet.as_mut())
        {
            unmet.truncate(obstacle.as_ref().map_or(0, |(position, _)| position + 1));
        }
        obstacle.map_or(Ok(true), |(_, obstacle)| Err(obstacle))
    }

    /// Removes an entry that is delivered, and returns its events.
    pub(super) fn remove(&mut self, partition: PartitionId, index: Index) -> Vec<WatchEvent> {
        let Some(lane) = self.lanes.get_mut(&partition) else { return Vec::new() };
        let found = lane.entries.partition_point(|entry| entry.index < index);
        let Some(entry) = lane.entries.remove(found) else { return Vec::new() };
        lane.waiting -= entry.count;
        lane.delivered += entry.count;
        self.entry_bytes -= ENTRY_BYTES;
        self.event_bytes -= entry.bytes;
        if found > 0 {
            self.ahead.insert((partition, index));
        }
        if let Some(tx) = entry.tx
            && let Some(transaction) = self.transactions.get_mut(&tx)
        {
            if let Ok(position) = transaction.entries.binary_search(&(partition, index)) {
                transaction.entries.remove(position);
            }
            if transaction.entries.is_empty() {
                self.entry_bytes -= transaction.bytes;
                self.transactions.remove(&tx);
            }
        }
        entry.events
    }
}
