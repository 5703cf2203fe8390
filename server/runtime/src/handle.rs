//! The handle through which other threads send requests to the event loop that owns the node's state.
//!
//! Invariants:
//! 1. A submitted request is either answered or has an unknown outcome. A request that was not submitted was
//!    not applied. [`HandleError`] distinguishes the two.
//! 2. A request that its caller is not authorized to make is never submitted.
//! 3. Dropping a waiting future never cancels an operation: the core finishes it and the reply is discarded.

use crate::tenant::Tenant;
use crate::{offload, request_budget};
use auth::Caller;
use errors::Diagnostic;
use messages::{Reply, Request};
use telemetry::traces::TraceParent;
use tokio::sync::{mpsc, oneshot};

/// Cloneable access to the node's event loop on behalf of one caller.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    calls: mpsc::Sender<QueuedRequest>,
    caller: Caller,
}

/// One request on its way to the event loop.
#[derive(Debug)]
pub struct QueuedRequest {
    /// The request.
    pub request: Request,
    /// The tenant that it counts to; `None` for the node's own requests.
    pub tenant: Option<Tenant>,
    /// The client's span, if the request is traced.
    pub parent: Option<TraceParent>,
    /// Receives the reply; the caller may have stopped waiting.
    pub reply: oneshot::Sender<Reply>,
}

/// Why a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandleError {
    /// The caller lacks permission, or there is no memory for the response. The error says what was applied.
    #[error("{}", .0.message)]
    Refused(Box<Diagnostic>),
    /// The request was not submitted, so it was not applied.
    #[error("the node has stopped and did not accept the request")]
    NotSubmitted,
    /// The node accepted the request and stopped before it replied: the outcome is unknown.
    #[error("the node stopped before it answered")]
    NotAnswered,
}

/// The future reply to a submitted request.
#[derive(Debug)]
pub struct PendingReply(oneshot::Receiver<Reply>);

impl PendingReply {
    /// Waits for the answer.
    pub async fn answer(self) -> Result<Reply, HandleError> {
        let reply = self.0.await.map_err(|_| HandleError::NotAnswered)?;
        // The caller will convert the reply, which may be slow.
        offload::charge(offload::conversion_bytes(&reply)).await;
        request_budget::reserve_reply(&reply).map_err(|report| HandleError::Refused(Box::new(report)))?;
        Ok(reply)
    }
}

impl NodeHandle {
    /// Creates a handle and the queue that the event loop reads. The queue holds `capacity` requests; further
    /// callers wait (backpressure).
    pub fn channel(capacity: usize) -> (NodeHandle, mpsc::Receiver<QueuedRequest>) {
        let (calls, queue) = mpsc::channel(capacity);
        (NodeHandle { calls, caller: Caller::default() }, queue)
    }

    /// A handle that submits requests as `caller`.
    pub fn on_behalf_of(&self, caller: Caller) -> NodeHandle {
        NodeHandle { calls: self.calls.clone(), caller }
    }

    /// The caller whose permissions apply.
    #[inline]
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Submits `request`, waiting for queue space if necessary, but not for the reply.
    pub async fn submit(&self, request: Request) -> Result<PendingReply, HandleError> {
        self.submit_in(None, request).await
    }

    /// Like [`NodeHandle::submit`], as a child of the client's span.
    pub async fn submit_in(
        &self,
        parent: Option<TraceParent>,
        request: Request,
    ) -> Result<PendingReply, HandleError> {
        self.caller.authorize_request(&request).map_err(|r| HandleError::Refused(Box::new(r)))?;
        let tenant = Tenant::of_request(&self.caller, &request);
        request_budget::charge_to(tenant);
        let (reply, answer) = oneshot::channel();
        self.calls
            .send(QueuedRequest { request, tenant, parent, reply })
            .await
            .map_err(|_| HandleError::NotSubmitted)?;
        Ok(PendingReply(answer))
    }

    /// Submits `request` and waits for the reply.
    pub async fn request(&self, request: Request) -> Result<Reply, HandleError> {
        self.submit(request).await?.answer().await
    }
}
