//! `X-Consul-Index` of the catalog: one number for the revisions of its two collections, `services` (the
//! field `entries`) and the registry.
//!
//! The index is `entries + weight * (registry - 1)`. In a new ring the weight is 1, so that the index has at
//! most 14 digits. In a ring from an earlier release the weight stays 2^24, so that the index does not fall.
//!
//! A blocking query sends the index of its last response, and waits only if the client has seen the result's
//! last change. While the revisions are *small*, an index can be split into the two again to find that out.
//! Otherwise they are *large*, as those from the clock are, and a result has only one valid index at a time:
//! that of its last change, or of the floor. Neither of those revisions ever falls, so an equal sum shows
//! that both are the same.
//!
//! Invariants:
//! 1. The index of a response is that of revisions at which its content was current.
//! 2. After a change, a client gets a higher index than it has sent, unless this node is behind that index.
//! 3. The index rises with each revision, up to the highest that a ring can have.

use service::discovery::Revisions;
use store::first_version::VersionScale;

const REGISTRY_WEIGHT: u64 = 1 << 24;
/// The registry's later revisions count once, so that the indexes of a restored ring are still exact in a
/// double.
const WEIGHTED_REVISIONS_MAX: u64 = 1 << 27;

/// The indexes of one result. `now` has the catalog's current revisions, and `changed_at` those since which
/// the result has not changed, as far as this node knows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Indexing {
    weight: u64,
    now: Revisions,
    changed_at: Revisions,
    floor: Revisions,
}

impl Indexing {
    pub(crate) fn new(now: Revisions, changed_at: Revisions, floor: Revisions) -> Indexing {
        // Revisions of the short scale are those of a new ring.
        let is_short = [now.entries, now.registry].map(VersionScale::of) == [VersionScale::Short; 2];
        Indexing { weight: if is_short { 1 } else { REGISTRY_WEIGHT }, now, changed_at, floor }
    }

    /// The index of these revisions. They start at 1, so with an unused registry it is that of `services`.
    fn of(self, revisions: Revisions) -> u64 {
        let registry = revisions.registry.saturating_sub(1);
        let weighted = registry.min(WEIGHTED_REVISIONS_MAX) * (self.weight - 1);
        weighted.saturating_add(registry).saturating_add(revisions.entries)
    }

    fn has_large_revisions(self) -> bool {
        self.now.entries > self.weight || self.now.registry > WEIGHTED_REVISIONS_MAX
    }

    /// Revisions since which the result has not changed. They are the same at all nodes with this floor.
    fn agreed(self) -> Revisions {
        Revisions {
            entries: self.changed_at.entries.max(self.floor.entries),
            registry: self.changed_at.registry.max(self.floor.registry),
        }
    }

    /// The lowest revisions among the states up to now that have this index. For example, with the weight
    /// 2^24, the index `5 + 2 * 2^24` gives revision 5 of `services` and revision 3 of the registry.
    fn least(self, index: u64) -> Option<Revisions> {
        // Several states may have the same sum. That with the highest revision of the registry has the lowest
        // of `services`, and the reverse.
        let registry_max = self.now.registry.min(index.checked_sub(1)? / self.weight + 1);
        let entries = index - registry_max.saturating_sub(1) * self.weight;
        let registry = index.saturating_sub(self.now.entries).div_ceil(self.weight).saturating_add(1);
        (entries <= self.now.entries).then_some(Revisions { entries, registry })
    }

    /// Whether a client with this index has certainly seen the result's last change.
    fn includes_last_change(self, index: u64) -> bool {
        if self.has_large_revisions() {
            return index == self.of(self.agreed());
        }
        self.least(index).is_some_and(|least| {
            least.entries >= self.changed_at.entries && least.registry >= self.changed_at.registry
        })
    }

    /// Whether this ring cannot have issued the index yet, which may then be from an earlier ring. Before its
    /// feature level was raised to 3, a ring gave the plain sum, and clients may still have such an index.
    fn is_in_future(self, index: u64) -> bool {
        index > self.of(self.now)
            || index < self.weight && index > Indexing { weight: 1, ..self }.of(self.now)
    }

    /// Whether a query with this index waits for the next change.
    pub(crate) fn blocks(self, index: u64) -> bool {
        self.includes_last_change(index) || self.is_in_future(index)
    }

    /// Whether a query that does not block may have seen the last change nevertheless. A large index cannot
    /// be split, so any that is high enough may be from after that change.
    pub(crate) fn is_uncertain(self, index: u64) -> bool {
        self.has_large_revisions() && index >= self.of(self.changed_at)
    }

    /// The index for a client that has sent `index`. That is `index` itself if the client has seen the last
    /// change. Otherwise it is normally the agreed index, which is the same at all nodes with this floor.
    pub(crate) fn answer(self, index: u64) -> u64 {
        let last_change = self.of(self.agreed());
        let is_new = last_change > index || index > self.of(self.now);
        if self.includes_last_change(index) {
            index
        } else if self.has_large_revisions() || is_new {
            last_change
        } else {
            // The client has missed a change, but the agreed index would not exceed its own (invariant 2).
            self.of(self.now)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up_to(last: Revisions) -> impl Iterator<Item = Revisions> {
        (1..=last.entries)
            .flat_map(move |entries| (1..=last.registry).map(move |registry| Revisions { entries, registry }))
    }

    fn all(weight: u64) -> impl Iterator<Item = Indexing> {
        up_to(Revisions { entries: 5, registry: 5 }).flat_map(move |now| {
            up_to(now).map(move |changed_at| Indexing { weight, now, changed_at, floor: changed_at })
        })
    }

    #[test]
    fn a_query_blocks_exactly_if_every_state_with_its_index_includes_the_last_change() {
        for indexing in [5, REGISTRY_WEIGHT].into_iter().flat_map(all) {
            let Indexing { now, changed_at, .. } = indexing;
            assert!(!indexing.blocks(0) && indexing.blocks(1 << 63));
            for index in up_to(now).map(|state| indexing.of(state)) {
                let is_certain = up_to(now).filter(|state| indexing.of(*state) == index).all(|state| {
                    state.entries >= changed_at.entries && state.registry >= changed_at.registry
                });
                let answer = indexing.answer(index);
                assert_eq!(indexing.blocks(index), is_certain, "{indexing:?} {index}");
                assert!(if is_certain { answer == index } else { answer > index }, "{indexing:?} {index}");
                assert!(indexing.blocks(answer), "{indexing:?} {index}");
            }
        }
    }

    /// The revisions of a ring that is created in 2048.
    const NEW: u64 = 49_000_000_000_000;
    const RESTORED: u64 = 2_500_000_000 << 20;
    /// The revisions of old rings, and after their restore, their salvage and the highest restore.
    const STARTS: [u64; 6] = [
        0,
        REGISTRY_WEIGHT - 2,
        WEIGHTED_REVISIONS_MAX - 2,
        RESTORED,
        1 << 52,
        store::restore::RESTORED_VERSION_MAX,
    ];

    fn first_answer(at: Revisions) -> u64 {
        Indexing::new(at, at, at).answer(0)
    }

    #[test]
    fn at_any_revisions_a_query_blocks_until_its_own_result_changes() {
        let starts = || STARTS.into_iter().chain([NEW]);
        for (entries, registry) in starts().flat_map(|a| starts().map(move |b| (a, b))) {
            let raise =
                |at: Revisions| Revisions { entries: at.entries + entries, registry: at.registry + registry };
            let floor = raise(Revisions { entries: 1, registry: 1 });
            for Indexing { now, changed_at, .. } in all(REGISTRY_WEIGHT) {
                let indexing = Indexing::new(raise(now), raise(changed_at), floor);
                let current = indexing.answer(0);
                assert_eq!(indexing.answer(u64::MAX), current);
                for seen in up_to(changed_at) {
                    let (index, is_current) = (first_answer(raise(seen)), seen == changed_at);
                    assert_eq!(indexing.blocks(index), is_current, "{indexing:?} {seen:?}");
                    assert_eq!((indexing.answer(index), current > index), (current, !is_current));
                }
            }
        }
    }

    #[test]
    fn the_index_rises_with_a_restore_and_stays_exact_in_a_double() {
        let of = |start| first_answer(Revisions { entries: start + 1, registry: start + 1 });
        assert!(STARTS.map(of).is_sorted_by(|a, b| a < b));
        assert!(of(RESTORED) < 1 << 53);
    }

    #[test]
    fn the_index_of_a_new_ring_has_14_digits_and_rises_if_either_collection_gets_long_revisions() {
        let of = |entries, registry| first_answer(Revisions { entries, registry });
        assert!(of(NEW, NEW) < 10_u64.pow(14));
        assert!(of(NEW, NEW) < of(RESTORED, NEW).min(of(NEW, RESTORED)));
        assert!(of(RESTORED, NEW).max(of(NEW, RESTORED)) < of(RESTORED, RESTORED));
    }

    #[test]
    fn an_index_from_before_the_upgrade_hides_no_change_of_the_registry() {
        for indexing in all(REGISTRY_WEIGHT).filter(|indexing| indexing.changed_at.registry > 1) {
            assert!(up_to(indexing.now).all(|state| !indexing.blocks(state.entries + state.registry - 1)));
        }
    }
}
