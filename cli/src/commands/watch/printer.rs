//! What all kinds of `watch` print.

use crate::input::usage;
use crate::keys::show::{event_json, key_line, value_json, value_line};
use crate::output::{Format, print_now, print_stderr};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{ChangeAction, ChangeCause, ChangeEvent, Entry, Item, KeyChanges, Value};
use errors::{Diagnostic, count_text};
use serde_json::{Value as Json, json};

/// Prints events until their limit is reached or the reader has gone.
pub(super) struct Printer {
    format: Format,
    /// How many events are still to be printed: `u64::MAX` without a limit, and 0 once the pipe is closed.
    pub(super) events_left: u64,
    /// False once the reader of standard output has closed the pipe.
    pub(super) has_reader: bool,
}

impl Printer {
    pub(super) fn new(
        format: Format,
        events_max: Option<u64>,
        first_column: &str,
    ) -> Result<Printer, Diagnostic> {
        if format == Format::Table {
            print_now(&format!("{first_column:<10}  {:<3}  {:<30}  VALUE\n", "", "KEY"), format)?;
        }
        Ok(Printer { format, events_left: events_max.unwrap_or(u64::MAX), has_reader: true })
    }

    /// Prints events, each a version, a key and its value, or `None` for a deletion. In the JSON format it
    /// prints `json` instead, as one line for all of them.
    pub(super) fn print(
        &mut self,
        events: &[(u64, &str, Option<&Value>)],
        json: impl FnOnce() -> Json,
    ) -> Result<(), Diagnostic> {
        let format = self.format;
        let lines = events.iter().map(|(version, key, value)| {
            line(format, *version, if value.is_some() { "put" } else { "del" }, &key_line(key), *value)
        });
        self.print_lines(lines, json)
    }

    /// Prints events that may be of plain keys or of collections. A collection's name precedes its key.
    pub(super) fn print_changes(
        &mut self,
        events: &[ChangeEvent],
        json: impl FnOnce() -> Json,
    ) -> Result<(), Diagnostic> {
        let format = self.format;
        let lines = events.iter().map(|event| {
            let (collection, key) = (key_line(&event.collection), key_line(&event.key));
            let (verb, name) = match event.action {
                // The watcher has to drop all keys of the collection. Those that it has now follow as puts.
                ChangeAction::Clear => {
                    let reason = match event.cause {
                        ChangeCause::Gap => "gap",
                        ChangeCause::Restore => "restored",
                        ChangeCause::Write
                        | ChangeCause::Expiry
                        | ChangeCause::Ttl
                        | ChangeCause::Listing
                        | ChangeCause::Filter => "deleted",
                    };
                    return line(format, event.version, "clr", &format!("{collection} ({reason})"), None);
                }
                ChangeAction::Put => ("put", key),
                ChangeAction::Delete => ("del", key),
            };
            let name =
                if event.collection.is_empty() { name.to_string() } else { format!("{collection} {name}") };
            line(format, event.version, verb, &name, event.value.as_ref())
        });
        self.print_lines(lines, json)
    }

    fn print_lines(
        &mut self,
        lines: impl ExactSizeIterator<Item = String>,
        json: impl FnOnce() -> Json,
    ) -> Result<(), Diagnostic> {
        let count = ring::to_u64(lines.len());
        let text = if self.format == Format::Json { format!("{}\n", json()) } else { lines.collect() };
        self.has_reader = print_now(&text, self.format)?;
        self.events_left = if self.has_reader { self.events_left.saturating_sub(count) } else { 0 };
        Ok(())
    }

    pub(super) fn print_items(&mut self, revision: u64, items: &[&Item]) -> Result<(), Diagnostic> {
        let events: Vec<_> =
            items.iter().map(|item| (item.changed, item.key.as_str(), item.value.as_ref())).collect();
        self.print(&events, || json!({ "revision": revision, "events": items.iter().copied().map(event_json).collect::<Vec<_>>() }))
    }

    /// Prints changes of plain keys. A deletion has no version, and shows 0. A later watch can resume at
    /// `position`.
    pub(super) fn print_keys(
        &mut self,
        changes: &KeyChanges,
        position: Option<&[u8]>,
    ) -> Result<(), Diagnostic> {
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

pub(super) fn keys_json(
    events: &[Json],
    is_listing: bool,
    position: Option<&[u8]>,
    unreachable: u32,
) -> Json {
    json!({
        "events": events, "is_listing": is_listing,
        "position": position.map(|position| STANDARD.encode(position)), "partitions_unreachable": unreachable,
    })
}

fn line(format: Format, version: u64, verb: &str, name: &str, value: Option<&Value>) -> String {
    let value = value.map_or(String::new(), |value| value_line(Some(value)));
    let line = match format {
        Format::Table => format!("{version:<10}  {verb}  {name:<30}  {value}"),
        Format::Plain | Format::Json => format!("{verb} {name} {value}"),
    };
    format!("{}\n", line.trim_end())
}

/// The position that [`keys_json`] has printed.
pub(super) fn decode_position(token: &str) -> Result<Vec<u8>, Diagnostic> {
    STANDARD.decode(token.trim()).ok().filter(|position| !position.is_empty()).ok_or_else(|| {
        let fix = "pass the last \"position\" that 'kvnode watch -o json' has printed, or start again with --initial";
        usage("the position is not valid", "it is empty, or not base64", fix)
    })
}

/// Reports a new number of unreachable partitions. Returns whether it has changed.
pub(super) fn warn_of_reach(last: &mut u32, unreachable: u32) -> bool {
    if core::mem::replace(last, unreachable) == unreachable {
        return false;
    } else if unreachable == 0 {
        print_stderr("all partitions are reachable again");
    } else {
        let partitions = count_text(unreachable, "unreachable partition");
        print_stderr(format!("warning: the changes in {partitions} are delayed; see 'kvnode status'"));
    }
    true
}
