//! The catalog: this node's copy of the registered services, from which DNS and Consul's API answer.
//!
//! One task loads the collection and then follows its changes. Another makes a linearizable read of the collection's revision twice a
//! second. Once the copy has reached that revision, it is known to have been current when the read began, which gives its *age*.
//! If there is no quorum to load from, the first copy and its age come from a stale read of any replica. That age is unknown if the
//! replica was read from disk and has not reached a quorum since.
//!
//! Invariants:
//! 1. A [`View`] is the collection at one revision, and has every change that was acknowledged more than [`View::age`] ago.
//! 2. The view that [`Catalog::sync`] returns has every change that was acknowledged before the call (as with Raft's ReadIndex).
//! 3. The copy is kept through any loss of the quorum. A node that has left its ring offers none.
//!
//! The catalog reads with the node's own permissions. Protocols authorize their callers.

use super::snapshot::Snapshot;
use crate::collections::{CollectionError, Collections, Stale, WatchBatch};
use core::convert::Infallible;
use core::future::pending;
use core::time::Duration;
use formats::discovery::COLLECTION;
use messages::Failure;
use messages::api::Phase;
use parking_lot::Mutex;
use runtime::event_loop::PROBE_KEY;
use runtime::task;
use std::sync::{Arc, Once};
use store::collection::{KeyRange, Projection, RangeQuery};
use store::{Key, StoreError};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, warn};

/// The most memory for instances: about 130,000 of them without tags.
pub const CATALOG_BYTES_MAX: usize = 64 << 20;
/// The time between two reads that confirm the copy.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);
/// The age at which the copy counts as stale. It is longer than an ordinary failover.
pub const STALE_AFTER: Duration = Duration::from_secs(2);
/// How long [`Catalog::sync`] waits for a quorum and for the copy. It is longer than [`RECOVERY_GRACE`].
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// How long removals are held back after an outage. A leader of release 0.3 that had no quorum expires all leases when it has one
/// again, and every service would be missing until its `kvnode register` has written it again.
const RECOVERY_GRACE: Duration = Duration::from_secs(3);
/// The least time between two grace periods, and between two attempts to complete a copy that did not fit.
const RELOAD_INTERVAL: Duration = Duration::from_secs(30);
/// The most keys of a stale read that starts the copy. More cannot fit into [`CATALOG_BYTES_MAX`].
const SEED_KEYS_MAX: u64 = 200_000;
/// The pause between two such reads, and the time that a quorum gets before a copy of unknown age is taken.
const SEED_INTERVAL: Duration = Duration::from_secs(1);
const ERROR_BACKOFF: Duration = Duration::from_millis(100);

/// The services as this node knows them.
#[derive(Clone, Debug)]
pub struct View {
    /// The services.
    pub snapshot: Arc<Snapshot>,
    /// The time since they were last known to be current. [`Duration::MAX`] if that is unknown.
    pub age: Duration,
}

impl View {
    /// Whether the node has lost contact with a quorum, so that changes may be missing.
    pub fn is_stale(&self) -> bool {
        self.age > STALE_AFTER
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Freshness {
    /// When the copy was last known to be current.
    confirmed_at: Option<Instant>,
    /// When it was last confirmed after having been stale.
    recovered_at: Option<Instant>,
    /// Whether the first copy came from a replica that did not know its age.
    is_seed_age_unknown: bool,
}

impl Freshness {
    /// `None` if the copy must not be used.
    fn age(self) -> Option<Duration> {
        self.confirmed_at.map(|at| at.elapsed()).or(self.is_seed_age_unknown.then_some(Duration::MAX))
    }
}

/// A node's copy of the services.
#[derive(Debug)]
pub struct Catalog {
    collections: Collections,
    name: Key,
    started: Once,
    /// `None` until it is loaded, and while a copy from another history is replaced.
    snapshot: watch::Sender<Option<Arc<Snapshot>>>,
    freshness: Mutex<Freshness>,
}

impl Catalog {
    pub(crate) fn new(collections: Collections) -> Catalog {
        Catalog {
            collections,
            name: Key::new(COLLECTION.as_bytes()),
            started: Once::new(),
            snapshot: watch::Sender::new(None),
            freshness: Mutex::default(),
        }
    }

    /// Starts to keep the copy, until the node stops. A node without DNS and without Consul clients never does.
    pub fn start(self: &Arc<Catalog>) {
        self.started.call_once(|| {
            let catalog = Arc::clone(self);
            task::spawn(async move {
                tokio::select! {
                    () = catalog.replicate() => {}
                    () = catalog.confirm_periodically() => {}
                    never = catalog.seed() => match never {},
                }
            });
        });
    }

    /// The copy as it is, without any communication.
    pub fn last_known(&self) -> Option<View> {
        // In this order, the snapshot is at least as new as the confirmation.
        let age = self.freshness.lock().age()?;
        Some(View { snapshot: self.snapshot.borrow().clone()?, age })
    }

    /// A linearizable read of the services. It costs one small read at the leader.
    pub async fn sync(self: &Arc<Catalog>) -> Result<View, CollectionError> {
        self.start();
        let unavailable = CollectionError::Failure(Failure::Unavailable { waited: SYNC_TIMEOUT });
        let snapshot = timeout(SYNC_TIMEOUT, self.confirm()).await.unwrap_or(Err(unavailable))?;
        Ok(View { snapshot, age: Duration::ZERO })
    }

    /// The copy if it is no older than `age_max`, and else a linearizable read.
    pub async fn read_stale(self: &Arc<Catalog>, age_max: Duration) -> Result<View, CollectionError> {
        let known = || self.last_known().filter(|view| view.age <= age_max);
        let first_copy = async {
            loop {
                self.wait_for(|_| known().is_some()).await;
                if let Some(view) = known() {
                    return view;
                }
            }
        };
        tokio::select! {
            biased;
            view = first_copy => Ok(view),
            current = self.sync() => current,
        }
    }

    /// Waits until the copy satisfies `condition`, and returns it.
    pub async fn wait_for(&self, condition: impl Fn(&Snapshot) -> bool) -> Arc<Snapshot> {
        let mut changes = self.snapshot.subscribe();
        loop {
            let current = changes.borrow_and_update().clone();
            if let Some(snapshot) = current.filter(|snapshot| condition(snapshot)) {
                return snapshot;
            }
            // It cannot fail: `self` holds the sender.
            let _ = changes.changed().await;
        }
    }

    /// Reads the collection's revision at the leader, and waits until the copy has reached it.
    async fn confirm(&self) -> Result<Arc<Snapshot>, CollectionError> {
        let (began, known) = (Instant::now(), self.snapshot.borrow().as_ref().map_or(0, |s| s.revision()));
        let probe = RangeQuery {
            projection: Projection::Count,
            ..RangeQuery::of(KeyRange::one(Key::new(PROBE_KEY)))
        };
        let revision = self.collections.page(&self.name, &probe).await?.revision;
        if revision < known {
            // After a forced recovery, or in another ring. `replicate` loads the collection again.
            self.snapshot.send_replace(None);
        }
        let snapshot = self.wait_for(|snapshot| snapshot.revision() >= revision).await;
        let freshness = &mut *self.freshness.lock();
        if freshness.confirmed_at.is_some_and(|at| at.elapsed() > STALE_AFTER) {
            freshness.recovered_at = Some(Instant::now());
        }
        freshness.confirmed_at = freshness.confirmed_at.max(Some(began));
        Ok(snapshot)
    }

    async fn confirm_periodically(&self) {
        loop {
            let next = Instant::now() + CONFIRM_INTERVAL;
            match timeout(SYNC_TIMEOUT, self.confirm()).await {
                Ok(Err(CollectionError::Closed(_))) => return,
                Ok(Err(CollectionError::Failure(Failure::NotReady { phase: Phase::Left }))) => {
                    *self.freshness.lock() = Freshness::default();
                }
                Ok(_) | Err(_) => {}
            }
            sleep_until(next).await;
        }
    }

    async fn replicate(&self) {
        let mut last_grace = None;
        loop {
            match self.load().await {
                Ok(snapshot) => {
                    let revision = snapshot.revision();
                    self.snapshot.send_replace(Some(Arc::new(snapshot)));
                    let mut changes = self.snapshot.subscribe();
                    tokio::select! {
                        () = self.follow(revision, &mut last_grace) => {}
                        _ = changes.wait_for(Option::is_none) => {}
                    }
                }
                Err(error) => debug!(?error, "cannot load the service catalog"),
            }
            sleep(ERROR_BACKOFF).await;
        }
    }

    /// Until there is a copy, tries to take one from any replica.
    async fn seed(&self) -> Infallible {
        let range = RangeQuery { limit: SEED_KEYS_MAX, ..RangeQuery::of(KeyRange::all()) };
        let started = Instant::now();
        while self.snapshot.borrow().is_none() {
            let began = Instant::now();
            if let Ok(Stale { value: listing, age }) =
                self.collections.list_stale(&self.name, &range, None).await
                && (age.is_some() || started.elapsed() >= SEED_INTERVAL)
                && !listing.has_more
            {
                let mut snapshot = Snapshot::new(listing.revision, CATALOG_BYTES_MAX);
                listing.items.iter().for_each(|item| snapshot.apply(item));
                self.snapshot.send_if_modified(|current| {
                    let is_first = current.is_none();
                    if is_first {
                        *current = Some(Arc::new(snapshot));
                        let confirmed_at = age.and_then(|age| began.checked_sub(age));
                        let is_seed_age_unknown = confirmed_at.is_none();
                        *self.freshness.lock() =
                            Freshness { confirmed_at, recovered_at: None, is_seed_age_unknown };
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
    async fn load(&self) -> Result<Snapshot, CollectionError> {
        let mut range = RangeQuery::of(KeyRange::all());
        let mut page = self.collections.page(&self.name, &range).await?;
        let mut snapshot = Snapshot::new(page.revision, CATALOG_BYTES_MAX);
        range.revision = page.revision;
        loop {
            page.items.iter().for_each(|item| snapshot.apply(item));
            let Some(from) = page.next.take().filter(|_| snapshot.is_complete()) else { break };
            range.span.from = from;
            page = self.collections.page(&self.name, &range).await?;
        }
        if !snapshot.is_complete() {
            let fix = "remove instances or tags from the collection 'services'";
            warn!(
                fix,
                "the services exceed {} MiB, so DNS omits some and Consul's API fails",
                CATALOG_BYTES_MAX >> 20
            );
        }
        Ok(snapshot)
    }

    /// Applies the changes after a revision. Returns when the collection must be loaded again.
    async fn follow(&self, mut after: u64, last_grace: &mut Option<Instant>) {
        let loaded_at = Instant::now();
        loop {
            let batch = match self.collections.changes(&self.name, after, false).await {
                Ok(batch) => batch,
                Err(CollectionError::Store(StoreError::Compacted(_))) => return,
                Err(_) => {
                    sleep(ERROR_BACKOFF).await;
                    continue;
                }
            };
            let has_removals =
                batch.revisions.iter().flat_map(|r| &r.events).any(|e| e.current.value.is_none());
            if has_removals
                && self.is_recovering()
                && last_grace.is_none_or(|at| at.elapsed() > RELOAD_INTERVAL)
            {
                *last_grace = Some(Instant::now());
                return sleep(RECOVERY_GRACE).await;
            }
            if batch.up_to > after {
                self.apply(&batch);
                after = batch.up_to;
            }
            let is_complete = self.snapshot.borrow().as_ref().is_some_and(|snapshot| snapshot.is_complete());
            if !is_complete && loaded_at.elapsed() > RELOAD_INTERVAL {
                return;
            }
        }
    }

    /// Whether an outage has just ended.
    fn is_recovering(&self) -> bool {
        let Freshness { confirmed_at, recovered_at, .. } = *self.freshness.lock();
        confirmed_at.is_some_and(|at| at.elapsed() > STALE_AFTER)
            || recovered_at.is_some_and(|at| at.elapsed() < RECOVERY_GRACE)
    }

    /// Changes a clone, so that lookups do not wait for a large batch.
    fn apply(&self, batch: &WatchBatch) {
        let Some(mut next) = self.snapshot.borrow().as_deref().cloned() else { return };
        for revision in &batch.revisions {
            next.advance(revision.revision);
            revision.events.iter().for_each(|event| next.apply(&event.current));
        }
        next.advance(batch.up_to);
        // `confirm` may have discarded the copy meanwhile.
        self.snapshot.send_modify(|current| *current = current.is_some().then(|| Arc::new(next)));
    }
}
