//! `watch`: the changes to plain keys or to a collection.

use crate::client_error::{diagnose, diagnose_new_call};
use crate::input::usage;
use crate::keys::filter::FilterFlags;
use crate::keys::selection::Selection;
use crate::keys::show::{event_json, key_line, value_json, value_line};
use crate::options::ClientOptions;
use crate::output::{Format, print_now, print_stderr};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use client::{Client, Entry, Error, Filter, Item, KeyChanges, Listed, Span, Start, Value};
use errors::{Diagnostic, Exit, count_text};
use serde_json::{Value as Json, json};
use std::time::Duration;

/// The pause before a watch tries again to reach a node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The errors that end a watch because its ring has not served it for a whole timeout.
const UNANSWERED: [&errors::Code; 2] = [errors::NO_QUORUM, errors::NO_RESPONSE];
const SHORT_OF_MEMORY: [&errors::Code; 2] =
    [errors::REQUEST_MEMORY_EXHAUSTED, errors::RESPONSE_MEMORY_EXHAUSTED];

/// Stream the changes to plain keys or to a collection.
#[derive(Debug, Args)]
#[command(after_help = "In a collection, it prints each change once and in order. Of a plain key, it\n\
    prints the newest state after each change, and may skip or repeat one.\n\
    With --where, a key that does not match any more is printed as deleted.\n\
    It fails over between the endpoints, and exits with 4 if it has missed changes.\n\n\
    Examples:\n  kvnode watch cfg/ --initial\n  kvnode watch job/ --where 'state == \"failed\"'\n  \
    kvnode watch mail/ --collection jobs --from 17 -o json")]
pub(crate) struct Watch {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    #[command(flatten)]
    filter: FilterFlags,
    /// Print the current values first
    #[arg(long, conflicts_with_all = ["from", "position"])]
    initial: bool,
    /// Start at this revision of the collection instead of now
    #[arg(long, value_name = "N", requires = "collection")]
    from: Option<u64>,
    /// Resume a watch of plain keys at a position that -o json has printed
    #[arg(long, value_name = "TOKEN", conflicts_with = "collection")]
    position: Option<String>,
    /// Exit after this many revisions of the collection
    #[arg(long, value_name = "N", requires = "collection")]
    revisions: Option<u64>,
    /// Exit after this many keys. With --position and -o json, it exits only after the next position, from
    /// which you can resume
    #[arg(long, value_name = "N")]
    events: Option<u64>,
}

/// Prints events until their limit is reached or the reader has gone.
struct Printer {
    format: Format,
    events_left: u64,
    has_reader: bool,
}

impl Printer {
    fn new(format: Format, events_max: Option<u64>, first_column: &str) -> Result<Printer, Diagnostic> {
        if format == Format::Table {
            print_now(&format!("{first_column:<10}  {:<3}  {:<30}  VALUE\n", "", "KEY"), format)?;
        }
        Ok(Printer { format, events_left: events_max.unwrap_or(u64::MAX), has_reader: true })
    }

    /// Each event is a version, a key and its value. As JSON, all of them are one line.
    fn print(
        &mut self,
        events: &[(u64, &str, Option<&Value>)],
        json: impl FnOnce() -> Json,
    ) -> Result<(), Diagnostic> {
        let line = |(version, key, value): &(u64, &str, Option<&Value>)| {
            let (verb, value) =
                value.map_or(("del", String::new()), |value| ("put", value_line(Some(value))));
            let line = match (self.format, key_line(key)) {
                (Format::Table, key) => format!("{version:<10}  {verb}  {key:<30}  {value}"),
                (Format::Plain | Format::Json, key) => format!("{verb} {key} {value}"),
            };
            format!("{}\n", line.trim_end())
        };
        let text = if self.format == Format::Json {
            format!("{}\n", json())
        } else {
            events.iter().map(line).collect()
        };
        self.has_reader = print_now(&text, self.format)?;
        self.events_left =
            if self.has_reader { self.events_left.saturating_sub(ring::to_u64(events.len())) } else { 0 };
        Ok(())
    }

    fn print_items(&mut self, revision: u64, items: &[&Item]) -> Result<(), Diagnostic> {
        let events: Vec<_> =
            items.iter().map(|item| (item.changed, item.key.as_str(), item.value.as_ref())).collect();
        self.print(&events, || json!({ "revision": revision, "events": items.iter().copied().map(event_json).collect::<Vec<_>>() }))
    }

    fn print_keys(&mut self, changes: &KeyChanges, position: Option<&[u8]>) -> Result<(), Diagnostic> {
        let events: Vec<_> = (changes.events.iter())
            .map(|(key, entry)| {
                (entry.as_ref().map_or(0, |e| e.version), key.as_str(), entry.as_ref().map(|e| &e.value))
            })
            .collect();
        let event = |(key, entry): &(String, Option<Entry>)| match entry {
            Some(Entry { value, version }) => {
                json!({ "key": key, "version": version, "type": value.type_name(), "value": value_json(Some(value)), "deleted": false })
            }
            None => json!({ "key": key, "deleted": true }),
        };
        self.print(&events, || {
            let events: Vec<_> = changes.events.iter().map(event).collect();
            keys_json(&events, changes.is_listing, position, changes.partitions_unreachable)
        })
    }
}

fn keys_json(events: &[Json], is_listing: bool, position: Option<&[u8]>, unreachable: u32) -> Json {
    json!({
        "events": events, "is_listing": is_listing,
        "position": position.map(|position| STANDARD.encode(position)), "partitions_unreachable": unreachable,
    })
}

fn has_any_code(error: &Error, codes: &[&errors::Code]) -> bool {
    error.detail().is_some_and(|detail| codes.iter().any(|entry| entry.code == detail.code))
}

/// Returns after a pause if a watch can go on after this error. `resume` says how to continue one that cannot.
async fn recover(error: Error, resume: &str) -> Result<(), Diagnostic> {
    if has_any_code(&error, &UNANSWERED) {
        let (message, fix) = (
            "the watch has ended, because no node serves it".into(),
            format!("check 'kvnode status', then {resume}"),
        );
        return Err(Diagnostic { message, fix, ..diagnose(error) });
    } else if !matches!(error, Error::Unavailable(_) | Error::CannotConnect { .. })
        && !has_any_code(&error, &SHORT_OF_MEMORY)
    {
        return Err(diagnose_new_call(error));
    }
    print_stderr(format!("no node serves the watch; retrying: {error}"));
    tokio::time::sleep(RETRY_PAUSE).await;
    Ok(())
}

impl Watch {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        let (filter, kv) = (self.filter.filter(format)?, target.connect().await?);
        match &self.collection {
            Some(name) => self.follow_collection(&kv, name, filter, format).await?,
            None => self.follow_keys(&kv, filter, format).await?,
        }
        Ok(Exit::Done)
    }

    async fn follow_collection(
        &self,
        kv: &Client,
        name: &str,
        filter: Option<Filter>,
        format: Format,
    ) -> Result<(), Diagnostic> {
        let (collection, span) = (kv.collection(name), Span::prefix(&self.prefix));
        let watch = match &filter {
            Some(filter) => collection.watch_matching(span, self.from, filter.clone()).await,
            None => collection.watch(span, self.from).await,
        };
        let mut watch = watch.map_err(diagnose_new_call)?;
        print_stderr(format!("watching from revision {} on", watch.position()));
        let mut printer = Printer::new(format, self.events, "REVISION")?;
        if self.initial {
            let (revision, filter) = (watch.position() - 1, filter.as_ref());
            let selection =
                Selection { filter, has_values: true, revision, ..Selection::of(Some(name), &self.prefix) };
            let mut pages = selection.pages(kv, None);
            while let Some(page) =
                pages.next().await.map_err(diagnose_new_call)?.filter(|_| printer.events_left > 0)
            {
                let items = page
                    .iter()
                    .filter_map(|listed| if let Listed::Item(item) = listed { Some(item) } else { None });
                printer.print_items(revision, &items.collect::<Vec<_>>())?;
            }
        }
        let mut left = self.revisions.unwrap_or(u64::MAX);
        while left > 0 && printer.events_left > 0 {
            match watch.next().await {
                Ok(next) => {
                    printer.print_items(
                        next.revision,
                        &next.events.iter().map(|event| &event.item).collect::<Vec<_>>(),
                    )?;
                    left -= 1;
                }
                Err(e) => recover(e, &format!("resume with --from {}", watch.position())).await?,
            }
        }
        Ok(())
    }

    fn start(&self) -> Result<Start, Diagnostic> {
        let Some(token) = &self.position else {
            return Ok(if self.initial { Start::WithValues } else { Start::Now });
        };
        STANDARD.decode(token.trim()).ok().filter(|position| !position.is_empty()).map(Start::Position).ok_or_else(|| {
            let fix = "pass the last \"position\" that 'kvnode watch -o json' has printed, or start again with --initial";
            usage("the position is not valid", "it is empty, or not base64", fix)
        })
    }

    async fn follow_keys(
        &self,
        kv: &Client,
        filter: Option<Filter>,
        format: Format,
    ) -> Result<(), Diagnostic> {
        let mut watch =
            kv.watch_keys(&self.prefix, filter, self.start()?).await.map_err(diagnose_new_call)?;
        print_stderr("watching plain keys");
        let mut printer = Printer::new(format, self.events, "VERSION")?;
        // Otherwise the first line has events, as scripts expect.
        if self.events == Some(0) && !self.initial {
            printer.print(&[], || {
                keys_json(&[], false, Some(watch.position()), watch.partitions_unreachable())
            })?;
        }
        // The position moves with the writes to any keys. It is printed only if it spares a reader some events.
        let (mut unreachable, mut needs_position) = (0, true);
        // Without a position after the last event, the next run of a script would repeat that event.
        let mut owes_position = false;
        while printer.events_left > 0 || owes_position && printer.has_reader {
            let changes = match watch.next().await {
                Ok(changes) => changes,
                Err(e) => {
                    recover(e, "start again with --initial").await?;
                    continue;
                }
            };
            needs_position |= !changes.events.is_empty();
            let position =
                (changes.has_new_position && core::mem::take(&mut needs_position)).then(|| watch.position());
            owes_position = format == Format::Json
                && self.position.is_some()
                && needs_position
                && !changes.is_listing
                && changes.partitions_unreachable == 0;
            let has_reach_changed =
                core::mem::replace(&mut unreachable, changes.partitions_unreachable) != unreachable;
            if !changes.events.is_empty() || position.is_some() || has_reach_changed {
                printer.print_keys(&changes, position)?;
            }
            match unreachable {
                _ if !has_reach_changed => {}
                0 => print_stderr("all partitions are reachable again"),
                _ => print_stderr(format!(
                    "warning: the changes in {} are delayed; see 'kvnode status'",
                    count_text(unreachable, "unreachable partition")
                )),
            }
        }
        Ok(())
    }
}
