//! A diagnostic report on a transaction, produced when its client gets the reply.
//!
//! Assumes: no decision depends on a report. Reports are only produced if the core's setting
//! `reports_transactions` is on.

use crate::api::{Denial, Failure, Reply, TxOutcome, TxRequest};
use crate::tx::TxLog;
use ring::Time;
use std::collections::BTreeMap;
use store::collection::Op;
use store::transaction::once::{CollectionDenial, CollectionPart};
use store::{CollectionEdit, Key};

/// The most keys in each list of a report.
const ENTRIES_MAX: usize = 8;
/// The most phases recorded for one transaction. Each retry repeats phases.
const PHASES_MAX: usize = 32;

/// A phase of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TxPhase {
    /// Reads keys.
    Read,
    /// Validates that its reads are still current.
    Validate,
    /// Commits with one log entry, and without locks.
    Install,
    /// Locks its keys.
    Lock,
    /// Waits for the decision.
    Decide,
    /// Looks up the outcome of an earlier attempt to commit.
    LookUp,
}

impl TxPhase {
    /// The name of the phase in reports.
    pub fn name(self) -> &'static str {
        match self {
            TxPhase::Read => "read",
            TxPhase::Validate => "validate",
            TxPhase::Install => "install",
            TxPhase::Lock => "lock",
            TxPhase::Decide => "decide",
            TxPhase::LookUp => "look_up",
        }
    }
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxEnd {
    /// It committed.
    Committed,
    /// An operation on this key failed.
    Failed(Key),
    /// Other clients changed or locked its keys.
    Conflict,
    /// A lock or a lease that it required was no longer held.
    GuardLost,
    /// A condition or an operation in its collection failed.
    EditFailed,
    /// It failed for another reason, such as no quorum or no memory, or its outcome is unknown.
    Error(Failure),
}

/// The timeline and outcome of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxReport {
    /// When the call with the commit arrived.
    pub began: Time,
    /// When the client got its reply.
    pub ended: Time,
    /// Its phases, with the time at which each began.
    pub phases: Vec<(TxPhase, Time)>,
    /// How often it was retried after a conflict.
    pub conflicts: u32,
    /// The first few keys on which it had conflicts.
    pub conflict_keys: Vec<Key>,
    /// The first few of its keys, and whether each is written.
    pub keys: Vec<(Key, bool)>,
    /// The total number of its keys.
    pub keys_count: usize,
    /// The number of keys that it writes.
    pub writes_count: usize,
    /// How it ended.
    pub end: TxEnd,
    /// Its part in a collection. The fields above have only its plain keys.
    pub collection: Option<CollectionReport>,
}

/// What a transaction did in a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionReport {
    /// The collection's name.
    pub name: Key,
    /// The first few keys on which it had a conflict.
    pub conflict_keys: Vec<Key>,
    /// The first few keys that it has read or writes, and whether each is written. A range stands as its
    /// first key.
    pub keys: Vec<(Key, bool)>,
    /// The total number of those keys.
    pub keys_count: usize,
    /// The number of keys that it writes.
    pub writes_count: usize,
}

impl CollectionReport {
    fn of(part: &CollectionPart, changed: &[Key]) -> CollectionReport {
        let mut keys: BTreeMap<&Key, bool> = part.reads.iter().map(|(key, _)| (key, false)).collect();
        let mut ops: Vec<&Op> =
            part.edit.iter().filter_map(CollectionEdit::txn).flat_map(|txn| &txn.success).collect();
        while let Some(op) = ops.pop() {
            match op {
                Op::Range(range) => _ = keys.entry(&range.span.from).or_default(),
                Op::Put(put) => _ = keys.insert(&put.key, true),
                Op::Update(update) => _ = keys.insert(&update.key, true),
                Op::Delete { span, .. } => _ = keys.insert(&span.from, true),
                Op::Txn(nested) => ops.extend(nested.success.iter().chain(&nested.failure)),
            }
        }
        CollectionReport {
            name: part.name.clone(),
            conflict_keys: changed.iter().take(ENTRIES_MAX).cloned().collect(),
            keys: keys
                .iter()
                .take(ENTRIES_MAX)
                .map(|(key, is_written)| ((*key).clone(), *is_written))
                .collect(),
            keys_count: keys.len(),
            writes_count: keys.values().filter(|is_written| **is_written).count(),
        }
    }
}

/// Collects the data for a [`TxReport`] while the transaction runs.
#[derive(Clone, Debug, Default)]
pub struct TxRecorder {
    phases: Vec<(TxPhase, Time)>,
    conflict_keys: Vec<Key>,
}

impl TxRecorder {
    /// Records the start of a phase.
    pub fn enter(&mut self, phase: TxPhase, now: Time) {
        if self.phases.last().is_none_or(|p| p.0 != phase) && self.phases.len() < PHASES_MAX {
            self.phases.push((phase, now));
        }
    }

    /// Records a conflict on these keys.
    pub fn record_conflict(&mut self, keys: &[Key]) {
        for key in keys {
            if self.conflict_keys.len() < ENTRIES_MAX && !self.conflict_keys.contains(key) {
                self.conflict_keys.push(key.clone());
            }
        }
    }

    /// Builds the report. Returns `None` for a call that leaves the transaction open, or only ends a
    /// reservation.
    pub fn report(
        &mut self,
        began: Time,
        now: Time,
        request: &TxRequest,
        log: &TxLog,
        reply: &Reply,
    ) -> Option<TxReport> {
        let mut changed: &[Key] = &[];
        let end = if request.only_releases() {
            return None;
        } else if let Reply::Transacted(t) = reply {
            match &t.outcome {
                TxOutcome::Open => return None,
                TxOutcome::Committed(_) => TxEnd::Committed,
                TxOutcome::Failed(key) => TxEnd::Failed(key.clone()),
                TxOutcome::Conflict(keys) => {
                    self.record_conflict(keys);
                    TxEnd::Conflict
                }
                TxOutcome::Denied(Denial::Failure(failure)) => TxEnd::Error(failure.clone()),
                TxOutcome::Denied(Denial::Collection(denial)) => match denial {
                    CollectionDenial::Changed(keys) => {
                        changed = keys;
                        TxEnd::Conflict
                    }
                    CollectionDenial::GuardLost(_) => TxEnd::GuardLost,
                    CollectionDenial::ConditionFailed(_) | CollectionDenial::Refused(_) => TxEnd::EditFailed,
                },
            }
        } else if let Reply::Failed(f) = reply {
            TxEnd::Error(f.clone())
        } else {
            return None;
        };
        let is_written = |e: &crate::tx::TxLogEntry| e.write.is_some();
        Some(TxReport {
            began,
            ended: now,
            phases: core::mem::take(&mut self.phases),
            conflicts: request.conflicts,
            conflict_keys: core::mem::take(&mut self.conflict_keys),
            keys: log.entries.iter().take(ENTRIES_MAX).map(|(k, e)| (k.clone(), is_written(e))).collect(),
            keys_count: log.entries.len(),
            writes_count: log.entries.values().filter(|e| is_written(e)).count(),
            end,
            collection: request.collection().map(|part| CollectionReport::of(part, changed)),
        })
    }
}
