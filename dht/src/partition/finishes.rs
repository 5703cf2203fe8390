//! Lets a partition's leader defer the `FinishTx` entry of a committed transaction, so that it shares the
//! messages and the disk sync of the leader's next entry.
//!
//! After a commit, its coordinator replies to the client and sends each partition a *finish*, which applies
//! the write intents and releases the locks. So no client waits for a finish.
//!
//! For example, a finish arrives at an idle leader and is deferred. When a put arrives, the finish is
//! proposed first, and both entries travel together. If nothing arrives, `replication::finishes` has it
//! proposed at its due time.
//!
//! Invariants:
//! 1. Only a commit is deferred, so a read of one of its keys is answered at once, from the write intent.
//! 2. A deferred finish enters the log before any later entry of a caller, so no request waits for its locks.
//! 3. It is not answered before it is applied. Its coordinator therefore keeps the decision, and repeats it
//!    at the next leader.

use super::{AttemptCaller, Partition};
use crate::context::Context;
use messages::message::PartitionOp;
use ring::Time;
use store::transaction::places::Places;
use store::{Command, TxId};

/// A finish that is not proposed yet. `caller` is the coordinator's request, which is answered once the entry
/// is applied.
#[derive(Debug)]
pub(super) struct DeferredFinish {
    pub(super) caller: AttemptCaller,
    tx: TxId,
    places: Option<Places>,
    due: Time,
}

impl Partition {
    /// Defers the finish of a committed transaction until `due`, unless something needs it sooner. Returns
    /// whether it is deferred.
    pub(crate) fn defer_finish(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        (tx, places): (TxId, Option<&Places>),
        due: Time,
    ) -> bool {
        // The finish is urgent if its sender says so, if it is traced, or if requests are queued for locks.
        let is_awaited = caller.waits_for_locks || caller.is_traced || self.pending.locks.len() > 0;
        // A delay would prolong TTLs: a TTL starts when its intent is applied, and a locked key does not
        // expire.
        let delays_ttl = !self.records.expiring().is_empty()
            || self.records.locks().any(|(_, lock)| lock.intent.ttl_ms().is_some());
        // It must be possible to propose the finish at any moment (invariant 2). That is not so while a
        // backup holds new entries back, a change of members has sealed the log, a restore runs, or the queue
        // of requests is full.
        let is_log_open = !self.pending.holds.is_active()
            && !self.log.is_sealed()
            && !self.records.is_restoring()
            && self.waiting() < ctx.config.waiting_per_partition_max;
        // With unsent entries, the finish can share their messages now. A repeated finish joins the one that
        // is under way.
        if is_awaited || delays_ttl || !is_log_open || self.has_unsent || self.is_finishing(tx) {
            return false;
        }
        self.pending.finishes.push(DeferredFinish { caller, tx, places: places.cloned(), due });
        // The reads that have waited for this transaction's outcome now know it (invariant 1).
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
        for DeferredFinish { caller, tx, places, .. } in core::mem::take(&mut self.pending.finishes) {
            self.propose(ctx, caller, Command::finish(tx, places));
        }
    }
}

/// Whether the deferred finishes must be proposed before this operation. These operations log no entry, so
/// nothing else would propose the finishes. They would then report the locks of a committed transaction, or
/// have to work around them.
pub(crate) fn sees_locks(op: &PartitionOp) -> bool {
    matches!(
        op,
        PartitionOp::Keys(_)
            | PartitionOp::Find(_)
            | PartitionOp::Scan(..)
            | PartitionOp::History(_)
            | PartitionOp::Backup(_)
    )
}
