//! The flush at the end of a loop iteration: replicates all proposals, and sends one leadership check for all
//! new reads.

use super::Replicas;
use crate::context::Context;
use crate::partition::Partition;
use messages::counters::RoundKind;
use messages::message::Message;
use ring::{NodeId, NodeRef, PartitionId};
use smallvec::SmallVec;

/// The work that the next flush has to do.
#[derive(Debug, Default)]
pub(super) struct FlushQueue {
    /// Partitions with unsent proposals.
    pub(super) proposed: Vec<PartitionId>,
    /// Partitions with pending reads.
    pub(super) reading: Vec<PartitionId>,
    /// Whether some of those reads need a new leadership check.
    pub(super) needs_check: bool,
}

impl FlushQueue {
    /// Queues a partition if it has unsent proposals or new reads.
    pub(super) fn enqueue(&mut self, p: &Partition) {
        if p.has_unsent {
            self.proposed.push(p.id);
        }
        if p.has_new_reads() {
            self.needs_check = true;
            self.reading.push(p.id);
        }
    }
}

impl Replicas {
    /// Handles the reply to a leadership check, which may confirm pending reads.
    pub(crate) fn on_leadership_check_reply(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        check_id: u64,
        promise_count: u64,
    ) {
        ctx.process.on_check_reply(from, check_id, promise_count);
        self.answer_reads(ctx);
    }

    /// Answers the confirmed reads, and dequeues the partitions that have no unconfirmed ones left.
    pub(super) fn answer_reads(&mut self, ctx: &mut Context) {
        self.flush_queue.reading.retain(|id| {
            let Some(p) = self.all.get_mut(*id) else { return false };
            p.answer_reads(ctx);
            p.has_unconfirmed_reads()
        });
        self.flush_queue.reading.dedup();
    }

    /// Replicates all proposals, and sends one leadership check for all new reads.
    pub(crate) fn flush(&mut self, ctx: &mut Context) {
        while let Some(id) = self.flush_queue.proposed.pop() {
            let Some(p) = self.all.get_mut(id) else { continue };
            if !core::mem::take(&mut p.has_unsent) {
                continue;
            }
            let is_ticking = core::mem::replace(&mut p.sent_since_tick, true);
            ctx.rounds.record(RoundKind::Accept);
            let mut out = core::mem::take(&mut self.out);
            ctx.trace = p.trace.take();
            p.log.replicate(&ctx.process, &mut out);
            self.process_outputs(ctx, id, out);
            ctx.trace = None;
            if !is_ticking {
                self.schedule_tick(ctx, id);
            }
        }
        if core::mem::take(&mut self.flush_queue.needs_check) {
            self.send_leadership_check(ctx);
        }
    }

    fn send_leadership_check(&mut self, ctx: &mut Context) {
        let check_id = ctx.process.start_leadership_check();
        self.flush_queue.reading.sort_unstable();
        self.flush_queue.reading.dedup();
        let mut peers: SmallVec<[NodeRef; 4]> = SmallVec::new();
        let mut stale: Vec<PartitionId> = Vec::new();
        for id in &self.flush_queue.reading {
            let Some(p) = self.all.get_mut(*id) else { continue };
            p.assign_check(check_id);
            if p.log.needs_fresh_votes(&ctx.process) {
                stale.push(*id);
            } else {
                for node in p.log.members().nodes.iter().filter(|n| n.id != ctx.me.id) {
                    if let Err(at) = peers.binary_search_by_key(&node.id, |n| n.id) {
                        peers.insert(at, *node);
                    }
                }
            }
        }
        if !peers.is_empty() {
            ctx.rounds.record(RoundKind::LeadershipCheck);
        }
        for peer in peers {
            ctx.send(peer, Message::LeadershipCheck { check_id });
        }
        for id in stale {
            self.drive(ctx, id, |p, ctx, out| p.log.send_empty_accepts(&ctx.process, out));
        }
        // Reads for which this node's own vote is a quorum can be answered now.
        self.answer_reads(ctx);
        if !self.flush_queue.reading.is_empty() {
            // The check or its replies may be lost.
            self.next_tick.get_or_insert(ctx.now + ctx.config.leader_tick_interval);
        }
    }
}
