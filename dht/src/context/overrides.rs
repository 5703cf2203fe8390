//! This node's knowledge of the placement overrides of all partitions.
//!
//! An override is decided in its partition's log, so only that partition's replicas have it. Leaders announce
//! theirs periodically, so that every node finds and reports the right members. The copy here is only a hint:
//! a leader refreshes it from its replica before acting on it.

use messages::balance::PlacementOverride;
use ring::{NodeId, PartitionId, Time};
use std::collections::BTreeMap;

/// The latest known override of each partition that has one or recently had one, with the time at which this
/// node last heard it. An entry without members says that the override has ended.
#[derive(Debug, Default)]
pub(crate) struct Overrides {
    known: BTreeMap<PartitionId, (PlacementOverride, Time)>,
    version: u64,
}

impl Overrides {
    /// The members that override a partition's computed placement. Empty if there is no override.
    pub(crate) fn members(&self, id: PartitionId) -> &[NodeId] {
        self.known.get(&id).map_or(&[], |(known, _)| &known.members)
    }

    /// Increases whenever the members of an override may have changed. A repeated announcement is no change.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &PlacementOverride> {
        self.known.values().map(|(known, _)| known)
    }

    /// Records an announcement, unless one from a later index of the partition's log is known.
    pub(crate) fn on_announced(&mut self, now: Time, announced: PlacementOverride) {
        if self.known.get(&announced.partition).is_none_or(|(known, _)| known.index <= announced.index) {
            self.set(now, announced);
        }
    }

    /// Records an override without comparing log indexes, as a leader does with that of its own replica.
    pub(crate) fn set(&mut self, now: Time, new: PlacementOverride) {
        self.version += u64::from(self.members(new.partition) != new.members);
        self.known.insert(new.partition, (new, now));
    }

    pub(crate) fn clear(&mut self) {
        self.expire(|_| true);
    }

    /// Forgets the overrides whose last announcement is too old.
    pub(crate) fn expire(&mut self, is_expired: impl Fn(Time) -> bool) {
        let count = self.known.len();
        self.known.retain(|_, (_, at)| !is_expired(*at));
        self.version += u64::from(self.known.len() < count);
    }
}
