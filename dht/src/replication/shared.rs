//! Runs the shared logs: passes their decided entries and their leadership on to the joined partitions.
//!
//! A shared log is a `Partition` without records, under an id of its own. So it is elected, ticked, sent and
//! written like any other log, and only its outputs are handled here. `entries` turns proposals into its
//! entries, `joins` moves partitions into it and out of it, and `catch_up` deals with a member that cannot
//! apply it.
//!
//! A joined partition's own log is a *mirror* of the shared one: it has the same leader, and is told which of
//! its entries are decided (`paxos::replica::mirror`). The shared log's *table* has one *row* for each
//! partition, with its last index. The log *adopts* a partition once all members have that partition's `Join`
//! entry. A *term* is the time in which this node serves as the shared log's leader under one ballot. A
//! member's *standing* is the leader that it knows, its own term if it has one, and whether it is current.
//! `tend_at` schedules `tend_shared_logs`, which takes the next steps of joins and releases.
//!
//! Invariants:
//! 1. All parts of an entry are applied in one step. An entry of a deposed leader is skipped as a whole.
//! 2. A joined partition begins to lead only when the shared log's term begins, or when that log adopts it.
//!    The shared log has no undecided part for it then. A partition that stops leading before the term ends
//!    is released.
//! 3. A partition stops leading before it gets an entry of a later term.
//! 4. Before a follower can know a part as decided, reads of its partition wait for it.
//!
//! Source: `docs/design/shared-logs.md`.

mod catch_up;
mod entries;
mod joins;
mod state;
#[cfg(test)]
pub(super) mod tests;

use super::{PartitionNotice, Replicas, persistence, prepare_outbox};
use crate::config::PREFETCHED_MESSAGES_MAX;
use crate::context::Context;
use crate::partition::Partition;
use messages::api::Event;
use paxos::{EntryPayload, Index, Outbox, Part, ReplicaEvent, SharedOp};
use ring::PartitionId;
pub(super) use state::Sharing;
use state::{Standing, Term};
use store::Command;

impl Replicas {
    /// The shared logs of this node.
    pub(crate) fn shared_logs(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.all.shared_values()
    }

    /// The logs that run Paxos: the shared ones, and those of the partitions that have not joined one.
    pub(super) fn logs(&self) -> impl Iterator<Item = &Partition> {
        self.shared_logs().chain(self.iter().filter(|replica| replica.log.shared_log().is_none()))
    }

    /// The logs that decide the entries of these partitions, each once.
    pub(super) fn deciding_logs(&self, mut ids: Vec<PartitionId>) -> Vec<PartitionId> {
        for id in &mut ids {
            *id = self.all.get(*id).and_then(|replica| replica.log.shared_log()).unwrap_or(*id);
        }
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// The partitions for which this id stands: those of a shared log, or else the partition itself.
    pub(super) fn partitions_of(&self, id: PartitionId) -> Vec<PartitionId> {
        match self.all.get(id) {
            Some(shared) if id.is_shared_log() => shared.table.joined().collect(),
            Some(_) | None => vec![id],
        }
    }

    /// `process_outputs` for a shared log: sends its messages, applies its decided entries, and tells its
    /// partitions of a new leader.
    pub(super) fn process_shared_outputs(&mut self, ctx: &mut Context, id: PartitionId) {
        let events = core::mem::take(&mut self.out.events);
        let Some(shared) = self.all.get_mut(id) else { return };
        // As in `stop`, a log that has violated an invariant neither leads nor follows, and sends nothing.
        if let Some(invariant) = shared.log.violation(&ctx.process) {
            if !core::mem::replace(&mut shared.is_stopped, true) {
                ctx.emit(Event::InvariantViolated(id, invariant));
            }
            shared.log.resign(&mut self.out);
            shared.log.suspect_leader(&mut self.out);
            self.out = Outbox::default();
        }
        shared.send_messages(ctx, &mut self.out);
        // The mirrors have no votes of their own, and use the followers' latest ones in this log.
        shared.log.publish_support(id, &mut ctx.process);
        let standing = Standing::of(&shared.log);
        let before = self.sharing.log(id).standing;
        if before.term.is_some() && before.term != standing.term {
            // This node's term has ended. The partitions stop leading before `deliver` gives them the next
            // leader's entries (invariant 3).
            let state = self.sharing.log(id);
            (state.standing, state.term) = (Standing::default(), Term::default());
            self.update_mirrors(ctx, id, false);
        }
        self.mark_sent_parts(id);
        self.deliver(ctx, id);
        if before != standing {
            self.on_new_standing(ctx, id, standing);
        }
        if standing.term.is_some() {
            // The input may have been a vote, which confirms this leader in all joined partitions.
            self.answer_reads(ctx);
        }
        self.account_for_shared(ctx, id);
        for event in events {
            self.on_shared_event(ctx, id, event);
        }
    }

    /// Tells the partitions that this member's role in their shared log has changed.
    fn on_new_standing(&mut self, ctx: &mut Context, id: PartitionId, standing: Standing) {
        let before = core::mem::replace(&mut self.sharing.log(id).standing, standing);
        if standing.term.is_none() && standing.leader.is_some_and(|leader| leader.id == ctx.me.id) {
            // This node is elected, but its partitions lead only once its first entry is decided. The
            // followers already send gateways here, so their writes are held until then.
            for partition in self.partitions_of(id) {
                self.begin_log_change(ctx, partition);
            }
        }
        // The partitions may begin to lead only if a term has just begun (invariant 2).
        self.update_mirrors(ctx, id, standing.term != before.term);
        if (standing.leader, standing.term) != (before.leader, before.term) {
            self.sharing.tend_at(ctx.now);
        }
    }

    /// Queues what a shared log has to write, and counts and limits its memory.
    fn account_for_shared(&mut self, ctx: &mut Context, id: PartitionId) {
        let Some(shared) = self.all.get_mut(id) else { return };
        if let Some(journal) = &mut ctx.journal {
            persistence::track(journal, shared);
        }
        if shared.log.is_current() {
            self.recovering.remove(&id);
        }
        if !ctx.members.has_data() && shared.may_have_data() {
            ctx.members.set_has_data(true);
        }
        shared.limit_log(&ctx.config, &self.usage);
        self.usage.recount(shared);
        if (shared.log.is_leader() && !shared.log.is_serving()) || shared.log.has_unneeded_entries() {
            self.schedule_tick(ctx, id);
        }
    }

    fn on_shared_event(&mut self, ctx: &mut Context, id: PartitionId, event: ReplicaEvent) {
        match event {
            ReplicaEvent::Elected => {
                ctx.totals.elections_won += 1;
                self.end_election(id);
                self.schedule_tick(ctx, id);
                self.notices.push(PartitionNotice::Changed(id));
            }
            ReplicaEvent::Follows(_) => self.end_election(id),
            ReplicaEvent::Leaderless(wait) => self.schedule_election(ctx, id, wait),
            ReplicaEvent::ElectionProgress(bytes) => self.postpone_election(ctx, id, bytes),
            ReplicaEvent::NeedsSnapshot(node) => self.request_shared_snapshot(ctx, id, node),
            // Its members never change.
            ReplicaEvent::MembershipChanged | ReplicaEvent::Removed(_) => {}
        }
    }

    /// Tells each partition which of its parts a follower may know as decided before this leader does, so
    /// that its reads wait for them (invariant 4).
    fn mark_sent_parts(&mut self, id: PartitionId) {
        let Some(shared) = self.all.get(id).filter(|shared| shared.log.is_serving()) else { return };
        let sent = shared.log.highest_sent();
        let marked = core::mem::replace(&mut self.sharing.log(id).term.marked_up_to, sent);
        for index in marked.max(shared.log.chosen()) + 1..=sent {
            let Some(entry) = self.all.get(id).and_then(|shared| shared.log.entry(index)) else { return };
            for part in entry.parts() {
                if let Some(replica) = self.all.get_mut(part.partition) {
                    replica.log.on_part_sent(part.index);
                }
            }
        }
    }

    /// Applies the decided entries of a shared log.
    fn deliver(&mut self, ctx: &mut Context, id: PartitionId) {
        let mut has_released = false;
        while let Some(shared) = self.all.get_mut(id)
            && let Some((index, entry)) = shared.log.next_decided()
        {
            self.sharing.log(id).term.on_decided(index);
            let written_ms = shared.take_written_time(index, &entry);
            let EntryPayload::Shared(op) = &entry.command else { continue };
            // A deposed leader has created this entry (invariant 1).
            if shared.log.is_stale(&entry) {
                continue;
            }
            if !shared.table.apply(op) {
                // The leader has proposed a wrong index, so it has to resign. Every member skips the entry,
                // and its callers are answered when the term ends.
                ctx.emit(Event::InvariantViolated(id, "a part has its partition's next index"));
                self.sharing.log(id).term.is_broken = true;
                self.sharing.tend_at(ctx.now);
                continue;
            }
            // A leader has recorded the work when it proposed the entry. It limits the messages in which this
            // node may pass the entry on.
            if !shared.log.is_leader() {
                shared.log.set_work(index, entry.parts().len() * entries::part_cost_bytes(&ctx.config));
            }
            // This log advances, so it is no sign of trouble that another replica is ahead of it.
            self.sharing.log(id).outrun_since = None;
            match op {
                SharedOp::Parts(parts) => self.deliver_parts(ctx, id, parts, written_ms),
                SharedOp::Adopt(joins) | SharedOp::Cancel(joins) => {
                    has_released |= matches!(op, SharedOp::Cancel(_));
                    for (partition, join) in joins {
                        let candidates = &mut self.sharing.log(id).term.candidates;
                        candidates.remove(&(*partition, *join));
                        self.update_mirror(ctx, id, *partition, matches!(op, SharedOp::Adopt(_)));
                    }
                    self.tell_decision(ctx, id);
                }
                SharedOp::Release(partitions) => {
                    has_released = true;
                    self.tell_decision(ctx, id);
                    for partition in partitions {
                        self.sharing.log(id).term.releasing.remove(partition);
                        self.update_mirror(ctx, id, *partition, false);
                    }
                }
            }
        }
        if has_released {
            self.sharing.tend_at(ctx.now);
        }
    }

    /// Tells the followers of a decision before the next tick would, because partitions have no leader until
    /// they know.
    fn tell_decision(&mut self, ctx: &mut Context, id: PartitionId) {
        if let Some(shared) = self.all.get_mut(id) {
            shared.log.send_empty_accepts(&ctx.process, &mut self.out);
            shared.send_messages(ctx, &mut self.out);
        }
    }

    /// Appends the parts of a decided entry to their partitions' logs, and applies them. A partition that
    /// cannot take its part, because it lacks earlier entries, is noted as `lacking`. `written_ms` is the
    /// time of the entry's record, if it was read from the WAL.
    fn deliver_parts(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        parts: &[Part<Command>],
        written_ms: Option<i64>,
    ) {
        for group in parts.chunks(PREFETCHED_MESSAGES_MAX) {
            self.prefetch_parts(group);
            for run in group.chunk_by(|a, b| a.partition == b.partition) {
                let partition = run[0].partition;
                let is_taken = match self.all.get_mut(partition) {
                    Some(replica) => run.iter().all(|part| replica.decide_part(part, written_ms)),
                    // A damaged replica has lost its records, but may still have a log to continue.
                    None => self.decide_in_damaged(partition, run),
                };
                if is_taken {
                    self.process_outputs(ctx, partition);
                } else if self.sharing.log(id).lacking.insert(partition) {
                    self.sharing.tend_at(ctx.now);
                }
            }
        }
    }

    /// Brings the partitions of a shared log up to date with its table and its leader.
    fn update_mirrors(&mut self, ctx: &mut Context, id: PartitionId, may_lead: bool) {
        let Some(shared) = self.all.get(id) else { return };
        for (partition, _) in shared.table.rows().collect::<Vec<_>>() {
            self.update_mirror(ctx, id, partition, may_lead);
        }
    }

    /// Does so for one partition, which is then released, leads, or follows the shared log's leader.
    /// `may_lead` says whether invariant 2 lets it begin to lead.
    fn update_mirror(&mut self, ctx: &mut Context, id: PartitionId, partition: PartitionId, may_lead: bool) {
        let Some(row) = self.all.get(id).map(|shared| shared.table.row(partition)) else { return };
        let Some(replica) =
            self.all.get_mut(partition).filter(|replica| replica.log.shared_log() == Some(id))
        else {
            return;
        };
        let state = self.sharing.log(id);
        let Standing { leader, term, is_current } = state.standing;
        let out = prepare_outbox(&mut self.out, ctx);
        if !row.is_joined {
            replica.log.decide_release(row.index, out);
        }
        // `members().index` is the index of the replica's `Join`. A lower row is left from an earlier one.
        let is_adopted = row.is_joined && row.index >= replica.log.members().index;
        if is_adopted {
            replica.log.on_adopted();
        }
        let is_usable = is_adopted && !replica.is_stopped;
        let chosen: Index = replica.log.chosen();
        // The partition begins to lead only if it has all its decided parts, and no release of it is
        // proposed. Otherwise it follows, unless it already leads in this term. It follows nobody while it is
        // unusable, or while this node is the shared log's leader.
        if term.is_some()
            && may_lead
            && is_usable
            && chosen == row.index
            && !state.term.releasing.contains(&partition)
        {
            replica.log.lead_shared(&ctx.process, out);
        } else if term.is_none() || !replica.log.is_leader() {
            let leader = leader.filter(|leader| is_usable && leader.id != ctx.me.id);
            replica.log.follow_shared(leader, is_current && chosen >= row.index, out);
        }
        // This runs for every partition whenever the logs are tended, and usually has no outputs.
        if !out.events.is_empty()
            || replica.log.has_unneeded_entries()
            || self.recovering.contains(&partition)
        {
            self.process_outputs(ctx, partition);
        }
    }
}
