//! Builds the entries of a shared log from the proposals of its partitions.
//!
//! Each proposal of a joined partition becomes a part of the *draft*, which is the shared log's next entry.
//! The draft is proposed when it is full, and at the end of each *flush*, in which the node sends its pending
//! messages. A shared log has a `PartitionId` of its own, and its `term` is what this node keeps while it
//! leads that log.
//!
//! Invariants:
//! 1. A partition's proposals enter the shared log in their order, and before its release.
//! 2. The proposals of one call of `propose_together` are in one entry.

use super::state::{Draft, Sharing};
use crate::config::Config;
use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use messages::link::SMALL_BYTES_MAX;
use paxos::SharedOp;
use ring::PartitionId;
use store::Command;

/// A message carries at most about this many parts, so that applying them is a short step.
const PARTS_PER_MESSAGE: usize = 2048;
/// A message has room for this many full entries.
const ENTRIES_PER_MESSAGE: usize = 8;

/// What a part counts towards the limits on a message, beyond its size and its work.
pub(super) fn part_cost_bytes(config: &Config) -> usize {
    config.batch_bytes_max / PARTS_PER_MESSAGE
}

impl Sharing {
    /// Whether a write of this size has to wait until the partition's shared log has decided more. The
    /// partitions' own limits would add up to far too much, and each base repeats all undecided entries.
    #[inline]
    pub(in crate::replication) fn is_overloaded(
        &self,
        config: &Config,
        replica: &Partition,
        wire_bytes: usize,
    ) -> bool {
        let Some(state) = replica.log.shared_log().and_then(|log| self.logs.get(&log)) else { return false };
        // As in a partition's own log, small writes do not wait for larger ones.
        let limit = config.undecided_bytes_max;
        let size_limit = if wire_bytes > SMALL_BYTES_MAX { limit } else { limit + limit / 4 };
        state.term.undecided_bytes + state.term.draft.wire_bytes >= size_limit
    }
}

impl Replicas {
    /// Whether this node can propose in all these partitions with one entry of a shared log. A partition's
    /// own log would not do even for one partition. A joint entry may rest on undecided entries before it,
    /// and only a shared log skips it if an election has replaced one of those.
    pub(crate) fn can_propose_together(&self, ids: &[PartitionId]) -> bool {
        let log_of = |id: &PartitionId| {
            let log = &self.all.get(*id)?.log;
            // A sealed leader proposes nothing more, because its last entry ends the membership.
            if log.is_serving() && !log.is_sealed() { log.shared_log() } else { None }
        };
        let first = ids.first().and_then(log_of);
        first.is_some() && ids.iter().all(|id| log_of(id) == first)
    }

    /// Calls `propose` for each partition, and puts all its proposals into one entry. The caller has checked
    /// `can_propose_together`.
    pub(crate) fn propose_together(
        &mut self,
        ctx: &mut Context,
        ids: &[PartitionId],
        mut propose: impl FnMut(&mut Context, &mut Partition),
    ) {
        // Earlier proposals go first, while a full draft may still be ended.
        for id in ids {
            self.draft_proposals(ctx, *id);
        }
        for id in ids {
            // Unlike `draft_proposals`, this does not end the draft when it is full (invariant 2).
            self.change(*id, |replica| propose(ctx, replica));
            while self.draft_next(ctx, *id).is_some() {}
        }
        if let Some(log) = ids.first().and_then(|id| self.all.get(*id)?.log.shared_log()) {
            self.propose_draft_if_full(ctx, log);
        }
    }

    /// Passes the new proposals of a joined partition to its shared log.
    pub(in crate::replication) fn draft_proposals(&mut self, ctx: &Context, id: PartitionId) {
        while let Some(log) = self.draft_next(ctx, id) {
            self.propose_draft_if_full(ctx, log);
        }
    }

    /// Adds a partition's oldest new proposal to the draft of its shared log, and returns that log. `None` if
    /// the partition is not joined, or has no new proposal.
    fn draft_next(&mut self, ctx: &Context, id: PartitionId) -> Option<PartitionId> {
        let replica = self.all.get_mut(id)?;
        let (log, part) = (replica.log.shared_log()?, replica.log.take_part(id)?);
        let draft = &mut self.sharing.log(log).term.draft;
        if let Some(command) = part.entry.command() {
            draft.wire_bytes += command.wire_bytes();
            draft.work_bytes += replica.records.work_bytes(command) + part_cost_bytes(&ctx.config);
        }
        draft.parts.push(part);
        // The gateways of these members wait for the part, so they are told when the leader has synced the
        // entry.
        for member in replica.log.take_awaiting() {
            if !draft.awaited_by.contains(&member) {
                draft.awaited_by.push(member);
            }
        }
        if let Some(trace) = replica.trace.take() {
            self.all.get_mut(log)?.trace.get_or_insert(trace);
        }
        Some(log)
    }

    fn propose_draft_if_full(&mut self, ctx: &Context, log: PartitionId) {
        let draft = &self.sharing.log(log).term.draft;
        if draft.wire_bytes + draft.work_bytes >= ctx.config.batch_bytes_max / ENTRIES_PER_MESSAGE {
            self.propose_draft(log);
        }
    }

    /// Turns the draft into an entry. It is dropped if this node no longer leads the log.
    fn propose_draft(&mut self, log: PartitionId) {
        let Draft { parts, wire_bytes, work_bytes, awaited_by } =
            core::mem::take(&mut self.sharing.log(log).term.draft);
        if !parts.is_empty()
            && let Some(shared) = self.propose_op(log, SharedOp::Parts(parts))
        {
            let index = shared.log.last();
            shared.log.set_work(index, work_bytes);
            for member in awaited_by {
                shared.log.announce_to(member, index);
            }
            self.sharing.log(log).term.on_proposed(index, wire_bytes);
        }
    }

    /// Proposes the drafts and the releases of all shared logs. Returns whether there were any.
    pub(in crate::replication) fn propose_drafts(&mut self) -> bool {
        let mut has_proposed = false;
        while let Some((log, state)) =
            self.sharing.logs.iter_mut().find(|(_, state)| {
                !state.term.draft.parts.is_empty() || !state.term.unsent_releases.is_empty()
            })
        {
            let (log, releases) = (*log, core::mem::take(&mut state.term.unsent_releases));
            self.propose_draft(log);
            if !releases.is_empty() {
                self.propose_op(log, SharedOp::Release(releases));
            }
            has_proposed = true;
        }
        has_proposed
    }

    /// Appends an entry to a shared log, and queues that log for the flush. Returns the log if this node
    /// leads it.
    pub(super) fn propose_op(&mut self, log: PartitionId, op: SharedOp<Command>) -> Option<&mut Partition> {
        let shared = self.all.get_mut(log)?;
        shared.log.propose_shared(op)?;
        shared.has_unsent = true;
        self.flush_queue.proposed.push(log);
        Some(shared)
    }
}
