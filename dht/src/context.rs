//! The state that all components of a node share: identity, settings, clock, membership and output queues.

pub(crate) mod refusals;

use crate::config::Config;
use crate::context::refusals::RefusedWrites;
use core::time::Duration;
use messages::api::{Degradation, Effect, Event, Phase, Reply, RequestId};
use messages::counters::{Rounds, Totals};
use messages::message::Message;
use messages::trace::Trace;
use paxos::ProcessState;
use rand_chacha::ChaCha8Rng;
use rand_core::RngCore;
use ring::lookup_cache::LookupCache;
use ring::members::{MemberState, Members, find_degraded};
use ring::placement::{HashRing, compute_placement};
use ring::{NodeId, NodeRef, PartitionId, Partitions, RingId, Time};
use std::collections::VecDeque;
use store::{CommandResult, Key, SessionSeq};

/// A node that has been dead for this long is no longer expected to return.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(30);

/// The state that all components of one node share.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) me: NodeRef,
    pub(crate) config: Config,
    pub(crate) now: Time,
    /// The time during which this node was running, without stalls and clock jumps. Expiry is based on it.
    pub(crate) running_time: Time,
    pub(crate) phase: Phase,
    pub(crate) partitions: Partitions,
    pub(crate) ring: Option<RingId>,
    pub(crate) members: Members,
    /// The live members that are not leaving, by position. The target placement is computed from it.
    pub(crate) hash_ring: HashRing,
    /// Results of Chord lookups, which give the target placement in rings too large for the member table.
    pub(crate) lookup_cache: LookupCache,
    /// Members that should not lead partitions, each with the reason.
    pub(crate) degraded: Vec<(NodeRef, Degradation)>,
    /// When the inputs to placement last changed. `placement_version` counts those changes.
    pub(crate) placement_changed_at: Time,
    pub(crate) placement_version: u64,
    pub(crate) process: ProcessState,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) effects: VecDeque<Effect>,
    /// Messages from this node to itself, handled before the current input returns.
    pub(crate) loopback: VecDeque<(Message, Option<Trace>)>,
    /// Results of this gateway's writes, as applied by this node's follower replicas.
    pub(crate) local_results: VecDeque<(PartitionId, SessionSeq, CommandResult)>,
    /// The trace context of the current input.
    pub(crate) trace: Option<Trace>,
    /// Bytes held by this gateway's pending operations and by incomplete incoming snapshots.
    pub(crate) in_flight_bytes: usize,
    /// The part of the memory limit that the process is using outside the core.
    pub(crate) external_bytes: usize,
    /// Writes refused for lack of memory, by this node as leader or to this node as gateway.
    pub(crate) refused_writes: RefusedWrites,
    pub(crate) rounds: Rounds,
    pub(crate) totals: Totals,
    last_id: u64,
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
            running_time: Time(0),
            phase: Phase::Idle,
            partitions,
            ring: None,
            members,
            hash_ring: HashRing::new(),
            lookup_cache: LookupCache::default(),
            degraded: Vec::new(),
            placement_changed_at: now,
            placement_version: 0,
            process: ProcessState::new(me),
            rng,
            effects: VecDeque::new(),
            loopback: VecDeque::new(),
            local_results: VecDeque::new(),
            trace: None,
            in_flight_bytes: 0,
            external_bytes: 0,
            refused_writes: RefusedWrites::default(),
            rounds: Rounds::default(),
            totals: Totals::default(),
            last_id: 0,
        }
    }

    pub(crate) fn send(&mut self, to: NodeRef, message: Message) {
        self.send_traced(self.trace, to, message);
    }

    /// Sends a message with a trace context other than that of the current input.
    pub(crate) fn send_traced(&mut self, trace: Option<Trace>, to: NodeRef, message: Message) {
        let trace = trace.filter(|_| message.is_traced());
        if to.id == self.me.id {
            self.loopback.push_back((message, trace));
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
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub(crate) fn is_live(&self, id: NodeId) -> bool {
        id == self.me.id || self.members.is_live(id)
    }

    /// Whether a live member has confirmed its join. A node that was just admitted may not know it yet.
    pub(crate) fn has_joined(&self, id: NodeId) -> bool {
        let has_spoken = || self.members.get(id).is_some_and(|m| m.info.incarnation > 1);
        id == self.me.id || self.members.is_live(id) && has_spoken()
    }

    /// Whether this is the local node, or a live member that has responded recently.
    pub(crate) fn is_responsive(&self, id: NodeId) -> bool {
        id == self.me.id || self.members.is_live(id) && self.members.get(id).is_some_and(|m| !m.is_silent())
    }

    /// Whether a node should lead partitions: it is responsive and not degraded.
    pub(crate) fn is_eligible_leader(&self, id: NodeId) -> bool {
        self.is_responsive(id) && !self.degraded.iter().any(|(n, _)| n.id == id)
    }

    /// Whether a node has left or is dead for good, so that it will not retry its operations.
    pub(crate) fn is_gone(&self, id: NodeId) -> bool {
        let is_out = |m: &ring::members::Member| match m.info.state {
            MemberState::Left => true,
            // A node behind a network partition may still have operations in flight.
            MemberState::Dead => self.now.since(m.last_contact) >= GONE_AFTER,
            MemberState::Alive | MemberState::Leaving => false,
        };
        self.process.is_dead(id) || self.members.get(id).is_some_and(is_out)
    }

    /// The partition of a key, or of a collection by its name.
    pub(crate) fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    /// Whether the ring is small enough to compute the placement from the member table.
    pub(crate) fn uses_member_table(&self) -> bool {
        self.hash_ring.len() <= self.config.table_members_max
    }

    /// A partition's placement according to the member table. Good enough for display at any ring size.
    pub(crate) fn table_placement(&self, partition: PartitionId) -> Vec<NodeRef> {
        compute_placement(&self.partitions, partition, &self.hash_ring)
    }

    /// A partition's target members in slot order. Empty if they still have to be looked up through Chord.
    pub(crate) fn target_members(&self, partition: PartitionId) -> Vec<NodeRef> {
        if self.uses_member_table() {
            return self.table_placement(partition);
        }
        let slots = usize::from(self.partitions.space().replicas());
        let state = |id: NodeId| {
            let other = || self.members.get(id).map_or(MemberState::Alive, |m| m.info.state);
            if id == self.me.id { self.members.me().state } else { other() }
        };
        match self.lookup_cache.target_members(partition, slots, |id| state(id) == MemberState::Alive) {
            // A lookup can miss a new node or return a leaving one. That must not reduce the replica count.
            Some(stay) if stay.len() < slots.min(self.hash_ring.len()) => self.table_placement(partition),
            found => found.unwrap_or_default(),
        }
    }

    /// Updates the hash ring and the list of degraded members from the member table.
    pub(crate) fn refresh_placement(&mut self) {
        let degraded = find_degraded(self.members.live_infos());
        let mut has_changed = degraded != self.degraded;
        let before = core::mem::replace(&mut self.degraded, degraded.clone());
        for (node, why) in degraded.into_iter().filter(|w| !before.contains(w)) {
            self.announce(Event::MemberDegraded(node, why));
        }
        if let Some(hash_ring) = self.members.poll_hash_ring().filter(|c| *c != self.hash_ring) {
            (self.hash_ring, has_changed) = (hash_ring, true);
        }
        if has_changed {
            self.placement_changed_at = self.now;
            self.placement_version += 1;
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
