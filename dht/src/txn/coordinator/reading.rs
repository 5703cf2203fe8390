//! Reads without locks, and their validation in a transaction that writes nothing.
//!
//! Invariant: if two consecutive rounds return the same versions, all keys had them at the instant between the rounds.

use super::{Coordinator, Fetched, Stage};
use messages::api::Failure;
use messages::tx::TxLog;
use store::ObservedState;

/// Below feature level 4 locks are slow and exclusive, so a reader validates this often before it takes them.
const LEGACY_VALIDATION_ROUNDS: u32 = 4;

impl Coordinator {
    /// Whether this is a first call that only reads, and whose results must be consistent.
    pub(super) fn needs_consistent_reads(&self) -> bool {
        let request = &self.call.request;
        request.log.entries.is_empty() && (request.commit || request.is_read_only) && !request.may_write()
    }

    pub(super) fn on_read(&mut self, reads: Fetched) -> Result<(), Failure> {
        let (mut changed, count) = (Vec::new(), reads.len());
        for (key, state) in reads {
            if !self.log.record_read(&key, state) {
                changed.push(key);
            }
        }
        if !changed.is_empty() {
            self.on_changed(changed);
        } else if self.needs_consistent_reads() && count > 1 {
            self.validate();
        } else {
            self.log.has_consistent_reads |= self.needs_consistent_reads();
            self.execute()?;
            self.on_executed();
        }
        Ok(())
    }

    fn on_executed(&mut self) {
        let request = &self.call.request;
        let is_consistent = self.log.entries.len() <= 1 || self.log.has_consistent_reads;
        // The client has seen the reads of earlier calls, and answers for a failure that they cause.
        let has_failed_earlier = self.log.failed.is_some() && !request.log.entries.is_empty();
        if !request.commit || has_failed_earlier {
            self.end_without_writes();
        } else if self.log.failed.is_none() && self.log.written_keys().next().is_some() {
            if self.is_repetition() && !self.may_commit_again() { self.resolve() } else { self.lock() }
        } else if is_consistent {
            self.end_without_writes();
        } else {
            self.validate();
        }
    }

    fn validate(&mut self) {
        self.validation_rounds += 1;
        self.read(Stage::Validating, self.log.entries.keys().cloned().collect());
    }

    pub(super) fn on_validated(&mut self, reads: Fetched) -> Result<(), Failure> {
        let (mut changed, mut are_still_absent) = (Vec::new(), true);
        for (key, state) in reads {
            let was_absent =
                self.log.entries.get(&key).is_some_and(|e| matches!(e.seen, ObservedState::Absent(_)));
            let is_still_absent = was_absent && state.value == Some(None);
            if !self.log.replace_read(&key, state) {
                are_still_absent &= is_still_absent;
                changed.push(key);
            }
        }
        if changed.is_empty() {
            self.log.has_consistent_reads = true;
            self.execute()?;
            self.end_without_writes();
        } else if self.results.is_some() {
            // The deletion of another key fails the validation of an absent one. Locks can tell the two apart.
            if are_still_absent && !self.is_legacy { self.lock() } else { self.on_changed(changed) }
        } else if self.is_legacy && self.validation_rounds < LEGACY_VALIDATION_ROUNDS {
            self.validate();
        } else {
            self.log = TxLog { entries: Default::default(), ..core::mem::take(&mut self.log) };
            self.lock();
        }
        Ok(())
    }
}
