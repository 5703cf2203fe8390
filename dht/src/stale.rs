//! Stale reads at the gateway: finds a replica that may answer, without a quorum.
//!
//! A read may set a limit on a replica's age (`freshness`). A read that *prefers a current answer* starts
//! with the linearizable read alone. *Hedging* means asking the next node before the previous one has
//! answered.
//!
//! A read tries these sources in order:
//!
//! 1. The local replica, which answers at once if it is recent enough.
//! 2. The *candidates*, one after another with hedging. They are the target members, and the members that the
//!    local replica knows of.
//! 3. If no candidate has a replica, some other members, all at once.
//!
//! A linearizable read at the leader starts in parallel once a replica has turned out too old or the
//! candidates are used up. Its answer has the age zero. For example, a read allows an age of 1 s, and the
//! local replica is 5 s old. The gateway then asks the nearest candidate and the leader together, and the
//! first answer with data wins.
//!
//! Invariants:
//! 1. Every answer, "not found" included, comes from a replica or from a linearizable read. Otherwise the
//!    read fails.
//! 2. A read gets one reply, within the operation deadline, and its linearizable read ends with it.
//!
//! Source: `docs/design/reads.md`, "Stale reads".

pub(crate) mod freshness;
pub(crate) mod replica;

use crate::context::Context;
use crate::context::timing::Timing;
use crate::gateway::{Gateway, GatewayOp, OperationResult, Waiter};
use crate::replication::Replicas;
use core::cmp::Reverse;
use core::time::Duration;
use messages::collections::Query;
use messages::message::AttemptResult;
use messages::stale::{StaleAnswer, StaleData, StaleTarget, Staleness};
use messages::{Failure, Message, Reply, RequestId};
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// The next candidate is asked if the previous one has not answered within its round trip and this time.
const HEDGE_DELAY: Duration = Duration::from_millis(15);
/// How long a read that prefers a current answer waits for its linearizable read alone.
const CURRENT_WAIT: Duration = Duration::from_millis(30);
/// Such a read skips that wait if the local replica's age exceeds this many intervals between its freshness
/// checks, because the partition then seems to have no quorum.
const MISSED_CHECKS_MAX: u32 = 3;
/// The most members outside the target placement that are asked. They may have a replica, because a partition
/// without a quorum cannot move to its target.
const OTHER_MEMBERS_MAX: usize = 16;

/// Whom a read has started to ask.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// No replica yet. Every read starts here, but only one that prefers a current answer stays, and asks the
    /// leader alone.
    BeforeReplicas,
    /// The local replica, and then the nodes that should have one.
    Replicas,
    /// Other members of the ring.
    Others,
}

/// One stale read in progress.
#[derive(Debug)]
struct PendingRead {
    id: u64,
    request: RequestId,
    partition: PartitionId,
    /// What the client wants to read.
    target: StaleTarget,
    /// The limit on the age, and whether the read prefers a current answer.
    staleness: Staleness,
    stage: Stage,
    /// The nodes that are still to be asked, last first.
    untried: Vec<NodeRef>,
    /// The nodes that were asked and have not answered.
    awaited: Vec<NodeRef>,
    /// Whether a replica has answered that it is too old.
    has_found_too_old: bool,
    /// The lowest known age of the replicas that were too old.
    age_min: Option<Duration>,
    /// The gateway's id for the linearizable read.
    linearizable: Option<u64>,
    began: Time,
    deadline: Time,
    /// When to ask the next source, or to give up.
    wake_at: Time,
}

/// The stale reads of this node's clients that wait for other nodes.
#[derive(Debug, Default)]
pub(crate) struct StaleReads {
    pending: BTreeMap<u64, PendingRead>,
    /// The `wake_at` and the id of each pending read.
    wakeups: BTreeSet<(Time, u64)>,
}

/// The components of the node that a stale read uses.
pub(crate) struct Components<'a> {
    pub(crate) ctx: &'a mut Context,
    pub(crate) replicas: &'a mut Replicas,
    pub(crate) gateway: &'a mut Gateway,
}

/// Whether a node is a live peer.
fn can_ask(ctx: &Context, id: NodeId) -> bool {
    id != ctx.me.id && ctx.member(id).is_live()
}

/// The nodes that should have a replica, with the one to ask first at the end.
fn candidates(node: &Components<'_>, partition: PartitionId) -> Vec<NodeRef> {
    let mut all = node.ctx.target_members(partition);
    // Among members that are about equally near, start with the preferred leader, as other operations do.
    let first = partition.index() % all.len().max(1);
    all.rotate_left(first);
    for member in node.replicas.get(partition).into_iter().flat_map(|p| &p.log.members().nodes) {
        if all.iter().all(|n| n.id != member.id) {
            all.push(*member);
        }
    }
    all.reverse();
    // Round trips count in whole hedge delays, so that small differences keep the order from above. The sort
    // puts the responsive and near nodes last.
    let distance = |id| node.ctx.round_trip(id).as_micros() / HEDGE_DELAY.as_micros();
    all.sort_by_key(|n| (node.ctx.member(n.id).is_responsive(), Reverse(distance(n.id))));
    all
}

/// Whether the local replica is so old that its partition seems to have no quorum (see `MISSED_CHECKS_MAX`).
fn seems_without_quorum(node: &mut Components<'_>, partition: PartitionId) -> bool {
    let ctx = &*node.ctx;
    let age = node.replicas.get_mut(partition).and_then(|p| p.age(ctx, None));
    age.is_some_and(|age| age > ctx.timeout(Timing::Freshness) * MISSED_CHECKS_MAX)
}

impl PendingRead {
    fn ask(&mut self, ctx: &mut Context, to: NodeRef) {
        let (read, partition, age_max) = (self.id, self.partition, self.staleness.age_max);
        ctx.send(to, Message::StaleRead { read, partition, age_max, target: Box::new(self.target.clone()) });
        self.awaited.push(to);
    }

    /// Starts the linearizable read, unless it has started already or the gateway has too many operations.
    fn start_linearizable(&mut self, node: &mut Components<'_>) {
        if self.linearizable.is_some() || node.gateway.count() >= node.ctx.config.operations_max {
            return;
        }
        let operation = match self.target.clone() {
            StaleTarget::Key(key) => GatewayOp::Read(key),
            StaleTarget::Keys(query) => GatewayOp::Keys(Box::new(query)),
            StaleTarget::Scan(scan) => GatewayOp::Find(scan),
            StaleTarget::LeasesAfter(collection, after) => {
                GatewayOp::Query(collection, Query::LeasesAfter(after))
            }
            StaleTarget::Leases(collection) => GatewayOp::Query(collection, Query::Leases),
            StaleTarget::Page(collection, range, budget) => {
                let query = Query::Page(range, budget);
                // A follower read gets only the checksum of a large page from the leader, and the data from
                // the local replica.
                match node
                    .replicas
                    .get(self.partition)
                    .is_some_and(|p| p.prefers_follower_read(node.ctx, &query))
                {
                    true => GatewayOp::FollowerRead(collection, query),
                    false => GatewayOp::Query(collection, query),
                }
            }
        };
        let waiter = Waiter::StaleRead(self.id);
        self.linearizable = Some(node.gateway.begin(node.ctx, waiter, self.partition, operation));
    }

    /// Records one node's answer. Returns the client's reply if it has the data.
    fn on_answer(&mut self, answer: StaleAnswer) -> Option<Reply> {
        match answer {
            StaleAnswer::Data(data, age) => return Some(Reply::stale(data, age)),
            StaleAnswer::Behind(age) => {
                self.has_found_too_old = true;
                self.age_min = self.age_min.into_iter().chain(age).min();
            }
            StaleAnswer::NoReplica => {}
        }
        None
    }

    /// Asks the next source, and sets the time of the step after that. Returns the client's reply if the
    /// local replica has answered, and `None` if the read has to wait.
    fn advance(&mut self, node: &mut Components<'_>) -> Option<Reply> {
        if self.stage == Stage::BeforeReplicas {
            let (partition, age_max) = (self.partition, self.staleness.age_max);
            let local = replica::answer(node.ctx, node.replicas, partition, &self.target, age_max);
            if let Some(reply) = self.on_answer(local) {
                node.ctx.totals.stale_reads.local += 1;
                return Some(reply);
            }
            (self.stage, self.untried) = (Stage::Replicas, candidates(node, partition));
        }
        self.untried.retain(|n| can_ask(node.ctx, n.id));
        if self.has_found_too_old || self.untried.is_empty() {
            self.start_linearizable(node);
        }
        let ctx = &mut *node.ctx;
        self.wake_at = ctx.now + ctx.timeout(Timing::Reply);
        if let Some(next) = self.untried.pop() {
            self.ask(ctx, next);
            // Hedging: the step after this one does not wait for the whole reply timeout.
            self.wake_at = ctx.now + HEDGE_DELAY + ctx.round_trip(next.id);
            return None;
        }
        self.awaited.retain(|n| can_ask(ctx, n.id));
        // Each candidate has answered or is down, and none has shown a replica, not even one that is too old.
        let has_found_no_replica = self.awaited.is_empty() && !self.has_found_too_old;
        if has_found_no_replica && self.stage == Stage::Replicas {
            self.ask_other_members(ctx);
        }
        if self.awaited.is_empty() {
            self.shorten_deadline(ctx);
        }
        None
    }

    /// Asks some members outside the target placement, all at once, because the replicas may still be there.
    fn ask_other_members(&mut self, ctx: &mut Context) {
        self.stage = Stage::Others;
        let asked = ctx.target_members(self.partition);
        let members = ctx.members.iter().map(|m| m.info.node).filter(|n| can_ask(ctx, n.id));
        let others: Vec<NodeRef> = members.filter(|n| !asked.contains(n)).take(OTHER_MEMBERS_MAX).collect();
        others.into_iter().for_each(|other| self.ask(ctx, other));
    }

    /// Limits the wait when only the linearizable read is left. That read gets very little time if no other
    /// node is live. Otherwise it has until the next wakeup, or until the full deadline if the client prefers
    /// a current answer.
    fn shorten_deadline(&mut self, ctx: &Context) {
        let is_alone = ctx.live_members().all(|m| m.node.id == ctx.me.id);
        if is_alone {
            self.deadline = self.deadline.min(ctx.now + HEDGE_DELAY);
        } else if !self.staleness.prefers_current {
            self.deadline = self.deadline.min(self.wake_at);
        }
    }

    /// The error of a read that has run out of time. It is `TooStale` only if the age of the replicas was the
    /// obstacle.
    fn failure(&self, now: Time) -> Failure {
        match self.staleness.age_max {
            Some(age_max) if self.has_found_too_old && self.age_min.is_none_or(|age| age > age_max) => {
                Failure::TooStale { age: self.age_min, age_max }
            }
            Some(_) | None => Failure::Unavailable { waited: now.since(self.began) },
        }
    }
}

impl StaleReads {
    /// Starts a client's read.
    pub(crate) fn begin(
        &mut self,
        mut node: Components<'_>,
        request: RequestId,
        partition: PartitionId,
        target: StaleTarget,
        staleness: Staleness,
    ) {
        let ctx = &mut *node.ctx;
        let (id, now) = (ctx.next_id(), ctx.now);
        let mut read = PendingRead {
            id,
            request,
            partition,
            target,
            staleness,
            stage: Stage::BeforeReplicas,
            untried: Vec::new(),
            awaited: Vec::new(),
            has_found_too_old: false,
            age_min: None,
            linearizable: None,
            began: now,
            deadline: now + ctx.config.operation_deadline.saturating_sub(ctx.waited),
            wake_at: now + CURRENT_WAIT,
        };
        let mut reply = None;
        if staleness.prefers_current && !seems_without_quorum(&mut node, partition) {
            read.start_linearizable(&mut node);
        } else {
            reply = read.advance(&mut node);
        }
        // Only a read that has to wait counts towards the limit.
        if reply.is_none() && self.pending.len() >= node.ctx.config.operations_max {
            reply = Some(Reply::Failed(Failure::Busy));
        }
        self.keep_or_finish(&mut node, read, reply);
    }

    /// Removes a read and its wakeup. `keep_or_finish` puts it back if it has to go on.
    fn take(&mut self, id: u64) -> Option<PendingRead> {
        let read = self.pending.remove(&id)?;
        self.wakeups.remove(&(read.wake_at, id));
        Some(read)
    }

    /// With a `reply`, sends it and cancels the linearizable read. Without one, keeps the read until its next
    /// wakeup.
    fn keep_or_finish(&mut self, node: &mut Components<'_>, mut read: PendingRead, reply: Option<Reply>) {
        let Some(reply) = reply else {
            read.wake_at = read.wake_at.min(read.deadline);
            self.wakeups.insert((read.wake_at, read.id));
            self.pending.insert(read.id, read);
            return;
        };
        if let Some(operation) = read.linearizable {
            node.gateway.cancel_read(node.ctx, operation);
        }
        node.ctx.totals.stale_reads.failed += u64::from(matches!(reply, Reply::Failed(_)));
        node.ctx.reply(read.request, reply);
    }

    /// Handles another node's answer.
    pub(crate) fn on_reply(&mut self, mut node: Components<'_>, from: NodeId, id: u64, answer: StaleAnswer) {
        let Some(mut read) = self.take(id) else { return };
        read.awaited.retain(|n| n.id != from);
        let reply = read.on_answer(answer);
        node.ctx.totals.stale_reads.remote += u64::from(reply.is_some());
        let reply = reply.or_else(|| read.advance(&mut node));
        self.keep_or_finish(&mut node, read, reply);
    }

    /// Handles the end of a linearizable read. If it has failed, a replica may still answer.
    pub(crate) fn on_linearizable(&mut self, mut node: Components<'_>, id: u64, result: OperationResult) {
        let data = if let OperationResult::Answered(AttemptResult::Read { version, value }) = result {
            StaleData::Key(value.map(|value| (version, value)))
        } else if let OperationResult::Answered(AttemptResult::Queried(queried)) = result {
            StaleData::Queried(queried)
        } else if let OperationResult::Answered(AttemptResult::Keys(page)) = result {
            StaleData::Keys(page)
        } else if let OperationResult::Answered(AttemptResult::Scanned(_, page)) = result {
            StaleData::Scanned(page)
        } else {
            return;
        };
        let Some(read) = self.take(id) else { return };
        node.ctx.totals.stale_reads.leader += 1;
        self.keep_or_finish(&mut node, read, Some(Reply::stale(data, Some(Duration::ZERO))));
    }

    /// Advances the reads whose wakeup is due, and fails those that have reached their deadline.
    pub(crate) fn handle_timeout(&mut self, mut node: Components<'_>) {
        let now = node.ctx.now;
        while let Some((_, id)) = self.wakeups.first().copied().filter(|(at, _)| *at <= now) {
            let Some(mut read) = self.take(id) else { return };
            // A read that has asked only the leader still tries the local replica before it fails.
            let reply = if now >= read.deadline && read.stage != Stage::BeforeReplicas {
                Some(Reply::Failed(read.failure(now)))
            } else {
                read.advance(&mut node)
            };
            self.keep_or_finish(&mut node, read, reply);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.wakeups.first().map(|(at, _)| *at)
    }
}
