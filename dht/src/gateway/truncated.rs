//! Handles the result of a write at the gateway. The result may be *truncated*: it lacks its keys and values,
//! because they were too large to cache or to send.
//!
//! A partition caches each write's result under the write's sequence number in the gateway's session, and
//! answers a repeated write from that cache. A write that is to run again therefore needs a new number.
//!
//! For example, a test-and-set is refused, and the reply with the key's large value is lost. The repetition
//! gets the cached refusal, without the value. Nothing was changed, so the gateway runs the test-and-set
//! again.
//!
//! Invariant: a client never gets a truncated result. An operation that changed nothing runs again, and any
//! other has an unknown outcome.

use super::{Gateway, OperationResult, SLOT_BITS, SessionKey};
use crate::context::Context;
use messages::message::AttemptResult;
use store::CommandResult;
use store::collection::Txn;

impl Gateway {
    /// Ends an operation with the result of its entry, unless it has to run again.
    pub(super) fn on_applied(&mut self, ctx: &mut Context, op_id: u64, answer: CommandResult) {
        let Some(pending) = self.get(op_id) else { return };
        let Some(action) = pending.operation.action().filter(|action| answer.is_truncated(action)) else {
            return self.complete(ctx, op_id, OperationResult::Answered(AttemptResult::Applied(answer)));
        };
        // Three kinds of writes have changed nothing: a transaction on a collection that only reads, a
        // refusal, and a conflict.
        let is_read_only = action.edit().and_then(|(_, edit)| edit.txn()).is_some_and(Txn::is_read_only);
        if is_read_only || matches!(answer, CommandResult::Refused { .. } | CommandResult::Conflict(_)) {
            self.run_again(ctx, op_id);
        } else {
            let waited = ctx.now.since(pending.began);
            self.complete(ctx, op_id, OperationResult::Unknown(waited));
        }
    }

    /// Gives an operation a new sequence number, and a new id so that replies for the old number are ignored.
    fn run_again(&mut self, ctx: &mut Context, op_id: u64) {
        // An operation id consists of, from the lowest bits: its slot in the table of pending operations, a
        // generation counter, and the number of times that this node has started.
        self.generation = self.generation.checked_add(1).unwrap_or(1);
        // Only the 32 bits of the generation change.
        let generation_mask = u64::from(u32::MAX) << SLOT_BITS;
        let new_id = (op_id & !generation_mask) | (u64::from(self.generation) << SLOT_BITS);
        let Some(pending) = self.get(op_id) else { return };
        pending.id = new_id;
        pending.attempt = 0;
        pending.unanswered.clear();
        // The old number is done with. The next attempt, after the back-off, takes a new one.
        let session = SessionKey::ordinary(pending.partition);
        if let Some(seq) = pending.seq.take() {
            self.sessions.get(session).complete(seq.session, seq.seq);
        }
        self.back_off(ctx, new_id);
    }
}
