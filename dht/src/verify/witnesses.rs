//! Decides which replicas of a partition are right, after a comparison has sorted them into *groups* with
//! equal hashes. `judge` then has the others repaired.
//!
//! A majority alone is not enough, because a replica that was copied from another has whatever damage its
//! source had. Each replica therefore reports its provenance: it is a copy of some node's replica, it is
//! *independent* of the others, or that is unknown. Independent replicas do not suffer the same damage, so
//! their agreement shows that they are right. A group's witnesses are the different independent replicas that
//! its members are, or were copied from. If no group is known to be right, the partition is disputed, and
//! nothing is repaired.
//!
//! For example, A and B agree, and C differs from them. If all three are independent, two witnesses stand
//! against one, and C is repaired. If B is a copy of A, each group has one witness, and the partition is
//! disputed.
//!
//! Invariant: a replica whose provenance is in doubt adds no witness. That can turn a repair into a dispute,
//! but never the reverse.

use messages::verify::Provenance;
use ring::{NodeId, NodeRef};
use std::collections::BTreeSet;

/// Replicas whose hashes are all equal.
pub(super) type Group = Vec<(NodeRef, Provenance)>;

pub(super) fn contains(group: &Group, id: NodeId) -> bool {
    group.iter().any(|(node, _)| node.id == id)
}

/// The number of a group's witnesses, which is at least one. Each independent member is one. A copy depends
/// on its source:
///
/// - The source is independent and in this group: the two count once.
/// - The source is independent and in another group: one of the two has changed since the copy was made, so
///   the copy counts.
/// - The source is not known to be independent: it may itself be a copy of a replica in this group, so the
///   copy does not count.
fn witnesses(group: &Group, all: &[Group]) -> usize {
    let is_independent =
        |id| all.iter().flatten().any(|(node, from)| node.id == id && *from == Provenance::Independent);
    let origins = group.iter().filter_map(|(node, provenance)| match *provenance {
        Provenance::Independent => Some(node.id),
        Provenance::CopyOf(source) => is_independent(source).then_some(source),
        Provenance::Unknown => None,
    });
    origins.collect::<BTreeSet<_>>().len().max(1)
}

/// Whether the first group, which is the largest, is known to be right: it is a quorum with more witnesses
/// than any other group, or it has all `members` of the partition, so that no replica can contradict it.
pub(super) fn is_first_proven(groups: &[Group], members: usize, quorum: usize) -> bool {
    let Some((first, others)) = groups.split_first() else { return false };
    // Without another group, a replica that has not reported could still be one witness against the first.
    let witnesses_against = others.iter().map(|group| witnesses(group, groups)).max().unwrap_or(1);
    first.len() == members || (first.len() >= quorum && witnesses(first, groups) > witnesses_against)
}

/// The members of a wrong group at which its damage may have begun: its independent replicas or, if it has
/// none, those that are not known to be copies of another member of the group.
pub(super) fn origins_of_damage(group: &Group) -> impl Iterator<Item = NodeRef> {
    let has_independent = group.iter().any(|(_, provenance)| *provenance == Provenance::Independent);
    let is_origin = move |provenance| match provenance {
        Provenance::Independent => true,
        Provenance::CopyOf(source) => !has_independent && !contains(group, source),
        Provenance::Unknown => !has_independent,
    };
    group.iter().filter(move |(_, provenance)| is_origin(*provenance)).map(|(node, _)| *node)
}
