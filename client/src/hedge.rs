//! Hedged requests, for idempotent calls that cannot afford to wait for a paused or partitioned node.
//!
//! When a node is slow, the call is also sent to the next one, and the first answer counts. Unlike a short
//! timeout, this still succeeds when every node is slow, as during a leader election.
//!
//! Source: Dean and Barroso, "The Tail at Scale".

use crate::Client;
use crate::attempts::{Attempts, Effect, Next};
use crate::channel::Channel;
use crate::error::{Error, FailedAttempt};
use crate::link::timeout_moving;
use crate::pool::Node;
use crate::route::Target;
use core::future::pending;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use tonic::Status;

/// How long a hedged call goes on after failures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    UntilDeadline,
    /// Once a node has responded with an error, each of the others gets one more attempt, and that error is
    /// reported.
    UntilResponse,
}

impl Client {
    /// Runs an idempotent `call`, and adds an attempt at another node after every `delay` without an answer.
    pub(crate) async fn run_hedged<T, F, A>(
        &self,
        delay: Duration,
        target: Target<'_>,
        effect: Effect,
        call: F,
    ) -> Result<(T, Arc<Node>), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        self.hedge(delay, Retry::UntilDeadline, target, effect, call).await
    }

    /// Like [`Client::run_hedged`], with a choice of when to give up.
    pub(crate) async fn hedge<T, F, A>(
        &self,
        delay: Duration,
        retry: Retry,
        target: Target<'_>,
        effect: Effect,
        call: F,
    ) -> Result<(T, Arc<Node>), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        self.refresh_in_background();
        let begin = Instant::now();
        let deadline = begin + self.0.config.deadline;
        // The nodes without an attempt in progress, in the order in which they get one.
        let mut idle = self.candidates(target);
        // How many nodes have yet to get their first attempt.
        let mut untried = idle.len();
        // The nodes and start times of `running`, oldest first.
        let mut busy: Vec<(Arc<Node>, Instant)> = Vec::new();
        let mut running = FuturesUnordered::new();
        let mut next_start = begin;
        let mut attempts = Attempts::new(effect, self.0.authorization.as_ref());
        // With `Retry::UntilResponse`, the last error that a node has responded with.
        let mut response = None;
        loop {
            if next_start <= Instant::now()
                && let Some(node) = idle.pop_front()
            {
                busy.push((Arc::clone(&node), Instant::now()));
                // The login token of this attempt. If it is refused, `Attempts::fail` looks for a newer one.
                let token = attempts.token();
                running.push(attempt(node, &call).map(move |(node, result)| (node, result, token)));
                (next_start, untried) = (Instant::now() + delay, untried.saturating_sub(1));
            }
            if busy.is_empty() && (idle.is_empty() || next_start >= deadline) {
                return Err(response.unwrap_or_else(|| attempts.into_error()));
            }
            // A transfer in progress postpones the deadline of its attempt, and the call waits for the
            // latest.
            let last_deadline = || {
                busy.iter()
                    .map(|(node, sent)| self.deadline_at(node, *sent, deadline))
                    .fold(deadline, Instant::max)
            };
            let (node, result, token) = tokio::select! {
                biased;
                Some(done) = running.next() => done,
                _ = timeout_moving(last_deadline, pending::<()>()) => {
                    return Err(response.unwrap_or_else(|| match busy.first() {
                        Some((silent, _)) => attempts.into_timeout(Error::timed_out(&silent.address, begin.elapsed())),
                        None => attempts.into_error(),
                    }));
                }
                () = sleep_until(next_start), if !idle.is_empty() => continue,
            };
            let failed = match result {
                Ok(answer) => {
                    node.answered();
                    // These nodes were asked earlier and have not answered yet.
                    for (overtaken, sent) in busy.iter().take_while(|(n, _)| !Arc::ptr_eq(n, &node)) {
                        overtaken.overdue(*sent);
                    }
                    self.prefer(&node);
                    return Ok((answer, node));
                }
                Err(failed) => failed,
            };
            busy.retain(|(n, _)| !Arc::ptr_eq(n, &node));
            if retry == Retry::UntilResponse && failed.is_safe_to_retry && !failed.is_connection {
                let error = failed.error.clone();
                response = Some(if effect == Effect::Read { error.of_read() } else { error });
            }
            next_start = Instant::now();
            match attempts.fail(&node, failed, token.as_ref()) {
                // There is a new token, so the attempt does not count, and its node goes first.
                Next::Repeat => {
                    idle.push_front(node);
                    untried += 1;
                }
                Next::Retry if response.is_none() => idle.push_back(node),
                // The node gets no further attempt: waiting cannot fix its failure, or a node has responded
                // under `Retry::UntilResponse`.
                Next::Retry | Next::TryOthers => {}
                Next::GiveUp => return Err(attempts.into_error()),
            }
            // The backoff begins once every node has had an attempt.
            if untried == 0 {
                next_start += attempts.next_pause().min(delay);
            }
        }
    }

    /// Every known node once: the target first, and those that failed recently last.
    pub(crate) fn candidates(&self, target: Target<'_>) -> VecDeque<Arc<Node>> {
        let (configured, learned) = (self.0.endpoints.nodes(), self.0.discovered.read());
        let mut all: Vec<&Arc<Node>> = configured.iter().chain(learned.values()).collect();
        let start_index = self.0.cursor.load(Ordering::Relaxed).checked_rem(all.len()).unwrap_or(0);
        all.rotate_left(start_index);
        all.sort_by_cached_key(|node| !node.is_healthy());
        let routed = self.0.routes.read().node_for(target);
        let mut unique = VecDeque::new();
        for node in routed.iter().chain(all) {
            if !unique.iter().any(|known| Arc::ptr_eq(known, node)) {
                unique.push_back(Arc::clone(node));
            }
        }
        unique
    }

    /// Makes later calls start at this node.
    pub(crate) fn prefer(&self, node: &Arc<Node>) {
        let (configured, learned) = (self.0.endpoints.nodes(), self.0.discovered.read());
        if let Some(start_index) =
            configured.iter().chain(learned.values()).position(|n| Arc::ptr_eq(n, node))
        {
            self.0.cursor.store(start_index, Ordering::Relaxed);
        }
    }

    /// Whether there is more than one node to choose from, or lookups or routing may discover more.
    pub(crate) fn can_fail_over(&self) -> bool {
        self.0.endpoints.nodes().len() > 1
            || self.0.endpoints.has_names()
            || self.0.config.is_routing
            || !self.0.discovered.read().is_empty()
    }
}

/// One attempt at a node. The call is idempotent, so `true` classifies its failure as that of a read.
async fn attempt<T, F, A>(node: Arc<Node>, call: &F) -> (Arc<Node>, Result<T, FailedAttempt>)
where
    F: Fn(Channel) -> A,
    A: Future<Output = Result<T, Status>>,
{
    let result = match node.channel().await {
        Ok(channel) => call(channel).await.map_err(|status| node.failed(&status, true)),
        Err(error) => Err(FailedAttempt { error, is_safe_to_retry: true, is_connection: true }),
    };
    (node, result)
}
