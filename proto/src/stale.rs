//! The limit and the age of a stale read on the wire.

use crate::v1::{StaleRead, Staleness};
use core::time::Duration;

/// The name of the error metadata that marks "not found" as the answer to a stale read.
pub const STALE_METADATA: &str = "stale";
/// The name of the error metadata with the age of that answer, if it is known.
pub const AGE_METADATA: &str = "age_milliseconds";

impl StaleRead {
    /// A stale read with this limit, rounded down.
    pub fn within(age_max: Option<Duration>) -> StaleRead {
        StaleRead {
            max_age_milliseconds: age_max.map(|max| u64::try_from(max.as_millis()).unwrap_or(u64::MAX)),
        }
    }

    /// The limit on the age. `None` accepts any age.
    pub fn age_max(self) -> Option<Duration> {
        self.max_age_milliseconds.map(Duration::from_millis)
    }
}

impl Staleness {
    /// The wire form of an age, rounded up.
    pub fn of(age: Option<Duration>) -> Staleness {
        Staleness {
            age_milliseconds: age.and_then(|age| u64::try_from(age.as_nanos().div_ceil(1_000_000)).ok()),
        }
    }

    /// The age, if it is known.
    pub fn age(self) -> Option<Duration> {
        self.age_milliseconds.map(Duration::from_millis)
    }
}
