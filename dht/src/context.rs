//! What every machine of a node uses: who it is, its settings, what it knows of the others, the way out.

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
use ring::finds::Finds;
use ring::members::{MemberState, Members, weak};
use ring::wanted::{Circle, wanted};
use ring::{NodeId, NodeRef, PartitionId, Partitions, RingId, Time};
use std::collections::VecDeque;
use store::{Answer, Key, Ticket};

/// A node that counts as dead is not expected back after this.
pub(crate) const GONE_AFTER: Duration = Duration::from_secs(30);

/// The surroundings of the machines of one node.
#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) me: NodeRef,
    pub(crate) config: Config,
    pub(crate) now: Time,
    /// The time through which this node has lived: its clock may jump, and it may stand still. What ends for others ends by this.
    pub(crate) lived: Time,
    pub(crate) phase: Phase,
    pub(crate) partitions: Partitions,
    pub(crate) ring: Option<RingId>,
    pub(crate) members: Members,
    /// Who should hold something: the live members that stay, by position.
    pub(crate) circle: Circle,
    /// Who should hold something where there are more nodes than the table is for.
    pub(crate) finds: Finds,
    /// Who should not lead, and why.
    pub(crate) weak: Vec<(NodeRef, Weakness)>,
    /// When the circle last changed, and how often it has.
    pub(crate) circle_changed: Time,
    pub(crate) circle_changes: u64,
    pub(crate) process: Process,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) effects: VecDeque<Effect>,
    /// Messages of this node to itself, handled before the present input is done with.
    pub(crate) local: VecDeque<(Message, Option<Trace>)>,
    /// What became of numbers of this node's gateway, as its own replicas tell.
    pub(crate) heard: VecDeque<(PartitionId, Ticket, Answer)>,
    /// The trace that the present input is part of.
    pub(crate) trace: Option<Trace>,
    /// What operations that are open here carry, and what has come of fillings.
    pub(crate) bytes_waiting: usize,
    /// What the process uses of the memory for data for something else.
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

    /// Sends a message as part of a trace other than the present input's.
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

    /// A number that this process gives to nothing else.
    pub(crate) fn draw_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    pub(crate) fn is_live(&self, id: NodeId) -> bool {
        id == self.me.id || self.members.is_live(id)
    }

    /// Whether it may answer: a member that was let in just now may not have heard so yet.
    pub(crate) fn has_come(&self, id: NodeId) -> bool {
        let has_spoken = || self.members.get(id).is_some_and(|m| m.info.incarnation > 1);
        id == self.me.id || self.members.is_live(id) && has_spoken()
    }

    /// Whether it is this node, or a member that answers, and answered a moment ago.
    pub(crate) fn answers(&self, id: NodeId) -> bool {
        id == self.me.id || self.members.is_live(id) && self.members.get(id).is_some_and(|m| !m.is_silent())
    }

    /// Whether it may lead: it answers, and is not weaker than the others by far.
    pub(crate) fn keeps_up(&self, id: NodeId) -> bool {
        self.answers(id) && !self.weak.iter().any(|(n, _)| n.id == id)
    }

    /// Whether a node has left, or counts as dead: what it asked for is not asked again.
    pub(crate) fn is_gone(&self, id: NodeId) -> bool {
        let is_out = |m: &ring::members::Member| match m.info.state {
            MemberState::Left => true,
            // One that is only cut off may have something on its way.
            MemberState::Dead => self.now.since(m.heard) >= GONE_AFTER,
            MemberState::Alive | MemberState::Leaving => false,
        };
        self.process.is_dead(id) || self.members.get(id).is_some_and(is_out)
    }

    /// The partition of a key, or of a collection by its name.
    pub(crate) fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    /// Whether the table of members says where everything should be.
    pub(crate) fn knows_all(&self) -> bool {
        self.circle.len() <= self.config.table_members_max
    }

    /// Who should hold a partition as the table has it, which is good enough to be shown in a ring of any size.
    pub(crate) fn shown(&self, partition: PartitionId) -> Vec<NodeRef> {
        wanted(&self.partitions, partition, &self.circle)
    }

    /// Who should hold a partition, in the order of slots; nobody where that has to be looked up.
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
            // A lookup misses who has just come, and may end at one who leaves: that is no reason for fewer replicas.
            Some(stay) if stay.len() < slots.min(self.circle.len()) => self.shown(partition),
            found => found.unwrap_or_default(),
        }
    }

    /// Takes the circle anew from the member table, and who should not lead.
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

    /// `base` lengthened by up to a half, so that nodes do not act in step.
    pub(crate) fn jitter(&mut self, base: Duration) -> Duration {
        base + self.random_wait(base / 2)
    }

    /// Any time up to `max`.
    pub(crate) fn random_wait(&mut self, max: Duration) -> Duration {
        let micros = u64::try_from(max.as_micros()).unwrap_or(0).max(1);
        Duration::from_micros(self.rng.next_u64() % micros)
    }
}
