//! The history of a partition: the recent changes of selected keys, from which a watcher can resume without
//! missing any.
//!
//! An operator's rule covers everything in its *scope* that begins with its prefix. The scope is either the
//! plain keys or the names of collections. Each rule has a queue of events, and a watcher can resume only
//! from the queue's floor on. A key that has lost more events than the others has its own, higher floor.
//!
//! The rules are set for the whole ring, and each new set of them has a higher revision. While a partition
//! applies its log, it calls `record` for each change that a rule covers, and `apply` for each
//! [`HistoryStep`].
//!
//! The history is replicated state, so it is in snapshots and in the digests by which replicas are compared.
//! It is in no backup.
//!
//! Invariants:
//! 1. A rule's queue has one event for each change that the entries after the key's floor have applied, in
//!    that order.
//! 2. Only a log entry discards events. Those of one key in one entry are kept or discarded together.
//! 3. A floor never falls. A trim raises it only to the last event that it discards.
//! 4. The rules are replaced only by those of a higher revision, and none covers another.
//!
//! Source: `docs/design/watches.md`.

mod ages;
mod digest;
mod event;
mod queue;
mod rule;
mod segments;
pub(crate) mod snapshot;
mod trim;

pub use ages::EventAges;
pub(crate) use event::EVENT_BYTES;
pub use event::{Cause, Event, Floor, Loss, PlacedEntries, PlacedEntry};
pub use queue::Queue;
pub use rule::{RULES_MAX, Rule, Rules, Scope};
pub use trim::Trim;

use crate::garbage::Garbage;
use crate::key::Key;
use crate::record::Index;
use serde::{Deserialize, Serialize};

/// A logged change of a partition's history. It changes no data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryStep {
    /// Replaces the rules, unless the partition has those of the same or a later revision. A new rule starts
    /// after this entry.
    SetRules(Rules),
    /// Discards old events.
    Trim(Trim),
}

impl HistoryStep {
    pub(crate) fn wire_bytes(&self) -> usize {
        match self {
            HistoryStep::SetRules(rules) => rules.all.iter().map(Rule::wire_bytes).sum(),
            HistoryStep::Trim(trim) => trim.wire_bytes(),
        }
    }
}

/// The histories of one partition.
#[derive(Debug, Default)]
pub struct History {
    /// Ordered by [`Rule::name`], which is the rule's scope and prefix.
    pub(crate) queues: Vec<Queue>,
    bytes: usize,
    /// The revision of the rules, or 0 if none were ever logged.
    pub(crate) revision: Index,
    /// How many queues the partition has ever had. This gives each new queue its id.
    pub(crate) started: u64,
    /// No later entry has an event.
    last_index: Index,
}

impl History {
    /// The revision of its rules.
    pub fn revision(&self) -> Index {
        self.revision
    }

    /// One queue for each rule, ordered by [`Rule::name`].
    #[inline]
    pub fn queues(&self) -> &[Queue] {
        &self.queues
    }

    /// The approximate memory of all events.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// No later entry has an event in any queue. It is local to the replica.
    #[inline]
    pub fn last_index(&self) -> Index {
        self.last_index
    }

    /// Whether it has exactly these rules, whatever their revision.
    pub fn has_rules(&self, rules: &[Rule]) -> bool {
        self.queues.iter().map(Queue::rule).eq(rules)
    }

    /// The queue whose rule covers this key, name or prefix.
    #[inline]
    pub fn queue(&self, scope: Scope, name: &Key) -> Option<&Queue> {
        self.queues.get(self.place(scope, name)?)
    }

    /// The position in [`History::queues`] of the queue whose rule covers this key, name or prefix.
    #[inline]
    pub(crate) fn place(&self, scope: Scope, name: &Key) -> Option<usize> {
        // No rule covers another, so only the last one that is not after the name can cover it.
        let place = self.queues.partition_point(|queue| queue.rule.name() <= (scope, name)).checked_sub(1)?;
        if self.queues.get(place)?.rule.covers(scope, name) { Some(place) } else { None }
    }

    /// Appends an event to the queue at this [`History::place`].
    pub(crate) fn record(&mut self, place: usize, event: Event, garbage: &mut Garbage) {
        let Some(queue) = self.queues.get_mut(place) else { return };
        self.last_index = event.index;
        // The push may also trim the queue, so its bytes are counted again.
        self.bytes -= queue.bytes();
        queue.push(event, garbage);
        self.bytes += queue.bytes();
    }

    /// Applies the step of the entry at the log index `index`.
    pub(crate) fn apply(&mut self, index: Index, step: &HistoryStep, garbage: &mut Garbage) {
        match step {
            HistoryStep::SetRules(rules) => self.set_rules(index, rules, garbage),
            HistoryStep::Trim(trim) => {
                if let Some(queue) = self.queues.iter_mut().find(|queue| queue.id == trim.queue) {
                    queue.trim(trim, garbage);
                }
            }
        }
        self.recount();
    }

    fn set_rules(&mut self, index: Index, rules: &Rules, garbage: &mut Garbage) {
        if rules.revision <= self.revision {
            return;
        }
        self.revision = rules.revision;
        let mut former = core::mem::replace(&mut self.queues, Vec::with_capacity(rules.all.len()));
        for rule in &rules.all {
            // A rule that is out of order or covered by another is skipped (invariant 4). A logged command
            // must not panic.
            if !self.admits(rule) {
                continue;
            }
            // A rule that stays keeps its queue with the events. A new one starts empty, with its floor at
            // this entry.
            let queue = match former.iter().position(|queue| queue.rule.is_same(rule)) {
                Some(place) => Queue { rule: rule.clone(), ..former.swap_remove(place) },
                None => {
                    self.started += 1;
                    Queue::new(self.started, rule.clone(), index)
                }
            };
            self.queues.push(queue);
        }
        former.iter_mut().for_each(|removed| removed.clear(garbage));
    }

    /// Whether this rule may follow the last one: it must sort after that rule, and not be covered by it.
    pub(crate) fn admits(&self, rule: &Rule) -> bool {
        let follows =
            |last: &Queue| last.rule.name() < rule.name() && !last.rule.covers(rule.scope, &rule.prefix);
        self.queues.last().is_none_or(follows)
    }

    /// Discards all events, because a restore at the log index `index` has replaced the data without
    /// recording events.
    pub(crate) fn restart(&mut self, index: Index, garbage: &mut Garbage) {
        for queue in &mut self.queues {
            queue.restart(Floor { index, loss: Loss::Restore }, garbage);
        }
        self.recount();
    }

    /// Recomputes `bytes` and `last_index` from the queues.
    pub(crate) fn recount(&mut self) {
        self.bytes = self.queues.iter().map(Queue::bytes).sum();
        let newest = self.queues.iter().filter_map(|queue| queue.back_from(Index::MAX).next());
        self.last_index = newest.map(|event| event.index).fold(self.last_index, Index::max);
    }

    /// Hands the events to `garbage`, which frees them a few at a time, so that no step of the node takes
    /// long.
    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.queues.into_iter().for_each(|mut queue| queue.clear(garbage));
    }
}
