//! A leader's answer to the read of a commit's point, and the points for which it keeps commit ids longer.
//!
//! A partition applies a commit at most once by recording its id, but forgets ids after a retention time. A
//! commit therefore carries a point. If no id after the point is forgotten, a missing id proves that the
//! commit is new (`docs/design/commits.md`). A large commit can take longer to send than ids are kept, so its
//! client asks the leader to postpone forgetting.
//!
//! A read that reserves keys waits for its transaction's turn (`reservations`). `TurnRead` is that waiting
//! read: of one plain key, or of a point that reserves keys of a collection.
//!
//! A postponement is only a hint in the leader's memory. If it is lost, a late commit gets an unknown
//! outcome.

use super::blocked::KeyRead;
use super::{AttemptCaller, Partition};
use crate::context::Context;
use core::time::Duration;
use messages::message::AttemptResult;
use paxos::Index;
use ring::Time;
use std::collections::VecDeque;
use store::Key;

/// A point is kept for at most this many further retention times.
const EXTRA_RETENTIONS_MAX: u32 = 10;
/// Each postponement is extended by the retention time divided by this. It then also covers the points that
/// are read soon after it, which keeps the list short.
const GRANULARITY_DIVISOR: u32 = 4;

/// A read of a point that has reserved keys of a collection.
#[derive(Clone, Debug)]
pub(super) struct ItemTurn {
    /// The names that its keys have in the leader's table of reservations, in order.
    pub(super) names: Vec<Key>,
    /// When its transaction began, on a logical clock. The older transaction has its turn first.
    pub(super) started_us: u64,
    /// How much longer than usual the ids after the point are to be kept.
    pub(super) extra_retention: Duration,
}

/// A read for which a quorum has confirmed this leader, and which is answered when its transaction has its
/// turn.
#[derive(Debug)]
pub(super) enum TurnRead {
    Key(KeyRead),
    Items(Box<ItemTurn>),
}

impl TurnRead {
    /// The names of its reservations.
    pub(super) fn names(&self) -> &[Key] {
        match self {
            TurnRead::Key(read) => core::slice::from_ref(&read.key),
            TurnRead::Items(turn) => &turn.names,
        }
    }

    pub(super) fn started_us(&self) -> u64 {
        match self {
            TurnRead::Key(read) => read.started_us.unwrap_or_default(),
            TurnRead::Items(turn) => turn.started_us,
        }
    }
}

/// The commit ids that were recorded after `version` are kept until `until`. That is in running time, which
/// leaves out stalls.
#[derive(Debug)]
struct KeptPoint {
    until: Time,
    version: Index,
}

/// The postponements, in ascending order of both time and version.
#[derive(Debug, Default)]
pub(super) struct KeptPoints(VecDeque<KeptPoint>);

impl Partition {
    /// Answers a read of a point, once a quorum has confirmed this leader. Postpones forgetting if
    /// `extra_retention` asks for it.
    pub(super) fn answer_point(
        &mut self,
        ctx: &mut Context,
        caller: AttemptCaller,
        extra_retention: Duration,
    ) {
        let point = self.records.read_point(self.log.chosen());
        let retention = ctx.config.commit_id_retention;
        if !extra_retention.is_zero() {
            let kept = &mut self.pending.kept_points.0;
            while kept.pop_front_if(|oldest| oldest.until <= ctx.running_time).is_some() {}
            let until = ctx.running_time + retention + extra_retention.min(retention * EXTRA_RETENTIONS_MAX);
            // An earlier point that is kept for long enough covers this one too.
            if kept.back().is_none_or(|latest| latest.until < until) {
                kept.push_back(KeptPoint {
                    until: until + retention / GRANULARITY_DIVISOR,
                    version: point.version,
                });
            }
        }
        caller.respond(ctx, AttemptResult::Point(point));
    }

    /// Whether `txn::recovery` has to look at this partition. That is so if it has key locks, commit ids that
    /// no timer will forget, or decisions of committed transactions whose coordinator is gone (*orphans*).
    #[inline]
    pub(crate) fn needs_survey(&self) -> bool {
        !self.records.has_no_locks()
            || (!self.pending.has_id_timer && self.records.commit_ids_len() > 0)
            || (self.records.decisions_len() > 0 && self.records.orphaned_decisions().next().is_some())
    }

    /// Notes whether the timer that forgets commit ids is running.
    pub(crate) fn set_id_timer(&mut self, is_running: bool) {
        self.pending.has_id_timer = is_running;
    }

    /// The version after which no id should be forgotten now, because a large commit may be on its way.
    pub(crate) fn kept_point(&self, ctx: &Context) -> Option<Index> {
        let mut kept = self.pending.kept_points.0.iter();
        kept.find(|point| point.until > ctx.running_time).map(|point| point.version)
    }
}
