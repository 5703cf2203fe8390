//! `watch` on a history, which delivers every change exactly once.
//!
//! With `-o json`, each line has the position from which `--position` resumes. So a batch without events is
//! also printed if it has other news, such as the end of the initial values.

use super::printer::{Printer, keys_json, warn_of_reach};
use super::recover;
use crate::client_error::diagnose;
use crate::keys::show::value_json;
use crate::output::{Format, print_stderr};
use client::{ChangeAction, ChangeBatch, ChangeEvent, ChangeWatch, Error, WatchChanges};
use errors::Diagnostic;
use serde_json::{Value as Json, json};
use std::time::{Duration, Instant};

/// The pause before the watch tries again to reach a node.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// A watch that prints only changes repeats its position this often, because an old position becomes unusable
/// once the history is trimmed.
const POSITION_INTERVAL: Duration = Duration::from_mins(1);
/// The node's default for the events of one batch.
const BATCH_EVENTS: u32 = 1000;

/// Parses a share such as `2/8`, by which eight consumers divide the changes among themselves.
pub(super) fn parse_share(text: &str) -> Result<(u32, u32), String> {
    let numbers = text
        .split_once('/')
        .and_then(|(share, shares)| share.parse::<u32>().ok().zip(shares.parse::<u32>().ok()));
    numbers
        .filter(|(share, shares)| (1..=*shares).contains(share))
        .ok_or_else(|| "write the second of eight shares as 2/8; the first is 1/8".to_owned())
}

fn event_json(event: &ChangeEvent) -> Json {
    let mut json = json!({
        "key": event.key, "version": event.version, "deleted": event.action != ChangeAction::Put,
        "action": event.action.as_str_name().to_lowercase(), "cause": event.cause.as_str_name().to_lowercase(),
    });
    if let Some(value) = &event.value {
        (json["type"], json["value"]) = (value.type_name().into(), value_json(Some(value)));
    }
    if !event.collection.is_empty() {
        json["collection"] = event.collection.as_str().into();
    }
    if let Some(ttl) = event.ttl {
        json["ttl_milliseconds"] = json!(ttl.as_millis());
    }
    if let Some(transaction) = &event.transaction {
        json["transaction"] = transaction.as_str().into();
    }
    if event.is_partial {
        json["is_partial"] = true.into();
    }
    json
}

fn batch_json(batch: &ChangeBatch, position: &[u8], is_whole: bool) -> Json {
    let events: Vec<Json> = batch.events.iter().map(event_json).collect();
    let mut json = keys_json(&events, batch.is_listing, Some(position), batch.partitions_unreachable);
    json["lag_milliseconds"] = json!(batch.lag.as_millis());
    if is_whole {
        json["is_consistent"] = batch.is_consistent.into();
    }
    json
}

/// How a watch of every change starts and ends.
pub(super) struct EveryChange {
    pub(super) options: WatchChanges,
    /// Whether it watches the changes of whole collections, and not those of plain keys.
    pub(super) is_of_collections: bool,
    /// Whether `--every-change` or `--collections` was given. Otherwise the prefix only happens to have a
    /// history, and the command prints and ends like a watch without one.
    pub(super) is_requested: bool,
    /// Whether the current values are printed first. That phase is the *listing*.
    pub(super) is_initial: bool,
    /// Whether `--whole-transactions` was given.
    pub(super) is_whole: bool,
    /// The command ends after this many events.
    pub(super) events_max: Option<u64>,
}

impl EveryChange {
    /// Opens the watch. It resumes at `positions`, unless that is empty.
    pub(super) async fn start(&self, positions: Vec<Vec<u8>>) -> Result<ChangeWatch, Error> {
        let limit = self
            .events_max
            .and_then(|max| u32::try_from(max).ok())
            .map_or(BATCH_EVENTS, |max| max.clamp(1, BATCH_EVENTS));
        let mut options = self.options.clone().limit(limit);
        if !positions.is_empty() {
            options = options.resume(positions);
        }
        if self.is_initial {
            options = options.with_values();
        }
        if self.is_of_collections {
            options = options.collections();
        }
        if self.is_whole {
            options = options.whole_transactions();
        }
        options.start().await
    }

    /// Prints the watch's batches until `events_max` is reached or the watch fails.
    pub(super) async fn follow(&self, mut watch: ChangeWatch, format: Format) -> Result<(), Diagnostic> {
        print_stderr(if self.is_of_collections { "watching collections" } else { "watching every change" });
        let mut printer = Printer::new(
            format,
            self.events_max,
            if self.is_of_collections { "REVISION" } else { "VERSION" },
        )?;
        // A first line gives the starting position, in case no change ever follows. A watch that was not
        // requested prints that line only if it will print no event at all.
        if format == Format::Json && (self.is_requested || self.events_max == Some(0) && !self.is_initial) {
            let mut first = keys_json(&[], self.is_initial, Some(watch.position()), 0);
            first["lag_milliseconds"] = 0.into();
            if self.is_whole {
                first["is_consistent"] = false.into();
            }
            printer.print(&[], || first)?;
        }
        let (mut printed, mut unreachable) = (watch.position().to_vec(), 0);
        let (mut was_listing, mut was_consistent) = (self.is_initial, false);
        // `None` until a batch is printed. A watch that was not requested repeats no position before that.
        let mut printed_at: Option<Instant> = None;
        while printer.events_left > 0 {
            let batch = match watch.next().await {
                Ok(batch) => batch,
                // As for a watch without a history, `recover` pauses after a passing error and returns any
                // other.
                Err(error) if !self.is_requested => {
                    recover(error, "resume with the last --position, or start again with --initial").await?;
                    continue;
                }
                // The watch's position stays valid during an outage, so the command waits for as long as that
                // lasts.
                Err(error @ (Error::Unavailable(_) | Error::CannotConnect { .. })) => {
                    print_stderr(format!("no node serves the watch; retrying: {error}"));
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
                Err(error) => return Err(diagnose(error)),
            };
            let has_reach_changed = warn_of_reach(&mut unreachable, batch.partitions_unreachable);
            let has_listed = core::mem::replace(&mut was_listing, batch.is_listing) && !batch.is_listing;
            // The mark says whether the events so far are whole transactions. Only JSON has a field for it,
            // so the other formats report its changes on stderr.
            let has_mark_changed =
                core::mem::replace(&mut was_consistent, batch.is_consistent) != batch.is_consistent;
            let is_mark_shown = has_mark_changed && format != Format::Json;
            if is_mark_shown && !batch.is_consistent {
                print_stderr("the next changes may be parts of transactions");
            }
            let has_progress = watch.position() != printed || !batch.lag.is_zero();
            let is_position_old = printed_at.is_some_and(|at| at.elapsed() >= POSITION_INTERVAL);
            // Mere progress is printed each time if the watch was requested, and otherwise once in each
            // `POSITION_INTERVAL`.
            if !batch.events.is_empty()
                || has_reach_changed
                || has_listed
                || has_mark_changed
                || (self.is_requested || is_position_old) && has_progress
            {
                printer
                    .print_changes(&batch.events, || batch_json(&batch, watch.position(), self.is_whole))?;
                (printed, printed_at) = (watch.position().to_vec(), Some(Instant::now()));
            }
            if is_mark_shown && batch.is_consistent {
                print_stderr("the changes so far are whole transactions");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_numbered_from_one() {
        assert_eq!(["2/8", "1/1"].map(parse_share), [Ok((2, 8)), Ok((1, 1))]);
        for text in ["0/8", "9/8", "1/0", "2", "a/b", "-1/2", ""] {
            assert!(parse_share(text).is_err(), "{text}");
        }
    }
}
