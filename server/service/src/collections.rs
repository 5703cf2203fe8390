//! Protocol-neutral access to collections, used by the etcd API, the native API and the dashboard.
//!
//! A *hub* is this node's one subscription to a collection, which all its watchers share. A *slot* is here
//! the budget's permission for one expensive read.
//!
//! Invariants:
//! 1. A range is read at a single revision, however many pages it takes.
//! 2. "Not applied" and "outcome unknown" are kept apart: see [`CollectionError`].

mod access;
mod changes;
mod cursor;
mod hub;
mod lease_lists;
mod list;
mod lock_queue;
mod range;
mod size;
mod slots;
mod stale;
mod ttl_leases;
mod watch;

pub use access::needs_admission;
pub use changes::WatchBatch;
pub use cursor::WatchCursor;
pub use hub::{WatchHub, WatchListener};
pub use list::KeyListing;
pub use lock_queue::{Predecessor, QueueEntry, QueuePosition, WaitQueue};
pub use size::data_memory_bytes;
pub(crate) use slots::NARROW_KEYS_MAX;
pub use slots::needs_slot;
pub use stale::{Stale, query_request};
pub use ttl_leases::TtlLeases;
pub use watch::Watch;

pub(crate) use access::{Admission, Admitted};
use auth::{Caller, Permission, Scope, audit};
use core::time::Duration;
use formats::lease_ids;
use hub::WatchHubs;
use messages::collections::{LeaseView, Query, QueryData, QueryResult};
use messages::stale::Staleness;
use messages::{Failure, Reply};
use runtime::budget::{Account, Work};
use runtime::handle::{HandleError, NodeHandle};
use stale::OldestAge;
use std::sync::Arc;
use store::collection::{
    CollectionItem, KeyRange, PageBudget, Projection, RangePage, RangeQuery, Txn, TxnResult, Update,
};
use store::{CollectionEdit, EditResult, Key, LeaseId, StoreError};

/// The most work that one page of a range may cause at the leader.
const PAGE_BUDGET: PageBudget = PageBudget { keys_max: 10_000, bytes_max: 1 << 20 };
/// The largest page of a range with a limit. No handle refuses a range without a limit below this size.
pub const RANGE_BYTES_MAX: usize = 64 << 20;
/// Attempts to read a range whose revision is compacted during the read.
const ATTEMPTS_MAX: usize = 3;

/// Why an operation on a collection failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CollectionError {
    /// The store rejected the operation. It was not applied.
    Store(StoreError),
    /// The ring could not serve the operation. The failure says whether it may have been applied.
    Failure(Failure),
    /// This node has stopped or has no room for the call, or the caller lacks the permission.
    Closed(HandleError),
    /// The response to a range without a limit is too large.
    ResponseTooLarge,
    /// The core's reply does not match the request.
    UnexpectedReply,
}

impl CollectionError {
    fn from_reply(reply: Reply) -> CollectionError {
        if let Reply::Failed(failure) = reply {
            CollectionError::Failure(failure)
        } else {
            CollectionError::UnexpectedReply
        }
    }
}

/// Extracts the result of an edit from the core's reply.
pub fn edit_result(reply: Reply) -> Result<EditResult, CollectionError> {
    if let Reply::Edited(edited) = reply { Ok((*edited)?) } else { Err(CollectionError::from_reply(reply)) }
}

/// The edit's transaction, if it only reads.
pub fn read_only_txn(edit: &CollectionEdit) -> Option<&Txn> {
    edit.txn().filter(|txn| txn.is_read_only())
}

/// Extracts the result of a query from the core's reply.
fn query_result(reply: Reply) -> Result<QueryResult, CollectionError> {
    let reply = if let Reply::Stale { read, .. } = reply { *read } else { reply };
    if let Reply::Queried(result) = reply { Ok((*result)?) } else { Err(CollectionError::from_reply(reply)) }
}

/// Extracts the result of renewing one lease: the revision before the renewal, and the TTL in seconds if
/// the lease exists.
pub fn renewal_result(reply: Reply) -> Result<(u64, Option<u64>), CollectionError> {
    renewal(query_result(reply)?)
}

fn renewal(result: QueryResult) -> Result<(u64, Option<u64>), CollectionError> {
    let QueryData::Renewed(renewed) = result.data else { return Err(CollectionError::UnexpectedReply) };
    Ok((result.revision, renewed.first().and_then(|r| r.1)))
}

/// The query for a range, or for the first page of a large one.
pub fn first_page(range: RangeQuery) -> Query {
    Query::Page(range, PAGE_BUDGET)
}

/// Extracts a page from the core's reply.
pub fn page_result(reply: Reply) -> Result<RangePage, CollectionError> {
    page_of(query_result(reply)?)
}

fn page_of(result: QueryResult) -> Result<RangePage, CollectionError> {
    if let QueryData::Page(page) = result.data { Ok(page) } else { Err(CollectionError::UnexpectedReply) }
}

impl From<HandleError> for CollectionError {
    fn from(closed: HandleError) -> CollectionError {
        CollectionError::Closed(closed)
    }
}

impl From<StoreError> for CollectionError {
    fn from(fault: StoreError) -> CollectionError {
        CollectionError::Store(fault)
    }
}

/// A handle to all collections of the ring. Clones share their state.
#[derive(Clone, Debug)]
pub struct Collections {
    handle: NodeHandle,
    hubs: Arc<WatchHubs>,
    /// A range without a limit is refused above this size, and one with a limit is cut off at
    /// `page_bytes_max`.
    unlimited_bytes_max: usize,
    page_bytes_max: usize,
    /// If set, ranges and the list of leases are stale reads.
    staleness: Option<Staleness>,
    /// Collects the ages of the pages of one stale read.
    oldest: Option<Arc<OldestAge>>,
    /// Admits the edits of the registry. The handles that only the node uses have none.
    pub(crate) catalog: Option<Arc<dyn Admission>>,
}

impl Collections {
    /// The collections of the ring that this node belongs to.
    pub fn new(handle: NodeHandle) -> Collections {
        Collections {
            handle,
            hubs: Arc::default(),
            unlimited_bytes_max: range::UNLIMITED_BYTES_MAX,
            page_bytes_max: RANGE_BYTES_MAX,
            staleness: None,
            oldest: None,
            catalog: None,
        }
    }

    /// A handle whose ranges and lists of leases are stale reads.
    pub fn with_staleness(self, staleness: Option<Staleness>) -> Collections {
        Collections { staleness, ..self }
    }

    /// A handle for responses that are converted to JSON, which takes several times their size.
    pub fn for_json(self) -> Collections {
        Collections { unlimited_bytes_max: RANGE_BYTES_MAX, ..self }
    }

    /// A handle whose ranges with a limit end at this size, or earlier if memory is short.
    pub fn with_page_bytes_max(self, page_bytes_max: usize) -> Collections {
        Collections { page_bytes_max, ..self }
    }

    /// A handle that acts with the permissions of `caller`.
    pub fn on_behalf_of(&self, caller: Caller) -> Collections {
        self.with_handle(self.handle.on_behalf_of(caller))
    }

    pub(crate) fn with_handle(&self, handle: NodeHandle) -> Collections {
        Collections {
            handle,
            hubs: Arc::clone(&self.hubs),
            oldest: self.oldest.clone(),
            catalog: self.catalog.clone(),
            ..*self
        }
    }

    /// The account that pays for what is done through this handle.
    pub fn account(&self) -> &Account {
        self.handle.account()
    }

    /// Changes a collection.
    pub async fn edit(&self, collection: &Key, edit: CollectionEdit) -> Result<EditResult, CollectionError> {
        // This transaction also grants leases, and is repeated with other IDs if one of them is taken.
        if let CollectionEdit::GrantingTxn(granting) = edit {
            return Box::pin(self.edit_granting(collection, granting)).await;
        }
        // A transaction that only reads can be split into several reads if it is too large for one step.
        let read_only = read_only_txn(&edit).cloned();
        match (self.propose(collection, edit).await, read_only) {
            (Err(CollectionError::Store(StoreError::TooLarge)), Some(txn)) => {
                self.read_large_txn(collection, &txn).await
            }
            (edited, _) => edited,
        }
    }

    /// Runs a transaction. Returns the collection's revision after it, and its result.
    pub async fn transact(&self, collection: &Key, txn: Txn) -> Result<(u64, TxnResult), CollectionError> {
        let edited = self.edit(collection, CollectionEdit::Txn(txn)).await?;
        Ok((edited.revision, edited.txn.ok_or(CollectionError::UnexpectedReply)?))
    }

    async fn propose(
        &self,
        collection: &Key,
        mut edit: CollectionEdit,
    ) -> Result<EditResult, CollectionError> {
        // The audit log needs the revision before an update, so a read is added to the edit, and removed from
        // its result. A forbidden edit stays as it is, because its refusal has to name the client's own
        // operation.
        let may_update = |update: &&Update| {
            self.handle.caller().may(Permission::WriteIn(collection, Scope::Key(&update.key)))
        };
        let reads_revision = self.account().is_audited()
            && edit.updates().iter().all(may_update)
            && audit::add_revision_read(&mut edit);
        let mut edited = edit_result(self.submit_edit(collection, edit).await?)?;
        if reads_revision {
            audit::remove_revision_read(&mut edited);
        }
        Ok(edited)
    }

    /// Grants a lease with the given ID, or with a random one.
    pub async fn grant(
        &self,
        collection: &Key,
        id: Option<LeaseId>,
        ttl_s: u64,
    ) -> Result<(LeaseId, EditResult), CollectionError> {
        self.grant_with(collection, id, lease_ids::ordinary, |lease| CollectionEdit::Grant { lease, ttl_s })
            .await
    }

    /// The same for a lease that only gives keys a TTL. It ends with its last key.
    pub async fn grant_for_keys(
        &self,
        collection: &Key,
        id: Option<LeaseId>,
        ttl_s: u64,
    ) -> Result<(LeaseId, EditResult), CollectionError> {
        let new_id = |random| lease_ids::for_keys(random, ttl_s);
        self.grant_with(collection, id, new_id, |lease| CollectionEdit::GrantForKeys { lease, ttl_s }).await
    }

    async fn grant_with(
        &self,
        collection: &Key,
        id: Option<LeaseId>,
        new_id: impl Fn(u64) -> LeaseId,
        grant: impl Fn(LeaseId) -> CollectionEdit,
    ) -> Result<(LeaseId, EditResult), CollectionError> {
        loop {
            let random = getrandom::u64().map_err(|_| CollectionError::UnexpectedReply)?;
            let lease = id.unwrap_or_else(|| new_id(random));
            match self.propose(collection, grant(lease)).await {
                Err(CollectionError::Store(StoreError::LeaseExists)) if id.is_none() => {}
                // Clients treat ID 0 as "no lease", so another ID is drawn, as for one that is taken.
                Ok(_) if lease == LeaseId::NONE && id.is_none() => {}
                edited => return Ok((lease, edited?)),
            }
        }
    }

    /// Runs a query. Of a range it returns one page, and of leases and their keys the whole list.
    pub async fn query(&self, collection: &Key, query: Query) -> Result<QueryResult, CollectionError> {
        // A caller without the permission for the whole collection has to be checked against each lease's
        // keys.
        if self.depends_on_lease_keys(collection, &query) {
            return self.query_leases(collection, query).await;
        }
        self.query_whole(collection, query).await
    }

    async fn query_whole(&self, collection: &Key, query: Query) -> Result<QueryResult, CollectionError> {
        let lease = if let Query::Lease(id) = query { Some(id) } else { None };
        if lease.is_some() || query == Query::Leases {
            Box::pin(self.list_leases(collection, lease)).await
        } else {
            self.query_once(collection, query).await
        }
    }

    async fn query_once(&self, collection: &Key, query: Query) -> Result<QueryResult, CollectionError> {
        let _slot = if needs_slot(&query) { Some(self.enter(Work::Page, collection).await?) } else { None };
        let reply = self.handle.request(query_request(collection.clone(), query, self.staleness)).await?;
        if let (Reply::Stale { age, .. }, Some(oldest)) = (&reply, &self.oldest) {
            oldest.record(*age);
        }
        query_result(reply)
    }

    /// The collection's current revision.
    pub async fn revision(&self, collection: &Key) -> Result<u64, CollectionError> {
        // Every reply has the revision, so this counts one arbitrary key, which is the cheapest read.
        let range =
            RangeQuery { projection: Projection::Count, ..RangeQuery::of(KeyRange::one(Key::new(b"\0"))) };
        Ok(self.query(collection, Query::Page(range, PAGE_BUDGET)).await?.revision)
    }

    /// Resets a lease to its full TTL. Returns the revision before the renewal, and the TTL in seconds if the
    /// lease exists.
    pub async fn renew(
        &self,
        collection: &Key,
        lease: LeaseId,
    ) -> Result<(u64, Option<u64>), CollectionError> {
        renewal(self.query(collection, Query::Renew(vec![lease])).await?)
    }

    /// Renews leases in one step. Returns whether all of them exist.
    pub async fn renew_all(&self, collection: &Key, leases: Vec<LeaseId>) -> Result<bool, CollectionError> {
        let result = self.query(collection, Query::Renew(leases)).await?;
        let QueryData::Renewed(renewed) = result.data else { return Err(CollectionError::UnexpectedReply) };
        Ok(renewed.iter().all(|(_, ttl_s)| ttl_s.is_some()))
    }

    /// A lease, and the collection's revision. It may lack its keys unless they are needed.
    pub async fn lease(
        &self,
        collection: &Key,
        lease: LeaseId,
        needs_keys: bool,
    ) -> Result<(u64, Option<LeaseView>), CollectionError> {
        let result = self.query(collection, Query::lease(lease, needs_keys)).await?;
        let QueryData::Lease(view) = result.data else { return Err(CollectionError::UnexpectedReply) };
        Ok((result.revision, view))
    }

    /// A key, and the time that its lease has left in milliseconds if it has one.
    pub async fn describe_item(
        &self,
        collection: &Key,
        key: Key,
        projection: Projection,
    ) -> Result<Option<(CollectionItem, Option<u64>)>, CollectionError> {
        let page =
            self.page(collection, &RangeQuery { projection, ..RangeQuery::of(KeyRange::one(key)) }).await?;
        let Some(item) = page.items.into_iter().next() else { return Ok(None) };
        if item.lease == LeaseId::NONE {
            return Ok(Some((item, None)));
        }
        // The lease may have ended since the key was read.
        let (_, lease) = self.lease(collection, item.lease, false).await?;
        Ok(Some((item, Some(lease.map_or(0, |lease| lease.remaining_ms)))))
    }

    /// All leases, and the collection's revision.
    pub async fn leases(&self, collection: &Key) -> Result<(u64, Vec<LeaseId>), CollectionError> {
        let result = self.query(collection, Query::Leases).await?;
        let QueryData::Leases(leases) = result.data else { return Err(CollectionError::UnexpectedReply) };
        Ok((result.revision, leases))
    }

    /// Watches a key range from a revision, or from now. Every write made after this returns is delivered.
    pub async fn watch(
        &self,
        collection: &Key,
        span: KeyRange,
        from: Option<u64>,
        include_previous: bool,
    ) -> Result<Watch, CollectionError> {
        let (hub, now) = self.subscribe_to(collection, &span).await?;
        let cursor = WatchCursor::new(hub, now, from).ok_or(StoreError::FutureRevision(now))?;
        Ok(Watch::new(self.clone(), collection.clone(), cursor, span, include_previous))
    }

    /// Returns this node's hub for a collection, and the current revision. The hub's listeners get every
    /// write made after this returns.
    pub async fn subscribe(&self, collection: &Key) -> Result<(Arc<WatchHub>, u64), CollectionError> {
        let now = self.revision(collection).await?;
        // The hub serves all watchers, so it inherits neither this caller's permissions nor its limits.
        let shared = Collections::new(self.handle.for_node());
        Ok((self.hubs.get_or_start(&shared, collection, now), now))
    }

    /// Like [`Collections::subscribe`], for a listener that passes on only the events in `span`. It needs no
    /// permission for others.
    pub async fn subscribe_to(
        &self,
        collection: &Key,
        span: &KeyRange,
    ) -> Result<(Arc<WatchHub>, u64), CollectionError> {
        self.check_range_permission(collection, span)?;
        // The default caller is the node itself, which may read the revision of the whole collection.
        self.on_behalf_of(Caller::default()).subscribe(collection).await
    }

    /// The number of watchers of collections at this node.
    pub(crate) fn watchers(&self) -> u64 {
        self.hubs.watchers()
    }

    /// Waits before a retry.
    async fn back_off() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
