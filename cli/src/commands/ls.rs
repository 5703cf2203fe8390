//! `ls`: the keys with a prefix, or the collections.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::keys::listing;
use crate::keys::selection::Selection;
use crate::keys::show::key_line;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Format, Output, is_piped, print, rows, size_cell};
use crate::partial;
use crate::stale::StaleFlags;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::{Client, Summary};
use errors::{Diagnostic, Exit};
use serde_json::json;

/// List keys in order, or list the collections.
#[derive(Debug, Args)]
#[command(after_help = "Without a prefix or --collection, it lists the collections.\n\n\
    Examples:\n  kvnode ls user/\n  kvnode ls '' -o table\n  kvnode ls mail/ --collection jobs --values\n  \
    kvnode ls event/ --reverse --limit 10\n  kvnode ls user/ --after user/ann --limit 100\n  \
    kvnode ls docs/ --delimiter /\n  kvnode ls user/ --count\n  kvnode ls")]
pub(crate) struct Ls {
    /// List the keys with this prefix; '' is all keys
    prefix: Option<String>,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Also print the values
    #[arg(long)]
    values: bool,
    /// Read the collection at this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u64,
    /// Show the plain keys as they were at one instant. A collection is always read in this way
    #[arg(long, conflicts_with_all = ["stale", "max_age"])]
    snapshot: bool,
    /// List in descending order
    #[arg(long, conflicts_with = "snapshot")]
    reverse: bool,
    /// Leave out the plain keys of partitions that have no quorum, name those
    /// partitions, and exit with 8
    #[arg(long, requires = "prefix", conflicts_with_all = ["collection", "snapshot", "stale", "max_age"])]
    partial: bool,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Start after this key or folder, which is the last one of the previous page
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Print one folder for all keys that are the same up to this text after the prefix
    #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["partial", "stale", "max_age"])]
    delimiter: Option<String>,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["values", "limit", "delimiter", "partial", "stale", "max_age"])]
    count: bool,
    #[command(flatten)]
    stale: StaleFlags,
}

impl Ls {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        match (&self.collection, &self.prefix) {
            (None, None) if self.stale.is_set() => Err(usage(
                "a stale read needs a collection or a prefix",
                "only their leaders list the collections",
                "add --collection NAME, or list the plain keys with the prefix ''",
            )),
            (None, None) if self.snapshot => Err(usage(
                "a snapshot needs a collection or a prefix",
                "without either, this command lists the collections",
                "add --collection NAME, or list the plain keys with the prefix ''",
            )),
            (None, None) if self.after.is_some() || self.delimiter.is_some() || self.count => Err(usage(
                "--after, --delimiter and --count need a collection or a prefix",
                "without either, this command lists the collections",
                "add --collection NAME, or list the plain keys with the prefix ''",
            )),
            (None, None) => print(&list_collections(&target.connect().await?, self.reverse).await?, format),
            (None, Some(_)) if self.revision > 0 => Err(usage(
                "plain keys cannot be read at a revision",
                "only a collection keeps a history",
                "add --collection NAME, or omit --revision",
            )),
            (collection, prefix) => {
                let selection = Selection {
                    after: self.after.as_deref().unwrap_or_default(),
                    delimiter: self.delimiter.as_deref().unwrap_or_default(),
                    has_values: self.values,
                    revision: self.revision,
                    wants_snapshot: self.snapshot,
                    limit: self.limit,
                    is_reversed: self.reverse,
                    is_partial: self.partial,
                    stale: self.stale,
                    ..Selection::of(collection.as_deref(), prefix.as_deref().unwrap_or_default())
                };
                if self.count {
                    return print(&listing::count(&target.connect().await?, selection).await?, format);
                }
                let may_be_partial = self.delimiter.is_none()
                    && !(self.partial || self.snapshot || self.stale.is_set() || collection.is_some());
                let printed = listing::print(&target.connect().await?, selection, format).await;
                printed.map_err(|report| if may_be_partial { partial::suggest(report) } else { report })
            }
        }
    }
}

async fn list_collections(kv: &Client, is_reversed: bool) -> Result<Output, Diagnostic> {
    let (mut all, is_complete) = kv.collections().await.map_err(diagnose)?;
    if is_reversed {
        all.reverse();
    }
    let plain: String = all.iter().map(|c| format!("{}\n", key_line(&c.name))).collect();
    let row = |c: &Summary| {
        let (keys, leases, revision) = (c.keys.to_string(), c.leases.to_string(), c.revision.to_string());
        vec![key_line(&c.name), keys, leases, revision, size_cell(c.bytes)]
    };
    let one = |c: &Summary| json!({ "name": c.name, "keys": c.keys, "leases": c.leases, "revision": c.revision, "bytes": c.bytes });
    let json = json!({ "collections": all.iter().map(one).collect::<Vec<_>>(), "is_whole": is_complete });
    let table = rows(&["COLLECTION", "KEYS", "LEASES", "REVISION", "SIZE"], all.iter().map(row).collect());
    let mut output = Output::new(plain, json, table);
    outage::explain_collections(kv, &mut output, all.is_empty(), is_complete).await?;
    if !is_piped() {
        output
            .notes
            .push("this lists only collections; to list the plain keys, run: kvnode ls ''".to_owned());
    }
    Ok(output)
}
