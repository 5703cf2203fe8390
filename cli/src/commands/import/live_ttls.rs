//! The TTLs that the keys of a backup currently have in the ring.
//!
//! `import --delete` resets keys to their state in a backup. It must write a key whose TTL differs even if
//! the value is equal, but reading a value does not return its TTL. So the *preview*, which lists the ring's
//! keys before anything is written, collects the TTLs here.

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

/// The keys of the backup that had a TTL or a lease in the ring during the preview.
pub(super) struct LiveTtls {
    began: Instant,
    /// The version that each of them had.
    versions: KeyVersions,
    /// For the plain keys among them, the time from `began` to their expiry.
    deadlines_ms: KeyVersions,
    /// With `--restart-ttls`, a record has its whole TTL. A key that has less time left then counts as equal.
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
    /// Whether the key of a record expires in the ring at another time than the record says. `version` is the
    /// key's current one. If the preview saw another version, the key counts as having no TTL.
    pub(super) fn differs(&self, record: &Record, version: u64) -> bool {
        let expires = self.versions.get(&record.key) == Some(version);
        // A record without a TTL differs from any key that expires.
        let Some(saved) = record.ttl else { return expires };
        // The record has a TTL, and the key has none, or a lease whose end is not known.
        let Some(deadline_ms) = self.deadlines_ms.get(&record.key).filter(|_| expires) else { return true };
        let live = Duration::from_millis(deadline_ms).saturating_sub(self.began.elapsed());
        live.abs_diff(saved) > TOLERANCE && (live > saved || !self.restarts_ttls)
    }
}
