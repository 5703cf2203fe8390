//! A list of events that grows at its end and is discarded from its start. `history::queue` keeps its events
//! in two of them.
//!
//! An event's `index` is that of the log entry which made it, and several events can share one. Events are
//! numbered from the start of their list, and stored in segments, so that no step copies or frees all of
//! them.
//!
//! For example, of 300 events the first 100 were discarded. The segments then hold the numbers 100 to 127,
//! 128 to 255, and 256 to 299. Only the length of the first segment is needed to find an event, because those
//! in the middle are full.

use super::event::Event;
use crate::garbage::Garbage;
use crate::record::Index;
use ring::to_u64;
use std::collections::VecDeque;

/// The events of a full segment.
const SEGMENT_EVENTS: usize = 128;

#[derive(Debug, Default)]
struct Segment {
    events: VecDeque<Event>,
    bytes: usize,
}

/// Consecutive events, oldest first. No segment is empty, and only the first and the last one may be less
/// than full.
#[derive(Debug, Default)]
pub(crate) struct Events {
    segments: VecDeque<Segment>,
    /// The number of the first event.
    first: u64,
    len: usize,
    bytes: usize,
}

impl Events {
    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    /// The number of the next event.
    pub(crate) fn end(&self) -> u64 {
        self.first.saturating_add(to_u64(self.len))
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn oldest(&self) -> Option<&Event> {
        self.segments.front()?.events.front()
    }

    pub(crate) fn newest(&self) -> Option<&Event> {
        self.segments.back()?.events.back()
    }

    pub(crate) fn push(&mut self, event: Event) {
        if self.segments.back().is_none_or(|last| last.events.len() == SEGMENT_EVENTS) {
            self.segments.push_back(Segment::default());
        }
        let Some(last) = self.segments.back_mut() else { return };
        if last.events.len() == last.events.capacity() {
            // It grows by a quarter. Doubling would leave more unused capacity than `Event::memory_bytes`
            // allows for.
            let growth = 1 + last.events.len() / 4;
            let room = SEGMENT_EVENTS - last.events.len();
            last.events.reserve_exact(growth.min(room));
        }
        let bytes = event.memory_bytes();
        last.events.push_back(event);
        last.bytes += bytes;
        self.len += 1;
        self.bytes += bytes;
    }

    /// The segment of the event with this number, and its place there.
    fn locate(&self, number: u64) -> (usize, usize) {
        let offset = usize::try_from(number.saturating_sub(self.first)).unwrap_or(usize::MAX).min(self.len);
        let first_segment_len = self.segments.front().map_or(0, |first| first.events.len());
        if offset < first_segment_len {
            return (0, offset);
        }
        let rest = offset - first_segment_len;
        (1 + rest / SEGMENT_EVENTS, rest % SEGMENT_EVENTS)
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Event> {
        if number < self.first {
            return None;
        }
        let (segment, place) = self.locate(number);
        self.segments.get(segment)?.events.get(place)
    }

    /// The events from this number on.
    pub(crate) fn iter_from(&self, number: u64) -> impl Iterator<Item = &Event> + use<'_> {
        let (segment, place) = self.locate(number);
        let segments = self.segments.range(segment.min(self.segments.len())..);
        segments.enumerate().flat_map(move |(i, segment)| {
            let start = if i == 0 { place } else { 0 };
            segment.events.range(start..)
        })
    }

    /// The events of the entries after `index`.
    pub(crate) fn after(&self, index: Index) -> impl Iterator<Item = &Event> + use<'_> {
        self.iter_from(self.number_after(index))
    }

    /// The events of the entries up to `index`, newest first.
    pub(crate) fn back_from(&self, index: Index) -> impl Iterator<Item = &Event> + use<'_> {
        (self.first..self.number_after(index)).rev().filter_map(|number| self.get(number))
    }

    /// The log index of the last event with at most this version. The versions must ascend, as those of
    /// collections do.
    pub(crate) fn index_at_version(&self, version: Index) -> Option<Index> {
        let has_begun = |segment: &Segment| segment.events.front().is_some_and(|e| e.version <= version);
        let events = &self.segments.get(self.segments.partition_point(has_begun).checked_sub(1)?)?.events;
        Some(events.get(events.partition_point(|event| event.version <= version).checked_sub(1)?)?.index)
    }

    /// The first event at which the sizes, summed from the oldest on, reach `bytes`. The newest event if they
    /// never do.
    pub(crate) fn at_bytes(&self, bytes: usize) -> Option<&Event> {
        let mut left = bytes;
        for segment in &self.segments {
            if segment.bytes < left {
                left -= segment.bytes;
                continue;
            }
            for event in &segment.events {
                left = left.saturating_sub(event.memory_bytes());
                if left == 0 {
                    return Some(event);
                }
            }
        }
        self.newest()
    }

    /// The number of the first event of an entry after `index`.
    pub(crate) fn number_after(&self, index: Index) -> u64 {
        let is_before = |segment: &Segment| segment.events.back().is_some_and(|last| last.index <= index);
        let segments_before = self.segments.partition_point(is_before);
        let Some(segment) = self.segments.get(segments_before) else { return self.end() };
        let in_earlier_segments = match segments_before.checked_sub(1) {
            Some(full_segments) => self.segments[0].events.len() + full_segments * SEGMENT_EVENTS,
            None => 0,
        };
        let in_this_segment = segment.events.partition_point(|event| event.index <= index);
        self.first.saturating_add(to_u64(in_earlier_segments + in_this_segment))
    }

    /// The size of the events from this number on.
    pub(crate) fn bytes_from(&self, number: u64) -> usize {
        let (segment, place) = self.locate(number);
        let whole = self.segments.iter().skip(segment).map(|segment| segment.bytes);
        let skipped = self.segments.get(segment).into_iter().flat_map(|s| s.events.iter().take(place));
        whole.sum::<usize>() - skipped.map(Event::memory_bytes).sum::<usize>()
    }

    /// Discards the events before this number. If that is beyond the end, the next event has this number.
    /// Whole segments go to `garbage`, which frees them later, a few at a time.
    pub(crate) fn discard_before(&mut self, number: u64, garbage: &mut Garbage) {
        let (segment, place) = self.locate(number);
        let discarded: Vec<Segment> = self.segments.drain(..segment.min(self.segments.len())).collect();
        let discarded_len: usize = discarded.iter().map(|segment| segment.events.len()).sum();
        self.len -= discarded_len;
        self.bytes -= discarded.iter().map(|segment| segment.bytes).sum::<usize>();
        garbage.add_pieces(discarded_len, discarded.into_iter().map(|segment| segment.events.len()));
        // The segment of that number is now the first, and loses only its start.
        if let Some(first) = self.segments.front_mut() {
            let freed: usize = first.events.drain(..place).map(|event| event.memory_bytes()).sum();
            first.bytes -= freed;
            self.len -= place;
            self.bytes -= freed;
            // Memory is given back once about a third of the capacity is unused, so that not every discard
            // copies the segment.
            let is_oversized = first.events.capacity() > first.events.len() / 2 * 3 + 1;
            if first.events.is_empty() {
                self.segments.pop_front();
            } else if is_oversized {
                first.events.shrink_to_fit();
            }
        }
        if self.segments.capacity() > 4 * self.segments.len() {
            self.segments.shrink_to_fit();
        }
        self.first = self.first.max(number);
    }

    /// Discards the events of the entries up to `index`. Returns the log index of the last discarded event,
    /// if there was one.
    pub(crate) fn discard_up_to(&mut self, index: Index, garbage: &mut Garbage) -> Option<Index> {
        let last = self.back_from(index).next()?.index;
        self.discard_before(self.number_after(index), garbage);
        Some(last)
    }

    pub(crate) fn clear(&mut self, garbage: &mut Garbage) {
        self.discard_before(self.end(), garbage);
    }
}
