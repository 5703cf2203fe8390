//! The flush at the end of a loop iteration: replicates all proposals, and sends one leadership check for all
//! new reads.

use super::Replicas;
use crate::context::Context;
use crate::counters::RoundKind;
use crate::message::Message;
use crate::partition::Partition;
use ring::{NodeId, NodeRef, PartitionId};
use smallvec::SmallVec;

/// The work that the next flush has to do.
#[derive(Debug, Default)]
pub(super) struct Due {
    /// Partitions with unsent proposals.
    pub(super) proposed: Vec<PartitionId>,
    /// Partitions with pending reads.
    pub(super) reading: Vec<PartitionId>,
    /// Whether some of those reads need a new leadership check.
    pub(super) is_asking: bool,
}

impl Due {
    /// Queues a partition if it has unsent proposals or new reads.
    pub(super) fn note(&mut self, p: &Partition) {
        if p.is_busy {
            self.proposed.push(p.id);
        }
        if p.has_new_reads() {
            self.is_asking = true;
            self.reading.push(p.id);
        }
    }
}

impl Replicas {
    /// Handles the reply to a leadership check, which may confirm pending reads.
    pub(crate) fn on_confirmed(&mut self, ctx: &mut Context, from: NodeId, question: u64, number: u64) {
        ctx.process.answered(from, question, number);
        self.answer_reads(ctx);
    }

    /// Answers the confirmed reads, and dequeues the partitions that have no unconfirmed ones left.
    pub(super) fn answer_reads(&mut self, ctx: &mut Context) {
        self.due.reading.retain(|id| {
            let Some(p) = self.all.get_mut(*id) else { return false };
            p.answer_reads(ctx);
            p.is_reading()
        });
        self.due.reading.dedup();
    }

    /// Replicates all proposals, and sends one leadership check for all new reads.
    pub(crate) fn flush(&mut self, ctx: &mut Context) {
        while let Some(id) = self.due.proposed.pop() {
            let Some(p) = self.all.get_mut(id) else { continue };
            if !core::mem::take(&mut p.is_busy) {
                continue;
            }
            let is_tended = core::mem::replace(&mut p.was_busy, true);
            ctx.rounds.began(RoundKind::Accept);
            let mut out = core::mem::take(&mut self.out);
            ctx.trace = p.trace.take();
            p.log.replicate(&ctx.process, &mut out);
            self.carry_out(ctx, id, out);
            ctx.trace = None;
            if !is_tended {
                self.tend_later(ctx, id);
            }
        }
        if core::mem::take(&mut self.due.is_asking) {
            self.ask(ctx);
        }
    }

    fn ask(&mut self, ctx: &mut Context) {
        let question = ctx.process.ask();
        self.due.reading.sort_unstable();
        self.due.reading.dedup();
        let mut peers: SmallVec<[NodeRef; 4]> = SmallVec::new();
        let mut stale: Vec<PartitionId> = Vec::new();
        for id in &self.due.reading {
            let Some(p) = self.all.get_mut(*id) else { continue };
            p.ask(question);
            if p.log.needs_votes(&ctx.process) {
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
            ctx.rounds.began(RoundKind::Confirm);
        }
        for peer in peers {
            ctx.send(peer, Message::Confirm { question });
        }
        for id in stale {
            self.with(ctx, id, |p, ctx, out| p.log.ask_for_votes(&ctx.process, out));
        }
        // Reads for which this node's own vote is a quorum can be answered now.
        self.answer_reads(ctx);
        if !self.due.reading.is_empty() {
            // The check or its replies may be lost.
            self.next_tend.get_or_insert(ctx.now + ctx.config.tend_interval);
        }
    }
}
