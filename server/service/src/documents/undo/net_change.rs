//! Merges the events of the revisions to undo into one event for each key.
//!
//! For example, revision 5 changes `a` from 1 to 2 and creates `b`, and revision 8 deletes both. Together
//! they delete `a`, whose previous value is 1, and do nothing to `b`. If a revision 6 that is not to be
//! undone has written `a`, that key has changed.

use super::plan::{owner, records_beside, value_bytes};
use std::collections::BTreeMap;
use store::Key;
use store::collection::KeyEvent;

/// What the revisions so far have done together.
pub(super) struct NetChange {
    /// Whether this is Consul's collection, where a key has several records: its value, its lock and its
    /// metadata. A change of any of them counts as a change of their `owner`, the key.
    is_consul: bool,
    /// In the order of each key's first event.
    events: Vec<KeyEvent>,
    /// The position of each key's event in `events`.
    places: BTreeMap<Key, usize>,
    /// The keys that another revision has changed after their first event, each with its latest known
    /// revision.
    interrupted: BTreeMap<Key, u64>,
}

impl NetChange {
    pub(super) fn new(is_consul: bool) -> NetChange {
        NetChange { is_consul, events: Vec::new(), places: BTreeMap::new(), interrupted: BTreeMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Takes the events of the next revision to undo. Returns those of new keys, which need their previous
    /// values and then [`NetChange::add`], and the bytes by which the values of the other keys have grown.
    pub(super) fn merge(&mut self, events: Vec<KeyEvent>) -> (Vec<KeyEvent>, isize) {
        let (mut new, mut growth) = (Vec::new(), 0);
        for event in events {
            match self.places.get(&event.current.key) {
                Some(place) => {
                    let current = &mut self.events[*place].current;
                    growth += value_bytes(&event.current).cast_signed() - value_bytes(current).cast_signed();
                    *current = event.current;
                }
                None => new.push(event),
            }
        }
        (new, growth)
    }

    pub(super) fn add(&mut self, events: Vec<KeyEvent>) {
        for event in events {
            self.places.insert(event.current.key.clone(), self.events.len());
            self.events.push(event);
        }
    }

    /// Takes the events of a revision that is not to be undone.
    pub(super) fn observe_other(&mut self, events: &[KeyEvent]) {
        for KeyEvent { current, .. } in events {
            let records = records_beside(&current.key, self.is_consul);
            // The event matters if it is of one of its key's records, and one of those has an event to undo.
            if records.contains(&current.key) && records.iter().any(|key| self.places.contains_key(key)) {
                self.interrupted.insert(owner(&current.key, self.is_consul), current.mod_revision);
            }
        }
    }

    /// The events, and the keys that other revisions have changed between them.
    pub(super) fn finish(self) -> (Vec<KeyEvent>, BTreeMap<Key, u64>) {
        let NetChange { is_consul, mut events, interrupted, .. } = self;
        // A key that was created and deleted again needs no undo, unless another revision has changed it too.
        events.retain(|KeyEvent { current, previous }| {
            previous.is_some()
                || current.value.is_some()
                || interrupted.contains_key(&owner(&current.key, is_consul))
        });
        (events, interrupted)
    }
}
