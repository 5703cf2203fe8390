//! Back-pressure at a leader: limits the entries that are proposed and not yet decided. The admission of
//! writes asks [`Partition::is_overloaded`], and a write that is turned away is retried by its sender.
//!
//! There are limits on the entries' size and on their work. A small patch of a large JSON document, for
//! example, has little size and much work (`store::records::work`).
//!
//! *Write credit* is a further throttle. It applies while the members are leaving and a snapshot of the
//! partition's last copy has to reach another node. Writes add to that snapshot, and could keep it from ever
//! finishing. So each chunk that is sent earns credit, and writes spend it.
//!
//! Invariants:
//! 1. A write is admitted if the entries before it are below the limit, whatever its own size. So a large
//!    write does not starve.
//! 2. Small writes may exceed the limit on size, and writes without work ignore the limit on work. So neither
//!    waits for large or expensive ones.

use super::{AttemptCaller, Partition, ProposalKey};
use crate::context::Context;
use paxos::Index;
use std::collections::VecDeque;
use store::{Action, Command, SessionSeq};

/// `UndecidedWork::largest` ignores smaller entries. Their values are too small to make a later command
/// expensive.
const TRACKED_BYTES_MIN: usize = 256;

/// A number of bytes that belongs to the undecided entry at `index`.
#[derive(Debug)]
struct EntryBytes {
    index: Index,
    bytes: usize,
}

/// The work that a leader's undecided entries will cause.
#[derive(Debug, Default)]
pub(super) struct UndecidedWork {
    /// The estimated work of each entry that has any.
    entries: VecDeque<EntryBytes>,
    /// The sum of `entries`.
    work_bytes: usize,
    /// The entries that are larger than all later ones, with their sizes. The first is thus the largest
    /// undecided entry. For example, of the sizes 900, 300 and 500 it keeps 900 and 500.
    largest: VecDeque<EntryBytes>,
    /// A partition can record each change as an *event* for watchers, with the whole new value. These are the
    /// entries whose events will be larger than the entries themselves, each with the difference.
    recording: VecDeque<EntryBytes>,
    /// The sum of `recording`. It already counts as the memory of events, so that a burst of small changes of
    /// large values waits until old events are discarded.
    pub(super) recorded_bytes: usize,
}

impl UndecidedWork {
    pub(super) fn on_proposed(&mut self, index: Index, wire_bytes: usize, work_bytes: usize) {
        if work_bytes > 0 {
            self.entries.push_back(EntryBytes { index, bytes: work_bytes });
            self.work_bytes += work_bytes;
        }
        if wire_bytes >= TRACKED_BYTES_MIN {
            while self.largest.pop_back_if(|entry| entry.bytes <= wire_bytes).is_some() {}
            self.largest.push_back(EntryBytes { index, bytes: wire_bytes });
        }
    }

    pub(super) fn expect_events(&mut self, index: Index, bytes: usize) {
        if bytes > 0 {
            self.recording.push_back(EntryBytes { index, bytes });
            self.recorded_bytes += bytes;
        }
    }

    #[inline]
    pub(super) fn on_decided(&mut self, index: Index) {
        while let Some(EntryBytes { bytes, .. }) = self.entries.pop_front_if(|entry| entry.index <= index) {
            self.work_bytes -= bytes;
        }
        while self.largest.pop_front_if(|entry| entry.index <= index).is_some() {}
        while let Some(EntryBytes { bytes, .. }) = self.recording.pop_front_if(|entry| entry.index <= index) {
            self.recorded_bytes -= bytes;
        }
    }
}

impl Partition {
    /// The bytes that applying an action will process, approximately. An undecided entry may first write the
    /// value that the action works on, so the estimate allows for the largest of them.
    pub(crate) fn expected_work_bytes(&self, action: &Action) -> usize {
        self.records.action_work_bytes(action, self.undecided.largest.front().map_or(0, |entry| entry.bytes))
    }

    /// Whether a write of this size and work has to wait until more is decided.
    pub(crate) fn is_overloaded(&self, ctx: &Context, wire_bytes: usize, work_bytes: usize) -> bool {
        let limit = ctx.config.undecided_bytes_max;
        // A new leader serves once its first entry is decided. From then on, all undecided entries are its
        // own proposals.
        let undecided_bytes = if self.log.is_serving() {
            self.proposed_bytes
        } else {
            // These include the entries of earlier leaders.
            self.log.undecided().map(|(_, entry)| entry.wire_bytes()).sum()
        };
        // Small writes may exceed the limit by a quarter, and the limit on work delays only writes that have
        // any (invariant 2).
        let size_limit = if ctx.config.is_large(wire_bytes) { limit } else { limit + limit / 4 };
        undecided_bytes >= size_limit
            || (work_bytes > 0 && self.undecided.work_bytes >= limit)
            || self.write_credit_bytes.is_some_and(|credit| wire_bytes > credit)
    }

    /// Whether writes are throttled, and this one would add more to the transfer than the credit that is
    /// left.
    #[inline]
    pub(crate) fn lacks_write_credit(&self, action: &Action) -> bool {
        self.write_credit_bytes.is_some_and(|credit| self.records.snapshot_growth_bytes(action) > credit)
    }

    /// Counts a command against the throttle, if there is one.
    #[inline]
    pub(super) fn spend_write_credit(&mut self, command: &Command) {
        let Some(credit) = &mut self.write_credit_bytes else { return };
        let bytes = if let Command::Execute { action, .. } = command {
            self.records.snapshot_growth_bytes(action)
        } else {
            command.wire_bytes()
        };
        *credit = credit.saturating_sub(bytes);
    }

    /// If this write is a retry whose first copy is still undecided, lets the caller wait for that entry.
    /// Returns whether the caller now waits.
    pub(crate) fn join_proposal(&mut self, caller: AttemptCaller, seq: SessionSeq) -> bool {
        self.pending.proposals.join(ProposalKey::Seq(seq.session, seq.seq), caller)
    }
}
