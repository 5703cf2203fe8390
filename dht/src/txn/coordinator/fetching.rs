//! Reads a set of keys for a transaction's coordinator, without using more memory for values than it has
//! reserved.
//!
//! The coordinator starts a *round* of reads with `read`, passes each result to `on_fetch_result`, and gets
//! all keys at once in `on_fetched`.
//!
//! The size of a value is not known before it is read. So the first read of each key has a small limit, and a
//! leader reports only the size of a larger value. Those values are read again once the memory for all of
//! them is reserved.
//!
//! For example, a call reads `a` (100 bytes), `b` (1 MiB) and `c` (2 MiB). The first reads return `a` and two
//! sizes. The coordinator reserves 3 MiB, and reads `b` and `c` with their sizes as limits. If `c` has grown
//! to 3 MiB meanwhile, it is omitted again, and its third read has a limit of 6 MiB.
//!
//! Invariants:
//! 1. At most [`READS_IN_FLIGHT_MAX`] reads are in flight, and none is begun after one has failed.
//! 2. A value is kept only if a step needs it.

use super::{Coordinator, CoordinatorOutput, Stage, not_applied};
use crate::gateway::{GatewayOp, OperationResult};
use crate::txn::quota::{CALL_VALUE_BYTES, READS_IN_FLIGHT_MAX, STEP_VALUE_BYTES};
use messages::api::Failure;
use messages::message::{AttemptResult, Rejection};
use messages::tx::KeyState;
use std::collections::{BTreeMap, VecDeque};
use store::Key;

/// The keys of a round, and what was read.
pub(super) type Fetched = Vec<(Key, KeyState)>;

#[derive(Debug)]
struct Read {
    key: Key,
    /// The largest value to send. It is zero if the version is enough.
    value_bytes_max: usize,
    /// Whether a leader has already answered with the value's size instead of the value.
    was_omitted: bool,
}

/// A round in progress.
#[derive(Debug, Default)]
pub(super) struct Fetch {
    reads: Vec<Read>,
    /// The indexes of the reads that have yet to be submitted.
    queued: VecDeque<usize>,
    in_flight: usize,
    /// The indexes of the reads whose values were too large.
    omitted: Vec<usize>,
    /// The memory that the omitted values need: the sum of the limits of all repeated reads.
    large_bytes: usize,
    /// How much of that has been requested with `CoordinatorOutput::Reserve`.
    reserved_bytes: usize,
    fetched: Fetched,
    failure: Option<Failure>,
}

impl Fetch {
    /// Keeps the result of a read, prepares its repetition, or fails the round.
    fn record(&mut self, index: usize, result: OperationResult) {
        if let OperationResult::Answered(AttemptResult::ValueOmitted { version, size_bytes, .. }) = result {
            let needs_value = self.reads[index].value_bytes_max > 0;
            if needs_value {
                self.read_again(index, size_bytes);
            } else {
                self.keep(index, KeyState::without_value(version));
            }
        } else if let OperationResult::Answered(AttemptResult::TxRead { version, value, .. }) = result {
            self.keep(index, KeyState::of(version, value));
        } else {
            self.fail(not_applied(&result));
        }
    }

    fn keep(&mut self, index: usize, state: KeyState) {
        if self.failure.is_none() {
            self.fetched.push((self.reads[index].key.clone(), state));
        }
    }

    /// Prepares another read of an omitted value of this size, with a larger limit.
    fn read_again(&mut self, index: usize, size_bytes: u64) {
        let read = &mut self.reads[index];
        // A value that keeps growing would never fit a limit of its last size.
        let factor = if read.was_omitted { 2 } else { 1 };
        read.was_omitted = true;
        read.value_bytes_max = usize::try_from(size_bytes).unwrap_or(usize::MAX).saturating_mul(factor);
        self.omitted.push(index);
    }

    fn fail(&mut self, failure: Failure) {
        self.failure.get_or_insert(failure);
        self.queued = VecDeque::new();
        self.omitted = Vec::new();
        self.fetched = Vec::new();
    }
}

impl Coordinator {
    /// Starts a round of reads.
    pub(super) fn read(&mut self, stage: Stage, keys: Vec<Key>) {
        // Values are needed only to execute the steps, which has happened if `results` is set. The stages
        // `Rereading` and `Validating` only check that keys are unchanged, for which their versions are
        // enough.
        let needs_values = self.results.is_none()
            && !keys.is_empty()
            && stage != Stage::Rereading
            && stage != Stage::Validating;
        let mut wants_value = BTreeMap::new();
        if needs_values {
            // The first step on a key decides, because later ones see what it has read or written.
            for step in &self.call.request.steps {
                wants_value.entry(&step.key).or_insert_with(|| !step.needs_only_version());
            }
        }
        // The limit of a first read: a fixed amount for each key, and an equal share of an allowance for the
        // whole call.
        let limit_bytes = STEP_VALUE_BYTES + CALL_VALUE_BYTES / wants_value.len().max(1);
        let read = |key| {
            let value_bytes_max = if wants_value.get(&key) == Some(&true) { limit_bytes } else { 0 };
            Read { key, value_bytes_max, was_omitted: false }
        };
        self.stage = stage;
        self.fetch = Some(Fetch {
            queued: (0..keys.len()).collect(),
            fetched: Vec::with_capacity(keys.len()),
            reads: keys.into_iter().map(read).collect(),
            ..Fetch::default()
        });
        self.continue_fetch();
    }

    /// Handles the result of the read with this index in `Fetch::reads`.
    pub(super) fn on_fetch_result(&mut self, index: usize, result: OperationResult) {
        let Some(fetch) = &mut self.fetch else { return };
        // The client gets the log position at which it has read in each partition, the *read point*, in the
        // reply's `trailer`. If it later sends its commit twice, the partition can tell whether it would
        // still remember a first copy, because every copy comes after that position. A read in the committing
        // call may itself come after a first copy, so it is not recorded.
        if let OperationResult::Answered(
            AttemptResult::TxRead { point, .. } | AttemptResult::ValueOmitted { point, .. },
        ) = result
            && !self.call.request.commit
        {
            let partition = self.partitions.locate(fetch.reads[index].key.as_bytes()).0;
            self.log.trailer.read_points.insert(partition, point);
        }
        fetch.in_flight -= 1;
        // A transaction that is retried after a conflict has a `turn`: its place in the leaders' queues for
        // its keys, where older transactions come first (`txn::reservations`). `Locked` then means that this
        // read has waited there for too long. The failure tells the client its place, so that it keeps that
        // place when it tries again.
        if let Some(turn) = self.call.turn
            && result == OperationResult::Rejected(Rejection::Locked)
        {
            fetch.fail(Failure::Queued { place: turn.started_us });
        }
        fetch.record(index, result);
        self.continue_fetch();
    }

    /// Handles the result of [`CoordinatorOutput::Reserve`].
    pub(in crate::txn) fn on_reserved(&mut self, result: Result<(), Failure>) {
        if let (Some(fetch), Err(failure)) = (&mut self.fetch, result) {
            fetch.fail(failure);
        }
        self.continue_fetch();
    }

    /// Takes the round's next step: reserves memory for the omitted values, submits queued reads, or ends the
    /// round.
    fn continue_fetch(&mut self) {
        let Some(fetch) = &mut self.fetch else { return };
        if fetch.failure.is_none() {
            // All sizes are collected first. Calls that reserved one value at a time could all fail halfway.
            if fetch.in_flight == 0 && fetch.queued.is_empty() {
                let sizes = fetch.omitted.iter().map(|index| fetch.reads[*index].value_bytes_max);
                fetch.large_bytes = sizes.fold(fetch.large_bytes, usize::saturating_add);
                fetch.queued.extend(fetch.omitted.drain(..));
            }
            if fetch.large_bytes > fetch.reserved_bytes {
                fetch.reserved_bytes = fetch.large_bytes;
                return self.outputs.push_back(CoordinatorOutput::Reserve(fetch.large_bytes));
            }
        }
        // After a conflict, wait for pending writers: a value that is about to change would conflict again.
        let waits_for_locks = self.stage == Stage::Reading && self.call.request.conflicts > 0;
        while fetch.in_flight < READS_IN_FLIGHT_MAX
            && let Some(index) = fetch.queued.pop_front()
        {
            let Read { key, value_bytes_max, .. } = &fetch.reads[index];
            let partition = self.partitions.locate(key.as_bytes()).0;
            // A read waits for its turn only at the keys that the transaction reserves until its commit.
            let turn = if self.call.request.reserved_keys.contains(key) { self.call.turn } else { None };
            let read = GatewayOp::TxRead {
                key: key.clone(),
                waits_for_locks,
                value_bytes_max: *value_bytes_max,
                turn,
            };
            self.outputs.push_back(CoordinatorOutput::Submit(index, partition, read));
            fetch.in_flight += 1;
        }
        // Even a failed round waits for its reads, whose results the next round would take for its own.
        if fetch.in_flight > 0 {
            return;
        }
        if let Some(Fetch { failure, fetched, .. }) = self.fetch.take() {
            self.on_fetched(failure.map_or(Ok(fetched), Err));
        }
    }
}
