//! Reads without locks, and their validation in a transaction that writes nothing.
//!
//! The transaction's *log* has the versions that it has read and the values that it will write. The *steps* are the operations
//! of this call, and are executed on the log. A commit that `always_concludes` logs its outcome even without writes (see
//! `once`). A *repetition* is a commit that the client says it has sent before (see `resolving`).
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
            // A snapshot of one key needs no validation.
            self.log.has_consistent_reads |= self.needs_consistent_reads();
            self.execute()?;
            self.on_executed();
        }
        Ok(())
    }

    fn on_executed(&mut self) {
        let request = &self.call.request;
        let is_consistent = self.log.entries.len() <= 1 || self.log.has_consistent_reads;
        // A failed condition is normally validated, because it may rest on values that never existed at the same instant.
        // After earlier calls that is the client's task, as for any other error of its function.
        let has_failed_earlier = self.log.failed.is_some() && !request.log.entries.is_empty();
        if !request.commit || has_failed_earlier {
            self.end_without_writes();
        } else if self.kind.always_concludes() {
            // Even without writes, only the committing entry can compare plain keys and a collection's keys at one instant.
            if self.log.failed.is_some() { self.end_without_writes() } else { self.lock() }
        } else if self.log.failed.is_none() && self.log.written_keys().next().is_some() {
            // A repetition that could be applied twice must not run. `resolve` only looks up what became of the first copy.
            if self.is_repetition() && !self.may_commit_again() { self.resolve() } else { self.lock() }
        } else if is_consistent {
            self.end_without_writes();
        } else {
            self.validate();
        }
    }

    fn validate(&mut self) {
        self.read(Stage::Validating, self.log.entries.keys().cloned().collect());
    }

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
            // an absent key is compared by its partition's latest deletion, which may concern another key. Only locks can tell
            // whether that is a real conflict.
            if are_still_absent { self.lock() } else { self.on_changed(changed) }
        } else {
            // No step has used these reads, so they are dropped and made again under locks.
            self.log = TxLog { entries: Default::default(), ..core::mem::take(&mut self.log) };
            self.lock();
        }
        Ok(())
    }
}
