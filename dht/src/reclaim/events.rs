//! Chooses which recorded changes to discard when they exceed their configured limit at this node, or memory
//! is short.
//!
//! Each partition has one queue of events for each rule (`store::history`). A rule's limit applies to all its
//! queues at a node together. The callers, `crate::history` and `crate::reclaim`, send the chosen trims to
//! the partitions' leaders.

use super::fair_share;
use crate::context::Context;
use crate::partition::Partition;
use crate::partition::held::HeldCollection;
use core::cmp::Reverse;
use ring::PartitionId;
use std::collections::BTreeMap;
use store::Key;
use store::history::{Loss, Queue, Scope, Trim};

/// The queues of one rule that have events.
#[derive(Debug, Default)]
pub(crate) struct RuleQueues<'a> {
    queues: Vec<(&'a Partition, &'a Queue)>,
    pub(crate) bytes: usize,
}

impl<'a> RuleQueues<'a> {
    /// Groups the queues of some replicas by their rules.
    pub(crate) fn of(partitions: impl Iterator<Item = &'a Partition>) -> Vec<RuleQueues<'a>> {
        let mut rules: BTreeMap<(Scope, &Key), RuleQueues<'a>> = BTreeMap::new();
        for p in partitions {
            for queue in p.records.history().queues().iter().filter(|queue| !queue.is_empty()) {
                let of_rule = rules.entry(queue.rule().name()).or_default();
                of_rule.queues.push((p, queue));
                of_rule.bytes += queue.bytes();
            }
        }
        rules.into_values().collect()
    }

    /// The rule's limit in bytes. A change of the limit reaches the partitions one by one, so the most
    /// recently changed copy counts.
    pub(crate) fn bytes_max(&self) -> usize {
        let newest = self.queues.iter().map(|(_, queue)| queue.rule()).max_by_key(|rule| rule.changed);
        newest.and_then(|rule| usize::try_from(rule.bytes_max).ok()).unwrap_or(usize::MAX)
    }

    /// An upper bound for the history of [`RuleQueues::held_collections`]. Unlike that list, it is computed
    /// without visiting any collection.
    pub(crate) fn held_bytes_max(&self) -> usize {
        let of_collections = self.queues.iter().filter(|(_, queue)| queue.rule().scope == Scope::Collections);
        of_collections.map(|(p, _)| p.records.collections().history_bytes()).sum()
    }

    /// The collections whose compaction the rule holds back, because its events refer to their old revisions.
    pub(crate) fn held_collections(&self, ctx: &Context) -> Vec<HeldCollection<'a>> {
        self.queues.iter().flat_map(|(p, queue)| p.held_collections(ctx, queue)).collect()
    }

    /// The trims after which the queues fit into `bytes_max`, largest queue first. `loss` is the reason that
    /// readers will be given.
    ///
    /// All queues get the same cap, so a hot key does not cost other partitions their events. For example,
    /// queues of 10, 50 and 90 bytes with a limit of 100 get the cap 45, and the first is not trimmed.
    pub(crate) fn trims(
        mut self,
        bytes_max: usize,
        loss: Loss,
    ) -> impl Iterator<Item = (PartitionId, Trim)> + use<'a> {
        self.queues.sort_by_key(|(_, queue)| Reverse(queue.bytes()));
        let share = fair_share(self.queues.iter().rev().map(|(_, queue)| queue.bytes()), bytes_max);
        self.queues
            .into_iter()
            .take_while(move |(_, queue)| queue.bytes() > share)
            .filter_map(move |(p, queue)| Some((p.id, queue.trim_for(queue.bytes() - share, loss)?)))
    }
}
