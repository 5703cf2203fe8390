//! The response and the errors of an undo.

use super::plan::{Plan, Step};
use super::selection::{Selection, range_text};
use crate::error::CONFLICT_KEYS_MAX;
use core::ops::RangeInclusive;
use errors::{Diagnostic, count_text, key_text};
use proto::client_api::{CONFLICT_VALUE_BYTES_MAX, value_to_wire};
use proto::error::ApiError;
use proto::v1;
use proto::v1::undo_change::Action;
use std::collections::BTreeMap;
use store::Key;
use store::collection::CollectionItem;

/// The most keys that a response lists, and the most bytes of them.
const LISTED_KEYS_MAX: usize = 1000;
const LISTED_KEY_BYTES_MAX: usize = 1 << 20;

fn text(key: &Key) -> String {
    String::from_utf8_lossy(key.as_bytes()).into_owned()
}

/// The response to an undo that has written these `revisions`. It counts all keys and lists the first ones,
/// with their values if those are small. A key of Consul has further records for its flags and its lock,
/// which are left out.
pub(super) fn response(plan: &Plan, revisions: Vec<u64>) -> v1::UndoResponse {
    let small = |item: Option<&CollectionItem>| {
        item?
            .value
            .as_ref()
            .filter(|value| value.as_bytes().len() <= CONFLICT_VALUE_BYTES_MAX)
            .map(value_to_wire)
    };
    let is_key = |step: &&Step| plan.owner(&step.event.current.key) == step.event.current.key;
    let revision = revisions.last().copied().unwrap_or(0);
    let (mut response, mut key_bytes) = (v1::UndoResponse { revision, revisions, ..Default::default() }, 0);
    for Step { event, skip_reason: reason, .. } in plan.steps.iter().filter(is_key) {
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

/// The error for keys that have changed since the revisions to undo. `changed` has them with their current
/// revisions, which are 0 for a missing key. It is empty if the keys are not known.
pub(super) fn conflict(selection: &Selection, changed: &BTreeMap<Key, u64>) -> ApiError {
    let named = || changed.iter().take(CONFLICT_KEYS_MAX).map(|(key, version)| (text(key), *version));
    let names: Vec<String> = named().map(|(key, _)| format!("\"{}\"", key_text(&key))).collect();
    let cause = match changed.len() {
        0 => "some of its keys changed during the undo".to_owned(),
        all => {
            let more = if all > names.len() { ", …" } else { "" };
            format!("{} changed since: {}{more}", count_text(all, "key"), names.join(", "))
        }
    };
    let message = format!("{selection} cannot be undone; nothing was applied");
    let fix = "see what changed with 'kvnode history KEY --collection NAME', or add --skip-changed to undo only the other keys";
    let conflicts = named().filter(|(key, _)| key.len() <= CONFLICT_VALUE_BYTES_MAX);
    let conflicts =
        conflicts.map(|(key, version)| v1::Conflict { key, version, value: None, exists: version > 0 });
    ApiError::with_conflicts(
        Diagnostic::new(errors::VERSION_DIFFERS, message, cause, fix),
        conflicts.collect(),
    )
}

/// No revision of a range has changed a key with the prefix. The error's field `revisions` tells a client
/// that this node has understood the ranges of its request.
pub(super) fn not_found(collection: &Key, range: &RangeInclusive<u64>, prefix: &str) -> ApiError {
    let (name, revisions) = (key_text(&text(collection)), range_text(range));
    let (message, cause) = if prefix.is_empty() {
        let cause = "none of its keys changed then; a collection's revisions are not consecutive";
        (format!("the collection \"{name}\" has no revision {revisions}"), cause.to_owned())
    } else {
        let cause = format!("no key with the prefix \"{}\" changed then", key_text(prefix));
        (format!("the collection \"{name}\" has nothing to undo in {revisions}"), cause)
    };
    let fix = "find the revision with 'kvnode history KEY --collection NAME'";
    Diagnostic::new(errors::REVISION_NOT_FOUND, message, cause, fix).with("revisions", revisions).into()
}

/// The transaction of the revision `joint` also wrote plain keys.
pub(super) fn partial(selection: &Selection, joint: u64) -> ApiError {
    Diagnostic::new(
        errors::UNDO_PARTIAL,
        format!("{selection} cannot be undone as a whole; nothing was applied"),
        format!("the transaction of revision {joint} also wrote plain keys, which have no undo"),
        "reverse it with another transaction, or add --partial to undo only the collection's keys",
    )
    .with("revision", joint)
    .into()
}

pub(super) fn compacted(selection: &Selection) -> Diagnostic {
    Diagnostic::new(
        errors::REVISION_COMPACTED,
        format!("{selection} cannot be undone; nothing was applied"),
        "the earlier values are too old or too large for the history, or their memory was needed",
        "bring the keys back from a backup with 'kvnode import BACKUP --collection NAME --prefix PREFIX'",
    )
}

/// The error of an undo whose first edits were applied, and which must therefore not count as not applied.
pub(super) fn unfinished(selection: &Selection, records_left: usize, error: &ApiError) -> ApiError {
    let Diagnostic { message, cause, fix, .. } = error.diagnostic();
    let verb = if selection.is_single() { "is" } else { "are" };
    Diagnostic::new(
        errors::OUTCOME_UNKNOWN,
        format!("{selection} {verb} only partly undone, with up to {} left", count_text(records_left, "key")),
        format!("{}: {cause}", message.trim_end_matches("; nothing was applied")),
        format!("{fix}; the same undo with --skip-changed completes it"),
    )
    .into()
}
