//! One simulated process, which fulfils the caller's contract of [`paxos::Replica`].

use super::breach::Breach;
use super::context::{Context, PARTITIONS, process_index};
use super::message::{Records, TestCallId, TestMessage, TestOp, TestOpResult};
use paxos::{
    ElectionDelay, Entry, EntryPayload, Index, MessageLimits, Outbox, PaxosBody, PaxosMessage, ProcessState,
    Replica, ReplicaEvent,
};
use ring::{NodeId, NodeRef};
use std::collections::BTreeMap;
use std::sync::Arc;

const TINY_LIMITS: MessageLimits = MessageLimits { batch_bytes: 80, window_bytes: 400 };

/// A partition's replica and the state that its caller keeps for it.
#[derive(Default)]
pub struct HostedReplica {
    pub replica: Option<Replica<u32>>,
    pub records: Records,
    /// Snapshots that end below this index are rejected.
    pub removed_at: Index,
    /// When to campaign. A new replica has no leader, so it starts with an election scheduled.
    pub elects_at: Option<u64>,
    /// The source and start time of the pending snapshot request.
    incoming_snapshot: Option<(NodeRef, u64)>,
    /// The receiver and start time of each snapshot sent.
    outgoing_snapshots: Vec<(NodeId, u64)>,
    /// Consecutive ticks without a leader or without being a member.
    pub leaderless_ticks: u32,
    writes: Vec<(Index, u32, TestCallId)>,
    /// Pending reads: the leadership check that confirms each, and the index that it must wait for.
    reads: Vec<(u64, Index, TestCallId)>,
    /// For [`Breach::ChosenBelieved`]: every entry proposed to this replica.
    pub accepted: BTreeMap<Index, Arc<Entry<u32>>>,
}

pub struct Node {
    pub process: ProcessState,
    pub partitions: Vec<HostedReplica>,
    last_contact: BTreeMap<NodeId, u64>,
    out: Outbox<u32>,
}

impl Node {
    pub fn new(me: NodeRef) -> Node {
        let partitions = (0..PARTITIONS).map(|_| HostedReplica::default()).collect();
        Node {
            process: ProcessState::new(me),
            partitions,
            last_contact: BTreeMap::new(),
            // Every second process sends one or two entries at a time, and its promises in parts.
            out: Outbox {
                limits: if process_index(me.id).is_multiple_of(2) {
                    MessageLimits::NONE
                } else {
                    TINY_LIMITS
                },
                ..Outbox::default()
            },
        }
    }

    fn me(&self) -> usize {
        process_index(self.process.me.id)
    }

    fn send(&self, to: NodeRef, payload: TestMessage, cx: &mut Context) {
        if to.id != self.process.me.id {
            cx.sent.push((self.process.me, to, payload));
        }
    }

    pub fn on_message(&mut self, from: NodeRef, payload: TestMessage, cx: &mut Context) {
        match payload {
            TestMessage::Log(p, message) => self.on_log(p, from, message, cx),
            TestMessage::LeadershipCheck(check_id) => {
                let number = self.process.promise_count(from.id);
                self.send(from, TestMessage::LeadershipCheckReply(check_id, number), cx);
            }
            TestMessage::LeadershipCheckReply(check_id, number) => {
                self.process.on_check_reply(from.id, check_id, number);
                for p in 0..PARTITIONS {
                    self.drain_outputs(p, cx);
                }
            }
            TestMessage::Invite(p, cut) => match &self.partitions[p].replica {
                Some(r) if r.chosen() >= cut => self.send(from, TestMessage::SnapshotAck(p, r.chosen()), cx),
                Some(_) | None => self.request_snapshot(p, from, cx),
            },
            TestMessage::SnapshotRequest(p) => {
                let hosted = &mut self.partitions[p];
                if let Some(r) = &mut hosted.replica {
                    r.add_learner(from);
                    hosted.outgoing_snapshots.push((from.id, cx.now));
                    let reply = TestMessage::Snapshot(p, r.snapshot(), hosted.records);
                    self.send(from, reply, cx);
                }
            }
            TestMessage::Snapshot(p, snapshot, records) => self.on_snapshot(p, from, snapshot, records, cx),
            TestMessage::SnapshotAck(p, index) => {
                if let Some(r) = &mut self.partitions[p].replica {
                    r.mark_learner_ready(from, index);
                }
            }
            TestMessage::Request(p, call, work) => self.on_request(p, call, work, cx),
            TestMessage::NoReplica(p) => {
                if let Some(r) = self.partitions[p].replica.as_mut().filter(|r| r.leader() == Some(from)) {
                    r.suspect_leader(&mut self.out);
                    self.drain_outputs(p, cx);
                }
            }
        }
    }

    fn on_log(&mut self, p: usize, from: NodeRef, message: PaxosMessage<u32>, cx: &mut Context) {
        if let Some(r) = &mut self.partitions[p].replica {
            r.handle(&mut self.process, from, message, &mut self.out);
            self.drain_outputs(p, cx);
        } else if message.requires_replica(self.partitions[p].removed_at) {
            self.request_snapshot(p, from, cx);
        } else if matches!(message.body, PaxosBody::CatchUpRequest { .. }) {
            self.send(from, TestMessage::NoReplica(p), cx);
        }
    }

    /// Called when broken connections are restored. Catches up, since the leader may have moved on.
    pub fn reconnect(&mut self, cx: &mut Context) {
        for p in 0..PARTITIONS {
            if let Some(r) = &self.partitions[p].replica
                && let Some(leader) = r.leader()
            {
                r.request_catch_up(leader, &mut self.out);
                self.drain_outputs(p, cx);
            }
        }
    }

    fn on_request(&mut self, p: usize, call: TestCallId, work: TestOp, cx: &mut Context) {
        let hosted = &mut self.partitions[p];
        let leader = hosted.replica.as_ref().and_then(|r| r.leader()).map(|l| process_index(l.id));
        let serves = hosted.replica.as_ref().is_some_and(|r| r.is_serving());
        let (Some(r), true) = (&mut hosted.replica, serves) else {
            return cx.answers.push((call, TestOpResult::Refused(leader)));
        };
        match work {
            TestOp::Write(write) => match r.propose(write) {
                Some(index) => {
                    hosted.writes.push((index, write, call));
                    cx.write_calls.insert((p, write), call);
                }
                None => cx.answers.push((call, TestOpResult::Refused(None))),
            },
            TestOp::Read => {
                let check_id = self.process.start_leadership_check();
                hosted.reads.push((check_id, r.highest_sent(), call));
                if cx.plan.confirms_by_process {
                    for to in r.members().nodes.clone() {
                        self.send(to, TestMessage::LeadershipCheck(check_id), cx);
                    }
                } else {
                    r.send_empty_accepts(&self.process, &mut self.out);
                }
            }
        }
        // Sometimes delay replication, so that proposals are batched.
        if cx.rng.permille(500)
            && let Some(r) = &mut self.partitions[p].replica
        {
            r.replicate(&self.process, &mut self.out);
        }
        self.drain_outputs(p, cx);
    }

    fn request_snapshot(&mut self, p: usize, from: NodeRef, cx: &mut Context) {
        if self.partitions[p].incoming_snapshot.is_none() {
            self.partitions[p].incoming_snapshot = Some((from, cx.now));
            self.send(from, TestMessage::SnapshotRequest(p), cx);
        }
    }

    fn on_snapshot(
        &mut self,
        p: usize,
        from: NodeRef,
        snapshot: paxos::LogSnapshot,
        records: Records,
        cx: &mut Context,
    ) {
        let hosted = &mut self.partitions[p];
        if hosted.incoming_snapshot.take_if(|f| f.0 == from).is_none() {
            return;
        }
        let index = snapshot.index;
        if index < hosted.removed_at && cx.breach != Breach::StaleSnapshotInstalled {
            return;
        }
        match &mut hosted.replica {
            Some(r) if cx.breach != Breach::SnapshotDropsVotes => {
                if !r.install_snapshot(snapshot, &mut self.out) {
                    return;
                }
            }
            Some(r) if r.chosen() >= index => return,
            Some(_) | None => {
                hosted.replica = Some(Replica::from_snapshot(snapshot));
                hosted.elects_at = Some(cx.now + 5 + cx.rng.below(cx.plan.election_wait_max));
            }
        }
        hosted.records = records;
        cx.snapshots += 1;
        let me = self.me();
        cx.log(|| format!("{me}/{p} installs a snapshot at {index} from {}", process_index(from.id)));
        self.send(from, TestMessage::SnapshotAck(p, index), cx);
        self.drain_outputs(p, cx);
    }

    /// Runs after every replica call: applies decided entries, handles events, then sends messages.
    fn drain_outputs(&mut self, p: usize, cx: &mut Context) {
        loop {
            self.apply(p, cx);
            if self.out.events.is_empty() {
                break;
            }
            for event in std::mem::take(&mut self.out.events) {
                self.on_event(p, event, cx);
            }
        }
        self.answer_reads(p, cx);
        for (to, message) in std::mem::take(&mut self.out.messages) {
            self.send(to, TestMessage::Log(p, message), cx);
        }
    }

    fn apply(&mut self, p: usize, cx: &mut Context) {
        let hosted = &mut self.partitions[p];
        let Some(r) = &mut hosted.replica else { return };
        let mut is_new = false;
        if let Some(invariant) = r.violation(&self.process) {
            cx.oracle.fail(format!("partition {p}: {invariant}"));
        }
        while let Some((index, entry)) = r.next_decided() {
            is_new = true;
            if index != hosted.records.at + 1 {
                cx.oracle.fail(format!("partition {p}: {index} is delivered after {}", hosted.records.at));
            }
            hosted.records.at = index;
            cx.oracle.decided(p, index, &entry);
            let EntryPayload::Apply(write) = entry.command else { continue };
            hosted.records.sum = hosted.records.sum.wrapping_mul(31).wrapping_add(u64::from(write));
            if !r.is_leader()
                && let Some(call) = cx.write_calls.get(&(p, write))
            {
                cx.answers.push((*call, TestOpResult::Written));
            }
            hosted.writes.retain(|(at, expected, call)| {
                if *at == index && *expected == write {
                    cx.answers.push((*call, TestOpResult::Written));
                }
                *at > index
            });
        }
        if is_new {
            cx.oracle.members(p, r.chosen(), r.members());
        }
    }

    fn answer_reads(&mut self, p: usize, cx: &mut Context) {
        let hosted = &mut self.partitions[p];
        let Some(r) = &mut hosted.replica else { return hosted.reads.clear() };
        if !r.is_leader() {
            for (_, _, call) in hosted.reads.drain(..) {
                cx.answers.push((call, TestOpResult::Refused(None)));
            }
        }
        hosted.reads.retain(|(check_id, after, call)| {
            let needed = if cx.breach == Breach::StaleLeadershipCheck {
                check_id.saturating_sub(4)
            } else {
                *check_id
            };
            let is_confirmed = r.is_confirmed(&self.process, needed) || cx.breach == Breach::ReadUnconfirmed;
            let is_applied = *after <= r.chosen() || cx.breach == Breach::ReadTooSoon;
            if is_confirmed && is_applied {
                cx.answers.push((*call, TestOpResult::Read(hosted.records.at)));
            }
            !(is_confirmed && is_applied)
        });
    }

    fn on_event(&mut self, p: usize, event: ReplicaEvent, cx: &mut Context) {
        let me = self.me();
        cx.log(|| format!("{me}/{p} {event:?}"));
        if self.partitions[p].replica.is_none() {
            return;
        }
        match event {
            ReplicaEvent::Leaderless(wait) => {
                let is_first = || {
                    let nodes = &self.partitions[p].replica.as_ref().unwrap().members().nodes;
                    let mut live = nodes
                        .iter()
                        .map(|n| process_index(n.id))
                        .filter(|n| *n == me || !cx.is_silent(me, *n));
                    live.next() == Some(me)
                };
                let is_due =
                    wait == ElectionDelay::None || wait == ElectionDelay::RandomUnlessFirst && is_first();
                if is_due && cx.breach != Breach::ElectionOnlyAfterDeath {
                    self.elect(p, cx);
                } else if wait == ElectionDelay::RandomUnlessFirst
                    || cx.breach != Breach::ElectionOnlyAfterDeath
                {
                    self.partitions[p].elects_at = Some(cx.now + 5 + cx.rng.below(cx.plan.election_wait_max));
                }
            }
            ReplicaEvent::Follows(_) | ReplicaEvent::Elected => self.partitions[p].elects_at = None,
            ReplicaEvent::ElectionProgress(_) => {
                self.partitions[p].elects_at =
                    Some(cx.now + 3 * cx.plan.latency_max + cx.rng.below(cx.plan.election_wait_max));
            }
            ReplicaEvent::MembershipChanged => {
                let r = self.partitions[p].replica.as_ref().unwrap();
                if !r.is_member(&self.process) && cx.breach == Breach::ReplicaDroppedEarly {
                    self.forget(p, r.chosen());
                }
            }
            ReplicaEvent::NeedsSnapshot(node) => self.request_snapshot(p, node, cx),
            ReplicaEvent::Removed(members) => self.forget(p, members.index),
        }
    }

    fn forget(&mut self, p: usize, index: Index) {
        let forgotten = self.partitions[p].replica.as_ref().map_or(0, |r| r.chosen()).max(index);
        self.partitions[p] = HostedReplica {
            removed_at: self.partitions[p].removed_at.max(forgotten),
            ..HostedReplica::default()
        };
    }

    pub fn elect(&mut self, p: usize, cx: &mut Context) {
        self.partitions[p].elects_at = None;
        if let Some(r) = &mut self.partitions[p].replica {
            cx.elections += 1;
            r.campaign(&mut self.process, &mut self.out);
        }
    }

    /// The caller's periodic work.
    pub fn tick(&mut self, cx: &mut Context) {
        let me = self.me();
        for other in cx.process_at.clone() {
            if !cx.is_silent(me, other) {
                self.last_contact.insert(cx.node(other).id, cx.now);
            }
        }
        for p in 0..PARTITIONS {
            self.tick_partition(p, cx);
            self.drain_outputs(p, cx);
        }
    }

    fn tick_partition(&mut self, p: usize, cx: &mut Context) {
        let me = self.me();
        let hosted = &mut self.partitions[p];
        let has_failed =
            hosted.incoming_snapshot.take_if(|f| cx.now > f.1 + 150 + 2 * cx.plan.snapshot_delay).is_some();
        let Some(r) = &mut hosted.replica else { return };
        if has_failed && let Some(leader) = r.leader() {
            // Another node may have offered a snapshot in the meantime.
            r.request_catch_up(leader, &mut self.out);
        }
        if let Some(leader) = r.leader()
            && leader.id != self.process.me.id
            && cx.is_silent(me, process_index(leader.id))
            && cx.rng.permille(400)
        {
            r.suspect_leader(&mut self.out);
        }
        // Give up on learners that never acknowledged their snapshot.
        hosted.outgoing_snapshots.retain(|(node, at)| {
            let is_late = cx.now > at + 200 + 2 * cx.plan.snapshot_delay;
            if is_late && r.ready_learners().all(|n| n.id != *node) {
                r.remove_learner(*node);
            }
            !is_late
        });
        if cx.plan.retained_entries < 100 {
            r.truncate_log(cx.plan.retained_entries);
        }
        let is_lost = r.leader().is_none() || !r.is_member(&self.process);
        hosted.leaderless_ticks = if is_lost { hosted.leaderless_ticks + 1 } else { 0 };
        if hosted.leaderless_ticks > 5 {
            if !r.is_member(&self.process) {
                for member in &r.members().nodes {
                    r.request_catch_up(*member, &mut self.out);
                }
            }
            // The known members may all have dropped the partition, so also ask a random node.
            let random_process = cx.rng.choose(&cx.process_at);
            r.request_catch_up(cx.node(random_process), &mut self.out);
        }
        if cx.breach == Breach::DeadVote {
            super::breach::vote_for_dead(r, &mut self.process, &mut self.out);
        }
        r.tick(&self.process, &mut self.out);
        if r.is_leader() {
            if !hosted.reads.is_empty() && r.needs_fresh_votes(&self.process) {
                r.send_empty_accepts(&self.process, &mut self.out);
            }
            if let Some((check_id, _, _)) = hosted.reads.last().copied() {
                for to in hosted.replica.as_ref().unwrap().members().nodes.clone() {
                    self.send(to, TestMessage::LeadershipCheck(check_id), cx);
                }
            }
            self.lead(p, cx);
        } else if hosted.elects_at.is_some_and(|at| at <= cx.now) && r.leader().is_none()
            || !cx.is_healed && cx.rng.permille(cx.plan.spurious_election)
        {
            self.elect(p, cx);
        }
    }

    /// The leader's periodic work: reconfigures towards the target placement, and transfers leadership.
    fn lead(&mut self, p: usize, cx: &mut Context) {
        let now = cx.now;
        let (last_contact, skips_checks) = (&self.last_contact, cx.breach == Breach::UnsafeReconfiguration);
        let r = self.partitions[p].replica.as_mut().unwrap();
        if !cx.is_healed && cx.rng.permille(cx.plan.leadership_transfer) {
            let to = r.members().nodes[cx.rng.index(r.members().nodes.len())];
            r.transfer_leadership(to.id, &mut self.out);
        }
        // A large membership tolerates adding a node that has just died. A small one would lose its quorum.
        let is_small = r.members().nodes.len() < 3 || cx.target_members[p].len() < 3;
        let statuses = &cx.processes;
        let is_present = |id| {
            !is_small || statuses[process_index(id)].is_alive && !statuses[process_index(id)].is_replaced
        };
        let answers =
            |id| skips_checks || is_present(id) && last_contact.get(&id).is_some_and(|at| now < at + 60);
        let target = cx.target_members(p);
        if let Some(next) = r.reconfigure_towards(&self.process, &target, answers) {
            let next: Vec<_> = next.iter().map(|n| n.id).collect();
            let me = process_index(self.process.me.id);
            cx.log(|| format!("{me}/{p} proposes {next:?} at {}", r.last()));
            cx.oracle.logs[p].proposed.push((r.last(), next));
            r.replicate(&self.process, &mut self.out);
        }
        let learners: Vec<_> = r.ready_learners().collect();
        let (cut, members) = (r.last() - r.retained_entries(), r.members().clone());
        for new in target.into_iter().filter(|n| !members.contains(n.id)) {
            if learners.iter().all(|n| n.id != new.id) || cx.rng.permille(100) {
                self.send(new, TestMessage::Invite(p, cut), cx);
            }
        }
    }
}
