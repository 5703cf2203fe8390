//! Snapshot transfer: sends a partition's records and log state to a learner, or to a member that needs
//! truncated entries.
//!
//! The sender pushes one chunk at a time, and the receiver acknowledges how many it has. The last chunk gives
//! the log index of the snapshot. The receiver keeps its old replica until the snapshot is complete.
//!
//! Invariants:
//! 1. A transfer has one sender and numbered chunks, each of which is applied once.
//! 2. A transfer is aborted if its sender is gone or it times out. A new one starts from the beginning.
//!
//! Source: `docs/protocol.md`, "Members change by an entry".

use crate::context::Context;
use crate::message::Message;
use crate::replicas::Replicas;
use core::time::Duration;
use paxos::{Index, Snapshot};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;
use store::{Filling, Part};

/// An unacknowledged chunk is retransmitted after this long.
const AGAIN_AFTER: Duration = Duration::from_millis(300);

#[derive(Debug)]
struct Given {
    id: u64,
    to: NodeRef,
    part: Part,
    snapshot: Option<Snapshot>,
    sent: Time,
    heard: Time,
    bytes: usize,
}

#[derive(Debug)]
struct Taken {
    id: u64,
    from: NodeRef,
    filling: Filling,
    bytes: usize,
    heard: Time,
}

/// The outgoing and incoming snapshot transfers of one node.
#[derive(Debug, Default)]
pub(crate) struct Fillings {
    given: BTreeMap<(PartitionId, NodeId), Given>,
    taken: BTreeMap<PartitionId, Taken>,
    /// Recently completed incoming transfers, kept in case the final ack is lost.
    whole: BTreeMap<PartitionId, (u64, u32, Index)>,
    /// When this node last requested a snapshot of each partition.
    asked: BTreeMap<PartitionId, Time>,
    /// Bytes reserved for the unacknowledged chunks of outgoing transfers.
    bytes: usize,
    /// Bytes received for incomplete incoming transfers.
    taken_bytes: usize,
    next_look: Option<Time>,
}

impl Fillings {
    pub(crate) fn given(&self) -> usize {
        self.given.len()
    }

    pub(crate) fn taken(&self) -> usize {
        self.taken.len()
    }

    /// Bytes that have been received but not yet installed in a replica.
    pub(crate) fn bytes_taken(&self) -> usize {
        self.taken_bytes
    }

    /// Whether a snapshot of the partition is being sent to `to`.
    pub(crate) fn is_given(&self, id: PartitionId, to: NodeId) -> bool {
        self.given.contains_key(&(id, to))
    }

    /// Starts sending a snapshot if the in-flight limit allows it. Returns whether a transfer is running.
    pub(crate) fn give(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        id: PartitionId,
        to: NodeRef,
    ) -> bool {
        if self.given.contains_key(&(id, to.id)) {
            return true;
        }
        let Some(p) = replicas.get_mut(id) else { return false };
        let bytes = p.records.bytes().min(ctx.config.part_bytes_max) + 256;
        if self.bytes > 0 && self.bytes + bytes > ctx.config.fillings_bytes_max {
            return false;
        }
        let number = ctx.draw_number();
        p.records.begin_filling(number);
        let empty = Part { number: 0, records: Vec::new(), patches: Vec::new(), rest: None };
        let given =
            Given { id: number, to, part: empty, snapshot: None, sent: ctx.now, heard: ctx.now, bytes };
        self.bytes += bytes;
        self.given.insert((id, to.id), given);
        self.send_next(ctx, replicas, id, to.id);
        self.next_look.get_or_insert(ctx.now + AGAIN_AFTER);
        true
    }

    fn send_next(&mut self, ctx: &mut Context, replicas: &mut Replicas, id: PartitionId, to: NodeId) {
        let Some(g) = self.given.get_mut(&(id, to)) else { return };
        let next = replicas.get_mut(id).and_then(|p| {
            let part = p.records.next_part(g.id, ctx.config.part_bytes_max)?;
            let snapshot = part.rest.as_ref().map(|_| {
                // Retain the entries decided from here on, so that the receiver can catch up from the log.
                p.log.expect(g.to);
                p.log.snapshot()
            });
            Some((part, snapshot))
        });
        match next {
            Some((part, snapshot)) => {
                (g.part, g.snapshot) = (part, snapshot);
                self.send(ctx, id, to);
            }
            None => self.stop_giving(replicas, id, to),
        }
    }

    fn send(&mut self, ctx: &mut Context, id: PartitionId, to: NodeId) {
        let Some(g) = self.given.get_mut(&(id, to)) else { return };
        g.sent = ctx.now;
        let (part, snapshot) = (g.part.clone(), g.snapshot.clone());
        ctx.send(g.to, Message::Part { partition: id, filling: g.id, part, snapshot });
    }

    fn stop_giving(&mut self, replicas: &mut Replicas, id: PartitionId, to: NodeId) {
        if let Some(g) = self.given.remove(&(id, to)) {
            self.bytes = self.bytes.saturating_sub(g.bytes);
            if let Some(p) = replicas.get_mut(id) {
                p.records.end_filling(g.id);
            }
        }
    }

    fn fail(&mut self, replicas: &mut Replicas, id: PartitionId, to: NodeId) {
        self.stop_giving(replicas, id, to);
        if let Some(p) = replicas.get_mut(id) {
            p.log.dismiss(to);
        }
    }

    /// Handles an ack. Returns whether the receiver has installed the snapshot.
    pub(crate) fn on_took(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        (id, filling): (PartitionId, u64),
        parts: u32,
        whole_at: Option<Index>,
    ) -> bool {
        let Some(g) = self.given.get_mut(&(id, from.id)).filter(|g| g.id == filling) else { return false };
        g.heard = ctx.now;
        if let Some(index) = whole_at {
            if let Some(p) = replicas.get_mut(id) {
                p.log.welcome(from, index);
            }
            ctx.totals.given += 1;
            ctx.totals.given_keys +=
                replicas.get(id).map_or(0, |p| u64::try_from(p.records.len()).unwrap_or(0));
            self.stop_giving(replicas, id, from.id);
            return true;
        }
        if parts == g.part.number + 1 {
            self.send_next(ctx, replicas, id, from.id);
        } else if parts < g.part.number {
            // The receiver dropped this transfer and started over. Earlier chunks cannot be sent again.
            self.fail(replicas, id, from.id);
        }
        false
    }

    /// Handles a chunk, and installs the snapshot after the last one.
    pub(crate) fn on_part(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        from: NodeRef,
        (id, filling): (PartitionId, u64),
        part: Part,
        snapshot: Option<Snapshot>,
    ) {
        let took = |parts, whole_at| Message::Took { partition: id, filling, parts, whole_at };
        if let Some((of, parts, index)) = self.whole.get(&id)
            && *of == filling
        {
            return ctx.send(from, took(*parts, Some(*index)));
        }
        let timeout = ctx.config.filling_timeout;
        let is_other = |t: &Taken| t.id != filling || t.from != from;
        if let Some(t) = self.taken.get(&id)
            && is_other(t)
            && (part.number > 0
                || t.from != from && ctx.now.since(t.heard) < timeout && ctx.is_live(t.from.id))
        {
            return;
        }
        if self.taken.get(&id).is_none_or(is_other) {
            if part.number > 0 {
                return;
            }
            let fresh = Taken { id: filling, from, filling: Filling::default(), bytes: 0, heard: ctx.now };
            self.taken.insert(id, fresh);
            self.weigh();
            self.next_look.get_or_insert(ctx.now + AGAIN_AFTER);
        }
        let Some(t) = self.taken.get_mut(&id) else { return };
        t.heard = ctx.now;
        let bytes = part.size_bytes();
        t.bytes += bytes;
        self.taken_bytes += bytes;
        let whole = t.filling.take(part);
        let parts = t.filling.parts();
        let Some((records, snapshot)) = whole.zip(snapshot) else {
            return ctx.send(from, took(parts, None));
        };
        self.taken.remove(&id);
        self.weigh();
        self.asked.remove(&id);
        let index = snapshot.index;
        if replicas.install(ctx, id, snapshot, records) {
            ctx.totals.taken += 1;
            self.whole.insert(id, (filling, parts, index));
            self.next_look.get_or_insert(ctx.now + AGAIN_AFTER);
            ctx.send(from, took(parts, Some(index)));
        }
    }

    /// Requests a snapshot from a node that has truncated entries which the local replica needs.
    pub(crate) fn ask(&mut self, ctx: &mut Context, id: PartitionId, from: NodeRef) {
        let is_new = self.asked.get(&id).is_none_or(|t| ctx.now.since(*t) >= AGAIN_AFTER);
        if is_new && !self.taken.contains_key(&id) {
            self.asked.insert(id, ctx.now);
            self.next_look.get_or_insert(ctx.now + AGAIN_AFTER);
            ctx.send(from, Message::FillMe { partition: id });
        }
    }

    /// Aborts the transfers to and from a node that is suspected or gone.
    pub(crate) fn lose(&mut self, replicas: &mut Replicas, node: NodeId) {
        let lost: Vec<(PartitionId, NodeId)> =
            self.given.keys().filter(|(_, to)| *to == node).copied().collect();
        for (id, to) in lost {
            self.fail(replicas, id, to);
        }
        self.taken.retain(|_, t| t.from.id != node);
        self.weigh();
    }

    fn weigh(&mut self) {
        self.taken_bytes = self.taken.values().map(|t| t.bytes).sum();
    }

    /// Retransmits unacknowledged chunks, and aborts transfers that have timed out.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if self.next_look.is_none_or(|t| t > ctx.now) {
            return;
        }
        let (now, timeout) = (ctx.now, ctx.config.filling_timeout);
        let keys: Vec<(PartitionId, NodeId)> = self.given.keys().copied().collect();
        for (id, to) in keys {
            let Some(g) = self.given.get(&(id, to)) else { continue };
            if now.since(g.heard) >= timeout {
                self.fail(replicas, id, to);
            } else if now.since(g.sent) >= AGAIN_AFTER {
                self.send(ctx, id, to);
            }
        }
        self.taken.retain(|_, t| now.since(t.heard) < timeout * 2);
        self.weigh();
        self.asked.retain(|_, t| now.since(*t) < timeout);
        if self.given.is_empty() && self.taken.is_empty() && self.asked.is_empty() {
            self.whole.clear();
            self.next_look = None;
        } else {
            self.next_look = Some(now + AGAIN_AFTER);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next_look
    }
}
