//! What one run of a transaction has done with plain keys, and what it has seen. A run calls the
//! application's *closure* once.
//!
//! The *log* is the transaction log, which each call sends and gets back extended. Three shortcuts save calls
//! and bytes. Small puts and additions wait in `unsent`. A retry prefetches the keys of the last run. And
//! once the log is long, keys are read without it, and read again with it later.
//!
//! A run that ends in an error commits nothing, but the error may stem from reads that never held together.
//! So `validate` reads the keys again, and replays the calls that wrote, to see whether the results are the
//! same.
//!
//! Invariant: every read that the closure has seen is in the log before any write is, and before the commit.

use super::failure::not_committed;
use super::log::{Log, OPERATIONS_PER_CALL_MAX, Reads, check_answers};
use super::points::LARGE_COMMIT_BYTES;
use super::unsent::{Unsent, covers, must_precede};
use crate::batch::{Answer, Answers, Operation};
use crate::error::Error;
use prost::Message;
use proto::operations::OperationKind;
use proto::v1::{ItemRange, ItemRangeResult};
use std::collections::BTreeSet;

/// A longer log is not sent with further reads, because their traffic would grow quadratically.
const CARRIED_LOG_BYTES_MAX: usize = 2048;
/// A node may be set to refuse a longer key.
const UNSENT_KEY_BYTES_MAX: usize = 1024;

/// The keys that a run is expected to need. They are fetched in one call.
#[derive(Clone, Debug, Default)]
pub(super) struct Prefetch {
    pub(super) keys: BTreeSet<String>,
    /// Whether to read them from one state. A run that needs no other keys and commits no write then cannot
    /// conflict.
    pub(super) together: bool,
}

#[derive(Debug)]
pub(super) struct PlainPart {
    log: Log,
    /// A copy of the log from before its first write, if it has reserved keys or ranges. Committing that copy
    /// ends the reservations.
    reserving: Option<Log>,
    prefetch: Prefetch,
    /// The fetched keys, including those that were only prefetched.
    reads: Reads,
    /// The keys that were read without the log. `complete_log` adds them to it.
    unlogged: Vec<String>,
    /// The keys that were read from one state.
    consistent: BTreeSet<String>,
    /// The keys on whose stored state some result depends. A key that was only prefetched is not among them.
    used: BTreeSet<String>,
    /// Whether the log has a range.
    has_listed: bool,
    /// The keys that the run has written, which `reads` can no longer answer. An unsent addition does not
    /// count yet.
    written: BTreeSet<String>,
    unsent: Unsent,
    /// The calls that have written or have read a write, for replaying them.
    calls: Vec<(Vec<Operation>, Answers)>,
}

impl PlainPart {
    pub(super) fn new(log: Log, prefetch: Prefetch) -> PlainPart {
        PlainPart {
            log,
            reserving: None,
            prefetch,
            reads: Reads::new(),
            unlogged: Vec::new(),
            consistent: BTreeSet::new(),
            used: BTreeSet::new(),
            written: BTreeSet::new(),
            has_listed: false,
            unsent: Unsent::default(),
            calls: Vec::new(),
        }
    }

    /// Runs operations in order. Gets of unwritten keys are answered from `reads`, and small puts wait for
    /// the commit. The node evaluates anything else.
    pub(super) async fn run(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
        if operations.iter().all(|o| o.is_get() && !self.is_written(o.key())) {
            let keys: BTreeSet<String> = operations.iter().map(|o| o.key().to_owned()).collect();
            self.fetch(keys.clone()).await?;
            self.used.extend(keys);
            return Ok(operations.iter().filter_map(|o| self.reads.get(o.key()).cloned()).collect());
        }
        if operations.iter().all(can_wait_for_commit) {
            self.written.extend(operations.iter().map(|put| put.key().to_owned()));
            operations.iter().for_each(|put| self.unsent.put(put));
            // A write has no version before its commit.
            return Ok(vec![Ok(Answer { version: 0, value: None, existed: true }); operations.len()]);
        }
        // The unsent puts go first. An addition goes only if these operations need its key, because sending
        // it reads that key and so can cause a conflict.
        let keys: BTreeSet<&str> = operations.iter().map(Operation::key).collect();
        let mut needed = self.unsent.select(|key| keys.contains(key) || !self.unsent.has_addition(key));
        needed.retain(|write| must_precede(write, operations));
        self.send_unsent(&needed).await?;
        let mut answers = self.send(operations).await?;
        self.unsent.remove_overwritten(operations, &mut answers);
        Ok(answers)
    }

    pub(super) fn add(&mut self, addition: &Operation) {
        self.unsent.add(addition);
    }

    /// Lists one page of keys, or counts them.
    pub(super) async fn read_range(&mut self, range: ItemRange) -> Result<ItemRangeResult, Error> {
        // A listing is no snapshot, so reading the other keys from one state would spare no validation.
        self.prefetch.together = false;
        self.send_unsent(&self.unsent.select(|key| covers(&range, key))).await?;
        let result = self.log.read_range(range).await?;
        self.has_listed = true;
        self.note_reservation();
        Ok(result)
    }

    /// Completes the log, and returns the writes that the commit has to carry.
    pub(super) async fn take_for_commit(&mut self) -> Result<Vec<Operation>, Error> {
        self.complete_log().await?;
        // The commit cannot carry them all. Puts go into the log first, because they read nothing.
        if self.unsent.iter().count() > OPERATIONS_PER_CALL_MAX {
            self.send_unsent(&self.unsent.select(|key| !self.unsent.has_addition(key))).await?;
            let surplus = self.unsent.iter().count().saturating_sub(OPERATIONS_PER_CALL_MAX);
            self.send_unsent(&Vec::from_iter(self.unsent.iter().take(surplus).cloned())).await?;
        }
        let writes = self.unsent.take();
        let additions = writes.iter().filter(|write| !write.is_unconditional_put());
        self.written.extend(additions.map(|addition| addition.key().to_owned()));
        Ok(writes)
    }

    /// Moves these unsent writes into the log.
    async fn send_unsent(&mut self, writes: &[Operation]) -> Result<(), Error> {
        for part in writes.chunks(OPERATIONS_PER_CALL_MAX) {
            let answers = self.send(part).await?;
            // A write that has failed stays, with the later ones of its key, so that the closure cannot
            // commit without it.
            let mut failed = BTreeSet::new();
            for (write, answer) in part.iter().zip(&answers) {
                if answer.is_err() {
                    failed.insert(write.key());
                } else if !failed.contains(write.key()) {
                    self.unsent.remove_first(write.key());
                }
            }
            check_answers(part, &answers)?;
        }
        Ok(())
    }

    /// Runs all operations of a transaction, and fails if one of them does. Its errors need no validation,
    /// because each follows from the state of one key.
    pub(super) async fn prepare(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
        let mut answers = Vec::with_capacity(operations.len());
        for part in operations.chunks(OPERATIONS_PER_CALL_MAX) {
            answers.extend(self.log.execute(part).await?);
        }
        check_answers(operations, &answers)?;
        self.written.extend(operations.iter().filter(|o| !o.is_get()).map(|o| o.key().to_owned()));
        Ok(answers)
    }

    pub(super) fn log(&self) -> &Log {
        &self.log
    }

    pub(super) fn has_reads(&self) -> bool {
        !self.used.is_empty() || self.has_listed
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.written.is_empty() || !self.unsent.is_empty()
    }

    fn is_written(&self, key: &str) -> bool {
        self.written.contains(key) || self.unsent.contains(key)
    }

    /// Must follow each read with the log, because in a retry such a read reserves its keys.
    fn note_reservation(&mut self) {
        if self.log.is_retried() && self.calls.is_empty() {
            self.reserving = Some(self.log.clone());
        }
    }

    /// Adds the keys to `reads`, with all of `prefetch` if one of those is needed or they are to be read
    /// together. The flag of `Log::read` says whether to read from one state.
    async fn fetch(&mut self, mut keys: BTreeSet<String>) -> Result<(), Error> {
        let together = core::mem::take(&mut self.prefetch.together);
        if together || !keys.is_disjoint(&self.prefetch.keys) {
            keys.append(&mut self.prefetch.keys);
        }
        keys.retain(|key| !self.reads.contains_key(key) && !self.is_written(key));
        let listed: Vec<String> = keys.iter().cloned().collect();
        // A long log is left out, and an empty one takes its place. That is allowed only before the first
        // write (see the invariant).
        if self.calls.is_empty() && self.log.wire_bytes() > CARRIED_LOG_BYTES_MAX {
            self.reads.extend(self.log.separate_for_reads().read(listed, false).await?);
            self.unlogged.extend(keys);
        } else if together && keys.len() <= OPERATIONS_PER_CALL_MAX {
            self.reads.extend(self.log.read(listed, true).await?);
            self.consistent = keys;
        } else {
            self.reads.extend(self.log.read(listed, false).await?);
            if !keys.is_empty() {
                self.note_reservation();
            }
        }
        Ok(())
    }

    /// Runs operations against the log, in one call.
    async fn send(&mut self, operations: &[Operation]) -> Result<Answers, Error> {
        // Only a log's first call can read one state, so that prefetch comes before any write.
        self.fetch(BTreeSet::new()).await?;
        self.complete_log().await?;
        let answers = self.log.execute(operations).await?;
        for operation in operations {
            if !operation.is_unconditional_put() && !self.written.contains(operation.key()) {
                self.used.insert(operation.key().to_owned());
            }
            if !operation.is_get() {
                self.written.insert(operation.key().to_owned());
            }
        }
        self.calls.push((operations.to_vec(), answers.clone()));
        Ok(answers)
    }

    /// Reads the keys in `unlogged` again, into the log. Fails with a conflict if one has changed.
    async fn complete_log(&mut self) -> Result<(), Error> {
        let reads = self.log.read(self.unlogged.clone(), false).await?;
        self.check_unchanged(&reads)?;
        self.unlogged.clear();
        Ok(())
    }

    fn check_unchanged(&self, reads: &Reads) -> Result<(), Error> {
        reads
            .iter()
            .try_for_each(|(key, now)| self.reads.get(key).map_or(Ok(()), |seen| check_same(seen, now)))
    }

    /// Whether the run's reads have held at one instant without a check: they are of one key, or of one
    /// state.
    pub(super) fn is_known_consistent(&self) -> bool {
        !self.has_listed && (self.used.len() <= 1 || self.used.is_subset(&self.consistent))
    }

    /// Releases the keys that a retry has reserved, by committing its reads. Otherwise the reservations
    /// expire.
    pub(super) async fn release(&mut self) {
        if let Some(log) = self.reserving.take() {
            _ = log.validate().await;
        }
    }

    /// The log is about to be committed, which ends its reservations.
    pub(super) fn leave_release_to_commit(&mut self) {
        self.reserving = None;
    }

    /// Fails with a conflict unless one state explains every result that the closure has seen. It commits no
    /// write.
    pub(super) async fn validate(&mut self) -> Result<(), Error> {
        // Ranges are checked only by a commit, so the log is committed without its writes.
        if self.has_listed {
            return self.log_of_reads().await?.validate().await;
        }
        // The reads must not wait for their own reservations.
        self.release().await;
        if self.is_known_consistent() {
            return Ok(());
        }
        let (mut log, keys) = (self.log.separate(), self.used.iter().cloned().collect());
        self.check_unchanged(&log.read(keys, true).await?)?;
        // Only the first call of the new log has read one state. If it took more calls, a commit checks them.
        if self.used.len() > OPERATIONS_PER_CALL_MAX {
            log.validate().await?;
        }
        self.replay(log).await
    }

    /// Returns a log without writes. If that commits, its state explains every result that the closure has
    /// seen.
    pub(super) async fn log_of_reads(&mut self) -> Result<Log, Error> {
        if !self.has_writes() || self.has_listed {
            self.complete_log().await?;
            if !self.calls.is_empty() {
                self.log.forget_writes().await?;
            }
            self.leave_release_to_commit();
            return Ok(self.log.clone());
        }
        let mut log = self.log.separate_for_reads();
        self.check_unchanged(&log.read(self.used.iter().cloned().collect(), false).await?)?;
        self.replay(log.clone()).await?;
        Ok(log)
    }

    /// Runs `calls` again on `log`, and fails with a conflict if a result differs. The result of a write does
    /// not tell which version it has read, so comparing versions would not do.
    async fn replay(&self, mut log: Log) -> Result<(), Error> {
        for (operations, answers) in &self.calls {
            let replayed = log.execute(operations).await?;
            answers.iter().zip(&replayed).try_for_each(|(seen, now)| check_same(seen, now))?;
        }
        Ok(())
    }

    /// What the next run should fetch. With `together`, it is expected to end without a commit, and reads all
    /// used keys from one state. Otherwise it fetches only the keys that this run has fetched and used.
    pub(super) fn into_prefetch(mut self, together: bool) -> Prefetch {
        let together = together && !self.has_listed;
        self.used.retain(|key| together || self.reads.contains_key(key));
        Prefetch { keys: self.used, together }
    }
}

/// Whether the result of an operation is known without a call. A put that a node may find too large is sent,
/// so that the closure can handle the refusal.
fn can_wait_for_commit(operation: &Operation) -> bool {
    let OperationKind::Put(put) = &operation.kind else { return false };
    operation.is_unconditional_put()
        && (1..=UNSENT_KEY_BYTES_MAX).contains(&put.key.len())
        && put.encoded_len() < LARGE_COMMIT_BYTES
}

/// Compares two results of an operation, which may come from different nodes.
fn check_same(seen: &Result<Answer, Error>, now: &Result<Answer, Error>) -> Result<(), Error> {
    let is_same = match (seen, now) {
        // The version of a missing key moves with the deletions of other keys.
        (Ok(seen), Ok(now)) => seen == now || (!seen.existed && !now.existed),
        (Err(Error::NotFound(_)), Err(Error::NotFound(_))) => true,
        (Err(seen), Err(now)) => seen.detail().map(|d| &d.metadata) == now.detail().map(|d| &d.metadata),
        (Ok(_), Err(_)) | (Err(_), Ok(_)) => false,
    };
    if is_same {
        return Ok(());
    }
    Err(not_committed("other clients changed the keys that it read"))
}
