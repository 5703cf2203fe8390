//! What a durable replica writes to disk, and how it is rebuilt from that.
//!
//! The caller periodically takes the difference between the replica and what it last wrote, as one
//! [`LogUpdate`]. The disk therefore always holds a state that the replica really had, and a restart looks to
//! the other members like a pause with message loss.
//!
//! Invariants:
//! 1. The leader counts its own vote only up to the last entry that it has synced under its current ballot.
//! 2. The caller sends a message for which [`crate::PaxosBody::requires_sync`] holds only after it has synced
//!    the replica's state at the time of that message.
//! 3. An entry stays in memory until it is written.
//! 4. `chosen_by_all` covers only what every member has synced as decided, so that a member which restarts can
//!    catch up from the log.

use super::{LogSnapshot, Outbox, Replica, Role};
use crate::entry::{Ballot, Entry, Index, Payload};
use crate::process::ProcessState;
use std::sync::Arc;

/// The state of a replica's log, with the entries that have changed since the previous update.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogUpdate<C> {
    /// The highest ballot promised.
    pub promised: Ballot,
    /// The entries up to this index are decided.
    pub chosen: Index,
    /// No member needs the entries up to this index.
    pub chosen_by_all: Index,
    /// The undecided entries up to this index were accepted under `promised`.
    pub accepted_up_to: Index,
    /// The index before `entries`. The log is unchanged up to it.
    pub after: Index,
    /// The rest of the log, each entry with the ballot under which it was accepted.
    pub entries: Vec<(Ballot, Arc<Entry<C>>)>,
}

/// What a [`LogUpdate`] establishes once it is synced. See [`Replica::on_synced`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SyncPoint {
    /// The ballot under which the replica led, and the end of its log.
    vote: Option<(Ballot, Index)>,
    chosen: Index,
}

/// What a durable replica has handed to the disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Written {
    promised: Ballot,
    chosen: Index,
    /// The highest index that is synced as decided.
    pub(super) synced_chosen: Index,
}

impl<C: Payload> Replica<C> {
    /// Whether something has changed that a promise or a vote depends on, and is not written yet.
    pub fn has_unwritten_vote(&self) -> bool {
        self.written.as_ref().is_some_and(|w| {
            // Only a leader's `chosen` can wait, because it reports it in no vote.
            self.log.changed_from().is_some()
                || w.promised != self.promised
                || w.chosen != self.chosen && !self.is_leader()
        })
    }

    /// Whether [`Replica::take_update`] would return an update.
    pub fn has_unwritten_state(&self) -> bool {
        self.has_unwritten_vote() || self.written.as_ref().is_some_and(|w| w.chosen != self.chosen)
    }

    /// The changes since the last update or checkpoint, if there are any.
    pub fn take_update(&mut self) -> Option<(LogUpdate<C>, SyncPoint)> {
        let after = self.log.changed_from().map_or(self.log.last(), |first| first - 1);
        self.has_unwritten_state().then(|| self.take_after(after))
    }

    /// The whole state of the log, which replaces all earlier updates. The first call makes the replica
    /// durable, and a durable replica needs one after [`Replica::install_snapshot`]. Panics if a decided
    /// entry is undelivered.
    pub fn take_checkpoint(&mut self) -> (LogSnapshot, LogUpdate<C>, SyncPoint) {
        let (update, point) = self.take_after(self.chosen);
        (self.snapshot(), update, point)
    }

    fn take_after(&mut self, after: Index) -> (LogUpdate<C>, SyncPoint) {
        let (promised, chosen) = (self.promised, self.chosen);
        let entries = self.log.iter_from(after + 1).map(|a| (a.ballot, Arc::clone(&a.entry))).collect();
        self.mark_written();
        let (chosen_by_all, accepted_up_to) = (self.chosen_by_all, self.accepted_up_to);
        let vote = self.is_leader().then(|| (promised, self.log.last()));
        (
            LogUpdate { promised, chosen, chosen_by_all, accepted_up_to, after, entries },
            SyncPoint { vote, chosen },
        )
    }

    fn mark_written(&mut self) -> &mut Written {
        self.log.mark_written();
        let written = self.written.get_or_insert_default();
        (written.promised, written.chosen) = (self.promised, self.chosen);
        written
    }

    /// Called when an update is synced. The leader's own vote may now complete a quorum.
    pub fn on_synced(&mut self, process: &ProcessState, point: SyncPoint, out: &mut Outbox<C>) {
        let Some(written) = &mut self.written else { return };
        written.synced_chosen = written.synced_chosen.max(point.chosen);
        if let (Role::Leader(l), Some((ballot, last))) = (&mut self.role, point.vote)
            && l.ballot == ballot
        {
            l.synced_up_to = l.synced_up_to.max(last);
            self.decide(process, out);
        }
        self.update_chosen_by_all(process);
    }

    /// Makes [`Replica::next_decided`] deliver the entries after an older snapshot again, for a state machine that
    /// has lost its data. Returns false, and changes nothing, if they are not all retained.
    pub fn redeliver_after(&mut self, snapshot: &LogSnapshot) -> bool {
        let is_retained = (self.log.truncated()..=self.chosen).contains(&snapshot.index);
        if is_retained {
            (self.delivered, self.delivered_led_by) = (snapshot.index, snapshot.led_by);
        }
        is_retained
    }

    /// Applies an update that was read from disk, to a replica made by [`Replica::from_snapshot`]. The caller
    /// then drains [`Replica::next_decided`]. Returns false, and leaves the replica unusable, if the update does
    /// not continue this log.
    pub fn replay(&mut self, update: LogUpdate<C>) -> bool {
        if update.after < self.chosen || update.after > self.log.last() {
            return false;
        }
        let mut out = Outbox::default();
        self.log.truncate_suffix(update.after);
        // A decided reconfiguration drops the entries after it, so decide each entry before adding the next.
        self.advance(update.chosen, &mut out);
        for (index, (ballot, entry)) in (update.after + 1..).zip(update.entries) {
            if index != self.log.last() + 1 {
                return false;
            }
            self.log.put(index, ballot, entry);
            self.advance(update.chosen, &mut out);
        }
        (self.promised, self.round) = (update.promised, update.promised.round);
        (self.accepted_up_to, self.chosen_by_all) = (update.accepted_up_to, update.chosen_by_all);
        self.mark_written().synced_chosen = update.chosen;
        self.chosen == update.chosen && (self.chosen..=self.log.last()).contains(&self.accepted_up_to)
    }
}
