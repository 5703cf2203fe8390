//! Tells the leaders of a transaction's participants that it is not stuck, so that they do not abort it.
//!
//! The leaders of the participants abort a transaction that has held its locks for `lock_age_max` without
//! progress (see `recovery`). Its coordinator therefore sends them `TxProgress`.
//!
//! A transaction makes progress when one of its operations is answered: `txn` then calls `Progress::report`.
//! It also makes progress while a *transfer*, an operation that is slow because of its size, is under way to
//! a live leader. A timer calls `Progress::check_transfers` for that. A transfer cannot keep the locks
//! forever, because the operation has a deadline.

use super::coordinator::Coordinator;
use crate::context::Context;
use crate::gateway::{Gateway, GatewayOp};
use core::time::Duration;
use messages::message::Message;
use ring::{NodeRef, Time};
use std::collections::BTreeSet;

/// A slow coordinator reports its progress this many times within the age at which its locks would be
/// aborted.
const REPORTS: u32 = 4;
/// An operation that carries this much takes a good part of the time between two reports on the slowest
/// supported link.
const TRANSFER_BYTES_MIN: usize = 24 << 10;

/// The time between two reports.
pub(super) fn interval(ctx: &Context) -> Duration {
    ctx.config.lock_age_max / REPORTS
}

/// Whether an operation may take long only because of its size, or that of its result.
pub(super) fn is_transfer(operation: &GatewayOp) -> bool {
    let result_bytes =
        if let GatewayOp::TxRead { value_bytes_max, .. } = operation { *value_bytes_max } else { 0 };
    operation.wire_bytes().max(result_bytes) >= TRANSFER_BYTES_MIN
}

/// The progress of one transaction.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// When it got its first lock, or last reported progress.
    reported_at: Option<Time>,
    /// The ids of its transfers. [`Progress::check_transfers`] is due while there are any.
    pub(super) transfers: Vec<u64>,
}

impl Progress {
    /// Reports progress, if the transaction has held locks for a while since the last report.
    pub(super) fn report(&mut self, ctx: &mut Context, gateway: &Gateway, coordinator: &Coordinator) {
        let Some((tx, partitions)) = coordinator.held_locks() else { return };
        // The first call only starts the interval, so a transaction of ordinary length sends no report.
        let reported_at = self.reported_at.get_or_insert(ctx.now);
        if ctx.now.since(*reported_at) >= interval(ctx) {
            *reported_at = ctx.now;
            let leaders: BTreeSet<NodeRef> = partitions.filter_map(|id| gateway.cached_leader(id)).collect();
            leaders.into_iter().for_each(|leader| ctx.send(leader, Message::TxProgress(tx)));
        }
    }

    /// Forgets the transfers that have ended, and reports progress if another is under way.
    pub(super) fn check_transfers(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        coordinator: &Coordinator,
    ) {
        self.transfers.retain(|op_id| gateway.is_pending(*op_id));
        if self.transfers.iter().any(|op_id| gateway.is_under_way(ctx, *op_id)) {
            self.report(ctx, gateway, coordinator);
        }
    }
}
