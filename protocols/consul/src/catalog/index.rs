//! `X-Consul-Index` of the catalog: one number for the revisions of its two collections.
//!
//! It is a weighted sum. While the revision of `services` is below the registry's weight, an index names one pair of revisions. Otherwise
//! nodes can reach it through different changes, and only what all those pairs include counts as seen.
//!
//! Invariants:
//! 1. The index of a response is that of revisions at which its content was current.
//! 2. After a change, a client gets a higher index than it has sent, unless this node is behind that.

use service::discovery::Revisions;

/// Indexes stay exact in a double for 500 million changes of the registry.
const REGISTRY_WEIGHT: u64 = 1 << 24;

/// The indexes of one result.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Indexing {
    weight: u64,
    now: Revisions,
    changed_at: Revisions,
}

impl Indexing {
    /// Until the ring `is_upgraded`, clients also take their indexes to nodes of release 0.4, which add the revisions.
    pub(crate) fn new(is_upgraded: bool, now: Revisions, changed_at: Revisions) -> Indexing {
        Indexing { weight: if is_upgraded { REGISTRY_WEIGHT } else { 1 }, now, changed_at }
    }

    /// Revisions start at 1, so with an unused registry this is the revision of `services`.
    fn of(self, revisions: Revisions) -> u64 {
        revisions.registry.saturating_sub(1).saturating_mul(self.weight).saturating_add(revisions.entries)
    }

    /// The lowest revisions among the states up to now that have this index.
    fn least(self, index: u64) -> Option<Revisions> {
        let registry_max = self.now.registry.min(index.checked_sub(1)? / self.weight + 1);
        let entries = index - registry_max.saturating_sub(1) * self.weight;
        let registry = index.saturating_sub(self.now.entries).div_ceil(self.weight).saturating_add(1);
        (entries <= self.now.entries).then_some(Revisions { entries, registry })
    }

    fn includes_last_change(self, index: u64) -> bool {
        self.least(index).is_some_and(|least| {
            least.entries >= self.changed_at.entries && least.registry >= self.changed_at.registry
        })
    }

    /// Whether no release can have issued this index yet. It may be from an earlier ring.
    fn is_in_future(self, index: u64) -> bool {
        index > self.of(self.now)
            || index < self.weight && index > Indexing { weight: 1, ..self }.of(self.now)
    }

    /// Whether a query with this index waits for the next change.
    pub(crate) fn blocks(self, index: u64) -> bool {
        self.includes_last_change(index) || self.is_in_future(index)
    }

    /// Whether a query that does not block may have seen the last change nevertheless.
    pub(crate) fn is_uncertain(self, index: u64) -> bool {
        self.now.entries > self.weight && index >= self.of(self.changed_at)
    }

    /// The index for a client that has sent `index`. Unless that is still valid, it is the same at all nodes with this `floor`.
    pub(crate) fn answer(self, index: u64, floor: Revisions) -> u64 {
        let changed_at = Revisions {
            entries: self.changed_at.entries.max(floor.entries),
            registry: self.changed_at.registry.max(floor.registry),
        };
        let (agreed, last_change) = (Indexing { changed_at, ..self }, self.of(changed_at));
        let is_new = last_change > index || index > self.of(self.now);
        if self.includes_last_change(index) {
            index
        } else if is_new && self.weight > 1 && agreed.includes_last_change(last_change) {
            last_change
        } else {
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
        up_to(Revisions { entries: 5, registry: 5 })
            .flat_map(move |now| up_to(now).map(move |changed_at| Indexing { weight, now, changed_at }))
    }

    #[test]
    fn a_query_blocks_exactly_if_every_state_with_its_index_includes_the_last_change() {
        for indexing in [1, 3, REGISTRY_WEIGHT].into_iter().flat_map(all) {
            let Indexing { now, changed_at, .. } = indexing;
            assert!(!indexing.blocks(0) && indexing.blocks(u64::MAX));
            for index in up_to(now).map(|state| indexing.of(state)) {
                let is_certain = up_to(now).filter(|state| indexing.of(*state) == index).all(|state| {
                    state.entries >= changed_at.entries && state.registry >= changed_at.registry
                });
                let answer = indexing.answer(index, changed_at);
                assert_eq!(indexing.blocks(index), is_certain, "{indexing:?} {index}");
                assert!(if is_certain { answer == index } else { answer > index }, "{indexing:?} {index}");
                assert!(indexing.blocks(answer), "{indexing:?} {index}");
            }
        }
    }

    #[test]
    fn an_index_from_before_the_upgrade_hides_no_change_of_the_registry() {
        for indexing in all(REGISTRY_WEIGHT).filter(|indexing| indexing.changed_at.registry > 1) {
            assert!(up_to(indexing.now).all(|state| !indexing.blocks(state.entries + state.registry - 1)));
        }
    }
}
