//! A feed: the one subscription through which a gateway gets key changes for all its watchers.
//!
//! `subscriber` keeps one feed for each *source*, and passes it the watchers' requests and the nodes'
//! replies. A source is either the change logs (`WatchSource::Latest`) or a rule's history.
//!
//! A watcher sends one *request* after another, each with its position. The feed has a position too, the
//! *shared position*, and *polls* each leading node for the changes after it. The node answers with
//! *reports*, each on one part of a partition's log. In a partition, a request is *current* if it is at the
//! shared position, and then gets its events from these *shared polls*. Otherwise it is *behind*, and sends
//! polls of its own, called *reads*, so that it holds up no other request. The cost of an event is
//! independent of the idle watchers.
//!
//! For example, the shared position of a partition is 100, and the feed has *kept* its latest events, those
//! after 90:
//!
//! - A request at 100 is current, and waits for the next shared poll.
//! - A request at 95 gets the kept events up to 100, and is then current.
//! - A request at 40 is behind. It reads from the leader, page by page, until it reaches the kept events.
//!
//! Two things interrupt a plain sequence of changes. A *listing* sends a watcher the existing keys, for
//! example after a collection was restored. A position's `progress` says how far a listing, or an entry with
//! many events, has been delivered. A *loss* is a node's answer that it cannot continue from a position. The
//! request records it as a *doubt*, asks the other replicas, and fails only if the doubt lasts.
//!
//! A watch of whole transactions can also *await* that a partition's position or watermark reaches an index,
//! even without an event. A long poll ends for that only if it *names* the index. Such a watch can also
//! *hold* its position in a partition, and then gets no events from there.
//!
//! The index `CURSOR_NOW` stands for "the end of the log, wherever that is". See `docs/design/watches.md`,
//! "Feeds".
//!
//! Invariants:
//! 1. A position passes an entry only with a report that starts at or before the position, and covers the
//!    watcher's prefixes.
//! 2. A node has at most one poll of a feed. A long poll may be replaced, but only by a poll that the node
//!    answers at once.
//! 3. Between two reads, a node gets a shared poll, so that requests which are behind cannot starve the
//!    current ones.
//! 4. The shared position moves only past whole entries, whose events are the same for every watcher. It
//!    jumps over anything else, such as a listing or a loss, and its requests fall behind.
//! 5. A position in a change log is lost only if the leader has forgotten the changes after it, and no other
//!    replica has supplied them in time.

use super::interests::Interests;
use super::lanes::Lanes;
use super::publisher::CONFIRMED_CHECKS;
use super::waiting::{Doubt, Goal, Read, Waiting};
use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use core::time::Duration;
use messages::Message;
use messages::api::{Failure, Reply, RequestId};
use messages::key_watch::{
    Awaited, CURSOR_NOW, ChangePoll, EventKind, HistoryPoll, KeyChanges, PositionLoss, TransactionPoll,
    WatchEvent, WatchReply, WatchReport, WatchSource, has_prefix,
};
use messages::options::Options;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};
use store::history::Scope;

/// The longest pause between two shared polls of a node, in which its changes add up.
const POLL_PAUSE_MAX: Duration = Duration::from_millis(5);
/// After a reply, the next shared poll waits this long for each event but the first. Frequent changes are
/// thus batched, and a single one causes no pause.
const EVENT_PAUSE: Duration = Duration::from_micros(500);
/// The least time between two polls of a node's change logs. They report a key once however often it has
/// changed, so a hot key would cause no pause.
const CHANGE_POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
/// What a request awaits usually comes with an event within this time. Only after it is a long poll replaced
/// by one that names the awaited index.
const AWAIT_DELAY: Duration = Duration::from_millis(2);
/// The pause after a read that has not moved its request's position.
const READ_PAUSE: Duration = Duration::from_millis(50);
/// The interval in which lost nodes, and overdue polls and requests, are noticed.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The most nodes from which one request reads at once.
const READS_MAX: usize = 4;

/// Why a poll was sent.
#[derive(Debug)]
enum Purpose {
    /// For the changes after the shared position.
    Shared {
        /// Whether a request has added a prefix since the poll was sent, so that the reply may lack its
        /// events.
        lacks_prefixes: bool,
    },
    /// For the ends of the logs, on behalf of all requests without a position that have arrived before the
    /// poll was sent.
    Start,
    /// For the changes after the position of one request that is behind.
    Read(Read),
}

/// A poll that awaits its reply.
#[derive(Debug)]
struct SentPoll {
    id: u64,
    purpose: Purpose,
    /// The partitions that the node was thought to lead.
    led: Vec<PartitionId>,
    /// Whether it is a long poll, which the node keeps until it has something to report.
    waits: bool,
    /// Whether the leaders, the prefixes or a shared position have changed since, so that a long poll has to
    /// be replaced.
    is_outdated: bool,
    /// The awaited indexes that it has named.
    awaited: BTreeMap<PartitionId, Awaited>,
    sent_at: Time,
    overdue_at: Time,
}

/// The feed's polls to one node.
///
/// The first is a shared poll that the node answers at once. Long shared polls follow, each of which the node
/// keeps until it has something to report. If a request falls behind, its read replaces the long poll, and
/// the sequence then starts again:
///
/// ```text
/// poll in flight       shared, at once   shared, long   read    shared, at once   shared, long
/// is_shared_answered   false             true           false   false             true
/// ```
#[derive(Debug, Default)]
struct PolledNode {
    sent: Option<SentPoll>,
    /// Whether the node's last poll was a shared one, and was answered. It stays true while a further shared
    /// poll is in flight. If it is false, the next poll must be a shared one (invariant 3) that the node
    /// answers at once.
    is_shared_answered: bool,
    /// The earliest time for the next shared poll.
    next_shared: Time,
}

/// What one report in the reply to a read does to the request's position.
enum ReportEffect {
    Moved,
    Unmoved,
    /// The node cannot continue from the position.
    Lost(PositionLoss),
}

/// The requests for one source, and their polls.
#[derive(Debug)]
pub(super) struct Feed {
    // What the watchers want.
    source: WatchSource,
    /// The unanswered requests, by a number that rises with their arrival. Each has one of three goals:
    ///
    /// - `Changes`: it has a position, and wants the events after it.
    /// - `Start`: it wants its first position, and is behind in each partition until the leader has supplied
    ///   that.
    /// - `Probe`: it runs like a `Start`, but only to find the partitions whose leaders are silent.
    requests: BTreeMap<u64, Waiting>,
    /// The numbers of the requests that are behind in some partition, and so send polls of their own.
    readers: BTreeSet<u64>,
    /// The numbers of the requests that await an index.
    awaiting: BTreeSet<u64>,
    /// The prefixes that polls name, and an index from a key to the requests that want it.
    interests: Interests,

    // What the feed knows of the ring.
    /// One *lane* for each partition: its leader, the shared position (`reached`) and the kept events.
    lanes: Lanes,
    polled_nodes: BTreeMap<NodeId, PolledNode>,

    // Timers and scheduling.
    /// When the next *round* runs, which sends each node the poll that is due.
    next_round: Option<Time>,
    /// When `check` runs next. It is `None` while the feed *rests*: it has had no request for a while, and
    /// polls no node.
    next_check: Option<Time>,
    /// When `name_awaited` runs next.
    next_naming: Option<Time>,
    /// When a request last arrived or ended.
    last_request: Time,
    /// When unused prefixes were last dropped.
    interests_checked: Time,
    /// Counts the rounds, so that each starts with another node.
    rounds: usize,
    /// Whether a request has arrived since the last round. The round then polls even if that request is
    /// answered already, so that the watcher's next request finds the shared position and the leaders up to
    /// date.
    has_new_request: bool,
    /// Whether its last request has failed because the source's rule does not exist.
    lacks_rule: bool,
}

impl Feed {
    pub(super) fn new(source: WatchSource) -> Feed {
        Feed {
            source,
            requests: BTreeMap::new(),
            readers: BTreeSet::new(),
            awaiting: BTreeSet::new(),
            interests: Interests::default(),
            lanes: Lanes::default(),
            polled_nodes: BTreeMap::new(),
            next_round: None,
            next_check: None,
            next_naming: None,
            last_request: Time::default(),
            interests_checked: Time::default(),
            rounds: 0,
            has_new_request: false,
            lacks_rule: false,
        }
    }

    pub(super) fn request_count(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn into_requests(self) -> impl Iterator<Item = RequestId> {
        self.requests.into_values().map(|request| request.id)
    }

    /// Whether the feed can be dropped: its rule does not exist, or it rests. A resting feed stays while a
    /// partition is unreachable, so that the next reply can report that.
    pub(super) fn is_disposable(&self) -> bool {
        let are_all_reachable = || self.lanes.iter().all(|(_, lane)| !lane.is_unreachable);
        (self.lacks_rule && self.requests.is_empty()) || (self.is_resting() && are_all_reachable())
    }

    fn is_resting(&self) -> bool {
        self.next_check.is_none()
    }

    /// Whether the poll with this id is in flight to this node.
    pub(super) fn awaits(&self, node: NodeId, id: u64) -> bool {
        self.polled_nodes.get(&node).and_then(|polled| polled.sent.as_ref()).is_some_and(|sent| sent.id == id)
    }

    /// Takes a new request, and wakes the feed if it rests.
    pub(super) fn begin(&mut self, ctx: &mut Context, replicas: &Replicas, mut request: Waiting) {
        if self.is_resting() {
            self.lanes.restart(ctx, replicas);
            self.next_check = Some(ctx.now + CHECK_INTERVAL);
        } else if self.lanes.len() != request.position.indexes.len() {
            // The position is for a ring with another number of partitions.
            return ctx.reply(request.id, Reply::PositionLost(PositionLoss::OtherRing));
        }
        let number = ctx.next_id();
        (self.lacks_rule, self.has_new_request) = (false, true);
        let widens_prefixes = self.interests.add(number, &request.prefixes);
        if widens_prefixes {
            self.on_prefixes_widened();
        }
        // Fills `request.behind` with the partitions in which the request is not at the shared position.
        request.find_behind(&self.lanes.overview().position);
        request.demand.awaited.retain(|partition, _| request.share.contains(&partition.index()));
        if !request.demand.awaited.is_empty() {
            self.awaiting.insert(number);
            self.next_naming.get_or_insert(ctx.now + AWAIT_DELAY);
        }
        self.requests.insert(number, request);
        (self.last_request, self.next_round) = (ctx.now, Some(ctx.now));
        self.catch_up_or_reply(ctx, number);
    }

    /// Gives up the kept events and the polls in flight, because they lack the keys of a new prefix
    /// (invariant 1).
    fn on_prefixes_widened(&mut self) {
        self.lanes.forget_events();
        for sent in self.polled_nodes.values_mut().filter_map(|polled| polled.sent.as_mut()) {
            sent.is_outdated = true;
            if let Purpose::Shared { lacks_prefixes } = &mut sent.purpose {
                *lacks_prefixes = true;
            }
        }
    }

    /// Lets a request catch up from the kept events. Then answers it if it is *ready*, or else records
    /// whether it needs reads. A request for changes is ready when it has something to deliver, and neither a
    /// read in flight nor a doubt. A `Start` or a `Probe` is ready when all its leaders have answered.
    fn catch_up_or_reply(&mut self, ctx: &mut Context, number: u64) {
        let Some(request) = self.requests.get_mut(&number) else { return };
        if request.goal == Goal::Changes {
            catch_up(request, &self.lanes);
            request.has_news = request.has_news || request.has_awaited(&self.lanes);
        }
        if request.is_ready() {
            self.reply(ctx, number);
        } else if request.behind.is_empty() {
            self.readers.remove(&number);
        } else {
            self.readers.insert(number);
        }
    }

    fn remove(&mut self, now: Time, number: u64) -> Option<Waiting> {
        let request = self.requests.remove(&number)?;
        self.readers.remove(&number);
        self.awaiting.remove(&number);
        self.interests.remove(number, &request.prefixes, now);
        self.last_request = now;
        Some(request)
    }

    /// Ends a request with a failure or a lost position.
    fn end(&mut self, ctx: &mut Context, number: u64, reply: Reply) {
        if let Some(request) = self.remove(ctx.now, number) {
            self.lacks_rule = reply == Reply::PositionLost(PositionLoss::NoRule);
            ctx.reply(request.id, reply);
        }
    }

    /// Answers a request with the events that it has collected, and its new position.
    fn reply(&mut self, ctx: &mut Context, number: u64) {
        let Some(mut request) = self.remove(ctx.now, number) else { return };
        // A healthy leader may keep a long poll for its whole timeout, so only a longer silence makes it
        // unreachable. The request's `share` is the range of partitions that its watcher follows.
        let silence_max = ctx.config.watch_poll_timeout + ctx.timeout(Timing::Reply) * 3;
        self.lanes.mark_silent(&request.share, ctx.now, silence_max);
        if request.goal == Goal::Probe {
            // The leaders of these partitions have not answered the probe.
            for partition in &request.behind {
                self.lanes[*partition].is_unreachable = true;
            }
        }
        let overview = self.lanes.overview();
        // Where a request is current, its own position is not kept up to date, so the shared position is
        // copied into it now.
        request.complete_position(&overview.position);
        let unreachable = overview.unreachable_in(&request.share);
        // The lag is a lower bound of the age of the oldest change that the watcher has yet to get.
        let lag = request.lag.max(overview.lag_in(&request.share));
        let is_for_transactions = matches!(self.source, WatchSource::Transactions(_));
        let watermarks = if is_for_transactions { request.all_watermarks(&self.lanes) } else { Vec::new() };
        let Waiting { id, events, position, .. } = request;
        ctx.reply(
            id,
            Reply::KeyChanges(Box::new(KeyChanges { events, position, unreachable, lag, watermarks })),
        );
    }

    pub(super) fn next_timeout(&self) -> Option<Time> {
        self.next_round.into_iter().chain(self.next_check).chain(self.next_naming).min()
    }

    pub(super) fn handle_timeout(&mut self, ctx: &mut Context) {
        if self.next_timeout().is_none_or(|at| at > ctx.now) {
            return;
        }
        if self.next_check.is_some_and(|at| at <= ctx.now) {
            self.check(ctx);
        }
        if self.next_naming.take_if(|at| *at <= ctx.now).is_some() {
            self.name_awaited(ctx.now);
        }
        self.next_round = None;
        if core::mem::take(&mut self.has_new_request) || !self.requests.is_empty() {
            self.send_polls(ctx);
        }
    }

    /// Periodic work: lets an unused feed rest, gives up overdue polls and lost leaders, and answers overdue
    /// requests.
    fn check(&mut self, ctx: &mut Context) {
        let (now, poll_timeout) = (ctx.now, ctx.config.watch_poll_timeout);
        if self.requests.is_empty() && now.since(self.last_request) > poll_timeout {
            return self.rest();
        }
        self.next_check = Some(now + CHECK_INTERVAL);
        if now.since(self.interests_checked) > poll_timeout {
            self.interests_checked = now;
            self.interests.forget_unused(now, poll_timeout);
        }
        let live: BTreeSet<NodeId> = ctx.live_members().map(|m| m.node.id).collect();
        self.give_up_lost_polls(now, &live);
        self.forget_lost_leaders(&live);
        for number in self.readers.clone() {
            self.catch_up_or_reply(ctx, number);
        }
        self.end_overdue(ctx);
    }

    /// Stops all polls until the next request arrives.
    fn rest(&mut self) {
        self.lanes.forget_events();
        (self.next_check, self.polled_nodes, self.interests) = (None, BTreeMap::new(), Interests::default());
    }

    /// Gives up the polls that are overdue, and forgets the nodes that are not `live`.
    fn give_up_lost_polls(&mut self, now: Time, live: &BTreeSet<NodeId>) {
        self.polled_nodes.retain(|node, polled| {
            let is_lost = |sent: &mut SentPoll| sent.overdue_at <= now || !live.contains(node);
            if let Some(sent) = polled.sent.take_if(is_lost) {
                polled.is_shared_answered = false;
                if let Purpose::Read(read) = sent.purpose
                    && let Some(request) = self.requests.get_mut(&read.request)
                {
                    request.reading.remove(node);
                }
            }
            live.contains(node)
        });
    }

    /// Forgets the leaders that are not `live`. The next polls then ask every node for their partitions.
    fn forget_lost_leaders(&mut self, live: &BTreeSet<NodeId>) {
        let mut has_lost_one = false;
        for (_, lane) in self.lanes.iter_mut() {
            if lane.leader.is_some_and(|leader| !live.contains(&leader)) {
                lane.leader = None;
                has_lost_one = true;
            }
        }
        if has_lost_one {
            self.outdate_polls();
        }
    }

    /// Answers the requests that have waited long enough. A `Start` then fails, because its position is
    /// incomplete. The others get what they have collected, which may be nothing.
    fn end_overdue(&mut self, ctx: &mut Context) {
        let (poll_timeout, probe_timeout) = (ctx.config.watch_poll_timeout, ctx.timeout(Timing::Reply) * 2);
        let timeout = |request: &Waiting| match request.goal {
            Goal::Start => ctx.config.operation_deadline,
            Goal::Probe => probe_timeout,
            Goal::Changes if request.doubts.is_empty() => poll_timeout,
            // The request has to outlast its doubts, of which `Ahead` takes longest. The watcher's next
            // request would start their timers again, so a loss might never be reported.
            Goal::Changes => poll_timeout + doubt_timeout(ctx, PositionLoss::Ahead) * 2,
        };
        let mut overdue = Vec::new();
        for (number, request) in &self.requests {
            let waited = ctx.now.since(request.began);
            if waited >= timeout(request) || request.is_ready() {
                overdue.push((*number, request.goal, waited));
            }
        }
        for (number, goal, waited) in overdue {
            match goal {
                Goal::Start => self.end(ctx, number, Reply::Failed(Failure::Unavailable { waited })),
                Goal::Changes | Goal::Probe => self.reply(ctx, number),
            }
        }
    }

    /// Makes the next round replace the long polls in flight.
    fn outdate_polls(&mut self) {
        self.polled_nodes
            .values_mut()
            .filter_map(|polled| polled.sent.as_mut())
            .for_each(|sent| sent.is_outdated = true);
    }

    /// What the requests await in the partitions that a node leads, without what the shared position or its
    /// watermark has already reached.
    fn awaited_at(&self, node: NodeId) -> BTreeMap<PartitionId, Awaited> {
        let mut all = BTreeMap::<PartitionId, Awaited>::new();
        let requests = self.awaiting.iter().filter_map(|number| self.requests.get(number));
        for (partition, awaited) in requests.flat_map(|request| &request.demand.awaited) {
            let lane = &self.lanes[*partition];
            let read = awaited.read.filter(|index| lane.reached < *index);
            let unmet = Awaited { read, unlocked: awaited.unlocked.filter(|index| lane.watermark < *index) };
            if lane.leader == Some(node) && unmet != Awaited::default() {
                let merged = all.entry(*partition).or_default();
                *merged = merged.or(unmet);
            }
        }
        all
    }

    /// Marks the long polls as outdated that do not name what a request awaits, so that the next round
    /// replaces them. A recent poll is left for the next call, because a busy node answers it soon, and every
    /// new poll names what is awaited.
    fn name_awaited(&mut self, now: Time) {
        if self.awaiting.is_empty() {
            return;
        }
        for node in Vec::from_iter(self.polled_nodes.keys().copied()) {
            let awaited = self.awaited_at(node);
            let Some(sent) = self.polled_nodes.get_mut(&node).and_then(|polled| polled.sent.as_mut()) else {
                continue;
            };
            let is_named = |(partition, awaited): (&PartitionId, &Awaited)| {
                sent.awaited.get(partition).is_some_and(|named| named.or(*awaited) == *named)
            };
            if awaited.iter().all(is_named) {
                continue;
            }
            if now.since(sent.sent_at) >= POLL_PAUSE_MAX {
                sent.is_outdated = true;
            } else {
                self.next_naming = Some(now + AWAIT_DELAY);
            }
        }
    }

    /// Runs one round.
    fn send_polls(&mut self, ctx: &mut Context) {
        let mut nodes: Vec<NodeRef> =
            ctx.members.in_ring().map(|m| m.node).filter(|node| ctx.member(node.id).has_joined()).collect();
        // Each round starts with another node. Otherwise a request would always read from the same few nodes
        // first.
        self.rounds = self.rounds.wrapping_add(1);
        let first = self.rounds.checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(first);
        let parallel_reads = nodes.len().clamp(1, READS_MAX);
        for node in nodes {
            self.send_next_poll(ctx, node, parallel_reads);
        }
    }

    /// Sends one node its next poll, if that is due. A request may read from `parallel_reads` nodes at once.
    fn send_next_poll(&mut self, ctx: &mut Context, node: NodeRef, parallel_reads: usize) {
        let polled = self.polled_nodes.entry(node.id).or_default();
        // A poll that is answered at once is never replaced (invariant 2).
        if polled.sent.as_ref().is_some_and(|sent| !sent.waits) {
            return;
        }
        let (is_shared_answered, next_shared) = (polled.is_shared_answered, polled.next_shared);
        let has_long_poll = polled.sent.is_some();
        let is_outdated = polled.sent.as_ref().is_some_and(|sent| sent.is_outdated);
        // A request may send its own poll only after a shared one was answered (invariant 3).
        if is_shared_answered && self.send_own_poll(ctx, node, parallel_reads) {
            return;
        }
        if has_long_poll {
            if is_outdated {
                // The replacement of a long poll must be answered at once (invariant 2).
                let waits = false;
                self.send_shared_poll(ctx, node, waits, parallel_reads);
            }
        } else if is_shared_answered && next_shared > ctx.now {
            // The node's changes add up during this pause.
            self.schedule(next_shared);
        } else {
            // A long poll is sent only after a shared one was answered.
            let waits = is_shared_answered;
            self.send_shared_poll(ctx, node, waits, parallel_reads);
        }
    }

    /// Makes sure that a round runs no later than `at`.
    fn schedule(&mut self, at: Time) {
        self.next_round = Some(self.next_round.map_or(at, |next| next.min(at)));
    }

    /// The partitions that `leader` leads, each with its shared position. `None` selects those whose leader
    /// is unknown.
    fn cursors_of(&self, leader: Option<NodeId>) -> Vec<(PartitionId, Index)> {
        let lanes = self.lanes.iter().filter(|(_, lane)| lane.leader == leader);
        lanes.map(|(partition, lane)| (partition, lane.reached)).collect()
    }

    /// Asks a node about the partitions that it leads (`led`), and about those without a known leader
    /// (`sought`), which any replica may report. `waits` makes it a long poll.
    fn send_shared_poll(&mut self, ctx: &mut Context, node: NodeRef, waits: bool, parallel_reads: usize) {
        let (led, sought) = (self.cursors_of(Some(node.id)), self.cursors_of(None));
        if led.is_empty() && sought.is_empty() {
            // There is nothing to ask of this node. That counts as an answered shared poll, so that requests
            // may read from it.
            let former = self
                .polled_nodes
                .insert(node.id, PolledNode { is_shared_answered: true, ..PolledNode::default() });
            // Reads were not allowed until now, so `send_next_poll` has not looked for one. If they were, it
            // has found none.
            if former.is_some_and(|former| !former.is_shared_answered) {
                self.send_own_poll(ctx, node, parallel_reads);
            }
            return;
        }
        if waits {
            // The node has answered its last poll, and was asked nothing since. So its silence is measured
            // from now.
            led.iter().for_each(|(partition, _)| self.lanes[*partition].heard_at = ctx.now);
        }
        let poll = ChangePoll { id: 0, prefixes: self.interests.polled().to_vec(), led, sought, waits };
        let events_max = usize::MAX;
        self.send(ctx, node, poll, Purpose::Shared { lacks_prefixes: false }, events_max);
    }

    /// Sends the *own poll* of the first request that is behind and needs one from this node. That is a read
    /// if the request wants changes, and otherwise a poll for the ends of the logs. Returns whether there was
    /// one. A request's limit on events is divided among its `parallel_reads`.
    fn send_own_poll(&mut self, ctx: &mut Context, node: NodeRef, parallel_reads: usize) -> bool {
        let Some((number, mut poll)) = self.next_reader(ctx.now, node.id) else { return false };
        let Some(request) = self.requests.get_mut(&number) else { return false };
        if request.goal != Goal::Changes {
            // One poll for all of the node's partitions serves every request that waits for the current
            // position.
            poll.led = self
                .cursors_of(Some(node.id))
                .into_iter()
                .map(|(partition, _)| (partition, CURSOR_NOW))
                .collect();
            let events_max = usize::MAX;
            self.send(ctx, node, poll, Purpose::Start, events_max);
            return true;
        }
        request.reading.insert(node.id);
        // The read records the position that it asks from. A report is ignored if another reply has moved
        // that position since.
        let cursors: BTreeMap<PartitionId, Index> = poll.led.iter().chain(&poll.sought).copied().collect();
        let mut progress = request.position.progress.clone();
        progress.retain(|partition, _| cursors.contains_key(partition));
        let events_max = (request.events_max / parallel_reads).max(1);
        self.send(ctx, node, poll, Purpose::Read(Read { request: number, cursors, progress }), events_max);
        true
    }

    /// The first request that has something to ask of a node now, with its poll. If a request before it is
    /// pausing, a round is scheduled for the end of that pause.
    fn next_reader(&mut self, now: Time, node: NodeId) -> Option<(u64, ChangePoll)> {
        let mut found = None;
        let mut wake_at: Option<Time> = None;
        for number in &self.readers {
            let Some(request) = self.requests.get(number) else { continue };
            if let Some(&paused_until) = request.paused.get(&node)
                && paused_until > now
            {
                wake_at = Some(wake_at.map_or(paused_until, |earliest| earliest.min(paused_until)));
            } else if let Some(poll) = self.own_poll(request, node) {
                found = Some((*number, poll));
                break;
            }
        }
        if let Some(at) = wake_at {
            self.schedule(at);
        }
        found
    }

    /// The poll that a request which is behind has to send to a node, if any. `send` fills in its id.
    fn own_poll(&self, request: &Waiting, node: NodeId) -> Option<ChangePoll> {
        let is_led = |partition: &&PartitionId| self.lanes[**partition].leader == Some(node);
        let cursor = |partition: &PartitionId| (*partition, request.position.indexes[partition.index()]);
        let (led, sought): (Vec<_>, Vec<_>) = if !request.doubts.is_empty() {
            // It asks only about the doubted partitions, and asks every node, because any replica may have
            // the changes.
            let doubted = || request.doubts.keys();
            (
                doubted().filter(is_led).map(cursor).collect(),
                doubted().filter(|p| !is_led(p)).map(cursor).collect(),
            )
        } else if request.has_news || request.reading.len() >= READS_MAX {
            // Its reply waits for all its reads, so it starts no further one once it has something to reply.
            return None;
        } else {
            let unheld = request.behind.iter().filter(is_led).filter(|p| !request.is_held_in(**p));
            (unheld.map(cursor).collect(), Vec::new())
        };
        let is_needed = !led.is_empty() || !sought.is_empty();
        is_needed.then(|| ChangePoll { id: 0, prefixes: request.prefixes.clone(), led, sought, waits: false })
    }

    /// Gives a poll its id, and sends it in place of any that the node has. Only a history takes `events_max`
    /// into account.
    fn send(
        &mut self,
        ctx: &mut Context,
        node: NodeRef,
        mut poll: ChangePoll,
        purpose: Purpose,
        events_max: usize,
    ) {
        poll.id = ctx.next_id();
        let wait = if poll.waits { ctx.config.watch_poll_timeout } else { Duration::ZERO };
        let progress =
            if let Purpose::Read(read) = &purpose { read.progress.clone() } else { BTreeMap::new() };
        // Only for whole transactions, a read has a limit on events for each partition, and a shared poll
        // names the awaited indexes.
        let (mut limits, mut awaited) = (Vec::new(), BTreeMap::new());
        match (&self.source, &purpose) {
            (WatchSource::Transactions(_), Purpose::Read(read)) => {
                if let Some(request) = self.requests.get(&read.request) {
                    limits.extend(read.cursors.keys().map(|p| (*p, request.demand.events_max(*p))));
                }
            }
            (WatchSource::Transactions(_), Purpose::Shared { .. }) => awaited = self.awaited_at(node.id),
            (WatchSource::Latest | WatchSource::History(..), _) | (_, Purpose::Start) => {}
        }
        let named = awaited.iter().map(|(partition, awaited)| (*partition, *awaited)).collect();
        let polled = self.polled_nodes.entry(node.id).or_default();
        // After a request's own poll, the node's next poll has to be a shared one (invariant 3).
        polled.is_shared_answered &= matches!(purpose, Purpose::Shared { .. });
        polled.sent = Some(SentPoll {
            id: poll.id,
            purpose,
            led: poll.led.iter().map(|(partition, _)| *partition).collect(),
            waits: poll.waits,
            is_outdated: false,
            awaited,
            sent_at: ctx.now,
            overdue_at: ctx.now + wait + ctx.timeout(Timing::Reply),
        });
        let events_max = u32::try_from(events_max).unwrap_or(u32::MAX);
        let message = match self.source.clone() {
            WatchSource::Latest => Message::ChangePoll(Box::new(poll)),
            WatchSource::History(scope, rule) => {
                Message::HistoryPoll(Box::new(HistoryPoll { poll, scope, rule, progress, events_max }))
            }
            WatchSource::Transactions(rule) => {
                let poll = HistoryPoll { poll, scope: Scope::Keys, rule, progress, events_max };
                let poll = TransactionPoll { poll, events_max: limits, awaited: named };
                Message::TransactionPoll(Options(()), Box::new(poll))
            }
        };
        ctx.send(node, message);
    }

    /// Handles the reply to the poll that is in flight to `from`.
    pub(super) fn on_reply(&mut self, ctx: &mut Context, from: NodeId, mut reply: WatchReply) {
        let Some(sent) = self.polled_nodes.get_mut(&from).and_then(|polled| polled.sent.take()) else {
            return;
        };
        reply.reports.retain(|report| report.partition.index() < self.lanes.len());
        self.next_round = Some(ctx.now);
        match &sent.purpose {
            Purpose::Read(read) => self.on_read_reply(ctx, from, read, &sent.led, &reply.reports),
            Purpose::Start => {
                self.update_leaders(ctx, from, &sent.led, &reply.reports);
                self.on_start_reply(ctx, sent.id, &reply.reports);
                // These watchers will ask for changes at once. The shared position may be old after an idle
                // time, so it is brought up to date now.
                self.send_polls(ctx);
            }
            Purpose::Shared { lacks_prefixes } => {
                self.on_shared_reply(ctx, from, &sent, reply, *lacks_prefixes);
            }
        }
    }

    /// Moves the shared position by the reply to a shared poll, and answers the requests that are ready then.
    fn on_shared_reply(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        sent: &SentPoll,
        reply: WatchReply,
        lacks_prefixes: bool,
    ) {
        let next_shared = self.next_shared(ctx.now, sent, &reply);
        self.polled_nodes.insert(from, PolledNode { sent: None, is_shared_answered: true, next_shared });
        self.update_leaders(ctx, from, &sent.led, &reply.reports);
        // The requests to look at again: those that get events or fall behind, and all that may now catch up.
        let mut touched = self.readers.clone();
        touched.extend(&self.awaiting);
        // Invariant 1: reports that may lack the events of a newer request must not move the shared position.
        if !lacks_prefixes {
            for report in reply.reports {
                self.on_shared_report(ctx, report, &mut touched);
            }
        }
        for number in touched {
            self.catch_up_or_reply(ctx, number);
        }
    }

    /// When a node gets the next shared poll after this reply.
    fn next_shared(&self, now: Time, sent: &SentPoll, reply: &WatchReply) -> Time {
        let events: usize = reply.reports.iter().map(|report| report.events.len()).sum();
        if !reply.is_complete {
            // More changes are waiting already.
            now
        } else if events > 0 {
            let further_events = u32::try_from(events - 1).unwrap_or(u32::MAX);
            let paused_until = now + EVENT_PAUSE.saturating_mul(further_events).min(POLL_PAUSE_MAX);
            if self.source == WatchSource::Latest {
                return paused_until.max(sent.sent_at + CHANGE_POLL_INTERVAL_MIN);
            }
            paused_until
        } else if sent.waits {
            // The time for which the node has kept the long poll counts towards the pause.
            sent.sent_at + POLL_PAUSE_MAX
        } else {
            // The poll was answered at once, and a long one follows without a pause: this time has passed
            // already.
            sent.sent_at
        }
    }

    /// Records which partitions a node leads. `led` are those for which the poll has addressed it as the
    /// leader. A node sends no report on a partition without news, so each of `led` counts as confirmed
    /// unless a report says otherwise.
    fn update_leaders(&mut self, ctx: &Context, from: NodeId, led: &[PartitionId], reports: &[WatchReport]) {
        let denied: BTreeSet<PartitionId> =
            reports.iter().filter(|r| !r.is_leader).map(|r| r.partition).collect();
        let mut has_changed = false;
        for partition in &denied {
            has_changed |= self.lanes[*partition].leader.take_if(|leader| *leader == from).is_some();
        }
        for partition in led.iter().filter(|partition| !denied.contains(*partition)) {
            let lane = &mut self.lanes[*partition];
            (lane.heard_at, lane.is_unreachable, lane.lag_ms) = (ctx.now, false, 0);
        }
        for report in reports.iter().filter(|report| report.is_leader) {
            let lane = &mut self.lanes[report.partition];
            has_changed |= lane.leader.replace(from) != Some(from);
            (lane.heard_at, lane.is_unreachable, lane.lag_ms) = (ctx.now, false, report.lag_ms);
        }
        if has_changed {
            self.outdate_polls();
        }
    }

    /// Gives the ends of the logs to the `Start` and `Probe` requests that arrived before the poll with this
    /// id was sent. For a later request, those ends may be too old.
    fn on_start_reply(&mut self, ctx: &mut Context, poll_id: u64, reports: &[WatchReport]) {
        // The numbers of requests and the ids of polls come from the same rising sequence.
        for number in Vec::from_iter(self.readers.range(..poll_id).copied()) {
            let Some(request) = self.requests.get_mut(&number).filter(|r| r.goal != Goal::Changes) else {
                continue;
            };
            let mut loss = None;
            for report in reports {
                if report.is_leader && request.behind.remove(&report.partition) {
                    request.position.indexes[report.partition.index()] = report.up_to;
                    loss = loss.or(report.loss);
                }
            }
            match loss {
                Some(loss) => self.end(ctx, number, Reply::PositionLost(loss)),
                None => self.catch_up_or_reply(ctx, number),
            }
        }
    }

    /// Applies the reply to a read. A loss becomes a doubt, and ends the request only once that doubt has
    /// lasted.
    fn on_read_reply(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        read: &Read,
        led: &[PartitionId],
        reports: &[WatchReport],
    ) {
        let Some(request) = self.requests.get_mut(&read.request) else { return };
        request.reading.remove(&from);
        let (mut has_moved, mut lasting_loss) = (false, None);
        for report in reports {
            // Only for change logs can such a denial mean a loss (see `apply_report`).
            let denies_leading =
                self.source == WatchSource::Latest && !report.is_leader && led.contains(&report.partition);
            match apply_report(request, read, report, denies_leading) {
                ReportEffect::Moved => has_moved = true,
                ReportEffect::Unmoved => {}
                ReportEffect::Lost(loss) => {
                    let doubt = request
                        .doubts
                        .entry(report.partition)
                        .or_insert(Doubt { leader: from, since: ctx.now });
                    if ctx.now.since(doubt.since) >= doubt_timeout(ctx, loss) {
                        lasting_loss = Some(loss);
                    }
                }
            }
        }
        if !has_moved {
            let pause = if request.doubts.is_empty() { READ_PAUSE } else { ctx.timeout(Timing::Reply) };
            request.paused.insert(from, ctx.now + pause);
        }
        match lasting_loss {
            Some(loss) => self.end(ctx, read.request, Reply::PositionLost(loss)),
            None => self.catch_up_or_reply(ctx, read.request),
        }
    }

    /// Moves the shared position of a partition. Adds the requests that this concerns to `touched`.
    fn on_shared_report(&mut self, ctx: &Context, mut report: WatchReport, touched: &mut BTreeSet<u64>) {
        let (partition, reached) = (report.partition, self.lanes[report.partition].reached);
        if reached == CURSOR_NOW {
            // The partition has no shared position yet, and only its leader can give one.
            if report.is_leader && report.loss.is_none() {
                self.lanes[partition].restart_at(report.up_to);
                self.lanes[partition].watermark = report.watermark;
            }
            return;
        }
        if !is_plain_continuation(&report, reached) {
            // A report that still starts at `CURSOR_NOW` is from a node that was asked for the end of the log
            // and could not give it, such as a follower. It says nothing about the shared position.
            if report.after != CURSOR_NOW {
                self.jump(partition, touched);
            }
            return;
        }
        if report.watermark > self.lanes[partition].watermark {
            self.lanes[partition].watermark = report.watermark;
        }
        if report.up_to <= reached {
            // The report has nothing beyond the shared position.
            return;
        }
        report.events.retain(|event| event.index > reached);
        self.deliver(partition, &report.events, touched);
        self.lanes.advance(ctx, partition, report.up_to, report.events);
    }

    /// Gives the events right after the shared position to the current requests that want them, and adds
    /// those to `touched`.
    fn deliver(&mut self, partition: PartitionId, new_events: &[WatchEvent], touched: &mut BTreeSet<u64>) {
        let reached = self.lanes[partition].reached;
        let mut wanted = BTreeMap::<u64, Vec<&WatchEvent>>::new();
        for event in new_events {
            for number in self.interests.requests_for(&event.name) {
                wanted.entry(number).or_default().push(event);
            }
        }
        for (number, events) in wanted {
            let Some(request) = self.requests.get_mut(&number).filter(|r| r.is_current_in(partition)) else {
                continue;
            };
            if request.has_room(&events) {
                request.take(partition, &events);
            } else {
                // Its reply is full, so its position stays before these events.
                request.fall_behind(partition, reached);
            }
            touched.insert(number);
        }
    }

    /// Gives up the shared position of a partition, which restarts at the end of the leader's log. The
    /// current requests fall behind, and read the skipped part themselves.
    fn jump(&mut self, partition: PartitionId, touched: &mut BTreeSet<u64>) {
        let reached = self.lanes[partition].reached;
        for (number, request) in
            self.requests.iter_mut().filter(|(_, request)| request.is_current_in(partition))
        {
            request.fall_behind(partition, reached);
            touched.insert(*number);
        }
        self.lanes[partition].restart_at(CURSOR_NOW);
        self.outdate_polls();
    }
}

/// Makes a request current wherever the kept events bridge the gap to the shared position.
fn catch_up(request: &mut Waiting, lanes: &Lanes) {
    let mut behind = core::mem::take(&mut request.behind);
    behind.retain(|partition| !take_kept_events(request, lanes, *partition));
    // A doubt is one leader's statement that it cannot continue the position. It ends when the request has
    // caught up, or the leader has changed.
    request.doubts.retain(|partition, doubt| {
        behind.contains(partition) && lanes[*partition].leader == Some(doubt.leader)
    });
    request.behind = behind;
}

/// Gives a request all its events up to a partition's shared position, if they are kept and fit into its
/// reply. Returns whether it has done so.
fn take_kept_events(request: &mut Waiting, lanes: &Lanes, partition: PartitionId) -> bool {
    // The kept events cannot finish a listing, and a held position must not move.
    if request.position.progress.contains_key(&partition) || request.is_held_in(partition) {
        return false;
    }
    let index = request.position.indexes[partition.index()];
    let Some(recent) = lanes[partition].events_after(index) else { return false };
    let events: Vec<&WatchEvent> =
        recent.filter(|event| has_prefix(&event.name, &request.prefixes)).collect();
    let has_room = request.has_room(&events);
    if has_room {
        request.take(partition, &events);
    }
    has_room
}

/// Applies one report of a read to its request. `denies_leading` is set if the report is on a change log, and
/// its sender was asked as the leader but says that it is not.
fn apply_report(
    request: &mut Waiting,
    read: &Read,
    report: &WatchReport,
    denies_leading: bool,
) -> ReportEffect {
    let has_moved = match request.on_report(read, report) {
        Ok(has_moved) => has_moved,
        Err(loss) => return ReportEffect::Lost(loss),
    };
    if has_moved {
        return ReportEffect::Moved;
    }
    // A node whose change log ends before the position reports no loss, but denies that it leads. So that
    // denial counts as `Ahead`: the position is beyond the end of the log. If the leader has merely changed,
    // `catch_up` drops the doubt.
    if denies_leading {
        return ReportEffect::Lost(PositionLoss::Ahead);
    }
    if !report.events.is_empty() {
        // The node can continue from the position, but the reply has no room for these events. The next
        // request will get them.
        request.doubts.remove(&report.partition);
    }
    ReportEffect::Unmoved
}

/// Whether a report continues from the shared position `reached` with whole entries only (invariant 4).
fn is_plain_continuation(report: &WatchReport, reached: Index) -> bool {
    let announces_listing = |event: &WatchEvent| matches!(event.kind, EventKind::Gap | EventKind::Restored);
    // A report has a `progress` if it ends in the middle of an entry or a listing.
    report.loss.is_none()
        && report.after <= reached
        && report.progress.is_none()
        && !report.events.iter().any(announces_listing)
}

/// For how long a leader has to report a loss before the watch ends.
fn doubt_timeout(ctx: &Context, loss: PositionLoss) -> Duration {
    match loss {
        // Meanwhile the other replicas are asked.
        PositionLoss::Forgotten => ctx.timeout(Timing::Reply) * 2,
        // The position may be valid, and the node a deposed leader whose log is outdated. A node answers as
        // the leader for at most `CONFIRMED_CHECKS` intervals after a quorum has last confirmed it, so the
        // doubt has to last longer than that.
        PositionLoss::Ahead => ctx.timeout(Timing::Freshness) * CONFIRMED_CHECKS + ctx.timeout(Timing::Reply),
        // Neither time nor another replica can help with these.
        PositionLoss::OtherRing
        | PositionLoss::Salvaged
        | PositionLoss::NoRule
        | PositionLoss::History(_)
        | PositionLoss::TooManyGaps => Duration::ZERO,
    }
}
