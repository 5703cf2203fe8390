//! Feeds a collection into the hash by which replicas check that they are equal. [`crate::digest`] calls the
//! three functions here: for the collection's totals, its leases, and the versions of its keys.
//!
//! The cursor `from` names the item at which a slice begins. `to.item` takes an item's key, three numbers
//! that order the items of one key (`from.id` in a cursor), its numeric fields and its value. It returns
//! `SliceEnd` when the slice is full. `to.skip` hashes nothing, but counts what was passed over, which bounds
//! the work of a slice.
//!
//! State that may differ between healthy replicas must be left out. Nodes of different releases compare their
//! hashes, so a newer field is hashed only where it is set.

use super::{Collection, LeaseId};
use crate::digest_writer::{DigestCursor, DigestWriter, SliceEnd};
use core::ops::Bound;

/// The number by which a cursor names a lease. It is unsigned, and flipping the sign bit keeps the order of
/// the IDs.
fn number_of(lease: LeaseId) -> u64 {
    (lease.0 ^ i64::MIN).cast_unsigned()
}

fn lease_of(number: u64) -> LeaseId {
    LeaseId(number.cast_signed() ^ i64::MIN)
}

impl Collection {
    /// Writes one item with the collection's number of keys, its revision and its quotas.
    pub(crate) fn digest_header(&self, _: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        // Replicas drop an emptied collection at different times.
        if self.is_empty() && !self.quota.is_set() {
            return to.skip();
        }
        // For the same reason, they may have different revisions for one that has stayed empty.
        let revision = if self.is_empty() { 0 } else { self.revision };
        let quota_bytes = self.quota.bytes.unwrap_or(u64::MAX);
        let fields = [ring::to_u64(self.len()), revision, quota_bytes, self.quota.keys.unwrap_or(0)];
        // Earlier releases have no quota in keys, and hash only the first three fields.
        let fields = if self.quota.keys.is_some() { &fields } else { &fields[..3] };
        to.item(b"", [0; 3], fields, b"")
    }

    /// Writes one item for each lease, in the order of their IDs.
    pub(crate) fn digest_leases(&self, from: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        for (id, lease) in self.leases.range(lease_of(from.id[0])..) {
            let fields = [lease.granted, lease.ttl_s, lease.remaining_ms.unwrap_or(u64::MAX), 1];
            // The fourth field marks a lease that ends with its keys. Earlier releases hash only the first
            // three.
            let fields = if lease.ends_with_keys { &fields } else { &fields[..3] };
            to.item(b"", [number_of(*id), 0, 0], fields, b"")?;
        }
        Ok(())
    }

    /// Writes, for each key, its version at the compaction revision and every later one.
    pub(crate) fn digest_versions(&self, from: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        for (key, history) in self.histories.iter_from(Bound::Included(&from.key)) {
            // Replicas free the compacted versions at different times, and also a tombstone at the compaction
            // revision. So a key that is absent at that revision starts with the next one.
            let mut first_revision = match history.live_at(self.compacted) {
                Some(version) => version.mod_revision,
                None => self.compacted.saturating_add(1),
            };
            // The key has only versions that wait to be freed, so the loop below writes nothing.
            if history.last().mod_revision < first_revision {
                to.skip()?;
            }
            // The last slice may have ended among the versions of this key.
            if *key == from.key {
                first_revision = first_revision.max(from.id[0]);
            }
            for version in history.since(first_revision) {
                let fields =
                    [version.create_revision, version.version.into(), version.lease.0.cast_unsigned()];
                let value = version.value.as_ref().map_or(&[][..], |value| value.as_bytes());
                to.item(key.as_bytes(), [version.mod_revision, 0, 0], &fields, value)?;
            }
        }
        Ok(())
    }
}
