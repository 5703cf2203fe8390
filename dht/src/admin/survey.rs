//! A *survey* asks every live node of the cluster which replicas it has, and which members each of them
//! believes its partition has.
//!
//! The removal of a node and a forced recovery use it to learn which partitions still have a quorum. Gossip
//! has the same information, but may be outdated, while a reply is newer than the question. [`Survey`] is the
//! asking side, and [`answer`] the replying one. A membership is identified by the `index` of the log entry
//! that decided it, so a higher index is newer.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::partition::Partition;
use crate::replication::Replicas;
use messages::message::{Message, ReplicaSummary};
use paxos::{Ballot, Membership};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// A member's reply.
#[derive(Debug)]
pub(crate) struct SurveyReply {
    pub(crate) from: NodeRef,
    pub(crate) survey: u64,
    pub(crate) summaries: Vec<ReplicaSummary>,
}

/// The replies to one survey.
#[derive(Debug)]
pub(super) struct Survey {
    id: u64,
    pub(super) deadline: Time,
    /// The members that have not replied, including the dead ones.
    pub(super) awaited: BTreeSet<NodeId>,
    summaries: BTreeMap<PartitionId, Vec<(NodeRef, ReplicaSummary)>>,
}

impl Survey {
    /// Sends the question to all live nodes, including this one. The caller evaluates the replies at
    /// `deadline` at the latest.
    pub(super) fn begin(ctx: &mut Context) -> Survey {
        let id = ctx.next_id();
        let all: Vec<NodeRef> = ctx.members.in_ring().map(|m| m.node).collect();
        for to in &all {
            ctx.send(*to, Message::RecoverySurvey { survey: id });
        }
        // Dead nodes are not asked, but stay in `awaited`, where the caller sees whose replicas are unknown.
        let lost = ctx.members.dead_infos().map(|m| m.node.id);
        Survey {
            id,
            deadline: ctx.now + ctx.timeout(Timing::AdminRound),
            awaited: all.iter().map(|n| n.id).chain(lost).collect(),
            summaries: BTreeMap::new(),
        }
    }

    /// Records a reply if it belongs to this survey. Returns whether all live nodes have now replied.
    pub(super) fn on_reply(&mut self, ctx: &Context, reply: &SurveyReply) -> bool {
        if reply.survey != self.id {
            return false;
        }
        for summary in reply.summaries.iter().filter(|s| ctx.partitions.contains(s.partition)) {
            self.summaries.entry(summary.partition).or_default().push((reply.from, summary.clone()));
        }
        self.awaited.remove(&reply.from.id);
        !self.awaited.iter().any(|id| ctx.member(*id).is_live())
    }

    /// The reported replicas of a partition, each with its node.
    pub(super) fn replicas(&self, id: PartitionId) -> &[(NodeRef, ReplicaSummary)] {
        self.summaries.get(&id).map_or(&[], Vec::as_slice)
    }

    /// The latest reported membership of a partition.
    pub(super) fn newest_members(&self, id: PartitionId) -> Option<&Membership> {
        self.replicas(id).iter().map(|(_, summary)| &summary.members).max_by_key(|m| m.index)
    }

    /// Whether a quorum of the partition's newest membership has reported replicas that know this membership,
    /// or are about to.
    pub(super) fn has_quorum(&self, id: PartitionId) -> bool {
        self.newest_members(id).is_some_and(|members| {
            // Joining a shared log or being released from it makes a new membership of the same nodes, and
            // can fall between two replies at any time. So the same nodes suffice, except for a replica that
            // is out of step (`Ballot::SHARED`). It may have passed the index of the release, and then never
            // learns of it.
            let knows = |s: &ReplicaSummary| {
                s.members.index == members.index
                    || s.members.nodes == members.nodes && s.recency.0 != Ballot::SHARED
            };
            let has_reported =
                |n: &&NodeRef| self.replicas(id).iter().any(|(holder, s)| holder.id == n.id && knows(s));
            members.nodes.iter().filter(has_reported).count() >= members.quorum()
        })
    }

    /// For each reported replica of the partition's newest membership, whether it is in step with its shared
    /// log, if any.
    pub(super) fn in_step(&self, id: PartitionId) -> impl Iterator<Item = bool> {
        let newest = self.newest_members(id).map(|members| members.index);
        let current = self.replicas(id).iter().filter(move |(_, s)| Some(s.members.index) == newest);
        // `Replicas::recency` gives this ballot to exactly the replicas that are out of step.
        current.map(|(_, summary)| summary.recency.0 != Ballot::SHARED)
    }

    /// Whether the partition can continue without a forced recovery. A quorum includes a replica that is in
    /// step, from which the others catch up, unless an offline recovery has lost entries.
    pub(super) fn can_continue(&self, id: PartitionId) -> bool {
        self.has_quorum(id) && self.in_step(id).any(|is_in_step| is_in_step)
    }
}

/// Replies to a survey with a summary of each local replica.
///
/// The reply is one message. If a part of it could be lost, the asking node would conclude that those
/// replicas do not exist.
pub(crate) fn answer(ctx: &mut Context, replicas: &Replicas, to: NodeRef, survey: u64) {
    let summarize = |p: &Partition| ReplicaSummary {
        partition: p.id,
        members: p.log.members().clone(),
        recency: replicas.recency(p),
        keys: ring::to_u64(p.records.len()),
    };
    let summaries = replicas.iter().map(summarize).collect();
    ctx.send(to, Message::RecoverySurveyReply { survey, summaries, is_last: true });
}
