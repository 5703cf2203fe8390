//! A partition leader's part in taking a cut, which a backup or a client's snapshot reads.
//!
//! The node that coordinates a cut makes two linearizable reads of each partition. The first (`begin_pin`,
//! `pin`) pins the state. The second (`confirm_pin`) begins when all partitions are pinned, and confirms that
//! the log has not grown since. If one has grown, the cut has failed, and is tried again in another *round*.
//! See `docs/design/cuts.md`.
//!
//! Between the two reads, a hold keeps new proposals out of the log, so that the second finds the partition
//! unchanged. It only helps the cut to succeed: safety rests on the two reads, and a hold expires by itself.

use super::{AttemptCaller, AttemptEffect, Partition, ReadTarget};
use crate::context::Context;
use crate::context::timing::Timing;
use core::time::Duration;
use messages::backup::BackupOpResult;
use messages::message::{AttemptResult, Rejection};
use ring::Time;
use store::backup::{BackupPosition, PinId};
use store::{Command, CutView};

/// The longest hold that a leader grants.
pub(crate) const HOLD_MAX: Duration = Duration::from_secs(3);

/// The holds of a leader, and the proposals that wait for them.
#[derive(Debug, Default)]
pub(super) struct Holds {
    /// Each active hold, with the time at which it expires.
    deadlines: Vec<(PinId, Time)>,
    /// The commands that are kept out of the log. The leader's own commands have no caller.
    pub(super) waiting: Vec<(Option<AttemptCaller>, Command)>,
    /// Until this time, the partition postpones *moves*, that is, changes of its members or its leader.
    moves_wait_until: Time,
}

impl Holds {
    pub(super) fn is_active(&self) -> bool {
        !self.deadlines.is_empty()
    }

    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Time> {
        self.deadlines.iter().map(|(_, at)| *at).min()
    }

    /// Rejects the waiting proposals, none of which has reached the log.
    pub(super) fn reject(self, ctx: &mut Context) {
        for caller in self.waiting.into_iter().filter_map(|(caller, _)| caller) {
            caller.respond(ctx, AttemptResult::Rejected(Rejection::NotLeader(None)));
        }
    }
}

impl Partition {
    /// Starts a hold, and pins the state once all earlier proposals are applied.
    pub(super) fn begin_pin(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        id: PinId,
        hold_ms: u32,
    ) -> AttemptEffect {
        let until = ctx.now + Duration::from_millis(hold_ms.into()).min(HOLD_MAX);
        // A partition is not pinned while a transaction that has listed plain keys is undecided (`ranges`).
        self.abort_listings(ctx);
        self.begin_hold(id, until);
        // A later round means that an earlier cut of this backup has failed.
        if id.round > 0 {
            self.postpone_moves(ctx, until);
        }
        self.queue_read_after(caller, ReadTarget::Pin(id), self.log.last())
    }

    /// The second read of a cut, which also ends the hold. It replies with the log's present last index, once
    /// a quorum has confirmed that this node still leads. No entry beyond that index can then have been
    /// decided before the read began.
    pub(super) fn confirm_pin(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        id: PinId,
    ) -> AttemptEffect {
        let effect = self.queue_read(caller, ReadTarget::Confirm(self.log.last()));
        self.end_hold(ctx, id);
        effect
    }

    /// Postpones moves of this partition after a failed cut, because a move adds log entries even during a
    /// hold. The delay outlasts the hold, so that no move, which takes several entries, begins between this
    /// round and the next.
    pub(crate) fn postpone_moves(&mut self, ctx: &Context, hold_until: Time) {
        self.pending.holds.moves_wait_until = hold_until + ctx.timeout(Timing::AdminReply);
    }

    /// Whether a backup is repeating its cut, which a move of this partition would make fail again.
    pub(crate) fn is_awaiting_cut(&self, now: Time) -> bool {
        now < self.pending.holds.moves_wait_until
    }

    /// Whether an entry could make a cut fail.
    pub(crate) fn is_in_cut(&self, now: Time) -> bool {
        self.pending.holds.is_active() || self.is_awaiting_cut(now)
    }

    /// Starts a hold, which replaces that of any other round of the same backup.
    pub(crate) fn begin_hold(&mut self, id: PinId, until: Time) {
        let deadlines = &mut self.pending.holds.deadlines;
        deadlines.retain(|(other, _)| other.backup != id.backup);
        deadlines.push((id, until));
    }

    /// Ends a hold before it expires. If it was the last one, the waiting commands are proposed.
    pub(crate) fn end_hold(&mut self, ctx: &mut Context, id: PinId) {
        self.pending.holds.deadlines.retain(|(other, _)| *other != id);
        self.release_holds(ctx);
    }

    /// The pinned state that the client's snapshot `cut` reads, if this replica has it.
    pub(crate) fn at_cut(&self, cut: u64) -> Option<CutView<'_>> {
        // A stopped replica has violated an invariant, so its records may be wrong.
        if self.is_stopped {
            return None;
        }
        self.records.at_cut(cut)
    }

    /// Drops the expired holds. Without any left, it proposes what has waited.
    pub(crate) fn release_holds(&mut self, ctx: &mut Context) {
        let holds = &mut self.pending.holds;
        holds.deadlines.retain(|(_, at)| *at > ctx.now);
        if holds.is_active() {
            return;
        }
        // The joint commits that have waited for the hold are tried again too.
        self.pending.locks.wake_claims();
        for (caller, command) in core::mem::take(&mut holds.waiting) {
            match caller {
                Some(caller) => _ = self.propose(ctx, caller, command),
                None => _ = self.propose_internal(command),
            }
        }
    }

    /// A page of a standby's data. `Lost` means that the partition no longer belongs to a standby.
    pub(super) fn standby_page(&mut self, ctx: &Context, after: Option<&BackupPosition>) -> BackupOpResult {
        let page = self.records.standby_page(self.log.chosen(), after, ctx.config.snapshot_chunk_bytes_max);
        page.map_or(BackupOpResult::Lost, BackupOpResult::Page)
    }

    /// Pins the applied state. This is the answer to the read that `begin_pin` has queued.
    pub(super) fn pin(&mut self, ctx: &Context, id: PinId) -> BackupOpResult {
        if self.records.is_restoring() {
            return BackupOpResult::Restoring;
        }
        let summary = self.records.pin(id, self.log.chosen());
        summary.map_or(BackupOpResult::Lost, |summary| BackupOpResult::Pinned(ctx.me, summary))
    }
}
