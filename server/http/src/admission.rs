//! Limits the number of client connections.
//!
//! A connection over the limit stays open briefly: its calls are rejected with an explanation, while health
//! probes and the dashboard's pages are still served. Beyond a few such connections, new ones are closed
//! immediately.
//!
//! A served connection has a *slot*. When all slots are taken, the connection that has gone longest without a
//! call is evicted for a new one. Connections that have not sent anything yet are limited separately, by
//! `idle_connections`. *Idle* refers to those in `ConnectionLimits` and `IDLE_CONNECTIONS_MAX`, and elsewhere
//! to a served connection without a call.

use crate::protocol::OverConnectionLimit;
use core::time::Duration;
use parking_lot::Mutex;
use runtime::budget::Connection;
use rustix::process::{Resource, getrlimit};
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Over-limit connections that may be open at once to receive a rejection.
const REFUSALS_MAX: usize = 64;
/// How long such a connection lasts.
pub(super) const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// Connections that may be open without having sent anything while all slots are taken.
const IDLE_CONNECTIONS_MAX: usize = 1024;
/// File descriptors reserved for peers and the node itself: half of the limit, up to this number.
const FILES_RESERVED_MAX: usize = 256;

/// The connection limits, by kind.
pub(super) struct ConnectionLimits {
    /// Connections that are served.
    pub(super) served: usize,
    /// Over-limit connections that receive a rejection.
    pub(super) refused: usize,
    /// Connections that have not sent anything yet.
    pub(super) idle: usize,
}

impl ConnectionLimits {
    /// Serves up to `connections_max`, or fewer if the open-file limit requires it.
    pub(super) fn new(connections_max: usize) -> ConnectionLimits {
        let files = getrlimit(Resource::Nofile).current.and_then(|n| usize::try_from(n).ok());
        ConnectionLimits::of(connections_max, files.unwrap_or(usize::MAX))
    }

    /// Divides a limit of `files` open files. For example, 1024 leave 768 after the reserve: 64 for refused
    /// connections, 96 for idle ones, and up to 608 for served ones.
    fn of(connections_max: usize, files: usize) -> ConnectionLimits {
        let left = files - (files / 2).min(FILES_RESERVED_MAX);
        let refused = (left / 8).clamp(1, REFUSALS_MAX);
        let silent = (left / 8).clamp(1, IDLE_CONNECTIONS_MAX);
        ConnectionLimits {
            served: connections_max.min(left.saturating_sub(refused + silent)).max(1),
            refused,
            idle: silent,
        }
    }
}

/// A connection that has been idle this long may be evicted.
const IDLE_MIN: Duration = Duration::from_secs(5);
/// Limits how often all connections are scanned for an idle one.
const EVICTION_SCAN_INTERVAL: Duration = Duration::from_millis(20);
/// How long an evicted connection may take to close gracefully.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Hands out connection slots.
pub(super) struct ConnectionAdmission {
    slots: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
    served: Mutex<ServedConnections>,
    limit: usize,
}

/// The connections that are served.
#[derive(Default)]
struct ServedConnections {
    /// The connections that have ended are removed only when the vector would have to grow.
    all: Vec<ServedConnection>,
    scanned_at: Option<Instant>,
}

struct ServedConnection {
    connection: Weak<Connection>,
    idle_since: Instant,
    closing: CancellationToken,
}

impl ServedConnections {
    /// Closes the connection that has been idle longest. Returns false if there is none, or if the last scan
    /// was too recent. Calls are noticed only here, so a connection is idle from the last scan that found it
    /// used.
    fn evict_idle(&mut self) -> bool {
        let now = Instant::now();
        if self.scanned_at.is_some_and(|l| now.duration_since(l) < EVICTION_SCAN_INTERVAL) {
            return false;
        }
        self.scanned_at = Some(now);
        // A connection that has ended counts as used, because evicting it would free no slot.
        for one in self.all.iter_mut().filter(|o| o.connection.upgrade().is_none_or(|c| c.was_used())) {
            one.idle_since = now;
        }
        let idle = self.all.iter().filter(|o| now.duration_since(o.idle_since) >= IDLE_MIN);
        let longest = idle.filter(|o| !o.closing.is_cancelled()).min_by_key(|o| o.idle_since);
        longest.map(|o| o.closing.cancel()).is_some()
    }
}

impl ConnectionAdmission {
    pub(super) fn new(limit: usize, refusals: usize) -> ConnectionAdmission {
        let slots = Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS)));
        ConnectionAdmission {
            slots,
            refusals: Arc::new(Semaphore::new(refusals)),
            served: Mutex::default(),
            limit,
        }
    }

    /// How many more may be served.
    pub(super) fn free(&self) -> usize {
        self.slots.available_permits()
    }

    /// The connection's slot, and why its calls are rejected if they are. `None` if it must be closed
    /// immediately. `closing` is cancelled to evict it.
    pub(super) async fn admit(
        &self,
        connection: &Arc<Connection>,
        closing: &CancellationToken,
    ) -> Option<(OwnedSemaphorePermit, Option<OverConnectionLimit>)> {
        let try_acquire = |s: &Arc<Semaphore>| Arc::clone(s).try_acquire_owned().ok();
        let mut permit = try_acquire(&self.slots);
        if permit.is_none() && self.served.lock().evict_idle() {
            let place =
                timeout(EVICTION_TIMEOUT + EVICTION_SCAN_INTERVAL, Arc::clone(&self.slots).acquire_owned());
            permit = place.await.ok().and_then(Result::ok);
        }
        let Some(permit) = permit else {
            return Some((try_acquire(&self.refusals)?, Some(OverConnectionLimit(self.limit))));
        };
        let all = &mut self.served.lock().all;
        if all.len() == all.capacity() {
            all.retain(|o| o.connection.strong_count() > 0);
            // Leave room for as many again, so that these scans stay rare.
            all.reserve(all.len());
        }
        let (connection, closing) = (Arc::downgrade(connection), closing.clone());
        all.push(ServedConnection { connection, idle_since: Instant::now(), closing });
        Some((permit, None))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection() -> Arc<Connection> {
        Arc::new(Connection::new(&Arc::default()))
    }

    #[test]
    fn file_descriptors_are_reserved_for_peers() {
        for (files, places) in [(64, (24, 4, 4)), (1024, (608, 64, 96)), (1 << 20, (10_000, 64, 1024))] {
            let p = ConnectionLimits::of(10_000, files);
            assert_eq!((p.served, p.refused, p.idle), places, "{files}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn beyond_the_limit_connections_are_refused_and_beyond_those_closed() {
        let a = ConnectionAdmission::new(2, REFUSALS_MAX);
        let mut held = Vec::new();
        for i in 0..2 + REFUSALS_MAX {
            let admitted = a.admit(&connection(), &CancellationToken::new()).await;
            held.push(admitted.expect("a slot is free"));
            assert_eq!(held[i].1.is_none(), i < 2, "{i}");
        }
        assert!(a.admit(&connection(), &CancellationToken::new()).await.is_none());
        held.clear();
        assert!(
            a.admit(&connection(), &CancellationToken::new())
                .await
                .is_some_and(|(_, over_limit)| over_limit.is_none())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_longest_idle_connection_is_evicted_at_the_limit() {
        let a = ConnectionAdmission::new(3, 0);
        let closing: Vec<CancellationToken> = (0..3).map(|_| CancellationToken::new()).collect();
        let shares: Vec<Arc<Connection>> = (0..3).map(|_| connection()).collect();
        let mut held = Vec::new();
        for (connection, closing) in shares.iter().zip(&closing) {
            held.push(a.admit(connection, closing).await);
        }
        assert!(a.admit(&connection(), &CancellationToken::new()).await.is_none(), "all are new");
        tokio::time::advance(IDLE_MIN).await;
        let _call = shares[0].begin_call();
        drop(shares[1].begin_call());
        let ends = async {
            closing[2].cancelled().await;
            drop(held.pop());
        };
        let (admitted, ()) = tokio::join!(a.admit(&shares[2], &closing[2]), ends);
        assert!(admitted.is_some_and(|(_, over_limit)| over_limit.is_none()));
        assert!(!closing[0].is_cancelled() && !closing[1].is_cancelled());
    }
}
