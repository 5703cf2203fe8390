//! State shared by all replicas of one process: proofs of death, and batched leadership checks for reads.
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
//! Source: `docs/protocol.md`, "Reads".

use ring::{NodeId, NodeRef};
use std::collections::{BTreeMap, BTreeSet};

/// State shared by all replicas of one process.
#[derive(Clone, Debug)]
pub struct Process {
    /// This process.
    pub me: NodeRef,
    dead: BTreeSet<NodeId>,
    numbers: BTreeMap<NodeId, u64>,
    question: u64,
    /// Per peer: the latest leadership check that it answered, and the promise count in that reply.
    answers: BTreeMap<NodeId, (u64, u64)>,
}

impl Process {
    /// The state of a process that has just started.
    pub fn new(me: NodeRef) -> Process {
        Process { me, dead: BTreeSet::new(), numbers: BTreeMap::new(), question: 0, answers: BTreeMap::new() }
    }

    /// Records a proof of death, such as another process at its address. Returns whether it is new.
    pub fn prove_dead(&mut self, node: NodeId) -> bool {
        node != self.me.id && self.dead.insert(node)
    }

    /// Whether `node` is proved dead.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.dead.contains(&node)
    }

    /// Starts a leadership check for the pending reads. The caller sends the returned id to their voters.
    pub fn ask(&mut self) -> u64 {
        self.question += 1;
        self.question
    }

    /// The id of the latest leadership check.
    pub fn question(&self) -> u64 {
        self.question
    }

    /// How often a replica of this process has promised a ballot that superseded one of `leader`.
    pub fn number(&self, leader: NodeId) -> u64 {
        self.numbers.get(&leader).copied().unwrap_or(0)
    }

    /// Called before a local replica promises a ballot that supersedes one of `leader`.
    pub(crate) fn leave(&mut self, leader: NodeId) {
        if leader != NodeId::ANY {
            *self.numbers.entry(leader).or_default() += 1;
        }
    }

    /// Records a peer's reply to a leadership check, with its promise count for this process.
    pub fn answered(&mut self, node: NodeId, question: u64, number: u64) {
        let answer = self.answers.entry(node).or_default();
        // Both values only grow, so the later reply has the higher check id.
        if question > answer.0 {
            *answer = (question, number);
        }
    }

    /// Whether `node` has followed this process from its vote with `promise_count` until check `check_id`.
    pub(crate) fn still_follows(&self, node: NodeId, number: u64, question: u64) -> bool {
        self.answers.get(&node).is_some_and(|(q, n)| *q >= question && *n == number)
    }

    /// Whether the latest reply of `node` carried `promise_count`, or there is no reply yet.
    pub(crate) fn is_known(&self, node: NodeId, number: u64) -> bool {
        self.answers.get(&node).is_none_or(|a| a.1 == number)
    }

    /// Drops all state about a node that is long gone.
    pub fn forget(&mut self, node: NodeId) {
        self.dead.remove(&node);
        self.numbers.remove(&node);
        self.answers.remove(&node);
    }
}
