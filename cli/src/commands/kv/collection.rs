//! `get`, `put` and `del` with `--collection`.

use crate::client_error::diagnose;
use crate::stale::StaleFlags;
use client::{Client, Compare, Condition, Deleted, Edit, EditOutcome, Entry, Range, Span, Stale, Value};
use errors::{Diagnostic, key_text};
use std::time::Duration;

/// Reads a key of a collection, in the same form as a plain key.
pub(super) async fn get(
    kv: &Client,
    collection: &str,
    key: &str,
    stale: StaleFlags,
) -> Result<Stale<Option<Entry>>, client::Error> {
    let page = stale.read_page(&kv.collection(collection), Range::of(Span::key(key))).await?;
    Ok(page
        .map(|mut page| page.items.pop().and_then(|i| Some(Entry { value: i.value?, version: i.changed }))))
}

fn compare(key: &str, condition: Condition) -> Option<Compare> {
    match condition {
        Condition::Always => None,
        Condition::Absent => Some(Compare::absent(key)),
        Condition::Version(v) => Some(Compare::changed(key, v)),
    }
}

/// The error for a conditional write whose condition failed.
fn condition_failed(key: &str, condition: Condition, revision: u64) -> Diagnostic {
    let name = key_text(key);
    let (code, message) = match condition {
        Condition::Absent => (errors::KEY_EXISTS, format!("key \"{name}\" already exists")),
        Condition::Always | Condition::Version(_) => {
            (errors::VERSION_DIFFERS, format!("key \"{name}\" has a different version or does not exist"))
        }
    };
    let cause = format!("the condition did not hold at revision {revision} of its collection");
    Diagnostic::new(code, message, cause, "read the key again and retry with its current version")
        .with("key", name)
}

/// Writes a key and returns its version.
pub(super) async fn put(
    kv: &Client,
    collection: &str,
    (key, value): (&str, &Value),
    condition: Condition,
    ttl: Option<Duration>,
) -> Result<u64, Diagnostic> {
    let collection = kv.collection(collection);
    let lease = match ttl {
        Some(ttl) => collection.grant(ttl).await.map_err(diagnose)?,
        None => 0,
    };
    let edit = compare(key, condition).into_iter().fold(Edit::new(), Edit::when);
    let edited = collection.edit(edit.put_with(key, value, lease)).await.map_err(diagnose)?;
    if edited.succeeded {
        Ok(edited.revision)
    } else {
        Err(condition_failed(key, condition, edited.revision))
    }
}

/// Removes a key.
pub(super) async fn delete(
    kv: &Client,
    collection: &str,
    key: &str,
    condition: Condition,
) -> Result<Deleted, Diagnostic> {
    let edit = compare(key, condition).into_iter().fold(Edit::new(), Edit::when).delete(Span::key(key));
    let edited = kv.collection(collection).edit(edit).await.map_err(diagnose)?;
    if !edited.succeeded {
        return Err(condition_failed(key, condition, edited.revision));
    }
    let existed = edited.results.contains(&EditOutcome::Deleted(1));
    Ok(Deleted { existed, version: edited.revision })
}
