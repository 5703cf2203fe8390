//! Detects that a node has started with a release or security settings that its ring rejects.
//!
//! Such a node must neither create a ring nor become ready. Suppose that a rolling restart gives a
//! memory-only node the wrong certificate. The node has forgotten its ring, and the ring cannot connect to
//! it. If it became ready in a new ring, the restart would go on to the other nodes, and lose all data.
//!
//! Invariants:
//! 1. A node is locked out if a handshake fails within `QUIET_AFTER` of its start. It stays so until none has
//!    failed for that long.
//! 2. Later failures are ignored, because any host can cause one, and they must not affect a running node.

use core::time::Duration;
use tokio::time::Instant;

/// A ring probes the address of a lost member several times within this period.
const QUIET_AFTER: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) struct Lockout {
    ends_at: Instant,
    /// Why the last handshake before `ends_at` has failed, if any has.
    cause: Option<String>,
}

impl Lockout {
    pub(super) fn new(now: Instant) -> Lockout {
        Lockout { ends_at: now + QUIET_AFTER, cause: None }
    }

    pub(super) fn record(&mut self, now: Instant, cause: String) {
        if now < self.ends_at {
            self.ends_at = now + QUIET_AFTER;
            self.cause = Some(cause);
        }
    }

    pub(super) fn cause(&self, now: Instant) -> Option<String> {
        if now < self.ends_at { self.cause.clone() } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_that_have_lasted_since_the_start_count() {
        let start = Instant::now();
        let (mut lockout, at) = (Lockout::new(start), |seconds| start + Duration::from_secs(seconds));
        assert_eq!(lockout.cause(start), None);
        for (seconds, counts) in [(1, true), (5, true), (9, true), (20, false), (21, false)] {
            lockout.record(at(seconds), "refused".to_owned());
            assert_eq!(lockout.cause(at(seconds)).is_some(), counts, "{seconds}");
        }
    }
}
