//! How everything in the process talks to the one event loop that owns the node's state.
//!
//! Keeps:
//! 1. A request that was handed over is answered by the event loop or its outcome is not known; one that was
//!    not handed over was not done. [`Closed`] tells the two apart.
//! 2. What its caller may not ask is never handed over.
//! 3. Dropping a waiting future never cancels an operation: the core finishes it on its own and the reply goes
//!    nowhere.

use crate::access::Caller;
use crate::aside;
use crate::budget;
use crate::error::Report;
use crate::traces::Parent;
use dht::{Reply, Request};
use tokio::sync::{mpsc, oneshot};

/// Cloneable access to the node's event loop, on somebody's behalf.
#[derive(Clone, Debug)]
pub struct NodeHandle {
    calls: mpsc::Sender<Call>,
    caller: Caller,
}

/// One request on its way to the event loop.
#[derive(Debug)]
pub struct Call {
    /// What is asked.
    pub request: Request,
    /// The client's span that it is part of.
    pub parent: Option<Parent>,
    /// Where the answer goes; the asker may have gone.
    pub reply: oneshot::Sender<Reply>,
}

/// Why there is no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    /// The caller lacks permission, or there is no memory for the answer. The report says whether anything was done.
    #[error("{}", .0.message)]
    Refused(Box<Report>),
    /// It did not take the request: nothing was done.
    #[error("the node has stopped and did not take the request")]
    NotTaken,
    /// It took the request and stopped before it answered: the outcome is not known.
    #[error("the node stopped before it answered")]
    NotAnswered,
}

/// The answer that is on its way to a submitted request.
#[derive(Debug)]
pub struct Pending(oneshot::Receiver<Reply>);

impl Pending {
    /// Waits for the answer.
    pub async fn answer(self) -> Result<Reply, Closed> {
        let reply = self.0.await.map_err(|_| Closed::NotAnswered)?;
        // Whoever asked makes something else of it, which may take long.
        aside::convert(aside::size(&reply)).await;
        budget::reserve_reply(&reply).map_err(|report| Closed::Refused(Box::new(report)))?;
        Ok(reply)
    }
}

impl NodeHandle {
    /// A handle, and the queue that the event loop takes calls from; `capacity` calls wait in it at most, more
    /// askers wait before it.
    pub fn channel(capacity: usize) -> (NodeHandle, mpsc::Receiver<Call>) {
        let (calls, queue) = mpsc::channel(capacity);
        (NodeHandle { calls, caller: Caller::default() }, queue)
    }

    /// The same for what `caller` asks.
    pub fn on_behalf_of(&self, caller: Caller) -> NodeHandle {
        NodeHandle { calls: self.calls.clone(), caller }
    }

    /// Who asks.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Hands `request` over, waits for room if necessary, and does not wait for the answer.
    pub async fn submit(&self, request: Request) -> Result<Pending, Closed> {
        self.submit_in(None, request).await
    }

    /// The same for what is part of a client's span.
    pub async fn submit_in(&self, parent: Option<Parent>, request: Request) -> Result<Pending, Closed> {
        self.caller.may_ask(&request).map_err(|r| Closed::Refused(Box::new(r)))?;
        let (reply, answer) = oneshot::channel();
        self.calls.send(Call { request, parent, reply }).await.map_err(|_| Closed::NotTaken)?;
        Ok(Pending(answer))
    }

    /// Asks and waits for the answer.
    pub async fn request(&self, request: Request) -> Result<Reply, Closed> {
        self.submit(request).await?.answer().await
    }
}
