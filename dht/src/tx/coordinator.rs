//! The coordinator of one transaction. It reads, then commits with one log entry if all keys are in one
//! partition, or else by two-phase commit: lock, decide, unlock.
//!
//! It takes operation results as inputs and returns the next operations. It knows nothing of nodes or time.
//!
//! Invariants:
//! 1. *Committed* is reported only once the decision is in the log, and *not committed* only if it never can
//!    be.
//! 2. A transaction that waits for locks takes them in ascending partition order, so there is no deadlock.
//! 3. A transaction's id is released only when none of its locks can exist.
//!
//! Source: `docs/transactions.md`.

mod locking;

use crate::api::{Failure, Reply, Transact, Transacted, TxOutcome};
use crate::gateway::{Ask, End};
use crate::message::{Denial, Outcome};
use crate::tx::log::TxLog;
use crate::tx::report::TxPhase;
use locking::Order;
use ring::{PartitionId, Partitions};
use std::collections::{BTreeMap, BTreeSet};
use store::{Action, Answer, Intent, Key, Seen, TxId};

/// A read-only transaction locks its keys after this many validation rounds have failed.
const LOOKS_MAX: u32 = 4;

/// What a coordinator asks its driver to do next.
#[derive(Debug)]
pub(super) enum Act {
    /// Submit these operations, and report each result with the given index.
    Ask(Vec<(usize, PartitionId, Ask)>),
    /// Allocate a transaction id in this partition, which will hold the decision.
    Name(PartitionId),
    /// Reply to the client.
    Reply(Reply),
    /// There was a conflict on these keys: retry the transaction or report the conflict.
    Conflict(Vec<Key>),
    /// None of the transaction's locks can exist any more, so its id and decision can be released.
    Forget(TxId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Reading,
    /// Reading the same keys again, to validate the previous reads.
    Looking,
    Naming,
    Locking,
    /// Reading the keys while holding their locks.
    Holding,
    /// Adding the write intents to locks that were taken before reading.
    Arming,
    Installing,
    Deciding,
    /// Finding out whether an earlier attempt of this commit succeeded.
    Resolving,
    /// Releasing the locks, which applies their write intents after a commit.
    Ending,
    Over,
}

/// The transaction's keys in one partition.
#[derive(Debug)]
struct Part {
    id: PartitionId,
    keys: Vec<(Key, Seen, Intent)>,
    /// The version that its writes get.
    version: u64,
    /// Whether the partition may hold locks of this transaction.
    is_open: bool,
}

/// The state of one call of a client's transaction.
#[derive(Debug)]
pub(super) struct Coordinator {
    partitions: Partitions,
    asked: Transact,
    log: TxLog,
    results: Vec<Reply>,
    stage: Stage,
    /// The number of outstanding operations.
    waiting: usize,
    keys: Vec<Key>,
    looks: u32,
    /// The keys on which there was a conflict.
    met: Vec<Key>,
    is_in_conflict: bool,
    failure: Option<Failure>,
    parts: Vec<Part>,
    tx: Option<TxId>,
    order: Order,
    /// The number of participants from which locks have been requested.
    wished: usize,
    /// Whether the locks only serve to read a consistent snapshot.
    holds: bool,
    is_committed: bool,
    /// The outcome of a lock request or of the decision is unknown, so the id must not be released.
    is_lost: bool,
    value_bytes_max: usize,
}

impl Coordinator {
    pub(super) fn new(partitions: Partitions, asked: Transact, value_bytes_max: usize) -> Coordinator {
        Coordinator {
            partitions,
            log: asked.log.clone(),
            order: if asked.conflicts > 0 { Order::FirstAlone } else { Order::AtOnce },
            wished: 0,
            asked,
            results: Vec::new(),
            stage: Stage::Reading,
            waiting: 0,
            keys: Vec::new(),
            looks: 0,
            met: Vec::new(),
            is_in_conflict: false,
            failure: None,
            parts: Vec::new(),
            tx: None,
            holds: false,
            is_committed: false,
            is_lost: false,
            value_bytes_max,
        }
    }

    /// The request for a retry, if this call contains the whole transaction so that the server can retry it.
    pub(super) fn anew(&self) -> Option<Transact> {
        let is_whole = self.asked.log.entries.is_empty() && self.asked.op.is_none();
        is_whole.then(|| Transact { conflicts: self.asked.conflicts + 1, ..self.asked.clone() })
    }

    /// The transaction's current log.
    pub(super) fn log(&self) -> &TxLog {
        &self.log
    }

    /// Whether nothing is left to do.
    pub(super) fn is_over(&self) -> bool {
        self.stage == Stage::Over
    }

    /// The phase to report. `None` from the release of the locks on.
    pub(super) fn phase(&self) -> Option<TxPhase> {
        Some(match self.stage {
            Stage::Reading => TxPhase::Read,
            Stage::Looking | Stage::Holding => TxPhase::Validate,
            Stage::Installing => TxPhase::Install,
            Stage::Naming | Stage::Locking | Stage::Arming => TxPhase::Lock,
            Stage::Resolving => TxPhase::LookUp,
            Stage::Deciding => TxPhase::Decide,
            Stage::Ending | Stage::Over => return None,
        })
    }

    fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    fn ask(&mut self, stage: Stage, wanted: Vec<(usize, PartitionId, Ask)>) -> Vec<Act> {
        self.stage = stage;
        self.waiting = wanted.len();
        vec![Act::Ask(wanted)]
    }

    fn read(&mut self, stage: Stage) -> Vec<Act> {
        // After a conflict, wait for pending writers: a value that is about to change would conflict again.
        let is_patient = stage == Stage::Reading && self.asked.conflicts > 0;
        let ask = |k: &Key| if is_patient { Ask::Await(k.clone()) } else { Ask::Read(k.clone()) };
        let read = |(i, k): (usize, &Key)| (i, self.partition(k), ask(k));
        let reads = self.keys.iter().enumerate().map(read).collect();
        self.ask(stage, reads)
    }

    /// Starts the call.
    pub(super) fn begin(&mut self) -> Vec<Act> {
        self.keys = self.log.missing(&self.asked.steps);
        if self.locks_before_reading() {
            self.order = Order::BeforeReading;
            let all: BTreeSet<&Key> = self.asked.steps.iter().map(|s| &s.key).collect();
            let keys = all.into_iter().map(|k| (k.clone(), Seen::Any, Intent::Keep)).collect();
            return self.begin_locking(keys);
        }
        if self.keys.is_empty() { self.execute() } else { self.read(Stage::Reading) }
    }

    /// Handles the result of the submitted operation with index `at`.
    pub(super) fn on_end(&mut self, at: usize, end: End) -> Vec<Act> {
        self.waiting = self.waiting.saturating_sub(1);
        match self.stage {
            Stage::Reading | Stage::Looking | Stage::Holding => self.note_read(at, end),
            Stage::Locking | Stage::Arming => self.note_lock(at, end),
            Stage::Installing => return self.on_installed(end),
            Stage::Deciding => return self.on_decided(end),
            Stage::Resolving => return self.on_resolved(&end),
            Stage::Ending => return self.on_ended(at, &end),
            Stage::Naming | Stage::Over => return Vec::new(),
        }
        if self.waiting > 0 {
            return Vec::new();
        }
        match self.stage {
            Stage::Reading => self.on_all_read(),
            Stage::Looking => self.on_looked(),
            Stage::Holding if self.holds => self.decide(),
            Stage::Holding => self.arm(),
            Stage::Naming
            | Stage::Locking
            | Stage::Arming
            | Stage::Installing
            | Stage::Deciding
            | Stage::Resolving
            | Stage::Ending
            | Stage::Over => self.on_locked(),
        }
    }

    fn note_read(&mut self, at: usize, end: End) {
        let Some(key) = self.keys.get(at) else { return };
        let End::Outcome(Outcome::Read { version, value }) = end else {
            self.failure = self.failure.take().or(Some(failure(&end)));
            return;
        };
        let holds = if self.stage == Stage::Reading {
            self.log.note(key, version, value)
        } else {
            self.log.renew(key, version, value)
        };
        if !holds && self.stage != Stage::Holding {
            self.is_in_conflict = true;
            self.met.push(key.clone());
        }
    }

    fn on_all_read(&mut self) -> Vec<Act> {
        if let Some(f) = self.failure.take() {
            return self.finish(Reply::Failed(f));
        }
        if self.is_in_conflict {
            return self.conflict();
        }
        // A new read-only transaction gets a consistent snapshot by reading until two rounds agree.
        let is_reader = self.asked.only_reads || self.asked.steps.iter().all(|s| s.change.is_none());
        if is_reader && self.asked.log.entries.is_empty() && (self.asked.commit || self.asked.only_reads) {
            if self.keys.len() > 1 {
                return self.read(Stage::Looking);
            }
            self.log.is_of_one_moment = true;
        }
        self.execute()
    }

    fn on_looked(&mut self) -> Vec<Act> {
        if let Some(f) = self.failure.take() {
            return self.finish(Reply::Failed(f));
        }
        // Reads that the client has seen must still be valid. Reads made only in this call can be repeated.
        let is_fresh = self.asked.log.entries.is_empty() && self.results.is_empty();
        if !core::mem::take(&mut self.is_in_conflict) {
            self.log.is_of_one_moment = true;
            return if is_fresh { self.execute() } else { self.committed(Vec::new()) };
        }
        if !is_fresh {
            return self.conflict();
        }
        self.met.clear();
        self.looks += 1;
        if self.looks < LOOKS_MAX {
            return self.read(Stage::Looking);
        }
        // The keys keep changing, so lock them briefly.
        self.holds = true;
        self.order = Order::BeforeReading;
        let held = self.log.reads().map(|(k, _)| (k.clone(), Seen::Any, Intent::Keep)).collect();
        self.begin_locking(held)
    }

    /// Executes the steps, once all their keys have been read.
    fn execute(&mut self) -> Vec<Act> {
        match self.log.execute(&self.asked.steps, self.value_bytes_max) {
            Ok(results) => self.results = results,
            Err(f) => return self.finish(Reply::Failed(f)),
        }
        if !self.asked.commit {
            return self.reply(TxOutcome::Open);
        }
        match self.log.failed.clone() {
            Some(key) => self.reply(TxOutcome::Failed(key)),
            None => self.commit(),
        }
    }

    fn commit(&mut self) -> Vec<Act> {
        let writes = self.log.writes().map(|(k, s, i)| (k.clone(), s, i));
        let reads = self.log.reads().map(|(k, s)| (k.clone(), s, Intent::Keep));
        let all: Vec<(Key, Seen, Intent)> = writes.chain(reads).collect();
        let is_reader = all.first().is_none_or(|(_, _, i)| *i == Intent::Keep);
        if is_reader {
            if all.len() <= 1 || self.log.is_of_one_moment {
                return self.committed(Vec::new());
            }
            self.keys = all.into_iter().map(|(k, _, _)| k).collect();
            return self.read(Stage::Looking);
        }
        let first = self.decider(&all);
        if all.iter().all(|(k, _, _)| self.partition(k) == first) {
            let action = Action::Commit { keys: all, op: self.asked.op };
            return self.ask(Stage::Installing, vec![(0, first, Ask::Do(action))]);
        }
        self.begin_locking(all)
    }

    fn on_decided(&mut self, end: End) -> Vec<Act> {
        let mut acts = match end {
            End::Outcome(Outcome::Applied(Answer::Done { .. })) if self.holds => {
                self.is_committed = true;
                self.log.is_of_one_moment = true;
                if self.failure.is_some() { self.failed() } else { Vec::new() }
            }
            End::Outcome(Outcome::Applied(Answer::Done { .. })) => {
                self.is_committed = true;
                let of = |p: &Part| {
                    let written = p.keys.iter().filter(|(_, _, i)| *i != Intent::Keep);
                    written.map(|(k, _, _)| (k.clone(), p.version)).collect::<Vec<_>>()
                };
                let versions = self.parts.iter().flat_map(of).collect();
                self.committed(versions)
            }
            // An earlier attempt of this commit succeeded, under another transaction id.
            End::Outcome(Outcome::Applied(Answer::Committed)) => self.committed(Vec::new()),
            End::Outcome(Outcome::Applied(_)) => {
                // The transaction was aborted, because it held its locks for too long.
                self.met.clear();
                self.conflict()
            }
            End::Unavailable(_) | End::Denied(_) => {
                self.failure = Some(failure(&end));
                self.failed()
            }
            End::Unknown(_) | End::Outcome(_) => {
                // Transaction recovery resolves the remaining locks.
                self.is_lost = true;
                return self.finish(Reply::Failed(failure(&end)));
            }
        };
        if self.stage != Stage::Resolving {
            acts.extend(self.end_locks());
        }
        acts
    }

    fn failed(&mut self) -> Vec<Act> {
        self.failure.take().map(|f| Act::Reply(Reply::Failed(f))).into_iter().collect()
    }

    fn over(&mut self) -> Vec<Act> {
        self.stage = Stage::Over;
        let mut acts: Vec<Act> =
            self.tx.take().filter(|_| !self.is_lost).map(Act::Forget).into_iter().collect();
        if core::mem::take(&mut self.holds) && self.is_committed {
            self.is_committed = false;
            acts.extend(self.execute());
        }
        acts
    }

    fn on_installed(&mut self, end: End) -> Vec<Act> {
        match end {
            End::Outcome(Outcome::Applied(Answer::Done { version, .. })) => {
                let versions = self.log.writes().map(|(k, _, _)| (k.clone(), version)).collect();
                self.committed(versions)
            }
            End::Outcome(Outcome::Applied(Answer::Committed)) => self.committed(Vec::new()),
            End::Outcome(Outcome::Applied(Answer::Conflict(keys))) => {
                self.met = keys;
                self.conflict()
            }
            End::Denied(Denial::Locked) | End::Outcome(Outcome::Applied(_)) => {
                self.met = self.log.writes().map(|(k, _, _)| k.clone()).collect();
                self.conflict()
            }
            other @ (End::Outcome(_) | End::Unavailable(_) | End::Denied(_) | End::Unknown(_)) => {
                self.finish(Reply::Failed(failure(&other)))
            }
        }
    }

    /// Handles a conflict. For a retried commit, the cause may be that the earlier attempt succeeded.
    fn conflict(&mut self) -> Vec<Act> {
        let written = self.log.writes().next().map(|(k, _, _)| self.partition(k));
        if self.asked.is_repeated
            && let (Some(op), Some(id)) = (self.asked.op, written)
        {
            return self.ask(Stage::Resolving, vec![(0, id, Ask::Do(Action::Resolve { op }))]);
        }
        let met = core::mem::take(&mut self.met);
        self.stage = Stage::Over;
        vec![Act::Conflict(met)]
    }

    fn on_resolved(&mut self, end: &End) -> Vec<Act> {
        let mut acts = match end {
            End::Outcome(Outcome::Applied(Answer::Committed)) => self.committed(Vec::new()),
            End::Outcome(Outcome::Applied(_)) => vec![Act::Conflict(core::mem::take(&mut self.met))],
            other @ (End::Outcome(_) | End::Unavailable(_) | End::Denied(_) | End::Unknown(_)) => {
                let waited =
                    if let End::Unavailable(w) | End::Unknown(w) = other { *w } else { Default::default() };
                vec![Act::Reply(Reply::Failed(Failure::Unknown { waited }))]
            }
        };
        acts.extend(self.end_locks());
        acts
    }

    /// Fills in the version of each write, and replies that the transaction has committed.
    fn committed(&mut self, versions: Vec<(Key, u64)>) -> Vec<Act> {
        let of: BTreeMap<&Key, u64> = versions.iter().map(|(k, v)| (k, *v)).collect();
        for (step, result) in self.asked.steps.iter().zip(&mut self.results) {
            if let Reply::Changed { version, .. } = result {
                *version = of.get(&step.key).copied().unwrap_or(*version);
            }
        }
        self.reply(TxOutcome::Committed(versions))
    }

    fn reply(&mut self, outcome: TxOutcome) -> Vec<Act> {
        let log = if outcome == TxOutcome::Open { self.log.clone() } else { TxLog::default() };
        let results = core::mem::take(&mut self.results);
        self.finish(Reply::Transacted(Box::new(Transacted { log, results, outcome })))
    }

    fn finish(&mut self, reply: Reply) -> Vec<Act> {
        self.stage = Stage::Over;
        vec![Act::Reply(reply)]
    }
}

fn failure(end: &End) -> Failure {
    match end {
        End::Unavailable(waited) => Failure::Unavailable { waited: *waited },
        End::Unknown(waited) => Failure::Unknown { waited: *waited },
        End::Denied(Denial::Full) => Failure::Full,
        End::Denied(_) | End::Outcome(_) => Failure::Busy,
    }
}
