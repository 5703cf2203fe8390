//! Chooses the node and the timeout for each attempt of a unary call, and decides whether another attempt
//! follows.
//!
//! Nothing here depends on the call's types, so it is compiled once for all calls.
//!
//! Near the deadline, an attempt of a write may be cut off before the node can refuse it. That would turn
//! "not applied" into "outcome unknown". So the time that earlier refusals took decides whether another
//! attempt is made.

use crate::Client;
use crate::attempts::{Attempts, Effect, Next};
use crate::channel::Channel;
use crate::error::{Error, FailedAttempt};
use crate::pool::Node;
use crate::route::Target;
use http::HeaderValue;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Status;

/// One attempt of a call.
pub(crate) struct Sending {
    pub(crate) node: Arc<Node>,
    sent: Instant,
    token: Option<HeaderValue>,
}

/// The state of a call between its attempts.
pub(crate) struct Retries<'a> {
    client: &'a Client,
    target: Target<'a>,
    effect: Effect,
    begin: Instant,
    deadline: Instant,
    /// The timeout of an attempt. It doubles when every endpoint has been too slow.
    attempt_max: Duration,
    /// The number of the current attempt, from 0.
    attempt: usize,
    /// How many attempts have timed out.
    timeouts: usize,
    /// The number of configured endpoints when the latest attempt began.
    endpoints: usize,
    /// The failures so far, and the backoff.
    attempts: Attempts<'a>,
    /// How long a node took to answer that there is no quorum.
    refusal_took: Option<Duration>,
    /// How long the last attempt took, if its node answered that it is not ready.
    not_ready_took: Option<Duration>,
}

impl<'a> Retries<'a> {
    pub(crate) fn new(
        client: &'a Client,
        begin: Instant,
        attempt_max: Duration,
        target: Target<'a>,
        effect: Effect,
    ) -> Self {
        Retries {
            client,
            target,
            effect,
            begin,
            deadline: begin + client.0.config.deadline,
            attempt_max,
            attempt: 0,
            timeouts: 0,
            endpoints: 0,
            attempts: Attempts::new(effect, client.0.authorization.as_ref()),
            refusal_took: None,
            not_ready_took: None,
        }
    }

    /// Connects for the next attempt. `failed` is the previous one, with its status, or with none if it has
    /// timed out.
    pub(crate) async fn next(
        mut self,
        failed: Option<(Sending, Option<Status>)>,
    ) -> Result<(Retries<'a>, Sending, Channel), Error> {
        let mut failed = failed.map(|(sending, status)| (self.classify(&sending.node, status), sending));
        loop {
            if let Some((failure, sending)) = failed {
                match self.pause_after(&sending, failure) {
                    None => return Err(self.attempts.into_error()),
                    Some(Duration::ZERO) => {}
                    Some(pause) => tokio::time::sleep(pause).await,
                }
            }
            let Some(node) = self.client.pick(self.target, self.attempt) else {
                return Err(Error::CannotConnect { tried: Vec::new() });
            };
            let channel = self.connect(&node).await;
            let sending = Sending { node, sent: Instant::now(), token: self.attempts.token() };
            // The deadline would cut off another answer that the node is not ready, and leave the outcome
            // unknown.
            let is_late = self.not_ready_took.is_some_and(|took| sending.sent + 2 * took >= self.deadline);
            if self.effect != Effect::Read && is_late {
                return Err(self.attempts.into_error());
            }
            failed = match channel {
                Ok(channel) => return Ok((self, sending, channel)),
                Err(error) => {
                    Some((FailedAttempt { error, is_safe_to_retry: true, is_connection: true }, sending))
                }
            };
        }
    }

    /// When an attempt is abandoned.
    pub(crate) fn deadline_of(&self, sending: &Sending) -> Instant {
        self.client.deadline_at(
            &sending.node,
            sending.sent,
            self.deadline.min(sending.sent + self.attempt_max),
        )
    }

    /// The connection to a node. `confirm` and `confirm_again` first check that the node is ready.
    async fn connect(&mut self, node: &Arc<Node>) -> Result<Channel, Error> {
        self.endpoints = self.client.0.endpoints.count();
        let channel = node.channel().await?;
        // Another answer that there is no quorum would come too late, so only a ready node gets the call.
        let is_late = self.refusal_took.is_some_and(|took| Instant::now() + took >= self.deadline);
        if self.effect != Effect::Read && is_late {
            node.confirm_again(channel).await
        } else if self.effect == Effect::Write && self.endpoints > 1 {
            // A write that a silent node has received cannot fail over, because its outcome is unknown. Once
            // all other endpoints were tried, even a node that fails the check gets the write.
            node.confirm(channel, self.attempt + 1 >= self.endpoints).await
        } else {
            Ok(channel)
        }
    }

    fn classify(&mut self, node: &Node, status: Option<Status>) -> FailedAttempt {
        let is_repeatable = self.effect != Effect::Write;
        if let Some(status) = status {
            return node.failed(&status, is_repeatable);
        }
        self.timeouts += 1;
        if self.timeouts.is_multiple_of(self.endpoints) {
            self.attempt_max *= 2;
        }
        let error = Error::timed_out(&node.address, self.begin.elapsed());
        FailedAttempt { error, is_safe_to_retry: is_repeatable, is_connection: true }
    }

    /// Records a failure, and returns the pause before the next attempt. `None` ends the call.
    fn pause_after(&mut self, sending: &Sending, failed: FailedAttempt) -> Option<Duration> {
        if failed.error.is_no_quorum() {
            self.refusal_took = Some(sending.sent.elapsed());
        }
        self.not_ready_took = failed.error.is_not_ready().then(|| sending.sent.elapsed());
        // After a connection's failure, the remaining endpoints are tried without a pause.
        let has_untried = failed.is_connection && self.attempt < self.endpoints;
        let pause = match self.attempts.fail(&sending.node, failed, sending.token.as_ref()) {
            // The token file has a new token, so the same attempt is made again.
            Next::Repeat => return Some(Duration::ZERO),
            Next::Retry | Next::TryOthers if has_untried => Some(Duration::ZERO),
            Next::Retry => Some(self.attempts.next_pause()),
            Next::TryOthers | Next::GiveUp => None,
        };
        let is_at_endpoint =
            self.client.0.endpoints.nodes().iter().any(|endpoint| Arc::ptr_eq(endpoint, &sending.node));
        // Attempts go to the node at the client's cursor, which moves on after a failure. But a first attempt
        // may be routed to the node of its key instead, and then says nothing about the node at the cursor.
        let is_routed = self.attempt == 0 && !is_at_endpoint;
        if !is_routed {
            self.client.0.cursor.fetch_add(1, Ordering::Relaxed);
        }
        self.attempt += 1;
        pause.filter(|pause| Instant::now() + *pause < self.deadline)
    }
}
