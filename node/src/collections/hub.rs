//! One place in a node that follows a collection, for all who watch it here.
//!
//! A single task asks the leader what has changed, and gives each revision to those whose keys are in it. They share the
//! revision; who has no room for it falls behind, and reads the collection's history.
//!
//! Keeps:
//! 1. Who listens was given everything that has changed in its span up to the hub's revision.
//! 2. The task ends when nobody watches.
//! 3. A change costs those who wait for it, and not all who wait for some single key.
//! 4. Those whom a revision concerns are woken when all of them have it, so that it can leave in few writes.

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

/// Who is given changes as they come. It is called while others wait, and does not call the hub.
pub(crate) trait Listener: Debug + Send + Sync {
    /// Takes a revision that changes something in its span, if it has room. What it makes of it for others of its kind, too,
    /// is left in `made`.
    fn hear(&self, revision: &Arc<Revision>, made: &mut Extensions) -> bool;

    /// It is given nothing any more, and has everything up to this revision.
    fn fall_behind(&self, up_to: u64);

    /// What it heard is to be taken.
    fn wake(&self);
}

/// The hubs of a node by collection.
#[derive(Debug, Default)]
pub(super) struct Hubs(Mutex<HashMap<Key, Weak<Hub>>>);

impl Hubs {
    /// The one of a collection. A new one follows it from that revision on.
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

/// Who listens to what.
#[derive(Debug)]
struct Live {
    span: Span,
    /// It has everything up to here already.
    after: u64,
    listener: Arc<dyn Listener>,
}

/// Who waits for what.
#[derive(Debug, Default)]
struct Spans {
    /// Those of one key.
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

    /// Each of them once, since a revision changes no key twice.
    fn concerned(&self, revision: &Revision) -> Vec<u64> {
        let keys = || revision.events.iter().map(|e| &e.now.key);
        let others = self.others.iter().filter(|(_, span)| keys().any(|key| span.contains(key)));
        let single = keys().filter_map(|key| self.single.get(key)).flatten();
        single.chain(others.map(|(name, _)| name)).copied().collect()
    }
}

#[derive(Debug)]
struct State {
    /// Everything up to here was given to those who listen.
    up_to: u64,
    live: BTreeMap<u64, Live>,
    spans: Spans,
    last: u64,
    /// When the leader has said something last.
    heard: Instant,
}

impl State {
    fn remove(&mut self, name: u64) {
        if let Some(live) = self.live.remove(&name) {
            self.spans.remove(name, &live.span);
        }
    }

    /// Gives a revision to those whom it concerns.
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

/// What follows one collection.
#[derive(Debug)]
pub(crate) struct Hub(Mutex<State>);

impl Hub {
    fn new(up_to: u64) -> Hub {
        let (live, spans) = (BTreeMap::new(), Spans::default());
        Hub(Mutex::new(State { up_to, live, spans, last: 0, heard: Instant::now() }))
    }

    /// How long the leader has said nothing.
    pub(crate) fn silence(&self) -> Duration {
        self.0.lock().heard.elapsed()
    }

    /// Who has everything up to `after` goes on here, if the hub is no further. Its name, if so.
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

    /// Somebody listens no more, and was given everything up to this revision.
    pub(crate) fn leave(&self, name: u64) -> u64 {
        let state = &mut *self.0.lock();
        state.remove(name);
        state.up_to
    }

    /// Does something while nobody is given anything. Everything up to the revision was.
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

    /// The hub lacks something that was forgotten: each watcher is to see for itself.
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
        // Watchers that do not want to see keys as they were leave that out.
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

    /// Hears so many revisions, and no more.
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
        let name = hub.join(span, after, ear.clone()).expect("the hub is no further");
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
        assert_eq!(*late.heard.lock(), [7], "it had the other one");
        assert_eq!(*all[3].0.woken_after.lock(), [1, 2]);
        assert!(hub.join(&Span::all(), 6, late).is_none(), "it would miss one");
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
            "what was before may be forgotten"
        );
        assert!(hub.0.lock().live.is_empty() && hub.0.lock().spans.others.is_empty());
    }
}
