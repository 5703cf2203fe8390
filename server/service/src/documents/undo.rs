//! Undoes one revision of a collection, with one conditional edit.
//!
//! Invariants:
//! 1. Nothing is written unless each key that would be written is still as that revision left it.
//! 2. Locks, Consul's sessions and the keys of ended leases are neither revived nor removed.
//! 3. The caller needs permission to write every key of the revision, and learns none of them otherwise.

use crate::Api;
use crate::collections::{CollectionError, Collections};
use crate::error::{CONFLICT_KEYS_MAX, collection_error};
use auth::{Caller, Permission, Scope};
use consul_keys::layout::Kind;
use errors::{Diagnostic, count_text, key_text};
use formats::locks::{KeyFacts, lock_name};
use proto::client_api::{CONFLICT_VALUE_BYTES_MAX, value_to_wire};
use proto::error::ApiError;
use proto::v1;
use proto::v1::undo_change::Action;
use runtime::budget::{Class, Work};
use std::collections::{BTreeMap, BTreeSet};
use store::collection::{
    CollectionItem, Compare, CompareOperand, KeyEvent, KeyRange, Op, Projection, Put, RangeEnd, RangeQuery,
    Relation, Txn,
};
use store::{Key, LeaseId, StoreError};

/// The most keys that a response lists, and the most bytes of them.
const LISTED_KEYS_MAX: usize = 1000;
const LISTED_KEY_BYTES_MAX: usize = 1 << 20;
/// The events, the edit and its entry each have the keys, and the last two share the values.
const COPIES: usize = 3;

/// The events of one revision, each with the reason why it is not undone, if there is one.
type Plan = Vec<(KeyEvent, Option<&'static str>)>;

fn text(key: &Key) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}

fn is_lock(item: &CollectionItem) -> bool {
    let CollectionItem { key, lease, create_revision, .. } = item;
    lock_name(KeyFacts { key: key.as_bytes(), lease: lease.0, create_revision: *create_revision }).is_some()
}

fn previous_lease(event: &KeyEvent) -> LeaseId {
    event.previous.as_ref().map_or(LeaseId::NONE, |item| item.lease)
}

fn plan(events: Vec<KeyEvent>, leases: &BTreeSet<LeaseId>, is_consul: bool) -> Plan {
    // A Consul key belongs to a session if the revision locked it, or took it off the session's lease.
    let is_held = |event: &KeyEvent| match Kind::split(&event.current.key)? {
        (key, Kind::Lock) if event.current.value.is_some() => Some(key),
        (key, Kind::Value) if ![LeaseId::NONE, event.current.lease].contains(&previous_lease(event)) => {
            Some(key)
        }
        (_, Kind::Value | Kind::Delay | Kind::Lock | Kind::Meta) => None,
    };
    let held: BTreeSet<Key> = events.iter().filter(|_| is_consul).filter_map(is_held).collect();
    let reason = |event: &KeyEvent| {
        let is_data = |(key, kind)| matches!(kind, Kind::Value | Kind::Meta) && !held.contains(&key);
        if is_consul && !Kind::split(&event.current.key).is_some_and(is_data) {
            Some("it belongs to a Consul session")
        } else if event.previous.iter().chain([&event.current]).any(is_lock) {
            Some("it belongs to a lock")
        } else {
            let lease = previous_lease(event);
            (lease != LeaseId::NONE && !leases.contains(&lease)).then_some("its lease has ended")
        }
    };
    let reasons: Vec<_> = events.iter().map(reason).collect();
    events.into_iter().zip(reasons).collect()
}

fn undone(plan: &Plan) -> impl Iterator<Item = &KeyEvent> + Clone {
    plan.iter().filter(|(_, reason)| reason.is_none()).map(|(event, _)| event)
}

/// The revision that a key has if it is still as the event left it.
fn expected_revision(event: &KeyEvent) -> u64 {
    if event.current.value.is_some() { event.current.mod_revision } else { 0 }
}

fn transaction(plan: &Plan) -> Txn {
    let span = |event: &KeyEvent| KeyRange::one(event.current.key.clone());
    let compare = |event| {
        let target = CompareOperand::ModRevision(expected_revision(event).try_into().unwrap_or(i64::MAX));
        Compare { span: span(event), relation: Relation::Equal, target }
    };
    let put = |item: &CollectionItem| {
        Op::Put(Put {
            key: item.key.clone(),
            value: item.value.clone(),
            lease: Some(item.lease),
            include_previous: false,
        })
    };
    let created = undone(plan).filter(|event| event.previous.is_none());
    let deletes = created.map(|event| Op::Delete { span: span(event), include_previous: false });
    let success = undone(plan).flat_map(|event| &event.previous).map(put).chain(deletes).collect();
    Txn { compares: undone(plan).map(compare).collect(), success, failure: Vec::new() }
}

/// Consul's flags and locks are parts of their keys, and are not listed.
fn report(plan: &Plan, is_consul: bool) -> v1::UndoResponse {
    let small = |item: Option<&CollectionItem>| {
        item?
            .value
            .as_ref()
            .filter(|value| value.as_bytes().len() <= CONFLICT_VALUE_BYTES_MAX)
            .map(value_to_wire)
    };
    let is_part = |key: &Key| is_consul && Kind::split(key).is_some_and(|(_, kind)| kind != Kind::Value);
    let (mut response, mut key_bytes) = (v1::UndoResponse::default(), 0);
    for (event, reason) in plan.iter().filter(|(event, _)| !is_part(&event.current.key)) {
        let (action, count) = match (reason, &event.previous) {
            (Some(_), _) => (Action::Skip, &mut response.skipped),
            (None, Some(_)) => (Action::Restore, &mut response.restored),
            (None, None) => (Action::Delete, &mut response.deleted),
        };
        *count += 1;
        key_bytes += event.current.key.as_bytes().len();
        if response.changes.len() < LISTED_KEYS_MAX && key_bytes <= LISTED_KEY_BYTES_MAX {
            response.changes.push(v1::UndoChange {
                key: text(&event.current.key),
                action: action.into(),
                written: small(Some(&event.current)),
                earlier: small(event.previous.as_ref()),
                reason: reason.unwrap_or_default().to_owned(),
            });
        }
    }
    response
}

/// `changed` has the keys with their current revisions.
fn conflict(revision: u64, changed: &BTreeMap<Key, u64>) -> ApiError {
    let named = || changed.iter().take(CONFLICT_KEYS_MAX).map(|(key, version)| (text(key), *version));
    let names: Vec<String> = named().map(|(key, _)| format!("\"{}\"", key_text(&key))).collect();
    let cause = match changed.len() {
        0 => "some of its keys changed during the undo".to_owned(),
        all => {
            let more = if all > names.len() { ", …" } else { "" };
            format!("{} changed since: {}{more}", count_text(all, "key"), names.join(", "))
        }
    };
    let message = format!("revision {revision} cannot be undone; nothing was applied");
    let fix =
        "see what changed with 'kvnode history KEY --collection NAME', and put back the values that you want";
    let conflicts = named().filter(|(key, _)| key.len() <= CONFLICT_VALUE_BYTES_MAX);
    let conflicts =
        conflicts.map(|(key, version)| v1::Conflict { key, version, value: None, exists: version > 0 });
    ApiError::with_conflicts(
        Diagnostic::new(errors::VERSION_DIFFERS, message, cause, fix),
        conflicts.collect(),
    )
}

impl Api {
    /// Puts back what a revision of a collection replaced, or only reports what that would do.
    pub async fn undo(
        &self,
        collection: &Key,
        revision: u64,
        is_dry_run: bool,
    ) -> Result<v1::UndoResponse, ApiError> {
        let (caller, node) = (self.handle.caller(), self.collections().on_behalf_of(Caller::default()));
        let failed = |error| collection_error(collection, error);
        caller.authorize(Permission::WriteIn(collection, Scope::Any))?;
        let _slot = self.collections().enter(Work::LargeRange, collection).await.map_err(failed)?;
        let Some(events) = revision_events(&node, collection, revision).await.map_err(failed)? else {
            return Err(Diagnostic::new(
                errors::REVISION_NOT_FOUND,
                format!("the collection \"{}\" has no revision {revision}", key_text(&text(collection))),
                "none of its keys changed then; a collection's revisions are not consecutive",
                "find the revision with 'kvnode history KEY --collection NAME'",
            )
            .into());
        };
        if !events
            .iter()
            .all(|event| caller.may(Permission::WriteIn(collection, Scope::Key(&event.current.key))))
        {
            caller.authorize(Permission::WriteIn(collection, Scope::All))?;
        }
        let bytes = events
            .iter()
            .map(|e| e.size_bytes() + COPIES * (size_of::<KeyEvent>() + e.current.key.as_bytes().len()));
        let _memory = self.account().reserve(Class::Requests, bytes.sum())?;
        let mut leases = BTreeSet::new();
        if events.iter().any(|event| previous_lease(event) != LeaseId::NONE) {
            leases.extend(node.leases(collection).await.map_err(failed)?.1);
        }
        let is_consul = self.is_consul_collection(collection);
        let plan = plan(events, &leases, is_consul);
        let mut response = report(&plan, is_consul);
        let writes = !is_dry_run && undone(&plan).next().is_some();
        if writes {
            let (undone_at, result) =
                self.collections().transact(collection, transaction(&plan)).await.map_err(failed)?;
            if result.succeeded {
                response.revision = undone_at;
                return Ok(response);
            }
        }
        let changed = changed_keys(&node, collection, &plan).await.map_err(failed)?;
        if changed.is_empty() && !writes { Ok(response) } else { Err(conflict(revision, &changed)) }
    }
}

/// The events of a revision with their previous values, or `None` if the collection did not change then.
async fn revision_events(
    node: &Collections,
    name: &Key,
    revision: u64,
) -> Result<Option<Vec<KeyEvent>>, CollectionError> {
    if revision <= 1 || revision > node.revision(name).await? {
        return Ok(None);
    }
    let first = node.changes(name, revision - 1, true).await?.revisions.into_iter().next();
    match first.filter(|first| first.revision == revision) {
        Some(first) if first.events.iter().any(KeyEvent::lacks_previous) => {
            Err(StoreError::Compacted(revision).into())
        }
        first => Ok(first.map(|first| first.events)),
    }
}

/// The keys to be written that are no longer as the revision left them, each with its current revision.
async fn changed_keys(
    node: &Collections,
    name: &Key,
    plan: &Plan,
) -> Result<BTreeMap<Key, u64>, CollectionError> {
    let mut unread: BTreeMap<Key, u64> =
        undone(plan).map(|e| (e.current.key.clone(), expected_revision(e))).collect();
    let mut changed = BTreeMap::new();
    while let (Some(first), Some(last)) = (unread.keys().next(), unread.keys().next_back()) {
        let span = KeyRange {
            from: first.clone(),
            until: RangeEnd::Before(Key::new(&[last.as_bytes(), b"\0"].concat())),
        };
        let page =
            node.page(name, &RangeQuery { projection: Projection::Keys, ..RangeQuery::of(span) }).await?;
        let later = page.next.map(|next| unread.split_off(&next)).unwrap_or_default();
        for (key, expected) in core::mem::replace(&mut unread, later) {
            let current = page
                .items
                .binary_search_by(|item| item.key.cmp(&key))
                .map_or(0, |at| page.items[at].mod_revision);
            changed.extend((current != expected).then_some((key, current)));
        }
    }
    Ok(changed)
}
