//! The memory of a node's replicas: what is used, whether a write fits, and how much history and retained log
//! may stay.
//!
//! The first half computes totals and limits for the rest of the node. `admit` decides whether a leader
//! proposes a write, and `trim_logs` and `release_history` free memory.
//!
//! The *unused* memory is the headroom minus two temporary claims: what requests have *borrowed* beyond the
//! reserve that is set aside for them, and the size of a write that waits for memory to be freed. These use
//! the headroom:
//!
//! | use | what it is | limit |
//! |---|---|---|
//! | indexes | secondary indexes of the values | 3/4 of the unused memory |
//! | pins of *cuts* | frozen views of replicas, for clients' snapshots | half of what the indexes leave |
//! | pins of backups | the same, for backups | 3/4 of the headroom that indexes and cuts leave |
//! | *reclaimable* memory | old revisions and events (history), and decided log entries | `reclaimable_bytes_max` |
//!
//! Reclaimable memory is freed when the headroom gets short. So are the change logs, down to a minimum.
//!
//! The *health room* is the part of the headroom that is kept so that a full node can still record services'
//! health.
//!
//! Source: `docs/design/memory.md`.

use super::Replicas;
use super::smaller_members::Fit;
use crate::config::CHANGE_LOG_BYTES_MIN;
use crate::context::Context;
use crate::partition::index::Indexes;
use crate::partition::{Partition, ReplicaUsage, SERVICE_REGISTRY};
use core::cmp::Reverse;
use messages::message::Rejection;
use ring::PartitionId;
use ring::members::{LeaderRank, MemberCondition, Vote};
use store::{Action, Command, Key, Records, SessionSeq};

/// A write of tiny keys takes up to this many times its encoded size in memory.
const OVERHEAD_FACTOR: usize = 9;
/// The reservations by which retried transactions queue for keys take at most this fraction of the unused
/// memory.
const RESERVATIONS_DIVISOR: usize = 16;
/// The pins of backups may always take this fraction of the memory limit.
const PINS_DIVISOR: usize = 64;
/// One pass over the logs ends when it has dropped this many entries.
const TRIMMED_ENTRIES_MAX: u64 = 8192;

/// Whether a partition has room for a write, or else the most serious obstacle.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteRoom {
    Fits,
    /// Freeing history would not help: some member is full, or the live data leaves no room for the write
    /// here.
    Full,
    /// This leader's disk has only its reserve left, and another member could lead instead.
    OnlyDiskReserve,
    /// A member with less memory than this node is estimated to be full, or this process exceeds its memory
    /// limit. A retry may succeed.
    Delayed,
    /// It fits once enough history or log has been freed.
    AfterReclaiming {
        needed_bytes: usize,
    },
}

impl ReplicaUsage {
    /// The bytes that no compaction can free.
    pub(crate) fn live_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.history_bytes) + self.overhead_bytes
    }

    /// Replaces a partition's contribution to a node's total.
    pub(super) fn replace(&mut self, before: ReplicaUsage, now: ReplicaUsage) {
        self.keys = self.keys + now.keys - before.keys;
        self.bytes = self.bytes + now.bytes - before.bytes;
        self.history_bytes = self.history_bytes + now.history_bytes - before.history_bytes;
        self.event_bytes = self.event_bytes + now.event_bytes - before.event_bytes;
        self.history_queues = self.history_queues + now.history_queues - before.history_queues;
        self.log_bytes = self.log_bytes + now.log_bytes - before.log_bytes;
        self.surplus_log_bytes = self.surplus_log_bytes + now.surplus_log_bytes - before.surplus_log_bytes;
        self.change_log_bytes = self.change_log_bytes + now.change_log_bytes - before.change_log_bytes;
        self.index_bytes = self.index_bytes + now.index_bytes - before.index_bytes;
        self.cut_bytes = self.cut_bytes + now.cut_bytes - before.cut_bytes;
        self.pinned_bytes = self.pinned_bytes + now.pinned_bytes - before.pinned_bytes;
        self.reservation_bytes = self.reservation_bytes + now.reservation_bytes - before.reservation_bytes;
        self.overhead_bytes = self.overhead_bytes + now.overhead_bytes - before.overhead_bytes;
        self.restoring = self.restoring + now.restoring - before.restoring;
        self.unsettled = self.unsettled + now.unsettled - before.unsettled;
    }

    /// Recounts a partition if it is reading a large revision for a watcher. That is background work, so the
    /// partition has to be in `unsettled`, the number of partitions with such work.
    #[inline]
    pub(super) fn note_unsettled(&mut self, replica: &mut Partition) {
        if replica.has_large_watches() {
            self.recount(replica);
        }
    }

    /// Updates a node's total with the current usage of one partition.
    pub(super) fn recount(&mut self, replica: &mut Partition) {
        let now = replica.usage();
        self.replace(core::mem::replace(&mut replica.counted, now), now);
    }
}

impl Replicas {
    /// Bytes of history and retained log, and those of the change logs above their minimum.
    pub(crate) fn reclaimable_bytes(&self) -> usize {
        self.usage.history_bytes
            + self.usage.log_bytes
            + self.usage.change_log_bytes.saturating_sub(CHANGE_LOG_BYTES_MIN)
    }

    /// Bytes of the change logs of plain keys.
    pub(crate) fn change_log_bytes(&self) -> usize {
        self.usage.change_log_bytes
    }

    /// Bytes of all indexes.
    pub(crate) fn index_bytes(&self) -> usize {
        self.usage.index_bytes
    }

    /// The limit on the indexes. They leave some of the unused memory to history, and to the next writes.
    pub(crate) fn index_bytes_max(&self, ctx: &Context) -> usize {
        self.unused_bytes(ctx) / 4 * 3
    }

    /// Bytes of the pins of cuts.
    pub(crate) fn cut_bytes(&self) -> usize {
        self.usage.cut_bytes
    }

    /// The limit on the pins of cuts. Even a full node has room for one cut during which no key changes, so
    /// that its data can be exported.
    pub(crate) fn cut_bytes_max(&self, ctx: &Context) -> usize {
        let partitions = usize::try_from(ctx.partitions.count()).unwrap_or(0);
        (self.unused_bytes(ctx).saturating_sub(self.usage.index_bytes) / 2).max(partitions * store::PIN_BYTES)
    }

    /// Bytes that only backups need: their pins, and the former replicas that have such pins.
    pub(crate) fn pinned_bytes(&self) -> usize {
        self.usage.pinned_bytes
    }

    /// The limit on `pinned_bytes`. Data, indexes and cuts come first, but even a full node has room for a
    /// backup during which few keys change.
    pub(super) fn pinned_bytes_max(&self, ctx: &Context) -> usize {
        let free_bytes =
            self.headroom_bytes(ctx).saturating_sub(self.usage.index_bytes + self.usage.cut_bytes);
        (free_bytes / 4 * 3).max(ctx.config.memory_bytes_max / PINS_DIVISOR)
    }

    /// Whether there is room for a transaction to reserve one key, and further keys that take
    /// `further_bytes`.
    pub(super) fn has_room_to_reserve(&self, ctx: &Context, further_bytes: usize) -> bool {
        self.usage.reservation_bytes + further_bytes < self.unused_bytes(ctx) / RESERVATIONS_DIVISOR
    }

    /// The unused memory: the headroom that requests have not borrowed, and that no write waits for
    /// (`deferred_bytes`).
    fn unused_bytes(&self, ctx: &Context) -> usize {
        self.headroom_bytes(ctx).saturating_sub(self.deferred_bytes + ctx.memory.borrowed_bytes())
    }

    /// Changes the indexes of a replica, if there is one. Returns whether some of them have yet to be built.
    pub(crate) fn change_indexes(
        &mut self,
        id: PartitionId,
        change: impl FnOnce(&mut Indexes, &Records),
    ) -> bool {
        let Some(replica) = self.all.get_mut(id) else { return false };
        change(&mut replica.indexes, &replica.records);
        // The records collect the written keys only while there is an index to update.
        replica.records.report_replaced(!replica.indexes.is_empty());
        self.usage.recount(replica);
        !replica.indexes.are_complete()
    }

    /// Trims the change logs that take more than `bytes_max` each.
    pub(crate) fn trim_change_logs(&mut self, ctx: &Context, bytes_max: usize) {
        for id in ctx.partitions.all() {
            if let Some(replica) =
                self.all.get_mut(id).filter(|replica| replica.counted.change_log_bytes > bytes_max)
            {
                replica.records.change_log.trim(bytes_max);
                self.usage.recount(replica);
            }
        }
    }

    /// Bytes of all records, with their history, their overhead and the pins of backups.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.usage.bytes + self.usage.overhead_bytes + self.usage.pinned_bytes
    }

    /// Bytes of all records, without their history.
    pub(crate) fn live_bytes(&self) -> usize {
        self.usage.live_bytes()
    }

    /// The part of `live_bytes` that is the overhead of leases, TTLs and the allocator.
    pub(crate) fn overhead_bytes(&self) -> usize {
        self.usage.overhead_bytes
    }

    /// The headroom: the memory for data, minus live data and the data in flight, such as queued inputs and
    /// snapshot chunks.
    pub(crate) fn headroom_bytes(&self, ctx: &Context) -> usize {
        // The overhead is not counted during a restore, so that a backup fits into a ring of the size that it
        // came from, whichever release wrote it.
        let exempt_bytes = if self.usage.restoring > 0 { self.overhead_bytes() } else { 0 };
        let live_bytes = self.live_bytes() - exempt_bytes;
        ctx.data_bytes_max().saturating_sub(live_bytes + ctx.memory.in_flight_bytes())
    }

    /// The budget for history and retained log. They get what indexes and pins leave of the headroom, minus a
    /// margin for the writes that arrive during a compaction. The margin is a quarter of the memory limit,
    /// but at most half of what is left. Calls may borrow the margin at no cost to history, because many of
    /// them write nothing.
    ///
    /// For example, with a limit of 1000 MB, the budget is 550 MB if 800 MB are left, and 100 MB if 200 MB
    /// are left.
    pub(crate) fn reclaimable_bytes_max(&self, ctx: &Context) -> usize {
        let ReplicaUsage { index_bytes, cut_bytes, pinned_bytes, .. } = self.usage;
        let taken_bytes = self.deferred_bytes + index_bytes + cut_bytes + pinned_bytes;
        let left_bytes = self.headroom_bytes(ctx).saturating_sub(taken_bytes);
        let margin_bytes = left_bytes.div_ceil(2).min(ctx.config.memory_bytes_max / 4);
        let allowance = left_bytes.saturating_sub(margin_bytes.max(ctx.memory.borrowed_bytes()));
        // A request or a transaction that lacks memory may have asked for a lower budget.
        let asked_for = [ctx.memory.external.history_bytes_max, ctx.memory.history_bytes_max];
        asked_for.into_iter().flatten().fold(allowance, usize::min)
    }

    /// Whether nothing more would fit even without history and retained log.
    pub(crate) fn is_full(&self, ctx: &Context) -> bool {
        self.headroom_bytes(ctx) <= self.health_room_bytes
    }

    /// Adapts the health room to the services that are registered now.
    pub(crate) fn reserve_health_room(&mut self, ctx: &Context) {
        let registry = self.all.get(ctx.partition(&Key::new(SERVICE_REGISTRY)));
        self.health_room_bytes = registry.map_or(0, Partition::health_room_bytes);
    }

    /// Records the sizes of the replicas, from which this leader estimates the usage of members with less
    /// memory (*smaller members*).
    pub(crate) fn sample_sizes(&mut self, ctx: &Context) {
        self.smaller_members.sample(ctx, &self.all);
    }

    /// Admission control at the leader. Returns why a write is not proposed now, or `None` to let it pass.
    /// Each `?` also lets it pass: this node then has no replica or does not lead, which the caller checks
    /// next.
    ///
    /// `Full` and `QuotaExceeded` refuse the write. The gateway that has sent it retries after `Busy` and
    /// `Overloaded`.
    pub(super) fn admit(
        &mut self,
        ctx: &Context,
        id: PartitionId,
        seq: &SessionSeq,
        action: &Action,
    ) -> Option<Rejection> {
        let replica = self.all.get(id).filter(|replica| replica.log.is_leader())?;
        // A write takes its own size, what its JSON patches may copy (the amplification), and the size of the
        // values that it updates, which stay in the history beside their new versions.
        let memory_bytes =
            action.wire_bytes() + action.amplification_bytes() + replica.records.updated_bytes(action);
        // A sidelined leader proposes nothing, because its disk is stalled.
        if ctx.is_sidelined(&replica.log) {
            return Some(Rejection::Busy);
        } else if let Some(rejection) = replica.check_quota(seq, action) {
            return Some(rejection);
        }
        let smaller_members_fit = self.smaller_members.admit(ctx, &self.all, replica, memory_bytes);
        let room = self.room_for_write(ctx, replica, action, memory_bytes, smaller_members_fit);
        if room == WriteRoom::Fits || action.is_allowed_when_full() {
            // It fits, or is accepted regardless, like a deletion. The health room is measured as a
            // collection's growth beyond its size after the last such write, so this records that size.
            self.all.get_mut(id)?.renew_health_room(action, memory_bytes);
            return None;
        }
        if room == WriteRoom::Full {
            return rejection_when_full(ctx, self.all.get_mut(id)?, action, memory_bytes);
        }
        // The remaining obstacles are temporary, so the write is retried, unless it helps to free memory
        // itself.
        if frees_tombstones(replica, action) {
            return None;
        }
        if room == WriteRoom::OnlyDiskReserve {
            return Some(Rejection::Busy);
        }
        if let WriteRoom::AfterReclaiming { needed_bytes } = room {
            // This lowers `reclaimable_bytes_max`, so that the memory is freed for a retry.
            self.deferred_bytes = self.deferred_bytes.max(needed_bytes);
        }
        Some(Rejection::Overloaded)
    }

    /// Whether this leader and the other members have the memory and disk space for a write that takes
    /// `memory_bytes`.
    #[inline]
    fn room_for_write(
        &self,
        ctx: &Context,
        replica: &Partition,
        action: &Action,
        memory_bytes: usize,
        smaller_members_fit: Fit,
    ) -> WriteRoom {
        let headroom_bytes = self.headroom_bytes(ctx);
        let is_full = smaller_members_fit == Fit::Full
            || lacks_disk_space(ctx, replica)
            || has_full_member(ctx, replica)
            || memory_bytes + self.health_room_bytes >= headroom_bytes;
        let saves_disk_reserve = should_save_disk_reserve(ctx, replica);
        // A write waits if it may overfill a smaller member, unless it frees as much as it adds
        // (`is_release`). A write that adds data also waits while this process exceeds its memory limit
        // (`is_growth_paused`).
        let is_delayed = (smaller_members_fit == Fit::Doubtful && !replica.is_release(action))
            || (ctx.memory.is_growth_paused && is_growth(replica, action));
        // The history may record even a small change as an event with the key's whole value, which needs room
        // too. That demand is capped at half of the headroom that the write leaves, so that freeing history
        // can meet it. An event may thus delay its write, but never has it refused.
        let event_bytes =
            replica.records.recorded_bytes(action).min(headroom_bytes.saturating_sub(memory_bytes) / 2);
        let needed_bytes = memory_bytes + event_bytes;
        let used_bytes = self.reclaimable_bytes() + self.usage.index_bytes + ctx.memory.borrowed_bytes();
        if is_full {
            WriteRoom::Full
        } else if saves_disk_reserve {
            WriteRoom::OnlyDiskReserve
        } else if is_delayed {
            WriteRoom::Delayed
        } else if needed_bytes + used_bytes < headroom_bytes {
            WriteRoom::Fits
        } else {
            WriteRoom::AfterReclaiming { needed_bytes }
        }
    }

    /// Drops decided log entries, the largest logs first, until about `bytes_max` are left. A member that
    /// lacks them gets a snapshot. Returns false if it has stopped early to bound its work.
    pub(crate) fn trim_logs(&mut self, bytes_max: usize) -> bool {
        if self.usage.log_bytes <= bytes_max {
            return true;
        }
        let mut logs: Vec<(usize, PartitionId)> = self
            .iter()
            .chain(self.shared_logs())
            .map(|replica| (replica.counted.log_bytes, replica.id))
            .filter(|(bytes, _)| *bytes > 0)
            .collect();
        logs.sort_unstable_by_key(|log| Reverse(*log));
        let mut dropped = 0;
        for (_, id) in logs {
            if self.usage.log_bytes <= bytes_max {
                break;
            }
            let Some(replica) = self.all.get_mut(id) else { break };
            let entries = replica.log.retained_entries();
            replica.log.truncate_log(0);
            self.usage.recount(replica);
            dropped += entries - replica.log.retained_entries();
            // One call drops a limited number of parts, and an entry of a shared log has many. If such a log
            // has shrunk but is not empty, the next pass continues with it.
            let has_more = id.is_shared_log() && (1..entries).contains(&replica.log.retained_entries());
            if dropped >= TRIMMED_ENTRIES_MAX || has_more {
                return false;
            }
        }
        true
    }

    /// Frees what is left of a collection's history after it was compacted up to its latest revision.
    pub(crate) fn release_history(&mut self, id: PartitionId, name: &Key) {
        let Some(replica) = self.all.get_mut(id).filter(|replica| !replica.delays_compaction(name)) else {
            return;
        };
        replica.records.release_history(name);
        self.usage.recount(replica);
        let collection = replica.records.collections().get(name);
        if collection.is_empty() && collection.lease_count() == 0 {
            // Only the leader can propose this. Compacting beyond the latest revision drops the collection
            // with its tombstones.
            let compact = Command::Compact { collection: name.clone(), first: collection.revision() + 1 };
            self.propose(id, compact);
        }
    }
}

/// The rejection of a write for which there is no room, or `None` if it is exempt: it lets tombstones be
/// compacted, frees as much as it adds (`is_release`), or fits the health room.
fn rejection_when_full(
    ctx: &Context,
    replica: &mut Partition,
    action: &Action,
    memory_bytes: usize,
) -> Option<Rejection> {
    // A transaction can write *plain* keys, which are outside any collection, along with its edit of a
    // collection. No exemption covers those keys.
    if action.adds_plain_data_to_edit() {
        return Some(Rejection::Full);
    }
    if frees_tombstones(replica, action) {
        return None;
    }
    // The other two exemptions need space on the disk.
    if ctx.disk.is_exhausted() {
        return Some(Rejection::Full);
    }
    if replica.is_release(action) {
        return None;
    }
    replica.check_health_room(action, memory_bytes)
}

/// Whether this leader's disk is full, and another member would lead better. Writes then wait, because the
/// disk's reserve is for elections, deletes and checkpoints. In a moment, this node has handed the partition
/// over, or has learnt that the other disks are full too.
#[inline]
fn should_save_disk_reserve(ctx: &Context, replica: &Partition) -> bool {
    let leads_better = |member: MemberCondition| member.rank() < LeaderRank::DiskFull;
    ctx.disk.is_full() && ctx.members_of(&replica.log).any(leads_better)
}

/// Whether a member has reported that its memory is full. One with a disk that is declared dead (*absent*)
/// does not count.
fn has_full_member(ctx: &Context, replica: &Partition) -> bool {
    let mut members = replica.log.members().nodes.iter().filter_map(|node| ctx.members.get(node.id));
    members.any(|member| member.info.is_full && !member.is_absent())
}

/// Whether a write adds data, and so waits while the process exceeds its memory limit. All writes to the
/// registry are exempt, because a leader cannot tell which of them are changes of health.
#[cold]
fn is_growth(replica: &Partition, action: &Action) -> bool {
    let edits_registry = action.edit().is_some_and(|(name, _)| name.as_bytes() == SERVICE_REGISTRY)
        && !action.adds_plain_data_to_edit();
    !(edits_registry || replica.is_release(action) || replica.records.is_overwrite(action))
}

/// Whether some member's disk is full, and the members that have space are no quorum. A member
/// `takes_replicas` if it runs and its disk is in order. If it can vote now, that disk is not stalled, so it
/// must be full.
fn lacks_disk_space(ctx: &Context, replica: &Partition) -> bool {
    ctx.placement.has_durable()
        && ctx.members_of(&replica.log).any(|member| member.votes(Vote::Now) && !member.takes_replicas())
        && !replica.log.has_quorum(&ctx.process, |id| ctx.member(id).takes_replicas())
}

/// Whether a write lets more memory be freed than it takes. The tombstones of a collection's latest revision
/// can be compacted only after another revision, which this write provides.
///
/// For example, a client of a full node deletes 100,000 small keys at revision 7. Their tombstones keep the
/// node full until there is a revision 8, so a small put has to be admitted.
fn frees_tombstones(replica: &Partition, action: &Action) -> bool {
    let Some((collection, edit)) = action.edit() else { return false };
    // An undecided entry may provide that revision already.
    let is_all_decided = replica.log.last() == replica.log.chosen();
    edit.txn().is_some()
        && !action.adds_plain_data_to_edit()
        && is_all_decided
        && replica
            .records
            .collections()
            .get(collection)
            .has_pinned_tombstones(action.wire_bytes() * OVERHEAD_FACTOR)
}
