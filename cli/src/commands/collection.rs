//! `collection list`, `collection quota` and `collection delete`.

use crate::client_error::diagnose;
use crate::confirm::confirm;
use crate::keys::show::key_line;
use crate::options::ClientOptions;
use crate::outage;
use crate::output::{Output, columns, rows, size_cell, size_phrase};
use crate::ring_name::ring_name;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use client::v1::CollectionSummary;
use client::{Client, Error};
use errors::{Diagnostic, count_text, key_text, rounded_size_text};
use serde_json::{Value as Json, json};

/// List collections with their sizes, set a quota, or delete one
#[derive(Debug, Args)]
#[command(
    arg_required_else_help = false,
    after_help = "Examples:\n  kvnode collection list\n  kvnode collection quota jobs 512MiB\n  \
    kvnode collection quota acme --keys 50000\n  kvnode collection delete jobs"
)]
pub(crate) struct Collection {
    #[command(subcommand)]
    what: CollectionCommand,
}

#[derive(Debug, Subcommand)]
enum CollectionCommand {
    /// List collections with their size, quota, rate and leader
    #[command(
        alias = "ls",
        after_help = "DATA is the size of the keys and leases, which the quota limits. SIZE includes the history.\n\n\
        Examples:\n  kvnode collection list\n  kvnode collection list -o json"
    )]
    List,
    /// Limit the size of a collection's keys and leases, or the number of its keys
    #[command(after_help = "At its quota in bytes, a collection refuses writes other than deletes. At its\n\
        quota in keys, it refuses the writes that add keys. It can have both.\n\n\
        Examples:\n  kvnode collection quota jobs 512MiB\n  kvnode collection quota acme --keys 50000\n  \
        kvnode collection quota jobs none")]
    #[command(override_usage = "kvnode collection quota [OPTIONS] <NAME> <SIZE|--keys <N>>")]
    Quota {
        /// The collection; it is created if it does not exist
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// A size such as 512MiB, or 'none' to remove the quota in bytes
        #[arg(value_parser = parse_quota, required_unless_present = "keys")]
        size: Option<Quota>,
        /// The most keys, or 'none' to remove the quota in keys
        #[arg(long, value_name = "N", value_parser = parse_key_quota)]
        keys: Option<Quota>,
    },
    /// Delete a collection with its keys, leases, history and quota
    #[command(
        after_help = "Examples:\n  kvnode collection delete jobs\n  kvnode collection delete jobs --yes"
    )]
    Delete {
        /// The collection
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Do not ask for confirmation; required without a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// A number of bytes or of keys, or no limit.
#[derive(Clone, Copy, Debug)]
struct Quota(Option<u64>);

fn parse_quota(text: &str) -> Result<Quota, String> {
    let text = errors::text::trimmed(text);
    if text.eq_ignore_ascii_case("none") {
        return Ok(Quota(None));
    }
    match config::size(text, None).map_err(|why| format!("{why}, or 'none'"))? {
        0 => Err("a quota of 0 would refuse every write; 'none' removes the quota".to_owned()),
        bytes => Ok(Quota(Some(bytes))),
    }
}

fn parse_key_quota(text: &str) -> Result<Quota, String> {
    let text = errors::text::trimmed(text);
    if text.eq_ignore_ascii_case("none") {
        return Ok(Quota(None));
    }
    match text.parse::<u64>() {
        Ok(0) => Err("a quota of 0 would refuse every key; 'none' removes the quota".to_owned()),
        Ok(keys) => Ok(Quota(Some(keys))),
        Err(_) => Err("expected a whole number, or 'none'".to_owned()),
    }
}

impl Collection {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let client = target.connect().await?;
        match self.what {
            CollectionCommand::List => list(&client).await,
            CollectionCommand::Quota { name, size, keys } => set_quota(&client, &name, size, keys).await,
            CollectionCommand::Delete { name, yes } => delete(&client, target, &name, yes).await,
        }
    }
}

/// Whether it has reached its quota in bytes.
fn is_at_quota(c: &CollectionSummary) -> bool {
    c.quota_bytes.is_some_and(|quota| c.data_bytes >= quota)
}

/// The limits that a collection has, with its size as `size_text` shows it.
fn limits(c: &CollectionSummary, size_text: fn(u64) -> String) -> Vec<String> {
    c.quota_bytes.map(size_text).into_iter().chain(c.quota_keys.map(|keys| count_text(keys, "key"))).collect()
}

fn quota_text(c: &CollectionSummary) -> String {
    let limits = limits(c, size_cell);
    if limits.is_empty() { "none".to_owned() } else { limits.join(", ") }
}

/// Whether it has reached either quota, in bytes or in keys.
fn is_full(c: &CollectionSummary) -> bool {
    is_at_quota(c) || c.quota_keys.is_some_and(|quota| c.keys >= quota)
}

fn row(c: &CollectionSummary) -> Vec<String> {
    vec![
        key_line(&c.name),
        c.keys.to_string(),
        c.leases.to_string(),
        size_cell(c.bytes),
        size_cell(c.data_bytes),
        quota_text(c) + if is_full(c) { " (full)" } else { "" },
        c.operations_per_second.to_string(),
        if c.leader_address.is_empty() { "-".to_owned() } else { c.leader_address.clone() },
    ]
}

fn to_json(c: &CollectionSummary) -> Json {
    let leader = (!c.leader_id.is_empty()).then(|| json!({ "id": c.leader_id, "address": c.leader_address }));
    json!({
        "name": c.name, "keys": c.keys, "leases": c.leases, "revision": c.revision, "bytes": c.bytes,
        "data_bytes": c.data_bytes, "quota_bytes": c.quota_bytes, "quota_keys": c.quota_keys, "is_at_quota": is_at_quota(c),
        "operations_per_second": c.operations_per_second, "leader": leader,
    })
}

async fn list(client: &Client) -> Result<Output, Diagnostic> {
    let listed = client.list_collections().await.map_err(diagnose)?;
    let all = listed.collections;
    let head = ["COLLECTION", "KEYS", "LEASES", "SIZE", "DATA", "QUOTA", "OPS/S", "LEADER"];
    let table = rows(&head, all.iter().map(row).collect());
    let json =
        json!({ "collections": all.iter().map(to_json).collect::<Vec<_>>(), "is_whole": listed.is_whole });
    let mut output = Output::new(if all.is_empty() { String::new() } else { columns(&table) }, json, table);
    outage::explain_collections(client, &mut output, all.is_empty(), listed.is_whole).await?;
    Ok(output)
}

/// Changes each kind of quota that is given.
async fn set_quota(
    client: &Client,
    name: &str,
    size: Option<Quota>,
    keys: Option<Quota>,
) -> Result<Output, Diagnostic> {
    // Other errors are left to the change itself, which reports them too.
    let before = client.describe_collection(name).await;
    let only_removes = size.iter().chain(&keys).all(|quota| quota.0.is_none());
    if let (true, Err(missing @ Error::NotFound(_))) = (only_removes, &before) {
        return Err(diagnose(missing.clone()));
    }
    let is_created = matches!(before, Err(Error::NotFound(_)));
    let mut after = before.unwrap_or_default();
    // This comes first, because it is the one that an older ring refuses.
    if let Some(Quota(quota_keys)) = keys {
        client.set_key_quota(name, quota_keys).await.map_err(diagnose)?;
        after.quota_keys = quota_keys;
    }
    if let Some(Quota(quota_bytes)) = size {
        client.set_quota(name, quota_bytes).await.map_err(diagnose)?;
        after.quota_bytes = quota_bytes;
    }
    let (shown, limits) = (key_text(name), limits(&after, size_phrase));
    let plain = match limits.is_empty() {
        true => format!("collection \"{shown}\" has no quota"),
        false => format!("collection \"{shown}\" has a quota of {}", limits.join(" and ")),
    };
    let table = rows(&["COLLECTION", "QUOTA"], vec![vec![shown, quota_text(&after)]]);
    let json = json!({
        "collection": name, "quota_bytes": after.quota_bytes, "quota_keys": after.quota_keys, "created": is_created,
    });
    let mut output = Output { has_changed: true, ..Output::new(plain, json, table) };
    if is_created {
        output.notes.push("the collection did not exist, and was created".to_owned());
    } else if is_at_quota(&after) {
        let size = rounded_size_text(after.data_bytes);
        output.warnings.push(format!("it already holds {size}, so it now refuses writes other than deletes"));
    } else if is_full(&after) {
        output
            .warnings
            .push(format!("it already holds {}, so it now refuses new ones", count_text(after.keys, "key")));
    }
    Ok(output)
}

async fn delete(
    client: &Client,
    target: &ClientOptions,
    name: &str,
    is_confirmed: bool,
) -> Result<Output, Diagnostic> {
    let (shown, ring) = (key_text(name), ring_name(client, target).await);
    let found = client.describe_collection(name).await.map_err(diagnose)?;
    let limits = limits(&found, rounded_size_text);
    let quota = (!limits.is_empty()).then(|| format!("its quota of {}", limits.join(" and ")));
    let content = format!("{} and {}", count_text(found.keys, "key"), count_text(found.leases, "lease"));
    if !is_confirmed {
        let quota = quota.as_ref().map(|quota| format!(" It also removes {quota}.")).unwrap_or_default();
        confirm(&format!(
            "This deletes the collection \"{shown}\" in {ring}, with its history, {content}.{quota}"
        ))?;
    }
    let revision = client.delete_collection(name).await.map_err(diagnose)?;
    let plain = format!("deleted the collection \"{shown}\" in {ring}, with {content}");
    let table =
        rows(&["COLLECTION", "REVISION", "TARGET"], vec![vec![shown, revision.to_string(), ring.clone()]]);
    let json = json!({ "collection": name, "revision": revision, "target": ring });
    let notes =
        quota.map(|quota| format!("{quota} is gone too; a write creates the collection again, without one"));
    Ok(Output { has_changed: true, notes: notes.into_iter().collect(), ..Output::new(plain, json, table) })
}
