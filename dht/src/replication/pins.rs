//! Serves a running backup from this node's replicas, and frees what the backup has left behind.
//!
//! The coordinator is the node that runs the backup. It has each partition's leader make a pin, and then
//! reads the pin page by page from that node, even if it no longer leads. If the replica moves away
//! meanwhile, its pinned records stay here as a *former* replica (`super::former`). The pins are dropped when
//! the coordinator releases them or falls silent.
//!
//! Invariant: pins never count as data, so they refuse no write. If they outgrow the free memory, their
//! backup fails instead.

use super::Replicas;
use crate::context::Context;
use crate::partition::AttemptCaller;
use core::time::Duration;
use messages::backup::{BackupOp, BackupOpResult};
use messages::chain::{ChangesPage, ChangesRequest, DeltaSource};
use messages::compat::Capability;
use messages::message::AttemptResult;
use ring::{PartitionId, Time};
use std::collections::BTreeMap;
use store::backup::BackupEntry;
use store::chain::{DeltaCursor, DeltaPageBuilder};
use store::delta::BackupChange;
use store::{Key, LeaseId, Records};

/// How long pins outlive the last operation of their backup.
const PIN_TTL: Duration = Duration::from_secs(90);

impl Replicas {
    /// Answers a backup's operation if it only reads, keeps or drops pins, which needs no leader. Returns
    /// false for any other operation, which the caller then passes on to the replica.
    pub(super) fn on_pin_operation(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        caller: AttemptCaller,
        op: &BackupOp,
    ) -> bool {
        let result = match op {
            BackupOp::Pin { id, .. } => {
                // The leader makes the pin. Only its deadline is set here.
                self.expect_pins(ctx, id.backup);
                return false;
            }
            BackupOp::Confirm(_) | BackupOp::Inspect | BackupOp::StandbyPage(_) => return false,
            BackupOp::Progress => {
                // This asks where the partition's log stands, and is a sign that incremental backups are in
                // use. Those need to know which keys have changed, so the flag gives the replicas more memory
                // for their lists of such keys.
                ctx.memory.is_watched = true;
                return false;
            }
            // The next two read a page of an incremental and of a full backup. The `Expiring` form of a
            // result adds the remaining TTLs of the page's keys, and `Lost` says that the pin can no longer
            // be read.
            BackupOp::Changes(request) => match self.read_changes(ctx, request) {
                Some(page) => {
                    match self.times_left(ctx, page.changes.iter().filter_map(BackupChange::entry)) {
                        Some(left_ms) => BackupOpResult::ExpiringChanges(page, left_ms),
                        None => BackupOpResult::Changes(page),
                    }
                }
                None => BackupOpResult::Lost,
            },
            BackupOp::Page { pin, after, committed } => {
                let bytes_max = ctx.config.snapshot_chunk_bytes_max;
                let current = self.get(id).map(|replica| &replica.records);
                let page = current
                    .into_iter()
                    .chain(self.former.pinned(id))
                    .find_map(|records| records.pinned_page(*pin, after.as_ref(), committed, bytes_max));
                match page {
                    Some(page) => match self.times_left(ctx, page.entries.iter()) {
                        Some(left_ms) => BackupOpResult::ExpiringPage(page, left_ms),
                        None => BackupOpResult::Page(page),
                    },
                    None => BackupOpResult::Lost,
                }
            }
            BackupOp::KeepAlive(backup) => {
                self.pin_deadlines.entry(*backup).and_modify(|at| *at = ctx.now + PIN_TTL);
                BackupOpResult::Done
            }
            BackupOp::Release(backup) => {
                // The deadline stays. A request for a pin may still be waiting for a quorum to confirm its
                // leader, and the pin that it then makes has to expire.
                self.unpin(ctx, *backup);
                BackupOpResult::Done
            }
        };
        caller.respond(ctx, AttemptResult::Backup(Box::new(result)));
        true
    }

    /// The milliseconds that are left for each of these plain keys that has a TTL, and then for each TTL
    /// lease. `None` if there are none.
    fn times_left<'a>(
        &self,
        ctx: &Context,
        entries: impl Iterator<Item = &'a BackupEntry> + Clone,
    ) -> Option<Vec<u64>> {
        let left_ms = entries.clone().filter_map(BackupEntry::expiring).map(|(key, version, ttl_ms)| {
            let id = ctx.partition(key);
            match self.get(id) {
                Some(replica) => replica.pinned_ttl_ms(ctx, key, version, ttl_ms),
                // A former replica has no timers. Its records have the ages of the TTLs as the leader last
                // logged them, by the version that started each TTL. An age may be too low, so the highest
                // that any former replica has is taken.
                None => {
                    let ages_ms = self
                        .former
                        .pinned(id)
                        .map(|records| records.logged_age_ms(records.pinned_ttl_start(key, version)));
                    ttl_ms.saturating_sub(ages_ms.max().unwrap_or(0))
                }
            }
        });
        let mut left_ms: Vec<u64> = left_ms.collect();
        // Release 0.9 does not log the renewal of a TTL lease, so a delta would miss its new time.
        if ctx.ring_has(Capability::ExpiringLeases) {
            let leases = entries.filter_map(BackupEntry::ttl_lease);
            left_ms.extend(leases.map(|(name, id, ttl_s)| {
                self.lease_left_ms(ctx, name, id).unwrap_or(ttl_s.saturating_mul(1000))
            }));
        }
        if left_ms.is_empty() { None } else { Some(left_ms) }
    }

    /// An upper bound of the time that is left of a TTL lease in a pin, also if the lease has ended since. It
    /// is the longest time that the leader's timer or any local copy of the lease gives. `None` if there is
    /// neither.
    fn lease_left_ms(&self, ctx: &Context, name: &Key, id: LeaseId) -> Option<u64> {
        let (partition, now) = (ctx.partition(name), ctx.running_time);
        let replica = self.get(partition);
        let by_timer = replica.and_then(|replica| replica.lease_timer_ms(ctx, name, id));
        let estimate = |records: &Records| {
            let collection = records.collections().get(name);
            let current = if by_timer.is_none() { collection.lease(id) } else { None };
            let leases = records.pinned_ttl_leases(name, id).chain(current);
            leases.map(|lease| records.ttl_lease_left_ms(now, lease)).max()
        };
        let all = replica.map(|replica| &replica.records).into_iter().chain(self.former.pinned(partition));
        all.filter_map(estimate).chain(by_timer).max()
    }

    /// Reads one page of an incremental backup (a *delta*), from the requested partitions in order. The page
    /// says how many of them it has completed, and its cursor is the place in the next one. `None` if one of
    /// them can no longer be read.
    fn read_changes(&mut self, ctx: &Context, request: &ChangesRequest) -> Option<ChangesPage> {
        let mut page = DeltaPageBuilder::new(ctx.config.snapshot_chunk_bytes_max);
        let mut cursor = request.cursor.clone();
        let mut completed = 0;
        for &DeltaSource { partition, index, since } in &request.sources {
            let mut read = |records: &mut Records| {
                records.read_delta(partition, (request.pin, index), since, &cursor, &mut page)
            };
            // The pin is in the current replica, or else in a former one. Reading a delta can add to it, so
            // the current replica's memory is counted again.
            let next = self.all.get_mut(partition).and_then(|replica| {
                let next = read(&mut replica.records);
                self.usage.recount(replica);
                next
            });
            cursor = next.or_else(|| self.former.pinned_mut(partition).find_map(read))?;
            if cursor != DeltaCursor::End {
                // The page ends within this partition.
                break;
            }
            cursor = DeltaCursor::Start;
            completed += 1;
            if page.is_full() {
                break;
            }
        }
        Some(ChangesPage { changes: page.changes, completed, cursor })
    }

    /// Sets the deadline of the pins that a backup is about to make.
    pub(crate) fn expect_pins(&mut self, ctx: &Context, backup: u64) {
        self.pin_deadlines.insert(backup, ctx.now + PIN_TTL);
    }

    /// Whether a backup has made pins here lately. They may have been released.
    pub(crate) fn knows_backup(&self, backup: u64) -> bool {
        self.pin_deadlines.contains_key(&backup)
    }

    /// Drops the pins of silent backups, and those of the largest backup if pins take too much memory.
    pub(super) fn expire_pins(&mut self, ctx: &mut Context) {
        let expired: Vec<_> = self.pin_deadlines.extract_if(.., |_, at| *at <= ctx.now).collect();
        for (backup, _) in expired {
            self.unpin(ctx, backup);
        }
        if self.are_pins_too_large(ctx)
            && let Some(backup) = self.largest_backup()
        {
            self.unpin(ctx, backup);
        }
    }

    /// When pins have to be dropped next.
    pub(super) fn next_pin_end(&self, ctx: &Context) -> Option<Time> {
        if self.are_pins_too_large(ctx) { Some(ctx.now) } else { self.pin_deadlines.values().copied().min() }
    }

    fn are_pins_too_large(&self, ctx: &Context) -> bool {
        self.pinned_bytes() > 0 && self.pinned_bytes() > self.pinned_bytes_max(ctx)
    }

    /// The backup whose pins take the most memory.
    fn largest_backup(&self) -> Option<u64> {
        let mut sizes = BTreeMap::<u64, usize>::new();
        let current = self.iter().flat_map(|replica| replica.records.backup_pins());
        for (backup, bytes) in current.chain(self.former.backup_pins()) {
            *sizes.entry(backup).or_default() += bytes;
        }
        sizes.into_iter().max_by_key(|(_, bytes)| *bytes).map(|(backup, _)| backup)
    }

    /// Drops the pins of a backup or of a cut for snapshots, also those of former replicas.
    pub(crate) fn unpin(&mut self, ctx: &mut Context, backup: u64) {
        for id in self.iter().map(|replica| replica.id).collect::<Vec<_>>() {
            let Some(replica) = self.all.get_mut(id) else { continue };
            replica.records.unpin(backup);
            self.usage.recount(replica);
        }
        self.unpin_former(ctx, backup);
    }
}
