//! Starts a transaction's call when the quota has room for it.
//!
//! The *quota* bounds the memory and the operations that this node's transactions use together, and a call's
//! *charge* is its share. `jobs` are the runs in progress.
//!
//! A small call starts at once or is refused. Large calls wait in the order of their arrival, and are refused
//! as overload after half of the operation's deadline. With less time left, a healthy ring would seem to have
//! no quorum.

use super::{Run, Transactions};
use crate::context::Context;
use crate::gateway::Gateway;
use messages::api::{Failure, Reply};

impl Transactions {
    /// Starts, queues or refuses the first run of a call.
    pub(super) fn admit(&mut self, ctx: &mut Context, gateway: &mut Gateway, run: Run) {
        if self.jobs.len() + self.waiting.len() >= ctx.config.transactions_max {
            ctx.reply(run.client.request, Reply::Failed(Failure::Busy));
        } else if run.charge.is_large() {
            let until = ctx.now + (ctx.config.operation_deadline / 2).saturating_sub(run.client.waited);
            // It joins the queue even if there is room, so that it overtakes no larger call that waits.
            self.waiting.insert((until, run.client.request), run);
            self.start_waiting(ctx, gateway);
        } else if let Err(failure) = self.quota.check(ctx, run.charge) {
            ctx.reply(run.client.request, Reply::Failed(failure));
        } else {
            self.quota.add(ctx, run.charge);
            self.start(ctx, gateway, run);
        }
    }

    /// Starts the waiting calls that have room now, and refuses those whose time is up.
    pub(super) fn start_waiting(&mut self, ctx: &mut Context, gateway: &mut Gateway) {
        while let Some(first) = self.waiting.first_entry() {
            match self.quota.check(ctx, first.get().charge) {
                Ok(()) => {
                    let run = first.remove();
                    let waited = run.client.waited + ctx.now.since(run.client.began);
                    // New operations get their deadline shortened by `ctx.waited`, the time that the current
                    // request has already spent. That request is the one which has freed the room, so its
                    // value is swapped out while this call starts.
                    let of_caller = core::mem::replace(&mut ctx.waited, waited);
                    self.quota.add(ctx, run.charge);
                    self.start(ctx, gateway, run);
                    ctx.waited = of_caller;
                }
                // Only room that other calls have taken is worth waiting for.
                // The queue's key begins with the end of the call's wait.
                Err(Failure::Busy) if first.key().0 > ctx.now => return,
                Err(failure) => ctx.reply(first.remove().client.request, Reply::Failed(failure)),
            }
        }
    }
}
