//! Hints for a key that was not found. New users confuse the plain keys with collections, above all with
//! `etcd`, so the key is looked for on the other side. *Key space* here means either side.
//!
//! Invariant: it reads with the user's own permissions, and any error means no hint. So it reveals nothing
//! that the user could not read.

use super::selection::Selection;
use crate::client_error::not_found;
use crate::stale::StaleFlags;
use client::Client;
use errors::Diagnostic;
use std::time::Duration;
use tokio::time::timeout;

/// The default of `--etcd-collection`.
const ETCD_COLLECTION: &str = "etcd";
/// A hint must not hold up the answer when the other key space has no quorum.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The key space to try after this one, and the advice if the key is there. `None` stands for the plain keys.
fn other_space(collection: Option<&str>) -> (Option<&'static str>, &'static str) {
    match collection {
        None => (Some(ETCD_COLLECTION), "add --collection etcd"),
        Some(_) => (None, "omit --collection"),
    }
}

/// The error for a key that is not in `collection`, or not among the plain keys.
pub(crate) async fn missing_key(
    kv: &Client,
    collection: Option<&str>,
    key: &str,
    stale: StaleFlags,
) -> Diagnostic {
    let (other, advice) = other_space(collection);
    let exists = async { stale.get(&kv.keys(other), key).await.is_ok_and(|read| read.value.is_some()) };
    if timeout(TIMEOUT, exists).await != Ok(true) {
        let report = not_found(key);
        if collection.is_some() {
            return report;
        }
        let fix = format!("{}; for a key in a collection, add --collection NAME", report.fix);
        return Diagnostic { fix, ..report };
    }
    let cause = match collection {
        None => {
            "it is not a plain key, but it is in the collection \"etcd\", which etcd's clients use".to_owned()
        }
        Some(name) => {
            format!("it is not in the collection \"{}\", but it is a plain key", errors::key_text(name))
        }
    };
    Diagnostic { cause, fix: format!("if you mean that key, {advice}"), ..not_found(key) }
}

/// A hint for a selection without keys, if the other key space has some.
pub(crate) async fn for_prefix(kv: &Client, selection: Selection<'_>) -> Option<String> {
    let (other, advice) = other_space(selection.collection);
    let first = Selection {
        limit: Some(1),
        filter: selection.filter,
        stale: selection.stale,
        ..Selection::of(other, selection.prefix)
    };
    timeout(TIMEOUT, first.pages(kv, None).next()).await.ok()?.ok()??.first()?;
    let place = if other.is_some() { "in the collection \"etcd\"" } else { "among the plain keys" };
    Some(format!("there are some {place}: {advice}"))
}
