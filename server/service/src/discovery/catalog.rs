//! The catalog: this node's copy of the collection `services` and of the registry, from which DNS and
//! Consul's API answer.
//!
//! `services` has the instances that clients write as keys, and the registry has those that are registered
//! over HTTP. A `Follower` keeps the copy of each up to date.
//!
//! The catalog reads with the node's own permissions. Protocols authorize their callers.

use super::service_table::ServiceTable;
use super::view::View;
use crate::collections::Collections;
use crate::follower::{Contents, Follower, STALE_AFTER};
use core::time::Duration;
use formats::discovery::COLLECTION;
use formats::discovery::records::REGISTRY;
use formats::discovery::registry::Registry;
use proto::error::ApiError;
use runtime::peer::Peers;
use runtime::task;
use std::sync::{Arc, Once};
use store::collection::CollectionItem;
use tokio::runtime::Handle;
use tokio::time::timeout;
use tracing::warn;

/// The most memory for the keys of `services`: about 130,000 of them without tags.
pub const CATALOG_BYTES_MAX: usize = 64 << 20;
/// The most memory for the registry. Registrations are refused well below it.
pub const REGISTRY_BYTES_MAX: usize = 512 << 20;
/// How often a node without a copy looks whether the registry is in use.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

fn warn_too_large(collection: &str, bytes_max: usize) {
    let fix = format!("remove instances or tags from the collection '{collection}'");
    warn!(
        fix,
        "the services exceed {} MiB, so DNS omits some and Consul's API fails for those",
        bytes_max >> 20
    );
}

impl Contents for ServiceTable {
    const COLLECTION: &[u8] = COLLECTION.as_bytes();

    fn new(revision: u64) -> ServiceTable {
        ServiceTable::new(revision, CATALOG_BYTES_MAX)
    }

    fn revision(&self) -> u64 {
        ServiceTable::revision(self)
    }

    fn is_complete(&self) -> bool {
        ServiceTable::is_complete(self)
    }

    fn warn_incomplete() {
        warn_too_large(COLLECTION, CATALOG_BYTES_MAX);
    }

    fn update<'a>(&mut self, revision: u64, items: impl IntoIterator<Item = &'a CollectionItem>) {
        self.advance(revision);
        items.into_iter().for_each(|item| self.apply(item));
    }
}

impl Contents for Registry {
    const COLLECTION: &[u8] = REGISTRY.as_bytes();

    fn new(revision: u64) -> Registry {
        Registry::new(revision, REGISTRY_BYTES_MAX)
    }

    fn revision(&self) -> u64 {
        Registry::revision(self)
    }

    fn is_complete(&self) -> bool {
        Registry::is_complete(self)
    }

    fn warn_incomplete() {
        warn_too_large(REGISTRY, REGISTRY_BYTES_MAX);
    }

    fn update<'a>(&mut self, revision: u64, items: impl IntoIterator<Item = &'a CollectionItem>) {
        self.advance(revision);
        self.apply(items);
    }
}

/// A node's copy of the services.
#[derive(Debug)]
pub struct Catalog {
    /// The copy of `services`.
    entries: Follower<ServiceTable>,
    registry: Follower<Registry>,
    started: Once,
    /// The runtime on which the copies are kept up to date. It is noted at creation, because `start` may be
    /// called on the event loop's thread.
    runtime: Option<Handle>,
}

impl Catalog {
    pub(crate) fn new(collections: Collections, peers: Option<Arc<Peers>>) -> Catalog {
        let (entries, registry) =
            (Follower::new(collections.clone(), peers.clone()), Follower::new(collections, peers));
        Catalog { entries, registry, started: Once::new(), runtime: Handle::try_current().ok() }
    }

    /// Starts to keep the copy up to date, once. A ring that is not used for discovery never needs it.
    pub fn start(self: &Arc<Catalog>) {
        self.started.call_once(|| {
            let (catalog, runtime) = (Arc::clone(self), self.runtime.clone().unwrap_or_else(Handle::current));
            task::spawn_on(&runtime, async move {
                tokio::join!(catalog.entries.run(), catalog.registry.run());
            });
        });
    }

    /// Polls the registry, and starts the catalog once that has a record. It also returns if a request has
    /// started the catalog.
    pub async fn start_when_registry_is_used(self: &Arc<Catalog>) {
        // The last revision at which the registry was empty. A collection that was never written is at 1.
        let mut empty_at = 1;
        // The wait ends as soon as there is any copy, so each timeout means that there is none yet. A failed
        // read is repeated at the next poll.
        while timeout(POLL_INTERVAL, self.wait_for(|_| true)).await.is_err() {
            if let Ok(revision) = self.registry.latest_revision().await
                && revision != empty_at
            {
                match self.registry.has_keys().await {
                    Ok(true) => return self.start(),
                    Ok(false) => empty_at = revision,
                    Err(_) => {}
                }
            }
        }
    }

    /// The copy as it is, without any communication. `None` until both collections have been loaded.
    pub fn last_known(&self) -> Option<View> {
        let ((entries, entries_age), (registry, registry_age)) =
            (self.entries.last_known()?, self.registry.last_known()?);
        Some(View { entries, registry, age: entries_age.max(registry_age) })
    }

    /// The copy of the registry, unless it is stale.
    pub fn current_registry(&self) -> Option<Arc<Registry>> {
        self.registry.last_known().filter(|(_, age)| *age <= STALE_AFTER).map(|(registry, _)| registry)
    }

    /// A linearizable read of the services. It costs one small read at each of two leaders.
    pub async fn sync(self: &Arc<Catalog>) -> Result<View, ApiError> {
        self.start();
        let (entries, registry) = tokio::try_join!(biased; self.entries.sync(), self.registry.sync())?;
        Ok(View { entries, registry, age: Duration::ZERO })
    }

    /// A linearizable read of the registry alone.
    pub async fn sync_registry(self: &Arc<Catalog>) -> Result<Arc<Registry>, ApiError> {
        self.start();
        self.registry.sync().await
    }

    /// The copy if it is no older than `age_max`, and else a linearizable read.
    pub async fn read_stale(self: &Arc<Catalog>, age_max: Duration) -> Result<View, ApiError> {
        // `biased` tries the copy first, so that no read is sent if the copy is recent enough.
        tokio::select! {
            biased;
            view = self.wait_for(|view| view.age <= age_max) => Ok(view),
            current = self.sync() => current,
        }
    }

    /// Waits until the copy satisfies `condition`. That is evaluated after each change, and when the copy
    /// stops being stale.
    pub async fn wait_for(&self, condition: impl Fn(&View) -> bool) -> View {
        let (mut entries, mut registry) = (self.entries.subscribe(), self.registry.subscribe());
        loop {
            if let Some(view) = self.last_known().filter(&condition) {
                return view;
            }
            // Neither can fail: `self` holds the senders.
            tokio::select! {
                _ = entries.changed() => {}
                _ = registry.changed() => {}
            }
        }
    }
}
