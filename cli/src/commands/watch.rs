//! `watch`: the changes to a collection.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::keys::show::{item_json, key_line, value_line};
use crate::options::ClientOptions;
use crate::output::{Format, print_now, print_stderr};
use clap::Args;
use client::{Revision, Span};
use errors::{Diagnostic, Exit};
use serde_json::{Value as Json, json};
use std::time::Duration;

/// The pause before a watch tries again to reach a node.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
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
    /// The collection to watch; plain keys cannot be watched
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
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
            item["deleted"] = e.item.value.is_none().into();
            item
        };
        let events: Vec<Json> = revision.events.iter().map(event).collect();
        return format!("{}\n", json!({ "revision": revision.revision, "events": events }));
    }
    for event in &revision.events {
        let key = key_line(&event.item.key);
        let (verb, value) = match &event.item.value {
            Some(value) => ("put", value_line(Some(value))),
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

impl Watch {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        let Some(name) = &self.collection else {
            return Err(usage(
                "plain keys cannot be watched",
                "no --collection was given, and only a collection keeps a history of its changes",
                "write the keys with 'kvnode put KEY VALUE --collection NAME', and add the same flag here; \
                 for the keys of etcd's clients, add --collection etcd",
            ));
        };
        let collection = target.connect().await?.collection(name);
        let watch = collection.watch(Span::prefix(&self.prefix), self.from).await;
        let mut watch = watch.map_err(diagnose)?;
        print_stderr(format!("watching from revision {} on", watch.position()));
        if format == Format::Table {
            print_now(&format!("{:<10}  {:<3}  {:<30}  VALUE\n", "REVISION", "", "KEY"), format)?;
        }
        let mut left = self.revisions.unwrap_or(u64::MAX);
        while left > 0 {
            match watch.next().await {
                Ok(revision) => {
                    if !print_now(&revision_text(&revision, format), format)? {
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
