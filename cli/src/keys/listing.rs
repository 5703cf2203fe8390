//! Prints the keys with a prefix while they are read, for `ls`, `find` and `get --prefix`.
//!
//! Invariant: a listing that fails or lacks partitions does not exit with 0. After a failure, its JSON is not
//! well-formed.

use super::selection::Selection;
use super::show::{item_json, key_line, lease_text, ttl_text, value_json, value_line, with_ttl};
use super::{hint, scope_text, snapshot};
use crate::client_error::diagnose;
use crate::output::{Format, Output, TableStream, print_now, print_stderr, rows, size_cell};
use crate::partial::Missing;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use client::v1::FindPlan;
use client::{Client, Listed, Pages};
use errors::{Diagnostic, Exit, count_text, key_text};
use serde_json::{Value as Json, json};

const JSON_START: &str = "{\"items\":[";

/// A line of the listing: a name, and its key unless it is a folder.
type Entry<'a> = (&'a str, Option<&'a Listed>);

/// The keys and the folders of a page in one order.
fn entries<'a>(keys: &'a [Listed], folders: &'a [String], is_reversed: bool) -> Vec<Entry<'a>> {
    let mut entries: Vec<Entry<'a>> = keys.iter().map(|listed| (listed.key(), Some(listed))).collect();
    if !folders.is_empty() {
        entries.extend(folders.iter().map(|name| (name.as_str(), None)));
        entries.sort_by(|(a, _), (b, _)| if is_reversed { b.cmp(a) } else { a.cmp(b) });
    }
    entries
}

fn line((name, listed): Entry<'_>, has_values: bool) -> String {
    match listed {
        Some(listed) if has_values => format!("{}\t{}\n", key_line(name), value_line(listed.value())),
        Some(_) | None => format!("{}\n", key_line(name)),
    }
}

fn head(selection: Selection<'_>) -> Vec<String> {
    let head: &[&str] = match selection.collection {
        Some(_) => &["KEY", "VERSION", "LEASE"],
        None => &["KEY", "VERSION", "SIZE", "TTL"],
    };
    head.iter().copied().chain(selection.has_values.then_some("VALUE")).map(str::to_owned).collect()
}

fn row((name, listed): Entry<'_>, selection: Selection<'_>) -> Vec<String> {
    let (mut row, has_values) = (vec![key_line(name)], selection.has_values);
    let Some(listed) = listed else {
        row.resize(head(selection).len(), "-".to_owned());
        return row;
    };
    match listed {
        Listed::Plain(key, _) => {
            row.extend([key.version.to_string(), size_cell(key.value_bytes), ttl_text(key.ttl)]);
        }
        Listed::Item(item) => row.extend([item.changed.to_string(), lease_text(item.lease)]),
    }
    row.extend(has_values.then(|| value_line(listed.value())));
    row
}

fn to_json(listed: &Listed, has_values: bool) -> Json {
    let (key, value) = match listed {
        Listed::Plain(key, value) => (key, value),
        Listed::Item(item) => return item_json(item, has_values),
    };
    let mut json = json!({ "key": key.key, "version": key.version, "value_bytes": key.value_bytes });
    if let Some(value) = value {
        json["type"] = value.type_name().into();
        json["value"] = value_json(Some(value));
    }
    with_ttl(json, key.ttl)
}

/// Prints the selected keys, and returns the exit code.
pub(crate) async fn print(kv: &Client, selection: Selection<'_>, format: Format) -> Result<Exit, Diagnostic> {
    let opened = snapshot::open_if(kv, selection.wants_snapshot && selection.collection.is_none()).await?;
    let exit = print_pages(kv, selection.pages(kv, opened.as_ref()), selection, format).await;
    snapshot::release(opened).await;
    exit
}

/// Counts the selected keys.
pub(crate) async fn count(kv: &Client, selection: Selection<'_>) -> Result<Output, Diagnostic> {
    let opened = snapshot::open_if(kv, selection.wants_snapshot && selection.collection.is_none()).await?;
    let mut pages = selection.pages(kv, opened.as_ref());
    let counted = pages.count().await.map(|count| {
        let text = count.to_string();
        let output = Output::new(text.clone(), json!({ "count": count }), rows(&["KEYS"], vec![vec![text]]));
        with_findings(output, &pages, selection)
    });
    snapshot::release(opened).await;
    counted.map_err(diagnose)
}

async fn print_pages(
    kv: &Client,
    mut pages: Pages<'_>,
    selection: Selection<'_>,
    format: Format,
) -> Result<Exit, Diagnostic> {
    let mut table = TableStream::new(head(selection));
    let (has_values, mut is_empty) = (selection.has_values, true);
    // JSON has the folders after all keys. `last` is the name of the last key or folder so far.
    let (mut folders, mut last) = (Vec::new(), None);
    while let Some(page) = pages.next().await.map_err(diagnose)? {
        let (mut text, entries) = (String::new(), entries(&page, &pages.folders, selection.is_reversed));
        match format {
            Format::Plain => text.extend(entries.iter().map(|entry| line(*entry, has_values))),
            Format::Table => text = table.render(entries.iter().map(|entry| row(*entry, selection))),
            Format::Json => {
                folders.extend_from_slice(&pages.folders);
                for (index, listed) in page.iter().enumerate() {
                    text.push_str(if is_empty && index == 0 { JSON_START } else { "," });
                    text.push_str(&to_json(listed, has_values).to_string());
                }
            }
        }
        is_empty &= page.is_empty();
        last = entries.last().map(|(name, _)| (*name).to_owned()).or(last);
        // The result is false if the reader has closed the pipe, as `head` does.
        if !print_now(&text, format)? {
            return Ok(Exit::Done);
        }
    }
    let mut end = summary(&pages, selection);
    if format == Format::Json {
        if !selection.delimiter.is_empty() {
            end.json["folders"] = json!(folders);
        }
        // If more keys follow, the user continues with `--after` in the order of keys, and with `--page` in
        // the order of a field.
        match pages.next_token() {
            Some(_) if selection.order_by.is_empty() => end.json["next_after"] = json!(last),
            // The token is bound to its snapshot, which ends with this command.
            Some(_) if selection.wants_snapshot && selection.collection.is_none() => {}
            Some(token) => end.json["next_page"] = URL_SAFE_NO_PAD.encode(token).into(),
            None => {}
        }
        // Closes the list of items, and continues the same object with the members of the summary.
        let start = if is_empty { JSON_START } else { "" };
        print_now(&format!("{start}],{}\n", end.json.to_string().trim_start_matches('{')), format)?;
        return Ok(end.exit);
    }
    if last.is_none() && !selection.after.is_empty() {
        print_stderr(format!("no keys after \"{}\"", key_text(selection.after)));
    } else if last.is_none() && !selection.before.is_empty() {
        print_stderr(format!("no keys before \"{}\"", key_text(selection.before)));
    } else if last.is_none() && pages.partitions_missing == 0 {
        let hint = hint::for_prefix(kv, selection).await.map(|hint| format!("; {hint}")).unwrap_or_default();
        let noun =
            if selection.filter.is_some() || !selection.order_by.is_empty() { "matches" } else { "keys" };
        print_stderr(format!("no {}{hint}", scope_text(noun, selection.collection, selection.prefix)));
    }
    end.notes.iter().for_each(print_stderr);
    Ok(end.exit)
}

/// What is known only after the last page.
fn summary(pages: &Pages<'_>, selection: Selection<'_>) -> Output {
    let (is_more, missing) = (pages.is_more, pages.partitions_missing);
    let json = match selection.collection {
        Some(name) => json!({ "collection": name, "revision": pages.revision, "is_more": is_more }),
        None => json!({ "is_more": is_more, "partitions_missing": missing }),
    };
    with_findings(Output::new("", json, Vec::new()), pages, selection)
}

/// Adds what the pages lack, how they were found, and how old they are.
pub(crate) fn with_findings(mut output: Output, pages: &Pages<'_>, selection: Selection<'_>) -> Output {
    let missing = pages.partitions_missing;
    if selection.is_partial {
        Missing::of_listing(pages).report(&mut output);
    } else if missing > 0 {
        let partitions = count_text(missing, "partition");
        output.notes.push(format!("the list is incomplete: no replica of {partitions} is reachable"));
        output.json["partitions_missing"] = missing.into();
        output.exit = Exit::Findings;
    }
    if selection.explains {
        let FindPlan { indexes, keys_read, indexed_reads, scans } = &pages.plan;
        output.json["plan"] = json!({ "indexes": indexes, "keys_read": keys_read, "indexed_reads": indexed_reads, "scans": scans });
        let (fields, keys) = (indexes.join(", "), count_text(*keys_read, "key"));
        output.notes.push(match (indexed_reads, scans) {
            (0, _) => format!("read {keys} without an index"),
            (_, 0) => format!("read {keys} through the index of {fields}"),
            _ => {
                format!("read {keys}: {indexed_reads} reads used the index of {fields}, and {scans} scanned")
            }
        });
    }
    selection.stale.annotate(output, pages.age)
}
