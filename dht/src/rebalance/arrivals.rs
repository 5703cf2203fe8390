//! Holds back moves while nodes keep joining, because each of them changes the placement again.

use crate::context::Context;
use ring::Time;

/// The waits, as multiples of `rebalance_delay`: after a single join, after each further one, and in all.
const FIRST_WAIT: u32 = 5;
const NEXT_WAIT: u32 = 20;
const WAIT_MAX: u32 = 100;

/// The latest series of joins.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    /// The number of nodes in the placement at its last change.
    holders: usize,
    /// When the first node of the series joined, and when the latest one did.
    series: Option<(Time, Time)>,
    waits_until: Time,
}

impl Arrivals {
    /// Notices whether the placement has gained a node.
    pub(super) fn on_placement_change(&mut self, ctx: &Context) {
        let (holders, delay) = (ctx.hash_ring().len(), ctx.config.rebalance_delay);
        let has_grown = holders > self.holders;
        self.holders = holders;
        if !has_grown {
            return;
        }
        // A single join is the usual case, and waits only briefly. A second one soon after it suggests that more will follow.
        let (first, wait) = match self.series {
            Some((first, last)) if ctx.now.since(last) < delay * NEXT_WAIT => (first, NEXT_WAIT),
            Some(_) | None => (ctx.now, FIRST_WAIT),
        };
        self.series = Some((first, ctx.now));
        self.waits_until = (ctx.now + delay * wait).min(first + delay * WAIT_MAX);
    }

    /// Whether more nodes are expected.
    pub(super) fn are_expected(&self, now: Time) -> bool {
        now < self.waits_until
    }
}
