//! `locks`: who holds each lock, and who waits for it.
//!
//! The holder and each waiter have a key under the lock's name, and the oldest of those keys holds the lock.
//! The command lists keys, and `formats::locks` sorts them into queues.

use crate::client_error::diagnose;
use crate::keys::scope_text;
use crate::keys::selection::Selection;
use crate::keys::show::{key_line, lease_text, value_line};
use crate::options::ClientOptions;
use crate::output::{Output, columns, rows};
use crate::stale::StaleFlags;
use clap::Args;
use client::{Item, Listed};
use errors::{Diagnostic, Exit};
use formats::locks::{KeyFacts, LockQueue, queues};
use serde_json::{Value as Json, json};

/// The most keys that are searched for locks.
const KEYS_MAX: u64 = 100_000;
/// The most characters of a key's value that are kept as its owner.
const OWNER_CHARS_MAX: usize = 200;

/// Show who holds locks, and who waits for them.
#[derive(Debug, Args)]
#[command(after_help = "'kvnode lease revoke LEASE' releases a lock.\n\n\
    Examples:\n  kvnode locks\n  kvnode locks backup -o json\n  kvnode locks --collection etcd")]
pub(crate) struct Locks {
    /// Only locks whose names have this prefix
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// The collection that holds the locks; 'etcdctl lock' uses etcd
    #[arg(long, value_name = "NAME", default_value = "locks")]
    collection: String,
    #[command(flatten)]
    stale: StaleFlags,
}

/// A key that may be a place in the queue of a lock.
#[derive(Clone, Debug)]
struct Place {
    key: String,
    lease: i64,
    /// The fencing token, which is the revision that created the key.
    token: u64,
    /// The start of the key's value, in which a client describes itself. It is empty if there is none.
    owner: String,
}

impl Place {
    fn of(item: Item) -> Place {
        // A key without a lease is no place, so its value is not kept. Empty bytes name no owner.
        let value =
            item.value.as_ref().filter(|v| item.lease != 0 && v.as_binary().is_none_or(|b| !b.is_empty()));
        let owner = value.map(|value| value_line(Some(value)).chars().take(OWNER_CHARS_MAX).collect());
        Place { key: item.key, lease: item.lease, token: item.created, owner: owner.unwrap_or_default() }
    }

    fn row(&self, lock: &str, state: &str) -> Vec<String> {
        let owner = if self.owner.is_empty() { "-" } else { &self.owner };
        vec![
            key_line(lock),
            state.to_owned(),
            self.token.to_string(),
            lease_text(self.lease),
            owner.to_owned(),
        ]
    }

    fn json(&self) -> Json {
        json!({ "key": self.key, "token": self.token, "lease_id": lease_text(self.lease), "owner": self.owner })
    }
}

fn lock_rows(lock: &LockQueue<Place>) -> impl Iterator<Item = Vec<String>> {
    let holder = lock.holder.iter().map(|place| place.row(&lock.name, "holds"));
    holder.chain(lock.waiters.iter().map(|place| place.row(&lock.name, "waits")))
}

fn lock_json(lock: &LockQueue<Place>) -> Json {
    let waiters: Vec<Json> = lock.waiters.iter().map(Place::json).collect();
    json!({ "name": lock.name, "holder": lock.holder.as_ref().map(Place::json), "waiters": waiters })
}

impl Locks {
    pub(super) async fn run(self, target: &ClientOptions) -> Result<Output, Diagnostic> {
        let kv = target.connect().await?;
        let all = Selection::of(Some(&self.collection), &self.prefix);
        let mut pages =
            Selection { has_values: true, limit: Some(KEYS_MAX), stale: self.stale, ..all }.pages(&kv, None);
        let mut places = Vec::new();
        while let Some(page) = pages.next().await.map_err(diagnose)? {
            let items =
                page.into_iter().filter_map(|l| if let Listed::Item(item) = l { Some(item) } else { None });
            places.extend(items.map(Place::of));
        }
        // If more keys follow, a lock whose queue may continue in them is left out.
        let locks = queues(&self.prefix, &places, pages.is_more, |place| KeyFacts {
            key: place.key.as_bytes(),
            lease: place.lease,
            create_revision: place.token,
        });
        let table =
            rows(&["LOCK", "STATE", "TOKEN", "LEASE", "OWNER"], locks.iter().flat_map(lock_rows).collect());
        let json = json!({
            "collection": self.collection, "revision": pages.revision, "is_more": pages.is_more,
            "locks": locks.iter().map(lock_json).collect::<Vec<_>>(),
        });
        let mut output =
            Output::new(if locks.is_empty() { String::new() } else { columns(&table) }, json, table);
        if pages.is_more {
            output.notes.push(format!(
                "only the first {KEYS_MAX} keys were searched; pass a prefix of the lock's name"
            ));
            output.exit = Exit::Findings;
        } else if locks.is_empty() {
            output.notes.push(format!("no {}", scope_text("locks", all.collection, all.prefix)));
        }
        Ok(self.stale.annotate(output, pages.age))
    }
}
