//! `history`: the retained versions of a key, or a collection's revisions.

mod plain;
mod revisions;

use crate::client_error::{diagnose, not_found};
use crate::input::usage;
use crate::keys::show::{event_json, value_line};
use crate::options::ClientOptions;
use crate::output::{Output, rows};
use clap::Args;
use client::Item;
use errors::Diagnostic;
use serde_json::json;

/// Show the recent revisions of a collection, or the earlier values of a key.
#[derive(Debug, Args)]
#[command(after_help = "The newest comes first. 'kvnode undo' takes these revisions. Without a key, or\n\
    with --prefix, each line has a revision, its numbers of puts and deletes, and\n\
    its first keys. A plain key has a history only after 'kvnode keep-history'.\n\n\
    Examples:\n  kvnode history user/7\n  kvnode history --collection jobs\n  kvnode history --prefix job/ --collection jobs\n  \
    kvnode history job/7 --collection jobs --limit 3 -o json")]
pub(crate) struct History {
    /// The key whose values to show [default: list the revisions of all keys]
    key: Option<String>,
    /// List the revisions of the keys that start with KEY
    #[arg(long)]
    prefix: bool,
    /// Use this collection instead of the plain key space
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Maximum number of versions or revisions
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
    /// Only those before this version or revision
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    before: Option<u64>,
}

fn row(version: &Item) -> Vec<String> {
    let (verb, value) =
        version.value.as_ref().map_or(("del", String::new()), |value| ("put", value_line(Some(value))));
    vec![version.changed.to_string(), verb.to_owned(), value]
}

impl History {
    /// Lists the versions of a plain key, the revisions of a collection or of a prefix in it, or else the
    /// versions of one key in a collection.
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let Some(name) = &self.collection else {
            let (Some(key), false) = (&self.key, self.prefix) else {
                let fix = "name one plain key, or add --collection NAME";
                return Err(usage(
                    "only a collection has revisions to list",
                    "no --collection was given",
                    fix,
                ));
            };
            return plain::list(&target.connect().await?, key, self.before, self.limit).await;
        };
        let (collection, mut versions) = (target.connect().await?.collection(name), Vec::<Item>::new());
        let Some(key) = self.key.as_ref().filter(|_| !self.prefix) else {
            let prefix = self.key.as_deref().unwrap_or_default();
            return revisions::list(&collection, prefix, self.before, self.limit).await;
        };
        let (is_more, compacted) = loop {
            let left = self.limit.saturating_sub(versions.len().try_into().unwrap_or(u32::MAX));
            let before = versions.last().map(|oldest| oldest.changed).or(self.before);
            let page = collection.history(key, before, left).await.map_err(diagnose)?;
            let is_last = !page.is_more || page.versions.len() >= left.try_into().unwrap_or(usize::MAX);
            versions.extend(page.versions);
            if is_last {
                break (page.is_more, page.compacted);
            }
        };
        let Some(oldest) = versions.last() else {
            let cause = "it was never written, or its versions have been compacted".to_owned();
            return Err(Diagnostic {
                cause,
                fix:
                    "check the spelling and the collection, or add --prefix for all keys that start like this"
                        .to_owned(),
                ..not_found(key)
            });
        };
        let note = if is_more {
            Some(format!("older versions follow: add --before {}", oldest.changed))
        } else {
            // `puts` counts the writes since the key's creation, so only the creating version has 1.
            (oldest.puts != 1).then(|| format!("older versions were compacted at revision {compacted}"))
        };
        let plain: String = versions
            .iter()
            .map(|version| format!("{}\n", row(version).join("\t").trim_end_matches('\t')))
            .collect();
        let listed: Vec<_> = versions.iter().map(event_json).collect();
        let json = json!({ "collection": name, "key": key, "versions": listed, "is_more": is_more, "compacted": compacted });
        let table = rows(&["REVISION", "CHANGE", "VALUE"], versions.iter().map(row).collect());
        Ok(Output { notes: Vec::from_iter(note), ..Output::new(plain, json, table) })
    }
}
