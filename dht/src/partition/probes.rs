//! Answers a probe, with which a gateway asks what has become of a large write before it sends the payload
//! again.
//!
//! A probe has only the write's sequence number in its session, and its size. If the leader has the write, it
//! treats the probe as a retry. Otherwise it answers `NotReceived`, which asks for the payload. `Busy` and
//! `Overloaded` do not ask for it.

use super::{AttemptCaller, Partition};
use crate::context::Context;
use messages::message::{AttemptResult, Rejection, WriteProbe};

impl Partition {
    /// Answers a probe at the leader, or lets it wait for the write's result.
    pub(super) fn handle_probe(&mut self, ctx: &mut Context, caller: AttemptCaller, probe: WriteProbe) {
        // If the write is undecided, the caller gets its result when it is applied. If it waits for a key
        // lock, it stays queued, and the caller gets `Busy`.
        if self.join_proposal(caller, probe.seq) {
            return;
        } else if self.pending.locks.renew(ctx.now, caller).is_some() {
            return caller.respond(ctx, AttemptResult::Rejected(Rejection::Busy));
        }
        let wire_bytes = usize::try_from(probe.size_bytes).unwrap_or(usize::MAX);
        // If the write was applied, its session has cached the result. A large result is left to a real
        // retry.
        let cached =
            self.records.sessions().get(probe.seq.session).and_then(|s| s.small_result(probe.seq.seq));
        let result = match cached {
            Some(result) => AttemptResult::Applied(result.clone()),
            // This leader is new, and the write may be among the entries of its predecessor that it has yet
            // to apply.
            None if !self.log.is_serving() => AttemptResult::Rejected(Rejection::Busy),
            // The write would be refused, so sending its payload would be wasted.
            None if self.is_overloaded(ctx, wire_bytes, 0) => AttemptResult::Rejected(Rejection::Overloaded),
            None => AttemptResult::Rejected(Rejection::NotReceived),
        };
        caller.respond(ctx, result);
    }
}
