//! A consumer of every change of plain keys or of collections, which keeps a copy of them.
//!
//! Checks:
//! 1. The copy goes through every state in which a replica was seen, at that state's log index. So no event
//!    is missing, and those of one key or collection are in order.
//! 2. No event is repeated, and no change is both listed and delivered.
//! 3. Every acknowledged put has an event, even if it was overwritten before any replica was seen.
//! 4. A position is lost only for a reason that the run has given.

pub(crate) mod applied;
mod copy;
mod whole;

use crate::client_history::{ClientAction, ClientOutcome, History};
use applied::{AppliedStates, Data};
use copy::Step;
use messages::history::HistoryAnswer;
use messages::key_watch::{
    CURSOR_UNLISTED, EventKind, KeyChanges, KeyWatch, PositionLoss, Share, WatchEvent, WatchPosition,
    WatchSource, has_prefix,
};
use messages::{Reply, Request};
use paxos::Index;
use ring::{PartitionId, Partitions};
use std::collections::{BTreeMap, BTreeSet};
use store::history::{Cause, Loss, Scope};
use store::recovery::recovery_id;
use store::{Change, Key};
use whole::Whole;

/// How often the consumers of a run have met each kind of event and loss, by name.
pub type ConsumerCounts = BTreeMap<String, u64>;

/// What a run has done that may end a watch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Excuses {
    /// Rules were removed, or have had small limits.
    pub(crate) has_tight_rules: bool,
    pub(crate) has_memory_limit: bool,
    /// The script restores, salvages or replaces the ring.
    pub(crate) may_replace_data: bool,
    /// The operator has salvaged the ring.
    pub(crate) was_salvaged: bool,
}

impl Excuses {
    fn explain(self, loss: PositionLoss) -> bool {
        match loss {
            // A consumer may pick a node that has formed a ring of its own for a moment.
            PositionLoss::OtherRing => true,
            PositionLoss::NoRule | PositionLoss::History(Loss::RuleStart | Loss::Age | Loss::Bytes) => {
                self.has_tight_rules || self.may_replace_data
            }
            PositionLoss::History(Loss::Memory) => self.has_memory_limit,
            PositionLoss::Salvaged if self.was_salvaged => true,
            PositionLoss::History(Loss::Restore) | PositionLoss::Salvaged | PositionLoss::Ahead => {
                self.may_replace_data
            }
            PositionLoss::Forgotten | PositionLoss::TooManyGaps => false,
        }
    }
}

/// The state of a consumer. It has one request in flight.
#[derive(Debug)]
pub(crate) struct Consumer {
    partitions: Partitions,
    scope: Scope,
    watch: KeyWatch,
    /// Whether it starts with a listing. Otherwise its copy begins as the state at its first position.
    lists: bool,
    copy: BTreeMap<PartitionId, Data>,
    /// The sequence number since which it has followed all its keys.
    following_since: Option<u64>,
    delivered: BTreeSet<(Key, Index)>,
    whole: Option<Box<Whole>>,
    pub(crate) counts: ConsumerCounts,
}

impl Consumer {
    pub(crate) fn new(
        partitions: Partitions,
        scope: Scope,
        prefixes: &[&str],
        share: Share,
        events_max: usize,
        lists: bool,
    ) -> Consumer {
        let prefixes = prefixes.iter().map(|prefix| Key::new(prefix.as_bytes())).collect();
        let watch = KeyWatch {
            share,
            events_max,
            ..KeyWatch::new(WatchSource::History(scope, Key::new(b"")), prefixes)
        };
        let (copy, delivered, counts) = Default::default();
        Consumer {
            partitions,
            scope,
            watch,
            lists,
            copy,
            following_since: None,
            delivered,
            whole: None,
            counts,
        }
    }

    /// Its next request. That stays the same until it is answered.
    pub(crate) fn request(&self) -> Request {
        self.whole_request().unwrap_or_else(|| Request::WatchKeys(Box::new(self.watch.clone())))
    }

    fn count(&mut self, name: String, times: u64) {
        *self.counts.entry(name).or_default() += times;
    }

    fn share(&self) -> impl Iterator<Item = PartitionId> + use<> {
        let range = self.watch.share.range(self.partitions.all().len());
        self.partitions.all().filter(move |partition| range.contains(&partition.index()))
    }

    /// Takes the reply to that request, at a sequence number.
    pub(crate) fn on_reply(
        &mut self,
        reply: Reply,
        at: u64,
        states: &AppliedStates,
        excuses: Excuses,
    ) -> Result<(), String> {
        if let Reply::KeyChanges(changes) = reply {
            if self.is_assembling() {
                self.assemble(*changes, states)?;
            } else if let Some(before) = self.watch.position.take() {
                self.follow(&before, *changes, states)?;
            } else {
                self.start(changes.position, states);
            }
            if self.watch.position.as_ref().is_some_and(|position| !position.is_listing()) {
                self.following_since.get_or_insert(at);
            }
        } else if let Reply::Swept(swept) = &reply {
            self.on_swept(swept);
        } else if let Reply::History(answer) = &reply
            && let HistoryAnswer::End(end) = **answer
        {
            self.on_end(end);
        } else if let Reply::PositionLost(loss) = reply {
            self.stop_assembling();
            self.count(format!("lost {loss:?}"), 1);
            self.following_since = None;
            let position = self.watch.position.take();
            if position.is_some() && !excuses.explain(loss) {
                return Err(format!("a consumer has lost {position:?} without a reason: {loss:?}"));
            }
        } else if !matches!(reply, Reply::Failed(_)) {
            return Err(format!("{:?} was answered {reply:?}", self.watch));
        }
        Ok(())
    }

    fn start(&mut self, mut position: WatchPosition, states: &AppliedStates) {
        (self.copy, self.delivered) = Default::default();
        for partition in self.share() {
            let index = &mut position.indexes[partition.index()];
            let state = states.between((position.ring, self.scope, partition), *index..*index + 1).next();
            match state {
                Some((_, data)) if !self.lists => {
                    let mut data = data.clone();
                    data.retain(|name, _| has_prefix(name, &self.watch.prefixes));
                    self.copy.insert(partition, data);
                }
                Some(_) | None => *index = CURSOR_UNLISTED,
            }
        }
        self.watch.position = Some(position);
    }

    fn follow(
        &mut self,
        before: &WatchPosition,
        changes: KeyChanges,
        states: &AppliedStates,
    ) -> Result<(), String> {
        let KeyChanges { events, position: after, .. } = changes;
        let mut by_partition: BTreeMap<PartitionId, Vec<&WatchEvent>> =
            self.share().map(|p| (p, Vec::new())).collect();
        for (partition, event) in &events {
            by_partition
                .get_mut(partition)
                .ok_or_else(|| format!("{event:?} is of another share"))?
                .push(event);
            let kind = format!("{:?}", event.kind);
            self.count(kind.split("(Some").next().unwrap_or_default().to_owned(), 1);
            if event.kind == EventKind::Applied(Cause::Expiry)
                && states.was_expired_under_lock((after.ring, *partition), &event.name, event.index)
            {
                self.count("expiry under a lock".to_owned(), 1);
            }
            if matches!(event.kind, EventKind::Applied(_)) {
                self.delivered.insert((event.name.clone(), event.version));
            }
        }
        for (partition, events) in by_partition {
            let (from, to) = (before.indexes[partition.index()], after.indexes[partition.index()]);
            if from != CURSOR_UNLISTED
                && (to < from || to == CURSOR_UNLISTED || recovery_id(from) != recovery_id(to))
            {
                return Err(format!("the position of {partition} has moved from {from} to {to}"));
            } else if from == to
                && events.is_empty()
                && before.progress.get(&partition) == after.progress.get(&partition)
            {
                continue;
            }
            let (of, copy) = ((after.ring, self.scope, partition), self.copy.entry(partition).or_default());
            let step = Step { states, of, prefixes: &self.watch.prefixes, before, after: &after, copy };
            let compared = step.take(&events).map_err(|text| {
                let progress = [before, &after].map(|position| position.progress.get(&partition).cloned());
                format!("{partition} from {from} to {to}: {text}\n{progress:?}\n{events:?}")
            })?;
            self.count("compared".to_owned(), compared);
        }
        self.count("replies with unfinished work".to_owned(), u64::from(!after.progress.is_empty()));
        self.watch.position = Some(after);
        Ok(())
    }

    /// Says why it has yet to pass these entries of the ring's partitions, if it has.
    pub(crate) fn why_behind(
        &self,
        ring: ring::RingId,
        heads: &BTreeMap<PartitionId, Index>,
    ) -> Option<String> {
        let Some(position) = self.watch.position.as_ref().filter(|position| position.ring == ring) else {
            return Some(format!("a consumer has no position in this ring: {:?}", self.watch));
        };
        let is_behind =
            |partition: PartitionId| Some(&position.indexes[partition.index()]) < heads.get(&partition);
        (position.is_listing()
            || !position.progress.is_empty()
            || self.share().any(is_behind)
            || self.lacks_mark())
        .then(|| {
            format!("a consumer is behind {heads:?}: {:?}, and asks {:?}", self.watch, self.whole_request())
        })
    }

    /// Checks that it has had an event for each acknowledged put among the first operations. It must have
    /// caught up since.
    pub(crate) fn check_acknowledged(&self, history: &History, operations: usize) -> Result<(), String> {
        let Some(since) = self.following_since.filter(|_| self.scope == Scope::Keys) else { return Ok(()) };
        let share: BTreeSet<PartitionId> = self.share().collect();
        for (key, op) in history.iter().take(operations) {
            if let (ClientAction::Change(Change::Put { .. }), ClientOutcome::Changed { version, .. }) =
                (&op.action, &op.outcome)
                && op.invoked > since
                && has_prefix(key, &self.watch.prefixes)
                && share.contains(&self.partitions.locate(key.as_bytes()).0)
                && !self.delivered.contains(&(key.clone(), *version))
            {
                return Err(format!("a consumer has had no event for {key:?} {op}"));
            }
        }
        Ok(())
    }
}
