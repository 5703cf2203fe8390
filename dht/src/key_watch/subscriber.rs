//! A gateway's subscription to the changes of plain keys, for all its watchers together.
//!
//! The requests that are waiting make up the subscription: each partition is polled from the lowest of their positions, for all their
//! prefixes. Nothing is kept for a watcher between its requests, so a slow one costs no memory, and any node can take it over.
//!
//! Invariants:
//! 1. A position passes an entry only with a report that starts at or before the position, and covers the watcher's prefixes.
//! 2. A node has at most one poll from here. One that replaces another is answered at once, and is not replaced itself.
//! 3. A position is lost only if the leader has forgotten the changes after it, and no other replica has supplied them in time.
//! 4. A partition that was reported as unreachable stays so until a leader of it replies.

use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use core::time::Duration;
use messages::api::{Failure, Reply, RequestId};
use messages::key_watch::{
    CURSOR_NOW, ChangePoll, ChangePollReply, ChangeReport, KeyChanges, KeyWatch, WatchPosition, has_prefix,
};
use messages::message::Message;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::Key;

/// The least time between two rounds of polls, in which the changes and the returning watchers add up.
const ROUND_INTERVAL: Duration = Duration::from_millis(5);
/// The most time between two rounds, in which lost nodes and overdue polls are noticed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The limits on the prefixes of a poll. Beyond them it asks for shorter ones.
const PREFIXES_MAX: usize = 32;
const PREFIX_BYTES_MAX: usize = 128;

/// A request that waits for changes.
#[derive(Debug)]
struct Waiting {
    id: RequestId,
    prefixes: Arc<[Key]>,
    position: WatchPosition,
    /// If it asks for the current position, the polls with a higher id than this show that.
    starts_after: Option<u64>,
    /// If set, `position` has [`CURSOR_NOW`] for the partitions whose leaders have yet to reply.
    is_probe: bool,
    began: Time,
}

/// What is known about one partition.
#[derive(Clone, Debug)]
struct Route {
    leader: Option<NodeId>,
    /// When a leader last replied.
    heard_at: Time,
    /// Whether a reply has been overdue since then.
    is_unreachable: bool,
    /// The leader has forgotten the changes up to this entry.
    floor: Index,
    /// Since when the other replicas have been asked for those in vain.
    sought_since: Option<Time>,
}

#[derive(Debug)]
struct SentPoll {
    poll: ChangePoll,
    overdue_at: Time,
}

/// The watch requests of one gateway.
#[derive(Debug, Default)]
pub(crate) struct Subscriber {
    waiting: Vec<Waiting>,
    /// By partition.
    routes: Vec<Route>,
    polls: BTreeMap<NodeId, SentPoll>,
    last_round: Time,
    /// Whether a request or a reply has arrived since then.
    has_news: bool,
}

impl Subscriber {
    pub(crate) fn begin(&mut self, ctx: &mut Context, replicas: &Replicas, id: RequestId, watch: KeyWatch) {
        let count = ctx.partitions.all().count();
        let Some(ring) = ctx.ring else {
            return ctx.reply(id, Reply::Failed(Failure::NotReady { phase: ctx.phase }));
        };
        if self.waiting.len() >= ctx.config.operations_max {
            return ctx.reply(id, Reply::Failed(Failure::Busy));
        } else if watch
            .position
            .as_ref()
            .is_some_and(|p| p.ring != ring || p.indexes.len() != count || p.indexes.contains(&CURSOR_NOW))
        {
            return ctx.reply(id, Reply::PositionLost);
        }
        if self.routes.len() != count || ctx.now.since(self.last_round) > ctx.config.watch_poll_timeout {
            let route = |partition: PartitionId| {
                let leader = replicas.get(partition).and_then(|p| p.log.leader());
                let leader = leader.or_else(|| ctx.best_leader(partition, &ctx.target_members(partition)));
                let is_unreachable = self.routes.get(partition.index()).is_some_and(|old| old.is_unreachable);
                Route {
                    leader: leader.map(|node| node.id),
                    heard_at: ctx.now,
                    is_unreachable,
                    floor: 0,
                    sought_since: None,
                }
            };
            self.routes = ctx.partitions.all().map(route).collect();
            self.polls.clear();
        }
        let KeyWatch { prefixes, position, is_probe } = watch;
        let starts_after = (position.is_none() && !is_probe).then(|| ctx.next_id());
        let position = position.unwrap_or_else(|| WatchPosition { ring, indexes: vec![CURSOR_NOW; count] });
        self.waiting.push(Waiting { id, prefixes, position, starts_after, is_probe, began: ctx.now });
        self.has_news = true;
    }

    /// Ends all requests, because this node is no longer in their ring.
    pub(crate) fn forget_ring(&mut self, ctx: &mut Context) {
        for waiting in core::mem::take(self).waiting {
            ctx.reply(waiting.id, Reply::Failed(Failure::NotReady { phase: ctx.phase }));
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        let interval = if self.has_news { ROUND_INTERVAL } else { CHECK_INTERVAL };
        (!self.waiting.is_empty()).then(|| (self.last_round + interval).max(ctx.now))
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.next_timeout(ctx).is_none_or(|at| at > ctx.now) {
            return;
        }
        (self.last_round, self.has_news) = (ctx.now, false);
        self.polls.retain(|node, sent| sent.overdue_at > ctx.now && ctx.member(*node).is_live());
        let live: BTreeSet<NodeId> = ctx.live_members().map(|m| m.node.id).collect();
        for route in &mut self.routes {
            route.leader.take_if(|leader| !live.contains(leader));
        }
        self.end_overdue(ctx);
        if !self.waiting.is_empty() {
            let wanted = self.lowest_positions(ctx);
            self.send_polls(ctx, &wanted);
        }
    }

    fn end_overdue(&mut self, ctx: &mut Context) {
        let now = ctx.now;
        let is_overdue = |w: &mut Waiting| {
            let timeout = if w.starts_after.is_some() {
                ctx.config.operation_deadline
            } else if w.is_probe {
                ctx.timeout(Timing::Reply) * 2
            } else {
                ctx.config.watch_poll_timeout
            };
            now.since(w.began) >= timeout
        };
        for waiting in self.waiting.extract_if(.., is_overdue).collect::<Vec<_>>() {
            if waiting.starts_after.is_some() {
                ctx.reply(
                    waiting.id,
                    Reply::Failed(Failure::Unavailable { waited: now.since(waiting.began) }),
                );
            } else {
                self.reply(ctx, waiting, Arc::default());
            }
        }
    }

    fn reply(&mut self, ctx: &mut Context, waiting: Waiting, reports: Arc<[ChangeReport]>) {
        let silence_max = ctx.config.watch_poll_timeout + ctx.timeout(Timing::Reply) * 3;
        let mut unreachable = Vec::new();
        for (partition, route) in ctx.partitions.all().zip(&mut self.routes) {
            route.is_unreachable |= waiting.probes(partition) || ctx.now.since(route.heard_at) > silence_max;
            unreachable.extend(route.is_unreachable.then_some(partition));
        }
        ctx.reply(
            waiting.id,
            Reply::KeyChanges(Box::new(KeyChanges { reports, position: waiting.position, unreachable })),
        );
    }

    /// The lowest position in each partition, after the requests whose positions are lost have ended.
    fn lowest_positions(&mut self, ctx: &mut Context) -> Vec<Index> {
        let lowest = |waiting: &[Waiting], count| {
            let mut lowest = vec![CURSOR_NOW; count];
            for position in waiting.iter().map(|w| &w.position.indexes) {
                lowest.iter_mut().zip(position).for_each(|(lowest, index)| *lowest = (*lowest).min(*index));
            }
            lowest
        };
        let (wanted, count) = (lowest(&self.waiting, self.routes.len()), self.waiting.len());
        for (slot, route) in
            self.routes.iter_mut().enumerate().filter(|(slot, route)| wanted[*slot] < route.floor)
        {
            if ctx.now.since(*route.sought_since.get_or_insert(ctx.now)) > ctx.timeout(Timing::Reply) * 2 {
                route.sought_since = None;
                let lost =
                    self.waiting.extract_if(.., |w| !w.is_probe && w.position.indexes[slot] < route.floor);
                lost.for_each(|w| ctx.reply(w.id, Reply::PositionLost));
            }
        }
        if self.waiting.len() < count { lowest(&self.waiting, self.routes.len()) } else { wanted }
    }

    fn send_polls(&mut self, ctx: &mut Context, wanted: &[Index]) {
        let (mut led, mut sought) = (BTreeMap::<NodeId, Vec<_>>::new(), Vec::new());
        for ((partition, route), &index) in ctx.partitions.all().zip(&self.routes).zip(wanted) {
            // A report that continues no position would be asked for again at once.
            let positions = self.waiting.iter().map(|w| w.position.indexes[partition.index()]);
            let known = if index < route.floor {
                positions.filter(|index| *index >= route.floor).min()
            } else {
                Some(index)
            };
            if let Some((leader, index)) = route.leader.zip(known) {
                led.entry(leader).or_default().push((partition, index));
            }
            if route.leader.is_none() || index < route.floor {
                sought.push((partition, index));
            }
        }
        let prefixes = common_prefixes(self.waiting.iter().flat_map(|w| w.prefixes.iter()));
        let starts_after = self.waiting.iter().filter_map(|w| w.starts_after).max();
        let nodes: Vec<NodeRef> =
            ctx.members.in_ring().map(|m| m.node).filter(|node| ctx.member(node.id).has_joined()).collect();
        for node in nodes {
            let is_other = |(partition, _): &&(PartitionId, Index)| {
                self.routes[partition.index()].leader != Some(node.id)
            };
            let (led, sought) =
                (led.remove(&node.id).unwrap_or_default(), sought.iter().filter(is_other).copied().collect());
            let is_probed = |w: &Waiting| w.is_probe && led.iter().any(|(partition, _)| w.probes(*partition));
            let waits = starts_after.is_none() && !self.waiting.iter().any(is_probed);
            let mut poll = ChangePoll { id: 0, prefixes: prefixes.clone(), led, sought, waits };
            match self.polls.get(&node.id).map(|sent| &sent.poll) {
                _ if poll.led.is_empty() && poll.sought.is_empty() => continue,
                Some(sent) if !sent.waits || poll.waits && covers(sent, &poll) => continue,
                Some(_) => poll.waits = false,
                None => {}
            }
            poll.id = ctx.next_id();
            let wait = if poll.waits { ctx.config.watch_poll_timeout } else { Duration::ZERO };
            self.polls.insert(
                node.id,
                SentPoll { poll: poll.clone(), overdue_at: ctx.now + wait + ctx.timeout(Timing::Reply) },
            );
            ctx.send(node, Message::ChangePoll(Box::new(poll)));
        }
    }

    pub(crate) fn on_reply(&mut self, ctx: &mut Context, from: NodeId, mut reply: ChangePollReply) {
        if self.polls.get(&from).is_none_or(|sent| sent.poll.id != reply.id) {
            return;
        }
        let Some(SentPoll { poll, .. }) = self.polls.remove(&from) else { return };
        self.has_news = true;
        reply.reports.retain(|report| report.partition.index() < self.routes.len());
        let heads = self.update_routes(ctx, from, &poll, &reply.reports);
        let reports: Arc<[ChangeReport]> = reply.reports.into();
        let has_result = |w: &mut Waiting| match w.starts_after {
            Some(id) if id < poll.id && reply.is_complete => w.start_at(&heads),
            Some(_) => false,
            None if w.is_probe => w.record_replies(&heads),
            None => {
                w.prefixes.iter().all(|prefix| has_prefix(prefix, &poll.prefixes))
                    && w.advance(&reports, &mut self.routes)
            }
        };
        for waiting in self.waiting.extract_if(.., has_result).collect::<Vec<_>>() {
            self.reply(ctx, waiting, Arc::clone(&reports));
        }
    }

    /// Records which partitions a node leads. Returns them, each with the last entry that the reply covers.
    fn update_routes(
        &mut self,
        ctx: &Context,
        from: NodeId,
        poll: &ChangePoll,
        reports: &[ChangeReport],
    ) -> BTreeMap<PartitionId, Index> {
        let mut heads: BTreeMap<PartitionId, Index> = poll.led.iter().copied().collect();
        for report in reports {
            let route = &mut self.routes[report.partition.index()];
            if report.is_leader {
                heads.insert(report.partition, report.up_to);
                if route.leader.replace(from) != Some(from) {
                    (route.floor, route.sought_since) = (0, None);
                }
                let asked =
                    cursor(&poll.led, report.partition).or_else(|| cursor(&poll.sought, report.partition));
                if asked.is_some_and(|asked| asked < report.after) {
                    route.floor = report.after;
                }
            } else {
                heads.remove(&report.partition);
                // This replica remembers the changes, even if their watcher is between two requests and must ask again.
                route.sought_since.take_if(|_| report.after < route.floor.min(report.up_to));
                if route.leader.take_if(|leader| *leader == from).is_some() {
                    (route.floor, route.sought_since) = (0, None);
                }
            }
        }
        for partition in heads.keys() {
            let route = &mut self.routes[partition.index()];
            (route.heard_at, route.is_unreachable) = (ctx.now, false);
        }
        heads
    }
}

impl Waiting {
    /// Whether it is a probe that waits for the leader of this partition.
    fn probes(&self, partition: PartitionId) -> bool {
        self.is_probe && self.position.indexes[partition.index()] == CURSOR_NOW
    }

    /// Moves a probe to the positions that a leader has given. Returns whether all leaders have replied.
    fn record_replies(&mut self, heads: &BTreeMap<PartitionId, Index>) -> bool {
        heads.iter().for_each(|(partition, head)| self.position.indexes[partition.index()] = *head);
        !self.position.indexes.contains(&CURSOR_NOW)
    }

    /// Takes the current positions that a leader has given. Returns whether it has those of all partitions.
    fn start_at(&mut self, heads: &BTreeMap<PartitionId, Index>) -> bool {
        for (partition, head) in heads {
            let index = &mut self.position.indexes[partition.index()];
            *index = (*index).min(*head);
        }
        !self.position.indexes.contains(&CURSOR_NOW)
    }

    /// Moves past the reports that continue its position. Returns whether they have any of its keys.
    fn advance(&mut self, reports: &[ChangeReport], routes: &mut [Route]) -> bool {
        let mut has_changes = false;
        for report in reports {
            let (index, route) =
                (&mut self.position.indexes[report.partition.index()], &mut routes[report.partition.index()]);
            if (report.after..report.up_to).contains(index) {
                has_changes = has_changes || report.changes_after(*index, &self.prefixes).next().is_some();
                route.sought_since.take_if(|_| *index < route.floor);
                *index = report.up_to;
            }
        }
        has_changes
    }
}

/// The cursor of a partition, in a list that is ordered by partition.
fn cursor(cursors: &[(PartitionId, Index)], partition: PartitionId) -> Option<Index> {
    cursors.binary_search_by_key(&partition, |(id, _)| *id).ok().map(|at| cursors[at].1)
}

/// Whether the reply to `sent` will have everything that `needed` asks for.
fn covers(sent: &ChangePoll, needed: &ChangePoll) -> bool {
    let has_all = |sent: &[(PartitionId, Index)], needed: &[(PartitionId, Index)]| {
        needed.iter().all(|(partition, index)| cursor(sent, *partition).is_some_and(|asked| asked <= *index))
    };
    needed.prefixes.iter().all(|prefix| has_prefix(prefix, &sent.prefixes))
        && has_all(&sent.led, &needed.led)
        && has_all(&sent.sought, &needed.sought)
}

/// A few short prefixes, of which each of the given ones has one.
fn common_prefixes<'a>(prefixes: impl Iterator<Item = &'a Key>) -> Vec<Key> {
    let mut all: Vec<&[u8]> = prefixes.map(Key::as_bytes).collect();
    all.sort_unstable();
    for length in (0..=PREFIX_BYTES_MAX).rev() {
        all.iter_mut().for_each(|prefix| *prefix = &prefix[..prefix.len().min(length)]);
        all.dedup_by(|later, earlier| later.starts_with(earlier));
        if all.len() <= PREFIXES_MAX {
            break;
        }
    }
    all.into_iter().map(Key::new).collect()
}
