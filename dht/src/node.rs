//! The node: routes each input to the component that handles it, and passes results between components.
//!
//! [`DhtNode`] does no IO. Its caller, the server or the simulator, passes inputs to the `handle_*` methods,
//! and then takes the effects from `poll_effect` and carries them out. The second half of the file checks
//! each kind of client request against its limits, and starts it in its component.
//!
//! The fields of [`DhtNode`] introduce the components, and ARCHITECTURE.md has a map.
//!
//! Invariants:
//! 1. Nothing here blocks. Each input is handled to completion, including messages from this node to itself;
//!    work beyond a fixed budget continues at an immediate timeout.
//! 2. The Paxos proposals of a batch of inputs, and the leadership checks by which a quorum confirms its
//!    reads, are sent together, at the first [`DhtNode::poll_effect`].

mod claims;
mod configurations;
pub(crate) mod defragment;
mod dispatch;
mod durable;
mod filling;
mod health;
mod layout;
mod locations;
mod monitor;
mod stalls;
mod status;
mod timer;
mod zones;

use crate::admin::forced_recovery::ForcedRecovery;
use crate::admin::inspection::Inspections;
use crate::admin::listing::Listings;
use crate::admin::rates::CollectionRates;
use crate::admin::removal::Removals;
use crate::admin::upgrade::Upgrade;
use crate::backup::Backups;
use crate::config::{Config, REPLICATION_FACTOR_DEFAULT};
use crate::context::Context;
use crate::context::memory::MemoryUsage;
use crate::cut::Cuts;
use crate::durability::{self, WalWriter};
use crate::find::Finds;
use crate::gateway::limits;
use crate::gateway::{Gateway, GatewayOp, Waiter};
use crate::history::HistoryKeeper;
use crate::key_watch::publisher::Publisher;
use crate::key_watch::subscriber::Subscriber;
use crate::membership::death_proof::DeathProofs;
use crate::membership::greetings::{self, Greetings};
use crate::membership::joining::Joining;
use crate::membership::leaving::{self, Leaving};
use crate::membership::level_wait::{self, LevelWait};
use crate::membership::relay;
use crate::membership::routing::Routing;
use crate::membership::stopping::Stopping;
use crate::node::configurations::ClaimHistory;
use crate::node::layout::LayoutStep;
use crate::node::monitor::Monitor;
use crate::node::stalls::{LATE_AFTER, Stalls};
use crate::rebalance::Rebalancer;
use crate::rebalance::load::LoadBalancer;
use crate::rebalance::snapshot_sender::SnapshotSender;
use crate::rebalance::snapshot_transfer::SnapshotTransfers;
use crate::reclaim::Reclaim;
use crate::replication::Replicas;
use crate::stale::freshness::FreshnessChecks;
use crate::stale::{Components, StaleReads};
use crate::sweep::{SweepCaller, Sweeps};
use crate::txn::recovery::TxRecovery;
use crate::txn::{Transactions, points};
use crate::verify::Verifier;
use core::time::Duration;
use messages::api::backup::{BackupError, BackupRequest};
use messages::api::{AddressReport, Effect, Failure, Phase, Reply, Request, RequestId, TxRequest};
use messages::collections::Query;
use messages::commit::PointRequest;
use messages::compat::{Level, Protocol};
use messages::cut::ClientSnapshotRequest;
use messages::history::{HistoryOp, HistoryRead};
use messages::key_watch::KeyWatch;
use messages::keys::KeyQuery;
use messages::link::LinkEvent;
use messages::message::Message;
use messages::scan::{At, Scan, ScanSpace};
use messages::stale::{StaleTarget, Staleness};
use messages::trace::Trace;
use messages::tx_report::TxReport;
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use ring::layout::Layout;
use ring::members::{DetectorConfig, MemberInfo, Members};
use ring::{NodeRef, PartitionId, Partitions, RingId, Space, Time};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use store::collection::Txn;
use store::{Action, Change, CollectionEdit, Key, StoreError};

/// The sans-IO core of one node.
#[derive(Debug)]
pub struct DhtNode {
    /// The state that all components share, and the queue of effects.
    pub(crate) ctx: Context,
    /// This node's copies of partitions.
    pub(crate) replicas: Replicas,
    /// Takes clients' operations to the leaders of their partitions.
    pub(crate) gateway: Gateway,

    // Moving replicas between nodes.
    /// The snapshots that this node receives.
    pub(crate) snapshots: SnapshotTransfers,
    pub(crate) snapshot_sender: SnapshotSender,
    /// Changes the members of the partitions that this node leads, towards the nodes that should hold them.
    pub(crate) rebalancer: Rebalancer,
    /// Moves replicas and leaders away from this node if it is short of memory or busy.
    balancer: LoadBalancer,

    // This node's life in its ring, and the ring's settings.
    pub(crate) joining: Joining,
    leaving: Leaving,
    /// Decides when the process may exit after its stop signal.
    stopping: Stopping,
    /// Exchanges greetings with the other members.
    greetings: Greetings,
    /// Keeps this node from serving (`Phase::LevelWait`) while the ring's feature level is too old for this
    /// release.
    level_wait: LevelWait,
    /// Raises the feature level on an operator's command.
    upgrade: Upgrade,
    /// The pending requests that read or change the layout.
    layout_requests: BTreeMap<RequestId, LayoutStep>,

    // Backups, and a durable node's write-ahead log.
    backups: Backups,
    wal: WalWriter,

    // Finding other nodes.
    /// Proves that a silent member is dead, by finding a new process at its address.
    death_proofs: DeathProofs,
    /// Chord's lookups.
    pub(crate) routing: Routing,

    // Transactions.
    /// Coordinates those of this node's clients.
    pub(crate) tx: Transactions,
    /// Resolves the locks of those whose coordinator is slow or gone.
    pub(crate) tx_recovery: TxRecovery,

    // Reports for operators.
    /// Asks each replica for its state of one key.
    inspections: Inspections,
    /// Asks all members for the names of their collections.
    listings: Listings,
    /// Counts the operations of this node's clients for each collection.
    rates: CollectionRates,

    // Reads of many keys, watches, and reads without a quorum.
    /// Runs scans and the building of indexes in slices.
    pub(crate) finds: Finds,
    /// Coordinates the sweeps of this node's clients and transactions.
    sweeps: Sweeps,
    /// Takes cuts, for clients' snapshots and for backups.
    pub(crate) cuts: Cuts,
    /// Answers the polls for changed keys from this node's replicas.
    publisher: Publisher,
    /// Sends such polls for the watches of this node's clients.
    subscriber: Subscriber,
    /// A *stale read* is answered by one replica, which may be behind.
    stale_reads: StaleReads,
    /// Measures how far each replica may be behind.
    freshness: FreshnessChecks,

    // Repair and upkeep.
    /// Revives partitions that have lost their quorum, on an operator's command.
    recovery: ForcedRecovery,
    /// Removes nodes for good, on an operator's command.
    removals: Removals,
    /// Frees log and history when memory is short.
    reclaim: Reclaim,
    /// Keeps the history of changes, from which watches read, within its configured limits.
    history: HistoryKeeper,
    /// Compares the replicas of each partition, and repairs those that differ.
    verifier: Verifier,
    /// Notices *stalls*, the times in which this process did not run.
    stalls: Stalls,
    /// Measures this node's disk, CPU and links, and tells the other members how well it would lead.
    monitor: Monitor,

    // Gossip and periodic checks.
    /// The last claim that this node has seen for each partition.
    claim_history: ClaimHistory,
    /// When this node next updates its own claims.
    next_claims: Time,
    /// When `periodic_maintenance` next runs, which also gossips this node's load.
    next_load_report: Time,
    /// The number of members that were gone (dead for `GONE_AFTER`) at the last periodic check.
    members_gone: usize,
    /// Whether memory was full at the last periodic check.
    was_full: bool,
    /// The last periodic search for abandoned client sessions, or the start.
    sessions_swept_at: Time,

    /// Whether an input was handled since the last `flush` (invariant 2).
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
            dead_probe_interval: config.rejoin_probe_interval,
            ..DetectorConfig::default()
        };
        let profile = Some(Arc::new(config.profile(me.id, config.feature_level_max())));
        let leadership = Some(Arc::default());
        let info = MemberInfo { client_addr, profile, leadership, ..MemberInfo::new(me) };
        let members = Members::new(detector, info, rng.next_u64());
        // Invalid settings are rejected where they are parsed. Here they fall back to the defaults.
        let space = Space::new(config.replication_factor)
            .or_else(|| Space::new(REPLICATION_FACTOR_DEFAULT))
            .expect("the default replication factor is valid");
        let partitions = Partitions::new(space, config.partitions)
            .or_else(|| Partitions::new(space, Partitions::COUNT_DEFAULT))
            .expect("the default partition count is valid");
        DhtNode {
            ctx: Context::new(me, config, partitions, members, rng, now),
            replicas: Replicas::default(),
            gateway: Gateway::default(),
            snapshots: SnapshotTransfers::default(),
            snapshot_sender: SnapshotSender::default(),
            rebalancer: Rebalancer::default(),
            balancer: LoadBalancer::default(),
            joining: Joining::default(),
            leaving: Leaving::default(),
            stopping: Stopping::default(),
            greetings: Greetings::default(),
            level_wait: LevelWait::default(),
            upgrade: Upgrade::default(),
            layout_requests: BTreeMap::new(),
            backups: Backups::default(),
            wal: WalWriter::default(),
            death_proofs: DeathProofs::default(),
            routing: Routing::default(),
            tx: Transactions::default(),
            tx_recovery: TxRecovery::default(),
            inspections: Inspections::default(),
            listings: Listings::default(),
            rates: CollectionRates::default(),
            finds: Finds::default(),
            sweeps: Sweeps::default(),
            cuts: Cuts::default(),
            publisher: Publisher::default(),
            subscriber: Subscriber::default(),
            stale_reads: StaleReads::default(),
            freshness: FreshnessChecks::default(),
            recovery: ForcedRecovery::default(),
            removals: Removals::default(),
            reclaim: Reclaim::default(),
            history: HistoryKeeper::default(),
            verifier: Verifier::default(),
            stalls: Stalls::default(),
            monitor: Monitor::default(),
            claim_history: ClaimHistory::default(),
            next_claims: now,
            next_load_report: now,
            members_gone: 0,
            was_full: false,
            sessions_swept_at: now,
            needs_flush: false,
        }
    }

    /// Sets the context for distributed tracing, which holds for the next input only.
    pub fn set_trace(&mut self, trace: Option<Trace>) {
        self.ctx.trace = trace;
    }

    /// Bytes of records, retained log, pending writes and incoming snapshots. [`MemoryUsage`] explains each
    /// sum.
    pub fn memory_usage(&self) -> MemoryUsage {
        let history_bytes = self.replicas.reclaimable_bytes();
        MemoryUsage {
            // The *health room* is set aside so that a full node can still record which registered services
            // are healthy.
            live_bytes: self.replicas.live_bytes() + self.replicas.health_room_bytes,
            // The history and retained log, the indexes, and the frozen views that clients' snapshots and
            // backups read.
            reclaimable_bytes: history_bytes
                + self.replicas.index_bytes()
                + self.replicas.cut_bytes()
                + self.replicas.pinned_bytes(),
            history_bytes,
            in_flight_bytes: self.gateway.bytes() + self.replication_buffer_bytes(),
            transaction_bytes: self.ctx.memory.transaction_bytes,
        }
    }

    /// Bytes of the snapshots in transit, and of what waits at the replicas. The gateway counts its
    /// operations itself.
    fn replication_buffer_bytes(&self) -> usize {
        self.snapshots.buffered_bytes() + self.snapshot_sender.ahead_bytes() + self.replicas.waiting_bytes()
    }

    /// Whether to accept this message from a sender in `ring`. From outside, only *cross-ring* messages pass,
    /// such as a request to join.
    pub fn accepts(&self, ring: Option<RingId>, message: &Message) -> bool {
        message.is_cross_ring() || (ring.is_some() && ring == self.ctx.ring)
    }

    /// The first step of handling an input. The last is usually `drain_queues`, which delivers what the
    /// components have queued for each other.
    fn begin_input(&mut self, now: Time) {
        self.advance_clock(now);
        self.ctx.memory.set_in_flight_bytes(self.replication_buffer_bytes());
        self.needs_flush = true;
    }

    /// Advances the clock. A call long after the due timeout means a stall or a clock jump.
    fn advance_clock(&mut self, now: Time) {
        if now == self.ctx.now {
            // The messages of one frame share their time.
            return;
        }
        let passed = now.since(self.ctx.now);
        let is_late = passed > LATE_AFTER && self.next_timeout().is_some_and(|at| now.since(at) > LATE_AFTER);
        // `credit` is the part of the elapsed time that counts as running. Expiry uses the running time,
        // which leaves out stalls.
        let credit = self.stalls.credit(now, passed, is_late);
        self.ctx.running_time = self.ctx.running_time + credit;
        let stalled = passed.saturating_sub(credit);
        self.joining.on_stall(&self.ctx, stalled);
        self.ctx.now = now.max(self.ctx.now);
        if is_late {
            self.tx.on_stall(&mut self.ctx, &mut self.gateway, passed);
        }
    }

    /// Records contact with a peer without a complete message, such as while a large one is arriving.
    pub fn handle_peer_activity(&mut self, now: Time, from: NodeRef) {
        self.begin_input(now);
        self.ctx.members.record_activity(self.ctx.now, from.id);
        self.replicas.on_peer_activity(&self.ctx, from.id);
        self.drain_queues();
    }

    /// Handles what the transport reports about the link to a peer. If the link has gained room, the next
    /// flush fills it.
    pub fn handle_link(&mut self, now: Time, peer: NodeRef, event: LinkEvent) {
        self.begin_input(now);
        self.ctx.on_link_event(peer.id, event);
        self.drain_queues();
    }

    /// Handles a message from another node. The caller must drop messages addressed to another node id.
    pub fn handle_message(&mut self, now: Time, from: NodeRef, message: Message) {
        self.begin_input(now);
        self.receive(from, message);
        self.drain_queues();
    }

    /// Handles a message that has come from `from`, directly or through a relay.
    #[inline]
    fn receive(&mut self, from: NodeRef, message: Message) {
        // A cross-ring message does not show that its sender is still in this ring.
        if self.ctx.ring.is_some() && !message.is_cross_ring() {
            if self.should_drop(from, &message) {
                return self.on_dropped_message(from, &message);
            }
            // An answer also shows that this node's messages reach the sender.
            if message.is_answer() {
                self.ctx.members.record_answer(self.ctx.now, from.id);
            } else {
                self.ctx.members.record_contact(self.ctx.now, from.id);
            }
            self.death_proofs.on_contact(from.id);
            // A node that waits for its ring's feature level to be raised takes no part in its
            // partitions until then.
            if self.ctx.phase == Phase::LevelWait && !level_wait::admits(&message) {
                return;
            }
        }
        self.dispatch(from, message);
    }

    /// Whether a message from this ring is to be dropped, because its sender is no longer a member or has yet
    /// to be verified.
    fn should_drop(&self, from: NodeRef, message: &Message) -> bool {
        let ctx = &self.ctx;
        if ctx.peers.retired.contains(&from.id) {
            return true;
        }
        // An exchange of greetings resolves each of these doubts, so greetings still pass:
        // 1. This node is durable, and the sender has yet to confirm that this node's data is current
        //    (`is_ungreeted`).
        // 2. The sender is durable and at an unexpected address, so it may be a second process with its id
        //    (`is_displaced`).
        let needs_greeting = ctx.is_ungreeted(from.id) || greetings::is_displaced(ctx, from);
        needs_greeting && !matches!(message, Message::Greeting(_))
    }

    /// Greets the sender of a dropped message, which tells it that it is retired or starts to resolve the
    /// doubt.
    fn on_dropped_message(&mut self, from: NodeRef, message: &Message) {
        if self.ctx.phase != Phase::Left {
            greetings::greet_unless_recent(&mut self.ctx, from);
            self.joining.on_dropped(&mut self.ctx, from, message);
        }
    }

    /// Records the protocol version that a handshake with `peer` has negotiated.
    pub fn handle_peer_protocol(&mut self, peer: NodeRef, protocol: Protocol) {
        self.ctx.peers.set_protocol(peer.id, protocol);
    }

    /// Handles a request from a client or from the server process.
    pub fn handle_request(&mut self, now: Time, id: RequestId, request: Request) {
        self.begin_input(now);
        if let Some(refusal) = self.ctx.refusal(&request) {
            self.ctx.reply(id, refusal);
        } else {
            self.route_request(id, request);
        }
        // `waited` is how long this request had queued in the server. It must not count for the next request.
        self.ctx.waited = Duration::ZERO;
        self.drain_queues();
    }

    /// Answers a request at once, or starts it in the component that will reply to `id`.
    fn route_request(&mut self, id: RequestId, request: Request) {
        let ctx = &mut self.ctx;
        match request {
            // From the server process, about joining and closing.
            Request::Start { seeds, skip_probation, replication_factor } => {
                ctx.reply(id, Reply::Ok);
                self.joining.start(ctx, &mut self.replicas, seeds, skip_probation, replication_factor);
            }
            Request::Seeds(seeds) => {
                self.joining.set_seeds(ctx, seeds);
                ctx.reply(id, Reply::Ok);
            }
            Request::SeedsUnresolved(is_unresolved) => {
                self.joining.has_unresolved_seeds = is_unresolved;
                ctx.reply(id, Reply::Ok);
            }
            Request::SetClosure(closure) => {
                ctx.set_closure(closure);
                ctx.reply(id, Reply::Ok);
            }

            // Reads and writes of data, and the settings that they use.
            Request::Get { key } => self.begin_get(id, key),
            Request::Change { key, change } => self.begin_change(id, key, change),
            Request::Edit { collection, edit } => self.begin_edit(id, collection, edit),
            Request::Query { collection, query } => self.begin_query(id, collection, query),
            Request::Keys(query) => self.begin_key_query(id, query),
            Request::ScanKeys(scan) => self.begin_scan(id, scan),
            Request::ClientSnapshot(request) => self.begin_snapshot_step(id, request),
            Request::SetIndexes(definitions) => {
                self.finds.set_definitions(ctx, &mut self.replicas, definitions);
                ctx.reply(id, Reply::Ok);
            }
            Request::SetHistoryRules(rules) => {
                self.history.set_rules(ctx, rules);
                ctx.reply(id, Reply::Ok);
            }
            Request::History(read) => self.begin_history_read(id, *read),
            Request::WatchKeys(watch) => self.begin_key_watch(id, *watch),
            Request::ReadStale { target, staleness } => self.begin_stale_read(id, *target, staleness),
            Request::Transact(request) => self.begin_transaction(id, *request),
            Request::Point(request) => self.begin_point(id, *request),

            // Reports and checks for operators.
            Request::Status => {
                let status = Box::new(self.status());
                self.ctx.reply(id, Reply::Status(status));
            }
            Request::Stats => {
                let stats = Box::new(self.stats());
                self.ctx.reply(id, Reply::Stats(stats));
            }
            Request::ListCollections => self.list_collections(id),
            Request::LocalCollections => {
                let local = Box::new(self.local_collections());
                self.ctx.reply(id, Reply::LocalCollections(local));
            }
            Request::Inspect { key } => self.inspections.begin(ctx, &self.replicas, id, &key),
            Request::Verify { run } => self.begin_verification(id, run),
            Request::Differences => ctx.reply(id, Reply::Differences(self.verifier.alarms.reports(ctx.now))),
            Request::KeepReplica { partition, node } => Verifier::on_choice(ctx, id, partition, node),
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
            Request::LookUp(partition) => self.routing.trace(ctx, id, partition),
            Request::Scan { from, to, after } => {
                let (keys, has_more) = self.scan(from, to, after.as_ref());
                self.ctx.reply(id, Reply::Scanned { keys, has_more });
            }

            // Commands that change the ring or this node's part in it, and backups.
            Request::ForceRecovery { is_dry_run } => self.recovery.begin(ctx, id, is_dry_run),
            Request::Dissolve { ring } => self.dissolve(id, ring),
            Request::Leave if ctx.phase == Phase::LevelWait => {
                ctx.reply(id, Reply::Failed(Failure::NotReady { phase: Phase::LevelWait }));
            }
            Request::Leave => self.leaving.begin(ctx, id),
            Request::Stop => self.stopping.begin(ctx, &mut self.leaving, id),
            Request::Remove { node } => self.removals.begin(ctx, &mut self.replicas, id, node),
            Request::FinishUpgrade { level, is_dry_run } => self.upgrade.begin(ctx, id, level, is_dry_run),
            Request::ChangeLayout { change, is_dry_run } => self.change_layout(id, change, is_dry_run),
            Request::Backup(request) => self.begin_backup_step(id, *request),
        }
    }

    /// Ends a split brain: discards this node's ring, which the operator has `named`, in favour of another
    /// ring with data. Without a name it is a dry run.
    fn dissolve(&mut self, id: RequestId, named: Option<RingId>) {
        let key_copies = self.member_views().iter().map(|m| m.info.keys).sum();
        let other_ring = self.joining.foreign_ring(&self.ctx);
        let is_dissolved = leaving::on_dissolve_request(&mut self.ctx, id, named, other_ring, key_copies);
        if is_dissolved {
            self.end_ring();
        }
    }

    /// Handles the transport's hint that the connection to `peer` broke or could not be established.
    pub fn handle_connection_lost(&mut self, now: Time, peer: NodeRef) {
        self.begin_input(now);
        // A durable member can restart at another address. A failure to reach its former address says nothing
        // about it.
        let is_current_address = self.ctx.members.get(peer.id).is_none_or(|m| m.info.node.addr == peer.addr);
        if is_current_address {
            self.ctx.members.connection_lost(self.ctx.now, peer.id);
        }
        self.drain_queues();
    }

    /// Handles the transport's report on what it has found at an address, such as no process or a node of
    /// another ring.
    pub fn handle_address(&mut self, now: Time, addr: SocketAddr, report: AddressReport) {
        self.begin_input(now);
        self.joining.on_address(&mut self.ctx, addr, report);
    }

    /// Records the packet size limit of a new connection to `peer`. `None` means that all sizes get through.
    pub fn handle_packet_size(&mut self, peer: NodeRef, packet_bytes: Option<u16>) {
        self.monitor.set_packet_limit(peer.id, packet_bytes);
    }

    /// Handles the timeout that [`DhtNode::next_timeout`] asked for.
    pub fn handle_timeout(&mut self, now: Time) {
        // The monitor measures how late timers fire, and a node that is often late may give up its
        // leaderships. Nothing is measured while snapshots are sent, which delays any node. Otherwise all
        // nodes that feed a new member would step down.
        if self.snapshot_sender.count() == 0
            && let Some(due) = self.next_timeout()
        {
            self.monitor.record_wakeup(now, due);
        }
        self.begin_input(now);
        self.ctx.expire_link_events();
        self.fire_timers();
        if self.ctx.phase == Phase::Left && !self.replicas.is_empty() {
            // The other members treat this node as dead, so it must not vote any more.
            self.replicas.clear(&mut self.ctx);
        }
        self.report_fitness();
        self.periodic_maintenance();
        self.drain_queues();
    }

    /// Returns the next effect. Call it until it returns `None` after every batch of inputs: the first call
    /// flushes the proposals and leadership checks that the batch has accumulated.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        if self.needs_flush {
            self.flush();
        }
        // Some direct link is broken, so a message may have to go through another member.
        if self.ctx.members.has_detours() {
            return self.pop_effect().map(|effect| relay::route(&self.ctx, effect));
        }
        self.pop_effect()
    }

    /// Sends what a batch of inputs has accumulated (invariant 2). Inlined, it would add to the cost of
    /// polling each effect.
    #[inline(never)]
    fn flush(&mut self) {
        self.needs_flush = false;
        self.replicas.flush(&mut self.ctx);
        self.drain_queues();
        self.snapshot_sender.flush(&mut self.ctx, &mut self.replicas);
        // Messages from this node to itself may have caused new proposals.
        self.replicas.flush(&mut self.ctx);
        self.drain_queues();
    }

    fn pop_effect(&mut self) -> Option<Effect> {
        // A durable node holds some effects back until its write-ahead log is synced.
        if self.ctx.journal.is_some() {
            return durability::poll_effect(&mut self.ctx);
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
        // Such work continues at once (invariant 1).
        if self.has_leftover_work() {
            return Some(ctx.now);
        }
        // The node has not been started yet.
        if ctx.phase == Phase::Idle {
            return None;
        }
        if ctx.phase == Phase::Left {
            return self.timers().filter(|(timer, _)| timer.runs_after_leaving()).map(|(_, at)| at).min();
        }
        self.timers().map(|(_, at)| at).min()
    }

    /// Whether work that one component has queued for another is left over, as when `drain_queues` has used
    /// up its budget.
    fn has_leftover_work(&self) -> bool {
        !self.ctx.loopback.is_empty()
            || !self.ctx.local_results.is_empty()
            || !self.ctx.range_checks.is_empty()
            || !self.gateway.completed.is_empty()
            || !self.gateway.follower_reads.is_empty()
    }

    /// For tests: falsely suspects the member that `random` selects. This may cause elections, but must have
    /// no other effect.
    #[cfg(feature = "test-hooks")]
    pub fn suspect_for_tests(&mut self, now: Time, random: u64) {
        self.begin_input(now);
        let others: Vec<_> = self.ctx.members.iter().map(|m| m.info.node.id).collect();
        let i = usize::try_from(random >> 1).unwrap_or(0) % others.len().max(1);
        if let Some(id) = others.get(i) {
            self.replicas.on_node_lost(&mut self.ctx, *id);
        }
        self.drain_queues();
    }

    /// For tests: how often the polls for changed plain keys have looked at a replica.
    #[cfg(feature = "test-hooks")]
    pub fn watch_looks_for_tests(&self) -> u64 {
        self.publisher.looks
    }

    /// For tests: changes the records of each replica without a log entry, as bad memory would.
    #[cfg(feature = "test-hooks")]
    pub fn change_records_for_tests(&mut self, mut change: impl FnMut(PartitionId, &mut store::Records)) {
        for id in self.ctx.partitions.all() {
            self.replicas.change(id, |p| change(id, &mut p.records));
        }
    }

    /// The stage of this node's lifecycle.
    pub fn phase(&self) -> Phase {
        self.ctx.phase
    }

    /// The ring's feature level, as far as this node has learnt it.
    pub fn feature_level(&self) -> Level {
        self.ctx.peers.feature_level
    }

    /// The ring's layout, as far as this node has learnt it.
    pub fn layout(&self) -> Layout {
        self.ctx.layout()
    }

    /// Whether this node is neither coordinating nor recovering a transaction.
    pub fn has_no_transactions(&self) -> bool {
        self.tx.is_idle() && self.tx_recovery.is_idle()
    }

    /// Returns the next report on a finished transaction. There are none unless
    /// [`Config::reports_transactions`] is set.
    pub fn poll_report(&mut self) -> Option<TxReport> {
        self.tx.poll_report()
    }

    /// The failure for client operations while this node is not serving. Most requests check
    /// `admission_failure`, which also limits the number of pending operations.
    fn not_ready(&self) -> Option<Failure> {
        // A leaving node that has handed everything over already sends its clients to other nodes.
        let phase = if self.leaving.is_drained(&self.ctx) { Phase::Left } else { self.ctx.phase };
        if matches!(phase, Phase::Member | Phase::Leaving) { None } else { Some(Failure::NotReady { phase }) }
    }

    fn begin_transaction(&mut self, id: RequestId, request: TxRequest) {
        if let Some(failure) = self.admission_failure() {
            return self.ctx.reply(id, Reply::Failed(failure));
        }
        if let Some(part) = request.collection() {
            self.rates.count(&part.name);
        }
        self.tx.set_core_usage(self.memory_usage());
        self.tx.begin(&mut self.ctx, &self.replicas, &mut self.gateway, id, request);
    }

    /// Starts to read a point in the log of the partition that will decide a client's commit.
    ///
    /// That partition recognises a repeated commit by its id, but forgets old ids. A commit with the point
    /// 500 can only be recorded after 500. So if only the ids up to 400 are forgotten, a missing id proves
    /// that the commit is new.
    fn begin_point(&mut self, id: RequestId, request: PointRequest) {
        if let Some(failure) = self.admission_failure().or_else(|| points::check(&self.ctx, &request)) {
            return self.ctx.reply(id, Reply::Failed(failure));
        }
        let partition = self.ctx.partition(&request.decider);
        let pace = request.pace;
        let (operation, started_us) = points::operation(&mut self.ctx, request);
        let waiter = Waiter::Point(id, partition, started_us);
        let op_id = self.gateway.begin(&mut self.ctx, waiter, partition, operation);
        self.gateway.allow_wait(op_id, pace);
    }

    /// Starts a write to a collection. Most edits are transactions (`Txn`) in the style of etcd, within that
    /// one collection.
    fn begin_edit(&mut self, id: RequestId, collection: Key, mut edit: CollectionEdit) {
        if let Some(txn) = edit.txn_mut() {
            // Its updates get this node's limit on values, and the newest form that the feature level allows.
            limits::adapt_txn(&self.ctx, txn);
        }
        let invalid = limits::check_edit(&self.ctx.config, &collection, Some(&edit))
            .or_else(|| limits::check_feature_level(self.ctx.peers.feature_level, &edit));
        // A transaction whose ranges read its own writes many times could have a huge result.
        if invalid.is_none() && edit.txn().is_some_and(Txn::reads_back_too_much) {
            return self.ctx.reply(id, Reply::Edited(Box::new(Err(StoreError::TooLarge))));
        }
        let partition = self.ctx.partition(&collection);
        self.rates.count(&collection);
        if let Some(txn) = edit.txn_mut()
            && txn.is_read_only()
        {
            // A transaction that only reads needs no log entry. `Waiter::ReadOnlyEdit` still gives it the
            // reply of an edit.
            let query = Query::Txn(Box::new(core::mem::take(txn)));
            return self.begin_operation(id, invalid, partition, GatewayOp::Query(collection, query));
        }
        // Deleted keys in a range are not to count towards the limit on the keys that the edit visits.
        edit.ignore_deleted_keys();
        self.begin_operation(id, invalid, partition, GatewayOp::Execute(Action::Edit { collection, edit }));
    }

    /// Starts a write to a plain key, in the newest form that the feature level allows.
    fn begin_change(&mut self, id: RequestId, key: Key, change: Change) {
        let ctx = &mut self.ctx;
        let change = change.into_safe_update();
        let invalid = limits::check(&ctx.config, &key, Some(&change))
            .or_else(|| limits::check_feature_level(ctx.peers.feature_level, &change));
        let partition = ctx.partition(&key);
        // The limit travels in the log entry, because replicas with different settings must agree on the
        // result.
        let value_bytes_max = u64::try_from(ctx.config.value_bytes_max).unwrap_or(u64::MAX);
        self.begin_operation(
            id,
            invalid,
            partition,
            GatewayOp::Execute(Action::Change { key, change, value_bytes_max }),
        );
    }

    /// Starts a linearizable read of a plain key.
    #[inline]
    fn begin_get(&mut self, id: RequestId, key: Key) {
        let invalid = limits::check(&self.ctx.config, &key, None);
        let partition = self.ctx.partition(&key);
        let is_follower_read =
            self.replicas.get(partition).is_some_and(|p| p.prefers_follower_key_read(&self.ctx, &key));
        let operation = if is_follower_read { GatewayOp::FollowerKeyRead(key) } else { GatewayOp::Read(key) };
        self.begin_operation(id, invalid, partition, operation);
    }

    /// Starts a linearizable read of a collection.
    fn begin_query(&mut self, id: RequestId, collection: Key, query: Query) {
        let invalid = limits::check_query(&self.ctx, &collection, &query);
        let partition = self.ctx.partition(&collection);
        self.rates.count_query(&collection, &query);
        // In a *follower read*, the leader sends a checksum, and the local replica supplies the keys. A
        // replica refuses that during a restore. The ring's own collection has to stay readable even then, so
        // it is always read at the leader.
        let is_follower_read = !collection.is_ring_collection()
            && self.replicas.get(partition).is_some_and(|p| p.prefers_follower_read(&self.ctx, &query));
        let operation = if is_follower_read {
            GatewayOp::FollowerRead(collection, query)
        } else {
            GatewayOp::Query(collection, query)
        };
        self.begin_operation(id, invalid, partition, operation);
    }

    fn begin_stale_read(&mut self, id: RequestId, target: StaleTarget, staleness: Staleness) {
        if let StaleTarget::Page(name, range, _) = &target {
            self.rates.count_range(name, range);
        }
        // Not `admission_failure`: a gateway that is full of operations which wait for a quorum can still
        // serve a stale read.
        if let Some(failure) = self.not_ready() {
            return self.ctx.reply(id, Reply::Failed(failure));
        }
        let partition = match self.check_stale_target(&target) {
            Ok(partition) => partition,
            Err(failure) => return self.ctx.reply(id, Reply::Failed(failure)),
        };
        let node =
            Components { ctx: &mut self.ctx, replicas: &mut self.replicas, gateway: &mut self.gateway };
        self.stale_reads.begin(node, id, partition, target, staleness);
    }

    /// The partition of a stale read, if the read is within the limits.
    fn check_stale_target(&self, target: &StaleTarget) -> Result<PartitionId, Failure> {
        if let StaleTarget::Keys(query) = target {
            return limits::check_key_query(&self.ctx, query);
        }
        match limits::check(&self.ctx.config, target.name(), None) {
            Some(failure) => Err(failure),
            None => Ok(self.ctx.partition(target.name())),
        }
    }

    /// Starts a read of plain keys in one partition.
    fn begin_key_query(&mut self, id: RequestId, query: Box<KeyQuery>) {
        if let Some(failure) = self.not_ready() {
            return self.ctx.reply(id, Reply::Failed(failure));
        }
        match limits::check_key_query(&self.ctx, &query) {
            Ok(partition) => self.begin_operation(id, None, partition, GatewayOp::Keys(query)),
            Err(failure) => self.ctx.reply(id, Reply::Failed(failure)),
        }
    }

    fn begin_scan(&mut self, id: RequestId, mut scan: Box<Scan>) {
        // A gateway that is full of operations which wait for a quorum can still serve a stale read.
        let is_stale = matches!(scan.at, At::Stale(_));
        if let Some(failure) = if is_stale { self.not_ready() } else { self.admission_failure() } {
            return self.ctx.reply(id, Reply::Failed(failure));
        }
        // A scan of a single plain key needs only that key's partition, and no sweep.
        if let Some(key) = scan.single_key().cloned() {
            scan.space = ScanSpace::Partition(self.ctx.partition(&key));
            scan.span.start_at(&key);
            scan.span.end_before(&key.successor());
        }
        scan.collection().into_iter().for_each(|name| self.rates.count(name));
        match (limits::check_scan(&self.ctx, &scan), scan.at) {
            (Err(failure), _) => self.ctx.reply(id, Reply::Failed(failure)),
            // The scan concerns more than one partition.
            (Ok(None), _) => self.begin_sweep(SweepCaller::Client(id), *scan),
            (Ok(Some(partition)), At::Stale(age_max)) => {
                let node = Components {
                    ctx: &mut self.ctx,
                    replicas: &mut self.replicas,
                    gateway: &mut self.gateway,
                };
                let staleness = Staleness { age_max, prefers_current: false };
                self.stale_reads.begin(node, id, partition, StaleTarget::Scan(scan), staleness);
            }
            (Ok(Some(partition)), At::Current | At::Snapshot(_)) => {
                self.begin_operation(id, None, partition, GatewayOp::Find(scan));
            }
        }
    }

    fn begin_sweep(&mut self, caller: SweepCaller, scan: Scan) {
        self.sweeps.begin(&mut self.ctx, caller, scan, |id| self.gateway.cached_leader(id));
    }

    /// Starts a request about a client's snapshot (a cut), which is unrelated to the snapshots that move
    /// replicas.
    fn begin_snapshot_step(&mut self, id: RequestId, request: ClientSnapshotRequest) {
        match self.not_ready() {
            None => self.cuts.on_request(&mut self.ctx, id, request),
            Some(failure) => self.ctx.reply(id, Reply::Failed(failure)),
        }
    }

    fn begin_history_read(&mut self, id: RequestId, read: HistoryRead) {
        let ctx = &self.ctx;
        let (partition, invalid) = match &read {
            HistoryRead::Key(query) => {
                (ctx.partition(&query.key), limits::check(&ctx.config, &query.key, None))
            }
            HistoryRead::Summary(partition) | HistoryRead::End(partition)
                if ctx.partitions.contains(*partition) =>
            {
                (*partition, None)
            }
            // There is no such partition. The caller has got its number from a ring that this node has since
            // left.
            HistoryRead::Summary(partition) | HistoryRead::End(partition) => {
                (*partition, Some(Failure::NotReady { phase: ctx.phase }))
            }
        };
        self.begin_operation(id, invalid, partition, GatewayOp::History(Box::new(HistoryOp::Read(read))));
    }

    fn begin_key_watch(&mut self, id: RequestId, watch: KeyWatch) {
        match self.not_ready() {
            None => self.subscriber.begin(&mut self.ctx, &self.replicas, id, watch),
            Some(failure) => self.ctx.reply(id, Reply::Failed(failure)),
        }
    }

    fn begin_verification(&mut self, id: RequestId, run: u64) {
        match self.not_ready() {
            None => self.verifier.on_request(&mut self.ctx, id, run),
            Some(failure) => self.ctx.reply(id, Reply::Failed(failure)),
        }
    }

    fn begin_backup_step(&mut self, id: RequestId, request: BackupRequest) {
        match self.admission_failure() {
            Some(failure) => self.ctx.reply(id, Reply::Backup(Box::new(Err(BackupError::Failed(failure))))),
            None => {
                let (ctx, gateway) = (&mut self.ctx, &mut self.gateway);
                self.backups.begin(ctx, gateway, &self.replicas, &mut self.cuts, id, request)
            }
        }
    }

    /// Why this node takes no further operation now, if so.
    fn admission_failure(&self) -> Option<Failure> {
        if let Some(failure) = self.not_ready() {
            return Some(failure);
        }
        if self.gateway.count() >= self.ctx.config.operations_max { Some(Failure::Busy) } else { None }
    }

    /// Starts a client's operation, unless it has to be rejected immediately. `invalid` is the limit that it
    /// violates, if any.
    fn begin_operation(
        &mut self,
        id: RequestId,
        invalid: Option<Failure>,
        partition: PartitionId,
        operation: GatewayOp,
    ) {
        if let Some(failure) = self.admission_failure().or(invalid) {
            return self.ctx.reply(id, Reply::Failed(failure));
        }
        // Finds run in shorter time slices while the node has other operations.
        if !matches!(operation, GatewayOp::Find(_)) {
            self.finds.on_other_operation(self.ctx.now);
        }
        let is_read_only_edit = matches!(operation, GatewayOp::Query(_, Query::Txn(_)));
        let waiter = if is_read_only_edit { Waiter::ReadOnlyEdit(id) } else { Waiter::Client(id) };
        self.gateway.begin(&mut self.ctx, waiter, partition, operation);
    }
}
