//! `ls`: the keys with a prefix, or the collections.

use crate::client_error::diagnose;
use crate::input::usage;
use crate::keys::flags::ScanFlags;
use crate::keys::selection::Selection;
use crate::keys::show::key_line;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Format, Output, is_piped, print, rows, size_cell};
use clap::Args;
use client::{Client, Summary};
use errors::{Diagnostic, Exit};
use serde_json::json;

/// List keys in order, or list the collections.
#[derive(Debug, Args)]
#[command(after_help = "Without a prefix or --collection, it lists the collections.\n\n\
    Examples:\n  kvnode ls user/\n  kvnode ls '' -o table\n  kvnode ls mail/ --collection jobs --values\n  \
    kvnode ls event/ --reverse --limit 10\n  kvnode ls user/ --after user/ann --before user/bob\n  \
    kvnode ls docs/ --delimiter /\n  kvnode ls user/ --count\n  kvnode ls")]
pub(crate) struct Ls {
    /// List the keys with this prefix; '' is all keys
    prefix: Option<String>,
    #[command(flatten)]
    scan: ScanFlags,
}

impl Ls {
    pub(super) async fn run(self, target: &ClientOptions, format: Format) -> Result<Exit, Diagnostic> {
        if self.prefix.is_some() || self.scan.collection.is_some() {
            return self
                .scan
                .run(Selection::of(None, self.prefix.as_deref().unwrap_or_default()), target, format)
                .await;
        }
        if let Some(flag) = self.scan.first_for_keys() {
            return Err(usage(
                format!("{flag} needs a collection or a prefix"),
                "without either, this command lists the collections",
                "add --collection NAME, or list the plain keys with the prefix ''",
            ));
        }
        print(&list_collections(&target.connect().await?, self.scan.reverse).await?, format)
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
