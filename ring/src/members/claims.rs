//! The partitions that a member leads, with their actual members, as it reports them in gossip.
//!
//! Claims change only with leaders and members, so an idle ring does not send them. They travel with every
//! other change of their member's entry, and are therefore compact: about 160 bytes in a ring of three.

use crate::ident::NodeId;
use crate::partition::PartitionId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a member says about the ring's partitions. The default claims none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    /// Whether it has just started, and waits for under-replicated partitions to get their replicas back.
    /// This is unrelated to the restore of a backup.
    pub is_restoring: bool,
    /// The members of all claimed partitions, in ascending order.
    nodes: Vec<NodeId>,
    /// Each set of members, as indexes into `nodes`, with the partitions that have it.
    groups: Vec<(Vec<usize>, PartitionSet)>,
}

impl Claims {
    /// Claims the partitions that are listed for each set of members.
    pub fn new(led: BTreeMap<Vec<NodeId>, Vec<PartitionId>>, is_restoring: bool) -> Claims {
        let nodes = Vec::from_iter(led.keys().flatten().copied().collect::<BTreeSet<_>>());
        let indexes =
            |members: &[NodeId]| members.iter().filter_map(|id| nodes.binary_search(id).ok()).collect();
        let groups =
            led.into_iter().map(|(members, ids)| (indexes(&members), PartitionSet::new(ids))).collect();
        Claims { is_restoring, nodes, groups }
    }

    /// Each set of members with its partitions. Claims come from peers, so a set with an invalid index and
    /// the ids from `partitions` on are left out.
    pub fn groups(&self, partitions: u32) -> impl Iterator<Item = (Vec<NodeId>, Vec<PartitionId>)> {
        self.groups.iter().filter_map(move |(indexes, set)| {
            let members = indexes.iter().map(|i| self.nodes.get(*i).copied()).collect::<Option<_>>()?;
            Some((members, set.below(partitions)))
        })
    }

    /// Whether this partition is claimed.
    pub fn contains(&self, id: PartitionId) -> bool {
        self.groups.iter().any(|(_, set)| set.contains(id))
    }
}

/// A set of partitions, in the shorter of two encodings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum PartitionSet {
    /// The distance of each id from the one before. Most take one byte.
    Gaps(Vec<u32>),
    /// One bit for each id, least significant first.
    Bitmap(Vec<u8>),
}

impl PartitionSet {
    fn new(mut ids: Vec<PartitionId>) -> PartitionSet {
        ids.sort_unstable();
        let bitmap_bytes = ids.last().map_or(0, |last| last.index() / 8 + 1);
        if ids.len() <= bitmap_bytes {
            let mut before = 0;
            return PartitionSet::Gaps(
                ids.iter().map(|id| id.0 - core::mem::replace(&mut before, id.0)).collect(),
            );
        }
        let mut bitmap = vec![0; bitmap_bytes];
        for id in ids {
            bitmap[id.index() / 8] |= 1 << (id.0 % 8);
        }
        PartitionSet::Bitmap(bitmap)
    }

    fn contains(&self, id: PartitionId) -> bool {
        match self {
            PartitionSet::Gaps(gaps) => {
                let mut sum = 0_u64;
                gaps.iter().any(|gap| {
                    sum += u64::from(*gap);
                    sum == u64::from(id.0)
                })
            }
            PartitionSet::Bitmap(bitmap) => {
                bitmap.get(id.index() / 8).is_some_and(|byte| byte & (1 << (id.0 % 8)) != 0)
            }
        }
    }

    fn below(&self, end: u32) -> Vec<PartitionId> {
        match self {
            PartitionSet::Gaps(gaps) => {
                let next = |id: &mut u32, gap: &u32| {
                    *id = id.checked_add(*gap).filter(|id| *id < end)?;
                    Some(PartitionId(*id))
                };
                gaps.iter().scan(0, next).collect()
            }
            PartitionSet::Bitmap(bitmap) => {
                let bits = bitmap.iter().flat_map(|byte| (0..8).map(move |bit| byte & (1 << bit) != 0));
                (0..end).zip(bits).filter(|(_, is_set)| *is_set).map(|(id, _)| PartitionId(id)).collect()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

    #[test]
    fn dense_and_sparse_claims_are_read_back() {
        let led = BTreeMap::from([
            (vec![NodeId(1), NodeId(7)], (0..1024).step_by(3).map(PartitionId).collect()),
            (vec![NodeId(1), NodeId(9)], vec![PartitionId(1), PartitionId(1022)]),
        ]);
        let claims = Claims::new(led.clone(), false);
        assert_matches!(claims.groups[..], [(_, PartitionSet::Bitmap(_)), (_, PartitionSet::Gaps(_))]);
        assert_eq!(claims.groups(1024).collect::<BTreeMap<_, _>>(), led);
        assert!(
            (0..1030)
                .map(PartitionId)
                .all(|id| claims.contains(id) == led.values().any(|ids| ids.contains(&id)))
        );
    }

    #[test]
    fn unknown_partitions_and_members_are_ignored() {
        let groups = vec![
            (vec![0], PartitionSet::Gaps(vec![1, u32::MAX, 1])),
            (vec![0], PartitionSet::Bitmap(vec![0b1111_0010, 0xff])),
            (vec![1], PartitionSet::Gaps(vec![2])),
        ];
        let claims = Claims { is_restoring: false, nodes: vec![NodeId(1)], groups };
        assert_eq!(claims.groups(4).collect::<Vec<_>>(), vec![(vec![NodeId(1)], vec![PartitionId(1)]); 2]);
    }
}
