//! A coordinator's part in reservations: it gives a retried transaction its turn, and tells the leaders when
//! that ends.
//!
//! A transaction's age is its start time by the *coordinators' clock*, a Lamport clock that runs with each
//! node's time.
//!
//! A client has no locks between its reads and its commit, so on a hot key it could conflict again and again.
//! After a conflict, its reads therefore reserve their keys. Each key's leader queues the reserving
//! transactions by age, oldest first. A transaction's turn begins when its read is answered, and the writes
//! of younger transactions wait until the turn ends. A reservation is only a hint: the commit still compares
//! versions (`docs/design/transactions.md`).
//!
//! For example, T reads `a`, and its commit conflicts because U has written `a`. T starts again, and this
//! time its read reserves `a`. A write of `a` by a younger transaction now waits at the leader, until T has
//! committed and `release` has ended T's turn.
//!
//! Invariant: once a call has reserved keys, the later calls with the same log keep its age.

use crate::context::Context;
use crate::gateway::Gateway;
use core::time::Duration;
use messages::api::TxRequest;
use messages::message::Message;
use messages::tx::{Pace, Turn, TurnEnd};
use ring::{NodeRef, PartitionId};
use std::collections::BTreeMap;
use store::Key;
use store::key::LISTING_FLAG;
use store::transaction::once::CollectionPart;

/// The *head start*: for each of its keys, a transaction counts as older by this time plus a round trip. It
/// thereby precedes the smaller commits that are under way.
const HEAD_START: Duration = Duration::from_millis(3);
/// The time in which a client is expected to commit, and the further time for each key.
const TURN_DURATION: Duration = Duration::from_millis(200);
const TURN_DURATION_PER_KEY: Duration = Duration::from_millis(1);
/// A turn also allows for this many rounds of replication, each a round trip and a disk sync. It includes the
/// wait for the transaction's other keys, during which a few other transactions commit.
const TURN_ROUNDS: u32 = 16;
/// It also lasts for this many times the transaction's last run, which shows how slow its client and the
/// nodes are.
const TURN_RUNS: u32 = 2;
/// A range of plain keys counts as this many keys, so that its head start exceeds that of any commit.
const KEYS_PER_RANGE: usize = 16;

/// A range of plain keys lies in all partitions, so the transactions that list one queue under the name of
/// this hidden collection, in its partition. No client can have a collection of this name.
pub(super) fn range_queues() -> Key {
    Key::new(LISTING_FLAG)
}

/// The turn of a call, or `None` if it reserves no keys. `clock_us` is its arrival by the coordinators'
/// clock.
pub(super) fn turn(ctx: &Context, request: &TxRequest, clock_us: u64) -> Option<Turn> {
    if request.reserved_keys.is_empty() && request.reserved_prefixes.is_empty() {
        return None;
    }
    let keys = request.keys_len() + KEYS_PER_RANGE * request.reserved_prefixes.len();
    let turn = new_turn(ctx, keys, request.conflicts, request.pace, clock_us);
    Some(Turn { started_us: request.log.trailer.started_us.unwrap_or(turn.started_us), ..turn })
}

/// The `Turn` that a transaction with this many keys and conflicts asks for in its first reservation: its
/// age, which is its place in the queues, and the time after which a leader ends the turn by itself.
pub(super) fn new_turn(ctx: &Context, keys: usize, conflicts: u32, pace: Pace, clock_us: u64) -> Turn {
    let keys = u32::try_from(keys).unwrap_or(u32::MAX);
    // Each key earns one head start after 1 or 2 conflicts, two after 3 conflicts, and so on. The second
    // conflict earns nothing, because being overtaken is enough to cause it. If it did, each overtaken
    // transaction would overtake others in turn.
    let factor = conflicts.saturating_sub(1).max(1).saturating_mul(keys);
    // `distance` is the round trip within which this node reaches half of the ring. The cap bounds how much
    // older than its arrival a transaction can seem.
    let head_start = (HEAD_START + ctx.distance()).saturating_mul(factor).min(ctx.config.lock_age_max / 2);
    let started_us = clock_us.saturating_sub(u64::try_from(head_start.as_micros()).unwrap_or(0));
    // Only a durable node has a journal, which measures the syncs of its write-ahead log.
    let round = ctx.distance() + ctx.journal.as_ref().map_or(Duration::ZERO, |journal| journal.sync_latency);
    let estimate = TURN_DURATION + TURN_DURATION_PER_KEY * keys + round * TURN_ROUNDS;
    let duration =
        estimate.min(ctx.config.lock_age_max) + Duration::from_millis(pace.last_run_ms.into()) * TURN_RUNS;
    Turn { started_us, clock_us, duration_ms: u64::try_from(duration.as_millis()).unwrap_or(u64::MAX) }
}

/// Ends the reservations of a transaction, if it has any. They expire at a leader that this does not reach.
pub(super) fn release(ctx: &mut Context, gateway: &Gateway, request: &TxRequest, turn: Option<Turn>) {
    // A transaction can have two sets of reservations, each under its own start time. Keys in a collection
    // were reserved when the client fetched its point (see `points`). The point has the start time of those.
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
    if request.log.has_ranges() || !request.reserved_prefixes.is_empty() {
        let end = if request.may_write() { TurnEnd::Writer } else { TurnEnd::Reader };
        ends.insert(ctx.partition(&range_queues()), end);
        // Every node has reserved the ranges. A message without partitions ends only those reservations.
        for node in ctx.members.in_ring().map(|member| member.node).collect::<Vec<_>>() {
            ctx.send(node, Message::EndTurn { started_us, partitions: Vec::new() });
        }
    }
    end_turn(ctx, gateway, started_us, ends);
}

/// Tells the leaders that the transaction with this start time has ended its turn. After a `Reader`, a leader
/// lets more turns run at once, since readers do not conflict. After a `Writer`, it goes back to one at a
/// time.
pub(super) fn end_turn(
    ctx: &mut Context,
    gateway: &Gateway,
    started_us: u64,
    ends: BTreeMap<PartitionId, TurnEnd>,
) {
    let mut by_leader: BTreeMap<NodeRef, Vec<(PartitionId, TurnEnd)>> = BTreeMap::new();
    for (id, end) in ends {
        // The claimant is the member that says by gossip that it leads the partition.
        if let Some(leader) = gateway.cached_leader(id).or_else(|| ctx.claimant(id)) {
            by_leader.entry(leader).or_default().push((id, end));
        }
    }
    for (leader, partitions) in by_leader {
        ctx.send(leader, Message::EndTurn { started_us, partitions });
    }
}
