//! A leader's enforcement of the quotas of collections.
//!
//! Invariants:
//! 1. A write is refused only if its collection has reached its quota, so the write that crosses it is applied.
//! 2. A write that only reads, deletes or compacts is never refused.
//! 3. The writes to one collection have no effect on the admission to another.

use super::Partition;
use messages::message::Rejection;
use paxos::EntryPayload;
use store::{Action, Command, Key, SessionSeq};

impl Partition {
    /// Why a quota keeps this write from being proposed now.
    pub(crate) fn check_quota(&self, seq: &SessionSeq, action: &Action) -> Option<Rejection> {
        let Action::Edit { collection: name, edit } = action else { return None };
        let collection = self.records.collections().get(name);
        let quota_bytes = usize::try_from(collection.quota_bytes()?).unwrap_or(usize::MAX);
        let free_bytes = quota_bytes.saturating_sub(collection.data_bytes());
        // The retry of the write that crossed the quota must get its result.
        let is_retry = || self.records.sessions().get(seq.session).is_some_and(|s| s.has_result(seq.seq));
        if self.proposed_bytes < free_bytes || edit.is_allowed_when_full() || is_retry() {
            None
        } else if !self.log.is_serving() {
            // A new leader has yet to apply the last deletes or change of the quota.
            Some(Rejection::Busy)
        } else if free_bytes == 0 {
            Some(Rejection::QuotaExceeded)
        } else {
            // The undecided writes may only replace values.
            (self.undecided_edit_bytes(name) >= free_bytes).then_some(Rejection::Busy)
        }
    }

    fn undecided_edit_bytes(&self, name: &Key) -> usize {
        let sizes = self.log.undecided().filter_map(|(_, entry)| {
            let EntryPayload::Apply(command @ Command::Execute { action, .. }) = &entry.command else {
                return None;
            };
            matches!(action, Action::Edit { collection, .. } if collection == name)
                .then(|| command.size_bytes())
        });
        sizes.sum()
    }
}
