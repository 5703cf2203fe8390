//! Acknowledges large responses, so that replicas do not keep them in this gateway's client session.
//!
//! A session caches each response until the gateway's next write to that partition acknowledges it, which may
//! be never. A response can hold megabytes of values that have since been deleted. After a large one the
//! gateway therefore sends an empty commit.

use super::{Gateway, GatewayOp, SessionKey, Waiter};
use crate::context::Context;
use core::time::Duration;
use ring::{PartitionId, Time};
use std::collections::BTreeMap;
use store::{Action, CommandResult, SessionSeq};

/// Smaller responses wait for the next write.
const LARGE_BYTES: usize = 4 << 10;
/// One acknowledgement covers a partition's responses of this time.
const DELAY: Duration = Duration::from_millis(200);

/// The large responses that are still to be acknowledged.
#[derive(Debug, Default)]
pub(super) struct Acks {
    /// The latest one of each partition.
    pending: BTreeMap<PartitionId, SessionSeq>,
    pub(super) due: Option<Time>,
}

impl Acks {
    pub(super) fn on_answer(
        &mut self,
        now: Time,
        partition: PartitionId,
        seq: SessionSeq,
        answer: &CommandResult,
    ) {
        if answer.size_bytes() >= LARGE_BYTES {
            let latest = self.pending.entry(partition).or_insert(seq);
            *latest = seq.max(*latest);
            self.due.get_or_insert(now + DELAY);
        }
    }
}

impl Gateway {
    pub(super) fn send_acks(&mut self, ctx: &mut Context) {
        if self.acks.due.is_none_or(|at| at > ctx.now) {
            return;
        }
        for (partition, seq) in core::mem::take(&mut self.acks.pending) {
            if self.sessions.get(SessionKey { partition, for_decisions: false }).has_in_flight_up_to(seq) {
                // Acknowledgements are cumulative.
                self.acks.pending.insert(partition, seq);
            } else {
                let empty = Action::Commit { keys: Vec::new(), op: None };
                self.begin(ctx, Waiter::Ack, partition, GatewayOp::Execute(empty));
            }
        }
        self.acks.due = (!self.acks.pending.is_empty()).then(|| ctx.now + DELAY);
    }
}
