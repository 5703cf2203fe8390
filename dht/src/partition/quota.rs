//! Checks a write against its collection's quota in bytes, at the partition's leader, before the write is
//! proposed.
//!
//! A quota limits a collection's current data, without its history. The rejection `QuotaExceeded` is final.
//! `Busy` makes the gateway try again, because undecided entries may still change the answer.
//!
//! For example, 100 bytes of a quota are free. A write of 300 bytes is admitted. The next write is `Busy`
//! while the first is undecided, and `QuotaExceeded` once that has added its bytes.
//!
//! Invariants:
//! 1. A write is refused only if its collection has reached its quota, so the write that crosses it is
//!    applied.
//! 2. A write that only reads, deletes or compacts is never refused. Nor is one that adds no more bytes than
//!    it frees.
//! 3. The writes to one collection have no effect on the admission to another.

use super::Partition;
use messages::message::Rejection;
use paxos::EntryPayload;
use std::collections::BTreeMap;
use store::collection::{
    Collection, CollectionItem, CompareOperand, KeyRange, Op, PageBudget, Put, RangeEnd, RangeQuery,
    Relation, Txn,
};
use store::{Action, CollectionEdit, Command, Key, SessionSeq};

/// The collection of registered services. The gateways enforce its quota instead, because only they can tell
/// a new registration from a change of a service's health, which must never be refused.
pub(crate) const SERVICE_REGISTRY: &[u8] = b"kvnode/registry";

impl Partition {
    /// Why a quota keeps this write from being proposed now. `None` admits it, as for any write that is not
    /// to a collection with a quota.
    pub(crate) fn check_quota(&self, seq: &SessionSeq, action: &Action) -> Option<Rejection> {
        let (name, edit) = action.edit()?;
        let collection = self.records.collections().get(name);
        if name.as_bytes() == SERVICE_REGISTRY {
            return None;
        } else if !self.log.is_serving() {
            // A new leader has yet to apply its predecessor's last entries, so the collection's size is not
            // known. An administrative step among them may also set a quota. Writes that may add data wait
            // for that.
            let may_have_quota = collection.quota_bytes().is_some()
                || self.undecided_actions().any(|action| action.admin_step().is_some());
            return (may_have_quota && !edit.is_allowed_when_full()).then_some(Rejection::Busy);
        }
        let quota_bytes = usize::try_from(collection.quota_bytes()?).unwrap_or(usize::MAX);
        let free_bytes = quota_bytes.saturating_sub(collection.data_bytes());
        // A write that was applied already has a result in its gateway's session. Its retry must get that
        // result, even if the write has itself used up the quota.
        let is_retry =
            || self.records.sessions().get(seq.session).is_some_and(|session| session.has_result(seq.seq));
        // `proposed_bytes` is a cheap upper bound, since it covers all undecided writes of the partition.
        let has_certain_room = self.proposed_bytes < free_bytes;
        // The edits that are "allowed when full" are those that only read, delete or compact (invariant 2).
        if has_certain_room
            || edit.is_allowed_when_full()
            || is_retry()
            || frees_what_it_adds(&collection, edit)
            || self.undecided_edit_bytes(name) < free_bytes
        {
            None
        } else if let Some(keys) = collection.keys_if_not_growing(edit) {
            // The write adds no more than it frees as long as `keys` stay as they are. It waits if an
            // undecided write may change them, because both could count on freeing the same bytes.
            self.undecided_txns(name).any(|txn| txn.may_change_any(&keys)).then_some(Rejection::Busy)
        } else if free_bytes == 0 {
            Some(Rejection::QuotaExceeded)
        } else {
            // The undecided writes to this collection may reach the quota, or may only replace values. That
            // is known once they are applied.
            Some(Rejection::Busy)
        }
    }

    /// Whether a write is a *release*, which a node accepts even when its memory is full
    /// (`replication::memory`). It is either:
    ///
    /// - a change of only the TTL of a plain key (one outside collections) that has a TTL already, or
    /// - an edit that deletes a key, and frees at least what it adds to others, like the release of a lock in
    ///   Consul's API.
    pub(crate) fn is_release(&self, action: &Action) -> bool {
        if let Action::Change { key, change, .. } = action {
            return change.changes_only_ttl() && self.records.expiring().contains_key(key);
        }
        let Some((collection, edit)) = action.edit() else { return false };
        let Some(txn) = edit.txn() else { return false };
        // A commit can write plain keys along with its edit. `frees_what_it_adds` does not see those, so they
        // must add nothing.
        txn.success.iter().any(|op| matches!(op, Op::Delete { .. }))
            && !action.adds_plain_data_to_edit()
            && frees_what_it_adds(&self.records.collections().get(collection), edit)
    }

    /// An estimate of how much the undecided entries may add to this collection: their own size, and
    /// their *amplification*, which is what the `copy` operations of JSON patches may add beyond that.
    fn undecided_edit_bytes(&self, name: &Key) -> usize {
        let is_own = |action: &&Action| action.edit().is_some_and(|(collection, _)| collection == name);
        self.undecided_actions()
            .filter(is_own)
            .map(|action| action.wire_bytes() + action.amplification_bytes())
            .sum()
    }

    fn undecided_txns<'a>(&'a self, name: &'a Key) -> impl Iterator<Item = &'a Txn> {
        let edits = self.undecided_actions().filter_map(Action::edit);
        edits.filter(move |(collection, _)| *collection == name).filter_map(|(_, edit)| edit.txn())
    }

    fn undecided_actions(&self) -> impl Iterator<Item = &Action> {
        self.log.undecided().filter_map(|(_, entry)| {
            if let EntryPayload::Apply(Command::Execute { action, .. }) = &entry.command {
                Some(action)
            } else {
                None
            }
        })
    }
}

/// The current value and revisions of one key, read as a range of that key alone.
pub(super) fn current_item(collection: &Collection, key: &Key) -> Option<CollectionItem> {
    let one = PageBudget { keys_max: 1, bytes_max: 1 };
    collection.page(&RangeQuery::of(KeyRange::one(key.clone())), one).ok()?.items.pop()
}

/// Whether a transaction only deletes keys and replaces values, and adds no more bytes than it frees,
/// whatever the undecided entries do.
///
/// An undecided write may change a key's size first. So a key's bytes count as freed only if the transaction
/// *pins* the key, in the sense that it succeeds only while the key has its current revision. For example,
/// `a` has 10 bytes and `b` has 50, and both are pinned. Putting 30 bytes into `a` and deleting `b` adds 30
/// bytes and frees 60.
fn frees_what_it_adds(collection: &Collection, edit: &CollectionEdit) -> bool {
    let Some(txn) = edit.txn() else { return false };
    let equalities = txn
        .compares
        .iter()
        .filter(|compare| compare.relation == Relation::Equal && compare.span.until == RangeEnd::SingleKey);
    let pinned = equalities.filter_map(|compare| {
        let item = current_item(collection, &compare.span.from)?;
        let current = CompareOperand::ModRevision(item.mod_revision.try_into().ok()?);
        (compare.target == current).then_some((item.key, item.value?.as_bytes().len()))
    });
    // The size of each pinned key. A key is removed when it is counted, so that it is freed only once.
    let mut old_bytes = BTreeMap::from_iter(pinned);
    let mut added = 0;
    let mut freed = 0;
    for op in &txn.success {
        match op {
            Op::Put(Put { key, value: Some(value), .. }) if old_bytes.contains_key(key) => {
                added += value.as_bytes().len();
                freed += old_bytes.remove(key).unwrap_or(0);
            }
            // Only the first key of a range is counted. That may underestimate what is freed, which is safe.
            Op::Delete { span, .. } if !span.is_empty() => freed += old_bytes.remove(&span.from).unwrap_or(0),
            Op::Delete { .. } | Op::Range(_) => {}
            Op::Put(_) | Op::Txn(_) | Op::Update(_) => return false,
        }
    }
    // The pins say nothing about the failure branch, so that must only read.
    added <= freed && txn.failure.iter().all(|op| matches!(op, Op::Range(_)))
}
