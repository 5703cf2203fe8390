//! `usage`: the keys and bytes of each folder under a prefix.

use crate::client_error::diagnose;
use crate::keys::filter::FilterFlags;
use crate::keys::listing::with_findings;
use crate::keys::selection::Selection;
use crate::keys::show::key_line;
use crate::keys::snapshot;
use crate::options::ClientOptions;
use crate::output::{Format, Output, is_piped, rows, size_cell};
use crate::stale::StaleFlags;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::Size;
use core::cmp::Reverse;
use errors::Diagnostic;
use serde_json::json;

/// Show the number and the size of the keys in each folder, the largest first.
#[derive(Debug, Args)]
#[command(after_help = "A key counts its name, its value and 148 bytes, as for the quota of a collection.\n\
    The total includes the keys that are in no folder.\n\n\
    Examples:\n  kvnode usage\n  kvnode usage tenant/ --limit 10\n  kvnode usage session --delimiter :\n  \
    kvnode usage /registry/ --collection etcd -o json")]
pub(crate) struct Usage {
    /// Only keys with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// The text after the prefix that ends a folder's name; with '' there is only the total
    #[arg(long, value_name = "TEXT", default_value = "/")]
    delimiter: String,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    collection: Option<String>,
    /// Print only this many folders
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
    #[command(flatten)]
    filter: FilterFlags,
    /// Measure the collection at this revision
    #[arg(long, value_name = "N", requires = "collection")]
    revision: Option<u64>,
    /// Measure the plain keys as they were at one instant, which costs as much as listing them
    #[arg(long, conflicts_with_all = ["stale", "max_age"])]
    snapshot: bool,
    /// Leave out the plain keys of partitions that have no quorum, name those partitions, and exit with 8
    #[arg(long, conflicts_with_all = ["collection", "snapshot"])]
    partial: bool,
    #[command(flatten)]
    stale: StaleFlags,
}

fn row(name: &str, size: Size) -> Vec<String> {
    vec![key_line(name), size.keys.to_string(), size_cell(size.bytes)]
}

impl Usage {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Output, Diagnostic> {
        let filter = self.filter.filter(format)?;
        let selection = Selection {
            delimiter: &self.delimiter,
            filter: filter.as_ref(),
            revision: self.revision.unwrap_or(0),
            is_partial: self.partial,
            stale: self.stale,
            ..Selection::of(self.collection.as_deref(), &self.prefix)
        };
        let kv = target.connect().await?;
        let opened = snapshot::open_if(&kv, self.snapshot && self.collection.is_none()).await?;
        let mut pages = selection.pages(&kv, opened.as_ref());
        let measured = pages.usage().await.map(|usage| with_findings(self.output(usage), &pages, selection));
        snapshot::release(opened).await;
        measured.map_err(diagnose)
    }

    fn output(&self, client::Usage { total, folders, .. }: client::Usage) -> Output {
        let (folder_count, mut folders) = (folders.len(), Vec::from_iter(folders));
        folders.sort_by_key(|(_, size)| Reverse(size.bytes));
        folders.truncate(self.limit.unwrap_or(usize::MAX));
        let json = json!({
            "folders": Vec::from_iter(
                folders.iter().map(|(name, size)| json!({ "folder": name, "keys": size.keys, "bytes": size.bytes }))
            ),
            "is_more": folders.len() < folder_count, "keys": total.keys, "bytes": total.bytes,
        });
        let lines =
            Vec::from_iter(folders.iter().map(|(name, size)| row(name, *size)).chain([row("total", total)]));
        let plain: String = lines.iter().map(|cells| cells.join("\t") + "\n").collect();
        let mut output = Output::new(plain, json, rows(&["FOLDER", "KEYS", "SIZE"], lines));
        if self.collection.is_none() && self.prefix.is_empty() && !is_piped() {
            output
                .notes
                .push("these are the plain keys; 'kvnode collection list' has the collections".to_owned());
        }
        output
    }
}
