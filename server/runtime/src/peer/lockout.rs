//! Detects a node whose release or security settings have kept it apart from other nodes ever since it started.
//!
//! A memory-only node does not know its former ring. If that ring cannot reclaim it, it must neither create another nor be ready,
//! because a rolling restart that went on would lose all data.
//! An inbound handshake therefore counts only if it may come from a member of a ring.
//!
//! Invariant: a failed handshake proves nothing about the other side, so one that begins after the node's start has no effect.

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
