//! The end of a turn: everything that was proposed goes out, and one question for all reads that came.

use super::Replicas;
use crate::context::Context;
use crate::counters::RoundKind;
use crate::message::Message;
use crate::partition::Partition;
use ring::{NodeId, NodeRef, PartitionId};
use smallvec::SmallVec;

/// What is to go out at the end of the turn.
#[derive(Debug, Default)]
pub(super) struct Due {
    /// Partitions with something that was proposed.
    pub(super) proposed: Vec<PartitionId>,
    /// Partitions whose reads wait.
    pub(super) reading: Vec<PartitionId>,
    /// Whether a question is to be asked for some of them.
    pub(super) is_asking: bool,
}

impl Due {
    /// Notes what a partition has to send.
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
    /// Somebody answered a question: reads may be confirmed.
    pub(crate) fn on_confirmed(&mut self, ctx: &mut Context, from: NodeId, question: u64, number: u64) {
        ctx.process.answered(from, question, number);
        self.answer_reads(ctx);
    }

    /// Answers what is confirmed, and forgets where nobody waits any more.
    pub(super) fn answer_reads(&mut self, ctx: &mut Context) {
        self.due.reading.retain(|id| {
            let Some(p) = self.all.get_mut(*id) else { return false };
            p.answer_reads(ctx);
            p.is_reading()
        });
        self.due.reading.dedup();
    }

    /// The end of a turn: what was proposed goes out, and one question for all reads that came.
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
        // Where this node's own vote is enough nobody is asked.
        self.answer_reads(ctx);
        if !self.due.reading.is_empty() {
            // Questions and answers may be lost.
            self.next_tend.get_or_insert(ctx.now + ctx.config.tend_interval);
        }
    }
}
