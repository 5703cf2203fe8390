//! The handle through which other threads send requests to the event loop that owns the node's state.
//!
//! Invariants:
//! 1. A submitted request is either answered or has an unknown outcome. A request that was not submitted was
//!    not applied. [`HandleError`] distinguishes the two.
//! 2. A request that its caller is not authorized to make is never submitted.
//! 3. Dropping a waiting future never cancels an operation: the core finishes it and the reply is discarded.

use crate::budget::{Account, Class, Grant};
use crate::offload;
use auth::Caller;
use errors::Diagnostic;
use messages::{Reply, Request};
use telemetry::traces::TraceParent;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Cloneable access to the node's event loop with the permissions of one caller. The memory and work that its
/// requests cause are charged to the account of one call (`budget`).
#[derive(Clone, Debug)]
pub struct NodeHandle {
    calls: mpsc::Sender<QueuedRequest>,
    caller: Caller,
    account: Account,
}

/// One request on its way to the event loop.
#[derive(Debug)]
pub struct QueuedRequest {
    /// The request.
    pub request: Request,
    /// The account that it counts to.
    pub account: Account,
    /// When it was submitted.
    pub queued_at: Instant,
    /// The client's span, if the request is traced.
    pub parent: Option<TraceParent>,
    /// Receives the reply; the caller may have stopped waiting.
    pub reply: ReplySender,
}

/// A reply with the grant for its memory, or the budget's refusal.
type ChargedReply = Result<(Reply, Grant), Diagnostic>;

/// Passes a reply to its caller.
#[derive(Debug)]
pub struct ReplySender(oneshot::Sender<ChargedReply>, Grant);

impl ReplySender {
    /// Charges a large reply until the caller takes it. A read that does not fit is refused, but a write's
    /// result is never dropped.
    pub fn send(self, reply: Reply) {
        let (ReplySender(sender, mut grant), bytes) = (self, offload::reply_bytes(&reply));
        let is_write = matches!(
            reply,
            Reply::Changed { .. } | Reply::Refused { .. } | Reply::Edited(_) | Reply::Transacted(_)
        );
        let mut charged = Ok(());
        if is_write {
            grant.force(bytes);
        } else if bytes > offload::INLINE_PARSE_BYTES_MAX {
            charged = grant.resize_for_reply(bytes);
        }
        // The caller may have stopped waiting.
        _ = sender.send(charged.map(|()| (reply, grant)));
    }
}

/// Why a request got no reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandleError {
    /// The caller lacks permission.
    #[error("{}", .0.message)]
    Refused(Box<Diagnostic>),
    /// The budget has no memory or no slot for the call. The error says what was applied.
    #[error("{}", .0.message)]
    OverBudget(Box<Diagnostic>),
    /// The request was not submitted, so it was not applied.
    #[error("the node has stopped and did not accept the request")]
    NotSubmitted,
    /// The node accepted the request and stopped before it replied: the outcome is unknown.
    #[error("the node stopped before it answered")]
    NotAnswered,
}

impl HandleError {
    /// The error for a refusal of the budget.
    pub fn over_budget(report: Diagnostic) -> HandleError {
        HandleError::OverBudget(Box::new(report))
    }
}

/// The future reply to a submitted request.
#[derive(Debug)]
pub struct PendingReply(oneshot::Receiver<ChargedReply>, Account);

impl PendingReply {
    /// Waits for the answer.
    pub async fn answer(self) -> Result<Reply, HandleError> {
        let charged = self.0.await.map_err(|_| HandleError::NotAnswered)?;
        let (reply, grant) = charged.map_err(HandleError::over_budget)?;
        // The caller will convert the reply, which may be slow, so a large one moves the call to another
        // thread.
        offload::charge(offload::reply_bytes(&reply)).await;
        drop(grant);
        // If the call's protocol expands values into trees, this reserves the memory for those.
        self.1.hold_reply(&reply).map_err(HandleError::over_budget)?;
        Ok(reply)
    }
}

impl NodeHandle {
    /// Creates a handle and the queue that the event loop reads. The queue holds `capacity` requests; further
    /// callers wait (backpressure). The handle has `Caller::default()`, which is the node itself with all
    /// permissions.
    pub fn channel(capacity: usize) -> (NodeHandle, mpsc::Receiver<QueuedRequest>) {
        let (calls, queue) = mpsc::channel(capacity);
        (NodeHandle { calls, caller: Caller::default(), account: Account::default() }, queue)
    }

    /// A handle that submits requests as `caller`, on the same account.
    pub fn on_behalf_of(&self, caller: Caller) -> NodeHandle {
        self.for_call(self.account.clone(), caller)
    }

    /// A handle that submits requests as `caller`, on the account of its call.
    pub fn for_call(&self, account: Account, caller: Caller) -> NodeHandle {
        account.charge_to_user(&caller);
        NodeHandle { calls: self.calls.clone(), caller, account }
    }

    /// A handle for work that serves all callers, with the node's permissions and on its own account.
    pub fn for_node(&self) -> NodeHandle {
        self.for_call(Account::of_node(self.account.budget()), Caller::default())
    }

    /// The account that pays for the requests.
    #[inline]
    pub fn account(&self) -> &Account {
        &self.account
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
        let (account, queued_at) = (self.account.clone(), Instant::now());
        let (reply, answer) = oneshot::channel();
        let reply = ReplySender(reply, account.grant(Class::Responses));
        self.calls
            .send(QueuedRequest { request, account, queued_at, parent, reply })
            .await
            .map_err(|_| HandleError::NotSubmitted)?;
        Ok(PendingReply(answer, self.account.clone()))
    }

    /// Submits `request` and waits for the reply.
    pub async fn request(&self, request: Request) -> Result<Reply, HandleError> {
        self.submit(request).await?.answer().await
    }
}
