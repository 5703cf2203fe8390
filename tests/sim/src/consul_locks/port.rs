//! One client's calls to the simulated ring.

use consul_keys::backend::Backend;
use core::cell::Cell;
use core::future::poll_fn;
use core::task::Poll;
use core::time::Duration;
use messages::collections::{LeaseView, Query, QueryData};
use messages::{Reply, Request};
use ring::Time;
use store::collection::{KeyRange, PageBudget, RangePage, RangeQuery};
use store::{CollectionEdit, EditResult, Key, LeaseId, StoreError};

const COLLECTION: &[u8] = b"consul";

/// A call has failed, and may have been applied.
pub(super) struct CallFailed;

/// What a client and the run pass to each other.
pub(super) struct Port {
    pub(super) now: Cell<Time>,
    pub(super) request: Cell<Option<Request>>,
    /// How long the request is to be held back.
    pub(super) pause: Cell<Duration>,
    /// Set when the call has ended, with or without a reply.
    pub(super) reply: Cell<Option<Option<Reply>>>,
    last_number: Cell<i64>,
}

impl Port {
    pub(super) fn new(client: usize) -> Port {
        let last_number = Cell::new(i64::try_from(client).expect("there are few clients") * 1_000_000_000);
        Port {
            now: Cell::new(Time(0)),
            request: Cell::default(),
            pause: Cell::default(),
            reply: Cell::default(),
            last_number,
        }
    }

    /// A number that no client has had before.
    pub(super) fn unique(&self) -> i64 {
        self.last_number.update(|last| last + 1);
        self.last_number.get()
    }

    /// Reads at a revision, or with 0 at the latest.
    pub(super) async fn read(&self, span: KeyRange, revision: u64) -> Result<RangePage, CallFailed> {
        let whole = PageBudget { keys_max: u64::MAX, bytes_max: u64::MAX };
        let data = self.query(Query::Page(RangeQuery { revision, ..RangeQuery::of(span) }, whole)).await?;
        if let QueryData::Page(page) = data { Ok(page) } else { Err(CallFailed) }
    }

    async fn query(&self, query: Query) -> Result<QueryData, CallFailed> {
        let reply = self.call(Request::Query { collection: Key::new(COLLECTION), query }).await;
        let Some(Reply::Queried(result)) = reply else { return Err(CallFailed) };
        result.map(|result| result.data).map_err(|_| CallFailed)
    }

    async fn call(&self, request: Request) -> Option<Reply> {
        self.request.set(Some(request));
        poll_fn(|_| self.reply.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

impl Backend for Port {
    type Error = CallFailed;

    async fn edit(&self, edit: CollectionEdit) -> Result<Option<EditResult>, CallFailed> {
        let reply = self.call(Request::Edit { collection: Key::new(COLLECTION), edit }).await;
        let Some(Reply::Edited(result)) = reply else { return Err(CallFailed) };
        match *result {
            Err(StoreError::LeaseNotFound) => Ok(None),
            edited => edited.map(Some).map_err(|_| CallFailed),
        }
    }

    async fn grant(&self, ttl_s: u64) -> Result<LeaseId, CallFailed> {
        let lease = LeaseId(self.unique());
        self.edit(CollectionEdit::Grant { lease, ttl_s }).await.map(|_| lease)
    }

    async fn lease(&self, lease: LeaseId, needs_keys: bool) -> Result<Option<LeaseView>, CallFailed> {
        if let QueryData::Lease(view) = self.query(Query::lease(lease, needs_keys)).await? {
            Ok(view)
        } else {
            Err(CallFailed)
        }
    }

    async fn renew(&self, leases: Vec<LeaseId>) -> Result<bool, CallFailed> {
        let QueryData::Renewed(renewed) = self.query(Query::Renew(leases)).await? else {
            return Err(CallFailed);
        };
        Ok(renewed.iter().all(|(_, ttl_s)| ttl_s.is_some()))
    }
}
