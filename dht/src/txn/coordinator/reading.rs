//! The part of a transaction's coordinator that reads keys without locking them, and decides what follows
//! those reads.
//!
//! The transaction log travels with the client, so `request.log` is from the earlier calls, and `self.log`
//! includes this one. `execute` evaluates the steps on that log.
//!
//! After the reads (`on_read`), a call that commits writes goes on to `lock`, which begins the two-phase
//! commit. A transaction that only reads avoids locks by *validating*: it reads all its keys a second time
//! (`on_validated`). For example, it reads `a` at version 5 and `b` at version 9, and then gets 5 and 9
//! again, so it can reply. If `b` is now at version 10, it starts again under locks, or reports a conflict if
//! its steps have already used the old value.
//!
//! A commit that carries an id can be *repeated*: the client sends it again after a lost reply. Some commits
//! also name the partition that records their outcome, and so always *conclude* with a log entry there, even
//! if they write nothing (`once`).
//!
//! Invariant: if two consecutive rounds return the same versions, all keys had them at the instant between
//! the rounds.

use super::{Coordinator, Fetched, Stage};
use messages::api::Failure;
use messages::tx::TxLog;
use store::ObservedState;

impl Coordinator {
    /// Whether this is a first call that only reads, and whose reads must be validated before its steps use
    /// them: it commits at once, or the client has declared the transaction read-only. A commit that always
    /// concludes is checked by that log entry instead.
    pub(super) fn needs_consistent_reads(&self) -> bool {
        let request = &self.call.request;
        request.log.entries.is_empty()
            && !request.log.has_ranges()
            && (request.commit || request.is_read_only)
            && !request.may_write()
            && !self.kind.always_concludes()
    }

    /// Handles the first round of reads. If a key has changed since an earlier call read it, `on_changed`
    /// handles that as a conflict.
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
        // The reads need no validation if they have had one, or if there is only one key. A single key is
        // still read again in two cases. If the transaction has listed ranges, the key has to hold at an
        // instant after the last listing. With `has_checks`, the client has only named a version, which may
        // never have been current.
        let is_consistent = !self.log.has_ranges()
            && ((self.log.entries.len() <= 1 && !request.has_checks) || self.log.has_consistent_reads);
        // `log.failed` means that a step has failed, for example a compare-and-set. In a first call, the
        // reads are validated below before that is reported, because the failure may rest on values that
        // never existed at the same instant. After earlier calls it is reported at once, and the client
        // validates, as for any other error in its transaction.
        let has_failed_in_later_call = self.log.failed.is_some() && !request.log.entries.is_empty();
        // Without a commit, the reply leaves the transaction open for further calls.
        if !request.commit || has_failed_in_later_call {
            self.end_without_writes();
        } else if self.kind.always_concludes() {
            // Such a commit may also depend on a collection. Only its concluding entry can check that
            // collection and the keys of this log at one instant, so it takes locks even if it has only read.
            if self.log.failed.is_some() { self.end_without_writes() } else { self.lock() }
        } else if self.log.failed.is_none() && self.log.written_keys().next().is_some() {
            // A repeated commit runs again only if it would fail in case an earlier copy was applied, for
            // example because it overwrites a version that it has read (`may_commit_again`). Otherwise
            // `resolve` finds out what became of that copy.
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
            // The outer `Some` means that the value was fetched, and the inner `None` that the key is absent.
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
            // The steps are already executed, and their results rest on the old reads, so a changed key is a
            // conflict. But a key that was absent in both rounds may be a false alarm: it has no version, and
            // counts as changed after any deletion in its partition. If all changed keys are like that, locks
            // tell whether the conflict is real.
            if are_still_absent { self.lock() } else { self.on_changed(changed) }
        } else {
            // No step has used these reads, so they are dropped and made again under locks.
            self.log = TxLog { entries: Default::default(), ..core::mem::take(&mut self.log) };
            self.lock();
        }
        Ok(())
    }
}
