//! Timestamps that tolerate a wrong wall clock, clock steps and system suspend.
//!
//! Invariants:
//! 1. Moments keep their true order and distance, including suspended time, however the wall clock is set.
//! 2. Wall-clock times are derived from the current clock. Once it is corrected, so are all past times.

use std::sync::OnceLock;

/// Peers may report events from before this machine booted, so the origin is one year before boot.
const PRE_BOOT_OFFSET_MS: u64 = 365 * 86_400_000;

/// Milliseconds since one year before boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(u64);

impl Moment {
    /// This moment.
    pub fn now() -> Moment {
        Moment(PRE_BOOT_OFFSET_MS + u64::try_from(platform::uptime().as_millis()).unwrap_or(0))
    }

    /// The moment `milliseconds` earlier.
    pub fn before(self, milliseconds: u64) -> Moment {
        Moment(self.0.saturating_sub(milliseconds))
    }

    /// The milliseconds from this moment until now.
    pub(crate) fn age(self) -> u64 {
        self.until(Moment::now())
    }

    /// The milliseconds from this moment until a later one.
    pub fn until(self, later: Moment) -> u64 {
        later.0.saturating_sub(self.0)
    }

    /// Milliseconds since the origin that all moments share.
    pub(crate) fn monotonic_ms(self) -> u64 {
        self.0
    }

    /// Unix time in milliseconds, according to the current wall clock.
    pub fn unix_ms(self) -> u64 {
        platform::unix_ms().saturating_sub(self.age())
    }

    /// Unix time in milliseconds, with the clock offset fixed at first use: stable and monotonic.
    pub fn stable_unix_ms(self) -> u64 {
        static ORIGIN: OnceLock<u64> = OnceLock::new();
        ORIGIN.get_or_init(|| platform::unix_ms().saturating_sub(Moment::now().0)).saturating_add(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moments_timestamp_is_close_to_its_wall_clock_time() {
        let now = Moment::now();
        let then = now.before(60_000);
        assert!(then < now && then.until(now) == 60_000 && then.age() >= 60_000);
        assert!(
            platform::unix_ms().abs_diff(then.unix_ms()) < 61_000
                && platform::unix_ms().abs_diff(then.unix_ms()) >= 60_000
        );
        assert_eq!(now.stable_unix_ms() - then.stable_unix_ms(), 60_000);
        assert!(now.stable_unix_ms().abs_diff(platform::unix_ms()) < 1000);
    }
}
