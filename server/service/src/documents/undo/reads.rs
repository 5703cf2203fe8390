//! The reads of `kvnode undo`: what a revision of a collection has replaced, and what has happened to its
//! keys since. The `Plan` decides from that which keys to write back. History that is no longer kept gives
//! the error `Compacted`.

use super::plan::Plan;
use crate::collections::{CollectionError, Collections, WatchBatch};
use futures_util::future::try_join_all;
use messages::collections::{JOINT_REVISIONS_MAX, Query, QueryData};
use runtime::budget::Grant;
use runtime::handle::HandleError;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{KeyEvent, KeyRange, PageBudget, RangeEnd, RangeQuery};
use store::{Key, StoreError};

/// Up to this many keys are looked up, a few at a time. For more, reading all later changes takes fewer
/// requests.
const LOOKUPS_MAX: usize = 128;
const LOOKUPS_AT_ONCE: usize = 4;

/// The first revisions after `after`, which must not be the latest. The events of a large revision lack their
/// previous values.
pub(super) async fn revisions_after(
    node: &Collections,
    name: &Key,
    after: u64,
) -> Result<WatchBatch, CollectionError> {
    let read = node.query(name, Query::Changes { after, include_previous: true }).await?;
    let QueryData::Changes { revisions, up_to } = read.data else {
        return Err(CollectionError::UnexpectedReply);
    };
    // Later revisions exist, so a read that does not advance cannot get their changes.
    if up_to <= after {
        return Err(StoreError::Compacted(after + 1).into());
    }
    Ok(WatchBatch { revisions, up_to })
}

/// The first of some revisions whose transaction also wrote plain keys.
pub(super) async fn first_joint(
    node: &Collections,
    name: &Key,
    revisions: &[u64],
) -> Result<Option<u64>, CollectionError> {
    for among in revisions.chunks(JOINT_REVISIONS_MAX) {
        let read = node.query(name, Query::JointRevisions(among.to_vec())).await?;
        let QueryData::JointRevisions(joint) = read.data else {
            return Err(CollectionError::UnexpectedReply);
        };
        if let Some(first) = joint.first() {
            return Ok(Some(*first));
        }
    }
    Ok(None)
}

/// Adds the missing previous values. All are read before the first write, which may cause them to be
/// compacted.
pub(super) async fn add_previous(
    node: &Collections,
    name: &Key,
    revision: u64,
    events: &mut [KeyEvent],
    memory: &mut Grant,
) -> Result<(), CollectionError> {
    let lacking = events.iter_mut().filter(|event| event.lacks_previous());
    let mut missing: BTreeMap<_, _> = lacking.map(|e| (e.current.key.clone(), &mut e.previous)).collect();
    while let (Some(first), Some(last)) = (missing.keys().next().cloned(), missing.keys().next_back()) {
        let until = RangeEnd::Before(Key::new(&[last.as_bytes(), b"\0"].concat()));
        let range =
            RangeQuery { revision: revision - 1, ..RangeQuery::of(KeyRange { from: first.clone(), until }) };
        let mut bytes = memory.bytes();
        for item in node.page(name, &range).await?.items {
            if let Some(previous) = missing.remove(&item.key) {
                bytes += previous.insert(item).wire_bytes();
            }
        }
        memory.resize(bytes).map_err(HandleError::over_budget)?;
        // The page began at `first`, and should have had it. So the previous value of that key is gone.
        if missing.contains_key(&first) {
            return Err(StoreError::Compacted(revision).into());
        }
    }
    Ok(())
}

/// Shows the plan what has happened to its keys after a revision.
///
/// A range would not do, because it omits a key that was created and deleted again.
pub(super) async fn observe_changes(
    node: &Collections,
    name: &Key,
    mut after: u64,
    plan: &mut Plan,
) -> Result<(), CollectionError> {
    let now = node.revision(name).await?;
    if after < now && plan.pending().len() <= LOOKUPS_MAX {
        return look_up(node, name, after, plan).await;
    }
    while after < now {
        // `false` omits the previous values.
        let batch = node.changes(name, after, false).await?;
        batch.revisions.iter().flat_map(|later| &later.events).for_each(|event| plan.observe(&event.current));
        if batch.up_to <= after {
            return Err(StoreError::Compacted(now).into());
        }
        after = batch.up_to;
    }
    Ok(())
}

/// Reads only the latest version of each key that has yet to be undone. For a key of Consul's API, that
/// includes the records with its flags and its lock (`records_beside`).
async fn look_up(node: &Collections, name: &Key, after: u64, plan: &mut Plan) -> Result<(), CollectionError> {
    let records: BTreeSet<Key> =
        plan.pending().flat_map(|step| plan.records_beside(&step.event.current.key)).collect();
    let latest = |key: &Key| Query::Versions(key.clone(), u64::MAX, PageBudget { keys_max: 1, bytes_max: 1 });
    for keys in Vec::from_iter(records).chunks(LOOKUPS_AT_ONCE) {
        let queries: Vec<_> = keys.iter().map(|key| node.query(name, latest(key))).collect();
        for result in try_join_all(queries).await? {
            let QueryData::Versions(page) = result.data else { return Err(CollectionError::UnexpectedReply) };
            page.versions.iter().filter(|item| item.mod_revision > after).for_each(|item| plan.observe(item));
        }
    }
    Ok(())
}
