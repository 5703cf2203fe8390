//! Pages of a collection's leases, and of one lease's keys, as they were at an earlier instant.
//!
//! A long list is read in several pages, and changes in between. No copy of it is kept. Instead a page takes
//! the items that exist now and existed then, and adds those that were removed since, as far as the
//! collection still knows them.
//!
//! For example, a reader lists the leases 1 to 8 in pages of four. After the first page, 6 is revoked and 9
//! is granted. The second page still has 5 to 8: it leaves out 9 by the index of its grant, and finds 6 in
//! `EndedLeases`.
//!
//! Invariants:
//! 1. A page is sorted, and has only items that existed at that instant.
//! 2. A page lacks items if too much has changed since. The reader notices that, because it knows the length
//!    of the list.

use super::{Collection, LeaseId};
use crate::key::Key;
use crate::record::Index;
use std::collections::VecDeque;

/// The length of a full page of leases, or of the keys of one.
pub const LEASE_PAGE_LEN: usize = if cfg!(test) { 4 } else { 8192 };
/// With fewer leases, a collection keeps no record of those that end, because one page has them all. The
/// limit is below a page, so that the record survives if a list of just over one page loses some leases while
/// it is read.
const LEASES_MIN: usize = LEASE_PAGE_LEN * 7 / 8;
/// The most changes that one page searches for keys that have left their lease.
const CHANGES_MAX: usize = 8 * LEASE_PAGE_LEN;

/// A lease that has ended, with the log indexes of its grant and its end.
#[derive(Clone, Debug)]
struct EndedLease {
    id: LeaseId,
    granted: Index,
    ended: Index,
}

/// The leases that ended last, while a collection has many. Each replica keeps its own, and snapshots leave
/// them out.
#[derive(Clone, Debug, Default)]
pub(super) struct EndedLeases(VecDeque<EndedLease>);

impl EndedLeases {
    /// The most memory that they take in a collection with this many leases.
    pub(super) fn bytes_max(leases: usize) -> usize {
        if leases < LEASES_MIN { 0 } else { LEASE_PAGE_LEN * size_of::<EndedLease>() }
    }
}

/// Completes a page with the items that were removed since the reader's instant.
///
/// `page` has the surviving items that follow `after`. One of the `candidates` is added if it falls into the
/// range of the page, and `has_existed` says that it existed at that instant.
fn add_removed<T: Ord + Clone>(
    mut page: Vec<T>,
    after: Option<T>,
    candidates: impl Iterator<Item = T>,
    has_existed: impl Fn(&T) -> bool,
) -> Vec<T> {
    // A full page ends at its last item, and later candidates belong to the next one. A shorter page is the
    // last.
    let last = page.get(LEASE_PAGE_LEN - 1).cloned();
    let is_within = |item: &T| Some(item) > after.as_ref() && last.as_ref().is_none_or(|last| item < last);
    page.extend(candidates.filter(|item| is_within(item) && has_existed(item)));
    page.sort_unstable();
    // A candidate may be on the page already, or have changed several times.
    page.dedup();
    page.truncate(LEASE_PAGE_LEN);
    page
}

impl Collection {
    /// Remembers a lease that has ended, for readers that are still listing the leases. Keeps the last
    /// `LEASE_PAGE_LEN` of them.
    pub(super) fn record_ended_lease(&mut self, id: LeaseId, granted: Index, ended: Index) {
        let recent = &mut self.ended_leases.0;
        if self.leases.len() < LEASES_MIN {
            // Unlike `clear`, this frees the buffer.
            *recent = VecDeque::new();
            return;
        }
        if recent.len() == LEASE_PAGE_LEN {
            recent.pop_front();
        }
        recent.push_back(EndedLease { id, granted, ended });
    }

    /// A page of the leases that existed after the log entry with the version `index`, which this replica has
    /// applied.
    pub fn leases_at(&self, index: Index, after: Option<LeaseId>) -> Vec<LeaseId> {
        let surviving = self.leases_after(after).filter(|(_, lease)| lease.granted <= index);
        let ended = self.ended_leases.0.iter().filter(|lease| (lease.granted..lease.ended).contains(&index));
        let page = surviving.take(LEASE_PAGE_LEN).map(|(id, _)| id).collect();
        // `ended` has only leases that existed at `index`, so they need no further test.
        let has_existed = |_: &LeaseId| true;
        add_removed(page, after, ended.map(|lease| lease.id), has_existed)
    }

    /// A page of the keys that a lease had at a revision.
    pub fn lease_keys_at(&self, lease: LeaseId, revision: Index, after: Option<&Key>) -> Vec<Key> {
        let had_lease =
            |key: &&Key| self.version_at(key, revision).is_some_and(|version| version.lease == lease);
        let first = after.cloned().unwrap_or_else(|| Key::new(b""));
        let attached = self.attached_keys(lease, first).skip_while(|key| Some(*key) == after);
        let page = attached.filter(had_lease).take(LEASE_PAGE_LEN);
        // A key that has left the lease since then has a later change.
        let changed = self.keys_changed_after(revision).take(CHANGES_MAX);
        let keys = add_removed(page.collect(), after, changed, had_lease);
        keys.into_iter().cloned().collect()
    }

    /// The number of a lease's keys.
    pub fn lease_key_count(&self, id: LeaseId) -> usize {
        let Some(lease) = self.lease(id) else { return 0 };
        // A large deletion of a range takes effect at once, but stores the deletion of each key later. Until
        // then, `attached` still counts those keys.
        let deleted = self.histories.in_deleted_ranges(id, lease.granted);
        lease.attached.without(deleted).keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::CollectionEdit;
    use crate::collection::{KeyRange, Op, Put};
    use crate::testing::{TestLog, blob, edit, key, txn};

    fn all_pages<T: Clone>(page: impl Fn(Option<&T>) -> Vec<T>) -> Vec<T> {
        core::iter::successors(Some(page(None)), |last| Some(page(Some(last.last()?)))).flatten().collect()
    }

    fn grant(log: &mut TestLog, id: i64) {
        log.execute(edit(CollectionEdit::Grant { lease: LeaseId(id), ttl_s: 1 }));
    }

    fn revoke(log: &mut TestLog, id: i64) {
        log.execute(edit(CollectionEdit::Revoke { lease: LeaseId(id) }));
    }

    fn attach(log: &mut TestLog, number: u32, lease: i64) {
        let (key, lease) = (key(&number.to_string()), Some(LeaseId(lease)));
        log.execute(txn(vec![Op::Put(Put { key, value: Some(blob(1)), lease, include_previous: false })]));
    }

    #[test]
    fn pages_of_leases_ignore_later_grants_and_revocations() {
        let mut log = TestLog::new();
        (1..=11).for_each(|id| grant(&mut log, id));
        revoke(&mut log, 11);
        let index = log.index;
        [2, 6, 10].into_iter().for_each(|id| revoke(&mut log, id));
        [6, 11, 12].into_iter().for_each(|id| grant(&mut log, id));
        let c = log.records.collections().get(&key("c"));
        assert_eq!(
            all_pages(|after| c.leases_at(index, after.copied())),
            Vec::from_iter((1..=10).map(LeaseId))
        );
    }

    #[test]
    fn pages_of_keys_ignore_later_writes_and_deferred_deletions() {
        let mut log = TestLog::new();
        (1..=2).for_each(|id| grant(&mut log, id));
        (10..40).for_each(|number| attach(&mut log, number, 1));
        let revision = log.index;
        for (number, lease) in [(11, 2), (15, 1), (39, 0), (155, 1)] {
            attach(&mut log, number, lease);
        }
        log.execute(txn(vec![Op::Delete { span: KeyRange::prefix(b"2"), include_previous: false }]));
        let expected = Vec::from_iter((10..40).map(|number| key(&number.to_string())));
        for is_settled in [false, true] {
            let c = log.records.collections().get(&key("c"));
            assert_eq!((c.is_settled(), c.lease_key_count(LeaseId(1))), (is_settled, 19));
            assert_eq!(all_pages(|after| c.lease_keys_at(LeaseId(1), revision, after)), expected);
            log.records.settle_fully();
        }
    }
}
