//! Reads one page of a scan from all partitions, at the gateway.
//!
//! Plain keys are hashed to their partitions, so the keys of one page can be in any of them. A sweep reads
//! such a page with one request to each node, instead of one to each partition, and merges the replies. The
//! current state is read at the leaders, and a snapshot at the nodes that have its pins. A stale sweep asks
//! only the gateway itself.
//!
//! For example, the gateway asks A, B and C for all partitions. A and B each reply with the first keys of the
//! partitions that they lead, and those partitions are no longer missing. C stays silent and is given up. The
//! caller gets the merged page, and C's partitions as missing.
//!
//! Invariants:
//! 1. A page covers every match up to its `next` bound, in all partitions that it does not report as missing.
//! 2. A sweep of a snapshot has read every partition, or it fails.
//! 3. Any other sweep waits for no election. Its caller reads the missing partitions one by one, with the
//!    gateway's retries.
//! 4. A count has each partition at most once.
//!
//! Source: `docs/design/reads.md`, "Scans".

mod lookup;
pub(crate) mod scan;

use crate::context::Context;
use crate::context::check_step::CheckStep;
use crate::context::timing::Timing;
use crate::partition::find::limited;
use core::time::Duration;
use messages::api::{Failure, Reply, RequestId};
use messages::compat::Capability;
use messages::cut::ClientSnapshotReply;
use messages::link::Lane;
use messages::message::Message;
use messages::options::Options;
use messages::page_merge::PageMerge;
use messages::partition_set::PartitionSet;
use messages::previous_scans::SweepReply;
use messages::scan::{At, Scan, ScanPage, ScanSpace};
use messages::stale::older;
use messages::sweep::{ScanReply, ScanRequest, Swept};
use ring::members::Vote;
use ring::{NodeId, NodeRef, PartitionId, Time, to_u64};
use std::collections::BTreeMap;
use store::collection::{PageBudget, RangeEnd};

/// The keys that some partitions may return beyond their expected share of a page.
const KEYS_MARGIN: u64 = 32;
/// The same for the bytes.
const BYTES_MARGIN: u64 = 8 << 10;
/// The wait before a node that had no room for a request is asked again.
const BACKOFF: Duration = Duration::from_millis(50);

fn to_usize(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// Whether the node is not known to be down.
fn may_be_up(ctx: &Context, node: NodeId) -> bool {
    ctx.member(node).votes(Vote::Possibly)
}

/// The part of a page's budget for a node that reads `part` of `whole` partitions or keys: 5/4 of its
/// proportional share, and a margin. Keys are not spread evenly, and the merged page has to end where the
/// first node has run out of budget.
///
/// For example, of a page of 1,000 keys, a node that reads 16 of 64 partitions may return 250 * 5/4 +
/// 32 = 344.
fn share_of(ctx: &Context, budget: PageBudget, part: usize, whole: usize) -> PageBudget {
    let share =
        |max: u64, margin: u64| (max * to_u64(part) * 5 / to_u64(4 * whole.max(1)) + margin).min(max).max(1);
    let PageBudget { keys_max, bytes_max } = limited(ctx, budget);
    PageBudget { keys_max: share(keys_max, KEYS_MARGIN), bytes_max: share(bytes_max, BYTES_MARGIN) }
}

/// A node that may still read some partitions.
#[derive(Debug)]
struct Asked {
    node: NodeRef,
    /// The number of its replies so far. A request carries it as its `part`, and the reply repeats it, so a
    /// duplicate is ignored.
    replies: u32,
    /// Whether it has yet to reply. If not, its last reply was *unfinished*: it has more partitions to read
    /// if it is asked again.
    is_in_flight: bool,
    /// When its request times out, or when it is asked for more partitions.
    wake_at: Time,
}

/// Who gets the result of a sweep.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SweepCaller {
    Client(RequestId),
    /// The job of a transaction's coordinator, which checks its ranges.
    Coordinator(u64),
}

impl SweepCaller {
    fn reply(self, ctx: &mut Context, reply: Reply) {
        match self {
            SweepCaller::Client(request) => ctx.reply(request, reply),
            SweepCaller::Coordinator(job) => {
                ctx.range_checks.push_back(CheckStep::Ended(job, Box::new(reply)))
            }
        }
    }
}

/// A sweep that waits for replies.
#[derive(Debug)]
struct PendingSweep {
    /// Identifies it in the messages to other nodes.
    id: u64,
    caller: SweepCaller,
    /// The partitions that no reply has covered yet.
    missing: PartitionSet,
    /// The page so far, and the scan.
    merge: PageMerge,
    /// For a stale sweep, the age of the oldest replica so far. `None` if that is unknown.
    age: Option<Duration>,
    asked: BTreeMap<NodeId, Asked>,
    /// Whether all members that can answer were asked, instead of only the likely leaders of some keys.
    has_asked_all: bool,
    /// When the last partitions arrived.
    progress_at: Time,
}

impl PendingSweep {
    /// Asks a node to read those of `partitions` that it can. `replies` is the number of its replies so far.
    fn ask(&mut self, ctx: &mut Context, node: NodeRef, replies: u32, partitions: PartitionSet) {
        let mut scan = self.merge.scan().clone();
        if let ScanSpace::Named(keys) = &mut scan.space {
            // The node gets only the named keys in these partitions, and their share of the budget.
            let whole = keys.len();
            keys.retain(|key| partitions.contains(ctx.partition(key)));
            scan.budget = share_of(ctx, scan.budget, keys.len(), whole);
        }
        // A leader has to confirm that it still leads before it reads, and this count can serve as this
        // node's confirmation. It rises whenever this node promises a Paxos ballot above one of the
        // receiver's, so an unchanged count means that this node still follows the receiver.
        let promise_count = ctx.process.promise_count(node.id);
        let request = ScanRequest { sweep: self.id, part: replies, promise_count, partitions, scan };
        let message = if node.id == ctx.me.id || ctx.ring_has(Capability::Scan) {
            Message::Scan(Options(()), Box::new(request))
        } else {
            Message::Sweep(Box::new(request.into()))
        };
        ctx.send(node, message);
        let wake_at = ctx.now + ctx.timeout(Timing::Reply);
        self.asked.insert(node.id, Asked { node, replies, is_in_flight: true, wake_at });
    }

    fn is_of_snapshot(&self) -> bool {
        self.merge.scan().snapshot().is_some()
    }

    /// Asks every member that may answer for all missing partitions.
    fn ask_all(&mut self, ctx: &mut Context) {
        self.has_asked_all = true;
        let replies = 0;
        if let At::Stale(_) = self.merge.scan().at {
            let me = ctx.me;
            return self.ask(ctx, me, replies, self.missing.clone());
        }
        // For a snapshot, even a node that seems to be down is asked, because no other node has its pins.
        let is_useful = |node: &NodeRef| self.is_of_snapshot() || may_be_up(ctx, node.id);
        for node in ctx.members.in_ring().map(|m| m.node).filter(is_useful).collect::<Vec<_>>() {
            self.ask(ctx, node, replies, self.missing.clone());
        }
    }

    /// Decides for each node that is due whether to wait longer, to ask it again, or to give it up by leaving
    /// it out of `asked`.
    fn retry(&mut self, ctx: &mut Context) {
        let now = ctx.now;
        for (id, asked) in self.asked.extract_if(.., |_, asked| asked.wake_at <= now).collect::<Vec<_>>() {
            let is_in_transit = ctx.links.is_reply_arriving(id) || ctx.links.is_sending(id, Lane::Other);
            let was_unfinished = !asked.is_in_flight;
            let may_have_pins = self.is_of_snapshot() && self.has_asked_all && ctx.member(id).is_live();
            if asked.is_in_flight && is_in_transit && may_be_up(ctx, id) {
                // A request or a reply that is still being transmitted gets more time.
                self.asked.insert(id, Asked { wake_at: now + ctx.config.attempt_timeout, ..asked });
            } else if was_unfinished || may_have_pins {
                // A node whose reply was unfinished is asked for more. A silent node is asked again only if
                // it may have a snapshot's pins, because no other node can stand in for it. Before all were
                // asked, it is given up, and `proceed` asks all.
                self.ask(ctx, asked.node, asked.replies, self.missing.clone());
            }
        }
    }

    /// Merges the reply to the latest request to `from`, and notes whether to ask that node again.
    fn add_reply(&mut self, ctx: &Context, from: NodeRef, reply: ScanReply) {
        let has_progress = !reply.partitions.is_empty();
        // Two successive leaders may both have read a partition. A reply has only one count for all its
        // partitions, so it is ignored as a whole if any of them was counted already (invariant 4).
        let is_double_count = self.merge.scan().shows.has_sums()
            && reply.partitions.iter().any(|id| !self.missing.contains(id));
        if has_progress && !is_double_count {
            self.progress_at = ctx.now;
            self.missing.subtract(&reply.partitions);
            if let At::Stale(_) = self.merge.scan().at {
                self.age = older(self.age, reply.age);
            }
            self.merge.add(reply.page);
        }
        if reply.is_unfinished {
            let replies = reply.part.saturating_add(1);
            let wake_at = if has_progress { ctx.now } else { ctx.now + BACKOFF };
            self.asked.insert(from.id, Asked { node: from, replies, is_in_flight: false, wake_at });
        } else {
            self.asked.remove(&from.id);
        }
    }

    /// When the sweep fails, unless further partitions arrive before.
    fn deadline(&self, ctx: &Context) -> Time {
        self.progress_at + ctx.config.operation_deadline
    }

    fn next_timeout(&self, ctx: &Context) -> Time {
        self.asked.values().map(|asked| asked.wake_at).fold(self.deadline(ctx), Time::min)
    }

    /// The reply to the client when the sweep has ended, with or without all partitions.
    fn into_reply(self, ctx: &Context) -> Reply {
        let has_no_node_left = self.asked.is_empty();
        // A sweep may leave partitions to its caller (invariant 3), but one of a snapshot may not
        // (invariant 2).
        let may_leave_missing = !self.is_of_snapshot();
        if self.missing.is_empty() || (has_no_node_left && may_leave_missing) {
            let partitions = to_usize(ctx.partitions.count().into());
            let swept = Swept { page: self.merge.finish(), missing: self.missing, partitions, age: self.age };
            return Reply::Swept(Box::new(swept));
        }
        if has_no_node_left {
            // No node that answers has the pins of the missing partitions.
            return Reply::ClientSnapshot(ClientSnapshotReply::Lost);
        }
        // The deadline has passed. A node that has replied before, or is replying now, is reachable and only
        // slow.
        let is_slow = |asked: &Asked| asked.replies > 0 || ctx.links.is_reply_arriving(asked.node.id);
        if self.asked.values().any(is_slow) {
            Reply::Failed(Failure::Busy)
        } else {
            Reply::Failed(Failure::Unavailable { waited: ctx.now.since(self.progress_at) })
        }
    }
}

/// Groups partitions by the node that probably leads them: the last known `leader`, or else the member that
/// would lead best.
fn group_by_leader(
    ctx: &Context,
    partitions: &PartitionSet,
    leader: impl Fn(PartitionId) -> Option<NodeRef>,
) -> BTreeMap<NodeRef, PartitionSet> {
    let mut by_leader = BTreeMap::<NodeRef, PartitionSet>::new();
    for id in partitions.iter() {
        let node = leader(id).or_else(|| ctx.presumed_leader(id, &ctx.target_members(id)));
        // `resolve` gives the node its current address.
        by_leader.entry(ctx.resolve(node.unwrap_or(ctx.me))).or_default().insert(id);
    }
    by_leader
}

/// The sweeps for which this node is the gateway.
#[derive(Debug, Default)]
pub(crate) struct Sweeps {
    pending: BTreeMap<u64, PendingSweep>,
}

impl Sweeps {
    /// Starts a sweep. `leader` gives the last known leader of a partition, which probably has its pins.
    pub(crate) fn begin(
        &mut self,
        ctx: &mut Context,
        caller: SweepCaller,
        mut scan: Scan,
        leader: impl Fn(PartitionId) -> Option<NodeRef>,
    ) {
        if self.pending.len() >= scan::SWEEPS_MAX {
            return caller.reply(ctx, Reply::Failed(Failure::Busy));
        }
        scan.budget = limited(ctx, scan.budget);
        // Names need only their own partitions, whose likely leaders are asked first. For any other scan,
        // `proceed` asks all members.
        let (named, next): (Option<PartitionSet>, _) = match &mut scan.space {
            ScanSpace::Named(keys) => {
                // The page ends at the first key whose name does not fit.
                let next = lookup::keep_first(keys, scan.budget);
                (Some(keys.iter().map(|key| ctx.partition(key)).collect()), next)
            }
            ScanSpace::Collections if scan.span.until == RangeEnd::SingleKey => {
                (Some([ctx.partition(&scan.span.from)].into_iter().collect()), None)
            }
            ScanSpace::Collections
            | ScanSpace::Plain
            | ScanSpace::Partition(_)
            | ScanSpace::Collection { .. } => (None, None),
        };
        let by_leader =
            named.as_ref().map_or_else(BTreeMap::new, |named| group_by_leader(ctx, named, leader));
        let mut sweep = PendingSweep {
            id: ctx.next_id(),
            caller,
            missing: named.unwrap_or_else(|| ctx.partitions.all().collect()),
            merge: PageMerge::new(scan),
            age: Some(Duration::ZERO),
            asked: BTreeMap::new(),
            has_asked_all: false,
            progress_at: ctx.now,
        };
        // If not all names have fitted, this empty page makes the merged one end at the first that was left
        // out.
        sweep.merge.add(ScanPage { next, ..ScanPage::default() });
        let replies = 0;
        by_leader.into_iter().for_each(|(node, partitions)| sweep.ask(ctx, node, replies, partitions));
        self.proceed(ctx, sweep);
    }

    /// Replies if the sweep is complete, has no node left to ask or has timed out. Otherwise it keeps the
    /// sweep pending.
    fn proceed(&mut self, ctx: &mut Context, mut sweep: PendingSweep) {
        // Either no node was asked yet, or the likely leaders of the named keys have not covered all
        // partitions.
        if !sweep.missing.is_empty() && sweep.asked.is_empty() && !sweep.has_asked_all {
            // A late reply to a request for fewer partitions must not count for this one.
            sweep.id = ctx.next_id();
            sweep.ask_all(ctx);
        }
        if sweep.missing.is_empty() || sweep.asked.is_empty() || sweep.deadline(ctx) <= ctx.now {
            let (caller, reply) = (sweep.caller, sweep.into_reply(ctx));
            caller.reply(ctx, reply);
        } else {
            self.pending.insert(sweep.id, sweep);
        }
    }

    /// Merges a node's reply, unless it is a duplicate or comes too late.
    pub(crate) fn on_reply(&mut self, ctx: &mut Context, from: NodeRef, reply: ScanReply) {
        let Some(mut sweep) = self.pending.remove(&reply.sweep) else { return };
        let is_awaited = sweep.asked.get(&from.id).is_some_and(|asked| asked.replies == reply.part);
        if is_awaited {
            sweep.add_reply(ctx, from, reply);
        }
        self.proceed(ctx, sweep);
    }

    /// Like `on_reply`, for a request that was sent as a message of release 0.9.
    pub(crate) fn on_previous_reply(&mut self, ctx: &mut Context, from: NodeRef, reply: SweepReply) {
        let Some(sweep) = self.pending.get(&reply.sweep) else { return };
        let reply = reply.for_scan(sweep.merge.scan());
        self.on_reply(ctx, from, reply);
    }

    /// Stops waiting for the replies of a node that is now suspected or gone.
    pub(crate) fn on_node_lost(&mut self, ctx: &Context, node: NodeId) {
        for asked in self.pending.values_mut().filter_map(|sweep| sweep.asked.get_mut(&node)) {
            asked.wake_at = ctx.now;
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context) {
        let due: Vec<_> =
            self.pending.extract_if(.., |_, sweep| sweep.next_timeout(ctx) <= ctx.now).collect();
        for (_, mut sweep) in due {
            sweep.retry(ctx);
            self.proceed(ctx, sweep);
        }
    }

    pub(crate) fn next_timeout(&self, ctx: &Context) -> Option<Time> {
        self.pending.values().map(|sweep| sweep.next_timeout(ctx)).min()
    }
}
