//! Decides what happens after a partition's leader has compared the hashes of its replicas: which replicas
//! are trusted from now on, and which are replaced from a snapshot. `leader` calls [`Judge::conclude`] at the
//! end of each comparison.
//!
//! The largest group of replicas that agree is *proven* right if it has all members, or a quorum with more
//! witnesses than any other group (see `witnesses`).
//!
//! - If a group is proven, its copies are *confirmed*: each counts as a witness of its own from then on. A
//!   *verdict* orders the replicas of the other groups to be replaced.
//! - Otherwise a difference is a *dispute*, and nothing is replaced until an operator's *choice* names the
//!   replica to keep.
//!
//! For example, A, B and C all differ, and the operator chooses A. The next comparison ends with a verdict
//! against B, the one after it with a verdict against C, and the third finds all equal, which ends the
//! choice.
//!
//! Invariant: a choice replaces one replica at a time, and only while all live members have their records.
//! The chosen replica may lag and need decided entries from the others, but a replica answers nothing while
//! it is being replaced.

use super::alarms::Alarms;
use super::comparison::{Comparison, can_compare};
use super::witnesses::{Group, contains, is_first_proven, origins_of_damage};
use crate::context::Context;
use crate::partition::Partition;
use core::time::Duration;
use messages::verify::{
    ComparedReplica, ComparisonState, DifferenceReport, Divergence, Provenance, Verdict, VerifyMessage,
};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::BTreeMap;

/// How long a choice waits for each replica that it replaces.
const CHOICE_STEP_TIMEOUT: Duration = Duration::from_mins(10);

/// The replica that an operator has chosen in a dispute.
#[derive(Debug)]
struct Choice {
    node: NodeId,
    until: Time,
    /// The replacements that it may still order, so that it ends even if a replica keeps differing.
    steps_left: usize,
}

#[derive(Debug, Default)]
pub(super) struct Judge {
    choices: BTreeMap<PartitionId, Choice>,
    /// The confirmations that have yet to be sent to each member. Each has a partition, and the number of the
    /// last request for hashes (the *round*), by which the member recognises the comparison.
    confirmations: BTreeMap<NodeRef, Vec<(PartitionId, u64)>>,
}

impl Judge {
    /// Notes that an operator has chosen to keep the replica of `node`. The next comparisons carry that out.
    pub(super) fn choose(&mut self, ctx: &Context, p: &Partition, node: NodeId) {
        // That is enough to replace each member twice.
        let steps_left = 2 * p.log.members().nodes.len();
        self.choices.insert(p.id, Choice { node, until: ctx.now + CHOICE_STEP_TIMEOUT, steps_left });
    }

    /// Sends the confirmations, and drops the choices that have expired or are no longer needed.
    pub(super) fn maintain(&mut self, ctx: &mut Context, is_needed: impl Fn(&PartitionId) -> bool) {
        self.choices.retain(|id, choice| is_needed(id) && ctx.now < choice.until);
        for (node, rounds) in core::mem::take(&mut self.confirmations) {
            ctx.send(node, VerifyMessage::Confirmed(rounds).into());
        }
    }

    /// Judges a finished comparison, tells all nodes of any difference and verdict, and returns the
    /// partition's state. `Pending` makes the leader compare it again, to check a repair or to continue a
    /// choice. `Incomplete` means that some member is not known to agree, because it is down, behind or being
    /// repaired. `last` is the result of the previous comparison.
    pub(super) fn conclude(
        &mut self,
        ctx: &mut Context,
        alarms: &mut Alarms,
        p: &Partition,
        comparison: Comparison,
        last: Option<ComparisonState>,
    ) -> ComparisonState {
        let (members, groups, round) = (p.log.members(), comparison.groups(), comparison.round);
        // The groups are sorted by size, the largest first.
        let is_proven = is_first_proven(&groups, members.nodes.len(), members.quorum());
        let verdict = if is_proven {
            // A proof overrides an operator's choice.
            self.choices.remove(&p.id);
            self.confirm(p.id, round, &groups[0]);
            majority_verdict(p.id, round, &groups)
        } else {
            self.chosen_verdict(ctx, p, round, &groups)
        };
        let replaced = verdict.as_ref().map_or(&[][..], |verdict| &verdict.divergence.minority);
        if groups.len() > 1 {
            Alarms::announce(ctx, &VerifyMessage::Report(report(p.id, comparison, &groups, replaced)));
        }
        // Only a proof or a difference says anything about a dispute. If the replicas that answered agree but
        // are not proven, a member that did not answer may still differ, so the state stays as it is.
        if is_proven || groups.len() > 1 {
            // The dispute is open if the replicas that are kept still form several groups.
            let remaining = groups.iter().filter(|group| group.iter().any(|(n, _)| !replaced.contains(n)));
            alarms.set_disputed(ctx, p.id, remaining.count() > 1);
        }
        if let Some(verdict) = &verdict {
            Alarms::announce(ctx, &VerifyMessage::Verdict(verdict.clone()));
        }
        if self.choices.contains_key(&p.id) {
            ComparisonState::Pending
        } else if members.nodes.len() == 1 {
            ComparisonState::Unreplicated
        } else if groups.len() > 1 && !is_proven {
            ComparisonState::Disputed
        } else if verdict.is_some() && last != Some(ComparisonState::Pending) {
            // Another comparison checks the repair, but only once: a replica that keeps diverging must not
            // keep the leader from ending its pass over the partitions.
            ComparisonState::Pending
        } else if groups.first().is_some_and(|group| group.len() == members.nodes.len()) {
            ctx.totals.partitions_verified += 1;
            ComparisonState::Equal
        } else {
            ComparisonState::Incomplete
        }
    }

    /// Makes the copies in a group that is right count as witnesses from now on.
    fn confirm(&mut self, id: PartitionId, round: u64, group: &Group) {
        // A sole replica has not been compared.
        if group.len() < 2 {
            return;
        }
        for (node, provenance) in group {
            if *provenance != Provenance::Independent {
                self.confirmations.entry(*node).or_default().push((id, round));
            }
        }
    }

    /// The verdict that replaces the next replica which differs from the operator's choice, if there is a
    /// choice.
    fn chosen_verdict(
        &mut self,
        ctx: &Context,
        p: &Partition,
        round: u64,
        groups: &[Group],
    ) -> Option<Verdict> {
        // A live member that is in no group has sent no hashes. It may still be waiting for its snapshot from
        // the previous step, so the choice stays as it is, and the next step waits (see the invariant).
        let is_missing = |n: &NodeRef| can_compare(ctx, n.id) && !groups.iter().any(|g| contains(g, n.id));
        if p.log.members().nodes.iter().any(is_missing) {
            return None;
        }
        // The choice is put back only with a verdict. So it ends if its steps are used up, the chosen replica
        // is in no group, or no replica differs from it.
        let choice = self.choices.remove(&p.id).filter(|choice| choice.steps_left > 0)?;
        let kept = groups.iter().find(|group| contains(group, choice.node))?;
        let others = groups.iter().filter(|group| !contains(group, choice.node)).flatten();
        // The leader comes last, so that at most one election is needed.
        let (node, provenance) = *others.min_by_key(|(node, _)| node.id == ctx.me.id)?;
        let (until, steps_left) = (ctx.now + CHOICE_STEP_TIMEOUT, choice.steps_left - 1);
        self.choices.insert(p.id, Choice { until, steps_left, ..choice });
        Some(Verdict {
            // `majority` names the replicas to keep and `minority` those to replace, whatever their numbers
            // are.
            divergence: Divergence { partition: p.id, round, majority: ids(kept), minority: vec![node] },
            // A copy may only have inherited the damage, so it is replaced without being reported as the
            // origin.
            blamed: Vec::from_iter((provenance == Provenance::Independent).then_some(node)),
            is_chosen: true,
        })
    }
}

fn ids(group: &Group) -> Vec<NodeId> {
    group.iter().map(|(node, _)| node.id).collect()
}

/// The order to replace all groups but the first, if there are others.
fn majority_verdict(partition: PartitionId, round: u64, groups: &[Group]) -> Option<Verdict> {
    let (kept, others) = groups.split_first().filter(|(_, others)| !others.is_empty())?;
    let minority = others.iter().flatten().map(|(node, _)| *node).collect();
    Some(Verdict {
        divergence: Divergence { partition, round, majority: ids(kept), minority },
        blamed: others.iter().flat_map(origins_of_damage).collect(),
        is_chosen: false,
    })
}

/// What operators are shown of a difference: the groups, the replicas that are replaced, and the items that
/// differ.
fn report(
    partition: PartitionId,
    comparison: Comparison,
    groups: &[Group],
    replaced: &[NodeRef],
) -> DifferenceReport {
    let compared = |&(node, provenance): &(NodeRef, Provenance)| ComparedReplica {
        node,
        provenance,
        is_discarded: replaced.contains(&node),
    };
    DifferenceReport {
        partition,
        groups: groups.iter().map(|group| group.iter().map(compared).collect()).collect(),
        is_complete: !comparison.examination.has_gaps,
        items: comparison.examination.items,
    }
}
