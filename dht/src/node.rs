//! The node: routes each input to the component that handles it, and passes results between components.
//!
//! Invariants:
//! 1. Nothing here blocks. Each input is handled to completion, including messages from this node to itself;
//!    work beyond a fixed budget continues at an immediate timeout.
//! 2. The proposals and leadership checks of a batch of inputs are sent together, at the first
//!    [`DhtNode::poll_effect`].

mod dispatch;

use crate::api::{Effect, Failure, Phase, Reply, Request, RequestId};
use crate::config::Config;
use crate::context::Context;
use crate::death_proof::Deaths;
use crate::snapshot_transfer::Fillings;
use crate::gateway::{Ask, Asker, Gateway};
use crate::inspection::Inspections;
use crate::joining::Joining;
use crate::leaving::{self, Leaving};
use crate::limits;
use crate::listing::Listings;
use crate::message::Message;
use crate::rebalance::Moving;
use crate::leader_eligibility::Pace;
use crate::reclaim::Reclaim;
use crate::replicas::Replicas;
use crate::routing::Routing;
use crate::forced_recovery::Salvages;
use crate::stalls::{LATE_AFTER, Stalls};
use crate::trace::Trace;
use crate::tx::Transactions;
use crate::tx::report::TxReport;
use crate::tx::recovery::Watches;
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};
use ring::members::{DetectorConfig, MemberInfo, MemberState, Members};
use ring::{NodeId, NodeRef, PartitionId, Partitions, RingId, Space, Time};
use std::net::SocketAddr;
use store::Action;

/// The sans-IO core of one node.
#[derive(Debug)]
pub struct DhtNode {
    pub(crate) ctx: Context,
    pub(crate) replicas: Replicas,
    pub(crate) gateway: Gateway,
    pub(crate) fillings: Fillings,
    pub(crate) moving: Moving,
    pub(crate) joining: Joining,
    leaving: Leaving,
    deaths: Deaths,
    pub(crate) routing: Routing,
    pub(crate) tx: Transactions,
    pub(crate) watches: Watches,
    inspections: Inspections,
    listings: Listings,
    salvages: Salvages,
    reclaim: Reclaim,
    pace: Pace,
    stalls: Stalls,
    next_load: Time,
    /// The number of members that were gone at the last periodic check.
    gone: usize,
    /// Whether memory was full at the last periodic check.
    was_full: bool,
    needs_flush: bool,
}

impl DhtNode {
    /// Creates a node that is not in a ring yet. `seed` is its only source of randomness, and `client_addr`
    /// is the client address that it advertises to other nodes.
    pub fn new(
        config: Config,
        me: NodeRef,
        client_addr: Option<SocketAddr>,
        seed: u64,
        now: Time,
    ) -> DhtNode {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let detector = DetectorConfig {
            ping_interval: config.ping_interval,
            suspect_after: config.suspect_after,
            dead_after: config.dead_after,
            knock_interval: config.knock_interval,
            ..DetectorConfig::default()
        };
        let info = MemberInfo {
            node: me,
            client_addr,
            incarnation: 1,
            state: MemberState::Alive,
            end: 0,
            replicas: 0,
            keys: 0,
            bytes: 0,
            is_full: false,
            late_ms: 0,
            packet_bytes: 0,
        };
        let members = Members::new(detector, info, rng.next_u64());
        // Invalid settings are rejected where they are parsed. Here they fall back to the defaults.
        let partitions = Space::new(config.replication_factor)
            .or_else(|| Space::new(3))
            .and_then(|s| {
                Partitions::new(s, config.partitions)
                    .or_else(|| Partitions::new(s, Partitions::COUNT_DEFAULT))
            })
            .expect("the default replication factor and partition count are valid");
        DhtNode {
            ctx: Context::new(me, config, partitions, members, rng, now),
            replicas: Replicas::default(),
            gateway: Gateway::default(),
            fillings: Fillings::default(),
            moving: Moving::default(),
            joining: Joining::default(),
            leaving: Leaving::default(),
            deaths: Deaths::default(),
            routing: Routing::default(),
            tx: Transactions::default(),
            watches: Watches::default(),
            inspections: Inspections::default(),
            listings: Listings::default(),
            salvages: Salvages::default(),
            reclaim: Reclaim::default(),
            pace: Pace::default(),
            stalls: Stalls::default(),
            next_load: now,
            gone: 0,
            was_full: false,
            needs_flush: false,
        }
    }

    /// Sets the trace context of the next input only.
    pub fn set_trace(&mut self, trace: Option<Trace>) {
        self.ctx.trace = trace;
    }

    /// Bytes of records, retained log, pending writes and incoming snapshots.
    pub fn data_bytes(&self) -> usize {
        self.replicas.bytes() + self.replicas.log_bytes() + self.waiting_bytes()
    }

    fn waiting_bytes(&self) -> usize {
        self.gateway.bytes() + self.fillings.bytes_taken()
    }

    /// Sets how much of the memory limit the process uses outside the core, which is unavailable for writes.
    pub fn set_bytes_elsewhere(&mut self, bytes: usize) {
        self.ctx.bytes_elsewhere = bytes;
    }

    /// Whether to accept this message from a sender in `ring`. From outside, only cross-ring messages pass.
    pub fn hears(&self, ring: Option<RingId>, message: &Message) -> bool {
        message.is_between_rings() || ring.is_some() && ring == self.ctx.ring
    }

    fn enter(&mut self, now: Time) {
        self.pass_to(now);
        self.ctx.bytes_waiting = self.waiting_bytes();
        self.needs_flush = true;
    }

    /// Advances the clock. A call long after the due timeout means a stall or a clock jump.
    fn pass_to(&mut self, now: Time) {
        let passed = now.since(self.ctx.now);
        let is_late = passed > LATE_AFTER && self.next_timeout().is_some_and(|at| now.since(at) > LATE_AFTER);
        let credit = self.stalls.credit(now, passed, is_late);
        self.ctx.lived = self.ctx.lived + credit;
        self.joining.on_stall(&self.ctx, passed.saturating_sub(credit));
        self.ctx.now = now.max(self.ctx.now);
    }

    /// Records contact with a peer without a complete message, such as while a large one is arriving.
    pub fn handle_sign_of_life(&mut self, now: Time, from: NodeRef) {
        self.pass_to(now);
        self.ctx.members.heard(self.ctx.now, from.id);
    }

    /// Handles a message from another node. The caller must drop messages addressed to another node id.
    pub fn handle_message(&mut self, now: Time, from: NodeRef, message: Message) {
        self.enter(now);
        // A cross-ring message does not show that its sender is still in this ring.
        if self.ctx.ring.is_some() && !message.is_between_rings() {
            self.ctx.members.heard(self.ctx.now, from.id);
            self.deaths.heard(from.id);
        }
        self.dispatch(from, message);
        self.settle();
    }

    /// Handles a request from a client or from the server process.
    pub fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        self.enter(now);
        let ctx = &mut self.ctx;
        match request {
            Request::Start { seeds, creates_at_once, replication_factor } => {
                ctx.reply(id, Reply::Ok);
                self.joining.start(ctx, &mut self.replicas, seeds, creates_at_once, replication_factor);
            }
            Request::Seeds(seeds) => {
                self.joining.set_seeds(ctx, seeds);
                ctx.reply(id, Reply::Ok);
            }
            Request::Get { key } => {
                let (refused, at) = (limits::check(&ctx.config, &key, None), ctx.partition(&key));
                self.operate(id, refused, at, Ask::Read(key));
            }
            Request::Change { key, change } => {
                let (refused, at) = (limits::check(&ctx.config, &key, Some(&change)), ctx.partition(&key));
                let value_bytes_max = u64::try_from(ctx.config.value_bytes_max).unwrap_or(u64::MAX);
                self.operate(id, refused, at, Ask::Do(Action::Change { key, change, value_bytes_max }));
            }
            Request::Edit { collection, edit } => {
                let refused = limits::check_edit(&ctx.config, &collection, Some(&edit));
                let at = ctx.partition(&collection);
                self.operate(id, refused, at, Ask::Do(Action::Edit { collection, edit }));
            }
            Request::Look { collection, query } => {
                let refused = limits::check_edit(&ctx.config, &collection, None);
                let at = ctx.partition(&collection);
                let is_near = self.replicas.get(at).is_some_and(|p| p.is_near(&query));
                let ask = if is_near { Ask::Near } else { Ask::Look };
                self.operate(id, refused, at, ask(collection, query));
            }
            Request::LookLocal { collection, query } => self.look_local(id, &collection, &query),
            Request::Transact(asked) => match self.not_ready() {
                None => self.tx.begin(&mut self.ctx, &mut self.gateway, id, *asked),
                Some(failure) => self.ctx.reply(id, Reply::Failed(failure)),
            },
            Request::Status => {
                let status = Box::new(self.status());
                self.ctx.reply(id, Reply::Status(status));
            }
            Request::Insight => {
                let insight = Box::new(self.insight());
                self.ctx.reply(id, Reply::Insight(insight));
            }
            Request::List => self.listings.begin(ctx, &self.replicas, id),
            Request::Inspect { key } => self.inspections.begin(ctx, &self.replicas, id, &key),
            Request::Members => {
                let members = self.member_views();
                self.ctx.reply(id, Reply::Members(members));
            }
            Request::Ring => {
                let partitions = self.partition_views();
                self.ctx.reply(id, Reply::Ring(partitions));
            }
            Request::Locate { key } => {
                let location = Box::new(self.locate(&key));
                self.ctx.reply(id, Reply::Located(location));
            }
            Request::Scan { from, to, after } => {
                let (held, is_more) = self.scan(from, to, after.as_ref());
                self.ctx.reply(id, Reply::Scanned { held, is_more });
            }
            Request::Salvage { is_dry } => self.salvages.begin(ctx, id, is_dry),
            Request::Dissolve { ring } => {
                let keys = self.member_views().iter().map(|m| m.info.keys).sum();
                let other = self.joining.foreign_ring(&self.ctx);
                if leaving::dissolve(&mut self.ctx, id, ring, other, keys) {
                    self.end_ring();
                }
            }
            Request::Leave => self.leaving.begin(ctx, id),
        }
        self.settle();
    }

    /// Handles the transport's hint that the connection to `peer` broke or could not be established.
    pub fn handle_connection_lost(&mut self, now: Time, peer: NodeRef) {
        self.enter(now);
        self.ctx.members.connection_lost(self.ctx.now, peer.id);
        self.settle();
    }

    /// Records the packet size limit of a new connection to `peer`. `None` means that all sizes get through.
    pub fn handle_packet_size(&mut self, peer: NodeRef, packet_bytes: Option<u16>) {
        self.pace.set_narrow(peer.id, packet_bytes);
    }

    /// Handles the timeout that [`DhtNode::next_timeout`] asked for.
    pub fn handle_timeout(&mut self, now: Time) {
        if let Some(due) = self.next_timeout() {
            self.pace.note(now, due);
        }
        self.enter(now);
        let ctx = &mut self.ctx;
        if ctx.ring.is_some() && ctx.phase != Phase::Left {
            ctx.members.handle_timeout(ctx.now);
        }
        let is_idle = self.gateway.count() == 0 && self.tx.is_idle() && self.watches.is_idle();
        if self.joining.handle_timeout(ctx, &mut self.replicas, is_idle) {
            self.forget_ring();
        }
        let ctx = &mut self.ctx;
        self.deaths.handle_timeout(ctx);
        self.routing.handle_timeout(ctx, &self.replicas);
        self.replicas.handle_timeout(ctx);
        self.reclaim.handle_timeout(ctx, &mut self.replicas, &mut self.gateway);
        self.gateway.handle_timeout(ctx);
        self.fillings.handle_timeout(ctx, &mut self.replicas);
        self.moving.handle_timeout(ctx, &mut self.replicas, &mut self.fillings);
        self.tx.handle_timeout(ctx, &mut self.gateway);
        self.watches.handle_timeout(ctx, &mut self.replicas, &mut self.gateway);
        self.inspections.handle_timeout(ctx);
        self.listings.handle_timeout(ctx);
        self.salvages.handle_timeout(ctx);
        if ctx.phase == Phase::Leaving {
            let is_idle = self.tx.is_idle() && !self.gateway.is_changing();
            self.leaving.handle_timeout(ctx, &self.replicas, is_idle);
        }
        if ctx.phase == Phase::Left && !self.replicas.is_empty() {
            // The other members treat this node as dead, so it must not vote any more.
            self.replicas.clear(ctx);
        }
        self.look_after_ring();
        self.settle();
    }

    /// Returns the next effect. Call it until it returns `None` after every batch of inputs: the first call
    /// flushes the proposals and leadership checks that the batch has accumulated.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        if self.needs_flush {
            self.needs_flush = false;
            self.replicas.flush(&mut self.ctx);
            self.settle();
            // Messages from this node to itself may have caused new proposals.
            self.replicas.flush(&mut self.ctx);
            self.settle();
        }
        if self.ctx.effects.is_empty() {
            // Clearing resets the ring buffer to the start of its allocation, which is in the CPU cache.
            self.ctx.effects.clear();
        }
        self.ctx.effects.pop_front()
    }

    /// When [`DhtNode::handle_timeout`] is to be called next.
    pub fn next_timeout(&self) -> Option<Time> {
        let ctx = &self.ctx;
        if !ctx.local.is_empty()
            || !ctx.heard.is_empty()
            || !self.gateway.ended.is_empty()
            || !self.gateway.near.is_empty()
        {
            return Some(ctx.now);
        }
        if ctx.phase == Phase::Left {
            // Operations that clients have already started still run to completion.
            return self.gateway.next_timeout().into_iter().chain(self.tx.next_timeout()).min();
        }
        if ctx.phase == Phase::Idle {
            return None;
        }
        self.timers().into_iter().filter_map(|(_, at)| at).min()
    }

    /// The next timeout of each component.
    pub(crate) fn timers(&self) -> [(&'static str, Option<Time>); 16] {
        let ctx = &self.ctx;
        [
            ("members", ctx.ring.and_then(|_| ctx.members.next_timeout())),
            ("joining", self.joining.next_timeout()),
            ("death_proofs", self.deaths.next_timeout()),
            ("routing", self.routing.next_timeout()),
            ("replicas", self.replicas.next_timeout(ctx)),
            ("reclaim", self.reclaim.next_timeout(ctx, &self.replicas)),
            ("gateway", self.gateway.next_timeout()),
            ("snapshots", self.fillings.next_timeout()),
            ("rebalancer", self.moving.next_timeout()),
            ("transactions", self.tx.next_timeout()),
            ("tx_recovery", self.watches.next_timeout()),
            ("inspections", self.inspections.next_timeout()),
            ("listings", self.listings.next_timeout()),
            ("forced_recovery", self.salvages.next_timeout()),
            ("leaving", self.leaving.next_timeout(ctx)),
            ("stalls", self.stalls.next_timeout()),
        ]
    }

    /// For tests: falsely suspects the member that `random` selects. This may cause elections, but must have
    /// no other effect.
    pub fn suspect_for_tests(&mut self, now: Time, dice: u64) {
        self.enter(now);
        let others: Vec<NodeId> = self.ctx.members.iter().map(|m| m.info.node.id).collect();
        let at = usize::try_from(dice >> 1).unwrap_or(0) % others.len().max(1);
        if let Some(id) = others.get(at) {
            self.replicas.lose(&mut self.ctx, *id);
        }
        self.settle();
    }

    /// The stage of this node's lifecycle.
    pub fn phase(&self) -> Phase {
        self.ctx.phase
    }

    /// Whether this node is neither coordinating nor recovering a transaction.
    pub fn has_no_transactions(&self) -> bool {
        self.tx.is_idle() && self.watches.is_idle()
    }

    /// Returns the next report on a finished transaction. There are none unless
    /// [`Config::reports_transactions`] is set.
    pub fn poll_report(&mut self) -> Option<TxReport> {
        self.tx.poll_report()
    }

    /// The failure for client operations while this node is not serving.
    fn not_ready(&self) -> Option<Failure> {
        let phase = if self.leaving.is_done(&self.ctx) { Phase::Left } else { self.ctx.phase };
        (!matches!(phase, Phase::Member | Phase::Leaving)).then_some(Failure::NotReady { phase })
    }

    /// Answers a query from this node's replica, without a quorum.
    fn look_local(&mut self, id: RequestId, collection: &store::Key, query: &crate::collections::Query) {
        let replica = self.replicas.get(self.ctx.partition(collection));
        let reply = match (self.not_ready(), replica.and_then(|p| p.look_local(&self.ctx, collection, query)))
        {
            (Some(failure), _) => Reply::Failed(failure),
            (None, Some(looked)) => Reply::Looked(Box::new(looked)),
            (None, None) => Reply::Failed(Failure::Unavailable { waited: core::time::Duration::ZERO }),
        };
        self.ctx.reply(id, reply);
    }

    /// Starts a client's operation, unless it has to be rejected immediately.
    fn operate(&mut self, id: RequestId, refused: Option<Failure>, at: PartitionId, ask: Ask) {
        let not_ready = self.not_ready();
        let ctx = &mut self.ctx;
        let failure = if not_ready.is_some() {
            not_ready
        } else if self.gateway.count() >= ctx.config.operations_max {
            Some(Failure::Busy)
        } else {
            refused
        };
        match failure {
            Some(f) => ctx.reply(id, Reply::Failed(f)),
            None => self.gateway.begin(ctx, Asker::Client(id), at, ask),
        }
    }
}
