//! Operator requests that involve several nodes.

pub(crate) mod forced_recovery;
pub(crate) mod inspection;
pub(crate) mod listing;
pub(crate) mod rates;
pub(crate) mod removal;
pub(crate) mod upgrade;

use crate::context::Context;
use core::time::Duration;
use ring::Time;

/// The round trips of a request to a member, including those of a new connection.
const ROUND_TRIPS: u32 = 4;

/// When to stop waiting for the members' replies, if `timeout` is enough on a local network.
fn deadline_after(ctx: &Context, timeout: Duration) -> Time {
    ctx.now + timeout + ctx.round_trip_max() * ROUND_TRIPS
}
