//! Batches what leaders send. While the node handles the inputs of one iteration of its event loop,
//! partitions only queue their new log entries (*proposals*) and reads. The *flush* at its end replicates all
//! proposals, and sends one leadership check for all new reads.
//!
//! A peer answers a leadership check for all partitions with its promise count, which rises whenever it
//! promises a ballot that supersedes one of this node's. The answer confirms a partition only if the peer's
//! last vote there had the same count. Otherwise that vote is *outdated*, and the leader gets a *fresh* one
//! with an empty `Accept`.
//!
//! For example, a follower has voted in the partitions 1 and 2 with the count 7, and then promises another
//! node's ballot in partition 2. Its next answer has the count 8, which does not say where it has promised,
//! and so confirms neither partition. An empty `Accept` in partition 1 gets a vote with the count 8, and the
//! answers confirm that partition again.
//!
//! In a large ring, the reads of one iteration can involve many peers. The check then goes only to a quorum
//! of each partition (a *thrifty* check), and to all members if that takes too long. Which peers are asked
//! affects only liveness.
//!
//! Source: Moraru, Andersen and Kaminsky 2013, There is more consensus in egalitarian parliaments (thrifty
//! operation).

use super::{Replicas, prepare_outbox};
use crate::context::Context;
use crate::context::timing::NEGLIGIBLE;
use crate::partition::Partition;
use core::time::Duration;
use messages::counters::RoundKind;
use messages::message::Message;
use ring::members::Vote;
use ring::{NodeId, NodeRef, PartitionId, Time};
use smallvec::SmallVec;

/// How long a thrifty check may take beyond two round trips, before all members are asked.
const THRIFTY_GRACE: Duration = Duration::from_millis(5);

pub(super) type Peers = SmallVec<NodeRef, 8>;

/// Which reads a leadership check is for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CheckKind {
    /// Those that have no check yet. The check may be thrifty.
    First,
    /// All pending ones, after a thrifty check has taken too long. The check goes to all members.
    Retry,
}

/// The timer of the oldest thrifty check that may be unanswered. At `due`, all members are asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct ThriftyCheck {
    id: u64,
    timeout: Duration,
    pub(super) due: Time,
}

/// The work that the next flush has to do.
#[derive(Debug, Default)]
pub(super) struct FlushQueue {
    /// Partitions with unsent proposals.
    pub(super) proposed: Vec<PartitionId>,
    /// Partitions with pending reads.
    pub(super) reading: Vec<PartitionId>,
    /// Whether some of those reads need a new leadership check.
    pub(super) needs_check: bool,
    pub(super) thrifty: Option<ThriftyCheck>,
}

impl FlushQueue {
    /// Queues a partition if it has unsent proposals or new reads.
    pub(super) fn enqueue(&mut self, replica: &Partition) {
        if replica.has_unsent {
            self.proposed.push(replica.id);
        }
        if replica.has_new_reads() {
            self.needs_check = true;
            self.reading.push(replica.id);
        }
    }
}

impl Replicas {
    /// Handles the reply to a leadership check, which may confirm pending reads.
    pub(crate) fn on_leadership_check_reply(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        check_id: u64,
        promise_count: u64,
    ) {
        let has_new_count = ctx.process.on_check_reply(from, check_id, promise_count);
        self.answer_reads(ctx);
        // A new count has made this peer's votes outdated. The next flush looks whether the remaining reads
        // need fresh ones.
        self.flush_queue.needs_check |= has_new_count && !self.flush_queue.reading.is_empty();
    }

    /// Answers the confirmed reads, and dequeues the partitions that have no unconfirmed ones left.
    pub(super) fn answer_reads(&mut self, ctx: &mut Context) {
        self.flush_queue.reading.retain(|id| {
            let Some(replica) = self.all.get_mut(*id) else { return false };
            replica.answer_reads(ctx);
            // A watcher's read of a large revision is continued in the background. This counts that work, so
            // that it is run.
            self.usage.note_unsettled(replica);
            if replica.has_unsent {
                // The leader expires or renews a client's lease only after a leadership check, so it queues
                // that as a read. Answering such a read may have proposed an entry.
                self.flush_queue.proposed.push(*id);
            }
            replica.has_unconfirmed_reads()
        });
        self.flush_queue.reading.dedup();
    }

    /// Replicates all proposals, and sends one leadership check for all new reads.
    pub(crate) fn flush(&mut self, ctx: &mut Context) {
        // These partitions have held entries back because the link to a follower was full, and it has room
        // again. `drive` runs the closure on the replica, and then processes its Paxos outputs, such as the
        // messages to send.
        while let Some(id) = ctx.links.pop_resumable() {
            self.drive(ctx, id, |replica, ctx, out| replica.log.replicate(&ctx.process, out));
        }
        self.resume_joint_commits(ctx);
        self.replicate_proposals(ctx);
        // Joined partitions have only added their proposals to a *draft*, the next entry of their shared log.
        // Proposing the drafts queues those logs, which another round then replicates.
        while self.propose_drafts() || !self.flush_queue.proposed.is_empty() {
            self.replicate_proposals(ctx);
        }
        if core::mem::take(&mut self.flush_queue.needs_check) {
            self.send_leadership_check(ctx, CheckKind::First);
            if !self.flush_queue.proposed.is_empty() {
                // Where this node alone is a quorum, the reads were answered at once, and may have proposed
                // entries (see `answer_reads`).
                self.flush(ctx);
            }
        }
        if self.has_joint_commits_to_resume() {
            // Where this node alone is a quorum, the entries for which they have waited were applied at once.
            self.flush(ctx);
        }
    }

    /// Sends the proposals of the queued logs. Those of a joined partition go into its shared log's draft
    /// instead.
    fn replicate_proposals(&mut self, ctx: &mut Context) {
        // The partitions are popped in ascending order. Every member then visits its replicas in the order in
        // which it has allocated them, which is easier on its memory caches.
        self.flush_queue.proposed.sort_unstable_by(|a, b| b.cmp(a));
        while let Some(id) = self.flush_queue.proposed.pop() {
            let Some(replica) = self.all.get_mut(id) else { continue };
            if !replica.has_unsent {
                continue;
            }
            replica.has_unsent = false;
            if replica.log.shared_log().is_some() {
                self.draft_proposals(ctx, id);
                continue;
            }
            // The *tick* is the timer at which a leader looks for lagging members. It is already set if
            // entries were sent since the last one.
            let is_ticking = replica.sent_since_tick;
            replica.sent_since_tick = true;
            ctx.rounds.record(RoundKind::Accept);
            let out = prepare_outbox(&mut self.out, ctx);
            // The messages get the trace context of the first traced operation among these entries.
            ctx.trace = replica.trace.take();
            replica.log.replicate(&ctx.process, out);
            self.process_outputs(ctx, id);
            ctx.trace = None;
            if !is_ticking {
                self.schedule_tick(ctx, id);
            }
        }
    }

    /// Asks all members if a thrifty check is overdue.
    pub(super) fn retry_thrifty_check(&mut self, ctx: &mut Context) {
        let Some(check) = self.flush_queue.thrifty.take_if(|check| check.due <= ctx.now) else { return };
        let mut reading = self.flush_queue.reading.iter().filter_map(|id| self.all.get(*id));
        if reading.any(|replica| replica.awaits_check(check.id)) {
            self.send_leadership_check(ctx, CheckKind::Retry);
        } else if !self.flush_queue.reading.is_empty() && ctx.process.check_id() > check.id {
            // That check was answered, but reads wait for a later one. The timer now watches the latest
            // check.
            let (id, due) = (ctx.process.check_id(), ctx.now + check.timeout);
            self.flush_queue.thrifty = Some(ThriftyCheck { id, due, ..check });
        }
    }

    /// Starts a check for the pending reads. Partitions with outdated votes get fresh ones instead.
    fn send_leadership_check(&mut self, ctx: &mut Context, kind: CheckKind) {
        let check_id = ctx.process.start_leadership_check();
        self.flush_queue.reading.sort_unstable();
        self.flush_queue.reading.dedup();
        let mut peers = Peers::new();
        let mut checked: SmallVec<PartitionId, 16> = SmallVec::new();
        // The partitions that need fresh votes instead of a check.
        let mut outdated: Vec<PartitionId> = Vec::new();
        for id in &self.flush_queue.reading {
            let Some(replica) = self.all.get_mut(*id) else { continue };
            let is_in_this_check = kind == CheckKind::Retry || replica.has_new_reads();
            replica.assign_check(check_id);
            if replica.log.needs_fresh_votes(&ctx.process) || lacks_near_vote(ctx, replica) {
                outdated.push(*id);
            } else if is_in_this_check {
                checked.push(*id);
                add_peers(&mut peers, followers(ctx, replica));
            }
        }
        // A partition has `copies() - 1` followers. If the reads involve more peers than that, the check is
        // thrifty.
        if kind == CheckKind::First && peers.len() >= ctx.copies() {
            peers.clear();
            for replica in checked.iter().filter_map(|id| self.all.get(*id)) {
                add_peers(&mut peers, nearest_quorum(ctx, replica));
            }
            let slowest = peers.iter().map(|peer| ctx.round_trip(peer.id)).max().unwrap_or_default();
            let timeout = 2 * slowest + THRIFTY_GRACE;
            // A timer that is already running stays, because it watches an older check.
            self.flush_queue.thrifty.get_or_insert(ThriftyCheck {
                id: check_id,
                timeout,
                due: ctx.now + timeout,
            });
        }
        if !peers.is_empty() {
            ctx.rounds.record(RoundKind::LeadershipCheck);
        }
        for peer in peers {
            ctx.send(peer, Message::LeadershipCheck { check_id });
        }
        for id in self.deciding_logs(outdated) {
            self.drive(ctx, id, |replica, ctx, out| replica.log.send_empty_accepts(&ctx.process, out));
        }
        // Reads for which this node's own vote is a quorum can be answered now.
        self.answer_reads(ctx);
        if !self.flush_queue.reading.is_empty() {
            // The check or its replies may be lost, so the tick has to look at these reads again.
            self.next_tick.get_or_insert(ctx.now + ctx.config.leader_tick_interval);
        }
    }
}

/// Adds nodes to a list that is sorted by id and has no duplicates.
pub(super) fn add_peers(peers: &mut Peers, nodes: impl IntoIterator<Item = NodeRef>) {
    for node in nodes {
        if let Err(at) = peers.binary_search_by_key(&node.id, |n| n.id) {
            peers.insert(at, node);
        }
    }
}

pub(super) fn followers(ctx: &Context, replica: &Partition) -> impl Iterator<Item = NodeRef> {
    replica.log.members().nodes.iter().copied().filter(|n| n.id != ctx.me.id)
}

/// Whether a check would wait for a far follower only because the vote of a much nearer one is outdated. A
/// fresh vote from the near one is then faster. "Much" means more than twice the round trip, and round trips
/// below `NEGLIGIBLE` are all alike.
pub(super) fn lacks_near_vote(ctx: &Context, replica: &Partition) -> bool {
    if ctx.round_trip_max() < NEGLIGIBLE || !replica.log.is_leader() {
        return false;
    }
    // Only a follower that is expected to vote promptly is worth the empty `Accept`.
    let is_outdated =
        |n: &NodeRef| !replica.log.can_confirm(&ctx.process, n.id) && ctx.member(n.id).votes(Vote::Promptly);
    let near = followers(ctx, replica).filter(is_outdated).filter_map(|n| ctx.members.round_trip(n.id)).min();
    near.is_some_and(|near| {
        nearest_quorum(ctx, replica).iter().any(|n| ctx.round_trip(n.id) > near * 2 + NEGLIGIBLE)
    })
}

/// The followers that complete a quorum soonest. All partitions rank them alike, so that their choices
/// overlap.
fn nearest_quorum(ctx: &Context, replica: &Partition) -> Peers {
    let mut nodes: Peers = followers(ctx, replica).collect();
    nodes.sort_unstable_by_key(|n| {
        let is_useful = ctx.member(n.id).is_responsive() && replica.log.can_confirm(&ctx.process, n.id);
        (!is_useful, ctx.members.round_trip(n.id).unwrap_or(Duration::MAX), n.id)
    });
    nodes.truncate(replica.log.members().quorum() - 1);
    nodes
}
