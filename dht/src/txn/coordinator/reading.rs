//! The part of a transaction's coordinator that reads keys without locking them, and decides what follows those reads.
//!
//! A client runs a transaction as one or more *calls*, each with some operations, its *steps*. The transaction's *log* has the
//! versions that it has read and the values that it will write. It travels with the client, so `request.log` is from the
//! earlier calls, and `self.log` includes this one. `execute` evaluates the steps on that log.
//!
//! After the reads (`on_read`), a call that commits writes goes on to `lock`, which begins the two-phase commit. A transaction
//! that only reads avoids locks by *validating*: it reads all its keys a second time (`on_validated`). For example, it reads
//! `a` at version 5 and `b` at version 9, and then gets 5 and 9 again, so it can reply. If `b` is now at version 10, it starts
//! again under locks, or reports a conflict if its steps have already used the old value.
//!
//! Invariant: if two consecutive rounds return the same versions, all keys had them at the instant between the rounds.

use super::{Coordinator, Fetched, Stage};
use messages::api::Failure;
use messages::tx::TxLog;
use store::ObservedState;

impl Coordinator {
    /// Whether this is a first call that only reads, and whose results must be consistent.
    pub(super) fn needs_consistent_reads(&self) -> bool {
        let request = &self.call.request;
        request.log.entries.is_empty()
            && (request.commit || request.is_read_only)
            && !request.may_write()
            && !self.kind.always_concludes()
    }

    /// Handles the first round of reads. It is a conflict if a key has changed since an earlier call read it.
    pub(super) fn on_read(&mut self, reads: Fetched) -> Result<(), Failure> {
        let (mut changed, count) = (Vec::new(), reads.len());
        for (key, state) in reads {
            let is_unchanged = self.log.record_read(&key, state);
            if !is_unchanged {
                changed.push(key);
            }
        }
        if !changed.is_empty() {
            self.on_changed(changed);
        } else if self.needs_consistent_reads() && count > 1 {
            self.validate();
        } else {
            // Either consistency is not needed yet, or only one key was read, which is consistent by itself.
            self.log.has_consistent_reads |= self.needs_consistent_reads();
            self.execute()?;
            self.on_executed();
        }
        Ok(())
    }

    /// Chooses what follows the steps: the reply, the commit, or a validation.
    fn on_executed(&mut self) {
        let request = &self.call.request;
        let is_consistent = self.log.entries.len() <= 1 || self.log.has_consistent_reads;
        // `log.failed` means that a step has failed, for example a compare-and-set. That is normally validated, because it may
        // rest on values that never existed at the same instant. If there were earlier calls, validating is left to the client,
        // as for any other error in its transaction.
        let has_failed_in_later_call = self.log.failed.is_some() && !request.log.entries.is_empty();
        if !request.commit || has_failed_in_later_call {
            self.end_without_writes();
        } else if self.kind.always_concludes() {
            // This kind of commit logs its outcome even without writes (see `once`). Only that log entry can check the keys of
            // this log and those of a collection (a key space with its own transactions) at one instant.
            if self.log.failed.is_some() { self.end_without_writes() } else { self.lock() }
        } else if self.log.failed.is_none() && self.log.written_keys().next().is_some() {
            // The client says that it has sent this commit before. If it could be applied twice, it must not run, and `resolve`
            // only looks up what became of the first copy.
            if self.is_repetition() && !self.may_commit_again() { self.resolve() } else { self.lock() }
        } else if is_consistent {
            self.end_without_writes();
        } else {
            self.validate();
        }
    }

    /// Starts the second round, which reads every key in the log again.
    fn validate(&mut self) {
        self.read(Stage::Validating, self.log.entries.keys().cloned().collect());
    }

    /// Handles the second round. The call ends if no key has changed.
    pub(super) fn on_validated(&mut self, reads: Fetched) -> Result<(), Failure> {
        let (mut changed, mut are_still_absent) = (Vec::new(), true);
        for (key, state) in reads {
            let was_absent =
                self.log.entries.get(&key).is_some_and(|e| matches!(e.seen, ObservedState::Absent(_)));
            let is_still_absent = was_absent && state.value == Some(None);
            let is_unchanged = self.log.replace_read(&key, state);
            if !is_unchanged {
                are_still_absent &= is_still_absent;
                changed.push(key);
            }
        }
        if changed.is_empty() {
            self.log.has_consistent_reads = true;
            self.execute()?;
            self.end_without_writes();
        } else if self.results.is_some() {
            // The steps are already executed, and their results rest on the old reads, so newer ones cannot replace them. But
            // an absent key has no version, and counts as changed after any deletion in its partition, even of another key. If
            // only such keys have changed, locks tell whether the conflict is real.
            if are_still_absent { self.lock() } else { self.on_changed(changed) }
        } else {
            // No step has used these reads, so they are dropped and made again under locks.
            self.log = TxLog { entries: Default::default(), ..core::mem::take(&mut self.log) };
            self.lock();
        }
        Ok(())
    }
}
