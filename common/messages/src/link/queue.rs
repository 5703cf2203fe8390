//! The send queue of one connection. It has no IO, so the server and the simulator both run it.
//!
//! Each message is in a lane, and has a *class*: control, small, medium, large or snapshot, from the most
//! urgent to the least. A *batch* is some consecutive messages of one lane.
//!
//! The driver asks for the [`SendQueue::next_class`] whenever its socket has room. Unless that class has a
//! batch under way, it calls [`SendQueue::begin`]. It then writes one fragment of the batch, and calls
//! [`SendQueue::advance`].
//!
//! Each class has a *virtual time*, which advances by the cost of the bytes that it sends, and the class with
//! the lowest goes next. A class that was idle starts at the queue's virtual time, so it saves up no share.
//!
//! Invariants:
//! 1. The messages of a lane leave in order, and the lanes of a class take turns.
//! 2. Each class has at most one batch under way, which bounds what the receiver has to reassemble.
//! 3. Control messages go first. The other classes share the link by weight, and snapshots get at least a
//!    ninth.
//! 4. A full queue refuses a message without a search, and never because of messages of a less urgent class.
//!
//! Source: Goyal, Vin, Cheng 1996, Start-time fair queueing.

#[cfg(test)]
mod tests;

use super::repeats::{AnswerId, Repeats};
use super::{Class, Lane, LinkReport, PAYLOAD_BYTES_MIN, PerClass, SMALL_BYTES_MAX};
use crate::message::Message;
use core::time::Duration;
use ring::Time;
use std::collections::{BTreeMap, VecDeque};

/// The virtual time that a byte of each class takes, which is the inverse of its weight.
const BYTE_COST: PerClass<u64> = [0, 1, 2, 2, 4];
/// Small snapshots travel in batches of this size, in which they compress well.
const SNAPSHOT_BATCH_BYTES: usize = 64 << 10;
/// A report names this many lanes of each class.
const REPORTED_LANES_MAX: usize = 64;

/// The bounds of a send queue. The core produces entries and snapshots only while there is room, so only a
/// burst of attempts or replies, or relayed traffic, reaches these bounds.
#[derive(Clone, Copy, Debug)]
pub struct QueueLimits {
    /// A message is refused while its class and the more urgent ones have this backlog.
    pub bytes_max: usize,
    /// An attempt or a reply that has waited this long is dropped, because its operation has ended.
    pub operation_deadline: Duration,
}

#[derive(Debug)]
struct QueuedMessage<T> {
    message: Message,
    attachment: T,
    wire_bytes: usize,
    /// The class whose backlog includes it. A small message behind a large one of its lane counts towards the
    /// large one's class, so that it does not hold back the small messages of other lanes.
    charged_to: Class,
    since: Time,
}

/// The messages of one lane that have not begun.
#[derive(Debug)]
struct LaneQueue<T> {
    /// The class in which the lane waits for its turn, or has a batch under way.
    class: Class,
    messages: VecDeque<QueuedMessage<T>>,
}

#[derive(Debug)]
struct BatchProgress {
    lane: Lane,
    left_bytes: usize,
    messages: usize,
    answers: Vec<AnswerId>,
}

#[derive(Debug, Default)]
struct ClassQueue {
    /// The lanes that wait, in the order in which they get their next batch.
    turns: VecDeque<Lane>,
    under_way: Option<BatchProgress>,
    backlog_bytes: usize,
    /// The part of `backlog_bytes` that is in the lanes of logs.
    log_backlog_bytes: usize,
    virtual_time: u64,
}

impl ClassQueue {
    fn charge(&mut self, lane: Lane, bytes: usize) {
        self.backlog_bytes += bytes;
        self.log_backlog_bytes += if matches!(lane, Lane::Log(_)) { bytes } else { 0 };
    }

    fn release(&mut self, lane: Lane, bytes: usize) {
        self.backlog_bytes -= bytes;
        self.log_backlog_bytes -= if matches!(lane, Lane::Log(_)) { bytes } else { 0 };
    }
}

/// Consecutive messages of one lane, which travel as one frame.
#[derive(Debug)]
pub struct MessageBatch<T> {
    /// Their lane.
    pub lane: Lane,
    /// Their estimated size.
    pub wire_bytes: usize,
    /// The messages with their attachments. There are none if all have expired.
    pub messages: Vec<(Message, T)>,
}

/// The messages that wait for one connection, each with an attachment of the driver's.
#[derive(Debug)]
pub struct SendQueue<T> {
    limits: QueueLimits,
    lanes: BTreeMap<Lane, LaneQueue<T>>,
    classes: PerClass<ClassQueue>,
    virtual_time: u64,
    /// The large answers in transit, each with its `AnswerId`. A peer that times out asks again, and the
    /// second answer is then not queued behind the first.
    repeats: Repeats,
    len: usize,
}

impl<T> SendQueue<T> {
    /// An empty queue.
    pub fn new(limits: QueueLimits) -> SendQueue<T> {
        let (lanes, classes, repeats) = Default::default();
        SendQueue { limits, lanes, classes, virtual_time: 0, repeats, len: 0 }
    }

    /// The number of messages that are not completely written.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether everything is written.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether a driver whose socket has room may write this message without queueing it.
    #[inline]
    pub fn may_bypass(&self, message: &Message, wire_bytes: usize) -> bool {
        let lane = Lane::of(message, wire_bytes);
        // A large answer has to be queued, so that `repeats` learns of it. A reply of the small class need
        // not be, because it arrives before its attempt times out.
        self.is_empty()
            && Class::of(lane, wire_bytes) <= Class::Small
            && (wire_bytes < PAYLOAD_BYTES_MIN
                || matches!(lane, Lane::Replies(_))
                || AnswerId::of(message, wire_bytes).is_none())
    }

    /// Queues a message. Returns false if the queue is full, or the same answer is still in transit.
    pub fn push(&mut self, now: Time, message: Message, wire_bytes: usize, attachment: T) -> bool {
        let lane = Lane::of(&message, wire_bytes);
        let class = Class::of(lane, wire_bytes);
        let charged_to = self.lanes.get(&lane).map_or(class, |queue| queue.class.max(class));
        // Snapshots have a limit of their own, or they would lose their share.
        let first = if class == Class::Snapshot { class.index() } else { 0 };
        let ahead_bytes: usize =
            self.classes[first..=charged_to.index()].iter().map(|c| c.backlog_bytes).sum();
        // One message may exceed the limit by itself, and must not cost the small ones behind it their place.
        let excess_bytes = self.classes[charged_to.index()].under_way.as_ref().map_or(0, |b| b.left_bytes);
        if ahead_bytes - excess_bytes >= self.limits.bytes_max
            || AnswerId::of(&message, wire_bytes).is_some_and(|id| !self.repeats.insert(now, id))
        {
            return false;
        }
        self.classes[charged_to.index()].charge(lane, wire_bytes);
        self.len += 1;
        let queue = self.lanes.entry(lane).or_insert_with(|| {
            self.classes[class.index()].turns.push_back(lane);
            LaneQueue { class, messages: VecDeque::with_capacity(1) }
        });
        queue.messages.push_back(QueuedMessage { message, attachment, wire_bytes, charged_to, since: now });
        true
    }

    /// The class whose turn it is, among those that have something to send and for which the driver
    /// `is_ready`.
    pub fn next_class(&self, is_ready: impl Fn(Class) -> bool) -> Option<Class> {
        let all = Class::ALL.into_iter().zip(&self.classes);
        all.filter(|(class, c)| (c.under_way.is_some() || !c.turns.is_empty()) && is_ready(*class))
            .min_by_key(|(_, c)| c.virtual_time.max(self.virtual_time))
            .map(|(class, _)| class)
    }

    /// Takes the next batch of a class. `None` if one is under way, or nothing waits.
    pub fn begin(&mut self, now: Time, class: Class) -> Option<MessageBatch<T>> {
        let own = &mut self.classes[class.index()];
        let lane = own.turns.pop_front_if(|_| own.under_way.is_none())?;
        let queue = self.lanes.get_mut(&lane)?;
        // The first message of a batch may exceed this.
        let bytes_max = if class == Class::Snapshot { SNAPSHOT_BATCH_BYTES } else { SMALL_BYTES_MAX };
        let mut batch = MessageBatch { lane, wire_bytes: 0, messages: Vec::new() };
        let mut progress = BatchProgress { lane, left_bytes: 0, messages: 0, answers: Vec::new() };
        while let Some(next) = queue
            .messages
            .pop_front_if(|m| progress.messages == 0 || batch.wire_bytes + m.wire_bytes <= bytes_max)
        {
            self.classes[next.charged_to.index()].release(lane, next.wire_bytes);
            progress.messages += 1;
            progress.answers.extend(AnswerId::of(&next.message, next.wire_bytes));
            let expires = matches!(lane, Lane::Attempts(_) | Lane::Replies(_));
            if !expires || now.since(next.since) < self.limits.operation_deadline {
                batch.wire_bytes += next.wire_bytes;
                batch.messages.push((next.message, next.attachment));
            }
        }
        let own = &mut self.classes[class.index()];
        own.charge(lane, batch.wire_bytes);
        own.under_way = Some(BatchProgress { left_bytes: batch.wire_bytes, ..progress });
        Some(batch)
    }

    /// Records that `sent_bytes` of a class's batch were written. It is complete if no bytes are left.
    pub fn advance(&mut self, now: Time, class: Class, sent_bytes: usize, left_bytes: usize) {
        let own = &mut self.classes[class.index()];
        let Some(batch) = &mut own.under_way else { return };
        self.virtual_time = self.virtual_time.max(own.virtual_time);
        own.virtual_time = self.virtual_time + ring::to_u64(sent_bytes) * BYTE_COST[class.index()];
        let (lane, done_bytes) = (batch.lane, batch.left_bytes.saturating_sub(left_bytes));
        batch.left_bytes -= done_bytes;
        own.release(lane, done_bytes);
        let Some(batch) = own.under_way.take_if(|_| left_bytes == 0) else { return };
        self.len -= batch.messages;
        batch.answers.into_iter().for_each(|id| self.repeats.on_written(now, id));
        if let Some(queue) = self.lanes.get_mut(&batch.lane)
            && let Some(next) = queue.messages.front()
        {
            queue.class = Class::of(batch.lane, next.wire_bytes);
            self.classes[queue.class.index()].turns.push_back(batch.lane);
        } else {
            self.lanes.remove(&batch.lane);
        }
    }

    /// The report for the core, after `sent_bytes` were written since the last one.
    pub fn report(&self, sent_bytes: usize) -> LinkReport {
        let lanes = |class: Class| {
            let own = &self.classes[class.index()];
            own.under_way.iter().map(|b| b.lane).chain(own.turns.iter().copied()).take(REPORTED_LANES_MAX)
        };
        LinkReport {
            backlog_bytes: self.classes.each_ref().map(|c| c.backlog_bytes),
            log_backlog_bytes: self.classes.each_ref().map(|c| c.log_backlog_bytes),
            busy_lanes: lanes(Class::Medium).chain(lanes(Class::Large)).collect(),
            sent_bytes,
        }
    }
}
