//! Turns the operations on a collection's keys into one edit, and the edit's result into their replies.
//!
//! Either the partition runs an operation (`add_step`), or the node has evaluated it and only its write
//! remains (`add_entry`). The operation's *requirements*, such as that its key exists, become the edit's
//! conditions. An edit's results are *lost* if they were too large to keep or to send.
//!
//! Invariant: an edit writes each key once, so a requirement sees the same state before the edit as just
//! before its operation.

use super::step::{Action, ItemStep, Requirement};
use crate::collections::TtlLeases;
use messages::Reply;
use messages::item_log::{ItemExpiry, ItemWrite, KeyEntry};
use store::collection::{
    Compare, CompareOperand, KeyRange, Op, Projection, Put, RangeQuery, Relation, Txn, TxnOpResult, Update,
};
use store::{ChangeRefusal, CollectionEdit, EditResult, Key, LeaseId, Record, Value};

/// An edit under construction.
#[derive(Debug, Default)]
pub(super) struct EditBuilder {
    txn: Txn,
    leases: TtlLeases,
}

pub(super) fn compare(key: &Key, relation: Relation, target: CompareOperand) -> Compare {
    Compare { span: KeyRange::one(key.clone()), relation, target }
}

fn is_present(key: &Key) -> Compare {
    compare(key, Relation::Greater, CompareOperand::CreateRevision(0))
}

pub(super) fn read(key: &Key) -> RangeQuery {
    RangeQuery::of(KeyRange::one(key.clone()))
}

/// The key that the read of one key has found.
pub(super) fn record_of(result: &TxnOpResult) -> Record {
    let TxnOpResult::Range(range) = result else { return Record::default() };
    let item = range.items.first();
    item.map_or_else(Record::default, |item| Record { version: item.mod_revision, value: item.value.clone() })
}

fn delete(key: &Key) -> Op {
    Op::Delete { span: KeyRange::one(key.clone()), include_previous: false }
}

impl EditBuilder {
    /// Leaves an operation to the partition. Its result follows those of the earlier ones.
    pub(super) fn add_step(&mut self, step: &ItemStep) {
        let (key, mut exists, mut projection) = (&step.key, None, Projection::Keys);
        for requirement in &step.requirements {
            // The revision 0 requires a missing key, and every other requirement an existing one.
            exists = Some(!matches!(requirement, Requirement::Revision(0, _)));
            self.txn.compares.push(match requirement {
                Requirement::Revision(revision, _) => {
                    let revision = i64::try_from(*revision).unwrap_or(i64::MAX);
                    compare(key, Relation::Equal, CompareOperand::ModRevision(revision))
                }
                Requirement::Exists => is_present(key),
                Requirement::Value(old) => {
                    projection = Projection::All;
                    compare(key, Relation::Equal, CompareOperand::Value(old.clone()))
                }
            });
        }
        if !step.requirements.is_empty() {
            // If the edit fails, this read shows which requirement has failed.
            self.txn.failure.push(Op::Range(RangeQuery { projection, ..read(key) }));
        }
        let op = match &step.action {
            Action::Get => Op::Range(read(key)),
            Action::Put(value, expiry) => self.put(key, value.clone(), *expiry, exists),
            Action::Delete => delete(key),
            Action::Update(change) => Op::Update(Box::new(Update::new(key.clone(), change.clone()))),
        };
        self.txn.success.push(op);
    }

    /// Adds the write of a key's entry in the transaction log, if it has one. The commit checks the entry's
    /// read, which is the key's revision, or 0 if the key was missing.
    pub(super) fn add_entry(&mut self, key: &Key, entry: KeyEntry) {
        let op = match entry.write {
            None => return,
            Some(ItemWrite::Delete) => delete(key),
            Some(ItemWrite::Put(value, expiry)) => {
                self.put(key, Some(value), expiry, entry.read.map(|revision| revision > 0))
            }
        };
        self.txn.success.push(op);
    }

    /// A put. Without a value, the key keeps its own, and `put(None)` below keeps its lease. `exists` says
    /// whether the key exists when the edit is applied, and is `None` if no condition fixes that.
    fn put(&mut self, key: &Key, value: Option<Value>, expiry: ItemExpiry, exists: Option<bool>) -> Op {
        let put =
            |lease| Op::Put(Put { key: key.clone(), value: value.clone(), lease, include_previous: false });
        match (expiry, exists) {
            (ItemExpiry::Lease(lease), _) => put(Some(lease)),
            (ItemExpiry::AfterSeconds(ttl_s), _) => put(Some(self.leases.lease_for(ttl_s))),
            (ItemExpiry::Keep, Some(true)) => put(None),
            (ItemExpiry::Keep, Some(false)) => put(Some(LeaseId::NONE)),
            // Only a key that exists can keep its lease.
            (ItemExpiry::Keep, None) => Op::Txn(Box::new(Txn {
                compares: vec![is_present(key)],
                success: vec![put(None)],
                failure: vec![put(Some(LeaseId::NONE))],
            })),
        }
    }

    /// The edit, unless it has no operation.
    pub(super) fn finish(self) -> Option<CollectionEdit> {
        (!self.txn.success.is_empty()).then(|| self.leases.into_edit(self.txn))
    }
}

/// An edit whose condition never holds, for a commit that the partition is to deny.
pub(super) fn failing_edit(key: &Key) -> CollectionEdit {
    CollectionEdit::Txn(Txn {
        compares: vec![compare(key, Relation::Less, CompareOperand::Version(0))],
        ..Txn::default()
    })
}

/// Where the reply to an operation comes from.
#[derive(Debug)]
pub(super) enum Source {
    /// The node has computed it.
    Node(Reply),
    /// The partition runs the operation.
    Edit(ItemStep),
}

/// Derives the replies to the operations from the result of their edit.
#[derive(Debug, Default)]
pub struct ItemReplies(pub(super) Vec<Source>);

impl ItemReplies {
    /// The replies after the edit was applied, unless its results were lost.
    pub fn of_applied(self, edited: &EditResult) -> Option<Vec<Reply>> {
        let (revision, mut results) = (edited.revision, edited.txn.iter().flat_map(|txn| &txn.results));
        let reply = |source| match source {
            // A write that the node has computed gets its version only now.
            Source::Node(Reply::Changed { version: 0, value }) => {
                Some(Reply::Changed { version: revision, value })
            }
            Source::Node(reply) => Some(reply),
            Source::Edit(_) => results.next().map(|result| reply_of(result, revision)),
        };
        self.0.into_iter().map(reply).collect()
    }

    /// After a condition of the edit has failed: the position of that operation and its reply, unless the
    /// results were lost.
    pub fn of_refused(&self, edited: &EditResult) -> Option<(usize, Reply)> {
        let mut reads = edited.txn.as_ref()?.results.iter();
        for (position, source) in self.0.iter().enumerate() {
            if let Source::Edit(step) = source
                && !step.requirements.is_empty()
                && let Some(refused) = step.refusal(&record_of(reads.next()?))
            {
                return Some((position, refused));
            }
        }
        None
    }
}

pub(super) fn reply_of(result: &TxnOpResult, revision: u64) -> Reply {
    match result {
        TxnOpResult::Range(_) => {
            let Record { version, value } = record_of(result);
            Reply::Value { value, version }
        }
        TxnOpResult::Deleted { count: 0, .. } => {
            Reply::Refused { refusal: ChangeRefusal::NotFound, version: revision, value: None }
        }
        TxnOpResult::Put { .. } | TxnOpResult::Deleted { .. } | TxnOpResult::Txn(_) => {
            Reply::Changed { version: revision, value: None }
        }
        // An update may leave the key as it is.
        TxnOpResult::Updated { mod_revision, value } => {
            Reply::Changed { version: *mod_revision, value: value.clone() }
        }
    }
}
