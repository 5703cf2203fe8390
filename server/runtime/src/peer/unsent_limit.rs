//! How many unsent bytes a socket may hold (`TCP_NOTSENT_LOWAT`).
//!
//! TCP decides what is in flight. Whatever waits in the socket beyond that delays every later message, so it
//! should be just enough to keep the link busy until this thread writes again. The kernel wakes the writer at
//! half the limit.

use core::time::Duration;

const BYTES_MIN: usize = 16 << 10;
const BYTES_MAX: usize = 512 << 10;
/// How long a full socket should take to have room again.
const WAIT_TARGET: Duration = Duration::from_millis(15);
/// A socket that takes this many times the limit without blocking has a fast link.
const BURST_FACTOR: usize = 8;

/// The limit of one socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnsentLimit(usize);

impl UnsentLimit {
    pub(super) const INITIAL: UnsentLimit = UnsentLimit(2 * BYTES_MIN);

    pub(super) fn bytes(self) -> usize {
        self.0
    }

    /// The size of a fragment.
    pub(super) fn fragment_bytes(self) -> usize {
        self.0 / 4
    }

    /// The new limit after the socket has taken `written_bytes` at once. `waited` is how long it had been
    /// full before that; `None` if it was not full.
    pub(super) fn adapted(self, written_bytes: usize, waited: Option<Duration>) -> UnsentLimit {
        let bytes = match waited {
            Some(waited) if waited > WAIT_TARGET * 16 => self.0 / 4,
            // The socket took more than the limit, so it had run empty, and the link was idle.
            Some(_) if written_bytes > self.0 => self.0 * 3 / 2,
            Some(waited) if waited > WAIT_TARGET => self.0 * 3 / 4,
            None if written_bytes >= BURST_FACTOR * self.0 => self.0 * 2,
            Some(_) | None => self.0,
        };
        UnsentLimit(bytes.clamp(BYTES_MIN, BYTES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit on a link of this rate, whose writer wakes this late.
    fn settled(from: usize, bytes_per_ms: usize, late_ms: usize) -> usize {
        let step = |limit: UnsentLimit, _| {
            let written = (limit.0 / 2 + late_ms * bytes_per_ms).min(limit.0 + limit.fragment_bytes());
            let waited_ms = ring::to_u64(limit.0 / 2 / bytes_per_ms + late_ms);
            limit.adapted(written, Some(Duration::from_millis(waited_ms)))
        };
        (0..20).fold(UnsentLimit(from), step).0
    }

    #[test]
    fn the_limit_shrinks_on_a_slow_link_and_covers_the_writers_delay_on_a_fast_one() {
        assert_eq!(settled(BYTES_MAX, 250, 1), BYTES_MIN);
        assert!((125_000..250_000).contains(&settled(BYTES_MIN, 12_500, 5)));
    }
}
