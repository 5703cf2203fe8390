//! The age of a replica, which bounds how outdated a stale read from it can be.
//!
//! In a freshness check, the node asks the members for the highest index that may have been decided with
//! their votes. Once the replica has applied the log up to the reports of a quorum, it is *confirmed* as
//! current at the time when the check began. `stale::freshness` sends the checks, and lists the invariants.
//!
//! For example, a check begins at 10 s, and the three members report 40, 42 and 45. Once the replica has
//! applied entry 42, it is confirmed as of 10 s: no later entry had the votes of a quorum then. At 13 s, its
//! age is 3 s.

use super::Partition;
use crate::context::Context;
use core::time::Duration;
use paxos::Index;
use ring::{NodeId, Time};
use smallvec::SmallVec;

/// No entry after `index` was decided before `at`.
#[derive(Clone, Copy, Debug)]
struct Confirmation {
    index: Index,
    at: Time,
}

/// A check that has yet to confirm the replica.
#[derive(Clone, Copy, Debug)]
struct OpenCheck {
    id: u64,
    began: Time,
}

/// What the checks have shown about one replica.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    open: Option<OpenCheck>,
    /// The answers to the open check: each member, with the index at which its votes end.
    reports: SmallVec<(NodeId, Index), 3>,
    latest: Option<Confirmation>,
    /// An older confirmation, from before all of the replica's key locks. A lock's transaction may have
    /// committed in another partition at any time since, so a locked key is only as fresh as a confirmation
    /// from before its lock.
    before_locks: Option<Confirmation>,
}

impl Freshness {
    pub(crate) fn is_confirmed(&self) -> bool {
        self.latest.is_some()
    }

    pub(crate) fn has_open_check(&self) -> bool {
        self.open.is_some()
    }

    /// Replaces the open check.
    pub(crate) fn begin_check(&mut self, check_id: u64, now: Time) {
        self.open = Some(OpenCheck { id: check_id, began: now });
        self.reports.clear();
    }

    /// Records where a member's votes end, if that answers the open check.
    pub(crate) fn record(&mut self, check_id: u64, from: NodeId, votes_end: Index) {
        let answers_open_check = self.open.is_some_and(|check| check.id == check_id);
        if answers_open_check && self.reports.iter().all(|(member, _)| *member != from) {
            self.reports.push((from, votes_end));
        }
    }
}

impl Partition {
    /// Concludes the open check, if this replica has caught up with the reports of a quorum.
    pub(crate) fn conclude_check(&mut self, ctx: &Context) {
        let freshness = &mut self.freshness;
        let Some(check) = freshness.open else { return };
        let Some(index) = self.log.decided_bound(&ctx.process, &freshness.reports) else { return };
        // A lock has the version of the entry that took it, and `version_at` converts a log index into such a
        // version.
        let first_lock = self.records.locks().map(|(_, lock)| lock.version).min().unwrap_or(Index::MAX);
        let previous = freshness.latest.replace(Confirmation { index, at: check.began });
        // The replaced confirmation is kept if it precedes all locks. For example, the confirmations are at
        // the entries 40, 45 and 50, and entry 42 has locked a key. `before_locks` then stays at 40.
        if previous.is_some_and(|previous| self.records.version_at(previous.index) < first_lock) {
            freshness.before_locks = previous;
        }
        freshness.open = None;
    }

    /// The age of this replica, or of a key that has a write lock with the version `lock`. `None` if no
    /// confirmation covers it.
    pub(crate) fn age(&mut self, ctx: &Context, lock: Option<Index>) -> Option<Duration> {
        self.conclude_check(ctx);
        // If this node is a quorum by itself, it needs no check to know that its replica is current.
        let bound_if_alone = || self.log.decided_bound(&ctx.process, &[(ctx.me.id, self.log.votes_end())]);
        // A joined replica that does not lead cannot tell what it has voted for in the shared log.
        let knows_votes = self.log.shared_log().is_none() || self.log.is_leader();
        let immediate = if knows_votes { bound_if_alone() } else { None }
            .map(|index| Confirmation { index, at: ctx.now });
        let mut newest_first =
            [immediate, self.freshness.latest, self.freshness.before_locks].into_iter().flatten();
        let valid = newest_first.find(|confirmation| {
            lock.is_none_or(|lock| self.records.version_at(confirmation.index) < lock)
        })?;
        Some(ctx.now.since(valid.at))
    }
}
