//! Answers a *probe*, with which a gateway asks what has become of a large write before it sends the payload again.

use super::{AttemptCaller, Partition};
use crate::context::Context;
use messages::message::{AttemptResult, Rejection, WriteProbe};

impl Partition {
    /// Treats a probe like a repetition of its write, as far as that needs no payload.
    pub(super) fn handle_probe(&mut self, ctx: &mut Context, caller: AttemptCaller, probe: WriteProbe) {
        // If the write is undecided, the caller gets its result when it is applied. If it waits for a key lock, it stays
        // queued.
        if self.join_proposal(caller, probe.seq) {
            return;
        } else if self.pending.locks.renew(ctx.now, caller).is_some() {
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
        }
        let size_bytes = usize::try_from(probe.size_bytes).unwrap_or(usize::MAX);
        let cached =
            self.records.sessions().get(probe.seq.session).and_then(|s| s.small_result(probe.seq.seq));
        let result = match cached {
            Some(result) => AttemptResult::Applied(result.clone()),
            // The write may be among the entries that the election has recovered.
            None if !self.log.is_serving() => AttemptResult::Rejected(Rejection::Busy),
            None if self.is_overloaded(ctx, size_bytes, 0) => AttemptResult::Rejected(Rejection::Overloaded),
            None => AttemptResult::Rejected(Rejection::NotReceived),
        };
        caller.respond(ctx, result);
    }
}
