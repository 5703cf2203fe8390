//! The gateway's side of opening a snapshot: it repeats the request until the coordinator has taken a cut.

use super::{READERS_MAX, send};
use crate::context::Context;
use core::time::Duration;
use messages::api::{Failure, Reply, RequestId};
use messages::cut::{ClientSnapshotId, ClientSnapshotReply, ClientSnapshotTerms, CutMessage, CutObstacle};
use rand_core::RngCore;
use ring::{NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// The time between two repetitions.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug)]
struct Opening {
    request: RequestId,
    terms: ClientSnapshotTerms,
    deadline: Time,
    obstacle: CutObstacle,
}

/// The requests that wait for a cut, by reader.
#[derive(Debug, Default)]
pub(super) struct Openings {
    waiting: BTreeMap<u64, Opening>,
    wake_at: Option<Time>,
}

/// The node that should lead the first partition. If gateways disagree about it, they only share fewer cuts.
fn coordinator(ctx: &Context) -> NodeRef {
    let best = ctx.best_leader(PartitionId(0), &ctx.target_members(PartitionId(0)));
    best.filter(|node| ctx.member(node.id).is_responsive()).unwrap_or(ctx.me)
}

impl Openings {
    pub(super) fn begin(&mut self, ctx: &mut Context, request: RequestId, terms: ClientSnapshotTerms) {
        // Requests that wait for their user's share leave half of the places to others.
        let waits_for_share =
            |o: &Opening| o.terms.user == terms.user && o.obstacle == CutObstacle::ShareUsed;
        if self.waiting.len() >= READERS_MAX / 2 && self.waiting.values().any(waits_for_share) {
            return ctx.reply(
                request,
                Reply::ClientSnapshot(ClientSnapshotReply::Postponed(CutObstacle::ShareUsed)),
            );
        } else if self.waiting.len() >= READERS_MAX {
            return ctx.reply(request, Reply::Failed(Failure::Busy));
        }
        let reader = ctx.rng.next_u64();
        let deadline = ctx.now + ctx.config.operation_deadline.saturating_sub(ctx.waited);
        self.waiting.insert(reader, Opening { request, terms, deadline, obstacle: CutObstacle::NoLeader });
        self.wake_at = Some(self.wake_at.unwrap_or(ctx.now + REPEAT_INTERVAL));
        send(ctx, coordinator(ctx), CutMessage::Open(reader, terms));
    }

    pub(super) fn on_opened(&mut self, ctx: &mut Context, snapshot: ClientSnapshotId) {
        if let Some(opening) = self.waiting.remove(&snapshot.reader) {
            ctx.reply(opening.request, Reply::ClientSnapshot(ClientSnapshotReply::Opened(snapshot)));
        }
        self.wake_at.take_if(|_| self.waiting.is_empty());
    }

    pub(super) fn on_waiting(&mut self, reader: u64, obstacle: CutObstacle) {
        self.waiting.entry(reader).and_modify(|opening| opening.obstacle = obstacle);
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.wake_at.take_if(|at| *at <= ctx.now).is_none() {
            return;
        }
        let (next, to) = (ctx.now + REPEAT_INTERVAL, coordinator(ctx));
        for (_, opening) in self.waiting.extract_if(.., |_, opening| opening.deadline < next) {
            ctx.reply(
                opening.request,
                Reply::ClientSnapshot(ClientSnapshotReply::Postponed(opening.obstacle)),
            );
        }
        for (reader, opening) in &self.waiting {
            send(ctx, to, CutMessage::Open(*reader, opening.terms));
            self.wake_at = Some(next);
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.wake_at
    }
}
