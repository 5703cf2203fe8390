//! A history in a snapshot.
//!
//! Events never change, so the sender streams each queue from a cursor, however long it is. The rules and the floors follow with the
//! other metadata, and tell the receiver which of the events that it has got are still kept.

use super::queue::Events;
use super::{Event, Floor, History, Queue, Rule};
use crate::garbage::Garbage;
use crate::record::Index;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most bytes that the numbers of a queue encode to.
const QUEUE_BYTES: usize = 48;

/// A history without its events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outline {
    revision: Index,
    started: u64,
    queues: Vec<QueueOutline>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct QueueOutline {
    id: u64,
    rule: Rule,
    floor: Floor,
    /// The numbers of its first event, and of the one after its last.
    first: u64,
    end: u64,
}

impl Outline {
    pub(crate) fn size_bytes(&self) -> usize {
        self.queues.iter().map(|queue| QUEUE_BYTES + queue.rule.size_bytes()).sum()
    }
}

/// Consecutive events of one queue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct EventRun {
    /// The sender has discarded the events before this number, and so can the receiver.
    kept_from: u64,
    /// The number of the first of these events.
    from: u64,
    events: Vec<Event>,
}

impl EventRun {
    pub(crate) fn size_bytes(&self) -> usize {
        self.events.iter().map(Event::size_bytes).sum()
    }
}

/// The progress of an outgoing snapshot, by the queues' IDs.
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
        let uncounted = history.queues.iter().map(|queue| (queue.id, queue.events.end())).collect();
        SentEvents { next: BTreeMap::new(), uncounted }
    }

    fn next(&self, queue: &Queue) -> u64 {
        self.next.get(&queue.id).copied().unwrap_or(0).max(queue.events.first())
    }

    /// The size of the kept events that were recorded since the last call, or since the snapshot began.
    pub(crate) fn take_new_bytes(&mut self, history: &History) -> usize {
        let mut bytes = 0;
        for queue in &history.queues {
            let from = self.uncounted.insert(queue.id, queue.events.end()).unwrap_or(0);
            bytes += queue.events.bytes_from(from);
        }
        bytes
    }
}

impl History {
    /// `None` if no rules were ever logged, so that such a partition has the snapshots of earlier releases.
    pub(crate) fn outline(&self) -> Option<Box<Outline>> {
        let outline = |queue: &Queue| QueueOutline {
            id: queue.id,
            rule: queue.rule.clone(),
            floor: queue.floor,
            first: queue.events.first(),
            end: queue.events.end(),
        };
        let (revision, started) = (self.revision, self.started);
        (revision > 0).then(|| {
            Box::new(Outline { revision, started, queues: self.queues.iter().map(outline).collect() })
        })
    }

    /// The size of the events that were not sent yet.
    pub(crate) fn unsent_bytes(&self, sent: &SentEvents) -> usize {
        self.queues.iter().map(|queue| queue.events.bytes_from(sent.next(queue))).sum()
    }

    /// Passes on unsent events with their queue's ID until `bytes_left` is used up. Returns whether all are sent.
    pub(crate) fn send_events(
        &self,
        sent: &mut SentEvents,
        bytes_left: &mut usize,
        mut send: impl FnMut(u64, EventRun),
    ) -> bool {
        for queue in &self.queues {
            let (from, mut events) = (sent.next(queue), Vec::new());
            for event in queue.events.iter_from(from) {
                if *bytes_left == 0 {
                    break;
                }
                *bytes_left = bytes_left.saturating_sub(event.size_bytes());
                events.push(event.clone());
            }
            let next = from.saturating_add(ring::to_u64(events.len()));
            if !events.is_empty() {
                sent.next.insert(queue.id, next);
                send(queue.id, EventRun { kept_from: queue.events.first(), from, events });
            }
            if next < queue.events.end() {
                return false;
            }
        }
        true
    }
}

/// The events that have arrived, by their queue's ID.
#[derive(Debug, Default)]
pub(crate) struct IncomingHistory {
    queues: BTreeMap<u64, Events>,
    is_broken: bool,
}

impl IncomingHistory {
    pub(crate) fn install(&mut self, queue: u64, run: EventRun) {
        let events = self.queues.entry(queue).or_default();
        // Nothing frees the garbage of a snapshot that is incomplete.
        events.discard_before(run.kept_from, &mut Garbage::default());
        self.is_broken |= run.from != events.end();
        for event in run.events {
            let last = events.end().checked_sub(1).and_then(|last| events.get(last));
            self.is_broken |= last.is_some_and(|last| last.index > event.index);
            events.push(event);
        }
    }

    /// The history, or `None` if the events do not fit its outline.
    pub(crate) fn finish(mut self, outline: Option<Box<Outline>>, garbage: &mut Garbage) -> Option<History> {
        let mut history = History::default();
        if let Some(Outline { revision, started, queues }) = outline.map(|outline| *outline) {
            (history.revision, history.started) = (revision, started);
            for QueueOutline { id, rule, floor, first, end } in queues {
                let mut events = self.queues.remove(&id).unwrap_or_default();
                events.discard_before(first, garbage);
                self.is_broken |= (events.first(), events.end()) != (first, end)
                    || events.get(first).is_some_and(|oldest| oldest.index <= floor.index)
                    || !history.admits(&rule);
                history.queues.push(Queue { id, rule, floor, events });
            }
        }
        history.recount();
        let is_broken = self.is_broken;
        self.discard(garbage);
        (!is_broken).then_some(history)
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.queues.into_values().for_each(|events| events.discard(garbage));
    }
}
