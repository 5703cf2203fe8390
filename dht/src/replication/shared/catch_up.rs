//! Handles a member of a shared log whose replicas are out of step with that log. It also counts a member's
//! votes in its shared logs for freshness checks and forced recovery.
//!
//! A shared log's snapshot is only its *table*, which has each partition's last index. The data comes from
//! each partition's other replicas, as for any lagging member. A replica is *lacking* if it is behind this
//! member's own table, and *awaited* if it is behind the table of a snapshot that was offered. The member
//! reports both kinds, and the leader releases them, so that they stop running ahead.
//!
//! For example, C was down while the others truncated the shared log. It is offered a table in which
//! partition 7 is at index 90, but its replica is at 42. C fetches a snapshot of partition 7, asks for the
//! table again, and installs it.
//!
//! Invariants:
//! 1. A member accepts no undecided part that it cannot apply.
//! 2. It installs a snapshot only when each of its replicas has reached the index in the table. So it never
//!    drops an entry for which it has voted without having that entry's effects.
//! 3. A damaged replica is repaired only by a snapshot with all parts that this node has applied.
//! 4. An offline recovery (`kvnode data recover`) can lose entries of a shared log whose parts a replica
//!    still has. The member votes for no new part at such an index before it has discarded that replica.

use super::state::{LogState, send};
use crate::context::Context;
use crate::context::boots::RECOVERY_BOOTS;
use crate::partition::Partition;
use crate::replication::{Replicas, prepare_outbox};
use messages::shared_log::SharedLogMessage;
use paxos::shared::{SharedTable, TableRow, log_id};
use paxos::{
    Ballot, ElectionDelay, Entry, Index, LogSnapshot, Membership, Part, PaxosBody, PaxosMessage, Replica,
    SharedOp,
};
use ring::{NodeRef, PartitionId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Command;

impl Partition {
    /// Whether this replica has all parts that the shared log of its members has decided, and none that this
    /// log lacks.
    pub(crate) fn is_in_step_with(&self, shared: &Partition) -> bool {
        // A release takes an index, but is no part. A replica gets it from the table.
        let last_part = |row: TableRow| row.index.saturating_sub(u64::from(!row.is_joined));
        let (join, chosen) = (self.log.members().index, self.log.chosen());
        let decided = last_part(shared.table.row(self.id));
        if chosen <= decided || self.log.shared_log().is_none() {
            return chosen >= decided;
        }
        // The replica is ahead of the table. It is still in step if the undecided entries have its parts.
        let mut table = shared.table.clone();
        for op in shared.log.undecided_ops() {
            table.apply(op);
        }
        let row = table.row(self.id);
        // If the `Join` is later than the row, it has yet to be adopted, and no part can follow it.
        chosen <= if join > row.index { join } else { last_part(row) }
    }
}

impl Replicas {
    /// Prepares a Paxos message for a shared log, and returns false if it has to be dropped. This may create
    /// the log, and may cut entries off an `Accept`.
    pub(in crate::replication) fn admit_to_shared(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: &mut PaxosMessage<Command>,
    ) -> bool {
        if self.all.get(id).is_none()
            && matches!(message.body, PaxosBody::Prepare { .. } | PaxosBody::Accept { .. })
        {
            self.create_shared_log(ctx, id);
        }
        if !self.sharing.recovered_ahead.is_empty() {
            self.discard_contradicted(ctx, from, id, message);
        }
        // The id is a short hash, which two sets of members may share. Their membership indexes then differ.
        let Some(shared) = self.all.get(id).filter(|shared| shared.log.members().index == message.membership)
        else {
            return false;
        };
        if let PaxosBody::Prepare { chosen, .. } = message.body
            && !self.damaged.is_empty()
            && chosen < shared.log.last() - shared.log.retained_entries()
        {
            // The candidate lacks entries that this node has truncated. A promise would make it give up and
            // wait for their effects, which this node's damaged replicas may have lost.
            return false;
        }
        let lacking = &self.sharing.log(id).lacking;
        if let PaxosBody::Accept { after, entries, chosen, .. } = &mut message.body
            && !(lacking.is_empty() && self.damaged.is_empty())
        {
            // The `Accept` is cut at the first undecided entry that this node could not apply (invariant 1).
            // The leader sends the rest again, and by then the others have usually decided it.
            let is_unusable = |part: &Part<Command>| {
                lacking.contains(&part.partition) || self.damaged.contains_key(&part.partition)
            };
            let decided = shared.log.chosen().max(*chosen).saturating_sub(*after);
            let is_refused = |(entry, offset): (&Arc<Entry<Command>>, Index)| {
                offset > decided && entry.parts().iter().any(is_unusable)
            };
            if let Some(first) = entries.iter().zip(1..).position(is_refused) {
                entries.truncate(first);
            }
        }
        if let PaxosBody::Accepted { ballot, .. } = message.body
            && ballot == shared.log.promised()
        {
            self.invite_after_vote(ctx, id, from.id);
        }
        true
    }

    /// Notes a replica from the WAL that is ahead of its shared log, if the directory has had an offline
    /// recovery, which its high boot number shows. Its last parts may then be in no member's shared log
    /// (invariant 4).
    pub(in crate::replication) fn note_if_ahead(&mut self, ctx: &Context, replica: &Partition) {
        let Some(id) = replica.log.shared_log() else { return };
        let decided = self.all.get(id).map_or(0, |shared| shared.table.row(replica.id).index);
        if ctx.boots.current().boot >= RECOVERY_BOOTS && replica.log.chosen() > decided {
            self.sharing.recovered_ahead.insert(replica.id, replica.log.chosen());
        }
    }

    /// Discards each replica that `note_if_ahead` has noted, if this `Accept` has a new part at an index
    /// which the replica has already (invariant 4). A leader that hands out such an index again has the
    /// partition without the lost parts, so its replica replaces this one. Only refusing the vote would block
    /// the log, including the release.
    #[cold]
    fn discard_contradicted(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: &PaxosMessage<Command>,
    ) {
        let PaxosBody::Accept { ballot, after, entries, chosen, .. } = &message.body else { return };
        let is_current = |shared: &Partition| {
            shared.log.members().index == message.membership && *ballot >= shared.log.promised()
        };
        if !self.all.get(id).is_some_and(is_current) {
            return;
        }
        let decided = usize::try_from(chosen.saturating_sub(*after)).unwrap_or(usize::MAX);
        let new = entries.iter().skip(decided).filter(|entry| entry.created_by == *ballot);
        for part in new.flat_map(|entry| entry.parts()) {
            // Only a replica that has not advanced since it was noted is discarded.
            let Some(replica) = self.all.get(part.partition) else { continue };
            let own = replica.log.chosen();
            if part.index > own || self.sharing.recovered_ahead.get(&part.partition) != Some(&own) {
                continue;
            }
            self.sharing.recovered_ahead.remove(&part.partition);
            // A joined log has no votes, so it can be replaced. The new one starts so early that the leader's
            // snapshot is newer.
            let index =
                self.all.get(id).map_or(0, |shared| shared.table.row(part.partition).index.saturating_sub(1));
            let Membership { index: join, nodes } = replica.log.members().clone();
            let members = Membership { index: join.min(index), nodes };
            let log = Replica::from_snapshot(LogSnapshot { index, members, led_by: Ballot::SHARED });
            if let Some(replica) = self.all.get_mut(part.partition) {
                replica.log = log;
            }
            ctx.emit(messages::Event::ReplicaDamaged(part.partition));
            self.discard_diverged(ctx, part.partition, from);
        }
    }

    /// Adds decided parts to the log of a damaged replica (invariant 3). Returns false if there is no such
    /// log, or the parts do not continue it.
    #[cold]
    pub(super) fn decide_in_damaged(&mut self, partition: PartitionId, parts: &[Part<Command>]) -> bool {
        let Some(log) = self.damaged.get_mut(&partition) else { return false };
        let is_taken = parts.iter().all(|part| log.decide_part(part));
        // It has no records to apply them to.
        while log.next_decided().is_some() {}
        is_taken
    }

    /// Whether this node has the partition's entries up to `index`, or has been removed from it since.
    fn has_reached(&self, id: PartitionId, index: Index) -> bool {
        let log = self.all.get(id).map(|replica| &replica.log).or_else(|| self.damaged.get(&id));
        log.map(|log| log.chosen()).max(self.removed_at.get(&id).copied()) >= Some(index)
    }

    /// Asks the other replicas for what this node's partitions lack, and returns the partitions that the
    /// leader should release for this member. It also asks for the `unadopted` partitions, because that
    /// request makes a member that has missed the `Join` catch up.
    pub(super) fn catch_up_partitions(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        unadopted: &[PartitionId],
    ) -> Vec<PartitionId> {
        let Some(shared) = self.all.get(id) else { return Vec::new() };
        let behind = shared.table.rows().filter(|(partition, row)| !self.has_reached(*partition, row.index));
        let lacking: BTreeSet<PartitionId> = behind.map(|(partition, _)| partition).collect();
        let is_unusable = |partition: &PartitionId| {
            let is_stopped = self.all.get(*partition).is_some_and(|replica| replica.is_stopped);
            is_stopped || self.damaged.contains_key(partition) || lacking.contains(partition)
        };
        let mut unusable: BTreeSet<PartitionId> = shared.table.joined().filter(is_unusable).collect();
        let state = self.sharing.log(id);
        // This member has caught up with the shared log's leader, so it no longer needs the offered snapshot.
        if shared.log.is_current() {
            state.awaited.clear();
        }
        unusable.extend(&state.awaited);
        let asking: BTreeSet<PartitionId> =
            lacking.iter().chain(&state.awaited).chain(unadopted).copied().collect();
        state.lacking = lacking;
        if asking.is_empty() {
            // A join that has just begun needs no request.
            state.next_catch_up = ctx.now + ctx.config.leader_tick_interval;
        } else if state.next_catch_up <= ctx.now {
            state.next_catch_up = ctx.now + ctx.config.suspect_after;
            for partition in asking {
                self.drive(ctx, partition, |replica, ctx, out| {
                    for node in replica.log.members().nodes.iter().filter(|node| node.id != ctx.me.id) {
                        replica.log.request_catch_up(*node, out);
                    }
                });
            }
        }
        unusable.into_iter().collect()
    }

    /// Whether this member may be unable to vote in a shared log for long, because of only some of its
    /// partitions. In their own logs, the others would keep its vote.
    pub(super) fn is_stuck(&self, ctx: &Context, id: PartitionId) -> bool {
        let has_waited = |state: &LogState| {
            !state.awaited.is_empty() && ctx.now.since(state.awaited_since) >= ctx.config.snapshot_timeout
        };
        ctx.disk.is_full() || ctx.disk.is_exhausted() || self.sharing.logs.get(&id).is_some_and(has_waited)
    }

    /// Whether a replica that has found another one ahead of it should wait for its shared log, instead of
    /// fetching a snapshot. A joined partition retains no entries, so even a lag of one entry would cost a
    /// snapshot. The wait ends if the shared log decides nothing for `snapshot_timeout`.
    pub(in crate::replication) fn awaits_shared_log(
        &mut self,
        ctx: &Context,
        partition: PartitionId,
    ) -> bool {
        let id = self.all.get(partition).and_then(|replica| replica.log.shared_log());
        let Some(state) = id.and_then(|id| self.sharing.logs.get_mut(&id)) else { return false };
        if state.lacking.contains(&partition) || state.awaited.contains(&partition) {
            return false;
        }
        ctx.now.since(*state.outrun_since.get_or_insert(ctx.now)) < ctx.config.snapshot_timeout
    }

    pub(super) fn request_shared_snapshot(&mut self, ctx: &mut Context, id: PartitionId, from: NodeRef) {
        let state = self.sharing.log(id);
        if state.next_snapshot_request <= ctx.now {
            state.next_snapshot_request = ctx.now + ctx.config.leader_tick_interval;
            send(ctx, from, id, SharedLogMessage::SnapshotRequest);
        }
    }

    /// Installs a shared log's snapshot if invariant 2 allows it. If not, it notes the partitions that are
    /// behind as `awaited`, and the request is repeated later.
    pub(super) fn on_shared_snapshot(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        snapshot: LogSnapshot,
        table: SharedTable,
    ) {
        let is_newer = |shared: &Partition| {
            snapshot.members.index == shared.log.members().index && snapshot.index > shared.log.chosen()
        };
        if !self.all.get(id).is_some_and(is_newer) || !table.rows().all(|(id, _)| ctx.partitions.contains(id))
        {
            return;
        }
        let behind = table.rows().filter(|(partition, row)| {
            // A joined replica need not have its release yet, because it gets that from the table.
            let is_joined =
                self.all.get(*partition).is_some_and(|replica| replica.log.shared_log() == Some(id));
            !self.has_reached(*partition, row.index.saturating_sub(u64::from(is_joined && !row.is_joined)))
        });
        let awaited: BTreeSet<PartitionId> = behind.map(|(partition, _)| partition).collect();
        let is_complete = awaited.is_empty();
        let state = self.sharing.log(id);
        // If nothing was awaited before, the wait begins now, and the partitions are asked for at once.
        if core::mem::replace(&mut state.awaited, awaited).is_empty() {
            (state.next_catch_up, state.awaited_since) = (ctx.now, ctx.now);
            self.sharing.tend_at(ctx.now);
        }
        if !is_complete {
            return self.replace_stuck_leader(ctx, from, id, &snapshot);
        }
        // A replay needs the entries that the partitions have applied since their checkpoints.
        if let Some(journal) = &mut ctx.journal {
            self.write_shared_updates(journal);
        }
        let Some(shared) = self.all.get_mut(id) else { return };
        shared.log.install_snapshot(snapshot, prepare_outbox(&mut self.out, ctx));
        shared.table = table;
        if let Some(journal) = &mut ctx.journal {
            self.write_shared_checkpoints(journal);
        }
        self.process_outputs(ctx, id);
        // The partitions follow the new table. `false` keeps them from beginning to lead, which they may do
        // only when the shared log's term begins, or when it adopts them.
        self.update_mirrors(ctx, id, false);
    }

    /// Campaigns if this member has long lacked the data for the snapshot that its leader offers, and that
    /// leader does not serve yet, which the snapshot's `led_by` shows. The leader's replica may be damaged.
    /// Only an election among the others then recovers the entries that it has truncated.
    fn replace_stuck_leader(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        offered: &LogSnapshot,
    ) {
        let is_stuck =
            |shared: &Partition| shared.log.leader() == Some(from) && offered.led_by != shared.log.promised();
        let state = self.sharing.log(id);
        let is_due =
            ctx.now.since(state.awaited_since.max(state.campaigned_at)) >= ctx.config.snapshot_timeout;
        if is_due && self.all.get(id).is_some_and(is_stuck) && self.may_campaign(ctx, id) {
            self.sharing.log(id).campaigned_at = ctx.now;
            self.campaign(ctx, id);
            self.schedule_election(ctx, id, ElectionDelay::Random);
        }
    }

    /// Returns the function that gives a replica's `votes_end`: the highest index that may have been decided
    /// with this node's vote. For a joined partition, that includes the parts for which this node has voted
    /// in the shared log, and which the replica does not have.
    pub(crate) fn votes_ends(&self) -> impl Fn(&Partition) -> Index + use<> {
        let mut ends = BTreeMap::<PartitionId, Index>::new();
        let mut raise =
            |id, index: Index| _ = ends.entry(id).and_modify(|end| *end = index.max(*end)).or_insert(index);
        for shared in self.shared_logs() {
            let voted = shared.log.undecided().take_while(|(index, _)| *index <= shared.log.votes_end());
            voted.flat_map(|(_, entry)| entry.parts()).for_each(|part| raise(part.partition, part.index));
            let lacking = self.sharing.logs.get(&shared.id).into_iter().flat_map(|state| &state.lacking);
            lacking.for_each(|id| raise(*id, shared.table.row(*id).index));
        }
        move |replica| replica.log.votes_end().max(ends.get(&replica.id).copied().unwrap_or(0))
    }

    /// How up to date a replica is, for a forced recovery. All partitions of a shared log rank their members
    /// alike, so they continue from one survivor, and no entry survives in only some of them.
    ///
    /// Exactly the replicas that are out of step have the ballot [`Ballot::SHARED`], which is below that of
    /// any election.
    pub(crate) fn recency(&self, replica: &Partition) -> (Ballot, Index) {
        let id = log_id(&replica.log.members().nodes);
        let is_joined = replica.log.shared_log().is_some();
        let is_awaited = self.sharing.logs.get(&id).is_some_and(|state| state.awaited.contains(&replica.id));
        match self.all.get(id) {
            Some(shared) if is_awaited || !replica.is_in_step_with(shared) => {
                (Ballot::SHARED, replica.log.last())
            }
            Some(shared) if is_joined => shared.log.recency(),
            None if is_joined => (Ballot::SHARED, replica.log.last()),
            Some(_) | None => replica.log.recency(),
        }
    }

    /// The undecided entries of a replica that a forced recovery keeps, because lost members may have decided
    /// them.
    pub(in crate::replication) fn possibly_decided(&self, replica: &Partition) -> Vec<(Index, Command)> {
        let command = |index, entry: &Entry<Command>| Some((index, entry.command()?.clone()));
        let Some(shared) = replica.log.shared_log().and_then(|id| self.all.get(id)) else {
            return replica.log.undecided().filter_map(|(index, entry)| command(index, entry)).collect();
        };
        let (mut kept, mut next) = (Vec::new(), replica.log.chosen() + 1);
        for op in shared.log.undecided_ops() {
            let SharedOp::Parts(parts) = op else { continue };
            for part in parts.iter().filter(|part| part.partition == replica.id) {
                if part.index == next {
                    kept.extend(command(next, &part.entry));
                    next += 1;
                }
            }
        }
        kept
    }
}
