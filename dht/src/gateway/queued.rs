//! Sets the timers of a read that a leader has queued until its transaction's turn
//! (`partition::reservations`).
//!
//! Such a read has to end before its client gives up. The client then calls again with its transaction's age,
//! and so keeps its position in the queue. Those calls take the CPU time of a client that is already too
//! slow, so a read stays for as long as the client allows, even beyond the usual deadline. The gateway
//! repeats it meanwhile, which *renews* its reservation at the leader.

use super::Gateway;
use crate::context::Context;
use core::time::Duration;
use messages::compat::Capability;
use messages::tx::Pace;
use ring::NodeId;

impl Gateway {
    /// Records how long the client lets a read wait, in case a leader queues it.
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
        // Only renewals let a read outlast the usual deadline, and a leader of an older release has none.
        let renews = allowed > deadline && ctx.peer_has(leader, Capability::RenewedReservations);
        if pending.queued_attempt == 0 {
            // No attempt was queued before, so this first notice sets the read's end: at 75 to 95 % of the
            // allowed time, or without renewals at 50 to 90 % of the usual timeout. The end is random, so
            // that the clients of reads that were queued together do not all call again together.
            pending.timeout = if renews {
                // `timeout` is the usual deadline less the time that the request spent before it got here.
                // That time is taken from the allowed time too.
                let left = allowed - deadline + pending.timeout;
                left * 3 / 4 + ctx.random_wait(left / 5)
            } else {
                pending.timeout / 2 + ctx.random_wait(pending.timeout * 2 / 5)
            };
        }
        pending.queued_attempt = pending.queued_attempt.max(attempt);
        let mut until = pending.deadline().max(ctx.now);
        if renews {
            // The read is repeated well before the leader would drop it.
            until = until.min(ctx.now + deadline / 2);
        }
        pending.wake_at = until;
        self.wakeups.insert((until, op_id));
    }
}
