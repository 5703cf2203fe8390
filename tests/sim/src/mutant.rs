//! Mutation testing: deliberately violates one protocol rule, to check that the simulator detects it.
//!
//! The core is unchanged. A wrapper alters, drops or injects the messages that a node sends and receives,
//! or lifts one of its limits.
//!
//! Invariants:
//! 1. Every node in a run violates the same rule, and no other.

#![allow(clippy::wildcard_enum_match_arm, reason = "a rule concerns few of the messages")]

mod announcements;
mod availability;
mod changes;
mod collections;
mod cuts;
mod deltas;
mod durable;
mod joint;
mod listings;
mod shared_logs;
mod transactions;

pub(crate) use durable::{delete_segments_early, stored_batch};

use crate::machine::Machine;
use crate::mutation::Rule;
use crate::settings::Settings;
use announcements::EarlyReads;
use availability::{Hearing, node_settings};
use collections::CollectionMutator;
use core::mem;
use core::time::Duration;
use cuts::ForgedConfirmations;
use dht::partition::Partition;
use dht::{Core, DhtNode, MemoryUsage, Replay, RestoreError};
use durable::EarlySync;
use messages::api::AddressReport;
use messages::compat::Protocol;
use messages::link::LinkEvent;
use messages::message::{AttemptResult, PartitionOp, Rejection};
use messages::stale::StaleAnswer;
use messages::storage::{WalSpace, WriteBatch};
use messages::tx_report::TxReport;
use messages::{Effect, Message, Request, RequestId, Trace};
use paxos::{Ballot, EntryPayload, Index, Membership, PaxosBody};
use ring::{NodeId, NodeRef, PartitionId, RingId, Time};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use store::{Action, Change, CommandResult, Condition, Key};
use transactions::StatusChecks;

/// Delay before an attempt is delivered a second time.
const REPLAY_DELAY: core::time::Duration = core::time::Duration::from_secs(3);

/// The last index that a leader proposed, with its ballot and leadership check id.
#[derive(Clone, Copy, Debug)]
struct LastProposal {
    ballot: Ballot,
    end: Index,
    check_id: u64,
}

/// A node wrapped so that it violates one rule.
#[derive(Debug)]
pub struct MutantNode {
    node: DhtNode,
    me: NodeRef,
    rule: Rule,
    now: Time,
    /// Forged messages to deliver to the node.
    injected_inbound: VecDeque<(NodeRef, Message)>,
    /// Forged messages to send on the node's behalf.
    injected_outbound: VecDeque<Effect>,
    proposed: BTreeMap<(PartitionId, NodeId), LastProposal>,
    check_id: u64,
    replays: VecDeque<(Time, NodeRef, Message)>,
    snapshot_keys: BTreeMap<(PartitionId, u64), BTreeSet<Key>>,
    collections: CollectionMutator,
    early_sync: EarlySync,
    early_reads: EarlyReads,
    hearing: Hearing,
    /// The repeated commits to deny if their outcome is unknown.
    to_deny: BTreeSet<RequestId>,
    status_checks: StatusChecks,
    confirmations: ForgedConfirmations,
    /// The keys whose deletions are left out of deltas.
    locked_at_cut: BTreeSet<Key>,
}

impl MutantNode {
    fn wrap(node: DhtNode, settings: &Settings, me: NodeRef, now: Time) -> MutantNode {
        MutantNode {
            node,
            me,
            rule: settings.mutation.expect("the run says which rule is broken").rule,
            now,
            injected_inbound: VecDeque::new(),
            injected_outbound: VecDeque::new(),
            proposed: BTreeMap::new(),
            check_id: 0,
            replays: VecDeque::new(),
            snapshot_keys: BTreeMap::new(),
            collections: CollectionMutator::default(),
            early_sync: EarlySync::default(),
            early_reads: EarlyReads::default(),
            hearing: Hearing::new(settings, now),
            to_deny: BTreeSet::new(),
            status_checks: StatusChecks::default(),
            confirmations: ForgedConfirmations::default(),
            locked_at_cut: BTreeSet::new(),
        }
    }

    fn inject_outbound(&mut self, to: NodeRef, message: Message) {
        self.injected_outbound.push_back(Effect::Send { to, message, trace: None });
    }

    fn vote(&mut self, to: NodeRef, partition: PartitionId, membership: Index, p: LastProposal) {
        let LastProposal { ballot, end, check_id } = p;
        let body =
            PaxosBody::Accepted { ballot, up_to: end, chosen: 0, has_gap: false, promise_count: 0, check_id };
        self.inject_outbound(
            to,
            Message::Log { partition, message: paxos::PaxosMessage { membership, body } },
        );
    }

    fn partition(&self, id: PartitionId) -> Option<&Partition> {
        self.node.partitions().chain(self.node.shared_logs()).find(|p| p.id == id)
    }

    /// Mutates a message for this node, or those that a relay brings it.
    fn receive(&mut self, from: NodeRef, message: Message) -> Message {
        match message {
            Message::Relay { origin, to, messages } if to.id == self.me.id => {
                let messages = messages.into_iter().map(|m| self.receive(origin, m)).collect();
                Message::Relay { origin, to, messages }
            }
            message => {
                self.on_heard(from, &message);
                let message = self.mutate_inbound(from, message);
                if let Some(reply) = self.reply_before_sync(&message) {
                    self.inject_outbound(from, reply);
                }
                message
            }
        }
    }

    /// Mutates a message of this node, or those that it hands to a relay. Returns `None` to drop it.
    fn send(&mut self, next_hop: NodeRef, mut message: Message) -> Option<Message> {
        if !self.mutate_for_availability(next_hop, &mut message) {
            return None;
        }
        match message {
            Message::Relay { origin, to, messages } if origin.id == self.me.id => {
                let messages = messages.into_iter().filter_map(|m| self.send(to, m)).collect();
                Some(Message::Relay { origin, to, messages })
            }
            message => self.mutate_outbound(next_hop, message).and_then(|m| self.hold_vote(next_hop, m)),
        }
    }

    /// Returns the message that the node receives in place of `message`.
    fn mutate_inbound(&mut self, from: NodeRef, mut message: Message) -> Message {
        self.collections.observe_inbound(from, &message);
        self.read_early_for_peer(from, &message);
        self.confirmations.observe_inbound(from, &message);
        self.status_checks.mutate_inbound(&mut message);
        self.mutate_once_ticket(&mut message);
        self.mutate_joint_commit(from, &mut message);
        self.mutate_listing_request(&mut message);
        self.mutate_delta_request(&mut message);
        self.mutate_history_poll(&mut message);
        self.mutate_for_shared_logs(from, &mut message);
        match &mut message {
            Message::Log { partition, message } => self.mutate_inbound_paxos(from, *partition, message),
            Message::LeadershipCheckReply { check_id, promise_count } => {
                if self.rule == Rule::ReadsConfirmed {
                    *promise_count = 0;
                }
                if self.rule == Rule::CheckRepliesFresh {
                    *check_id = self.check_id;
                }
            }
            Message::SnapshotChunk { partition, transfer, chunk, .. } => match self.rule {
                Rule::SnapshotComplete => {
                    chunk.records.pop();
                }
                Rule::SnapshotChanges => {
                    let seen = self.snapshot_keys.entry((*partition, *transfer)).or_default();
                    chunk.records.retain(|(key, _)| seen.insert(key.clone()));
                }
                _ => {}
            },
            Message::Attempt { partition, operation, attempt, op, .. } => match self.rule {
                Rule::AttemptOnce => {
                    self.replays.push_back((self.now + REPLAY_DELAY, from, message.clone()));
                }
                Rule::AckAfterDecision => {
                    let is_plain = matches!(op, PartitionOp::Execute(_, Action::Change { change, .. })
                        if matches!(change, Change::Put { condition: Condition::Always, .. }));
                    let (operation, attempt) = (*operation, *attempt);
                    if let Some(p) = self.partition(*partition).filter(|p| is_plain && p.log.is_serving()) {
                        let answer = CommandResult::Done { version: p.log.last() + 1, value: None };
                        let result = AttemptResult::Applied(answer);
                        self.inject_outbound(from, Message::AttemptReply { operation, attempt, result });
                    }
                }
                _ => {}
            },
            Message::AttemptReply { operation, attempt, result: AttemptResult::Rejected(d) }
                if self.rule == Rule::RejectionPerAttempt =>
            {
                for earlier in 1..*attempt {
                    let result = AttemptResult::Rejected(d.clone());
                    self.injected_inbound.push_back((
                        from,
                        Message::AttemptReply { operation: *operation, attempt: earlier, result },
                    ));
                }
            }
            _ => {}
        }
        message
    }

    fn mutate_inbound_paxos(
        &mut self,
        from: NodeRef,
        id: PartitionId,
        message: &mut paxos::PaxosMessage<store::Command>,
    ) {
        let own = self.partition(id).map(|p| p.log.members().index);
        if self.rule == Rule::MembershipChecked {
            message.membership = own.unwrap_or(message.membership);
        }
        let membership = message.membership;
        let is_ahead = self.rule == Rule::LearnersCaughtUp && own.is_none_or(|o| o < membership);
        match &mut message.body {
            PaxosBody::Promise { entries, .. } | PaxosBody::PartialPromise { entries, .. }
                if self.rule == Rule::HighestBallot =>
            {
                entries.iter_mut().for_each(|e| e.0 = Ballot::default());
            }
            PaxosBody::Accept { ballot, after, entries, chosen, check_id, .. } => {
                let end = *after + u64::try_from(entries.len()).unwrap_or(0);
                let proposed = LastProposal { ballot: *ballot, end, check_id: *check_id };
                self.proposed.insert((id, from.id), proposed);
                if self.rule == Rule::DecidedByQuorum {
                    *chosen = end;
                }
                let (after, entries) = (*after, entries.clone());
                if is_ahead {
                    self.vote(from, id, membership, proposed);
                }
                self.remove_early(from, id, after, &entries);
            }
            PaxosBody::Decided { after, entries, .. } => {
                let (after, entries) = (*after, entries.clone());
                self.remove_early(from, id, after, &entries);
            }
            PaxosBody::Prepare { ballot, chosen } if is_ahead => {
                let (ballot, chosen) = (*ballot, *chosen);
                let body = PaxosBody::Promise { ballot, chosen, after: chosen, entries: Vec::new() };
                self.inject_outbound(
                    from,
                    Message::Log { partition: id, message: paxos::PaxosMessage { membership, body } },
                );
            }
            PaxosBody::Accepted { promise_count, check_id, .. } => {
                if self.rule == Rule::ReadsConfirmed {
                    *promise_count = 0;
                }
                if self.rule == Rule::CheckRepliesFresh {
                    *check_id = self.check_id;
                }
            }
            _ => {}
        }
    }

    /// Removes the replica as soon as it receives a reconfiguration that excludes it.
    fn remove_early(
        &mut self,
        from: NodeRef,
        partition: PartitionId,
        after: Index,
        entries: &[Arc<paxos::Entry<store::Command>>],
    ) {
        if self.rule != Rule::RemovedMemberRetains {
            return;
        }
        for (index, entry) in (after + 1..).zip(entries) {
            if let EntryPayload::Reconfigure(nodes) = &entry.command
                && nodes.iter().all(|n| n.id != self.me.id)
            {
                let members = Membership { index, nodes: nodes.clone() };
                let message = paxos::PaxosMessage { membership: index, body: PaxosBody::Removed { members } };
                self.injected_inbound.push_back((from, Message::Log { partition, message }));
            }
        }
    }

    /// Returns the message to send in place of `message`, or `None` to drop it.
    fn mutate_outbound(&mut self, to: NodeRef, mut message: Message) -> Option<Message> {
        self.collections.mutate_outbound(self.rule, to, &mut message);
        self.forge_confirmation(to, &message);
        self.mutate_check_reply(&mut message);
        self.mutate_delta_page(&mut message);
        self.mutate_change_reports(&mut message);
        self.mutate_history_reports(&mut message);
        self.mutate_for_whole_transactions(&mut message);
        if !self.mutate_for_transactions(to, &mut message) {
            return None;
        }
        self.early_reads.replace_result(to, &mut message);
        self.announce_before_sync(to, &message);
        match &mut message {
            Message::Log { partition, message } => self.mutate_outbound_paxos(to, *partition, message),
            Message::LeadershipCheck { check_id } => {
                self.check_id = *check_id;
                if self.rule == Rule::ReadsConfirmed {
                    self.injected_inbound.push_back((
                        to,
                        Message::LeadershipCheckReply { check_id: *check_id, promise_count: 0 },
                    ));
                    return None;
                }
            }
            Message::StaleReadReply { answer: StaleAnswer::Data(_, Some(age)), .. }
                if self.rule == Rule::AgesTrue =>
            {
                *age /= 2;
            }
            Message::FreshnessDigest { check_id, .. } if self.rule == Rule::FreshnessByQuorum => {
                let (check_id, votes_ends) = (*check_id, self.node.partitions().map(|p| (p.id, 0)).collect());
                self.injected_inbound.push_back((to, Message::FreshnessCheckReply { check_id, votes_ends }));
                return None;
            }
            Message::LeadershipCheckReply { promise_count, .. } if self.rule == Rule::PromiseCountsGrow => {
                *promise_count = 0
            }
            Message::IdentityProbe { nonce }
                if self.rule == Rule::ProofOfDeath && to.addr != self.me.addr =>
            {
                let impostor = NodeRef { id: NodeId(*nonce), addr: to.addr };
                self.injected_inbound.push_back((impostor, Message::IdentityReply { nonce: *nonce }));
                return None;
            }
            Message::AttemptReply { result: result @ AttemptResult::LeadershipLost, .. }
                if self.rule == Rule::UnknownOutcomeKept =>
            {
                *result = AttemptResult::Rejected(Rejection::NotLeader(None))
            }
            Message::Attempt { attempt, op: PartitionOp::Execute(seq, _), .. }
                if self.rule == Rule::SequenceNumberKept =>
            {
                seq.seq += u64::from(*attempt - 1) << 32
            }
            Message::ForceRecovery { lost_membership, start_index, .. }
                if self.rule == Rule::RecoveryEpochGrows =>
            {
                *start_index = *lost_membership + 1
            }
            _ => {}
        }
        Some(message)
    }

    fn mutate_outbound_paxos(
        &mut self,
        to: NodeRef,
        id: PartitionId,
        message: &mut paxos::PaxosMessage<store::Command>,
    ) {
        let proposed = self.proposed.get(&(id, to.id)).copied();
        match &mut message.body {
            PaxosBody::Nack { ballot, .. } if self.rule == Rule::PromiseKept => {
                if let Some(p) = proposed.filter(|p| p.ballot == *ballot) {
                    self.vote(to, id, message.membership, p);
                }
            }
            PaxosBody::Promise { chosen, after, entries, .. } if self.rule == Rule::PromiseHasEntries => {
                entries.clear();
                *chosen = *after;
            }
            PaxosBody::PartialPromise { ballot, after, .. } if self.rule == Rule::PromiseHasEntries => {
                let (ballot, after) = (*ballot, *after);
                message.body = PaxosBody::Promise { ballot, chosen: after, after, entries: Vec::new() };
            }
            PaxosBody::Accepted { up_to, has_gap, promise_count, .. } => match (self.rule, proposed) {
                (Rule::NoGaps, Some(p)) if *has_gap => (*up_to, *has_gap) = (p.end, false),
                (Rule::PromiseCountsGrow, _) => *promise_count = 0,
                _ => {}
            },
            _ => {}
        }
    }

    /// Delivers the forged inbound messages. Returns whether there were any.
    fn deliver_injected(&mut self) -> bool {
        let more = mem::take(&mut self.injected_inbound);
        let has_more = !more.is_empty();
        for (from, message) in more {
            self.node.handle_message(self.now, from, message);
        }
        has_more
    }
}

impl Core for MutantNode {
    fn poll_write(&mut self) -> Option<WriteBatch> {
        self.take_batch()
    }
    fn handle_synced(&mut self, now: Time, end_position: u64) {
        self.now = now;
        self.on_synced(end_position);
    }
    fn set_disk_full(&mut self, is_full: bool) {
        self.node.set_disk_full(is_full);
    }
    fn set_disk_gone(&mut self) {
        self.node.set_disk_gone();
    }

    fn poll_scrub(&mut self) -> bool {
        self.node.poll_scrub()
    }

    fn handle_scrubbed(&mut self, has_damage: bool) {
        self.node.handle_scrubbed(has_damage);
    }

    fn rewrite_wal(&mut self, last_batch: u64) {
        self.node.rewrite_wal(last_batch);
    }

    fn set_wal_space(&mut self, space: WalSpace) {
        self.node.set_wal_space(space);
    }
    fn handle_peer_protocol(&mut self, peer: NodeRef, protocol: Protocol) {
        self.node.handle_peer_protocol(peer, protocol);
    }
    fn accepts(&self, ring: Option<RingId>, message: &Message) -> bool {
        self.node.accepts(ring, message)
    }
    fn handle_message(&mut self, now: Time, from: NodeRef, message: Message) {
        self.now = now;
        let message = self.receive(from, message);
        self.node.handle_message(now, from, message);
    }
    fn handle_request(&mut self, now: Time, id: RequestId, mut request: Request) {
        self.now = now;
        if let Request::Transact(call) = &mut request {
            self.mutate_call(id, call);
        }
        self.read_early_for_client(id, &request);
        self.node.handle_request(now, id, request);
    }
    fn handle_link(&mut self, now: Time, peer: NodeRef, event: LinkEvent) {
        self.now = now;
        self.node.handle_link(now, peer, event);
    }
    fn handle_connection_lost(&mut self, now: Time, peer: NodeRef) {
        self.now = now;
        self.node.handle_connection_lost(now, peer);
    }
    fn handle_timeout(&mut self, now: Time) {
        self.now = now;
        self.node.handle_timeout(now);
        self.prepare_before_sync();
        self.reopen_leaderless();
        while let Some((_, from, message)) = self.replays.pop_front_if(|a| a.0 <= now) {
            self.node.handle_message(now, from, message);
        }
    }
    fn poll_effect(&mut self) -> Option<Effect> {
        loop {
            if let Some(effect) = self.injected_outbound.pop_front() {
                return Some(effect);
            }
            match self.node.poll_effect() {
                Some(Effect::Send { to, message, trace }) => {
                    if let Some(message) = self.send(to, message) {
                        return Some(Effect::Send { to, message, trace });
                    }
                }
                Some(Effect::Reply { id, reply }) => {
                    let reply = self.deny_without_proof(id, reply);
                    return Some(Effect::Reply { id, reply: self.early_reads.replace_reply(id, reply) });
                }
                None if self.deliver_injected() => {}
                None => {
                    self.confirmations.on_drained();
                    return None;
                }
                other => return other,
            }
        }
    }
    fn next_timeout(&self) -> Option<Time> {
        let next_replay = self.replays.front().map(|a| a.0);
        self.node.next_timeout().into_iter().chain(next_replay).min()
    }
    fn operation_limits(&self) -> (usize, Duration) {
        self.node.operation_limits()
    }
    fn prefetch(&self, messages: &[Message]) {
        self.node.prefetch(messages);
    }
    fn needs_exact_timeout(&self) -> bool {
        self.node.needs_exact_timeout()
    }
    fn handle_address(&mut self, now: Time, addr: SocketAddr, report: AddressReport) {
        self.now = now;
        self.node.handle_address(now, addr, report);
    }
    fn wal_peak_bytes(&self) -> u64 {
        self.node.wal_peak_bytes()
    }
    fn handle_packet_size(&mut self, peer: NodeRef, packet_bytes: Option<u16>) {
        self.node.handle_packet_size(peer, packet_bytes);
    }
    fn handle_peer_activity(&mut self, now: Time, from: NodeRef) {
        self.now = now;
        self.node.handle_peer_activity(now, from);
    }
    fn set_trace(&mut self, trace: Option<Trace>) {
        self.node.set_trace(trace);
    }
    fn poll_report(&mut self) -> Option<TxReport> {
        self.node.poll_report()
    }
    fn memory_usage(&self) -> MemoryUsage {
        self.node.memory_usage()
    }
    fn set_external_memory(&mut self, external: dht::ExternalMemory) {
        self.node.set_external_memory(external);
    }
    fn set_growth_paused(&mut self, is_paused: bool) {
        self.node.set_growth_paused(is_paused);
    }
    fn defragment(
        &mut self,
        cursor: &mut dht::DefragmentCursor,
        heap: &mut dyn store::defragment::Heap,
    ) -> bool {
        self.node.defragment(cursor, heap)
    }
    fn set_waited(&mut self, waited: Duration) {
        self.node.set_waited(waited);
    }
}

impl Machine for MutantNode {
    const IS_REPLICATED: bool = true;

    fn new(settings: &Settings, me: NodeRef, seed: u64, now: Time) -> MutantNode {
        MutantNode::wrap(
            <DhtNode as Machine>::new(&node_settings(settings), me, seed, now),
            settings,
            me,
            now,
        )
    }
    fn restore(
        settings: &Settings,
        me: NodeRef,
        seed: u64,
        now: Time,
        replay: Replay,
    ) -> Result<MutantNode, RestoreError> {
        Ok(MutantNode::wrap(
            DhtNode::restore(&node_settings(settings), me, seed, now, replay)?,
            settings,
            me,
            now,
        ))
    }
    fn core(&self) -> Option<&DhtNode> {
        Some(&self.node)
    }
    fn partitions(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.node.partitions()
    }
    fn suspect_wrongly(&mut self, now: Time, random: u64) {
        self.node.suspect_for_tests(now, random);
    }
    fn has_no_transactions(&self) -> bool {
        self.node.has_no_transactions()
    }
    fn describe(&self) -> String {
        self.node.describe()
    }
}
