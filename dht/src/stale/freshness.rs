//! Periodic checks that bound how stale each local replica is, so that it can answer reads which accept a
//! given staleness.
//!
//! A replica's age counts from its last *confirmation*, which is the knowledge that it was current. A
//! replica's `votes_end` is the highest log index that may have been decided with its vote.
//!
//! Once per interval, a node asks each peer for its `votes_end` in all partitions that the two share. Every
//! decided entry has a vote in every quorum. So a replica that has applied everything up to the reports of a
//! quorum was current when the check began. For example, A begins a check at 10 s, and A and B of {A, B, C}
//! both report index 40. Once A has applied entry 40, it is confirmed as of 10 s, and at 12 s its age is 2 s.
//!
//! A check carries a hash of the sender's own `votes_end` values, so a peer with the same values only replies
//! that they match. A node with many peers first asks only a quorum of each partition, and *follows up* with
//! the other members of those that stay unconfirmed.
//!
//! Invariants:
//! 1. A confirmation has the time at which its check began, on this node's clock. Delays and pauses therefore
//!    only increase an age, and no two clocks are compared.
//! 2. A confirmation ends with its process, so a replica that was read from disk has an unknown age.
//! 3. A transaction commits only after its lock is decided. The age of a locked key is therefore that of the
//!    last confirmation from before the lock.
//! 4. The follow-up is due one interval after the previous check began, so a silent peer makes no replica
//!    older.
//!
//! Source: `docs/design/reads.md`, "Stale reads".

use crate::context::Context;
use crate::context::timing::Timing;
use crate::replication::Replicas;
use messages::Message;
use messages::stale::VotesDigest;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use std::collections::{BTreeMap, BTreeSet};

/// A new replica is checked after the interval divided by this.
const FIRST_CHECK_DIVISOR: u32 = 10;
/// The follow-up comes after the interval divided by this.
const FOLLOW_UP_DIVISOR: u32 = 20;
/// Up to this many peers are all asked at once. Asking fewer would save nothing, because the failure detector
/// would ping the others instead.
const ASKED_AT_ONCE_MAX: usize = 11;

/// A peer's part in the latest check.
#[derive(Debug)]
struct PeerCheck {
    node: NodeRef,
    /// Where this node's votes ended when the check began, in the partitions that it shares with the peer.
    votes_ends: Vec<(PartitionId, Index)>,
    is_asked: bool,
}

impl PeerCheck {
    fn ask(&mut self, ctx: &mut Context, check_id: u64) {
        self.is_asked = true;
        ctx.send(self.node, Message::FreshnessDigest { check_id, digest: VotesDigest::of(&self.votes_ends) });
    }
}

/// Schedules the checks of one node.
#[derive(Debug, Default)]
pub(crate) struct FreshnessChecks {
    /// When the next check begins.
    next: Option<Time>,
    /// When the current check began.
    last: Time,
    check_id: u64,
    peers: BTreeMap<NodeId, PeerCheck>,
    follow_up_at: Option<Time>,
}

impl FreshnessChecks {
    /// Brings the next check forward if the replica of a partition has no age yet.
    pub(crate) fn on_partition_changed(&mut self, ctx: &Context, replicas: &Replicas, id: PartitionId) {
        if replicas.get(id).is_some_and(|p| !p.freshness.is_confirmed() && p.log.is_member(&ctx.process)) {
            // A check replaces the previous one, so that one keeps half an interval. Its replies are slow
            // while a new ring is busy forming.
            let interval = ctx.timeout(Timing::Freshness);
            let soon = (ctx.now + interval / FIRST_CHECK_DIVISOR).max(self.last + interval / 2);
            self.next = Some(self.next.map_or(soon, |at| at.min(soon)));
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if replicas.is_empty() {
            (self.next, self.follow_up_at) = (None, None);
        } else if self.next.is_none_or(|at| at <= ctx.now) {
            self.begin_check(ctx, replicas);
            self.send_check(ctx, replicas);
        } else if self.follow_up_at.take_if(|at| *at <= ctx.now).is_some() {
            self.follow_up(ctx, replicas);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.follow_up_at.or(self.next)
    }

    /// Records that a peer's votes end where this node's did when the check began.
    pub(crate) fn on_match(&self, replicas: &mut Replicas, from: NodeId, check_id: u64) {
        // This node remembers what it has sent only for the current check.
        if check_id == self.check_id
            && let Some(peer) = self.peers.get(&from)
        {
            on_check_reply(replicas, from, check_id, &peer.votes_ends);
        }
    }

    /// Evaluates the previous check, opens a new one at each replica with this node's own report, and
    /// collects the peers to ask.
    fn begin_check(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        (self.last, self.check_id) = (ctx.now, ctx.next_id());
        self.peers.clear();
        let votes_end = replicas.votes_ends();
        for id in ctx.partitions.all() {
            let Some(p) = replicas.get_mut(id).filter(|p| p.log.is_member(&ctx.process)) else { continue };
            p.conclude_check(ctx);
            p.freshness.begin_check(self.check_id, ctx.now);
            p.freshness.record(self.check_id, ctx.me.id, votes_end(p));
            for node in p.log.members().nodes.iter().filter(|n| n.id != ctx.me.id) {
                let new = || PeerCheck { node: *node, votes_ends: Vec::new(), is_asked: false };
                self.peers.entry(node.id).or_insert_with(new).votes_ends.push((id, votes_end(p)));
            }
        }
        self.peers.retain(|id, _| super::can_ask(ctx, *id));
    }

    /// Asks all peers, or only a quorum of each partition if there are many, and schedules what comes next.
    fn send_check(&mut self, ctx: &mut Context, replicas: &Replicas) {
        let interval = ctx.timeout(Timing::Freshness);
        if self.peers.len() <= ASKED_AT_ONCE_MAX {
            (self.follow_up_at, self.next) = (None, Some(ctx.now + interval));
            return self.peers.values_mut().for_each(|peer| peer.ask(ctx, self.check_id));
        }
        let (first, delay) = (quorums(ctx, replicas), interval / FOLLOW_UP_DIVISOR);
        self.follow_up_at = Some(ctx.now + delay);
        // The next check is early by that delay, so that its own follow-up is in time (invariant 4).
        self.next = Some(ctx.now + (interval - delay));
        for (id, peer) in &mut self.peers {
            if first.contains(id) {
                peer.ask(ctx, self.check_id);
            }
        }
    }

    /// Asks the remaining members of the partitions that are not confirmed yet.
    fn follow_up(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        for peer in self.peers.values_mut().filter(|peer| !peer.is_asked) {
            let is_needed = peer.votes_ends.iter().any(|(id, _)| {
                replicas.get_mut(*id).is_some_and(|p| {
                    p.conclude_check(ctx);
                    p.freshness.has_open_check()
                })
            });
            if is_needed {
                peer.ask(ctx, self.check_id);
            }
        }
    }
}

/// A small set of nodes, chosen greedily, that includes a quorum of each local partition. The leaders are
/// among them, because asking a leader keeps the connection to it open, by which a follower notices its crash
/// soonest.
fn quorums(ctx: &Context, replicas: &Replicas) -> BTreeSet<NodeId> {
    let leaders = replicas.iter().filter_map(|p| p.log.leader()).map(|leader| leader.id);
    let mut chosen: BTreeSet<NodeId> =
        leaders.filter(|id| super::can_ask(ctx, *id)).chain([ctx.me.id]).collect();
    for members in replicas.iter().map(|p| p.log.members()) {
        let ids = members.nodes.iter().map(|n| n.id);
        for id in ids.clone().filter(|id| super::can_ask(ctx, *id)) {
            if ids.clone().filter(|id| chosen.contains(id)).count() < members.quorum() {
                chosen.insert(id);
            }
        }
    }
    chosen
}

/// Answers a peer's check with this node's `votes_end` in each partition of which `from` is a member. If
/// those values have the hash `expected`, it only replies that they match.
pub(crate) fn on_check(
    ctx: &mut Context,
    replicas: &Replicas,
    from: NodeRef,
    check_id: u64,
    expected: Option<VotesDigest>,
) {
    let shared = replicas.iter().filter(|p| p.log.members().contains(from.id));
    let votes_end = replicas.votes_ends();
    let votes_ends: Vec<_> = shared.map(|p| (p.id, votes_end(p))).collect();
    if expected.is_some_and(|digest| digest == VotesDigest::of(&votes_ends)) {
        ctx.send(from, Message::FreshnessMatch { check_id });
    } else {
        ctx.send(from, Message::FreshnessCheckReply { check_id, votes_ends });
    }
}

/// Records a peer's reports. They are evaluated when an age is needed, and before the next check.
pub(crate) fn on_check_reply(
    replicas: &mut Replicas,
    from: NodeId,
    check_id: u64,
    votes_ends: &[(PartitionId, Index)],
) {
    for (id, end) in votes_ends {
        if let Some(p) = replicas.get_mut(*id) {
            p.freshness.record(check_id, from, *end);
        }
    }
}
