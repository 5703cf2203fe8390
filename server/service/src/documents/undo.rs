//! Undoes revisions of a collection: with one conditional edit if that can hold it, and otherwise with
//! several.
//!
//! An undo reads what the revisions replaced (`reads`), decides what to do to each key (`plan`), checks that
//! no key has changed since, and writes the earlier values back.
//!
//! A *part* is the keys of one edit. Each of them is a list of *places*, which are indexes into the plan's
//! steps, because a key of Consul is stored as several records.
//!
//! Several revisions are first merged into one change (`net_change`), and "the revision" then stands for that
//! change. Undoing them in turn would not do, because the first steps could push the earlier values of the
//! others out of the history.
//!
//! Invariants:
//! 1. A key is written only if it has the value and the lease that the revision gave it, or has stayed
//!    deleted.
//! 2. Locks, Consul's sessions and the keys of ended leases are neither revived nor removed. A lease that
//!    only gave keys a TTL is the exception, because it also ends when they are deleted or written again.
//! 3. The caller needs permission to write every key of the revision, and learns none of them otherwise.
//! 4. All keys are checked before the first edit, and no error after that edit says that nothing was applied.
//! 5. After its first edit, an undo skips keys that change and waits out refusals, because it may hold the
//!    last copy of the values.
//! 6. A revision whose transaction also wrote plain keys is undone only at the caller's request, because
//!    those have no undo.

mod net_change;
mod plan;
mod reads;
mod report;
mod selection;

use crate::Api;
use crate::collections::{CollectionError, Collections};
use crate::error::collection_error;
use auth::{Caller, Permission, Scope};
use core::time::Duration;
use formats::key_costs::{deletion_bytes, key_bytes};
use messages::Failure;
use messages::collections::{Query, QueryData};
use net_change::NetChange;
use plan::{Plan, Step, previous_lease, value_bytes};
use proto::error::ApiError;
use proto::v1;
use ring::to_u64;
use runtime::budget::{Class, Grant, Work};
use runtime::offload;
use selection::Selection;
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{CollectionItem, KeyEvent, KeyRange, RevisionEvents, Txn, TxnOpResult, TxnResult};
use store::{Key, LeaseId, StoreError};

/// The plan, the edit and its entry each have the keys, and the last two share the values.
const COPIES: usize = 3;
/// How often, and after which pause, a later edit is sent again if the ring has refused it.
const RETRIES_MAX: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// An undo in progress.
struct Undo {
    api: Api,
    /// Reads with the node's permissions.
    node: Collections,
    collection: Key,
    selection: Selection,
    /// Whether keys that have changed since are left as they are, instead of failing the undo.
    skips_changed: bool,
    plan: Plan,
    /// The keys that other revisions have changed between the selected ones, until they are first checked.
    interrupted: BTreeMap<Key, u64>,
    /// The leases that exist, if any key had one.
    leases: BTreeSet<LeaseId>,
    memory: Grant,
    /// The revisions of the edits so far.
    written: Vec<u64>,
}

fn explain(collection: &Key, selection: &Selection, error: CollectionError) -> ApiError {
    if let CollectionError::Store(StoreError::Compacted(first)) = error {
        return report::compacted(selection).with("first", first).into();
    }
    collection_error(collection, error)
}

fn quota_bytes(item: &CollectionItem) -> usize {
    if item.value.is_some() { key_bytes(item.key.as_bytes().len(), value_bytes(item)) } else { 0 }
}

/// A lower bound of what the history needs to keep an event's previous value.
fn history_bytes(Step { event, .. }: &Step) -> usize {
    match &event.previous {
        Some(deleted) if event.current.value.is_none() => {
            deletion_bytes(deleted.key.as_bytes().len(), value_bytes(deleted))
        }
        previous => previous.as_ref().map_or(0, value_bytes),
    }
}

impl Api {
    /// Puts back what revisions of a collection replaced, or only reports what that would do.
    pub async fn undo(
        &self,
        collection: &Key,
        request: &v1::UndoRequest,
    ) -> Result<v1::UndoResponse, ApiError> {
        // The caller must be allowed to write some part of the collection. `authorize_undo` checks each key.
        self.handle.caller().authorize(Permission::WriteIn(collection, Scope::Any))?;
        if !request.prefix.is_empty() {
            // Otherwise, the kind of error would show whether the history has a key with any prefix.
            let keys = KeyRange::prefix(request.prefix.as_bytes());
            self.handle.caller().authorize(Permission::WriteIn(collection, Scope::Range(&keys)))?;
        }
        let slot = self.collections().enter(Work::LargeRange, collection).await;
        let slot = slot.map_err(|error| collection_error(collection, error))?;
        let mut undo = self.plan_undo(collection, request).await?;
        undo.check_keys().await?;
        let edit_bytes_max =
            self.info().settings.core.payload_bytes_max().saturating_sub(collection.as_bytes().len());
        let part_bytes = undo.plan.part_bytes(edit_bytes_max);
        undo.check_limits(part_bytes, request.dry_run).await?;
        if request.dry_run {
            return Ok(report::response(&undo.plan, Vec::new()));
        }
        // In a task, so that a client that stops waiting does not leave the undo half done.
        offload::join(tokio::spawn(async move {
            let _slot = slot;
            match undo.write(part_bytes).await {
                Ok(()) => Ok(report::response(&undo.plan, undo.written)),
                Err(error) if undo.written.is_empty() => Err(error),
                Err(error) => Err(report::unfinished(&undo.selection, undo.plan.pending().len(), &error)),
            }
        }))
        .await
    }

    async fn plan_undo(&self, collection: &Key, request: &v1::UndoRequest) -> Result<Undo, ApiError> {
        let (selection, node) = (Selection::of(request)?, self.collections().on_behalf_of(Caller::default()));
        let mut memory = self.account().grant(Class::Requests);
        let (events, interrupted) =
            self.read_net_change(&node, collection, &selection, &mut memory).await?.finish();
        let mut leases = BTreeSet::new();
        if events.iter().any(|event| previous_lease(event) != LeaseId::NONE) {
            let listed = node.leases(collection).await;
            leases.extend(listed.map_err(|error| explain(collection, &selection, error))?.1);
        }

        Ok(Undo {
            api: self.clone(),
            node,
            collection: collection.clone(),
            selection,
            skips_changed: request.skip_changed,
            plan: Plan::new(events, &leases, self.is_consul_collection(collection)),
            interrupted,
            leases,
            memory,
            written: Vec::new(),
        })
    }

    /// Reads the history from the first selected revision to the last.
    async fn read_net_change(
        &self,
        node: &Collections,
        collection: &Key,
        selection: &Selection,
        memory: &mut Grant,
    ) -> Result<NetChange, ApiError> {
        let failed = |error| explain(collection, selection, error);
        let last = selection.last().min(node.revision(collection).await.map_err(failed)?);
        let mut change = NetChange::new(self.is_consul_collection(collection));
        // For each selected range of revisions, whether the history has one of them.
        let mut is_found = vec![false; selection.ranges.len()];
        // The read starts just before the first selected revision. Revision 1 is the empty collection, and
        // has no events.
        let mut after = selection.first().max(2) - 1;
        while after < last {
            let batch = reads::revisions_after(node, collection, after).await.map_err(failed)?;
            after = batch.up_to;
            // The revisions to check for invariant 6.
            let mut undone = Vec::new();
            for RevisionEvents { revision, mut events } in batch.revisions {
                let Some(place) = selection.place_of(revision) else {
                    if revision < last {
                        change.observe_other(&events);
                    }
                    continue;
                };
                is_found[place] = true;
                events.retain(|event| event.current.key.as_bytes().starts_with(selection.prefix.as_bytes()));
                self.authorize_undo(collection, &events)?;
                if !events.is_empty() && !selection.accepts_partial {
                    undone.push(revision);
                }
                // `new` are the events of keys that the change lacks so far, whose previous values have yet
                // to be read. `growth` is what the values of the other keys have gained.
                let (mut new, growth) = change.merge(events);
                let bytes = new.iter().map(|e| {
                    e.wire_bytes() + COPIES * (size_of::<KeyEvent>() + e.current.key.as_bytes().len())
                });
                let bytes = memory.bytes().saturating_add_signed(growth) + bytes.sum::<usize>();
                memory.resize(bytes)?;
                reads::add_previous(node, collection, revision, &mut new, memory).await.map_err(failed)?;
                change.add(new);
            }
            if let Some(joint) = reads::first_joint(node, collection, &undone).await.map_err(failed)? {
                return Err(report::partial(selection, joint));
            }
        }
        match selection.ranges.iter().zip(is_found).find(|(_, is_found)| !is_found) {
            Some((range, _)) => Err(report::not_found(collection, range, "")),
            None if change.is_empty() => {
                Err(report::not_found(collection, &(selection.first()..=selection.last()), &selection.prefix))
            }
            None => Ok(change),
        }
    }

    /// Checks that the caller may write these keys. A refusal names the whole collection, and no key
    /// (invariant 3).
    fn authorize_undo(&self, collection: &Key, events: &[KeyEvent]) -> Result<(), ApiError> {
        let caller = self.handle.caller();
        if !events
            .iter()
            .all(|event| caller.may(Permission::WriteIn(collection, Scope::Key(&event.current.key))))
        {
            caller.authorize(Permission::WriteIn(collection, Scope::All))?;
        }
        Ok(())
    }
}

impl Undo {
    fn failed(&self, error: CollectionError) -> ApiError {
        explain(&self.collection, &self.selection, error)
    }

    /// Fails if keys have changed, unless they are to be skipped.
    async fn check_keys(&mut self) -> Result<(), ApiError> {
        let observed =
            reads::observe_changes(&self.node, &self.collection, self.selection.last(), &mut self.plan).await;
        observed.map_err(|error| self.failed(error))?;
        self.plan.observe_interrupted(core::mem::take(&mut self.interrupted));
        let changed = self.plan.skip_changed();
        if changed.is_empty() || self.skips_changed {
            Ok(())
        } else {
            Err(report::conflict(&self.selection, &changed))
        }
    }

    /// Fails if the quota would refuse an edit. A dry run also fails if the history is about to drop the
    /// earlier values.
    async fn check_limits(&self, part_bytes: usize, is_dry_run: bool) -> Result<(), ApiError> {
        let summary =
            self.node.query(&self.collection, Query::Summary).await.map_err(|error| self.failed(error))?.data;
        let QueryData::Summary(summary) = summary else {
            return Err(self.failed(CollectionError::UnexpectedReply));
        };
        let config = &self.api.info().settings.core;
        let history_bytes_max = config.collection_history_bytes_max(summary.quota.bytes, summary.data_bytes);
        if is_dry_run && self.plan.steps.iter().map(history_bytes).sum::<usize>() > history_bytes_max {
            return Err(report::compacted(&self.selection).into());
        }
        let restored = || self.plan.pending().flat_map(|step| &step.event.previous).map(quota_bytes);
        let replaced: usize = self.plan.pending().map(|step| quota_bytes(&step.event.current)).sum();
        let growth = restored().sum::<usize>().saturating_sub(replaced);
        // The edit that crosses a quota is still applied, so only the growth before the last edit has to fit.
        let before_last_edit = to_u64(growth.saturating_sub(part_bytes.max(restored().last().unwrap_or(0))));
        if growth > 0
            && summary.quota.bytes.is_some_and(|quota| summary.data_bytes + before_last_edit >= quota)
        {
            return Err(self.failed(CollectionError::Failure(Failure::QuotaExceeded)));
        }
        let keys_added = to_u64(self.plan.keys_added(part_bytes));
        match summary.quota.keys {
            Some(quota_keys) if keys_added > quota_keys.saturating_sub(summary.keys) => {
                Err(self.failed(StoreError::KeyQuotaReached(quota_keys).into()))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Writes the plan in edits of about `part_bytes`.
    async fn write(&mut self, part_bytes: usize) -> Result<(), ApiError> {
        while let Some(part) = self.plan.next_part(part_bytes) {
            self.grant_missing_leases(&part).await?;
            let (mut revision, mut result) = self.transact(|| self.plan.edit_of_all(&part)).await?;
            // A key has changed since the check. Either nothing is written yet and the undo fails, naming the
            // keys if it can, or the edit is repeated with a condition for each key.
            if !result.succeeded {
                if !self.skips_changed && self.written.is_empty() {
                    self.check_keys().await?;
                    return Err(report::conflict(&self.selection, &BTreeMap::new()));
                }
                (revision, result) = self.transact(|| self.plan.edit_of_each(&part)).await?;
            }
            // Only `edit_of_each` has a nested transaction for each key, which fails if that key has changed.
            let is_written = |key: usize| !matches!(result.results.get(key), Some(TxnOpResult::Txn(own)) if !own.succeeded);
            self.written.extend((0..part.len()).any(is_written).then_some(revision));
            let freed =
                part.iter().enumerate().map(|(key, places)| self.plan.complete(places, is_written(key)));
            self.memory.force(self.memory.bytes().saturating_sub(freed.sum()));
        }
        Ok(())
    }

    /// Grants the ended TTL leases of these keys again, with their former ids (invariant 2).
    async fn grant_missing_leases(&mut self, keys: &[Vec<usize>]) -> Result<(), ApiError> {
        for (lease, ttl_s) in self.plan.missing_leases(keys, &self.leases) {
            match self.api.collections().grant_for_keys(&self.collection, Some(lease), ttl_s).await {
                Ok(_) | Err(CollectionError::Store(StoreError::LeaseExists)) => _ = self.leases.insert(lease),
                Err(error) => return Err(self.failed(error)),
            }
        }
        Ok(())
    }

    /// Sends an edit. Only after the first edit are refusals waited out (invariant 5).
    async fn transact(&self, edit: impl Fn() -> Txn) -> Result<(u64, TxnResult), ApiError> {
        let mut retries = 0..if self.written.is_empty() { 0 } else { RETRIES_MAX };
        loop {
            match self.api.collections().transact(&self.collection, edit()).await {
                Err(CollectionError::Failure(
                    Failure::Busy | Failure::Full | Failure::Unavailable { .. },
                )) if retries.next().is_some() => tokio::time::sleep(RETRY_PAUSE).await,
                result => return result.map_err(|error| self.failed(error)),
            }
        }
    }
}
