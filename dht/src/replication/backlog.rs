//! Time slices for expensive commands, so that they cannot stall other partitions.
//!
//! A JSON patch of a few bytes may process megabytes at every replica. When a slice of work is used up, the
//! inputs that would cause more work wait here, in one queue per partition. The node turns to its other
//! inputs for as long as the slice took, and then serves the queues in turn. Inputs wait instead of decided
//! entries, so a replica's records always match its log. `admission` makes the calls: `charge` after work,
//! `push` while `is_paused`, and `pop` after the pause.
//!
//! A *long comparison* is an attempt of a transaction whose conditions take several slices to check
//! (`super::compares`). The pauses are shorter while one is at risk of missing its deadline.
//!
//! Invariants:
//! 1. A partition's waiting inputs keep their order.
//! 2. Light and heavy work have separate slices, so a patch of a small document does not wait for large ones.
//! 3. One input causes a bounded amount of work, because leaders limit what is undecided and what a message
//!    carries.

use crate::config::Config;
use crate::partition::AttemptCaller;
use core::time::Duration;
use messages::message::PartitionOp;
use paxos::{PaxosMessage, SyncPoint};
use ring::{NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, VecDeque};
use store::Command;

/// A slice that is not used up within this time starts over.
const SLICE_DURATION: Duration = Duration::from_millis(20);
/// The bounds of the pause after a slice.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// A long comparison is urgent once its age reaches the operation's deadline divided by this.
const URGENT_DEADLINE_DIVISOR: u32 = 10;

/// An input to one partition.
#[derive(Debug)]
pub(super) enum Input {
    /// A Paxos message, and its sender.
    Log(NodeRef, PaxosMessage<Command>),
    /// An attempt, and when it arrived.
    Attempt(AttemptCaller, PartitionOp, Time),
    /// A long comparison that needs further slices, and when it arrived.
    Comparison(AttemptCaller, PartitionOp, Time),
    /// The notice that an update of the replica is on disk.
    Synced(SyncPoint),
}

#[derive(Debug)]
struct Waiting {
    input: Input,
    memory_bytes: usize,
    work_bytes: usize,
}

/// The work that was done since the last pause, of either light or heavy inputs.
#[derive(Debug, Default)]
struct Slice {
    began: Time,
    work_bytes: usize,
    is_used_up: bool,
    /// Whether only the shortest pause follows this slice, because a long comparison is short of time.
    is_urgent: bool,
    /// The end of the pause. It is set at the first timeout after the slice, which shows how long the slice
    /// took.
    resume_at: Option<Time>,
}

/// The slices of one node, and the inputs that wait for the next one.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// For light and for heavy work.
    slices: [Slice; 2],
    queues: BTreeMap<PartitionId, VecDeque<Waiting>>,
    /// The partitions with a queue, the one that was served last at the end.
    turns: VecDeque<PartitionId>,
    bytes: usize,
}

/// The index into `Backlog::slices`: 0 for light work, and 1 for heavy work.
fn slice_of(config: &Config, work_bytes: usize) -> usize {
    usize::from(config.is_heavy(work_bytes))
}

impl Backlog {
    /// Bytes of the waiting inputs.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether no input has to wait, whatever its work.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        self.turns.is_empty() && !self.slices.iter().any(|slice| slice.is_used_up)
    }

    pub(super) fn has_queue(&self, id: PartitionId) -> bool {
        self.queues.contains_key(&id)
    }

    /// The long comparisons that wait in a partition.
    pub(super) fn comparisons(
        &self,
        id: PartitionId,
    ) -> impl Iterator<Item = (AttemptCaller, &PartitionOp, Time)> {
        self.queues.get(&id).into_iter().flatten().filter_map(|waiting| {
            let Input::Comparison(caller, op, arrived) = &waiting.input else { return None };
            Some((*caller, op, *arrived))
        })
    }

    /// Whether an input with this much work has to wait for the next slice.
    pub(super) fn is_paused(&self, config: &Config, work_bytes: usize) -> bool {
        work_bytes > 0 && self.slices[slice_of(config, work_bytes)].is_used_up
    }

    /// Counts the work that an input has caused, which may use up its slice.
    pub(super) fn charge(&mut self, config: &Config, now: Time, work_bytes: usize) {
        let slice = &mut self.slices[slice_of(config, work_bytes)];
        if !slice.is_used_up && (slice.work_bytes == 0 || now.since(slice.began) >= SLICE_DURATION) {
            slice.began = now;
            slice.work_bytes = 0;
        }
        slice.work_bytes += work_bytes;
        slice.is_used_up = slice.work_bytes >= config.slice_work_bytes;
    }

    /// Records that a long comparison of this age needs another slice, and shortens the next pause if it is
    /// urgent. Pauses as long as the slices would leave it only half of its deadline.
    pub(super) fn record_unfinished(&mut self, config: &Config, age: Duration) {
        if age >= config.operation_deadline / URGENT_DEADLINE_DIVISOR {
            // It fills whole slices, so it is heavy work.
            self.slices[slice_of(config, config.slice_work_bytes)].is_urgent = true;
        }
    }

    /// Queues an input. Returns false, and drops it, if too much is waiting.
    pub(super) fn push(
        &mut self,
        config: &Config,
        id: PartitionId,
        input: Input,
        wire_bytes: usize,
        work_bytes: usize,
    ) -> bool {
        if self.bytes >= config.undecided_bytes_max {
            return false;
        }
        let memory_bytes = wire_bytes + size_of::<Waiting>();
        let queue = self.queues.entry(id).or_default();
        if queue.is_empty() {
            self.turns.push_back(id);
        }
        queue.push_back(Waiting { input, memory_bytes, work_bytes });
        self.bytes += memory_bytes;
        true
    }

    /// The next input that may run.
    pub(super) fn pop(&mut self, config: &Config) -> Option<(PartitionId, Input)> {
        let may_run = |id: &PartitionId| {
            self.queues[id].front().is_some_and(|first| !self.is_paused(config, first.work_bytes))
        };
        let position = self.turns.iter().position(may_run)?;
        let id = self.turns.remove(position)?;
        let queue = self.queues.get_mut(&id)?;
        let waiting = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&id);
        } else {
            self.turns.push_back(id);
        }
        self.bytes -= waiting.memory_bytes;
        Some((id, waiting.input))
    }

    /// Starts and ends the pauses.
    pub(super) fn handle_timeout(&mut self, now: Time) {
        for slice in self.slices.iter_mut().filter(|slice| slice.is_used_up) {
            let pause_max = if slice.is_urgent { PAUSE_MIN } else { PAUSE_MAX };
            let pause = now.since(slice.began).clamp(PAUSE_MIN, pause_max);
            if *slice.resume_at.get_or_insert(now + pause) <= now {
                *slice = Slice::default();
            }
        }
    }

    pub(super) fn next_timeout(&self, now: Time) -> Option<Time> {
        self.slices.iter().filter(|slice| slice.is_used_up).map(|slice| slice.resume_at.unwrap_or(now)).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attempt_of_many_slices_can_use_most_of_its_deadline() {
        let (config, slice_time) = (Config::default(), Duration::from_millis(30));
        let (mut backlog, mut now, mut pauses) = (Backlog::default(), Time(0), Vec::new());
        while now.since(Time(0)) < config.operation_deadline {
            backlog.charge(&config, now, config.slice_work_bytes);
            backlog.record_unfinished(&config, now.since(Time(0)));
            let ended = now + slice_time;
            backlog.handle_timeout(ended);
            now = backlog.next_timeout(ended).expect("every slice has a pause");
            backlog.handle_timeout(now);
            pauses.push(now.since(ended));
        }
        assert_eq!(pauses[0], slice_time);
        assert!(pauses.iter().sum::<Duration>() < config.operation_deadline / 10, "{pauses:?}");
    }
}
