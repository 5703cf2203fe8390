//! Sums up and maintains the histories of all replicas of a node, for status reports and for the timer in
//! `crate::history`.
//!
//! A step is a log entry that maintains a partition's history (`store::history`): it sets new rules, or
//! discards events that are too old. Only a leader has steps to propose.

use super::Replicas;
use crate::context::Context;
use messages::history::RuleUsage;

impl Replicas {
    /// Whether any replica has a rule.
    pub(crate) fn has_history_rules(&self) -> bool {
        self.usage.history_queues > 0
    }

    /// The memory of all events.
    pub(crate) fn event_bytes(&self) -> usize {
        self.usage.event_bytes
    }

    /// The memory of all events, and of the old revisions of all collections.
    pub(crate) fn history_bytes(&self) -> usize {
        self.usage.history_bytes
    }

    /// What each rule keeps at this node.
    pub(crate) fn rule_usages(&self, ctx: &Context) -> Vec<RuleUsage> {
        RuleUsage::totals(self.iter().flat_map(|replica| replica.rule_usages(ctx)))
    }

    /// A *survey* notes, for status reports, how much history of collections a rule keeps in one replica.
    /// This renews the surveys from the partition at position `first` on, until it has visited
    /// `collections_max` collections. Returns the position at which to continue, which is 0 after the last
    /// partition.
    pub(crate) fn renew_surveys(&mut self, ctx: &Context, first: usize, collections_max: usize) -> usize {
        let mut visited = 0;
        for (position, id) in ctx.partitions.all().enumerate().skip(first) {
            if visited >= collections_max {
                return position;
            }
            visited += self.all.get_mut(id).map_or(0, |replica| replica.renew_surveys(ctx));
        }
        0
    }

    /// Updates the ages of events, and logs up to `steps_max` of the steps that are due. Returns how many it
    /// has logged.
    pub(crate) fn log_history_steps(&mut self, ctx: &mut Context, steps_max: usize) -> usize {
        let mut steps = 0;
        for id in ctx.partitions.all() {
            let Some(replica) = self.all.get_mut(id) else { continue };
            replica.update_event_ages(ctx);
            if steps < steps_max
                && let Some(step) = replica.due_history_step(ctx)
            {
                steps += 1;
                // Unlike `get_mut`, `change` also updates the node's accounting of the replica.
                self.change(id, |replica| replica.propose_history_step(ctx, step));
            }
        }
        steps
    }
}
