//! The TTLs that the keys of a backup have in the ring. A reset writes a key whose TTL differs, even if its
//! value is equal.

use super::key_versions::{KeyVersions, KeyVersionsBuilder};
use crate::transfer::Record;
use std::time::Duration;
use tokio::time::Instant;

/// Times of expiry that are this close count as equal, because both are measured over a network.
const TOLERANCE: Duration = Duration::from_secs(10);

/// Collects the keys of a [`LiveTtls`].
pub(super) struct LiveTtlsBuilder {
    began: Instant,
    versions: KeyVersionsBuilder,
    deadlines_ms: KeyVersionsBuilder,
}

/// The keys that expired in the ring at the preview.
pub(super) struct LiveTtls {
    began: Instant,
    versions: KeyVersions,
    /// For the plain keys among them, the time from `began` to their expiry.
    deadlines_ms: KeyVersions,
    /// Whether the records have full TTLs, so that less time is no difference.
    restarts_ttls: bool,
}

impl LiveTtlsBuilder {
    pub(super) fn new() -> LiveTtlsBuilder {
        let (versions, deadlines_ms) = Default::default();
        LiveTtlsBuilder { began: Instant::now(), versions, deadlines_ms }
    }

    /// Adds a key with a TTL that ends at `deadline`, or else with a lease.
    pub(super) fn add(&mut self, key: &[u8], version: u64, deadline: Option<Instant>) {
        self.versions.add(key, version);
        if let Some(deadline) = deadline {
            self.deadlines_ms
                .add(key, u64::try_from((deadline - self.began).as_millis()).unwrap_or(u64::MAX));
        }
    }

    pub(super) fn finish(self, restarts_ttls: bool) -> LiveTtls {
        let LiveTtlsBuilder { began, versions, deadlines_ms } = self;
        LiveTtls { began, versions: versions.finish(), deadlines_ms: deadlines_ms.finish(), restarts_ttls }
    }
}

impl LiveTtls {
    /// Whether a key that still has the version of the preview expires at another time than its record.
    pub(super) fn differs(&self, record: &Record, version: u64) -> bool {
        let expires = self.versions.get(&record.key) == Some(version);
        let Some(saved) = record.ttl else { return expires };
        let Some(deadline_ms) = self.deadlines_ms.get(&record.key).filter(|_| expires) else { return true };
        let live = Duration::from_millis(deadline_ms).saturating_sub(self.began.elapsed());
        live.abs_diff(saved) > TOLERANCE && (live > saved || !self.restarts_ttls)
    }
}
