//! The conditions of readiness that follow from a node's status. The server and the simulator both judge by
//! them.
//!
//! A node that has just started is ready only once it has its replicas, so that a rolling restart can wait
//! for that. It is *excused* from waiting for replicas that a lasting fault holds back, or it would never be
//! ready.

use super::{Closure, Impairment, NodeStatus, Phase};

impl NodeStatus {
    /// What is wrong with this node's disk.
    pub fn impairment(&self) -> Option<Impairment> {
        self.availability.impaired.iter().find(|(member, _)| member.id == self.node.id).map(|(_, why)| *why)
    }

    /// Whether this node serves some partition, and all those that other nodes serve.
    pub fn is_serving(&self) -> bool {
        !matches!(self.phase, Phase::Idle | Phase::Joining | Phase::Probation | Phase::LevelWait)
            && !self.availability.closure.is_some_and(Closure::makes_unready)
            && self.partitions_without_quorum < self.partitions
            && self.availability.partitions_unserved == 0
    }

    /// Whether this node is a member that has all the replicas that it should hold. Readiness asks for that
    /// only once after a join.
    pub fn is_filled(&self) -> bool {
        self.phase == Phase::Member && self.partitions_awaited == 0
    }

    /// Whether a lasting fault explains the awaited replicas: an impaired disk, or partitions without a
    /// quorum. A missing quorum is no excuse while data is only in memory, because the next restart could
    /// destroy its last copy.
    pub fn is_excused_from_filling(&self) -> bool {
        let is_stored = self.node.id.is_durable() || self.durability.partitions_volatile == 0;
        let excused = if is_stored { self.partitions_without_voters() } else { 0 };
        self.impairment().is_some() || self.partitions_awaited <= excused
    }

    /// Whether the replicas from this node's disk have caught up, apart from those that a lasting fault holds
    /// back: an impaired disk, a missing quorum, or a lack of room (`replicas_refused`).
    pub fn is_recovered(&self) -> bool {
        let refused =
            self.availability.replicas_refused.iter().filter(|(member, _)| member.id == self.node.id);
        let excused = self.partitions_without_voters() + refused.map(|(_, count)| count).sum::<usize>();
        self.impairment().is_some() || self.durability.partitions_recovering <= excused
    }

    /// The partitions without a quorum because too many of their members are known to be down, as opposed to
    /// those that only lack a leader.
    pub fn partitions_without_voters(&self) -> usize {
        self.partitions_without_quorum.saturating_sub(self.availability.partitions_unclaimed)
    }
}
