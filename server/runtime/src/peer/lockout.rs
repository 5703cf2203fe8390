//! Detects that a node is locked out: ever since it started, its handshakes have failed because its release
//! or its security settings do not match those of other nodes.
//!
//! For example, a rolling restart gives a memory-only node the wrong certificate. The node does not remember
//! its ring, and the ring cannot connect to reclaim it. If the node created a new ring and became ready, the
//! restart would go on to the other nodes, and all data would be lost. So a node that is locked out does
//! neither. For this purpose, an inbound handshake counts only if it may come from a member of a ring.
//!
//! Invariant: a lockout begins only within `QUIET_AFTER` of the node's start, and ends for good once no
//! handshake has failed for that long. A failed handshake does not prove who the other side is, so later
//! failures must not affect a running node.

use core::time::Duration;
use tokio::time::Instant;

/// A ring probes the address of a lost member several times within this period.
const QUIET_AFTER: Duration = Duration::from_secs(5);

/// The unbroken series of failed handshakes since the start.
#[derive(Debug)]
pub(super) struct Lockout {
    ends_at: Instant,
    cause: Option<String>,
}

impl Lockout {
    pub(super) fn new(now: Instant) -> Lockout {
        Lockout { ends_at: now + QUIET_AFTER, cause: None }
    }

    pub(super) fn record(&mut self, now: Instant, cause: String) {
        if now < self.ends_at {
            *self = Lockout { cause: Some(cause), ..Lockout::new(now) };
        }
    }

    pub(super) fn cause(&self, now: Instant) -> Option<String> {
        self.cause.clone().filter(|_| now < self.ends_at)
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
