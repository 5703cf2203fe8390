//! Forgets old commit IDs. A leader orders that with log entries, each of which forgets a bounded slice of
//! the IDs.
//!
//! A partition records the ID of each commit, so that it recognises a client's retry. The IDs are ordered by
//! the version of the entry that recorded them. Of the forgotten IDs, the partition keeps only its horizon.
//! If the horizon has not passed a commit's point, a missing ID proves that the commit is new
//! (`records::once`).

use super::Records;
use crate::record::Index;
use crate::transaction::commit_ids::CommitIds;

impl Records {
    /// The two tables of IDs: `commits` for commits without a point, and `once_ids` for commits with one.
    fn id_tables(&self) -> impl Iterator<Item = &CommitIds> {
        core::iter::once(&self.commits).chain(self.tx_state.as_ref().map(|tx_state| &tx_state.once_ids))
    }

    /// The number of retained commit IDs.
    #[inline]
    pub fn commit_ids_len(&self) -> usize {
        self.commits.len() + self.tx_state.as_ref().map_or(0, |tx_state| tx_state.once_ids.len())
    }

    /// The version of the latest entry that recorded a commit ID which is still retained.
    pub fn commits_up_to(&self) -> Option<Index> {
        self.id_tables().filter_map(CommitIds::newest).max()
    }

    /// The version at which the next slice ends, if the IDs up to `after` are forgotten already. A slice has
    /// about `len` IDs of each table at most. `None` if all that are left fit into one.
    pub fn next_slice_of_commits(&self, after: Index, len: usize) -> Option<Index> {
        let end_of_slice = |ids: &CommitIds| ids.recorded_at(ids.count_up_to(after) + len);
        self.id_tables().filter_map(end_of_slice).min()
    }

    pub(super) fn count_commits_up_to(&self, up_to: Index) -> usize {
        self.id_tables().map(|ids| ids.count_up_to(up_to)).sum()
    }

    /// Forgets the IDs that were recorded up to a version, and raises the horizon to the newest of them.
    pub(super) fn forget_commits(&mut self, up_to: Index) {
        let forget = |ids: &mut CommitIds| ids.forget_oldest(ids.count_up_to(up_to));
        let newest_without_point = forget(&mut self.commits);
        // `tx_state` holds the horizon and `once_ids`. It exists only once the cluster has enabled them
        // (feature level 4).
        let Some(tx_state) = &mut self.tx_state else { return };
        let newest_with_point = forget(&mut tx_state.once_ids);
        if let Some(newest_forgotten) = newest_without_point.max(newest_with_point) {
            let horizon = &mut tx_state.horizon;
            horizon.ids = horizon.ids.max(newest_forgotten);
            // A second horizon covers only the IDs that a client's declared retry may have recorded, whose
            // first copy can still be on its way. No such ID is newer than the last entry of such a retry.
            horizon.repeated_ids = horizon.ids.min(horizon.last_repetition);
        }
    }
}
