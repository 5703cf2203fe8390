//! Freshness checks, which give each replica its age.
//!
//! Once per interval, a node asks each peer with which it shares partitions where its votes end in all of them. A replica
//! that has applied everything up to the reports of a quorum was current when the check was sent.
//!
//! Invariants:
//! 1. A confirmation has the time at which its check was sent, on this node's clock. Delays and pauses therefore only
//!    increase an age, and no two clocks are compared.
//! 2. A confirmation ends with its process, so a replica that was read from disk has an unknown age.
//! 3. A transaction commits only after its lock is decided. The age of a locked key is therefore that of the last
//!    confirmation from before the lock.
//!
//! Source: `docs/protocol.md`, "Stale reads".

use crate::context::Context;
use crate::partition::Partition;
use crate::replication::Replicas;
use core::time::Duration;
use messages::Message;
use paxos::Index;
use ring::{NodeId, NodeRef, PartitionId, Time};
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// A new replica is checked after this share of the interval.
const FIRST_CHECK_DIVISOR: u32 = 10;

/// No entry after `index` was decided before `at`.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    index: Index,
    at: Time,
}

/// What the checks have shown about one replica.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// The id and time of the check that has yet to confirm the replica.
    open: Option<(u64, Time)>,
    reports: SmallVec<[(NodeId, Index); 3]>,
    latest: Option<Confirmation>,
    /// The last confirmation that precedes all of the replica's locks.
    before_locks: Option<Confirmation>,
}

impl Partition {
    /// Concludes the open check, if this replica has caught up with the reports of a quorum.
    fn conclude_check(&mut self, ctx: &Context) {
        let f = &mut self.freshness;
        let Some((_, at)) = f.open else { return };
        let Some(index) = self.log.decided_bound(&ctx.process, &f.reports) else { return };
        let first_lock = self.records.locks().map(|(_, lock)| lock.version).min().unwrap_or(Index::MAX);
        let previous = f.latest.replace(Confirmation { index, at });
        f.before_locks =
            previous.filter(|c| self.records.version_at(c.index) < first_lock).or(f.before_locks);
        f.open = None;
    }

    /// The age of this replica, or of a key that has a write lock with the version `lock`.
    pub(super) fn age(&mut self, ctx: &Context, lock: Option<Index>) -> Option<Duration> {
        self.conclude_check(ctx);
        let alone = self.log.decided_bound(&ctx.process, &[(ctx.me.id, self.log.votes_end())]);
        let now = alone.map(|index| Confirmation { index, at: ctx.now });
        let mut newest_first =
            [now, self.freshness.latest, self.freshness.before_locks].into_iter().flatten();
        let valid = newest_first.find(|c| lock.is_none_or(|lock| self.records.version_at(c.index) < lock))?;
        Some(ctx.now.since(valid.at))
    }
}

/// Schedules the checks of one node.
#[derive(Debug, Default)]
pub(crate) struct FreshnessChecks {
    next: Option<Time>,
    last: Time,
}

impl FreshnessChecks {
    /// Brings the next check forward if the replica of a partition has no age yet.
    pub(crate) fn on_partition_changed(&mut self, ctx: &Context, replicas: &Replicas, id: PartitionId) {
        if replicas.get(id).is_some_and(|p| p.freshness.latest.is_none() && p.log.is_member(&ctx.process)) {
            // A check replaces the previous one, whose replies need time to arrive while a ring is busy forming.
            let interval = ctx.config.freshness_interval;
            let soon = (ctx.now + interval / FIRST_CHECK_DIVISOR).max(self.last + interval / 2);
            self.next = Some(self.next.map_or(soon, |at| at.min(soon)));
        }
    }

    pub(crate) fn handle_timeout(&mut self, ctx: &mut Context, replicas: &mut Replicas) {
        if replicas.is_empty() || ctx.config.peer_protocol_max < 3 {
            self.next = None;
        } else if self.next.is_none_or(|at| at <= ctx.now) {
            (self.last, self.next) = (ctx.now, Some(ctx.now + ctx.config.freshness_interval));
            send_check(ctx, replicas);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.next
    }
}

fn send_check(ctx: &mut Context, replicas: &mut Replicas) {
    let check_id = ctx.next_id();
    let mut peers: BTreeMap<NodeId, NodeRef> = BTreeMap::new();
    for id in ctx.partitions.all() {
        let Some(p) = replicas.get_mut(id).filter(|p| p.log.is_member(&ctx.process)) else { continue };
        p.conclude_check(ctx);
        p.freshness.open = Some((check_id, ctx.now));
        p.freshness.reports.clear();
        p.freshness.reports.push((ctx.me.id, p.log.votes_end()));
        peers.extend(p.log.members().nodes.iter().map(|n| (n.id, *n)));
    }
    for peer in peers.into_values() {
        if super::can_ask(ctx, peer.id) {
            ctx.send(peer, Message::FreshnessCheck { check_id });
        }
    }
}

/// Reports where this node's votes end, in the partitions of which `from` is a member.
pub(crate) fn on_check(ctx: &mut Context, replicas: &Replicas, from: NodeRef, check_id: u64) {
    let shared = replicas.iter().filter(|p| p.log.members().contains(from.id));
    let votes_ends = shared.map(|p| (p.id, p.log.votes_end())).collect();
    ctx.send(from, Message::FreshnessCheckReply { check_id, votes_ends });
}

/// Records a peer's reports. They are evaluated when an age is needed, and before the next check.
pub(crate) fn on_check_reply(
    replicas: &mut Replicas,
    from: NodeId,
    check_id: u64,
    votes_ends: &[(PartitionId, Index)],
) {
    for (id, end) in votes_ends {
        let Some(f) = replicas.get_mut(*id).map(|p| &mut p.freshness) else { continue };
        if f.open.is_some_and(|(open, _)| open == check_id) && f.reports.iter().all(|r| r.0 != from) {
            f.reports.push((from, *end));
        }
    }
}
