//! Keeps this node's copy of one collection up to date.
//!
//! One task loads the collection and then follows its changes. Another *confirms* the copy: it makes a
//! linearizable read of the collection's revision at short intervals. Once the copy has reached that
//! revision, it is known to have been current when the read began, which gives its age. If there is no quorum
//! to load from, the first copy and its age come from a stale read of any replica. That copy is the *seed*
//! here, which is unrelated to join addresses. Its age is unknown if the replica was read from disk and has
//! not reached a quorum since.
//!
//! Invariants:
//! 1. The copy is the collection at one revision, and has every change that was acknowledged more than its
//!    age ago.
//! 2. The copy that [`Follower::sync`] returns has every change that was acknowledged before the call (as
//!    with Raft's ReadIndex).
//! 3. The copy is kept through any loss of the quorum. A node that has left its ring, or is closed to the
//!    collection, offers none.

use crate::collections::{CollectionError, Collections, Stale, WatchBatch};
use crate::error::collection_error;
use core::future::pending;
use core::time::Duration;
use futures_util::stream::{FuturesUnordered, StreamExt};
use messages::Failure;
use messages::api::Phase;
use parking_lot::Mutex;
use proto::error::ApiError;
use ring::RingId;
use runtime::event_loop::PROBE_KEY;
use runtime::peer::Peers;
use std::sync::Arc;
use store::collection::{CollectionItem, KeyRange, Projection, RangeQuery};
use store::{Key, StoreError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

/// How many reads that confirm the copy may overlap. In sequence, reads at a distant leader would let the
/// copy age by twice their time.
const CONFIRMATIONS_MAX: usize = 3;
/// The age at which the copy counts as stale. It is longer than an ordinary failover.
pub const STALE_AFTER: Duration = Duration::from_secs(2);
/// How long [`Follower::sync`] waits for a quorum and for the copy.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// The least time between two attempts to complete a copy that did not fit.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
/// The most keys of a stale read that starts the copy. The collections admit fewer.
const SEED_KEYS_MAX: u64 = 400_000;
/// The pause between two such reads. A seed of unknown age is accepted only after this time, in which a load
/// from a quorum may succeed.
const SEED_INTERVAL: Duration = Duration::from_secs(1);
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The form in which a collection is kept.
pub(crate) trait Contents: Clone {
    const COLLECTION: &[u8];
    /// The time between two reads that confirm the copy.
    const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

    fn new(revision: u64) -> Self;
    fn revision(&self) -> u64;
    /// Whether every key has fitted into the copy's limits. If not, it is loaded again from time to time.
    fn is_complete(&self) -> bool;
    /// Called when a copy has been loaded that is not complete.
    fn warn_incomplete() {}
    /// Moves to a revision, and applies these items of it.
    fn update<'a>(&mut self, revision: u64, items: impl IntoIterator<Item = &'a CollectionItem>);
}

#[derive(Clone, Copy, Debug, Default)]
struct Freshness {
    /// When the copy was last known to be current.
    confirmed_at: Option<Instant>,
    /// Whether the first copy came from a replica that did not know its age.
    is_seed_age_unknown: bool,
}

impl Freshness {
    /// `None` if the copy must not be used, and `Duration::MAX` if its age is unknown.
    fn age(self) -> Option<Duration> {
        self.confirmed_at.map(|at| at.elapsed()).or(self.is_seed_age_unknown.then_some(Duration::MAX))
    }
}

/// A node's copy of one collection.
#[derive(Debug)]
pub(crate) struct Follower<C> {
    collections: Collections,
    name: Key,
    /// `None` until it is loaded, and while a copy from another history is replaced. It also notifies when
    /// the copy stops being stale.
    contents: watch::Sender<Option<Arc<C>>>,
    freshness: Mutex<Freshness>,
    /// Tells which ring the node is in. `kvnode dissolve` changes that while the process runs.
    peers: Option<Arc<Peers>>,
    /// The ring of the last read.
    ring: Mutex<Option<RingId>>,
}

impl<C: Contents> Follower<C> {
    pub(crate) fn new(collections: Collections, peers: Option<Arc<Peers>>) -> Follower<C> {
        Follower {
            collections,
            name: Key::new(C::COLLECTION),
            contents: watch::Sender::new(None),
            freshness: Mutex::default(),
            peers,
            ring: Mutex::default(),
        }
    }

    /// Keeps the copy until the node stops.
    pub(crate) async fn run(&self) {
        tokio::select! {
            () = self.replicate() => {}
            () = self.confirm_periodically() => {}
            never = self.seed() => never,
        }
    }

    /// The copy and its age, without any communication.
    pub(crate) fn last_known(&self) -> Option<(Arc<C>, Duration)> {
        // In this order, the contents are at least as new as the confirmation.
        let age = self.freshness.lock().age()?;
        Some((self.contents.borrow().clone()?, age))
    }

    /// A linearizable read. It costs one small read at the leader.
    pub(crate) async fn sync(&self) -> Result<Arc<C>, ApiError> {
        let unavailable = CollectionError::Failure(Failure::Unavailable { waited: SYNC_TIMEOUT });
        let confirmed = timeout(SYNC_TIMEOUT, self.confirm()).await.unwrap_or(Err(unavailable));
        confirmed.map_err(|e| collection_error(&self.name, e))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<Arc<C>>> {
        self.contents.subscribe()
    }

    /// The collection's revision at its leader. It reads `PROBE_KEY`, by which metrics tell it from a
    /// client's read.
    pub(crate) async fn latest_revision(&self) -> Result<u64, CollectionError> {
        let probe = RangeQuery {
            projection: Projection::Count,
            ..RangeQuery::of(KeyRange::one(Key::new(PROBE_KEY)))
        };
        Ok(self.collections.page(&self.name, &probe).await?.revision)
    }

    pub(crate) async fn has_keys(&self) -> Result<bool, CollectionError> {
        let first = RangeQuery { projection: Projection::Keys, limit: 1, ..RangeQuery::of(KeyRange::all()) };
        Ok(!self.collections.list(&self.name, &first).await?.items.is_empty())
    }

    /// Waits until the copy satisfies `condition`, and returns it.
    async fn wait_for(&self, condition: impl Fn(&C) -> bool) -> Arc<C> {
        let mut changes = self.contents.subscribe();
        loop {
            let current = changes.borrow_and_update().clone();
            if let Some(contents) = current.filter(|contents| condition(contents)) {
                return contents;
            }
            // It cannot fail: `self` holds the sender.
            let _ = changes.changed().await;
        }
    }

    /// Whether the node has moved to another ring since the last call.
    fn has_changed_ring(&self) -> bool {
        let Some(now) = self.peers.as_ref().and_then(|peers| peers.ring()) else { return false };
        self.ring.lock().replace(now).is_some_and(|before| before != now)
    }

    /// Reads the collection's revision at the leader, and waits until the copy has reached it.
    async fn confirm(&self) -> Result<Arc<C>, CollectionError> {
        let (began, known) = (Instant::now(), self.contents.borrow().as_ref().map_or(0, |s| s.revision()));
        let revision = self.latest_revision().await?;
        if self.has_changed_ring() || revision < known {
            // After a forced recovery, or in another ring. `replicate` loads the collection again.
            self.contents.send_replace(None);
        }
        let contents = self.wait_for(|contents| contents.revision() >= revision).await;
        let was_current = {
            let freshness = &mut *self.freshness.lock();
            let was_current = freshness.confirmed_at.is_some_and(|at| at.elapsed() <= STALE_AFTER);
            freshness.confirmed_at = freshness.confirmed_at.max(Some(began));
            was_current
        };
        if !was_current {
            // This wakes those who wait for a copy that is not stale.
            self.contents.send_modify(|_| {});
        }
        Ok(contents)
    }

    async fn confirm_periodically(&self) {
        let (mut reads, mut next) = (FuturesUnordered::new(), Instant::now());
        loop {
            let confirmed = tokio::select! {
                () = sleep_until(next), if reads.len() < CONFIRMATIONS_MAX => {
                    next = Instant::now() + C::CONFIRM_INTERVAL;
                    reads.push(timeout(SYNC_TIMEOUT, self.confirm()));
                    continue;
                }
                Some(confirmed) = reads.next() => confirmed,
            };
            match confirmed {
                // The node has stopped.
                Ok(Err(CollectionError::Closed(_))) => return,
                Ok(Err(CollectionError::Failure(
                    Failure::NotReady { phase: Phase::Left } | Failure::Closed(_),
                ))) => {
                    // Without an age, the copy is no longer offered (invariant 3).
                    *self.freshness.lock() = Freshness::default();
                }
                // After any other failure or a timeout, the copy just grows older.
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Loads the collection and follows it. It starts over when `follow` gives up, or `confirm` discards the
    /// copy.
    async fn replicate(&self) {
        loop {
            match self.load().await {
                Ok(contents) => {
                    let revision = contents.revision();
                    self.contents.send_replace(Some(Arc::new(contents)));
                    let mut changes = self.contents.subscribe();
                    tokio::select! {
                        () = self.follow(revision) => {}
                        _ = changes.wait_for(Option::is_none) => {}
                    }
                }
                Err(error) => debug!(?error, collection = ?self.name, "cannot load a collection"),
            }
            sleep(ERROR_BACKOFF).await;
        }
    }

    /// Until there is a copy, tries to take one of any age from any replica. It never returns, because that
    /// would end `run`.
    async fn seed(&self) -> ! {
        let range = RangeQuery { limit: SEED_KEYS_MAX, ..RangeQuery::of(KeyRange::all()) };
        let started = Instant::now();
        while self.contents.borrow().is_none() {
            let began = Instant::now();
            if let Ok(Stale { value: listing, age }) =
                self.collections.list_stale(&self.name, &range, None).await
                && (age.is_some() || started.elapsed() >= SEED_INTERVAL)
                && !listing.has_more
            {
                let mut contents = C::new(listing.revision);
                contents.update(listing.revision, &listing.items);
                self.contents.send_if_modified(|current| {
                    let is_first = current.is_none();
                    if is_first {
                        *current = Some(Arc::new(contents));
                        let confirmed_at = age.and_then(|age| began.checked_sub(age));
                        let is_seed_age_unknown = confirmed_at.is_none();
                        *self.freshness.lock() = Freshness { confirmed_at, is_seed_age_unknown };
                    }
                    is_first
                });
                break;
            }
            sleep(SEED_INTERVAL).await;
        }
        pending().await
    }

    /// Reads the whole collection at one revision, page by page.
    async fn load(&self) -> Result<C, CollectionError> {
        if self.has_changed_ring() {
            self.contents.send_replace(None);
        }
        let mut range = RangeQuery::of(KeyRange::all());
        let mut page = self.collections.page(&self.name, &range).await?;
        let mut contents = C::new(page.revision);
        range.revision = page.revision;
        loop {
            contents.update(range.revision, &page.items);
            let Some(from) = page.next.take() else { break };
            range.span.from = from;
            page = self.collections.page(&self.name, &range).await?;
        }
        if !contents.is_complete() {
            C::warn_incomplete();
        }
        Ok(contents)
    }

    /// Applies the changes after a revision. Returns when the collection must be loaded again.
    async fn follow(&self, mut after: u64) {
        let loaded_at = Instant::now();
        loop {
            // This is a long poll. `false` leaves out the keys' previous values.
            let batch = match self.collections.changes(&self.name, after, false).await {
                Ok(batch) => batch,
                Err(CollectionError::Store(StoreError::Compacted(_))) => return,
                Err(_) => {
                    sleep(ERROR_BACKOFF).await;
                    continue;
                }
            };
            if batch.up_to > after {
                self.apply(&batch);
                after = batch.up_to;
            }
            let is_complete = self.contents.borrow().as_ref().is_some_and(|contents| contents.is_complete());
            if !is_complete && loaded_at.elapsed() > RELOAD_INTERVAL {
                return;
            }
        }
    }

    /// Changes a clone, so that lookups do not wait for a large batch.
    fn apply(&self, batch: &WatchBatch) {
        let Some(mut next) = self.contents.borrow().as_deref().cloned() else { return };
        for revision in &batch.revisions {
            next.update(revision.revision, revision.events.iter().map(|event| &event.current));
        }
        next.update(batch.up_to, []);
        // `confirm` may have discarded the copy meanwhile.
        self.contents.send_modify(|current| *current = current.is_some().then(|| Arc::new(next)));
    }
}
