//! The reply that carries the result of an applied command.
//!
//! Invariants:
//! 1. The reply fits into a peer message.
//! 2. A gateway of an earlier release, which would pass a truncated result on to its client, never gets one.

use super::AttemptCaller;
use crate::context::Context;
use messages::compat::Capability;
use messages::message::AttemptResult;
use store::{Command, CommandResult};

impl AttemptCaller {
    pub(super) fn respond_applied(self, ctx: &mut Context, command: &Command, answer: &CommandResult) {
        let is_local = self.node.id == ctx.me.id;
        let fits = is_local || answer.size_bytes() <= ctx.config.payload_bytes_max();
        let answer = if fits { answer.clone() } else { answer.truncated() };
        let is_truncated = matches!(command, Command::Execute { action, .. } if answer.is_truncated(action));
        // Without a reply, the gateway reports an unknown outcome at its deadline.
        if !is_truncated || is_local || ctx.peer_has(self.node.id, Capability::TruncatedResults) {
            self.respond(ctx, AttemptResult::Applied(answer));
        }
    }
}
