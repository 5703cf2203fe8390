//! All replicas on this node: routes Paxos messages to them, and runs their elections, leadership checks and
//! batched replication.
//!
//! Timers belong to the node, so an idle partition costs nothing. A partition that needs attention is in one
//! of three sets: those without a leader, those with a lagging member, and those with pending reads.
//!
//! Invariants:
//! 1. A removed replica never returns with a state older than its removal ([`Replicas::install`]).
//! 2. If this node is a member of a partition and knows no leader, an election is scheduled for it.
//!
//! Source: `docs/protocol.md`, "A partition's log".

mod election;
mod expiry;
mod memory;
mod flush;

pub(crate) use memory::Usage;

use crate::context::Context;
use crate::message::{Denial, Outcome, Work};
use crate::partition::{Caller, Partition, Taken};
use core::time::Duration;
use paxos::{Event, Index, Membership, Outbox, Replica, Snapshot, Wait};
use ring::{Circle, NodeId, NodeRef, PartitionId, PartitionMap, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::{Command, Records};
use flush::Due;

/// A log this short is not truncated for size, since a snapshot would cost more than a few entries.
const LOG_KEPT_MIN: u64 = 16;
/// The same threshold in bytes. A log that exceeds either one may be truncated.
const LOG_KEPT_BYTES: usize = 1 << 20;
/// While something can expire, the node wakes at least this often. That bounds the clock jump that can go
/// unnoticed.
const CLOCK_CHECK: Duration = Duration::from_millis(500);

/// A notification from the replicas to the node's other components.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum News {
    /// The local replica needs entries that the given node has truncated.
    Lacks(PartitionId, NodeRef),
    /// The partition's membership or leader has changed.
    Changed(PartitionId),
    /// A partition that this node leads holds transaction state.
    Transactions(PartitionId),
}

/// The replicas of one node.
#[derive(Debug, Default)]
pub(crate) struct Replicas {
    all: PartitionMap<Partition>,
    /// The index at which each former replica was removed. Older snapshots are rejected.
    over: BTreeMap<PartitionId, Index>,
    /// The leaders of partitions of which this node is a target member without a replica yet.
    led_elsewhere: BTreeMap<PartitionId, NodeRef>,
    /// When this node will campaign in each partition without a leader.
    elections: BTreeMap<PartitionId, Time>,
    next_election: Option<Time>,
    /// How often this node has campaigned since the partition last had a leader.
    tries: BTreeMap<PartitionId, u32>,
    /// Partitions led by this node in which a member may be lagging.
    tended: BTreeSet<PartitionId>,
    next_tend: Option<Time>,
    /// The next expiry in each partition that this node leads.
    ends: BTreeMap<PartitionId, Time>,
    next_end: Option<Time>,
    due: Due,
    usage: Usage,
    /// The largest write that waits for history or log to be freed.
    pub(crate) deferred_bytes: usize,
    pub(crate) news: Vec<News>,
    out: Outbox<Command>,
}

impl Replicas {
    pub(crate) fn get(&self, id: PartitionId) -> Option<&Partition> {
        self.all.get(id)
    }

    pub(crate) fn get_mut(&mut self, id: PartitionId) -> Option<&mut Partition> {
        self.all.get_mut(id)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Partition> + Clone {
        self.all.values()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Bytes of all records.
    pub(crate) fn bytes(&self) -> usize {
        self.usage.bytes
    }

    /// Bytes of all retained log entries.
    pub(crate) fn log_bytes(&self) -> usize {
        self.usage.log_bytes
    }

    /// Keys of all replicas, those of collections included.
    pub(crate) fn keys(&self) -> usize {
        self.usage.keys
    }

    /// Leases of all replicas.
    pub(crate) fn leases(&self) -> usize {
        self.iter().map(|p| p.records.collections().lease_count()).sum()
    }

    /// Whether any replica holds client data, decided or not.
    pub(crate) fn may_have_data(&self) -> bool {
        self.iter().any(Partition::may_have_data)
    }

    /// Creates this founder's share of the initial replicas of a new ring.
    pub(crate) fn found(&mut self, ctx: &mut Context, founders: &Circle) {
        for id in ctx.partitions.all() {
            let nodes = ring::placement::wanted(&ctx.partitions, id, founders);
            if nodes.iter().all(|n| n.id != ctx.me.id) {
                continue;
            }
            let is_alone = nodes.len() == 1;
            self.all.insert(id, Partition::new(id, Replica::found(nodes), Records::default()));
            if is_alone {
                self.elect(ctx, id);
            } else {
                self.plan_election(ctx, id, Wait::UnlessFirst);
            }
        }
    }

    /// Drops all replicas and fails their pending requests.
    pub(crate) fn clear(&mut self, ctx: &mut Context) {
        for mut p in core::mem::take(&mut self.all).into_values() {
            p.dismiss_callers(ctx);
        }
        *self = Replicas::default();
    }

    /// Installs a complete snapshot. An existing replica keeps its promises and accepted entries.
    pub(crate) fn install(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        snapshot: Snapshot,
        records: Records,
    ) -> bool {
        if self.over.get(&id).is_some_and(|over| snapshot.index < *over) {
            return false;
        }
        let mut out = core::mem::take(&mut self.out);
        match self.all.get_mut(id) {
            Some(p) => {
                if p.log.refill(snapshot, &mut out) {
                    p.records = records;
                }
            }
            None => {
                self.led_elsewhere.remove(&id);
                self.all.insert(id, Partition::new(id, Replica::filled(snapshot), records));
                self.plan_election(ctx, id, Wait::Random);
            }
        }
        self.carry_out(ctx, id, out);
        true
    }

    /// Restarts a partition from the local replica, with this node as only member. Returns its number of
    /// keys.
    pub(crate) fn begin_lineage(&mut self, ctx: &mut Context, id: PartitionId, begin: Index) -> usize {
        let mut records = Records::default();
        if let Some(p) = self.take_out(ctx, id) {
            records = p.records;
            for (index, entry) in p.log.undecided() {
                if let paxos::Command::Apply(command) = &entry.command {
                    records.apply(index, command);
                }
            }
        }
        let keys = records.len();
        let members = Membership { index: begin, nodes: vec![ctx.me] };
        let snapshot = Snapshot { index: begin, members, led_by: paxos::Ballot::default() };
        self.all.insert(id, Partition::new(id, Replica::filled(snapshot), records));
        self.elect(ctx, id);
        keys
    }

    fn take_out(&mut self, ctx: &mut Context, id: PartitionId) -> Option<Partition> {
        let mut p = self.all.remove(id)?;
        self.usage.replace(p.counted, Usage::default());
        p.dismiss_callers(ctx);
        Some(p)
    }

    /// Passes the result of a transaction status check to a partition.
    pub(crate) fn learn_standing(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        tx: store::TxId,
        standing: store::Standing,
        asked: Time,
    ) {
        let Some(p) = self.all.get_mut(id) else { return };
        p.learn_standing(ctx, tx, standing, asked);
        self.due.note(p);
    }

    /// Closes the client sessions of gateways that are gone, if this node leads the partition.
    pub(crate) fn close_tables(&mut self, ctx: &Context, id: PartitionId) {
        let Some(p) = self.all.get(id).filter(|p| p.log.is_leader()) else { return };
        let gone = p.records.tables().iter().filter(|(_, t)| ctx.is_gone(t.gateway));
        for table in gone.map(|(index, _)| index).collect::<Vec<_>>() {
            self.propose(id, Command::Close { table });
        }
    }

    /// Closes the client sessions of gateways that are gone, in all partitions that this node leads.
    pub(crate) fn close_tables_everywhere(&mut self, ctx: &Context) {
        let led: Vec<PartitionId> = self.iter().filter(|p| p.log.is_leader()).map(|p| p.id).collect();
        for id in led {
            self.close_tables(ctx, id);
        }
    }

    /// Handles an attempt from a gateway.
    pub(crate) fn on_attempt(&mut self, ctx: &mut Context, id: PartitionId, caller: Caller, work: Work) {
        let denial = if let Work::Do(_, action) = &work { self.admit(ctx, id, action) } else { None };
        let Some(p) = self.all.get_mut(id) else {
            let leader = self.led_elsewhere.get(&id).copied().filter(|l| ctx.is_live(l.id));
            let hint = leader.or_else(|| ctx.wanted(id).first().copied());
            return caller.answer(ctx, Outcome::Denied(Denial::NotLeader(hint)));
        };
        if !p.log.is_leader() {
            // Name only a live leader. Redirects between members would loop without backoff while there is
            // none.
            let leader = p.log.leader().filter(|l| ctx.is_live(l.id));
            return caller.answer(ctx, Outcome::Denied(Denial::NotLeader(leader)));
        }
        if let Some(denial) = denial {
            if denial == Denial::Full {
                ctx.refused_writes.record(ctx.now);
            }
            return caller.answer(ctx, Outcome::Denied(denial));
        }
        match p.take(ctx, caller, work) {
            Taken::Proposed => {
                self.due.proposed.push(id);
                // Count the write now, so that admission control sees it before it is applied.
                self.usage.recount(p);
            }
            Taken::Reading => {
                self.due.is_asking = true;
                if self.due.reading.last() != Some(&id) {
                    self.due.reading.push(id);
                }
            }
            Taken::Nothing => {}
        }
        self.expect_end(ctx, id);
    }

    /// Records the leader of partitions of which this node is a target member.
    pub(crate) fn learn_leader(&mut self, ctx: &Context, from: NodeRef, partitions: Vec<PartitionId>) {
        let news =
            partitions.into_iter().filter(|id| ctx.partitions.contains(*id) && !self.all.contains(*id));
        self.led_elsewhere.extend(news.map(|id| (id, from)));
    }

    /// Proposes a command that has no caller. Returns false unless this node leads the partition.
    pub(crate) fn propose(&mut self, id: PartitionId, command: Command) -> bool {
        let is_taken = self.all.get_mut(id).is_some_and(|p| p.propose_own(command));
        if is_taken {
            self.due.proposed.push(id);
        }
        is_taken
    }

    /// Queues a partition for the next flush after an entry was proposed directly to its log.
    pub(crate) fn touch(&mut self, id: PartitionId) {
        if let Some(p) = self.all.get_mut(id) {
            p.is_busy = true;
            self.due.proposed.push(id);
        }
    }

    /// Starts a leadership transfer. Returns whether the request was sent.
    pub(crate) fn hand_over(&mut self, ctx: &mut Context, id: PartitionId, to: NodeId) -> bool {
        let mut is_sent = false;
        self.with(ctx, id, |p, _, out| is_sent = p.log.hand_over(to, out));
        is_sent
    }

    /// Applies an input to a partition and processes its outputs.
    fn with(
        &mut self,
        ctx: &mut Context,
        id: PartitionId,
        input: impl FnOnce(&mut Partition, &mut Context, &mut Outbox<Command>),
    ) {
        let mut out = core::mem::take(&mut self.out);
        if let Some(p) = self.all.get_mut(id) {
            input(p, ctx, &mut out);
        }
        self.carry_out(ctx, id, out);
    }

    /// Schedules a check for lagging members of a partition.
    fn tend_later(&mut self, ctx: &Context, id: PartitionId) {
        self.tended.insert(id);
        self.next_tend.get_or_insert(ctx.now + ctx.config.tend_interval);
    }

    /// Handles a Paxos message from another replica.
    pub(crate) fn on_log(
        &mut self,
        ctx: &mut Context,
        from: NodeRef,
        id: PartitionId,
        message: paxos::Message<Command>,
    ) {
        let mut out = core::mem::take(&mut self.out);
        match self.all.get_mut(id) {
            Some(p) => p.log.handle(&mut ctx.process, from, message, &mut out),
            None => {
                // The sender counts this node as a member, and does not know that it has no replica.
                if message.wants_replica(self.over.get(&id).copied().unwrap_or(0)) {
                    self.news.push(News::Lacks(id, from));
                }
            }
        }
        self.carry_out(ctx, id, out);
    }

    /// Sends the log's messages, applies its decided entries and handles its events.
    fn carry_out(&mut self, ctx: &mut Context, id: PartitionId, mut out: Outbox<Command>) {
        let events = Partition::carry_out(id, ctx, &mut out);
        self.out = out;
        let Some(p) = self.all.get_mut(id) else { return };
        p.settle(ctx);
        // Votes confirm leadership just as replies to a leadership check do.
        p.answer_reads(ctx);
        if p.log.is_leader() && !p.log.serves() {
            // The new leader's first entry may be lost and need retransmission.
            self.tended.insert(id);
            self.next_tend.get_or_insert(ctx.now + ctx.config.tend_interval);
        }
        if !ctx.members.has_data() && p.may_have_data() {
            ctx.members.set_has_data(true);
        }
        let is_long = p.log.kept() > LOG_KEPT_MIN || p.counted.log_bytes > LOG_KEPT_BYTES;
        if self.usage.log_bytes > ctx.config.log_bytes_max && is_long {
            // The lagging member for which these entries were retained gets a snapshot instead.
            p.log.shorten(p.log.kept() / 2);
        }
        self.usage.recount(p);
        self.due.note(p);
        if !p.records.is_without_transactions() && p.log.is_leader() {
            self.news.push(News::Transactions(id));
        }
        for event in events {
            self.on_event(ctx, id, event);
        }
        self.expect_end(ctx, id);
    }

    fn on_event(&mut self, ctx: &mut Context, id: PartitionId, event: Event) {
        let Some(p) = self.all.get_mut(id) else { return };
        match event {
            Event::Elected => {
                ctx.totals.elected += 1;
                p.begin_terms(ctx);
                self.end_election(id);
                self.tend_later(ctx, id);
                self.news.push(News::Changed(id));
            }
            Event::Follows(_) => {
                self.end_election(id);
                self.news.push(News::Changed(id));
            }
            Event::Leaderless(wait) => {
                if !p.log.is_leader() {
                    p.dismiss_callers(ctx);
                    p.was_busy = false;
                    self.tended.remove(&id);
                }
                self.plan_election(ctx, id, wait);
            }
            Event::Members => self.news.push(News::Changed(id)),
            Event::Lacks(node) => self.news.push(News::Lacks(id, node)),
            Event::Over(members) => self.forget(ctx, id, &members),
        }
    }

    fn end_election(&mut self, id: PartitionId) {
        self.elections.remove(&id);
        self.tries.remove(&id);
    }

    /// Drops the replica once the next membership, which excludes this node, has decided an entry.
    fn forget(&mut self, ctx: &mut Context, id: PartitionId, members: &Membership) {
        if let Some(p) = self.take_out(ctx, id) {
            let over = self.over.entry(id).or_default();
            *over = (*over).max(members.index).max(p.log.chosen());
            self.end_election(id);
            self.tended.remove(&id);
            self.news.push(News::Changed(id));
        }
    }

    /// Runs the elections, leader ticks and expiries that are due.
    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let now = ctx.now;
        if self.next_election.is_some_and(|t| t <= now) {
            self.next_election = None;
            let due: Vec<PartitionId> =
                self.elections.iter().filter(|(_, t)| **t <= now).map(|(id, _)| *id).collect();
            for id in due {
                self.elect(ctx, id);
                let is_open = self.all.get(id).is_some_and(|p| p.log.leader().is_none());
                if is_open {
                    self.plan_election(ctx, id, Wait::Random);
                } else {
                    self.elections.remove(&id);
                }
            }
            let first = self.elections.values().min().copied();
            self.next_election = first;
        }
        if self.next_tend.is_some_and(|t| t <= now) {
            self.next_tend = None;
            for id in core::mem::take(&mut self.tended) {
                self.tend(ctx, id);
            }
            self.answer_reads(ctx);
            for id in self.due.reading.clone() {
                self.with(ctx, id, |p, ctx, out| p.log.ask_for_votes(&ctx.process, out));
            }
            if !self.tended.is_empty() || !self.due.reading.is_empty() {
                self.next_tend = Some(now + ctx.config.tend_interval);
            }
        }
        self.end_due(ctx);
    }

    fn tend(&mut self, ctx: &mut Context, id: PartitionId) {
        let mut out = core::mem::take(&mut self.out);
        // While entries are being replicated, a lagging member reports its gap by itself.
        let tend = |p: &mut Partition| core::mem::take(&mut p.was_busy) || p.log.tend(&ctx.process, &mut out);
        if self.all.get_mut(id).is_some_and(tend) {
            self.tended.insert(id);
        }
        self.carry_out(ctx, id, out);
    }

    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        // A clock jump is only detected if a timer was due during it.
        let next_end =
            self.next_end.map(|at| at.min(ctx.now + CLOCK_CHECK.min(ctx.config.ping_interval * 2)));
        self.next_election.into_iter().chain(self.next_tend).chain(next_end).min()
    }

    /// A summary of the pending work, for debugging a failed simulator run.
    pub(crate) fn describe(&self) -> String {
        let (e, t, r) = (self.elections.len(), self.tended.len(), self.due.reading.len());
        format!(
            "{} replicas, {e} electing, {t} ticking, {r} reading, {} removed",
            self.all.len(),
            self.over.len()
        )
    }
}
