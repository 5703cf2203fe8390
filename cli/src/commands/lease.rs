//! `lease list`, `lease show` and `lease revoke`.

use crate::client_error::diagnose;
use crate::confirm::{confirm, has_terminal};
use crate::input::usage;
use crate::keys::show::{key_line, lease_text, time_text};
use crate::lease_id::parse_lease_id;
use crate::options::ClientOptions;
use crate::output::{Output, columns, rows};
use clap::{Args, Subcommand};
use client::v1::{self, LeasesRequest, RevokeRequest};
use client::{Client, Error};
use errors::{Diagnostic, Exit, count_text, key_text};
use serde_json::{Value as Json, json};
use std::time::Duration;

/// How many leases one call summarizes.
const SUMMARIES_MAX: usize = 1000;
const NAME_COLLECTION: &str = "name the collection with --collection NAME";

/// List, show or revoke the leases of collections
#[derive(Debug, Args)]
#[command(
    arg_required_else_help = false,
    after_help = "Examples:\n  kvnode lease list\n  \
    kvnode lease show 5c1e0a97d3b2f864\n  kvnode lease revoke 5c1e0a97d3b2f864 --collection locks"
)]
pub(crate) struct Lease {
    /// Only this collection [default: all]
    #[arg(long, value_name = "NAME", global = true)]
    collection: Option<String>,
    #[command(subcommand)]
    what: LeaseCommand,
}

#[derive(Debug, Subcommand)]
enum LeaseCommand {
    /// List leases with their remaining time
    #[command(
        alias = "ls",
        after_help = "Examples:\n  kvnode lease list\n  kvnode lease list --collection etcd -o json"
    )]
    List,
    /// Show a lease and its keys
    #[command(after_help = "Examples:\n  kvnode lease show 5c1e0a97d3b2f864\n  \
        kvnode lease show 5c1e0a97d3b2f864 --collection etcd -o json")]
    Show {
        /// The lease's ID, in hexadecimal
        #[arg(value_parser = parse_lease_id)]
        id: i64,
    },
    /// End a lease now, which deletes its keys and releases its locks
    #[command(after_help = "Examples:\n  kvnode lease revoke 5c1e0a97d3b2f864\n  \
        kvnode lease revoke 5c1e0a97d3b2f864 --collection locks --yes")]
    Revoke {
        /// The lease's ID, in hexadecimal
        #[arg(value_parser = parse_lease_id)]
        id: i64,
        /// Do not ask on a terminal
        #[arg(long)]
        yes: bool,
    },
}

/// The error for a search that has found nothing, but may have missed collections.
fn unlisted(message: String) -> Diagnostic {
    Diagnostic::new(
        errors::NO_QUORUM,
        message,
        "some members did not list their collections",
        NAME_COLLECTION,
    )
}

/// Reads a lease. `None` if it has ended.
async fn read(kv: &Client, collection: &str, lease: i64) -> Result<Option<v1::Lease>, Diagnostic> {
    match kv.leases(LeasesRequest { collection: collection.to_owned(), lease, ..Default::default() }).await {
        Ok(mut found) => Ok(found.leases.pop()),
        Err(Error::NotFound(_)) => Ok(None),
        Err(e) => Err(diagnose(e)),
    }
}

/// The leases of a collection, each with at least its first key.
async fn summaries(kv: &Client, collection: &str) -> Result<Vec<v1::Lease>, Diagnostic> {
    // A request without ids lists all leases, and one with ids describes their keys.
    let request =
        |summaries_of: Vec<i64>| LeasesRequest { collection: collection.to_owned(), lease: 0, summaries_of };
    let listed = kv.leases(request(Vec::new())).await.map_err(diagnose)?;
    let ids: Vec<i64> = listed.leases.iter().map(|lease| lease.lease).collect();
    let mut leases = Vec::new();
    for chunk in ids.chunks(SUMMARIES_MAX) {
        leases.extend(kv.leases(request(chunk.to_vec())).await.map_err(diagnose)?.leases);
    }
    Ok(leases)
}

fn key_count(lease: &v1::Lease) -> u64 {
    lease.key_count.unwrap_or_else(|| u64::try_from(lease.keys.len()).unwrap_or(u64::MAX))
}

const HEAD: [&str; 6] = ["LEASE", "COLLECTION", "TTL", "REMAINING", "KEYS", "FIRST KEY"];

fn row(collection: &str, lease: &v1::Lease) -> Vec<String> {
    vec![
        lease_text(lease.lease),
        key_line(collection),
        time_text(Duration::from_secs(lease.ttl_seconds.into())),
        time_text(Duration::from_millis(lease.left_milliseconds)),
        key_count(lease).to_string(),
        lease.keys.first().map(|key| key_text(key)).unwrap_or_default(),
    ]
}

fn to_json(collection: &str, lease: &v1::Lease) -> Json {
    json!({
        "lease_id": lease_text(lease.lease), "collection": collection, "ttl_seconds": lease.ttl_seconds,
        "left_milliseconds": lease.left_milliseconds, "key_count": key_count(lease),
    })
}

fn show(collection: &str, lease: &v1::Lease) -> Output {
    let table = rows(&HEAD, vec![row(collection, lease)]);
    let mut plain = format!(
        "lease {} of the collection \"{}\" expires in {} unless it is renewed; its TTL is {}\n{}\n",
        lease_text(lease.lease),
        key_text(collection),
        time_text(Duration::from_millis(lease.left_milliseconds)),
        time_text(Duration::from_secs(lease.ttl_seconds.into())),
        count_text(lease.keys.len(), "key"),
    );
    plain.extend(lease.keys.iter().map(|key| format!("  {}\n", key_line(key))));
    let mut json = to_json(collection, lease);
    json["keys"] = json!(lease.keys);
    Output::new(plain, json, table)
}

impl Lease {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let kv = target.connect().await?;
        match self.what {
            LeaseCommand::List => self.list(&kv).await,
            LeaseCommand::Show { id } => {
                self.find(&kv, id).await.map(|(collection, lease)| show(&collection, &lease))
            }
            LeaseCommand::Revoke { id, yes } => self.revoke(&kv, id, yes).await,
        }
    }

    /// The collections to search, and whether those are all that may have leases.
    async fn collections(&self, kv: &Client) -> Result<(Vec<String>, bool), Diagnostic> {
        if let Some(name) = &self.collection {
            return Ok((vec![name.clone()], true));
        }
        let (all, is_complete) = kv.collections().await.map_err(diagnose).map_err(|e| {
            let fix = "name a collection that you may read with --collection NAME".to_owned();
            if e.code == errors::PERMISSION_DENIED { Diagnostic { fix, ..e } } else { e }
        })?;
        Ok((all.into_iter().filter(|c| c.leases > 0).map(|c| c.name).collect(), is_complete))
    }

    async fn list(&self, kv: &Client) -> Result<Output, Diagnostic> {
        let (collections, is_complete) = self.collections(kv).await?;
        let (mut table, mut leases) = (Vec::new(), Vec::new());
        for name in &collections {
            for lease in summaries(kv, name).await? {
                table.push(row(name, &lease));
                leases.push(to_json(name, &lease));
            }
        }
        if table.is_empty() && !is_complete {
            return Err(unlisted("the leases cannot be listed".to_owned()));
        }
        let (is_empty, table) = (table.is_empty(), rows(&HEAD, table));
        let plain = if is_empty { String::new() } else { columns(&table) };
        let mut output = Output::new(plain, json!({ "leases": leases, "is_whole": is_complete }), table);
        if !is_complete {
            output.notes.push("there may be more: some members did not list their collections".to_owned());
            output.exit = Exit::Findings;
        } else if is_empty {
            output.notes.push("no leases that you may read; the TTL of a plain key needs none".to_owned());
        }
        Ok(output)
    }

    /// The lease with this ID, and its collection.
    async fn find(&self, kv: &Client, id: i64) -> Result<(String, v1::Lease), Diagnostic> {
        let (collections, is_complete) = self.collections(kv).await?;
        let mut found = Vec::new();
        for name in collections {
            found.extend(read(kv, &name, id).await?.map(|lease| (name, lease)));
        }
        let id = lease_text(id);
        match (found.pop(), found.pop()) {
            (Some(only), None) => Ok(only),
            (Some((one, _)), Some((other, _))) => {
                let cause = format!(
                    "the collections \"{}\" and \"{}\" both have it",
                    key_text(&other),
                    key_text(&one)
                );
                Err(usage(format!("the ID {id} is ambiguous"), cause, NAME_COLLECTION))
            }
            (None, _) if !is_complete => Err(unlisted(format!("cannot search for the lease {id}"))),
            (None, _) => Err(Diagnostic::new(
                errors::LEASE_NOT_FOUND,
                format!("lease {id} not found"),
                "it has expired, was revoked, or was never granted",
                "'kvnode lease list' shows the leases of all collections",
            )),
        }
    }

    async fn revoke(&self, kv: &Client, id: i64, is_confirmed: bool) -> Result<Output, Diagnostic> {
        let (collection, lease) = self.find(kv, id).await?;
        let name = format!("lease {} of the collection \"{}\"", lease_text(id), key_text(&collection));
        let keys = count_text(lease.keys.len(), "key");
        if !is_confirmed && has_terminal() {
            let first = lease.keys.first().map(|key| format!(", starting with \"{}\"", key_text(key)));
            confirm(&format!("This revokes {name} and deletes {keys}{}.", first.unwrap_or_default()))?;
        }
        let revision =
            match kv.revoke_lease(RevokeRequest { collection: collection.clone(), lease: id }).await {
                Ok(revoked) => Some(revoked.revision),
                // It has just expired, or this was the retry of an attempt that had revoked it.
                Err(Error::NotFound(_)) => None,
                Err(e) => return Err(diagnose(e)),
            };
        let json = json!({
            "lease_id": lease_text(id), "collection": collection, "key_count": lease.keys.len(), "revision": revision,
        });
        let row = vec![lease_text(id), key_line(&collection), lease.keys.len().to_string()];
        let output = Output::new("", json, rows(&["LEASE", "COLLECTION", "KEYS"], vec![row]));
        Ok(Output { notes: vec![format!("revoked {name}, which had {keys}")], has_changed: true, ..output })
    }
}
