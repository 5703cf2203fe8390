//! Protocol-neutral access to collections, used by the etcd API, the native API and the dashboard.
//!
//! Invariants:
//! 1. A range is read at a single revision, however many pages it takes.
//! 2. "Not applied" and "outcome unknown" are kept apart: see [`CollectionError`].

mod changes;
mod hub;
mod list;
mod range;
mod watch;

pub(crate) use hub::{Hub, Listener};
pub use list::Listed;
pub use watch::{News, Watch};

use crate::access::{Caller, Right};
use crate::handle::{Closed, NodeHandle};
use crate::memory_budget::Room;
use core::time::Duration;
use dht::collections::{LeaseView, Looked, Query, View};
use dht::{Failure, Reply, Request};
use hub::Hubs;
use std::sync::Arc;
use store::collection::{Budget, Page, Range, Shows, Span, Txn};
use store::{Edit, Edited, Fault, Key, LeaseId};
use tokio::sync::Semaphore;

/// The most work that one page of a range may cause at the leader.
const PAGE: Budget = Budget { keys_max: 10_000, bytes_max: 1 << 20 };
/// The largest page of a range with a limit. A range without a limit may always be this large.
pub const RANGE_BYTES_MAX: usize = 64 << 20;
/// How many large responses are assembled at once. Others wait for a permit.
const LARGE_RANGES_MAX: usize = 2;
/// Attempts to read a range whose revision is compacted during the read.
const TRIES_MAX: usize = 3;
/// A watch may start at most this many revisions in the future.
const FUTURE_REVISIONS_MAX: u64 = 100;

/// Whether a watch from revision `from` must be taken for one that resumes from an earlier ring.
///
/// Revisions start again when a ring is recreated, and such a watch would silently skip everything up to its old revision. A
/// request does not name its ring, so only its distance from the current revision tells it apart from a watch that waits for a
/// future revision on purpose.
pub(crate) fn is_from_earlier_ring(from: u64, now: u64) -> bool {
    let is_unwritten = now <= 1;
    from > now + if is_unwritten { 1 } else { FUTURE_REVISIONS_MAX }
}

/// Why an operation on a collection failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The store rejected the operation. It was not applied.
    Fault(Fault),
    /// The ring could not serve the operation. The failure says whether it may have been applied.
    Failure(Failure),
    /// This node has stopped, or the caller lacks the permission.
    Closed(Closed),
    /// The response to a range without a limit is too large.
    TooMuch,
    /// The core's reply does not match the request.
    Unexpected,
}

impl Trouble {
    fn of(reply: Reply) -> Trouble {
        if let Reply::Failed(failure) = reply { Trouble::Failure(failure) } else { Trouble::Unexpected }
    }
}

/// Extracts the result of an edit from the core's reply.
pub(crate) fn edited(reply: Reply) -> Result<Edited, Trouble> {
    if let Reply::Edited(edited) = reply { Ok((*edited)?) } else { Err(Trouble::of(reply)) }
}

/// The edit's transaction, if it only reads.
pub(crate) fn read_only_txn(edit: &Edit) -> Option<&Txn> {
    if let Edit::Txn(txn) = edit { txn.only_reads().then_some(txn) } else { None }
}

/// Extracts the result of a query from the core's reply.
fn looked(reply: Reply) -> Result<Looked, Trouble> {
    if let Reply::Looked(looked) = reply { Ok((*looked)?) } else { Err(Trouble::of(reply)) }
}

/// Extracts the result of renewing one lease: the revision before the renewal, and the TTL in seconds if
/// the lease exists.
pub(crate) fn renewed(reply: Reply) -> Result<(u64, Option<u64>), Trouble> {
    let looked = looked(reply)?;
    let View::Renewed(renewed) = looked.view else { return Err(Trouble::Unexpected) };
    Ok((looked.revision, renewed.first().and_then(|r| r.1)))
}

/// The query for a range, or for the first page of a large one.
pub(crate) fn first_page(range: Range) -> Query {
    Query::Page(range, PAGE)
}

/// Extracts a page from the core's reply.
pub(crate) fn page(reply: Reply) -> Result<Page, Trouble> {
    if let View::Page(page) = looked(reply)?.view { Ok(page) } else { Err(Trouble::Unexpected) }
}

impl From<Closed> for Trouble {
    fn from(closed: Closed) -> Trouble {
        Trouble::Closed(closed)
    }
}

impl From<Fault> for Trouble {
    fn from(fault: Fault) -> Trouble {
        Trouble::Fault(fault)
    }
}

/// A handle to all collections of the ring. Clones share their state.
#[derive(Clone, Debug)]
pub struct Collections {
    handle: NodeHandle,
    hubs: Arc<Hubs>,
    large_ranges: Arc<Semaphore>,
    /// The node's memory budget, which determines how large a response may be.
    memory: Arc<Room>,
    unlimited_bytes_max: usize,
    /// Reads go to this node's replica instead of the leader.
    is_local: bool,
}

impl Collections {
    /// The collections of the ring that this node belongs to.
    pub fn new(handle: NodeHandle) -> Collections {
        Collections::with_memory(handle, Arc::default())
    }

    /// Like `new`, with responses sized to fit a memory budget.
    pub(crate) fn with_memory(handle: NodeHandle, memory: Arc<Room>) -> Collections {
        Collections {
            handle,
            hubs: Arc::default(),
            large_ranges: Arc::new(Semaphore::new(LARGE_RANGES_MAX)),
            memory,
            unlimited_bytes_max: range::UNLIMITED_BYTES_MAX,
            is_local: false,
        }
    }

    /// A handle whose reads are served by this node's replica, without a quorum. They may be stale.
    pub(crate) fn local(self) -> Collections {
        Collections { is_local: true, ..self }
    }

    /// A handle for responses that are converted to JSON, which takes several times their size.
    pub(crate) fn for_json(self) -> Collections {
        Collections { unlimited_bytes_max: RANGE_BYTES_MAX, ..self }
    }

    /// A handle that acts with the permissions of `caller`.
    pub fn on_behalf_of(&self, caller: Caller) -> Collections {
        Collections { handle: self.handle.on_behalf_of(caller), ..self.clone() }
    }

    /// Checks that the caller still has permission to read a collection.
    pub(crate) fn check(&self, collection: &Key) -> Result<(), Closed> {
        let may = self.handle.caller().may(Right::Read(collection.as_bytes()));
        may.map_err(|report| Closed::Refused(Box::new(report)))
    }

    /// Changes a collection.
    pub async fn edit(&self, collection: &Key, edit: Edit) -> Result<Edited, Trouble> {
        let read_only = read_only_txn(&edit).cloned();
        match (self.propose(collection, edit).await, read_only) {
            (Err(Trouble::Fault(Fault::TooMuch)), Some(txn)) => self.read_large_txn(collection, &txn).await,
            (edited, _) => edited,
        }
    }

    async fn propose(&self, collection: &Key, edit: Edit) -> Result<Edited, Trouble> {
        let collection = collection.clone();
        edited(self.handle.request(Request::Edit { collection, edit }).await?)
    }

    /// Grants a lease with the given ID, or with a random one.
    pub async fn grant(
        &self,
        collection: &Key,
        name: Option<LeaseId>,
        ttl_s: u64,
    ) -> Result<(LeaseId, Edited), Trouble> {
        loop {
            let drawn = getrandom::u64().map_err(|_| Trouble::Unexpected)? >> 1;
            let lease = name.unwrap_or(LeaseId(i64::try_from(drawn).unwrap_or(0)));
            match self.edit(collection, Edit::Grant { lease, ttl_s }).await {
                Err(Trouble::Fault(Fault::LeaseExists)) if name.is_none() => {}
                // Clients treat ID 0 as "no lease".
                Ok(_) if lease == LeaseId::NONE && name.is_none() => {}
                edited => return Ok((lease, edited?)),
            }
        }
    }

    /// Runs a single query, without paging.
    pub async fn look(&self, collection: &Key, query: Query) -> Result<Looked, Trouble> {
        let collection = collection.clone();
        let request = match self.is_local {
            true => Request::LookLocal { collection, query },
            false => Request::Look { collection, query },
        };
        looked(self.handle.request(request).await?)
    }

    /// The collection's current revision.
    pub async fn revision(&self, collection: &Key) -> Result<u64, Trouble> {
        let range = Range { shows: Shows::Count, ..Range::of(Span::one(Key::new(b"\0"))) };
        Ok(self.look(collection, Query::Page(range, PAGE)).await?.revision)
    }

    /// Resets a lease to its full TTL. Returns the revision before the renewal, and the TTL in seconds if the
    /// lease exists.
    pub async fn renew(&self, collection: &Key, lease: LeaseId) -> Result<(u64, Option<u64>), Trouble> {
        let (collection, query) = (collection.clone(), Query::Renew(vec![lease]));
        renewed(self.handle.request(Request::Look { collection, query }).await?)
    }

    /// A lease, and the collection's revision.
    pub async fn lease(&self, collection: &Key, lease: LeaseId) -> Result<(u64, Option<LeaseView>), Trouble> {
        let looked = self.look(collection, Query::Lease(lease)).await?;
        let View::Lease(view) = looked.view else { return Err(Trouble::Unexpected) };
        Ok((looked.revision, view))
    }

    /// All leases, and the collection's revision.
    pub async fn leases(&self, collection: &Key) -> Result<(u64, Vec<LeaseId>), Trouble> {
        let looked = self.look(collection, Query::Leases).await?;
        let View::Leases(leases) = looked.view else { return Err(Trouble::Unexpected) };
        Ok((looked.revision, leases))
    }

    /// Watches a key range from a revision, or from now. Every write made after this returns is delivered.
    pub async fn watch(
        &self,
        collection: &Key,
        span: Span,
        from: Option<u64>,
        shows_before: bool,
    ) -> Result<Watch, Trouble> {
        let (hub, now) = self.follow(collection).await?;
        if from.is_some_and(|from| is_from_earlier_ring(from, now)) {
            return Err(Fault::Future(now).into());
        }
        let after = from.map_or(now, |from| from.saturating_sub(1));
        Ok(Watch::begin(self.clone(), (collection.clone(), hub), span, (now, after), shows_before))
    }

    /// Returns this node's hub for a collection, and the current revision. The hub's listeners get every write
    /// made after this returns.
    pub(crate) async fn follow(&self, collection: &Key) -> Result<(Arc<Hub>, u64), Trouble> {
        let now = self.revision(collection).await?;
        // The hub serves all watchers, so it inherits neither this caller's permissions nor its limits.
        let shared =
            Collections::with_memory(self.handle.on_behalf_of(Caller::default()), Arc::clone(&self.memory));
        Ok((self.hubs.of(&shared, collection, now), now))
    }

    /// Waits before a retry.
    async fn pause() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
