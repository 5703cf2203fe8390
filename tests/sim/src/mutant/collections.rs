//! Mutations of collection requests and query results.

use crate::mutation::Rule;
use messages::Message;
use messages::collections::{Query, QueryData, QueryResult};
use messages::message::{AttemptResult, PartitionOp};
use ring::{NodeId, NodeRef};
use std::collections::BTreeMap;
use store::admin::AdminStep;
use store::collection::{CollectionItem, RangePage, RevisionEvents};
use store::{Action, CollectionEdit, Key, StoreError};

/// Per-node state of the collection mutations.
#[derive(Debug, Default)]
pub(crate) struct CollectionMutator {
    /// The collection of each pending range read, by gateway and operation.
    pending_ranges: BTreeMap<(NodeId, u64), Key>,
    pages: BTreeMap<Key, Vec<CollectionItem>>,
}

impl CollectionMutator {
    /// Records an inbound range read.
    pub(crate) fn observe_inbound(&mut self, from: NodeRef, message: &Message) {
        if let Message::Attempt { operation, op: PartitionOp::Query(name, Query::Page(..)), .. } = message {
            self.pending_ranges.insert((from.id, *operation), name.clone());
        }
    }

    /// Alters an outbound message so that it violates `rule`.
    pub(crate) fn mutate_outbound(&mut self, rule: Rule, to: NodeRef, message: &mut Message) {
        if let Message::Attempt { op: PartitionOp::Execute(_, Action::Edit { edit, .. }), .. } = message {
            match (rule, edit) {
                (Rule::LeaseTtlKept, CollectionEdit::Grant { ttl_s, .. }) => *ttl_s = 1,
                (Rule::LocksCompared, CollectionEdit::Txn(txn) | CollectionEdit::LiveTxn(txn)) => {
                    txn.compares.clear()
                }
                _ => {}
            }
        } else if let Message::Attempt {
            op: PartitionOp::Execute(_, Action::Administer { step, .. }), ..
        } = message
        {
            if let (Rule::RestoreWhole, AdminStep::Load { entries, .. }) = (rule, step) {
                entries.pop();
            }
        } else if let Message::AttemptReply { operation, result: AttemptResult::Queried(queried), .. } =
            message
        {
            if let (Rule::WatchersListAgain, &Err(StoreError::Compacted(revision))) = (rule, &**queried) {
                **queried = Ok(QueryResult {
                    revision,
                    data: QueryData::Changes { revisions: Vec::new(), up_to: revision },
                });
            }
            let Ok(result) = &mut **queried else { return };
            if let QueryData::Changes { revisions, .. } = &mut result.data {
                misorder(rule, revisions);
            } else if let (Rule::LockDelayKept, QueryData::Lease(view)) = (rule, &mut result.data) {
                *view = None;
            } else if let (Rule::QuotaEnforced, QueryData::Summary(summary)) = (rule, &mut result.data) {
                summary.quota.bytes = summary.quota.bytes.map(|bytes| bytes / 2);
            } else if let QueryData::Page(page) = &mut result.data
                && let Some(name) = self.pending_ranges.remove(&(to.id, *operation))
                && rule == Rule::RangesAtomic
            {
                self.mix(name, page);
            }
        }
    }

    fn mix(&mut self, name: Key, page: &mut RangePage) {
        let before = self.pages.insert(name, page.items.clone()).unwrap_or_default();
        let half = page.items.len() / 2;
        for item in page.items.iter_mut().take(half) {
            if let Some(old) = before.iter().find(|i| i.key == item.key) {
                *item = old.clone();
            }
        }
    }
}

fn misorder(rule: Rule, revisions: &mut Vec<RevisionEvents>) {
    if rule == Rule::EventsOnce {
        revisions.extend(revisions.last().cloned());
    } else if revisions.len() > 1 && rule == Rule::EventsComplete {
        revisions.remove(0);
    } else if rule == Rule::EventsOrdered {
        revisions.reverse();
    }
}
