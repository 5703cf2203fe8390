//! What each member is fit for: voting, leading, and holding further replicas.

use super::Context;
use super::restarts::delay_after;
use paxos::Replica;
use ring::NodeId;
use ring::members::{Impairment, Standing};
use store::Command;

/// How well a member would lead, best first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeaderRank {
    Fit,
    /// Another member reports a better standing.
    Outranked(Standing),
    Degraded,
    /// It has just restarted, and may crash again. That interrupts a partition more than a slow leader does.
    Restarted,
    DiskFull,
    /// It is stopping, or its disk is too slow.
    Unwilling,
    Unresponsive,
}

impl Context {
    /// What is wrong with the disk of this node or of another member.
    pub(crate) fn impairment(&self, id: NodeId) -> Option<Impairment> {
        if id != self.me.id {
            self.members.get(id)?.info.impairment()
        } else if self.disk.is_gone() {
            Some(Impairment::DiskGone)
        } else if self.is_disk_stalled() {
            Some(Impairment::DiskStalled)
        } else {
            self.disk.is_full().then_some(Impairment::DiskFull)
        }
    }

    /// Whether a member is live, and its votes get synced.
    pub(crate) fn can_vote(&self, id: NodeId) -> bool {
        self.is_live(id) && matches!(self.impairment(id), None | Some(Impairment::DiskFull))
    }

    /// Whether a partition has a quorum without the members that are down, are stopping or have a disk that stalls.
    pub(crate) fn has_prompt_quorum(&self, log: &Replica<Command>) -> bool {
        log.has_quorum(&self.process, |id| self.can_vote(id) && !self.avoids_leading(id))
    }

    /// Whether a member's syncs usually take about as long as a stall. It then still votes where the quorum needs it.
    pub(crate) fn votes_slowly(&self, id: NodeId) -> bool {
        let sync_ms = self.member_info(id).and_then(|m| m.fitness()).map_or(0, |fitness| fitness.sync_ms);
        self.is_live(id)
            && self.impairment(id) == Some(Impairment::DiskStalled)
            && u128::from(sync_ms) * 2 >= self.config.disk_stall_after.as_millis()
            && !(id == self.me.id && self.is_disk_hanging())
    }

    /// Whether a stall keeps this node from accepting, proposing and campaigning in a partition. A disk that is merely slow
    /// does so only if the quorum can do without it.
    pub(crate) fn is_sidelined(&self, log: &Replica<Command>) -> bool {
        self.is_disk_stalled() && (self.is_disk_hanging() || self.has_prompt_quorum(log))
    }

    /// Whether a member is live and not impaired.
    pub(crate) fn is_healthy(&self, id: NodeId) -> bool {
        self.is_live(id) && self.impairment(id).is_none()
    }

    /// Whether a member may answer: it is neither suspected nor dead. That includes one that is not in the table.
    pub(crate) fn is_unsuspected(&self, id: NodeId) -> bool {
        !self.process.is_dead(id) && !self.members.is_suspected_or_dead(id)
    }

    pub(crate) fn leader_rank(&self, id: NodeId) -> LeaderRank {
        if !self.is_responsive(id) {
            LeaderRank::Unresponsive
        } else if self.avoids_leading(id) || !self.can_vote(id) {
            LeaderRank::Unwilling
        } else if !self.is_healthy(id) {
            LeaderRank::DiskFull
        } else if self.has_restart_delay(id) {
            LeaderRank::Restarted
        } else if !self.is_eligible_leader(id) {
            LeaderRank::Degraded
        } else {
            self.outranked(id).map_or(LeaderRank::Fit, LeaderRank::Outranked)
        }
    }

    /// Whether the other members keep leadership away from this node. A memory-only node knows of its restarts from its
    /// predecessors in the member table. A durable one does not know when the earlier ones were, and counts only the last.
    pub(crate) fn has_just_restarted(&self) -> bool {
        let restarts = if self.me.id.is_durable() {
            usize::from(self.boots.current().boot > 0)
        } else {
            self.members.iter().filter(|m| m.info.node.addr == self.me.addr).count()
        };
        self.uptime() < delay_after(restarts, self.config.restart_delay)
    }
}
