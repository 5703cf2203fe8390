//! `del --prefix`: deletes the keys with a prefix. It warns first if the deletion could not be undone, and
//! afterwards shows the `kvnode undo` command that brings the keys back.

use super::undo_limits;
use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::keys::selection::Selection;
use crate::keys::{hint, scope_text};
use crate::options::ClientOptions;
use crate::output::{Format, Output, print_stderr, rows};
use crate::revisions::{UndoCommand, ranges_phrase};
use client::{Client, PrefixDeletion, UndoOptions};
use errors::{Diagnostic, count_text, key_text};
use serde_json::json;

/// The question counts up to this many keys.
const COUNTED_MAX: u64 = 10_000;
const NO_UNDO: &str = "only a collection has an undo";

fn cannot_be_undone(reason: &str) -> String {
    format!("this delete cannot be undone, and only a backup can bring the keys back: {reason}")
}

/// Deletes the keys with a prefix, in a collection or among the plain keys.
pub(super) async fn delete(
    target: &ClientOptions,
    collection: Option<&str>,
    prefix: &str,
    is_confirmed: bool,
    format: Format,
) -> Result<Output, Diagnostic> {
    let (kv, selection) = (target.connect().await?, Selection::of(collection, prefix));
    // In a script, an empty prefix is usually a variable that is not set.
    let asks = !is_confirmed && (has_terminal() || prefix.is_empty());
    let obstacle = match collection {
        // A delete must also work when its keys cannot be measured, as at a node that is short of memory.
        Some(name) => undo_limits::obstacle(&kv, name, prefix).await.unwrap_or_default(),
        // Plain keys have no undo, which is said only in a question. Scripts would get it every time.
        None => (asks && has_terminal()).then(|| NO_UNDO.to_owned()),
    };
    let warning = obstacle.as_deref().map(cannot_be_undone);
    if let Some(warning) = warning.as_ref().filter(|_| !asks && format != Format::Json) {
        print_stderr(format!("warning: {warning}"));
    }
    let mut done = PrefixDeletion::default();
    if !asks || ask(&kv, target, selection, warning.as_deref()).await? {
        let result = kv.keys(collection).delete_prefix_with_revisions(prefix, &mut done).await;
        result.map_err(|e| interrupted(diagnose(e), selection, &done))?;
    }
    let (deleted, revisions) = (done.keys, &done.revisions);
    let mut notes = vec![format!("deleted {}", scope_text(&count_text(deleted, "key"), collection, prefix))];
    if deleted == 0
        && let Some(hint) = hint::for_prefix(&kv, selection).await
    {
        notes[0] += &format!("; {hint}");
    }
    if let Some(undo) = collection.and_then(|name| UndoCommand::new(name, prefix, revisions)) {
        notes.extend(undo_note(&kv, &undo).await);
    }
    let revision = if let [only] = revisions[..] { Some(only) } else { None };
    let json = json!({
        "prefix": prefix, "collection": collection, "deleted": deleted, "revision": revision, "revisions": revisions,
        "warnings": Vec::from_iter(warning),
    });
    let table = rows(&["PREFIX", "DELETED"], vec![vec![key_text(prefix), deleted.to_string()]]);
    Ok(Output { notes, has_changed: true, ..Output::new("", json, table) })
}

/// Counts the keys with a prefix, and says whether their deletion could be undone.
pub(super) async fn dry_run(
    target: &ClientOptions,
    collection: Option<&str>,
    prefix: &str,
) -> Result<Output, Diagnostic> {
    let kv = target.connect().await?;
    let (mut pages, mut keys) = (Selection::of(collection, prefix).pages(&kv, None), 0);
    while let Some(page) = pages.next().await.map_err(diagnose)? {
        keys += page.len();
    }
    let obstacle = match collection {
        Some(name) => undo_limits::obstacle(&kv, name, prefix).await.map_err(diagnose)?,
        None => (keys > 0).then(|| NO_UNDO.to_owned()),
    };
    let warnings = Vec::from_iter(obstacle.as_deref().map(cannot_be_undone));
    let json = json!({
        "prefix": prefix, "collection": collection, "deleted": keys, "dry_run": true,
        "can_be_undone": obstacle.is_none(), "warnings": warnings,
    });
    let plain = format!("dry run: would delete {}", scope_text(&count_text(keys, "key"), collection, prefix));
    let table = rows(&["PREFIX", "DELETED"], vec![vec![key_text(prefix), keys.to_string()]]);
    Ok(Output::new(plain, json, table).with_findings(warnings))
}

/// Offers the undo if its dry run succeeds, and otherwise says what prevents it.
async fn undo_note(kv: &Client, undo: &UndoCommand<'_>) -> Option<String> {
    let (revisions, options) = (ranges_phrase(&undo.ranges), UndoOptions::default().dry_run(true));
    let is_single = matches!(&undo.ranges[..], [only] if only.start() == only.end());
    let took = if is_single { String::new() } else { format!("this took the {revisions}; ") };
    let offer = format!("{took}to undo it: {}", undo.text());
    let preview = kv.collection(undo.collection).undo_ranges(&undo.ranges, undo.prefix, options).await;
    match preview.map_err(diagnose) {
        Ok(preview) => (preview.restored > 0).then_some(offer),
        Err(e) if e.code == errors::VERSION_DIFFERS => Some(format!("{offer} --skip-changed")),
        // The dry run has timed out, but `kvnode undo` waits longer, so it may still succeed.
        Err(e) if e.code == errors::NO_RESPONSE => Some(offer),
        Err(e) => Some(format!(
            "this was {revisions} of the collection, and a dry run of its undo failed: {}",
            e.cause
        )),
    }
}

/// Asks whether to delete the keys. Returns false if there are none.
async fn ask(
    kv: &Client,
    target: &ClientOptions,
    selection: Selection<'_>,
    warning: Option<&str>,
) -> Result<bool, Diagnostic> {
    let mut pages = Selection { limit: Some(COUNTED_MAX), ..selection }.pages(kv, None);
    let (mut count, mut first) = (0, None);
    while let Some(page) = pages.next().await.map_err(diagnose)? {
        count += page.len();
        first = first.or_else(|| page.first().map(|listed| key_text(listed.key())));
    }
    let Some(first) = first else { return Ok(false) };
    let keys = format!("{}{}", if pages.is_more { "more than " } else { "" }, count_text(count, "key"));
    let (keys, ring) =
        (scope_text(&keys, selection.collection, selection.prefix), target.endpoints().join(","));
    let warning = warning.map(|warning| format!(" Note that {warning}.")).unwrap_or_default();
    confirm(&format!("This deletes {keys} of the ring at {ring}, starting with \"{first}\".{warning}"))
        .map(|()| true)
}

/// Says how far the deletion got. The message of `e` is only about the last request.
fn interrupted(e: Diagnostic, selection: Selection<'_>, done: &PrefixDeletion) -> Diagnostic {
    let deleted = done.keys;
    if deleted == 0 {
        return e;
    }
    let message = format!("the deletion stopped after at least {}", count_text(deleted, "key"));
    let reason = e.message.trim_end_matches("; nothing was applied");
    let undo =
        selection.collection.and_then(|name| UndoCommand::new(name, selection.prefix, &done.revisions));
    let undo = undo.map(|undo| format!(", or take back its first part: {}", undo.text())).unwrap_or_default();
    let (cause, fix) =
        (format!("{reason}: {}", e.cause), format!("{}; then run the command again{undo}", e.fix));
    Diagnostic { message, cause, fix, ..e }.with("deleted", deleted)
}
