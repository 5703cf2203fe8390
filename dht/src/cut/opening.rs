//! Holds clients' requests for a snapshot or a backup at the gateway, and repeats each to the coordinator
//! until it has taken a cut or the deadline has come.
//!
//! One node, the coordinator, takes the cuts, so that many requests can share one. Each request gets a random
//! number, which for a snapshot is called its *reader*.
//!
//! For example, `begin` sends `Open`, and the coordinator answers that a partition has no leader
//! (`on_waiting`). `Open` is sent again every 250 ms. Either a cut succeeds (`on_opened`), or the client gets
//! that last obstacle as its reply at the deadline.

use super::{READERS_MAX, send};
use crate::context::Context;
use core::time::Duration;
use messages::api::backup::BackupError;
use messages::api::{Failure, Reply, RequestId};
use messages::chain::ChainPosition;
use messages::cut::{ClientSnapshotId, ClientSnapshotReply, ClientSnapshotTerms, CutMessage, CutObstacle};
use rand_core::Rng;
use ring::{NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// The time between two repetitions.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_millis(250);

/// The most chain links that wait at one node.
pub(super) const CHAIN_LINKS_MAX: usize = 8;

/// A request that waits for a cut.
#[derive(Debug)]
struct Opening<T> {
    request: RequestId,
    /// A snapshot's TTL and user, or the position from which a chain link starts.
    terms: T,
    deadline: Time,
    /// Why no cut was taken yet. It is `NoLeader` until the coordinator names a reason.
    obstacle: CutObstacle,
}

/// The requests that wait for a cut, by their random numbers.
#[derive(Debug, Default)]
pub(super) struct Openings {
    /// The requests for snapshots.
    waiting: BTreeMap<u64, Opening<ClientSnapshotTerms>>,
    /// The requests for chain links. An incremental one has the position in the chain after which it saves
    /// the changes.
    chain_links: BTreeMap<u64, Opening<Option<ChainPosition>>>,
    /// When all requests are next repeated.
    wake_at: Option<Time>,
}

/// The node that probably leads the first partition. If gateways disagree about it, they only share fewer
/// cuts.
fn coordinator(ctx: &Context) -> NodeRef {
    let best = ctx.presumed_leader(PartitionId(0), &ctx.target_members(PartitionId(0)));
    best.filter(|node| ctx.member(node.id).is_responsive()).unwrap_or(ctx.me)
}

/// The error for a chain link that this obstacle has held up until its deadline.
fn chain_link_error(ctx: &Context, obstacle: CutObstacle) -> BackupError {
    match obstacle {
        CutObstacle::Pause | CutObstacle::Changed => BackupError::NoConsistentCut,
        CutObstacle::Restoring => BackupError::Restoring,
        CutObstacle::NoLeader => {
            BackupError::Failed(Failure::Unavailable { waited: ctx.config.operation_deadline })
        }
        CutObstacle::TooMany | CutObstacle::ShareUsed => BackupError::Failed(Failure::Busy),
    }
}

impl Openings {
    /// Starts to open a snapshot, unless too many requests wait.
    pub(super) fn begin(&mut self, ctx: &mut Context, request: RequestId, terms: ClientSnapshotTerms) {
        // A user may have only a share of the open cuts. A user who has used up that share must not fill the
        // queue with requests that cannot proceed, and so is turned away once the queue is half full.
        let waits_for_share = |o: &Opening<ClientSnapshotTerms>| {
            o.terms.user == terms.user && o.obstacle == CutObstacle::ShareUsed
        };
        if self.waiting.len() >= READERS_MAX / 2 && self.waiting.values().any(waits_for_share) {
            return ctx.reply(
                request,
                Reply::ClientSnapshot(ClientSnapshotReply::Postponed(CutObstacle::ShareUsed)),
            );
        } else if self.waiting.len() >= READERS_MAX {
            return ctx.reply(request, Reply::Failed(Failure::Busy));
        }
        let (reader, opening) = self.prepare(ctx, request, terms);
        self.waiting.insert(reader, opening);
        send(ctx, coordinator(ctx), CutMessage::Open(reader, terms));
    }

    /// Starts to open a chain link, unless too many wait.
    pub(super) fn begin_chain_link(
        &mut self,
        ctx: &mut Context,
        request: RequestId,
        since: Option<ChainPosition>,
    ) {
        if self.chain_links.len() >= CHAIN_LINKS_MAX {
            return ctx.reply(request, Reply::Backup(Box::new(Err(BackupError::Failed(Failure::Busy)))));
        }
        let (number, opening) = self.prepare(ctx, request, since);
        self.chain_links.insert(number, opening);
        send(ctx, coordinator(ctx), CutMessage::OpenChainLink(number));
    }

    /// Gives a request its number and its deadline, and starts the repetitions.
    fn prepare<T>(&mut self, ctx: &mut Context, request: RequestId, terms: T) -> (u64, Opening<T>) {
        self.wake_at = Some(self.wake_at.unwrap_or(ctx.now + REPEAT_INTERVAL));
        // `ctx.waited` is how long the request has already been queued in this process.
        let deadline = ctx.now + ctx.config.operation_deadline.saturating_sub(ctx.waited);
        (ctx.rng.next_u64(), Opening { request, terms, deadline, obstacle: CutObstacle::NoLeader })
    }

    fn stop_if_idle(&mut self) {
        if self.waiting.is_empty() && self.chain_links.is_empty() {
            self.wake_at = None;
        }
    }

    /// Removes a chain link's request whose cut was taken, and returns it so that the caller can start the
    /// backup.
    pub(super) fn take_chain_link(&mut self, number: u64) -> Option<(RequestId, Option<ChainPosition>)> {
        let opening = self.chain_links.remove(&number)?;
        self.stop_if_idle();
        Some((opening.request, opening.terms))
    }

    pub(super) fn on_opened(&mut self, ctx: &mut Context, snapshot: ClientSnapshotId) {
        if let Some(opening) = self.waiting.remove(&snapshot.reader) {
            ctx.reply(opening.request, Reply::ClientSnapshot(ClientSnapshotReply::Opened(snapshot)));
        }
        self.stop_if_idle();
    }

    /// Records why the coordinator has taken no cut yet, for the reply at the deadline. `reader` may also be
    /// a chain link's number.
    pub(super) fn on_waiting(&mut self, reader: u64, obstacle: CutObstacle) {
        self.waiting.entry(reader).and_modify(|opening| opening.obstacle = obstacle);
        self.chain_links.entry(reader).and_modify(|opening| opening.obstacle = obstacle);
    }

    /// Repeats the requests. One whose deadline comes before the next repetition is answered now, so that no
    /// reply is late.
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
        for (_, opening) in self.chain_links.extract_if(.., |_, opening| opening.deadline < next) {
            let error = chain_link_error(ctx, opening.obstacle);
            ctx.reply(opening.request, Reply::Backup(Box::new(Err(error))));
        }
        for number in self.chain_links.keys() {
            send(ctx, to, CutMessage::OpenChainLink(*number));
            self.wake_at = Some(next);
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.wake_at
    }
}
