//! The event queue, ordered by (time, sequence number).
//!
//! Invariants:
//! 1. Events with the same time are popped in insertion order.
//!
//! Events are stored outside the heap because they are many times larger than its entries.

use core::cmp::Reverse;
use ring::Time;
use std::collections::BinaryHeap;

/// Events that have not happened yet.
#[derive(Debug)]
pub struct Queue<T> {
    heap: BinaryHeap<Reverse<(Time, u64, usize)>>,
    events: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> Default for Queue<T> {
    fn default() -> Queue<T> {
        Queue { heap: BinaryHeap::new(), events: Vec::new(), free: Vec::new() }
    }
}

impl<T> Queue<T> {
    /// Schedules an event at `at`. `number` must exceed that of every earlier push.
    pub fn push(&mut self, at: Time, number: u64, event: T) {
        let place = match self.free.pop() {
            Some(free) => free,
            None => {
                self.events.push(None);
                self.events.len() - 1
            }
        };
        if let Some(slot) = self.events.get_mut(place) {
            *slot = Some(event);
        }
        self.heap.push(Reverse((at, number, place)));
    }

    /// Drops the events after `at` for which `is_dropped` holds.
    pub fn drop_after(&mut self, at: Time, is_dropped: impl Fn(&T) -> bool) {
        self.heap.retain(|Reverse((time, _, place))| {
            let is_kept = *time <= at || self.events[*place].take_if(|event| is_dropped(event)).is_none();
            self.free.extend((!is_kept).then_some(*place));
            is_kept
        });
    }

    /// Takes out the next event, with its time.
    pub fn pop(&mut self) -> Option<(Time, T)> {
        let Reverse((at, _, place)) = self.heap.pop()?;
        self.free.push(place);
        let event = self.events.get_mut(place).and_then(Option::take)?;
        Some((at, event))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_ordered_by_time_and_then_by_insertion() {
        let mut q = Queue::default();
        for (number, at) in [(1, 5), (2, 3), (3, 5), (4, 1)] {
            q.push(Time(at), number, number);
        }
        assert_eq!(q.pop(), Some((Time(1), 4)));
        q.push(Time(3), 5, 5);
        let rest: Vec<(Time, u64)> = core::iter::from_fn(|| q.pop()).collect();
        assert_eq!(rest, [(Time(3), 2), (Time(3), 5), (Time(5), 1), (Time(5), 3)]);
        assert_eq!(q.events.len(), 4, "slots are reused");
    }
}
