//! Connects the components of a node, which are the fields of `DhtNode`. It has four parts:
//!
//! 1. `dispatch` passes each message from a peer to the component that handles it.
//! 2. `drain_queues` runs after each input, and delivers the results and notices that components have queued
//!    for each other.
//! 3. `on_member_event` and `on_death_verdict` tell the components that another node has come up, failed or
//!    left.
//! 4. `periodic_maintenance` does the work that is due once a second.
//!
//! `replicas` are this node's copies of partitions. `gateway` sends the operations of this node's clients to
//! the partitions' leaders.

use super::DhtNode;
use super::monitor::Figures;
use crate::admin::forced_recovery;
use crate::admin::inspection;
use crate::admin::layout_record;
use crate::admin::survey::{self, SurveyReply};
use crate::context::check_step::CheckStep;
use crate::context::closure::OlderRing;
use crate::gateway::{OperationResult, Waiter};
use crate::membership::death_proof::DeathVerdict;
use crate::membership::greetings;
use crate::membership::joining::JoinTerms;
use crate::membership::leaving;
use crate::membership::relay;
use crate::partition::AttemptCaller;
use crate::rebalance::snapshot_sender::{Purpose, SnapshotSender};
use crate::rebalance::snapshot_transfer::SnapshotTransfers;
use crate::replication::PartitionNotice;
use crate::stale::{self, Components, freshness};
use crate::sweep::SweepCaller;
use crate::sweep::scan::Asker;
use core::time::Duration;
use messages::api::{Event, Failure, Phase, Reply};
use messages::collections::{QueryData, QueryResult};
use messages::greeting::Greeting;
use messages::message::{AttemptResult, JoinGrant, Message, PartitionOp, Rejection};
use messages::previous_scans::Dialect;
use messages::scan::{At, ScanPage};
use messages::sweep::ScanReply;
use messages::tx::listed::ScanRole;
use ring::members::{GONE_AFTER, MemberEvent, MembersOutput};
use ring::{NodeId, NodeRef, PartitionId};
use store::history::Scope;
use store::{CommandResult, EditResult};

/// The most queued items handled in one call. A single node runs whole transactions through these queues,
/// which would starve its other clients. The remainder waits for the next loop iteration.
const DRAIN_STEPS_MAX: usize = 8192;
/// How often a node updates the load figures that it gossips.
const LOAD_REPORT_INTERVAL: Duration = Duration::from_secs(1);

impl DhtNode {
    /// Passes a message from a peer, or from this node itself, to its component.
    #[allow(clippy::too_many_lines, reason = "it has one arm per message")]
    pub(super) fn dispatch(&mut self, from: NodeRef, message: Message) {
        let ctx = &mut self.ctx;
        // No valid peer names a partition that the ring does not have, or any partition to a node without a
        // ring. A `Message::Log` can also have the id of a shared log in place of a partition.
        let is_known = |p: PartitionId| {
            ctx.partitions.contains(p) || (p.is_shared_log() && matches!(message, Message::Log { .. }))
        };
        if message.partition().is_some_and(|p| ctx.ring.is_none() || !is_known(p)) {
            return;
        }
        match message {
            // --- Joining a ring ---
            Message::Join { info, replication_factor, has_ring } => {
                // A node may ask only for its own admission, and a request that has reached its own sender is
                // ignored.
                if info.node == from && from.id != ctx.me.id {
                    // This is true only at a leaving node whose ring goes on without it.
                    let admits_while_leaving = self.leaving.admits_joins(ctx);
                    self.joining.on_join(
                        ctx,
                        &self.replicas,
                        info,
                        replication_factor,
                        has_ring,
                        admits_while_leaving,
                    );
                }
            }
            Message::JoinAcceptedWithLayout(grant, feature_level, founder_profiles, founding_layout) => {
                let terms = JoinTerms { feature_level, founder_profiles, founding_layout, first_version: 0 };
                self.on_join_accepted(from, *grant, terms)
            }
            Message::JoinAcceptedWithVersion(
                grant,
                feature_level,
                founder_profiles,
                founding_layout,
                first_version,
            ) => {
                let terms = JoinTerms { feature_level, founder_profiles, founding_layout, first_version };
                self.on_join_accepted(from, *grant, terms)
            }
            Message::JoinDenied(refusal) => self.joining.on_join_denied(ctx, from, refusal),
            // The sender invites this node into its ring, because this is a join address or that of a lost
            // member.
            Message::RejoinProbe { info, members } => {
                self.joining.on_rejoin_probe(ctx, &mut self.replicas, from, &info, members);
            }
            Message::RejoinDenied(info) => self.joining.on_rejoin_denied(ctx, &self.replicas, from, &info),
            Message::OlderRing { options: _, ring, member, first_version } => {
                self.joining.on_older_ring(
                    ctx,
                    &self.replicas,
                    from,
                    OlderRing { ring, member, first_version },
                );
            }
            // An operator has discarded this ring in favour of `other`.
            Message::Dissolve { ring, other, at } => {
                if ctx.ring == Some(ring) && ring != other {
                    leaving::dissolve_ring(ctx, ring, other, at);
                    self.end_ring();
                }
            }

            // --- Membership, failure detection and routing ---
            Message::Gossip(gossip) => {
                if ctx.ring.is_some() {
                    ctx.members.handle_gossip(ctx.now, from, gossip);
                }
            }
            Message::Greeting(greeting) => self.on_greeting(from, *greeting),
            // The sender wants to know which node listens at this address, for a proof of death.
            Message::IdentityProbe { nonce } => ctx.send(from, Message::IdentityReply { nonce }),
            Message::IdentityReply { nonce } => {
                self.joining.on_identity_reply(ctx, from);
                let verdict = self.death_proofs.on_identity_reply(ctx, from, nonce);
                self.on_death_verdict(verdict);
            }
            // Chord's lookups, and the upkeep of its routing tables.
            Message::Chord(message) => self.routing.on_message(ctx, from, message),
            // This node is the relay between two nodes whose direct link is broken.
            Message::Relay { origin, to, messages } if to.id != ctx.me.id => {
                relay::forward(ctx, from, origin, to, messages)
            }
            // This node is the destination, and handles the messages as if `origin` had sent them directly.
            Message::Relay { origin, messages, .. } => {
                if origin.id != ctx.me.id {
                    ctx.members.record_detour(ctx.now, origin.id, from.id);
                    messages.into_iter().filter(relay::is_relayable).for_each(|m| self.receive(origin, m));
                }
            }

            // --- Replication, clients' operations and transactions ---
            Message::Log { partition, message } => {
                if ctx.phase != Phase::Left {
                    self.finds.on_other_operation(ctx.now);
                    self.replicas.on_log(ctx, from, partition, message);
                }
            }
            Message::SharedLog { options: _, log, body } => {
                self.replicas.on_shared_log_message(ctx, from, log, *body)
            }
            // A leader checks that it still leads, as in Raft's ReadIndex. The count rises whenever this node
            // promises a ballot that supersedes one of that leader's, so an unchanged count shows that this
            // node still follows it.
            Message::LeadershipCheck { check_id } => {
                let promise_count = ctx.process.promise_count(from.id);
                ctx.send(from, Message::LeadershipCheckReply { check_id, promise_count });
            }
            Message::LeadershipCheckReply { check_id, promise_count } => {
                self.replicas.on_leadership_check_reply(ctx, from.id, check_id, promise_count)
            }
            Message::Attempt { partition, operation, attempt, waits_for_locks, promise_count, op } => {
                // A scan runs in shorter steps while the node has other operations to serve.
                if !matches!(op, PartitionOp::Find(_) | PartitionOp::Scan(..)) {
                    self.finds.on_other_operation(ctx.now);
                }
                let is_traced = ctx.trace.is_some();
                let caller = AttemptCaller {
                    node: from,
                    operation,
                    attempt,
                    waits_for_locks,
                    promise_count,
                    is_traced,
                    wants_checksum: false,
                };
                self.replicas.on_attempt(ctx, partition, caller, op);
            }
            Message::AttemptReply { operation, attempt, result } => {
                self.gateway.on_attempt_reply(ctx, from, operation, attempt, result);
            }
            // A slow transaction reports that it is still running, so that recovery does not take its locks
            // for abandoned.
            Message::TxProgress(tx) => self.tx_recovery.on_progress(ctx, &tx),
            // A transaction no longer needs the keys that it had reserved after a conflict.
            Message::EndTurn { started_us, partitions } => {
                for (id, end) in partitions {
                    self.replicas.change(id, |p| p.end_turn(ctx, started_us, end));
                }
                if ctx.reserved_ranges.end(started_us) {
                    self.tx_recovery.grant_waiting_writes(ctx, &mut self.replicas);
                }
            }

            // --- Watches, and reads of many keys ---
            // Long polls for a client's watch: for changed keys, or for the events of a recorded history. A
            // leader normally delays the entry that releases a transaction's locks, to send it with its next
            // one. `on_keys_watched` and `on_keys_swept` suspend that delay, because the reader would have to
            // wait for it.
            Message::ChangePoll(poll) => {
                if ctx.ring.is_some() {
                    self.replicas.on_keys_watched(ctx);
                    self.publisher.on_poll(ctx, &mut self.replicas, from, *poll);
                }
            }
            Message::HistoryPoll(poll) => {
                if poll.scope == Scope::Keys {
                    self.replicas.on_keys_watched(ctx);
                }
                if ctx.ring.is_some() {
                    self.publisher.on_history_poll(ctx, &mut self.replicas, from, *poll);
                }
            }
            Message::TransactionPoll(_, poll) => {
                if ctx.ring.is_some() {
                    self.replicas.on_keys_watched(ctx);
                    self.publisher.on_transaction_poll(ctx, &mut self.replicas, from, *poll);
                }
            }
            Message::TransactionPollReply(_, reply) => {
                self.subscriber.on_reply(ctx, from.id, (*reply).into())
            }
            Message::ChangePollReply(reply) => self.subscriber.on_reply(ctx, from.id, (*reply).into()),
            Message::HistoryPollReply(reply) => self.subscriber.on_reply(ctx, from.id, *reply),
            Message::Scan(_, request) => {
                self.on_scan(Asker { gateway: from, request: *request, dialect: Dialect::Scan });
            }
            Message::Sweep(request) => {
                self.on_scan(Asker { gateway: from, request: (*request).into(), dialect: Dialect::Previous });
            }
            Message::ScanReply(_, reply) => self.sweeps.on_reply(ctx, from, *reply),
            Message::SweepReply(reply) => self.sweeps.on_previous_reply(ctx, from, *reply),
            Message::Cut(message) => {
                // A chain link begins with a cut too, and can go on once that is open.
                if let Some(opened) = self.cuts.on_message(ctx, &mut self.replicas, from, *message) {
                    self.backups.on_chain_link_opened(ctx, &mut self.gateway, opened);
                }
            }

            // --- Reads without a quorum ---
            // A freshness check asks how far this node's replicas have voted, so that the sender can tell
            // whether its own are current. That bounds the age of *stale reads*, which ask no quorum.
            Message::FreshnessCheck { check_id } => {
                let expected_digest = None;
                freshness::on_check(ctx, &self.replicas, from, check_id, expected_digest)
            }
            // The same check, with a hash of the reply that the sender expects. If that is right, the reply
            // is `FreshnessMatch`.
            Message::FreshnessDigest { check_id, digest } => {
                freshness::on_check(ctx, &self.replicas, from, check_id, Some(digest))
            }
            Message::FreshnessMatch { check_id } => {
                self.freshness.on_match(&mut self.replicas, from.id, check_id)
            }
            Message::FreshnessCheckReply { check_id, votes_ends } => {
                // A stopping node sends the same check, to learn which replicas the others have.
                self.stopping.on_check_reply(from.id, check_id, &votes_ends);
                freshness::on_check_reply(&mut self.replicas, from.id, check_id, &votes_ends);
            }
            Message::StaleRead { read, partition, age_max, target } => {
                let answer = stale::replica::answer(ctx, &mut self.replicas, partition, &target, age_max);
                ctx.send(from, Message::StaleReadReply { read, answer });
            }
            Message::StaleReadReply { read, answer } => {
                let node = Components { ctx, replicas: &mut self.replicas, gateway: &mut self.gateway };
                self.stale_reads.on_reply(node, from.id, read, answer);
            }

            // --- Moving replicas. `snapshots` receives their data, and `snapshot_sender` sends it ---
            Message::Balance(message) => {
                let (rebalancer, room) = (&mut self.rebalancer, &mut self.snapshots.room);
                self.balancer.on_message(ctx, &mut self.replicas, rebalancer, room, from, *message);
            }
            // This node is to get replicas of these partitions. Until then, it can redirect gateways to their
            // leader.
            Message::LeaderHint { partitions } => self.replicas.on_leader_hint(ctx, from, partitions),
            // The sender will send no snapshots of these partitions, because they would not fit into this
            // node's memory.
            Message::NoRoom { partitions } => self.snapshots.on_no_room(ctx, &partitions),
            // The snapshot that follows must not be refused, because no other copy of the partition stays in
            // the ring.
            Message::LastCopy { partition } => self.snapshots.on_last_copy(ctx, partition),
            Message::SnapshotRequest { partition } => {
                // The sender is normally a lagging follower. If it is the leader, it has discarded its
                // replica, and this call begins an election. Otherwise the call does nothing.
                self.replicas.on_replica_stopped(ctx, partition, from.id);
                self.snapshot_sender.request(ctx, partition, from, Purpose::CatchUp);
            }
            Message::SnapshotAbort { partition, transfer } => {
                // Either side can abort a transfer, so this node may be its receiver or its sender.
                self.snapshots.on_abort(from.id, (partition, transfer));
                self.snapshot_sender.on_abort(ctx, &mut self.replicas, from.id, (partition, transfer));
            }
            Message::SnapshotChunk { partition, transfer, chunk, snapshot } => {
                let id = (partition, transfer);
                self.snapshots.on_chunk(ctx, &mut self.replicas, from, id, chunk, snapshot);
            }
            Message::SnapshotAck { partition, transfer, chunks, installed_at } => {
                let id = (partition, transfer);
                let is_complete =
                    self.snapshot_sender.on_ack(ctx, &mut self.replicas, from, id, chunks, installed_at);
                if is_complete {
                    self.replicas.close_dead_sessions(ctx, partition);
                    // The partition may now be able to take the next step of its move.
                    self.rebalancer.enqueue(ctx, partition);
                }
            }

            // --- Comparisons of replicas, and operators' commands ---
            Message::Verify(message) => self.verifier.on_message(ctx, &mut self.replicas, from, *message),
            Message::Inspect { inspection, key } => {
                let state = inspection::local_key_state(ctx, &self.replicas, &key);
                ctx.send(from, Message::InspectReply { inspection, state });
            }
            Message::InspectReply { inspection, state } => {
                self.inspections.on_reply(ctx, from, inspection, state);
            }
            Message::ListCollections { listing } => {
                let local = Box::new(self.local_collections());
                self.ctx.send(from, Message::LocalCollections { listing, local });
            }
            Message::LocalCollections { listing, local } => {
                self.listings.on_reply(ctx, from.id, listing, *local)
            }
            // A *survey* asks all nodes which replicas they have. A forced recovery and the removal of a node
            // each run one, and ignore the replies to the other's.
            Message::RecoverySurvey { survey } => survey::answer(ctx, &self.replicas, from, survey),
            Message::RecoverySurveyReply { survey, summaries, .. } => {
                let reply = SurveyReply { from, survey, summaries };
                self.recovery.on_survey_reply(ctx, &mut self.replicas, &reply);
                self.removals.on_survey_reply(ctx, &mut self.replicas, &reply);
            }
            Message::ForceRecovery { partition, lost_membership, start_index } => {
                forced_recovery::recover_partition(
                    ctx,
                    &mut self.replicas,
                    partition,
                    lost_membership,
                    start_index,
                );
            }
        }
    }

    /// Begins this node's part of a sweep.
    fn on_scan(&mut self, asker: Asker) {
        let ctx = &mut self.ctx;
        match asker.request.scan.at {
            // This node has no pins for the snapshot, so its reply covers no partition.
            At::Snapshot(id) if !self.cuts.is_open(ctx, id) => return asker.send(ctx, ScanReply::default()),
            At::Snapshot(_) | At::Current => self.replicas.on_keys_swept(ctx),
            At::Stale(_) => {}
        }
        // A transaction lists this range, and also reserves it if it is being retried.
        if let Some(ScanRole::Listing(reservation)) = &asker.request.scan.role {
            // The check of the range will read the change logs.
            ctx.memory.is_watched = true;
            if let Some(reservation) = reservation {
                ctx.reserved_ranges.add(ctx.now, &ctx.config, reservation);
                self.tx_recovery.schedule_range_expiry(ctx);
            }
        }
        self.finds.sweep_parts.begin(ctx, &mut self.replicas, asker);
    }

    /// Enters the ring that has admitted this node, and drops what is left of an earlier one.
    fn on_join_accepted(&mut self, from: NodeRef, grant: JoinGrant, terms: JoinTerms) {
        if self.joining.on_join_accepted(&mut self.ctx, &mut self.replicas, from, grant, terms) {
            self.forget_ring();
        }
    }

    /// Handles a greeting. This node may learn from it that it has to stop.
    fn on_greeting(&mut self, from: NodeRef, greeting: Greeting) {
        if self.ctx.ring.is_none() || self.ctx.phase == Phase::Left {
            return;
        }
        greetings::on_greeting(&mut self.ctx, &mut self.replicas, from, greeting);
        if self.ctx.phase == Phase::Left {
            self.end_ring();
        } else if self.greetings.next_timeout().is_none() && !self.ctx.peers.is_up_to_date(from.id) {
            // The peer has not acknowledged this node's latest state. The rest of the exchange may be lost,
            // so it gets a timer.
            self.greetings.schedule(&self.ctx, self.ctx.config.rejoin_probe_interval);
        }
    }

    /// Drops the state that belongs to this node's previous ring, when it goes on in another one.
    pub(super) fn forget_ring(&mut self) {
        self.gateway.forget_ring(&mut self.ctx);
        self.subscriber.forget_ring(&mut self.ctx);
        self.verifier.forget_ring();
        self.history.set_rules(&mut self.ctx, store::history::Rules::default());
        self.snapshots = SnapshotTransfers::default();
        self.snapshot_sender = SnapshotSender::default();
        self.ctx.placement.overrides_mut().clear();
        self.ctx.peers.states.clear();
        self.ctx.peers.pending_removals.clear();
        self.greetings.schedule(&self.ctx, Duration::ZERO);
    }

    /// Drops the replicas and fails all pending requests, when this node has stopped for good and enters no
    /// other ring.
    pub(super) fn end_ring(&mut self) {
        self.replicas.clear(&mut self.ctx);
        self.leaving.abort(&mut self.ctx);
        self.gateway.forget_ring(&mut self.ctx);
        self.subscriber.forget_ring(&mut self.ctx);
    }

    /// Passes queued items between components until the queues are empty or the budget is used up. Then lets
    /// the components react once to all changes of the member table and of the placement of partitions.
    pub(super) fn drain_queues(&mut self) {
        for _ in 0..DRAIN_STEPS_MAX {
            // The context for distributed tracing belongs to one item, and must not carry over to the next.
            self.ctx.trace = None;
            if !self.handle_queued_item() {
                break;
            }
        }
        self.routing.sync(&mut self.ctx);
        self.greetings.flush(&mut self.ctx);
        self.rebalancer.on_placement_change(&self.ctx);
        self.ctx.trace = None;
    }

    /// Handles the most urgent queued item. Returns false if there is none.
    ///
    /// Most inputs queue nothing. If this were inlined, each of them would still pay for setting up all
    /// handlers.
    #[inline(never)]
    fn handle_queued_item(&mut self) -> bool {
        if let Some((message, trace)) = self.ctx.loopback.pop_front() {
            // A message that this node has sent to itself.
            self.ctx.trace = trace;
            let me = self.ctx.me;
            self.dispatch(me, message);
        } else if let Some((partition, entry, answer)) = self.ctx.local_results.pop_front() {
            // A local follower has applied one of this gateway's writes, so the leader's reply is not needed.
            self.gateway.on_local_result(&mut self.ctx, partition, entry, answer);
        } else if let Some((op_id, leader)) = self.gateway.follower_reads.pop_front() {
            // The leader has sent only a checksum of a read's result, and the local replica is to supply the
            // result.
            self.gateway.follower_read(&mut self.ctx, &self.replicas, op_id, leader);
        } else if let Some((waiter, result)) = self.gateway.completed.pop_front() {
            self.on_operation_done(waiter, result);
        } else if let Some(notice) = self.replicas.notices.pop() {
            self.on_partition_notice(notice);
        } else if let Some(partition) = self.ctx.lock_waits.pop() {
            // A request has begun to wait for a lock, whose holder may have to be aborted.
            self.tx_recovery.on_lock_wait(&self.ctx, partition);
        } else if let Some(step) = self.ctx.range_checks.pop_front() {
            match step {
                CheckStep::Begin(job, scan) => self.begin_sweep(SweepCaller::Coordinator(job), *scan),
                CheckStep::Ended(job, reply) => {
                    self.tx.on_swept(&mut self.ctx, &mut self.gateway, job, *reply)
                }
            }
        } else if let Some(output) = self.ctx.members.poll_output() {
            self.drain_member_outputs(output);
        } else {
            return false;
        }
        true
    }

    /// Passes the final result of one of the gateway's operations to the client or component that has started
    /// it.
    pub(super) fn on_operation_done(&mut self, waiter: Waiter, result: OperationResult) {
        let ctx = &mut self.ctx;
        match waiter {
            Waiter::Client(id) => {
                if is_acknowledged_write(&result) {
                    // Gossip spreads this, and keeps the ring from being replaced by a new, empty one.
                    ctx.members.set_has_data(true);
                }
                ctx.reply(id, client_reply(result));
            }
            Waiter::ReadOnlyEdit(id) => ctx.reply(id, edit_reply(result)),
            Waiter::Point(id, partition, started_us) => {
                let reply = crate::txn::points::reply(ctx, &self.gateway, partition, started_us, &result);
                ctx.reply(id, reply);
            }
            Waiter::Layout(id) => self.on_layout_record(id, edit_reply(result)),
            Waiter::Coordinator(job, op_index) => {
                self.tx.on_result(ctx, &mut self.gateway, job, op_index, result)
            }
            // An *inquiry* checks that no other copy of a commit was applied, before the client hears that
            // its commit has failed.
            Waiter::Inquiry(job) => self.tx.on_inquiry_result(ctx, &mut self.gateway, job, &result),
            Waiter::TxRecovery(partition, tx, checked_at) => {
                self.tx_recovery.on_tx_status(ctx, &mut self.replicas, (partition, tx, checked_at), &result);
            }
            // An *orphan* is a committed transaction that has no coordinator left to finish it.
            Waiter::Orphan(tx, participant) => {
                self.tx_recovery.on_orphan_finished(
                    ctx,
                    &mut self.replicas,
                    &mut self.gateway,
                    (tx, participant),
                    &result,
                );
            }
            Waiter::Compaction(partition) => self.reclaim.on_compaction_done(partition),
            Waiter::Backup(job, partition) => {
                self.backups.on_result(ctx, &mut self.gateway, (job, partition), result)
            }
            Waiter::StaleRead(read) => {
                let node = Components { ctx, replicas: &mut self.replicas, gateway: &mut self.gateway };
                self.stale_reads.on_linearizable(node, read, result);
            }
            // An empty write that lets a partition forget the outcomes of finished transactions.
            Waiter::DecisionAck(ack) => self.gateway.on_decisions_acknowledged(ctx, &ack, &result),
            // These are the gateway's own operations, for which no other component waits.
            Waiter::Session(_) | Waiter::Ack => {}
        }
    }

    /// Passes on what a local replica has to tell other components.
    pub(super) fn on_partition_notice(&mut self, notice: PartitionNotice) {
        let ctx = &mut self.ctx;
        match notice {
            PartitionNotice::NeedsSnapshot(partition, from) => {
                // The source is `from`, unless a comparison of the replicas has found that its data differs
                // from the majority's.
                if let Some(source) = self.verifier.alarms.snapshot_source(ctx, partition, from) {
                    self.snapshots.request_snapshot(ctx, &self.replicas, partition, source);
                }
            }
            // A shared log's members or leader have changed.
            PartitionNotice::Changed(log) if log.is_shared_log() => self.rebalancer.enqueue(ctx, log),
            // A partition's members or leader have changed. The local replica may now be a *stray*, which the
            // placement excludes.
            PartitionNotice::Changed(partition) => {
                self.rebalancer.enqueue(ctx, partition);
                self.rebalancer.schedule_stray_check(ctx);
                self.gateway.on_partition_changed(ctx, &self.replicas, partition);
                self.freshness.on_partition_changed(ctx, &self.replicas, partition);
            }
            // `node` is taking over from a live leader, so the gateway sends it the pending writes.
            PartitionNotice::Successor(partition, node) => self.gateway.on_successor(ctx, partition, node),
            // This leader holds locks or decisions of transactions, which recovery has to watch.
            PartitionNotice::Transactions(partition) => self.tx_recovery.enqueue(ctx, partition),
        }
    }

    /// Acts on the result of a probe that has asked which node listens at a member's address.
    pub(super) fn on_death_verdict(&mut self, verdict: DeathVerdict) {
        let ctx = &mut self.ctx;
        match verdict {
            DeathVerdict::Pending => {}
            // Another process has taken over this node's own address.
            DeathVerdict::Replaced(by) => {
                ctx.halt(Event::Replaced { by });
                self.replicas.clear(ctx);
            }
            DeathVerdict::Dead(nodes) => {
                for node in nodes {
                    if ctx.process.prove_dead(node.id) {
                        // A durable node stores the proof before any effect that relies on it.
                        ctx.barrier();
                        ctx.emit(Event::ProvedDead(node));
                        self.replicas.on_node_lost(ctx, node.id);
                        self.replicas.on_proved_dead(ctx, node.id);
                    }
                }
            }
        }
    }

    /// Handles `first` and all further outputs of the member table. One message can report hundreds of nodes,
    /// so the placement is refreshed only once, at the end.
    fn drain_member_outputs(&mut self, first: MembersOutput) {
        let mut next = Some(first);
        let mut has_events = false;
        while let Some(output) = next {
            has_events |= matches!(output, MembersOutput::Event(_));
            match output {
                MembersOutput::Send(to, gossip) => self.ctx.send(to, Message::Gossip(gossip)),
                MembersOutput::Event(event) => self.on_member_event(event),
            }
            next = self.ctx.members.poll_output();
        }
        if has_events {
            self.ctx.refresh_placement();
        }
    }

    /// Tells the components of a change in the member table. `store_node` has a durable node write its own
    /// state to disk. `start_probing` asks who listens at a silent member's address, which may prove that
    /// member dead.
    fn on_member_event(&mut self, event: MemberEvent) {
        match event {
            MemberEvent::Updated(_) => {}
            MemberEvent::Up(id) => {
                let node = self.report_member(id, Event::MemberUp);
                self.on_member_reachable(id);
                self.ctx.store_node();
                if let Some(node) = node {
                    self.check_predecessors(node);
                }
            }
            // A member that was suspected, was dead or had left is back.
            MemberEvent::Refuted(id) => {
                self.report_member(id, Event::MemberUp);
                self.on_member_reachable(id);
                if let Some(info) = self.ctx.members.get(id).map(|m| m.info.clone()) {
                    self.routing.introduce(&mut self.ctx, &info);
                }
            }
            MemberEvent::Suspected(id) => {
                let node = self.report_member(id, Event::MemberSuspected);
                self.on_member_unreachable(id);
                if let Some(node) = node {
                    self.death_proofs.start_probing(&mut self.ctx, node);
                }
            }
            MemberEvent::Dead(id) => {
                let node = self.report_member(id, Event::MemberDead);
                self.ctx.store_node();
                self.on_member_unreachable(id);
                if let Some(node) = node {
                    self.death_proofs.start_probing(&mut self.ctx, node);
                }
                self.routing.on_node_lost(&mut self.ctx, id);
            }
            MemberEvent::Left(id) => {
                self.report_member(id, Event::MemberLeft);
                self.ctx.store_node();
                self.on_member_unreachable(id);
                self.routing.on_node_lost(&mut self.ctx, id);
                self.on_member_left(id);
            }
        }
    }

    /// Emits an event about a member and returns that member, unless the member table has forgotten it.
    fn report_member(&mut self, id: NodeId, make_event: fn(NodeRef) -> Event) -> Option<NodeRef> {
        let node = self.ctx.members.get(id)?.info.node;
        self.ctx.emit(make_event(node));
        Some(node)
    }

    fn on_member_reachable(&mut self, id: NodeId) {
        let ctx = &mut self.ctx;
        self.greetings.schedule(ctx, Duration::ZERO);
        self.replicas.on_node_back(ctx);
        if ctx.peers.retired.contains(&id) {
            // Stale gossip has brought a retired node back after the member table had forgotten it.
            ctx.members.retire(ctx.now, id);
        } else if id.is_durable() {
            // A durable member may have kept its replicas while it was down, but its leaderships have to move
            // back to it.
            ctx.recheck_placement();
        }
    }

    /// Handles the *predecessors* of a node that has come up: the earlier members that had its address.
    fn check_predecessors(&mut self, node: NodeRef) {
        let ctx = &mut self.ctx;
        let is_predecessor = |other: &NodeRef| other.addr == node.addr && other.id != node.id;
        // A memory-only process returns from a restart with a new id at its old address. `record_restart`
        // keeps it from leading for a while.
        if !node.id.is_durable() && ctx.members.iter().any(|m| is_predecessor(&m.info.node)) {
            ctx.record_restart(node);
        }
        // The predecessors may be dead, and a probe can now prove it.
        let predecessors = ctx.members.iter().map(|m| m.info.node).filter(is_predecessor);
        let unproved: Vec<NodeRef> = predecessors.filter(|n| !ctx.process.is_dead(n.id)).collect();
        for predecessor in unproved {
            self.death_proofs.start_probing(ctx, predecessor);
            // Do not rely on the earlier member until it responds again.
            ctx.members.connection_lost(ctx.now, predecessor.id);
        }
    }

    fn on_member_unreachable(&mut self, id: NodeId) {
        let ctx = &mut self.ctx;
        self.replicas.on_node_lost(ctx, id);
        self.gateway.on_node_lost(ctx, id);
        self.sweeps.on_node_lost(ctx, id);
        self.snapshots.on_node_lost(ctx, id);
        self.snapshot_sender.on_node_lost(ctx, &mut self.replicas, id);
    }

    fn on_member_left(&mut self, id: NodeId) {
        let ctx = &mut self.ctx;
        // A member's own statement that it no longer votes is as good as a proof of death.
        if ctx.process.prove_dead(id) {
            self.replicas.on_proved_dead(ctx, id);
        }
        if id.is_durable() {
            greetings::retire(ctx, &mut self.replicas, id);
        }
        self.replicas.close_all_dead_sessions(ctx);
    }

    /// Does the periodic work. This node's claims have a timer of their own. Everything else runs once a
    /// second, while this node is in a ring.
    pub(super) fn periodic_maintenance(&mut self) {
        self.maintain_claims();
        if self.ctx.now < self.next_load_report || !matches!(self.ctx.phase, Phase::Member | Phase::Leaving) {
            return;
        }
        self.next_load_report = self.ctx.now + LOAD_REPORT_INTERVAL;
        // Tries to prove dead the members whose address another member has taken.
        self.death_proofs.probe_replaced(&mut self.ctx);
        self.maintain_sessions();
        let ctx = &mut self.ctx;
        self.greetings.maintain(ctx);
        // Takes over the layout from the local replica that stores it, in case its announcement was lost.
        layout_record::adopt_applied(ctx, &self.replicas);
        self.removals.maintain(ctx, &mut self.replicas);
        self.backups.maintain(ctx, &mut self.gateway);
        // The claims show which dead members no partition has any longer. Those are marked as replaced.
        self.claim_history.update(ctx);
        self.claim_history.mark_replaced(ctx, &self.replicas);
        self.rates.maintain(ctx.now);
        self.finds.maintain(ctx, &mut self.replicas);
        // Asks for snapshots of the replicas whose data was damaged on disk.
        self.replicas.request_repairs(ctx);
        self.replicas.maintain_shared_logs(ctx, self.verifier.alarms.disputed());
        self.balance_and_report_load();
        self.ctx.refresh_placement();
        // A ring that has lost its replicas before it had any data is replaced by a new one.
        if self.joining.rebootstrap_if_lost(&mut self.ctx, &mut self.replicas) {
            self.forget_ring();
        }
    }

    /// Looks after client sessions, in which a partition remembers a gateway's writes so that it applies a
    /// retry only once.
    ///
    /// As a leader, this node closes the sessions of members that are *gone*: dead for so long (`GONE_AFTER`)
    /// that they are not expected back. As a gateway, it has its own sessions checked if other leaders may
    /// have taken it for gone.
    fn maintain_sessions(&mut self) {
        let ctx = &mut self.ctx;
        let gone_now = ctx.members.iter().filter(|m| ctx.member(m.info.node.id).is_gone()).count();
        let gone_before = core::mem::replace(&mut self.members_gone, gone_now);
        let has_member_returned = gone_now < gone_before;
        self.gateway.doubt_sessions_after_outage(ctx, has_member_returned);
        // Closing a member's sessions only at the moment when it is gone would miss some. An undecided entry
        // may open a session later. Or a leader that does not know of the death yet may hand over to one that
        // has closed its sessions already.
        let is_recheck_due = ctx.now.since(self.sessions_swept_at) >= GONE_AFTER;
        if is_recheck_due {
            self.sessions_swept_at = ctx.now;
        }
        if gone_now > gone_before || is_recheck_due {
            self.replicas.close_all_dead_sessions(ctx);
        }
    }

    /// Runs a round of the load balancer, and brings this node's entry in the member table up to date.
    fn balance_and_report_load(&mut self) {
        let ctx = &mut self.ctx;
        let keys = ring::to_u64(self.replicas.keys());
        let bytes = ring::to_u64(self.replicas.memory_bytes());
        let replica_count = u32::try_from(self.replicas.iter().count()).unwrap_or(u32::MAX);
        // Some memory is kept free, so that registered services can change their health even on a full node.
        self.replicas.reserve_health_room(ctx);
        // From these samples, a leader estimates how full the members with less memory are.
        self.replicas.sample_sizes(ctx);
        let is_full = self.check_fullness();
        let ctx = &mut self.ctx;
        let scheduling_delay_ms = self.monitor.scheduling_delay_ms(ctx.now);
        let packet_bytes_max = self.monitor.packet_bytes_max(ctx);
        let figures = self.run_balancer(keys, bytes);
        let ctx = &mut self.ctx;
        ctx.members.set_relay_candidates(self.routing.neighbours());
        ctx.end_restart_delays();
        let health = self.check_health();
        let ctx = &mut self.ctx;
        ctx.members.update_me(ctx.now, |me| {
            me.health = health;
            me.keys = figures.keys;
            me.bytes = figures.bytes;
            me.load = figures.load;
            me.replicas = replica_count;
            me.is_full = is_full;
            me.scheduling_delay_ms = scheduling_delay_ms;
            me.packet_bytes_max = packet_bytes_max;
        });
    }

    /// Whether this node's memory is full now, and was full at the last call too. Data in flight can fill it
    /// briefly.
    fn check_fullness(&mut self) -> bool {
        let is_full_now = self.replicas.is_full(&self.ctx);
        let is_full = self.was_full && is_full_now;
        self.was_full = is_full_now;
        is_full
    }

    /// Runs a round of the load balancer. Returns the figures to gossip for a node with these `keys` and
    /// `bytes`.
    fn run_balancer(&mut self, keys: u64, bytes: u64) -> Figures {
        let ctx = &mut self.ctx;
        // The replicas of these partitions differ, and an operator has yet to choose one, so the balancer
        // leaves them.
        let disputed = self.verifier.alarms.disputed();
        self.balancer.maintain(
            ctx,
            &mut self.replicas,
            &mut self.rebalancer,
            &mut self.snapshots.room,
            &disputed,
        );
        let load = self.balancer.load(ctx, &self.replicas);
        // This raises the reported memory limit while this node also accepts replicas into its reserve.
        let load = self.snapshots.room.reported(load, self.replicas.overhead_bytes());
        // In a large ring, this repeats the previous figures for some rounds if they have changed little, to
        // save gossip.
        self.monitor.figures(ctx, Figures { keys, bytes, load })
    }
}

/// Whether the reply to a client says that its write was applied. For a node without replicas, that is the
/// only local sign that its ring has data.
fn is_acknowledged_write(result: &OperationResult) -> bool {
    let OperationResult::Answered(AttemptResult::Applied(answer)) = result else { return false };
    matches!(answer, CommandResult::Done { .. })
        || matches!(answer, CommandResult::Edited(edited) if edited.is_ok())
}

/// Converts the result of an edit, also of one that has only read and so has run as a query.
fn edit_reply(result: OperationResult) -> Reply {
    let OperationResult::Answered(AttemptResult::Queried(queried)) = result else {
        return client_reply(result);
    };
    Reply::Edited(Box::new(queried.map(|QueryResult { revision, data }| EditResult {
        revision,
        txn: if let QueryData::Txn(txn) = data { Some(txn) } else { None },
    })))
}

/// Converts the result of an operation into the client's reply.
fn client_reply(result: OperationResult) -> Reply {
    match result {
        OperationResult::Answered(
            AttemptResult::Read { version, value } | AttemptResult::TxRead { version, value, .. },
        ) => {
            // A missing key has no version for clients.
            Reply::Value { version: if value.is_some() { version } else { 0 }, value }
        }
        OperationResult::Answered(AttemptResult::Applied(CommandResult::Done { version, value })) => {
            Reply::Changed { version, value }
        }
        OperationResult::Answered(AttemptResult::Applied(CommandResult::Refused {
            refusal,
            version,
            value,
        })) => Reply::Refused { refusal, version, value },
        OperationResult::Answered(AttemptResult::Applied(CommandResult::Edited(edited))) => {
            Reply::Edited(edited)
        }
        OperationResult::Answered(AttemptResult::Queried(queried)) => Reply::Queried(queried),
        OperationResult::Answered(AttemptResult::Keys(page)) => Reply::Keys(page),
        OperationResult::Answered(AttemptResult::History(answer)) => Reply::History(answer),
        OperationResult::Answered(AttemptResult::Found(found)) => {
            Reply::Found(Box::new((*found).map(ScanPage::from)))
        }
        OperationResult::Answered(AttemptResult::Scanned(_, page)) => Reply::Found(page),
        OperationResult::Rejected(Rejection::Locked) => {
            Reply::Refused { refusal: store::ChangeRefusal::Locked, version: 0, value: None }
        }
        OperationResult::Rejected(Rejection::Full) => Reply::Failed(Failure::Full),
        OperationResult::Rejected(Rejection::QuotaExceeded) => Reply::Failed(Failure::QuotaExceeded),
        OperationResult::Rejected(_) | OperationResult::Answered(_) => Reply::Failed(Failure::Busy),
        OperationResult::Unavailable(waited) => Reply::Failed(Failure::Unavailable { waited }),
        OperationResult::Unknown(waited) => Reply::Failed(Failure::Unknown { waited }),
    }
}
