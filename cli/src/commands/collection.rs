//! `ls` and `watch`: the keys of a collection, and their changes.

use crate::client_error::diagnose;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Format, Output, cannot_print, print_stderr, rows};
use crate::stale::StaleFlags;
use clap::Args;
use client::{Client, Collection, Item, Range, Revision, Span, Stale, Summary, Value};
use errors::{Diagnostic, Exit, key_text};
use formats::json;
use serde_json::{Value as Json, json};
use std::io::{ErrorKind, Write};
use std::time::Duration;

/// The page size of a listing.
const PAGE_KEYS: u64 = 1000;
/// The pause before a watch tries again to reach a node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

fn value_json(value: Option<&Value>) -> Json {
    value.map_or(Json::Null, |v| json::to_json(&v.decode()))
}

/// Formats a value on one line: strings without control characters verbatim, anything else as JSON.
fn single_line(value: Option<&Value>) -> String {
    match value.and_then(Value::as_str) {
        Some(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => value_json(value).to_string(),
    }
}

fn item_json(item: &Item, has_value: bool) -> Json {
    let mut all = json!({
        "key": item.key, "created": item.created, "changed": item.changed, "puts": item.puts, "lease": item.lease,
    });
    if let (true, Some(object)) = (has_value, all.as_object_mut()) {
        object.insert("value".to_owned(), value_json(item.value.as_ref()));
    }
    all
}

/// List the keys of a collection in order, or list the collections.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  kvnode ls\n  kvnode ls --collection jobs\n  kvnode ls mail/ --collection jobs --values"
)]
pub(crate) struct Ls {
    /// Only keys with this prefix
    #[arg(requires = "collection")]
    prefix: Option<String>,
    /// Collection to list
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Also print the values
    #[arg(long)]
    values: bool,
    /// Read at this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u64,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    stale: StaleFlags,
}

impl Ls {
    /// Returns the keys, the revision they were read at, and whether there are more.
    async fn read(&self, collection: &Collection) -> Result<Stale<(Vec<Item>, u64, bool)>, client::Error> {
        let limit = self.limit.unwrap_or(u64::MAX).max(1);
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let (mut items, mut revision): (Vec<Item>, u64) = (Vec::new(), self.revision);
        // The first page fixes the revision, and thereby the age.
        let mut first_age = None;
        loop {
            let found = u64::try_from(items.len()).unwrap_or(u64::MAX);
            let mut range =
                Range::of(Span::prefix(prefix)).at(revision).limit((limit - found).min(PAGE_KEYS));
            if !self.values {
                range = range.keys_only();
            }
            if let Some(last) = items.last() {
                range = range.after(&last.key);
            }
            let Stale { value: page, age } = self.stale.read_page(collection, range).await?;
            let age = *first_age.get_or_insert(age);
            revision = page.revision;
            items.extend(page.items);
            let found = u64::try_from(items.len()).unwrap_or(u64::MAX);
            if !page.is_more || found >= limit {
                return Ok(Stale { value: (items, revision, page.is_more), age });
            }
        }
    }

    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        if self.stale.is_set() && self.collection.is_none() {
            let (message, cause) =
                ("a stale read needs a collection", "only their leaders list the collections");
            return Err(Diagnostic::new(errors::USAGE, message, cause, "add --collection NAME"));
        }
        let kv = target.connect().await?;
        let Some(name) = &self.collection else { return list_collections(&kv).await };
        let collection = kv.collection(name);
        let Stale { value: (items, revision, is_more), age } =
            self.read(&collection).await.map_err(diagnose)?;
        let mut plain = String::new();
        let mut table = Vec::new();
        for item in &items {
            let key = key_text(&item.key);
            let mut row = vec![key.clone(), item.changed.to_string(), format!("{:x}", item.lease)];
            plain.push_str(&key);
            if self.values {
                let value = single_line(item.value.as_ref());
                plain.push('\t');
                plain.push_str(&value);
                row.push(value);
            }
            plain.push('\n');
            table.push(row);
        }
        let head = ["KEY", "VERSION", "LEASE", "VALUE"];
        let head = head.get(..if self.values { 4 } else { 3 }).unwrap_or_default();
        let all: Vec<Json> = items.iter().map(|i| item_json(i, self.values)).collect();
        let json = json!({
            "collection": name, "revision": revision, "is_more": is_more, "items": all,
        });
        let mut output = Output::new(plain, json, rows(head, table));
        if items.is_empty() {
            output.notes.push(format!("no matching keys in the collection \"{}\"", key_text(name)));
        }
        Ok(self.stale.annotate(output, age))
    }
}

async fn list_collections(kv: &Client) -> Result<Output, Diagnostic> {
    let (all, is_complete) = kv.collections().await.map_err(diagnose)?;
    let plain: String = all.iter().map(|c| format!("{}\n", key_text(&c.name))).collect();
    let row = |c: &Summary| {
        vec![key_text(&c.name), c.keys.to_string(), c.leases.to_string(), c.revision.to_string()]
    };
    let one = |c: &Summary| json!({ "name": c.name, "keys": c.keys, "leases": c.leases, "revision": c.revision, "bytes": c.bytes });
    let json = json!({ "collections": all.iter().map(one).collect::<Vec<_>>(), "is_whole": is_complete });
    let table = rows(&["COLLECTION", "KEYS", "LEASES", "REVISION"], all.iter().map(row).collect());
    let mut output = Output::new(plain, json, table);
    if !is_complete {
        output.warnings.extend(outage::warning(kv).await);
        if all.is_empty() && !output.warnings.is_empty() {
            let (message, cause) =
                ("no quorum: the collections cannot be listed", "their members do not respond");
            return Err(Diagnostic::new(errors::NO_QUORUM, message, cause, errors::UNAVAILABLE_FIX));
        }
        output.notes.push("there may be more: some members did not return a complete list".to_owned());
    } else if all.is_empty() {
        output.notes.push("no collections; 'kvnode put KEY VALUE --collection NAME' creates one".to_owned());
    }
    Ok(output)
}

/// The errors that end a watch because its ring has not served it for a whole timeout.
const UNANSWERED: [&errors::Code; 2] = [errors::NO_QUORUM, errors::NO_RESPONSE];

/// Stream the changes to a collection.
#[derive(Debug, Args)]
#[command(after_help = "It prints each change once and in order, and fails over between the endpoints.\n\
    It exits with 4 if changes were compacted, or the ring was recreated.\n\n\
    Examples:\n  kvnode watch --collection jobs\n  kvnode watch mail/ --collection jobs --from 17 -o json")]
pub(crate) struct Watch {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Collection to watch
    #[arg(long, value_name = "NAME")]
    collection: String,
    /// Start at this revision instead of now
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// Exit after this many revisions
    #[arg(long, value_name = "N")]
    revisions: Option<u64>,
}

fn revision_text(revision: &Revision, format: Format) -> String {
    let mut text = String::new();
    if format == Format::Json {
        let event = |e: &client::Event| {
            let mut item = item_json(&e.item, e.item.value.is_some());
            if let Some(object) = item.as_object_mut() {
                object.insert("deleted".to_owned(), e.item.value.is_none().into());
            }
            item
        };
        let events: Vec<Json> = revision.events.iter().map(event).collect();
        return format!("{}\n", json!({ "revision": revision.revision, "events": events }));
    }
    for event in &revision.events {
        let key = key_text(&event.item.key);
        let (verb, value) = match &event.item.value {
            Some(value) => ("put", single_line(Some(value))),
            None => ("del", String::new()),
        };
        let line = match format {
            Format::Table => format!("{:<10}  {verb}  {key:<30}  {value}", revision.revision),
            Format::Plain | Format::Json => format!("{verb} {key} {value}"),
        };
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Prints and flushes. Returns false if the reader has closed the pipe.
fn print_now(text: &str) -> Result<bool, Diagnostic> {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(e) => Err(cannot_print(&e)),
    }
}

impl Watch {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        let collection = target.connect().await?.collection(&self.collection);
        let watch = collection.watch(Span::prefix(&self.prefix), self.from).await;
        let mut watch = watch.map_err(diagnose)?;
        print_stderr(format!("watching from revision {} on", watch.position()));
        if format == Format::Table {
            print_now(&format!("{:<10}  {:<3}  {:<30}  VALUE\n", "REVISION", "", "KEY"))?;
        }
        let mut left = self.revisions.unwrap_or(u64::MAX);
        while left > 0 {
            match watch.next().await {
                Ok(revision) => {
                    if !print_now(&revision_text(&revision, format))? {
                        break;
                    }
                    left -= 1;
                }
                Err(e) if e.detail().is_some_and(|d| UNANSWERED.iter().any(|entry| entry.code == d.code)) => {
                    let fix = format!("check 'kvnode status', then resume with --from {}", watch.position());
                    return Err(Diagnostic {
                        message: "the watch has ended, because no node serves it".into(),
                        fix,
                        ..diagnose(e)
                    });
                }
                Err(e @ (client::Error::Unavailable(_) | client::Error::CannotConnect { .. })) => {
                    print_stderr(format!("no node answers; retrying: {e}"));
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(e) => return Err(diagnose(e)),
            }
        }
        Ok(Exit::Done)
    }
}
