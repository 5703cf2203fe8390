//! `get`, `put`, `del` and `cas` with `--collection`.

use crate::client_error::{condition_failed, diagnose, not_found};
use crate::stale::StaleFlags;
use crate::value_types::describe_value;
use client::v1::LeasesRequest;
use client::{
    Client, Compare, Condition, Deleted, Edit, EditOutcome, Entry, Error, Range, Span, Stale, Ttl, Value,
};
use errors::{Diagnostic, key_text};
use std::time::Duration;

/// Reads a key of a collection, in the same form as a plain key. Its TTL is that of its lease, which only the leader knows.
pub(super) async fn get(
    kv: &Client,
    collection: &str,
    key: &str,
    stale: StaleFlags,
    reads_ttl: bool,
) -> Result<Stale<Option<(Entry, Ttl)>>, Error> {
    let mut page = stale.read_page(&kv.collection(collection), Range::of(Span::key(key))).await?;
    let Some(item) = page.value.items.pop() else { return Ok(page.map(|_| None)) };
    let ttl = match item.lease {
        0 => Ttl::Never,
        lease if reads_ttl && !stale.is_set() => lease_ttl(kv, collection, lease).await,
        _ => Ttl::Unknown,
    };
    Ok(page.map(|_| Some((Entry { value: item.value?, version: item.changed }, ttl))))
}

/// The value has been read by now, so a failure here does not fail the command.
async fn lease_ttl(kv: &Client, collection: &str, lease: i64) -> Ttl {
    match kv.leases(LeasesRequest { collection: collection.to_owned(), lease }).await {
        Ok(found) => found
            .leases
            .first()
            .map_or(Ttl::Unknown, |l| Ttl::Remaining(Duration::from_millis(l.left_milliseconds))),
        Err(Error::NotFound(_)) => Ttl::Remaining(Duration::ZERO),
        Err(_) => Ttl::Unknown,
    }
}

fn compare(key: &str, condition: Condition) -> Option<Compare> {
    match condition {
        Condition::Always => None,
        Condition::Absent => Some(Compare::absent(key)),
        Condition::Version(v) => Some(Compare::changed(key, v)),
    }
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

/// Writes a key if it has the value `old`, and returns its version. A string equals the same bytes.
pub(super) async fn swap(
    kv: &Client,
    collection: &str,
    key: &str,
    old: &Value,
    new: &Value,
) -> Result<u64, Diagnostic> {
    let read = Edit::new().read(Range::of(Span::key(key)));
    let edit = Edit::new().when(Compare::value(key, old)).put(key, new).otherwise(read);
    let edited = kv.collection(collection).edit(edit).await.map_err(diagnose)?;
    if edited.succeeded {
        return Ok(edited.revision);
    }
    let Some((stored, version)) = edited.items().find_map(|item| Some((item.value.as_ref()?, item.changed)))
    else {
        return Err(not_found(key));
    };
    let name = key_text(key);
    let cause = format!("it holds {}, and {} was expected", describe_value(stored), describe_value(old));
    let fix = "read the key again and retry with its current value";
    let report =
        Diagnostic::new(errors::VALUE_DIFFERS, format!("key \"{name}\" has a different value"), cause, fix);
    Err(report.with("key", name).with("version", version))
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
