//! The reads that wait at a leader for their transactions' turns (`partition::reservations`).
//!
//! Such a read ends before its client gives up, and the client returns with its place. Those returns take the
//! CPU time of a client that is already too slow, so a read stays for as long as the client allows. The
//! gateway then repeats it, which renews its reservation.

use super::Gateway;
use crate::context::Context;
use core::time::Duration;
use messages::compat::Capability;
use messages::tx::Pace;
use ring::NodeId;

impl Gateway {
    /// Lets a read outlast its deadline, once a leader has queued it.
    pub(crate) fn allow_wait(&mut self, op_id: u64, pace: Pace) {
        if let Some(pending) = self.get(op_id) {
            pending.queue_wait_ms = pace.wait_ms;
        }
    }

    /// Handles the notice that the leader has queued a read behind older transactions that want its key.
    pub(super) fn on_queued(&mut self, ctx: &mut Context, leader: NodeId, op_id: u64, attempt: u32) {
        let Some(pending) = self.get(op_id) else { return };
        let deadline = ctx.config.operation_deadline;
        let allowed = Duration::from_millis(pending.queue_wait_ms.into()).min(ctx.config.turn_max());
        let renews = allowed > deadline && ctx.peer_has(leader, Capability::RenewedReservations);
        if pending.queued_attempt == 0 {
            // The end is random, so that the clients of reads that were queued together do not all return
            // together.
            pending.timeout = if renews {
                let left = allowed - deadline + pending.timeout;
                left * 3 / 4 + ctx.random_wait(left / 5)
            } else {
                pending.timeout / 2 + ctx.random_wait(pending.timeout * 2 / 5)
            };
        }
        pending.queued_attempt = pending.queued_attempt.max(attempt);
        let mut until = pending.deadline().max(ctx.now);
        if renews {
            until = until.min(ctx.now + deadline / 2);
        }
        pending.wake_at = until;
        self.wakeups.insert((until, op_id));
    }
}
