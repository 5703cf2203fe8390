//! The replicas of a durable node: what they write, and how they return to their partitions after a restart.
//!
//! The *journal* collects the next batch of the write-ahead log (WAL). A replica is *dirty* if it has a vote to write, and *lazy*
//! if it has only a new decided index, which can wait. A *damaged* replica has its log but no usable records. A replica is
//! *independent* if it is not an unconfirmed copy of another, so that its agreement counts when replicas are compared.
//!
//! | topic | functions |
//! |---|---|
//! | writing | `track` notes a change, `write_updates` adds it to the batch, and `handle_synced` tells the Paxos log of the sync |
//! | restarting | `restore` adds a replica from the WAL, and `on_member_restarted` helps another node to find its leaders |
//! | repairing | `drop_records` and `discard_diverged` make a replica damaged, and `request_repairs` asks for snapshots |
//!
//! A replica's *records* are its data, and its *votes* are the promises and accepted entries in its Paxos log.
//!
//! Invariants:
//! 1. A restarted replica is a follower. It campaigns only after a leader has had time to contact it.
//! 2. A damaged replica keeps its votes and sends nothing, until it has a snapshot that its log continues.
//! 3. Once the WAL has records that were copied from another replica, it no longer lists this replica as independent.

use super::{PartitionNotice, Replicas};
use crate::context::Context;
use crate::context::journal::{Journal, Stream, StreamKind};
use crate::partition::Partition;
use messages::partition_set::PartitionSet;
use messages::storage::WalRecord;
use messages::verify::Provenance;
use paxos::{ElectionDelay, Index, LogSnapshot, Outbox, SyncPoint};
use rand_core::RngCore;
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

/// Writes a whole replica to the WAL, if this node is durable. A replica that a snapshot transfer installs is written elsewhere.
pub(super) fn write_new_replica(ctx: &mut Context, replica: &mut Partition) {
    if ctx.journal.is_none() {
        return;
    }
    let unique = ctx.next_id();
    if let Some(journal) = &mut ctx.journal {
        let stream = journal.open_stream(replica.id, StreamKind::Local, unique);
        journal.write_replica(stream, &mut replica.log, &mut replica.records);
        // This also stores the node's own record, which lists the independent replicas (invariant 3), and holds back all messages
        // until the batch is synced.
        journal.barrier();
        replica.written_in = journal.head.batch;
    }
}

impl Replicas {
    /// Adds a replica that was read from the WAL.
    pub(crate) fn restore(&mut self, ctx: &mut Context, mut replica: Partition, is_damaged: bool) {
        let id = replica.id;
        if is_damaged {
            ctx.emit(messages::Event::ReplicaDamaged(id));
            self.damaged.insert(id, replica.log);
            return;
        }
        if replica.log.is_member(&ctx.process) {
            self.recovering.insert(id);
        }
        self.usage.recount(&mut replica);
        self.all.insert(id, replica);
        self.schedule_election(ctx, id, ElectionDelay::None);
    }

    /// Repairs a damaged replica from a snapshot that is older than its log, by applying the later entries again. Waiting for a
    /// newer snapshot might not help, because this may be the only member that knows those entries to be decided. Returns false
    /// if the log no longer has them.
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
        self.restore(ctx, replica, false);
        true
    }

    /// Frees the records of a member that lags and has no room for them beside a snapshot. It keeps its votes, like a
    /// damaged replica. Returns false if those still have to be written, or if the records are in use.
    pub(crate) fn drop_records(&mut self, ctx: &mut Context, id: PartitionId) -> bool {
        let Some(replica) = self.get(id) else { return false };
        if replica.log.has_unwritten_state() || replica.log.is_leader() || replica.is_stopped {
            return false;
        }
        self.keep_only_votes(ctx, id);
        true
    }

    /// Discards records that a comparison has judged to be wrong, also on disk, and asks `source` for a snapshot.
    pub(crate) fn discard_diverged(&mut self, ctx: &mut Context, id: PartitionId, source: NodeRef) {
        self.keep_only_votes(ctx, id);
        if let (Some(journal), Some(log)) = (&mut ctx.journal, self.damaged.get_mut(&id)) {
            // A checkpoint without any chunks of records makes a restart load the replica as damaged.
            journal.write_checkpoint(Stream { partition: id, id: 0, start: journal.head }, log);
        }
        // The repaired replica then asks for its leader before it campaigns. An idle leader would not contact it.
        self.awaiting_quorum.insert(id);
        self.notices.extend([PartitionNotice::Changed(id), PartitionNotice::NeedsSnapshot(id, source)]);
    }

    /// Turns a replica into a damaged one: frees its records, and keeps its log.
    fn keep_only_votes(&mut self, ctx: &mut Context, id: PartitionId) {
        let Some(mut replica) = self.remove(ctx, id) else { return };
        // It learns of its leader again with the snapshot, which ends the election that is then scheduled.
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

    /// The log index at which each former replica was removed. It is stored, so that older snapshots are rejected after a
    /// restart too.
    pub(crate) fn removals(&self) -> Vec<(PartitionId, Index)> {
        self.removed_at.iter().map(|(id, index)| (*id, *index)).collect()
    }

    pub(crate) fn restore_removals(&mut self, removals: Vec<(PartitionId, Index)>) {
        self.removed_at = removals.into_iter().collect();
    }

    /// The number of replicas that have not caught up with a leader since the restart.
    pub(crate) fn recovering_count(&self) -> usize {
        self.recovering.len() + self.damaged.len()
    }

    /// Adds the changes of the replicas to the batch. One that has only a new decided index waits until that is due.
    pub(crate) fn write_updates(&mut self, journal: &mut Journal) {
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
            if let Some((update, point)) = replica.log.take_update() {
                replica.written_in = journal.head.batch;
                journal.records.push(WalRecord::Log { partition, update });
                journal.next.points.push((partition, point));
            }
        }
    }

    /// Tells a replica's log that its updates up to `point` are on disk.
    pub(super) fn handle_synced(&mut self, ctx: &mut Context, id: PartitionId, point: SyncPoint) {
        let Some(replica) = self.all.get_mut(id) else { return };
        if replica.log.is_leader() || replica.log.has_announced_entries() {
            self.drive(ctx, id, |replica, ctx, out| replica.log.on_synced(&ctx.process, point, out));
        } else {
            // The sync can decide entries only at a leader, or at a follower to which the leader has announced its own vote.
            // Here it has no output to process.
            replica.log.on_synced(&ctx.process, point, &mut self.out);
        }
    }

    /// Tells a member that has restarted which partitions this node leads.
    pub(crate) fn on_member_restarted(&mut self, ctx: &mut Context, node: NodeId) {
        let is_shared =
            |replica: &&Partition| replica.log.is_leader() && replica.log.members().contains(node);
        for id in self.iter().filter(is_shared).map(|replica| replica.id).collect::<Vec<_>>() {
            self.drive(ctx, id, |replica, ctx, out| replica.log.on_member_restarted(&ctx.process, node, out));
            self.schedule_tick(ctx, id);
        }
        self.close_all_dead_sessions(ctx);
    }

    /// Asks one live node per damaged replica for a snapshot. The members that the replica knows may be outdated.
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
