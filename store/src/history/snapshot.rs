//! Sends and receives a partition's history as part of a snapshot.
//!
//! Each rule's queue has two lists of consecutively numbered events: `spared` has the older ones that stayed
//! when those of a few busy keys were discarded, and `events` has the rest (`history::queue`). Each list has
//! an ID, which no other list of the partition has had.
//!
//! Events never change, so the sender streams each list from a cursor (`SentEvents`), while writes go on. The
//! `Outline`, with the rules and the floors, follows at the end. For example, the receiver
//! (`IncomingHistory`) has got the events 0 to 99 of a list, and the sender has discarded the first 30
//! meanwhile. The outline then has the bounds (30, 100), and the receiver drops those 30 too.

use super::queue::{Gap, list_ids};
use super::segments::Events;
use super::{Event, Floor, History, PlacedEntries, Queue, Rule};
use crate::garbage::Garbage;
use crate::record::Index;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most bytes that the integer fields of a queue encode to, and those of a gap.
const QUEUE_BYTES: usize = 72;
const GAP_BYTES: usize = 16;

/// A history without its events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outline {
    /// The revision of the rules.
    revision: Index,
    /// How many queues the partition has ever had.
    started: u64,
    queues: Vec<QueueOutline>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct QueueOutline {
    id: u64,
    rule: Rule,
    floor: Floor,
    gaps: Vec<Gap>,
    /// For each of [`Queue::lists`], the numbers of its first event and of the one after its last.
    lists: [(u64, u64); 2],
}

impl QueueOutline {
    fn wire_bytes(&self) -> usize {
        let gap_bytes: usize = self.gaps.iter().map(|gap| GAP_BYTES + gap.key.as_bytes().len()).sum();
        QUEUE_BYTES + self.rule.wire_bytes() + gap_bytes
    }
}

impl Outline {
    pub(crate) fn wire_bytes(&self) -> usize {
        self.queues.iter().map(QueueOutline::wire_bytes).sum()
    }
}

/// Consecutive events of one list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EventRun {
    /// The sender has discarded the events before this number, and so can the receiver.
    kept_from: u64,
    /// The number of the first of these events.
    from: u64,
    events: Vec<Event>,
}

impl EventRun {
    pub(crate) fn wire_bytes(&self) -> usize {
        self.events.iter().map(Event::memory_bytes).sum()
    }

    /// Sets `Event::placed`, which names an event's transaction and its places. It is sent beside the events,
    /// because it is not part of their encoding.
    pub(crate) fn restore_places(&mut self, placed: &PlacedEntries) {
        self.events.iter_mut().for_each(|event| event.placed = placed.get(event.index));
    }
}

/// The progress of an outgoing snapshot. Both maps are keyed by the lists' IDs from [`Queue::lists`].
#[derive(Debug)]
pub(crate) struct SentEvents {
    /// The number of the next event to send.
    next: BTreeMap<u64, u64>,
    /// The number of the first event that [`SentEvents::take_new_bytes`] has not counted.
    uncounted: BTreeMap<u64, u64>,
}

impl SentEvents {
    /// The progress of a snapshot that begins now.
    pub(crate) fn new(history: &History) -> SentEvents {
        let uncounted = history.lists().map(|(id, list)| (id, list.end())).collect();
        SentEvents { next: BTreeMap::new(), uncounted }
    }

    /// The next event of a list to send. Those that were discarded meanwhile are skipped.
    fn next(&self, id: u64, list: &Events) -> u64 {
        self.next.get(&id).copied().unwrap_or(0).max(list.first())
    }

    /// The size of the kept events that were recorded since the last call, or since the snapshot began. A
    /// snapshot that is written to disk uses it to keep pace with new events.
    pub(crate) fn take_new_bytes(&mut self, history: &History) -> usize {
        let mut bytes = 0;
        for (id, list) in history.lists() {
            let from = self.uncounted.insert(id, list.end()).unwrap_or(0);
            bytes += list.bytes_from(from);
        }
        bytes
    }
}

impl History {
    /// The lists of all queues.
    pub(super) fn lists(&self) -> impl Iterator<Item = (u64, &Events)> {
        self.queues.iter().flat_map(Queue::lists)
    }

    /// The history without its events. `None` if no rules were ever logged, so that earlier releases can read
    /// such a snapshot.
    pub(crate) fn outline(&self) -> Option<Box<Outline>> {
        if self.revision == 0 {
            return None;
        }
        let outline = |queue: &Queue| QueueOutline {
            id: queue.id,
            rule: queue.rule.clone(),
            floor: queue.floor,
            gaps: queue.gaps.clone(),
            lists: queue.lists().map(|(_, list)| (list.first(), list.end())),
        };
        let queues = self.queues.iter().map(outline).collect();
        Some(Box::new(Outline { revision: self.revision, started: self.started, queues }))
    }

    /// The size of the events that were not sent yet.
    pub(crate) fn unsent_bytes(&self, sent: &SentEvents) -> usize {
        self.lists().map(|(id, list)| list.bytes_from(sent.next(id, list))).sum()
    }

    /// Passes unsent events to `send`, with their list's ID and their `Event::placed`, until `bytes_left` is
    /// used up. Returns whether all are sent.
    pub(crate) fn send_events(
        &self,
        sent: &mut SentEvents,
        bytes_left: &mut usize,
        mut send: impl FnMut(u64, EventRun, PlacedEntries),
    ) -> bool {
        for (id, list) in self.lists() {
            let from = sent.next(id, list);
            let (mut events, mut placed) = (Vec::new(), PlacedEntries::default());
            for event in list.iter_from(from) {
                if *bytes_left == 0 {
                    break;
                }
                let placed_bytes = placed.note(event.index, event.placed.as_ref());
                *bytes_left = bytes_left.saturating_sub(event.memory_bytes() + placed_bytes);
                events.push(event.clone());
            }
            let next = from.saturating_add(ring::to_u64(events.len()));
            if !events.is_empty() {
                sent.next.insert(id, next);
                send(id, EventRun { kept_from: list.first(), from, events }, placed);
            }
            if next < list.end() {
                return false;
            }
        }
        true
    }
}

/// The events that have arrived, by their list's ID.
#[derive(Debug, Default)]
pub(crate) struct IncomingHistory {
    lists: BTreeMap<u64, Events>,
    /// Whether events were missing or out of order.
    is_broken: bool,
}

impl IncomingHistory {
    /// Appends events to a list. Returns the size of the earlier ones that the sender has discarded since it
    /// sent them.
    pub(crate) fn install(&mut self, list: u64, run: EventRun) -> usize {
        let events = self.lists.entry(list).or_default();
        let bytes_before = events.bytes();
        // The events are dropped at once, because nothing would free the garbage of an incomplete snapshot in
        // slices.
        events.discard_before(run.kept_from, &mut Garbage::default());
        let discarded_bytes = bytes_before - events.bytes();
        self.is_broken |= run.from != events.end();
        for event in run.events {
            self.is_broken |= events.newest().is_some_and(|last| last.index > event.index);
            events.push(event);
        }
        discarded_bytes
    }

    /// The history, or `None` if the events do not fit its outline.
    pub(crate) fn finish(mut self, outline: Option<Box<Outline>>, garbage: &mut Garbage) -> Option<History> {
        let mut history = History::default();
        if let Some(Outline { revision, started, queues }) = outline.map(|outline| *outline) {
            history.revision = revision;
            history.started = started;
            for QueueOutline { id, rule, floor, gaps, lists } in queues {
                let [spared_id, events_id] = list_ids(id);
                let [spared_bounds, events_bounds] = lists;
                let spared = self.take_list(spared_id, spared_bounds, garbage);
                let events = self.take_list(events_id, events_bounds, garbage);
                let queue = Queue { id, rule, floor, gaps, spared, events };
                // `admits` requires that the rules are sorted, and that none covers the next.
                self.is_broken |= !is_in_order(&queue) || !history.admits(&queue.rule);
                history.queues.push(queue);
            }
        }
        history.recount();
        let is_broken = self.is_broken;
        self.discard(garbage);
        if is_broken { None } else { Some(history) }
    }

    /// The list with this ID, without the events that the sender has discarded since it sent them.
    fn take_list(&mut self, id: u64, (first, end): (u64, u64), garbage: &mut Garbage) -> Events {
        let mut list = self.lists.remove(&id).unwrap_or_default();
        list.discard_before(first, garbage);
        self.is_broken |= (list.first(), list.end()) != (first, end);
        list
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.lists.into_values().for_each(|mut list| list.clear(garbage));
    }
}

/// Whether the gaps and the events are above the floor, and the spared events before the others.
fn is_in_order(queue: &Queue) -> bool {
    let are_lists_in_order = match (queue.spared.newest(), queue.events.oldest()) {
        (Some(spared), Some(other)) => spared.index < other.index,
        _ => true,
    };
    are_lists_in_order
        && queue.oldest().is_none_or(|oldest| oldest.index > queue.floor.index)
        && queue.gaps.iter().all(|gap| gap.floor.index > queue.floor.index)
}
