//! Clients' snapshots, in which a client reads many keys as they were at one instant. This file routes
//! their requests and messages to the three roles that every node has:
//!
//! - `opening` forwards the requests of this node's clients to the coordinator, and replies to them.
//! - `coordinator` takes a cut. Snapshots that wait together share one.
//! - `participant` freezes the partitions that this node leads, and keeps those views for the snapshot's
//!   reads.
//!
//! A cut has two phases, with one message to each node in each. On `Pin`, a leader begins a hold and pins its
//! partitions. On `Confirm`, it checks that they have not changed, and ends the hold. A snapshot's messages
//! are thus `Open`, `Pin`, `Pinned`, `Confirm`, `Confirmed`, `Opened` and finally `Release`.
//!
//! A link of a backup chain gets its cut in the same way, and `backup` then reads and releases the pins.
//! Other backups use the same two phases with one message to each partition (`backup::cut`).
//!
//! Source: `docs/design/cuts.md`, "Snapshots for clients" and "Deltas".

mod coordinator;
mod opening;
mod participant;

use crate::context::Context;
use crate::replication::Replicas;
use coordinator::CutCoordinator;
use core::time::Duration;
use messages::api::{Reply, RequestId};
use messages::chain::{ChainCut, ChainPosition};
use messages::cut::{ClientSnapshotId, ClientSnapshotRequest, CutMessage};
use messages::message::Message;
use opening::Openings;
use participant::{CutParticipant, CutPurpose};
use ring::{NodeRef, Time};

/// After a hold, the next cut waits this many times as long, so that writes are held back for at most 5 % of
/// the time.
const PAUSE_FACTOR: u32 = 19;
/// The shortest pause, which bounds the work of cuts.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// The most snapshots that wait at one node, and so the most that share a cut.
const READERS_MAX: usize = 1024;

fn send(ctx: &mut Context, to: NodeRef, message: CutMessage) {
    ctx.send(to, Message::Cut(Box::new(message)));
}

fn ring_members(ctx: &Context) -> Vec<NodeRef> {
    ctx.members.in_ring().map(|m| m.node).collect()
}

/// A completed cut for a chain link that was requested at this node.
#[derive(Debug)]
pub(crate) struct OpenedChainLink {
    /// The client's request, with the position of the earlier backup that an incremental one continues. It is
    /// `None` if the request has already been answered.
    pub(crate) request: Option<(RequestId, Option<ChainPosition>)>,
    pub(crate) cut: ChainCut,
}

/// This node's part in snapshots.
#[derive(Debug, Default)]
pub(crate) struct Cuts {
    openings: Openings,
    coordinator: CutCoordinator,
    participant: CutParticipant,
}

impl Cuts {
    /// Opens or releases a snapshot for a client. Any node may have pins, so a release goes to all.
    pub(crate) fn on_request(&mut self, ctx: &mut Context, id: RequestId, request: ClientSnapshotRequest) {
        match request {
            ClientSnapshotRequest::Open(terms) => self.openings.begin(ctx, id, terms),
            ClientSnapshotRequest::Release(snapshot) => {
                ring_members(ctx).into_iter().for_each(|node| send(ctx, node, CutMessage::Release(snapshot)));
                ctx.reply(id, Reply::Ok);
            }
        }
    }

    /// Asks for the cut of a chain link. [`Cuts::on_message`] returns it, unless the request fails here.
    pub(crate) fn begin_chain_link(
        &mut self,
        ctx: &mut Context,
        id: RequestId,
        since: Option<ChainPosition>,
    ) {
        self.openings.begin_chain_link(ctx, id, since);
    }

    /// Passes a message to the role that handles it. Returns the cut of a chain link if the message completes
    /// one.
    pub(crate) fn on_message(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        message: CutMessage,
    ) -> Option<OpenedChainLink> {
        let Cuts { openings, coordinator, participant } = self;
        match message {
            CutMessage::Open(reader, terms) => {
                // Each user may keep only a share of the cuts open. The coordinator leads a partition, so it
                // takes part in every cut, and its own participant knows how many the user has.
                let has_share = terms.user.is_none_or(|user| participant.has_share_left(ctx, user));
                coordinator.on_open(ctx, from, reader, terms, has_share)
            }
            CutMessage::Opened(snapshot) => openings.on_opened(ctx, snapshot),
            CutMessage::Waiting(reader, obstacle) => openings.on_waiting(reader, obstacle),
            CutMessage::Pin(cut, hold) => {
                participant.on_pin(ctx, replicas, from, cut, hold, CutPurpose::Snapshots)
            }
            CutMessage::PinChainLink(cut, hold, postpones_moves) => {
                participant.on_pin(ctx, replicas, from, cut, hold, CutPurpose::ChainLink { postpones_moves })
            }
            CutMessage::Pinned(cut, pins) => coordinator.on_pinned(ctx, from, cut, pins),
            CutMessage::Refused(cut, obstacle, pause) => coordinator.on_refused(ctx, cut, obstacle, pause),
            CutMessage::Confirm(cut, confirmation) => {
                participant.on_confirm(ctx, replicas, cut, confirmation)
            }
            CutMessage::Confirmed(cut, partitions, pause) => {
                coordinator.on_confirmed(ctx, from, cut, &partitions, pause)
            }
            CutMessage::Abort(cut) => participant.abort(ctx, replicas, cut),
            CutMessage::Release(snapshot) => participant.release(ctx, snapshot),
            CutMessage::OpenChainLink(request) => coordinator.on_open_chain_link(ctx, from, request),
            CutMessage::ChainLinkConfirmed(cut, pins, pause) => {
                coordinator.on_chain_link_confirmed(ctx, from, cut, pins, pause)
            }
            CutMessage::ChainLinkOpened(request, cut) => {
                return Some(OpenedChainLink { request: openings.take_chain_link(request), cut });
            }
        }
        None
    }

    /// Whether this node's pins may be read for this snapshot.
    pub(crate) fn is_open(&self, ctx: &Context, snapshot: ClientSnapshotId) -> bool {
        self.participant.is_open(ctx, snapshot)
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        self.participant.handle_timeout(ctx, replicas);
        self.coordinator.handle_timeout(ctx);
        self.openings.handle_timeout(ctx);
    }

    pub(crate) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        let others = self.openings.next_timeout().into_iter().chain(self.coordinator.next_timeout());
        others.chain(self.participant.next_timeout(ctx, replicas)).min().map(|at| at.max(ctx.now))
    }
}
