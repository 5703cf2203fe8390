//! How the tasks that serve client connections submit requests to the core.
//!
//! A connection is served either on the event loop's thread or on an IO thread. A [`CoreHandle`] hides which,
//! so each protocol is written once.

use super::admission::RequestAdmission;
use super::clock::CachedClock;
use super::io_loop::IoLoop;
use super::waiter::{ReplyHandler, Submission};
use super::{AdmissionTicket, EventLoop, ReplyCallback};
use crate::budget::Account;
use core::cell::RefCell;
use core::future::poll_fn;
use core::task::{Context, Poll};
use core::time::Duration;
use messages::{Reply, Request};
use ring::Time;
use std::rc::Rc;
use telemetry::traces::TraceParent;

/// Access to the core for the tasks of one thread. Callbacks run on that thread, and must not block it.
#[derive(Clone)]
pub struct CoreHandle(Access);

#[derive(Clone)]
enum Access {
    /// On the event loop's own thread.
    Direct(EventLoop),
    /// On an IO thread, which passes its requests to the event loop in batches.
    Batched(Rc<IoLoop>),
}

/// Whether a request may change something. If its response is then refused for lack of memory, the client is
/// told that the outcome is unknown. A request that is not listed here counts as a write, which is the safe
/// mistake.
fn may_write(request: &Request) -> bool {
    if let Request::Transact(txn) = request {
        return txn.commit && txn.may_write_any_key();
    } else if let Request::Edit { edit, .. } = request {
        return !edit.txn().is_some_and(|txn| txn.is_read_only());
    }
    !matches!(
        request,
        Request::Get { .. }
            | Request::Query { .. }
            | Request::Keys(_)
            | Request::ScanKeys(_)
            | Request::ClientSnapshot(_)
            | Request::History(_)
            | Request::WatchKeys(_)
            | Request::ReadStale { .. }
            | Request::Point(_)
            | Request::Status
            | Request::Stats
            | Request::Inspect { .. }
            | Request::Differences
            | Request::ListCollections
            | Request::LocalCollections
            | Request::Members
            | Request::Ring
            | Request::Locate { .. }
            | Request::LookUp(_)
            | Request::Scan { .. }
    )
}

impl CoreHandle {
    pub(super) fn direct(event_loop: EventLoop) -> CoreHandle {
        CoreHandle(Access::Direct(event_loop))
    }

    pub(super) fn batched(io_loop: Rc<IoLoop>) -> CoreHandle {
        CoreHandle(Access::Batched(io_loop))
    }

    #[inline]
    fn clock(&self) -> &CachedClock {
        match &self.0 {
            Access::Direct(event_loop) => &event_loop.0.clock,
            Access::Batched(io_loop) => &io_loop.clock,
        }
    }

    #[inline]
    fn admission(&self) -> &RefCell<RequestAdmission> {
        match &self.0 {
            Access::Direct(event_loop) => &event_loop.0.admission,
            Access::Batched(io_loop) => &io_loop.admission,
        }
    }

    fn poll_admit(&self, now: Time, ticket: &mut AdmissionTicket, context: &Context<'_>) -> Poll<()> {
        self.admission().borrow_mut().poll_admit(now, ticket, context.waker())
    }

    /// The core's time.
    #[inline]
    pub fn now(&self) -> Time {
        self.clock().now()
    }

    /// The latest time that this thread has read.
    #[inline]
    pub fn cached_now(&self) -> Time {
        self.clock().cached()
    }

    /// Ready if this connection may submit more in this loop iteration. Otherwise the connections are woken
    /// in FIFO order, and `ticket` keeps this one's place.
    pub fn poll_admission(&self, ticket: &mut AdmissionTicket, context: &Context<'_>) -> Poll<()> {
        self.poll_admit(self.now(), ticket, context)
    }

    /// Waits until a request may be submitted. This uses [`CoreHandle::cached_now`], so a caller that then
    /// submits nothing must refresh it with [`CoreHandle::now`].
    pub async fn wait_for_admission(&self, ticket: &mut AdmissionTicket) {
        poll_fn(|context| self.poll_admit(self.cached_now(), ticket, context)).await;
    }

    /// Submits a request on an account. `callback` gets the reply, or an error if none arrives within
    /// `timeout`.
    #[inline]
    pub fn submit(
        &self,
        account: &Account,
        request: Request,
        parent: Option<TraceParent>,
        timeout: Option<Duration>,
        callback: ReplyCallback,
    ) {
        self.submit_all(account, [(request, callback)], parent, timeout);
    }

    /// Like [`CoreHandle::submit`], for requests in one key space. It reads the account and the clock once.
    #[inline]
    pub fn submit_all(
        &self,
        account: &Account,
        requests: impl IntoIterator<Item = (Request, ReplyCallback)>,
        parent: Option<TraceParent>,
        timeout: Option<Duration>,
    ) {
        // `unread` is how long the requests lay in the socket while the connection waited for admission.
        // `begun` caches the call's tenant and `waited`, the part of its deadline that it has spent in
        // queues.
        let (began, unread, mut begun) = (self.now(), self.admission().borrow().waited, None);
        for (request, mut callback) in requests {
            if let Some(mut audited) = account.audit(&request) {
                callback = Box::new(move |reply| {
                    audited.finish(reply.as_ref().ok());
                    callback(reply);
                });
            }
            if may_write(&request) {
                account.note_write();
            }
            let (tenant, waited) = *begun.get_or_insert_with(|| account.begin_operation(&request));
            let submission = Submission { request, tenant, waited, unread, parent, began, timeout };
            match &self.0 {
                Access::Direct(event_loop) => event_loop.submit(submission, ReplyHandler::Callback(callback)),
                Access::Batched(io_loop) => io_loop.submit(submission, callback),
            }
        }
    }

    /// Submits a request without a deadline. `callback` also gets the times of the request and the reply. It
    /// is not called if the request ends without a reply.
    pub fn submit_timed(
        &self,
        account: &Account,
        request: Request,
        callback: impl FnOnce(Reply, Time, Time) + 'static,
    ) {
        let (clock, began) = (self.clock().source(), self.now());
        let answer = move |reply| {
            if let Ok(reply) = reply {
                callback(reply, began, clock.now());
            }
        };
        self.submit(account, request, None, None, Box::new(answer));
    }
}
