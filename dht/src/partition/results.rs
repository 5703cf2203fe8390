//! Sends the result of an applied log entry to the node that has asked this leader for the write (the
//! `AttemptCaller`).
//!
//! Invariant: the reply fits into a peer message.

use super::AttemptCaller;
use crate::context::Context;
use messages::message::AttemptResult;
use store::CommandResult;

impl AttemptCaller {
    /// Replies with `answer`. If that is too large for a message, the reply keeps the outcome and leaves out
    /// the returned values. A reply to this node itself does not cross the network, and so is always
    /// complete.
    pub(super) fn respond_applied(self, ctx: &mut Context, answer: &CommandResult) {
        let is_local = self.node.id == ctx.me.id;
        let fits = is_local || answer.wire_bytes() <= ctx.config.payload_bytes_max();
        let answer = if fits { answer.clone() } else { answer.truncated() };
        self.respond(ctx, AttemptResult::Applied(answer));
    }
}
