//! The ring as clients see it: the owners of each replica slot. Adjacent partitions with the same owner are
//! merged into one range, which the API calls a piece.

use core::ops::RangeInclusive;
use messages::api::PartitionView;
use ring::{Extent, NodeRef, PartitionId, Slot};
use std::collections::BTreeSet;

/// A range of partitions in one replica slot, and the node that holds their replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotRange {
    /// The replica slot.
    pub slot: Slot,
    /// The partitions.
    pub partitions: RangeInclusive<PartitionId>,
    /// The part of the hashed key space that those partitions cover.
    pub extent: Extent,
    /// The node that holds these replicas, if any.
    pub owner: Option<NodeRef>,
    /// Whether the owner responds.
    pub is_live: bool,
}

/// Replaces a partition's members, each given with whether it is live, by exactly `slots` of them. This is
/// for a ring whose number of replicas has changed, because the API keeps the original number of slots.
///
/// A client that counts the live slots then finds a majority exactly if the partition has one. For example, 3
/// live and 2 dead members fill 3 slots with live ones, and 2 live and 3 dead members fill them with dead
/// ones.
///
/// `slots` is the factor of the ring's [`ring::Space`], which is at least 1. An empty list stays empty, and
/// [`merge`] then shows no owner for that partition.
pub fn fit(members: &mut Vec<(NodeRef, bool)>, slots: usize) {
    let distinct: BTreeSet<&(NodeRef, bool)> = members.iter().collect();
    let has_quorum = 2 * distinct.iter().filter(|(_, is_live)| *is_live).count() > distinct.len();
    // The typical members are the live ones if there is a quorum, and otherwise the dead ones. The others get
    // only slots that are left over, and fewer than half. Typical members are repeated to fill the rest.
    let (typical, others): (Vec<_>, Vec<_>) =
        members.iter().copied().partition(|(_, is_live)| *is_live == has_quorum);
    let shown_others = others.len().min(slots.saturating_sub(typical.len())).min((slots - 1) / 2);
    let typical = typical.into_iter().cycle().take(slots - shown_others);
    *members = typical.chain(others.into_iter().take(shown_others)).collect();
}

/// Merges `partitions`, which must be in order, into ranges sorted by slot and extent.
pub fn merge(partitions: &[PartitionView]) -> Vec<SlotRange> {
    let slots = partitions.iter().map(|p| p.members.len()).max().unwrap_or(0);
    let mut out: Vec<SlotRange> = Vec::new();
    for slot in (0..Slot::MAX).take(slots) {
        for p in partitions {
            let member = p.members.get(usize::from(slot));
            let (owner, is_live) = (member.map(|m| m.0), member.is_some_and(|m| m.1));
            match out.last_mut() {
                Some(last)
                    if last.slot == slot
                        && (last.owner, last.is_live) == (owner, is_live)
                        && last.extent.is_followed_by(&p.extent) =>
                {
                    last.extent.hi = p.extent.hi;
                    last.partitions = *last.partitions.start()..=p.partition;
                }
                _ => out.push(SlotRange {
                    slot,
                    partitions: p.partition..=p.partition,
                    extent: p.extent,
                    owner,
                    is_live,
                }),
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring::{NodeId, PartitionId};

    #[test]
    fn any_number_of_slots_shows_whether_the_members_have_a_quorum() {
        for (copies, slots) in
            [1_u8, 3, 4, 5, 7].into_iter().flat_map(|n| [1, 3, 4, 5, 7].map(|slots| (n, slots)))
        {
            for down in 0..=copies {
                let member =
                    |n: u8| (NodeRef { id: NodeId(n.into()), addr: ([127, 0, 0, n], 1).into() }, n >= down);
                let mut members = (0..copies).map(member).collect();
                fit(&mut members, slots);
                let live = members.iter().filter(|(_, is_live)| *is_live).count();
                assert_eq!((members.len(), live > slots / 2), (slots, copies - down > copies / 2));
            }
        }
    }

    #[test]
    fn adjacent_partitions_with_one_owner_are_merged() {
        let node = |n: u8| NodeRef { id: NodeId(n.into()), addr: ([127, 0, 0, n], 1).into() };
        let view = |number: u32, members: &[u8]| PartitionView {
            has_equal_members: true,
            partition: PartitionId(number),
            extent: Extent::new(u128::from(number) * 10, u128::from(number) * 10 + 9),
            members: members.iter().map(|n| (node(*n), true)).collect(),
            leader: None,
        };
        let pieces = merge(&[view(0, &[1, 2]), view(1, &[1, 3]), view(2, &[1, 3])]);
        let short: Vec<_> = pieces.iter().map(|p| (p.slot, p.extent.lo, p.extent.hi, p.owner)).collect();
        assert_eq!(pieces[2].partitions, PartitionId(1)..=PartitionId(2));
        let expected = [(0, 0, 29, 1), (1, 0, 9, 2), (1, 10, 29, 3)];
        assert_eq!(short, expected.map(|(s, lo, hi, n)| (s, lo, hi, Some(node(n)))));
    }
}
