//! Serves a client's request for a point, which the client needs before it sends a transaction's commit.
//!
//! The gateway calls `check`, sends the result of `operation` to the leader of the partition that will decide
//! the commit, and turns its answer into a `reply`.
//!
//! A point is a position that this partition's log has reached before the commit is first sent. A partition
//! recognises a repeated commit by its id, but forgets old ids. With the point 500, the id can only be
//! recorded after 500. So if the partition has forgotten only ids up to 400, a missing id proves that the
//! commit is new (`docs/design/commits.md`).
//!
//! After a conflict in a collection, the request also reserves the transaction's keys, so that the retry does
//! not conflict again. It then queues at each key, and the leader answers when it is this transaction's turn
//! at all of them (see `reservations`). The queues are ordered by the transactions' start times, so in this
//! file a transaction's *place* is its start time.
//!
//! The two constants below are estimates. If one is wrong, the partition may forget ids beyond a point that
//! is still in use. The outcome of such a commit can then stay unknown, but it is never applied twice.

use super::reservations;
use crate::context::Context;
use crate::gateway::{Gateway, GatewayOp, OperationResult, limits};
use core::time::Duration;
use messages::api::{Failure, Reply};
use messages::commit::{ANY_SUFFIX, CommitPoint, ItemReservation, PointRead, PointRequest};
use messages::message::{AttemptResult, Rejection};
use messages::tx::TurnEnd;
use ring::PartitionId;
use store::Key;

/// Clients use a point for new commits during this fraction of the time for which ids are kept. The rest of
/// that time is for repeating those commits.
const LIFETIME_DIVISOR: u32 = 6;
/// A large commit is expected to arrive at this rate, which is half of that of the slowest supported link.
const COMMIT_BYTES_PER_MS: u64 = 128;

/// For how long clients should use a point for new commits.
pub(super) fn lifetime(ctx: &Context) -> Duration {
    ctx.config.commit_id_retention / LIFETIME_DIVISOR
}

/// The reason to reject a request for a point, if there is one.
pub(crate) fn check(ctx: &Context, request: &PointRequest) -> Option<Failure> {
    let config = &ctx.config;
    // `decider` is the key, or the name of the collection, whose partition will decide the commit.
    if let Some(failure) = limits::check(config, &request.decider, None) {
        return Some(failure);
    }
    let keys = request.reserved_keys.len() + request.reserved_prefixes.len();
    if keys > config.transaction_keys_max {
        return Some(Failure::TooManyKeys { keys, keys_max: config.transaction_keys_max });
    }
    let mut names = request.reserved_keys.iter().chain(&request.reserved_prefixes);
    names.find_map(|key| limits::key_too_long(config, key))
}

/// The operation that reads the point, and the place in the queues if it reserves keys.
pub(crate) fn operation(ctx: &mut Context, request: PointRequest) -> (GatewayOp, Option<u64>) {
    let PointRequest {
        decider,
        is_collection,
        commit_bytes,
        conflicts,
        mut reserved_keys,
        reserved_prefixes,
        place,
        pace,
    } = request;
    // A prefix is reserved like a key, under a name that ends with a byte which no UTF-8 key has.
    let name_of = |prefix: &Key| Key::new(&[prefix.as_bytes(), &[ANY_SUFFIX]].concat());
    reserved_keys.extend(reserved_prefixes.iter().map(name_of));
    let mut reservation = None;
    // Only a collection's keys are reserved here. Keys outside collections are reserved by the transaction's
    // reads.
    if is_collection && conflicts > 0 && !reserved_keys.is_empty() {
        let clock_us = ctx.tx_clock.next_us(ctx.now);
        let mut turn = reservations::new_turn(ctx, reserved_keys.len(), conflicts, pace, clock_us);
        // A client whose last request has timed out in the queue continues from its place.
        turn.started_us = place.unwrap_or(turn.started_us);
        reservation = Some(ItemReservation { collection: decider, keys: reserved_keys, turn });
    }
    let started_us = reservation.as_ref().map(|reservation| reservation.turn.started_us);
    // The leader postpones forgetting ids by the time that the commit may take to arrive.
    let extra_retention = Duration::from_millis(commit_bytes / COMMIT_BYTES_PER_MS);
    (GatewayOp::Point(Box::new(PointRead { extra_retention, reservation })), started_us)
}

/// The reply to the client. `started_us` is the place that `operation` has returned.
pub(crate) fn reply(
    ctx: &mut Context,
    gateway: &Gateway,
    partition: PartitionId,
    started_us: Option<u64>,
    result: &OperationResult,
) -> Reply {
    // The request has not got its turn in time.
    if let Some(place) = started_us
        && *result == OperationResult::Rejected(Rejection::Locked)
    {
        // The client may not return, so its reservations must not hold up the queue meanwhile. It ends its
        // turn as a `Reader`, because it has written nothing.
        reservations::end_turn(ctx, gateway, place, [(partition, TurnEnd::Reader)].into());
        return Reply::Failed(Failure::Queued { place });
    }
    match (result, ctx.ring) {
        (&OperationResult::Answered(AttemptResult::Point(position)), Some(ring)) => Reply::Point {
            point: Box::new(CommitPoint { ring, partition, position, started_us }),
            lifetime: lifetime(ctx),
        },
        _ => Reply::Failed(super::results::not_applied(result)),
    }
}
