//! A coordinator's part in reservations: it gives a retried transaction its turn, and tells the leaders when that ends.
//!
//! A client has no locks between its reads and its commit, so on a hot key it could conflict again and again. After a conflict,
//! its reads therefore *reserve* their keys. Each key's leader queues the reserving transactions by age, oldest first. A
//! transaction's *turn* begins when its read is answered, and the writes of younger transactions wait until the turn ends. A
//! reservation is only a hint: the commit still compares versions (`docs/design/transactions.md`).
//!
//! Invariant: all calls of one run have the age of its first reservation, which the client's log carries.

use crate::context::Context;
use crate::gateway::Gateway;
use core::time::Duration;
use messages::api::TxRequest;
use messages::message::Message;
use messages::tx::{Turn, TurnEnd};
use ring::{NodeRef, PartitionId};
use std::collections::BTreeMap;
use store::transaction::once::CollectionPart;

/// A transaction counts as older by this time and a round trip for each key, so that it precedes the smaller commits
/// that are under way.
const HEAD_START: Duration = Duration::from_millis(3);
/// The time in which a client is expected to commit, and the further time for each key.
const TURN_DURATION: Duration = Duration::from_millis(200);
const TURN_DURATION_PER_KEY: Duration = Duration::from_millis(1);
/// A turn includes the wait for the transaction's other keys, during which a few other transactions commit.
const TURN_ROUNDS: u32 = 16;

/// The turn of a call that reserves keys. `clock_us` is its arrival by the coordinators' clock.
pub(super) fn turn(ctx: &Context, request: &TxRequest, clock_us: u64) -> Option<Turn> {
    if request.reserved_keys.is_empty() {
        return None;
    }
    let turn = new_turn(ctx, request.keys_len(), request.conflicts, clock_us);
    Some(Turn { started_us: request.log.trailer.started_us.unwrap_or(turn.started_us), ..turn })
}

/// The turn of a transaction with this many keys and conflicts, which has reserved nothing so far.
pub(super) fn new_turn(ctx: &Context, keys: usize, conflicts: u32, clock_us: u64) -> Turn {
    let keys = u32::try_from(keys).unwrap_or(u32::MAX);
    // The head start grows only from the third conflict on. A transaction that overtakes others gives them
    // their second conflict, and if that earned a larger head start, they would overtake others in turn.
    let factor = conflicts.saturating_sub(1).max(1).saturating_mul(keys);
    let head_start = (HEAD_START + ctx.distance()).saturating_mul(factor).min(ctx.config.lock_age_max / 2);
    let started_us = clock_us.saturating_sub(u64::try_from(head_start.as_micros()).unwrap_or(0));
    let round = ctx.distance() + ctx.journal.as_ref().map_or(Duration::ZERO, |journal| journal.sync_latency);
    let duration = TURN_DURATION + TURN_DURATION_PER_KEY * keys + round * TURN_ROUNDS;
    Turn { started_us, clock_us, duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX) }
}

/// Ends the reservations of a transaction, if it has any. They expire at a leader that this does not reach.
pub(super) fn release(ctx: &mut Context, gateway: &Gateway, request: &TxRequest, turn: Option<Turn>) {
    // The keys of a collection were reserved with the request for the commit's point (see `points`), which has their age.
    if let Some(point) = request.once.as_ref().and_then(|once| once.point)
        && let Some(started_us) = point.started_us
    {
        let is_writer = request.collection().is_some_and(CollectionPart::may_write);
        let end = if is_writer { TurnEnd::Writer } else { TurnEnd::Reader };
        end_turn(ctx, gateway, started_us, [(point.partition, end)].into());
    }
    // Plain keys were reserved by an earlier call, whose age is in the log, or by this one.
    let started_us = request.log.trailer.started_us.or(turn.map(|turn| turn.started_us));
    let Some(started_us) = started_us else { return };
    // The second list overwrites the first, so one written key makes it a writer in that partition.
    let mut ends = BTreeMap::new();
    ends.extend(request.keys().map(|key| (ctx.partition(key), TurnEnd::Reader)));
    ends.extend(request.possible_writes().map(|key| (ctx.partition(key), TurnEnd::Writer)));
    end_turn(ctx, gateway, started_us, ends);
}

/// Tells the leaders that the transaction with this start time has ended its turn, and whether it was a writer in each
/// partition.
pub(super) fn end_turn(
    ctx: &mut Context,
    gateway: &Gateway,
    started_us: u64,
    ends: BTreeMap<PartitionId, TurnEnd>,
) {
    let mut by_leader: BTreeMap<NodeRef, Vec<(PartitionId, TurnEnd)>> = BTreeMap::new();
    for (id, end) in ends {
        if let Some(leader) = gateway.cached_leader(id).or_else(|| ctx.claimant(id)) {
            by_leader.entry(leader).or_default().push((id, end));
        }
    }
    for (leader, partitions) in by_leader {
        ctx.send(leader, Message::EndTurn { started_us, partitions });
    }
}
