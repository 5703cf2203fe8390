//! A transaction's part in the collection.
//!
//! Programs write their steps alike for both kinds of keys. Those on the collection's keys become reads and
//! an edit here.

use super::edits::{delete, edit_request, has_revision, put};
use super::holds::LeaseKind;
use super::{Next, PendingTx, Stage, TxClients};
use crate::collections::AckedWrite;
use crate::transactions::recorded::ObservedOutcome;
use crate::transactions::values::{collection, is_deletable, is_item};
use messages::api::{Denial, TxOutcome};
use messages::tx::Step;
use messages::{Failure, Reply, Request};
use std::collections::BTreeMap;
use store::collection::{KeyRange, Op, RangeQuery, Txn, TxnOpResult, Update};
use store::transaction::once::{CollectionDenial, CollectionPart, Guard};
use store::{Change, CollectionEdit, Condition, EditResult, Key, LeaseId};

/// What an attempt has read in the collection, and what it has yet to send there.
#[derive(Clone, Debug, Default)]
pub(super) struct ItemDraft {
    /// The keys that the next request reads.
    pub(super) gets: Vec<Key>,
    /// The keys of earlier reads, each with the revision that had last modified it.
    reads: Vec<(Key, u64)>,
    /// The last change of each key, since an edit may write a key only once.
    changes: BTreeMap<Key, Change>,
}

impl ItemDraft {
    /// Takes the steps that are on keys of the collection.
    pub(super) fn take_steps(&mut self, steps: &mut Vec<Step>) {
        for Step { key, change } in steps.extract_if(.., |step| is_item(&step.key)) {
            match change {
                Some(change) => _ = self.changes.insert(key, change),
                None => self.gets.push(key),
            }
        }
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    /// The gets and changes. Keys that may be deleted are attached to this lease.
    fn txn(&self, lease: LeaseId) -> Txn {
        let gets = self.gets.iter().map(|key| Op::Range(RangeQuery::of(KeyRange::one(key.clone()))));
        let mut txn = Txn { compares: Vec::new(), success: gets.clone().collect(), failure: gets.collect() };
        for (key, change) in self.changes.clone() {
            let op =
                if let Change::Put { value, condition } | Change::PutFor { value, condition, .. } = change {
                    if condition == Condition::Absent {
                        txn.compares.push(has_revision(&key, 0));
                    } else if let Condition::Version(revision) = condition {
                        txn.compares.push(has_revision(&key, revision));
                    }
                    let lease = if is_deletable(&key) { lease } else { LeaseId::NONE };
                    put(key, value, lease)
                } else if matches!(change, Change::Delete { .. }) {
                    delete(key)
                } else {
                    Op::Update(Box::new(Update::new(key, change)))
                };
            txn.success.push(op);
        }
        txn
    }
}

impl PendingTx {
    pub(super) fn uses_collection(&self) -> bool {
        self.hold.is_some() || self.keys.iter().any(is_item)
    }

    /// Whether only a commit with a point can commit it.
    pub fn is_mixed(&self) -> bool {
        self.hold.is_some() || self.keys.iter().any(is_item) && !self.keys.iter().all(is_item)
    }
}

impl TxClients {
    /// Reads all keys of the collection at one revision. A retry that writes reserves them first.
    pub(super) fn read_items(&mut self, open: &mut PendingTx) -> Request {
        if core::mem::take(&mut open.reserves_items) {
            let keys = open.items.gets.clone();
            return self.reserve(open, keys);
        }
        open.stage = Stage::ReadingItems;
        edit_request(CollectionEdit::Txn(open.items.txn(LeaseId::NONE)))
    }

    pub(super) fn on_items_read(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        let Some(Reply::Edited(edited)) = reply else { return self.abandon(open, at) };
        let Ok(edited) = *edited else { return self.abandon(open, at) };
        open.items.reads = self.take_item_reads(&mut open, &edited, at);
        self.on_read(open, at)
    }

    /// Records the results of the gets. Returns each key with its revision.
    pub(super) fn take_item_reads(
        &mut self,
        open: &mut PendingTx,
        edited: &EditResult,
        at: u64,
    ) -> Vec<(Key, u64)> {
        self.collection.note_revision(open.txn.invoked, at, edited.revision, self.now);
        let results = edited.txn.iter().flat_map(|txn| &txn.results);
        let mut reads = Vec::new();
        for (key, result) in core::mem::take(&mut open.items.gets).into_iter().zip(results) {
            let TxnOpResult::Range(range) = result else { continue };
            let (value, revision) =
                range.items.first().map_or((None, 0), |i| (i.value.as_ref(), i.mod_revision));
            open.record_read(&key, value, revision);
            reads.push((key, revision));
        }
        reads
    }

    /// Records the result of an edit that has committed.
    pub(super) fn on_items_committed(&mut self, open: &mut PendingTx, edited: &EditResult, at: u64) {
        self.take_item_reads(open, edited, at);
        let mut numbers = Vec::new();
        for write in open.txn.writes.iter_mut().filter(|w| is_item(&w.key) && !w.is_overwritten) {
            write.version = Some(edited.revision);
            numbers.push(write.write);
        }
        self.collection.writes.push(AckedWrite { revision: edited.revision, numbers });
    }

    /// The collection's part of a commit with a point.
    pub(super) fn collection_part(&mut self, open: &PendingTx) -> CollectionPart {
        self.expect_revision(&open.txn);
        // A further key would keep a lease alive that ends with its keys.
        let lease =
            open.hold.as_ref().filter(|hold| hold.kind != LeaseKind::EndsWithKeys).map(|hold| hold.lease);
        let mut txn = open.items.txn(lease.unwrap_or(LeaseId::NONE));
        if let Some(hold) = open.hold.as_ref().filter(|_| open.releases_hold) {
            txn.success.push(delete(hold.lock_key()));
        }
        CollectionPart {
            name: collection(),
            guards: open.hold.iter().map(|hold| hold.guard.clone()).collect(),
            reads: open.items.reads.clone(),
            edit: (!txn.success.is_empty()).then_some(CollectionEdit::Txn(txn)),
        }
    }

    /// Commits a transaction of the collection alone as clients do for the service registry. That cannot be
    /// repeated.
    pub(super) fn commit_by_edit(&mut self, open: &mut PendingTx) -> Request {
        self.expect_revision(&open.txn);
        open.stage = Stage::Editing;
        let mut txn = open.items.txn(LeaseId::NONE);
        txn.compares.extend(open.items.reads.iter().map(|(key, revision)| has_revision(key, *revision)));
        edit_request(CollectionEdit::Txn(txn))
    }

    pub(super) fn on_edited(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        match reply {
            Some(Reply::Edited(edited)) => match *edited {
                Ok(edited) if edited.txn.as_ref().is_some_and(|txn| txn.succeeded) => {
                    self.coverage.count("transaction committed by an edit");
                    self.on_items_committed(&mut open, &edited, at);
                    self.end(open, ObservedOutcome::Committed, at)
                }
                Ok(edited) if open.items.reads.is_empty() => self.on_condition_failed(open, &edited, at),
                Ok(_) => self.on_conflict(open, at),
                Err(_) => self.end(open, ObservedOutcome::Aborted, at),
            },
            Some(Reply::Failed(failure)) if !matches!(failure, Failure::Unknown { .. }) => {
                self.abandon(open, at)
            }
            _ => self.end(open, ObservedOutcome::Unknown, at),
        }
    }

    pub(super) fn on_condition_failed(&mut self, mut open: PendingTx, edited: &EditResult, at: u64) -> Next {
        self.take_item_reads(&mut open, edited, at);
        self.require_consistent_reads(&open, at);
        self.end(open, ObservedOutcome::Aborted, at)
    }

    /// Counts the cases that a commit with a point has reached.
    pub(super) fn count_verdict(&mut self, open: &PendingTx, outcome: &TxOutcome) {
        let guard = open.hold.as_ref().map(|hold| match (&hold.guard, hold.kind) {
            (Guard::Lock { .. }, _) => "a lock",
            (Guard::Range(_), _) => "a range",
            (Guard::Lease(_), LeaseKind::Expires) => "a lease that expires",
            (Guard::Lease(_), LeaseKind::IsRevoked) => "a lease that is revoked",
            (Guard::Lease(_), LeaseKind::EndsWithKeys) => "a lease that ends with its keys",
        });
        let mut count = |applies: bool, point: &str| {
            if applies {
                self.coverage.count(point);
            }
        };
        match outcome {
            TxOutcome::Committed(_) => {
                let (is_mixed, has_plain_keys) = (open.is_mixed(), !open.keys.iter().all(is_item));
                count(open.uses_collection() && !has_plain_keys, "commit in the collection alone");
                count(is_mixed && has_plain_keys && open.log.entries.is_empty(), "mixed commit in one call");
                count(is_mixed && !open.log.entries.is_empty(), "mixed commit with a log");
                count(is_mixed && !open.may_write(), "mixed commit without writes");
                count(is_mixed && self.has_upgrade, "mixed commit after an upgrade");
                count(open.releases_hold, "commit that releases its lock");
                guard.into_iter().for_each(|guard| count(true, &format!("commit under {guard}")));
            }
            TxOutcome::Denied(Denial::Collection(CollectionDenial::GuardLost(_))) => {
                guard.into_iter().for_each(|guard| count(true, &format!("denial under {guard}")));
            }
            TxOutcome::Denied(Denial::Collection(denial)) => {
                count(true, &format!("denial {}", crate::coverage::variant(denial)));
            }
            TxOutcome::Denied(Denial::Failure(failure)) => {
                count(true, &format!("denial {}", crate::coverage::variant(failure)));
            }
            TxOutcome::Conflict(_) => count(open.is_mixed(), "mixed commit with a conflict on plain keys"),
            TxOutcome::Failed(_) => {
                count(open.is_mixed(), "mixed commit with a failed condition on a plain key")
            }
            TxOutcome::Open => {}
        }
    }
}
