//! `undo`: puts back what revisions of a collection replaced.
//!
//! Without `--yes`, the command first gets a *preview*, which is a dry run of the undo, and asks the user to
//! confirm it.

use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::input::usage;
use crate::keys::show::{key_line, value_json, value_line};
use crate::options::ClientOptions;
use crate::output::{Output, columns, print_stderr, rows};
use crate::revisions::{OPEN_END, parse_range, ranges_phrase, ranges_text};
use clap::Args;
use client::v1::undo_change::Action;
use client::v1::{self, UndoChange, UndoResponse};
use client::{Collection, Range, Span, UndoOptions, Value};
use errors::text::escape_for_terminal;
use errors::{Diagnostic, count_text, key_text};
use proto::client_api::value_from_wire;
use serde_json::json;
use std::ops::RangeInclusive;
use std::time::Duration;

/// The most keys of the preview that are shown before the confirmation.
const SHOWN_MAX: usize = 20;
/// One call may read and write as much as the history holds.
const TIMEOUT: Duration = Duration::from_mins(2);

/// Put back what revisions of a collection replaced.
#[derive(Debug, Args)]
#[command(after_help = "It shows the change and asks. It changes nothing, and exits with 4, if any of\n\
    those keys has changed since, unless --skip-changed is given. Locks, sessions\n\
    and the keys of ended leases stay as they are. An undo is a revision too, and\n\
    can be undone. If a revision's transaction also wrote plain keys, the command\n\
    changes nothing and exits with 4, unless --partial is given.\n\n\
    Several revisions are undone as one change. A range has the revisions of all\n\
    clients, so look at it with 'kvnode history' first, or narrow it with --prefix.\n\n\
    Examples:\n  kvnode undo 4711 --collection jobs\n  kvnode undo 4711,4715 --collection jobs --dry-run\n  \
    kvnode undo 4711..4800 --collection jobs --prefix mail/")]
pub(crate) struct Undo {
    /// The revisions, as 'kvnode history' shows them. 7..12 is a range with both ends, and 7.. ends at the
    /// latest
    #[arg(required = true, value_name = "REVISION", value_delimiter = ',', value_parser = parse_range)]
    revisions: Vec<RangeInclusive<u64>>,
    /// The collection in which the change was made
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Leave the keys that have changed since, and undo the others
    #[arg(long)]
    skip_changed: bool,
    /// Also undo revisions whose transactions wrote plain keys too, which stay as they are
    #[arg(long)]
    partial: bool,
    /// Do not ask for confirmation; required without a terminal
    #[arg(long)]
    yes: bool,
    /// Show the change, but do not make it
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

fn value(wire: Option<&v1::Value>) -> Option<Value> {
    value_from_wire(wire.cloned()).ok()
}

fn verb(change: &UndoChange) -> &'static str {
    match change.action() {
        Action::Restore => "restore",
        Action::Delete => "delete",
        Action::Skip => "skip",
    }
}

fn row(change: &UndoChange) -> Vec<String> {
    let detail = match (change.action(), value(change.earlier.as_ref())) {
        // The node leaves out a value of more than 1 KiB.
        (Action::Restore, None) => "(a large value)".to_owned(),
        (Action::Restore, earlier) => value_line(earlier.as_ref()),
        (Action::Delete | Action::Skip, _) => change.reason.clone(),
    };
    vec![verb(change).to_owned(), key_line(&change.key), detail]
}

fn summary(undo: &UndoResponse) -> String {
    format!(
        "{} to restore, {} to delete, {} to skip",
        count_text(undo.restored, "key"),
        undo.deleted,
        undo.skipped
    )
}

impl Undo {
    pub(super) async fn run(mut self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let Some(name) = &self.collection.clone() else {
            let fix = "add --collection NAME; to get plain keys back from a backup, run 'kvnode import BACKUP --prefix PREFIX'";
            return Err(usage("plain keys have no revisions", "no --collection was given", fix));
        };
        let target = target.with_default_timeout(TIMEOUT);
        let mut collection = target.connect().await?.collection(name);
        self.close_ranges(&collection).await?;
        if !self.yes {
            let preview = self.send(&collection, true).await?;
            if self.dry_run || preview.restored + preview.deleted == 0 {
                return Ok(self.output(name, &preview));
            }
            let shown = columns(&preview.changes.iter().take(SHOWN_MAX).map(row).collect::<Vec<_>>());
            print_stderr(escape_for_terminal(shown.trim_end().as_bytes()));
            let (revisions, ring) = (ranges_phrase(&self.revisions), target.endpoints().join(","));
            confirm(&format!(
                "This undoes {revisions} of \"{}\" at {ring}: {}.",
                key_text(name),
                summary(&preview)
            ))?;
            // Waiting for the user has blocked the runtime, so the old connection may have been closed.
            collection = target.connect().await?.collection(name);
        }
        Ok(self.output(name, &self.send(&collection, false).await?))
    }

    /// Limits the ranges to the latest revision, so that the undo includes none that was written after the
    /// preview.
    async fn close_ranges(&mut self, collection: &Collection) -> Result<(), Diagnostic> {
        if self.revisions.iter().any(|range| range.start() < range.end()) {
            // This read is made only for the revision in its response.
            let probe = Range::of(Span::key(&self.prefix)).count_only();
            let latest = match collection.range(probe).await {
                Ok(page) => page.revision,
                // Without --prefix, a user may be allowed to undo the revisions, but not to read this key. If
                // every range has an explicit end, they are then used as given.
                Err(_) if self.revisions.iter().all(|range| *range.end() != OPEN_END) => return Ok(()),
                Err(e) => return Err(diagnose(e)),
            };
            for range in &mut self.revisions {
                *range = *range.start()..=latest.clamp(*range.start(), *range.end());
            }
        }
        Ok(())
    }

    async fn send(&self, collection: &Collection, is_dry_run: bool) -> Result<UndoResponse, Diagnostic> {
        let options =
            UndoOptions::default().skip_changed(self.skip_changed).partial(self.partial).dry_run(is_dry_run);
        collection.undo_ranges(&self.revisions, &self.prefix, options).await.map_err(diagnose)
    }

    /// The revision, if exactly one is undone, and without a prefix.
    fn single(&self) -> Option<u64> {
        let [only] = &self.revisions[..] else { return None };
        (only.start() == only.end() && self.prefix.is_empty()).then_some(*only.start())
    }

    fn output(&self, name: &str, undo: &UndoResponse) -> Output {
        let UndoResponse { revision, restored, deleted, skipped, changes, revisions } = undo;
        let change_json = |change: &UndoChange| {
            let [written, earlier] =
                [&change.written, &change.earlier].map(|wire| value_json(value(wire.as_ref()).as_ref()));
            json!({ "key": change.key, "action": verb(change), "written": written, "earlier": earlier, "reason": change.reason })
        };
        let json = json!({
            "collection": name, "undone": self.single(), "revision": (*revision > 0).then_some(revision), "dry_run": self.dry_run,
            "restored": restored, "deleted": deleted, "skipped": skipped, "changes": changes.iter().map(change_json).collect::<Vec<_>>(),
            "revisions": revisions, "undone_revisions": ranges_text(&self.revisions),
        });
        let plain: String = changes
            .iter()
            .map(|change| format!("{}\n", row(change).join("\t").trim_end_matches('\t')))
            .collect();
        let written = match revisions.len() {
            0 | 1 => format!("revision {revision}"),
            _ => format!("revisions {}", Vec::from_iter(revisions.iter().map(u64::to_string)).join(", ")),
        };
        // The undo has the revision 0 if it has written nothing.
        let note = match revision {
            0 if self.dry_run => format!("dry run: {}", summary(undo)),
            0 => format!("nothing can be undone: skipped {}", count_text(*skipped, "key")),
            _ => format!(
                "undone in {written}: restored {}, deleted {deleted}, skipped {skipped}",
                count_text(*restored, "key")
            ),
        };
        let table = rows(&["CHANGE", "KEY", "VALUE OR REASON"], changes.iter().map(row).collect());
        Output { notes: vec![note], has_changed: *revision > 0, ..Output::new(plain, json, table) }
    }
}
