//! What `ls`, `export` and `backup` share for `--partial`, which leaves out the partitions that have no
//! quorum.
//!
//! Invariants:
//! 1. A result that lacks anything says what, and its exit code is not 0.
//! 2. Such a result never replaces a file, which may be the last whole one.

use crate::input::usage;
use crate::output::Output;
use backup::{FileError, Header};
use client::{Client, Pages};
use errors::{Diagnostic, Exit, count_text, key_text};
use serde_json::json;
use std::path::Path;

/// The plain output names this many of each kind, and JSON names all.
const NAMED_MAX: usize = 32;

/// What a result lacks.
#[derive(Debug, Default)]
pub(crate) struct Missing {
    /// The partitions without a quorum.
    partitions: Vec<u32>,
    /// The collections that are known to be left out.
    pub(crate) collections: Vec<String>,
    /// Whether the list of collections was incomplete, although all partitions have answered for the plain
    /// keys.
    pub(crate) has_unlisted_collections: bool,
    /// The keys that a listing has left out, because they are locked by a transaction of unknown outcome.
    undecided_keys: Vec<String>,
    /// The transactions that a backup may hold only in part, because their decision partition is missing.
    undecided_transactions: u64,
}

/// The first names, and the number of the others.
pub(crate) fn listed(names: impl ExactSizeIterator<Item = String>) -> String {
    let more = names.len().saturating_sub(NAMED_MAX);
    let named = names.take(NAMED_MAX).collect::<Vec<_>>().join(", ");
    if more == 0 { named } else { format!("{named}, and {more} more") }
}

fn quoted(names: &[String]) -> String {
    listed(names.iter().map(|name| format!("\"{}\"", key_text(name))))
}

impl Missing {
    pub(crate) fn of_listing(pages: &Pages<'_>) -> Missing {
        Missing {
            partitions: pages.missing_partitions.iter().copied().collect(),
            undecided_keys: pages.undecided_keys.iter().cloned().collect(),
            ..Missing::default()
        }
    }

    pub(crate) fn of_backup(header: Option<&Header>) -> Missing {
        Missing {
            partitions: header.into_iter().flat_map(Header::missing).collect(),
            undecided_transactions: header.map_or(0, |header| header.undecided_transactions),
            ..Missing::default()
        }
    }

    /// Whether nothing is missing. Keys and transactions are undecided only if a partition is missing too.
    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty() && self.collections.is_empty() && !self.has_unlisted_collections
    }

    /// Sets `collections` to those that a replica still knows, but that have no leader. A failed listing is
    /// ignored, because the missing partitions already mark the result as incomplete.
    pub(crate) async fn find_collections(&mut self, client: &Client) {
        if !self.partitions.is_empty() {
            let all = client.list_collections().await.unwrap_or_default().collections;
            self.collections = all.into_iter().filter(|c| c.leader_id.is_empty()).map(|c| c.name).collect();
        }
    }

    /// One sentence for each kind of thing that is missing.
    pub(crate) fn sentences(&self) -> Vec<String> {
        let Missing {
            partitions,
            collections,
            has_unlisted_collections,
            undecided_keys,
            undecided_transactions,
        } = self;
        let numbers = listed(partitions.iter().map(u32::to_string));
        let all = [
            (!partitions.is_empty()).then(|| {
                format!(
                    "incomplete: the data of {} without a quorum is missing: {numbers}",
                    count_text(partitions.len(), "partition")
                )
            }),
            (!collections.is_empty())
                .then(|| format!("at least these collections are missing: {}", quoted(collections))),
            has_unlisted_collections.then(|| {
                "incomplete: a member did not list its collections, so some may be missing".to_owned()
            }),
            (!undecided_keys.is_empty()).then(|| {
                format!(
                    "these keys are missing, because the outcome of their transaction is unknown: {}",
                    quoted(undecided_keys)
                )
            }),
            (*undecided_transactions > 0).then(|| {
                format!(
                    "it may have only a part of {} whose outcome is unknown",
                    count_text(*undecided_transactions, "transaction")
                )
            }),
        ];
        all.into_iter().flatten().collect()
    }

    /// Adds the field `missing` to a command's JSON, if anything is missing.
    pub(crate) fn describe(&self, output: &mut Output) {
        if !self.is_empty() {
            output.json["missing"] = json!({
                "partitions": self.partitions, "collections": self.collections,
                "has_unlisted_collections": self.has_unlisted_collections,
                "undecided_keys": self.undecided_keys, "undecided_transactions": self.undecided_transactions,
            });
        }
    }

    /// If anything is missing, names it in a command's JSON and notes, and sets the exit code 8.
    pub(crate) fn report(&self, output: &mut Output) {
        self.describe(output);
        output.notes.extend(self.sentences());
        if !self.is_empty() {
            output.exit = Exit::Findings;
        }
    }
}

/// Adds `--partial` to the advice for a command that has failed in an outage.
pub(crate) fn suggest(report: Diagnostic) -> Diagnostic {
    if ![errors::NO_QUORUM, errors::NO_RESPONSE].contains(&report.code) {
        return report;
    }
    Diagnostic {
        fix: format!(
            "{}; with --partial, the command leaves out the partitions without a quorum",
            report.fix
        ),
        ..report
    }
}

/// Fails if a partial result would replace a file, or would be among the whole backups of a directory or a
/// bucket.
pub(crate) fn check_new_file(path: &Path) -> Result<(), Diagnostic> {
    let is_taken = !["-", "/dev/stdout"].map(Path::new).contains(&path)
        && path.metadata().is_ok_and(|found| found.is_file() || found.is_dir());
    if is_taken || path.to_string_lossy().starts_with("s3://") {
        let cause =
            format!("{} exists or is a destination, and may hold the last whole copy", path.display());
        return Err(usage(
            "--partial needs a new file",
            cause,
            "name a local file that does not exist, or '-'",
        ));
    }
    Ok(())
}

/// Fails for a partial backup, unless the user has accepted one.
pub(crate) fn check_whole(header: Option<&Header>, accepts_partial: bool) -> Result<(), FileError> {
    match header.filter(|header| header.is_partial() && !accepts_partial) {
        Some(header) => Err(FileError::Partial(header.missing().count())),
        None => Ok(()),
    }
}
