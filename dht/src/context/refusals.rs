//! Counts the writes that were recently refused for lack of memory, so that `status` can report them.

use ring::Time;
use std::collections::VecDeque;

/// A refusal is reported for this many seconds.
const WINDOW_S: u64 = 60;

/// Refused writes per second of the node's clock, for at most [`WINDOW_S`] seconds.
#[derive(Debug, Default)]
pub(crate) struct RefusedWrites(VecDeque<(u64, u64)>);

fn second(now: Time) -> u64 {
    now.0 / 1_000_000
}

impl RefusedWrites {
    pub(crate) fn record(&mut self, now: Time) {
        let now = second(now);
        while self.0.pop_front_if(|(at, _)| *at + WINDOW_S <= now).is_some() {}
        match self.0.back_mut() {
            Some((at, count)) if *at == now => *count += 1,
            Some(_) | None => self.0.push_back((now, 1)),
        }
    }

    /// The refusals of the last minute.
    pub(crate) fn recent(&self, now: Time) -> u64 {
        self.0.iter().filter(|(at, _)| *at + WINDOW_S > second(now)).map(|(_, count)| count).sum()
    }
}
