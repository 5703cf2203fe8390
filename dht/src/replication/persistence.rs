//! The replicas of a durable node: what they write, and how they return to their partitions after a restart.
//!
//! A replica's votes are the promises and accepted entries in its Paxos log. A *damaged* replica has its log
//! but no usable records.
//!
//! A whole replica is written as a stream of chunks with its records, and then a checkpoint with the state of
//! its log.
//!
//! A background *comparison* looks for replicas that differ from the others. A copy may have inherited its
//! source's damage, so the agreement of two replicas is evidence only if they are *independent*: not copied,
//! or confirmed by a comparison since.
//!
//! | topic | functions |
//! |---|---|
//! | writing | `track` notes a change, `write_updates` adds it to the batch, and `handle_synced` tells the Paxos log of the sync |
//! | restarting | `restore` adds a replica from the WAL, and `on_member_restarted` helps another node to find its leaders |
//! | repairing | `drop_records` and `discard_diverged` make a replica damaged, and `request_repairs` asks for snapshots |
//!
//! Invariants:
//! 1. A restarted replica is a follower. It campaigns only after a leader has had time to contact it.
//! 2. A damaged replica keeps its votes and sends nothing, until it has a snapshot that its log continues.
//! 3. Once the WAL has records that were copied from another replica, it no longer lists this replica as
//!    independent.

use super::{PartitionNotice, Replicas};
use crate::context::Context;
use crate::context::journal::{Journal, Stream, StreamKind};
use crate::partition::Partition;
use messages::partition_set::PartitionSet;
use messages::storage::WalRecord;
use messages::verify::Provenance;
use paxos::{ElectionDelay, Index, LogSnapshot, Outbox, SyncPoint};
use rand_core::Rng;
use ring::{NodeId, NodeRef, PartitionId};
use std::collections::BTreeSet;
use store::Records;

/// Adds a replica to the journal's dirty or lazy list, if it has something to write and is not listed yet.
pub(super) fn track(journal: &mut Journal, replica: &mut Partition) {
    if replica.is_dirty {
        return;
    }
    if replica.log.has_unwritten_vote() {
        replica.is_dirty = true;
        journal.dirty.push(replica.id);
    } else if !replica.is_lazy && replica.log.has_unwritten_state() {
        replica.is_lazy = true;
        journal.lazy.push(replica.id);
    }
}

fn write_update(journal: &mut Journal, replica: &mut Partition) {
    let Some((update, point)) = replica.log.take_update() else { return };
    replica.written_in = journal.head.batch;
    // Only a checkpoint stores the ages of TTLs, so an update passes `None`.
    journal.write_times(&update, None);
    journal.records.push(WalRecord::Log { partition: replica.id, update });
    // The point marks how far this update goes, and returns to `handle_synced` when the batch is on disk.
    journal.next.points.push((replica.id, point));
}

/// Writes a whole replica to the WAL, if this node is durable. A replica that a snapshot transfer installs is
/// written elsewhere.
pub(super) fn write_new_replica(ctx: &mut Context, replica: &mut Partition) {
    if ctx.journal.is_none() {
        return;
    }
    let unique = ctx.next_id();
    if let Some(journal) = &mut ctx.journal {
        let stream = journal.open_stream(replica.id, StreamKind::Local, unique);
        let ages = replica.records.ttl_ages(ctx.running_time);
        journal.write_replica(stream, &mut replica.log, &mut replica.records, ages);
        // This also stores the node's own record, which lists the independent replicas (invariant 3), and
        // holds back all messages until the batch is synced.
        journal.barrier();
        replica.written_in = journal.head.batch;
    }
}

impl Replicas {
    /// Adds a replica that was read from the WAL, or has just been repaired.
    pub(crate) fn restore(&mut self, ctx: &mut Context, mut replica: Partition, is_damaged: bool) {
        let id = replica.id;
        // A shared log has a table with the state of each joined partition. This schedules the work that
        // brings the local replicas up to date with that table.
        if id.is_shared_log() {
            self.sharing.tend_at(ctx.now);
        }
        if is_damaged {
            ctx.emit(messages::Event::ReplicaDamaged(id));
            self.damaged.insert(id, replica.log);
            return;
        }
        // After an offline recovery, a replica may have parts that its shared log lacks.
        self.note_if_ahead(ctx, &replica);
        if replica.log.is_member(&ctx.process) {
            self.recovering.insert(id);
        }
        self.usage.recount(&mut replica);
        self.all.insert(id, replica);
        // The timer fires at once, but `may_campaign` holds a recovering replica back for a while
        // (invariant 1).
        self.schedule_election(ctx, id, ElectionDelay::None);
    }

    /// Repairs a damaged replica from a snapshot that is older than its log, by applying the later entries
    /// again. Waiting for a newer snapshot might not help, because this may be the only member that knows
    /// those entries to be decided. Returns false if the log no longer has them.
    pub(super) fn repair_from_older(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        snapshot: &LogSnapshot,
        records: Records,
        source: NodeId,
    ) -> bool {
        if !self.damaged.get_mut(&id).is_some_and(|log| log.redeliver_after(snapshot)) {
            return false;
        }
        let Some(log) = self.damaged.remove(&id) else { return false };
        let mut replica = Partition::new(id, log, records);
        replica.provenance = Provenance::CopyOf(source);
        replica.replay_decided();
        write_new_replica(ctx, &mut replica);
        let is_damaged = false;
        self.restore(ctx, replica, is_damaged);
        true
    }

    /// Frees the records of a lagging replica, because this node has no memory for both them and the snapshot
    /// that will replace them. The replica becomes damaged. Returns false instead if its log has unwritten
    /// changes, if it leads, or if it was stopped for violating an invariant.
    pub(crate) fn drop_records(&mut self, ctx: &mut Context, id: PartitionId) -> bool {
        let Some(replica) = self.get(id) else { return false };
        if replica.log.has_unwritten_state() || replica.log.is_leader() || replica.is_stopped {
            return false;
        }
        self.keep_only_votes(ctx, id);
        true
    }

    /// Discards records that a comparison has judged to be wrong, also on disk, and asks `source` for a
    /// snapshot.
    pub(crate) fn discard_diverged(&mut self, ctx: &mut Context, id: PartitionId, source: NodeRef) {
        self.keep_only_votes(ctx, id);
        if let (Some(journal), Some(log)) = (&mut ctx.journal, self.damaged.get_mut(&id)) {
            // No stream has the ID 0, so this checkpoint has no chunks, and a restart loads the replica as
            // damaged.
            journal.write_checkpoint(Stream { partition: id, id: 0, start: journal.head }, log, None);
        }
        // A partition in this set skips one election, and asks the other members for catch-up instead. So the
        // repaired replica finds an idle leader, which would not contact it, and does not depose that leader.
        self.awaiting_quorum.insert(id);
        self.notices.extend([PartitionNotice::Changed(id), PartitionNotice::NeedsSnapshot(id, source)]);
    }

    /// Turns a replica into a damaged one: frees its records, and keeps its log.
    fn keep_only_votes(&mut self, ctx: &mut Context, id: PartitionId) {
        let Some(mut replica) = self.remove(ctx, id) else { return };
        // The log becomes a follower without a leader. Its outputs are dropped, because a damaged replica
        // sends nothing (invariant 2). It learns of the leader again with the snapshot.
        replica.log.resign(&mut Outbox::default());
        replica.log.suspect_leader(&mut Outbox::default());
        self.end_election(id);
        replica.discard_records(&mut ctx.garbage);
        self.damaged.insert(id, replica.log);
    }

    /// The memory-only nodes that are members of a local replica.
    pub(crate) fn memory_only_members(&self) -> BTreeSet<NodeId> {
        let logs = self.iter().map(|replica| &replica.log).chain(self.damaged.values());
        logs.flat_map(|log| &log.members().nodes).map(|n| n.id).filter(|id| !id.is_durable()).collect()
    }

    /// The partitions whose local replica is independent.
    pub(crate) fn independent(&self) -> PartitionSet {
        self.iter()
            .filter(|replica| replica.provenance == Provenance::Independent)
            .map(|replica| replica.id)
            .collect()
    }

    /// The partitions from whose members this node was removed, each with the log index of the removal. They
    /// are stored, so that an older snapshot cannot bring such a replica back after a restart either.
    pub(crate) fn removals(&self) -> Vec<(PartitionId, Index)> {
        self.removed_at.iter().map(|(id, index)| (*id, *index)).collect()
    }

    pub(crate) fn restore_removals(&mut self, removals: Vec<(PartitionId, Index)>) {
        self.removed_at = removals.into_iter().collect();
    }

    /// The number of replicas that have not caught up with a leader since the restart.
    pub(crate) fn recovering_count(&self) -> usize {
        self.recovering.iter().filter(|id| !id.is_shared_log()).count() + self.damaged.len()
    }

    /// Adds the log changes of the dirty replicas to the batch, and those of the lazy ones if the journal
    /// says that they are due.
    pub(crate) fn write_updates(&mut self, journal: &mut Journal) {
        // The shared logs go first. Only their records have the parts of a joined partition, and a replay
        // needs those before it can apply a later update of that partition's own log.
        self.write_shared_updates(journal);
        if core::mem::take(&mut journal.is_lazy_due) {
            for id in journal.lazy.drain(..) {
                let Some(replica) = self.all.get_mut(id) else { continue };
                replica.is_lazy = false;
                journal.dirty.push(id);
            }
        }
        journal.records.reserve(journal.dirty.len());
        journal.next.points.reserve(journal.dirty.len());
        while let Some(partition) = journal.dirty.pop() {
            let Some(replica) = self.all.get_mut(partition) else { continue };
            replica.is_dirty = false;
            write_update(journal, replica);
        }
    }

    /// Adds the changes of the shared logs to the batch, even if they could wait.
    pub(super) fn write_shared_updates(&mut self, journal: &mut Journal) {
        self.all.shared_values_mut().for_each(|shared| write_update(journal, shared));
    }

    /// Writes a base: the checkpoints of all shared logs. Their updates go first, because a checkpoint leaves
    /// out the decided entries, whose parts a replay still has to pass to the partitions.
    pub(crate) fn write_shared_logs(&mut self, journal: &mut Journal) {
        self.write_shared_updates(journal);
        self.write_shared_checkpoints(journal);
    }

    pub(super) fn write_shared_checkpoints(&mut self, journal: &mut Journal) {
        journal.begin_shared_checkpoints();
        for shared in self.all.shared_values_mut() {
            journal.write_shared_checkpoint(shared.id, &mut shared.log, shared.table.clone());
            shared.written_in = journal.head.batch;
        }
    }

    /// Tells a replica's log that its updates up to `point` are on disk.
    pub(super) fn handle_synced(&mut self, ctx: &mut Context, id: PartitionId, point: SyncPoint) {
        let Some(replica) = self.all.get_mut(id) else { return };
        if replica.log.is_leader() || replica.log.has_announced_entries() {
            // This node's vote counts from now on, and may decide entries, which `drive` then applies. That
            // can also happen at a follower, if the leader has *announced* that its own vote for those
            // entries is on disk.
            self.drive(ctx, id, |replica, ctx, out| replica.log.on_synced(&ctx.process, point, out));
        } else {
            // The sync decides nothing here, so there is no output to process.
            replica.log.on_synced(&ctx.process, point, &mut self.out);
            // If the entry that joins this partition to a shared log is now on disk, this node can report
            // that to the shared log's leader.
            if replica.log.shared_log().is_some() {
                self.on_log_changed(ctx, id);
            }
        }
    }

    /// Tells a member that has restarted which partitions this node leads.
    pub(crate) fn on_member_restarted(&mut self, ctx: &mut Context, node: NodeId) {
        let is_shared =
            |replica: &&Partition| replica.log.is_leader() && replica.log.members().contains(node);
        for id in self.logs().filter(is_shared).map(|replica| replica.id).collect::<Vec<_>>() {
            self.drive(ctx, id, |replica, ctx, out| replica.log.on_member_restarted(&ctx.process, node, out));
            self.schedule_tick(ctx, id);
        }
        // The client sessions that the member opened before its restart will never be used again.
        self.close_all_dead_sessions(ctx);
    }

    /// Asks one random live node per damaged replica for a snapshot. The members that the replica knows may
    /// be outdated, so the *target members*, the nodes that should hold the partition now, are candidates
    /// too.
    pub(crate) fn request_repairs(&mut self, ctx: &mut Context) {
        for (id, log) in &self.damaged {
            let known = log.members().nodes.iter().copied().chain(ctx.target_members(*id));
            let live: Vec<NodeRef> =
                known.filter(|n| n.id != ctx.me.id && ctx.member(n.id).is_live()).collect();
            let nth = usize::try_from(ctx.rng.next_u32()).unwrap_or(0) % live.len().max(1);
            self.notices.extend(live.get(nth).map(|from| PartitionNotice::NeedsSnapshot(*id, *from)));
        }
    }
}
