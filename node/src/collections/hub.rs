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

use super::{Collections, News, Trouble};
use crate::task;
use core::fmt::Debug;
use core::time::Duration;
use http::Extensions;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use store::collection::{Revision, Span, Until};
use store::{Fault, Key};
use tokio::time::Instant;

/// Receives live changes. Its methods run under the hub's lock and must not call the hub.
pub(crate) trait Listener: Debug + Send + Sync {
    /// Offers a revision that touches the listener's key range. Returns false if there is no space for it.
    /// `cache` holds work, such as encoding, that other listeners can reuse for this revision.
    fn hear(&self, revision: &Arc<Revision>, made: &mut Extensions) -> bool;

    /// The listener has been unsubscribed. It has received everything up to this revision.
    fn fall_behind(&self, up_to: u64);

    /// Wakes the consumer of the revisions that were accepted.
    fn wake(&self);
}

/// The hubs of a node by collection.
#[derive(Debug, Default)]
pub(super) struct Hubs(Mutex<HashMap<Key, Weak<Hub>>>);

impl Hubs {
    /// Returns a collection's hub. If there is none, starts one at revision `from`.
    pub(super) fn of(&self, collections: &Collections, name: &Key, from: u64) -> Arc<Hub> {
        let mut all = self.0.lock();
        if let Some(hub) = all.get(name).and_then(Weak::upgrade) {
            return hub;
        }
        all.retain(|_, hub| hub.strong_count() > 0);
        let hub = Arc::new(Hub::new(from));
        all.insert(name.clone(), Arc::downgrade(&hub));
        task::spawn(follow(collections.clone(), name.clone(), Arc::downgrade(&hub)));
        hub
    }
}

/// A listener and the key range that it watches.
#[derive(Debug)]
struct Live {
    span: Span,
    /// The listener already has everything up to this revision.
    after: u64,
    listener: Arc<dyn Listener>,
}

/// Subscription IDs, indexed by key range.
#[derive(Debug, Default)]
struct Spans {
    /// Subscriptions to a single key.
    single: HashMap<Key, BTreeSet<u64>>,
    others: BTreeMap<u64, Span>,
}

impl Spans {
    fn add(&mut self, name: u64, span: &Span) {
        if span.until == Until::Itself {
            self.single.entry(span.from.clone()).or_default().insert(name);
        } else {
            self.others.insert(name, span.clone());
        }
    }

    fn remove(&mut self, name: u64, span: &Span) {
        self.others.remove(&name);
        if let Some(all) = self.single.get_mut(&span.from) {
            all.remove(&name);
            if all.is_empty() {
                self.single.remove(&span.from);
            }
        }
    }

    /// The subscriptions that a revision touches. Each occurs once, since a revision changes no key twice.
    fn concerned(&self, revision: &Revision) -> Vec<u64> {
        let keys = || revision.events.iter().map(|e| &e.now.key);
        let others = self.others.iter().filter(|(_, span)| keys().any(|key| span.contains(key)));
        let single = keys().filter_map(|key| self.single.get(key)).flatten();
        single.chain(others.map(|(name, _)| name)).copied().collect()
    }
}

#[derive(Debug)]
struct State {
    /// Everything up to this revision has been delivered.
    up_to: u64,
    live: BTreeMap<u64, Live>,
    spans: Spans,
    last: u64,
    /// When the leader last responded.
    heard: Instant,
}

impl State {
    fn remove(&mut self, name: u64) {
        if let Some(live) = self.live.remove(&name) {
            self.spans.remove(name, &live.span);
        }
    }

    /// Delivers a revision to the listeners whose keys it touches.
    fn tell(&mut self, revision: Revision) {
        let (revision, mut made, mut told) = (Arc::new(revision), Extensions::new(), Vec::new());
        for name in self.spans.concerned(&revision) {
            let Some(live) = self.live.get(&name).filter(|l| l.after < revision.revision) else { continue };
            let listener = Arc::clone(&live.listener);
            if listener.hear(&revision, &mut made) {
                told.push(listener);
            } else {
                listener.fall_behind(revision.revision - 1);
                self.remove(name);
            }
        }
        told.iter().for_each(|listener| listener.wake());
    }
}

/// The shared subscription to one collection.
#[derive(Debug)]
pub(crate) struct Hub(Mutex<State>);

impl Hub {
    fn new(up_to: u64) -> Hub {
        let (live, spans) = (BTreeMap::new(), Spans::default());
        Hub(Mutex::new(State { up_to, live, spans, last: 0, heard: Instant::now() }))
    }

    /// The time since the leader last responded.
    pub(crate) fn silence(&self) -> Duration {
        self.0.lock().heard.elapsed()
    }

    /// Subscribes a listener that has everything up to `after`, and returns the subscription's ID. Returns
    /// `None` if the hub is already past `after`.
    pub(crate) fn join(&self, span: &Span, after: u64, listener: Arc<dyn Listener>) -> Option<u64> {
        let state = &mut *self.0.lock();
        if state.up_to > after {
            return None;
        }
        state.last += 1;
        state.spans.add(state.last, span);
        state.live.insert(state.last, Live { span: span.clone(), after, listener });
        Some(state.last)
    }

    /// Ends a subscription. Returns the revision up to which everything was delivered.
    pub(crate) fn leave(&self, name: u64) -> u64 {
        let state = &mut *self.0.lock();
        state.remove(name);
        state.up_to
    }

    /// Runs `act` with delivery paused, passing the revision up to which everything was delivered.
    pub(crate) fn at_rest<T>(&self, act: impl FnOnce(u64) -> T) -> T {
        let state = self.0.lock();
        act(state.up_to)
    }

    fn give(&self, revisions: Vec<Revision>, up_to: u64) {
        let state = &mut *self.0.lock();
        let before = state.up_to;
        revisions.into_iter().filter(|r| r.revision > before).for_each(|revision| state.tell(revision));
        state.up_to = before.max(up_to);
        state.heard = Instant::now();
    }

    /// Revisions that the hub needs were compacted, so every listener has to catch up on its own.
    fn lose_all(&self, first: u64) {
        let state = &mut *self.0.lock();
        for live in core::mem::take(&mut state.live).into_values() {
            live.listener.fall_behind(state.up_to.max(live.after));
        }
        state.spans = Spans::default();
        state.up_to = state.up_to.max(first.saturating_sub(1));
    }
}

async fn follow(collections: Collections, name: Key, hub: Weak<Hub>) {
    loop {
        let Some(after) = hub.upgrade().map(|hub| hub.0.lock().up_to) else { return };
        // Previous values are always fetched. Watchers that do not want them drop them.
        let changes = collections.changes(&name, after, true).await;
        let Some(now) = hub.upgrade() else { return };
        match changes {
            Ok(News { revisions, up_to }) => now.give(revisions, up_to),
            Err(Trouble::Fault(Fault::Compacted(first))) => now.lose_all(first),
            Err(Trouble::Closed(_)) => return,
            Err(_) => {
                drop(now);
                Collections::pause().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::collection::{Event, Item};
    use store::{LeaseId, Value};

    /// A listener that accepts a limited number of revisions.
    #[derive(Debug)]
    struct Ear {
        room: usize,
        heard: Mutex<Vec<u64>>,
        woken_after: Mutex<Vec<usize>>,
        behind: Mutex<Option<u64>>,
    }

    impl Listener for Ear {
        fn hear(&self, revision: &Arc<Revision>, made: &mut Extensions) -> bool {
            *made.get_or_insert_default::<usize>() += 1;
            let heard = &mut *self.heard.lock();
            let has_room = heard.len() < self.room;
            heard.extend(has_room.then_some(revision.revision));
            has_room
        }

        fn fall_behind(&self, up_to: u64) {
            *self.behind.lock() = Some(up_to);
        }

        fn wake(&self) {
            self.woken_after.lock().push(self.heard.lock().len());
        }
    }

    fn join(hub: &Hub, span: &Span, after: u64, room: usize) -> (Arc<Ear>, u64) {
        let (heard, woken_after, behind) = Default::default();
        let ear = Arc::new(Ear { room, heard, woken_after, behind });
        let name = hub.join(span, after, ear.clone()).expect("the hub is not ahead");
        (ear, name)
    }

    fn revision(number: u64, key: &[u8]) -> Revision {
        let (key, value) = (Key::new(key), Some(Value::bytes(b"v")));
        let now = Item { key, value, created: number, changed: number, puts: 1, lease: LeaseId::NONE };
        Revision { revision: number, events: vec![Event { now, before: None }] }
    }

    #[test]
    fn each_is_told_of_its_keys_and_who_has_left_is_forgotten() {
        let hub = Hub::new(5);
        let one = |key: &[u8]| Span::one(Key::new(key));
        let spans = [one(b"a"), one(b"a"), one(b"b"), Span::prefix(b"a"), Span::all()];
        let all = spans.map(|span| join(&hub, &span, 5, 9));
        let (late, _) = join(&hub, &Span::all(), 6, 9);
        hub.give(vec![revision(6, b"a"), revision(7, b"ab")], 7);
        let told = all.each_ref().map(|(ear, _)| ear.heard.lock().clone());
        assert_eq!(told, [vec![6], vec![6], vec![], vec![6, 7], vec![6, 7]]);
        assert_eq!(*late.heard.lock(), [7], "it already had revision 6");
        assert_eq!(*all[3].0.woken_after.lock(), [1, 2]);
        assert!(hub.join(&Span::all(), 6, late).is_none(), "it would miss revision 7");
        assert!(all.into_iter().all(|(_, name)| hub.leave(name) == 7));
        let state = hub.0.lock();
        assert!(state.live.len() == 1 && state.spans.single.is_empty() && state.spans.others.len() == 1);
    }

    #[test]
    fn who_has_no_room_falls_behind_where_it_has_everything_and_costs_nothing_more() {
        let hub = Hub::new(5);
        let (ear, _) = join(&hub, &Span::prefix(b"a"), 5, 2);
        hub.give((6..=5000).map(|n| revision(n, b"other")).collect(), 5000);
        hub.give((5001..=7000).map(|n| revision(n, b"a")).collect(), 7000);
        assert_eq!(
            (ear.heard.lock().len(), *ear.behind.lock()),
            (2, Some(5002)),
            "catching up must not need earlier revisions, which may be compacted"
        );
        assert!(hub.0.lock().live.is_empty() && hub.0.lock().spans.others.is_empty());
    }
}
