//! Finds the items in which replicas differ, by listing the slices whose hashes were not equal.
//!
//! One member of each group of equal replicas sends a *listing* of the slice's items. The work is bounded,
//! because a replica that is wrong keeps serving meanwhile.
//!
//! The leader's comparison of the replicas calls `include` for each slice whose hashes differ, and then sets
//! `listers`. In each *round*, it requests their listings from `next_cursor` on, and passes them to `add`. An
//! *item* is one piece of state, such as a key, and a `DigestCursor` both names an item and marks a position.
//! The `items` that are found go into the operator's report.

use messages::verify::DifferingItem;
use ring::{NodeId, NodeRef};
use std::collections::{BTreeMap, VecDeque};
use store::digest::Listing;
use store::{DigestCursor, ItemState};

/// The most slices that are examined.
const SLICES_MAX: usize = 4;
/// The size of one listing, which has to arrive within a round on a slow link.
pub(super) const LISTING_BYTES_MAX: usize = 32 << 10;
/// The size limit of the items in one report.
const ITEMS_BYTES_MAX: usize = 64 << 10;
/// The examination ends when listings were missing this often.
const FAILURES_MAX: u32 = 4;

/// The bounds of a slice. `None` is the start or the end of the state.
#[derive(Debug)]
struct SliceBounds {
    from: Option<Box<DigestCursor>>,
    until: Option<Box<DigestCursor>>,
}

#[derive(Debug, Default)]
pub(super) struct Examination {
    /// What has yet to be listed.
    slices: VecDeque<SliceBounds>,
    /// One member of each group, once the hashes are complete.
    pub(super) listers: Vec<NodeRef>,
    pub(super) items: Vec<DifferingItem>,
    items_bytes: usize,
    /// Whether other items may differ too.
    pub(super) has_gaps: bool,
    failures: u32,
}

impl Examination {
    /// Notes a slice whose hashes differ.
    pub(super) fn include(&mut self, from: Option<Box<DigestCursor>>, until: Option<Box<DigestCursor>>) {
        if self.slices.len() < SLICES_MAX {
            self.slices.push_back(SliceBounds { from, until });
        } else {
            self.has_gaps = true;
        }
    }

    /// Where the next listing begins, if the examination is under way. The inner `None` is the start of the
    /// state.
    pub(super) fn next_cursor(&self) -> Option<&Option<Box<DigestCursor>>> {
        // The hashes are still being compared.
        if self.listers.is_empty() {
            return None;
        }
        self.slices.front().map(|slice| &slice.from)
    }

    /// Ends the examination, and marks its list of items as incomplete.
    pub(super) fn give_up(&mut self) {
        self.slices.clear();
        self.has_gaps = true;
    }

    /// Compares the listings of one round. Returns false if one is missing.
    pub(super) fn add(&mut self, listings: &BTreeMap<NodeId, Listing>) -> bool {
        let listings: Option<Vec<&Listing>> =
            self.listers.iter().map(|node| listings.get(&node.id)).collect();
        let Some(listings) = listings else {
            self.failures += 1;
            if self.failures >= FAILURES_MAX {
                self.give_up();
            }
            return false;
        };
        let Some(slice) = self.slices.pop_front() else { return true };
        // Listings are limited in size, so a replica with an additional item ends its listing earlier than
        // the others. Only the range that all listings cover is compared.
        let end = listings.iter().filter_map(|listing| listing.next.as_ref()).chain(&slice.until).min();
        for item in differences(&listings, end.map(|end| &**end)) {
            self.items_bytes += item.wire_bytes();
            if self.items_bytes > ITEMS_BYTES_MAX {
                self.give_up();
                return true;
            }
            self.items.push(item);
        }
        // A listing has ended before the slice does, so the rest is listed in another round.
        if end != slice.until.as_ref() {
            // Damaged keys may be out of order, and must not make this a loop.
            if end > slice.from.as_ref() {
                self.slices.push_front(SliceBounds { from: end.cloned(), until: slice.until.clone() });
            } else {
                self.has_gaps = true;
            }
        }
        true
    }
}

/// The items before `end` that are not the same in all listings.
fn differences(listings: &[&Listing], end: Option<&DigestCursor>) -> Vec<DifferingItem> {
    let mut all: BTreeMap<&DigestCursor, Vec<Option<&ItemState>>> = BTreeMap::new();
    for (nth, listing) in listings.iter().enumerate() {
        for (name, state) in listing.items.iter().filter(|(name, _)| end.is_none_or(|end| name < end)) {
            all.entry(name).or_insert_with(|| vec![None; listings.len()])[nth] = Some(state);
        }
    }
    all.retain(|_, states| states.windows(2).any(|pair| pair[0] != pair[1]));
    all.into_iter().map(|(name, states)| reported(name, states)).collect()
}

/// An item for the report. Keys and values of the ring's own collection are blanked, because it has the
/// users' credentials.
fn reported(name: &DigestCursor, states: Vec<Option<&ItemState>>) -> DifferingItem {
    let mut item =
        DifferingItem { name: name.clone(), states: states.into_iter().map(Option::<&_>::cloned).collect() };
    if name.collection.is_ring_collection() {
        item.name.key = store::Key::new(b"");
        item.states.iter_mut().flatten().for_each(|state| (state.hash, state.value) = (0, None));
    }
    item
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::{Key, Value};

    fn listing(collection: &Key, text: &str) -> Listing {
        let name = DigestCursor { collection: collection.clone(), key: Key::new(b"k"), ..Default::default() };
        let state = ItemState { hash: 1, first_field: 2, value_bytes: 3, value: Some(Value::string(text)) };
        Listing { items: vec![(name, state)], next: None }
    }

    #[test]
    fn a_difference_in_the_rings_own_collection_shows_neither_key_nor_value() {
        for (collection, is_shown) in
            [(Key::new(b"jobs"), true), (Key::new(store::key::RING_COLLECTION), false)]
        {
            let [item] = &differences(&[&listing(&collection, "a"), &listing(&collection, "b")], None)[..]
            else {
                panic!("one item differs")
            };
            assert_eq!(item.name.key == Key::new(b"k"), is_shown);
            assert_eq!(item.states.iter().flatten().any(|state| state.value.is_some()), is_shown);
        }
    }
}
