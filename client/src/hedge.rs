//! Hedged requests, for idempotent calls that cannot afford to wait for a paused or partitioned node.
//!
//! When a node is slow, the call is also sent to the next one, and the first answer counts. Unlike a short timeout, this
//! still succeeds when every node is slow, as during a leader election.
//!
//! Source: Dean and Barroso, "The Tail at Scale".

use crate::attempts::{Effect, Failures};
use crate::channel::Channel;
use crate::error::{Error, FailedAttempt};
use crate::link::timeout_moving;
use crate::pool::Node;
use crate::{BACKOFF_MAX, BACKOFF_MIN, Client, jittered};
use core::future::pending;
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
    /// Once a node has responded with an error, each of the others gets one more attempt, and that error is reported.
    UntilResponse,
}

impl Client {
    /// Runs an idempotent `call`, and adds an attempt at another node after every `delay` without an answer.
    pub(crate) async fn run_hedged<T, F, A>(
        &self,
        delay: Duration,
        key: &str,
        effect: Effect,
        call: F,
    ) -> Result<(T, Arc<Node>), Error>
    where
        F: Fn(Channel) -> A,
        A: Future<Output = Result<T, Status>>,
    {
        self.hedge(delay, Retry::UntilDeadline, key, effect, call).await
    }

    /// Like [`Client::run_hedged`], with a choice of when to give up.
    pub(crate) async fn hedge<T, F, A>(
        &self,
        delay: Duration,
        retry: Retry,
        key: &str,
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
        let mut idle = self.candidates(key);
        let mut untried = idle.len();
        // The nodes and start times of `attempts`, oldest first.
        let mut busy: Vec<(Arc<Node>, Instant)> = Vec::new();
        let mut attempts = FuturesUnordered::new();
        let (mut next_start, mut backoff) = (begin, BACKOFF_MIN);
        let mut failures = Failures::new(effect);
        let mut is_final = false;
        loop {
            if next_start <= Instant::now()
                && let Some(node) = idle.pop_front()
            {
                busy.push((Arc::clone(&node), Instant::now()));
                attempts.push(attempt(node, &call));
                (next_start, untried) = (Instant::now() + delay, untried.saturating_sub(1));
            }
            if busy.is_empty() && (idle.is_empty() || next_start >= deadline) {
                return Err(failures.into_error());
            }
            let last_deadline = || {
                busy.iter()
                    .map(|(node, sent)| self.deadline_at(node, *sent, deadline))
                    .fold(deadline, Instant::max)
            };
            let (node, result) = tokio::select! {
                biased;
                Some(done) = attempts.next() => done,
                _ = timeout_moving(last_deadline, pending::<()>()) => {
                    if let Some((silent, _)) = busy.first().filter(|_| !is_final) {
                        failures.record(Error::timed_out(&silent.address, begin.elapsed()));
                    }
                    return Err(failures.into_error());
                }
                () = sleep_until(next_start), if !idle.is_empty() => continue,
            };
            let failed = match result {
                Ok(answer) => {
                    node.answered();
                    for (overtaken, sent) in busy.iter().take_while(|(n, _)| !Arc::ptr_eq(n, &node)) {
                        overtaken.overdue(*sent);
                    }
                    self.prefer(&node);
                    return Ok((answer, node));
                }
                Err(failed) if !failed.is_safe_to_retry && !failed.is_connection => return Err(failed.error),
                Err(failed) => failed,
            };
            busy.retain(|(n, _)| !Arc::ptr_eq(n, &node));
            if failed.is_connection {
                node.start_cooldown();
            }
            is_final |= retry == Retry::UntilResponse && !failed.is_connection;
            // Retrying cannot fix a wrong certificate or port.
            if failed.is_safe_to_retry && !failed.error.is_tls_failure() && !is_final {
                idle.push_back(node);
            }
            if is_final && !failed.is_connection {
                failures = Failures::new(effect);
            }
            if !is_final || !failed.is_connection {
                failures.record(failed.error);
            }
            next_start = Instant::now();
            if untried == 0 {
                next_start += jittered(backoff).min(delay);
                backoff = (backoff * 2).min(BACKOFF_MAX);
            }
        }
    }

    /// Every known node once: the key's owner first, and those that failed recently last.
    pub(crate) fn candidates(&self, key: &str) -> VecDeque<Arc<Node>> {
        let (configured, learned) = (self.0.endpoints.nodes(), self.0.discovered.read());
        let mut all: Vec<&Arc<Node>> = configured.iter().chain(learned.values()).collect();
        let start_index = self.0.cursor.load(Ordering::Relaxed).checked_rem(all.len()).unwrap_or(0);
        all.rotate_left(start_index);
        all.sort_by_cached_key(|node| !node.is_healthy());
        let leader = self.0.routes.read().as_ref().and_then(|routes| routes.leader_of(key)).cloned();
        let mut unique = VecDeque::new();
        for node in leader.iter().chain(all) {
            if !unique.iter().any(|known| Arc::ptr_eq(known, node)) {
                unique.push_back(Arc::clone(node));
            }
        }
        unique
    }

    /// Makes later calls start at this node.
    fn prefer(&self, node: &Arc<Node>) {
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
