//! `history` without a key, or with `--prefix`.

use crate::client_error::diagnose;
use crate::keys::scope_text;
use crate::output::{Output, rows};
use client::{Collection, RevisionSummary, Revisions};
use errors::{Diagnostic, key_text};
use serde_json::json;

fn keys_text(RevisionSummary { puts, deletes, keys, .. }: &RevisionSummary) -> String {
    let more = (puts + deletes > ring::to_u64(keys.len())).then(|| "…".to_owned());
    keys.iter().map(|key| key_text(key)).chain(more).collect::<Vec<_>>().join(" ")
}

pub(super) async fn list(
    collection: &Collection,
    prefix: &str,
    before: Option<u64>,
    limit: u32,
) -> Result<Output, Diagnostic> {
    let listed = collection.revisions(prefix, before, limit.try_into().unwrap_or(usize::MAX)).await;
    let Revisions { revisions, is_more, compacted, .. } = listed.map_err(diagnose)?;
    let line = |r: &RevisionSummary| {
        format!("{}\tput {}\tdel {}\t{}\n", r.revision, r.puts, r.deletes, keys_text(r))
    };
    let row = |r: &RevisionSummary| {
        vec![r.revision.to_string(), r.puts.to_string(), r.deletes.to_string(), keys_text(r)]
    };
    let object = |r: &RevisionSummary| json!({ "revision": r.revision, "puts": r.puts, "deletes": r.deletes, "keys": r.keys });
    let json = json!({
        "collection": collection.name(), "prefix": prefix, "revisions": revisions.iter().map(object).collect::<Vec<_>>(),
        "is_more": is_more, "compacted": compacted,
    });
    let notes = [
        revisions.is_empty().then(|| {
            format!("the history has no changes of {}", scope_text("keys", Some(collection.name()), prefix))
        }),
        revisions
            .last()
            .filter(|_| is_more)
            .map(|r| format!("older revisions follow: add --before {}", r.revision)),
        (compacted > 0).then(|| {
            format!("the history was compacted at revision {compacted}; only later ones can be undone")
        }),
    ];
    let table = rows(&["REVISION", "PUTS", "DELETES", "KEYS"], revisions.iter().map(row).collect());
    let output = Output::new(revisions.iter().map(line).collect::<String>(), json, table);
    Ok(Output { notes: notes.into_iter().flatten().collect(), ..output })
}
