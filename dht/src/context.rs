//! The state that all components of a node share: identity, settings, clock, membership and output queues.
//!
//! The node's core does no IO. It handles one *input* at a time, such as a message, a request or a timeout,
//! and passes the [`Context`] to each component. Components queue their effects in it: messages, replies and
//! events. This file has the struct, the sending of messages, and small helpers. The submodules add methods
//! by topic.
//!
//! A durable node sends a member nothing until they have exchanged a greeting, which shows whether its data
//! directory is outdated. Its `journal` collects changes into numbered batches, one for each sync of the WAL,
//! and holds the effects that depend on a batch until that is synced.

pub(crate) mod boots;
mod capabilities;
pub(crate) mod check_step;
pub(crate) mod closure;
mod conditions;
pub(crate) mod disk;
mod filters;
pub(crate) mod journal;
mod layout;
mod links;
pub(crate) mod memory;
mod overrides;
pub(crate) mod peers;
mod placement;
mod reboots;
pub(crate) mod reserved_ranges;
pub(crate) mod restore_wait;
pub(crate) mod timing;
mod tx_clock;
mod versions;

use crate::config::Config;
use boots::Boots;
use closure::OlderRing;
use conditions::Ranking;
use core::time::Duration;
use disk::DiskState;
use filters::FilterCache;
use journal::Journal;
use links::Links;
use memory::MemoryState;
use messages::api::{Closure, Effect, Event, Phase, Reply, RequestId};
use messages::counters::{Rounds, Totals};
use messages::message::Message;
use messages::trace::Trace;
use paxos::{BOOT_SHIFT, Index, ProcessState};
use peers::Peers;
use placement::PlacementView;
use rand_chacha::ChaCha8Rng;
use rand_core::Rng;
use reboots::Reboots;
use restore_wait::RestoreWait;
use ring::layout::{Layout, PlacementRule};
use ring::members::{GONE_AFTER, Members};
use ring::{NodeId, NodeRef, PartitionId, Partitions, RingId, Time};
use std::collections::VecDeque;
use store::garbage::Garbage;
use store::history::Rules;
use store::{CommandResult, Key, SessionSeq};
use tx_clock::TxClock;

/// Identifies a log entry that this node's gateway has asked for. A follower on this node that applies the
/// entry passes the result to the gateway directly (`Context::local_results`).
#[derive(Clone, Copy, Debug)]
pub(crate) enum OwnEntry {
    /// The write with this sequence number in one of the gateway's client sessions, which keep a retry from
    /// being applied twice.
    Execute(SessionSeq),
    /// The opening of a client session. `nonce` is the serial number of that request, and `leader` is the
    /// leader that the local replica follows.
    OpenSession { nonce: u64, leader: Option<NodeRef> },
}

/// The state that all components of one node share.
#[derive(Debug)]
pub(crate) struct Context {
    // Identity, settings and clocks.
    pub(crate) me: NodeRef,
    pub(crate) config: Config,
    pub(crate) now: Time,
    /// The time during which this node was running, without stalls and clock jumps. Expiry is based on it.
    pub(crate) running_time: Time,
    /// The logical clock that gives transactions their ages.
    pub(crate) tx_clock: TxClock,

    // The ring, and this node's view of its members.
    pub(crate) phase: Phase,
    /// How keys map to partitions.
    pub(crate) partitions: Partitions,
    /// `None` until this node has created or joined a ring.
    pub(crate) ring: Option<RingId>,
    /// Whether the ring is closed to clients until a backup has been restored into it.
    pub(crate) restore_wait: RestoreWait,
    /// Why the server process has closed this node to clients, if it has.
    pub(crate) imposed_closure: Option<Closure>,
    /// `Closure::Stopping` once the server process has set it. Unlike `imposed_closure`, it never ends.
    pub(crate) final_closure: Option<Closure>,
    /// The older ring to which this node's ring has yielded, if it has.
    pub(crate) yielded_to: Option<OlderRing>,
    /// The member table, which gossip and the failure detector maintain.
    pub(crate) members: Members,
    /// The number of replicas and the placement rule with which the ring was created.
    pub(crate) founding_layout: Layout,
    /// The versions of this ring's keys start above this one, so that they exceed those of earlier rings.
    pub(crate) first_version: Index,
    /// Which nodes should hold each partition.
    pub(crate) placement: PlacementView,
    /// Keeps the placement unchanged while the nodes of a rebooted machine return.
    pub(crate) reboots: Reboots,
    /// The members that should not lead partitions.
    ranking: Ranking,
    /// The Paxos state that all replicas of this node share, such as the nodes that are proved dead.
    pub(crate) process: ProcessState,
    /// What the members have said in their greetings.
    pub(crate) peers: Peers,
    /// The send queue and the rate of the connection to each peer.
    pub(crate) links: Links,

    // This node's own state: its boots, disk and memory, and its start.
    pub(crate) boots: Boots,
    /// `None` on a memory-only node.
    pub(crate) journal: Option<Box<Journal>>,
    pub(crate) disk: DiskState,
    pub(crate) memory: MemoryState,
    /// This node's copy of the rules that say which changes the partitions keep for watches. It can be older
    /// than those that a partition has logged.
    pub(crate) history_rules: Rules,
    started_at: Time,
    pub(crate) rng: ChaCha8Rng,

    // Outputs, and work that one component leaves for another.
    pub(crate) effects: VecDeque<Effect>,
    /// Messages from this node to itself, handled before the current input returns.
    pub(crate) loopback: VecDeque<(Message, Option<Trace>)>,
    /// Results of this gateway's operations, as applied by this node's follower replicas.
    pub(crate) local_results: VecDeque<(PartitionId, OwnEntry, CommandResult)>,
    /// The partition of each scan of a single partition that waits for its next slice, in the order of their
    /// turns.
    pub(crate) find_turns: VecDeque<PartitionId>,
    pub(crate) filters: FilterCache,
    /// The partitions in which a request has begun to wait for a lock, or has reserved a key.
    pub(crate) lock_waits: Vec<PartitionId>,
    /// The checks of the ranges that transactions have listed, on their way from a coordinator to a sweep, or
    /// back.
    pub(crate) range_checks: VecDeque<check_step::CheckStep>,
    pub(crate) reserved_ranges: reserved_ranges::ReservedRanges,
    /// Large structures of dropped replicas and of ended terms as the leader, which are freed a little at a
    /// time.
    pub(crate) garbage: Garbage,

    // The current input.
    /// The context for distributed tracing of the current input.
    pub(crate) trace: Option<Trace>,
    /// How much of its deadline the current request has spent before it reached the core.
    pub(crate) waited: Duration,

    // Counters and ids.
    /// This and `totals` are for metrics.
    pub(crate) rounds: Rounds,
    pub(crate) totals: Totals,
    /// Identifies the latest repair of any replica that this node has heard of. A repair changes a replica's
    /// values but not their versions.
    pub(crate) last_repair: Option<u64>,
    /// After a failed cut, the moves that restore no missing replica wait until this time, so that the next
    /// cut can succeed.
    pub(crate) moves_wait_until: Time,
    /// The last result of [`Context::next_id`].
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
        let founding_layout = Layout::founding(partitions.space(), PlacementRule::Successors);
        Context {
            me,
            imposed_closure: config.closure,
            final_closure: None,
            config,
            now,
            running_time: Time(0),
            tx_clock: TxClock::default(),
            phase: Phase::Idle,
            partitions,
            ring: None,
            restore_wait: RestoreWait::OPEN,
            yielded_to: None,
            members,
            founding_layout,
            placement: PlacementView::new(me, partitions, founding_layout, now),
            first_version: 0,
            reboots: Reboots::default(),
            ranking: Ranking::default(),
            process: ProcessState::new(me),
            peers: Peers::new(),
            links: Links::default(),
            boots: Boots::after(Vec::new(), 0, me.id.0),
            journal: None,
            disk: DiskState::default(),
            memory: MemoryState::default(),
            history_rules: Rules::default(),
            started_at: now,
            rng,
            effects: VecDeque::new(),
            loopback: VecDeque::new(),
            local_results: VecDeque::new(),
            garbage: Garbage::default(),
            find_turns: VecDeque::new(),
            filters: FilterCache::default(),
            lock_waits: Vec::new(),
            range_checks: VecDeque::new(),
            reserved_ranges: reserved_ranges::ReservedRanges::default(),
            trace: None,
            waited: Duration::ZERO,
            rounds: Rounds::default(),
            totals: Totals::default(),
            last_repair: None,
            moves_wait_until: Time::default(),
            last_id: 0,
        }
    }

    /// Makes `ring` this node's ring. `has_data` says whether that ring may have acknowledged a write.
    pub(crate) fn enter_ring(&mut self, ring: RingId, has_data: bool) {
        self.ring = Some(ring);
        self.yielded_to = None;
        self.members.set_has_data(has_data);
        self.restore_wait = RestoreWait::on_entering(ring, has_data);
    }

    /// Whether this node is a member of a ring that is closed until it has been restored.
    #[inline]
    pub(crate) fn awaits_restore(&self) -> bool {
        self.restore_wait.is_closed() && matches!(self.phase, Phase::Member | Phase::Leaving)
    }

    /// Starts a boot of a durable node. Peers remember the counters of its earlier boots, so each counter
    /// jumps ahead by having the boot's number in its high bits. One of them is the *incarnation*, which
    /// orders the gossip about this node.
    pub(crate) fn begin_boot(&mut self, boots: Boots) {
        let boot = boots.current().boot;
        self.boots = boots;
        self.process = ProcessState::restarted(self.me, boot);
        self.last_id = boot << BOOT_SHIFT;
        self.members.update_me(self.now, |m| m.incarnation += boot << BOOT_SHIFT);
    }

    /// Schedules a write of the node's state, if it is durable.
    pub(crate) fn store_node(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.has_node_changed = true;
        }
    }

    /// Like `store_node`, but also holds back all effects until that write is synced, so that none reveals a
    /// state which a crash could undo.
    pub(crate) fn barrier(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.barrier();
        }
    }

    /// Stops this node for good. A durable node's replicas stay on its disk.
    pub(crate) fn halt(&mut self, why: Event) {
        self.phase = Phase::Left;
        self.barrier();
        self.emit(why);
    }

    /// Queues a message. It may be dropped here (see `route`), as it may be in the network.
    #[inline]
    pub(crate) fn send(&mut self, to: NodeRef, message: Message) {
        self.send_traced(self.trace, to, message);
    }

    /// Sends a message with a trace context other than that of the current input.
    #[inline]
    pub(crate) fn send_traced(&mut self, trace: Option<Trace>, to: NodeRef, message: Message) {
        let trace = if trace.is_some() && message.is_traced() { trace } else { None };
        if to.id == self.me.id {
            self.loopback.push_back((message, trace));
        } else if let Some(to) = self.route(to, &message) {
            self.effects.push_back(Effect::Send { to, message, trace });
        }
    }

    /// Sends a message to another node once the batch with this number is synced.
    pub(crate) fn send_after_sync(&mut self, batch: u64, to: NodeRef, message: Message) {
        // The route is looked up even if the message is dropped below, because that may queue a greeting.
        let Some(to) = self.route(to, &message) else { return };
        // The disk has stalled and many messages wait for it already, so this one is dropped. The receiver
        // asks again, as after any loss.
        if self.is_disk_backlogged() {
            return;
        }
        let effect = Effect::Send { to, message, trace: None };
        // The journal holds the message until the batch is synced. It goes to `effects` instead if there is
        // nothing to wait for, or if a `barrier` holds back all of `effects` anyway, among which the message
        // has to keep its place.
        if let Some(journal) = &mut self.journal
            && !journal.next.has_barrier
            && let Some(held) = journal.held_for(batch)
        {
            held.push(effect);
        } else {
            self.effects.push_back(effect);
        }
    }

    /// The current address of a message's receiver, or `None` if the message is to be dropped.
    #[inline]
    fn route(&mut self, to: NodeRef, message: &Message) -> Option<NodeRef> {
        // Memory-only nodes never change their addresses, and need no greetings.
        if self.placement.has_durable() { self.route_in_durable_ring(to, message) } else { Some(to) }
    }

    /// The part of `route` for a ring with durable members.
    fn route_in_durable_ring(&mut self, mut to: NodeRef, message: &Message) -> Option<NodeRef> {
        // A node becomes known through greetings, and through the messages that are valid between different
        // rings. These therefore cannot wait for a greeting.
        if message.is_cross_ring() || matches!(message, Message::Greeting(_)) {
            return Some(to);
        }
        if to.id.is_durable()
            && let Some(member) = self.members.get(to.id)
        {
            // An *absent* member is a durable one that is declared dead. Leaders keep retrying their log
            // messages to it, possibly for days, so those are dropped.
            if member.is_absent() && matches!(message, Message::Log { .. }) {
                return None;
            }
            // It may have restarted at another address.
            to = member.info.node;
        }
        // The message is dropped and a greeting is queued instead. The sender's retry gets through after the
        // greeting.
        if self.is_ungreeted(to.id) {
            if self.peers.to_greet.last() != Some(&to) {
                self.peers.to_greet.push(to);
            }
            return None;
        }
        Some(to)
    }

    /// Whether this is a durable node that has yet to complete a greeting with that node.
    pub(crate) fn is_ungreeted(&self, id: NodeId) -> bool {
        self.journal.is_some() && id != self.me.id && self.peers.verified_at(id).is_none()
    }

    /// A node with its current address. A durable node may have moved since a log recorded it.
    pub(crate) fn resolve(&self, node: NodeRef) -> NodeRef {
        if node.id == self.me.id { self.me } else { self.members.get(node.id).map_or(node, |m| m.info.node) }
    }

    pub(crate) fn reply(&mut self, id: RequestId, reply: Reply) {
        self.effects.push_back(Effect::Reply { id, reply });
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.effects.push_back(Effect::Emit(event));
    }

    /// An id that is unique within this node.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Whether the process that opened a client session with this nonce will not use it again, because it is
    /// dead or has restarted.
    pub(crate) fn is_session_abandoned(&self, gateway: NodeId, nonce: u64) -> bool {
        if self.member(gateway).is_gone() {
            return true;
        }
        let incarnation = match self.members.get(gateway) {
            Some(m) => m.info.incarnation,
            None if gateway == self.me.id => self.members.me().incarnation,
            // The gateway is unknown. In a durable ring, a session can outlive its gateway's entry, because a
            // restart forgets the memory-only nodes that were gone by then. A live gateway would have been
            // heard of within `GONE_AFTER`.
            None => return self.placement.has_durable() && self.uptime() >= GONE_AFTER,
        };
        // A durable node keeps its id through a restart. The nonce and the gossiped incarnation both have the
        // boot's number in their high bits (see `begin_boot`).
        let (opening_boot, current_boot) = (nonce >> BOOT_SHIFT, incarnation >> BOOT_SHIFT);
        gateway.is_durable() && opening_boot < current_boot
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.now.since(self.started_at)
    }

    /// The partition of a key, or of a collection by its name.
    pub(crate) fn partition(&self, key: &Key) -> PartitionId {
        self.partitions.locate(key.as_bytes()).0
    }

    /// `base` plus a random amount of up to half of it, so that nodes do not act in lockstep.
    pub(crate) fn jitter(&mut self, base: Duration) -> Duration {
        base + self.random_wait(base / 2)
    }

    /// A random duration below `max`.
    pub(crate) fn random_wait(&mut self, max: Duration) -> Duration {
        let micros = u64::try_from(max.as_micros()).unwrap_or(u64::MAX).max(1);
        Duration::from_micros(self.rng.next_u64() % micros)
    }
}
