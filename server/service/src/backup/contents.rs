//! Says what is in a ring that refuses a restore, so that the operator can tell which client has written it.
//!
//! Each `some_` function names a few things of one kind. It returns `None` if there are none, and also if the
//! read fails, because the refusal is of use without them.

use crate::Api;
use auth::Caller;
use core::time::Duration;
use errors::{Diagnostic, key_text};
use formats::discovery::records::{Kind, REGISTRY};
use formats::health::contents;
use messages::{Reply, Request};
use store::Key;
use store::collection::{KeyRange, Projection, RangeQuery};
use tokio::time::timeout;

/// The most names of each kind.
const NAMES_MAX: usize = 3;
/// The refusal has to reach the client within its deadline, with or without the names.
const TIMEOUT: Duration = Duration::from_secs(2);

fn quoted(name: &str) -> String {
    format!("\"{}\"", key_text(name))
}

/// The first few names after their noun. `None` if there are none.
fn listed(noun: &str, names: impl Iterator<Item = String>) -> Option<String> {
    let mut names: Vec<String> = names.take(NAMES_MAX + 1).collect();
    let plural = if names.len() > 1 { "s" } else { "" };
    let more = if names.len() > NAMES_MAX { " and others" } else { "" };
    names.truncate(NAMES_MAX);
    (!names.is_empty()).then(|| format!("the {noun}{plural} {}{more}", names.join(", ")))
}

/// The advice of a node that has `--await-restore`, and is in a ring with data anyway.
fn joined_by_mistake() -> String {
    "this node's --await-restore applies only to a new ring; if --join has led spare nodes into a running one, they hold its replicas, \
     so do not delete them before 'kvnode leave --endpoint HOST' has succeeded for each in turn; to try a backup, add --rehearse"
        .to_owned()
}

impl Api {
    /// Puts what the ring holds into the cause of its refusal. It reads with the node's permissions, which
    /// reveals nothing, because a caller who may restore has access to all keys.
    pub(super) async fn with_contents(&self, refusal: Diagnostic) -> Diagnostic {
        let node = self.on_behalf_of(Caller::default());
        let all = async { tokio::join!(node.some_plain_keys(), node.some_collections(), node.some_hosts()) };
        let (keys, collections, hosts) = timeout(TIMEOUT, all).await.unwrap_or_default();
        let parts: Vec<String> = [keys, collections, hosts].into_iter().flatten().collect();
        let cause = if parts.is_empty() { refusal.cause } else { format!("it has {}", parts.join("; ")) };
        let fix = if self.info.settings.core.awaits_restore { joined_by_mistake() } else { refusal.fix };
        Diagnostic { cause, fix, ..refusal }
    }

    /// Whether a read finds a key or a lease in the ring. Unlike the counts that the members gossip, it sees
    /// a recent write. A failed read finds nothing.
    pub(super) async fn has_contents(&self) -> bool {
        self.some_plain_keys().await.is_some() || self.some_collections().await.is_some()
    }

    async fn some_plain_keys(&self) -> Option<String> {
        let page = self.first_keys(NAMES_MAX + 1).await.ok()?;
        listed(
            "plain key",
            page.found.iter().map(|found| quoted(&String::from_utf8_lossy(found.item.key.as_bytes()))),
        )
    }

    async fn some_collections(&self) -> Option<String> {
        let Ok(Reply::Collections(all)) = self.call_core(Request::ListCollections).await else { return None };
        let in_use = all.collections.iter().filter(|c| c.keys + c.leases > 0).map(|c| {
            format!(
                "{} ({})",
                quoted(&String::from_utf8_lossy(c.name.as_bytes())),
                contents(c.keys, c.leases)
            )
        });
        listed("collection", in_use)
    }

    async fn some_hosts(&self) -> Option<String> {
        let range = RangeQuery {
            projection: Projection::Keys,
            limit: ring::to_u64(NAMES_MAX + 1),
            ..RangeQuery::of(KeyRange::prefix(Kind::Node.prefix().as_bytes()))
        };
        let nodes = self.collections.list(&Key::new(REGISTRY.as_bytes()), &range).await.ok()?.items;
        let names = nodes.iter().filter_map(|item| Kind::split(&item.key)).map(|(_, id)| quoted(&id.node));
        Some(format!("{}, which an agent or a client of Consul has registered", listed("host", names)?))
    }
}
