//! A watch's stream at one node, which is abandoned when that node fails or falls silent.

use crate::Client;
use crate::attempts::Effect;
use crate::channel::Channel;
use crate::error::{Detail, Error, failed};
use crate::link::timeout_moving;
use crate::pool::Node;
use crate::pool::probe::Probe;
use crate::route::Target;
use futures_util::FutureExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};
use tonic::{Code, Response, Status, Streaming};

/// How long a node may take to open a stream before another one is tried too.
const HEDGE_DELAY: Duration = Duration::from_millis(500);
/// Nodes send progress every few seconds. A stream that is silent for this long is abandoned.
const SILENCE_MAX: Duration = Duration::from_secs(20);
/// The pause before reconnecting: a node that stops may close its port a moment after its watches.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(crate) struct Stream<T> {
    messages: Streaming<T>,
    /// What `next_if` has read and left.
    peeked: Option<Result<Option<T>, Status>>,
    node: Arc<Node>,
    last_message: Instant,
    /// Signals that the node has stalled, which ends the stream.
    stalls: watch::Receiver<()>,
    /// Keeps the node's health checks running, if there is another node to move to.
    _probe: Option<Arc<Probe>>,
}

impl<T> Stream<T> {
    /// Opens a stream at the first node that responds, and returns its first message too.
    pub(crate) async fn open<A: Future<Output = Result<Response<Streaming<T>>, Status>>>(
        client: &Client,
        target: Target<'_>,
        hedge_delay: Option<Duration>,
        call: impl Fn(Channel) -> A,
    ) -> Result<(T, Stream<T>), Error> {
        let begin = |channel| {
            let response = call(channel);
            async move {
                let mut messages = response.await?.into_inner();
                let first = messages.message().await?;
                Ok((first.ok_or_else(|| Status::unavailable("the watch ended before it began"))?, messages))
            }
        };
        let delay = hedge_delay.unwrap_or(HEDGE_DELAY);
        let ((first, messages), node) = client.run_hedged(delay, target, Effect::Read, begin).await?;
        let (stalls, probe) = (node.stalls(), client.can_fail_over().then(|| node.probe()));
        let stream =
            Stream { messages, peeked: None, node, last_message: Instant::now(), stalls, _probe: probe };
        Ok((first, stream))
    }

    pub(crate) fn endpoint(&self) -> &str {
        &self.node.address
    }

    /// Returns the next message and its node. It returns `None` and empties `slot` if the stream has ended
    /// and the caller should open another. It fails only if another stream would not help. Cancel safe.
    pub(crate) async fn next(
        slot: &mut Option<Stream<T>>,
        client: &Client,
    ) -> Result<Option<(T, Arc<Node>)>, Error> {
        let Some(stream) = slot else { return Ok(None) };
        let (received, node) = (stream.receive().await, Arc::clone(&stream.node));
        if let Ok(Some(message)) = received {
            node.answered();
            client.0.endpoints.refresh_in_background();
            return Ok(Some((message, node)));
        }
        *slot = None;
        // `true` classifies the failure as that of a read, which is safe to repeat. A token that has expired
        // is no reason to fail either, if the token's file may have a new one.
        if let Some(failed) = received.err().map(|status| failed(&status, &node.address, true))
            && !failed.is_safe_to_retry
            && !client.may_have_new_token(&failed.error)
        {
            return Err(failed.error);
        }
        // Makes the next stream prefer another node.
        node.start_cooldown();
        sleep(PAUSE).await;
        Ok(None)
    }

    /// The next message, if it has arrived already and is wanted.
    pub(crate) fn next_if(&mut self, is_wanted: impl FnOnce(&T) -> bool) -> Option<T> {
        // Without `unconstrained`, tokio's budget for the task could hide a message that has arrived.
        if self.peeked.is_none() {
            self.peeked = unconstrained(self.messages.message()).now_or_never();
        }
        self.peeked
            .as_mut()?
            .as_mut()
            .ok()?
            .take_if(|message| is_wanted(message))
            .inspect(|_| self.peeked = None)
    }

    /// The next message, or `None` if the stream has ended or the node has stalled.
    async fn receive(&mut self) -> Result<Option<T>, Status> {
        if let Some(message) = self.peeked.take() {
            self.last_message = Instant::now();
            return message;
        }
        // The deadline moves while data arrives on the connection, because the message may be large or behind
        // others.
        let deadline = || self.node.link().postpone(self.last_message, self.last_message + SILENCE_MAX);
        let message = tokio::select! {
            biased;
            message = timeout_moving(deadline, self.messages.message()) => message.unwrap_or(Ok(None)),
            _ = self.stalls.changed() => Ok(None),
        };
        self.last_message = Instant::now();
        message
    }
}

/// The error of a watch that may have missed changes. It has the code of a compacted revision, which callers
/// already handle by reading the keys again.
pub(crate) fn cannot_continue(endpoint: &str, reason: &str, cause: String, fix: &str) -> Error {
    Error::Rejected(Box::new(Detail {
        code: errors::REVISION_COMPACTED.code.into(),
        message: format!("the watch cannot continue: {reason}"),
        cause,
        fix: fix.into(),
        metadata: Default::default(),
        status: Code::OutOfRange,
        endpoint: endpoint.to_owned(),
    }))
}
