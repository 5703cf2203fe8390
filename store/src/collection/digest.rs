//! The items of a collection that replicas compare. [`crate::digest`] says what is left out.

use super::{Collection, LeaseId};
use crate::digest_writer::{DigestCursor, DigestWriter, SliceEnd};
use core::ops::Bound;

impl Collection {
    pub(crate) fn digest_header(&self, _: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        if self.is_empty() && !self.quota.is_set() {
            return to.skip();
        }
        let revision = if self.is_empty() { 0 } else { self.revision };
        let (quota_bytes, quota_keys) = (self.quota.bytes.unwrap_or(u64::MAX), self.quota.keys);
        let fields = [ring::to_u64(self.len()), revision, quota_bytes, quota_keys.unwrap_or(0)];
        // Earlier releases hash three fields.
        to.item(b"", [0; 3], if quota_keys.is_some() { &fields } else { &fields[..3] }, b"")
    }

    pub(crate) fn digest_leases(&self, from: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        // Flipping the sign bit keeps the order of the IDs.
        for (id, lease) in self.leases.range(LeaseId(from.id[0].cast_signed() ^ i64::MIN)..) {
            let fields = [lease.granted, lease.ttl_s, lease.remaining_ms.unwrap_or(u64::MAX), 1];
            // Earlier releases hash three fields.
            let fields = if lease.ends_with_keys { &fields } else { &fields[..3] };
            to.item(b"", [(id.0 ^ i64::MIN).cast_unsigned(), 0, 0], fields, b"")?;
        }
        Ok(())
    }

    /// Writes the state at the compaction revision, and every later version.
    pub(crate) fn digest_versions(&self, from: &DigestCursor, to: &mut DigestWriter) -> Result<(), SliceEnd> {
        for (key, history) in self.histories.iter_from(Bound::Included(&from.key)) {
            let first =
                history.live_at(self.compacted).map_or(self.compacted.saturating_add(1), |v| v.mod_revision);
            if history.last().mod_revision < first {
                to.skip()?;
            }
            for v in history.since(if *key == from.key { first.max(from.id[0]) } else { first }) {
                let fields = [v.create_revision, v.version.into(), v.lease.0.cast_unsigned()];
                let value = v.value.as_ref().map_or(&[][..], |value| value.as_bytes());
                to.item(key.as_bytes(), [v.mod_revision, 0, 0], &fields, value)?;
            }
        }
        Ok(())
    }
}
