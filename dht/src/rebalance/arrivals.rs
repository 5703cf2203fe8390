//! Delays moving replicas between nodes while nodes keep joining, because each join changes the placement
//! again. The rebalancer asks `are_expected` before it starts a move.
//!
//! For example, with a `rebalance_delay` of 1 s, a join at 0 s delays moves until 5 s. A second join at 3 s
//! delays them until 23 s. However many follow, the series delays them until 100 s at most.

use crate::context::Context;
use ring::Time;

/// The waits, as multiples of `rebalance_delay`: after a single join, after each further one, and in all.
const FIRST_WAIT: u32 = 5;
const NEXT_WAIT: u32 = 20;
const WAIT_MAX: u32 = 100;

/// Joins that have followed each other closely.
#[derive(Clone, Copy, Debug)]
struct Series {
    first_join: Time,
    last_join: Time,
}

/// The latest series of joins.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// The number of nodes in the placement at its last change.
    holders: usize,
    series: Option<Series>,
    waits_until: Time,
}

impl Arrivals {
    /// Notices whether the placement has gained a node.
    pub(super) fn on_placement_change(&mut self, ctx: &Context) {
        let holders = ctx.hash_ring().len();
        let delay = ctx.config.rebalance_delay;
        let has_grown = holders > self.holders;
        self.holders = holders;
        if !has_grown {
            return;
        }
        // A single join is the usual case, and waits only briefly. A second one soon after it suggests that
        // more will follow.
        let (first_join, wait) = match self.series {
            Some(series) if ctx.now.since(series.last_join) < delay * NEXT_WAIT => {
                (series.first_join, NEXT_WAIT)
            }
            Some(_) | None => (ctx.now, FIRST_WAIT),
        };
        self.series = Some(Series { first_join, last_join: ctx.now });
        self.waits_until = (ctx.now + delay * wait).min(first_join + delay * WAIT_MAX);
    }

    /// Whether more nodes are expected.
    pub(super) fn are_expected(&self, now: Time) -> bool {
        now < self.waits_until
    }
}
