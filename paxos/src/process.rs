//! State shared by all replicas of one process: proofs of death, the limits for links with a backlog
//! (`LinkRoom`), and batched leadership checks for reads.
//!
//! A process keeps one *promise count* for each node that leads partitions in which it votes. It increments
//! the count whenever one of its replicas promises a ballot that supersedes that leader's, in any partition,
//! and every vote carries the count. If the count still equals the one in a partition's last vote, the
//! process has promised nothing to another node in that partition. One small message per peer therefore
//! confirms leadership for the reads of all partitions.
//!
//! Invariants:
//! 1. Leadership check ids increase per process and are never reused, so a late reply cannot confirm a read
//!    that arrived after its check.
//! 2. A promise count is incremented before the corresponding promise is sent.
//! 3. A proof of death is never revoked: no timeout creates one, and a dead process never returns.
//!
//! Source: `docs/design/reads.md`.

use ring::{NodeId, NodeRef, PartitionId};
use std::collections::{BTreeMap, BTreeSet};

/// Peers still hold the counters of a durable node's earlier boots, so each boot counts from its number
/// shifted left by this many bits.
pub const BOOT_SHIFT: u32 = 40;

/// What a leader may send over a link that has a backlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkRoom {
    /// A larger entry has to wait.
    pub entry_bytes_max: usize,
    /// The limit on the entries in one message, unless it has only one. An entry counts with its wire size
    /// and its work.
    pub batch_bytes: usize,
}

/// What a leader knows from one follower's votes under its ballot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Support {
    /// The promise count in the latest vote, if there was one.
    pub(crate) promise_count: Option<u64>,
    /// The highest leadership check id that the votes have echoed.
    pub(crate) check_id: u64,
    /// Whether the follower will know all decided entries as decided without a further message from the
    /// leader.
    pub(crate) learns_chosen: bool,
}

/// State shared by all replicas of one process.
#[derive(Clone, Debug)]
pub struct ProcessState {
    /// This process.
    pub me: NodeRef,
    dead: BTreeSet<NodeId>,
    link_room: BTreeMap<NodeId, LinkRoom>,
    promise_counts: BTreeMap<NodeId, u64>,
    /// The value at which counters start in this boot.
    counter_base: u64,
    check_id: u64,
    /// Per peer: the latest leadership check that it answered, and the promise count in that reply.
    check_replies: BTreeMap<NodeId, (u64, u64)>,
    /// The followers of the shared logs that this process leads. They confirm the reads of all joined
    /// partitions.
    shared_support: Vec<(PartitionId, NodeId, Support)>,
}

impl ProcessState {
    /// The state of a process that has just started.
    pub fn new(me: NodeRef) -> ProcessState {
        ProcessState::restarted(me, 0)
    }

    /// The state of a durable node that was started `boot` times before.
    pub fn restarted(me: NodeRef, boot: u64) -> ProcessState {
        ProcessState {
            me,
            dead: BTreeSet::new(),
            link_room: BTreeMap::new(),
            promise_counts: BTreeMap::new(),
            counter_base: boot << BOOT_SHIFT,
            check_id: boot << BOOT_SHIFT,
            check_replies: BTreeMap::new(),
            shared_support: Vec::new(),
        }
    }

    /// Records that `node` is proved dead, for example because another process has its address. Returns
    /// whether that is news.
    pub fn prove_dead(&mut self, node: NodeId) -> bool {
        node != self.me.id && self.dead.insert(node)
    }

    /// Whether `node` is proved dead.
    #[inline]
    pub fn is_dead(&self, node: NodeId) -> bool {
        !self.dead.is_empty() && self.dead.contains(&node)
    }

    /// The nodes that are proved dead.
    pub fn dead(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.dead.iter().copied()
    }

    /// Limits what leaders send to `node`, or lifts the limit. See [`crate::Outbox::deferred`].
    pub fn set_link_room(&mut self, node: NodeId, room: Option<LinkRoom>) {
        match room {
            Some(room) => self.link_room.insert(node, room),
            None => self.link_room.remove(&node),
        };
    }

    #[inline]
    pub(crate) fn link_room(&self, node: NodeId) -> Option<LinkRoom> {
        self.link_room.get(&node).copied()
    }

    pub(crate) fn set_shared_support(
        &mut self,
        log: PartitionId,
        supports: impl Iterator<Item = (NodeId, Support)>,
    ) {
        self.shared_support.retain(|(other, ..)| *other != log);
        self.shared_support.extend(supports.map(|(node, support)| (log, node, support)));
    }

    #[inline]
    pub(crate) fn shared_support(&self, log: PartitionId, node: NodeId) -> Option<Support> {
        self.shared_support.iter().find(|known| (known.0, known.1) == (log, node)).map(|known| known.2)
    }

    /// Starts a leadership check for the pending reads. The caller sends the returned id to their voters.
    pub fn start_leadership_check(&mut self) -> u64 {
        self.check_id += 1;
        self.check_id
    }

    /// The id of the latest leadership check.
    pub fn check_id(&self) -> u64 {
        self.check_id
    }

    /// How often a replica of this process has promised a ballot that superseded one of `leader`.
    #[inline]
    pub fn promise_count(&self, leader: NodeId) -> u64 {
        self.counter_base + self.promise_counts.get(&leader).copied().unwrap_or(0)
    }

    /// Called before a local replica promises a ballot that supersedes one of `leader`.
    pub(crate) fn bump_promise_count(&mut self, leader: NodeId) {
        // `ANY` is the node of the default ballot, so nothing was promised before.
        if leader != NodeId::ANY {
            *self.promise_counts.entry(leader).or_default() += 1;
        }
    }

    /// Records a peer's reply to a leadership check, with its promise count for this process.
    /// Returns whether its promise count has changed, which outdates its earlier votes.
    pub fn on_check_reply(&mut self, node: NodeId, check_id: u64, promise_count: u64) -> bool {
        let answer = self.check_replies.entry(node).or_default();
        // A reply that arrives after one to a later check is outdated, and is ignored.
        check_id > answer.0 && core::mem::replace(answer, (check_id, promise_count)).1 != promise_count
    }

    /// Whether `node` has followed this process from its vote with `promise_count` until check `check_id`.
    pub(crate) fn still_follows(&self, node: NodeId, promise_count: u64, check_id: u64) -> bool {
        self.check_replies.get(&node).is_some_and(|(q, n)| *q >= check_id && *n == promise_count)
    }

    /// Whether no reply of `node` has shown a higher promise count. A vote may be newer than the latest
    /// reply.
    pub(crate) fn is_promise_count_current(&self, node: NodeId, promise_count: u64) -> bool {
        self.check_replies.get(&node).is_none_or(|a| a.1 <= promise_count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_that_is_newer_than_the_last_check_needs_only_another_check() {
        let (me, peer) = (NodeRef { id: NodeId(1), addr: ([127, 0, 0, 1], 1).into() }, NodeId(2));
        let mut process = ProcessState::new(me);
        process.on_check_reply(peer, 1, 5);
        assert_eq!([4, 5, 6].map(|count| process.is_promise_count_current(peer, count)), [false, true, true]);
        assert!(!process.still_follows(peer, 6, 1));
        process.on_check_reply(peer, 2, 6);
        assert!(process.still_follows(peer, 6, 2));
    }
}
