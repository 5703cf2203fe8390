//! `history` for a plain key: the changes that a rule has kept, the newest first.

use crate::client_error::{self, not_found};
use crate::keys::show::{time_text, value_json, value_line};
use crate::output::{Output, rows};
use client::v1::change_event::Cause;
use client::v1::plain_history_response::Start;
use client::{Client, Error, PlainChange};
use errors::Diagnostic;
use serde_json::{Value as Json, json};
use std::time::Duration;

fn verb(change: &PlainChange) -> &'static str {
    if change.cause == Cause::Expiry {
        "expire"
    } else if change.cause == Cause::Ttl {
        "ttl"
    } else if change.value.is_some() {
        "put"
    } else {
        "del"
    }
}

fn value_cell(change: &PlainChange) -> String {
    change.value.as_ref().map(|value| value_line(Some(value))).unwrap_or_default()
}

fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn to_json(change: &PlainChange) -> Json {
    let mut json = json!({
        "version": change.version, "deleted": change.value.is_none(), "cause": change.cause.as_str_name().to_lowercase(),
        "transaction": change.transaction, "age_milliseconds": milliseconds(change.age),
    });
    if change.value.is_some() {
        json["value"] = value_json(change.value.as_ref());
    }
    if let Some(ttl) = change.ttl {
        json["ttl_milliseconds"] = milliseconds(ttl).into();
    }
    json
}

/// Explains why the kept history starts where it does, and so may lack earlier changes.
fn start_text(start: Start) -> &'static str {
    match start {
        Start::Rule => "changes from before the rule was added are not kept",
        Start::Age => "changes that are older than the rule's time have been discarded",
        Start::Bytes => "older changes have been discarded at the rule's limit in bytes",
        Start::Memory => "older changes have been discarded for lack of memory",
        Start::Restore => "changes from before the last restore are not kept",
    }
}

/// Converts an error. If no rule covers the key, the user may have meant a key of a collection.
fn diagnose(error: Error) -> Diagnostic {
    let report = client_error::diagnose(error);
    if report.code != errors::NO_HISTORY {
        return report;
    }
    Diagnostic { fix: format!("add --collection NAME if the key is in one, or {}", report.fix), ..report }
}

/// Shows up to about `limit` changes before the version `before`, or with `None` the latest ones.
pub(super) async fn list(
    client: &Client,
    key: &str,
    before: Option<u64>,
    limit: u32,
) -> Result<Output, Diagnostic> {
    let mut changes = Vec::<PlainChange>::new();
    let (is_more, start) = loop {
        let left = limit.saturating_sub(changes.len().try_into().unwrap_or(u32::MAX));
        let before = changes.last().map(|oldest| oldest.version).or(before);
        let page = client.plain_history(key, before, left).await.map_err(diagnose)?;
        let is_last = !page.is_more || page.changes.len() >= left.try_into().unwrap_or(usize::MAX);
        changes.extend(page.changes);
        if is_last {
            break (page.is_more, page.start);
        }
    };
    let Some(oldest) = changes.last() else {
        return Err(Diagnostic {
            message: format!("no change of \"{}\" is kept", errors::key_text(key)),
            cause: start_text(start).to_owned(),
            fix: "check the spelling, or read its current value with 'kvnode get'".to_owned(),
            ..not_found(key)
        });
    };
    let note = if is_more {
        format!("older changes follow: add --before {}", oldest.version)
    } else {
        start_text(start).to_owned()
    };
    let line = |change: &PlainChange| {
        format!("{}\t{}\t{}", change.version, verb(change), value_cell(change))
            .trim_end_matches('\t')
            .to_owned()
            + "\n"
    };
    let row = |change: &PlainChange| {
        let age = time_text(Duration::from_secs(change.age.as_secs()));
        vec![change.version.to_string(), verb(change).to_owned(), age, value_cell(change)]
    };
    let json = json!({
        "collection": null, "key": key, "versions": changes.iter().map(to_json).collect::<Vec<_>>(), "is_more": is_more,
        "start": start.as_str_name().to_lowercase(),
    });
    let table = rows(&["VERSION", "CHANGE", "AGE", "VALUE"], changes.iter().map(row).collect());
    Ok(Output { notes: vec![note], ..Output::new(changes.iter().map(line).collect::<String>(), json, table) })
}
