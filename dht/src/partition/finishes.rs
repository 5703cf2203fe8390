//! Defers the `FinishTx` entries of committed transactions, so that they share the messages and syncs of the leader's next
//! entry.
//!
//! A *finish* is the last step of a transaction in a partition. It releases the transaction's key locks, and applies the new
//! values that are stored in them, the *write intents*.
//!
//! No client waits for a `FinishTx`, and the leader treats a deferred one like one that it has proposed. `replication::finishes`
//! bounds the delay.
//!
//! Invariants:
//! 1. Only a commit is deferred, so a read of one of its keys is answered at once, from the write intent.
//! 2. A deferred finish enters the log before any later entry of a caller, so no request waits for its locks.
//! 3. It is not answered before it is applied. Its coordinator therefore keeps the decision, and repeats it at the next leader.

use super::{AttemptCaller, Partition};
use crate::context::Context;
use messages::message::PartitionOp;
use ring::Time;
use store::{Command, TxId};

#[derive(Debug)]
pub(super) struct DeferredFinish {
    pub(super) caller: AttemptCaller,
    tx: TxId,
    due: Time,
}

impl Partition {
    /// Defers the finish of a committed transaction until `due`, unless something needs it sooner. Returns whether it is
    /// deferred.
    pub(crate) fn defer_finish(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        tx: TxId,
        due: Time,
    ) -> bool {
        let is_awaited = caller.waits_for_locks || caller.is_traced || self.pending.locks.len() > 0;
        // A TTL starts when its intent is applied, and a locked key does not expire.
        let delays_ttl = !self.records.expiring().is_empty()
            || self.records.locks().any(|(_, lock)| lock.intent.ttl_ms().is_some());
        // The finish has to be proposed on demand (invariant 2). A backup's hold, a change of members, a restore or a full
        // queue could prevent that.
        let is_log_open = !self.pending.holds.is_active()
            && !self.log.is_sealed()
            && !self.records.is_restoring()
            && self.waiting() < ctx.config.waiting_per_partition_max;
        // With unsent entries, the finish can share their messages now. A repeated finish joins the one that is under way.
        if is_awaited || delays_ttl || !is_log_open || self.has_unsent || self.is_finishing(tx) {
            return false;
        }
        self.pending.finishes.push(DeferredFinish { caller, tx, due });
        self.unblock_reads(ctx, tx);
        true
    }

    pub(super) fn has_deferred_finish(&self, tx: TxId) -> bool {
        self.pending.finishes.iter().any(|finish| finish.tx == tx)
    }

    /// When the oldest deferred finish has to be proposed.
    pub(crate) fn finishes_due(&self) -> Option<Time> {
        self.pending.finishes.first().map(|finish| finish.due)
    }

    /// Proposes the deferred finishes.
    #[inline]
    pub(crate) fn propose_finishes(&mut self, ctx: &mut Context) {
        if self.pending.finishes.is_empty() {
            return;
        }
        for DeferredFinish { caller, tx, .. } in core::mem::take(&mut self.pending.finishes) {
            self.propose(ctx, caller, Command::FinishTx { tx, commits: true });
        }
    }
}

/// Whether an operation that logs nothing would report the locks of a committed transaction, or work around them.
pub(crate) fn sees_locks(op: &PartitionOp) -> bool {
    matches!(
        op,
        PartitionOp::Keys(_) | PartitionOp::Find(_) | PartitionOp::History(_) | PartitionOp::Backup(_)
    )
}
