//! The state that a partition's leader keeps while it checks that all replicas have the same data. `leader`
//! sends the messages.
//!
//! The data is hashed in slices of bounded size. In each *round*, all members hash one slice at the same log
//! index, and [`Comparison::add`] folds the answers into one hash for each member. After the last slice,
//! members with equal hashes form a *group*. If there are several groups, an *examination* lists the items of
//! the slices that differed, for the report. Each answer also has the replica's provenance (`witnesses`).
//!
//! A comparison is judged only at its end. Two replicas may be damaged in different slices, and repairing one
//! from the other would give the second damage a majority.

use super::examination::Examination;
use super::witnesses::Group;
use crate::context::Context;
use crate::partition::Partition;
use core::cmp::Reverse;
use messages::verify::Provenance;
use paxos::Index;
use ring::{NodeId, NodeRef, Time};
use std::collections::BTreeMap;
use store::DigestCursor;

/// A slice is repeated this often for a member that has not hashed it. The comparison then goes on without
/// that member.
const RETRIES_MAX: u32 = 4;
/// Combines the hashes of slices. It is odd, so later slices that are equal never cancel a difference.
const MULTIPLIER: u64 = 0x9e37_79b9_7f4a_7c15;

/// Whether a node can be asked for hashes now.
pub(super) fn can_compare(ctx: &Context, node: NodeId) -> bool {
    ctx.member(node).is_live()
}

#[derive(Debug)]
pub(super) struct Comparison {
    /// The log index of the membership with which it began.
    pub(super) membership: Index,
    pub(super) began: Time,
    /// Where the next slice begins.
    pub(super) cursor: Option<Box<DigestCursor>>,
    /// Whether it began in the middle, where an interrupted comparison had stopped. If each new leader began
    /// at the first slice, frequent elections could keep the last slices from ever being checked.
    pub(super) is_resumed: bool,
    /// Whether a difference was seen, perhaps by the resumed comparison before this one.
    pub(super) is_suspect: bool,
    /// The round of the latest slice.
    pub(super) round: u64,
    pub(super) examination: Examination,
    /// The members that have hashed every slice so far.
    participants: Vec<Participant>,
    /// How often the current slice has been repeated.
    retries: u32,
}

#[derive(Debug)]
struct Participant {
    node: NodeRef,
    combined_hash: u64,
    provenance: Provenance,
}

impl Comparison {
    /// Begins a comparison of the live members, at the slice where this replica's hashing last stopped, if
    /// any.
    pub(super) fn new(ctx: &Context, p: &Partition) -> Comparison {
        let (members, cursor) = (p.log.members(), p.hashing.next_cursor());
        Comparison {
            membership: members.index,
            began: ctx.now,
            is_resumed: cursor.is_some(),
            cursor,
            is_suspect: false,
            round: 0,
            examination: Examination::default(),
            participants: members
                .nodes
                .iter()
                .filter(|n| can_compare(ctx, n.id))
                .map(|n| Participant {
                    node: ctx.resolve(*n),
                    combined_hash: 0,
                    provenance: Provenance::Unknown,
                })
                .collect(),
            retries: 0,
        }
    }

    /// Starts again from the first slice, after a resumed comparison has reached the end. Only a complete
    /// pass can be judged.
    pub(super) fn restart(&mut self, ctx: &Context, p: &Partition) {
        *self = Comparison { is_suspect: self.is_suspect, ..Comparison::new(ctx, p) };
    }

    pub(super) fn participants(&self) -> impl ExactSizeIterator<Item = NodeRef> {
        self.participants.iter().map(|participant| participant.node)
    }

    /// Adds the members' hashes of the slice that ends before `next`. Returns false if the slice has to be
    /// repeated instead.
    pub(super) fn add(
        &mut self,
        round: u64,
        next: Option<Box<DigestCursor>>,
        answer_of: impl Fn(NodeId) -> Option<(u32, Provenance)>,
    ) -> bool {
        if self.retries < RETRIES_MAX && self.participants().any(|node| answer_of(node.id).is_none()) {
            self.retries += 1;
            return false;
        }
        // All have answered, or the retries are used up. A member without an answer drops out of the
        // comparison.
        let mut first_hash = None;
        let mut differs = false;
        self.participants.retain_mut(|participant| {
            let Some((hash, provenance)) = answer_of(participant.node.id) else { return false };
            differs |= *first_hash.get_or_insert(hash) != hash;
            participant.provenance = provenance;
            participant.combined_hash =
                participant.combined_hash.wrapping_mul(MULTIPLIER).wrapping_add(hash.into());
            true
        });
        let from = core::mem::replace(&mut self.cursor, next);
        if differs {
            self.is_suspect = true;
            self.examination.include(from, self.cursor.clone());
        }
        self.retries = 0;
        self.round = round;
        true
    }

    /// The groups of participants that agree, the largest first.
    pub(super) fn groups(&self) -> Vec<Group> {
        let mut by_hash: BTreeMap<u64, Group> = BTreeMap::new();
        for Participant { node, combined_hash, provenance } in &self.participants {
            by_hash.entry(*combined_hash).or_default().push((*node, *provenance));
        }
        let mut groups: Vec<Group> = by_hash.into_values().collect();
        groups.sort_by_key(|group| (Reverse(group.len()), group.first().map(|(node, _)| node.id)));
        groups
    }

    /// Starts to look for the items that differ, if some do.
    pub(super) fn begin_examination(&mut self, ctx: &Context) {
        // One member of each group sends the list of its items. This node is preferred, because its list
        // needs no network.
        let lister =
            |group: &Group| group.iter().map(|(node, _)| *node).max_by_key(|node| node.id == ctx.me.id);
        match self.groups().iter().map(lister).collect::<Option<Vec<_>>>() {
            Some(listers) if listers.len() > 1 => self.examination.listers = listers,
            // With fewer than two groups, there is no difference to find.
            Some(_) | None => self.examination.give_up(),
        }
    }
}
