//! Decides how much of the time between two inputs counts towards TTLs and leases.
//!
//! The node has no clock of its own: each input, or call, brings the current time, and
//! `DhtNode::advance_clock` passes the elapsed interval to `Stalls::credit`. The sum of the time that counts
//! is the node's running time.
//!
//! A call is *late* if it comes long after the node's timer was due. The node has then either been stalled,
//! or its clock has jumped. It cannot tell which, and after a jump no real time need have passed.
//!
//! Invariants:
//! 1. An interval that ends with a late call counts for nothing, so a jump never shortens a TTL.
//! 2. The exception is a node that misses even a 1 ms timer several times in a row. That is overload, not a
//!    jump, and each further interval counts for `OVERLOAD_CREDIT`, because otherwise nothing would ever
//!    expire there.

use core::time::Duration;
use ring::Time;

/// A call that comes this much after its timer is late.
pub(crate) const LATE_AFTER: Duration = Duration::from_millis(200);
/// After a late call the node sets a timer this short, to find out whether it runs on time again.
const PROBE_AFTER: Duration = Duration::from_millis(1);
/// More consecutive late calls than this are overload.
const JUMPS_MAX: u32 = 3;
/// What a late interval counts for under overload.
const OVERLOAD_CREDIT: Duration = Duration::from_millis(50);

/// The current run of late calls.
#[derive(Debug, Default)]
pub(crate) struct Stalls {
    late_calls: u32,
    /// When the short timer after the last late call is due.
    probe: Option<Time>,
}

impl Stalls {
    /// The part of `passed`, the interval that ends at `now`, that counts.
    pub(crate) fn credit(&mut self, now: Time, passed: Duration, is_late: bool) -> Duration {
        if !is_late {
            // Only a probe timer that was met in time ends the run of late calls. An input before it is due
            // proves nothing.
            if self.probe.is_some_and(|at| at <= now) {
                *self = Stalls::default();
            }
            return passed;
        }
        self.late_calls = self.late_calls.saturating_add(1);
        self.probe = Some(now + PROBE_AFTER);
        if self.late_calls > JUMPS_MAX { OVERLOAD_CREDIT } else { Duration::ZERO }
    }

    pub(crate) fn next_timeout(&self) -> Option<Time> {
        self.probe
    }
}
