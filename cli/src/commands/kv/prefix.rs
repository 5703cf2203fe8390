//! `del --prefix`.

use crate::client_error::diagnose_new_call;
use crate::confirm::{confirm, has_terminal};
use crate::keys::selection::Selection;
use crate::keys::{hint, scope_text};
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use client::Client;
use errors::text::shell_word;
use errors::{Diagnostic, count_text, key_text};
use serde_json::json;

/// The question counts up to this many keys.
const COUNTED_MAX: u64 = 10_000;

/// Deletes the keys with a prefix, in a collection or among the plain keys.
pub(super) async fn delete(
    target: &ClientOptions,
    collection: Option<&str>,
    prefix: &str,
    is_confirmed: bool,
) -> Result<Output, Diagnostic> {
    let (kv, selection) = (target.connect().await?, Selection::of(collection, prefix));
    // In a script, an empty prefix is usually a variable that is not set.
    let asks = !is_confirmed && (has_terminal() || prefix.is_empty());
    let (mut deleted, mut revision) = (0, None);
    if !asks || ask(&kv, target, selection).await? {
        let result = kv.keys(collection).delete_prefix(prefix, &mut deleted).await;
        revision = result.map_err(|e| interrupted(diagnose_new_call(e), deleted))?;
    }
    let json =
        json!({ "prefix": prefix, "collection": collection, "deleted": deleted, "revision": revision });
    let table = rows(&["PREFIX", "DELETED"], vec![vec![key_text(prefix), deleted.to_string()]]);
    let mut note = format!("deleted {}", scope_text(&count_text(deleted, "key"), collection, prefix));
    if deleted == 0
        && let Some(hint) = hint::for_prefix(&kv, selection).await
    {
        note = format!("{note}; {hint}");
    }
    let undo = match collection.zip(revision) {
        Some((name, revision)) => undo_note(&kv, name, revision).await,
        None => None,
    };
    Ok(Output {
        notes: [note].into_iter().chain(undo).collect(),
        has_changed: true,
        ..Output::new("", json, table)
    })
}

/// Offers the undo if its dry run succeeds, and otherwise says what prevents it.
async fn undo_note(kv: &Client, name: &str, revision: u64) -> Option<String> {
    let offer = format!("to undo it: kvnode undo {revision} --collection {}", shell_word(name));
    match kv.collection(name).preview_undo(revision).await.map_err(diagnose_new_call) {
        Ok(preview) => (preview.restored > 0).then_some(offer),
        Err(e) if e.code == errors::VERSION_DIFFERS => Some(format!("{offer} --skip-changed")),
        Err(e) => Some(format!(
            "this was revision {revision} of the collection, and a dry run of its undo failed: {}",
            e.cause
        )),
    }
}

/// Asks whether to delete the keys. Returns false if there are none.
async fn ask(kv: &Client, target: &ClientOptions, selection: Selection<'_>) -> Result<bool, Diagnostic> {
    let mut pages = Selection { limit: Some(COUNTED_MAX), ..selection }.pages(kv, None);
    let (mut count, mut first) = (0, None);
    while let Some(page) = pages.next().await.map_err(diagnose_new_call)? {
        count += page.len();
        first = first.or_else(|| page.first().map(|listed| key_text(listed.key())));
    }
    let Some(first) = first else { return Ok(false) };
    let keys = format!("{}{}", if pages.is_more { "more than " } else { "" }, count_text(count, "key"));
    let (keys, ring) =
        (scope_text(&keys, selection.collection, selection.prefix), target.endpoints().join(","));
    confirm(&format!("This deletes {keys} of the ring at {ring}, starting with \"{first}\".")).map(|()| true)
}

/// Says how far the deletion got. The message of `e` is only about the last request.
fn interrupted(e: Diagnostic, deleted: u64) -> Diagnostic {
    if deleted == 0 {
        return e;
    }
    let message = format!("the deletion stopped after at least {}", count_text(deleted, "key"));
    let reason = e.message.trim_end_matches("; nothing was applied");
    let (cause, fix) = (format!("{reason}: {}", e.cause), format!("{}; then run the command again", e.fix));
    Diagnostic { message, cause, fix, ..e }.with("deleted", deleted)
}
