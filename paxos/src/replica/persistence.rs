//! What a durable replica writes to disk, and how it is rebuilt from that.
//!
//! The caller periodically takes the difference between the replica and what it last wrote, as one
//! [`LogUpdate`]. The disk therefore always holds a state that the replica really had, and a restart looks to
//! the other members like a pause with message loss. A replica's `written` is `None` on a memory-only node,
//! and its `mirror` is set while it is joined to a shared log.
//!
//! Invariants:
//! 1. A replica counts its own vote only up to the last entry that it has synced under its current ballot.
//! 2. The caller sends a message for which [`crate::PaxosBody::requires_sync`] holds only after it has synced
//!    the replica's state at the time of that message.
//! 3. An entry stays in memory until it is written.
//! 4. `chosen_by_all` covers only what every member has synced as decided, so that a member which restarts
//!    can catch up from the log.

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
    vote: Vote,
    chosen: Index,
}

/// A member has accepted the undecided entries up to an index. Its later votes compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Vote {
    pub(super) membership: Index,
    pub(super) ballot: Ballot,
    pub(super) up_to: Index,
}

/// What a durable replica has handed to the disk.
#[derive(Clone, Debug, Default)]
pub(super) struct Written {
    promised: Ballot,
    /// The highest index that is written as decided.
    pub(super) chosen: Index,
    /// The highest index that is synced as decided.
    pub(super) synced_chosen: Index,
    /// This replica's latest synced vote.
    pub(super) own_vote: Vote,
    /// The latest vote that a leader has announced as synced.
    pub(super) leader_vote: Vote,
    /// Whether the decisions after `chosen` may wait for the next update. They may if this follower has
    /// learned them all from the leader's announcements, and has not reported them in a reply.
    pub(super) may_defer_decisions: bool,
}

impl<C: Payload> Replica<C> {
    /// Whether something has changed that a promise or a vote depends on, and is not written yet.
    pub fn has_unwritten_vote(&self) -> bool {
        let Some(written) = &self.written else { return false };
        // A follower's vote reports its decided index, so that must be on disk first. A leader sends no vote.
        let must_write_decisions = !self.is_leader() && !written.may_defer_decisions;
        self.log.changed_from().is_some()
            || written.promised != self.promised
            || (must_write_decisions && written.chosen != self.chosen)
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

    /// The update with the entries after an index, which count as written from now on.
    fn take_after(&mut self, after: Index) -> (LogUpdate<C>, SyncPoint) {
        // A joined log writes only decided entries, because the shared log has the votes.
        let last = if self.mirror.is_some() { self.chosen } else { self.log.last() };
        let after = after.min(last);
        let entries = (after..last).zip(self.log.iter_from(after + 1));
        let update = LogUpdate {
            promised: self.promised,
            chosen: self.chosen,
            chosen_by_all: self.chosen_by_all,
            accepted_up_to: self.accepted_up_to,
            after,
            entries: entries.map(|(_, accepted)| (accepted.ballot, Arc::clone(&accepted.entry))).collect(),
        };
        self.mark_written();
        let vote = Vote { membership: self.members.index, ballot: self.promised, up_to: self.accepted_up_to };
        (update, SyncPoint { vote, chosen: self.chosen })
    }

    /// Records that the present state was handed to the disk, and makes the replica durable if it was not.
    pub(super) fn mark_written(&mut self) -> &mut Written {
        self.log.mark_written();
        let written = self.written.get_or_insert_default();
        written.promised = self.promised;
        written.chosen = self.chosen;
        written.may_defer_decisions = false;
        written
    }

    /// The end of the entries in this log that a vote covers, or 0 if it is of another ballot or membership.
    pub(super) fn counted_up_to(&self, vote: Vote) -> Index {
        let is_current = vote.membership == self.members.index && vote.ballot == self.promised;
        if is_current { vote.up_to.min(self.accepted_up_to) } else { 0 }
    }

    /// Called when an update is synced. This replica's own vote may now complete a quorum.
    pub fn on_synced(&mut self, process: &ProcessState, point: SyncPoint, out: &mut Outbox<C>) {
        let Some(written) = &mut self.written else { return };
        written.synced_chosen = written.synced_chosen.max(point.chosen);
        written.own_vote = written.own_vote.max(point.vote);
        let up_to = self.counted_up_to(point.vote);
        if let Role::Leader(leader) = &mut self.role {
            leader.synced_up_to = leader.synced_up_to.max(up_to);
            self.decide(process, out);
            self.announce(out);
        } else {
            self.decide_announced(out);
        }
        self.update_chosen_by_all(process);
    }

    /// Makes [`Replica::next_decided`] deliver the entries after an older snapshot again, for a state machine
    /// that has lost its data. Returns false, and changes nothing, if they are not all retained.
    pub fn redeliver_after(&mut self, snapshot: &LogSnapshot) -> bool {
        let is_retained = (self.log.truncated()..=self.chosen).contains(&snapshot.index);
        if is_retained {
            self.delivered = snapshot.index;
            self.delivered_led_by = snapshot.led_by;
        }
        is_retained
    }

    /// Applies an update that was read from disk, to a replica made by [`Replica::from_snapshot`]. The caller
    /// then drains [`Replica::next_decided`]. Returns false, and leaves the replica unusable, if the update
    /// does not continue this log.
    pub fn replay(&mut self, mut update: LogUpdate<C>) -> bool {
        if self.mirror.is_some() && update.after < self.chosen {
            // The replay of the shared log has already supplied entries that are in this update too, because
            // the running replica got them from another member. Those are skipped.
            if update.chosen <= self.chosen {
                return true;
            }
            let known = usize::try_from(self.chosen - update.after).unwrap_or(usize::MAX);
            update.entries.drain(..known.min(update.entries.len()));
            update.after = self.chosen;
        }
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
        self.promised = update.promised;
        self.round = update.promised.round;
        self.accepted_up_to = update.accepted_up_to;
        self.chosen_by_all = update.chosen_by_all;
        self.mark_written().synced_chosen = update.chosen;
        // The log must really have the entries that the update calls decided or accepted.
        self.chosen == update.chosen && (self.chosen..=self.log.last()).contains(&self.accepted_up_to)
    }
}
