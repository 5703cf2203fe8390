//! The state machine that executes one request of a transaction across partitions. `crate::txn` drives it: it
//! carries out each [`CoordinatorOutput`], and reports the results back.
//!
//! A key that a call's steps name and its transaction log lacks is a *new key*. The commit is a two-phase
//! commit: the partitions lock their keys and store the new values in the locks, as write intents, and then
//! one entry in the decision partition, the conclusion, commits.
//!
//! The denial of a commit must hold for all its sendings. The decision partition recognises the sendings by
//! the commit's id, but forgets old ids. A commit copes with that in one of two ways:
//!
//! - It carries a point, which shows whether the id can have been forgotten. All its sendings are handled
//!   alike (`once`).
//! - It has no point, and the client marks each later sending as a *repetition*. If a repetition cannot
//!   commit, `resolve` logs a fence, whose result shows whether an earlier sending has committed, and replies
//!   accordingly (`resolving`).
//!
//! A run works in rounds: it submits operations, and takes its next step when all of them have a result. It
//! knows nothing of nodes or time. This file starts a run, passes each round's results to its `Stage`, and
//! ends the run. The stages are in the submodules: `fetching` runs a round of reads, `reading` reads without
//! locks, `plan` says what to ask of each partition, and `locking` and `deciding` are the two phases of the
//! commit. `ranges` checks what the transaction has listed, `placing` collects its places for watchers, and
//! `kind` tells the kinds of commits apart.
//!
//! For example, one call adds to `a` in partition 3 and to `b` in partition 9, and commits:
//!
//! | stage | partition 3, which decides | partition 9 |
//! |---|---|---|
//! | `AllocatingId` | its session for decisions gives the transaction an id | its session is opened |
//! | `Locking` | a read shows that it has a quorum, unless it has just answered | `Prepare` locks `b`, with the sum as its write intent |
//! | `Deciding` | `Conclude` writes `a` and the decision, and the client gets its reply | |
//! | `Unlocking` | | `FinishTx` applies the intent |
//!
//! A commit within one partition, or within one shared log (`joint`), needs only `Deciding`. A call that does
//! not commit usually needs only `Reading`, and returns what it has read in the log.
//!
//! Invariants:
//! 1. *Committed* is reported only once the decision partition has logged the decision, and not committed
//!    only if that can never happen.
//! 2. What was read under locks is reported only after confirming that the transaction was not aborted.
//! 3. A committed transaction's id is released only when none of its locks is left.
//!
//! Source: `docs/design/transactions.md`.

mod deciding;
mod fetching;
mod joint;
mod kind;
mod locking;
mod once;
mod placing;
mod plan;
mod ranges;
mod reading;
mod resolving;

use super::inquiry::Inquiry;
use super::points;
use super::results::{applied, not_applied};
use crate::context::Context;
use crate::gateway::{GatewayOp, OperationResult};
use core::time::Duration;
use fetching::{Fetch, Fetched};
use kind::CommitKind;
use messages::api::{Failure, Reply, TxOutcome, TxRequest, TxResponse};
use messages::commit::CommitPoint;
use messages::scan::Scan;
use messages::tx::{Turn, TxLog};
use messages::tx_report::TxPhase;
use placing::Placing;
use plan::Participant;
use resolving::OtherSendings;
use ring::{PartitionId, Partitions, RingId};
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use store::transaction::commit_id::ReadPoint;
use store::{EditResult, Key, ObservedState, TxId};

/// What a coordinator asks its driver to do next.
#[derive(Debug)]
pub(super) enum CoordinatorOutput {
    /// Submit this operation, and report its result with the given index.
    Submit(usize, PartitionId, GatewayOp),
    /// Open a session, which deduplicates this node's writes, in each partition of the transaction. Also
    /// allocate a transaction id in the decision partition.
    AllocateId,
    /// Reserve memory, so that the values of this round may have this size in total, and report the result.
    Reserve(usize),
    /// Check the ranges with this sweep, and report its result.
    Sweep(Box<Scan>),
    /// Count a check of the ranges that has ended.
    Checked { has_changed: bool },
    /// Reply to the client.
    Reply(Reply),
    /// Reply that the commit was not applied, unless another sending of it was.
    Inquire(Box<Inquiry>),
    /// Start another run, or report a conflict on these keys if there is no time for one.
    Retry(Vec<Key>),
    /// Start another run at once. There was no conflict.
    Restart,
    /// The transaction's id and decision are no longer needed.
    ReleaseId(TxId),
}

/// What the current round of a run is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for the turn at the prefixes that the call is going to list.
    Queueing,
    /// Reading keys without locks.
    Reading,
    /// Reading the same keys again, to validate the previous reads.
    Validating,
    /// Waiting for the driver to carry out [`CoordinatorOutput::AllocateId`].
    AllocatingId,
    /// The first phase of the commit.
    Locking,
    /// Reading the values that the lock requests have not returned.
    ReadingLocked,
    /// Adding the write intents that the partitions have not computed.
    WritingIntents,
    /// Checking that a transaction without writes still holds its locks.
    Confirming,
    /// Checking that the listed ranges are unchanged.
    Checking,
    /// The second phase of the commit: logging the conclusion.
    Deciding,
    /// Forcing a decision, because the outcome of the commit is unknown.
    Aborting,
    /// Finding out whether an earlier sending of this commit succeeded.
    Resolving,
    /// Looking for a key that this commit would have changed. If it is unchanged, no earlier sending was
    /// applied.
    Rereading,
    /// Asking the decision partition for the places of a committed transaction.
    AskingPlaces,
    /// Releasing the locks, which applies their write intents after a commit.
    Unlocking,
    Done,
}

/// The operations of a round, each with its index.
type Operations = SmallVec<(usize, PartitionId, GatewayOp), 2>;

/// The results of a round, each with the index of its operation.
type Round = SmallVec<(usize, OperationResult), 2>;

/// A call, with what its runs pass on to each other.
#[derive(Clone, Debug)]
pub(super) struct TxCall {
    pub(super) request: TxRequest,
    /// When the call arrived, by the logical clock that orders transactions. The older one wins a conflict
    /// over a lock.
    pub(super) started_us: u64,
    /// After a conflict, a transaction queues for its keys at their leaders, oldest first. This is its place
    /// in those queues (`txn::reservations`).
    pub(super) turn: Option<Turn>,
    /// The round trip to half of the nodes. In conflicts over locks, a transaction over many partitions
    /// counts as older than it is, by a time that depends on this. It is measured when the call arrives, so
    /// that all runs have the same age.
    pub(super) round_trip: Duration,
    /// Whether the decision partition must be locked too, because the coordinator has to compute the writes,
    /// or there are none.
    pub(super) locks_decider: bool,
    /// Keys of the client's log that this node knows to have changed.
    pub(super) overwritten: Vec<Key>,
    /// Whether several of the keys that it reads are being written, so that two rounds of reads would hardly
    /// agree.
    pub(super) is_contended: bool,
    /// Whether it commits, and all its partitions seem to share a log.
    pub(super) shares_log: bool,
}

/// The state of one run.
#[derive(Debug)]
pub(super) struct Coordinator {
    // What to execute.
    call: TxCall,
    kind: CommitKind,

    // Copies of the node's settings, so that a run needs no `Context`. `ring` identifies the cluster.
    partitions: Partitions,
    ring: Option<RingId>,
    value_bytes_max: usize,
    /// The size limit of the keys and values in one partition, which travel in one entry.
    participant_bytes_max: usize,
    /// From this size on, sending a partition its keys and values may take long.
    large_bytes_min: usize,

    // The progress of the run.
    stage: Stage,
    outputs: VecDeque<CoordinatorOutput>,
    /// The results that the current round has so far, and the number of its operations.
    round: Round,
    round_len: usize,
    /// The client's log, with what this run has added to it.
    log: TxLog,
    /// The results of the steps. `Some` also serves as the mark that the steps are executed.
    results: Option<Vec<Reply>>,
    /// The current round, if it is one of reads.
    fetch: Option<Fetch>,
    /// The keys to report if a repeated commit turns out not to be applied.
    conflict_keys: Vec<Key>,
    /// The check of the listed ranges, once it has begun.
    range_check: Option<Box<ranges::Check>>,

    // The commit, starting with the partitions that have its keys.
    participants: Vec<Participant>,
    /// The decision partition. A commit's point names it, and otherwise `plan` chooses it.
    decider: PartitionId,
    /// The id under which it takes locks. A commit that takes none has no id.
    tx: Option<TxId>,
    /// Whether it has asked for a joint entry, which the leader has not declined.
    is_joint: bool,
    /// The version that each key gets if it is written.
    versions: BTreeMap<Key, u64>,
    placing: Placing,

    // The outcome, and what else the reply carries.
    is_committed: bool,
    /// Whether the conclusion has been refused. For a commit with a point, that entry acts as a fence, so
    /// `deny` logs no other.
    is_fenced: bool,
    /// A commit may also edit one collection. This is the result of that edit, once it has committed.
    edited: Option<EditResult>,
    /// The position of the conclusion, which can be the point of further commits.
    next_position: Option<ReadPoint>,
    /// How long the client may use such a point.
    point_lifetime: Duration,
}

impl Coordinator {
    /// Starts a run.
    pub(super) fn begin(ctx: &Context, call: TxCall) -> Box<Coordinator> {
        let mut coordinator = Box::new(Coordinator {
            log: call.request.log.clone(),
            kind: CommitKind::of(&call.request),
            placing: Placing::of(ctx, &call.request),
            call,
            partitions: ctx.partitions,
            ring: ctx.ring,
            value_bytes_max: ctx.config.value_bytes_max,
            participant_bytes_max: ctx.config.payload_bytes_max(),
            large_bytes_min: ctx.config.large_bytes_min(),
            stage: Stage::Reading,
            outputs: VecDeque::new(),
            round: Round::new(),
            round_len: 0,
            results: None,
            fetch: None,
            conflict_keys: Vec::new(),
            range_check: None,
            participants: Vec::new(),
            decider: PartitionId(0),
            tx: None,
            is_joint: false,
            versions: BTreeMap::new(),
            is_committed: false,
            is_fenced: false,
            edited: None,
            next_position: None,
            point_lifetime: points::lifetime(ctx),
        });
        coordinator.start();
        coordinator
    }

    /// Chooses the first stage, or ends the run at once.
    fn start(&mut self) {
        if let Some(point) = self.kind.point() {
            self.decider = point.partition;
        }
        let request = &self.call.request;
        let has_read_other_ring = request.log.trailer.ring.is_some_and(|ring| Some(ring) != self.ring);
        if request.only_releases() {
            // The client has sent an empty commit just to leave the queues for keys (see `TxCall::turn`).
            // That happens when the reply is sent.
            self.end(TxOutcome::Committed(Vec::new()));
        } else if has_read_other_ring && self.is_repetition() {
            // Only the other ring knows whether it has applied the first sending.
            self.fail(Failure::CommitUnknown);
        } else if has_read_other_ring {
            // The versions of another ring may equal this ring's by chance.
            self.end(TxOutcome::Conflict(self.log.entries.keys().cloned().collect()));
        } else if self.is_repetition() && request.has_new_keys() {
            // A new key has no version in the log whose change would stop a second application. So the steps
            // are not executed again, and the run only finds out what became of the earlier sendings.
            self.resolve();
        } else if let (Some(turn), false) = (self.call.turn, request.reserved_prefixes.is_empty()) {
            self.queue_for_prefixes(turn);
        } else if self.locks_before_reading() {
            self.lock();
        } else {
            self.read_new_keys();
        }
    }

    fn read_new_keys(&mut self) {
        self.read(Stage::Reading, self.log.keys_to_read(&self.call.request.steps));
    }

    /// Whether the run begins with locks, so that the keys which it reads under them cannot conflict.
    fn locks_before_reading(&self) -> bool {
        let request = &self.call.request;
        // A condition that has failed in an earlier call rules out the commit.
        let have_conditions_held = request.log.failed.is_none();
        if self.kind.always_concludes() {
            // A commit with a point logs a conclusion in any case, so it locks even if it writes nothing.
            have_conditions_held && request.has_new_keys()
        } else if self.needs_consistent_reads() {
            // This is a transaction's first call, and it only reads. It usually gets consistent results by
            // reading twice. Locks cost log entries, which is worth it only where two rounds of reads would
            // hardly agree. A single read is consistent by itself.
            let expects_changes = request.conflicts > 0 || self.call.is_contended;
            expects_changes && request.steps.len() > 1
        } else {
            // A commit that writes has to lock its keys anyway, so it reads its new keys under those locks.
            request.commit && have_conditions_held && request.may_write() && request.has_new_keys()
        }
    }

    pub(super) fn poll_output(&mut self) -> Option<CoordinatorOutput> {
        self.outputs.pop_front()
    }

    pub(super) fn call(&self) -> &TxCall {
        &self.call
    }

    /// The transaction's current log.
    pub(super) fn log(&self) -> &TxLog {
        &self.log
    }

    /// Whether nothing is left to do.
    pub(super) fn is_done(&self) -> bool {
        self.stage == Stage::Done
    }

    /// Whether the operation in progress is the one that commits.
    pub(super) fn is_deciding(&self) -> bool {
        self.stage == Stage::Deciding
    }

    /// The phase under which a transaction's report lists the current stage. `None` once the run has an
    /// outcome.
    pub(super) fn phase(&self) -> Option<TxPhase> {
        Some(match self.stage {
            Stage::Queueing | Stage::Reading => TxPhase::Read,
            Stage::Validating | Stage::ReadingLocked | Stage::Checking => TxPhase::Validate,
            Stage::AllocatingId | Stage::Locking | Stage::WritingIntents => TxPhase::Lock,
            // Without an id, the commit has taken no locks, and is a single entry.
            Stage::Deciding if self.tx.is_none() => TxPhase::Install,
            Stage::Deciding | Stage::Confirming => TxPhase::Decide,
            Stage::Resolving | Stage::Rereading => TxPhase::LookUp,
            Stage::Aborting | Stage::AskingPlaces | Stage::Unlocking | Stage::Done => return None,
        })
    }

    fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    /// Starts a round.
    fn submit(&mut self, stage: Stage, operations: Operations) {
        self.stage = stage;
        self.round_len = operations.len();
        let submit = |(index, partition, operation)| CoordinatorOutput::Submit(index, partition, operation);
        self.outputs.extend(operations.into_iter().map(submit));
        // No result will arrive to end an empty round.
        if self.round_len == 0 {
            self.on_round(Round::new());
        }
    }

    /// Handles the result of a submitted operation.
    pub(super) fn on_result(&mut self, op_index: usize, result: OperationResult) {
        if self.fetch.is_some() {
            return self.on_fetch_result(op_index, result);
        }
        let result = self.take_place(op_index, result);
        self.round.push((op_index, result));
        if self.round.len() == self.round_len {
            let round = core::mem::take(&mut self.round);
            self.on_round(round);
        }
    }

    /// Passes the results of a complete round to its stage. Rounds of reads end in `on_fetched` instead.
    fn on_round(&mut self, round: Round) {
        let only_result = |mut round: Round| round.pop().expect("the round has one operation").1;
        let handled = match self.stage {
            Stage::Locking | Stage::WritingIntents => self.on_locked(round),
            Stage::Queueing => self.on_queued(&only_result(round)),
            Stage::Checking => self.on_partitions_checked(round),
            Stage::Confirming => self.on_confirmed(&only_result(round)),
            Stage::Deciding if self.is_joint => self.on_decided_jointly(only_result(round)),
            Stage::Deciding => self.on_decided(only_result(round)),
            Stage::Resolving => self.on_resolved(&round),
            Stage::Aborting => return self.on_aborted(&only_result(round)),
            Stage::AskingPlaces => return self.on_places(only_result(round)),
            Stage::Unlocking => return self.on_unlocked(&round),
            Stage::Reading | Stage::Validating | Stage::ReadingLocked | Stage::Rereading => return,
            Stage::AllocatingId | Stage::Done => return,
        };
        if let Err(failure) = handled {
            self.fail(failure);
        }
    }

    /// Like `on_round`, for a complete round of reads.
    fn on_fetched(&mut self, reads: Result<Fetched, Failure>) {
        let handled = match self.stage {
            Stage::Reading => reads.and_then(|reads| self.on_read(reads)),
            Stage::Validating => reads.and_then(|reads| self.on_validated(reads)),
            Stage::ReadingLocked => reads.and_then(|reads| self.on_read_locked(reads)),
            Stage::Rereading => self.on_reread(reads),
            Stage::AllocatingId
            | Stage::Locking
            | Stage::WritingIntents
            | Stage::Queueing
            | Stage::Checking
            | Stage::Confirming
            | Stage::Deciding
            | Stage::Aborting
            | Stage::Resolving
            | Stage::AskingPlaces
            | Stage::Unlocking
            | Stage::Done => return,
        };
        if let Err(failure) = handled {
            self.fail(failure);
        }
    }

    /// Executes the steps, once the log has all values that they need.
    fn execute(&mut self) -> Result<(), Failure> {
        if self.results.is_none() {
            self.results = Some(self.log.execute(&self.call.request.steps, self.value_bytes_max)?);
        }
        Ok(())
    }

    /// Ends a run because keys have changed since they were read, and works out what that means for the other
    /// sendings.
    ///
    /// For example, the client has read `a` at version 5, and `a` now has 8. A version never recurs, so no
    /// sending can commit any more, but one of them may be what wrote version 8. Had the client read `a` as
    /// absent, a delayed sending could still commit after `a` is deleted again.
    fn on_changed(&mut self, keys: Vec<Key>) {
        let logged = &self.call.request.log.entries;
        let has_version = |key| logged.get(key).is_some_and(|e| matches!(e.seen, ObservedState::Version(_)));
        let is_a_version_outdated = keys.iter().any(has_version);
        let sendings = if !is_a_version_outdated {
            OtherSendings::MayStillCommit
        } else if self.stage == Stage::Deciding {
            // The decision partition looks for the commit's id before it compares the keys, so it has not
            // found the id.
            OtherSendings::NotApplied
        } else {
            OtherSendings::MayHaveCommitted
        };
        self.on_conflict(keys, sendings);
    }

    /// Reports a conflict on these keys, unless it turns out that another sending has committed.
    fn on_conflict(&mut self, keys: Vec<Key>, sendings: OtherSendings) {
        if self.is_repetition() {
            // The cause may be that the commit has succeeded before.
            self.conflict_keys = keys;
            self.resolve();
        } else {
            self.deny(conflict(keys), sendings);
            self.unlock();
        }
    }

    /// Ends a run that was aborted, or that has waited too long for these keys.
    fn on_interrupted(&mut self, mut keys: Vec<Key>) {
        // A transaction that lists plain keys also locks a hidden key, as a flag for readers. That key must
        // not be reported to the client.
        keys.retain(|key| !key.is_reserved());
        if self.is_repetition() {
            // An earlier sending may have committed, so the run finds that out instead of trying again.
            self.on_conflict(keys, OtherSendings::MayStillCommit)
        } else {
            // No key is known to have changed, so the same log can still commit.
            self.retry(keys)
        }
    }

    /// Asks the driver for another run, and releases the locks of this one.
    fn retry(&mut self, keys: Vec<Key>) {
        self.outputs.push_back(CoordinatorOutput::Retry(keys));
        self.unlock();
    }

    /// Reports the conflict of a run for whose retry there is no time.
    pub(super) fn give_up(&mut self, keys: Vec<Key>) {
        self.deny(conflict(keys), OtherSendings::MayStillCommit);
    }

    /// Replies to a call that has executed its steps and has nothing to write.
    fn end_without_writes(&mut self) {
        if self.has_unchecked_ranges() {
            return self.check_ranges(Coordinator::end_without_writes);
        }
        let outcome = if !self.call.request.commit {
            TxOutcome::Open
        } else if let Some(key) = &self.log.failed {
            TxOutcome::Failed(key.clone())
        } else {
            TxOutcome::Committed(Vec::new())
        };
        self.end(outcome);
    }

    /// The log with which the client continues an open transaction.
    fn take_log_for_client(&mut self) -> TxLog {
        let mut log = core::mem::take(&mut self.log);
        // A log without reads is valid in any ring.
        let lists = log.has_ranges() || !self.call.request.listed_prefixes.is_empty();
        log.trailer.ring = if log.entries.is_empty() && !lists { None } else { self.ring };
        // The transaction keeps its age in later calls.
        log.trailer.started_us = log.trailer.started_us.or(self.call.turn.map(|turn| turn.started_us));
        // Large values from earlier calls are left out, so that the log stays small.
        log.omit_earlier_values(&self.call.request.steps);
        log
    }

    /// The point that the client can use for its next commit. There is one if this commit had a point, and
    /// its conclusion was logged.
    fn next_point(&self) -> Option<CommitPoint> {
        let point = self.kind.point()?;
        let position = self.next_position?;
        Some(CommitPoint { position, started_us: None, ..point })
    }

    /// Reports the outcome of the call, and releases the locks.
    fn end(&mut self, outcome: TxOutcome) {
        let is_open = outcome == TxOutcome::Open;
        let log = if is_open { self.take_log_for_client() } else { TxLog::default() };
        let mut results = self.results.take().unwrap_or_default();
        if matches!(outcome, TxOutcome::Conflict(_) | TxOutcome::Denied(_)) {
            // The results may rest on values that never existed at the same instant.
            results = Vec::new();
        }
        let is_denial = self.depends_on_other_sendings(&outcome);
        let reply = Reply::from(TxResponse {
            log,
            results,
            outcome,
            edited: self.edited.take(),
            next_point: self.next_point(),
            point_lifetime: self.point_lifetime,
            turn: self.call.turn,
        });
        if is_denial {
            self.deny(reply, OtherSendings::MayStillCommit);
        } else {
            self.outputs.push_back(CoordinatorOutput::Reply(reply));
        }
        self.unlock();
    }

    /// Whether this outcome may be reported only through `deny`, which makes sure that it holds for all
    /// sendings.
    fn depends_on_other_sendings(&self, outcome: &TxOutcome) -> bool {
        // A condition on a key of the client's log fails in every sending alike. A condition on any other key
        // may have failed only because another sending has written that key, or may hold for a later sending.
        let may_differ = matches!(outcome, TxOutcome::Failed(_)) && self.call.request.has_new_keys();
        // A commit with a point is reported as not applied only after the decision partition has recorded
        // that.
        let needs_record = self.kind.always_concludes() && !matches!(outcome, TxOutcome::Committed(_));
        may_differ || needs_record
    }

    /// Ends a run with a failure. The run must have proposed no conclusion, or one that is known not to have
    /// committed.
    pub(super) fn fail(&mut self, failure: Failure) {
        if failure == Failure::Full && self.is_repetition() && self.stage != Stage::Resolving {
            // A ring that is out of memory refuses the writes before it looks for the id, so the first
            // sending may have committed. `resolve` finds that out, unless the run has failed in that very
            // stage.
            return self.resolve();
        }
        if may_hide_commit(&failure) {
            self.deny(Reply::Failed(failure), OtherSendings::MayStillCommit);
        } else {
            self.outputs.push_back(CoordinatorOutput::Reply(Reply::Failed(failure)));
        }
        self.unlock();
    }
}

/// Whether another sending may have caused this failure by committing, for example by filling the ring. Every
/// further sending would then fail in the same way, so the client could never find out that its commit was
/// applied.
fn may_hide_commit(failure: &Failure) -> bool {
    matches!(
        failure,
        Failure::Full
            | Failure::QuotaExceeded
            | Failure::TooMuchEdited { .. }
            | Failure::TooMuchRead { .. }
            | Failure::ResponseTooLarge { .. }
            | Failure::ValueTooLong { .. }
    )
}

fn conflict(keys: Vec<Key>) -> Reply {
    TxResponse::ended(TxOutcome::Conflict(keys)).into()
}
