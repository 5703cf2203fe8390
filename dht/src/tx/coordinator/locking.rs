//! How a transaction acquires and releases its locks.
//!
//! The first attempt is optimistic: it reads, and validates those reads when it locks. After a conflict, a
//! transaction whose operations are all known retries pessimistically: it waits for its locks once and then
//! reads, so that its reads cannot become stale.

use super::{Coordinator, Part, Stage, failure};
use crate::api::{Failure, Reply, TxOutcome};
use crate::gateway::{Ask, End};
use crate::message::{Denial, Outcome};
use crate::tx::coordinator::Act;
use ring::PartitionId;
use std::collections::BTreeMap;
use store::{Action, Answer, Intent, Key, Seen, Ticket, TxId};

/// The order in which locks are requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// In all partitions at once, since conflicts are rare. It does not wait: the key would have changed.
    AtOnce,
    /// The first partition, then all others, so that one of many contending transactions succeeds.
    FirstAlone,
    /// One partition at a time, waiting for other locks, and before any read, so that the reads stay valid.
    BeforeReading,
}

impl Coordinator {
    /// Whether this retries, after a conflict, a self-contained transaction that writes and spans partitions.
    pub(super) fn locks_before_reading(&self) -> bool {
        let steps = &self.asked.steps;
        let mut partitions = steps.iter().map(|s| self.partition(&s.key));
        let first = partitions.next();
        self.asked.conflicts > 0
            && self.asked.commit
            && self.asked.op.is_none()
            && self.asked.log.entries.is_empty()
            && steps.iter().any(|s| s.change.is_some())
            && partitions.any(|p| Some(p) != first)
    }

    pub(super) fn decider(&self, keys: &[(Key, Seen, Intent)]) -> PartitionId {
        keys.first().map_or(PartitionId(0), |(k, _, _)| self.partition(k))
    }

    pub(super) fn begin_locking(&mut self, keys: Vec<(Key, Seen, Intent)>) -> Vec<Act> {
        let decider = self.decider(&keys);
        let mut parts: BTreeMap<PartitionId, Vec<(Key, Seen, Intent)>> = BTreeMap::new();
        for (key, seen, intent) in keys {
            parts.entry(self.partition(&key)).or_default().push((key, seen, intent));
        }
        self.parts =
            parts.into_iter().map(|(id, keys)| Part { id, keys, version: 0, is_open: false }).collect();
        self.stage = Stage::Naming;
        vec![Act::Name(decider)]
    }

    /// Whether the coordinator is waiting for a transaction id.
    pub(in crate::tx) fn is_naming(&self) -> bool {
        self.stage == Stage::Naming
    }

    /// Handles the allocated transaction id, or `None` if the allocation timed out.
    pub(in crate::tx) fn on_named(&mut self, partition: PartitionId, ticket: Option<Ticket>) -> Vec<Act> {
        let Some(t) = ticket else { return self.finish(Reply::Failed(Failure::Busy)) };
        self.tx = Some(TxId { partition, table: t.table, number: t.number });
        self.wish_more()
    }

    /// Requests the next locks according to the lock order.
    fn wish_more(&mut self) -> Vec<Act> {
        let is_one = match self.order {
            Order::AtOnce => false,
            Order::FirstAlone => self.wished == 0,
            Order::BeforeReading => true,
        };
        let end = if is_one { self.wished + 1 } else { self.parts.len() };
        let waits = self.order == Order::BeforeReading;
        let wishes =
            (core::mem::replace(&mut self.wished, end)..end).filter_map(|at| self.wish(at, waits)).collect();
        self.ask(Stage::Locking, wishes)
    }

    fn wish(&mut self, at: usize, waits: bool) -> Option<(usize, PartitionId, Ask)> {
        let (tx, part) = (self.tx?, self.parts.get_mut(at)?);
        part.is_open = true;
        let action = Action::Lock { tx, keys: part.keys.clone() };
        Some((at, part.id, if waits { Ask::Do(action) } else { Ask::Try(action) }))
    }

    /// Executes the steps once all keys are locked and read, and adds the write intents to the locks.
    pub(super) fn arm(&mut self) -> Vec<Act> {
        if self.failure.is_none() {
            match self.log.execute(&self.asked.steps, self.value_bytes_max) {
                Ok(results) => self.results = results,
                Err(f) => self.failure = Some(f),
            }
        }
        if self.failure.is_some() {
            return self.on_locked();
        }
        let failed = self.log.failed.clone();
        let mut intents: BTreeMap<Key, Intent> = self.log.writes().map(|(k, _, i)| (k.clone(), i)).collect();
        if let Some(key) = failed {
            let mut acts = self.reply(TxOutcome::Failed(key));
            acts.extend(self.end_locks());
            return acts;
        }
        let mut wishes = Vec::new();
        for at in 0..self.parts.len() {
            let Some(part) = self.parts.get_mut(at) else { continue };
            let mut is_written = false;
            for (key, _, intent) in &mut part.keys {
                if let Some(new) = intents.remove(key) {
                    (*intent, is_written) = (new, true);
                }
            }
            wishes.extend(if is_written { self.wish(at, false) } else { None });
        }
        if wishes.is_empty() { self.decide() } else { self.ask(Stage::Arming, wishes) }
    }

    pub(super) fn note_lock(&mut self, at: usize, end: End) {
        let Some(part) = self.parts.get_mut(at) else { return };
        match end {
            End::Outcome(Outcome::Applied(Answer::Done { version, .. })) => part.version = version,
            End::Outcome(Outcome::Applied(Answer::Conflict(keys))) => {
                part.is_open = false;
                self.is_in_conflict = true;
                self.met.extend(keys);
            }
            End::Denied(Denial::Locked) => {
                part.is_open = false;
                self.is_in_conflict = true;
                self.met.extend(part.keys.first().map(|(k, _, _)| k.clone()));
            }
            other @ (End::Outcome(_) | End::Unavailable(_) | End::Denied(_) | End::Unknown(_)) => {
                self.is_lost |= matches!(other, End::Unknown(_));
                part.is_open = self.is_lost;
                // No decision was proposed, so the transaction is not applied whatever happened to the lock.
                let failure = failure(&other);
                let waited = if let Failure::Unknown { waited } = failure { Some(waited) } else { None };
                self.failure = Some(waited.map_or(failure, |waited| Failure::Unavailable { waited }));
            }
        }
    }

    pub(super) fn on_locked(&mut self) -> Vec<Act> {
        if self.is_in_conflict || self.failure.is_some() {
            let mut acts = match self.failure.take() {
                Some(f) => vec![Act::Reply(Reply::Failed(f))],
                None => self.conflict(),
            };
            if self.stage != Stage::Resolving {
                acts.extend(self.end_locks());
            }
            return acts;
        }
        if self.wished < self.parts.len() {
            return self.wish_more();
        }
        if self.order == Order::BeforeReading && self.stage == Stage::Locking {
            self.keys = self.parts.iter().flat_map(|p| &p.keys).map(|(k, _, _)| k.clone()).collect();
            return self.read(Stage::Holding);
        }
        self.decide()
    }

    pub(super) fn decide(&mut self) -> Vec<Act> {
        let Some(tx) = self.tx else { return Vec::new() };
        let parts = self.parts.iter().map(|p| p.id).collect();
        let ticket = Ticket { table: tx.table, number: tx.number, low: 0 };
        let op = self.asked.op.filter(|_| !self.holds);
        self.ask(Stage::Deciding, vec![(0, tx.partition, Ask::DoAs(ticket, Action::Decide { parts, op }))])
    }

    pub(super) fn end_locks(&mut self) -> Vec<Act> {
        let Some(tx) = self.tx else { return self.over() };
        let commits = self.is_committed;
        let ends = self.parts.iter().enumerate().filter(|(_, p)| p.is_open);
        let ends: Vec<_> = ends.map(|(i, p)| (i, p.id, Ask::End(tx, commits))).collect();
        if ends.is_empty() { self.over() } else { self.ask(Stage::Ending, ends) }
    }

    pub(super) fn on_ended(&mut self, at: usize, end: &End) -> Vec<Act> {
        let Some(part) = self.parts.get_mut(at) else { return Vec::new() };
        if !matches!(end, End::Outcome(Outcome::Applied(_))) {
            // The partition has no leader at present. Retry, since the lock remains until it has one.
            self.waiting += 1;
            let (Some(tx), id) = (self.tx, part.id) else { return Vec::new() };
            return vec![Act::Ask(vec![(at, id, Ask::End(tx, self.is_committed))])];
        }
        part.is_open = false;
        if self.waiting > 0 { Vec::new() } else { self.over() }
    }
}
