//! How strongly a ring holds its keys: per partition, who is a member and has everything that makes one.
//!
//! Invariants:
//! 1. Only who is named by the newest membership and has it itself counts as a member.
//! 2. A membership that an undecided entry names may already be the one in force: it needs its quorum as well.
//! 3. A member and a filled newcomer that are both gone are two losses: a leader that has noticed neither may name both.

use dht::partition::Partition;
use paxos::{Command, Membership};
use ring::{NodeId, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// The strength of a ring.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Strength {
    /// The fewest members that any partition has beyond its quorum; negative if one has none.
    pub spare_min: i64,
    /// A partition that has not as many members as there should be, or no leader, if there is one.
    pub gap: Option<String>,
    /// A partition whose replicas do not all know the same members, if there is one.
    pub mixed: Option<String>,
}

impl Strength {
    /// Whether every partition has its members and a leader, and all of them know of each other.
    pub fn is_settled(&self) -> bool {
        self.gap.is_none() && self.mixed.is_none()
    }

    /// The strength of `nodes` without those in `without`, each partition of which should have `members`.
    pub fn of<'a>(
        nodes: &[(NodeId, Vec<&'a Partition>)],
        without: &BTreeSet<NodeId>,
        count: u32,
        members: usize,
    ) -> Strength {
        let mut held: BTreeMap<PartitionId, Vec<(NodeId, &'a Partition)>> = BTreeMap::new();
        for (node, partitions) in nodes {
            for p in partitions {
                held.entry(p.id).or_default().push((*node, p));
            }
        }
        let mut out = Strength { spare_min: i64::MAX, gap: None, mixed: None };
        for id in (0..count).map(PartitionId) {
            let all = held.get(&id).map_or(&[][..], Vec::as_slice);
            let newest: Option<&Membership> =
                all.iter().map(|(_, p)| p.log.members()).max_by_key(|m| m.index);
            let Some(newest) = newest else {
                out.gap = Some(format!("nobody has {id}"));
                out.spare_min = -1;
                continue;
            };
            let is_there = |n: &NodeId| !without.contains(n);
            let has = |n: NodeId| all.iter().any(|(of, p)| *of == n && p.log.members().index == newest.index);
            let there = newest.nodes.iter().filter(|n| is_there(&n.id) && has(n.id)).count();
            let leads = |(n, p): &&(NodeId, &Partition)| is_there(n) && p.log.serves();
            let leaders = all.iter().filter(leads).count();
            if there < members || newest.nodes.len() != there {
                out.gap = Some(format!("{id} has {there} of {members} members, {newest:?}"));
            } else if leaders == 0 {
                // One that was outbid and has not heard it may still think that it leads.
                out.gap = Some(format!("{id} has no leader"));
            }
            if all.iter().any(|(_, p)| p.log.members().index != newest.index) || there < newest.nodes.len() {
                out.mixed = Some(format!("{id}: not all know of {newest:?}"));
            }
            let spare = i64::try_from(there).unwrap_or(0) - i64::try_from(newest.quorum()).unwrap_or(0);
            let is_gone = |n: &NodeId| !is_there(n) || nodes.iter().all(|(of, _)| of != n);
            let filled = all.iter().flat_map(|(_, p)| p.log.newcomers()).map(|n| n.id);
            let gone: BTreeSet<NodeId> =
                filled.filter(|n| there < newest.nodes.len() && is_gone(n)).collect();
            out.spare_min = out.spare_min.min(spare - i64::try_from(gone.len()).unwrap_or(0));
            for next in all.iter().flat_map(|(_, p)| proposed(p)) {
                let there =
                    next.nodes.iter().filter(|n| is_there(&n.id) && all.iter().any(|(of, _)| *of == n.id));
                let spare =
                    i64::try_from(there.count()).unwrap_or(0) - i64::try_from(next.quorum()).unwrap_or(0);
                out.spare_min = out.spare_min.min(spare);
            }
        }
        out
    }
}

/// The memberships that a replica knows of and does not know to be decided.
fn proposed(p: &Partition) -> impl Iterator<Item = Membership> + '_ {
    p.log.undecided().filter_map(|(index, entry)| match &entry.command {
        Command::Members(nodes) => Some(Membership { index, nodes: nodes.clone() }),
        Command::Lead | Command::Apply(_) => None,
    })
}
