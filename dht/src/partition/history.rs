//! Maintains and reads a partition's history. Every replica tracks how old its events are. The leader also
//! proposes to discard the old ones, and answers reads.
//!
//! A *step* is a log entry that sets the rules, or trims a queue. See `docs/design/watches.md`.
//!
//! Events have no timestamps. Instead, each replica notes in `event_ages` when it had applied which log
//! index.
//!
//! Invariant: a leader has at most one undecided step of the history, so repeated requests cannot fill its
//! log.

use super::held::Survey;
use super::reads::ReadTarget;
use super::{AttemptCaller, AttemptEffect, Partition, ProposalKey};
use crate::context::Context;
use core::time::Duration;
use messages::compat::Capability;
use messages::history::{
    HistoryAnswer, HistoryOp, HistoryRead, KeyEvents, KeyEventsQuery, RuleUsage, SearchEnd,
};
use paxos::Index;
use ring::to_u64;
use store::history::{Event, HistoryStep, Loss, Queue, Scope, Trim};
use store::{Command, CommandResult};

/// Events may outlive their retention by one part in this many, which makes trims rare. With a retention of
/// 80 s, a trim is due when the oldest event is 90 s old, and discards all that are older than 80 s.
const OVERDUE_DIVISOR: u32 = 8;
/// The most events that one read looks at. A queue mixes the events of all its keys, so few of them may
/// match.
const SEARCHED_EVENTS_MAX: usize = 16 << 10;

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Partition {
    /// A lower bound for the age of the events of the entry at this log index.
    pub(crate) fn event_age(&self, ctx: &Context, index: Index) -> Duration {
        self.event_ages.age(ctx.running_time, index)
    }

    /// The last entry whose events are known to be at least this old.
    pub(crate) fn last_entry_older_than(&self, ctx: &Context, age: Duration) -> Option<Index> {
        self.event_ages.last_older_than(ctx.running_time, age)
    }

    /// Starts the ages of the events that were applied since the last call.
    #[inline]
    pub(super) fn note_events(&mut self, ctx: &Context) {
        if self.records.history().bytes() > 0 {
            self.event_ages.note(ctx.running_time, self.records.history().last_index());
        }
    }

    /// Starts the ages of events that came from a snapshot or from the disk, and forgets those of discarded
    /// ones.
    pub(crate) fn update_event_ages(&mut self, ctx: &Context) {
        self.note_events(ctx);
        let oldest = self.records.history().queues().iter().filter_map(Queue::oldest);
        self.event_ages.forget_before(oldest.map(|event| event.index).min().unwrap_or(Index::MAX));
    }

    /// The step that this replica has to log now as the leader, if any.
    pub(crate) fn due_history_step(&self, ctx: &Context) -> Option<HistoryStep> {
        // A new leader may not have applied all earlier entries yet. During a hold, a backup keeps new
        // entries out of the log. And only one step may be undecided (see the invariant).
        if !self.log.is_serving()
            || self.pending.holds.is_active()
            || self.pending.proposals.contains(&ProposalKey::History)
        {
            return None;
        }
        let (history, rules) = (self.records.history(), &ctx.history_rules);
        // This node's copy of the rules can be older than the partition's, so only a higher revision is
        // logged.
        if rules.revision > history.revision() && !history.has_rules(&rules.all) {
            return Some(HistoryStep::SetRules(rules.clone()));
        }
        history.queues().iter().find_map(|queue| self.due_trim(ctx, queue)).map(HistoryStep::Trim)
    }

    /// The trim of the events that have outlived their retention, if the oldest is overdue.
    fn due_trim(&self, ctx: &Context, queue: &Queue) -> Option<Trim> {
        let retention = Duration::from_millis(queue.rule().retention_ms);
        if self.event_age(ctx, queue.oldest()?.index) < retention + retention / OVERDUE_DIVISOR {
            return None;
        }
        let up_to = self.last_entry_older_than(ctx, retention)?;
        Some(Trim { queue: queue.id(), up_to, loss: Loss::Age, hot_keys: Vec::new() })
    }

    /// Proposes a step on the leader's own initiative, so there is no client to reply to.
    pub(crate) fn propose_history_step(&mut self, ctx: &mut Context, step: HistoryStep) {
        let caller = AttemptCaller::internal(ctx.me);
        self.propose(ctx, caller, Command::History(step));
    }

    /// Handles a request at the leader. A read is queued until the leadership is confirmed, and
    /// `read_history` then answers it.
    pub(super) fn handle_history(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        op: HistoryOp,
    ) -> AttemptEffect {
        match op {
            HistoryOp::Read(read) => self.handle_read(ctx, caller, ReadTarget::History(Box::new(read))),
            HistoryOp::Trim(trim) => self.propose(ctx, caller, Command::History(HistoryStep::Trim(trim))),
        }
    }

    pub(super) fn read_history(&self, ctx: &Context, read: &HistoryRead) -> HistoryAnswer {
        match read {
            HistoryRead::Summary(_) => HistoryAnswer::Summary {
                revision: self.records.history().revision(),
                rules: (self.records.history().queues().iter())
                    .map(|queue| self.rule_usage(ctx, queue, self.survey(ctx, queue)))
                    .collect(),
            },
            HistoryRead::Key(query) => HistoryAnswer::Key(self.id, self.search_history(ctx, query)),
            HistoryRead::End(_) => HistoryAnswer::End(self.log.chosen()),
        }
    }

    /// Adds a transaction's place to the answer of the entry at `index`, if that is its lock request or its
    /// conclusion.
    pub(super) fn with_place(
        &self,
        ctx: &Context,
        index: Index,
        command: &Command,
        answer: CommandResult,
    ) -> CommandResult {
        let CommandResult::Evaluated(evaluated) = answer else { return answer };
        // A repeated entry gets the result of the first, and its own index is then not the place. The
        // exception is a repeated lock request, whose index serves as well, because it still precedes the
        // commit.
        let is_place = evaluated.point.version == self.records.version_at(index)
            || matches!(command, Command::Execute { action, .. } if action.keeps_locks());
        if is_place && ctx.ring_has(Capability::WholeTransactions) {
            CommandResult::EvaluatedAt(evaluated, index)
        } else {
            CommandResult::Evaluated(evaluated)
        }
    }

    /// What each rule keeps in this replica. It uses the last surveys, and so visits no collection.
    pub(crate) fn rule_usages<'a>(&'a self, ctx: &'a Context) -> impl Iterator<Item = RuleUsage> + use<'a> {
        self.records.history().queues().iter().map(move |queue| {
            let last = self.surveys.iter().find(|(id, _)| *id == queue.id());
            self.rule_usage(ctx, queue, last.map(|(_, survey)| *survey).unwrap_or_default())
        })
    }

    /// What one rule keeps in this replica. It counts only the events that a watch can get without a gap.
    fn rule_usage(&self, ctx: &Context, queue: &Queue, survey: Survey) -> RuleUsage {
        let age_ms = |index| milliseconds(self.event_age(ctx, index));
        let compacted = survey.last_compacted_event;
        let is_compacted_early = compacted.is_some_and(|index| age_ms(index) < queue.rule().retention_ms);
        let complete_after = compacted.unwrap_or(0);
        RuleUsage {
            rule: queue.rule().clone(),
            partitions: 1,
            events: queue.count_after(complete_after),
            bytes: to_u64(queue.bytes() + survey.held_bytes),
            oldest_age_ms: queue.first_after(complete_after).map_or(0, |event| age_ms(event.index)),
            // A collection does not record why it was compacted, so a compaction before the end of the
            // retention is blamed on the limit on bytes.
            cut_by_bytes: u32::from(queue.floor().loss == Loss::Bytes || is_compacted_early),
            cut_by_memory: u32::from(queue.floor().loss == Loss::Memory),
        }
    }

    /// A page of one key's events, newest first, each with its age in milliseconds. `None` if no rule covers
    /// the key.
    fn search_history(&self, ctx: &Context, query: &KeyEventsQuery) -> Option<KeyEvents> {
        let queue = self.records.history().queue(Scope::Keys, &query.key)?;
        // The limit is checked before an entry's events are added, so the page can exceed it by a value of
        // any size. A quarter of a message leaves room for that.
        let bytes_max = query.bytes_max.min(ctx.config.payload_bytes_max() / 4);
        let mut events: Vec<(Event, u64)> = Vec::new();
        let mut bytes = 0;
        let mut end = SearchEnd::Complete;
        // The log index of the last event that was looked at.
        let mut reached = Index::MAX;
        // A trim can discard the events of single keys that fill most of a queue, so a key can have a floor
        // of its own. Events below that floor may still exist, but some that followed them are missing, so
        // the search ends there.
        let floor = queue.floor_of(&query.key);
        let complete = queue.back_from(query.from).take_while(|event| event.index > floor.index);
        for (searched, event) in complete.enumerate() {
            // A page ends only between two log entries, here and below. The events of one entry can have the
            // same version, so the next page could not resume among them.
            if searched >= SEARCHED_EVENTS_MAX && event.index < reached {
                end = SearchEnd::Paused(event.index);
                break;
            }
            reached = event.index;
            if event.key != query.key || event.version >= query.before {
                continue;
            }
            let is_full = events.len() >= query.events_max || bytes >= bytes_max;
            if is_full && events.last().is_none_or(|(last, _)| event.index < last.index) {
                end = SearchEnd::Full;
                break;
            }
            bytes += event.memory_bytes();
            events.push((event.clone(), milliseconds(self.event_age(ctx, event.index))));
        }
        Some(KeyEvents { rule: queue.rule().clone(), loss: floor.loss, events, end })
    }
}
