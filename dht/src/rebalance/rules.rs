//! The tests by which the load balancer decides whether to move a replica (`shedding`) or a leadership
//! (`load`) from a *sender* node to a *receiver*.
//!
//! - `has_capacity`: the sender is short of memory, and *sheds* any replica to an emptier node.
//! - `evens_data`: memory is not short, but a partition has large collections. A collection can make its
//!   partition much larger or busier than the others.
//! - `evens_leaders`: the sender leads too many busy partitions. A partition's *rate* is the operations per
//!   second on its collections.
//!
//! A node's *share* is the used fraction of its memory for data, usually in thousandths (`per_mille`).
//!
//! Invariant: after a move the receiver is less loaded than the sender was before it, by a margin. Under a
//! constant load, moves therefore end.

use crate::config::Config;
use crate::context::Context;
use crate::partition::Partition;
use crate::rebalance::room::{MARGIN_PER_MILLE_MIN, REPLICA_ROOM_PER_MILLE};
use ring::Load;

/// The receiver of a replica stays at or below this share of the sender's data.
const REPLICA_RECEIVER_PERCENT_MAX: u128 = 90;
/// The same for a leadership and the sender's rate. The margin is smaller, because such a move copies no
/// data, and only the partition's other members can receive it.
const LEADER_RECEIVER_PERCENT_MAX: u128 = 95;
/// A partition counts towards its leader's load once its rate is the configured `busy_operations_per_second`
/// divided by this.
const COUNTED_RATE_DIVISOR: u64 = 5;
/// The usual margin of `has_capacity` is the share above which nodes shed, divided by this. By default that
/// is 60 % / 12 = 5 %.
const MARGIN_DIVISOR: u64 = 12;
/// The fractional bits of the fixed-point numbers that [`share_with`] returns.
const SHARE_BITS: u32 = 48;

/// Whether a node with this `load` may take `bytes` from a sender whose share is `sender_per_mille`. It has
/// to stay below that share by a margin.
///
/// In a nearly full cluster, no node is emptier by the usual margin. So the margin is at most a third of what
/// the sender has free, but at least 1 %, and the usual limit of 85 % for new replicas does not apply. For
/// example, a sender at 85 % may fill a receiver up to 80 %, and one at 97 % up to 96 %.
pub(super) fn has_capacity(config: &Config, load: Load, bytes: u64, sender_per_mille: u64) -> bool {
    let after = load.per_mille_with(bytes);
    let margin = config.shed_above_per_mille.div_ceil(MARGIN_DIVISOR);
    // A sender can be above 100 %, for example with a replica that it could not refuse. A receiver must not
    // follow it there.
    let sender_per_mille = sender_per_mille.min(1000);
    let narrow_margin = ((1000 - sender_per_mille) / 3).max(MARGIN_PER_MILLE_MIN);
    after.saturating_add(margin.min(narrow_margin)) <= sender_per_mille
}

/// The used share of a node's memory for data after adding `more_bytes`, finely enough for a nearly empty
/// node.
pub(super) fn share_with(load: Load, more_bytes: u64) -> u128 {
    let used = (u128::from(load.data_bytes) + u128::from(more_bytes)) << SHARE_BITS;
    // A huge limit is capped, so that each byte still changes the share.
    used / u128::from(load.data_bytes_max.clamp(1, 1 << SHARE_BITS))
}

/// Whether a partition's collections are large enough to be moved for the sake of even data. `factor` divides
/// the threshold: a move needs 1, and the test for moving back uses 2, so that a size near the threshold does
/// not cause moves back and forth.
pub(super) fn is_placed_by_size(ctx: &Context, p: &Partition, factor: usize) -> bool {
    let data_bytes = p.records.collections().iter().map(|(_, c)| c.data_bytes()).sum::<usize>();
    data_bytes.saturating_mul(factor) >= ctx.config.spread_bytes_min
}

/// Whether moving `bytes` evens out the data of two nodes, of which the receiver does not become short of
/// memory.
pub(super) fn evens_data(ctx: &Context, sender: Load, receiver: Load, bytes: u64) -> bool {
    share_with(receiver, bytes) * 100 <= share_with(sender, 0) * REPLICA_RECEIVER_PERCENT_MAX
        && receiver.per_mille_with(bytes) <= ctx.config.shed_above_per_mille.min(REPLICA_ROOM_PER_MILLE)
}

/// The rate from which a partition counts towards its leader's load.
pub(super) fn busy_rate(ctx: &Context) -> u64 {
    ctx.config.busy_operations_per_second.div_ceil(COUNTED_RATE_DIVISOR)
}

/// What a busy partition adds to [`Load::leader_load`].
pub(super) fn leader_load(rate: u64) -> u32 {
    u32::try_from(rate).unwrap_or(u32::MAX)
}

/// Whether moving the leadership of a partition with this rate evens out the leader loads of two nodes.
pub(super) fn evens_leaders(sender: u32, receiver: u32, rate: u64) -> bool {
    let (sender, after) = (u128::from(sender), u128::from(receiver) + u128::from(leader_load(rate)));
    // Rates fluctuate, so they need a margin.
    after * 100 <= sender * LEADER_RECEIVER_PERCENT_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_stays_below_its_sender_by_a_margin_that_narrows_in_a_nearly_full_ring() {
        // In thousandths: the sender's share, and the highest one of a receiver.
        let table = [
            (610, 560),
            (850, 800),
            (880, 840),
            (910, 880),
            (970, 960),
            (1000, 990),
            (1200, 990),
            (u64::MAX, 990),
        ];
        let empty = Load { data_bytes: 0, data_bytes_max: 1000, leader_load: 0 };
        for (sender, expected) in table {
            let highest = (0..2000).rfind(|bytes| has_capacity(&Config::default(), empty, *bytes, sender));
            assert_eq!(highest, Some(expected), "{sender}");
        }
    }

    #[test]
    fn a_node_that_has_reported_no_load_gets_no_offer() {
        assert!(!has_capacity(&Config::default(), Load::default(), 1, 1000));
    }

    #[test]
    fn shares_tell_single_bytes_apart_at_any_limit() {
        for data_bytes_max in [0, 1, 1 << 20, 1 << 40, u64::MAX] {
            let load = Load { data_bytes: 7, data_bytes_max, leader_load: 0 };
            assert!(share_with(load, 0) < share_with(load, 1), "{data_bytes_max}");
        }
    }
}
