//! Keeps the histories of a node's replicas in step with the ring's rules, and within their limits.
//!
//! A *step* is a log entry that sets the rules, or trims a queue of events. A rule for collections queues
//! only their revision numbers, so it also *holds* those collections: it keeps them from compacting the
//! revisions that its events name.
//!
//! A timer runs a *pass* over the node's replicas. In it, each leader logs the rules that its node has been
//! given, and the trims that are due by age. A rule's limit on bytes applies to all its queues at one node
//! together, so any node that exceeds it asks the leaders for trims, and for compactions of the collections
//! that the rule holds. [`crate::reclaim`] does the same when memory is short.
//!
//! Invariants:
//! 1. A node without rules has no timer here.
//! 2. One pass starts a bounded number of steps, however many partitions are due.
//!
//! Source: `docs/design/watches.md`.

use crate::context::Context;
use crate::gateway::Gateway;
use crate::reclaim::events::RuleQueues;
use crate::reclaim::{Reclaim, fair_share};
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::Phase;
use ring::Time;
use store::history::{Loss, Rules, Scope};

/// The usual time between two passes.
const INTERVAL: Duration = Duration::from_secs(1);
/// The time between two passes while there is work, or while a rule may have exceeded its limit on bytes.
const BUSY_INTERVAL: Duration = Duration::from_millis(10);
/// The most steps that one pass proposes.
const STEPS_MAX: usize = 64;
/// One pass surveys about this many collections: it measures the history that the rules hold in them, for
/// status reports.
const SURVEYED_MAX: usize = 4096;
/// A rule that is near its limit is checked again when it may have grown by the limit divided by this.
const RECHECK_DIVISOR: usize = 16;

/// When the next pass is due.
#[derive(Debug, Default)]
pub(crate) struct HistoryKeeper {
    last_pass: Time,
    /// Whether the rules have changed or the last pass has started steps, so that the next pass should come
    /// soon.
    has_work: bool,
    /// When the events of all rules together exceed this size, the next pass comes soon. Below it, no rule
    /// can have passed its limit by much.
    unchecked_bytes_max: usize,
    /// The same for the events and the histories of collections together. `None` unless a rule holds
    /// collections.
    unchecked_history_bytes_max: Option<usize>,
    /// The position of the partition that is surveyed next.
    next_surveyed: usize,
}

impl HistoryKeeper {
    /// Replaces this node's copy of the rules.
    pub(crate) fn set_rules(&mut self, ctx: &mut Context, rules: Rules) {
        self.has_work |= rules.all != ctx.history_rules.all;
        ctx.history_rules = rules;
    }

    #[inline]
    pub(crate) fn next_timeout(&self, ctx: &Context, replicas: &Replicas) -> Option<Time> {
        // A replica may still have a rule that the ring has removed, and that needs a step too.
        let has_rules = !ctx.history_rules.all.is_empty() || replicas.has_history_rules();
        if !has_rules || !matches!(ctx.phase, Phase::Member | Phase::Leaving) {
            return None;
        }
        let is_busy = self.has_work
            || replicas.event_bytes() > self.unchecked_bytes_max
            || self.unchecked_history_bytes_max.is_some_and(|bytes| replicas.history_bytes() > bytes);
        let interval = if is_busy { BUSY_INTERVAL } else { INTERVAL };
        Some((self.last_pass + interval).max(ctx.now))
    }

    /// Runs a pass if one is due: logs the steps that are due, and then trims the rules that take too many
    /// bytes.
    pub(crate) fn handle_timeout(
        &mut self,
        ctx: &mut Context,
        replicas: &mut Replicas,
        gateway: &mut Gateway,
        reclaim: &mut Reclaim,
    ) {
        if self.next_timeout(ctx, replicas).is_none_or(|at| at > ctx.now) {
            return;
        }
        self.last_pass = ctx.now;
        self.has_work = replicas.log_history_steps(ctx, STEPS_MAX) > 0;
        self.next_surveyed = replicas.renew_surveys(ctx, self.next_surveyed, SURVEYED_MAX);

        let limits = ctx.history_rules.all.iter().filter_map(|rule| usize::try_from(rule.bytes_max).ok());
        // By how much the events may grow before the next check: the least room that any rule has left, but
        // not less than a fraction of its limit.
        let mut growth_max = limits.min().unwrap_or(usize::MAX);
        // Each `queues` has the queues of one rule in all replicas of this node.
        for queues in RuleQueues::of(replicas.iter().filter(|p| p.log.is_member(&ctx.process))) {
            let bytes_max = queues.bytes_max();
            // The exact size of the held histories takes a visit to each collection, so an upper bound is
            // tried first.
            let (mut held, mut held_bytes) = (Vec::new(), queues.held_bytes_max());
            if queues.bytes + held_bytes > bytes_max {
                held = queues.held_collections(ctx);
                held_bytes = held.iter().map(|held| held.collection.history_bytes()).sum();
            }
            let room = bytes_max.saturating_sub(queues.bytes + held_bytes);
            growth_max = growth_max.min(room.max(bytes_max / RECHECK_DIVISOR));
            if queues.bytes + held_bytes > bytes_max {
                // The queues and the held histories share three quarters of the limit, which makes trims
                // rare. Neither may exceed `share`, and the smaller leaves its unused part to the larger.
                let ascending = [queues.bytes.min(held_bytes), queues.bytes.max(held_bytes)];
                let share = fair_share(ascending.into_iter(), bytes_max / 4 * 3);
                self.has_work |= reclaim.compact_held(ctx, gateway, held, share);
                self.has_work |= reclaim.trim(ctx, gateway, queues.trims(share, Loss::Bytes));
            }
        }
        let holds_collections = ctx.history_rules.all.iter().any(|rule| rule.scope == Scope::Collections);
        self.unchecked_history_bytes_max =
            holds_collections.then(|| replicas.history_bytes().saturating_add(growth_max));
        self.unchecked_bytes_max = replicas.event_bytes().saturating_add(growth_max);
    }
}
