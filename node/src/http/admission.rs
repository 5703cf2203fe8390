//! Limits the number of client connections.
//!
//! A connection over the limit stays open briefly: its calls are rejected with an explanation, while probes
//! and pages are still served. Beyond a few such connections, new ones are closed immediately.
//!
//! When all slots are taken, the connection that has been idle longest is evicted for a new one.

use crate::grpc::{NoRoom, Problem};
use crate::memory_budget::Share;
use core::time::Duration;
use http::Response;
use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;

/// Over-limit connections that may be open at once to receive a rejection.
const REFUSALS_MAX: usize = 64;
/// How long such a connection lasts.
pub(super) const REFUSAL_TIME: Duration = Duration::from_secs(1);

/// Connections that may be open without having sent anything while all slots are taken.
const SILENT_MAX: usize = 1024;
/// File descriptors reserved for peers and the node itself: half of the limit, up to this number.
const FILES_KEPT_MAX: usize = 256;

/// The connection limits, by kind.
pub(super) struct Places {
    /// Connections that are served.
    pub(super) served: usize,
    /// Over-limit connections that receive a rejection.
    pub(super) refused: usize,
    /// Connections that have not sent anything yet.
    pub(super) silent: usize,
}

impl Places {
    /// Serves up to `connections_max`, or fewer if the open-file limit requires it.
    pub(super) fn new(connections_max: usize) -> Places {
        let files = getrlimit(Resource::Nofile).current.and_then(|n| usize::try_from(n).ok());
        Places::of(connections_max, files.unwrap_or(usize::MAX))
    }

    fn of(connections_max: usize, files: usize) -> Places {
        let left = files - (files / 2).min(FILES_KEPT_MAX);
        let refused = (left / 8).clamp(1, REFUSALS_MAX);
        let silent = (left / 8).clamp(1, SILENT_MAX);
        Places { served: connections_max.min(left.saturating_sub(refused + silent)).max(1), refused, silent }
    }
}

/// A connection that has been idle this long may be evicted.
const IDLE_MIN: Duration = Duration::from_secs(5);
/// Limits how often all connections are scanned for an idle one.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
/// How long an evicted connection may take to close gracefully.
const END_TIME: Duration = Duration::from_secs(1);
/// Clones of an idle connection's quota: one in its task, and one in [`ServedConnections`].
const SHARES_OF_IDLE: usize = 2;

/// Hands out connection slots.
#[derive(Clone)]
pub(super) struct Admission {
    room: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
    served: Arc<Mutex<Served>>,
    limit: usize,
}

/// The connections that are served.
#[derive(Default)]
struct Served {
    last: u64,
    all: BTreeMap<u64, One>,
    looked: Option<Instant>,
}

struct One {
    share: Share,
    idle_since: Instant,
    closing: CancellationToken,
}

impl Served {
    /// Closes the connection that has been idle longest; false if there is none.
    fn make_place(&mut self) -> bool {
        let now = Instant::now();
        if self.looked.is_some_and(|l| now.duration_since(l) < LOOK_INTERVAL) {
            return false;
        }
        self.looked = Some(now);
        for one in self.all.values_mut().filter(|o| o.share.was_used(SHARES_OF_IDLE)) {
            one.idle_since = now;
        }
        let idle = self.all.values().filter(|o| now.duration_since(o.idle_since) >= IDLE_MIN);
        let longest = idle.filter(|o| !o.closing.is_cancelled()).min_by_key(|o| o.idle_since);
        longest.map(|o| o.closing.cancel()).is_some()
    }
}

/// A connection's slot, released on drop.
pub(super) struct Admitted {
    /// Whether its calls are served. If not, they are rejected because of the connection limit.
    pub(super) is_served: bool,
    number: u64,
    served: Arc<Mutex<Served>>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.served.lock().all.remove(&self.number);
    }
}

impl Admission {
    pub(super) fn new(limit: usize, refusals: usize) -> Admission {
        let room = Arc::new(Semaphore::new(limit.min(Semaphore::MAX_PERMITS)));
        Admission { room, refusals: Arc::new(Semaphore::new(refusals)), served: Arc::default(), limit }
    }

    /// How many more may be served.
    pub(super) fn free(&self) -> usize {
        self.room.available_permits()
    }

    /// The connection limit, for error messages.
    pub(super) fn limit(&self) -> usize {
        self.limit
    }

    /// Returns `None` if the connection must be closed immediately. `closing` is cancelled to evict it.
    pub(super) async fn admit(&self, share: &Share, closing: &CancellationToken) -> Option<Admitted> {
        let of = |s: &Arc<Semaphore>| Arc::clone(s).try_acquire_owned().ok();
        let mut permit = of(&self.room);
        if permit.is_none() && self.served.lock().make_place() {
            let place = timeout(END_TIME + LOOK_INTERVAL, Arc::clone(&self.room).acquire_owned());
            permit = place.await.ok().and_then(Result::ok);
        }
        let is_served = permit.is_some();
        let permit = permit.or_else(|| of(&self.refusals))?;
        let mut served = self.served.lock();
        served.last += 1;
        let number = served.last;
        if is_served {
            let (share, closing) = (share.clone(), closing.clone());
            served.all.insert(number, One { share, idle_since: Instant::now(), closing });
        }
        Some(Admitted { is_served, number, served: Arc::clone(&self.served), _permit: permit })
    }
}

/// The response to a call on an over-limit connection.
pub(super) fn refusal(limit: usize) -> Response<Body> {
    Status::from(Problem::from(NoRoom(limit).report())).into_http()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_kept_for_other_nodes() {
        for (files, places) in [(64, (24, 4, 4)), (1024, (608, 64, 96)), (1 << 20, (10_000, 64, 1024))] {
            let p = Places::of(10_000, files);
            assert_eq!((p.served, p.refused, p.silent), places, "{files}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn beyond_the_limit_connections_are_refused_and_beyond_those_closed() {
        let a = Admission::new(2, REFUSALS_MAX);
        let mut held = Vec::new();
        for i in 0..2 + REFUSALS_MAX {
            let admitted = a.admit(&Share::default(), &CancellationToken::new()).await;
            held.push(admitted.expect("there is room"));
            assert_eq!(held[i].is_served, i < 2, "{i}");
        }
        assert!(a.admit(&Share::default(), &CancellationToken::new()).await.is_none());
        held.clear();
        assert!(a.admit(&Share::default(), &CancellationToken::new()).await.is_some_and(|p| p.is_served));
    }

    #[tokio::test(start_paused = true)]
    async fn where_all_places_are_taken_the_one_that_asked_for_nothing_for_longest_makes_place() {
        let a = Admission::new(3, 0);
        let closing: Vec<CancellationToken> = (0..3).map(|_| CancellationToken::new()).collect();
        let shares: Vec<Share> = (0..3).map(|_| Share::default()).collect();
        let mut held = Vec::new();
        for (share, closing) in shares.iter().zip(&closing) {
            held.push(a.admit(share, closing).await);
        }
        assert!(a.admit(&Share::default(), &CancellationToken::new()).await.is_none(), "all are new");
        tokio::time::advance(IDLE_MIN).await;
        let _call = shares[0].of_call();
        drop(shares[1].of_call());
        let ends = async {
            closing[2].cancelled().await;
            drop(held.pop());
        };
        let (admitted, ()) = tokio::join!(a.admit(&shares[2], &closing[2]), ends);
        assert!(admitted.is_some_and(|p| p.is_served));
        assert!(!closing[0].is_cancelled() && !closing[1].is_cancelled());
    }
}
