//! The API of a node. Every client protocol calls it, and it serves none itself.
//!
//! [`Api`] submits requests to the core with a caller's permissions. [`collections`] adds paging, leases and
//! watches, [`cluster`] the administrative calls, and [`error`] turns the core's failures into errors for
//! clients.
//!
//! Administrative calls return the messages of `kvnode.v1` as plain data, so that a report has one
//! definition.

mod activity;
mod availability;
pub mod backup;
pub mod closure;
pub mod cluster;
pub mod collections;
pub mod commits;
mod convert;
mod differences;
pub mod discovery;
mod document_filter;
pub mod documents;
pub mod drain;
mod durability;
pub mod error;
mod finding_kind;
mod findings;
mod follower;
mod indexes;
pub mod info;
pub mod items;
pub mod keys;
mod largest;
mod layout;
mod leaders;
pub mod limits;
mod local_keys;
mod locations;
mod member_reports;
mod memory;
mod metrics;
pub mod overview;
pub mod plain_keys;
mod probe_key;
pub mod ranges;
pub mod readiness;
mod removal;
mod resources;
pub mod ring_collection;
pub mod sampler;
pub mod scan;
pub mod slot_ranges;
mod snapshots;
mod transactions;
pub mod users;
mod verify;
pub mod virtual_nodes;
pub mod watch_stats;
pub mod watcher_count;

use auth::Caller;
use collections::Collections;
use discovery::Catalog;
use info::ServerInfo;
use ring_collection::RingCollection;
use runtime::budget::{Account, Limits};
use runtime::handle::NodeHandle;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// A node as one caller may use it. Clones share their state.
#[derive(Clone, Debug)]
pub struct Api {
    handle: NodeHandle,
    collections: Collections,
    catalog: Arc<Catalog>,
    ring_collection: Arc<RingCollection>,
    info: Arc<ServerInfo>,
    administration: Arc<Administration>,
    /// The collections that have reached their quotas, for `status`.
    full_quotas: Arc<memory::FullQuotas>,
    key_cursors: Arc<documents::KeyCursors>,
}

/// The state of the administrative calls.
#[derive(Debug, Default)]
struct Administration {
    users: users::UserState,
    member_reports: member_reports::MemberReports,
    largest: largest::Largest,
    /// The Unix time of the last backup that was acknowledged at this node; 0 if none was.
    last_backup_s: AtomicU64,
    backups: backup::schedule::report::ScheduleView,
    standby: backup::standby::report::StandbyView,
}

impl Api {
    /// The API of the node behind `handle`.
    pub fn new(handle: NodeHandle, info: Arc<ServerInfo>) -> Api {
        let core = &info.settings.core;
        info.budget.set_limits(Limits {
            memory_bytes: core.memory_bytes_max,
            is_memory_shared: info.settings.is_memory_shared,
            saves_backups: info.settings.backup.is_some(),
            message_bytes_max: info.message_bytes_max(),
            operation_deadline: core.operation_deadline,
        });
        let handle = handle.for_call(Account::of_node(&info.budget), handle.caller().clone());
        let mut collections = Collections::new(handle.clone());
        let catalog = Arc::new(Catalog::new(collections.clone(), info.peers.clone()));
        let ring_collection = Arc::new(RingCollection::new(collections.clone(), info.peers.clone()));
        collections.catalog = Some(Arc::<Catalog>::clone(&catalog));
        Api {
            catalog,
            ring_collection,
            collections,
            handle,
            info,
            administration: Arc::default(),
            full_quotas: Arc::default(),
            key_cursors: Arc::default(),
        }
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

    /// The ring's own collection. It checks no permissions.
    pub fn ring_collection(&self) -> &Arc<RingCollection> {
        &self.ring_collection
    }

    /// A handle that acts with the permissions of `caller`, on the same account.
    pub fn on_behalf_of(&self, caller: Caller) -> Api {
        self.for_call(self.account().clone(), caller)
    }

    /// A handle that acts with the permissions of `caller`, on the account of its call.
    pub fn for_call(&self, account: Account, caller: Caller) -> Api {
        let handle = self.handle.for_call(account, caller);
        Api {
            collections: self.collections.with_handle(handle.clone()),
            handle,
            info: Arc::clone(&self.info),
            administration: Arc::clone(&self.administration),
            catalog: Arc::clone(&self.catalog),
            ring_collection: Arc::clone(&self.ring_collection),
            full_quotas: Arc::clone(&self.full_quotas),
            key_cursors: Arc::clone(&self.key_cursors),
        }
    }

    /// The account that pays for what is done through this handle.
    #[inline]
    pub fn account(&self) -> &Account {
        self.handle.account()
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
