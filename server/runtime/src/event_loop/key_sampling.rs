//! Passes the keys of requests to the statistics of hot keys. Under load, those count only a sample of the
//! accesses, and `record_access` returns a weight for each access in that sample.
//!
//! Only the keys that a request names one by one count, and ranges do not. A transaction's keys count in the
//! call that has their steps, and not again when the commit checks its earlier reads.

use messages::collections::Query;
use messages::keys::KeyQuery;
use messages::stale::StaleTarget;
use messages::{Reply, Request};
use store::collection::{KeyRange, Op, RangeEnd, Txn};
use store::{CollectionEdit, Key};
use telemetry::hot_keys::HotKeys;
use telemetry::metrics::{OperationKind, has_failed_comparison};

/// The key of a sampled edit that compares only that key. A failed comparison does not say which key it was.
pub(super) struct ComparedKey {
    collection: Key,
    key: Key,
    /// The number of edits that this one stands for.
    weight: u32,
}

impl ComparedKey {
    /// Records a conflict on the key if the comparison has failed.
    pub(super) fn record_reply(&self, hot: &HotKeys, reply: &Reply) {
        if has_failed_comparison(reply) {
            hot.record_conflicts(Some(&self.collection), &self.key, self.weight);
        }
    }
}

/// Records the keys of a client's operation. For a sampled edit that compares a single key, returns that key,
/// so that the caller can record a conflict when the reply arrives.
#[expect(clippy::wildcard_enum_match_arm, reason = "other requests name no single key")]
pub(super) fn record_keys(hot: &HotKeys, request: &Request, kind: OperationKind) -> Option<Box<ComparedKey>> {
    let plain = |key| _ = hot.record_access(None, key);
    let range = |collection, span| _ = single_key(span).map(|key| hot.record_access(Some(collection), key));
    let all = |collection, txn| visit_keys(txn, &mut |key| _ = hot.record_access(Some(collection), key));
    match request {
        // The node's own reads for its readiness do not count, and neither does the ring's own collection.
        _ if kind == OperationKind::Probe => {}
        Request::Get { key } | Request::Change { key, .. } => plain(key),
        Request::Keys(query) if let KeyQuery::One(key) = &**query => plain(key),
        Request::ScanKeys(scan) if let Some(key) = scan.single_key() => plain(key),
        Request::Transact(t) => {
            t.steps.iter().for_each(|step| plain(&step.key));
            if let Some(part) = t.collection()
                && let Some(txn) = part.edit.as_ref().and_then(CollectionEdit::txn)
            {
                all(&part.name, txn);
            }
        }
        Request::Edit { collection, edit } if !collection.is_ring_collection() => {
            let (txn, mut compared) = (edit.txn()?, None);
            visit_keys(txn, &mut |key| {
                if let Some(weight) = hot.record_access(Some(collection), key)
                    && kind == OperationKind::ConditionalChange
                    && txn.compares.iter().all(|compare| single_key(&compare.span) == Some(key))
                {
                    compared = Some(Box::new(ComparedKey {
                        collection: collection.clone(),
                        key: key.clone(),
                        weight,
                    }));
                }
            });
            return compared;
        }
        Request::Query { collection, query: Query::Page(page, _) } => range(collection, &page.span),
        Request::Query { collection, query: Query::Txn(txn) } => all(collection, txn),
        Request::ReadStale { target, .. } => match &**target {
            StaleTarget::Key(key) | StaleTarget::Keys(KeyQuery::One(key)) => plain(key),
            StaleTarget::Page(collection, page, _) if !collection.is_ring_collection() => {
                range(collection, &page.span)
            }
            _ => {}
        },
        _ => {}
    }
    None
}

fn single_key(span: &KeyRange) -> Option<&Key> {
    (span.until == RangeEnd::SingleKey).then_some(&span.from)
}

/// Visits the keys that a transaction uses if its comparisons hold. The other branch usually reads the same
/// ones.
fn visit_keys(txn: &Txn, visit: &mut impl FnMut(&Key)) {
    for op in &txn.success {
        match op {
            Op::Put(put) => visit(&put.key),
            Op::Update(update) => visit(&update.key),
            Op::Range(range) => single_key(&range.span).into_iter().for_each(&mut *visit),
            Op::Delete { span, .. } => single_key(span).into_iter().for_each(&mut *visit),
            Op::Txn(nested) => visit_keys(nested, visit),
        }
    }
}
