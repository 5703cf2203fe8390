//! Index definitions and users are stored apart from the keys. A command that moves keys takes them along, or
//! says what it has left.
//!
//! These notes change no exit code, because the keys are complete.

use crate::client_error::diagnose;
use crate::output::Output;
use backup::{Header, ring_records};
use client::{Client, v1};
use errors::count_text;
use errors::text::shell_word;
use serde_json::json;

/// Adds notes to the output, and to its JSON as `left_behind`.
pub(crate) fn report(output: &mut Output, notes: impl IntoIterator<Item = String>) {
    let notes = Vec::from_iter(notes);
    output.json["left_behind"] = json!(notes);
    output.notes.extend(notes);
}

/// A backup's indexes of the collection `source`, as indexes of `destination`. The empty name stands for the
/// plain keys.
pub(crate) fn saved_indexes(header: Option<&Header>, source: &str, destination: &str) -> Vec<v1::Index> {
    let records = header.into_iter().flat_map(|header| ring_records::decode(header.ring_records.clone()));
    let all = records.flatten().filter_map(|record| ring_records::index_parts(&record.key));
    all.filter(|[collection, ..]| collection == source)
        .map(|[_, prefix, field]| v1::Index { collection: destination.to_owned(), prefix, field })
        .collect()
}

/// Whether a ring stores users or roles. A ring that refuses to list them requires a login, and so counts as
/// having some.
pub(crate) async fn has_users(client: &Client) -> bool {
    match client.list_users(v1::ListUsersRequest::default()).await.map_err(diagnose) {
        Ok(page) if page.users.is_empty() => {
            client.list_roles(v1::ListRolesRequest::default()).await.is_ok_and(|page| !page.roles.is_empty())
        }
        Ok(_) => true,
        Err(e) => e.code == errors::PERMISSION_DENIED,
    }
}

/// Defines indexes, and returns a note if some could not be defined.
pub(crate) async fn add_indexes(client: &Client, indexes: &[v1::Index]) -> Option<String> {
    for (added, index) in indexes.iter().enumerate() {
        if let Err(e) = client.add_index(index).await.map_err(diagnose) {
            return indexes_note(&indexes[added..], &e.cause);
        }
    }
    None
}

/// The note about indexes that were left out, if there are any.
pub(crate) fn indexes_note(indexes: &[v1::Index], reason: &str) -> Option<String> {
    let v1::Index { collection, prefix, field } = indexes.first()?;
    let flags =
        [("prefix", prefix), ("collection", collection)].into_iter().filter(|(_, text)| !text.is_empty());
    let flags: String = flags.map(|(flag, text)| format!(" --{flag} {}", shell_word(text))).collect();
    let (count, field) = (count_text(indexes.len(), "index definition"), shell_word(field));
    Some(format!("left out {count} ({reason}); to add the first: kvnode index add {field}{flags}"))
}
