//! Asks the other members of a stopping node's partitions which replicas they really have. `outlook` uses the
//! answers to judge whether each partition keeps a quorum without this node.
//!
//! A member that answers pings may still lack its replica: its disk was damaged, it has dropped its records
//! to make room for a snapshot, or it was added just after it had discarded its copy. It does not vote until
//! it has a snapshot, and only the leader sees that.
//!
//! The survey has no message of its own. It borrows `FreshnessCheck`, whose reply lists the partitions that
//! the two nodes share.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use messages::Message;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The latest answers of the other members.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// All rounds of a stop have one id, so that a reply counts however slow its link is.
    check_id: u64,
    next_round: Time,
    /// The partitions of which each member has a replica, with this node among the members.
    shared: BTreeMap<NodeId, BTreeSet<PartitionId>>,
}

impl Survey {
    pub(super) fn new(ctx: &mut Context) -> Survey {
        Survey { check_id: ctx.next_id(), ..Survey::default() }
    }

    /// Asks the members again if that is due, because replicas move while this node hands over its
    /// partitions. Members that are down or leaving are not asked, since the partitions cannot rely on them
    /// anyway.
    pub(super) fn refresh(&mut self, ctx: &mut Context, replicas: &Replicas) {
        if self.next_round > ctx.now {
            return;
        }
        self.next_round = ctx.now + ctx.timeout(Timing::StopLinger) * 2;
        let members: BTreeSet<NodeRef> =
            replicas.iter().flat_map(|p| &p.log.members().nodes).copied().collect();
        for to in members {
            if to.id != ctx.me.id && ctx.member(to.id).stays() {
                ctx.send(to, Message::FreshnessCheck { check_id: self.check_id });
            }
        }
    }

    /// Records a member's reply. `votes_ends` has each shared partition with the end of the member's votes,
    /// which is not needed here.
    pub(super) fn on_reply(&mut self, from: NodeId, check_id: u64, votes_ends: &[(PartitionId, Index)]) {
        if check_id == self.check_id {
            self.shared.insert(from, votes_ends.iter().map(|(id, _)| *id).collect());
        }
    }

    /// Whether a member has reported a replica of a partition during this stop.
    pub(super) fn has_replica(&self, member: NodeId, partition: PartitionId) -> bool {
        self.shared.get(&member).is_some_and(|partitions| partitions.contains(&partition))
    }
}
