//! The watch hub: one subscription per node and collection, shared by all local watchers.
//!
//! A single task long-polls the leader for changes and fans each revision out to the listeners whose keys it
//! touches. Listeners share the revision. One whose buffer is full falls behind and catches up from history.
//!
//! Invariants:
//! 1. A listener has received every change in its key range up to the hub's revision.
//! 2. The task ends when no watcher is left.
//! 3. Single-key watchers are indexed by key, so a change costs nothing for those of other keys.
//! 4. Listeners are woken only after all of them have the revision, so that it goes out in few writes.

use super::changes::WatchBatch;
use super::{CollectionError, Collections};
use crate::watcher_count::WatcherCount;
use core::fmt::Debug;
use core::time::Duration;
use http::Extensions;
use parking_lot::Mutex;
use runtime::task;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use store::collection::{KeyRange, RangeEnd, RevisionEvents};
use store::{Key, StoreError};
use tokio::time::Instant;

/// Receives live changes. Its methods run under the hub's lock and must not call the hub.
pub trait WatchListener: Debug + Send + Sync {
    /// Offers a revision that touches the listener's key range. Returns false if there is no space for it.
    /// `cache` holds work, such as encoding, that other listeners can reuse for this revision.
    fn on_revision(&self, revision: &Arc<RevisionEvents>, cache: &mut Extensions) -> bool;

    /// The listener has been unsubscribed. It has received everything up to this revision.
    fn fall_behind(&self, up_to: u64);

    /// Wakes the consumer of the revisions that were accepted.
    fn wake(&self);
}

/// The hubs of a node by collection.
#[derive(Debug, Default)]
pub(super) struct WatchHubs(Mutex<HashMap<Key, Weak<WatchHub>>>);

impl WatchHubs {
    /// Returns a collection's hub. If there is none, starts one at revision `from`.
    pub(super) fn get_or_start(&self, collections: &Collections, name: &Key, from: u64) -> Arc<WatchHub> {
        let mut all = self.0.lock();
        if let Some(hub) = all.get(name).and_then(Weak::upgrade) {
            return hub;
        }
        all.retain(|_, hub| hub.strong_count() > 0);
        let hub = Arc::new(WatchHub::new(from));
        all.insert(name.clone(), Arc::downgrade(&hub));
        task::spawn(poll_leader(collections.clone(), name.clone(), Arc::downgrade(&hub)));
        hub
    }

    /// The number of watchers of all collections but the ring's own.
    pub(super) fn watchers(&self) -> u64 {
        let all = self.0.lock();
        let hubs =
            all.iter().filter(|(name, _)| !name.is_ring_collection()).filter_map(|(_, hub)| hub.upgrade());
        hubs.map(|hub| hub.watchers.get()).sum()
    }
}

/// A listener and the key range that it watches.
#[derive(Debug)]
struct Subscription {
    span: KeyRange,
    /// The listener already has everything up to this revision.
    after: u64,
    listener: Arc<dyn WatchListener>,
}

/// Subscription IDs, indexed by key range.
#[derive(Debug, Default)]
struct SubscriptionIndex {
    /// Subscriptions to a single key.
    single: HashMap<Key, BTreeSet<u64>>,
    ranges: BTreeMap<u64, KeyRange>,
}

impl SubscriptionIndex {
    fn add(&mut self, id: u64, span: &KeyRange) {
        if span.until == RangeEnd::SingleKey {
            self.single.entry(span.from.clone()).or_default().insert(id);
        } else {
            self.ranges.insert(id, span.clone());
        }
    }

    fn remove(&mut self, id: u64, span: &KeyRange) {
        self.ranges.remove(&id);
        if let Some(all) = self.single.get_mut(&span.from) {
            all.remove(&id);
            if all.is_empty() {
                self.single.remove(&span.from);
            }
        }
    }

    /// The subscriptions that a revision touches. Each occurs once, since a revision changes no key twice.
    fn matching(&self, revision: &RevisionEvents) -> Vec<u64> {
        let keys = || revision.events.iter().map(|e| &e.current.key);
        let others = self.ranges.iter().filter(|(_, span)| keys().any(|key| span.contains(key)));
        let single = keys().filter_map(|key| self.single.get(key)).flatten();
        single.chain(others.map(|(id, _)| id)).copied().collect()
    }
}

#[derive(Debug)]
struct HubState {
    /// Everything up to this revision has been delivered.
    up_to: u64,
    subscriptions: BTreeMap<u64, Subscription>,
    index: SubscriptionIndex,
    last_id: u64,
    /// When the leader last responded.
    last_response: Instant,
}

impl HubState {
    fn remove(&mut self, id: u64) {
        if let Some(subscription) = self.subscriptions.remove(&id) {
            self.index.remove(id, &subscription.span);
        }
    }

    /// Delivers a revision to the listeners whose keys it touches.
    fn notify(&mut self, revision: RevisionEvents) {
        let (revision, mut cache, mut notified) = (Arc::new(revision), Extensions::new(), Vec::new());
        for id in self.index.matching(&revision) {
            let Some(subscription) = self.subscriptions.get(&id).filter(|l| l.after < revision.revision)
            else {
                continue;
            };
            let listener = Arc::clone(&subscription.listener);
            if listener.on_revision(&revision, &mut cache) {
                notified.push(listener);
            } else {
                listener.fall_behind(revision.revision - 1);
                self.remove(id);
            }
        }
        notified.iter().for_each(|listener| listener.wake());
    }
}

/// The shared subscription to one collection.
#[derive(Debug)]
pub struct WatchHub {
    state: Mutex<HubState>,
    /// Counts its watchers, both the subscribed ones and those that are catching up from history.
    pub(super) watchers: WatcherCount,
}

impl WatchHub {
    pub(super) fn new(up_to: u64) -> WatchHub {
        let (subscription, spans) = (BTreeMap::new(), SubscriptionIndex::default());
        let state = Mutex::new(HubState {
            up_to,
            subscriptions: subscription,
            index: spans,
            last_id: 0,
            last_response: Instant::now(),
        });
        WatchHub { state, watchers: WatcherCount::default() }
    }

    /// The time since the leader last responded.
    pub fn since_last_response(&self) -> Duration {
        self.state.lock().last_response.elapsed()
    }

    /// Subscribes a listener that has everything up to `after`, and returns the subscription's ID. Returns
    /// `None` if the hub is already past `after`.
    pub(super) fn subscribe(
        &self,
        span: &KeyRange,
        after: u64,
        listener: Arc<dyn WatchListener>,
    ) -> Option<u64> {
        let state = &mut *self.state.lock();
        if state.up_to > after {
            return None;
        }
        state.last_id += 1;
        state.index.add(state.last_id, span);
        state.subscriptions.insert(state.last_id, Subscription { span: span.clone(), after, listener });
        Some(state.last_id)
    }

    /// Ends a subscription. Returns the revision up to which everything was delivered.
    pub(super) fn unsubscribe(&self, id: u64) -> u64 {
        let state = &mut *self.state.lock();
        state.remove(id);
        state.up_to
    }

    /// Runs `act` with delivery paused, passing the revision up to which everything was delivered.
    pub fn with_delivery_paused<T>(&self, act: impl FnOnce(u64) -> T) -> T {
        let state = self.state.lock();
        act(state.up_to)
    }

    fn publish(&self, revisions: Vec<RevisionEvents>, up_to: u64) {
        let state = &mut *self.state.lock();
        let before = state.up_to;
        revisions.into_iter().filter(|r| r.revision > before).for_each(|revision| state.notify(revision));
        state.up_to = before.max(up_to);
        state.last_response = Instant::now();
    }

    /// Revisions that the hub needs were compacted, so every listener has to catch up on its own. `first` is
    /// the oldest revision that is left.
    fn on_compacted(&self, first: u64) {
        let state = &mut *self.state.lock();
        for subscription in core::mem::take(&mut state.subscriptions).into_values() {
            subscription.listener.fall_behind(state.up_to.max(subscription.after));
        }
        state.index = SubscriptionIndex::default();
        state.up_to = state.up_to.max(first.saturating_sub(1));
    }
}

/// The hub's task. It holds the hub only between polls, so that it ends with the last watcher (invariant 2).
async fn poll_leader(collections: Collections, name: Key, hub: Weak<WatchHub>) {
    loop {
        let Some(after) = hub.upgrade().map(|hub| hub.state.lock().up_to) else { return };
        // Previous values are always fetched. Watchers that do not want them drop them.
        let changes = collections.changes(&name, after, true).await;
        let Some(live_hub) = hub.upgrade() else { return };
        match changes {
            Ok(WatchBatch { revisions, up_to }) => live_hub.publish(revisions, up_to),
            Err(CollectionError::Store(StoreError::Compacted(first))) => live_hub.on_compacted(first),
            // The node has stopped. The hub acts as the node, so it meets no limit and lacks no permission.
            Err(CollectionError::Closed(_)) => return,
            Err(_) => {
                drop(live_hub);
                Collections::back_off().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::collection::{CollectionItem, KeyEvent};
    use store::{LeaseId, Value};

    /// A listener that accepts a limited number of revisions.
    #[derive(Debug)]
    struct TestListener {
        capacity: usize,
        received: Mutex<Vec<u64>>,
        woken_after: Mutex<Vec<usize>>,
        behind: Mutex<Option<u64>>,
    }

    impl WatchListener for TestListener {
        fn on_revision(&self, revision: &Arc<RevisionEvents>, cache: &mut Extensions) -> bool {
            *cache.get_or_insert_default::<usize>() += 1;
            let log = &mut *self.received.lock();
            let has_space = log.len() < self.capacity;
            log.extend(has_space.then_some(revision.revision));
            has_space
        }

        fn fall_behind(&self, up_to: u64) {
            *self.behind.lock() = Some(up_to);
        }

        fn wake(&self) {
            self.woken_after.lock().push(self.received.lock().len());
        }
    }

    fn join(hub: &WatchHub, span: &KeyRange, after: u64, capacity: usize) -> (Arc<TestListener>, u64) {
        let (log, woken_after, behind) = Default::default();
        let listener = Arc::new(TestListener { capacity, received: log, woken_after, behind });
        let id = hub.subscribe(span, after, listener.clone()).expect("the hub is not ahead");
        (listener, id)
    }

    fn revision(number: u64, key: &[u8]) -> RevisionEvents {
        let (key, value) = (Key::new(key), Some(Value::bytes(b"v")));
        let current = CollectionItem {
            key,
            value,
            create_revision: number,
            mod_revision: number,
            version: 1,
            lease: LeaseId::NONE,
        };
        RevisionEvents { revision: number, events: vec![KeyEvent { current, previous: None }] }
    }

    #[test]
    fn listeners_get_only_their_keys_and_unsubscribing_cleans_up() {
        let hub = WatchHub::new(5);
        let one = |key: &[u8]| KeyRange::one(Key::new(key));
        let spans = [one(b"a"), one(b"a"), one(b"b"), KeyRange::prefix(b"a"), KeyRange::all()];
        let all = spans.map(|span| join(&hub, &span, 5, 9));
        let (late, _) = join(&hub, &KeyRange::all(), 6, 9);
        hub.publish(vec![revision(6, b"a"), revision(7, b"ab")], 7);
        let notified = all.each_ref().map(|(listener, _)| listener.received.lock().clone());
        assert_eq!(notified, [vec![6], vec![6], vec![], vec![6, 7], vec![6, 7]]);
        assert_eq!(*late.received.lock(), [7], "it already had revision 6");
        assert_eq!(*all[3].0.woken_after.lock(), [1, 2]);
        assert!(hub.subscribe(&KeyRange::all(), 6, late).is_none(), "it would miss revision 7");
        assert!(all.into_iter().all(|(_, id)| hub.unsubscribe(id) == 7));
        let state = hub.state.lock();
        assert!(
            state.subscriptions.len() == 1 && state.index.single.is_empty() && state.index.ranges.len() == 1
        );
    }

    #[test]
    fn a_full_listener_falls_behind_at_its_last_complete_revision() {
        let hub = WatchHub::new(5);
        let (listener, _) = join(&hub, &KeyRange::prefix(b"a"), 5, 2);
        hub.publish((6..=5000).map(|n| revision(n, b"other")).collect(), 5000);
        hub.publish((5001..=7000).map(|n| revision(n, b"a")).collect(), 7000);
        assert_eq!(
            (listener.received.lock().len(), *listener.behind.lock()),
            (2, Some(5002)),
            "catching up must not need earlier revisions, which may be compacted"
        );
        assert!(hub.state.lock().subscriptions.is_empty() && hub.state.lock().index.ranges.is_empty());
    }
}
