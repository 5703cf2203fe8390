//! The reply that carries the result of an applied command.
//!
//! Invariant: the reply fits into a peer message.

use super::AttemptCaller;
use crate::context::Context;
use messages::message::AttemptResult;
use store::CommandResult;

impl AttemptCaller {
    pub(super) fn respond_applied(self, ctx: &mut Context, answer: &CommandResult) {
        let is_local = self.node.id == ctx.me.id;
        let fits = is_local || answer.size_bytes() <= ctx.config.payload_bytes_max();
        let answer = if fits { answer.clone() } else { answer.truncated() };
        self.respond(ctx, AttemptResult::Applied(answer));
    }
}
