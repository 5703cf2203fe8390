//! The state that all components of a node share: identity, settings, clock, membership and output queues.

use crate::api::{Effect, Event, Phase, Reply, RequestId, Weakness};
use crate::config::Config;
use crate::counters::{Rounds, Totals};
use crate::message::Message;
use crate::refusals::RefusedWrites;
use crate::trace::Trace;
use core::time::Duration;
use paxos::Process;
use rand_chacha::ChaCha8Rng;
use rand_core::RngCore;
use ring::lookup_cache::Finds;
use ring::members::{MemberState, Members, degraded};
use ring::placement::{Circle, wanted};
use ring::{NodeId, NodeRef, PartitionId, Partitions, RingId, Time};
use std::collections::VecDeque;
use store::{Answer, Key, Ticket};

/// A node that has been dead for this long is no longer expected to return.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(30);

/// The state that all components of one node share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) me: NodeRef,
    pub(crate) config: Config,
    pub(crate) now: Time,
    /// The time during which this node was running, without stalls and clock jumps. Expiry is based on it.
    pub(crate) lived: Time,
    pub(crate) phase: Phase,
    pub(crate) partitions: Partitions,
    pub(crate) ring: Option<RingId>,
    pub(crate) members: Members,
    /// The live members that are not leaving, by position. The target placement is computed from it.
    pub(crate) circle: Circle,
    /// Results of Chord lookups, which give the target placement in rings too large for the member table.
    pub(crate) finds: Finds,
    /// Members that should not lead partitions, each with the reason.
    pub(crate) weak: Vec<(NodeRef, Weakness)>,
    /// When the inputs to placement last changed. `placement_version` counts those changes.
    pub(crate) circle_changed: Time,
    pub(crate) circle_changes: u64,
    pub(crate) process: Process,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) effects: VecDeque<Effect>,
    /// Messages from this node to itself, handled before the current input returns.
    pub(crate) local: VecDeque<(Message, Option<Trace>)>,
    /// Results of this gateway's writes, as applied by this node's follower replicas.
    pub(crate) heard: VecDeque<(PartitionId, Ticket, Answer)>,
    /// The trace context of the current input.
    pub(crate) trace: Option<Trace>,
    /// Bytes held by this gateway's pending operations and by incomplete incoming snapshots.
    pub(crate) bytes_waiting: usize,
    /// The part of the memory limit that the process is using outside the core.
    pub(crate) bytes_elsewhere: usize,
    /// Writes refused for lack of memory, by this node as leader or to this node as gateway.
    pub(crate) refused_writes: RefusedWrites,
    pub(crate) rounds: Rounds,
    pub(crate) totals: Totals,
    last_number: u64,
}

impl Context {
    pub(crate) fn new(
        me: NodeRef,
        config: Config,
        partitions: Partitions,
        members: Members,
        rng: ChaCha8Rng,
        now: Time,
    ) -> Context {
        Context {
            me,
            config,
            now,
            lived: Time(0),
            phase: Phase::Idle,
            partitions,
            ring: None,
            members,
            circle: Circle::new(),
            finds: Finds::default(),
            weak: Vec::new(),
            circle_changed: now,
            circle_changes: 0,
            process: Process::new(me),
            rng,
            effects: VecDeque::new(),
            local: VecDeque::new(),
            heard: VecDeque::new(),
            trace: None,
            bytes_waiting: 0,
            bytes_elsewhere: 0,
            refused_writes: RefusedWrites::default(),
            rounds: Rounds::default(),
            totals: Totals::default(),
            last_number: 0,
        }
    }

    pub(crate) fn send(&mut self, to: NodeRef, message: Message) {
        self.send_in(self.trace, to, message);
    }

    /// Sends a message with a trace context other than that of the current input.
    pub(crate) fn send_in(&mut self, trace: Option<Trace>, to: NodeRef, message: Message) {
        let trace = trace.filter(|_| message.is_traced());
        if to.id == self.me.id {
            self.local.push_back((message, trace));
        } else {
            self.effects.push_back(Effect::Send { to, message, trace });
        }
    }

    pub(crate) fn reply(&mut self, id: RequestId, reply: Reply) {
        self.effects.push_back(Effect::Reply { id, reply });
    }

    pub(crate) fn announce(&mut self, event: Event) {
        self.effects.push_back(Effect::Announce(event));
    }

    /// An id that is unique within this node.
    pub(crate) fn draw_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn is_live(&self, id: NodeId) -> bool {
        id == self.me.id || self.members.is_live(id)
    }

    /// Whether a live member has confirmed its join. A node that was just admitted may not know it yet.
    pub(crate) fn has_come(&self, id: NodeId) -> bool {
        let has_spoken = || self.members.get(id).is_some_and(|m| m.info.incarnation > 1);
        id == self.me.id || self.members.is_live(id) && has_spoken()
    }

    /// Whether this is the local node, or a live member that has responded recently.
    pub(crate) fn answers(&self, id: NodeId) -> bool {
        id == self.me.id || self.members.is_live(id) && self.members.get(id).is_some_and(|m| !m.is_silent())
    }

    /// Whether a node should lead partitions: it is responsive and not degraded.
    pub(crate) fn keeps_up(&self, id: NodeId) -> bool {
        self.answers(id) && !self.weak.iter().any(|(n, _)| n.id == id)
    }

    /// Whether a node has left or is dead for good, so that it will not retry its operations.
    pub(crate) fn is_gone(&self, id: NodeId) -> bool {
        let is_out = |m: &ring::members::Member| match m.info.state {
            MemberState::Left => true,
            // A node behind a network partition may still have operations in flight.
            MemberState::Dead => self.now.since(m.heard) >= GONE_AFTER,
            MemberState::Alive | MemberState::Leaving => false,
        };
        self.process.is_dead(id) || self.members.get(id).is_some_and(is_out)
    }

    /// The partition of a key, or of a collection by its name.
    pub(crate) fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    /// Whether the ring is small enough to compute the placement from the member table.
    pub(crate) fn knows_all(&self) -> bool {
        self.circle.len() <= self.config.table_members_max
    }

    /// A partition's placement according to the member table. Good enough for display at any ring size.
    pub(crate) fn shown(&self, partition: PartitionId) -> Vec<NodeRef> {
        wanted(&self.partitions, partition, &self.circle)
    }

    /// A partition's target members in slot order. Empty if they still have to be looked up through Chord.
    pub(crate) fn wanted(&self, partition: PartitionId) -> Vec<NodeRef> {
        if self.knows_all() {
            return self.shown(partition);
        }
        let slots = usize::from(self.partitions.space().replicas());
        let state = |id: NodeId| {
            let other = || self.members.get(id).map_or(MemberState::Alive, |m| m.info.state);
            if id == self.me.id { self.members.me().state } else { other() }
        };
        match self.finds.wanted(partition, slots, |id| state(id) == MemberState::Alive) {
            // A lookup can miss a new node or return a leaving one. That must not reduce the replica count.
            Some(stay) if stay.len() < slots.min(self.circle.len()) => self.shown(partition),
            found => found.unwrap_or_default(),
        }
    }

    /// Updates the hash ring and the list of degraded members from the member table.
    pub(crate) fn refresh_circle(&mut self) {
        let weak = weak(self.members.live_infos());
        let mut has_changed = weak != self.weak;
        let before = core::mem::replace(&mut self.weak, weak.clone());
        for (node, why) in weak.into_iter().filter(|w| !before.contains(w)) {
            self.announce(Event::MemberWeak(node, why));
        }
        if let Some(circle) = self.members.poll_circle().filter(|c| *c != self.circle) {
            (self.circle, has_changed) = (circle, true);
        }
        if has_changed {
            self.circle_changed = self.now;
            self.circle_changes += 1;
        }
    }

    /// `base` plus a random amount of up to half of it, so that nodes do not act in lockstep.
    pub(crate) fn jitter(&mut self, base: Duration) -> Duration {
        base + self.random_wait(base / 2)
    }

    /// A random duration below `max`.
    pub(crate) fn random_wait(&mut self, max: Duration) -> Duration {
        let micros = u64::try_from(max.as_micros()).unwrap_or(0).max(1);
        Duration::from_micros(self.rng.next_u64() % micros)
    }
}
