//! A diagnostic report on a transaction, produced when its client gets the reply.
//!
//! Assumes: no decision depends on a report. Reports are only produced if the core's setting
//! `reports_transactions` is on.

use crate::api::{Failure, Reply, TxOutcome};
use crate::tx::TxLog;
use ring::Time;
use store::Key;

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
    /// Commits in a single partition, with one log entry.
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

    /// Builds the report. Returns `None` for a call that leaves the transaction open.
    pub fn report(
        &mut self,
        began: Time,
        now: Time,
        conflicts: u32,
        log: &TxLog,
        reply: &Reply,
    ) -> Option<TxReport> {
        let end = if let Reply::Transacted(t) = reply {
            match &t.outcome {
                TxOutcome::Open => return None,
                TxOutcome::Committed(_) => TxEnd::Committed,
                TxOutcome::Failed(key) => TxEnd::Failed(key.clone()),
                TxOutcome::Conflict(keys) => {
                    self.record_conflict(keys);
                    TxEnd::Conflict
                }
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
            conflicts,
            conflict_keys: core::mem::take(&mut self.conflict_keys),
            keys: log.entries.iter().take(ENTRIES_MAX).map(|(k, e)| (k.clone(), is_written(e))).collect(),
            keys_count: log.entries.len(),
            writes_count: log.entries.values().filter(|e| is_written(e)).count(),
            end,
        })
    }
}
