//! Which of the core's requests the audit log records, and what their replies mean.
//!
//! An `Entry` is the action and the target of one line of that log. A read of many keys is recorded before it
//! runs, as `Outcome::Allowed` (`listing`). A change or an administrative action is recorded with its outcome
//! (`describe`), in which `Applied` has the new version or revision if there is one. Other reads get no line.

use super::entry::{Entry, Outcome, Target};
use super::revisions::new_revision;
use messages::api::backup::{BackupError, BackupRequest};
use messages::api::{RemoveOutcome, TxOutcome, TxRequest};
use messages::collections::Query;
use messages::scan::{Scan, ScanSpace};
use messages::stale::StaleTarget;
use messages::{Failure, Reply, Request};
use std::collections::BTreeMap;
use store::admin::AdminStep;
use store::collection::{KeyRange, Op, Put, RangeEnd, Txn, TxnOpResult, TxnResult};
use store::{Change, CollectionEdit, Key, Value};

/// Writes one line.
type Record<'r> = &'r mut dyn FnMut(Entry<'_>, Outcome);

/// The entry for a read of many keys, which is all that a node sees of an export.
#[expect(clippy::wildcard_enum_match_arm, reason = "`describe` names every request")]
pub(super) fn listing(request: &Request) -> Option<Entry<'_>> {
    match request {
        Request::Query { collection, query: Query::Page(range, _) } => {
            range_listing(Some(collection), &range.span)
        }
        Request::ScanKeys(scan) => scan_listing(scan),
        Request::ReadStale { target, .. } => match &**target {
            StaleTarget::Page(collection, range, _) => range_listing(Some(collection), &range.span),
            StaleTarget::Scan(scan) => scan_listing(scan),
            StaleTarget::Key(_)
            | StaleTarget::Keys(_)
            | StaleTarget::Leases(_)
            | StaleTarget::LeasesAfter(..) => None,
        },
        _ => None,
    }
}

/// A scan of a single partition gets no line. It only follows a sweep, which has got one.
fn scan_listing(scan: &Scan) -> Option<Entry<'_>> {
    match scan.space {
        ScanSpace::Plain | ScanSpace::Collection { .. } => range_listing(scan.collection(), &scan.span),
        ScanSpace::Partition(_) | ScanSpace::Named(_) | ScanSpace::Collections => None,
    }
}

/// The entry for reading a span. `None` if the span is a single key.
fn range_listing<'a>(collection: Option<&'a Key>, span: &'a KeyRange) -> Option<Entry<'a>> {
    let target = target_of(span);
    matches!(target, Target::Range(_)).then_some(Entry { action: "list", collection, target })
}

/// A span as a key or a range. The span from `k` to `k\x01` counts as the key `k`: Consul's API keeps a key's
/// flags and lock in records that extend the key by a zero byte.
fn target_of(span: &KeyRange) -> Target<'_> {
    let from = span.from.as_bytes();
    match &span.until {
        RangeEnd::SingleKey => Target::Key(from),
        RangeEnd::Before(end) if !from.is_empty() && end.as_bytes().strip_prefix(from) == Some(&[1]) => {
            Target::Key(from)
        }
        RangeEnd::Before(_) | RangeEnd::Unbounded => Target::Range(span),
    }
}

/// Reports each change or administrative action of a request. Without a reply, the outcome is unknown.
pub(super) fn describe(request: &Request, reply: Option<&Reply>, record: Record<'_>) {
    let outcome = reply.map_or(Outcome::Unknown, |reply| outcome_of(request, reply));
    let entry = match request {
        Request::Change { key, change } => of_key(action_of(change), None, key),
        Request::Transact(transaction) => return describe_commit(transaction, reply, outcome, record),
        Request::Edit { collection, edit } => {
            let (action, target) = match edit {
                CollectionEdit::Txn(_)
                | CollectionEdit::LiveTxn(_)
                | CollectionEdit::JointTxn(_)
                | CollectionEdit::GrantingTxn(_) => {
                    let Some(txn) = edit.txn() else { return };
                    let edited =
                        if let Some(Reply::Edited(edited)) = reply { (**edited).as_ref().ok() } else { None };
                    return describe_txn(
                        collection,
                        txn,
                        edited.and_then(|e| e.txn.as_ref()),
                        outcome,
                        record,
                    );
                }
                CollectionEdit::Grant { lease, .. } | CollectionEdit::GrantForKeys { lease, .. } => {
                    ("lease grant", Target::Lease(lease.0))
                }
                CollectionEdit::Revoke { lease } => ("lease revoke", Target::Lease(lease.0)),
                CollectionEdit::Compact { .. } => ("compact", Target::None),
            };
            Entry { action, collection: Some(collection), target }
        }
        Request::Backup(step) => {
            return backup_entry(step).into_iter().for_each(|entry| record(entry, outcome));
        }
        Request::ForceRecovery { is_dry_run: false } => Entry::new("salvage"),
        Request::FinishUpgrade { is_dry_run: false, .. } => Entry::new("upgrade"),
        Request::ChangeLayout { change, is_dry_run: false } => {
            Entry::new(if change.copies.is_some() { "replicas" } else { "placement" })
        }
        Request::Dissolve { ring: Some(_) } => Entry::new("dissolve"),
        Request::Leave | Request::Stop => Entry::new("leave"),
        Request::Remove { node } => Entry { target: Target::Node(*node), ..Entry::new("remove") },
        Request::Differences => Entry::new("verify differences"),
        Request::KeepReplica { node, .. } => {
            Entry { target: Target::Node(*node), ..Entry::new("verify keep") }
        }
        // Only the node itself makes these.
        Request::Start { .. }
        | Request::Seeds(_)
        | Request::SeedsUnresolved(_)
        | Request::SetClosure(_)
        | Request::SetIndexes(_)
        | Request::SetHistoryRules(_) => {
            return;
        }
        Request::Get { .. }
        | Request::Point(_)
        | Request::Query { .. }
        | Request::Keys(_)
        | Request::ScanKeys(_)
        | Request::History(_)
        | Request::ClientSnapshot(_)
        | Request::WatchKeys(_)
        | Request::ReadStale { .. }
        | Request::Status
        | Request::Stats
        | Request::Inspect { .. }
        | Request::Verify { .. }
        | Request::ListCollections
        | Request::LocalCollections
        | Request::Members
        | Request::Ring
        | Request::Locate { .. }
        | Request::LookUp(_)
        | Request::ChangeLayout { is_dry_run: true, .. }
        | Request::Scan { .. }
        | Request::ForceRecovery { is_dry_run: true }
        | Request::FinishUpgrade { is_dry_run: true, .. }
        | Request::Dissolve { ring: None } => return,
    };
    record(entry, outcome);
}

fn of_key<'a>(action: &'static str, collection: Option<&'a Key>, key: &'a Key) -> Entry<'a> {
    Entry { action, collection, target: Target::Key(key.as_bytes()) }
}

/// Only a put into the ring's own collection carries its value, from which the line shows the permissions of
/// a user or role.
fn of_put<'a>(collection: &'a Key, put: &'a Put) -> Entry<'a> {
    let (key, value) = (put.key.as_bytes(), put.value.as_ref().filter(|_| collection.is_ring_collection()));
    let target =
        value.and_then(Value::as_binary).map_or(Target::Key(key), |bytes| Target::Record(key, bytes));
    Entry { action: "put", collection: Some(collection), target }
}

fn action_of(change: &Change) -> &'static str {
    if matches!(change, Change::Delete { .. }) { "delete" } else { "put" }
}

/// Reports the last write of each key of a commit. The writes of earlier calls are in the transaction's log.
fn describe_commit(transaction: &TxRequest, reply: Option<&Reply>, outcome: Outcome, record: Record<'_>) {
    // A call that does not commit changes nothing.
    if !transaction.commit {
        return;
    }
    // `write` is `None` for a key that was only read, and `Some(None)` for a deletion.
    let logged = transaction.log.entries.iter().filter_map(|(key, entry)| {
        Some((key, if entry.write.as_ref()?.is_some() { "put" } else { "delete" }))
    });
    let steps =
        transaction.steps.iter().filter_map(|step| Some((&step.key, action_of(step.change.as_ref()?))));
    for (key, action) in logged.chain(steps).collect::<BTreeMap<_, _>>() {
        record(of_key(action, None, key), outcome);
    }
    if let Some(part) = transaction.collection()
        && let Some(txn) = part.edit.as_ref().and_then(CollectionEdit::txn)
    {
        let edited = if let Some(Reply::Transacted(done)) = reply { done.edited.as_ref() } else { None };
        let outcome = edited.map_or(outcome, |edited| Outcome::Applied(new_revision(edited)));
        describe_txn(&part.name, txn, edited.and_then(|edited| edited.txn.as_ref()), outcome, record);
    }
}

/// Reports the branch that ran, and the writes that a failed comparison has prevented. Without a result, it
/// reports both branches.
fn describe_txn(
    collection: &Key,
    txn: &Txn,
    result: Option<&TxnResult>,
    outcome: Outcome,
    record: Record<'_>,
) {
    let mut branch = |ops: &[Op], results: &[TxnOpResult], outcome| {
        for (position, op) in ops.iter().enumerate() {
            match op {
                Op::Put(put) => record(of_put(collection, put), outcome),
                Op::Update(update) => {
                    // An update that left its key as it was gets no revision, even if other operations wrote
                    // one.
                    let is_unchanged = matches!(results.get(position), Some(TxnOpResult::Updated { mod_revision, .. })
                        if outcome != Outcome::Applied(Some(*mod_revision)));
                    let outcome = if is_unchanged { Outcome::Applied(None) } else { outcome };
                    record(of_key(action_of(&update.change), Some(collection), &update.key), outcome)
                }
                Op::Delete { span, .. } => {
                    let is_missing =
                        matches!(results.get(position), Some(TxnOpResult::Deleted { count: 0, .. }));
                    let entry =
                        Entry { action: "delete", collection: Some(collection), target: target_of(span) };
                    record(entry, if is_missing { Outcome::NotApplied } else { outcome });
                }
                Op::Range(range) => {
                    let entry = range_listing(Some(collection), &range.span)
                        .filter(|_| outcome != Outcome::NotApplied);
                    entry.into_iter().for_each(|entry| record(entry, Outcome::Allowed));
                }
                Op::Txn(nested) => {
                    let result = if let Some(TxnOpResult::Txn(result)) = results.get(position) {
                        Some(result)
                    } else {
                        None
                    };
                    describe_txn(collection, nested, result, outcome, record);
                }
            }
        }
    };
    match result {
        Some(TxnResult { succeeded: true, results }) => branch(&txn.success, results, outcome),
        Some(TxnResult { succeeded: false, results }) => {
            branch(&txn.success, &[], Outcome::NotApplied);
            branch(&txn.failure, results, outcome);
        }
        None => [&txn.success, &txn.failure].into_iter().for_each(|ops| branch(ops, &[], outcome)),
    }
}

fn backup_entry(step: &BackupRequest) -> Option<Entry<'_>> {
    let (action, collection) = match step {
        BackupRequest::Begin | BackupRequest::BeginPartial { .. } => ("backup", None),
        BackupRequest::BeginCollection { collection } => ("backup", Some(collection)),
        // Only the node's own schedule sends these.
        BackupRequest::BeginChainLink { .. } | BackupRequest::Probe { .. } | BackupRequest::Standby(_) => {
            return None;
        }
        BackupRequest::BeginRestore { .. } => ("restore", None),
        BackupRequest::FinishRestore { .. } => ("restore finish", None),
        BackupRequest::RaiseRevision { collection, .. } => ("raise-revision", Some(collection)),
        BackupRequest::Administer { collection, step } => {
            let action = match step {
                AdminStep::SetQuota { .. } | AdminStep::SetKeyQuota { .. } => "collection quota",
                AdminStep::Delete => "collection delete",
                AdminStep::BeginRestore { .. } => "restore",
                AdminStep::FinishRestore { .. } | AdminStep::FinishKeepingLocks { .. } => "restore finish",
                AdminStep::CancelRestore { .. } => "restore cancel",
                AdminStep::Load { .. } => return None,
            };
            (action, Some(collection))
        }
        BackupRequest::Next { .. } | BackupRequest::End { .. } | BackupRequest::Load { .. } => return None,
    };
    Some(Entry { action, collection, target: Target::None })
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other replies are to reads")]
fn outcome_of(request: &Request, reply: &Reply) -> Outcome {
    let applied_if = |is_applied| if is_applied { Outcome::Applied(None) } else { Outcome::NotApplied };
    match reply {
        Reply::Failed(Failure::Unknown { .. } | Failure::CommitUnknown)
        | Reply::Removed(RemoveOutcome::Pending(_)) => Outcome::Unknown,
        Reply::Failed(_) | Reply::Refused { .. } => Outcome::NotApplied,
        Reply::Changed { version, .. } => Outcome::Applied(Some(*version)),
        Reply::Edited(result) => {
            (**result).as_ref().map_or(Outcome::NotApplied, |e| Outcome::Applied(new_revision(e)))
        }
        Reply::Transacted(response) => applied_if(matches!(response.outcome, TxOutcome::Committed(_))),
        Reply::Backup(result) if matches!(**result, Err(BackupError::Failed(Failure::Unknown { .. }))) => {
            Outcome::Unknown
        }
        Reply::Backup(result) => applied_if(result.is_ok()),
        Reply::Removed(outcome) => applied_if(matches!(outcome, RemoveOutcome::Removed(_))),
        Reply::Recovered(report) => applied_if(!report.is_refused && report.partitions > 0),
        Reply::Layout(report) => applied_if(report.is_changed),
        Reply::Upgrade(report) => applied_if(report.is_raised()),
        Reply::Dissolved(report) => {
            // A ring is dissolved only if the request has named it, and another ring with data exists.
            applied_if(report.other.is_some() && *request == Request::Dissolve { ring: report.ring })
        }
        Reply::Left { .. } | Reply::Stopped { .. } => Outcome::Applied(None),
        _ => Outcome::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::EditResult;

    #[test]
    fn only_the_branch_that_ran_is_recorded_as_applied() {
        let put = |key: &[u8]| {
            Op::Put(Put { key: Key::new(key), value: None, lease: None, include_previous: false })
        };
        let branches =
            |success, failure| Txn { compares: Vec::new(), success: vec![success], failure: vec![failure] };
        let txn = branches(put(b"a"), Op::Txn(Box::new(branches(put(b"b"), put(b"c")))));
        let request = Request::Edit { collection: Key::new(b"jobs"), edit: CollectionEdit::Txn(txn) };
        let recorded = |reply: Option<Reply>| {
            let mut all = Vec::new();
            describe(&request, reply.as_ref(), &mut |entry, outcome| {
                let Target::Key([key]) = entry.target else { panic!("{entry:?}") };
                all.push((*key, outcome));
            });
            all
        };
        let nested = TxnResult { succeeded: true, results: vec![TxnOpResult::Put { previous: None }] };
        let txn = Some(TxnResult { succeeded: false, results: vec![TxnOpResult::Txn(nested)] });
        let edited = Reply::Edited(Box::new(Ok(EditResult { revision: 9, txn })));
        assert_eq!(recorded(Some(edited)), [(b'a', Outcome::NotApplied), (b'b', Outcome::Applied(Some(9)))]);
        assert_eq!(
            recorded(Some(Reply::Failed(Failure::Full))),
            b"abc".map(|key| (key, Outcome::NotApplied))
        );
        let unknown = Reply::Failed(Failure::Unknown { waited: core::time::Duration::ZERO });
        for reply in [None, Some(unknown)] {
            assert_eq!(recorded(reply), b"abc".map(|key| (key, Outcome::Unknown)));
        }
    }
}
