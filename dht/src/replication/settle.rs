//! Schedules the deferred work of this node's replicas in short slices, so that it does not stall the event
//! loop.
//!
//! Some log entries affect very many keys, like the expiry of a large lease. Their effect is visible at once,
//! but the bookkeeping for each key is done later. That is called *settling*. *Garbage* is dropped data that
//! is too large to free in one step.
//!
//! `Replicas::handle_timeout` runs at most one slice in each iteration of the loop. A slice has a budget of
//! *steps*, small units of work, for garbage, and the same budget again for settling, in which the replicas
//! take turns.
//!
//! Source: `docs/design/bounded-work.md`, "Large steps".

use super::Replicas;
use crate::context::Context;
use core::time::Duration;
use ring::{PartitionId, Time};

/// The least time from the start of one slice to that of the next.
const SLICE_INTERVAL: Duration = Duration::from_millis(1);

/// When the next slice may start, and which replica had the last turn.
#[derive(Debug, Default)]
pub(super) struct Settling {
    not_before: Time,
    last: Option<PartitionId>,
}

impl Replicas {
    /// When the next slice is due, if there is any work.
    pub(super) fn next_settling(&self, ctx: &Context) -> Option<Time> {
        (self.usage.unsettled > 0 || !ctx.garbage.is_empty()).then(|| self.settling.not_before.max(ctx.now))
    }

    /// Runs one slice, if it is due.
    pub(super) fn settle(&mut self, ctx: &mut Context) {
        if self.next_settling(ctx) != Some(ctx.now) {
            return;
        }
        self.settling.not_before = ctx.now + SLICE_INTERVAL;
        ctx.garbage.free(&mut ctx.config.settle_steps());
        let mut turns: Vec<PartitionId> =
            self.iter().filter(|replica| replica.counted.unsettled > 0).map(|replica| replica.id).collect();
        // The replica after the one that had the last turn goes first.
        let served = turns.partition_point(|id| Some(*id) <= self.settling.last);
        turns.rotate_left(served);
        let mut steps = ctx.config.settle_steps();
        for id in turns {
            if steps == 0 {
                break;
            }
            self.settling.last = Some(id);
            self.change(id, |replica| {
                if !replica.is_stopped {
                    replica.settle(ctx, &mut steps)
                }
            });
            // A replica whose state has broken an invariant must not go on serving.
            if self.get(id).is_some_and(|replica| replica.records.violation().is_some()) {
                self.stop(ctx, id);
            }
            self.schedule_expiry(ctx, id);
        }
    }
}
