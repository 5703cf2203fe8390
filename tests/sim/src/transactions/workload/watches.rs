//! A watcher of the collection, and reads of all its keys.
//!
//! A revision counts as a read-only transaction that ends when the watcher receives it. The watcher then
//! reads a plain key of the same commit, so an old value there closes a cycle.

use super::{Next, PendingTx, TxClients};
use crate::collections::{SeenRange, WatchObservation};
use crate::transactions::recorded::{ObservedOutcome, RecordedTx};
use crate::transactions::values::{collection, decode_writes, is_hold_key, is_item, read_of};
use messages::collections::{Query, QueryData, QueryResult};
use messages::{Reply, Request};
use std::collections::BTreeSet;
use store::collection::{KeyRange, PageBudget, RangeQuery, RevisionEvents};
use store::{Key, StoreError};

/// The writes of a commit that changes the collection.
#[derive(Clone, Debug)]
pub(super) struct ExpectedRevision {
    item_writes: BTreeSet<u64>,
    plain_keys: Vec<Key>,
}

impl TxClients {
    /// Notes the writes that one revision must have, if it has any of them.
    pub(super) fn expect_revision(&mut self, txn: &RecordedTx) {
        let (items, plain): (Vec<_>, Vec<_>) =
            txn.writes.iter().filter(|w| !w.is_overwritten).partition(|w| is_item(&w.key));
        let item_writes: BTreeSet<u64> = items.iter().map(|w| w.write).collect();
        let expected =
            ExpectedRevision { item_writes, plain_keys: plain.iter().map(|w| w.key.clone()).collect() };
        self.expected.extend(items.iter().map(|w| (w.write, expected.clone())));
    }

    pub(super) fn watch(&mut self, open: &mut PendingTx) -> Request {
        open.watched_after = self.followed;
        Request::Query {
            collection: collection(),
            query: Query::Changes { after: self.followed, include_previous: false },
        }
    }

    pub(super) fn list_items() -> Request {
        let whole = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        Request::Query {
            collection: collection(),
            query: Query::Page(RangeQuery::of(KeyRange::all()), whole),
        }
    }

    /// Whether the last watch has reached the revision that was current then. Resets that.
    pub fn take_is_watcher_current(&mut self) -> bool {
        core::mem::take(&mut self.is_watcher_current)
    }

    pub(super) fn on_query_reply(&mut self, mut open: PendingTx, reply: Option<Reply>, at: u64) -> Next {
        let Some(Reply::Queried(result)) = reply else { return None };
        if let Err(StoreError::Compacted(first)) = *result {
            self.followed = self.followed.max(first.saturating_sub(1));
        }
        let QueryResult { revision, data } = (*result).ok()?;
        self.collection.note_revision(open.txn.invoked, at, revision, self.now);
        if let QueryData::Page(page) = data {
            for item in page.items.iter().filter(|item| !is_hold_key(&item.key)) {
                open.record_read(&item.key, item.value.as_ref(), item.mod_revision);
            }
            self.collection.ranges.push(SeenRange { revision: page.revision, items: page.items });
            return self.end(open, ObservedOutcome::Committed, at);
        }
        let QueryData::Changes { revisions, up_to } = data else { return None };
        (self.followed, self.is_watcher_current) = (self.followed.max(up_to), up_to >= revision);
        let mut plain_key = None;
        for events in &revisions {
            plain_key = self.on_revision(&open, events, at).or(plain_key);
        }
        self.collection.watches.push(WatchObservation { after: open.watched_after, up_to, revisions });
        let key = plain_key?;
        self.coverage.count("plain key read after its commit's revision");
        Some(self.read_keys(open.client(), vec![key], at))
    }

    /// Records and checks a revision. Returns a plain key that its commit has written.
    fn on_revision(&mut self, open: &PendingTx, revision: &RevisionEvents, at: u64) -> Option<Key> {
        let (mut reads, mut writes) = (Vec::new(), BTreeSet::new());
        for item in revision.events.iter().map(|event| &event.current).filter(|item| !is_hold_key(&item.key))
        {
            let Some(value) = &item.value else { continue };
            reads.push(read_of(&item.key, Some(value), item.mod_revision));
            writes.extend(decode_writes(&item.key, value).0.first());
        }
        // A revision may be older than the watch.
        let outcome = ObservedOutcome::Committed;
        self.txns.push(RecordedTx { invoked: 0, completed: Some(at), outcome, reads, ..open.txn.clone() });
        let expected = self.expected.get(writes.first()?)?.clone();
        if expected.item_writes != writes {
            self.complain(
                "collections",
                format!("{revision:?} should have the writes of one commit: {expected:?}"),
            );
        }
        self.draw.pick(&expected.plain_keys)
    }
}
