//! Limits the memory and the concurrent operations of the transactions that this node coordinates.
//!
//! A run sends operations to the partitions' leaders through the node's gateway, which holds at most
//! `operations_max`. The coordinator checks and adds a run's [`Charge`] when it starts, and removes it when
//! it ends.
//!
//! A call is charged for its keys and for small values when it starts, and for bigger values before it reads
//! them. The values that it writes are not charged here, because the server counts them as part of the
//! request. A call is *large* if its charge exceeds [`SMALL_BYTES_MAX`], and otherwise *small*.
//!
//! For example, with 100 MiB free, a single large call may take all of it. Further large calls start only
//! while all calls together stay within 50 MiB. Small calls can always use [`UNCOUNTED_BYTES`].
//!
//! Invariants:
//! 1. Transactions leave half of the free memory and of the gateway's operations to other calls, except that
//!    one large transaction may use all of that memory.
//! 2. Large transactions leave room for small ones.

use crate::context::Context;
use crate::context::memory::MemoryUsage;
use messages::api::{Failure, TxRequest};

/// The reads that one call has in flight. More would only wait in queues, until they seemed to have no
/// quorum.
pub(super) const READS_IN_FLIGHT_MAX: usize = 2048;
/// The bytes of values for which each step is charged in advance. A call reads that much without asking for
/// the sizes first.
pub(super) const STEP_VALUE_BYTES: usize = 1 << 10;
/// The same, but charged once for each call, on top of its steps.
pub(super) const CALL_VALUE_BYTES: usize = 16 << 10;
/// The most partitions that a commit asks at once, of those that the sweep of its ranges has left out.
pub(super) const CHECKS_IN_FLIGHT_MAX: usize = 16;
/// The memory for a key in the transaction's record of reads and writes, its copies and its operation,
/// without the key's bytes.
const KEY_OVERHEAD_BYTES: usize = 1 << 10;
/// The same for an *item*, here a key of a collection that the client has read. It needs no operation, and is
/// only copied into the log entry that commits.
const ITEM_OVERHEAD_BYTES: usize = 128;
/// A call that needs more than this is large.
const SMALL_BYTES_MAX: usize = 256 << 10;
/// This much is not counted, so that small calls are served even if data and other calls have taken all
/// memory.
const UNCOUNTED_BYTES: usize = 4 << 20;
/// All calls together share this fraction of the gateway's operations (invariant 1).
const OPERATIONS_DIVISOR: usize = 2;
/// The large calls share this fraction of them.
const LARGE_OPERATIONS_DIVISOR: usize = 8;

/// What one run of a call uses, or several together.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Charge {
    bytes: usize,
    operations: usize,
    /// Whether the call's transaction certainly writes nothing. If the ring has history rules, no history is
    /// discarded to make room for such a call.
    only_reads: bool,
}

impl Charge {
    /// The charge of a call that has read no large value yet.
    pub(super) fn of(request: &TxRequest) -> Charge {
        let key_bytes: usize = request.keys().map(|key| KEY_OVERHEAD_BYTES + key.as_bytes().len()).sum();
        let reads = request.collection().into_iter().flat_map(|part| &part.reads);
        let item_bytes: usize = reads.map(|(key, _)| ITEM_OVERHEAD_BYTES + key.as_bytes().len()).sum();
        let checks = if request.commit && request.log.has_ranges() { CHECKS_IN_FLIGHT_MAX } else { 0 };
        Charge {
            bytes: key_bytes
                + item_bytes
                + request.log.range_bytes()
                + CALL_VALUE_BYTES
                + STEP_VALUE_BYTES * request.steps.len(),
            operations: request.keys_len().min(READS_IN_FLIGHT_MAX).max(checks),
            only_reads: (request.commit || request.is_read_only) && !request.may_write_any_key(),
        }
    }

    /// This charge, with values of this size.
    pub(super) fn with_values(self, value_bytes: usize) -> Charge {
        Charge { bytes: self.bytes.saturating_add(value_bytes), ..self }
    }

    pub(super) fn is_large(self) -> bool {
        self.bytes > SMALL_BYTES_MAX
    }
}

/// The charges of all runs in progress.
#[derive(Debug, Default)]
pub(super) struct Quota {
    small: Charge,
    large: Charge,
    /// The memory that the node's data and other operations used when the latest call arrived.
    pub(super) core: MemoryUsage,
}

impl Quota {
    /// Checks that there are enough memory and operations for a new call.
    ///
    /// # Errors
    ///
    /// [`Failure::Busy`] if a retry may find room, and [`Failure::TooMuchRead`] if the stored data alone
    /// leaves too little memory.
    pub(super) fn check(&self, ctx: &mut Context, charge: Charge) -> Result<(), Failure> {
        self.check_memory(ctx, charge)?;
        let (used, share) = if charge.is_large() {
            (self.large.operations, ctx.config.operations_max / LARGE_OPERATIONS_DIVISOR)
        } else {
            (self.small.operations + self.large.operations, ctx.config.operations_max / OPERATIONS_DIVISOR)
        };
        // A call that exceeds the share by itself must still be able to run alone.
        let fits = used == 0 || used + charge.operations <= share;
        if fits { Ok(()) } else { Err(Failure::Busy) }
    }

    /// Checks only the memory. A call that has started, and so already has its operations, uses this before
    /// it reads more.
    pub(super) fn check_memory(&self, ctx: &mut Context, charge: Charge) -> Result<(), Failure> {
        let Quota { small, large, .. } = self;
        let external = ctx.memory.external;
        // The process needs a margin for its own overhead. Only large calls have to leave that free.
        let margin_bytes = if charge.is_large() { external.margin_bytes } else { 0 };
        // `call_bytes_max(used)` is what `used` leaves of the node's memory limit, but at least a reserve
        // that data never takes. `granted_bytes` is what the server's connections and disk hold of that.
        let free_bytes =
            ctx.call_bytes_max(self.core.total_bytes()).saturating_sub(external.granted_bytes + margin_bytes);
        let is_only_large_call = charge.is_large() && large.bytes == 0;
        let fits = if is_only_large_call {
            // The exception of invariant 1: it may take all free memory.
            charge.bytes <= free_bytes.saturating_add(UNCOUNTED_BYTES).saturating_sub(small.bytes)
        } else if charge.is_large() {
            // A further large call must fit into the half that all transactions share.
            charge.bytes <= (free_bytes / 2).saturating_sub(small.bytes + large.bytes)
        } else {
            // Small calls get the uncounted bytes on top of the half that all transactions share
            // (invariant 2).
            small.bytes + charge.bytes <= (free_bytes / 2).saturating_sub(large.bytes) + UNCOUNTED_BYTES
        };
        if fits {
            return Ok(());
        }
        // Without a rule, nothing has promised to keep the history.
        let spares_history = charge.only_reads && !ctx.history_rules.all.is_empty();
        if is_only_large_call && !spares_history {
            // No other large call will return memory. So the node's old revisions and events have to make
            // room for the retry.
            let lacking_bytes =
                (charge.bytes + small.bytes).saturating_sub(free_bytes.saturating_add(UNCOUNTED_BYTES));
            // This asks `reclaim` to shrink the history by that much. It is `None` if all history would not
            // be enough.
            ctx.memory.history_bytes_max = self.core.history_bytes.checked_sub(lacking_bytes);
        }
        // Other calls end, so only the current (live) data and the history that stays limit what a retry can
        // get.
        let staying_bytes = self.core.live_bytes + if spares_history { self.core.history_bytes } else { 0 };
        let limit_bytes = ctx.call_bytes_max(staying_bytes).saturating_add(UNCOUNTED_BYTES);
        if charge.bytes > limit_bytes {
            return Err(Failure::TooMuchRead { size_bytes: charge.bytes, limit_bytes });
        }
        Err(Failure::Busy)
    }

    /// Whether the runs in progress could double and still fit the strictest limits, those for large calls.
    ///
    /// Only then may a run let the leaders delay the release of its locks until they have another entry to
    /// replicate. That saves messages, but the run keeps its charge meanwhile.
    pub(super) fn is_half_free(&self, ctx: &Context) -> bool {
        let Quota { small, large, .. } = self;
        let external = ctx.memory.external;
        let free_bytes = ctx
            .call_bytes_max(self.core.total_bytes())
            .saturating_sub(external.granted_bytes + external.margin_bytes);
        let doubled_bytes = 2 * (small.bytes + large.bytes);
        let doubled_operations = 2 * (small.operations + large.operations);
        doubled_bytes <= free_bytes / 2
            && doubled_operations <= ctx.config.operations_max / LARGE_OPERATIONS_DIVISOR
    }

    pub(super) fn add(&mut self, ctx: &mut Context, charge: Charge) {
        let total = if charge.is_large() { &mut self.large } else { &mut self.small };
        total.bytes += charge.bytes;
        total.operations += charge.operations;
        self.publish(ctx);
    }

    pub(super) fn remove(&mut self, ctx: &mut Context, charge: Charge) {
        let total = if charge.is_large() { &mut self.large } else { &mut self.small };
        total.bytes -= charge.bytes;
        total.operations -= charge.operations;
        self.publish(ctx);
    }

    /// Reports the charges to the node's memory budget.
    fn publish(&self, ctx: &mut Context) {
        ctx.memory.transaction_bytes = (self.small.bytes + self.large.bytes).saturating_sub(UNCOUNTED_BYTES);
    }
}
