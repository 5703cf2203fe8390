//! `undo`: puts back what one revision of a collection replaced.

use crate::client_error::diagnose_new_call;
use crate::confirm::confirm;
use crate::input::usage;
use crate::keys::show::{key_line, value_json, value_line};
use crate::options::ClientOptions;
use crate::output::{Output, columns, print_stderr, rows};
use clap::Args;
use client::v1::undo_change::Action;
use client::v1::{self, UndoChange, UndoResponse};
use client::{UndoOptions, Value};
use errors::text::escape_for_terminal;
use errors::{Diagnostic, count_text, key_text};
use proto::client_api::value_from_wire;
use serde_json::json;
use std::time::Duration;

/// The keys that the question shows.
const SHOWN_MAX: usize = 20;
/// One call may read and write as much as the history holds.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Put back what one revision of a collection replaced.
#[derive(Debug, Args)]
#[command(after_help = "It shows the change and asks. It changes nothing, and exits with 4, if any of\n\
    those keys has changed since, unless --skip-changed is given. Locks, sessions\n\
    and the keys of ended leases stay as they are. An undo is a revision too, and\n\
    can be undone.\n\n\
    Examples:\n  kvnode undo 4711 --collection jobs\n  kvnode undo 4711 --collection jobs --dry-run")]
pub(crate) struct Undo {
    /// The revision, as 'kvnode history' shows it
    revision: u64,
    /// The collection in which the change was made
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Leave the keys that have changed since, and undo the others
    #[arg(long)]
    skip_changed: bool,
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
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let Some(name) = &self.collection else {
            let fix = "add --collection NAME; to get plain keys back from a backup, run 'kvnode import BACKUP --prefix PREFIX'";
            return Err(usage("plain keys have no revisions", "no --collection was given", fix));
        };
        let (target, options) =
            (target.with_default_timeout(TIMEOUT), UndoOptions::default().skip_changed(self.skip_changed));
        if !self.yes {
            let preview = target
                .connect()
                .await?
                .collection(name)
                .undo_with(self.revision, options.dry_run(true))
                .await
                .map_err(diagnose_new_call)?;
            if self.dry_run || preview.restored + preview.deleted == 0 {
                return Ok(self.output(name, &preview));
            }
            let shown = columns(&preview.changes.iter().take(SHOWN_MAX).map(row).collect::<Vec<_>>());
            print_stderr(escape_for_terminal(shown.trim_end().as_bytes()));
            let (revision, ring) = (self.revision, target.endpoints().join(","));
            confirm(&format!(
                "This undoes revision {revision} of \"{}\" at {ring}: {}.",
                key_text(name),
                summary(&preview)
            ))?;
        }
        // A connection would not have been served while the question waited.
        let undone = target
            .connect()
            .await?
            .collection(name)
            .undo_with(self.revision, options)
            .await
            .map_err(diagnose_new_call)?;
        Ok(self.output(name, &undone))
    }

    fn output(&self, name: &str, undo: &UndoResponse) -> Output {
        let UndoResponse { revision, restored, deleted, skipped, changes, revisions } = undo;
        let change_json = |change: &UndoChange| {
            let [written, earlier] =
                [&change.written, &change.earlier].map(|wire| value_json(value(wire.as_ref()).as_ref()));
            json!({ "key": change.key, "action": verb(change), "written": written, "earlier": earlier, "reason": change.reason })
        };
        let json = json!({
            "collection": name, "undone": self.revision, "revision": (*revision > 0).then_some(revision), "dry_run": self.dry_run,
            "restored": restored, "deleted": deleted, "skipped": skipped, "changes": changes.iter().map(change_json).collect::<Vec<_>>(),
            "revisions": revisions,
        });
        let plain: String = changes
            .iter()
            .map(|change| format!("{}\n", row(change).join("\t").trim_end_matches('\t')))
            .collect();
        let written = match revisions.len() {
            0 | 1 => format!("revision {revision}"),
            _ => format!("revisions {}", Vec::from_iter(revisions.iter().map(u64::to_string)).join(", ")),
        };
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
