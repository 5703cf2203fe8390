//! Frees old log entries and old versions of data, when a node needs their memory for its current data.
//!
//! There are four kinds of such memory. The last two are called history:
//!
//! - The *retained log* is the applied Paxos entries, from which a lagging member can catch up without a
//!   snapshot.
//! - The change logs serve watches.
//! - A collection keeps its old revisions. A compaction discards them.
//! - An operator's rule selects keys whose changes are kept as events, in one queue for each partition. A
//!   trim discards the oldest events of a queue.
//!
//! All four share a *budget*, which is a part of the memory that the current data leaves unused. A timer runs
//! a *pass* while they exceed it. The pass shortens the change logs, then the retained log, then history.
//!
//! Each node enforces its own budget, as leader or follower. It shortens its logs by itself. History is
//! replicated state, so the node asks the partition's leader for a compaction or a trim, through its gateway.
//!
//! Invariants:
//! 1. Nothing is freed while history and retained log are within [`Replicas::reclaimable_bytes_max`], and the
//!    change logs within their own limit. The exception is a partition that is to move, and fits its new node
//!    only with less history. The rebalancer then calls `compact`.
//! 2. The largest histories are compacted first, from their oldest revisions: a busy collection does not cost
//!    a quiet one its history. All events of a rule count as one history.
//!
//! Source: `docs/design/memory.md`.

pub(crate) mod events;

use crate::config::CHANGE_LOG_BYTES_MIN;
use crate::context::Context;
use crate::gateway::{Gateway, GatewayOp, Waiter};
use crate::partition::Partition;
use crate::partition::held::HeldCollection;
use crate::replication::Replicas;
use core::cmp::Reverse;
use core::time::Duration;
use events::RuleQueues;
use messages::api::Phase;
use messages::history::HistoryOp;
use paxos::Index;
use ring::{PartitionId, Time};
use store::collection::Collection;
use store::history::{Loss, Trim};
use store::{Action, CollectionEdit, Key};

/// The least time between two passes over the replicas.
const PASS_INTERVAL: Duration = Duration::from_millis(10);
/// The most collections that one pass compacts, and the most queues of one rule that it trims.
const COMPACTIONS_MAX: usize = 64;
/// Enough log for the elections of a rolling restart in every partition.
const SPARED_LOG_BYTES_MAX: usize = 4 << 20;

/// The bytes of retained log that a node may keep beyond its budget, if its data alone exceeds the memory
/// limit, as it can after an upgrade. Without any log, each restart of another member would take a snapshot
/// of every partition.
fn spared_log_bytes(ctx: &Context, replicas: &Replicas) -> usize {
    if replicas.live_bytes() <= ctx.data_bytes_max() {
        return 0;
    }
    replicas.log_bytes().min(SPARED_LOG_BYTES_MAX).min(ctx.config.memory_bytes_max / 16)
}

/// A collection whose history exceeds the cap that `fair_share` has computed for all histories.
#[derive(Debug)]
struct Oversized {
    partition: PartitionId,
    name: Key,
    excess_bytes: usize,
}

/// The compactions and trims that this node has asked for, and the timer of its passes.
#[derive(Debug, Default)]
pub(crate) struct Reclaim {
    /// The partition of each such request that is not answered yet.
    in_flight: Vec<PartitionId>,
    next_pass: Time,
}

impl Reclaim {
    /// When the next pass is due. `None` while this node is within its budget, or is not an active member of
    /// a cluster.
    pub(crate) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        let is_over = replicas.reclaimable_bytes()
            > replicas.reclaimable_bytes_max(ctx) + spared_log_bytes(ctx, replicas)
            || replicas.change_log_bytes() > ctx.change_log_bytes_max();
        if !is_over || !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
            return None;
        }
        Some(self.next_pass.max(ctx.now))
    }

    /// Runs a pass, if one is due.
    ///
    /// For example, with a budget of 400 MB and small change logs, the pass aims at 300 MB. If history has
    /// 100 MB, the retained log is cut to 200 MB. If history has 280 MB, the log is cut to its guaranteed
    /// quarter, 75 MB, and history to 225 MB.
    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
    ) {
        if self.next_timeout(ctx, replicas).is_none_or(|at| at > ctx.now) {
            return;
        }
        self.next_pass = ctx.now + PASS_INTERVAL;
        let budget = replicas.reclaimable_bytes_max(ctx);
        // A write or a transaction that lacked memory has recorded its need in these two fields, which has
        // lowered `budget` for this pass. They are reset, because one that still lacks room records its need
        // again when it is retried.
        replicas.deferred_bytes = 0;
        ctx.memory.history_bytes_max = None;
        // The change logs always keep their minimum, which does not count as reclaimable, and get up to a
        // quarter of the budget.
        trim_change_logs(ctx, replicas, ctx.change_log_bytes_max().min(CHANGE_LOG_BYTES_MIN + budget / 4));
        if replicas.reclaimable_bytes() <= budget {
            return;
        }
        // `target` is what the retained log and history may keep together. Going a quarter below the budget
        // makes passes rare.
        let change_bytes = replicas.change_log_bytes().saturating_sub(CHANGE_LOG_BYTES_MIN);
        let target = (budget / 4 * 3).saturating_sub(change_bytes);
        // Truncating the log only forces a snapshot transfer, while compacting history makes clients fail. So
        // the log gets what history leaves, but at least a quarter.
        let history_bytes = replicas.reclaimable_bytes() - replicas.log_bytes() - change_bytes;
        let log_bytes_max =
            target.saturating_sub(history_bytes).max(target / 4) + spared_log_bytes(ctx, replicas);
        // `trim_logs` returns false if it has stopped early to bound its work. The next pass then continues
        // with the logs before any history is given up.
        if !replicas.trim_logs(log_bytes_max) {
            return;
        }
        // History leaves the log at most a quarter. If the log is larger, either history is small anyway, or
        // the entries could not be dropped yet because they are about to be decided or delivered. History is
        // not given up for those.
        let history_max = target - replicas.log_bytes().min(target / 4);
        self.compact(ctx, replicas, gateway, ctx.partitions.all(), history_max);
    }

    /// Starts compactions that bring the histories in these partitions towards `bytes_max` in total.
    pub(crate) fn compact(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
        partitions: impl IntoIterator<Item = PartitionId>,
        bytes_max: usize,
    ) {
        let held = partitions.into_iter().filter_map(|id| replicas.get(id));
        let held: Vec<&Partition> = held.filter(|p| p.log.is_member(&ctx.process)).collect();
        let rules = RuleQueues::of(held.iter().copied());
        let of_collections =
            held.iter().flat_map(|p| p.records.collections().iter()).map(|(_, c)| c.history_bytes());
        let mut sizes: Vec<usize> = of_collections.chain(rules.iter().map(|rule| rule.bytes)).collect();
        sizes.sort_unstable();
        // Every history, of a collection or of a rule, is cut down to the same cap (invariant 2).
        let share = fair_share(sizes.into_iter(), bytes_max);
        let collections = self.oversized(held.iter().copied(), share);
        for rule in rules.into_iter().filter(|rule| rule.bytes > share) {
            self.trim(ctx, gateway, rule.trims(share, Loss::Memory));
        }
        for Oversized { partition: id, name, excess_bytes } in collections {
            let point = replicas
                .get(id)
                .and_then(|p| p.records.collections().get(&name).compaction_point(excess_bytes));
            match point {
                Some(revision) => self.ask_to_compact(ctx, gateway, id, name, revision),
                // No revision is left to compact, but the replica may still hold the values that the latest
                // revision has replaced.
                None => replicas.release_history(id, &name),
            }
        }
    }

    fn ask_to_compact(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        id: PartitionId,
        name: Key,
        revision: Index,
    ) {
        self.in_flight.push(id);
        let action = Action::Edit { collection: name, edit: CollectionEdit::Compact { revision } };
        gateway.begin(ctx, Waiter::Compaction(id), id, GatewayOp::Execute(action));
    }

    /// A rule's events only name the revisions of collections, so the rule *holds* those revisions back from
    /// compaction (`partition::held`). This starts compactions that bring the histories of such collections
    /// towards `bytes_max` in total, but none below its collection's own limits (`own_first`). Returns
    /// whether it has started any.
    pub(crate) fn compact_held(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        mut all: Vec<HeldCollection<'_>>,
        bytes_max: usize,
    ) -> bool {
        all.sort_by_key(|held| Reverse(held.collection.history_bytes()));
        let share = fair_share(all.iter().rev().map(|held| held.collection.history_bytes()), bytes_max);
        let due: Vec<_> = (all.iter().take_while(|held| held.collection.history_bytes() > share))
            .filter(|held| self.may_compact(held.partition, held.collection))
            .take(COMPACTIONS_MAX)
            .filter_map(|held| {
                Some((held, held.collection.compaction_point(held.collection.history_bytes() - share)?))
            })
            .collect();
        for (held, first) in &due {
            self.ask_to_compact(ctx, gateway, held.partition, held.name.clone(), held.own_first.min(*first));
        }
        !due.is_empty()
    }

    /// A collection has to wait while its last compaction is under way: unanswered, or with versions left to
    /// discard (`needs_purge`) or to free (`is_settled`, which also covers a large deletion).
    fn may_compact(&self, id: PartitionId, collection: &Collection) -> bool {
        !self.in_flight.contains(&id) && !collection.needs_purge() && collection.is_settled()
    }

    /// Asks for the first [`COMPACTIONS_MAX`] of these trims whose partitions have no request under way.
    /// Returns whether there were any.
    pub(crate) fn trim(
        &mut self,
        ctx: &mut Context,
        gateway: &mut Gateway,
        trims: impl Iterator<Item = (PartitionId, Trim)>,
    ) -> bool {
        let due: Vec<_> =
            trims.filter(|(id, _)| !self.in_flight.contains(id)).take(COMPACTIONS_MAX).collect();
        for (id, trim) in &due {
            self.in_flight.push(*id);
            let trim = GatewayOp::History(Box::new(HistoryOp::Trim(trim.clone())));
            gateway.begin(ctx, Waiter::Compaction(*id), *id, trim);
        }
        !due.is_empty()
    }

    /// The collections whose histories have more than `share`, the largest first.
    fn oversized<'a>(&self, partitions: impl Iterator<Item = &'a Partition>, share: usize) -> Vec<Oversized> {
        let mut all: Vec<_> = partitions
            .flat_map(|p| {
                p.records.collections().iter().map(move |(name, c)| (c.history_bytes(), p.id, name, c))
            })
            .filter(|(bytes, ..)| *bytes > share)
            .collect();
        all.sort_by_key(|(bytes, ..)| Reverse(*bytes));
        all.into_iter()
            .filter(|(_, id, _, collection)| self.may_compact(*id, collection))
            .take(COMPACTIONS_MAX)
            .map(|(bytes, partition, name, _)| Oversized {
                partition,
                name: name.clone(),
                excess_bytes: bytes - share,
            })
            .collect()
    }

    /// A compaction was answered or has failed. The next pass sees what is left to do.
    pub(crate) fn on_compaction_done(&mut self, id: PartitionId) {
        if let Some(i) = self.in_flight.iter().position(|other| *other == id) {
            self.in_flight.swap_remove(i);
        }
    }
}

/// Trims the longest change logs until all fit into `bytes_max`, so that a busy partition does not cost a
/// quiet one its changes.
fn trim_change_logs(ctx: &Context, replicas: &mut Replicas, bytes_max: usize) {
    if replicas.change_log_bytes() > bytes_max {
        let mut sizes: Vec<usize> = replicas.iter().map(|p| p.counted.change_log_bytes).collect();
        sizes.sort_unstable();
        // As for the budget, going a quarter below the limit makes passes rare.
        replicas.trim_change_logs(ctx, fair_share(sizes.into_iter(), bytes_max / 4 * 3));
    }
}

/// The highest cap under which sizes, given in ascending order, add up to at most `total` (max-min fairness).
///
/// For example, the sizes 10, 50 and 90 with a total of 100 get the cap 45: the first keeps its 10, and the
/// others share the rest. The result is `usize::MAX` if all sizes fit as they are.
pub(crate) fn fair_share(ascending: impl ExactSizeIterator<Item = usize>, total: usize) -> usize {
    let (mut left, count) = (total, ascending.len());
    for (done, size) in ascending.enumerate() {
        let share = left / (count - done);
        if size > share {
            return share;
        }
        left -= size;
    }
    usize::MAX
}
