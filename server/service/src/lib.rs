//! The API of a node. Every client protocol calls it, and it serves none itself.
//!
//! [`Api`] submits requests to the core with a caller's permissions. [`collections`] adds paging, leases and watches,
//! [`cluster`] the administrative calls, and [`error`] turns the core's failures into errors for clients.
//!
//! Administrative calls return the messages of `kvnode.v1` as plain data, so that a report has one definition.

mod availability;
pub mod backup;
pub mod cluster;
pub mod collections;
mod convert;
pub mod discovery;
pub mod drain;
mod durability;
pub mod error;
mod findings;
pub mod info;
mod leaders;
pub mod limits;
mod local_keys;
mod metrics;
pub mod plain_keys;
mod probe_key;
pub mod readiness;
mod removal;
pub mod sampler;
pub mod slot_ranges;
mod transactions;
pub mod virtual_nodes;

use auth::Caller;
use collections::Collections;
use discovery::Catalog;
use info::ServerInfo;
use runtime::handle::NodeHandle;
use std::sync::Arc;

/// A node as one caller may use it. Clones share their state.
#[derive(Clone, Debug)]
pub struct Api {
    handle: NodeHandle,
    collections: Collections,
    catalog: Arc<Catalog>,
    info: Arc<ServerInfo>,
    /// Bounds the listings of plain keys that run at once.
    listings: Arc<plain_keys::ListingPermits>,
}

impl Api {
    /// The API of the node behind `handle`.
    pub fn new(handle: NodeHandle, info: Arc<ServerInfo>) -> Api {
        let mut collections = Collections::with_memory(handle.clone(), Arc::clone(&info.memory_budget));
        let listings = Arc::default();
        let catalog = Arc::new(Catalog::new(collections.clone()));
        collections.catalog = Some(Arc::clone(&catalog));
        Api { catalog, collections, handle, info, listings }
    }

    /// The ring's collections.
    #[inline]
    pub fn collections(&self) -> &Collections {
        &self.collections
    }

    /// This node's copy of the registered services. It checks no permissions.
    #[inline]
    pub fn catalog(&self) -> &Arc<Catalog> {
        &self.catalog
    }

    /// A handle that acts with the permissions of `caller`.
    pub fn on_behalf_of(&self, caller: Caller) -> Api {
        Api {
            handle: self.handle.on_behalf_of(caller.clone()),
            info: Arc::clone(&self.info),
            catalog: Arc::clone(&self.catalog),
            listings: Arc::clone(&self.listings),
            collections: self.collections.on_behalf_of(caller),
        }
    }

    /// The handle to the node's event loop.
    #[inline]
    pub fn handle(&self) -> &NodeHandle {
        &self.handle
    }

    /// The settings and shared state of the process.
    #[inline]
    pub fn info(&self) -> &ServerInfo {
        &self.info
    }

    /// Like `info`, as a shared pointer.
    pub fn info_shared(&self) -> Arc<ServerInfo> {
        Arc::clone(&self.info)
    }
}
